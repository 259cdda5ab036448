//! Tests that the invariants hold in small scenarios and that the planted bugs are detected.

use clap::ValueEnum;
use scatter_model::action::Action;
use scatter_model::invariants::{Violation, violation};
use scatter_model::ledger::Ledger;
use scatter_model::mistake::Mistake;
use scatter_model::scenario::{BASE, Exploration, MERGE, REPARTITION, SCENARIOS, Scenario};
use scatter_model::state::{Budget, State};
use scatter_model::witness::Witness;

const THREADS: usize = 2;

/// Explores the protocol without planted bugs. Asserts that no invariant is violated and that each situation in
/// `expects` occurs in at least one state.
#[track_caller]
fn assert_safe(budget: Budget, nodes: usize, expects: &'static [Witness]) {
    let scenario = Scenario { name: "test", nodes, budget, expects, ..BASE };
    let report = scenario.with(None).explore(THREADS);
    assert!(report.counterexample.is_none(), "{:#?}", report.counterexample);
    assert_eq!(report.unseen, []);
}

#[test]
fn merge_is_safe() {
    let budget = Budget { writes: [1, 0], crashes: 1, elections: 1, ..MERGE };
    assert_safe(budget, 3, &[Witness::MergeCommits, Witness::AbortsAfterVote, Witness::Tombstoned, Witness::Stalls]);
}

#[test]
fn merge_with_log_truncation_is_safe() {
    assert_safe(
        Budget { truncations: 1, ..MERGE },
        3,
        &[Witness::NeedsSnapshot, Witness::Truncates, Witness::Tombstoned],
    );
}

#[test]
fn repartition_is_safe() {
    let budget = Budget { crashes: 1, elections: 1, ..REPARTITION };
    assert_safe(
        budget,
        3,
        &[Witness::RepartitionCommits, Witness::AbortsAfterVote, Witness::RetainsData, Witness::LatePrepare],
    );
}

#[test]
fn repartition_with_log_truncation_is_safe() {
    let budget = Budget { truncations: 1, ..REPARTITION };
    assert_safe(budget, 3, &[Witness::NeedsSnapshot, Witness::WaitsForImport, Witness::RetainsData]);
}

#[test]
fn opposite_merges_are_safe() {
    let budget = Budget { merges: [1, 1], elections: 1, ..MERGE };
    assert_safe(budget, 3, &[Witness::BothBegin, Witness::MergeCommits, Witness::Aborts]);
}

#[test]
fn merge_retry_is_safe() {
    let budget = Budget { merges: [2, 0], duplicates: 1, ..MERGE };
    assert_safe(budget, 3, &[Witness::CommitsAfterAbort, Witness::LatePrepare, Witness::Tombstoned]);
}

#[test]
fn merge_with_demotion_is_safe() {
    let (budget, expects) = (Budget { changes: [1, 0], ..MERGE }, &[Witness::DemotedNeedsSnapshot]);
    let report = Scenario { budget, demotes: true, expects, ..BASE }.with(None).explore(THREADS);
    assert!(report.counterexample.is_none(), "{:#?}", report.counterexample);
    assert_eq!(report.unseen, []);
}

/// This test skips three bugs that take too long to find by search. Separate tests replay their counterexamples. Two of
/// the remaining bugs have long counterexamples, so this test uses depth-first search for those two.
#[test]
fn planted_bugs_are_detected() {
    let replayed = [Mistake::SnapshotPastSeal, Mistake::SnapshotOfTaken, Mistake::SourceDestroyedEarly];
    for mistake in Mistake::value_variants().iter().filter(|mistake| !replayed.contains(mistake)) {
        let planted = mistake.planted();
        let deep = matches!(mistake, Mistake::RemovedNodeKeepsSource | Mistake::LearnersNotNotified);
        let exploration = planted.scenario.with(Some(*mistake));
        let report = if deep { exploration.find(THREADS) } else { planted.search(THREADS) };
        let violation = report.counterexample.and_then(|found| found.violation);
        assert_eq!(violation, planted.expected, "{mistake:?}");
    }
}

/// Replays a sequence of actions, and returns the violation in the final state, if any. If an action is not enabled
/// when its turn comes, returns that action as the error.
fn replay(exploration: &Exploration, steps: &[&'static str]) -> Result<Option<Violation>, &'static str> {
    let mut state = exploration.scenario.initial_states()[0];
    let ledger_of = |state: &State| Ledger::of(&state.groups, exploration.rules);
    for step in steps {
        let ledger = ledger_of(&state);
        let mut actions: Vec<Action> = Vec::new();
        exploration.actions(&ledger, &state, &mut actions);
        let action = actions.into_iter().find(|action| format!("{action:?}") == *step).ok_or(*step)?;
        state = state.after(&ledger, action);
    }
    Ok(violation(&ledger_of(&state), &state))
}

/// Nodes B and C have not yet imported the transferred data into the target group. Node A sends them snapshots that
/// lack this data, which leaves the only copy on A.
#[test]
fn snapshot_past_seal_loses_data() {
    let steps = [
        "G decides begin[Repartition {\"boundary\"} count 0] on {AB}",
        "G on A catches up and applies",
        "S decides prepare[G0] on {AB}",
        "S on A catches up and applies",
        "G decides decide[0 Commit seal 0] on {AB}",
        "S decides resolve[G0 Commit] on {AB}",
        "S on A catches up and applies",
        "S on A truncates its log",
        "S on C installs a snapshot from A",
        "S decides write[01000000] on {AC}",
        "S on A catches up and applies",
        "S on A truncates its log",
        "S on B installs a snapshot from A",
    ];
    let planted = Mistake::SnapshotPastSeal.planted();
    let exploration = planted.scenario.with(Some(planted.mistake));
    assert_eq!(replay(&exploration, &steps), Ok(planted.expected));
    assert_eq!(replay(&planted.scenario.with(None), &steps), Err(steps[8]));
}

/// Node A imports the transferred range into the target group. Before B and C have imported the range, A sends them
/// snapshots that lack it. The source group has not yet learned that the transfer committed.
#[test]
fn snapshot_without_sealed_range_loses_data() {
    let steps = [
        "G decides begin[Repartition {\"boundary\"} count 0] on {AB}",
        "G on A catches up and applies",
        "S decides prepare[G0] on {AB}",
        "S on A catches up and applies",
        "G decides decide[0 Commit seal 0] on {AB}",
        "S on A truncates its log",
        "G on A catches up and applies",
        "S on C installs a snapshot from A",
        "S decides write[01000000] on {AC}",
        "S on A catches up and applies",
        "S on A truncates its log",
        "S on B installs a snapshot from A",
    ];
    let planted = Mistake::SnapshotOfTaken.planted();
    let exploration = planted.scenario.with(Some(planted.mistake));
    assert_eq!(replay(&exploration, &steps), Ok(planted.expected));
    assert_eq!(replay(&planted.scenario.with(None), &steps), Err(steps[7]));
}

/// A removed source replica is destroyed before the target replica on the same node has imported the transferred data.
#[test]
fn destroying_source_before_import_loses_data() {
    let steps = [
        "G decides begin[Repartition {\"boundary\"} count 0] on {AB}",
        "G on A catches up and applies",
        "S decides prepare[G0] on {AB}",
        "S on A catches up and applies",
        "G decides decide[0 Commit seal 0] on {AB}",
        "S decides resolve[G0 Commit] on {AB}",
        "S on A catches up and applies",
        "D joins S with a snapshot from A",
        "S decides members{BCD} on {ABD}",
        "S on B catches up and applies",
        "B flushes its store",
        "S on D catches up and applies",
        "D flushes its store",
        "S on A is destroyed after its removal",
    ];
    let planted = Mistake::SourceDestroyedEarly.planted();
    let exploration = planted.scenario.with(Some(planted.mistake));
    assert_eq!(replay(&exploration, &steps), Ok(planted.expected));
    assert_eq!(replay(&planted.scenario.with(None), &steps), Err(steps[13]));
}

/// Each scenario that exposes a planted bug must pass when that bug is disabled. The largest of these scenarios are
/// left to `make model`.
#[test]
fn bug_scenarios_pass_without_the_bug() {
    for mistake in [Mistake::LatePrepareLocks, Mistake::TombstoneAtDecision, Mistake::OutboxKeepsMergedGroup] {
        let report = mistake.planted().scenario.with(None).explore(THREADS);
        assert!(report.counterexample.is_none(), "{mistake:?}: {:#?}", report.counterexample);
    }
}

/// Returns the states of a seeded random walk through a scenario.
fn walk(scenario: &Scenario, mut seed: u64) -> Vec<State> {
    let exploration = scenario.with(None);
    let mut state = scenario.initial_states()[0];
    let mut states = vec![state];
    for _ in 0..60 {
        let ledger = Ledger::of(&state.groups, exploration.rules);
        let mut actions: Vec<Action> = Vec::new();
        exploration.actions(&ledger, &state, &mut actions);
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let drawn = (seed >> 33) as usize;
        let Some(action) = actions.get(drawn % actions.len().max(1)) else { break };
        state = state.after(&ledger, *action);
        states.push(state);
    }
    states
}

#[test]
fn canonical_state_ignores_node_names() {
    for scenario in SCENARIOS {
        for seed in 0..20 {
            for state in walk(scenario, seed) {
                let canonical = state.canonical();
                for order in [[1, 0, 2, 3], [2, 0, 1, 3], [3, 2, 1, 0], [0, 3, 1, 2]] {
                    assert_eq!(state.renamed(order).canonical(), canonical, "{}, seed {seed}", scenario.name);
                }
            }
        }
    }
}

#[test]
fn counterexample_can_be_replayed() {
    let planted = Mistake::TombstoneBeforeFlush.planted();
    let exploration = planted.scenario.with(Some(planted.mistake));
    let found = exploration.find(1).counterexample.unwrap();
    let follows = |first: &State| {
        let mut state = *first;
        found.steps.iter().all(|(action, next)| {
            state = state.after(&Ledger::of(&state.groups, exploration.rules), *action);
            state == *next
        })
    };
    assert!(exploration.scenario.initial_states().iter().any(follows));
    assert_eq!(found.violation, planted.expected);
}
