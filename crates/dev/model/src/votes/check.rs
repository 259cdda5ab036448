//! Explores a scenario of the model of the vote ledger with `stateright`.

use super::state::{Disk, Node, Role, State};
use super::steps::{Action, Rules};
use super::{Mistake, Scenario, Violation};
use crate::marks::Report;
use stateright::{Checker, HasDiscoveries, Model, Property};

const ALWAYS: &str = "every invariant holds";
const SOMETIMES: &str = "two nodes act on different decisions";

impl Model for Rules {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let Scenario { voters, bystanders, leaders, crashes, .. } = self.scenario;
        let start = |leader: Option<usize>, doomed| {
            let disk = Disk { promised: leader.unwrap_or(0) as u8, ..Disk::default() };
            let mut nodes = vec![Node { memory: disk, synced: disk, ..Node::default() }; voters + bystanders];
            if let Some(leader) = leader {
                nodes[leader].role = Role::Leader { votes: 0, value: 0 };
            }
            State { nodes, snapshots: [disk; _], doomed, ..State::default() }
        };
        let choices = |ids: &'static [usize]| ids.iter().copied().map(Some).chain(ids.is_empty().then_some(None));
        choices(leaders).flat_map(|leader| choices(crashes).map(move |doomed| start(leader, doomed))).collect()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.enabled(state, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        self.after(state.clone(), action).filter(|next| next != state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ALWAYS, |rules: &Self, state| rules.violation(state).is_none()),
            Property::sometimes(SOMETIMES, |_, state: &State| {
                state.nodes.iter().fold(0, |acted, node| acted | node.memory.acted).count_ones() > 1
            }),
        ]
    }
}

impl Rules {
    /// Explores all reachable states breadth-first, stopping at the first violation.
    fn explore(self, threads: usize) -> Report<Violation> {
        let checker = self.checker().threads(threads).finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        let (rules, states) = (checker.model(), checker.discovery(ALWAYS).map_or(Vec::new(), |it| it.into_vec()));
        Report {
            states: checker.unique_state_count(),
            steps: checker.state_count() - rules.init_states().len(),
            is_vacuous: rules.scenario.rollbacks > 0 && checker.discovery(SOMETIMES).is_none(),
            violation: states.last().and_then(|(state, _)| rules.violation(state)),
            path: states.iter().filter_map(|(_, action)| action.map(|action| format!("{action:?}"))).collect(),
        }
    }
}

impl Scenario {
    /// Explores all reachable states, stopping at the first violation.
    pub fn explore(self, threads: usize) -> Report<Violation> {
        Rules { scenario: self, mistake: None }.explore(threads)
    }
}

impl Mistake {
    /// Searches for a shortest counterexample.
    pub fn search(self) -> Report<Violation> {
        Rules { scenario: self.planted().0, mistake: Some(self) }.explore(1)
    }
}
