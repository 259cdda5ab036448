//! Slow hosts, and the measurements that they pass to the real detector.

use crate::history::Time;
use crate::invariants::CheckResult;
use crate::plan::MILLISECOND;
use crate::world::World;
use scatter_core::degradation::{Degraded, Measurements, Timings};
use std::time::Duration;

/// The interval at which hosts run their detectors.
const STEP: Time = 50 * MILLISECOND;

/// The duration of a slow fsync, of a slow disk read, and of the wait of a starved process for a core.
const SLOW_FSYNC: Time = 300 * MILLISECOND;
const SLOW_READ: Time = 20 * MILLISECOND;
const CPU_WAIT: Time = 140 * MILLISECOND;

/// The reason why a host is slow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cause {
    DiskReads,
    Fsync,
    PacketLoss,
    Cpu,
}

impl Cause {
    pub(super) const ALL: [Self; 4] = [Self::DiskReads, Self::Fsync, Self::PacketLoss, Self::Cpu];
}

/// A host's injected slowness and its measurements.
#[derive(Clone, Copy, Default, Debug)]
pub struct Delays {
    pub(super) cause: Option<Cause>,
    pub(crate) fsyncs: Timings,
    /// The number of linearizable reads that the core has allowed.
    pub(crate) reads: u64,
}

impl Delays {
    /// Returns the extra duration of an fsync.
    pub(crate) fn fsync(&self) -> Time {
        if self.cause == Some(Cause::Fsync) { SLOW_FSYNC } else { 0 }
    }

    /// Returns the extra duration of a disk read.
    pub(crate) fn disk_read(&self) -> Time {
        if self.cause == Some(Cause::DiskReads) { SLOW_READ } else { 0 }
    }
}

impl World {
    pub(super) fn degrade(&mut self, host: usize, cause: Option<Cause>) {
        self.hosts[host].delays.cause = cause;
        self.network.set_retransmitting(host, cause == Some(Cause::PacketLoss));
    }

    /// Returns a host's verdict about itself.
    pub(crate) fn degradation(&self, host: usize) -> Option<Degraded> {
        self.hosts[host].process.as_ref()?.gossip.as_ref()?.detector().degraded()
    }

    /// Runs the detectors, pauses the starved processes, and advances the time by one step.
    pub(super) fn run_slow_hosts(&mut self) -> CheckResult {
        for host in 0..self.hosts.len() {
            if self.hosts[host].paused_until <= self.now {
                self.run_detector(host);
                if self.hosts[host].delays.cause == Some(Cause::Cpu) {
                    self.hosts[host].paused_until = self.now + self.random.between(CPU_WAIT / 2, CPU_WAIT);
                }
            }
        }
        self.run_until(self.now + STEP)
    }

    fn run_detector(&mut self, host: usize) {
        let (now, delays) = (self.hosts[host].clock.instant(self.now), self.hosts[host].delays);
        let Some(process) = &mut self.hosts[host].process else { return };
        let Some(gossip) = &mut process.gossip else { return };
        gossip.probe_delays(now);
        if gossip.detector().is_due(now) {
            let test_read = Some(Duration::from_nanos(delays.disk_read() + self.random.below(MILLISECOND)));
            let measured =
                Measurements { test_read, fsyncs: delays.fsyncs, cpu_millicores: 1000, ..Default::default() };
            let connection = |node| Some(self.network.connection(host, *self.directory.get(&node)?, self.now));
            gossip.compare_delays(now, measured, process.node.voters(), connection);
            process.node.note_degraded(gossip.degraded_nodes());
        }
        self.flush_gossip(host);
    }
}
