//! `scatter-churn paper --with-data`: vanishing nodes in a cluster that has data and the documented settings.

use super::case::{self, CaseResult, Deployment};
use super::plan::Case;
use super::report::{Column, alone, header, lost, repair, row, seconds};
use super::values::Values;
use super::{PaperOptions, new_directory, print, safe_lifetimes};
use crate::options::Options;
use crate::{Error, at};
use scatter_figure::document::Section;
use scatter_figure::with_commas;
use scatter_testbed::sites::{PAPER_ROUND_TRIPS, Sites};
use std::collections::BTreeMap;
use std::time::Duration;

const SECTION: Section<'_> = Section { name: "paper-churn-data" };
/// The storage settings restore two defaults that test clusters override.
const SETTINGS: [(&str, &str); 3] =
    [("policy.short_lived_nodes", "true"), ("storage.segment_bytes", "67108864"), ("storage.cache_bytes", "0")];
/// The time limit for the repairs after a phase, and for reading a value.
const PATIENCE: Duration = Duration::from_secs(120);

/// The data only grows, and the phase that is most likely to lose it comes last.
const PLAN: [Phase; 5] = [
    Phase { mib: 0, median: 30, seconds: 40, seed: 1 },
    Phase { mib: 256, median: 100, seconds: 60, seed: 3 },
    Phase { mib: 1024, median: 200, seconds: 110, seed: 5 },
    Phase { mib: 1024, median: 100, seconds: 110, seed: 7 },
    Phase { mib: 1024, median: 30, seconds: 50, seed: 9 },
];
/// This seed kills two of the six nodes, so at least one voter dies and a majority survives.
const SMOKE_PLAN: [Phase; 2] =
    [Phase { mib: 1, median: 15, seconds: 4, seed: 10 }, Phase { mib: 2, median: 15, seconds: 4, seed: 10 }];

const COLUMNS: &[Column<PhaseResult>] = &[
    ("data", |run| safe_lifetimes::amount(run.mib)),
    ("median lifetime", |run| format!("{} s", run.churn.case.median)),
    ("deaths", |run| format!("{} in {} s", run.churn.kills, run.duration.as_secs())),
    ("finished repairs", |run| {
        let finished = run.churn.repairs.seconds.len();
        format!("{finished} of {}", finished + run.churn.repairs.open)
    }),
    ("repair median / max (s)", |run| [50, 100].map(|rank| seconds(repair(alone(&run.churn), rank))).join(" / ")),
    ("fewest live voters", |run| run.churn.repairs.fewest_voters.to_string()),
    ("lost groups", |run| format!("{} of {}", lost(alone(&run.churn)), run.churn.repairs.groups)),
    ("failed fetches", |run| {
        let reads = &run.churn.chirp.reads;
        [reads.unknown, reads.requests()].map(|count| with_commas(count as f64)).join(" of ")
    }),
    ("violations", |run| (run.churn.violations + run.churn.freshness.missed).to_string()),
    ("data read back", |run| run.read_back.to_owned()),
];

/// A period of churn with a constant amount of data.
#[derive(Clone, Copy)]
struct Phase {
    mib: usize,
    /// The median lifetime in seconds.
    median: u32,
    seconds: u64,
    seed: u64,
}

struct PhaseResult {
    mib: usize,
    duration: Duration,
    churn: CaseResult,
    read_back: &'static str,
}

impl Phase {
    const fn case(self) -> Case {
        Case { vanish: true, median: self.median, seed: self.seed }
    }

    fn run(self, deployment: &mut Deployment<'_>, values: &mut Values, options: &PaperOptions) -> PhaseResult {
        let (gateway, duration) = (deployment.gateways[0].http, Duration::from_secs(self.seconds) * options.stretch);
        deployment.events.log(&format!("filling the store to {} MiB", self.mib));
        values.grow(gateway, self.mib);
        let mut churn = case::measure(deployment, self.case(), &Options { duration, ..layout(options) });
        deployment.events.log("reading the data back");
        let read_back = match (churn.repairs.lost == 0).then(|| values.verify(gateway, PATIENCE)) {
            None => "no majority",
            Some(Ok(())) if self.mib == 0 => "-",
            Some(Ok(())) => "all correct",
            Some(Err(error)) => {
                churn.errors.push(error);
                "FAILED"
            }
        };
        PhaseResult { mib: self.mib, duration, churn, read_back }
    }
}

/// Returns the smallest cluster that the documentation recommends.
fn layout(options: &PaperOptions) -> Options {
    Options { nodes: 6, group_size: 5, groups: 1, patience: PATIENCE, ..options.shared() }
}

/// Runs all phases and publishes their results. Returns true if every phase finished without an error.
pub(super) fn run(options: &PaperOptions) -> Result<bool, Error> {
    let plan: &[Phase] = if options.smoke { &SMOKE_PLAN } else { &PLAN };
    let (mut results, mut failures) = (Vec::new(), String::new());
    print(&header(COLUMNS));
    while results.len() < plan.len() && failures.is_empty() {
        if let Some(error) = run_cluster(&plan[results.len()..], options, &mut results)? {
            failures = format!("\nFAILED: phase {} and any later ones have no result: {error}\n", results.len() + 1);
        }
    }
    let mut repairs = BTreeMap::<usize, Vec<f64>>::new();
    for (number, result) in (1..).zip(&results) {
        repairs.entry(result.mib).or_default().extend(&result.churn.repairs.seconds);
        failures.extend(result.churn.errors.iter().map(|error| format!("\nFAILED: phase {number}: {error}\n")));
    }
    let safe = safe_lifetimes::table(&repairs);
    print(&format!("\n{safe}{failures}"));
    let rows = String::from_iter(results.iter().map(|result| row(COLUMNS, result)));
    let text = format!("{safe}\nThe repair times come from these phases:\n\n{}{rows}{failures}", header(COLUMNS));
    let path = options.out.join("paper-churn-data.md");
    std::fs::write(&path, &text).map_err(at(&path))?;
    if let Some(document) = options.write.as_ref().filter(|_| !results.is_empty()) {
        SECTION.write_text(document, &text)?;
    }
    Ok(failures.is_empty())
}

/// Runs `phases` on a new cluster until one fails or loses a group. Returns the reason if a phase did not finish.
fn run_cluster(
    phases: &[Phase],
    options: &PaperOptions,
    results: &mut Vec<PhaseResult>,
) -> Result<Option<String>, Error> {
    let logs = new_directory(&options.out.join("churn-logs"), "with-data").map_err(at(&options.out))?;
    let experiment = |deployment: &mut Deployment<'_>| {
        let mut values = Values::default();
        phases.iter().all(|phase| {
            let result = phase.run(deployment, &mut values, options);
            let is_healthy = result.churn.repairs.lost == 0 && result.churn.errors.is_empty();
            print(&row(COLUMNS, &result));
            results.push(result);
            is_healthy
        })
    };
    // All nodes share one site, because this program relays the packets between sites, which would slow the copies.
    let deploy = |sites: &Sites| case::deploy(&layout(options), &SETTINGS, &sites.all()[..1], &logs, experiment);
    let outcome = match Sites::with(PAPER_ROUND_TRIPS, deploy) {
        Ok(finished) => finished?.ok_or_else(|| "the run did not finish".to_owned()),
        Err(error) => Err(error.to_string()),
    };
    if options.keep || outcome != Ok(true) {
        print(&format!("The cluster's logs are in {}\n", logs.display()));
    } else {
        std::fs::remove_dir_all(&logs).map_err(at(&logs))?;
    }
    Ok(outcome.err())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_phase_kills_more_nodes_than_the_spare() {
        for phase in PLAN.iter().chain(&SMOKE_PLAN) {
            let deaths = phase.case().deaths(6, Duration::from_secs(phase.seconds));
            assert!(deaths.iter().filter(|times| !times.is_empty()).count() >= 2, "seed {}", phase.seed);
        }
    }
}
