//! Takes a cut in three rounds: `Probe`, `Hold` and `Pin`.

use super::sweep::mark_of;
use super::{
    CutAction, CutCall, CutCommand, CutCursor, CutFailure, CutId, CutOutcome, CutProtocol, GroupMark, MAX_CUT_TTL,
    MAX_HOLD, Sweep,
};
use crate::planted::{self, Bug, OrBug};
use crate::ring::Position;
use crate::txn::{Decision, TxnId};
use crate::types::{GroupId, Version};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of attempts of one request.
const MAX_ATTEMPTS: u8 = 5;

/// The delay before the second attempt. It doubles for each further attempt.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A snapshot of the whole ring.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cut {
    /// The ID.
    pub id: CutId,
    /// An upper bound on all versions that were assigned before the cut.
    pub version: Version,
    /// The parts, in ring order. They cover the ring without gaps or overlaps.
    pub parts: Vec<CutPart>,
}

/// A span of positions that one group served at the time of a cut.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CutPart {
    /// The cursor of the part's first page.
    pub cursor: CutCursor,
    /// The estimated number of keys.
    pub keys: u64,
    /// The estimated size of the keys and values.
    pub bytes: u64,
}

/// The unfinished transactions of a group, from the outcome of its `Hold`.
#[derive(Debug)]
struct Unfinished {
    committed: Vec<(TxnId, Decision)>,
    writers: Vec<TxnId>,
}

#[derive(Debug)]
enum Round {
    Probe,
    Hold(BTreeMap<GroupId, Unfinished>),
    Pin { pending: BTreeSet<Position>, pinned: Vec<GroupMark> },
}

/// The state machine that takes one cut.
#[derive(Debug)]
pub struct CutCoordinator {
    id: CutId,
    hold_ms: u32,
    ttl_ms: u32,
    round: Round,
    /// The sweep of the latest `Probe` or `Hold` round.
    sweep: Sweep,
    calls: Vec<CutCall>,
}

impl CutCoordinator {
    /// Starts a cut. `request` must be random. See [`Sweep::new`] for `starts`.
    pub fn new(request: u64, hold: Duration, ttl: Duration, starts: impl IntoIterator<Item = Position>) -> Self {
        let id = CutId { request, attempt: 0 };
        let [hold_ms, ttl_ms] = [hold.min(MAX_HOLD), ttl.min(MAX_CUT_TTL)].map(|span| span.as_millis() as u32);
        let sweep = Sweep::new(CutAction::Probe { id }, starts);
        Self { id, hold_ms, ttl_ms, round: Round::Probe, sweep, calls: Vec::new() }
    }

    /// Returns the ID of the current attempt.
    #[must_use]
    pub const fn id(&self) -> CutId {
        self.id
    }

    fn awaits(&self, command: &CutCommand) -> bool {
        match (&self.round, &command.action) {
            (Round::Pin { pending, .. }, CutAction::Pin { id, .. }) => *id == self.id && pending.contains(&command.at),
            _ => self.sweep.awaits(command),
        }
    }

    /// Advances the attempt. The first failure ends it at once, so that no group stays paused in vain.
    fn advance(&mut self, command: &CutCommand, outcome: Option<CutOutcome>) -> Result<Option<Cut>, CutFailure> {
        let mark = mark_of(command, outcome.as_ref())?.clone();
        match &mut self.round {
            Round::Probe => {
                if let Some(marks) = self.sweep.on_outcome(command, outcome).transpose()? {
                    let hold = CutAction::Hold { id: self.id, hold_ms: self.hold_ms };
                    self.sweep = Sweep::new(hold, marks.into_iter().map(|mark| mark.served.start));
                    self.round = Round::Hold(BTreeMap::new());
                }
            }
            Round::Hold(unfinished) => {
                let Some(CutOutcome::Held { committed, writers, .. }) = outcome else {
                    return Err(CutFailure::Interrupted);
                };
                unfinished.insert(mark.group, Unfinished { committed, writers });
                if planted::on(Bug::PinBeforeAllHeld) {
                    let decisions = unfinished.values().flat_map(|group| &group.committed).copied().collect();
                    self.calls.push(pin_call(self.id, mark.clone(), decisions, self.ttl_ms));
                }
                if let Some(marks) = self.sweep.on_outcome(command, Some(CutOutcome::Done { mark })).transpose()? {
                    let unfinished = std::mem::take(unfinished);
                    if planted::on(Bug::PinBeforeAllHeld) {
                        return self.pin(marks.clone(), &unfinished).map(|()| Some(assemble(self.id, &marks)));
                    }
                    self.pin(marks, &unfinished)?;
                }
            }
            Round::Pin { pending, pinned } => {
                pending.remove(&command.at);
                pinned.push(mark);
                return Ok(pending.is_empty().then(|| assemble(self.id, pinned)));
            }
        }
        Ok(None)
    }

    /// Sends the `Pin`s. All `Hold`s have been answered, and this moment is the cut's linearization point.
    fn pin(&mut self, mut marks: Vec<GroupMark>, unfinished: &BTreeMap<GroupId, Unfinished>) -> Result<(), CutFailure> {
        marks.sort_by(|a, b| a.served.start.cmp(&b.served.start));
        let pending: BTreeSet<Position> = marks.iter().map(|mark| mark.served.start.clone()).collect();
        let are_adjacent = marks.iter().zip(marks.iter().cycle().skip(1)).all(|(a, b)| a.served.end == b.served.start);
        if !are_adjacent || pending.len() < marks.len() {
            return Err(CutFailure::Interrupted);
        }
        let committed: BTreeMap<TxnId, Decision> =
            unfinished.values().flat_map(|group| &group.committed).copied().collect();
        let committed = committed.or_bug(Bug::CutOmitsDecisions, BTreeMap::new);
        for held in marks {
            let writers = unfinished[&held.group].writers.iter();
            let decisions = writers.filter_map(|id| Some((*id, *committed.get(id)?))).collect();
            self.calls.push(pin_call(self.id, held, decisions, self.ttl_ms));
        }
        self.round = Round::Pin { pending, pinned: Vec::new() };
        Ok(())
    }

    /// Frees a failed attempt, and starts another one if that can help. Otherwise returns the failure.
    fn retry(&mut self, failure: CutFailure) -> Option<CutFailure> {
        let starts = self.sweep.asked().clone();
        if !matches!(self.round, Round::Probe) {
            let frees = Sweep::new(CutAction::Free { id: self.id }, starts.clone()).take_calls();
            self.calls.extend(frees.into_iter().map(|call| CutCall { is_awaited: false, ..call }));
        }
        if failure != CutFailure::Interrupted || self.id.attempt + 1 == MAX_ATTEMPTS {
            return Some(failure);
        }
        let delay = RETRY_DELAY * (1 << self.id.attempt);
        self.id.attempt += 1;
        self.sweep = Sweep::new(CutAction::Probe { id: self.id }, starts).delayed(delay);
        self.round = Round::Probe;
        None
    }
}

impl CutProtocol for CutCoordinator {
    type Output = Cut;

    fn take_calls(&mut self) -> Vec<CutCall> {
        self.calls.drain(..).chain(self.sweep.take_calls()).collect()
    }

    fn on_outcome(&mut self, command: &CutCommand, outcome: Option<CutOutcome>) -> Option<Result<Cut, CutFailure>> {
        if !self.awaits(command) {
            return None;
        }
        match self.advance(command, outcome) {
            Ok(cut) => cut.map(Ok),
            Err(failure) => self.retry(failure).map(Err),
        }
    }
}

fn pin_call(id: CutId, held: GroupMark, decisions: Vec<(TxnId, Decision)>, ttl_ms: u32) -> CutCall {
    let command = CutCommand { at: held.served.start.clone(), action: CutAction::Pin { id, held, decisions, ttl_ms } };
    CutCall { command, delay: Duration::ZERO, is_awaited: true }
}

/// Builds the cut from the outcomes of the `Pin`s. A range that wraps around the end of the ring becomes two parts.
fn assemble(id: CutId, pinned: &[GroupMark]) -> Cut {
    let mut parts = Vec::new();
    for mark in pinned {
        let spans = mark.served.spans();
        let count = spans.len().or_bug(Bug::CutOmitsWrappedSpan, || 1);
        parts.extend(spans.into_iter().take(count).map(|(from, to)| CutPart {
            cursor: CutCursor { id, group: mark.group, slot: mark.slot, nodes: mark.members.clone(), from, to },
            keys: mark.keys / count as u64,
            bytes: mark.bytes / count as u64,
        }));
    }
    parts.sort_by(|a, b| a.cursor.from.cmp(&b.cursor.from));
    let version = pinned.iter().map(|mark| mark.revision.max(mark.clock)).max().unwrap_or_default();
    Cut { id, version: version.or_bug(Bug::CutVersionOfOneGroup, || pinned[0].revision), parts }
}
