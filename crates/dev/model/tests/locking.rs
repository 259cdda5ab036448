//! Tests that range conditions and moved anchors are correct, and that their planted bugs are detected.

use clap::ValueEnum;
use scatter_model::locking::{Mistake, SCENARIOS};

#[test]
fn scenarios_are_safe_and_live() {
    for scenario in SCENARIOS {
        let report = scenario.explore(1);
        assert_eq!(report.violation, None, "{}:\n{}", scenario.name, report.path.join("\n"));
        assert_eq!(report.unseen, [], "{}", scenario.name);
    }
}

#[test]
fn planted_bugs_are_found() {
    for mistake in Mistake::value_variants() {
        let (report, (_, expected)) = (mistake.search(), mistake.planted());
        assert_eq!(report.violation, Some(expected), "{mistake:?}:\n{}", report.path.join("\n"));
    }
}
