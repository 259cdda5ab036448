//! Queries for planning the unsafe recovery of a group that has lost its majority. They find the group's surviving
//! replicas, and other groups that have owned parts of its key range.

use crate::cluster_view::ClusterView;
use scatter_protocol::group::Descriptor;
use scatter_protocol::ops::Claim;
use scatter_protocol::ring::KeyRange;
use scatter_protocol::types::{GroupId, NodeId, RangeVersion, ReplicaName, Slot};
use scatter_wire::{ReplicaInfo, ReplicaRole};
use std::sync::Arc;

impl ClusterView {
    /// Returns the descriptor of `group` if the group can be recovered. That is the case for a current group, and for a
    /// group whose range other groups have taken over but which still has a replica.
    #[must_use]
    pub fn recoverable_descriptor(&self, group: GroupId) -> Option<&Arc<Descriptor>> {
        let left = self.replicas(group).any(|(_, replica)| replica.role != ReplicaRole::Merged);
        self.descriptor(group).or_else(|| self.routing.group(group).filter(|_| left))
    }

    /// Returns the last slot that the node's replica knows to be decided. Returns `None` if the node is unreachable or
    /// has no data of the group.
    #[must_use]
    pub fn known_decided(&self, node: NodeId, group: GroupId) -> Option<Slot> {
        let mut replicas = self.replicas(group);
        replicas.find(|(host, replica)| *host == node && replica.applied > Slot(0)).map(|(_, replica)| replica.decided)
    }

    /// Returns the replica with the highest decided slot among the voters and learners that have data.
    #[must_use]
    pub fn most_decided(&self, group: GroupId) -> Option<(ReplicaName, Slot)> {
        let holds = self
            .replicas(group)
            .filter(|(_, replica)| replica.applied > Slot(0) && replica.role != ReplicaRole::Merged);
        let (node, replica) = holds.max_by_key(|(_, replica)| replica.decided)?;
        Some((ReplicaName { group, node, incarnation: replica.incarnation }, replica.decided))
    }

    /// Returns the claims that the recovery of `group` must take into account. A claim states that a group owned a key
    /// range at a given range version.
    ///
    /// `range` and `known` are the group's range and range version according to the surviving replica. The result has a
    /// claim for `group` itself if this view has a range version newer than `known`. It also has a claim for every
    /// other group that overlaps `range` or `local_ranges`. `local_ranges` holds the ranges of all replicas on the
    /// survivor's node. They are included because the recovery can reveal that one of those ranges was transferred to
    /// `group`.
    ///
    /// # Errors
    /// Returns the ID of another group that must be recovered first. That group owned part of `range` more recently
    /// than the surviving replica did, has no majority without the `lost` nodes, and still has data.
    pub fn recovery_claims(
        &self,
        group: GroupId,
        (range, known): (&KeyRange, RangeVersion),
        local_ranges: &[KeyRange],
        lost: &[NodeId],
    ) -> Result<Vec<Claim>, GroupId> {
        let own = self.routing.group(group).filter(|newest| newest.range_version > known);
        let mut claims: Vec<Claim> = own.map(|newest| Claim::of(newest.link(), true)).into_iter().collect();
        // Skip the group `other` if `group`, at a later range version, owns all of `other`'s range.
        let was_taken = |other: &Descriptor| {
            own.is_some_and(|own| own.range_version > other.range_version && own.range.encloses(&other.range))
        };
        for other in self.routing.groups().filter(|other| other.group != group && !was_taken(other)) {
            let counts = |node: &NodeId| {
                let hosts = || self.hosts(*node, other.group);
                !lost.contains(node) && !self.is_gone(*node) && hosts().unwrap_or(true)
            };
            let voters = other.configuration.voters().map(|member| member.node);
            let lives = voters.filter(counts).count() >= other.configuration.majority();
            let overlaps = other.range.overlaps(range);
            if overlaps || local_ranges.iter().any(|local_ranges| other.range.overlaps(local_ranges)) {
                claims.push(Claim::of(other.link(), lives));
            }
            // `other` must be recovered before `group` only if a surviving replica of `other` has a range version newer
            // than `known`. Checking only the version in `other`'s descriptor could deadlock: two groups that exchanged
            // ranges could each wait for the other's recovery.
            let has_data = || {
                let had_later = |replica: &ReplicaInfo| replica.applied > Slot(0) && replica.range_version > known;
                self.replicas(other.group)
                    .any(|(host, replica)| had_later(replica) && other.configuration.member(host).is_some())
            };
            if !lives && overlaps && other.range_version >= known && has_data() {
                return Err(other.group);
            }
        }
        Ok(claims)
    }

    /// Returns whether the node hosts a replica of `group`, or `None` if the node is unreachable.
    #[must_use]
    pub fn hosts(&self, node: NodeId, group: GroupId) -> Option<bool> {
        let hosts = self.replicas(group).any(|(host, replica)| host == node && replica.role != ReplicaRole::Merged);
        self.survey.descriptions.contains_key(&node).then_some(hosts)
    }
}
