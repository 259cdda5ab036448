//! Starts the disk reads that the apply thread is about to need. See `storage/rocks/prefetch.rs`.

use super::Driver;
use crate::apply::LongPollJob;
use scatter_core::durable::Write;
use scatter_core::group::{Lookup, read_set};

/// New entries are not prefetched while the apply backlog is larger than this. Their reads would only delay those of
/// earlier entries.
const MAX_BACKLOG_BYTES: usize = 1 << 20;

impl Driver {
    /// Prefetches the keys of the entries in a log write.
    pub(super) fn prefetch_entries(&self, writes: &[Write]) {
        if !self.serving.store.is_cold() || self.apply.unapplied_bytes() > MAX_BACKLOG_BYTES {
            return;
        }
        let accepted = writes.iter().filter_map(|write| match write {
            Write::Accept { group, entries, .. } => Some((self.serving.group(*group)?, entries.clone())),
            _ => None,
        });
        let accepted: Vec<_> = accepted.collect();
        if !accepted.is_empty() {
            self.serving.store.prefetch(move || {
                accepted.iter().flat_map(|(replica, entries)| read_set(&replica.tablets, entries)).collect()
            });
        }
    }

    /// Prefetches the key of a new long poll.
    pub(super) fn prefetch_long_poll(&self, job: &LongPollJob) {
        if let LongPollJob::Register(group, ask, _) = job
            && self.serving.store.is_cold()
            && let Some(lookup) = self.serving.group(*group).and_then(|it| Lookup::of_key(&it.tablets, &ask.key, true))
        {
            self.serving.store.prefetch(|| vec![lookup]);
        }
    }
}
