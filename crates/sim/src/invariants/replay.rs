//! Invariants of state machines that depend on each other on one host.
//!
//! Log replay must reach the slots that were applied before the crash (I70). The applier may treat a state machine as
//! obsolete, meaning that it need not import transferred ranges, only if no group needs that state machine (I71).

use crate::host::Host;
use crate::invariants::{CheckResult, require};
use crate::world::World;
use scatter_core::applier::ApplyOutput;
use scatter_core::input::Input;
use scatter_core::types::{GroupId, NodeId, ReplicaName, Slot};
use std::collections::BTreeMap;

/// The progress of a host's state machines before and after its last crash.
#[derive(Default, Debug)]
pub struct Replay {
    /// The node ID and boot counter of the crashed process.
    of: Option<(NodeId, u64)>,
    /// The applied slot of each replica before the crash, capped at its persisted decided slot.
    reached: BTreeMap<ReplicaName, Slot>,
    /// The slot at which each state machine last stalled.
    stalled: BTreeMap<GroupId, Slot>,
}

impl Host {
    /// Returns true if nothing is queued for the event loop or the applier.
    fn is_idle(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.inbox.is_empty() && process.work.is_empty())
    }

    fn last_boot(&self) -> Option<(NodeId, u64)> {
        self.disk.log.node.as_ref().map(|record| (record.node, record.boot))
    }

    /// Records the applied slots just before a crash, as the slots that log replay must reach again. Slots are recorded
    /// only if the host is idle and all its log writes are durable, because such a host may already have told its peers
    /// that these slots are applied.
    pub(crate) fn note_reached(&mut self) {
        let Some(process) = &self.process else { return };
        let is_at_rest = self.is_idle() && self.disk.waiting.is_empty() && self.disk.syncing.is_empty();
        let reached = self.disk.log.replicas.iter().filter(|_| is_at_rest).filter_map(|(group, log)| {
            let machine = process.applier.machine(*group).filter(|machine| machine.name() == log.replica)?;
            Some((log.replica, machine.state().applied.min(log.hard.decided)))
        });
        self.replay = Replay { of: self.last_boot(), reached: reached.collect(), stalled: BTreeMap::new() };
    }

    /// Discards the recorded slots if the host starts from a different disk than it crashed with.
    pub(crate) fn begin_replay(&mut self) {
        if self.replay.of != self.last_boot() {
            self.replay = Replay::default();
        }
    }
}

impl World {
    /// I71: after a current member installs a snapshot, its state machine still imports transferred ranges.
    pub(crate) fn watch_machines(&mut self, host: usize, done: &ApplyOutput) -> CheckResult {
        for input in &done.inputs {
            match input {
                Input::Stalled { group, slot } => drop(self.hosts[host].replay.stalled.insert(*group, *slot)),
                Input::Installed { group, .. } => require(71, !self.is_obsolete_member(host, *group), || {
                    format!("host {host} is a member of group {group} but treats its state machine as obsolete")
                })?,
                _ => {}
            }
        }
        Ok(())
    }

    fn is_obsolete_member(&self, host: usize, group: GroupId) -> bool {
        let Some(applier) = self.hosts[host].process.as_ref().map(|process| &process.applier) else { return false };
        let Some(name) =
            applier.machine(group).filter(|_| applier.needs_no_imports(group)).map(|machine| machine.name())
        else {
            return false;
        };
        let member = self.observer.configuration(group).and_then(|known| known.member(name.node));
        member.is_some_and(|member| member.incarnation == name.incarnation)
            && self.observer.live_groups().contains(&group)
    }

    /// I70: once replay can make no more progress, no state machine is stalled below the slot it had applied before the
    /// crash. A damaged store may lack the records that the replay needs.
    pub(crate) fn check_replay(&mut self, host: usize) -> CheckResult {
        let target = &self.hosts[host];
        if target.disk.is_damaged() {
            return Ok(());
        }
        let Some(process) = target.process.as_ref().filter(|_| !target.replay.reached.is_empty() && target.is_idle())
        else {
            return Ok(());
        };
        let is_stalled = |group: GroupId, applied: Slot| target.replay.stalled.get(&group) == Some(&applied.next());
        let moves = |(group, applied): (GroupId, Slot)| {
            target.disk.log.replicas.get(&group).is_some_and(|log| applied < log.hard.decided)
                && !is_stalled(group, applied)
        };
        if process.applier.applied_slots().into_iter().any(moves) {
            return Ok(());
        }
        for (name, reached) in &target.replay.reached {
            let Some(machine) = process.applier.machine(name.group).filter(|machine| machine.name() == *name) else {
                continue;
            };
            let (group, applied) = (name.group, machine.state().applied);
            require(70, applied >= *reached || !is_stalled(group, applied), || {
                format!("host {host} had applied slot {reached} of group {group}, but its replay stalls at {applied}")
            })?;
        }
        self.hosts[host].replay.reached.clear();
        Ok(())
    }
}
