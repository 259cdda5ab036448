//! Takes a cut in three rounds: `Probe`, `Hold` and `Pin`. A mark uses variants of the first and the last. A range cut
//! in one group first tries a single `PinAlone`.

use super::sweep::mark_of;
use super::{
    CutAction, CutCall, CutCommand, CutCursor, CutFailure, CutId, CutOutcome, CutProtocol, CutScope, GroupMark,
    MAX_CUT_TTL, MAX_HOLD, MAX_RANGE_HOLD, MAX_RANGE_TTL, Sweep,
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

/// The kind of result that a [`CutCoordinator`] produces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CutKind {
    /// A snapshot. Later writes can have versions below the cut's.
    Plain,
    /// A snapshot whose version is a *mark*: exactly the changes that committed before it have versions up to it.
    Marked,
    /// A mark without views. Its parts cannot be read.
    MarkOnly,
}

impl CutKind {
    fn probe(self, id: CutId) -> CutAction {
        match self {
            Self::Plain => CutAction::Probe { id },
            Self::Marked | Self::MarkOnly => CutAction::ProbeMark { id, has_views: self == Self::Marked },
        }
    }
}

/// A snapshot of the whole ring, or of a range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cut {
    /// The ID.
    pub id: CutId,
    /// An upper bound on all versions that its groups assigned before the cut.
    pub version: Version,
    /// The parts, in ring order. They cover the ring or the range without gaps or overlaps.
    pub parts: Vec<CutPart>,
}

/// A span of positions that one group served at the time of a cut.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CutPart {
    /// The cursor of the part's first page.
    pub cursor: CutCursor,
    /// The estimated number of keys. In a range cut, both estimates include the group's keys outside the range.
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
    kind: CutKind,
    scope: Option<CutScope>,
    /// For a range cut: the sorted range starts that the caller knows of.
    routes: Vec<Position>,
    hold_ms: u32,
    ttl_ms: u32,
    round: Round,
    /// The sweep of the latest `Probe` or `Hold` round.
    sweep: Sweep,
    calls: Vec<CutCall>,
}

impl CutCoordinator {
    /// Starts a plain cut. `request` must be random. See [`Sweep::new`] for `starts`.
    pub fn new(request: u64, hold: Duration, ttl: Duration, starts: impl IntoIterator<Item = Position>) -> Self {
        Self::of_kind(CutKind::Plain, request, hold, ttl, starts)
    }

    /// Like [`Self::new`], for any kind of cut.
    pub fn of_kind(
        kind: CutKind,
        request: u64,
        hold: Duration,
        ttl: Duration,
        starts: impl IntoIterator<Item = Position>,
    ) -> Self {
        let id = CutId { request, attempt: 0 };
        let [hold_ms, ttl_ms] = [hold.min(MAX_HOLD), ttl.min(MAX_CUT_TTL)].map(|span| span.as_millis() as u32);
        let sweep = Sweep::new(kind.probe(id), starts);
        let (routes, calls) = Default::default();
        Self { id, kind, scope: None, routes, hold_ms, ttl_ms, round: Round::Probe, sweep, calls }
    }

    /// Like [`Self::new`], for a range cut.
    pub fn of_range(
        scope: CutScope,
        request: u64,
        hold: Duration,
        ttl: Duration,
        starts: impl IntoIterator<Item = Position>,
    ) -> Self {
        let mut cut = Self::new(request, hold.min(MAX_RANGE_HOLD), ttl.min(MAX_RANGE_TTL), []);
        cut.routes.extend(starts);
        cut.routes.sort();
        cut.sweep = Sweep::new(CutAction::Probe { id: cut.id }.within(Some(&scope)), cut.routes.clone());
        if cut.sweep.asked().len() == 1 || cut.routes.len() == 1 {
            // The range probably lies in one group, so a `PinAlone` replaces all rounds of the first attempt.
            cut.sweep.take_calls();
            let (at, pin) = (scope.scan.edge(), CutAction::PinAlone { id: cut.id, ttl_ms: cut.ttl_ms });
            cut.round = Round::Pin { pending: BTreeSet::from([at.clone()]), pinned: Vec::new() };
            cut.calls.push(call(at, pin.within(Some(&scope))));
        }
        Self { scope: Some(scope), ..cut }
    }

    /// Returns the ID of the current attempt.
    #[must_use]
    pub const fn id(&self) -> CutId {
        self.id
    }

    fn awaits(&self, command: &CutCommand) -> bool {
        match (&self.round, command.action.step()) {
            (
                Round::Pin { pending, .. },
                CutAction::Pin { id, .. } | CutAction::PinAlone { id, .. } | CutAction::Mark { id, .. },
            ) => *id == self.id && pending.contains(&command.at),
            _ => self.sweep.awaits(command),
        }
    }

    /// Advances the attempt. The first failure ends it at once, so that no group stays paused in vain.
    fn advance(&mut self, command: &CutCommand, outcome: Option<CutOutcome>) -> Result<Option<Cut>, CutFailure> {
        let mark = mark_of(command, outcome.as_ref())?.clone();
        match &mut self.round {
            Round::Probe => {
                if let Some(marks) = self.sweep.on_outcome(command, outcome).transpose()? {
                    let hold = CutAction::Hold { id: self.id, hold_ms: self.hold_ms }.within(self.scope.as_ref());
                    self.sweep = Sweep::new(hold, marks.into_iter().map(|mark| mark.served.start));
                    self.round = Round::Hold(BTreeMap::new());
                }
            }
            Round::Hold(unfinished) => {
                let (committed, writers, anchors) = match outcome {
                    Some(CutOutcome::Held { committed, writers, .. }) => (committed, writers, Vec::new()),
                    Some(CutOutcome::HeldRange { committed, writers, anchors, .. }) => (committed, writers, anchors),
                    _ => return Err(CutFailure::Interrupted),
                };
                for anchor in anchors {
                    let route = self.routes.partition_point(|start| *start <= anchor);
                    self.sweep.include(anchor, route);
                }
                unfinished.insert(mark.group, Unfinished { committed, writers });
                if planted::on(Bug::PinBeforeAllHeld) {
                    let decisions = unfinished.values().flat_map(|group| &group.committed).copied().collect();
                    let pin = CutAction::Pin { id: self.id, held: mark.clone(), decisions, ttl_ms: self.ttl_ms };
                    self.calls.push(call(mark.served.start.clone(), pin.within(self.scope.as_ref())));
                }
                if let Some(marks) = self.sweep.on_outcome(command, Some(CutOutcome::Done { mark })).transpose()? {
                    let unfinished = std::mem::take(unfinished);
                    if planted::on(Bug::PinBeforeAllHeld) {
                        return self
                            .pin(marks.clone(), &unfinished)
                            .map(|()| Some(assemble(self.id, self.kind, self.scope.as_ref(), &marks)));
                    }
                    self.pin(marks, &unfinished)?;
                }
            }
            Round::Pin { pending, pinned } => {
                pending.remove(&command.at);
                pinned.push(mark);
                return Ok(pending.is_empty().then(|| assemble(self.id, self.kind, self.scope.as_ref(), pinned)));
            }
        }
        Ok(None)
    }

    /// Sends the `Pin`s. All `Hold`s have been answered, and this moment is the cut's linearization point.
    fn pin(&mut self, mut marks: Vec<GroupMark>, unfinished: &BTreeMap<GroupId, Unfinished>) -> Result<(), CutFailure> {
        marks.sort_by(|a, b| a.served.start.cmp(&b.served.start));
        let pending: BTreeSet<Position> = marks.iter().map(|mark| mark.served.start.clone()).collect();
        let is_covered = match &self.scope {
            Some(scope) => scope.is_covered_by(marks.iter().map(|mark| &mark.served)),
            None => marks.iter().zip(marks.iter().cycle().skip(1)).all(|(a, b)| a.served.end == b.served.start),
        };
        if !is_covered || pending.len() < marks.len() {
            return Err(CutFailure::Interrupted);
        }
        let committed: BTreeMap<TxnId, Decision> =
            unfinished.values().flat_map(|group| &group.committed).copied().collect();
        let committed = committed.or_bug(Bug::CutOmitsDecisions, BTreeMap::new);
        let (id, ttl_ms, to) = (self.id, self.ttl_ms, highest_revision(&marks));
        for held in marks {
            let writers = unfinished[&held.group].writers.iter();
            let decisions = writers.filter_map(|id| Some((*id, *committed.get(id)?))).collect();
            let at = held.served.start.clone();
            let action = match self.kind {
                CutKind::Plain => CutAction::Pin { id, held, decisions, ttl_ms },
                CutKind::Marked => CutAction::Mark { id, held, decisions, ttl_ms, to },
                CutKind::MarkOnly => CutAction::Mark { id, held, decisions: Vec::new(), ttl_ms: 0, to },
            };
            self.calls.push(call(at, action.within(self.scope.as_ref())));
        }
        self.round = Round::Pin { pending, pinned: Vec::new() };
        Ok(())
    }

    /// Frees a failed attempt, and starts another one if that can help. Otherwise returns the failure.
    fn retry(&mut self, failure: CutFailure) -> Option<CutFailure> {
        let starts = self.sweep.asked().clone();
        if !matches!(self.round, Round::Probe) {
            let free = CutAction::Free { id: self.id }.within(self.scope.as_ref());
            self.calls.extend(starts.iter().map(|at| CutCall { is_awaited: false, ..call(at.clone(), free.clone()) }));
        }
        if failure != CutFailure::Interrupted || self.id.attempt + 1 == MAX_ATTEMPTS {
            return Some(failure);
        }
        let delay = RETRY_DELAY * (1 << self.id.attempt);
        self.id.attempt += 1;
        self.sweep = Sweep::new(self.kind.probe(self.id).within(self.scope.as_ref()), starts).delayed(delay);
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

const fn call(at: Position, action: CutAction) -> CutCall {
    CutCall { command: CutCommand { at, action }, delay: Duration::ZERO, is_awaited: true }
}

fn highest_revision(groups: &[GroupMark]) -> Version {
    groups.iter().map(|group| group.revision).max().unwrap_or_default()
}

/// Builds the cut from the outcomes of the `Pin`s. A range that wraps around the end of the ring becomes two parts.
fn assemble(id: CutId, kind: CutKind, scope: Option<&CutScope>, pinned: &[GroupMark]) -> Cut {
    let mut parts = Vec::new();
    for mark in pinned {
        let spans = scope.map_or_else(|| mark.served.spans(), |scope| scope.spans_in(&mark.served));
        let count = spans.len().or_bug(Bug::CutOmitsWrappedSpan, || 1);
        parts.extend(spans.into_iter().take(count).map(|(from, to)| CutPart {
            cursor: CutCursor { id, group: mark.group, slot: mark.slot, nodes: mark.members.clone(), from, to },
            keys: mark.keys / count as u64,
            bytes: mark.bytes / count as u64,
        }));
    }
    parts.sort_by(|a, b| a.cursor.from.cmp(&b.cursor.from));
    let version = match kind {
        CutKind::Plain => pinned.iter().map(|mark| mark.revision.max(mark.clock)).max().unwrap_or_default(),
        // Each group reports its revision before the raise, which equals that of its `Hold`.
        CutKind::Marked | CutKind::MarkOnly => highest_revision(pinned),
    };
    Cut { id, version: version.or_bug(Bug::CutVersionOfOneGroup, || pinned[0].revision), parts }
}
