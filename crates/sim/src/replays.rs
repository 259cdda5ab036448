//! Machines that wait for each other on one host: a replay gets as far as they had been, and only those are passed over that nobody needs.

use crate::host::Host;
use crate::invariants::{Checked, require};
use crate::world::World;
use scatter_core::applier::Done;
use scatter_core::input::Input;
use scatter_core::types::{GroupId, NodeId, ReplicaName, Slot};
use std::collections::BTreeMap;

/// The machines of a host before its last crash, and since.
#[derive(Default, Debug)]
pub struct Replay {
    /// The process that died, by node and boot.
    of: Option<(NodeId, u64)>,
    /// How far its machines were, as far as its log knew that decided.
    reached: BTreeMap<ReplicaName, Slot>,
    /// The slot before which each machine last stood still.
    stalled: BTreeMap<GroupId, Slot>,
}

impl Host {
    /// Nothing waits for the loop or the apply stage.
    fn is_idle(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.inbox.is_empty() && process.work.is_empty())
    }

    fn last_boot(&self) -> Option<(NodeId, u64)> {
        self.disk.log.node.as_ref().map(|record| (record.node, record.boot))
    }

    /// The process is about to die. If its log has all that it wrote, it may have told others how far its machines are.
    pub(crate) fn note_reached(&mut self) {
        let Some(process) = &self.process else { return };
        let is_at_rest = self.is_idle() && self.disk.waiting.is_empty() && self.disk.syncing.is_empty();
        let reached = self.disk.log.replicas.iter().filter(|_| is_at_rest).filter_map(|(group, log)| {
            let machine = process.stage.machine(*group).filter(|machine| machine.name() == log.replica)?;
            Some((log.replica, machine.state().applied.min(log.hard.decided)))
        });
        self.replay = Replay { of: self.last_boot(), reached: reached.collect(), stalled: BTreeMap::new() };
    }

    /// A process starts. Another disk than the one that died has nothing to make up for.
    pub(crate) fn begin_replay(&mut self) {
        if self.replay.of != self.last_boot() {
            self.replay = Replay::default();
        }
    }
}

impl World {
    /// I71: a machine that has come by a snapshot, for a member of a living group, is not spent.
    pub(crate) fn watch_machines(&mut self, host: usize, done: &Done) -> Checked {
        for input in &done.inputs {
            match input {
                Input::Stalled { group, slot } => drop(self.hosts[host].replay.stalled.insert(*group, *slot)),
                Input::Installed { group, .. } => require(71, !self.is_spent_member(host, *group), || {
                    format!("host {host} keeps nothing for its machine of group {group}, which counts on it")
                })?,
                _ => {}
            }
        }
        Ok(())
    }

    fn is_spent_member(&self, host: usize, group: GroupId) -> bool {
        let Some(stage) = self.hosts[host].process.as_ref().map(|process| &process.stage) else { return false };
        let Some(name) = stage.machine(group).filter(|_| stage.is_spent(group)).map(|machine| machine.name()) else {
            return false;
        };
        let member = self.observer.configuration(group).and_then(|known| known.member(name.node));
        member.is_some_and(|member| member.incarnation == name.incarnation) && self.observer.living().contains(&group)
    }

    /// I70: once every machine has replayed what it can, none stands still where it had been.
    pub(crate) fn check_replay(&mut self, host: usize) -> Checked {
        let target = &self.hosts[host];
        let Some(process) = target.process.as_ref().filter(|_| !target.replay.reached.is_empty() && target.is_idle())
        else {
            return Ok(());
        };
        let stands = |group: GroupId, applied: Slot| target.replay.stalled.get(&group) == Some(&applied.next());
        let moves = |(group, applied): (GroupId, Slot)| {
            target.disk.log.replicas.get(&group).is_some_and(|log| applied < log.hard.decided)
                && !stands(group, applied)
        };
        if process.stage.marks().into_iter().any(moves) {
            return Ok(());
        }
        for (name, reached) in &target.replay.reached {
            let Some(machine) = process.stage.machine(name.group).filter(|machine| machine.name() == *name) else {
                continue;
            };
            let (group, applied) = (name.group, machine.state().applied);
            require(70, applied >= *reached || !stands(group, applied), || {
                format!("host {host} had applied slot {reached} of group {group}, and its replay stands at {applied}")
            })?;
        }
        self.hosts[host].replay.reached.clear();
        Ok(())
    }
}
