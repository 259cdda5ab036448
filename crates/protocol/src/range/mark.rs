//! Takes a *mark*: a version that divides the changes of a range into those before one moment and those after it.
//!
//! All groups that can commit a change of the range pause, and then resume at the highest of their revisions. The pause
//! only helps the attempt succeed. Safety comes from comparing each group's state at the two commands.

use super::{RangeCall, RangeReply, RangeRequest};
use crate::cut::{CutAction, CutCommand, CutOutcome, GroupMark};
use crate::planted::{Bug, OrBug};
use crate::ring::Position;
use crate::scan::Scan;
use crate::types::Version;
use crate::watch::{MAX_GROUPS, is_before};
use std::collections::BTreeSet;

/// The maximum number of `Pause` commands in one attempt.
const MAX_PAUSES: usize = 4 * MAX_GROUPS;

/// One attempt to take a mark.
#[derive(Debug)]
pub(super) struct Mark {
    reader: u64,
    scan: Scan,
    /// The positions whose owners must pause.
    wanted: BTreeSet<Position>,
    /// The position of each `Pause` by token, with the group's state if this was its first reply.
    pauses: Vec<(Position, Option<GroupMark>)>,
    is_resuming: bool,
    /// The highest revision so far, or `None` if the attempt has failed.
    pub(super) index: Option<Version>,
    /// True if another attempt would fail too.
    pub(super) is_refused: bool,
}

impl Mark {
    /// Prepares a mark of at least `lowest`. `starts` must include the first position of `scan`.
    pub(super) const fn new(reader: u64, scan: Scan, starts: BTreeSet<Position>, lowest: Version) -> Self {
        Self {
            reader,
            scan,
            wanted: starts,
            pauses: Vec::new(),
            is_resuming: false,
            index: Some(lowest),
            is_refused: false,
        }
    }

    /// Returns the next calls, once all earlier ones have ended. The attempt is over if there are none.
    pub(super) fn next_round(&mut self) -> Vec<RangeCall> {
        if self.is_resuming {
            return Vec::new();
        }
        let (reader, first) = (self.reader, self.pauses.len());
        for mark in self.pauses.iter().filter_map(|(_, mark)| mark.as_ref()) {
            self.wanted.retain(|at| !mark.served.contains(at));
        }
        if !self.wanted.is_empty() && first + MAX_GROUPS > MAX_PAUSES {
            self.index = None;
        }
        self.is_resuming = self.wanted.is_empty() || self.index.is_none();
        let action = if self.is_resuming {
            CutAction::Resume { reader, to: self.index.unwrap_or_default() }
        } else {
            // Neighbouring anchors usually share a group, so a sample finds most of their owners.
            let sample = self.wanted.iter().step_by(self.wanted.len().div_ceil(MAX_GROUPS));
            self.pauses.extend(sample.map(|at| (at.clone(), None)));
            CutAction::Pause { reader, scan: self.scan.clone() }
        };
        let mut calls = Vec::new();
        for (token, (at, mark)) in self.pauses.iter().enumerate() {
            if token >= first || self.is_resuming && mark.is_some() {
                let request = RangeRequest::Command(CutCommand { at: at.clone(), action: action.clone() });
                calls.push(RangeCall { token, request });
            }
        }
        calls
    }

    /// Returns a `Resume` for every `Pause`, including those without a reply. It raises no revision.
    pub(super) fn abandon(self) -> Vec<CutCommand> {
        let action = CutAction::Resume { reader: self.reader, to: Version(0) };
        self.pauses.into_iter().map(|(at, _)| CutCommand { at, action: action.clone() }).collect()
    }

    pub(super) fn on_reply(&mut self, token: usize, reply: RangeReply) {
        let is_valid = match reply {
            RangeReply::Applied(CutOutcome::Paused { mark, anchors }) => self.on_paused(token, mark, anchors),
            RangeReply::Applied(CutOutcome::Done { mark }) => {
                let paused = self.pauses[token].1.as_ref();
                paused.is_some_and(|paused| is_unchanged(paused, &mark)).or_bug(Bug::MarkTrustsPause, || true)
            }
            RangeReply::Applied(CutOutcome::Changed) => false,
            RangeReply::Applied(_) | RangeReply::Polled(_) | RangeReply::Refused => {
                self.is_refused = true;
                false
            }
        };
        self.index = self.index.filter(|_| is_valid);
    }

    /// Returns false if the attempt cannot succeed.
    fn on_paused(&mut self, token: usize, mark: GroupMark, anchors: Option<Vec<Position>>) -> bool {
        if let Some(earlier) = self.pauses.iter().filter_map(|it| it.1.as_ref()).find(|it| it.group == mark.group) {
            return is_unchanged(earlier, &mark);
        }
        let ((from, to), end) = (self.scan.span(), &mark.served.end);
        if from < *end && is_before(end, to.as_ref()) {
            self.wanted.insert(end.clone());
        }
        self.index = self.index.map(|index| index.max(mark.revision));
        self.pauses[token].1 = Some(mark);
        let Some(anchors) = anchors else { return false };
        self.wanted.extend(anchors.or_bug(Bug::MarkIgnoresAnchors, Vec::new));
        true
    }
}

fn is_unchanged(a: &GroupMark, b: &GroupMark) -> bool {
    (a.group, a.range_version, &a.served, a.revision) == (b.group, b.range_version, &b.served, b.revision)
}
