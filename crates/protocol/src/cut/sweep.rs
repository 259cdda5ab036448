//! Sends one action to the owners of all positions of the ring or of a range, even while groups split and merge.

use super::{CutAction, CutCall, CutCommand, CutId, CutOutcome, GroupMark};
use crate::planted::{Bug, OrBug};
use crate::ring::Position;
use crate::types::GroupId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The reason why a cut or a sweep has failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CutFailure {
    /// The owner of this position gave no outcome before the deadline.
    Unavailable(Position),
    /// A write or a range change interrupted every attempt.
    Interrupted,
    /// A node already keeps these cuts, and the limit allows no more.
    TooManyCuts(Vec<CutId>),
    /// A group's feature level does not allow cuts yet.
    Unsupported,
}

/// A state machine that the I/O layer drives by delivering its calls concurrently.
pub trait CutProtocol {
    /// The result on success.
    type Output;

    /// Returns the new calls. The I/O layer calls this at the start and after each outcome, including the last one.
    fn take_calls(&mut self) -> Vec<CutCall>;

    /// Handles the outcome of an awaited call, or `None` if it got none before the deadline. Returns the final result
    /// once there is one.
    fn on_outcome(
        &mut self,
        command: &CutCommand,
        outcome: Option<CutOutcome>,
    ) -> Option<Result<Self::Output, CutFailure>>;
}

/// Sends an action to every group. Each reply names the range that the group served, and the sweep continues at the end
/// of that range. The replies therefore cover the ring, whatever the starting positions were.
///
/// The action of a range cut goes only to the groups of its range.
///
/// If a group fails, the sweep still finishes the other groups that it knows of.
#[derive(Debug)]
pub struct Sweep {
    action: CutAction,
    asked: BTreeSet<Position>,
    pending: BTreeSet<Position>,
    marks: BTreeMap<GroupId, GroupMark>,
    /// Positions outside the range that the replies must cover too, each with a number for its likely group.
    anchors: BTreeMap<Position, usize>,
    failure: Option<CutFailure>,
    calls: Vec<CutCall>,
}

impl Sweep {
    /// Starts a sweep in parallel at `starts`, the known range starts. The list may be outdated or empty.
    pub fn new(action: CutAction, starts: impl IntoIterator<Item = Position>) -> Self {
        let (asked, pending, marks, anchors) = Default::default();
        let scope = action.scope().cloned();
        let mut sweep = Self { action, asked, pending, marks, anchors, failure: None, calls: Vec::new() };
        let inside = starts.into_iter().filter(|at| scope.as_ref().is_none_or(|scope| scope.spans(at)));
        scope.iter().map(|scope| scope.scan.edge()).chain(inside).for_each(|at| sweep.ask(at));
        if sweep.asked.is_empty() {
            sweep.ask(Position::first());
        }
        sweep
    }

    /// Delays the first calls.
    pub(super) fn delayed(mut self, delay: Duration) -> Self {
        self.calls.iter_mut().for_each(|call| call.delay = delay);
        self
    }

    /// Returns the positions to which the action was sent.
    pub(super) const fn asked(&self) -> &BTreeSet<Position> {
        &self.asked
    }

    /// Returns true if the sweep waits for the outcome of `command`.
    pub(super) fn awaits(&self, command: &CutCommand) -> bool {
        command.action == self.action && self.pending.contains(&command.at)
    }

    /// Extends the sweep to the owner of `anchor`. Anchors with the same `route` probably have the same owner.
    pub(super) fn include(&mut self, anchor: Position, route: usize) {
        self.anchors.insert(anchor, route);
    }

    /// Asks for one anchor of each route that no reply covers yet.
    fn ask_for_anchors(&mut self) {
        let missing = self.anchors.iter().filter(|(at, _)| !self.marks.values().any(|mark| mark.served.contains(at)));
        let missing = BTreeMap::from_iter(missing.map(|(at, route)| (*route, at.clone())));
        // A group has answered for the anchor, and has reported a different range since.
        if missing.values().any(|at| self.asked.contains(at)) {
            self.failure = Some(CutFailure::Interrupted);
        } else {
            missing.into_values().for_each(|at| self.ask(at));
        }
    }

    fn ask(&mut self, at: Position) {
        if self.asked.insert(at.clone()) {
            self.pending.insert(at.clone());
            let command = CutCommand { at, action: self.action.clone() };
            self.calls.push(CutCall { command, delay: Duration::ZERO, is_awaited: true });
        }
    }
}

impl CutProtocol for Sweep {
    /// The mark from each group's last reply.
    type Output = Vec<GroupMark>;

    fn take_calls(&mut self) -> Vec<CutCall> {
        std::mem::take(&mut self.calls)
    }

    fn on_outcome(
        &mut self,
        command: &CutCommand,
        outcome: Option<CutOutcome>,
    ) -> Option<Result<Vec<GroupMark>, CutFailure>> {
        self.pending.take(&command.at)?;
        match mark_of(command, outcome.as_ref()) {
            Ok(mark) => {
                let (at, end) = (&command.at, &mark.served.end);
                let continues = self.action.scope().is_none_or(|scope| at < end && scope.spans(at) && scope.spans(end));
                if continues.or_bug(Bug::SweepTrustsRoutes, || false) {
                    self.ask(end.clone());
                }
                self.marks.insert(mark.group, mark.clone());
            }
            Err(failure) => _ = self.failure.get_or_insert(failure),
        }
        if self.pending.is_empty() && self.failure.is_none() {
            self.ask_for_anchors();
        }
        let marks = || Ok(std::mem::take(&mut self.marks).into_values().collect());
        self.pending.is_empty().then(|| self.failure.take().map_or_else(marks, Err))
    }
}

/// Returns the mark of a successful outcome.
pub(super) fn mark_of<'a>(command: &CutCommand, outcome: Option<&'a CutOutcome>) -> Result<&'a GroupMark, CutFailure> {
    match outcome {
        Some(
            CutOutcome::Done { mark }
            | CutOutcome::Held { mark, .. }
            | CutOutcome::HeldRange { mark, .. }
            | CutOutcome::Paused { mark, .. },
        ) => Ok(mark),
        Some(CutOutcome::Changed) => Err(CutFailure::Interrupted),
        Some(CutOutcome::TooManyCuts { open }) => Err(CutFailure::TooManyCuts(open.clone())),
        Some(CutOutcome::Unsupported) => Err(CutFailure::Unsupported),
        None => Err(CutFailure::Unavailable(command.at.clone())),
    }
}
