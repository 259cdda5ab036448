//! The tables and the plot of `scaling`. Every finished run counts, even if the host may have limited it.

use std::collections::{BTreeMap, BTreeSet};

use scatter_figure::chart::{Chart, Series, Style};
use scatter_figure::with_commas;

use super::System;
use crate::paper::quotas::rig::failed_cell;
use crate::scale::analysis::{self, Headroom};
use crate::scale::results::Stage;
use crate::table::{Spread, Table, cell, rate_cell, spread};

/// The measurements by system and number of nodes, and then by run.
pub(super) type Results = BTreeMap<(System, usize), BTreeMap<u8, Stage>>;

fn rate(stage: &Stage) -> f64 {
    analysis::rate(stage.end())
}

/// Divides the rates of two cases within each run.
fn ratio(results: &Results, case: (System, usize), base: (System, usize)) -> Option<Spread> {
    let (runs, base) = (results.get(&case)?, results.get(&base)?);
    spread(runs.iter().filter_map(|(run, stage)| Some(rate(stage) / rate(base.get(run)?))))
}

pub(super) fn text(results: &Results, fewest: usize) -> String {
    let mut table = Table::new(&["system", "nodes", "runs", "ops/s", "speed-up", "Scatter's lead"]);
    let mut notes = String::new();
    for (&case @ (system, nodes), runs) in results {
        let lead = ratio(results, (System::Scatter, nodes), case).filter(|_| system != System::Scatter);
        table.row([
            system.title().to_owned(),
            nodes.to_string(),
            runs.len().to_string(),
            rate_cell(spread(runs.values().map(rate))),
            cell(ratio(results, case, (system, fewest)).filter(|_| nodes != fewest)),
            cell(lead),
        ]);
        for (run, problem) in runs.iter().filter_map(|(run, stage)| Some((run, stage.problem()?))) {
            notes += &format!("Run {run} of {} on {nodes} nodes may be too slow: {problem}.\n", system.title());
        }
    }
    format!("{}\n{notes}\n### Every run\n\n{}", table.text(), every_run(results))
}

/// Lists each rate with its two factors: the share of the quotas that was used, and the CPU time per operation.
fn every_run(results: &Results) -> String {
    let mut table = Table::new(&[
        "system",
        "nodes",
        "run",
        "ops/s",
        "quotas used, %",
        "CPU µs/op",
        "groups",
        "moves",
        "host idle, %",
        "failed",
    ]);
    for ((system, nodes), runs) in results {
        for (run, stage) in runs {
            let used = analysis::utilization(stage.end(), &stage.quotas).iter().sum::<f64>() / *nodes as f64;
            table.row([
                system.title().to_owned(),
                nodes.to_string(),
                run.to_string(),
                with_commas(rate(stage)),
                format!("{:.0}", 100.0 * used),
                format!("{:.1}", stage.cpu_per_operation()),
                if *system == System::Scatter { stage.groups().to_string() } else { "–".to_owned() },
                analysis::moves(stage.end()).total().to_string(),
                format!("{:.0}", 100.0 * Headroom::of(stage.end()).idle),
                failed_cell(&[stage]),
            ]);
        }
    }
    table.text()
}

pub(super) fn chart(results: &Results, quota: u32) -> Chart {
    let series = BTreeSet::from_iter(results.keys().map(|case| case.0)).into_iter().map(|system| {
        let cases = results.range((system, 0)..=(system, usize::MAX));
        let rates = cases.filter_map(|(case, runs)| Some((case.1 as f64, spread(runs.values().map(rate))?)));
        Series::new(system.title(), Style::Line, rates.clone().map(|(nodes, rate)| (nodes, rate.median)))
            .with_ranges(rates.map(|(nodes, rate)| (nodes, rate.min, rate.max)))
    });
    Chart::new("operations/s, median and range of all runs", format!("nodes, each with {quota} % of a core"), series)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scale::analysis::tests::stage;
    use crate::scale::results::Phase;

    #[test]
    fn all_runs_count_and_ratios_stay_within_a_run() {
        let case = |system, nodes, rates: &[(u8, u64)]| {
            let runs = rates.iter().map(|&(run, rate)| (run, stage(Phase::Base, nodes, &[(10, rate)])));
            ((system, nodes), BTreeMap::from_iter(runs))
        };
        let mut large = case(System::Scatter, 15, &[(1, 300), (2, 500), (3, 200)]);
        large.1.get_mut(&3).unwrap().samples.iter_mut().for_each(|sample| sample.idle = 0.0);
        let small = case(System::Scatter, 5, &[(1, 100), (2, 200), (3, 200)]);
        let text = text(&[small, large, case(System::Etcd, 15, &[(2, 100)])].into(), 5);
        for expected in [
            "| Scatter | 15 | 3 | 300 (200–500) | 2.50 (1.00–3.00) | – |",
            "| partitioned etcd | 15 | 1 | 100 (100–100) | – | 5.00 (5.00–5.00) |",
            "Run 3 of Scatter on 15 nodes may be too slow: the host was 0 % idle.",
            "| Scatter | 15 | 2 | 500 | 50 | 1500.0 | 1 | 0 | 50 | 0 |",
        ] {
            assert!(text.contains(expected), "{expected}\n{text}");
        }
    }
}
