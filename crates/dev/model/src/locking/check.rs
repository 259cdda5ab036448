//! The properties of range conditions and moved anchors, and their exploration with `stateright`.

use super::state::State;
use super::steps::{Action, Rules, faults, progress};
use super::{Mistake, Scenario};
use crate::txn::Report;
use stateright::{Checker, Model, Property};
use std::sync::atomic::{AtomicU32, Ordering};

const ALWAYS: &str = "every invariant holds";

/// A violated property.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Violation {
    /// A `Commit` has chosen another branch than the serial execution, such as removing a directory with a child.
    WrongBranch,
    /// Two attempts with the same idempotency key have committed.
    CommittedTwice,
    /// A coordinator or an intent remains, and only a fault or a range change is possible.
    Stuck,
}

/// A situation that a scenario must reach, so that it cannot pass vacuously.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Witness {
    /// A write waits for a span intent.
    SpanBlocksWrite,
    /// A new boundary divides a span intent.
    SpanDivided,
    /// A `Resolve` releases one piece of a span, and another group has the rest.
    ResolveLeavesRest,
    /// A transaction is decided while its span contains a key.
    RangeNotEmpty,
    /// A transaction is decided while a key that it requires is absent.
    KeyMissing,
    /// A `Commit` arrives after an `Abort`.
    CommitAborted,
    /// A `Commit` at a moved anchor stops waiting.
    WaitEnds,
    /// A claim finds a verdict at the home.
    ClaimReplays,
    /// A `Commit` finds a verdict at a moved anchor.
    MovedCommitReplays,
    /// A claim finds a pointer to another anchor.
    ClaimRedirected,
    /// A `Commit` at the home finds a pointer.
    CommitRedirected,
    /// A coordinator follows the pointer of another one, which has died without committing.
    PointerOutlivesCoordinator,
}

impl Model for Rules {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        self.scenario.initial_states()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(progress(state));
        actions.extend(faults(state));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        self.after(state.clone(), action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always(ALWAYS, |rules: &Self, state| rules.violation(state).is_none())]
    }
}

impl Rules {
    fn violation(&self, state: &State) -> Option<Violation> {
        let is_stuck = !state.attempts.is_empty()
            && progress(state).into_iter().all(|action| self.after(state.clone(), action).is_none());
        state.violation.or(is_stuck.then_some(Violation::Stuck))
    }
}

/// Explores all reachable states breadth-first, stopping at the first violation.
fn explore(scenario: Scenario, mistake: Option<Mistake>, threads: usize) -> Report<Violation, Witness> {
    let checker = Rules { scenario, mistake, seen: AtomicU32::new(0) }.checker().threads(threads).spawn_bfs().join();
    let (rules, states) = (checker.model(), checker.discovery(ALWAYS).map_or(Vec::new(), |it| it.into_vec()));
    let seen = rules.seen.load(Ordering::Relaxed);
    let steps = states.iter().filter_map(|(_, action)| *action).zip(states.iter().skip(1));
    Report {
        states: checker.unique_state_count(),
        steps: checker.state_count() - rules.init_states().len(),
        unseen: scenario.expects.iter().copied().filter(|it| (seen >> *it as u32) & 1 == 0).collect(),
        violation: states.last().and_then(|(state, _)| rules.violation(state)),
        path: steps.map(|(action, (state, _))| format!("{action:?}\n     {state:?}")).collect(),
    }
}

impl Scenario {
    /// Explores all reachable states, stopping at the first violation.
    pub fn explore(self, threads: usize) -> Report<Violation, Witness> {
        explore(self, None, threads)
    }
}

impl Mistake {
    /// Searches for a shortest counterexample.
    pub fn search(self) -> Report<Violation, Witness> {
        explore(self.planted().0, Some(self), 1)
    }
}
