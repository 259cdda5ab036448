//! Disasters: groups permanently lose their majority, and the operator runs unsafe recovery.
//!
//! No protocol can restore data that only the lost members had. A disaster is therefore injected only if one survivor's
//! disk has every decided entry of every affected group. Recovery must then lose nothing, and all invariants must hold.
//!
//! The operator follows `docs/internals/recovery.md`: it fences the lost nodes everywhere, and requests recovery once
//! all survivors have persisted the fence. One lost node later returns with its disk intact.

mod outdated;

use super::Action;
use crate::host::PendingRequest;
use crate::invariants::{CheckResult, holds, voters};
use crate::plan::{MILLISECOND, SECOND};
use crate::world::{Event, World};
use scatter_core::group::{GroupState, Link, Role};
use scatter_core::input::Input;
use scatter_core::ops::claims::{Claim, RecoveryOrder};
use scatter_core::types::{GroupId, NodeId, Slot};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of disasters per run. More would leave no survivors.
const MAX_DISASTERS: usize = 2;

/// The groups and nodes lost in disasters.
#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The groups without a majority, each with its surviving voters and demoted members.
    groups: BTreeMap<GroupId, Vec<NodeId>>,
    /// The nodes that the operator must fence.
    fenced: BTreeSet<NodeId>,
    /// A group whose recovery the operator delays.
    postponed: Option<GroupId>,
    disasters: usize,
}

impl World {
    /// Destroys the majority of a random group, provided that a survivor has all decided entries.
    pub(super) fn disaster(&mut self) {
        let groups = self.groups();
        if !groups.is_empty() {
            let group = *self.nemesis.random.pick(&groups);
            self.disaster_of(group);
        }
    }

    pub(super) fn disaster_of(&mut self, group: GroupId) {
        let Some(configuration) = self.observer.configuration(group).cloned() else { return };
        let mut all = voters(&configuration);
        if all.len() < 2 || !self.nemesis.lost.groups.is_empty() || self.nemesis.lost.disasters >= MAX_DISASTERS {
            return;
        }
        self.nemesis.random.shuffle(&mut all);
        let left = self.nemesis.random.between(1, configuration.majority() as u64 - 1) as usize;
        let victims: BTreeSet<NodeId> = all.split_off(left).into_iter().collect();
        let hosts: Vec<usize> = victims.iter().filter_map(|node| self.host_of(*node)).collect();
        let lost = self.would_be_lost(&victims);
        if hosts.len() < victims.len() || !lost.contains_key(&group) || !self.is_survivable(&lost, &victims) {
            return;
        }
        self.note([31, group.0, victims.len() as u64], || {
            format!("disaster: {victims:?} are lost, and so are {lost:?}")
        });
        self.nemesis.lost.disasters += 1;
        self.nemesis.lost.fenced.extend(&victims);
        self.lose(lost);
        for (index, (host, node)) in hosts.into_iter().zip(victims).enumerate() {
            if index == 0 {
                // This node returns later with its disk. It cannot form a majority alone, so it has to contact a peer,
                // and by then every peer has fenced it.
                self.crash(host);
                self.hosts[host].copy = None;
                self.observer.mark_disk_lost(node);
                self.nemesis.replaced.push((host, node));
                self.restart_fenced_later(host);
            } else {
                self.wipe(host);
                let late = self.random_duration(SECOND, 10 * SECOND);
                self.at(self.now + late, Event::Action(Action::Start(host)));
            }
        }
        let soon = self.now + self.random_duration(10 * MILLISECOND, 4 * SECOND);
        self.at(soon, Event::Action(Action::Recover));
    }

    fn lose(&mut self, lost: BTreeMap<GroupId, Vec<NodeId>>) {
        for (group, survivors) in &lost {
            self.observer.on_majority_lost(*group, survivors);
            // Also fence the voters that were lost earlier, while the group still had a majority.
            let voters: BTreeSet<NodeId> = self.in_force(*group, None).into_iter().flat_map(voters).collect();
            let gone = self.nemesis.replaced.iter().map(|(_, gone)| *gone).filter(|gone| voters.contains(gone));
            self.nemesis.lost.fenced.extend(gone);
        }
        self.nemesis.lost.groups.extend(lost);
    }

    fn restart_fenced_later(&mut self, host: usize) {
        let late = self.random_duration(200 * MILLISECOND, 8 * SECOND);
        self.at(self.now + late, Event::Action(Action::RestartFenced(host)));
    }

    /// Restarts a lost node with its old disk, once all other nodes have fenced it.
    pub(super) fn restart_fenced(&mut self, host: usize) -> CheckResult {
        if self.hosts.iter().enumerate().any(|(other, _)| other != host && !self.has_fenced_lost_nodes(other)) {
            self.restart_fenced_later(host);
            return Ok(());
        }
        self.start(host)
    }

    /// Returns true if the host has durably recorded that it must reject (fence) all lost nodes. Also returns true if
    /// the host is itself lost or outside the cluster.
    fn has_fenced_lost_nodes(&self, host: usize) -> bool {
        let log = &self.hosts[host].disk.log;
        let belongs = log.node.as_ref().is_some_and(|node| node.cluster.is_some());
        let lost = log.node.as_ref().is_some_and(|node| self.nemesis.lost.fenced.contains(&node.node));
        let knows = |node| log.peers.get(node).is_some_and(|peer| peer.fenced);
        !belongs || lost || self.nemesis.lost.fenced.iter().all(knows)
    }

    /// Fences the lost nodes and asks the survivors to recover their groups. Reschedules itself until fencing and
    /// recovery are complete.
    pub(super) fn recover_lost(&mut self) -> CheckResult {
        // A lost group needs recovery as long as its log remains on any disk. A split in progress can also create child
        // groups that lack a majority.
        let hosts = &self.hosts;
        self.nemesis.lost.groups.retain(|group, _| hosts.iter().any(|host| host.disk.log.replicas.contains_key(group)));
        // A membership change in progress may have restored a group's majority.
        let had: Vec<GroupId> = self.nemesis.lost.groups.keys().copied().collect();
        let still = self.without_majority(had.clone(), &BTreeSet::new());
        for group in had.into_iter().filter(|group| !still.contains_key(group)) {
            self.nemesis.lost.groups.remove(&group);
            self.observer.on_majority_lost(group, &[]);
        }
        let mut known = self.groups();
        known.extend(self.hosts.iter().flat_map(|host| host.disk.log.replicas.keys().copied()));
        self.lose(self.without_majority(known, &BTreeSet::new()));
        let fenced: Vec<NodeId> = self.nemesis.lost.fenced.iter().copied().collect();
        let all_know = (0..self.hosts.len()).all(|host| self.has_fenced_lost_nodes(host));
        if self.nemesis.lost.groups.is_empty() && all_know {
            return Ok(());
        }
        let again = self.now + self.random_duration(200 * MILLISECOND, 3 * SECOND);
        self.at(again, Event::Action(Action::Recover));
        for host in 0..self.hosts.len() {
            if !self.has_fenced_lost_nodes(host)
                && let Some(request) = self.register_request(host, PendingRequest::Admin)
            {
                self.input(host, Input::Fence { request, nodes: fenced.clone() })?;
            }
        }
        for (group, survivors) in self.nemesis.lost.groups.clone() {
            let hosts: Vec<usize> = survivors.iter().filter_map(|node| self.host_of(*node)).collect();
            let waits = self.nemesis.lost.postponed == Some(group);
            if waits || hosts.is_empty() || !hosts.iter().all(|host| self.has_fenced_lost_nodes(*host)) {
                continue;
            }
            let base = *self.nemesis.random.pick(&hosts);
            let Some(request) = self.register_request(base, PendingRequest::Admin) else { continue };
            self.note([32, base as u64, group.0], || format!("admin request to {group}: recover with {survivors:?}"));
            let order = self.recovery_of(group, survivors);
            self.input(base, Input::Recover { request, group, order })?;
        }
        self.request_needless_recovery()
    }

    /// Builds a recovery request for `survivors` from everything that the cluster knows about the group.
    fn recovery_of(&self, group: GroupId, survivors: Vec<NodeId>) -> RecoveryOrder {
        let known = self.observer.configuration(group);
        let statuses = self.hosts.iter().filter_map(|host| {
            let status = host.process.as_ref()?.node.status(host.clock.now(self.now));
            status.into_iter().find(|status| status.replica.group == group)
        });
        let living = statuses.filter(|status| !self.nemesis.lost.fenced.contains(&status.replica.node));
        let ahead = living.max_by_key(|status| status.decided).map(|status| (status.replica, status.decided));
        let mut voters = known.map(voters).unwrap_or_default();
        voters.extend(survivors.iter().filter(|node| self.observer.is_demoted(group, **node)));
        RecoveryOrder {
            survivors,
            claims: self.claims(),
            configuration_version: known.map(|known| known.version).unwrap_or_default(),
            voters,
            ahead,
            asks_for: None,
        }
    }

    /// Simulates an operator error: requests recovery of a healthy group. The node must reject the request, because the
    /// other voters are not fenced.
    fn request_needless_recovery(&mut self) -> CheckResult {
        let group = self.any_group().filter(|group| !self.nemesis.lost.groups.contains_key(group));
        let Some(group) = group else { return Ok(()) };
        let voters = self.observer.configuration(group).map(voters).unwrap_or_default();
        let hosts: Vec<usize> = voters.iter().filter_map(|node| self.host_of(*node)).collect();
        if hosts.is_empty() {
            return Ok(());
        }
        let base = *self.nemesis.random.pick(&hosts);
        let (Some(node), Some(request)) =
            (self.hosts[base].node_id(), self.register_request(base, PendingRequest::Admin))
        else {
            return Ok(());
        };
        // Include the known owners of key ranges (range claims) and the newest configuration, as in a real recovery
        // request. The group may have lost its majority unnoticed, and an outdated survivor would then need this
        // information.
        let order = self.recovery_of(group, vec![node]);
        self.input(base, Input::Recover { request, group, order })
    }

    /// Returns the range claims known to running nodes. A claim states that a group owns a key range. If the survivors
    /// are up to date, these claims must not change the result of recovery.
    fn claims(&self) -> Vec<Claim> {
        let appliers = self.hosts.iter().filter_map(|host| Some(&host.process.as_ref()?.applier));
        let states = appliers
            .flat_map(|applier| applier.applied_slots().into_iter().filter_map(|(group, _)| applier.state(group)));
        let links = |state: &GroupState| [state.link(), state.links.predecessor.clone(), state.links.successor.clone()];
        let lives = |link: &Link| {
            let voters = || link.members.iter().filter(|member| member.role == Role::Voter);
            let left = |node| self.host_of(node).is_some() && !self.nemesis.lost.fenced.contains(&node);
            voters().filter(|member| left(member.node)).count() > voters().count() / 2
        };
        let claims = states.flat_map(links).map(|link| (lives(&link), link));
        claims.map(|(lives, link)| Claim::of(link, lives)).collect()
    }

    /// Returns the host that currently has this node's disk.
    fn host_of(&self, node: NodeId) -> Option<usize> {
        self.directory.get(&node).copied().filter(|host| self.hosts[*host].node_id() == Some(node))
    }

    /// Returns the groups that would lose their majority without `victims`, each with its surviving voters.
    fn would_be_lost(&self, victims: &BTreeSet<NodeId>) -> BTreeMap<GroupId, Vec<NodeId>> {
        self.without_majority(self.groups(), victims)
    }

    fn without_majority(&self, groups: Vec<GroupId>, victims: &BTreeSet<NodeId>) -> BTreeMap<GroupId, Vec<NodeId>> {
        let gone = |node: &NodeId| victims.contains(node) || self.nemesis.replaced.iter().any(|(_, gone)| gone == node);
        let mut lost = BTreeMap::new();
        for group in groups {
            // During a membership change, both the old and the new configuration can be in force. If both have lost
            // their majority, the survivors of the new one replace those of the old one in `lost`. Recovery uses the
            // new configuration if the survivors know it.
            for configuration in self.in_force(group, None) {
                let mut left = voters(configuration);
                left.retain(|node| !gone(node));
                if left.len() < configuration.majority() {
                    let learners = configuration.members.iter().filter(|it| it.role == Role::Learner).map(|it| it.node);
                    left.extend(learners.filter(|node| !gone(node) && self.observer.is_demoted(group, *node)));
                    left.sort_unstable();
                    lost.insert(group, left);
                }
            }
        }
        lost
    }

    /// Returns true if recovery can restore all decided entries. A single node must be a survivor of every lost group
    /// and have all their entries on disk. In addition, no pending membership change may involve a victim.
    fn is_survivable(&self, lost: &BTreeMap<GroupId, Vec<NodeId>>, victims: &BTreeSet<NodeId>) -> bool {
        let moving = |set: &Vec<NodeId>| set.iter().any(|node| victims.contains(node));
        if self.nemesis.requested.iter().any(|requested| self.may_be_decided(requested) && moving(&requested.set)) {
            return false;
        }
        let joins = |group: GroupId| {
            let members = self.observer.configuration(group).into_iter().flat_map(|known| &known.members);
            members.into_iter().any(|member| member.role == Role::Learner && victims.contains(&member.node))
        };
        if self.groups().into_iter().any(joins) || self.proposed_sets().iter().any(moving) {
            return false;
        }
        let shared = |node: &NodeId| lost.values().all(|left| left.contains(node));
        // A node accepts a recovery request only if it knows that it is a voter, so the survivor must have persisted
        // the newest configuration. A child group that is still at its first slot is exempt, because replaying the
        // parent's log restores that slot.
        let knows = |host: usize, group: &GroupId| {
            let began = self.observer.last_decided(*group) <= Slot(1);
            let newest = self.observer.configurations(*group).last().map(|(slot, _)| *slot).unwrap_or_default();
            let flushed = self.hosts[host].flushed.get(group).copied().unwrap_or_default();
            let replica = self.hosts[host].disk.log.replicas.get(group);
            began || replica.is_some_and(|replica| replica.hard.decided.max(flushed) >= newest)
        };
        let mut available = lost.values().flatten().filter(|node| shared(node)).filter_map(|node| self.host_of(*node));
        available.any(|host| self.holds_all(host) && lost.keys().all(|group| knows(host, group)))
    }

    /// Returns true if the host's disk has every decided entry of all its groups.
    fn holds_all(&self, host: usize) -> bool {
        let target = &self.hosts[host];
        target.disk.log.replicas.iter().all(|(group, replica)| {
            let flushed = target.flushed.get(group).copied().unwrap_or_default();
            let last = self.observer.last_decided(*group);
            let floor = replica.truncated.max(flushed);
            let decided = replica.entries.range(floor.next()..).all(|(slot, (_, entry))| {
                *slot > last || self.observer.check_log_entry(host, *group, *slot, entry).is_ok()
            });
            decided && (floor.0 + 1..=last.0).all(|slot| holds(&target.disk.log, flushed, replica.replica, Slot(slot)))
        })
    }
}
