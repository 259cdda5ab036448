//! Compares the CPU cost of single PUTs and GETs with that of older binaries.
//!
//! The host's speed drifts by more than the difference of interest, so the ratio comes from many pairs of short runs.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use crate::cluster::{Cluster, Programs, System};
use crate::compare::{self, Settings};
use crate::error::BoxError;
use crate::report::{Case, Route, Run};
use crate::table::{Table, cell, spread};
use crate::transactions::options::{CONNECTIONS, DEADLINE, VALUE_BYTES};
use crate::workload::Op;

/// Rounds after which both clusters are replaced, so that a lucky memory layout cannot decide the result.
const ROUNDS_PER_CLUSTER: usize = 10;

/// The requests to compare, and the number and length of their runs.
pub(crate) struct Comparison<'a> {
    pub(crate) operations: &'a [Op],
    pub(crate) routes: &'a [Route],
    pub(crate) rounds: u16,
    pub(crate) warm_up: Duration,
    pub(crate) duration: Duration,
}

/// Measures the binaries in `older` and the current ones. Returns a Markdown table.
pub(crate) fn measure(
    comparison: &Comparison<'_>,
    older: &Path,
    programs: &Programs,
    dir: &Path,
) -> Result<String, BoxError> {
    let settings = Settings {
        systems: vec![System::Scatter],
        operations: comparison.operations.to_vec(),
        rounds: comparison.rounds.into(),
        connections: vec![CONNECTIONS],
        warm_up: comparison.warm_up,
        duration: comparison.duration,
        keys: 10_000,
        value_bytes: VALUE_BYTES,
        deadline: DEADLINE,
        threads: 1,
        channels: 1,
        gap_trials: 0,
    };
    let mut cases = compare::cases(&settings.systems, &settings.operations, &settings.connections, 0);
    cases.retain(|case| case.route != Route::All && comparison.routes.contains(&case.route));
    if cases.is_empty() {
        return Err("--baseline needs the route leader or gateway".into());
    }
    let (older, dir) = (Programs { scatter: older.to_owned(), ..programs.clone() }, dir.join("baseline"));
    let start = |programs, name| -> Result<Cluster, BoxError> {
        let cluster = Cluster::start(System::Scatter, programs, &dir.join(name))?;
        compare::fill(&settings, &cluster)?;
        Ok(cluster)
    };
    let mut runs: BTreeMap<Case, [Vec<Run>; 2]> = BTreeMap::new();
    for first in (0..settings.rounds).step_by(ROUNDS_PER_CLUSTER) {
        eprintln!("baseline: {first} of {} rounds done", settings.rounds);
        let clusters = [start(&older, "before")?, start(programs, "after")?];
        for round in (first..settings.rounds).take(ROUNDS_PER_CLUSTER) {
            for &case in &cases {
                for side in [round % 2, 1 - round % 2] {
                    runs.entry(case).or_default()[side].push(compare::measure(
                        &settings,
                        &clusters[side],
                        case,
                        round,
                    )?);
                }
            }
        }
        drop(clusters);
        std::fs::remove_dir_all(&dir)?;
    }
    Ok(table(&runs))
}

fn table(runs: &BTreeMap<Case, [Vec<Run>; 2]>) -> String {
    let mut table = Table::new(&[
        "request",
        "baseline CPU µs/op",
        "current",
        "ratio",
        "95 % interval of the median ratio",
        "failed",
    ]);
    for (case, [before, after]) in runs {
        let cpu = |runs: &[Run]| cell(spread(runs.iter().map(|run| run.server_cpu_us)));
        let ratios: Vec<_> = before.iter().zip(after).map(|(old, new)| new.server_cpu_us / old.server_cpu_us).collect();
        table.row([
            format!("{}, {}", case.op, case.route),
            cpu(before),
            cpu(after),
            cell(spread(ratios.iter().copied())),
            median_interval(ratios).map_or_else(|| "–".to_owned(), |(low, high)| format!("{low:.3}–{high:.3}")),
            before.iter().chain(after).flat_map(|run| run.errors.values()).sum::<u64>().to_string(),
        ]);
    }
    table.text()
}

/// Returns the sign test's 95 % confidence interval of the median, or `None` if there are too few values.
fn median_interval(mut values: Vec<f64>) -> Option<(f64, f64)> {
    values.sort_by(f64::total_cmp);
    let count = values.len() as f64;
    let outside = (((count + 1.0 - 1.96 * count.sqrt()) / 2.0) as usize).checked_sub(1)?;
    Some((values[outside], values[values.len() - 1 - outside]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_matches_the_binomial_ranks() {
        let ranks = [0, 5, 6, 50, 100].map(|count| median_interval((1..=count).rev().map(f64::from).collect()));
        assert_eq!(ranks, [None, None, Some((1.0, 6.0)), Some((18.0, 33.0)), Some((40.0, 61.0))]);
    }
}
