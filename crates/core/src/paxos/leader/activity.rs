//! The activities that can keep a leader from starting other work, such as a membership change.
//!
//! [`Leader::is_busy_with`] is the only check for these activities, and each caller lists the ones that it must wait
//! for. New work normally waits for all of [`Activity::EXCLUSIVE`]. A caller that waits for fewer explains why in a
//! comment.

use super::{Leader, Leading};
use crate::planted::{Bug, OrBug};
use crate::policy::Busy;
use crate::replica::ReplicaState;

/// An activity in progress at a leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Activity {
    /// The first entry of this ballot is not applied yet, so the applied state may be stale.
    Barrier,
    /// An entry that changes the members or the key range is proposed and undecided.
    StructuralEntry,
    /// A membership change is in progress, in any of its stages.
    MembershipChange,
    /// A leadership transfer waits for its target to catch up.
    LeaderTransfer,
    /// This leader runs a split, merge or repartition for an operator or a policy.
    AdminOperation,
    /// An unsafe recovery is in progress.
    Recovery,
}

impl Activity {
    /// The activities that are about to change the leader, the members or the key range.
    pub(crate) const EXCLUSIVE: &[Self] =
        &[Self::StructuralEntry, Self::MembershipChange, Self::LeaderTransfer, Self::Recovery];

    /// The activities that pause group operations, membership changes and renewals of the read gate.
    pub(crate) const PAUSING: &[Self] = &[Self::Barrier, Self::StructuralEntry, Self::LeaderTransfer];
}

impl Leader {
    /// Returns true if any of `activities` is in progress.
    #[inline]
    pub(crate) fn is_busy_with(&self, state: &ReplicaState, activities: &[Activity]) -> bool {
        activities.iter().any(|activity| match activity {
            Activity::Barrier => state.applied < self.barrier,
            Activity::StructuralEntry => self.structural.is_some(),
            Activity::MembershipChange => self.change.is_some(),
            Activity::LeaderTransfer => self.leader_transfer.is_some(),
            Activity::AdminOperation => self.operations.admin_task.is_some(),
            Activity::Recovery => state.recovery.is_some(),
        })
    }

    /// Returns the reason why the policies must not start anything in this group, if there is one.
    pub(crate) fn busy(&self, state: &ReplicaState) -> Option<Busy> {
        use Activity::{AdminOperation, Barrier, LeaderTransfer, MembershipChange, Recovery, StructuralEntry};
        if state.report.as_ref().is_none_or(|report| report.state.pending.is_some()) {
            Some(Busy::PendingOperation)
        } else if self.is_busy_with(state, &[AdminOperation]) {
            Some(Busy::Aligning)
        } else if self.is_busy_with(state, &[MembershipChange, StructuralEntry, Barrier, Recovery]) {
            Some(Busy::ChangingMembers)
        } else if self.is_busy_with(state, &[LeaderTransfer]) {
            Some(Busy::TransferringLeadership)
        } else {
            // The policies see the applied members, so the group would reject their change as outdated.
            let is_unapplied = state.applied < state.configuration_slot;
            is_unapplied.or_bug(Bug::UnappliedMembersIgnored, || false).then_some(Busy::ChangingMembers)
        }
    }
}

impl Leading<'_> {
    /// Returns true if any of `activities` is in progress.
    #[inline]
    pub(crate) fn is_busy_with(&self, activities: &[Activity]) -> bool {
        self.leader.is_busy_with(self.state, activities)
    }
}
