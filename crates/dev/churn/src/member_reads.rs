//! Makes followers serve reads: nodes are assigned to zones round-robin, and the gateway prefers the first zone.

use crate::options::Options;
use scatter_e2e::cluster::{Cluster, Member};
use scatter_e2e::{http, wait};
use std::net::SocketAddr;

pub(crate) const ZONES: u64 = 3;

/// Returns the zone of the node with this number.
pub(crate) fn zone(number: u64) -> String {
    format!("zone-{}", number % ZONES)
}

/// Sets a node's zone, and disables zone-aware replica placement. `--node-set` overrides both settings.
pub(crate) fn assign_zone(node: &mut Member, number: u64, options: &Options) {
    node.set("node.zone", &zone(number));
    node.set("policy.zones", "false");
    for (key, value) in options.node_set.iter().filter(|(key, _)| key == "node.zone" || key == "policy.zones") {
        node.set(key, value);
    }
}

/// Waits until a follower has served a linearizable read, which shows that the group has the feature level (like etcd's
/// cluster version) that enables follower reads. Groups created by later splits inherit that level.
///
/// # Panics
/// If no follower serves a read in time.
pub(crate) fn wait_until_served(cluster: &Cluster) {
    wait::until_true("a follower serves a linearizable read", || {
        cluster.nodes.iter().any(|node| {
            http::get(node.http, "/v1/kv/member-read-probe").is_ok()
                && http::metric(node.http, "scatter_replica_reads_total{path=\"member\"}") > Some(0)
        })
    });
}

/// Returns the number of the gateway's reads that followers have served.
pub(crate) fn served(gateway: SocketAddr) -> u64 {
    http::metric(gateway, "scatter_client_member_reads_total").unwrap_or(0)
}
