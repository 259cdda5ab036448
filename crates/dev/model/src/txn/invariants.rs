//! The properties of the transaction protocol.

use super::actions::Step;
use super::state::{Client, Id, KEYS, Phase, Values, members};

/// A violated property.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Violation {
    /// A key's value differs from the result of the serial execution. A committed intent counts as already applied.
    NotAtomic,
    /// A transaction has committed twice.
    CommittedTwice,
    /// A client has read values that the serial execution did not have at the required moment.
    WrongRead,
    /// A client has reported "applied" or "not applied", and the opposite is true.
    WrongReport,
    /// A write has lowered a key's version.
    VersionFalls,
    /// A client can proceed only after a timeout.
    Deadlock,
    /// All clients have ended, and an intent or commit record may stay forever.
    Leftover,
    /// A key is in no part of a cut.
    IncompleteCut,
    /// A cut has values that the serial execution did not have at any single moment while the cut was taken.
    WrongCut,
    /// A cut contains a version above the one that it reports.
    CutVersionTooLow,
}

/// A situation that a scenario must reach, so that it cannot pass vacuously.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Witness {
    /// A copy of a `Prepare` locks a key again after the decision was applied to it.
    LatePrepare,
    /// An `Abort` arrives after the commit record was removed.
    AbortAfterForget,
    /// A `Commit` arrives after an `Abort`.
    CommitAborted,
    /// A `Commit` is rejected because a lane was evicted.
    CommitStale,
    /// A `Commit` names keys of two groups.
    CommitCut,
    /// An attempt that is not allowed to wait meets a lock, and restarts to lock its keys in ring order.
    RestartsInOrder,
    /// A key changes between the two reads of a read-only transaction.
    ValidationFails,
    /// A single-key read ignores an intent that is newer than the one for which it waited.
    ReadPassesIntent,
    /// A range transfer moves an intent.
    IntentMoves,
    /// A range transfer moves a commit record.
    RecordMoves,
    /// A group's revision changes between a `Hold` and a `Pin`.
    WriteInterruptsCut,
    /// A group's range changes between a `Hold` and a `Pin`.
    MoveInterruptsCut,
    /// A view shows a committed intent as written.
    CutAppliesIntent,
    /// A view ignores an intent that a late copy of a committed `Prepare` has created.
    CutSkipsLateIntent,
    /// A cut succeeds although a transaction has committed since its first `Hold`.
    CommitDuringCut,
}

impl Step<'_> {
    pub(super) fn require(&mut self, holds: bool, violation: Violation) {
        self.state.violation = self.state.violation.or((!holds).then_some(violation));
    }

    /// Appends a committing transaction to the serial execution. `read` holds the values that it has seen.
    pub(super) fn run_serially(&mut self, id: Id, read: Values) {
        let (program, client) = (self.program(id), usize::from(id.client));
        // A reader may release its locks while a copy of its `Commit` is in flight. Nobody uses that copy's result.
        let sender = self.state.clients[client];
        if program.is_read_only() && (sender.has_ended() || sender.sequence != id.sequence) {
            return;
        }
        self.require(self.state.commits[client] == 0, Violation::CommittedTwice);
        self.require(members(program.keys).all(|key| read[key] == self.state.serial[key]), Violation::WrongRead);
        if !program.is_read_only() {
            self.state.commits[client] += 1;
            self.state.serial = std::array::from_fn(|key| program.written(id, key, self.state.serial[key]));
            self.state.cut.iter_mut().for_each(|cut| cut.on_commit(self.state.serial));
            for reader in self.state.clients.iter_mut().filter(|reader| reader.allowed[0].is_some()) {
                reader.allowed.rotate_right(1);
                reader.allowed[0] = Some(self.state.serial);
            }
        }
    }

    pub(super) fn violation(&self) -> Option<Violation> {
        let state = &self.state;
        let mut reports = state.clients.iter().map(|client| client.phase).zip(state.commits);
        if state.violation.is_some() {
            state.violation
        } else if reports.any(|report| matches!(report, (Phase::Applied, 0) | (Phase::NotApplied, 1..))) {
            Some(Violation::WrongReport)
        } else if (0..KEYS).any(|key| self.resolved_value(key) != state.serial[key]) {
            Some(Violation::NotAtomic)
        } else if self.can_progress() {
            None
        } else if !state.clients.iter().all(Client::has_ended) {
            Some(Violation::Deadlock)
        } else {
            state
                .attempts()
                .any(|(_, it)| it.record.is_some() || it.intents != [0; KEYS])
                .then_some(Violation::Leftover)
        }
    }

    /// Returns the value that a key has once the commit records have been delivered to it.
    fn resolved_value(&self, key: usize) -> u8 {
        let locks = self.state.attempts().filter(|(_, attempt)| attempt.intents[key] > 0);
        let committed = locks.filter(|(_, attempt)| attempt.record.is_some_and(|keys| keys >> key & 1 == 1));
        committed.fold(self.state.values[key], |value, (id, _)| self.program(id).written(id, key, value))
    }

    fn can_progress(&self) -> bool {
        let mut actions = Vec::with_capacity(32);
        self.actions(&mut actions);
        actions.into_iter().any(|action| action.is_progress() && self.after(action).is_some_and(|it| it != self.state))
    }
}
