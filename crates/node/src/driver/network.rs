//! Supplies the measurements that the timeouts of the core and of gossip [follow](scatter_core::network).

use super::Driver;
use scatter_core::network::RoundTrips;
use scatter_core::time::Instant;
use scatter_core::types::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// The minimum time between two reports of the traffic. It is short against every timeout, and a fast link does not
/// drain a full send queue within it.
const TRAFFIC_INTERVAL: Duration = Duration::from_millis(5);

/// The minimum time between two measurements of the round trips, each of which takes a system call per peer.
const ROUND_TRIP_INTERVAL: Duration = Duration::from_millis(100);

/// The times at which the next reports are due. They are made during other work, and never wake the event loop.
#[derive(Default)]
pub(super) struct NetworkReports {
    traffic_at: Instant,
    round_trips_at: Instant,
    /// The last round trip to each known peer. It outlasts the connection, so that a dead peer keeps its distance.
    round_trips: BTreeMap<NodeId, Duration>,
}

impl Driver {
    pub(super) fn report_network(&mut self, now: Instant) {
        let Some(transport) = self.transport.as_ref().filter(|_| now >= self.network.traffic_at) else { return };
        self.network.traffic_at = now.after(TRAFFIC_INTERVAL);
        self.node.note_traffic(now, transport.traffic());
        if now < self.network.round_trips_at {
            return;
        }
        self.network.round_trips_at = now.after(ROUND_TRIP_INTERVAL);
        // A starting node waits for handshakes, before it has any connection to a peer.
        let is_starting = !self.node.is_active() || self.node.cluster().is_none();
        let other = if is_starting { transport.longest_handshake_round_trip() } else { Duration::ZERO };
        let measured = self.round_trips(|time| time.smoothed);
        let known = &mut self.network.round_trips;
        known.retain(|node, _| self.peers.contains_key(node));
        known.extend(measured);
        let round_trips = RoundTrips::new(known.iter().map(|(node, time)| (*node, *time)), other);
        if let Some(gossip) = &mut self.gossip {
            gossip.engine().note_round_trips(round_trips.clone());
        }
        self.node.note_round_trips(round_trips);
    }
}
