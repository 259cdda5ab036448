//! Supplies the measurements from which the node decides whether it is [degraded](scatter_core::degradation).

use super::Driver;
use crate::storage::read_probe::ReadProbe;
use scatter_core::degradation::{Connection, Degraded, Measurements, Timings};
use scatter_core::time::Instant;

impl Driver {
    /// Sends delay probes and compares this node with its peers, if either is due.
    pub(super) fn detect_degradation(&mut self, now: Instant) {
        let Some(gossip) = &mut self.gossip else { return };
        gossip.engine().probe_delays(now);
        if !gossip.engine().detector().is_due(now) {
            return;
        }
        let measured = self.measure_delays(now);
        let (Some(gossip), Some(transport)) = (&mut self.gossip, &self.transport) else { return };
        let connection = |node| {
            let trip = transport.round_trip(node)?;
            Some(Connection { distance: trip.minimum, sent: trip.packets, lost: trip.lost_packets })
        };
        let before = gossip.degraded();
        gossip.engine().compare_delays(now, measured, self.node.voters(), connection);
        self.node.note_degraded(gossip.engine().degraded_nodes());
        match (before, gossip.degraded()) {
            (None, Some(Degraded { resource, latency, peers_latency })) => {
                tracing::warn!(resource = resource.name(), ?latency, ?peers_latency, "this node is degraded");
            }
            (Some(_), None) => tracing::info!("this node is no longer degraded"),
            (None, None) | (Some(_), Some(_)) => {}
        }
    }

    fn measure_delays(&mut self, now: Instant) -> Measurements {
        let usage = self.usage(now);
        let reads = self.serving.store.read_waits();
        Measurements {
            disk_reads: Timings { count: reads.misses, total: reads.waited },
            test_read: self.read_probe.as_mut().map(ReadProbe::poll),
            fsyncs: self.log.write_timings(),
            applies: self.serving.counts.apply_timings(),
            cpu_time: crate::clock::process_time(),
            cpu_millicores: usage.cpu_millicores,
            cpu_wait_permille: self.resources.utilisation().cpu_wait_permille,
            work: usage.work.saturating_sub(usage.leadership_work),
            receives_replicas: self.node.incoming() > 0,
        }
    }
}
