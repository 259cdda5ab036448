//! Estimates the background traffic that a node sends to keep routes and gossiped load reports (hints) up to date.
//!
//! Message sizes come from the core's encodings, plus [`ENVELOPE_BYTES`] each. The change rates and the gossip fan-out
//! are assumptions, which this program's report states.

use crate::world::{Shape, ring};
use scatter_core::codec::Encode;
use scatter_core::group::Descriptor;
use scatter_core::ops::messages::GroupMessage;
use scatter_core::policy::GroupLoad;

/// Overhead per message: framing, sender and receiver IDs, checksum, and a share of the IP and TCP headers.
pub(crate) const ENVELOPE_BYTES: f64 = 64.0;
/// Interval at which each group probes two other groups: its successor on the ring, and one of the distant groups to
/// which it keeps a route.
pub(crate) const LINK_INTERVAL_SECONDS: f64 = 10.0;
/// Interval between changes of a group's members, leader or key range. Each change is sent to both neighbours.
pub(crate) const CHANGE_INTERVAL_SECONDS: f64 = 600.0;
/// How often a node is probed (SWIM's protocol period).
pub(crate) const PROBE_INTERVAL_SECONDS: f64 = 1.0;
/// Size of a node's load report: ID, load, operation rate, replicas, leaders, incoming replicas and free disk space.
/// Address, zone and age are sent only when the node joins.
pub(crate) const HINT_BYTES: f64 = 28.0;
/// Each node retransmits an update `4 log10(n + 1)` times, as HashiCorp's memberlist does.
const RETRANSMIT_FACTOR: f64 = 4.0;
/// Payload of one packet.
const PACKET_BYTES: f64 = 1400.0;
/// Interval at which a node gossips its load.
const HINT_INTERVAL_SECONDS: f64 = crate::repair::HINT_TICKS as f64;

/// One kind of traffic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flow {
    pub(crate) name: &'static str,
    pub(crate) messages_per_second: f64,
    pub(crate) bytes_per_second: f64,
}

/// Returns the encoded size of a neighbour probe and its reply.
fn probe_bytes(group: &Descriptor) -> f64 {
    let (level, load) = (0, Some(GroupLoad::default()));
    let look = GroupMessage::Probe { level, range_version: group.range_version, load };
    let seen = GroupMessage::ProbeReply { level, own: group.clone(), link: Some(group.clone()), load };
    (look.to_bytes().len() + seen.to_bytes().len()) as f64
}

/// Outgoing traffic of one node.
#[derive(Clone, Debug)]
pub(crate) struct Traffic {
    pub(crate) flows: Vec<Flow>,
    pub(crate) descriptor_bytes: f64,
}

pub(crate) fn run(shape: &Shape) -> Traffic {
    let groups = ring(shape, 1000.min(shape.groups), shape.size);
    let descriptor_bytes =
        groups.iter().map(|group| group.to_bytes().len()).sum::<usize>() as f64 / groups.len() as f64;
    let led = shape.groups as f64 / shape.nodes as f64;
    let link_probes = 2.0 * led / LINK_INTERVAL_SECONDS;
    let far_links = Flow {
        name: "neighbour and far link probes",
        // A node sends probes for the groups that it leads, and replies to the same number of probes.
        messages_per_second: 2.0 * link_probes,
        bytes_per_second: link_probes * (2.0 * ENVELOPE_BYTES + probe_bytes(&groups[0])),
    };
    let changes = led / CHANGE_INTERVAL_SECONDS;
    let updates = changes * 2.0 * shape.size as f64;
    let links = Flow {
        name: "link updates",
        // Each descriptor change goes to every member of both neighbouring groups, and the leaders of those two groups
        // acknowledge it.
        messages_per_second: updates + 2.0 * changes,
        bytes_per_second: updates * (ENVELOPE_BYTES + descriptor_bytes) + 2.0 * changes * ENVELOPE_BYTES,
    };
    let probes = 1.0 / PROBE_INTERVAL_SECONDS;
    let swim = Flow {
        name: "probes (SWIM)",
        messages_per_second: 2.0 * probes,
        bytes_per_second: 2.0 * probes * ENVELOPE_BYTES,
    };
    let copies = RETRANSMIT_FACTOR * (shape.nodes as f64 + 1.0).log10();
    let bytes_per_round = shape.nodes as f64 * copies * HINT_BYTES;
    let hints = Flow {
        name: "load reports, in 1,400-byte packets",
        messages_per_second: bytes_per_round / HINT_INTERVAL_SECONDS / PACKET_BYTES,
        bytes_per_second: bytes_per_round / HINT_INTERVAL_SECONDS,
    };
    Traffic { flows: vec![far_links, links, swim, hints], descriptor_bytes }
}
