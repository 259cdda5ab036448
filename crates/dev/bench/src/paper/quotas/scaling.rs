//! Figure 16: throughput over nodes, beside fixed partitions of ZooKeeper and etcd.

mod report;

use super::rig::{Load, REQUESTS_PER_NODE, Rig, library};
use super::traces::Traces;
use super::zookeeper::Ensemble;
use crate::cluster::{Cluster, NODES, Setup};
use crate::error::BoxError;
use crate::load::Target;
use crate::load::partitioned::{Ensembles, Protocol};
use crate::paper::{Context, Findings};
use crate::scale::fleet;
use crate::scale::recorder::Recorded;
use crate::scale::results::Stage;

const GROUP_SIZE: usize = 5;
/// Seconds of load before the measurement, and of the measurement. Scatter's policies first spread one group, and its
/// measurement covers two flushes, each of which slows so small a node for several seconds.
const SCATTER_SECONDS: (u64, u64) = (25, 20);
const ENSEMBLE_SECONDS: (u64, u64) = (3, 10);
/// Seconds of unthrottled load in which the JVMs of an ensemble compile ZooKeeper's code.
const WARM_UP: u64 = 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, clap::ValueEnum)]
pub(super) enum System {
    Scatter,
    Zookeeper,
    Etcd,
}

impl System {
    const fn title(self) -> &'static str {
        match self {
            Self::Scatter => "Scatter",
            Self::Zookeeper => "partitioned ZooKeeper",
            Self::Etcd => "partitioned etcd",
        }
    }
}

pub(in crate::paper) fn scaling(context: Context<'_>) -> Result<Findings, BoxError> {
    let rig = Rig::new(context)?;
    let (counts, size) = (rig.node_counts(&[5, 10, 15]), rig.sized(GROUP_SIZE, NODES));
    if !counts.iter().all(|nodes| nodes.is_multiple_of(size)) {
        return Err(format!("--nodes must be multiples of {size}").into());
    }
    let (traces, mut results) = (Traces::new(rig.users()), report::Results::new());
    let options = &context.options.quotas;
    // All cases of ZooKeeper share their ensembles, which therefore warm up only once.
    let mut warm = Vec::new();
    for run in 1..=rig.sized(options.runs, 1) {
        for &system in &options.systems {
            // Each run begins with another size, so that a drift in the host's speed does not look like a speed-up.
            for &nodes in counts.iter().cycle().skip(usize::from(run - 1)).take(counts.len()) {
                let name = format!("{system:?}-{nodes}-run-{run}").to_lowercase();
                let case = Case { rig: &rig, traces: &traces, name, nodes, size };
                let stage = match system {
                    System::Scatter => case.scatter(),
                    System::Zookeeper => case.zookeeper(&mut warm).inspect_err(|_| warm.clear()),
                    System::Etcd => case.etcd(),
                };
                results
                    .entry((system, nodes))
                    .or_default()
                    .extend(rig.tolerate(&case.name, stage)?.map(|stage| (run, stage)));
            }
        }
    }
    Ok(Findings { text: report::text(&results, counts[0]), charts: vec![report::chart(&results, options.quota)] })
}

struct Case<'a> {
    rig: &'a Rig<'a>,
    traces: &'a Traces,
    name: String,
    nodes: usize,
    /// The number of members of a group or ensemble.
    size: usize,
}

impl Case<'_> {
    fn scatter(&self) -> Result<Stage, BoxError> {
        let mut fleet = self.rig.scatter(&self.name, self.nodes, self.size, Setup::default())?;
        let target = library(&fleet, 1);
        self.measure(&mut fleet.clusters, &target, SCATTER_SECONDS)
    }

    fn zookeeper(&self, warm: &mut Vec<Ensemble>) -> Result<Stage, BoxError> {
        let (Context { options, dir, .. }, trace) = (self.rig.context, &self.traces.steady);
        let target = |ensembles: &[Ensemble]| {
            let endpoints = ensembles.iter().map(|ensemble| ensemble.endpoints.clone()).collect();
            Target::Partitioned(Ensembles::new(Protocol::ZooKeeper, endpoints, trace))
        };
        while warm.len() * self.size < self.nodes {
            let mut new = [Ensemble::start(&options.quotas.zookeeper, self.size, dir)?];
            let target = &target(&new);
            fleet::fill(target.clone(), self.rig.users() as u64)?;
            let load = Load { target, trace, requests: self.size * REQUESTS_PER_NODE };
            self.rig.measure("zookeeper warm-up", &mut new, load, (0, WARM_UP))?;
            warm.extend(new);
        }
        let used = &mut warm[..self.nodes / self.size];
        let target = target(used);
        self.measure(used, &target, ENSEMBLE_SECONDS)
    }

    fn etcd(&self) -> Result<Stage, BoxError> {
        let mut fleet = self.rig.fleet(&self.name);
        for _ in 0..self.nodes / self.size {
            fleet.add_etcd(self.rig.context.programs, self.size, self.rig.users() as u64)?;
        }
        let endpoints = fleet.clusters.iter().map(Cluster::endpoints).collect();
        let target = Target::Partitioned(Ensembles::new(Protocol::Etcd, endpoints, &self.traces.steady));
        self.measure(&mut fleet.clusters, &target, ENSEMBLE_SECONDS)
    }

    fn measure(&self, clusters: &mut [impl Recorded], target: &Target, seconds: (u64, u64)) -> Result<Stage, BoxError> {
        self.rig.throttle(clusters)?;
        let load = Load { target, trace: &self.traces.shifted, requests: self.nodes * REQUESTS_PER_NODE };
        self.rig.measure(&self.name, clusters, load, seconds)
    }
}
