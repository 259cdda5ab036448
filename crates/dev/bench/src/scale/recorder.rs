//! Keeps a load running across stages, and samples it once a second.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use scatter_testbed::process::Process;
use scatter_testbed::quota::Quota;

use super::analysis::{self, Headroom, tail};
use super::layout::Watcher;
use super::results::{Phase, Sample, Stage};
use crate::cluster::{Cluster, System};
use crate::error::BoxError;
use crate::load::{self, LoadHandle, Plan};
use crate::{host, interrupt, process};

/// Samples between two progress lines.
const PROGRESS_INTERVAL: usize = 5;

/// The conditions that end a stage. All times are in seconds.
#[derive(Clone, Copy, Debug)]
pub struct StageEnd {
    /// Minimum duration.
    pub min: usize,
    /// The stage waits at least this many seconds for the first move. A move is a layout change, such as a split or a
    /// leader change.
    pub first_move: usize,
    /// The stage ends once the request rate and the layout (groups, members and leaders) have been steady for this
    /// long.
    pub calm: usize,
    /// Maximum duration.
    pub max: usize,
}

impl StageEnd {
    /// Returns a stage of a fixed length.
    pub fn exactly(seconds: usize) -> Self {
        Self { min: seconds, first_move: 0, calm: seconds, max: seconds }
    }

    fn is_reached(self, samples: &[Sample]) -> bool {
        let early = samples.len() >= self.min
            && (samples.len() >= self.first_move || analysis::moves(samples).total() > 0)
            && analysis::is_steady(samples, self.calm);
        early || samples.len() >= self.max
    }
}

/// A cluster whose servers a [`Recorder`] samples.
pub trait Recorded {
    /// Returns the servers that store data.
    fn nodes(&mut self) -> impl Iterator<Item = &mut Process>;

    /// Returns the CPU quota of each node.
    fn quotas(&self) -> impl Iterator<Item = Option<&Quota>>;

    /// Returns the gateway, if any.
    fn gateway(&mut self) -> Option<&mut Process> {
        None
    }

    /// Returns the HTTP addresses of the nodes, if they report Scatter's groups.
    fn status_endpoints(&self) -> Option<Vec<SocketAddr>> {
        None
    }
}

impl Recorded for Cluster {
    fn nodes(&mut self) -> impl Iterator<Item = &mut Process> {
        self.nodes.iter_mut().map(|node| node.process())
    }

    fn quotas(&self) -> impl Iterator<Item = Option<&Quota>> {
        self.nodes.iter().map(|node| node.quota())
    }

    fn gateway(&mut self) -> Option<&mut Process> {
        self.gateway.as_mut().map(|gateway| gateway.process())
    }

    fn status_endpoints(&self) -> Option<Vec<SocketAddr>> {
        (self.system == System::Scatter).then(|| self.endpoints())
    }
}

/// Counters that only grow; a sample is the difference of two readings.
struct Reading {
    at: Instant,
    done: u64,
    failed: u64,
    nodes: Vec<Duration>,
    gateways: Duration,
    generator: Duration,
    /// The host's idle and total clock ticks.
    ticks: (u64, u64),
}

/// A run in progress.
pub struct Recorder {
    label: String,
    window: usize,
    loads: Vec<LoadHandle>,
    watcher: Watcher,
    stages: Vec<Stage>,
    errors: BTreeMap<String, u64>,
}

impl Recorder {
    /// Starts the load generators. Rates are averaged over `window` seconds.
    pub fn start(label: String, window: usize, clusters: &[impl Recorded], plans: Vec<Plan>) -> Result<Self, BoxError> {
        let watcher = Watcher::start(scatter_nodes(clusters));
        let mut recorder =
            Self { label, window, loads: Vec::new(), watcher, stages: Vec::new(), errors: BTreeMap::new() };
        for plan in plans {
            recorder.add(load::start(plan)?);
        }
        Ok(recorder)
    }

    /// Includes a running load in the following stages.
    pub fn add(&mut self, load: LoadHandle) {
        self.loads.push(load);
    }

    /// Records one stage of the run. `clusters` must be the clusters that the recorder was started with, although they
    /// may have gained nodes since then.
    pub fn stage(&mut self, clusters: &mut [impl Recorded], phase: Phase, until: StageEnd) -> Result<(), BoxError> {
        self.watcher.follow(scatter_nodes(clusters));
        let quotas =
            clusters.iter().flat_map(Recorded::quotas).map(|quota| quota.map_or(100, Quota::percent)).collect();
        let mut stage = Stage { phase, quotas, window: self.window, settled: false, samples: Vec::new() };
        let mut last = self.read(clusters)?;
        while !until.is_reached(&stage.samples) {
            interrupt::sleep_until(last.at + Duration::from_secs(1))?;
            if self.loads.iter().any(LoadHandle::is_finished) {
                interrupt::check()?;
                self.stop_load()?;
                return Err("the load generator stopped early".into());
            }
            let next = self.read(clusters)?;
            stage.samples.push(self.sample(&last, &next));
            last = next;
            if stage.samples.len().is_multiple_of(PROGRESS_INTERVAL) {
                self.print_progress(&stage);
            }
        }
        stage.settled = analysis::is_steady(&stage.samples, until.calm);
        eprintln!(
            "{} {phase:?} ends: {} nodes, {:.0}/s, {:.1} µs of node CPU each, {}{}",
            self.label,
            stage.nodes(),
            analysis::rate(stage.end()),
            stage.cpu_per_operation(),
            if stage.settled { "steady" } else { "not steady" },
            stage.problem().map(|problem| format!(", INVALID: {problem}")).unwrap_or_default(),
        );
        self.stages.push(stage);
        Ok(())
    }

    /// Stops the load, and waits for the requests in flight.
    pub fn stop_load(&mut self) -> Result<(), BoxError> {
        self.loads.iter().for_each(LoadHandle::cancel);
        for load in self.loads.drain(..) {
            for (kind, count) in load.finish()?.summary(Duration::from_secs(1)).errors {
                *self.errors.entry(kind).or_default() += count;
            }
        }
        Ok(())
    }

    /// Stops the load; returns the stages, and the failed requests by kind.
    pub fn finish(mut self) -> Result<(Vec<Stage>, BTreeMap<String, u64>), BoxError> {
        self.stop_load()?;
        Ok((std::mem::take(&mut self.stages), std::mem::take(&mut self.errors)))
    }

    fn read(&self, clusters: &mut [impl Recorded]) -> Result<Reading, BoxError> {
        let cpu_time = |server: &mut Process| -> Result<Duration, BoxError> {
            match server.exit_status() {
                Some(status) => Err(format!("{} exited ({status}):\n{}", server.name(), server.log_tail()).into()),
                None => Ok(process::cpu_time(server.pid())?),
            }
        };
        Ok(Reading {
            at: Instant::now(),
            done: self.loads.iter().map(LoadHandle::progress).sum(),
            failed: self.loads.iter().map(LoadHandle::failed).sum(),
            nodes: clusters.iter_mut().flat_map(Recorded::nodes).map(cpu_time).collect::<Result<_, _>>()?,
            gateways: clusters.iter_mut().filter_map(Recorded::gateway).map(cpu_time).sum::<Result<_, _>>()?,
            generator: process::cpu_time(std::process::id())?,
            ticks: host::cpu_ticks()?,
        })
    }

    fn sample(&self, from: &Reading, to: &Reading) -> Sample {
        let used = |from: Duration, to: Duration| to.saturating_sub(from).as_secs_f64();
        let (groups, moves) = self.watcher.take();
        Sample {
            span: (to.at - from.at).as_secs_f64(),
            done: to.done - from.done,
            failed: to.failed - from.failed,
            node_cpu: from.nodes.iter().zip(&to.nodes).map(|(from, to)| used(*from, *to)).collect(),
            gateway_cpu: used(from.gateways, to.gateways),
            generator_cpu: used(from.generator, to.generator),
            idle: host::idle_share(from.ticks, to.ticks),
            groups,
            moves,
        }
    }

    fn print_progress(&self, stage: &Stage) {
        let recent = tail(&stage.samples, PROGRESS_INTERVAL);
        let shares = analysis::utilization(recent, &stage.quotas);
        let shares: Vec<String> = shares.iter().map(|share| format!("{:3.0}", share * 100.0)).collect();
        let Headroom { idle, generator, gateway } = Headroom::of(recent);
        eprintln!(
            "{} {:?} {:3} s {:7.0}/s failed {} groups {:2} quota% [{}] {} | \
             generator {generator:.2} gateway {gateway:.2} idle {:.0}%",
            self.label,
            stage.phase,
            stage.samples.len(),
            analysis::rate(recent),
            analysis::failed(recent),
            stage.groups(),
            shares.join(" "),
            analysis::moves(&stage.samples),
            idle * 100.0,
        );
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.loads.iter().for_each(LoadHandle::cancel);
    }
}

fn scatter_nodes(clusters: &[impl Recorded]) -> Vec<Vec<SocketAddr>> {
    clusters.iter().filter_map(Recorded::status_endpoints).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scale::analysis::tests::stage;

    #[test]
    fn step_ends_when_steady_after_the_first_move() {
        let until = StageEnd { min: 0, first_move: 45, calm: 20, max: 90 };
        let end = |until: StageEnd, moves: &[usize]| {
            let mut samples = stage(Phase::Grow, 3, &[(100, 100)]).samples;
            moves.iter().for_each(|at| samples[*at].moves.splits = 1);
            (0..100).find(|count| until.is_reached(&samples[..*count]))
        };
        assert_eq!(end(until, &[]), Some(45));
        assert_eq!(end(until, &[4]), Some(25));
        assert_eq!(end(until, &[4, 20, 39, 58, 77]), Some(90));
    }
}
