//! Decides which local replicas are quarantined, and holds their state machines still for a rebuild.
//!
//! | cause | found by | lasts across a restart |
//! | --- | --- | --- |
//! | *diverged*: the data differs from a majority | a [check](crate::check) | yes |
//! | *damaged*: the data overlaps a [lost span](Store::lost_spans) | the store | yes |
//! | *halted*: the next entry needs a record that cannot be read | applying the entry | it halts again |
//!
//! The node [rebuilds](crate::paxos::rebuild) a quarantined replica from a snapshot, which ends all three.

use super::{Applier, ApplyOutput};
use crate::group::{StateMachine, touches};
use crate::input::Input;
use crate::planted::{Bug, OrBug};
use crate::store::{Store, StoreError};
use crate::types::{ConfigurationVersion, GroupId, ReplicaName, Slot};
use std::collections::{BTreeMap, BTreeSet};

/// Each set holds only groups that have a state machine.
#[derive(Default)]
pub(super) struct Quarantines {
    damaged: BTreeSet<GroupId>,
    halted: BTreeSet<GroupId>,
    /// The groups that apply no entries, so that a snapshot can reach their slot.
    paused: BTreeSet<GroupId>,
    /// The groups that the node knows to be quarantined.
    reported: BTreeSet<GroupId>,
    /// The group whose entry or scan has failed in the current call.
    pub(super) failed: Option<GroupId>,
    /// True if a [sole member](super::sole_member) has skipped an entry since the last flush.
    pub(super) has_unflushed_skip: bool,
    /// The [`Limits::exact_through`](crate::group::Limits::exact_through) of each group that had a log at startup.
    pub(super) exact_through: BTreeMap<GroupId, Slot>,
    /// The configuration in which each group has last listed expired keys. Only a leader without a backlog of other
    /// ballots lists them, so a sole member has itself proposed all later entries of that configuration.
    pub(super) expiring: BTreeMap<GroupId, ConfigurationVersion>,
}

impl Quarantines {
    /// Returns true if the group's state machine must not apply entries.
    pub(super) fn holds(&self, group: GroupId) -> bool {
        self.halted.contains(&group) || self.paused.contains(&group)
    }

    pub(super) fn halt(&mut self, group: GroupId) {
        self.halted.insert(group);
    }

    pub(super) fn is_halted(&self, group: GroupId) -> bool {
        self.halted.contains(&group)
    }

    /// Records that a snapshot has replaced the group's state machine.
    pub(super) fn on_replaced(&mut self, group: GroupId) {
        self.halted.remove(&group);
        self.paused.remove(&group);
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        self.on_replaced(group);
        self.damaged.remove(&group);
        self.expiring.remove(&group);
        self.reported.remove(&group);
    }
}

impl<S: Store> Applier<S> {
    /// Returns true if a local replica must serve nothing until it is rebuilt.
    #[must_use]
    pub fn is_quarantined(&self, group: GroupId) -> bool {
        // A group's only voter has the best copy that is left. It serves the keys that it can still read.
        let has_other_voters = |machine: &StateMachine<S>| {
            machine.state().configuration.voters().any(|voter| voter.node != machine.name().node)
        };
        self.is_diverged(group)
            || self.quarantines.is_halted(group)
            || self.quarantines.damaged.contains(&group) && self.machine(group).is_some_and(has_other_voters)
    }

    /// Returns true if a local replica has records that cannot be read.
    #[must_use]
    pub fn is_damaged(&self, group: GroupId) -> bool {
        self.quarantines.damaged.contains(&group) || self.quarantines.is_halted(group)
    }

    /// Returns the changes of all quarantines. The I/O layer calls this at startup, and after the store has lost a
    /// span.
    pub fn review_quarantines(&mut self) -> ApplyOutput {
        let mut output = ApplyOutput::default();
        self.find_damage();
        self.report_quarantines(self.machines.keys().copied().collect(), &mut output);
        output
    }

    /// Halts the state machine whose records have just caused a [`StoreError::Corrupt`], so that a retry lets the other
    /// groups continue. Returns false if the error cannot be attributed to one group.
    pub fn halt_failed(&mut self) -> bool {
        let group = self.quarantines.failed.take().filter(|group| self.machines.contains_key(group));
        group.is_some_and(|group| self.quarantines.halted.insert(group))
    }

    /// Halts a state machine whose entry needs a lost record, and passes other errors on.
    pub(super) fn halt_if_damaged(&mut self, group: GroupId, error: StoreError) -> Result<(), StoreError> {
        self.quarantines.failed = Some(group);
        let is_damaged = (error == StoreError::Damaged).or_bug(Bug::DamageBlocksApplier, || false);
        if is_damaged && self.halt_failed() { Ok(()) } else { Err(error) }
    }

    /// Stops or resumes the applying of a quarantined replica's entries.
    pub(super) fn pause(&mut self, replica: ReplicaName, is_paused: bool, output: &mut ApplyOutput) -> GroupId {
        let group = replica.group;
        if is_paused && self.is_quarantined(group) && self.machine(group).map(StateMachine::name) == Some(replica) {
            self.quarantines.paused.insert(group);
        } else if self.quarantines.paused.remove(&group) {
            output.moved.push(group);
        }
        group
    }

    /// Adds the changes of quarantines that the work behind `output` has caused.
    pub(super) fn track_quarantines(&mut self, output: &mut ApplyOutput) {
        let has_changed = self.checks.quarantine.take_change() || !output.moved.is_empty();
        if has_changed || !self.quarantines.halted.is_subset(&self.quarantines.reported) {
            self.find_damage();
            self.report_quarantines(self.machines.keys().copied().collect(), output);
        } else if !self.quarantines.damaged.is_empty() {
            // A membership change can begin or end the exception for a sole voter.
            self.report_quarantines(output.groups().collect(), output);
        }
    }

    fn find_damage(&mut self) {
        let lost = self.store.lost_spans();
        let is_damaged = |machine: &&StateMachine<S>| lost.iter().any(|span| touches(span, &machine.tablets().0));
        self.quarantines.damaged = self.machines.values().filter(is_damaged).map(|it| it.name().group).collect();
    }

    fn report_quarantines(&mut self, groups: Vec<GroupId>, output: &mut ApplyOutput) {
        for group in groups {
            let Some(replica) = self.machine(group).map(StateMachine::name) else { continue };
            let is_quarantined = self.is_quarantined(group);
            let reported = &mut self.quarantines.reported;
            if if is_quarantined { reported.insert(group) } else { reported.remove(&group) } {
                output.inputs.push(Input::Quarantined { replica, is_quarantined });
            }
        }
    }
}
