//! Checks the results against the project's targets. The lines go to the terminal, never into the docs.

use std::ops::{RangeBounds, RangeFrom, RangeToInclusive};

use super::analysis::{self, ratio};
use super::results::{Case, Part, Results, Run, Stage, Work};

/// The connections from which the full targets apply; fewer cannot fill the batches of many groups.
const MANY_CONNECTIONS: u16 = 1_024;

/// One line for each target of each run, which begins with `pass`, `MISS`, or `n/a` for an invalid or missing figure.
pub(super) fn check(results: &Results) -> Vec<String> {
    let mut lines = Vec::new();
    for run in results.runs.iter().filter(|run| !run.case.before) {
        let mut checks = Checks { run, lines: &mut lines };
        match run.case.part {
            Part::Control => checks.control(),
            Part::Etcd => continue,
            Part::Steps | Part::Direct => checks.growth(results),
            Part::Hot => checks.hot(results),
            Part::Share => checks.share(),
            Part::Stop => {
                checks.at_most("groups at the end", run.stages.last().map(|stage| stage.groups() as f64), ..=1.0)
            }
            Part::Unequal | Part::Requota | Part::Mixed | Part::OneKey => {}
        }
        checks.calm_and_correct();
    }
    lines
}

struct Checks<'a> {
    run: &'a Run,
    lines: &'a mut Vec<String>,
}

impl Checks<'_> {
    fn line(&mut self, what: &str, value: Option<f64>, target: impl RangeBounds<f64>, wording: &str) {
        let (verdict, value) = match value {
            Some(value) => {
                (if target.contains(&value) { "pass" } else { "MISS" }, format!("{}", (value * 1e3).round() / 1e3))
            }
            None => ("n/a ", "invalid or not measured".to_owned()),
        };
        self.lines.push(format!("{verdict} {}: {what}: {value} ({wording})", self.run.case));
    }

    fn at_least(&mut self, what: &str, value: Option<f64>, target: RangeFrom<f64>) {
        self.line(what, value, target.clone(), &format!("at least {}", target.start));
    }

    fn at_most(&mut self, what: &str, value: Option<f64>, target: RangeToInclusive<f64>) {
        self.line(what, value, target, &format!("at most {}", target.end));
    }

    /// The control is a fair reference only while each of its clusters has one group.
    fn control(&mut self) {
        let groups = self.run.stages.last().map(Stage::groups).unwrap_or_default();
        if groups * crate::cluster::NODES != self.run.case.nodes {
            self.lines
                .push(format!("MISS {}: the control has {groups} groups, not one for each cluster", self.run.case));
        }
    }

    fn growth(&mut self, results: &Results) {
        let (case, steps) = (self.run.case, self.run.steps());
        for (before, stage) in steps.iter().zip(steps.iter().skip(1)) {
            let (nodes, rate) = (stage.nodes(), stage.rate_by_two_minutes());
            let what = |what: &str| format!("{nodes} nodes, {what}");
            let (nine_put, many) =
                (nodes == 9 && case.load.work == Work::Put, case.load.connections >= MANY_CONNECTIONS);
            if nodes == 9 && (nine_put || !many) {
                self.at_least(
                    &what("times 3 nodes by 2 minutes"),
                    ratio(rate, steps[0].rate()),
                    if many { 2.2.. } else { 1.5.. },
                );
            }
            if many {
                let control = results.rate(Case { part: Part::Control, nodes, ..case });
                self.at_least(
                    &what("share of the control by 2 minutes"),
                    ratio(rate, control),
                    if nine_put { 0.85.. } else { 0.8.. },
                );
            }
            self.at_least(&what("times the rate before"), ratio(stage.rate(), before.rate()), 1.0..);
            let worst = stage.rate().map(|_| stage.worst_rate());
            self.at_least(&what("worst 15 s against the rate before"), ratio(worst, before.rate()), 0.6..);
        }
        if let Some(hold) = self.run.hold() {
            self.at_most("busiest node against the mean", hold.rate().map(|_| hold.imbalance()), ..=1.25);
        }
    }

    fn hot(&mut self, results: &Results) {
        let case = self.run.case;
        let target = match (case.load.work, case.nodes) {
            (Work::HotGet, 3) => 2.2,
            (Work::HotGet, _) => 3.0,
            (_, 3) => 1.7,
            _ => return,
        };
        let gain = ratio(results.rate(case), results.rate(Case { before: true, ..case }));
        self.at_least("times the earlier release", gain, target..);
    }

    fn share(&mut self) {
        let [first, after] = self.run.steps() else { return };
        self.at_least("times the rate at first", ratio(after.rate(), first.rate()), 1.1..);
        self.at_most("busiest node against the mean", after.rate().map(|_| after.imbalance()), ..=1.2);
    }

    fn calm_and_correct(&mut self) {
        let run = self.run;
        if run.case.part != Part::Control || run.failed() > 0 {
            self.at_most("failed requests", Some(run.failed() as f64), ..=0.0);
        }
        if let Some(read_back) = run.read_back {
            self.at_most("wrong keys on read-back", Some(read_back.wrong as f64), ..=0.0);
        }
        if let Some(hold) = run.hold() {
            let moves = hold.rate().map(|_| analysis::moves(&hold.samples).total() as f64);
            self.at_most(&format!("moves in a hold of {} s", hold.samples.len()), moves, ..=0.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scale::tables::tests::run;

    #[test]
    fn targets_pass_miss_or_lack_a_figure() {
        let verdicts = |runs| check(&Results { runs }).iter().map(|line| line[..4].to_owned()).collect::<Vec<_>>();
        let grown = |rate| run(Part::Direct, &[(3, 1_000), (9, rate)]);
        assert_eq!(verdicts(vec![grown(2_300)]), ["pass", "n/a ", "pass", "pass", "pass"]);
        let mut control = run(Part::Control, &[(9, 3_000)]);
        control.stages[0].samples.iter_mut().for_each(|sample| sample.groups = 3);
        assert_eq!(verdicts(vec![grown(2_300), control.clone()]), ["pass", "MISS", "pass", "pass", "pass"]);
        assert_eq!(verdicts(vec![grown(500), control]), ["MISS", "MISS", "MISS", "MISS", "pass"]);
    }
}
