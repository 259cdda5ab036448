//! Tests that the vote ledger is correct in the small scenarios, and that its planted bugs are detected.

use clap::ValueEnum;
use scatter_model::votes::{Mistake, SMALL};

#[test]
fn small_scenarios_are_safe() {
    for scenario in SMALL {
        let report = scenario.explore(1);
        assert_eq!(report.violation, None, "{}:\n{}", scenario.name, report.path.join("\n"));
        assert!(!report.is_vacuous, "{}", scenario.name);
    }
}

#[test]
fn planted_bugs_are_found() {
    for mistake in Mistake::value_variants() {
        let (report, (_, expected)) = (mistake.search(), mistake.planted());
        assert_eq!(report.violation, Some(expected), "{mistake:?}:\n{}", report.path.join("\n"));
    }
}
