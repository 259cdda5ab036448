//! The client's state machine for one snapshot.
//!
//! The range is cut into *stripes*, which follow the boundaries of its groups. The stripes proceed in parallel, with
//! one request in flight each. A round begins only after all requests of the last one have ended, as the proof
//! requires.

use super::mark::Mark;
use super::table::Table;
use super::{MAX_SNAPSHOT_BYTES, Snapshot};
use crate::cut::{CutAction, CutCommand, CutOutcome};
use crate::planted::{self, Bug, OrBug};
use crate::ring::Position;
use crate::types::Version;
use crate::watch::{Batch, Cursor, MAX_GROUPS, Poll, PollReply, Query, WatchSpec, is_before};
use std::time::Duration;

/// The first delay of a repeated poll. It doubles up to [`MAX_DELAY`].
const MIN_DELAY: Duration = Duration::from_millis(1);
const MAX_DELAY: Duration = Duration::from_millis(64);

/// The number of failed rounds after which a read pauses writes, even if only one group changes at a time.
const MAX_OPTIMISTIC_ROUNDS: u32 = 4;

/// An instruction to the I/O layer: send a request to the leader of its position. Requests may be repeated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RangeCall {
    /// The token under which the reply must be reported, exactly once.
    pub token: usize,
    /// The request.
    pub request: RangeRequest,
}

/// The request of a [`RangeCall`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RangeRequest {
    /// A poll, and how long to wait before sending it.
    Poll(Poll, Duration),
    /// A logged command.
    Command(CutCommand),
}

/// The result of a [`RangeCall`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RangeReply {
    /// The reply to a poll.
    Polled(PollReply),
    /// The outcome of a command.
    Applied(CutOutcome),
    /// The group does not accept the command, for example because its disks are full.
    Refused,
}

/// A limit that a range exceeds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RangeLimit {
    /// [`MAX_SNAPSHOT_BYTES`].
    Bytes,
    /// [`MAX_GROUPS`].
    Groups,
}

#[derive(Debug)]
enum Phase {
    /// Reads the pages.
    Listing,
    /// Applies changes until all rows are known to have been current at one moment.
    Checking,
    /// Brings all groups to the index, and verifies that no further change has a version up to it.
    Raising,
    /// Pauses all groups to fix the index.
    Marking(Box<Mark>),
    /// Applies the changes whose versions are at most the index of a mark.
    Collecting,
}

#[derive(Clone, Default, Debug)]
struct Stripe {
    from: Position,
    /// `None` is the end of the range.
    to: Option<Position>,
    /// False if the next stripe may belong to the same group.
    ends_group: bool,
    /// The revision through which the table has all changes.
    through: Version,
    /// The oldest exclusive intent at the last listing or check.
    intent: Option<Version>,
    /// True if the stripe takes part in the check that follows the last failed round, unless a mark replaces it.
    needs_check: bool,
    round: Round,
}

/// The progress of a stripe in the current round.
#[derive(Clone, Default, Debug)]
struct Round {
    /// The start of the latest page, unless that is the first.
    page: Option<Position>,
    /// The revision through which changes have been examined.
    seen: Version,
    /// The revision at which the round ends. It stays fixed, because the head can outrun the replies.
    goal: Option<Version>,
    /// The number of polls that have waited for an intent.
    waits: u32,
    has_changed: bool,
    is_history_lost: bool,
    is_raise_refused: bool,
}

/// Reads one range. The caller delivers [`Self::take_calls`] concurrently until there is a result, or until its
/// deadline.
#[derive(Debug)]
pub struct RangeRead {
    spec: WatchSpec,
    wants_rows: bool,
    /// The ID for pauses, or `None` once a group has refused one.
    reader: Option<u64>,
    phase: Phase,
    /// The stripes by token.
    stripes: Vec<Stripe>,
    table: Table,
    index: Version,
    failed_rounds: u32,
    calls: Vec<RangeCall>,
    in_flight: usize,
}

impl RangeRead {
    /// Starts a read. Without `wants_rows`, the result has only an index. `reader` is a random number. `group_end`
    /// returns the end of a position's group, if the caller knows it. A wrong answer costs only time.
    #[must_use]
    pub fn new(
        spec: WatchSpec,
        wants_rows: bool,
        reader: u64,
        group_end: impl Fn(&Position) -> Option<Position>,
    ) -> Self {
        let (mut stripes, mut next) = (Vec::new(), Some(spec.scan().edge()));
        while let Some(from) = next {
            next = spec.inner_bound(group_end(&from).filter(|end| *end > from && stripes.len() < MAX_GROUPS));
            stripes.push(Stripe { from, to: next.clone(), ..Stripe::default() });
        }
        let mut read = Self {
            spec,
            wants_rows,
            reader: Some(reader),
            phase: Phase::Listing,
            stripes,
            table: Table::default(),
            index: Version(0),
            failed_rounds: 0,
            calls: Vec::new(),
            in_flight: 0,
        };
        read.begin_round(Phase::Listing, |_| true);
        read
    }

    /// Returns the approximate memory size of the rows so far.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.table.bytes
    }

    /// Returns true if writes or intents have prolonged the read.
    #[must_use]
    pub fn is_contended(&self) -> bool {
        self.failed_rounds > 0 || self.stripes.iter().any(|stripe| stripe.round.waits > 0)
    }

    /// Returns true from the first `Pause` of an attempt to take a mark until its last reply.
    #[must_use]
    pub const fn is_marking(&self) -> bool {
        matches!(self.phase, Phase::Marking(_))
    }

    /// Repeats the check in place of the mark that is about to begin. Call this before its requests are taken.
    pub fn skip_mark(&mut self) {
        debug_assert!(self.is_marking() && self.in_flight == 0);
        self.calls.clear();
        self.begin_round(Phase::Checking, |it| it.needs_check);
    }

    /// Removes and returns the requests to send.
    pub fn take_calls(&mut self) -> Vec<RangeCall> {
        self.in_flight += self.calls.len();
        std::mem::take(&mut self.calls)
    }

    /// Handles the result of a call. A snapshot or an error ends the read.
    pub fn on_reply(&mut self, token: usize, reply: RangeReply) -> Result<Option<Snapshot>, RangeLimit> {
        self.in_flight -= 1;
        match (&mut self.phase, reply) {
            (Phase::Marking(mark), reply) => mark.on_reply(token, reply),
            (_, RangeReply::Polled(reply)) => self.on_polled(token, reply),
            // The poll verifies the effect of the raise, because the stripe may have another owner by now.
            (_, RangeReply::Applied(_)) => self.poll(token, Duration::ZERO),
            (_, RangeReply::Refused) => self.stripes[token].round.is_raise_refused = true,
        }
        if self.table.bytes > MAX_SNAPSHOT_BYTES {
            return Err(RangeLimit::Bytes);
        }
        if self.stripes.iter().filter(|stripe| stripe.ends_group).count() > MAX_GROUPS {
            return Err(RangeLimit::Groups);
        }
        while self.in_flight == 0 && self.calls.is_empty() {
            if let Some(snapshot) = self.end_round() {
                return Ok(Some(snapshot));
            }
        }
        Ok(None)
    }

    /// Ends the read. Returns the commands that resume the groups that it may have left paused. Their outcomes do not
    /// matter.
    #[must_use]
    pub fn abandon(self) -> Vec<CutCommand> {
        if let Phase::Marking(mark) = self.phase { mark.abandon() } else { Vec::new() }
    }

    fn begin_round(&mut self, phase: Phase, takes_part: impl Fn(&Stripe) -> bool) {
        self.phase = phase;
        for at in 0..self.stripes.len() {
            let (is_wanted, through) = (takes_part(&self.stripes[at]), self.stripes[at].through);
            self.stripes[at].round = Round { seen: through, ..Round::default() };
            match self.phase {
                _ if !is_wanted => {}
                Phase::Raising if through < self.index => self.raise(at),
                Phase::Listing | Phase::Checking => self.poll(at, backoff(self.failed_rounds)),
                _ => self.poll(at, Duration::ZERO),
            }
        }
    }

    /// Returns the result, or begins the next round, which may be empty.
    fn end_round(&mut self) -> Option<Snapshot> {
        let count = |holds: fn(&Stripe) -> bool| self.stripes.iter().filter(|stripe| holds(stripe)).count();
        let (changed, locked) = (count(|it| it.round.has_changed), count(|it| it.intent.is_some()));
        let (lost, refused) = (count(|it| it.round.is_history_lost), count(|it| it.round.is_raise_refused));
        let is_single = self.stripes.len() == 1;
        match &mut self.phase {
            _ if lost > 0 => {
                (self.table, self.index) = (Table::default(), Version(0));
                self.failed_rounds += 1;
                self.begin_round(Phase::Listing, |_| true);
            }
            Phase::Listing => {
                self.index = self.index.max(self.stripes.iter().map(|it| it.through).min().unwrap_or_default());
                let is_current = is_single && locked == 0 && self.stripes[0].round.page.is_none();
                if (self.wants_rows && !is_current).or_bug(Bug::SnapshotUnchecked, || false) {
                    self.begin_round(Phase::Checking, |_| true);
                } else {
                    self.begin_raising();
                }
            }
            Phase::Checking if locked == 0 && (changed == 0 || is_single) => self.begin_raising(),
            // The only stripe that has changed was current at its goal, so only the others need another check.
            Phase::Checking => self.retry(changed, |it| changed > 1 || !it.round.has_changed || it.intent.is_some()),
            Phase::Raising if refused > 0 => {
                let settled = |it: &Stripe| it.intent.map_or(it.through, |intent| Version(intent.0.saturating_sub(1)));
                self.index = self.stripes.iter().map(settled).fold(self.index, Version::min);
                return Some(Snapshot { is_index_exact: false, ..self.take_snapshot() });
            }
            Phase::Raising if changed > 0 => self.retry(changed, |_| true),
            Phase::Marking(mark) => {
                self.calls = mark.next_round();
                self.reader = self.reader.filter(|_| !mark.is_refused);
                match mark.index {
                    _ if !self.calls.is_empty() => {}
                    Some(index) => {
                        self.index = index;
                        self.begin_round(Phase::Collecting, |_| true);
                    }
                    None => self.begin_round(Phase::Checking, |_| true),
                }
            }
            Phase::Raising | Phase::Collecting if planted::on(Bug::RangeIndexAfterScan) && self.wants_rows => {
                self.wants_rows = false;
                self.begin_round(Phase::Listing, |_| true);
            }
            Phase::Raising | Phase::Collecting => return Some(self.take_snapshot()),
        }
        None
    }

    fn begin_raising(&mut self) {
        let index = self.index;
        let lags = |it: &Stripe| (it.through < index || it.intent.is_some()).or_bug(Bug::RangeFloorSkipped, || false);
        self.begin_round(Phase::Raising, lags);
    }

    /// Continues after a failed round, in which `changed` stripes had changes.
    fn retry(&mut self, changed: usize, needs_check: impl Fn(&Stripe) -> bool) {
        self.failed_rounds += 1;
        self.stripes.iter_mut().for_each(|stripe| stripe.needs_check = needs_check(stripe));
        match self.reader.filter(|_| changed > 1 || self.failed_rounds >= MAX_OPTIMISTIC_ROUNDS) {
            Some(reader) => {
                let starts = self.stripes.iter().map(|stripe| stripe.from.clone()).collect();
                self.phase = Phase::Marking(Box::new(Mark::new(reader, self.spec.scan().clone(), starts, self.index)));
            }
            None => self.begin_round(Phase::Checking, |it| it.needs_check),
        }
    }

    fn take_snapshot(&mut self) -> Snapshot {
        Snapshot::new(self.index, std::mem::take(&mut self.table).into_rows(self.spec.keys_only()))
    }

    fn poll(&mut self, at: usize, delay: Duration) {
        let Stripe { from, to, round, .. } = &self.stripes[at];
        let scan = self.spec.scan().clipped((round.page.as_ref().unwrap_or(from).clone(), to.clone()));
        let query = match self.phase {
            Phase::Listing if self.stripes.len() > 1 => Query::ReadPart { rows: self.wants_rows },
            Phase::Listing => Query::Read { rows: self.wants_rows },
            _ if self.wants_rows => Query::Changes { after: Cursor::uniform(round.seen) },
            _ => Query::Read { rows: false },
        };
        let poll = Poll { scan, keys_only: self.spec.keys_only(), query, confirm: true, wait_ms: 0 };
        self.calls.push(RangeCall { token: at, request: RangeRequest::Poll(poll, delay) });
    }

    fn raise(&mut self, at: usize) {
        let action = CutAction::RaiseRevision { to: self.index };
        let request = RangeRequest::Command(CutCommand { at: self.stripes[at].from.clone(), action });
        self.calls.push(RangeCall { token: at, request });
    }

    fn on_polled(&mut self, at: usize, mut reply: PollReply) {
        self.follow_boundary(at, self.spec.inner_bound(reply.group_end.take()));
        match (reply.batch.take(), &self.phase) {
            (None, _) => self.stripes[at].round.is_history_lost = true,
            (Some(batch), Phase::Listing) => self.on_page(at, &reply, batch),
            (Some(batch), Phase::Checking) => self.on_checked(at, &reply, batch),
            (Some(batch), _) => self.on_late_changes(at, &reply, &batch),
        }
    }

    /// Ends a stripe where its group ends. The rest joins the round as a new stripe.
    fn follow_boundary(&mut self, at: usize, group_end: Option<Position>) {
        let stripe = &mut self.stripes[at];
        if let Some(from) = group_end.clone().filter(|end| is_before(end, stripe.to.as_ref())) {
            let mut rest = Stripe { from, ..stripe.clone() };
            (rest.round.page, stripe.to) = (None, group_end.clone());
            self.stripes.push(rest);
            self.poll(self.stripes.len() - 1, Duration::ZERO);
        }
        self.stripes[at].ends_group = self.stripes[at].to == group_end;
    }

    fn on_page(&mut self, at: usize, reply: &PollReply, batch: Batch) {
        self.table.apply(&batch, |_| true);
        self.index = self.index.max(batch.through);
        let stripe = &mut self.stripes[at];
        // The check starts at the first page. Replaying changes that a later page already has is harmless.
        if stripe.round.page.is_none() {
            (stripe.through, stripe.intent) = (reply.head, reply.oldest_intent);
        }
        if let Some(next) = self.spec.inner_bound(batch.to).filter(|next| is_before(next, stripe.to.as_ref())) {
            stripe.round.page = Some(next);
            self.poll(at, Duration::ZERO);
        }
    }

    fn on_checked(&mut self, at: usize, reply: &PollReply, batch: Batch) {
        let Stripe { through, intent, round, .. } = &mut self.stripes[at];
        if round.goal.is_none() {
            *intent = reply.oldest_intent;
        }
        let goal = *round.goal.get_or_insert(reply.head);
        let last_change = self.table.apply(&batch, |change| change.revision <= goal);
        self.index = self.index.max(last_change.unwrap_or_default());
        round.has_changed |= last_change.is_some();
        round.seen = batch.through.min(goal);
        *through = round.seen;
        if round.seen < goal {
            self.poll(at, Duration::ZERO);
        }
    }

    /// Follows a stripe until it can have no further change with a version up to the index.
    fn on_late_changes(&mut self, at: usize, reply: &PollReply, batch: &Batch) {
        let (index, round) = (self.index, &mut self.stripes[at].round);
        round.seen = batch.through;
        if matches!(self.phase, Phase::Collecting) {
            self.table.apply(batch, |change| change.version <= index);
        } else if batch.changes.iter().any(|change| change.version <= index) {
            round.has_changed = true;
            return;
        } else if reply.head < index {
            return self.raise(at);
        }
        round.goal = round.goal.or(reply.oldest_intent.is_none_or(|intent| intent > index).then_some(reply.head));
        if round.seen < round.goal.unwrap_or(reply.head) {
            self.poll(at, Duration::ZERO);
        } else if round.goal.is_none() {
            round.waits += 1;
            let delay = backoff(round.waits);
            self.poll(at, delay);
        }
    }
}

fn backoff(failures: u32) -> Duration {
    failures
        .checked_sub(1)
        .map_or(Duration::ZERO, |doublings| (MIN_DELAY * 2u32.saturating_pow(doublings)).min(MAX_DELAY))
}
