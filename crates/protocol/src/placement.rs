//! The rules for placing a replica, which the policies and the admin server share.
//!
//! [`Request::place`] returns the nodes that may receive a replica, or the reason to wait. Callers choose among those
//! nodes by load.

use crate::types::NodeId;
use std::fmt;

/// The default of `node.zone`, which says nothing about where a node runs.
pub const DEFAULT_ZONE: &str = "default";

/// The disk usage, in thousandths of the capacity, at which a node starts to move data to nodes with emptier disks.
pub const FILLING_PERMILLE: u32 = 700;

/// Returns the form in which the names of zones and hosts are compared.
#[must_use]
pub fn canonical(name: &str) -> String {
    name.trim().to_ascii_lowercase()
}

/// A hash of a host's name. Placement only compares hosts, so gossip need not carry their names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct HostId(pub u64);

impl HostId {
    /// Returns the ID of the host `name`, or `None` if the name is empty. The hash (FNV-1a) is part of the gossip
    /// format.
    #[must_use]
    pub fn of(name: &str) -> Option<Self> {
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        (!name.is_empty()).then(|| Self(name.bytes().fold(0xcbf2_9ce4_8422_2325, mix)))
    }
}

/// The failure domains of a node, from [`canonical`] names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Location<'a> {
    /// The zone, or an empty string.
    pub zone: &'a str,
    /// The host.
    pub host: Option<HostId>,
}

impl Location<'_> {
    fn has_zone(self) -> bool {
        !self.zone.is_empty() && self.zone != DEFAULT_ZONE
    }

    /// Counts the `others` that would fail together with a node at this location.
    #[must_use]
    pub fn crowding<'b>(self, others: impl IntoIterator<Item = Location<'b>>) -> Crowding {
        others.into_iter().fold(Crowding::default(), |sum, other| Crowding {
            zone: sum.zone + usize::from(!self.zone.is_empty() && self.zone == other.zone),
            host: sum.host + usize::from(self.host.is_some() && self.host == other.host),
        })
    }
}

/// The numbers of other voters in a node's failure domains. Less is better, and the zone counts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Crowding {
    /// The voters in the same zone.
    pub zone: usize,
    /// The voters on the same host.
    pub host: usize,
}

/// A kind of failure domain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Domain {
    /// A zone.
    Zone,
    /// A host.
    Host,
}

/// Checks a change of voters. Returns a domain whose failure would stop the group afterwards, if it holds a larger
/// share of the voters than any did before. The number is the index in `after` of a voter in that domain.
#[must_use]
pub fn weakened(before: &[Location<'_>], after: &[Location<'_>]) -> Option<(Domain, usize)> {
    [Domain::Zone, Domain::Host].into_iter().find_map(|domain| {
        let largest = |voters: &[Location<'_>]| {
            let each = voters.iter().map(|voter| match domain {
                Domain::Zone => voter.crowding(voters.iter().copied().filter(|other| other.has_zone())).zone,
                Domain::Host => voter.crowding(voters.iter().copied()).host,
            });
            each.zip(0_usize..).max()
        };
        let ((old, _), (new, index)) = (largest(before)?, largest(after)?);
        let is_critical = new > 1 && 2 * new >= after.len();
        (is_critical && new * before.len() > old * after.len()).then_some((domain, index))
    })
}

/// The kinds of failure domain that most nodes name. A node that lacks such a name could be anywhere.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Labels {
    zones: bool,
    hosts: bool,
}

impl Labels {
    /// Examines the locations of the live nodes.
    #[must_use]
    pub fn of<'a>(nodes: impl IntoIterator<Item = Location<'a>>) -> Self {
        let (all, zones, hosts) = nodes.into_iter().fold((0, 0, 0), |(all, zones, hosts), node| {
            (all + 1, zones + usize::from(node.has_zone()), hosts + usize::from(node.host.is_some()))
        });
        Self { zones: 2 * zones > all, hosts: 2 * hosts > all }
    }

    /// Returns whether `node` lacks a zone, and whether it lacks a host, although most nodes have one.
    #[must_use]
    pub fn missing(self, node: Location<'_>) -> (bool, bool) {
        (self.zones && !node.has_zone(), self.hosts && node.host.is_none())
    }
}

/// A node that is neither a voter of the group, nor draining, nor lost.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    /// The node.
    pub node: NodeId,
    /// The node's failure domains.
    pub location: Location<'a>,
    /// False if the node is silent or has a backlog, but is expected back.
    pub is_responsive: bool,
    /// True if the node is much slower than its peers.
    pub is_degraded: bool,
    /// The free disk space; 0 if the node considers itself full.
    pub free_bytes: u64,
    /// The number of replicas on the node.
    pub replicas: u32,
    /// The number of replicas that the node is receiving.
    pub incoming: u32,
}

/// The limits of a node that receives a replica.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The disk space that must stay free.
    pub reserved_bytes: u64,
    /// The maximum number of replicas.
    pub max_replicas: u32,
    /// The maximum number of replicas that the node receives at once.
    pub max_incoming: u32,
}

impl Limits {
    /// Limits that only require the copy to fit.
    pub const NONE: Self = Self { reserved_bytes: 0, max_replicas: u32::MAX, max_incoming: u32::MAX };

    /// Returns the reason why `to` cannot receive a replica of `bytes` bytes now.
    #[must_use]
    pub fn obstacle(self, to: &Candidate<'_>, bytes: u64) -> Option<Obstacle> {
        let fits = |copies: u64| to.free_bytes >= self.reserved_bytes.saturating_add(bytes.saturating_mul(copies));
        if !to.is_responsive {
            Some(Obstacle::Unresponsive(to.node))
        } else if to.free_bytes == 0 || !fits(1) {
            Some(Obstacle::NoRoom(to.node))
        } else if to.replicas >= self.max_replicas {
            Some(Obstacle::ReplicaLimit(to.node))
        } else {
            // The sizes of the running copies are unknown, so each is assumed to be as large as this one.
            (to.incoming >= self.max_incoming || !fits(u64::from(to.incoming) + 1)).then_some(Obstacle::Busy(to.node))
        }
    }
}

/// The reason why a replica cannot be placed now, with the best placed node. Shorter waits sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Obstacle {
    /// The node is receiving other replicas.
    Busy(NodeId),
    /// The node is silent or has a backlog, but is expected back.
    Unresponsive(NodeId),
    /// The copy does not fit on the node's disk.
    NoRoom(NodeId),
    /// The node has its maximum number of replicas.
    ReplicaLimit(NodeId),
    /// There is no candidate.
    NoNode,
}

impl Obstacle {
    /// Returns the name used in the status JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Busy(_) => "busy",
            Self::Unresponsive(_) => "unresponsive",
            Self::NoRoom(_) => "no_room",
            Self::ReplicaLimit(_) => "replica_limit",
            Self::NoNode => "no_node",
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Busy(node) => write!(f, "node {node} is busy receiving other replicas"),
            Self::Unresponsive(node) => write!(f, "node {node} does not respond or has a backlog"),
            Self::NoRoom(node) => write!(f, "node {node} has no room for the copy and `policy.reserved_disk_bytes`"),
            Self::ReplicaLimit(node) => write!(f, "node {node} has reached `policy.max_replicas_per_node`"),
            Self::NoNode => f.write_str("no spare node is available"),
        }
    }
}

/// The urgency of a new replica, which decides whether it waits for a better placed node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need {
    /// The move may be skipped, so it never worsens the spread.
    Optional,
    /// A healthy voter must leave. The spread gets worse only if no node could preserve it.
    Drain,
    /// A voter is missing. The group waits only for a node that is busy or briefly silent.
    Repair,
    /// Waiting is a greater risk than sharing a failure domain.
    Urgent,
}

/// A group's request for one new replica.
#[derive(Clone, Debug)]
pub struct Request<'a> {
    /// The voters that stay.
    pub others: Vec<Location<'a>>,
    /// The voter that leaves.
    pub replaces: Option<Location<'a>>,
    /// The size of the group.
    pub bytes: u64,
    /// The urgency.
    pub need: Need,
    /// The limits of each node.
    pub limits: Limits,
    /// The cluster's labels, or `None` if failure domains are ignored.
    pub labels: Option<Labels>,
}

impl Request<'_> {
    /// Ranks a location. Less is better.
    fn rank(&self, at: Location<'_>) -> (Crowding, (bool, bool), bool) {
        let Some(labels) = self.labels else { return Default::default() };
        // A voter without a zone could be in any zone that the group does not seem to use.
        let changes_zone = self.replaces.is_some_and(|from| from.zone != at.zone);
        let is_unsure = changes_zone && self.others.iter().any(|other| labels.missing(*other).0);
        (at.crowding(self.others.iter().copied()), labels.missing(at), is_unsure)
    }

    fn keeps_spread(&self, to: Location<'_>) -> bool {
        self.replaces.is_none_or(|from| self.rank(to) <= self.rank(from))
    }

    fn considers(&self, to: &Candidate<'_>) -> bool {
        self.need != Need::Optional || !to.is_degraded && self.keeps_spread(to.location)
    }

    /// Returns true if [`Self::place`] would accept `to` as the only candidate.
    #[must_use]
    pub fn admits(&self, to: &Candidate<'_>) -> bool {
        self.limits.obstacle(to, self.bytes).is_none() && self.considers(to)
    }

    /// Returns the best placed candidates, of which there is at least one.
    ///
    /// # Errors
    /// Returns the obstacle if no candidate can receive the replica, or if a better placed one is worth waiting for.
    pub fn place<'b>(&self, all: impl IntoIterator<Item = Candidate<'b>>) -> Result<Vec<Candidate<'b>>, Obstacle> {
        let (mut ready, mut blocked) = (Vec::new(), Vec::new());
        for to in all.into_iter().filter(|to| self.considers(to)) {
            match self.limits.obstacle(&to, self.bytes) {
                // A slow replica is better than a missing one, or than two in one failure domain.
                None => ready.push(((self.rank(to.location), to.is_degraded), to)),
                Some(obstacle) => blocked.push((self.rank(to.location), obstacle)),
            }
        }
        // A copy to a degraded node may never finish.
        if self.need == Need::Urgent && ready.iter().any(|(_, to)| !to.is_degraded) {
            ready.retain(|(_, to)| !to.is_degraded);
        }
        let best = ready.iter().map(|(rank, _)| *rank).min();
        let is_worse = best.zip(self.replaces).is_none_or(|((rank, _), from)| rank > self.rank(from));
        let is_awaited = |obstacle: Obstacle| match self.need {
            Need::Optional | Need::Urgent => best.is_none() && matches!(obstacle, Obstacle::Busy(_)),
            Need::Drain => is_worse || matches!(obstacle, Obstacle::Busy(_)),
            Need::Repair => matches!(obstacle, Obstacle::Busy(_) | Obstacle::Unresponsive(_)),
        };
        blocked.retain(|(rank, obstacle)| best.is_none_or(|(best, _)| *rank < best && is_awaited(*obstacle)));
        match (blocked.into_iter().min_by_key(|(rank, obstacle)| (!is_awaited(*obstacle), *rank, *obstacle)), best) {
            (Some((_, obstacle)), _) => Err(obstacle),
            (None, None) => Err(Obstacle::NoNode),
            (None, Some(best)) => Ok(ready.into_iter().filter(|(rank, _)| *rank == best).map(|(_, to)| to).collect()),
        }
    }

    /// Returns true if `to` is in the zone of the voter that must leave. Among equal candidates, such a node keeps the
    /// zones evenly filled.
    #[must_use]
    pub fn prefers(&self, to: Location<'_>) -> bool {
        let is_same = self.replaces.is_some_and(|from| !from.zone.is_empty() && from.zone == to.zone);
        is_same && self.labels.is_some() && self.need != Need::Optional
    }
}
