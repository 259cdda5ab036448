//! Exhaustive exploration of a scenario with the `stateright` model checker.

use crate::action::{self, Action, ActionSet};
use crate::invariants::{Violation, violation};
use crate::ledger::Ledger;
use crate::proposals::proposals;
use crate::scenario::{Exploration, Scenario};
use crate::state::State;
use crate::witness::Witness;
use stateright::{Checker, CheckerBuilder, HasDiscoveries, Model, Property};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// The name of the only checked property. All invariants share one property so that they share one computation of the
/// `Ledger`, which replays both groups' logs. [`violation`] identifies the violated invariant.
const ALWAYS: &str = "every invariant holds";

/// The maximum number of steps in the search for a shortest counterexample. This bounds the memory of the breadth-first
/// queue.
const MAX_BFS_STEPS: usize = 50_000_000;

/// The `stateright` model of a [`Exploration`].
struct CheckerModel {
    exploration: Exploration,
    /// A bit set of the witnesses reached so far. A witness is a situation that the scenario must reach. Using the
    /// `sometimes` properties of `stateright` instead would be slower, because those properties are recorded again in
    /// every matching state.
    seen: Arc<AtomicU32>,
}

/// A transition, represented by its successor state. All successors of a state can thus be computed from one `Ledger`,
/// without replaying the logs for each. The actions are reconstructed only for counterexamples.
#[derive(Clone, Debug, PartialEq)]
struct Step(State);

impl CheckerModel {
    fn ledger(&self, state: &State) -> Ledger {
        Ledger::of(&state.groups, self.exploration.rules)
    }

    fn holds(&self, state: &State) -> bool {
        let ledger = self.ledger(state);
        let seen = self.seen.load(Ordering::Relaxed);
        let mut now = seen;
        for witness in self.exploration.scenario.expects.iter() {
            if seen & witness.bit() == 0 && witness.is_seen(&ledger, state) {
                now |= witness.bit();
            }
        }
        if now != seen {
            self.seen.fetch_or(now, Ordering::Relaxed);
        }
        violation(&ledger, state).is_none()
    }
}

impl Model for CheckerModel {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        self.exploration.scenario.initial_states().iter().map(State::canonical).collect()
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let ledger = self.ledger(state);
        let mut actions = Vec::new();
        self.exploration.actions(&ledger, state, &mut actions);
        steps.extend(actions.into_iter().map(|action| Step(state.after(&ledger, action).canonical())));
    }

    fn next_state(&self, _: &State, Step(next): Step) -> Option<State> {
        Some(next)
    }

    fn properties(&self) -> Vec<Property<CheckerModel>> {
        vec![Property::always(ALWAYS, CheckerModel::holds)]
    }
}

impl Exploration {
    /// Adds all actions that are enabled in `state`.
    pub fn actions(&self, ledger: &Ledger, state: &State, actions: &mut Vec<Action>) {
        action::replica_steps(ledger, state, actions);
        action::elections(ledger, state, ActionSet::All, actions);
        proposals(ledger, state, ActionSet::All, actions);
        action::faults(ledger, state, self.scenario.nodes, actions);
    }

    /// Explores all reachable states depth-first, which keeps the queue small. If an invariant is violated, searches
    /// again for a shortest counterexample.
    pub fn explore(self, threads: usize) -> Report {
        let report = self.find(threads);
        if report.counterexample.is_none() {
            return report;
        }
        let shortest = self.shortest();
        if shortest.counterexample.is_some() { shortest } else { report }
    }

    /// Explores all reachable states depth-first, stopping at the first invariant violation.
    pub fn find(self, threads: usize) -> Report {
        self.search(threads, |builder| builder.spawn_dfs().join())
    }

    /// Searches breadth-first for a shortest counterexample. Uses one thread, because a parallel search could find a
    /// longer path first.
    pub fn shortest(self) -> Report {
        self.search(1, |builder| builder.target_state_count(MAX_BFS_STEPS).spawn_bfs().join())
    }

    fn search<C: Checker<CheckerModel>>(
        self,
        threads: usize,
        run: impl FnOnce(CheckerBuilder<CheckerModel>) -> C,
    ) -> Report {
        let began = Instant::now();
        let seen = Arc::new(AtomicU32::new(0));
        let firsts = self.scenario.initial_states().len();
        let world = CheckerModel { exploration: self, seen: Arc::clone(&seen) };
        let checker = run(world.checker().threads(threads).finish_when(HasDiscoveries::AnyFailures));
        let path = checker.discovery(ALWAYS).map(|path| path.into_vec());
        let counterexample = path.map(|path| Counterexample::new(self, path.into_iter().map(|(state, _)| state)));
        let seen = seen.load(Ordering::Relaxed);
        Report {
            scenario: self.scenario,
            states: checker.unique_state_count(),
            steps: checker.state_count() - firsts,
            time: began.elapsed(),
            unseen: self.scenario.expects.iter().filter(|w| seen & w.bit() == 0).copied().collect(),
            counterexample,
        }
    }
}

/// The result of exploring a scenario.
#[derive(Debug)]
pub struct Report {
    /// The explored scenario.
    pub scenario: Scenario,
    /// The number of distinct states after symmetry reduction.
    pub states: usize,
    /// The number of transitions explored.
    pub steps: usize,
    /// The duration of the search.
    pub time: Duration,
    /// The expected witnesses that were never reached.
    pub unseen: Vec<Witness>,
    /// A path to an invariant violation, if any was found.
    pub counterexample: Option<Counterexample>,
}

impl Report {
    /// True if no invariant was violated and the search reached every situation (witness) that the scenario expects.
    pub fn passed(&self) -> bool {
        self.counterexample.is_none() && self.unseen.is_empty()
    }
}

/// A path to a state that violates an invariant.
#[derive(Clone, Debug)]
pub struct Counterexample {
    /// The violation in the final state.
    pub violation: Option<Violation>,
    /// Each action with its resulting state.
    pub steps: Vec<(Action, State)>,
}

impl Counterexample {
    /// Replays a path so that each node keeps the same name throughout. In `states`, symmetry reduction may have
    /// permuted the nodes from one state to the next.
    fn new(exploration: Exploration, states: impl Iterator<Item = State>) -> Counterexample {
        let ledger_of = |state: &State| Ledger::of(&state.groups, exploration.rules);
        let mut states = states;
        let first = states.next();
        let mut firsts = exploration.scenario.initial_states().into_iter();
        let mut state = firsts.find(|state| Some(state.canonical()) == first).unwrap_or_default();
        let mut steps = Vec::new();
        for wanted in states {
            let ledger = ledger_of(&state);
            let mut actions = Vec::new();
            exploration.actions(&ledger, &state, &mut actions);
            let successors = actions.into_iter().map(|action| (action, state.after(&ledger, action)));
            let mut matching = successors.filter(|(_, next)| next.canonical() == wanted);
            let Some((action, next)) = matching.next() else { break };
            steps.push((action, next));
            state = next;
        }
        Counterexample { violation: violation(&ledger_of(&state), &state), steps }
    }
}
