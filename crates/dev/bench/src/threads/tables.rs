//! Judges the turns of `scatter-bench threads`, and renders them as tables.

use std::fmt;

use scatter_figure::with_commas;

use crate::busiest::{self, Busiest};
use crate::scale::analysis::ratio;
use crate::table::{Table, cell, rate_cell, spread};
use crate::workload::Op;

/// With less idle time, threads wait for the host's cores as well as for their quotas.
const MIN_IDLE: f64 = 0.2;
/// The load generator has one thread.
const MAX_GENERATOR_CORES: f64 = 0.9;
/// A thread can exceed its quota by one timer tick. A thread that uses much more has no quota.
const MAX_QUOTA_USED: f64 = 1.5;

/// One measurement of one build.
#[derive(Clone, Debug)]
pub(super) struct Turn {
    /// Successful requests per second.
    pub(super) rate: f64,
    pub(super) busiest: Busiest,
    /// The share of its quota that the busiest thread used.
    pub(super) quota_used: f64,
    /// The highest CPU time of one node's Tokio workers together, in microseconds per request.
    pub(super) workers_us: f64,
    /// The CPU time of all nodes, in microseconds per request.
    pub(super) nodes_us: f64,
    /// The share of the host's CPU time that was idle.
    pub(super) idle: f64,
    pub(super) generator_cores: f64,
    /// Failed requests, including those of the warm-up.
    pub(super) failed: u64,
    pub(super) has_same_leaders: bool,
}

impl Turn {
    /// Returns the reason why the rate may not be the one that the quotas allow.
    fn flag(&self) -> Option<&'static str> {
        let checks = [
            (self.rate == 0.0, "no request succeeded"),
            (self.failed > 0, "requests failed"),
            (!self.has_same_leaders, "a leader changed"),
            (self.idle < MIN_IDLE, "the host had too little idle time"),
            (self.generator_cores > MAX_GENERATOR_CORES, "the load generator was saturated"),
            (self.quota_used > MAX_QUOTA_USED, "a thread exceeded its quota"),
        ];
        checks.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }
}

impl fmt::Display for Turn {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (rate, used, idle) = (with_commas(self.rate), 100.0 * self.quota_used, 100.0 * self.idle);
        write!(out, "{rate} ops/s, µs/op {} at {used:.0} % of its quota, {idle:.0} % idle", self.busiest)?;
        self.flag().map_or(Ok(()), |reason| write!(out, "; flagged: {reason}"))
    }
}

/// A layout and an operation, with their turns.
pub(super) struct Case {
    pub(super) groups: u16,
    pub(super) op: Op,
    /// The turns of this build and of the other one, in the order of the rounds.
    pub(super) turns: [Vec<Turn>; 2],
}

impl Case {
    /// Returns true if most turns of this build have no flag.
    pub(super) fn is_publishable(&self) -> bool {
        2 * self.turns[0].iter().filter_map(Turn::flag).count() < self.turns[0].len()
    }
}

impl fmt::Display for Case {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}, {} {}", self.op, self.groups, if self.groups == 1 { "group" } else { "groups" })
    }
}

/// Renders all turns of one build, followed by the reasons for their flags.
pub(super) fn results(cases: &[Case], build: usize) -> String {
    let mut table = Table::new(&[
        "case",
        "ops/s",
        busiest::COLUMN,
        "quota used, %",
        "workers, µs/op",
        "all nodes, µs/op",
        "host idle, %",
    ]);
    let mut flags = String::new();
    for case in cases {
        let turns = &case.turns[build];
        let all = |value: fn(&Turn) -> f64| spread(turns.iter().map(value));
        let median = |value| format!("{:.1}", all(value).map_or(0.0, |values| values.median));
        table.row([
            case.to_string(),
            rate_cell(all(|turn| turn.rate)),
            busiest::cell(turns.iter().map(|turn| &turn.busiest)),
            rate_cell(all(|turn| 100.0 * turn.quota_used)),
            median(|turn| turn.workers_us),
            median(|turn| turn.nodes_us),
            rate_cell(all(|turn| 100.0 * turn.idle)),
        ]);
        for (round, turn) in (1..).zip(turns) {
            flags.extend(turn.flag().map(|reason| format!("- {case}, round {round}: {reason}.\n")));
        }
    }
    table.text() + if flags.is_empty() { "" } else { "\nFlagged turns:\n\n" } + &flags
}

/// Renders this build's values divided by those of the other build in the same round.
pub(super) fn comparison(cases: &[Case]) -> String {
    let mut table = Table::new(&["this build / the other", "ops/s", busiest::COLUMN, "rounds with a flag"]);
    for case in cases {
        let rounds = || case.turns[0].iter().zip(&case.turns[1]);
        let ratios = |value: fn(&Turn) -> f64| {
            cell(spread(rounds().filter_map(|(this, other)| ratio(Some(value(this)), Some(value(other))))))
        };
        let flagged = rounds().filter(|(this, other)| this.flag().or(other.flag()).is_some()).count();
        table.row([
            case.to_string(),
            ratios(|turn| turn.rate),
            ratios(|turn| turn.busiest.cpu_us),
            format!("{flagged} of {}", rounds().count()),
        ]);
    }
    table.text()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turn(rate: f64) -> Turn {
        Turn {
            rate,
            busiest: Busiest { name: "consensus".to_owned(), cpu_us: 3e4 / rate },
            quota_used: 1.0,
            workers_us: 1.0,
            nodes_us: 20.0,
            idle: 0.5,
            generator_cores: 0.2,
            failed: 0,
            has_same_leaders: true,
        }
    }

    #[test]
    fn a_turn_is_flagged_unless_the_quotas_limit_it() {
        assert_eq!(turn(1.0).flag(), None);
        for (turn, word) in [
            (turn(0.0), "no request"),
            (Turn { failed: 1, ..turn(1.0) }, "failed"),
            (Turn { has_same_leaders: false, ..turn(1.0) }, "leader"),
            (Turn { idle: 0.19, ..turn(1.0) }, "idle"),
            (Turn { generator_cores: 0.95, ..turn(1.0) }, "generator"),
            (Turn { quota_used: 2.0, ..turn(1.0) }, "quota"),
        ] {
            assert!(turn.flag().is_some_and(|reason| reason.contains(word)), "{turn:?}");
        }
    }

    #[test]
    fn flagged_turns_count_and_ratios_stay_within_a_round() {
        let this = vec![turn(6_000.0), Turn { idle: 0.1, ..turn(3_000.0) }, turn(10_000.0)];
        let mut cases = [Case { groups: 8, op: Op::Get, turns: [this, [3_000.0, 1_000.0, 2_000.0].map(turn).into()] }];
        let text = results(&cases, 0);
        let row =
            "| GET, 8 groups | 6,000 (3,000–10,000) | 5.0 (`consensus`) | 100 (100–100) | 1.0 | 20.0 | 50 (10–50) |";
        assert!(text.contains(row) && text.ends_with("round 2: the host had too little idle time.\n"), "{text}");
        assert!(!results(&cases, 1).contains("Flagged"));
        let text = comparison(&cases);
        assert!(text.contains("| 3.00 (2.00–5.00) | 0.33 (0.20–0.50) | 1 of 3 |"), "{text}");
        assert!(cases[0].is_publishable());
        cases[0].turns[0].pop();
        assert!(!cases[0].is_publishable());
    }
}
