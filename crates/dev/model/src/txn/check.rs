//! Explores a scenario of the transaction model with `stateright`.

use super::actions::{Action, Step};
use super::state::State;
use super::{Mistake, Scenario, Violation, Witness};
use stateright::{Checker, Model, Property};
use std::sync::atomic::{AtomicU32, Ordering};

const ALWAYS: &str = "every invariant holds";

pub(super) struct Exploration {
    pub(super) scenario: Scenario,
    pub(super) mistake: Option<Mistake>,
    /// A bit set of the witnesses reached so far.
    pub(super) seen: AtomicU32,
}

impl Exploration {
    pub(super) fn has_seen(&self, witness: Witness) -> bool {
        self.seen.load(Ordering::Relaxed) >> witness as u32 & 1 == 1
    }

    const fn at(&self, state: &State) -> Step<'_> {
        Step { exploration: self, state: *state }
    }
}

impl Model for Exploration {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        self.scenario.initial_states()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.at(state).actions(actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        self.at(state).after(action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always(ALWAYS, |exploration: &Self, state| exploration.at(state).violation().is_none())]
    }
}

/// The result of exploring a scenario.
#[derive(Debug)]
pub struct Report<V = Violation, W = Witness> {
    /// The number of distinct states.
    pub states: usize,
    /// The number of transitions explored.
    pub steps: usize,
    /// The expected witnesses that were never reached.
    pub unseen: Vec<W>,
    /// The first violation found.
    pub violation: Option<V>,
    /// The actions that lead to the violation, each with the keys after it.
    pub path: Vec<String>,
}

impl Report {
    fn of(checker: impl Checker<Exploration>) -> Self {
        let (exploration, states) = (checker.model(), checker.discovery(ALWAYS).map_or(Vec::new(), |it| it.into_vec()));
        let steps = states.iter().filter_map(|(_, action)| *action).zip(states.iter().skip(1));
        let path = steps.map(|(action, (State { values, serial, versions, owners, .. }, _))| {
            format!("{action:?}\n     values {values:?} serial {serial:?} versions {versions:?} owners {owners:?}")
        });
        Self {
            states: checker.unique_state_count(),
            steps: checker.state_count() - exploration.init_states().len(),
            unseen: exploration.scenario.expects.iter().copied().filter(|it| !exploration.has_seen(*it)).collect(),
            violation: states.last().and_then(|(state, _)| exploration.at(state).violation()),
            path: path.collect(),
        }
    }
}

impl Scenario {
    /// Explores all reachable states depth-first, stopping at the first violation.
    pub fn explore(self, threads: usize) -> Report {
        let exploration = Exploration { scenario: self, mistake: None, seen: AtomicU32::new(0) };
        Report::of(exploration.checker().threads(threads).spawn_dfs().join())
    }
}

impl Mistake {
    /// Searches for a shortest counterexample.
    pub fn search(self) -> Report {
        let exploration = Exploration { scenario: self.planted().0, mistake: Some(self), seen: AtomicU32::new(0) };
        Report::of(exploration.checker().spawn_bfs().join())
    }
}
