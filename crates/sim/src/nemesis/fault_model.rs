//! The fault model: decides which nodes may be lost, given the current and pending configurations.

use crate::history::Time;
use crate::invariants::voters;
use crate::plan::SECOND;
use crate::world::World;
use scatter_core::codec::Decode;
use scatter_core::entry::EntryKind;
use scatter_core::group::Configuration;
use scatter_core::input::Input;
use scatter_core::message::PeerMessage;
use scatter_core::ops::messages::GroupMessage;
use scatter_core::types::{ConfigurationVersion, GroupId, NodeId};

/// The maximum time between the request for a configuration and its decision.
const REQUEST_LIFETIME: Time = 40 * SECOND;

/// A requested set of voters.
#[derive(Debug)]
pub(super) struct RequestedVoters {
    pub(super) at: Time,
    pub(super) group: GroupId,
    /// The configuration version at the time of the request. The requested configuration gets one of the next two
    /// versions.
    pub(super) version: ConfigurationVersion,
    pub(super) set: Vec<NodeId>,
}

impl World {
    /// Returns true if every group would keep its majority and a good copy after also losing `node`.
    pub(crate) fn may_lose(&self, node: NodeId) -> bool {
        if self.damage.is_active && self.directory.get(&node).is_some_and(|host| self.has_last_good_copy(*host)) {
            return false;
        }
        let groups = self.groups();
        let current = groups.iter().flat_map(|group| self.in_force(*group, Some(node))).map(voters);
        // Ignore the requested membership changes of a group that has been merged into another: the members of the
        // absorbing group already have the data.
        let requested = self.nemesis.requested.iter().filter(|requested| groups.contains(&requested.group));
        let requested = requested.filter(|requested| self.may_be_decided(requested));
        let requested = requested.map(|requested| requested.set.clone());
        let sets: Vec<Vec<NodeId>> = current.chain(requested).chain(self.proposed_sets()).collect();
        let is_expendable = sets.iter().all(|set| !set.contains(&node) || self.has_majority_without(set, Some(node)));
        !groups.is_empty() && is_expendable && groups.iter().all(|group| self.has_begun_without(*group, node))
    }

    /// Returns the configurations whose majority the group may still need, assuming that the node named by `without` is
    /// lost.
    ///
    /// The result always includes the newest configuration. It also includes the previous one until a majority of the
    /// new voters has persisted the decision, or the change has been confirmed to the operator.
    pub(super) fn in_force(&self, group: GroupId, without: Option<NodeId>) -> Vec<&Configuration> {
        let known = self.observer.configurations(group);
        let Some((slot, newest)) = known.last() else { return Vec::new() };
        let knows = |voter: &NodeId| {
            Some(*voter) != without
                && !self.nemesis.replaced.iter().any(|(_, gone)| gone == voter)
                && self.hosts.iter().any(|host| {
                    let log = &host.disk.log;
                    let own = log.node.as_ref().is_some_and(|record| record.node == *voter);
                    own && log.replicas.get(&group).is_some_and(|replica| replica.hard.decided >= *slot)
                })
        };
        let past = voters(newest).iter().filter(|voter| knows(voter)).count() >= newest.majority();
        // Once a change is confirmed, the operator may destroy the removed nodes.
        let past = past
            || self.nemesis.confirmed.get(&group).is_some_and(|version_confirmed| *version_confirmed >= newest.version);
        let count = if past { 1 } else { 2 };
        known[known.len().saturating_sub(count)..].iter().map(|(_, configuration)| configuration).collect()
    }

    pub(super) fn may_be_decided(&self, requested: &RequestedVoters) -> bool {
        let timeout = u64::try_from(self.plan.config.change_limit.as_nanos()).unwrap_or(SECOND);
        let given_up = requested.at + timeout * 3 / 2 + SECOND < self.now;
        let version = self.observer.configuration(requested.group).map(|configuration| configuration.version);
        let overtaken = version.is_some_and(|version| version >= requested.version.next().next());
        requested.at + REQUEST_LIFETIME > self.now && !(given_up && overtaken)
    }

    /// Returns true if a majority of the voters, not counting `node`, has created its replica. Before that, a single
    /// initial member may be the only node that knows bootstrap has completed.
    pub(super) fn has_begun_without(&self, group: GroupId, node: NodeId) -> bool {
        let Some(configuration) = self.observer.configuration(group) else { return false };
        let begun = |voter: &NodeId| {
            *voter != node
                && self.hosts.iter().any(|host| {
                    let log = &host.disk.log;
                    log.node.as_ref().is_some_and(|record| record.node == *voter) && log.replicas.contains_key(&group)
                })
        };
        voters(configuration).iter().filter(|voter| begun(voter)).count() >= configuration.majority()
    }

    /// Returns true if a majority of the voters in `set` survives, even after also losing `one_more`.
    pub(super) fn has_majority_without(&self, set: &[NodeId], one_more: Option<NodeId>) -> bool {
        let lost =
            |node: &&NodeId| Some(**node) == one_more || self.nemesis.replaced.iter().any(|(_, gone)| gone == *node);
        set.iter().filter(lost).count() <= set.len().saturating_sub(1) / 2 && !set.is_empty()
    }

    /// Returns true if `node` was ever the only voter of any group in the saved copy of the host's disk. Groups that no
    /// longer exist count too. A sole voter needs no peer to serve requests, so nothing would stop it from serving old
    /// data after a rollback to that copy.
    pub(super) fn was_alone(&self, host: usize, node: NodeId) -> bool {
        let groups = self.hosts[host].copy.iter().flat_map(crate::disk::DiskCopy::groups);
        let mut known = groups.flat_map(|group| self.observer.configurations(group));
        known.any(|(_, configuration)| voters(configuration) == [node])
    }

    /// Returns true if a rolled-back node may remember a configuration whose intact voters are no majority.
    pub(crate) fn may_seem_needed(&self, node: NodeId) -> bool {
        let groups = self.nemesis.rolled_back.get(&node).into_iter().flatten();
        let known = groups.flat_map(|(group, count)| self.observer.configurations(*group).iter().take(*count));
        let mut sets = known.map(|(_, configuration)| voters(configuration));
        sets.any(|set| set.contains(&node) && !self.has_majority_without(&set, Some(node)))
    }

    /// Records the voter set in an `Align` message. With this message, one group asks another to move to the same nodes
    /// before a range transfer.
    pub(crate) fn note_aligned(&mut self, input: &Input) {
        if let Input::Message { message: PeerMessage::Group { envelope }, .. } = input
            && let GroupMessage::Align { members, .. } = &envelope.message
        {
            self.record_requested_voters(envelope.to, members.iter().map(|(node, _)| *node).collect());
        }
    }

    /// Returns the voter sets of the configuration entries that some host has durably accepted and that could still be
    /// decided.
    pub(super) fn proposed_sets(&self) -> Vec<Vec<NodeId>> {
        let mut sets = Vec::new();
        for (group, replica) in self.hosts.iter().flat_map(|host| &host.disk.log.replicas) {
            let newest = self.observer.configurations(*group).last().map(|(slot, _)| *slot).unwrap_or_default();
            let later = replica.entries.range(newest.next()..).map(|(_, (_, entry))| entry);
            let proposed = later.filter(|entry| entry.kind == EntryKind::Configuration);
            let decoded = proposed.filter_map(|entry| Configuration::from_all(entry.body.clone()).ok());
            sets.extend(decoded.map(|configuration| voters(&configuration)));
        }
        sets
    }

    /// Records a requested voter set, which may be decided later.
    pub(crate) fn record_requested_voters(&mut self, group: GroupId, set: Vec<NodeId>) {
        let version = self.observer.configuration(group).map(|configuration| configuration.version);
        let version = version.unwrap_or_default();
        self.nemesis.requested.push(RequestedVoters { at: self.now, group, version, set });
    }
}
