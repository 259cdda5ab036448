//! Converts gossip state into the input of the placement policies.

use crate::gossip::Gossip;
use crate::hint::{Flags, HostReport, Load};
use crate::nodes::{Node, State};
use scatter_core::policy::{Health, HostId, MAX_MEMBER_SETS, NodeHint, canonical};
use scatter_core::time::Instant;
use scatter_core::types::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

impl Gossip {
    /// Returns the policy hints of all nodes, including this node. A node that serves `capacity` operations per second
    /// counts as fully loaded, regardless of its measured resource usage.
    #[must_use]
    pub fn node_hints(&self, capacity: u64) -> Vec<NodeHint> {
        // A node of release 0.3.0 reports no canonical host, but another node with the same spelling may.
        let aliases = self.nodes().filter_map(Node::host_alias).collect();
        self.nodes().map(|node| hint(node, capacity, &aliases)).collect()
    }

    /// Returns the highest bound on clock drift that a live node announces, in parts per million.
    #[must_use]
    pub fn max_drift_ppm(&self) -> Option<u64> {
        let live = self.nodes().filter(|node| node.state() != State::Down).chain([self.nodes.own()]);
        live.filter_map(Node::settings_report).map(|report| report.settings.drift_ppm).max()
    }

    /// Returns the member sets of known groups, for [`scatter_core::policy::Host::member_sets`].
    #[must_use]
    pub fn member_sets(&self) -> Vec<Vec<NodeId>> {
        let groups = self.descriptors().take(MAX_MEMBER_SETS);
        groups.map(|group| group.configuration.members.iter().map(|member| member.node).collect()).collect()
    }
}

/// Builds the hint for one node. A node without a load report appears to have no free disk space, so policies place no
/// replicas on it. Reports count only once the profile has arrived, because it names the zone.
fn hint(node: &Node, capacity: u64, aliases: &BTreeMap<HostId, HostId>) -> NodeHint {
    let usage = node.profile().and(node.usage());
    let (load, reported_at) = node.profile().and(node.load()).unwrap_or((Load::default(), Instant(0)));
    let trips = node.profile().map(|profile| profile.trips.as_slice()).unwrap_or_default();
    let flags = node.profile().map(|profile| profile.flags).unwrap_or_default();
    let busy = load.operations_per_second.saturating_mul(1000) / capacity.max(1);
    NodeHint {
        node: node.identity().node,
        address: node.identity().address.to_string(),
        zone: node.profile().map(|profile| canonical(&profile.zone)).unwrap_or_default(),
        host: node.host_report().map(HostReport::host).map(|typed| aliases.get(&typed).copied().unwrap_or(typed)),
        settings: node.settings_report().map(|report| report.settings.policy),
        round_trips: trips
            .iter()
            .map(|trip| (canonical(&trip.zone), Duration::from_micros(trip.micros.into())))
            .collect(),
        health: match node.state() {
            State::Alive => Health::Alive,
            State::Suspect => Health::Suspect,
            State::Down => Health::Dead { since: node.since() },
        },
        is_first_boot: node.identity().boot == 1,
        age: Duration::from_secs(load.uptime_seconds),
        load_permille: u32::try_from(busy).unwrap_or(u32::MAX).max(usage.map_or(0, |usage| usage.load_permille)),
        usage,
        bytes: load.bytes,
        operations_per_second: load.operations_per_second,
        replicas: load.replicas,
        incoming: load.incoming,
        leaders: load.leaders,
        draining: flags.has(Flags::DRAINING),
        degraded: node.announces(Flags::DEGRADED),
        free_disk_bytes: if flags.has(Flags::FULL) { 0 } else { load.free_disk_bytes },
        reported_at,
    }
}
