//! Read-only queries about the replicas of a node, for routing, policies, status pages and metrics.

use super::Node;
use crate::group::read_gate::ReadGate;
use crate::group::{Configuration, Link, Member};
use crate::ops::neighbour_probes::Looked;
use crate::policy::{Busy, GroupLoad};
use crate::readiness::Membership;
use crate::replica::{Replica, Role};
use crate::ring::routing::{FarLinks, RoutingTable};
use crate::time::{Instant, Now};
use crate::types::{Ballot, GroupId, NodeId, ReplicaName, Slot};
use std::sync::Arc;

/// How a replica stands, for people and metrics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaStatus {
    /// Its name.
    pub replica: ReplicaName,
    /// `leader`, `follower`, `candidate`, `learner`, `retired`, `merged` or `joining`.
    pub role: &'static str,
    /// Whether it belongs to its group.
    pub membership: Membership,
    /// Who leads, as far as it knows.
    pub leader: Option<NodeId>,
    /// The ballot it has promised.
    pub ballot: Ballot,
    /// What it knows decided, has applied, and has durably applied.
    pub decided: Slot,
    /// See `decided`.
    pub applied: Slot,
    /// See `decided`.
    pub flushed: Slot,
    /// The newest configuration it knows.
    pub configuration: Option<Configuration>,
    /// Entries proposed and not decided; zero unless it leads.
    pub pending: u64,
    /// What is left of the lease; zero unless it leads.
    pub lease: std::time::Duration,
}

impl Node {
    /// How the replicas stand, by group.
    #[must_use]
    pub fn status(&self, now: Now) -> Vec<ReplicaStatus> {
        self.replicas.values().map(|replica| self.replica_status(replica, now)).collect()
    }

    fn replica_status(&self, replica: &Replica, now: Now) -> ReplicaStatus {
        let learner = replica
            .state
            .configuration
            .as_ref()
            .is_some_and(|known| known.has(replica.state.name) && !replica.state.votes());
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
            pending: if leads { replica.state.cursor.through.0.saturating_sub(replica.state.decided.0) } else { 0 },
            lease: if leads { replica.state.word.glance().remaining(now.instant) } else { std::time::Duration::ZERO },
        }
    }

    /// The read word of a replica; the same for the replica's life in this process.
    #[must_use]
    pub fn read_gate(&self, group: GroupId) -> Option<Arc<ReadGate>> {
        self.replicas.get(&group).map(|replica| replica.state.word.clone())
    }

    /// Who leads a group, as far as its replica here knows, and the highest ballot it has promised.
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

    /// What keeps a group that is led here from anything new, if something does.
    #[must_use]
    pub fn busy(&self, group: GroupId) -> Option<Busy> {
        self.replicas.get(&group).and_then(|replica| replica.as_leader()?.busy(&replica.state))
    }

    /// How busy the ring neighbours of a group that is led here said they are, predecessor and successor: `None` of one whose
    /// word is too old, or was of another range.
    #[must_use]
    pub fn neighbour_loads(&self, group: GroupId, now: Instant) -> [Option<GroupLoad>; 2] {
        let span = self.config.look_around;
        self.replicas.get(&group).map(|replica| replica.neighbour_loads(now, span)).unwrap_or_default()
    }

    /// What a group that is led here knows of groups ahead of it.
    #[must_use]
    pub fn far_links(&self, group: GroupId) -> Option<&FarLinks> {
        Some(self.replicas.get(&group)?.as_leader()?.operations.surroundings.far_links())
    }

    /// How often leaders here have asked other groups, and how often nobody answered in time.
    #[must_use]
    pub fn looked(&self) -> Looked {
        self.looking.looked
    }

    /// The groups led here with a neighbour or a loser whom nobody answers for, although asked several times: all members that are known of it
    /// may be gone. Whoever has routes should say what [`Node::hints`] makes of them ([`Input::Found`]).
    pub fn seeking_neighbours(&self) -> impl Iterator<Item = GroupId> + '_ {
        let seeks = |replica: &Replica| {
            replica.as_leader().is_some_and(|leader| {
                leader.operations.telling.seeks_neighbour()
                    || leader.operations.sought_losers(&replica.state).next().is_some()
            })
        };
        self.replicas.values().filter(move |replica| seeks(replica)).map(|replica| replica.state.name.group)
    }

    /// The groups among these routes that lie next to one that is led here, or where a loser that it seeks has been.
    #[must_use]
    pub fn hints(&self, group: GroupId, routes: &RoutingTable) -> Vec<Link> {
        let Some((replica, report)) = self.replicas.get(&group).and_then(|it| Some((it, it.state.report.as_ref()?)))
        else {
            return Vec::new();
        };
        let sought = replica.as_leader().into_iter().flat_map(|leader| leader.operations.sought_losers(&replica.state));
        let traces = sought.flat_map(|loser| {
            let ends = [routes.owner(&loser.range.start), routes.closest_before(&loser.range.end).next()];
            routes.group(loser.group).into_iter().chain(ends.into_iter().flatten())
        });
        routes.beside(&report.state.range).chain(traces).map(|route| route.link()).collect()
    }

    /// The groups with a replica here.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.replicas.keys().copied()
    }

    /// The members of each group with a replica here, and whether that replica knows a leader.
    pub fn members(&self) -> impl Iterator<Item = (&Member, bool)> {
        self.replicas.iter().flat_map(|(group, replica)| {
            let has_leader = self.leadership(*group).is_some_and(|(leader, _)| leader.is_some());
            replica.state.configuration.iter().flat_map(|known| &known.members).map(move |member| (member, has_leader))
        })
    }

    /// Who could lead a group instead of this node: of the voters that are `able` to, or of all if none is, the one that has most of
    /// the log. `None` unless this node leads it.
    #[must_use]
    pub fn successor(&self, group: GroupId, able: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let replica = self.replicas.get(&group)?;
        let leader = replica.as_leader()?;
        let configuration = replica.state.configuration.as_ref()?;
        let voters = leader.peers.values().filter(|peer| configuration.is_voter(peer.name));
        let best = voters.max_by_key(|peer| (able(peer.name.node), peer.through, peer.answered_at));
        best.map(|peer| peer.name.node)
    }

    /// Whether some replica can go on only once its machine has: [`Input::Applied`] should not wait for other inputs.
    #[must_use]
    pub fn waits_for_machines(&self) -> bool {
        !self.eager.is_empty()
    }

    /// Whether an [`Input::MemberRead`] waits at this node's follower of the group. While one does, the shell must pass
    /// the group's decided entries to the state machine at once, including those that it has held back.
    #[must_use]
    pub fn awaits_apply_for_read(&self, group: GroupId) -> bool {
        self.replicas.get(&group).is_some_and(|replica| !replica.state.member_reads.is_empty())
    }

    /// How many reads other members have reported to this node's replica while it led the group. The count never falls
    /// during the replica's life in this process; it is zero without a replica.
    #[must_use]
    pub fn member_reads(&self, group: GroupId) -> u64 {
        self.replicas.get(&group).map_or(0, |replica| replica.state.reported_reads)
    }
}
