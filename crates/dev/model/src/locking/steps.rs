//! The protocol of range conditions and moved anchors. A method returns `None` if its step is not possible now.

use super::scenario::Program;
use super::state::{Attempt, Coordinator, Outcome, State};
use super::{Mistake, Scenario, Violation, Witness};
use crate::txn::state::{KEYS, Keys, members};
use std::sync::atomic::{AtomicU32, Ordering};

/// A transition. Except in `Reshape`, the first number is an index into the state's attempts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    /// The coordinator sends its next request, and receives the reply.
    Call(usize),
    /// The request takes effect, but the coordinator must repeat it.
    LoseReply(usize),
    /// A `Commit` at a moved anchor has waited for its bounded time.
    StopWaiting(usize),
    Die(usize),
    Abort(usize),
    /// A `Resolve` reaches the group that starts at this key.
    Resolve(usize, usize),
    /// The boundary before this key appears or disappears.
    Reshape(usize),
}

enum Reply {
    /// A vote or a page, as the coordinator's state after it.
    Continue(Coordinator),
    /// The outcome of this attempt, or a replayed verdict.
    Finished,
    /// The attempt cannot commit. The next one must use this anchor.
    Restart(usize),
}

/// Returns the actions that count as progress. Only an attempt without a coordinator may rely on its intents' timeout.
pub(super) fn progress(state: &State) -> Vec<Action> {
    let mut actions = Vec::new();
    for (at, attempt) in state.attempts.iter().enumerate() {
        if attempt.coordinator.is_some() {
            actions.extend([Action::Call(at), Action::StopWaiting(at)]);
        } else if attempt.unresolved == 0 {
            actions.push(Action::Abort(at));
        }
        let groups = members(state.starts).filter(|start| state.group(*start) & attempt.unresolved != 0);
        actions.extend(groups.map(|start| Action::Resolve(at, start)));
    }
    actions
}

/// Returns the faults and range changes that the budget still allows.
pub(super) fn faults(state: &State) -> Vec<Action> {
    let mut actions = Vec::new();
    for (at, attempt) in state.attempts.iter().enumerate() {
        if state.faults > 0 && attempt.coordinator.is_some() {
            actions.extend([Action::LoseReply(at), Action::Die(at)]);
            if attempt.held() != 0 && attempt.unresolved == 0 {
                actions.push(Action::Abort(at));
            }
        }
    }
    if state.reshapes > 0 {
        actions.extend((1..KEYS).map(Action::Reshape));
    }
    actions
}

/// Releases an attempt's intents, and begins the next attempt if there is a `successor`.
fn leave(state: &mut State, at: usize, successor: Option<Coordinator>) {
    let attempt = state.attempts[at];
    state.attempts[at] = Attempt { coordinator: None, unresolved: attempt.held(), ..attempt };
    state.attempts.push(Attempt { client: attempt.client, coordinator: successor, ..Attempt::default() });
}

pub(super) struct Rules {
    pub(super) scenario: Scenario,
    pub(super) mistake: Option<Mistake>,
    /// A bit set of the witnesses reached so far.
    pub(super) seen: AtomicU32,
}

impl Rules {
    pub(super) fn after(&self, mut state: State, action: Action) -> Option<State> {
        match action {
            Action::Call(at) => self.call(&mut state, at)?,
            Action::LoseReply(at) => {
                self.request(&mut state, at)?;
                state.faults -= 1;
            }
            Action::StopWaiting(at) => self.stop_waiting(&mut state, at)?,
            Action::Die(at) => {
                state.attempts[at].coordinator = None;
                state.faults -= 1;
            }
            Action::Abort(at) => {
                let attempt = state.attempts[at];
                let outcome = attempt.outcome.or(Some(Outcome::Aborted));
                state.attempts[at] = Attempt { outcome, unresolved: attempt.held(), ..attempt };
                state.faults -= u8::from(attempt.coordinator.is_some());
            }
            Action::Resolve(at, start) => self.resolve(&mut state, at, start),
            Action::Reshape(key) => self.reshape(&mut state, key),
        }
        state.attempts.retain(|attempt| attempt.coordinator.is_some() || attempt.held() != 0);
        state.attempts.sort_unstable();
        Some(state)
    }

    fn call(&self, state: &mut State, at: usize) -> Option<()> {
        let prepares_all = state.attempts[at].coordinator?.prepares_all;
        match self.request(state, at)? {
            Reply::Continue(coordinator) => state.attempts[at].coordinator = Some(coordinator),
            Reply::Finished => leave(state, at, None),
            Reply::Restart(anchor) => {
                leave(state, at, Some(Coordinator { anchor, prepares_all, ..Coordinator::default() }));
            }
        }
        Some(())
    }

    fn stop_waiting(&self, state: &mut State, at: usize) -> Option<()> {
        let (coordinator, program) = (state.attempts[at].coordinator?, self.program(&state.attempts[at]));
        let is_committing = coordinator.prepared | coordinator.deciding() == program.keys();
        let is_bounded = coordinator.anchor != program.home() && !self.has(Mistake::WaitUnbounded);
        if !is_committing || !is_bounded || self.request(state, at).is_some() {
            return None;
        }
        self.witness(Witness::WaitEnds, true);
        leave(
            state,
            at,
            Some(Coordinator { anchor: coordinator.anchor, prepares_all: true, ..Coordinator::default() }),
        );
        Some(())
    }

    /// Applies the coordinator's next request. A request that must wait changes nothing.
    fn request(&self, state: &mut State, at: usize) -> Option<Reply> {
        let (mut coordinator, program) = (state.attempts[at].coordinator?, self.program(&state.attempts[at]));
        let unprepared = program.keys() & !coordinator.deciding() & !coordinator.prepared;
        let unscanned = program.empty & !coordinator.scanned;
        if unscanned != 0 && (unprepared == 0 || self.has(Mistake::ScanBeforePrepare)) {
            let page = state.first_part(unscanned);
            coordinator.scanned |= page;
            coordinator.is_false |= program.failures(state.present) & page != 0;
            Some(Reply::Continue(coordinator))
        } else if unprepared != 0 {
            let part = state.first_part(unprepared);
            self.prepare(state, at, coordinator, part)
        } else {
            self.commit(state, at, coordinator)
        }
    }

    fn prepare(&self, state: &mut State, at: usize, mut coordinator: Coordinator, part: Keys) -> Option<Reply> {
        let (program, anchor) = (self.program(&state.attempts[at]), coordinator.anchor);
        let home: Keys = 1 << program.home();
        let is_moved = anchor != program.home();
        let claims = program.is_idempotent && is_moved && part & home != 0 && !self.has(Mistake::NoClaim);
        if claims && state.verdicts & home != 0 {
            self.witness(Witness::ClaimReplays, true);
            return Some(Reply::Finished);
        }
        if let Some(other) = state.pointer.filter(|other| claims && *other != anchor) {
            let coordinators = state.attempts.iter().filter(|attempt| attempt.coordinator.is_some()).count();
            self.witness(Witness::ClaimRedirected, true);
            self.witness(Witness::PointerOutlivesCoordinator, coordinators == 1 && state.verdicts == 0);
            return Some(Reply::Restart(other));
        }
        if self.is_blocked(state, at, part) {
            return None;
        }
        if claims {
            state.pointer = Some(anchor);
        }
        state.attempts[at].locked |= part & (program.exists | program.writes());
        if let Some(start) = members(part & program.empty).next() {
            state.attempts[at].spans[start] |= part & program.empty;
        }
        coordinator.prepared |= part;
        coordinator.is_false |= program.failures(state.present) & part & program.exists != 0;
        Some(Reply::Continue(coordinator))
    }

    fn commit(&self, state: &mut State, at: usize, coordinator: Coordinator) -> Option<Reply> {
        let (program, anchor) = (self.program(&state.attempts[at]), coordinator.anchor);
        if let Some(outcome) = state.attempts[at].outcome {
            self.witness(Witness::CommitAborted, outcome == Outcome::Aborted);
            return Some(if outcome == Outcome::Aborted { Reply::Restart(anchor) } else { Reply::Finished });
        }
        if program.is_idempotent && members(state.verdicts).any(|key| key == anchor) {
            self.witness(Witness::MovedCommitReplays, anchor != program.home());
            return Some(Reply::Finished);
        }
        let follows = program.is_idempotent && anchor == program.home() && !self.has(Mistake::CommitIgnoresPointer);
        if follows && let Some(other) = state.pointer {
            self.witness(Witness::CommitRedirected, true);
            return Some(Reply::Restart(other));
        }
        if self.is_blocked(state, at, coordinator.deciding()) {
            return None;
        }
        self.decide(state, at, coordinator);
        Some(Reply::Finished)
    }

    fn decide(&self, state: &mut State, at: usize, coordinator: Coordinator) {
        let (attempt, part) = (state.attempts[at], coordinator.deciding());
        let program = self.program(&attempt);
        let is_false = coordinator.is_false || program.failures(state.present) & part != 0;
        let serial_failures = program.failures(state.serial);
        self.witness(Witness::RangeNotEmpty, serial_failures & program.empty != 0);
        self.witness(Witness::KeyMissing, serial_failures & program.exists != 0);
        if is_false != (serial_failures != 0) {
            state.violation = Some(Violation::WrongBranch);
        }
        if program.is_idempotent {
            if state.verdicts != 0 {
                state.violation = Some(Violation::CommittedTwice);
            }
            state.verdicts |= 1 << coordinator.anchor;
        }
        if !is_false {
            state.present = program.written(part, state.present);
            state.serial = program.written(program.keys(), state.serial);
        }
        let outcome = Some(if is_false { Outcome::ConditionFalse } else { Outcome::Applied });
        state.attempts[at] = Attempt { outcome, unresolved: attempt.held(), ..attempt };
    }

    fn resolve(&self, state: &mut State, at: usize, start: usize) {
        let mut attempt = state.attempts[at];
        let (part, spanned) = (attempt.unresolved & state.group(start), state.spanned(&attempt));
        self.witness(Witness::ResolveLeavesRest, spanned & part != 0 && spanned & attempt.unresolved & !part != 0);
        if attempt.outcome == Some(Outcome::Applied) {
            state.present = self.program(&attempt).written(part & attempt.locked, state.present);
        }
        members(part).for_each(|key| attempt.spans[key] = 0);
        attempt.locked &= !part;
        attempt.unresolved &= !part;
        state.attempts[at] = attempt;
    }

    fn reshape(&self, state: &mut State, key: usize) {
        let below: Keys = (1 << key) - 1;
        state.reshapes -= 1;
        state.starts ^= 1 << key;
        if self.has(Mistake::RecordUndivided) {
            return;
        }
        // A merge divides nothing, because no record straddles an existing boundary.
        for attempt in &mut state.attempts {
            for start in members(below) {
                let rest = attempt.spans[start] & !below;
                self.witness(Witness::SpanDivided, rest != 0);
                attempt.spans[start] &= below;
                attempt.spans[key] |= rest;
            }
        }
    }

    /// Returns true if another attempt's intent conflicts with this attempt's use of `part`.
    fn is_blocked(&self, state: &State, at: usize, part: Keys) -> bool {
        let program = self.program(&state.attempts[at]);
        let ignores_spans = self.has(Mistake::PutIgnoresSpans) && program.keys().is_power_of_two();
        state.attempts.iter().enumerate().filter(|(index, _)| *index != at).any(|(_, other)| {
            let meets_span = !ignores_spans && part & program.writes() & state.spanned(other) != 0;
            self.witness(Witness::SpanBlocksWrite, meets_span);
            meets_span || part & other.locked & (program.writes() | self.program(other).writes()) != 0
        })
    }

    fn program(&self, attempt: &Attempt) -> Program {
        self.scenario.programs[attempt.client]
    }

    fn has(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    fn witness(&self, witness: Witness, is_reached: bool) {
        if is_reached {
            self.seen.fetch_or(1 << witness as u32, Ordering::Relaxed);
        }
    }
}
