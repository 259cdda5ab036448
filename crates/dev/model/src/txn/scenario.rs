//! The clients, groups and fault budgets that are explored.

use super::Witness::{self, *};
use super::cut::Cut;
use super::state::{Budget, Client, Id, KEYS, Keys, Phase, State, members};

/// A client's transaction. It reads all of its keys. With a single key, it stands for a plain read or write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Program {
    pub(super) keys: Keys,
    adds: Keys,
    deletes: Keys,
}

impl Program {
    pub(super) const fn writes(self, key: usize) -> bool {
        (self.adds | self.deletes) >> key & 1 == 1
    }

    pub(super) const fn is_read_only(self) -> bool {
        self.adds | self.deletes == 0
    }

    /// Returns the value of a key after the transaction.
    pub(super) const fn written(self, id: Id, key: usize, before: u8) -> u8 {
        if self.deletes >> key & 1 == 1 { 0 } else { before + ((self.adds >> key & 1) << (2 * id.client)) }
    }
}

/// The initial state and the budget of an exploration.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// The name in reports.
    pub name: &'static str,
    pub(super) programs: &'static [Program],
    /// The group of each key. A scenario with a split must leave the last group unused.
    owners: [u8; KEYS],
    budget: Budget,
    /// True if a cut is taken concurrently with the transactions.
    pub has_cut: bool,
    pub(super) expects: &'static [Witness],
}

impl Scenario {
    const fn with_cut(self) -> Self {
        Self { has_cut: true, ..self }
    }

    /// Returns two states. In one, the first group's clock is ahead of the clients' and the other groups' clocks are
    /// behind. In the other, the roles are swapped.
    pub(super) fn initial_states(&self) -> Vec<State> {
        let cut = self.has_cut.then(Cut::default);
        let mut state = State { owners: self.owners, cut, budget: self.budget, ..State::default() };
        for (client, program) in self.programs.iter().enumerate() {
            let keys: Vec<usize> = members(program.keys).collect();
            let starts: Keys = keys.chunk_by(|a, b| self.owners[*a] == self.owners[*b]).map(|part| 1 << part[0]).sum();
            let phase = if program.is_read_only() { Phase::Read } else { Phase::Lock };
            state.clients[client] = Client { phase, starts, is_ordered: starts.count_ones() <= 2, ..Client::default() };
            state.attempts[client][0].revision = 2;
        }
        let with_revisions = |revisions: [u8; 3]| {
            state.groups.iter_mut().zip(revisions).for_each(|(group, revision)| group.revision = revision);
            state
        };
        [[8, 0, 0], [0, 8, 8]].map(with_revisions).into()
    }
}

const A: Keys = 1;
const B: Keys = 2;
const C: Keys = 4;

const fn adds(keys: Keys) -> Program {
    Program { keys, adds: keys, deletes: 0 }
}

const fn reads(keys: Keys) -> Program {
    Program { keys, adds: 0, deletes: 0 }
}

const ALL: Program = adds(A | B | C);
/// Has a different anchor from [`ALL`], and makes a key absent again.
const MOVE: Program = Program { keys: A | B, adds: B, deletes: A };
/// Takes a shared lock.
const GUARDED: Program = Program { keys: A | B, adds: B, deletes: 0 };

const NONE: Budget =
    Budget { faults: u8::MAX, copies: 0, failures: 0, aborts: 0, evictions: 0, split: false, transfer: false };
const EACH_FAULT: Budget = Budget { copies: 1, failures: 1, aborts: 1, evictions: 1, ..NONE };
const EACH_MOVE: Budget = Budget { split: true, transfer: true, ..NONE };
const EVERYTHING: Budget = Budget { split: true, transfer: true, ..EACH_FAULT };

const FAULT_CASES: &[Witness] = &[LatePrepare, AbortAfterForget, CommitAborted, CommitStale];
const MOVE_CASES: &[Witness] = &[CommitCut, IntentMoves, RecordMoves];
const CUT_COPY_CASES: &[Witness] = &[WriteInterruptsCut, CutAppliesIntent, CutSkipsLateIntent, CommitDuringCut];
const CUT_MOVE_CASES: &[Witness] = &[MoveInterruptsCut, IntentMoves, RecordMoves, CutAppliesIntent, CommitDuringCut];

const fn scenario(
    name: &'static str,
    programs: &'static [Program],
    budget: Budget,
    expects: &'static [Witness],
) -> Scenario {
    Scenario { name, programs, owners: [0, 1, 1], budget, has_cut: false, expects }
}

pub(super) const FAULTS: Scenario = scenario("txn-faults", &[ALL], Budget { copies: 2, ..EACH_FAULT }, FAULT_CASES);
pub(super) const MOVES: Scenario = scenario("txn-moves", &[ALL], Budget { copies: 1, ..EACH_MOVE }, MOVE_CASES);
pub(super) const LOCAL: Scenario =
    scenario("txn-local", &[adds(B | C)], Budget { copies: 1, evictions: 1, ..EACH_MOVE }, &[CommitCut, CommitStale]);
pub(super) const READER: Scenario =
    scenario("txn-reader", &[ALL, MOVE, reads(A | C)], Budget { aborts: 1, ..NONE }, &[ValidationFails]);
pub(super) const GET: Scenario =
    scenario("txn-get", &[ALL, MOVE, reads(A)], Budget { copies: 1, ..NONE }, &[ReadPassesIntent]);
pub(super) const WRITER: Scenario =
    scenario("txn-writer", &[ALL, GUARDED, adds(A)], Budget { copies: 1, ..NONE }, &[LatePrepare]);
pub(super) const PARALLEL: Scenario = Scenario {
    owners: [0, 1, 2],
    ..scenario("txn-parallel", &[ALL, ALL], Budget { failures: 1, ..NONE }, &[RestartsInOrder])
};
pub(super) const CUT_COPY: Scenario =
    scenario("cut-copy", &[ALL, adds(A)], Budget { copies: 1, ..NONE }, CUT_COPY_CASES).with_cut();
pub(super) const CUT_MOVES: Scenario = scenario("cut-moves", &[adds(A | C)], EACH_MOVE, CUT_MOVE_CASES).with_cut();

/// The scenarios that the crate's tests explore too.
pub const SMALL: &[Scenario] = &[FAULTS, MOVES, LOCAL, READER, GET, WRITER, PARALLEL, CUT_COPY, CUT_MOVES];

/// The scenarios that need an optimised build.
pub const LARGE: &[Scenario] = &[
    scenario("txn-faults-moves", &[ALL], Budget { faults: 3, ..EVERYTHING }, FAULT_CASES),
    scenario("txn-reader-faults", &[ALL, MOVE, reads(A | C)], Budget { faults: 3, ..EACH_FAULT }, FAULT_CASES),
    scenario("txn-writer-faults", &[ALL, GUARDED, adds(A)], EACH_FAULT, FAULT_CASES),
    Scenario { name: "txn-parallel-faults", budget: Budget { faults: 2, ..EACH_FAULT }, ..PARALLEL },
    scenario("txn-reader-moves", &[ALL, MOVE, reads(A | C)], EACH_MOVE, MOVE_CASES),
    scenario("txn-writer-moves", &[ALL, GUARDED, adds(A)], Budget { faults: 1, ..EVERYTHING }, MOVE_CASES),
    scenario("cut-faults", &[ALL], FAULTS.budget, CUT_COPY_CASES).with_cut(),
    scenario("cut-writers", &[ALL, MOVE, GUARDED], Budget { faults: 1, ..EACH_FAULT }, CUT_COPY_CASES).with_cut(),
    scenario("cut-copy-moves", &[ALL], MOVES.budget, CUT_MOVE_CASES).with_cut(),
];
