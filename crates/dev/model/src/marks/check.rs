//! Explores a scenario of the model of history marks with `stateright`.

use super::invariants::{differ, new_writes};
use super::state::{NODES, State};
use super::steps::{Action, Rules};
use super::{Mistake, Scenario, Violation};
use stateright::{Checker, HasDiscoveries, Model, Property};

const ALWAYS: &str = "every invariant holds";
const SOMETIMES: &str = "histories diverge, and the new one acknowledges a write if it may have any";

impl Model for Rules {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        // The replicas are symmetric, except that the first ones are rolled back.
        let leaders: &[usize] = if self.scenario.disks == 0 { &[0] } else { &[0, NODES - 1] };
        leaders.iter().copied().map(State::led_by).collect()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.enabled(state, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        self.after(*state, action).filter(|next| next != state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ALWAYS, |rules: &Self, state| rules.violation(state).is_none()),
            Property::sometimes(SOMETIMES, |rules: &Self, state| {
                (rules.scenario.writes[1] == 0 || new_writes(state).next().is_some())
                    && differ(&state.disks[0], &state.disks[NODES - 1])
            }),
        ]
    }
}

/// The result of exploring a scenario.
#[derive(Debug)]
pub struct Report<V = Violation> {
    /// The number of distinct states.
    pub states: usize,
    /// The number of transitions explored.
    pub steps: usize,
    /// Whether the scenario has a rollback, but its histories never diverge, or only without its new writes.
    pub is_vacuous: bool,
    /// The first violation found.
    pub violation: Option<V>,
    /// The actions that lead to the violation. The model of marks adds the decided entries after each.
    pub path: Vec<String>,
}

impl Rules {
    /// Explores all reachable states breadth-first, stopping at the first violation.
    fn explore(self, threads: usize) -> Report {
        let checker = self.checker().threads(threads).finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        let (rules, states) = (checker.model(), checker.discovery(ALWAYS).map_or(Vec::new(), |it| it.into_vec()));
        let steps = states.iter().filter_map(|(_, action)| *action).zip(states.iter().skip(1));
        let path = steps.map(|(action, (state, _))| {
            let histories = state.disks.each_ref().map(|disk| format!("\n     {:?}", &disk.history()[1..]));
            format!("{action:?}{}", histories.concat())
        });
        Report {
            states: checker.unique_state_count(),
            steps: checker.state_count() - rules.init_states().len(),
            is_vacuous: rules.scenario.disks > 0 && checker.discovery(SOMETIMES).is_none(),
            violation: states.last().and_then(|(state, _)| rules.violation(state)),
            path: path.collect(),
        }
    }
}

impl Scenario {
    /// Explores all reachable states, stopping at the first violation.
    pub fn explore(self, threads: usize) -> Report {
        Rules { scenario: self, mistake: None }.explore(threads)
    }
}

impl Mistake {
    /// Searches for a shortest counterexample.
    pub fn search(self) -> Report {
        Rules { scenario: self.planted().0, mistake: Some(self) }.explore(1)
    }
}
