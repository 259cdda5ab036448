//! The tables and charts of the paper's churn experiment. The results must be sorted by case.

use super::case::CaseResult;
use super::plan::PAPER_MEDIAN;
use crate::timeline::Tally;
use scatter_figure::chart::{Chart, Series, Style};
use scatter_figure::with_commas;

/// Percentages of failed fetches with exponential and with Pareto lifetimes, read off the paper's figures.
const PAPER_FAILED: [(&str, [f64; 2]); 2] = [("Scatter", [1.0, 2.0]), ("OpenDHT", [9.0, 18.0])];

/// A heading, and the function that fills a cell.
pub(super) type Column<T> = (&'static str, fn(&T) -> String);

const SUMMARY: &[Column<[CaseResult]>] = &[
    ("median lifetime", |runs| {
        format!("{} s{}", runs[0].case.median, if runs[0].case.vanish { ", vanishing" } else { "" })
    }),
    ("runs", |runs| runs.len().to_string()),
    ("kills", |runs| with_commas(sum(runs, |run| run.kills as u64))),
    ("failed fetches (range of runs)", |runs| {
        let [min, _, max] = spread(runs, failed);
        format!("{:.3} % ({min:.2}–{max:.2})", failed(runs))
    }),
    ("missed", |runs| with_commas(sum(runs, |run| run.freshness.missed))),
    ("violations", |runs| with_commas(sum(runs, |run| run.violations))),
    ("lost groups", |runs| format!("{} of {}", lost(runs), sum(runs, |run| run.repairs.groups as u64))),
    ("repair median / p90 / max (s)", |runs| [50, 90, 100].map(|rank| seconds(repair(runs, rank))).join(" / ")),
];

const RUNS: &[Column<CaseResult>] = &[
    ("median lifetime (s)", |run| run.case.median.to_string()),
    ("death", |run| if run.case.vanish { "vanishing" } else { "crash" }.to_owned()),
    ("seed", |run| run.case.seed.to_string()),
    ("lifetimes", |run| run.case.lifetimes().name().to_owned()),
    ("kills", |run| run.kills.to_string()),
    ("worst lateness (ms)", |run| format!("{:.1}", run.lateness.as_secs_f64() * 1000.0)),
    ("lost groups", |run| lost(alone(run)).to_string()),
    ("fewest live voters", |run| run.repairs.fewest_voters.to_string()),
    ("repairs", |run| run.repairs.seconds.len().to_string()),
    ("unrepaired", |run| run.repairs.open.to_string()),
    ("repair median (s)", |run| seconds(repair(alone(run), 50))),
    ("repair p90 (s)", |run| seconds(repair(alone(run), 90))),
    ("repair max (s)", |run| seconds(repair(alone(run), 100))),
    ("fetches", |run| run.chirp.reads.requests().to_string()),
    ("failed fetches", |run| run.chirp.reads.unknown.to_string()),
    ("checked fetches", |run| run.freshness.checked.to_string()),
    ("missed", |run| run.freshness.missed.to_string()),
    ("posts", |run| run.chirp.writes.requests().to_string()),
    ("failed posts", |run| run.chirp.writes.unknown.to_string()),
    ("checked operations", |run| run.checked.to_string()),
    ("violations", |run| run.violations.to_string()),
    ("fetch p50 (ms)", |run| milliseconds(&run.chirp.reads, 0.5)),
    ("fetch p99 (ms)", |run| milliseconds(&run.chirp.reads, 0.99)),
    ("post p50 (ms)", |run| milliseconds(&run.chirp.writes, 0.5)),
    ("post p99 (ms)", |run| milliseconds(&run.chirp.writes, 0.99)),
];

pub(super) const fn alone(run: &CaseResult) -> &[CaseResult] {
    std::slice::from_ref(run)
}

fn sum(runs: &[CaseResult], count: fn(&CaseResult) -> u64) -> f64 {
    runs.iter().map(count).sum::<u64>() as f64
}

fn failed(runs: &[CaseResult]) -> f64 {
    100.0 * sum(runs, |run| run.chirp.reads.unknown) / sum(runs, |run| run.chirp.reads.requests()).max(1.0)
}

/// A group that never repairs itself counts as lost, even if it has a live majority.
pub(super) fn lost(runs: &[CaseResult]) -> f64 {
    sum(runs, |run| (run.repairs.lost + run.repairs.stalled) as u64)
}

/// Returns a percentile of the finished repairs.
pub(super) fn repair(runs: &[CaseResult], percent: u8) -> f64 {
    percentile(runs.iter().flat_map(|run| &run.repairs.seconds).copied(), percent)
}

/// Returns the minimum, the median and the maximum over the runs.
fn spread(runs: &[CaseResult], value: fn(&[CaseResult]) -> f64) -> [f64; 3] {
    [0, 50, 100].map(|percent| percentile(runs.chunks(1).map(value), percent))
}

/// Interpolates between the nearest values. NaN stands for a missing value.
fn percentile(values: impl IntoIterator<Item = f64>, percent: u8) -> f64 {
    let mut values = Vec::from_iter(values.into_iter().filter(|value| !value.is_nan()));
    values.sort_by(f64::total_cmp);
    let Some(last) = values.len().checked_sub(1) else { return f64::NAN };
    let rank = last as f64 * f64::from(percent) / 100.0;
    let (below, above) = (values[rank as usize], values[rank.ceil() as usize]);
    below + (above - below) * rank.fract()
}

pub(super) fn seconds(value: f64) -> String {
    if value.is_nan() { "-".to_owned() } else { format!("{value:.2}") }
}

fn milliseconds(tally: &Tally, quantile: f64) -> String {
    format!("{:.0}", tally.latency_us.value_at_quantile(quantile) as f64 / 1000.0)
}

pub(super) fn header<T: ?Sized>(columns: &[Column<T>]) -> String {
    let headings = Vec::from_iter(columns.iter().map(|(heading, _)| *heading)).join(" | ");
    format!("| {headings} |\n| --- |{}\n", " ---: |".repeat(columns.len() - 1))
}

pub(super) fn row<T: ?Sized>(columns: &[Column<T>], subject: &T) -> String {
    format!("| {} |\n", Vec::from_iter(columns.iter().map(|(_, cell)| cell(subject))).join(" | "))
}

/// Groups the runs that differ only in their seeds.
fn by_lifetime(results: &[CaseResult]) -> impl Iterator<Item = &[CaseResult]> {
    results.chunk_by(|one, other| (one.case.vanish, one.case.median) == (other.case.vanish, other.case.median))
}

pub(super) fn runs_header() -> String {
    header(RUNS)
}

pub(super) fn run_row(run: &CaseResult) -> String {
    row(RUNS, run)
}

pub(super) fn summary(results: &[CaseResult]) -> String {
    let rows = String::from_iter(by_lifetime(results).map(|runs| row(SUMMARY, runs)));
    let late = results.iter().map(|run| run.lateness).max().unwrap_or_default().as_micros().div_ceil(1000);
    let open = sum(results, |run| run.repairs.open as u64);
    let all = with_commas(open + sum(results, |run| run.repairs.seconds.len() as u64));
    format!("{}{rows}\nKills were at most {late} ms late. Of {all} repairs, {open} never ended.\n", header(SUMMARY))
}

pub(super) fn charts(results: &[CaseResult]) -> [Chart; 3] {
    let measured = |value: fn(&[CaseResult]) -> f64| {
        let kinds = results.chunk_by(|one, other| one.case.vanish == other.case.vanish);
        Vec::from_iter(kinds.map(|kind| {
            let label = if kind[0].case.vanish { "vanishing nodes" } else { "crashes: median and range of all runs" };
            let points = || by_lifetime(kind).map(|runs| (f64::from(runs[0].case.median), spread(runs, value)));
            Series::new(label, Style::Line, points().map(|(x, [_, median, _])| (x, median)))
                .with_ranges(points().map(|(x, [min, _, max])| (x, min, max)))
        }))
    };
    let quoted = PAPER_FAILED.map(|(system, values)| {
        let points = values.map(|value| (f64::from(PAPER_MEDIAN), value));
        Series::new(format!("the paper's {system}"), Style::Reference, points)
    });
    [
        ("fetches without an answer in 3 s (%)", [measured(failed), quoted.to_vec()].concat()),
        ("median repair (s)", measured(|runs| repair(runs, 50))),
        ("lost groups per run", measured(lost)),
    ]
    .map(|(title, series)| Chart::new(title, "median node lifetime (s)", series))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_two_runs_is_not_the_better_one() {
        assert_eq!([0, 50, 100].map(|percent| percentile([4.0, f64::NAN, 0.0], percent)), [0.0, 2.0, 4.0]);
        assert_eq!(seconds(percentile([], 50)), "-");
    }
}
