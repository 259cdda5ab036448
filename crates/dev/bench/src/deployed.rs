//! `scatter-bench deployed`: repeats the rounds of [`compare`] with TLS and tokens in both systems. Scatter has eight
//! groups behind a gateway.

mod clusters;
mod layout;

use std::path::Path;
use std::time::Duration;

use crate::cluster::{Cluster, Programs, Setup, System};
use crate::compare::{self, Settings};
use crate::error::BoxError;
use crate::groups::setup::{node_ids, operator};
use crate::host::Provenance;
use crate::interrupt;
use crate::options::{PathOptions, TableOptions, describe, parse_duration};
use crate::report::{self, Route};
use crate::security::files::Files;
use crate::workload::{MAX_KEYS, Op};

/// Name of the generated section in the benchmarks page.
const SECTION: &str = "deployed";

const GROUPS: usize = 8;

/// The options of `deployed`.
#[derive(clap::Args, Debug)]
#[command(args_override_self = true)]
pub struct DeployedOptions {
    /// Number of times that each case is measured.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Number of requests in flight.
    #[arg(long, short = 'c', default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..))]
    connections: u16,
    /// Measured duration of each run.
    #[arg(long, default_value = "5s", value_parser = parse_duration)]
    duration: Duration,
    /// Number of keys.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(500..=MAX_KEYS))]
    keys: u64,
    /// HTTP/2 connections per etcd node.
    #[arg(long, default_value_t = 1)]
    channels: usize,
    #[command(flatten)]
    tables: TableOptions,
    /// Paths of the binaries and the data.
    #[command(flatten)]
    pub paths: PathOptions,
}

impl DeployedOptions {
    fn settings(&self) -> Settings {
        Settings {
            systems: vec![System::Etcd, System::Scatter],
            operations: vec![Op::Put, Op::Get],
            rounds: self.rounds.into(),
            connections: vec![self.connections.into()],
            warm_up: Duration::from_millis(500),
            duration: self.duration,
            keys: self.keys,
            value_bytes: 256,
            deadline: Duration::from_secs(5),
            threads: 1,
            channels: self.channels,
            gap_trials: 0,
        }
    }
}

/// Starts and measures both systems, and publishes the results.
pub fn run(options: &DeployedOptions, programs: &Programs, dir: &Path) -> Result<(), BoxError> {
    let settings = options.settings();
    let facts = Provenance::gather(&options.tables, programs, describe(&settings), Some(&programs.etcd), dir)?;
    let files = Files::create(&dir.join("security"))?;
    eprintln!("starting etcd");
    let etcd = clusters::start_etcd(&files, programs, &dir.join("etcd"))?;
    eprintln!("starting scatter with {GROUPS} groups");
    let scatter = clusters::start_scatter(Setup::default(), &files, programs, &dir.join("scatter"))?;
    let (admin, nodes) = (operator(&scatter)?, node_ids(&scatter)?);
    admin.split_evenly(GROUPS, &nodes)?;
    let both = [etcd, scatter];
    for cluster in &both {
        clusters::check_authorization(cluster)?;
        eprintln!("writing {} keys to {}", settings.keys, cluster.system);
        compare::fill(&settings, cluster)?;
    }
    interrupt::sleep(compare::SETTLE)?;
    let before = layout::describe(&admin.wait_stable(GROUPS)?, &nodes, settings.keys)?;
    let runs = compare::rounds(&settings, &both, routes)?;
    let after = layout::describe(&admin.groups()?, &nodes, settings.keys)?;
    let layout = if before == after {
        format!("Before and after the rounds, {before}.")
    } else {
        format!("Before the rounds, {before}.\nAfterwards, {after}.")
    };
    options.tables.publish(SECTION, &format!("{}{}\n{layout}\n", facts.markdown(), report::gateway_markdown(&runs)))
}

/// Starts Scatter with its groups, but without etcd.
pub(crate) fn start_alone(programs: &Programs, dir: &Path) -> Result<Cluster, BoxError> {
    start_with(Setup::default(), GROUPS, programs, dir)
}

/// Starts Scatter with the further options of `base`, and with `groups` equal groups.
pub(crate) fn start_with(base: Setup, groups: usize, programs: &Programs, dir: &Path) -> Result<Cluster, BoxError> {
    let files = Files::create(&dir.join("security"))?;
    let cluster = clusters::start_scatter(base, &files, programs, &dir.join("scatter"))?;
    operator(&cluster)?.split_evenly(groups, &node_ids(&cluster)?)?;
    Ok(cluster)
}

fn routes(system: System, connections: usize) -> &'static [Route] {
    if system == System::Etcd { compare::routes(system, connections) } else { &[Route::Gateway] }
}
