//! Follows the [checks](crate::check) of local groups, and quarantines local data that differs from a majority.

use super::Applier;
use crate::check::{Check, CheckStep};
use crate::command::CommandOutcome;
use crate::cut::{CutAction, CutCommand};
use crate::entry::Entry;
use crate::group::{Piece, Quarantine, StateMachine, StateReader, TabletMap};
use crate::store::{Read, Store, StoreError};
use crate::types::{GroupId, ReplicaName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The changes since the last [`Applier::take_check_work`].
pub struct CheckWork<V> {
    /// The groups whose latest check may have changed.
    pub groups: BTreeSet<GroupId>,
    /// True if a quarantine has been lifted.
    pub ends_quarantine: bool,
    /// The states whose digests the I/O layer should compute and report. It may drop them instead.
    pub digests: BTreeMap<GroupId, StateReader<V>>,
    /// The checks that have put local data into quarantine. The I/O layer must stop serving that data.
    pub verdicts: Vec<(GroupId, Check)>,
}

impl<V> Default for CheckWork<V> {
    fn default() -> Self {
        Self { groups: BTreeSet::new(), ends_quarantine: false, digests: BTreeMap::new(), verdicts: Vec::new() }
    }
}

struct LocalCheck {
    check: Check,
    replica: ReplicaName,
    /// The data that this replica's digest covers. `None` if the replica has no vote, or has already lost it.
    tablets: Option<TabletMap>,
}

pub(super) struct Checks<V> {
    latest: BTreeMap<GroupId, LocalCheck>,
    work: Option<CheckWork<V>>,
    pub(super) quarantine: Quarantine,
}

impl<V> Checks<V> {
    pub(super) fn open(store: &impl Read) -> Result<Self, StoreError> {
        Ok(Self { latest: BTreeMap::new(), work: None, quarantine: Quarantine::load(store)? })
    }

    /// Carries out the local effects of `entry`, which `machine` has just applied.
    pub(super) fn on_applied<S: Store<View = V>>(
        &mut self,
        machine: &StateMachine<S>,
        entry: &Entry,
        outcomes: &[CommandOutcome],
    ) {
        // A group's only voter, as after an unsafe recovery, has the best copy that is left.
        let mut voters = machine.state().configuration.voters();
        if self.quarantine.overlaps(machine.tablets()) && voters.all(|voter| voter.node == machine.name().node) {
            self.quarantine.remove(&machine.state().range);
            self.work.get_or_insert_default().ends_quarantine = true;
        }
        self.quarantine.save(machine.store());
        let [CommandOutcome::Cut(_)] = outcomes else { return };
        let Some(CutCommand { action: CutAction::Check { step }, .. }) = entry.cut_command() else { return };
        let work = self.work.get_or_insert_default();
        match step {
            CheckStep::Start => {
                let (state, replica) = (machine.state(), machine.name());
                let digests = state.configuration.voters().map(|voter| (voter.node, None)).collect();
                let check = Check {
                    slot: state.applied,
                    configuration: state.configuration.version,
                    started: Duration::from_micros(entry.clock.revision.0),
                    digests,
                };
                let has_vote = state.configuration.is_voter(replica) && !self.quarantine.overlaps(machine.tablets());
                work.digests.extend(has_vote.then(|| (state.group, machine.state_reader())));
                let tablets = has_vote.then(|| machine.readable_tablets());
                work.groups.insert(state.group);
                self.latest.insert(state.group, LocalCheck { check, replica, tablets });
            }
            CheckStep::Report { group, slot, node, digest } => {
                let Some(local) = self.latest.get_mut(&group).filter(|it| it.check.slot == slot) else { return };
                work.groups.insert(group);
                // The first report counts, so that a verdict never changes.
                local.check.digests.entry(node).and_modify(|known| *known = known.or(Some(digest)));
                let has_diverged = local.check.diverged().any(|node| node == local.replica.node);
                if let Some(tablets) = local.tablets.take_if(|_| has_diverged) {
                    self.quarantine.add(tablets);
                    self.quarantine.save(machine.store());
                    work.verdicts.push((group, local.check.clone()));
                }
            }
        }
    }
}

impl<S: Store> Applier<S> {
    /// Returns new work if a step of a check has been applied since the last call.
    pub fn take_check_work(&mut self) -> Option<CheckWork<S::View>> {
        let work = self.checks.work.take()?;
        self.checks.latest.retain(|group, it| self.machines.get(group).map(StateMachine::name) == Some(it.replica));
        Some(work)
    }

    /// Returns the latest check that a local replica has seen since the node started.
    #[must_use]
    pub fn check(&self, group: GroupId) -> Option<&Check> {
        let name = self.machines.get(&group)?.name();
        self.checks.latest.get(&group).filter(|local| local.replica == name).map(|local| &local.check)
    }

    /// Returns the local data that has failed a check.
    #[must_use]
    pub fn diverged_pieces(&self) -> &[Piece] {
        self.checks.quarantine.pieces()
    }

    /// Returns true if a local replica holds data that has failed a check.
    #[must_use]
    pub fn is_diverged(&self, group: GroupId) -> bool {
        self.tablets(group).is_some_and(|tablets| self.checks.quarantine.overlaps(tablets))
    }
}
