//! `scatter-bench scale`: measures how throughput grows when nodes join a saturated cluster.
//!
//! Every node runs under a CPU quota. `parts` starts the clusters, [`recorder`] samples them once a second, and
//! [`results`] keeps the samples. The tables describe single runs, so they are only printed.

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

use crate::cluster::Programs;
use crate::error::BoxError;
pub use options::ScaleOptions;
use results::Results;

/// Runs the requested parts of the benchmark, which keep their data in `dir`, and prints the runs that have finished.
pub fn run(options: &ScaleOptions, programs: &Programs, dir: &Path) -> Result<(), BoxError> {
    options.check()?;
    let mut results = Results::default();
    let outcome = parts::measure(options, programs, dir, &mut results);
    std::io::stdout().write_all(tables::markdown(&results).as_bytes())?;
    outcome
}
