//! Faults injected at the moment when only the leader knows that a membership change is decided.
//!
//! Random faults rarely hit this moment, because the leader's next message announces the decision. That message
//! therefore triggers the fault and is the first one to be lost.

use super::Action;
use crate::history::Time;
use crate::invariants::{CheckResult, voters};
use crate::plan::{MILLISECOND, SECOND};
use crate::world::{Event, World};
use scatter_core::group::Configuration;
use scatter_core::message::Envelope;
use scatter_core::types::{ConfigurationVersion, GroupId, Incarnation, NodeId};

/// The maximum time to wait for the change to be decided.
const TIMEOUT: Time = 10 * SECOND;

/// The fault to inject when the change is decided.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum DecisionFault {
    /// Partition the leader from the old members, but not from the new member.
    CutOffOldMembers,
    /// Briefly partition the leader from the removed members. Make the remaining members' disks hang, and later restart
    /// all remaining members at once.
    RestartRemaining,
    /// Isolate the leader, which has removed itself.
    IsolateRemovedLeader,
    /// Power the removed members off until all members that know of the removal have been replaced.
    PowerOffRemoved,
    /// Restart the removed members with stalled appliers, and partition these members and the leader from all other
    /// hosts. Then wipe the leader's disk.
    RestartRemoved,
}

/// A requested membership change and the fault to inject when that change is decided.
#[derive(Clone, Debug)]
pub(super) struct ArmedChange {
    group: GroupId,
    before: Vec<NodeId>,
    /// The voters after the change, sorted.
    set: Vec<NodeId>,
    fault: DecisionFault,
    until: Time,
}

/// Removed members that were powered off before they learned of their removal.
#[derive(Clone, Debug)]
pub struct UnawareMembers {
    group: GroupId,
    hosts: Vec<usize>,
    /// The members that know of the removal.
    witnesses: Vec<(NodeId, Incarnation)>,
    until: Time,
}

fn sorted(mut nodes: Vec<NodeId>) -> Vec<NodeId> {
    nodes.sort_unstable();
    nodes
}

impl World {
    /// Requests a membership change and selects a random fault to inject when the change is decided.
    pub(super) fn arm_decision_fault(&mut self) -> CheckResult {
        let fault = *self.nemesis.random.pick(&[
            DecisionFault::CutOffOldMembers,
            DecisionFault::RestartRemaining,
            DecisionFault::IsolateRemovedLeader,
            DecisionFault::PowerOffRemoved,
            DecisionFault::RestartRemoved,
        ]);
        if fault != DecisionFault::RestartRemoved {
            let Some(group) = self.any_group() else { return Ok(()) };
            return self.arm_decision_fault_in(group, fault);
        }
        // This fault needs a group that was just split off.
        let soon = self.now + self.random_duration(10 * MILLISECOND, SECOND / 2);
        self.at(soon, Event::Action(Action::ChangeChildMembers));
        self.request_split()
    }

    /// Requests the removal of a member from a newly split-off group. That member has not yet flushed the new group's
    /// state machine to disk.
    pub(super) fn change_child_members(&mut self) -> CheckResult {
        match self.groups().into_iter().find(|group| self.is_unflushed_somewhere(*group)) {
            Some(group) => self.arm_decision_fault_in(group, DecisionFault::RestartRemoved),
            None => Ok(()),
        }
    }

    fn arm_decision_fault_in(&mut self, group: GroupId, fault: DecisionFault) -> CheckResult {
        let Some(leader) = self.leader_of(group).and_then(|host| self.hosts[host].node_id()) else { return Ok(()) };
        let Some(before) = self.observer.configuration(group).map(voters) else { return Ok(()) };
        let mut others: Vec<NodeId> = before.iter().copied().filter(|node| *node != leader).collect();
        let mut available: Vec<(NodeId, String)> =
            (0..self.hosts.len()).filter_map(|host| self.candidate(host)).collect();
        available.retain(|(node, _)| !before.contains(node));
        let random = &mut self.nemesis.random;
        random.shuffle(&mut others);
        random.shuffle(&mut available);
        if fault == DecisionFault::RestartRemoved {
            others.sort_by_key(|node| !self.is_unflushed_on(*node, group));
        }
        let new_members = usize::from(matches!(
            fault,
            DecisionFault::CutOffOldMembers | DecisionFault::PowerOffRemoved | DecisionFault::RestartRemoved
        ));
        available.truncate(new_members);
        match fault {
            DecisionFault::CutOffOldMembers | DecisionFault::RestartRemoved => others.truncate(1),
            DecisionFault::RestartRemaining | DecisionFault::PowerOffRemoved => {}
            DecisionFault::IsolateRemovedLeader => {
                others.pop();
                others.push(leader);
            }
        }
        if available.len() + others.len() == 0 || others.len() == before.len() && available.is_empty() {
            return Ok(());
        }
        let stays = before.iter().copied().filter(|node| !others.contains(node));
        let set = sorted(stays.chain(available.iter().map(|(node, _)| *node)).collect());
        self.nemesis.armed_change = Some(ArmedChange { group, before, set, fault, until: self.now + TIMEOUT });
        self.change_members(group, available, others)
    }

    /// Returns true if the node has never flushed the group's state machine.
    fn is_unflushed_on(&self, node: NodeId, group: GroupId) -> bool {
        self.directory.get(&node).is_some_and(|host| !self.hosts[*host].flushed.contains_key(&group))
    }

    fn is_unflushed_somewhere(&self, group: GroupId) -> bool {
        let configuration = self.observer.configuration(group);
        configuration.is_some_and(|known| voters(known).into_iter().any(|node| self.is_unflushed_on(node, group)))
    }

    /// Inspects an outgoing message, and injects the armed fault if the sender knows that the change is decided.
    pub(super) fn watch_change(&mut self, host: usize, envelope: &Envelope) {
        let group = envelope.from.group;
        let Some(expected) = self.nemesis.armed_change.as_ref().filter(|expected| expected.group == group) else {
            return;
        };
        if expected.until < self.now || self.nemesis.stopped {
            self.nemesis.armed_change = None;
            return;
        }
        let clocks = self.hosts[host].clock.now(self.now);
        let Some(process) = &self.hosts[host].process else { return };
        let status = process.node.status(clocks).into_iter().find(|status| status.replica.group == group);
        let Some(known) = status.and_then(|status| status.configuration) else { return };
        if sorted(voters(&known)) == expected.set
            && let Some(expected) = self.nemesis.armed_change.take()
        {
            self.inject_decision_fault(host, &expected, &known);
        }
    }

    fn inject_decision_fault(&mut self, leader: usize, expected: &ArmedChange, known: &Configuration) {
        let ArmedChange { group, before, set, fault, .. } = expected;
        self.note([35, leader as u64, group.0], || format!("host {leader} has decided the change {expected:?}"));
        let hosts = |nodes: &mut dyn Iterator<Item = &NodeId>| -> Vec<usize> {
            nodes.filter_map(|node| self.directory.get(node).copied()).filter(|host| *host != leader).collect()
        };
        let former = hosts(&mut before.iter());
        let gone = hosts(&mut before.iter().filter(|node| !set.contains(node)));
        let added = hosts(&mut set.iter().filter(|node| !before.contains(node)));
        let timeout = u64::try_from(self.plan.config.election_max.as_nanos()).unwrap_or(SECOND);
        let lease = self.lease();
        match fault {
            DecisionFault::CutOffOldMembers => {
                self.partition(leader, &former, self.now + lease * 4);
                // In 60 % of the cases, stall the new members' appliers. A member with a lagging state machine cannot
                // inform other members of their removal.
                let behind = self.now + lease * 3;
                let behind = if self.nemesis.random.permille(600) { behind } else { 0 };
                for host in added {
                    if let Some(process) = &mut self.hosts[host].process {
                        process.work_stalled_until = behind;
                    }
                }
            }
            DecisionFault::RestartRemaining => {
                let moment = self.now + self.random_duration(MILLISECOND, timeout);
                self.partition(leader, &gone, moment);
                let restart_at = self.now + timeout + self.random_duration(timeout / 2, timeout * 3);
                for host in set.iter().filter_map(|node| self.directory.get(node).copied()).collect::<Vec<_>>() {
                    self.hosts[host].disk_hangs_until = restart_at + SECOND;
                    self.at(restart_at, Event::Action(Action::Restart(host)));
                }
            }
            DecisionFault::IsolateRemovedLeader => {
                let others: Vec<usize> = (0..self.hosts.len()).filter(|host| *host != leader).collect();
                let until = self.now + self.random_duration(lease, lease * 4);
                self.partition(leader, &others, until);
            }
            DecisionFault::RestartRemoved => {
                let others: Vec<usize> =
                    (0..self.hosts.len()).filter(|host| *host != leader && !gone.contains(host)).collect();
                let end = self.now + self.random_duration(lease, 4 * SECOND);
                for host in gone.iter().chain([&leader]) {
                    self.partition(*host, &others, end);
                }
                for host in &gone {
                    self.at(self.now, Event::Action(Action::Restart(*host)));
                }
                self.nemesis.stall_on_start = (gone.into_iter().collect(), end);
                if let Some(node) = self.hosts[leader].node_id() {
                    self.at(end, Event::Action(Action::WipeNode(node)));
                }
            }
            DecisionFault::PowerOffRemoved => {
                let witnesses = known.members.iter().map(|member| (member.node, member.incarnation)).collect();
                let until = self.now + 3 * TIMEOUT;
                let unaware = UnawareMembers { group: *group, hosts: gone, witnesses, until };
                // Act immediately, before any message in flight reaches the removed members.
                self.at(self.now, Event::Action(Action::ReplaceWitnesses(unaware)));
            }
        }
    }

    /// Replaces every member that knows of the removal, then powers the removed members on again.
    pub(super) fn replace_witnesses(&mut self, unaware: UnawareMembers) -> CheckResult {
        for host in &unaware.hosts {
            if !self.is_powered_off(*host) {
                self.power_off(*host);
            }
        }
        let Some(configuration) = self.observer.configuration(unaware.group).cloned() else { return Ok(()) };
        let mut members = configuration.members.iter();
        let all_gone = !members.any(|member| unaware.witnesses.contains(&(member.node, member.incarnation)));
        if all_gone || self.now > unaware.until {
            // Give the replaced members time to delete their replicas.
            let late = self.now + self.random_duration(SECOND, 4 * SECOND);
            self.at(late, Event::Action(Action::PowerOn(unaware.hosts)));
            return Ok(());
        }
        let group = unaware.group;
        self.at(self.now + SECOND / 2, Event::Action(Action::ReplaceWitnesses(unaware)));
        let votes = voters(&configuration);
        let mut available: Vec<(NodeId, String)> =
            (0..self.hosts.len()).filter_map(|host| self.candidate(host)).collect();
        available.retain(|(node, _)| !votes.contains(node));
        available.truncate(1);
        // Without a spare node, keep one voter. The removed voters can rejoin later with new incarnations.
        let kept = usize::from(available.is_empty());
        let gone: Vec<NodeId> = votes.into_iter().skip(kept).collect();
        if gone.is_empty() { Ok(()) } else { self.change_members(group, available, gone) }
    }

    /// Runs when the operator is told that a membership change has succeeded. May, at random, wipe the removed nodes
    /// immediately and restart the remaining voters.
    pub(crate) fn on_members_changed(
        &mut self,
        group: GroupId,
        since: ConfigurationVersion,
        add: &[NodeId],
        remove: &[NodeId],
    ) {
        let is_result = |known: &Configuration| {
            let votes = voters(known);
            known.version > since
                && add.iter().all(|node| votes.contains(node))
                && !remove.iter().any(|node| votes.contains(node))
        };
        let mut known = self.observer.configurations(group).iter().map(|(_, known)| known);
        let Some(known) = known.find(|known| is_result(known)).cloned() else { return };
        self.nemesis.confirmed.insert(group, known.version);
        if self.nemesis.stopped || !self.nemesis.random.permille(500) {
            return;
        }
        for node in remove {
            self.at(self.now, Event::Action(Action::WipeNode(*node)));
        }
        if self.nemesis.random.permille(500) {
            let late = self.random_duration(MILLISECOND / 100, 20 * MILLISECOND);
            let left = voters(&known);
            for host in left.iter().filter_map(|node| self.directory.get(node).copied()).collect::<Vec<_>>() {
                self.at(self.now + late, Event::Action(Action::Restart(host)));
            }
        }
    }

    /// Wipes a node's disk, unless a group still needs the node.
    pub(super) fn wipe_node(&mut self, node: NodeId) {
        if let Some(host) = self.directory.get(&node).copied().filter(|host| self.hosts[*host].node_id() == Some(node))
        {
            self.lose_disk_of(host);
        }
    }
}
