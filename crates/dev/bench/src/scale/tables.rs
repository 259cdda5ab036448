//! Renders the results as Markdown. Measurements from invalid stages are never printed.

use std::collections::BTreeSet;

use super::analysis::{self, Headroom, ratio};
use super::plots::{FOLDER, Plot};
use super::results::{Case, Generator, Load, Part, Results, Run, Stage, name};

pub(super) const GROWTH: [Part; 2] = [Part::Steps, Part::Direct];
const NONE: &str = "–";

pub(super) fn markdown(results: &Results, plots: &[Plot]) -> String {
    let images = plots.iter().map(|plot| format!("\n![{}]({FOLDER}/{})\n", plot.description, plot.file));
    let tables = [growth, rebalancing, holds, references, hot, share, scenarios].map(|table| table(results));
    [provenance(results)].into_iter().chain(images).chain(tables).chain([invalid(results)]).collect()
}

fn provenance(results: &Results) -> String {
    let (mut machines, mut commands, mut settings) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for run in &results.runs {
        let facts = &run.facts;
        machines.insert(format!("- Machine: {}; data on {}.\n", facts.machine, facts.file_system));
        machines.extend(facts.etcd.iter().map(|etcd| format!("- Peer: {etcd}.\n")));
        commands.insert(format!("- {}, commit {}: `{}`\n", facts.date, facts.commit, facts.command));
        if !run.settings.is_empty() {
            settings.insert(format!(
                "- Node settings in `{}`: `{}`.\n",
                name(run.case.part),
                run.settings.join("`, `")
            ));
        }
    }
    let method = "Each node runs under a CPU quota, given in percent of a core. Nodes join a saturated cluster under\n\
                  continuous load. The control is the same number of nodes as independent three-node clusters.\n\
                  Rates are operations per second; a dash marks a figure that was not measured or is invalid.\n\n";
    [method.to_owned()].into_iter().chain(machines).chain(commands).chain(settings).collect()
}

/// A table with a heading, or nothing if it has no rows. Columns are separated by ` | `.
fn table(title: &str, columns: &str, rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rows: String = rows.into_iter().map(|row| format!("| {} |\n", row.join(" | "))).collect();
    if rows.is_empty() {
        return rows;
    }
    let rule = " ---: |".repeat(columns.matches(" | ").count());
    format!("\n### {title}\n\n| {columns} |\n| --- |{rule}\n{rows}")
}

/// A whole number with thousands separators.
pub(super) fn grouped(value: f64) -> String {
    let mut text = format!("{value:.0}");
    for at in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(at, ',');
    }
    text
}

fn cell(value: Option<f64>, show: impl Fn(f64) -> String) -> String {
    value.filter(|value| value.is_finite()).map_or_else(|| NONE.to_owned(), show)
}

fn rate(value: Option<f64>) -> String {
    cell(value, grouped)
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

fn cpu(stage: &Stage) -> String {
    cell(valid(stage, stage.cpu_per_operation()), |value| format!("{value:.1}"))
}

fn final_rate(stage: &Stage) -> String {
    match stage.rate() {
        None => "invalid".to_owned(),
        Some(value) if stage.settled => grouped(value),
        Some(value) => format!("{} (not steady)", grouped(value)),
    }
}

fn describe(load: Load) -> String {
    format!("{}, quota {} %, {} connections", load.work.title(), load.quota, grouped(load.connections.into()))
}

fn describe_growth(run: &Run) -> String {
    let generator = if run.case.load.generator == Generator::Gateway { "gateway" } else { "client library" };
    format!("{}, {generator}, {}", describe(run.case.load), name(run.case.part))
}

fn read_back(run: &Run) -> String {
    run.read_back.map_or_else(|| NONE.to_owned(), |read| format!("{} of {}", read.wrong, grouped(read.keys as f64)))
}

fn growth(results: &Results) -> String {
    let mut rows = Vec::new();
    for run in results.of(&GROWTH) {
        for (index, stage) in run.steps().iter().enumerate() {
            let against = |part| ratio(stage.rate(), results.rate(Case { part, nodes: stage.nodes(), ..run.case }));
            rows.push(vec![
                if index == 0 { describe_growth(run) } else { String::new() },
                stage.nodes().to_string(),
                final_rate(stage),
                times(ratio(stage.rate(), run.stages[0].rate())),
                percent(against(Part::Control)),
                times(against(Part::Etcd)),
                stage.groups().to_string(),
                cpu(stage),
                analysis::failed(&stage.samples).to_string(),
            ]);
        }
    }
    let columns =
        "load | nodes | rate | × 3 nodes | of the control | × etcd | groups | node CPU, µs per operation | failed";
    table("Rate by node count", columns, rows)
}

fn rebalancing(results: &Results) -> String {
    let mut rows = Vec::new();
    for run in results.of(&GROWTH) {
        for (index, (before, stage)) in run.steps().iter().zip(run.steps().iter().skip(1)).enumerate() {
            let moves = analysis::moves(&stage.samples);
            rows.push(vec![
                if index == 0 { describe_growth(run) } else { String::new() },
                format!("{} → {}", before.nodes(), stage.nodes()),
                time(stage.rate().and(stage.time_to_90_percent())),
                rate(stage.rate_by_two_minutes()),
                percent(ratio(valid(stage, stage.worst_rate()), before.rate())),
                time(stage.rate().and(stage.last_move())),
                format!(
                    "{} / {} / {} / {} / {}",
                    moves.splits, moves.merges, moves.shifts, moves.members, moves.leaders
                ),
            ]);
        }
    }
    let columns = "load | nodes | 90 % of the final rate after | rate by 2 minutes | worst 15 s, of the rate before | \
                   last move after | splits / merges / boundary shifts / member changes / leader changes";
    table("While the cluster rebalances", columns, rows)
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
            read_back(run),
        ])
    };
    let columns = "load | nodes | duration | rate | moves | busiest node × mean | failed | wrong on read-back";
    table("After it has settled", columns, results.of(&[Part::Steps, Part::Direct, Part::Share]).filter_map(row))
}

fn references(results: &Results) -> String {
    let row = |run: &Run| {
        let stage = run.stages.last()?;
        Some(vec![
            format!("{}: {}", name(run.case.part), describe(run.case.load)),
            stage.nodes().to_string(),
            final_rate(stage),
            cpu(stage),
            percent(analysis::utilization(stage.end(), &stage.quotas).into_iter().reduce(f64::max)),
            percent(Some(Headroom::of(stage.end()).idle)),
            run.failed().to_string(),
        ])
    };
    let columns = "load | nodes | rate | node CPU, µs per operation | busiest node, of its quota | \
                   machine idle | failed";
    table("Control and etcd", columns, results.of(&[Part::Control, Part::Etcd]).filter_map(row))
}

fn hot(results: &Results) -> String {
    let row = |run: &Run| {
        let (stage, before) = (run.stages.last()?, results.rate(Case { before: true, ..run.case }));
        Some(vec![
            describe(run.case.load),
            run.case.nodes.to_string(),
            run.case.load.clients.to_string(),
            final_rate(stage),
            rate(before),
            times(ratio(stage.rate(), before)),
            times(valid(stage, stage.imbalance())),
            run.failed().to_string(),
        ])
    };
    let columns = "load | voters | clients | rate | earlier release | × that | busiest node × mean | failed";
    table("One hot key", columns, results.of(&[Part::Hot]).filter(|run| !run.case.before).filter_map(row))
}

fn share(results: &Results) -> String {
    let row = |run: &Run| {
        let [first, after] = run.steps() else { return None };
        let shares = analysis::utilization(after.end(), &after.quotas);
        let mean = shares.iter().sum::<f64>() / shares.len() as f64;
        Some(vec![
            format!("{}{}", describe(run.case.load), if run.case.before { ", earlier release" } else { "" }),
            rate(first.rate()),
            final_rate(after),
            times(ratio(after.rate(), first.rate())),
            format!("{} → {}", first.groups(), after.groups()),
            shares.iter().map(|share| times(valid(after, share / mean))).collect::<Vec<_>>().join(" / "),
            run.failed().to_string(),
        ])
    };
    let columns = "load | rate at first | after the policies | ratio | groups | each node's CPU × mean | failed";
    table("Writes to three nodes", columns, results.of(&[Part::Share]).filter_map(row))
}

fn scenarios(results: &Results) -> String {
    let row = |run: &Run| {
        let title = match run.case.part {
            Part::Unequal => "one node has half the quota",
            Part::Requota => "one node's quota is halved under load",
            Part::Mixed => "one node and the gateway are of an earlier release",
            Part::OneKey => "all load is on one key",
            Part::Stop => "the load stops",
            Part::Steps | Part::Direct | Part::Control | Part::Etcd | Part::Hot | Part::Share => return None,
        };
        let each = |show: fn(&Stage) -> String| run.steps().iter().map(show).collect::<Vec<_>>().join(" → ");
        let hold = run.hold().filter(|_| run.problem().is_none());
        Some(vec![
            title.to_owned(),
            each(final_rate),
            each(|stage| stage.groups().to_string()),
            time(hold.map(|hold| analysis::seconds(&hold.samples))),
            rate(hold.map(|hold| analysis::moves(&hold.samples).total() as f64)),
            run.failed().to_string(),
            read_back(run),
        ])
    };
    let columns = "scenario | rate | groups | hold | moves in the hold | failed | wrong on read-back";
    table("Disturbances while three nodes grow to six", columns, results.runs.iter().filter_map(row))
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
pub(super) mod tests {
    use super::*;
    use crate::machine::Facts;
    use crate::scale::analysis::tests::stage;
    use crate::scale::results::{Phase, Work};

    /// A run of PUTs with one stage for each (nodes, rate).
    pub(in crate::scale) fn run(part: Part, steps: &[(usize, u64)]) -> Run {
        let load = Load {
            work: Work::Put,
            connections: 1_024,
            quota: 10,
            keys: 100,
            generator: Generator::Gateway,
            clients: 1,
        };
        let text = String::new;
        let facts = Facts {
            command: text(),
            date: text(),
            commit: text(),
            machine: text(),
            file_system: text(),
            synced_append_ms: (0.0, 0.0),
            etcd: None,
            load_average: text(),
            load: text(),
        };
        Run {
            case: Case { part, load, nodes: steps[steps.len() - 1].0, before: false },
            facts,
            settings: Vec::new(),
            stages: steps.iter().map(|(nodes, rate)| stage(Phase::Grow, *nodes, &[(20, *rate)])).collect(),
            errors: std::collections::BTreeMap::new(),
            read_back: None,
        }
    }

    #[test]
    fn separate_invocations_accumulate_and_the_latest_run_of_a_case_wins() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("results.json");
        let runs = [
            run(Part::Control, &[(9, 1)]),
            run(Part::Direct, &[(3, 1_000), (9, 2_400)]),
            run(Part::Etcd, &[(9, 100)]),
            run(Part::Control, &[(9, 3_000)]),
        ];
        for run in runs {
            let mut results = Results::load(Some(&path)).unwrap();
            results.add(run);
            results.save(&path).unwrap();
        }
        let text = markdown(&Results::load(Some(&path)).unwrap(), &[]);
        assert!(text.contains("| 9 | 2,400 | 2.40 | 80 % | 24.00 |"), "{text}");
        std::fs::write(&path, "[").unwrap();
        assert!(Results::load(Some(&path)).is_err());
    }

    #[test]
    fn an_invalid_stage_shows_its_reason_and_no_rate() {
        let mut run = run(Part::Direct, &[(3, 1_000), (9, 2_400)]);
        run.stages[1].samples.iter_mut().for_each(|sample| sample.idle = 0.0);
        let text = markdown(&Results { runs: vec![run] }, &[]);
        assert!(text.contains("| 9 | invalid | – |") && text.contains("the machine was 0 % idle"), "{text}");
        assert!(!text.contains("2,400") && !text.contains("2.40") && !text.contains("240 %"), "{text}");
    }

    #[test]
    fn thousands_are_separated() {
        assert_eq!(
            [0.0, 999.0, 1_000.0, 123_456.0, 1_234_567.0].map(grouped),
            ["0", "999", "1,000", "123,456", "1,234,567"]
        );
    }
}
