//! `scatter-bench scale`: measures how throughput grows when nodes join a saturated cluster.
//!
//! Every node runs under a CPU quota. `parts` starts the clusters, [`recorder`] samples them once a second, and
//! [`results`] keeps the samples.

pub mod analysis;
pub(crate) mod fleet;
mod layout;
mod options;
mod parts;
mod read_back;
pub mod recorder;
pub mod results;
mod tables;

use std::io::Write as _;
use std::path::Path;

use clap::{Args as _, FromArgMatches as _};

use crate::cluster::Programs;
use crate::error::BoxError;
use crate::host::Provenance;
pub use options::ScaleOptions;
pub(crate) use parts::check_host;
use results::{Part, Results};

/// Name of the section of the benchmarks page that this subcommand generates.
const SECTION: &str = "scale-out";

/// Runs the requested parts of the benchmark, which keep their data in `dir`, and publishes the results. After an
/// error, the runs that have finished are only printed.
pub fn run(options: &ScaleOptions, programs: &Programs, dir: &Path) -> Result<(), BoxError> {
    options.check()?;
    let ScaleOptions { keys, rounds, window, .. } = options;
    let load = format!("closed loop, {keys} keys, {rounds} rounds, rates over {window:?}.");
    let etcd = options.parts.contains(&Part::Etcd).then_some(programs.etcd.as_path());
    let facts = Provenance::gather(&options.tables, programs, load, etcd, dir)?;
    let mut results = Results::default();
    let outcome = parts::measure(options, programs, dir, &mut results);
    let text = facts.markdown() + &tables::markdown(&results);
    if outcome.is_err() {
        std::io::stdout().write_all(text.as_bytes())?;
        return outcome;
    }
    options.tables.publish(SECTION, &text)
}

/// Runs one round of the part `direct`. Returns each step's number of nodes, and its rate if that is valid.
pub(crate) fn direct_rates(programs: &Programs, dir: &Path) -> Result<Vec<(usize, Option<f64>)>, BoxError> {
    // An early end of the step could miss a later move.
    let arguments = ["scale", "--parts=direct", "--rounds=1", "--calm=75s"];
    let matches = ScaleOptions::augment_args(clap::Command::new("scale")).try_get_matches_from(arguments)?;
    let mut results = Results::default();
    parts::measure(&ScaleOptions::from_arg_matches(&matches)?, programs, dir, &mut results)?;
    let run = results.runs.first().ok_or("nothing was measured")?;
    if run.read_back.is_some_and(|read| read.wrong > 0) {
        return Err(format!("{}: keys were wrong on read-back", run.case).into());
    }
    Ok(run.steps().iter().map(|stage| (stage.nodes(), stage.rate().filter(|_| run.failed() == 0))).collect())
}
