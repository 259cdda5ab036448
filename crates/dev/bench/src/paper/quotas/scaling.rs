//! Figure 16: throughput over nodes, beside fixed partitions of ZooKeeper and etcd.

use std::collections::BTreeMap;

use scatter_figure::chart::{Chart, Series, Style};
use scatter_figure::with_commas;

use super::rig::{Load, REQUESTS_PER_NODE, Rig, failed_cell, library, rate_cell, ratio_cell};
use super::traces::Traces;
use super::zookeeper::Ensemble;
use crate::cluster::{Cluster, NODES, Setup};
use crate::error::BoxError;
use crate::load::Target;
use crate::load::partitioned::{Ensembles, Protocol};
use crate::paper::{Context, Findings};
use crate::scale::analysis::ratio;
use crate::scale::fleet;
use crate::scale::recorder::Recorded;
use crate::scale::results::Stage;
use crate::table::Table;

const GROUP_SIZE: usize = 5;
/// Seconds over which a rate is measured. A flush or a compaction slows so small a node for several seconds.
const WINDOW: u64 = 30;
/// Seconds of load before the window, in the steady and in the shifted half.
const SETTLE_FIXED: [u64; 2] = [3, 2];
const SETTLE_POLICIES: [u64; 2] = [25, 15];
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

/// The stages with steady and with shifted popularity.
type Halves = [Stage; 2];
type Results = BTreeMap<(System, usize), Halves>;

pub(in crate::paper) fn scaling(context: Context<'_>) -> Result<Findings, BoxError> {
    let rig = Rig::new(context)?;
    let (counts, size) = (rig.node_counts(&[5, 10, 15]), rig.sized(GROUP_SIZE, NODES));
    if !counts.iter().all(|nodes| nodes.is_multiple_of(size)) {
        return Err(format!("--nodes must be multiples of {size}").into());
    }
    let (traces, mut results) = (Traces::new(rig.users()), Results::new());
    let systems = &context.options.quotas.systems;
    for &system in systems {
        // A larger case reuses the warm ensembles of the smaller ones.
        let mut warm = Vec::new();
        for &nodes in &counts {
            let case =
                Case { rig: &rig, traces: &traces, name: format!("{system:?}-{nodes}").to_lowercase(), nodes, size };
            let halves = match system {
                System::Scatter => case.scatter(),
                System::Zookeeper => case.zookeeper(&mut warm),
                System::Etcd => case.etcd(),
            };
            results.extend(rig.tolerate(&case.name, halves)?.map(|halves| ((system, nodes), halves)));
        }
    }
    let chart = |(half, popularity): (usize, &str)| {
        let series = systems.iter().map(|&system| {
            let point = |&nodes: &usize| Some((nodes as f64, results.get(&(system, nodes))?[half].rate()?));
            Series::new(system.title(), Style::Line, counts.iter().filter_map(point))
        });
        let x_label = format!("nodes, each with {} % of a core", context.options.quotas.quota);
        Chart::new(format!("operations/s, {popularity} popularity"), x_label, series)
    };
    let ratios = ratios(&results, counts[0], counts[counts.len() - 1]);
    Ok(Findings {
        text: format!("{ratios}\n### Rates\n\n{}", rates(&results)),
        charts: ["steady", "shifted"].into_iter().enumerate().map(chart).collect(),
    })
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
    fn scatter(&self) -> Result<Halves, BoxError> {
        let mut fleet = self.rig.scatter(&self.name, self.nodes, self.size, Setup::default())?;
        let target = library(&fleet, 1);
        self.halves(&mut fleet.clusters, &target, SETTLE_POLICIES)
    }

    fn zookeeper(&self, warm: &mut Vec<Ensemble>) -> Result<Halves, BoxError> {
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
        let target = target(warm);
        self.halves(warm, &target, SETTLE_FIXED)
    }

    fn etcd(&self) -> Result<Halves, BoxError> {
        let mut fleet = self.rig.fleet(&self.name);
        for _ in 0..self.nodes / self.size {
            fleet.add_etcd(self.rig.context.programs, self.size, self.rig.users() as u64)?;
        }
        let endpoints = fleet.clusters.iter().map(Cluster::endpoints).collect();
        let target = Target::Partitioned(Ensembles::new(Protocol::Etcd, endpoints, &self.traces.steady));
        self.halves(&mut fleet.clusters, &target, SETTLE_FIXED)
    }

    fn halves(&self, clusters: &mut [impl Recorded], target: &Target, settle: [u64; 2]) -> Result<Halves, BoxError> {
        self.rig.throttle(clusters)?;
        let mut half = |popularity, trace, settle| {
            let load = Load { target, trace, requests: self.nodes * REQUESTS_PER_NODE };
            self.rig.measure(&format!("{} {popularity}", self.name), clusters, load, (settle, WINDOW))
        };
        Ok([half("steady", &self.traces.steady, settle[0])?, half("shifted", &self.traces.shifted, settle[1])?])
    }
}

fn ratios(results: &Results, fewest: usize, most: usize) -> String {
    let mut table = Table::new(&[&format!("Scatter on {most} nodes, against"), "the paper", "shifted", "steady"]);
    for (system, nodes, paper) in
        [(System::Scatter, fewest, "linear"), (System::Zookeeper, most, "about 1.7"), (System::Etcd, most, "–")]
    {
        let [steady, shifted] = [0, 1].map(|half: usize| {
            let rate = |case| results.get(&case)?[half].rate();
            ratio_cell(ratio(rate((System::Scatter, most)), rate((system, nodes))))
        });
        table.row([format!("{} on {nodes}", system.title()), paper.to_owned(), shifted, steady]);
    }
    table.text()
}

fn rates(results: &Results) -> String {
    let per_core = "shifted, ops per CPU second of the busiest node";
    let mut table = Table::new(&["system", "nodes", "steady, ops/s", "shifted, ops/s", per_core, "failed"]);
    for ((system, nodes), [steady, shifted]) in results {
        table.row([
            system.title().to_owned(),
            nodes.to_string(),
            rate_cell(steady),
            rate_cell(shifted),
            with_commas(shifted.rate_per_busiest_core()),
            failed_cell(&[steady, shifted]),
        ]);
    }
    table.text()
}
