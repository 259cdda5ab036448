//! The tables and charts of the paper's churn experiment.

use super::LIFETIMES;
use super::case::CaseResult;
use crate::lifetime::Lifetimes;
use crate::timeline::Tally;
use scatter_figure::chart::{Chart, Series, Style};
use scatter_figure::with_commas;

/// The median lifetime in seconds for which the paper's values are quoted.
const PAPER_MEDIAN: u64 = 100;
/// Percentages of fetches, read off figures 13 and 14: Scatter, then OpenDHT, each in the order of [`LIFETIMES`].
const PAPER_FAILED: [[f64; 2]; 2] = [[1.0, 2.0], [9.0, 18.0]];
const PAPER_MISSED: [[f64; 2]; 2] = [[0.0, 0.0], [13.0, 16.0]];

fn percent(count: u64, total: u64) -> f64 {
    100.0 * count as f64 / total.max(1) as f64
}

fn failed(tally: &Tally) -> f64 {
    percent(tally.unknown, tally.requests())
}

fn milliseconds(tally: &Tally, quantile: f64) -> f64 {
    tally.latency_us.value_at_quantile(quantile) as f64 / 1000.0
}

pub(super) fn tables(results: &[CaseResult]) -> String {
    let table = |columns: &[&str], cells: fn(&CaseResult) -> Vec<String>| {
        let mut text =
            format!("| median lifetime | {} |\n| --- |{}\n", columns.join(" | "), " ---: |".repeat(columns.len()));
        for result in results {
            text += &format!(
                "| {} s, {} | {} |\n",
                result.median_seconds,
                result.lifetimes.name(),
                cells(result).join(" | ")
            );
        }
        text
    };
    let counts =
        ["kills (leaders)", "fetches", "failed", "paper", "missed", "failed posts", "violations", "lost groups"];
    let times = ["fetch p50 / p99 (ms)", "post p50 / p99 (ms)", "repair p50 / p90 / max (s)", "repaired"];
    [table(&counts, availability), table(&times, durations)].join("\n### Latencies and repairs\n\n")
}

fn availability(result: &CaseResult) -> Vec<String> {
    let fetches = &result.chirp.reads;
    let paper = PAPER_FAILED[0][usize::from(result.lifetimes == Lifetimes::Pareto)];
    vec![
        format!("{} ({})", result.kills, result.leader_kills),
        with_commas(fetches.requests() as f64),
        format!("{:.2} %", failed(fetches)),
        if result.median_seconds == PAPER_MEDIAN { format!("about {paper} %") } else { String::new() },
        format!("{} of {}", result.freshness.missed, with_commas(result.freshness.checked as f64)),
        format!("{:.2} %", failed(&result.chirp.writes)),
        format!("{} in {} operations", result.violations, with_commas(result.checked as f64)),
        result.lost_groups.map_or_else(|| "unknown".to_owned(), |count| count.to_string()),
    ]
}

fn durations(CaseResult { chirp, repairs, unrepaired, .. }: &CaseResult) -> Vec<String> {
    let latency = |tally| format!("{:.0} / {:.0}", milliseconds(tally, 0.5), milliseconds(tally, 0.99));
    let repair = |percent: usize| {
        let rank = (repairs.len() * percent).div_ceil(100).checked_sub(1);
        rank.map_or_else(|| "-".to_owned(), |rank| format!("{:.1}", repairs[rank]))
    };
    vec![
        latency(&chirp.reads),
        latency(&chirp.writes),
        [50, 90, 100].map(repair).join(" / "),
        format!("{} of {}", repairs.len(), repairs.len() + unrepaired),
    ]
}

pub(super) fn charts(results: &[CaseResult]) -> [Chart; 3] {
    let measured = |label: &str, value: fn(&CaseResult) -> f64| {
        LIFETIMES.map(|lifetimes| {
            let cases = results.iter().filter(|result| result.lifetimes == lifetimes);
            let points = cases.map(|result| (result.median_seconds as f64, value(result)));
            Series::new(format!("{label}, {}", lifetimes.name()), Style::Line, points)
        })
    };
    let quoted = |[scatter, open_dht]: [[f64; 2]; 2]| {
        [("Scatter", scatter), ("OpenDHT", open_dht)].map(|(system, values)| {
            let points = values.map(|value| (PAPER_MEDIAN as f64, value));
            Series::new(format!("the paper's {system}, both distributions"), Style::Reference, points)
        })
    };
    let median = measured("p50", |result| milliseconds(&result.chirp.reads, 0.5));
    let tail = measured("p99", |result| milliseconds(&result.chirp.reads, 0.99));
    let failures = measured("measured", |result| failed(&result.chirp.reads));
    let misses = measured("measured", |result| percent(result.freshness.missed, result.freshness.checked));
    [
        ("fetch latency (ms)", [median, tail]),
        ("fetches without an answer in 3 s (%)", [failures, quoted(PAPER_FAILED)]),
        ("fetches that miss a post (%)", [misses, quoted(PAPER_MISSED)]),
    ]
    .map(|(title, series)| Chart::new(title, "median node lifetime (s)", series.concat()))
}
