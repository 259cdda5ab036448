//! The scenarios that the model checker explores.

use crate::ledger::{Ledger, Rules};
use crate::mistake::Mistake;
use crate::sets::{Members, NodeIndex};
use crate::state::{Budget, GroupId, Leader, Presence, Replica, State, Store};
use crate::witness::Witness;

/// An initial cluster, and a budget of operations and faults.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// The name used with `--scenario`.
    pub name: &'static str,
    /// A one-line description.
    pub about: &'static str,
    /// The number of nodes.
    pub nodes: usize,
    /// The initial members of each group.
    pub members: [Members; 2],
    /// The nodes that initially host a replica of each group, as members or learners.
    pub hosts: [Members; 2],
    /// The allowed operations and faults.
    pub budget: Budget,
    /// True if a replica catches up, applies and flushes in separate model actions, so that other actions can occur
    /// between these steps.
    pub single_steps: bool,
    /// True if the source group of a range transfer learns that the transfer committed only after every member of the
    /// target group has imported the transferred data. Valid only for scenarios with a single repartition.
    pub waits_for_imports: bool,
    /// True if membership changes only demote and promote the initial members. A demoted member keeps its replica and
    /// may follow the log, but no quorum or transfer waits for it.
    pub demotes: bool,
    /// The witnesses that the exploration must reach.
    pub expects: &'static [Witness],
}

const NOTHING: Budget = Budget {
    merges: [0; 2],
    repartitions: [0; 2],
    changes: [0; 2],
    writes: [0; 2],
    crashes: 0,
    elections: 0,
    truncations: 0,
    duplicates: 0,
};

const ABC: Members = Members(0b0111);
const AB: Members = Members(0b0011);
const ABD: Members = Members(0b1011);
const ABCD: Members = Members(0b1111);

/// The base scenario: three nodes that are members of both groups, and a budget that allows no operations or faults.
pub const BASE: Scenario = Scenario {
    name: "",
    about: "",
    nodes: 3,
    members: [ABC, ABC],
    hosts: [ABC, ABC],
    budget: NOTHING,
    single_steps: false,
    waits_for_imports: false,
    demotes: false,
    expects: &[],
};

/// A budget that lets group G merge group S into itself.
pub const MERGE: Budget = Budget { merges: [1, 0], ..NOTHING };

/// A budget that allows one repartition, in which group G takes over `Positions::BOUNDARY` from group S.
pub const REPARTITION: Budget = Budget { repartitions: [1, 0], ..NOTHING };

/// The named scenarios. `make model` skips those with demotions, which have never been explored to the end.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "merge",
        about: "S merges into G, with a leader change, a crash and a log truncation",
        budget: Budget { writes: [1, 0], crashes: 1, elections: 1, truncations: 1, ..MERGE },
        expects: &[
            Witness::MergeCommits,
            Witness::AbortsAfterVote,
            Witness::LatePrepare,
            Witness::Tombstoned,
            Witness::Stalls,
            Witness::NeedsSnapshot,
        ],
        ..BASE
    },
    Scenario {
        name: "merge-singly",
        about: "a merge without faults or combined replica steps, to validate the state space reductions",
        budget: MERGE,
        single_steps: true,
        expects: &[Witness::MergeCommits, Witness::AbortsAfterVote, Witness::Tombstoned, Witness::Stalls],
        ..BASE
    },
    Scenario {
        name: "shift",
        about: "G takes over the boundary position of S, with a leader change and a crash",
        budget: Budget { writes: [1, 1], crashes: 1, elections: 1, ..REPARTITION },
        expects: &[
            Witness::RepartitionCommits,
            Witness::AbortsAfterVote,
            Witness::LatePrepare,
            Witness::Stalls,
            Witness::RetainsData,
        ],
        ..BASE
    },
    Scenario {
        name: "shift-snapshots",
        about: "a repartition with log truncations, so that replicas of both groups need snapshots",
        budget: Budget { writes: [0, 1], truncations: 2, ..REPARTITION },
        expects: &[
            Witness::RepartitionCommits,
            Witness::NeedsSnapshot,
            Witness::RetainsData,
            Witness::WaitsForImport,
            Witness::Truncates,
        ],
        ..BASE
    },
    Scenario {
        name: "shift-told-late",
        about: "S learns of the commit only after all imports, with a leader change, a crash and a log truncation",
        budget: Budget { writes: [0, 1], crashes: 1, elections: 1, truncations: 1, ..REPARTITION },
        waits_for_imports: true,
        expects: &[Witness::RepartitionCommits, Witness::NeedsSnapshot, Witness::RetainsData, Witness::WaitsForImport],
        ..BASE
    },
    Scenario {
        name: "shift-and-merge",
        about: "G attempts a repartition and a merge, with aborts and duplicate outcomes",
        budget: Budget { repartitions: [1, 0], elections: 1, duplicates: 1, ..MERGE },
        expects: &[
            Witness::CommitsTwice,
            Witness::CommitsAfterAbort,
            Witness::LatePrepare,
            Witness::Tombstoned,
            Witness::Stalls,
        ],
        ..BASE
    },
    Scenario {
        name: "there-and-back",
        about: "G takes over the boundary position of S, and S takes it back; a node crashes",
        budget: Budget { repartitions: [1, 1], crashes: 1, ..NOTHING },
        expects: &[Witness::CommitsTwice, Witness::Stalls, Witness::RetainsData],
        ..BASE
    },
    Scenario {
        name: "opposite-merges",
        about: "each group tries to merge the other group into itself",
        budget: Budget { merges: [1, 1], elections: 1, crashes: 1, ..NOTHING },
        expects: &[Witness::BothBegin, Witness::MergeCommits, Witness::Aborts, Witness::Tombstoned],
        ..BASE
    },
    Scenario {
        name: "opposite-kinds",
        about: "G begins a repartition while S begins a merge",
        budget: Budget { repartitions: [1, 0], merges: [0, 1], elections: 1, ..NOTHING },
        expects: &[Witness::BothBegin, Witness::CommitsTwice, Witness::Aborts, Witness::Tombstoned],
        ..BASE
    },
    Scenario {
        name: "align-and-merge",
        about: "S adds a member to match G and then merges into G, with a crash",
        members: [ABC, AB],
        budget: Budget { changes: [0, 1], crashes: 1, ..MERGE },
        expects: &[Witness::CommitsAfterChange, Witness::Tombstoned],
        ..BASE
    },
    Scenario {
        name: "replace-and-merge",
        about: "S replaces a member to match G and then merges into G",
        nodes: 4,
        members: [ABC, ABD],
        hosts: [ABC, ABCD],
        budget: Budget { changes: [0, 1], ..MERGE },
        expects: &[Witness::CommitsAfterChange, Witness::Tombstoned, Witness::DestroysRemoved],
        ..BASE
    },
    Scenario {
        name: "merge-and-change",
        about: "members of G change before or after it merges S into itself; a node crashes",
        nodes: 4,
        budget: Budget { changes: [1, 0], crashes: 1, ..MERGE },
        expects: &[Witness::ChangesAfterCommit, Witness::Tombstoned, Witness::DestroysRemoved, Witness::NeedsSnapshot],
        ..BASE
    },
    Scenario {
        name: "shift-and-change-loser",
        about: "members of S change before or after it loses its boundary position",
        nodes: 4,
        budget: Budget { changes: [0, 1], ..REPARTITION },
        expects: &[
            Witness::ChangesAfterCommit,
            Witness::DestroysRemoved,
            Witness::RetainsData,
            Witness::WaitsForImport,
        ],
        ..BASE
    },
    Scenario {
        name: "shift-and-change-gainer",
        about: "members of G change before or after it gains the boundary position",
        nodes: 4,
        budget: Budget { changes: [1, 0], ..REPARTITION },
        expects: &[Witness::ChangesAfterCommit, Witness::DestroysRemoved, Witness::NeedsSnapshot],
        ..BASE
    },
    Scenario {
        name: "merge-and-demote",
        about: "G demotes members and promotes them again, before or after it merges S into itself",
        budget: Budget { changes: [2, 0], ..MERGE },
        demotes: true,
        expects: &[Witness::DemotedNeedsSnapshot, Witness::PromotesAfterCommit, Witness::Tombstoned],
        ..BASE
    },
    Scenario {
        name: "demote-both-and-merge",
        about: "both groups demote members, and then S merges into G; a node crashes",
        budget: Budget { changes: [1, 1], crashes: 1, ..MERGE },
        demotes: true,
        expects: &[Witness::CommitsAfterChange, Witness::DemotedNeedsSnapshot, Witness::Tombstoned],
        ..BASE
    },
    Scenario {
        name: "shift-and-demote",
        about: "G demotes members around a repartition, so that S learns of the commit before they have imported",
        budget: Budget { changes: [1, 0], truncations: 1, ..REPARTITION },
        demotes: true,
        waits_for_imports: true,
        expects: &[Witness::ChangesAfterCommit, Witness::DemotedNeedsSnapshot, Witness::RetainsData],
        ..BASE
    },
];

impl Scenario {
    /// Looks up a scenario by name.
    pub fn named(name: &str) -> Option<Scenario> {
        SCENARIOS.iter().find(|scenario| scenario.name == name).copied()
    }

    /// Returns two initial states: one with both leaders on the same node, and one with the leaders on different nodes.
    /// Every replica starts with its group's data flushed.
    pub fn initial_states(&self) -> Vec<State> {
        let [target, source_group] = self.members;
        let leader = target.iter().next().unwrap_or_default();
        source_group.iter().take(2).map(|node| self.initial_state([leader, node])).collect()
    }

    fn initial_state(&self, leaders: [NodeIndex; 2]) -> State {
        let mut state = State { budget: self.budget, ..State::default() };
        for group in GroupId::BOTH {
            let own = state.group_mut(group);
            own.initial_members = self.members[group.index()];
            let node = u8::try_from(leaders[group.index()]).unwrap_or_default();
            own.leader = Some(Leader { node, barrier: 0 });
        }
        let ledger = Ledger::of(&state.groups, Rules::default());
        for group in GroupId::BOTH {
            for node in self.hosts[group.index()].iter() {
                let store = Store { data: ledger.expected_data(group, 0), ..Store::default() };
                let replica = Replica { presence: Presence::Live, store, flushed: store, ..Replica::default() };
                *state.replica_mut(group, node) = replica;
            }
        }
        state
    }

    /// Combines the scenario with an optional planted bug.
    pub const fn with(self, mistake: Option<Mistake>) -> Exploration {
        Exploration {
            scenario: self,
            rules: Rules {
                mistake,
                single_steps: self.single_steps,
                waits_for_imports: self.waits_for_imports,
                demotes: self.demotes,
            },
        }
    }
}

/// A scenario together with the protocol variant to check.
#[derive(Clone, Copy, Debug)]
pub struct Exploration {
    /// The scenario.
    pub scenario: Scenario,
    /// The protocol variant.
    pub rules: Rules,
}
