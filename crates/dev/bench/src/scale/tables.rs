//! Renders the results as Markdown. Measurements from invalid stages are never printed.

use std::collections::BTreeSet;

use scatter_figure::with_commas;

use super::analysis::{self, ratio};
use super::results::{Case, GROWTH, Generator, Load, Part, Results, Run, Stage, name};
use crate::table::{Spread, spread};

const NONE: &str = "–";

pub(super) fn markdown(results: &Results) -> String {
    [settings, growth, holds, hot, invalid].map(|part| part(results)).concat()
}

fn settings(results: &Results) -> String {
    let line = |run: &Run| format!("- Node settings in `{}`: `{}`.\n", name(run.case.part), run.settings.join("`, `"));
    BTreeSet::from_iter(results.runs.iter().filter(|run| !run.settings.is_empty()).map(line)).into_iter().collect()
}

/// Returns a table with a heading, or nothing if it has no rows. Columns are separated by ` | `.
fn table(title: &str, columns: &str, rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rows: String = rows.into_iter().map(|row| format!("| {} |\n", row.join(" | "))).collect();
    if rows.is_empty() {
        return rows;
    }
    let rule = " ---: |".repeat(columns.matches(" | ").count());
    format!("\n### {title}\n\n| {columns} |\n| --- |{rule}\n{rows}")
}

fn cell(value: Option<f64>, show: impl Fn(f64) -> String) -> String {
    value.filter(|value| value.is_finite()).map_or_else(|| NONE.to_owned(), show)
}

fn rate(value: Option<f64>) -> String {
    cell(value, with_commas)
}

fn times(value: Option<f64>) -> String {
    cell(value, |value| format!("{value:.2}"))
}

fn percent(value: Option<f64>) -> String {
    cell(value, |value| format!("{:.0} %", value * 100.0))
}

fn time(value: Option<f64>) -> String {
    cell(value, |value| format!("{value:.0} s"))
}

/// Returns `value` if the stage is valid.
fn valid(stage: &Stage, value: f64) -> Option<f64> {
    stage.rate().map(|_| value)
}

fn final_rate(stage: &Stage) -> String {
    match stage.rate() {
        None => "invalid".to_owned(),
        Some(value) if stage.settled => with_commas(value),
        Some(value) => format!("{} (not steady)", with_commas(value)),
    }
}

fn describe(load: Load) -> String {
    format!("{}, quota {} %, {} connections", load.work.title(), load.quota, with_commas(load.connections.into()))
}

fn describe_growth(run: &Run) -> String {
    let generator = if run.case.load.generator == Generator::Gateway { ", gateway" } else { "" };
    format!("{}{generator}, {}", describe(run.case.load), name(run.case.part))
}

fn growth(results: &Results) -> String {
    let cases = BTreeSet::from_iter(results.of(&GROWTH).map(|run| run.case));
    cases.into_iter().map(|case| steps(results, case) + &read_back(&results.rounds(case))).collect()
}

/// Shows the valid values of all rounds as "median (min–max)", or as one value if they look the same.
fn range(values: impl Iterator<Item = Option<f64>>, show: fn(Option<f64>) -> String) -> String {
    let Some(Spread { median, min, max, .. }) = spread(values.flatten().filter(|value| value.is_finite())) else {
        return NONE.to_owned();
    };
    let [median, min, max] = [median, min, max].map(|value| show(Some(value)));
    let min = min.trim_end_matches([' ', '%', 's']);
    if max.split(' ').next() == Some(min) { median } else { format!("{median} ({min}–{max})") }
}

/// Returns the range of the final rates, and counts the rounds that are invalid or did not become steady.
fn final_rates(stages: &[&Stage]) -> String {
    let invalid = stages.iter().filter(|stage| stage.rate().is_none()).count();
    let unsteady = stages.iter().filter(|stage| stage.rate().is_some() && !stage.settled).count();
    let notes = [(invalid, "invalid"), (unsteady, "not steady")].into_iter().filter(|(count, _)| *count > 0);
    let rates = range(stages.iter().map(|stage| stage.rate()), rate);
    notes.fold(rates, |text, (count, note)| format!("{text}, {count} {note}"))
}

/// Returns one row for each step of a case. Ratios are computed within a round.
fn steps(results: &Results, case: Case) -> String {
    let (runs, has_etcd) = (results.rounds(case), results.of(&[Part::Etcd]).next().is_some());
    let cpu = |stage: &Stage| valid(stage, stage.cpu_per_operation());
    let mut rows = Vec::new();
    for (index, nodes) in runs[0].steps().iter().map(Stage::nodes).enumerate() {
        let stages = Vec::from_iter(runs.iter().map(|run| &run.stages[index]));
        let each = |value: &dyn Fn(usize, &Stage) -> Option<f64>, show| {
            range(stages.iter().enumerate().map(|(round, stage)| value(round, stage)), show)
        };
        let other = |part: Part, round: usize| results.last_stage(Case { part, nodes, ..case }, round);
        let against = |part: Part, round: usize, stage: &Stage| ratio(stage.rate(), other(part, round)?.rate());
        let previous = |round: usize| runs[round].stages[..index].last();
        let mut row = vec![
            nodes.to_string(),
            final_rates(&stages),
            each(&|round, stage| ratio(stage.rate(), runs[round].stages[0].rate()), times),
            each(&|round, stage| against(Part::Control, round, stage), percent),
            each(&|round, stage| ratio(cpu(stage), cpu(other(Part::Control, round)?)), percent),
            each(&|_, stage| Some(stage.groups() as f64), rate),
            each(&|round, stage| previous(round).and(stage.rate()).and(stage.time_to_90_percent()), time),
            each(&|round, stage| ratio(valid(stage, stage.worst_rate()), previous(round)?.rate()), percent),
            stages.iter().map(|stage| analysis::failed(&stage.samples)).sum::<u64>().to_string(),
        ];
        row.extend(has_etcd.then(|| each(&|round, stage| against(Part::Etcd, round, stage), times)));
        rows.push(row);
    }
    let columns =
        "nodes | ops/s | speed-up | rate vs. control | CPU/op vs. control | groups | ramp-up | worst 15 s | failed";
    let etcd = if has_etcd { " | rate vs. etcd" } else { "" };
    table(&describe_growth(runs[0]), &format!("{columns}{etcd}"), rows)
}

fn read_back(runs: &[&Run]) -> String {
    let reads = runs.iter().filter_map(|run| run.read_back).map(|read| (read.wrong, read.keys));
    let Some((wrong, keys)) = reads.reduce(|sum, read| (sum.0 + read.0, sum.1 + read.1)) else { return String::new() };
    format!(
        "\nFailed requests in all rounds: {}. Keys that were wrong or unreadable afterwards: {wrong} of {}.\n",
        runs.iter().map(|run| run.failed()).sum::<u64>(),
        with_commas(keys as f64)
    )
}

fn holds(results: &Results) -> String {
    let row = |run: &Run| {
        let hold = run.hold()?;
        Some(vec![
            describe_growth(run),
            hold.nodes().to_string(),
            time(Some(analysis::seconds(&hold.samples))),
            final_rate(hold),
            rate(valid(hold, analysis::moves(&hold.samples).total() as f64)),
            times(valid(hold, hold.imbalance())),
            analysis::failed(&hold.samples).to_string(),
        ])
    };
    let columns = "load | nodes | duration | ops/s | moves | imbalance | failed";
    table("Stability after growth", columns, results.of(&GROWTH).filter_map(row))
}

fn hot(results: &Results) -> String {
    let row = |run: &Run| {
        let stage = run.stages.last()?;
        Some(vec![
            describe(run.case.load),
            run.case.nodes.to_string(),
            run.case.load.clients.to_string(),
            final_rate(stage),
            run.failed().to_string(),
        ])
    };
    let columns = "load | voters | clients | ops/s | failed";
    table("One hot key", columns, results.of(&[Part::Hot]).filter_map(row))
}

fn invalid(results: &Results) -> String {
    let rows = results.runs.iter().flat_map(|run| {
        run.stages
            .iter()
            .filter_map(|stage| Some(vec![run.case.to_string(), stage.nodes().to_string(), stage.problem()?]))
    });
    table("Invalid measurements", "run | nodes | reason", rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scale::analysis::tests::stage;
    use crate::scale::results::{Phase, Work};

    /// Returns a run of PUTs with one stage for each (nodes, rate).
    fn run(part: Part, steps: &[(usize, u64)]) -> Run {
        let load = Load {
            work: Work::Put,
            connections: 1_024,
            quota: 10,
            keys: 100,
            generator: Generator::Gateway,
            clients: 1,
        };
        Run {
            case: Case { part, load, nodes: steps[steps.len() - 1].0 },
            settings: Vec::new(),
            stages: steps.iter().map(|(nodes, rate)| stage(Phase::Grow, *nodes, &[(20, *rate)])).collect(),
            errors: std::collections::BTreeMap::new(),
            read_back: None,
        }
    }

    #[test]
    fn a_grown_cluster_is_compared_with_the_control_and_etcd() {
        let runs = vec![
            run(Part::Direct, &[(3, 1_000), (9, 2_400)]),
            run(Part::Etcd, &[(9, 100)]),
            run(Part::Control, &[(9, 3_000)]),
        ];
        let text = markdown(&Results { runs });
        assert!(text.contains("| 9 | 2,400 | 2.40 | 80 % | 125 % |") && text.contains("| 0 | 24.00 |\n"), "{text}");
    }

    #[test]
    fn rounds_are_summarised_and_paired_with_their_own_control() {
        let round = |(base, grown)| [run(Part::Direct, &[(3, base), (9, grown)]), run(Part::Control, &[(9, 3 * base)])];
        let runs = [(1_000, 2_400), (2_000, 3_000), (1_000, 2_700)].into_iter().flat_map(round).collect();
        let text = markdown(&Results { runs });
        assert!(text.contains("| 9 | 2,700 (2,400–3,000) | 2.40 (1.50–2.70) | 80 % (50–90 %) |"), "{text}");
    }

    #[test]
    fn an_invalid_stage_shows_its_reason_and_no_rate() {
        let mut run = run(Part::Direct, &[(3, 1_000), (9, 2_400)]);
        run.stages[1].samples.iter_mut().for_each(|sample| sample.idle = 0.0);
        let text = markdown(&Results { runs: vec![run] });
        assert!(text.contains("| 9 | –, 1 invalid | – |") && text.contains("the host was 0 % idle"), "{text}");
        assert!(!text.contains("2,400") && !text.contains("2.40") && !text.contains("240 %"), "{text}");
    }
}
