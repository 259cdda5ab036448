//! Tracks whether a lagging member is catching up, so that the leader knows whether to wait for it.

use crate::planted::{self, Bug};
use crate::time::Instant;
use bytes::Bytes;

/// After this many snapshot attempts, further chunk requests no longer count as progress.
const MAX_SNAPSHOT_ATTEMPTS: u32 = 4;

/// The catch-up progress of one member.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    /// The time at which the member last reduced its lag or requested a new snapshot chunk.
    pub(super) at: Instant,
    /// The time at which the member last had to wait because no snapshot was available.
    waited_at: Instant,
    /// The smallest lag so far, in slots.
    min_gap: u64,
    /// The snapshot id and the cursor of the last chunk request.
    pulled: (u64, Option<Bytes>),
    /// The number of snapshots that the member has started to fetch.
    snapshots: u32,
}

impl Progress {
    pub(super) fn new(now: Instant) -> Self {
        Self { at: now, waited_at: now, min_gap: u64::MAX, pulled: (0, None), snapshots: 0 }
    }

    /// Records that the member lacks `gap` decided slots.
    pub(super) fn on_gap(&mut self, gap: u64, now: Instant) {
        if gap < self.min_gap {
            (self.min_gap, self.at) = (gap, now);
        }
    }

    /// Records that the member must wait until other snapshot transfers finish.
    pub(super) fn on_wait(&mut self, now: Instant) {
        self.waited_at = now;
        if planted::on(Bug::WaitingKeepsLeader) {
            self.at = now;
        }
    }

    /// Returns the time at which the member last made progress or had to wait for a snapshot. Membership changes use
    /// this time to extend their deadline. In contrast, `check_undecided_timeout` uses the field `at`, which waiting
    /// for a snapshot does not update.
    pub(super) fn last_activity(&self) -> Instant {
        self.at.max(self.waited_at)
    }

    /// Records a chunk request. A retry of the same chunk is not progress.
    pub(super) fn on_pull(&mut self, snapshot: u64, cursor: Option<&Bytes>, now: Instant) {
        if cursor.is_none() {
            return;
        }
        self.snapshots += u32::from(self.pulled.0 != snapshot);
        if self.snapshots <= MAX_SNAPSHOT_ATTEMPTS && self.pulled.1.as_ref() != cursor {
            self.at = now;
        }
        self.pulled = (snapshot, cursor.cloned());
    }
}

#[cfg(test)]
mod tests {
    use super::Progress;
    use crate::time::Instant;
    use bytes::Bytes;

    #[test]
    fn only_less_lag_or_a_new_chunk_is_progress() {
        let mut progress = Progress::new(Instant(1));
        progress.on_gap(40, Instant(2));
        progress.on_gap(41, Instant(3));
        progress.on_gap(40, Instant(4));
        assert_eq!(progress.at, Instant(2));
        progress.on_gap(39, Instant(5));
        assert_eq!(progress.at, Instant(5));
        let (one, other) = (Bytes::from_static(b"a"), Bytes::from_static(b"b"));
        progress.on_pull(0, None, Instant(6));
        assert_eq!(progress.at, Instant(5));
        for snapshot in 1..=4 {
            progress.on_pull(snapshot, Some(&one), Instant(snapshot * 10));
            progress.on_pull(snapshot, Some(&other), Instant(snapshot * 10 + 1));
            progress.on_pull(snapshot, Some(&other), Instant(snapshot * 10 + 2));
            assert_eq!(progress.at, Instant(snapshot * 10 + 1));
        }
        progress.on_pull(5, Some(&one), Instant(50));
        assert_eq!(progress.at, Instant(41));
    }
}
