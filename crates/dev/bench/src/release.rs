//! `scatter-bench release`: measures the last release and this one in turns, to find a slowdown before a release.
//!
//! Every measurement starts a new cluster. The two releases swap their order in each round, so a drift of the host's
//! speed affects both alike.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};
use scatter_figure::with_commas;

use crate::cluster::{Cluster, Programs, System};
use crate::compare::{self, Routes, Settings};
use crate::error::BoxError;
use crate::options::{PathOptions, parse_duration};
use crate::report::Route;
use crate::scale::analysis::ratio;
use crate::table::{Table, cell, rate_cell, spread};
use crate::workload::{MAX_KEYS, Op};
use crate::{backup, deployed, interrupt, scale};

/// A case fails if its median rate is below this share of the last release's.
const MIN_RATIO: f64 = 0.9;

/// A set-up that is measured with both releases.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Part {
    /// PUTs and GETs at the leader of one group.
    OneGroup,
    /// PUTs and GETs with TLS and a token, through a gateway to eight groups.
    Deployed,
    /// PUTs under a CPU quota, on three nodes and after six more have joined. Needs root.
    ScaleOut,
    /// The restore of a backup into a new cluster.
    Restore,
}

/// The options of `release`.
#[derive(Args, Debug)]
#[command(args_override_self = true)]
pub struct ReleaseOptions {
    /// Directory with the binaries of the last release.
    #[arg(long, value_name = "DIR")]
    against: PathBuf,
    /// The parts to measure.
    #[arg(long, value_delimiter = ',', default_values = ["one-group", "deployed", "scale-out", "restore"])]
    parts: Vec<Part>,
    /// Number of times that each part is measured with each release.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
    /// Measured duration of each run of `one-group` and `deployed`.
    #[arg(long, default_value = "5s", value_parser = parse_duration)]
    duration: Duration,
    /// Number of keys in the backup.
    #[arg(long, default_value_t = 300_000, value_parser = value_parser!(u64).range(10..=MAX_KEYS))]
    backup_keys: u64,
    /// Paths of this release's binaries and of the data.
    #[command(flatten)]
    pub paths: PathOptions,
}

/// The name of a case, and its rate unless the measurement was invalid.
type Rate = (String, Option<f64>);

/// One case's rates in each round: that of the last release, and that of this one.
struct Case {
    name: String,
    rounds: Vec<[Option<f64>; 2]>,
}

/// Measures both releases and prints the results. Fails if a case has become slower or has too few valid rounds.
pub fn run(options: &ReleaseOptions, programs: &Programs, dir: &Path) -> Result<(), BoxError> {
    let releases = [Programs { scatter: options.against.clone(), ..programs.clone() }, programs.clone()];
    releases.iter().try_for_each(Programs::check_present)?;
    if options.parts.contains(&Part::ScaleOut) {
        scale::check_host()?;
    }
    let mut cases = Vec::new();
    let outcome = options.parts.iter().try_for_each(|part| alternate(options, *part, &releases, dir, &mut cases));
    let (text, failed) = judge(&cases);
    std::io::stdout().write_all(text.as_bytes())?;
    outcome?;
    if failed.is_empty() { Ok(()) } else { Err(format!("fix or explain: {}", failed.join("; ")).into()) }
}

/// Measures all rounds of one part, and adds each finished round to `cases`.
fn alternate(
    options: &ReleaseOptions,
    part: Part,
    releases: &[Programs; 2],
    dir: &Path,
    cases: &mut Vec<Case>,
) -> Result<(), BoxError> {
    for round in 0..usize::from(options.rounds) {
        let mut rates = [Vec::new(), Vec::new()];
        for side in [round % 2, 1 - round % 2] {
            rates[side] = measure(options, part, &releases[side], tempfile::tempdir_in(dir)?.path())?;
            for (name, rate) in &rates[side] {
                let rate = rate.map_or_else(|| "invalid".to_owned(), with_commas);
                eprintln!("round {}, {} release: {name}: {rate}", round + 1, ["last", "this"][side]);
            }
        }
        let [last, this] = rates;
        for ((name, last), (_, this)) in last.into_iter().zip(this) {
            match cases.iter_mut().find(|case| case.name == name) {
                Some(case) => case.rounds.push([last, this]),
                None => cases.push(Case { name, rounds: vec![[last, this]] }),
            }
        }
    }
    Ok(())
}

fn measure(options: &ReleaseOptions, part: Part, programs: &Programs, dir: &Path) -> Result<Vec<Rate>, BoxError> {
    let settings = Settings {
        systems: vec![System::Scatter],
        operations: vec![Op::Put, Op::Get],
        rounds: 1,
        connections: vec![64],
        warm_up: Duration::from_millis(500),
        duration: options.duration,
        keys: 10_000,
        value_bytes: 256,
        deadline: Duration::from_secs(5),
        threads: 1,
        channels: 1,
        gap_trials: 0,
    };
    match part {
        Part::OneGroup => {
            let cluster = Cluster::start(System::Scatter, programs, dir)?;
            requests("One group", &settings, cluster, |_, _| &[Route::Leader])
        }
        Part::Deployed => {
            requests("Deployed", &settings, deployed::start_alone(programs, dir)?, |_, _| &[Route::Gateway])
        }
        Part::ScaleOut => {
            let rates = scale::direct_rates(programs, dir)?.into_iter();
            Ok(rates.map(|(nodes, rate)| (format!("Scale-out, {nodes} nodes, PUT/s"), rate)).collect())
        }
        Part::Restore => {
            Ok(vec![("Restore, keys/s".to_owned(), Some(backup::restore_rate(programs, dir, options.backup_keys)?))])
        }
    }
}

/// Fills a cluster and measures each operation. A run with a failed request is invalid.
fn requests(title: &str, settings: &Settings, cluster: Cluster, routes: Routes) -> Result<Vec<Rate>, BoxError> {
    compare::fill(settings, &cluster)?;
    interrupt::sleep(compare::SETTLE)?;
    let runs = compare::rounds(settings, &[cluster], routes)?.into_iter();
    let rates = runs.map(|run| {
        (format!("{title}, {}/s", run.case.op), run.errors.is_empty().then_some(run.latency.operations_per_second))
    });
    Ok(rates.collect())
}

/// Returns the table of results, and a description of each case that has failed.
fn judge(cases: &[Case]) -> (String, Vec<String>) {
    let mut table = Table::new(&["case", "last release", "this release", "ratio", "valid rounds"]);
    let mut failed = Vec::new();
    for Case { name, rounds } in cases {
        let [last, this] = [0, 1].map(|side| rate_cell(spread(rounds.iter().filter_map(|rates| rates[side]))));
        let ratios = Vec::from_iter(rounds.iter().filter_map(|[last, this]| ratio(*this, *last)));
        let (valid, ratios) = (ratios.len(), spread(ratios));
        table.row([name.clone(), last, this, cell(ratios), format!("{valid} of {}", rounds.len())]);
        match ratios.map(|ratios| ratios.median).filter(|_| 2 * valid > rounds.len()) {
            None => failed.push(format!("{name} has too few valid rounds")),
            Some(median) if median < MIN_RATIO => failed.push(format!("{name} lost {:.0} %", 100.0 * (1.0 - median))),
            Some(_) => {}
        }
    }
    (table.text_unless_empty(), failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_loss_above_a_tenth_fails() {
        let case = |name: &str, rates: [Option<f64>; 3]| Case {
            name: name.to_owned(),
            rounds: rates.map(|this| [Some(100.0), this]).into(),
        };
        let (text, failed) = judge(&[
            case("noisy", [Some(50.0), Some(91.0), Some(120.0)]),
            case("slower", [Some(80.0), None, Some(90.0)]),
            case("invalid", [None, Some(100.0), None]),
        ]);
        assert_eq!(failed, ["slower lost 15 %", "invalid has too few valid rounds"]);
        assert!(text.contains("| noisy | 100 (100–100) | 91 (50–120) | 0.91 (0.50–1.20) | 3 of 3 |"), "{text}");
        assert!(text.contains("| 0.85 (0.80–0.90) | 2 of 3 |"), "{text}");
    }
}
