//! Recounts a group's keys and bytes after a range change has turned the counters into estimates.
//!
//! The leader asks the applier to count the keys, one slice at a time, and then proposes an entry that corrects the
//! counters. `group/count.rs` explains why the correction is valid at any later slot. After a failure the count
//! restarts; a duplicate or late correction has no effect.

use crate::effects::ApplierTask;
use crate::entry::EntryKind;
use crate::paxos::leader::{Activity, Leading};
use crate::replica::Context;
use crate::types::Slot;
use bytes::Bytes;

/// The stage of a leader's recount.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Count {
    /// No recount is in progress.
    Idle,
    /// The state machine is counting a slice.
    Counting,
    /// The correction is queued for proposal.
    Queued,
    /// The entry that corrects the counters has been proposed at this slot. If a change of the key range invalidates
    /// that entry, the count restarts.
    Proposed(Slot),
}

impl Leading<'_> {
    /// Starts a recount if the group's key and byte counters are only estimates and the leader is not busy.
    pub(crate) fn request_count(&mut self, cx: &mut Context<'_>) {
        let unlocked = |state: &crate::group::GroupState| state.pending.is_none();
        let estimated =
            self.state.report.as_ref().is_some_and(|report| !report.has_exact_counts && unlocked(&report.state));
        let (group, applied) = (self.state.name.group, self.state.applied);
        // Do not count during a recovery either. A recovery can split the range without raising the range version, and
        // only a new range version invalidates an outdated count.
        let busy = self.is_busy_with(Activity::EXCLUSIVE) || self.is_busy_with(&[Activity::Barrier]);
        let free = match self.leader.count {
            Count::Idle => true,
            Count::Proposed(slot) => slot <= applied,
            Count::Counting | Count::Queued => false,
        };
        if estimated && free && !busy {
            self.leader.count = Count::Counting;
            cx.effects.tasks.push(ApplierTask::Count { group, count: 0 });
        }
    }

    /// Proposes the entry that corrects the key and byte counters if the recount is complete. Otherwise asks the
    /// applier to count the next slice of keys.
    pub(crate) fn on_counted(&mut self, count: u64, correction: Option<Bytes>, cx: &mut Context<'_>) {
        let group = self.state.name.group;
        if self.leader.count != Count::Counting {
            return;
        }
        match correction {
            Some(correction) => {
                self.leader.count = Count::Queued;
                self.leader.queue_internal(EntryKind::Correct, correction);
            }
            None if count == 0 => self.leader.count = Count::Idle,
            None => cx.effects.tasks.push(ApplierTask::Count { group, count }),
        }
    }
}
