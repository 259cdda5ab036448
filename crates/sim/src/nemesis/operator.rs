//! The simulated operator: changes membership, transfers leadership and replaces lost nodes.

use super::Action;
use crate::host::PendingRequest;
use crate::invariants::{CheckResult, voters};
use crate::plan::{MILLISECOND, SECOND};
use crate::world::{Event, World};
use scatter_core::input::Input;
use scatter_core::types::{GroupId, NodeId};
impl World {
    /// Requests the replacement of one lost member in each group.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn repair(&mut self) -> CheckResult {
        for group in self.groups() {
            let Some(configuration) = self.observer.configuration(group).cloned() else { continue };
            let members: Vec<NodeId> = configuration.members.iter().map(|member| member.node).collect();
            let lost: Vec<(usize, NodeId)> =
                self.nemesis.replaced.iter().copied().filter(|(_, node)| members.contains(node)).collect();
            let Some((host, gone)) = lost.first().copied() else { continue };
            let add = self.candidate(host).filter(|(node, _)| !members.contains(node));
            let left = members.iter().any(|node| lost.iter().all(|(_, gone)| gone != node));
            if add.is_some() || left {
                self.change_members(group, add.into_iter().collect(), vec![gone])?;
            }
        }
        Ok(())
    }

    /// Returns true if no group has a lost node as a member.
    #[must_use]
    pub fn is_repaired(&self) -> bool {
        self.groups().iter().all(|group| {
            self.observer.configuration(*group).is_some_and(|configuration| {
                configuration
                    .members
                    .iter()
                    .all(|member| self.nemesis.replaced.iter().all(|(_, node)| *node != member.node))
            })
        })
    }

    /// Returns the ID and address of a host's node, if the node can join groups.
    pub(crate) fn candidate(&self, host: usize) -> Option<(NodeId, String)> {
        let target = &self.hosts[host];
        // An operator adds a node only under its permanent address.
        let home = target.address == target.home;
        let process = target.process.as_ref().filter(|_| target.is_online() && home)?;
        process.node.cluster()?;
        let lost = self.nemesis.replaced.iter().any(|(_, node)| *node == process.node.id());
        (!lost).then(|| (process.node.id(), target.address.clone()))
    }

    /// Sends a membership change to the group's leader.
    pub(crate) fn change_members(
        &mut self,
        group: GroupId,
        add: Vec<(NodeId, String)>,
        remove: Vec<NodeId>,
    ) -> CheckResult {
        let Some(configuration) = self.observer.configuration(group) else { return Ok(()) };
        let (since, mut set) = (configuration.version, voters(configuration));
        set.retain(|node| !remove.contains(node));
        set.extend(add.iter().map(|(node, _)| *node));
        if !self.has_majority_without(&set, None) {
            // A configuration without a live majority could be neither decided nor replaced.
            return Ok(());
        }
        self.record_requested_voters(group, set);
        let Some(host) = (0..self.hosts.len()).rfind(|host| self.leads(*host, group)) else { return Ok(()) };
        let (added, removed) = (add.iter().map(|(node, _)| *node).collect(), remove.clone());
        let Some(request) = self.register_request(host, PendingRequest::Members { group, since, added, removed })
        else {
            return Ok(());
        };
        self.note([22, host as u64, group.0], || format!("admin request to {group}: add {add:?}, remove {remove:?}"));
        for node in add.iter().map(|(node, _)| node).chain(&remove) {
            let delay = self.nemesis.random.spread(MILLISECOND / 10, SECOND);
            self.at(self.now + delay, Event::Action(Action::ReportDown(host, *node)));
        }
        self.input(host, Input::ChangeMembers { request, group, add, remove, version: None, is_repair: false })
    }

    pub(super) fn report_down(&mut self, host: usize, node: NodeId) -> CheckResult {
        let is_up = self.hosts.iter().any(|host| host.process.as_ref().is_some_and(|it| it.node.id() == node));
        let errs = !self.nemesis.stopped && self.nemesis.random.permille(200);
        if is_up && !errs { Ok(()) } else { self.input(host, Input::PeerDown { node }) }
    }

    pub(super) fn request_random_members(&mut self) -> CheckResult {
        let Some(group) = self.any_group() else { return Ok(()) };
        self.request_random_members_of(group)
    }

    pub(super) fn request_random_members_of(&mut self, group: GroupId) -> CheckResult {
        let Some(configuration) = self.observer.configuration(group).cloned() else { return Ok(()) };
        let now_voting = voters(&configuration);
        let mut available: Vec<(NodeId, String)> =
            (0..self.hosts.len()).filter_map(|host| self.candidate(host)).collect();
        self.nemesis.random.shuffle(&mut available);
        let size = self.nemesis.random.between(1, available.len().clamp(1, 5) as u64) as usize;
        available.truncate(size);
        let add: Vec<(NodeId, String)> =
            available.iter().filter(|(node, _)| !now_voting.contains(node)).cloned().collect();
        let remove: Vec<NodeId> = configuration
            .members
            .iter()
            .map(|member| member.node)
            .filter(|node| available.iter().all(|(kept, _)| kept != node))
            .collect();
        if available.is_empty() || (add.is_empty() && remove.is_empty()) {
            return Ok(());
        }
        self.change_members(group, add, remove)
    }

    pub(super) fn request_removal(&mut self) -> CheckResult {
        let Some(group) = self.any_group() else { return Ok(()) };
        let Some(configuration) = self.observer.configuration(group).cloned() else { return Ok(()) };
        let all = voters(&configuration);
        if all.len() < 2 {
            return Ok(());
        }
        let victim = *self.nemesis.random.pick(&all);
        let Some(host) = self.directory.get(&victim).copied() else { return Ok(()) };
        let soon = self.now + self.random_duration(20 * MILLISECOND, 2 * SECOND);
        self.at(soon, Event::Action(Action::AddMember(group, host, 5)));
        self.change_members(group, Vec::new(), vec![victim])
    }

    pub(super) fn request_leader_transfer(&mut self) -> CheckResult {
        let Some(group) = self.any_group() else { return Ok(()) };
        let Some(configuration) = self.observer.configuration(group).cloned() else { return Ok(()) };
        let all = voters(&configuration);
        let to = *self.nemesis.random.pick(&all);
        let Some(host) = self.leader_of(group) else { return Ok(()) };
        self.submit_leader_transfer(host, group, to)
    }

    /// Asks the leader on `host` to transfer leadership to node `to`.
    pub(crate) fn submit_leader_transfer(&mut self, host: usize, group: GroupId, to: NodeId) -> CheckResult {
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        let promised = process.node.leadership(group).map(|(_, promised)| promised);
        let pending = match promised.filter(|_| process.node.id() != to) {
            Some(since) => PendingRequest::TransferLeader { group, to, since },
            None => PendingRequest::Admin,
        };
        let Some(request) = self.register_request(host, pending) else { return Ok(()) };
        self.input(host, Input::TransferLeader { request, group, to })
    }
}
