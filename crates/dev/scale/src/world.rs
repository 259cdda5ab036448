//! The modelled cluster.

use bytes::Bytes;
use scatter_core::group::{Configuration, Descriptor, Member, Role};
use scatter_core::policy::{Health, NodeHint};
use scatter_core::ring::{KeyRange, Position};
use scatter_core::rng::Rng;
use scatter_core::time::Instant;
use scatter_core::types::{Ballot, ConfigurationVersion, GroupId, Incarnation, NodeId, RangeVersion};
use std::sync::Arc;
use std::time::Duration;

/// Data size of each group.
pub(crate) const GROUP_BYTES: u64 = 256 << 20;

/// Dimensions of the modelled cluster.
#[derive(Clone, Debug)]
pub(crate) struct Shape {
    pub(crate) groups: usize,
    pub(crate) nodes: usize,
    pub(crate) zones: usize,
    /// Members per group.
    pub(crate) size: usize,
    pub(crate) seed: u64,
}

/// Invalid cluster dimensions.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ShapeError {
    #[error("the model needs at least one group, one node per zone, and one zone and ten nodes per group member")]
    TooSmall,
}

impl Shape {
    pub(crate) fn check(&self) -> Result<(), ShapeError> {
        let enough = self.groups >= 1 && self.size >= 1 && self.zones >= self.size && self.nodes >= 10 * self.size;
        // Members are drawn from distinct zones, so every zone needs a node.
        if enough && self.nodes >= self.zones { Ok(()) } else { Err(ShapeError::TooSmall) }
    }
}

/// Returns a random number below `bound`, which must not be zero.
pub(crate) fn below(rng: &mut Rng, bound: usize) -> usize {
    usize::try_from(rng.next() % bound.max(1) as u64).unwrap_or(0)
}

pub(crate) fn position(value: u64) -> Position {
    Position(Bytes::copy_from_slice(&value.to_be_bytes()))
}

pub(crate) fn address(node: usize) -> String {
    format!("10.{}.{}.{}:7201", node >> 16 & 255, node >> 8 & 255, node & 255)
}

pub(crate) fn zone_name(node: usize, zones: usize) -> String {
    format!("zone-{}", node % zones)
}

/// Converts a node or group ID to a table index. The model uses indices as IDs.
pub(crate) fn index(id: u64) -> usize {
    usize::try_from(id).unwrap_or(usize::MAX)
}

/// Draws `size` random nodes in distinct zones.
pub(crate) fn draw_members(shape: &Shape, size: usize, rng: &mut Rng) -> Vec<usize> {
    let mut members: Vec<usize> = Vec::with_capacity(size);
    while members.len() < size {
        let node = below(rng, shape.nodes);
        if members.iter().all(|member| member % shape.zones != node % shape.zones) {
            members.push(node);
        }
    }
    members
}

pub(crate) fn configuration(members: &[usize]) -> Configuration {
    let mut members: Vec<Member> = members
        .iter()
        .map(|node| Member {
            node: NodeId(*node as u64),
            incarnation: Incarnation(1),
            role: Role::Voter,
            address: address(*node),
        })
        .collect();
    members.sort_by_key(|member| member.node);
    Configuration { version: ConfigurationVersion(1), members }
}

/// Builds the groups of a ring, in ring order. A group's ID is its index. Members are chosen at random, and the member
/// chosen first is the leader.
pub(crate) fn ring(shape: &Shape, groups: usize, size: usize) -> Vec<Arc<Descriptor>> {
    let mut rng = Rng::new(shape.seed);
    let mut starts: Vec<u64> = (0..groups).map(|_| rng.next()).collect();
    starts.sort_unstable();
    starts.dedup();
    let count = starts.len();
    (0..count)
        .map(|i| {
            let members = draw_members(shape, size, &mut rng);
            let leader = NodeId(members[0] as u64);
            Arc::new(Descriptor {
                group: GroupId(i as u64),
                configuration: configuration(&members),
                range_version: RangeVersion(1),
                range: KeyRange { start: position(starts[i]), end: position(starts[(i + 1) % count]) },
                leader: Some(leader),
                ballot: Ballot { round: 1, node: leader, incarnation: Incarnation(1) },
            })
        })
        .collect()
}

/// Returns the groups that each node leads.
pub(crate) fn led(shape: &Shape, groups: &[Arc<Descriptor>]) -> Vec<Vec<usize>> {
    let mut led = vec![Vec::new(); shape.nodes];
    for group in groups {
        if let Some(leader) = group.leader {
            led[index(leader.0)].push(index(group.group.0));
        }
    }
    led
}

/// Returns the gossip hint of a node that hosts `replicas` replicas and leads `leaders` groups.
pub(crate) fn hint(shape: &Shape, node: usize, replicas: u32, leaders: u32) -> NodeHint {
    NodeHint {
        node: NodeId(node as u64),
        address: address(node),
        zone: zone_name(node, shape.zones),
        host: None,
        round_trips: Vec::new(),
        health: Health::Alive,
        is_first_boot: false,
        degraded: false,
        // Nodes with lower numbers are older, as if the nodes had joined in sequence.
        age: Duration::from_secs(86_400 + 60 * (shape.nodes - node) as u64),
        load_permille: 100,
        usage: None,
        operations_per_second: 1000,
        bytes: u64::from(replicas) * GROUP_BYTES,
        replicas,
        incoming: 0,
        leaders,
        draining: false,
        stopping: false,
        free_disk_bytes: 1 << 40,
        settings: Some(scatter_core::policy::Settings::default().shared()),
        leader_zone: None,
        reported_at: Instant(0),
    }
}
