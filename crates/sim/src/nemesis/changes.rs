//! Faults injected at the moment when only the leader knows that a membership change is decided.
//!
//! Random faults rarely hit this window, because the leader's next message closes it. That message therefore triggers
//! the fault and is the first one to be lost.

use super::Undo;
use crate::history::Time;
use crate::invariants::{Checked, voters};
use crate::plan::{MILLISECOND, SECOND};
use crate::world::{Event, World};
use scatter_core::group::Configuration;
use scatter_core::message::Envelope;
use scatter_core::types::{ConfigurationVersion, GroupId, Incarnation, NodeId};

/// The maximum time to wait for the change to be decided.
const PATIENCE: Time = 10 * SECOND;

/// The fault to inject when the change is decided.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Turn {
    /// Partition the leader from the old members, but not from the new member.
    Rift,
    /// Briefly partition the leader from the removed members. The remaining members' disks hang until they all restart.
    Blackout,
    /// Isolate the leader, which has removed itself.
    Farewell,
    /// Power the removed members off until all members that know of the removal have been replaced.
    Exile,
    /// Restart the removed members with stalled appliers, connected only to the leader. Then wipe the leader's disk.
    Rebirth,
}

/// A requested membership change and the fault that waits for it.
#[derive(Clone, Debug)]
pub(super) struct Expected {
    group: GroupId,
    before: Vec<NodeId>,
    /// The voters after the change, sorted.
    set: Vec<NodeId>,
    turn: Turn,
    until: Time,
}

/// Removed members that were powered off before they learned of their removal.
#[derive(Clone, Debug)]
pub struct Exile {
    group: GroupId,
    hosts: Vec<usize>,
    /// The members that know of the removal.
    knew: Vec<(NodeId, Incarnation)>,
    until: Time,
}

fn in_order(mut nodes: Vec<NodeId>) -> Vec<NodeId> {
    nodes.sort_unstable();
    nodes
}

impl World {
    /// Requests a membership change and arms a random fault for its decision.
    pub(super) fn order_turn(&mut self) -> Checked {
        let turn = *self.nemesis.random.pick(&[Turn::Rift, Turn::Blackout, Turn::Farewell, Turn::Exile, Turn::Rebirth]);
        if turn != Turn::Rebirth {
            let Some(group) = self.any_group() else { return Ok(()) };
            return self.order_turn_of(group, turn);
        }
        // This fault needs a group that was just split off.
        let soon = self.now + self.span(10 * MILLISECOND, SECOND / 2);
        self.at(soon, Event::Undo(Undo::Rebirth));
        self.order_split()
    }

    /// Requests the removal of a member that has not yet flushed a new child group.
    pub(super) fn order_rebirth(&mut self) -> Checked {
        match self.groups().into_iter().find(|group| self.is_unborn_somewhere(*group)) {
            Some(group) => self.order_turn_of(group, Turn::Rebirth),
            None => Ok(()),
        }
    }

    fn order_turn_of(&mut self, group: GroupId, turn: Turn) -> Checked {
        let Some(leader) = self.leader_of(group).and_then(|host| self.hosts[host].node_id()) else { return Ok(()) };
        let Some(before) = self.observer.configuration(group).map(voters) else { return Ok(()) };
        let mut others: Vec<NodeId> = before.iter().copied().filter(|node| *node != leader).collect();
        let mut able: Vec<(NodeId, String)> = (0..self.hosts.len()).filter_map(|host| self.candidate(host)).collect();
        able.retain(|(node, _)| !before.contains(node));
        let random = &mut self.nemesis.random;
        random.shuffle(&mut others);
        random.shuffle(&mut able);
        if turn == Turn::Rebirth {
            others.sort_by_key(|node| !self.is_unborn_on(*node, group));
        }
        let newcomers = usize::from(matches!(turn, Turn::Rift | Turn::Exile | Turn::Rebirth));
        able.truncate(newcomers);
        match turn {
            Turn::Rift | Turn::Rebirth => others.truncate(1),
            Turn::Blackout | Turn::Exile => {}
            Turn::Farewell => {
                others.pop();
                others.push(leader);
            }
        }
        if able.len() + others.len() == 0 || others.len() == before.len() && able.is_empty() {
            return Ok(());
        }
        let stays = before.iter().copied().filter(|node| !others.contains(node));
        let set = in_order(stays.chain(able.iter().map(|(node, _)| *node)).collect());
        self.nemesis.expected = Some(Expected { group, before, set, turn, until: self.now + PATIENCE });
        self.change_members(group, able, others)
    }

    /// Returns true if the node has never flushed the group's state machine.
    fn is_unborn_on(&self, node: NodeId, group: GroupId) -> bool {
        self.directory.get(&node).is_some_and(|host| !self.hosts[*host].flushed.contains_key(&group))
    }

    fn is_unborn_somewhere(&self, group: GroupId) -> bool {
        let configuration = self.observer.configuration(group);
        configuration.is_some_and(|known| voters(known).into_iter().any(|node| self.is_unborn_on(node, group)))
    }

    /// Inspects an outgoing message, and injects the armed fault if the sender knows that the change is decided.
    pub(super) fn watch_change(&mut self, host: usize, envelope: &Envelope) {
        let group = envelope.from.group;
        let Some(expected) = self.nemesis.expected.as_ref().filter(|expected| expected.group == group) else { return };
        if expected.until < self.now || self.nemesis.stopped {
            self.nemesis.expected = None;
            return;
        }
        let clocks = self.hosts[host].clock.now(self.now);
        let Some(process) = &self.hosts[host].process else { return };
        let status = process.node.status(clocks).into_iter().find(|status| status.replica.group == group);
        let Some(known) = status.and_then(|status| status.configuration) else { return };
        if in_order(voters(&known)) == expected.set
            && let Some(expected) = self.nemesis.expected.take()
        {
            self.turn(host, &expected, &known);
        }
    }

    fn turn(&mut self, leader: usize, expected: &Expected, known: &Configuration) {
        let Expected { group, before, set, turn, .. } = expected;
        self.note([35, leader as u64, group.0], || format!("host {leader} has decided the change {expected:?}"));
        let hosts = |nodes: &mut dyn Iterator<Item = &NodeId>| -> Vec<usize> {
            nodes.filter_map(|node| self.directory.get(node).copied()).filter(|host| *host != leader).collect()
        };
        let former = hosts(&mut before.iter());
        let gone = hosts(&mut before.iter().filter(|node| !set.contains(node)));
        let come = hosts(&mut set.iter().filter(|node| !before.contains(node)));
        let patience = u64::try_from(self.plan.config.election_max.as_nanos()).unwrap_or(SECOND);
        let lease = self.lease();
        match turn {
            Turn::Rift => {
                self.part(leader, &former, self.now + lease * 4);
                // A member with a lagging state machine cannot inform other members of their removal.
                let behind = self.now + lease * 3;
                let behind = if self.nemesis.random.permille(600) { behind } else { 0 };
                for host in come {
                    if let Some(process) = &mut self.hosts[host].process {
                        process.work_stalled_until = behind;
                    }
                }
            }
            Turn::Blackout => {
                let moment = self.now + self.span(MILLISECOND, patience);
                self.part(leader, &gone, moment);
                let dark = self.now + patience + self.span(patience / 2, patience * 3);
                for host in set.iter().filter_map(|node| self.directory.get(node).copied()).collect::<Vec<_>>() {
                    self.hosts[host].disk_hangs_until = dark + SECOND;
                    self.at(dark, Event::Undo(Undo::Restart(host)));
                }
            }
            Turn::Farewell => {
                let others: Vec<usize> = (0..self.hosts.len()).filter(|host| *host != leader).collect();
                let until = self.now + self.span(lease, lease * 4);
                self.part(leader, &others, until);
            }
            Turn::Rebirth => {
                let others: Vec<usize> =
                    (0..self.hosts.len()).filter(|host| *host != leader && !gone.contains(host)).collect();
                let end = self.now + self.span(lease, 4 * SECOND);
                for host in gone.iter().chain([&leader]) {
                    self.part(*host, &others, end);
                }
                for host in &gone {
                    self.at(self.now, Event::Undo(Undo::Restart(*host)));
                }
                self.nemesis.stunned = (gone.into_iter().collect(), end);
                if let Some(node) = self.hosts[leader].node_id() {
                    self.at(end, Event::Undo(Undo::Destroy(node)));
                }
            }
            Turn::Exile => {
                let knew = known.members.iter().map(|member| (member.node, member.incarnation)).collect();
                let until = self.now + 3 * PATIENCE;
                let exile = Exile { group: *group, hosts: gone, knew, until };
                // Act immediately, before any message in flight reaches the removed members.
                self.at(self.now, Event::Undo(Undo::Exile(exile)));
            }
        }
    }

    /// Replaces every member that knows of the removal, then powers the removed members on again.
    pub(super) fn exile(&mut self, exile: Exile) -> Checked {
        for host in &exile.hosts {
            if !self.is_away(*host) {
                self.send_away(*host);
            }
        }
        let Some(configuration) = self.observer.configuration(exile.group).cloned() else { return Ok(()) };
        let mut members = configuration.members.iter();
        let all_gone = !members.any(|member| exile.knew.contains(&(member.node, member.incarnation)));
        if all_gone || self.now > exile.until {
            // Give the replaced members time to delete their replicas.
            let late = self.now + self.span(SECOND, 4 * SECOND);
            self.at(late, Event::Undo(Undo::BringBack(exile.hosts)));
            return Ok(());
        }
        let group = exile.group;
        self.at(self.now + SECOND / 2, Event::Undo(Undo::Exile(exile)));
        let votes = voters(&configuration);
        let mut able: Vec<(NodeId, String)> = (0..self.hosts.len()).filter_map(|host| self.candidate(host)).collect();
        able.retain(|(node, _)| !votes.contains(node));
        able.truncate(1);
        // Without a spare node, keep one voter. The removed voters can rejoin later with new incarnations.
        let kept = usize::from(able.is_empty());
        let gone: Vec<NodeId> = votes.into_iter().skip(kept).collect();
        if gone.is_empty() { Ok(()) } else { self.change_members(group, able, gone) }
    }

    /// Handles the confirmation of a membership change to the operator. At random, wipes the removed nodes immediately
    /// and restarts the remaining voters.
    pub(crate) fn on_members_changed(
        &mut self,
        group: GroupId,
        since: ConfigurationVersion,
        add: &[NodeId],
        remove: &[NodeId],
    ) {
        let is_it = |known: &Configuration| {
            let votes = voters(known);
            known.version > since
                && add.iter().all(|node| votes.contains(node))
                && !remove.iter().any(|node| votes.contains(node))
        };
        let mut known = self.observer.configurations(group).iter().map(|(_, known)| known);
        let Some(known) = known.find(|known| is_it(known)).cloned() else { return };
        self.nemesis.told.insert(group, known.version);
        if self.nemesis.stopped || !self.nemesis.random.permille(500) {
            return;
        }
        for node in remove {
            self.at(self.now, Event::Undo(Undo::Destroy(*node)));
        }
        if self.nemesis.random.permille(500) {
            let late = self.span(MILLISECOND / 100, 20 * MILLISECOND);
            let left = voters(&known);
            for host in left.iter().filter_map(|node| self.directory.get(node).copied()).collect::<Vec<_>>() {
                self.at(self.now + late, Event::Undo(Undo::Restart(host)));
            }
        }
    }

    /// Wipes a node's disk, unless a group still needs the node.
    pub(super) fn destroy(&mut self, node: NodeId) {
        if let Some(host) = self.directory.get(&node).copied().filter(|host| self.hosts[*host].node_id() == Some(node))
        {
            self.lose_disk_of(host);
        }
    }
}
