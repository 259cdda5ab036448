//! Checks that a host serves snapshots fairly: later requests neither overtake nor evict earlier ones.

use crate::history::Time;
use crate::invariants::{CheckResult, require};
use crate::plan::SECOND;
use scatter_core::applier::ApplyOutput;
use scatter_core::group::snapshot::WindowRequest;
use scatter_core::input::Input;
use scatter_core::message::SnapshotPiece;
use scatter_core::types::{GroupId, ReplicaName, Slot};
use std::collections::{BTreeMap, BTreeSet};

/// A replica that sends no snapshot request for this long can lose its place in the sender's queue. The sender is also
/// allowed to discard the snapshot that the replica was fetching.
const TIMEOUT: Time = SECOND / 2;

/// A replica that requested a snapshot and was asked to retry.
#[derive(Clone, Copy, Debug)]
struct QueueEntry {
    /// An upper bound on the time at which the replica joined the sender's snapshot queue.
    since: Time,
    /// A lower bound on the time at which the replica joined the sender's snapshot queue. It can be earlier than
    /// `since`, because the sender may keep a silent replica's place for longer than [`TIMEOUT`].
    first: Time,
    requested: Time,
    /// True if, since this replica's last request, the host has started sending a snapshot to a replica that joined the
    /// queue later.
    is_overtaken: bool,
}

/// The observed snapshot requests at one host.
#[derive(Clone, Default, Debug)]
pub struct SnapshotRequests {
    waiting: BTreeMap<ReplicaName, QueueEntry>,
    /// The replicas that were queued before the faults ended. They are ahead of all later requesters.
    early: BTreeSet<ReplicaName>,
    /// The replicas that are fetching a snapshot from this host, each with (snapshot ID, snapshot slot, time of its
    /// last request).
    reading: BTreeMap<ReplicaName, (u64, Slot, Time)>,
    /// The highest snapshot ID so far. A repeated request gets its earlier snapshot, which overtakes nobody.
    newest: u64,
}

impl SnapshotRequests {
    /// I51: queued replicas receive their snapshots in order of arrival, and a snapshot is not discarded while a
    /// replica is fetching it. `requested` is the ID of the requested snapshot, or 0 for a new one.
    pub(crate) fn on_done(&mut self, requested: u64, done: &ApplyOutput, now: Time) -> CheckResult {
        self.reading.retain(|_, (.., requested)| now - *requested < TIMEOUT);
        for input in &done.inputs {
            let Input::SnapshotRead { to, piece, .. } = input else { continue };
            let request = piece.cursor.as_ref().and_then(WindowRequest::parse);
            if request.is_some() && piece.snapshot == 0 && piece.slot != Slot(0) {
                // The snapshot is pinned, but the request yields no chunk.
                if request == Some(WindowRequest::Release) {
                    self.reading.remove(to);
                }
                continue;
            }
            // Compare the snapshot IDs, because a delayed reply can make the replica request an earlier snapshot again.
            // The host need not have kept that snapshot.
            let was_read = self.reading.remove(to).is_some_and(|(snapshot, ..)| snapshot == requested);
            require(51, piece.snapshot != 0 || !was_read, || {
                format!("the snapshot for {to} was evicted, although the next chunk was requested in time")
            })?;
            if piece.snapshot != 0 && piece.after.is_some() {
                self.reading.insert(*to, (piece.snapshot, piece.slot, now));
            }
            if piece.cursor.is_none() {
                self.on_first(*to, piece, now)?;
            }
        }
        Ok(())
    }

    /// Records which replicas are queued. Checks nothing, because faults may delay any replica.
    pub(crate) fn on_done_under_faults(&mut self, done: &ApplyOutput) {
        for input in &done.inputs {
            match input {
                Input::SnapshotRead { piece, .. } if piece.cursor.as_ref().and_then(WindowRequest::parse).is_some() => {
                }
                Input::SnapshotRead { to, piece, .. } if piece.snapshot == 0 => drop(self.early.insert(*to)),
                Input::SnapshotRead { to, piece, .. } => {
                    self.newest = self.newest.max(piece.snapshot);
                    self.early.remove(to);
                }
                _ => {}
            }
        }
    }

    fn on_first(&mut self, to: ReplicaName, piece: &SnapshotPiece, now: Time) -> CheckResult {
        if (1..=self.newest).contains(&piece.snapshot) {
            return Ok(());
        }
        self.newest = self.newest.max(piece.snapshot);
        let known = self.waiting.remove(&to);
        let first = if self.early.remove(&to) { 0 } else { known.map_or(now, |waiting| waiting.first) };
        let known = known.filter(|waiting| now - waiting.requested < TIMEOUT);
        let since = known.map_or(now, |waiting| waiting.since);
        if piece.snapshot != 0 {
            let earlier = self.waiting.values_mut().filter(|waiting| waiting.since < first);
            earlier.for_each(|waiting| waiting.is_overtaken = true);
            return Ok(());
        }
        self.waiting.insert(to, QueueEntry { since, first, requested: now, is_overtaken: false });
        require(51, !known.is_some_and(|waiting| waiting.is_overtaken), || {
            format!("{to} has waited for a snapshot since {since} ns and was overtaken by later requests")
        })
    }

    /// Returns the lowest slot among the group's snapshots that are being transferred.
    pub(crate) fn first_read(&self, group: GroupId, now: Time) -> Option<Slot> {
        let of_group =
            self.reading.iter().filter(|(to, (.., requested))| to.group == group && now - *requested < TIMEOUT);
        of_group.map(|(_, (_, slot, _))| *slot).min()
    }
}
