//! The transactions and budgets with which range conditions and moved anchors are explored.

use super::Witness;
use super::state::{Attempt, Coordinator, State};
use crate::txn::state::{Keys, last, members};

/// A transaction. It writes only if its conditions hold.
#[derive(Clone, Copy, Debug)]
pub(super) struct Program {
    /// A span that must be empty.
    pub(super) empty: Keys,
    /// The keys that must exist.
    pub(super) exists: Keys,
    pub(super) puts: Keys,
    pub(super) deletes: Keys,
    /// Whether the transaction has the scenario's only idempotency key.
    pub(super) is_idempotent: bool,
}

impl Program {
    pub(super) const fn writes(&self) -> Keys {
        self.puts | self.deletes
    }

    pub(super) const fn keys(&self) -> Keys {
        self.empty | self.exists | self.writes()
    }

    pub(super) const fn home(&self) -> usize {
        last(self.keys())
    }

    /// Returns the keys whose conditions are false if the `present` keys exist.
    pub(super) const fn failures(&self, present: Keys) -> Keys {
        (self.empty & present) | (self.exists & !present)
    }

    /// Returns the keys that exist after the writes to `part`.
    pub(super) const fn written(&self, part: Keys, present: Keys) -> Keys {
        (present | (self.puts & part)) & !(self.deletes & part)
    }
}

/// Concurrent transactions, and a budget of faults and range changes.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// The name in reports.
    pub name: &'static str,
    pub(super) programs: &'static [Program],
    /// The keys that exist initially.
    present: Keys,
    /// The first key of each group.
    starts: Keys,
    /// The limit on lost replies, dead coordinators and premature `Abort`s together.
    faults: u8,
    /// The limit on splits and merges. A transfer is one of each.
    reshapes: u8,
    pub(super) expects: &'static [Witness],
}

impl Scenario {
    /// Returns a state for each choice of anchors. The anchor of an empty `Commit` matters only for idempotency.
    pub(super) fn initial_states(&self) -> Vec<State> {
        let Self { present, starts, faults, reshapes, .. } = *self;
        let mut states = vec![State { starts, present, serial: present, faults, reshapes, ..State::default() }];
        for (client, program) in self.programs.iter().enumerate() {
            let prepares_all = program.empty != 0;
            let anchors: Keys = if prepares_all { 1 << program.home() } else { program.keys() };
            for state in std::mem::take(&mut states) {
                for anchor in members(anchors) {
                    let coordinator = Some(Coordinator { anchor, prepares_all, ..Coordinator::default() });
                    let mut state = state.clone();
                    state.attempts.push(Attempt { client, coordinator, ..Attempt::default() });
                    states.push(state);
                }
            }
        }
        states
    }
}

const fn put(puts: Keys) -> Program {
    Program { empty: 0, exists: 0, puts, deletes: 0, is_idempotent: false }
}

const fn rmdir(directory: Keys, children: Keys) -> Program {
    Program { empty: children, deletes: directory, ..put(0) }
}

const fn create(directory: Keys, child: Keys) -> Program {
    Program { exists: directory, ..put(child) }
}

pub(super) const RMDIR_CREATE: Scenario = Scenario {
    name: "rmdir-create",
    programs: &[rmdir(0b001, 0b110), create(0b001, 0b100)],
    present: 0b001,
    starts: 0b011,
    faults: 1,
    reshapes: 2,
    expects: &[
        Witness::SpanBlocksWrite,
        Witness::SpanDivided,
        Witness::ResolveLeavesRest,
        Witness::RangeNotEmpty,
        Witness::KeyMissing,
        Witness::CommitAborted,
        Witness::WaitEnds,
    ],
};

pub(super) const RMDIR_PUT: Scenario = Scenario {
    name: "rmdir-put",
    programs: &[rmdir(0b001, 0b110), put(0b100)],
    starts: 0b001,
    faults: 2,
    expects: &[Witness::SpanBlocksWrite, Witness::SpanDivided, Witness::RangeNotEmpty, Witness::CommitAborted],
    ..RMDIR_CREATE
};

pub(super) const RIVALS: Scenario = Scenario {
    name: "anchors-rivals",
    programs: &[put(0b111), put(0b011), put(0b110)],
    present: 0b111,
    starts: 0b111,
    faults: 0,
    reshapes: 0,
    expects: &[Witness::WaitEnds],
};

const REPEATED: Program = Program { is_idempotent: true, ..put(0b111) };

pub(super) const RETRY: Scenario = Scenario {
    name: "anchors-retry",
    programs: &[REPEATED, REPEATED],
    faults: 2,
    expects: &[
        Witness::WaitEnds,
        Witness::CommitAborted,
        Witness::ClaimReplays,
        Witness::MovedCommitReplays,
        Witness::ClaimRedirected,
        Witness::CommitRedirected,
        Witness::PointerOutlivesCoordinator,
    ],
    ..RIVALS
};

/// All scenarios. The crate's tests explore each of them.
pub const SCENARIOS: &[Scenario] = &[
    RMDIR_CREATE,
    Scenario {
        name: "rmdir-children-first",
        programs: &[rmdir(0b100, 0b011), create(0b100, 0b010)],
        present: 0b100,
        starts: 0b101,
        ..RMDIR_CREATE
    },
    RMDIR_PUT,
    Scenario {
        name: "puts-into-own-spans",
        programs: &[Program { empty: 0b110, ..put(0b010) }, Program { empty: 0b110, ..put(0b100) }],
        faults: 1,
        ..RMDIR_PUT
    },
    RIVALS,
    RETRY,
];
