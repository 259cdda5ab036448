//! `scatter-bench threads`: emulates large hosts on a small one.
//!
//! Each thread of each node gets a small CPU quota of its own. The busiest thread then limits the rate while the host
//! has idle time, as it does on a host with many cores.

mod rig;
mod tables;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, value_parser};
use scatter_figure::publication;

use crate::cluster::Programs;
use crate::error::BoxError;
use crate::host::Provenance;
use crate::options::{PathOptions, TableOptions, parse_duration};
use crate::scale;
use crate::workload::{MAX_KEYS, Op};
use rig::Rig;
use tables::Case;

/// Name of the generated section in the benchmarks page.
const SECTION: &str = "threads";

/// The names of the builds, in the order of their indexes.
const BUILDS: [&str; 2] = ["this build", "the other build"];

/// The options of `threads`.
#[derive(Args, Debug)]
#[command(args_override_self = true)]
pub struct ThreadsOptions {
    /// Directory with the binaries of another build, which is measured in turns with this one.
    #[arg(long, value_name = "DIR")]
    against: Option<PathBuf>,
    /// Group counts to measure.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 8], value_parser = value_parser!(u16).range(1..=256))]
    groups: Vec<u16>,
    /// Operations to measure.
    #[arg(long, value_delimiter = ',', default_values = ["put", "get"])]
    operations: Vec<Op>,
    /// CPU quota of each thread, in percent of a core.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..=100))]
    quota: u32,
    /// Number of Tokio workers of each node, which is the core count of the emulated host.
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u16).range(1..=256))]
    workers: u16,
    /// Number of gateways.
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u16).range(1..=64))]
    gateways: u16,
    /// Number of connections to all gateways together. Each has one request in flight at a time.
    #[arg(long, short = 'c', default_value_t = 512, value_parser = value_parser!(u16).range(1..))]
    connections: u16,
    /// Number of times that each case is measured with each build.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
    /// Measured duration of each turn.
    #[arg(long, default_value = "3s", value_parser = parse_duration)]
    duration: Duration,
    /// Duration of the unmeasured load before each turn. It must cover the TLS handshakes.
    #[arg(long, default_value = "1500ms", value_parser = parse_duration)]
    warm_up: Duration,
    /// Number of keys.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u64).range(1..=MAX_KEYS))]
    keys: u64,
    #[command(flatten)]
    tables: TableOptions,
    /// Paths of this build's binaries and of the data.
    #[command(flatten)]
    pub paths: PathOptions,
}

impl ThreadsOptions {
    fn describe(&self) -> String {
        let Self { quota, workers, gateways, connections, rounds, duration, warm_up, keys, .. } = self;
        format!(
            "closed loop, {connections} connections to {gateways} gateways, {keys} keys, {workers} workers per node, \
             {quota} % of a core per thread, {rounds} rounds of {duration:?} after {warm_up:?} of warm-up."
        )
    }
}

/// Measures every case, publishes the results of this build, and prints the comparison with the other build.
pub fn run(options: &ThreadsOptions, programs: &Programs, dir: &Path) -> Result<(), BoxError> {
    let facts = Provenance::gather(&options.tables, programs, options.describe(), None, dir)?;
    if options.duration.is_zero() {
        return Err("--duration must not be zero".into());
    }
    let other = options.against.clone().map(|scatter| Programs { scatter, ..programs.clone() });
    let builds = Vec::from_iter([programs].into_iter().chain(&other));
    builds.iter().try_for_each(|build| build.check_present())?;
    scale::check_host()?;
    let mut cases = Vec::new();
    for &groups in &options.groups {
        cases.extend(alternate(options, groups, &builds, dir)?);
    }
    let text = format!("{}\n{}", facts.markdown(), tables::results(&cases, 0));
    let is_refused = options.tables.document().is_some() && !cases.iter().all(Case::is_publishable);
    if is_refused {
        std::io::stdout().write_all(text.as_bytes())?;
    } else {
        options.tables.publish(SECTION, &text)?;
    }
    if let Some(other) = &other {
        let (commit, build) = (publication::check(None, &other.measured())?, other.build());
        let (results, ratios) = (tables::results(&cases, 1), tables::comparison(&cases));
        write!(std::io::stdout(), "\nThe other build: commit {commit}, {build}.\n\n{results}\n{ratios}")?;
    }
    if is_refused { Err("the results are not published, because too many turns are flagged".into()) } else { Ok(()) }
}

/// Starts a cluster with `groups` groups for each build, and measures all rounds. The builds swap their order in each
/// round, so a drift of the host's speed affects both alike.
fn alternate(options: &ThreadsOptions, groups: u16, builds: &[&Programs], dir: &Path) -> Result<Vec<Case>, BoxError> {
    let dir = tempfile::tempdir_in(dir)?;
    let mut rigs = Vec::new();
    for (build, programs) in builds.iter().enumerate() {
        eprintln!("starting {}, groups: {groups}", BUILDS[build]);
        rigs.push(Rig::start(options, groups, programs, &dir.path().join(build.to_string()))?);
    }
    let mut cases = Vec::from_iter(options.operations.iter().map(|&op| Case { groups, op, turns: Default::default() }));
    for round in 0..usize::from(options.rounds) {
        for case in &mut cases {
            for build in (0..rigs.len()).map(|position| (position + round) % builds.len()) {
                let turn = rigs[build].measure(options, case.op)?;
                eprintln!("round {}, {case}, {}: {turn}", round + 1, BUILDS[build]);
                case.turns[build].push(turn);
            }
        }
    }
    Ok(cases)
}
