//! Results of `scatter-bench groups`, and their Markdown tables.

use scatter_figure::with_commas;
use serde::{Deserialize, Serialize};

use super::moves::MoveResult;
use super::{cost, moves, replace};
use crate::host::Provenance;
use crate::table::{Table, cell, spread};

/// Results of the benchmark. Parts that did not run are `None`.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Measurements {
    /// Idle groups.
    pub idle: Option<cost::Idle>,
    /// Many groups versus one.
    pub many: Option<cost::Many>,
    /// Splits and merges.
    pub moves: Option<moves::Moves>,
    /// Replacement of a dead member.
    pub replace: Option<replace::Replacement>,
}

/// The results and the conditions under which they were measured.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// Command, commit and hardware.
    pub facts: Provenance,
    /// The measurements.
    pub findings: Measurements,
}

impl Report {
    /// Returns the name and the text of each section of the benchmarks page that has new results.
    pub fn parts(&self) -> Vec<(&'static str, String)> {
        let Measurements { idle, many, moves, replace } = &self.findings;
        let groups = idle.iter().map(idle_text).chain(moves.iter().map(moves_text));
        let groups: String = groups.chain(replace.iter().map(replacement_text)).collect();
        [("groups", groups), ("many", many.iter().map(many_text).collect())]
            .into_iter()
            .filter(|(_, text)| !text.is_empty())
            .map(|(name, text)| (name, self.facts.markdown() + &text))
            .collect()
    }
}

fn mebibytes(bytes: f64) -> String {
    format!("{:.1} MiB", bytes / f64::from(1 << 20))
}

fn idle_text(idle: &cost::Idle) -> String {
    let mut table = Table::new(&["idle groups", "CPU per node, % of a core", "KiB per group and node"]);
    table.row([
        with_commas(idle.groups as f64),
        format!("{:.2}", idle.cores() * 100.0),
        format!("{:.0}", idle.bytes_per_group() / 1024.0),
    ]);
    format!("\n{}\nEach value is that of the node that uses the most.\n", table.text())
}

fn moves_text(moves: &moves::Moves) -> String {
    let mut table = Table::new(&["operation", "runs", "pause", "baseline", "duration", "failed", "written to disk"]);
    for (name, trials, disks) in
        [("split", &moves.splits, moves.quiet_split), ("merge", &moves.merges, moves.quiet_merge)]
    {
        let times = |of: fn(&MoveResult) -> f64| {
            let times = spread(trials.iter().map(of));
            times.map_or_else(String::new, |times| format!("{:.1} ({:.1}, {:.1})", times.median, times.p99, times.max))
        };
        table.row([
            name.to_owned(),
            trials.len().to_string(),
            times(|trial| trial.pause_ms),
            times(|trial| trial.before_ms),
            times(|trial| trial.order_ms),
            trials.iter().map(|trial| trial.requests.1).sum::<u64>().to_string(),
            mebibytes(disks.written),
        ]);
    }
    let size = mebibytes(moves.bytes as f64);
    format!("\nSplits and merges of {size}, with times in ms as median (p99, max):\n\n{}", table.text())
}

fn replacement_text(result: &replace::Replacement) -> String {
    format!(
        "\nReplacement of a dead member with {}, configured to start after {:.1} s:\n\n\
         - The new replica started {:.1} s after the kill and was a voter {:.1} s later.\n\
         - The catch-up rate was {}/s.\n\
         - The writers' p99 was {:.2} ms before the kill and {:.2} ms during catch-up. Failed requests: {}.\n",
        mebibytes(result.bytes as f64),
        result.set_s,
        result.started_s,
        result.caught_up_s,
        mebibytes(result.rate()),
        result.before_p99_ms,
        result.meanwhile_p99_ms,
        result.requests.1,
    )
}

fn many_text(many: &cost::Many) -> String {
    let mut table = Table::new(&["connections", "operation", "ops/s", "p99 ms", "CPU µs/op", "CPU ratio"]);
    for (connections, op) in many.cases() {
        let pair = |of: fn(&cost::CostRun) -> f64, show: fn(f64) -> String| {
            let values = [1, many.groups].map(|groups| spread(many.of(connections, op, groups).map(of)));
            values.map(|values| values.map_or_else(String::new, |values| show(values.median))).join(" → ")
        };
        table.row([
            connections.to_string(),
            op.to_string(),
            pair(|run| run.latency.operations_per_second, with_commas),
            pair(|run| run.latency.p99_us / 1e3, |ms| format!("{ms:.2}")),
            pair(|run| run.cpu_us, |us| format!("{us:.1}")),
            cell(spread(many.ratios(connections, op))),
        ]);
    }
    let cost::Routing { hits, misses, requests, attempts } = many.routing;
    format!(
        "\n{}\nEach pair shows 1 group → {} groups.\n\
         Failed requests: {}. Hops per request: {:.5}. Routing cache hits: {:.4} %.\n",
        table.text(),
        many.groups,
        many.runs.iter().map(|run| run.failures).sum::<u64>(),
        attempts / requests.max(1.0),
        hits * 100.0 / (hits + misses).max(1.0),
    )
}
