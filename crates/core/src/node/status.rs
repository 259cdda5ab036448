//! Read-only queries about the replicas of a node, for routing, policies, status pages and metrics.

use super::{Node, RebuildStatus, Shortage};
use crate::group::read_gate::ReadGate;
use crate::group::{Configuration, Link, Member};
use crate::ops::neighbour_probes::ProbeCounts;
use crate::policy::{Busy, GroupLoad, Replication};
use crate::readiness::Membership;
use crate::replica::{Replica, Role};
use crate::ring::routing::{FarLinks, RoutingTable};
use crate::rng::Rng;
use crate::time::{Instant, Now};
use crate::types::{Ballot, GroupId, NodeId, ReplicaName, Slot};
use std::sync::Arc;

/// The status of a replica, for status pages and metrics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaStatus {
    /// The replica's name.
    pub replica: ReplicaName,
    /// `leader`, `follower`, `candidate`, `learner`, `retired`, `merged` or `joining`.
    pub role: &'static str,
    /// The replica's membership in its group.
    pub membership: Membership,
    /// The leader, if the replica knows one.
    pub leader: Option<NodeId>,
    /// The promised ballot.
    pub ballot: Ballot,
    /// The last slot known to be decided.
    pub decided: Slot,
    /// The last applied slot.
    pub applied: Slot,
    /// The last slot that is durable in the data store.
    pub flushed: Slot,
    /// The newest known configuration.
    pub configuration: Option<Configuration>,
    /// The number of undecided entries at a leader; zero at other replicas.
    pub pending: u64,
    /// The remaining time of a leader's lease; zero at other replicas.
    pub lease: std::time::Duration,
    /// At a leader, the time for which the oldest expired item has waited for its deletion; zero at other replicas.
    pub expiry_delay: std::time::Duration,
    /// The progress of the rebuild, from the start of a quarantine until the replica has caught up.
    pub rebuild: Option<RebuildStatus>,
}

impl Node {
    /// Returns the status of all replicas, ordered by group.
    #[must_use]
    pub fn status(&self, now: Now) -> Vec<ReplicaStatus> {
        self.replicas.values().map(|replica| self.replica_status(replica, now)).collect()
    }

    fn replica_status(&self, replica: &Replica, now: Now) -> ReplicaStatus {
        let learner = replica
            .state
            .configuration
            .as_ref()
            .is_some_and(|known| known.has(replica.state.name) && !replica.state.is_voter());
        let role = match &replica.role {
            Role::Merged(_) => "merged",
            _ if replica.state.report.is_none() => "joining",
            Role::Leader(_) => "leader",
            Role::Candidate(_) => "candidate",
            Role::Retired(_) => "retired",
            Role::Follower(_) if learner => "learner",
            Role::Follower(_) => "follower",
        };
        let leader = self.leadership(replica.state.name.group).and_then(|(leader, _)| leader);
        let leads = replica.is_leader();
        let lacks_space = self.copy_space.shortage(replica.state.name.group, now.instant, &self.config).is_some();
        ReplicaStatus {
            replica: replica.state.name,
            role,
            membership: Membership::of(replica),
            leader,
            ballot: replica.state.promised,
            decided: replica.state.decided,
            applied: replica.state.applied,
            flushed: replica.state.flushed,
            configuration: replica.state.configuration.clone(),
            rebuild: replica.state.rebuild_status(lacks_space, now.instant, &self.config),
            expiry_delay: replica.as_leader().map(|it| it.expiry_delay(&replica.state, now)).unwrap_or_default(),
            pending: if leads { replica.state.cursor.through.0.saturating_sub(replica.state.decided.0) } else { 0 },
            lease: if leads {
                replica.state.read_gate.permit().remaining(now.instant)
            } else {
                std::time::Duration::ZERO
            },
        }
    }

    /// Returns the copies that this node has recently declined for lack of disk space.
    pub fn shortages(&self, now: Instant) -> impl Iterator<Item = Shortage> {
        self.copy_space.shortages(now, &self.config).map(move |shortage| {
            let is_member =
                self.replicas.get(&shortage.group).is_some_and(|it| Membership::of(it) == Membership::Member);
            Shortage { must_move: shortage.must_move && is_member, ..shortage }
        })
    }

    /// Returns a replica's read gate, which stays valid until the replica is deleted or the process exits.
    #[must_use]
    pub fn read_gate(&self, group: GroupId) -> Option<Arc<ReadGate>> {
        self.replicas.get(&group).map(|replica| replica.state.read_gate.clone())
    }

    /// Returns the group's leader as the local replica knows it, and the promised ballot.
    #[must_use]
    pub fn leadership(&self, group: GroupId) -> Option<(Option<NodeId>, Ballot)> {
        let replica = self.replicas.get(&group)?;
        let leader = match &replica.role {
            Role::Leader(_) => Some(replica.state.name.node),
            Role::Follower(follower) => follower.leader.map(|name| name.node),
            Role::Candidate(_) | Role::Retired(_) | Role::Merged(_) => None,
        };
        Some((leader, replica.state.promised))
    }

    /// Returns the reason why a group that this node leads cannot start an operation, if there is one.
    #[must_use]
    pub fn busy(&self, group: GroupId) -> Option<Busy> {
        self.replicas.get(&group).and_then(|replica| replica.as_leader()?.busy(&replica.state))
    }

    /// Returns the state of the learners and of the membership change of a group that this node leads.
    #[must_use]
    pub fn replication(&self, group: GroupId) -> Replication {
        let replica = self.replicas.get(&group);
        let timeout = self.network.round_trips.longest_timeout(self.config.election_max);
        let found = replica.and_then(|it| Some(it.as_leader()?.replication(&it.state, self.now.instant, timeout)));
        found.unwrap_or_default()
    }

    /// Returns the followers of a group that this node leads that are silent, are being rebuilt, have not been sent
    /// all decided entries, or do not apply them. A leadership transfer to one of them would block writes.
    #[must_use]
    pub fn lagging(&self, group: GroupId) -> Vec<NodeId> {
        let (Some(replica), now) = (self.replicas.get(&group), self.now.instant) else { return Vec::new() };
        let peers = replica.as_leader().into_iter().flat_map(|leader| leader.peers.values());
        let lagging = peers.filter(|peer| {
            let is_silent = self.network.is_silent(peer.name.node, peer.replied_at, self.config.election_max * 2, now);
            let timeout = self.network.round_trips.timeout(peer.name.node, self.config.election_max) * 2;
            let is_old = |at: Instant| now.since(at) > timeout;
            // The newest entries are applied with a delay, even by a healthy follower.
            let allowance = if is_old(replica.state.last_entry_at) { 0 } else { self.config.pipeline_entries * 4 };
            let is_stuck = peer.applied.0.saturating_add(allowance) < replica.state.decided.0
                && peer.applied_at.is_none_or(is_old);
            is_silent || is_stuck || now < peer.rebuilds_until || peer.next <= replica.state.decided
        });
        lagging.map(|peer| peer.name.node).collect()
    }

    /// Returns the ballot for which the local replica campaigns because it has lost its leader. A leadership transfer,
    /// the first ballot of a group and a pre-vote do not count.
    #[must_use]
    pub fn campaign(&self, group: GroupId) -> Option<Ballot> {
        let replica = self.replicas.get(&group)?;
        let Role::Candidate(candidate) = &replica.role else { return None };
        let is_unplanned = candidate.ticket.is_none() && candidate.ballot.round > 1;
        (is_unplanned && candidate.ballot == replica.state.promised).then_some(candidate.ballot)
    }

    /// Returns the reported loads of the predecessor and successor of a group that this node leads. A load is `None` if
    /// the report is too old or does not refer to the neighbour's current range.
    #[must_use]
    pub fn neighbour_loads(&self, group: GroupId, now: Instant) -> [Option<GroupLoad>; 2] {
        let span = self.config.probe_interval;
        self.replicas.get(&group).map(|replica| replica.neighbour_loads(now, span)).unwrap_or_default()
    }

    /// Returns the far links (routing shortcuts to distant groups on the ring) of a group that this node leads.
    #[must_use]
    pub fn far_links(&self, group: GroupId) -> Option<&FarLinks> {
        Some(self.replicas.get(&group)?.as_leader()?.operations.probes.far_links())
    }

    /// Returns the counters of neighbour probes.
    #[must_use]
    pub fn probe_counts(&self) -> ProbeCounts {
        self.probing.counts
    }

    /// Returns the groups that this node leads and that repeatedly get no reply from a ring neighbour or from the
    /// source group of a range transfer. A possible cause is that all known members of the unresponsive group have left
    /// that group. For each returned group, the I/O layer should pass the result of [`Node::hints`] back as
    /// [`crate::Input::RoutingHints`].
    pub fn seeking_neighbours(&self) -> impl Iterator<Item = GroupId> + '_ {
        let seeks = |replica: &Replica| {
            replica.as_leader().is_some_and(|leader| {
                leader.operations.link_updates.seeks_neighbour()
                    || leader.operations.silent_sources(&replica.state).next().is_some()
            })
        };
        self.replicas.values().filter(move |replica| seeks(replica)).map(|replica| replica.state.name.group)
    }

    /// Selects the routes to groups that are adjacent to `group` on the ring. If the source group of a range transfer
    /// does not respond, the result also has the routes to the source group and to the groups at both ends of the
    /// source group's last known range.
    #[must_use]
    pub fn hints(&self, group: GroupId, routes: &RoutingTable) -> Vec<Link> {
        let Some((replica, report)) = self.replicas.get(&group).and_then(|it| Some((it, it.state.report.as_ref()?)))
        else {
            return Vec::new();
        };
        let sought =
            replica.as_leader().into_iter().flat_map(|leader| leader.operations.silent_sources(&replica.state));
        let traces = sought.flat_map(|source| {
            let ends = [routes.owner(&source.range.start), routes.closest_before(&source.range.end).next()];
            routes.group(source.group).into_iter().chain(ends.into_iter().flatten())
        });
        routes.adjacent(&report.state.range).chain(traces).map(|route| route.link()).collect()
    }

    /// Returns the groups that have a replica on this node.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.replicas.keys().copied()
    }

    /// Returns the members of all local groups, each with a flag that is true if its group has a known leader.
    pub fn members(&self) -> impl Iterator<Item = (&Member, bool)> {
        self.replicas.iter().flat_map(|(group, replica)| {
            let has_leader = self.leadership(*group).is_some_and(|(leader, _)| leader.is_some());
            replica.state.configuration.iter().flat_map(|known| &known.members).map(move |member| (member, has_leader))
        })
    }

    /// Returns the voters of all local groups. A node appears once per group.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        let configurations = self.replicas.values().filter_map(|replica| replica.state.configuration.as_ref());
        configurations.flat_map(|known| known.voters()).map(|member| member.node)
    }

    /// Returns the voters that have work left, each with its group and its last slot. These are the followers that lack
    /// entries of a local leader, and the local voters that have not applied all decided entries.
    pub fn voters_behind(&self) -> impl Iterator<Item = (NodeId, GroupId, Slot)> {
        let members = self.replicas.iter().filter(|(_, replica)| Membership::of(replica) == Membership::Member);
        members.flat_map(|(group, replica)| {
            let state = &replica.state;
            let peers = replica.as_leader().into_iter().flat_map(|leader| leader.peers.values());
            let accepted = peers.map(move |peer| (peer.name, peer.through, state.cursor.through));
            accepted.chain([(state.name, state.applied, state.decided)]).filter_map(move |(name, slot, target)| {
                (slot < target && state.configuration.as_ref()?.is_voter(name)).then_some((name.node, *group, slot))
            })
        })
    }

    /// Returns the best target for a leadership transfer: the voter with the longest log, among the nodes with
    /// the highest `rank`. Returns `None` unless this node leads the group.
    #[must_use]
    pub fn successor<R: Ord>(&self, group: GroupId, rank: impl Fn(NodeId) -> R) -> Option<NodeId> {
        let replica = self.replicas.get(&group)?;
        let leader = replica.as_leader()?;
        let configuration = replica.state.configuration.as_ref()?;
        let voters = leader.peers.values().filter(|peer| configuration.is_voter(peer.name));
        let best = voters.max_by_key(|peer| {
            // Idle groups share their replies, so the latest reply would give them all the same successor.
            let is_responsive =
                !self.network.is_silent(peer.name.node, peer.replied_at, self.config.heartbeat * 4, self.now.instant);
            let draw = is_responsive.then(|| Rng::new(group.0 ^ peer.name.node.0).next());
            (peer.rebuilds_until <= self.now.instant, rank(peer.name.node), peer.through, draw, peer.replied_at)
        });
        best.map(|peer| peer.name.node)
    }

    /// Returns true if a replica is waiting for its state machine. In that case, [`crate::Input::Applied`] must not be
    /// delayed.
    #[must_use]
    pub fn waits_for_apply(&self) -> bool {
        !self.awaiting_apply.is_empty()
    }

    /// Returns true if an [`crate::Input::MemberRead`] waits at this node's follower. The I/O layer must then apply the
    /// group's decided entries at once, including deferred ones.
    #[must_use]
    pub fn awaits_apply_for_read(&self, group: GroupId) -> bool {
        self.replicas.get(&group).is_some_and(|replica| !replica.state.member_reads.is_empty())
    }

    /// Returns the number of follower reads that followers reported to the local replica while it was the leader. The
    /// count never decreases while the replica exists in this process.
    #[must_use]
    pub fn member_reads(&self, group: GroupId) -> u64 {
        self.replicas.get(&group).map_or(0, |replica| replica.state.reported_reads)
    }
}
