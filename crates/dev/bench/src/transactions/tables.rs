//! The Markdown tables of `scatter-bench transactions`.

use std::collections::{BTreeMap, BTreeSet};

use scatter_figure::with_commas;

use super::options::Case;
use super::run::{Run, Turn};
use crate::cluster::System;
use crate::report::{Route, milliseconds};
use crate::table::{Spread, Table, cell, spread};

type Metric = fn(&Run) -> f64;

const RATE: Metric = |run| run.rate;
const P50: Metric = |run| run.p50_us;
const P99: Metric = |run| run.p99_us;
const CPU: Metric = |run| run.server_cpu_us;

/// Renders all tables that have rows.
pub(super) fn markdown(runs: &[Run]) -> String {
    let tables = [
        ("Ratios to etcd", ratio_table(runs)),
        ("Lone transaction against lone PUT", latency_table(runs)),
        ("Contention", contention_table(runs)),
        ("Every case", case_table(runs)),
    ];
    let tables = tables.into_iter().filter(|(_, table)| !table.is_empty());
    tables.map(|(title, table)| format!("\n### {title}\n\n{table}")).collect()
}

/// Selects runs by case, by system, and by whether they use the gateway.
type Side = (Case, System, bool);

/// Returns the spread of `above` / `below` over the rounds. In each round, a side's value is the `metric` of its
/// fastest run.
fn ratio(runs: &[Run], metric: Metric, above: Side, below: Side) -> Option<Spread> {
    let best = |round, side| {
        let matches =
            |turn: Turn| turn.round == round && (turn.case, turn.system, turn.route == Route::Gateway) == side;
        runs.iter().filter(|run| matches(run.turn)).max_by(|left, right| left.rate.total_cmp(&right.rate)).map(metric)
    };
    let rounds: BTreeSet<_> = runs.iter().map(|run| run.turn.round).collect();
    spread(rounds.into_iter().filter_map(|round| Some(best(round, above)? / best(round, below)?)))
}

const ENTRIES: [(&str, bool); 2] = [("direct", false), ("gateway", true)];

fn ratio_table(runs: &[Run]) -> String {
    let mut table = Table::new(&["case", "route", "ops/s", "p50", "p99", "server CPU per op"]);
    for case in runs.iter().map(|run| run.turn.case).collect::<BTreeSet<_>>() {
        for (name, via_gateway) in ENTRIES {
            let of = |metric| ratio(runs, metric, (case, System::Scatter, via_gateway), (case, System::Etcd, false));
            if of(RATE).is_some() {
                let [rate, p50, p99, cpu] = [RATE, P50, P99, CPU].map(of).map(cell);
                table.row([case.to_string(), name.to_owned(), rate, p50, p99, cpu]);
            }
        }
    }
    table.text_unless_empty()
}

fn latency_table(runs: &[Run]) -> String {
    let mut table = Table::new(&["route", "ratio of p50"]);
    for (name, via_gateway) in ENTRIES {
        let side = |case| (case, System::Scatter, via_gateway);
        if let found @ Some(_) = ratio(runs, P50, side(Case::LoneTwoGroups), side(Case::LonePut)) {
            table.row([name.to_owned(), cell(found)]);
        }
    }
    table.text_unless_empty()
}

fn by_load(runs: &[Run]) -> BTreeMap<(Case, System, Route), Vec<&Run>> {
    let mut loads: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for run in runs {
        loads.entry((run.turn.case, run.turn.system, run.turn.route)).or_default().push(run);
    }
    loads
}

/// Formats a metric as "median (min–max)".
fn summary(runs: &[&Run], metric: Metric, show: fn(f64) -> String) -> String {
    let text = |Spread { median, min, max, .. }| format!("{} ({}–{})", show(median), show(min), show(max));
    spread(runs.iter().copied().map(metric)).map(text).unwrap_or_default()
}

fn contention_table(runs: &[Run]) -> String {
    let mut table = Table::new(&[
        "case",
        "system",
        "conflicts",
        "ops of the slowest client",
        "of the fastest",
        "slowest / fastest",
    ]);
    for ((case, system, route), runs) in by_load(runs).into_iter().filter(|((case, ..), _)| case.is_contended()) {
        table.row([
            case.to_string(),
            format!("{system}, {route}"),
            with_commas(runs.iter().map(|run| run.conflicts).sum::<u64>() as f64),
            summary(&runs, |run| run.slowest as f64, with_commas),
            summary(&runs, |run| run.fastest as f64, with_commas),
            cell(spread(runs.iter().map(|run| run.slowest as f64 / run.fastest as f64))),
        ]);
    }
    table.text_unless_empty()
}

fn case_table(runs: &[Run]) -> String {
    let mut table = Table::new(&["case", "system", "ops/s", "p50 ms", "p99 ms", "server CPU µs/op", "failed"]);
    for ((case, system, route), runs) in by_load(runs) {
        table.row([
            case.to_string(),
            format!("{system}, {route}"),
            summary(&runs, RATE, with_commas),
            summary(&runs, P50, milliseconds),
            summary(&runs, P99, milliseconds),
            summary(&runs, CPU, |cpu| format!("{cpu:.1}")),
            runs.iter().flat_map(|run| run.errors.values()).sum::<u64>().to_string(),
        ]);
    }
    table.text_unless_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_use_the_faster_route_of_the_same_round() {
        let runs = [
            (0, System::Etcd, Route::Leader, 10.0),
            (0, System::Etcd, Route::All, 20.0),
            (0, System::Scatter, Route::Leader, 40.0),
            (0, System::Scatter, Route::Gateway, 100.0),
            (1, System::Etcd, Route::Leader, 1.0),
            (1, System::Scatter, Route::All, 4.0),
        ];
        let table = ratio_table(&runs.map(|(round, system, route, rate)| Run {
            turn: Turn { case: Case::Counter, system, route, round },
            rate,
            p50_us: 1.0,
            p99_us: 1.0,
            server_cpu_us: 1.0,
            generator_cpu_us: 1.0,
            slowest: 1,
            fastest: 1,
            conflicts: 0,
            errors: BTreeMap::new(),
        }));
        assert!(table.contains("| counter | direct | 3.00 (2.00–4.00) |"), "{table}");
        assert!(table.contains("| counter | gateway | 5.00 (5.00–5.00) |"), "{table}");
    }
}
