//! The client's state machine for one snapshot. It has one request in flight, because the proof needs their order.

use super::table::Table;
use super::{MAX_SNAPSHOT_BYTES, Snapshot};
use crate::cut::{CutAction, CutCommand};
use crate::planted::{self, Bug, OrBug};
use crate::ring::Position;
use crate::types::Version;
use crate::watch::{Batch, Cursor, MAX_GROUPS, Poll, PollReply, Query, Span, WatchSpec, is_before};
use std::time::Duration;

/// The first delay of a poll that waits for the end of an intent. It doubles up to [`MAX_DELAY`].
const MIN_DELAY: Duration = Duration::from_millis(1);
const MAX_DELAY: Duration = Duration::from_millis(64);

/// An instruction to the I/O layer: send a request to the leader of its position. Requests may be repeated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RangeCall {
    /// Send the poll after the delay, and pass the reply to [`RangeRead::on_reply`].
    Poll(Poll, Duration),
    /// Send the command, and call [`RangeRead::on_raised`] once it has an outcome.
    Raise(CutCommand),
}

/// A limit that a range exceeds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RangeLimit {
    /// [`MAX_SNAPSHOT_BYTES`].
    Bytes,
    /// [`MAX_GROUPS`].
    Groups,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum Phase {
    /// Reads the pages in ring order.
    #[default]
    Listing,
    /// Applies changes until all rows are known to have been current at one moment.
    Checking,
    /// Brings all groups to the index.
    Raising,
}

/// The state that is discarded if a leader lacks the changes since the listing.
#[derive(Default, Debug)]
struct Attempt {
    phase: Phase,
    /// The position of the next call.
    at: Position,
    delay: Duration,
    needs_raise: bool,
    table: Table,
    /// The revisions through which the table has all changes.
    cursor: Cursor,
    index: Version,
    groups: usize,
    /// The revision of the first page of the group that is being listed.
    first_page: Option<Version>,
    /// The spans that have not been found unchanged since the table's last change. The next one is last.
    unchecked: Vec<Span>,
    /// The end of the span at `at`, and a revision at which it had no intents, if the changes need several replies.
    goal: Option<(Option<Position>, Version)>,
}

/// Reads one range. The caller delivers [`Self::call`] until there is a result, or until its deadline.
#[derive(Debug)]
pub struct RangeRead {
    spec: WatchSpec,
    wants_rows: bool,
    is_contended: bool,
    attempt: Attempt,
}

impl RangeRead {
    /// Starts a read. Without `wants_rows`, the result has only an index, and writes cannot prevent it.
    #[must_use]
    pub fn new(spec: WatchSpec, wants_rows: bool) -> Self {
        Self { spec, wants_rows, is_contended: false, attempt: Attempt::default() }
    }

    /// Returns the approximate memory size of the rows so far.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.attempt.table.bytes
    }

    /// Returns true if writes or intents have prolonged the read.
    #[must_use]
    pub const fn is_contended(&self) -> bool {
        self.is_contended
    }

    /// Returns the next request.
    #[must_use]
    pub fn call(&self) -> RangeCall {
        let Attempt { phase, at, delay, needs_raise, cursor, index, .. } = &self.attempt;
        let scan = self.spec.scan().clipped((at.clone(), None));
        if *needs_raise {
            return RangeCall::Raise(CutCommand { at: scan.edge(), action: CutAction::RaiseRevision { to: *index } });
        }
        let query = if self.wants_rows && *phase != Phase::Listing {
            Query::Changes { after: cursor.within(&scan.span()) }
        } else {
            Query::Read { rows: self.wants_rows }
        };
        RangeCall::Poll(Poll { scan, keys_only: self.spec.keys_only(), query, confirm: true, wait_ms: 0 }, *delay)
    }

    /// Handles the end of a [`RangeCall::Raise`]. The next poll verifies its effect.
    pub const fn on_raised(&mut self) {
        self.attempt.needs_raise = false;
    }

    /// Handles the reply to a [`RangeCall::Poll`]. A snapshot or an error ends the read.
    pub fn on_reply(&mut self, mut reply: PollReply) -> Result<Option<Snapshot>, RangeLimit> {
        let attempt = &mut self.attempt;
        let Some(mut batch) = reply.batch.take() else {
            (*attempt, self.is_contended) = (Attempt { delay: MIN_DELAY, ..Attempt::default() }, true);
            return Ok(None);
        };
        (batch.to, reply.group_end) = (self.spec.inner_bound(batch.to), self.spec.inner_bound(reply.group_end));
        let is_complete = batch.through == reply.head;
        let is_later = is_complete && batch.changes.iter().all(|change| change.version > attempt.index);
        let is_locked = reply.oldest_intent.is_some_and(|intent| match attempt.phase {
            Phase::Listing => false,
            Phase::Checking => is_complete && batch.changes.is_empty(),
            Phase::Raising => is_later && intent <= attempt.index && attempt.index <= reply.head,
        });
        self.is_contended |= is_locked || attempt.phase != Phase::Listing && !batch.changes.is_empty();
        attempt.delay = if is_locked { (2 * attempt.delay).clamp(MIN_DELAY, MAX_DELAY) } else { Duration::ZERO };
        match attempt.phase {
            _ if is_locked => return Ok(None),
            Phase::Listing => attempt.on_page(&reply, batch, self.wants_rows),
            Phase::Raising if is_later && reply.head < attempt.index => {
                attempt.needs_raise = true;
                return Ok(None);
            }
            Phase::Raising if is_later => attempt.advance(batch.to, attempt.index),
            Phase::Checking | Phase::Raising => attempt.on_changes(&reply, batch),
        }
        if attempt.table.bytes > MAX_SNAPSHOT_BYTES {
            return Err(RangeLimit::Bytes);
        }
        if attempt.groups > MAX_GROUPS {
            return Err(RangeLimit::Groups);
        }
        if attempt.phase == Phase::Listing || attempt.choose_next() {
            return Ok(None);
        }
        let Attempt { table, index, .. } = std::mem::take(attempt);
        if planted::on(Bug::RangeIndexAfterScan) && std::mem::take(&mut self.wants_rows) {
            attempt.table = table;
            return Ok(None);
        }
        Ok(Some(Snapshot { index, rows: table.into_rows(self.spec.keys_only()) }))
    }
}

impl Attempt {
    fn on_page(&mut self, reply: &PollReply, batch: Batch, wants_rows: bool) {
        self.table.apply(&batch);
        self.index = self.index.max(reply.head);
        let is_current = self.first_page.is_none() && reply.oldest_intent.is_none();
        let revision = match reply.oldest_intent {
            Some(intent) if !wants_rows => Version(intent.0.saturating_sub(1)),
            // One revision per group keeps the cursor small. Replaying changes that a page already has is harmless.
            _ => reply.head.min(*self.first_page.get_or_insert(reply.head)),
        };
        self.advance(batch.to.clone(), revision);
        if batch.to == reply.group_end {
            (self.first_page, self.groups) = (None, self.groups + 1);
        }
        if let Some(to) = batch.to {
            self.at = to;
            return;
        }
        self.phase = Phase::Checking;
        if wants_rows.or_bug(Bug::SnapshotUnchecked, || false) {
            self.unchecked = vec![(Position::first(), is_current.then(|| self.at.clone()))];
        }
    }

    fn on_changes(&mut self, reply: &PollReply, mut batch: Batch) {
        // The goal stays fixed, because the head can move faster than the replies follow it.
        let earlier = self.goal.take().filter(|(to, _)| *to == batch.to).map(|(_, revision)| revision);
        let goal = earlier.or(reply.oldest_intent.is_none().then_some(reply.head));
        batch.through = batch.through.min(goal.unwrap_or(reply.head));
        let (last_change, is_current) = (self.table.apply(&batch), goal == Some(batch.through));
        self.index = self.index.max(last_change.unwrap_or_default());
        self.advance(batch.to.clone(), batch.through);
        if last_change.is_some() || !is_current {
            self.unchecked = vec![(Position::first(), Some(self.at.clone())), (self.at.clone(), None)];
        }
        if !is_current {
            self.goal = goal.map(|revision| (batch.to, revision));
        } else if let Some((_, end)) = self.unchecked.pop() {
            self.unchecked.extend(batch.to.map(|to| (to, end)));
        }
    }

    fn advance(&mut self, to: Option<Position>, revision: Version) {
        self.cursor = self.cursor.raised((self.at.clone(), to), revision);
    }

    /// Moves to the next span that is unchecked, or else below the index. Returns false if there is none.
    fn choose_next(&mut self) -> bool {
        self.unchecked.retain(|(from, to)| is_before(from, to.as_ref()));
        if let Some((from, _)) = self.unchecked.last() {
            (self.phase, self.at) = (Phase::Checking, from.clone());
            return true;
        }
        let lagging = self.cursor.spans().find(|(_, revision)| *revision < Some(self.index));
        let Some(((from, _), _)) = lagging.or_bug(Bug::RangeFloorSkipped, || None) else { return false };
        (self.phase, self.at, self.needs_raise) = (Phase::Raising, from, self.groups > 1);
        true
    }
}
