//! Monitors the data store's free disk space, and compacts deleted keys while space is low.

use super::Worker;
use crate::events::Event;
use scatter_core::entry::DiskSpace;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The interval between checks of free disk space. It is so short that the writes of one interval use only a small part
/// of the space that the store keeps free.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The interval between manual compactions while disk space is low. The longer `COMPACT_RETRY_INTERVAL` applies if
/// nothing was deleted since the last compaction.
const COMPACT_INTERVAL: Duration = Duration::from_secs(2);
const COMPACT_RETRY_INTERVAL: Duration = Duration::from_secs(30);

impl Worker {
    /// Checks free disk space, and notifies the driver if the level has changed.
    pub(super) fn check_disk_space(&mut self) {
        self.next_space_check = Instant::now() + SPACE_CHECK_INTERVAL;
        let needed = self.store.needed_bytes();
        let was_low = self.reported_space < DiskSpace::Enough;
        // Once space is low, require 25 % more free space before accepting writes again. Without this hysteresis, every
        // deleted file could change the reported level.
        let wanted = if was_low { needed + needed / 4 } else { needed };
        let room = if self.failing {
            DiskSpace::Reserve
        } else if self.store.free_bytes().is_some_and(|free| free < wanted) {
            DiskSpace::Removals
        } else {
            DiskSpace::Enough
        };
        if room < self.reported_space {
            self.drop_cuts();
        }
        if room != self.reported_space {
            self.reported_space = room;
            tracing::warn!(?room, needed, "the data store's disk space level changed");
            self.inbox.push(Event::StoreSpace(room));
        }
        if room < DiskSpace::Enough {
            self.store.unthrottle_trash();
            self.compact_removed();
        }
    }

    /// Starts a manual compaction if one is due, to reclaim the disk space of keys that clients have deleted. At most
    /// one compaction runs at a time.
    fn compact_removed(&mut self) {
        // Retry even without new deletes: files that were in use last time may be compactable now.
        let interval = if self.has_uncompacted_deletes { COMPACT_INTERVAL } else { COMPACT_RETRY_INTERVAL };
        let is_due = |(begun, thread): &(Instant, JoinHandle<()>)| thread.is_finished() && begun.elapsed() >= interval;
        if !self.compacting.as_ref().map_or(self.has_uncompacted_deletes, is_due) {
            return;
        }
        let store = self.store.clone();
        let compact = move || {
            crate::priority::lower_thread_priority();
            if let Err(error) = store.compact_removed() {
                tracing::warn!(%error, "cannot compact deleted keys");
            }
        };
        let thread = std::thread::Builder::new().name("compact".to_owned()).spawn(compact);
        self.has_uncompacted_deletes = thread.is_err();
        self.compacting = thread.ok().map(|thread| (Instant::now(), thread));
    }
}
