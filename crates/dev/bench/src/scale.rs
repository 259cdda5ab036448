//! `scatter-bench scale`: measures how throughput grows when nodes join a saturated cluster.
//!
//! Every node runs under a CPU quota. `parts` starts the clusters, [`recorder`] samples them once a second, and
//! [`results`] keeps the samples of all invocations in one file. Tables and plots are computed from that file alone.

pub mod analysis;
pub(crate) mod fleet;
mod layout;
mod options;
mod parts;
mod plots;
mod read_back;
pub mod recorder;
pub mod results;
mod tables;

use std::path::Path;

use scatter_figure::document::Section;

use crate::cluster::Programs;
use crate::error::BoxError;
pub use options::ScaleOptions;
use results::Results;

/// Name of the generated section in the benchmarks page.
const SECTION: &str = "growth";

/// Runs the requested parts of the benchmark, which keep their data in `dir`. Then renders the new results together
/// with those already in the JSON file.
pub fn run(options: &ScaleOptions, programs: &Programs, dir: &Path) -> Result<(), BoxError> {
    options.check()?;
    let mut results = Results::load(options.json.as_deref())?;
    if !options.render_only {
        parts::measure(options, programs, dir, &mut results)?;
    }
    if results.runs.is_empty() {
        return Err("there are no results to render".into());
    }
    let plots = plots::draw(&results);
    if let Some(document) = options.tables.document() {
        for plot in &plots {
            Section { name: plot.name }.write_figure(document, &plot.svg)?;
        }
    }
    options.tables.publish(SECTION, &tables::markdown(&results, &plots))
}
