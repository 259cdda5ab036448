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

use crate::cluster::Programs;
use crate::error::BoxError;
use crate::host::Provenance;
pub use options::ScaleOptions;
use results::{Part, Results};

/// Name of the section of the benchmarks page that this subcommand generates.
const SECTION: &str = "scale-out";

/// Runs the requested parts of the benchmark, which keep their data in `dir`, and publishes the results. After an
/// error, the runs that have finished are only printed.
pub fn run(options: &ScaleOptions, programs: &Programs, dir: &Path) -> Result<(), BoxError> {
    options.check()?;
    let load = format!("closed loop, {} keys, single runs, rates over {:?}.", options.keys, options.window);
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
