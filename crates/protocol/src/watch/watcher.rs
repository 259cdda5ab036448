//! The client's state machine for one watch. Both `scatter-client` and the simulator drive it.
//!
//! The range is cut into *stripes*, each with at most one poll in flight. Replies say where a group ends, and the
//! stripes follow those boundaries. A listing proceeds in ring order within the last stripe. Before each page, it
//! brings the keys that the stripe has listed to one revision, which keeps the cursor small.
//!
//! The watcher of a whole watch also runs [rounds](super::rounds), and ends each with an event for the
//! [`Holdback`](super::Holdback).

use super::messages::SHORT_WAIT;
use super::rounds::{Rounds, intent_wait};
use super::{
    Batch, Cursor, Event, EventKind, MAX_POLL_WAIT, Poll, PollReply, Query, Span, Subscription, WatchError, WatchSpec,
    is_before,
};
use crate::planted::{self, Bug, OrBug};
use crate::ring::Position;
use crate::time::Instant;
use crate::types::{GroupId, Version};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of groups that one watch spans. The group that wraps around the end of the ring counts twice.
pub const MAX_GROUPS: usize = 128;

/// The interval between [`EventKind::Progress`] events, and between renewals of subscriptions.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The delay after a failed poll.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The point at which a watch begins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Start {
    /// The watch begins with [`EventKind::Live`], and delivers later changes.
    Now,
    /// The watch begins with [`EventKind::Reset`] and the existing keys.
    State,
    /// The watch continues after an earlier event of the same range. If it cannot, it begins as `State` does.
    After(Cursor),
}

/// An instruction to the I/O layer: send a poll to the leader of the group that owns its position.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WatchCall {
    /// The token under which the result must be reported.
    pub token: u64,
    /// The request.
    pub poll: Poll,
    /// How long to wait before sending.
    pub delay: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The watcher asks each group for its revision.
    Starting,
    CatchingUp,
    Live,
}

/// The moment at which a poll with a confirmed leader was sent.
#[derive(Clone, Copy, Debug)]
struct Confirmation {
    at: Instant,
    /// The number of rounds that had begun.
    round: u64,
}

#[derive(Debug)]
struct InFlight {
    token: u64,
    from: Position,
    confirmation: Option<Confirmation>,
}

/// The revision that a stripe must reach to be current as of a confirmed poll.
#[derive(Debug)]
struct Goal {
    confirmation: Confirmation,
    revision: Version,
    /// True if intents up to `revision` may still exist. Their writes are applied at later revisions.
    awaits_intents: bool,
}

#[derive(Default, Debug)]
struct Stripe {
    from: Position,
    in_flight: Option<InFlight>,
    /// The token of a long poll that a round has replaced. A leader cannot be told to drop it, so the stripe sends no
    /// second one until it has ended. Its reply only wakes the stripe.
    superseded: Option<u64>,
    delay: Duration,
    next_confirmation: Instant,
    goal: Option<Goal>,
    /// All writes that were acknowledged before this time have been delivered.
    current_as_of: Option<Instant>,
    /// The number of the last round that the stripe has finished.
    round: u64,
    /// The group whose members were last asked to subscribe, and the time from which they are asked again.
    subscribed: Option<(GroupId, Instant)>,
    has_new_subscription: bool,
}

/// Runs one watch. After [`Self::new`] and every [`Self::on_reply`], the caller takes the events, the subscriptions and
/// the calls. It can apply backpressure by taking the calls later.
#[derive(Debug)]
pub struct Watcher {
    spec: WatchSpec,
    cursor: Arc<Cursor>,
    phase: Phase,
    /// The stripes in ring order. The first starts at the start of the ring, and the last extends to its end.
    stripes: Vec<Stripe>,
    /// The time as of which all stripes must be current for the next `Live` or `Progress`.
    due: Instant,
    rounds: Rounds,
    last_token: u64,
    gap_end: Version,
    events: Vec<Event>,
    subscriptions: Vec<Subscription>,
}

impl Watcher {
    /// Starts a watch.
    #[must_use]
    pub fn new(spec: WatchSpec, start: Start, now: Instant) -> Self {
        let (cursor, stripes, events, subscriptions) = (Arc::default(), vec![Stripe::default()], vec![], vec![]);
        let mut watcher = Self {
            spec,
            cursor,
            phase: Phase::Starting,
            stripes,
            due: now,
            rounds: Rounds::default(),
            last_token: 0,
            gap_end: Version(0),
            events,
            subscriptions,
        };
        match start {
            Start::Now => {
                if planted::on(Bug::LiveBeforeStart) {
                    watcher.emit(EventKind::Live);
                }
            }
            Start::After(cursor) if cursor != Cursor::default() && cursor.fits(&watcher.spec) => {
                // The cursor's boundaries are probably those of groups. An unreachable group then hides no later ones.
                // A step down by one revision marks a divided command (see `Parts`), whose sides share a group.
                let mut last = None;
                let mut starts_group = move |revision: u64| last.replace(revision) != Some(revision.saturating_add(1));
                let listed = cursor.spans().filter(move |(_, revision)| revision.is_some_and(|it| starts_group(it.0)));
                let listed = listed.take(MAX_GROUPS / 2);
                watcher.stripes = listed.map(|((from, _), _)| Stripe { from, ..Stripe::default() }).collect();
                (watcher.cursor, watcher.phase) = (Arc::new(cursor), Phase::CatchingUp);
            }
            Start::After(_) | Start::State => watcher.reset(now),
        }
        watcher
    }

    /// Removes and returns the events to deliver.
    pub fn take_events(&mut self) -> Vec<Event> {
        self.events.iter_mut().for_each(|event| event.gap_end = self.gap_end);
        std::mem::take(&mut self.events)
    }

    /// Removes and returns the requests to send to all members of their groups. They need no reply.
    pub fn take_subscriptions(&mut self) -> Vec<Subscription> {
        std::mem::take(&mut self.subscriptions)
    }

    /// Returns the polls to send. The caller must report the result of each.
    pub fn take_calls(&mut self, now: Instant) -> Vec<WatchCall> {
        let has_rounds = self.spec.is_whole() && self.phase == Phase::Live;
        if has_rounds && self.rounds.begin(&self.cursor, self.stripes.len(), now) {
            self.stripes.iter_mut().for_each(Stripe::supersede_long_poll);
        }
        let first = if self.phase == Phase::Starting { self.stripes.len() - 1 } else { 0 };
        (first..self.stripes.len()).filter_map(|at| self.call(at, now)).collect()
    }

    /// Handles the result of a call. `None` means that the I/O layer gave up. An error ends the watch.
    pub fn on_reply(&mut self, token: u64, reply: Option<PollReply>, now: Instant) -> Result<(), WatchError> {
        self.stripes.iter_mut().for_each(|stripe| _ = stripe.superseded.take_if(|it| *it == token));
        let mut stripes = self.stripes.iter_mut().enumerate();
        let sender = stripes.find_map(|(at, stripe)| Some((at, stripe.in_flight.take_if(|it| it.token == token)?)));
        let Some((at, sent)) = sender else { return Ok(()) };
        let Some(mut reply) = reply else {
            self.stripes[at].delay = RETRY_DELAY;
            return Ok(());
        };
        self.gap_end = self.gap_end.max(reply.gap_end);
        let Some(Batch { to, through, changes, attributes }) = reply.batch.take() else {
            // A leader that no quorum has confirmed may only be behind the cursor.
            self.stripes[at].next_confirmation = now;
            if sent.confirmation.is_some().or_bug(Bug::LaggingLeaderResets, || true) {
                self.reset(now);
            }
            return Ok(());
        };
        let from = sent.from.clone().or_bug(Bug::PageAdvancesEarlierKeys, || self.stripes[at].from.clone());
        let raised = Arc::new(self.cursor.raised((from, self.spec.inner_bound(to)), through));
        let start = std::mem::replace(&mut self.cursor, raised);
        if !changes.is_empty() {
            let mut event = Event::new(EventKind::Changes, changes, self.cursor.clone()).with_attributes(attributes);
            event.start = Some(start);
            self.events.push(event);
            // These changes have also woken a superseded poll.
            (self.rounds.is_due, self.stripes[at].superseded) = (true, None);
        }
        let has_grown = self.follow_boundary(at, self.spec.inner_bound(reply.group_end.clone()))?;
        self.subscribe(at, reply.group, now);
        if !has_grown && sent.from == self.stripes[at].from && self.unlisted(at).is_none() {
            let stripe = &mut self.stripes[at];
            stripe.on_advanced(&sent, &reply, through, now);
            // The confirmations of rounds must not postpone the next `Progress`.
            if self.spec.is_whole() && stripe.goal.is_none() && stripe.current_as_of < Some(self.due) {
                stripe.next_confirmation = stripe.next_confirmation.min(self.due);
            }
        }
        self.report_progress(now);
        self.report_round();
        Ok(())
    }

    fn call(&mut self, at: usize, now: Instant) -> Option<WatchCall> {
        if self.stripes[at].in_flight.is_some() {
            return None;
        }
        let ((from, to), unlisted) = (self.span(at), self.unlisted(at).cloned());
        let listed = (from, unlisted.clone().or(to));
        let after = self.cursor.within(&listed);
        let stripe = &mut self.stripes[at];
        let joins_round = stripe.goal.is_none() && self.rounds.needs(stripe.round);
        let confirm = unlisted.is_some() || stripe.next_confirmation <= now || joins_round;
        if !confirm && stripe.goal.is_none() && (stripe.superseded.is_some() || self.rounds.ends_soon(now)) {
            return None;
        }
        let (span, query) = match unlisted {
            Some(unlisted) if self.phase == Phase::Starting => ((unlisted, None), Query::Start),
            Some(unlisted) if after.is_uniform() => ((unlisted, None), Query::List),
            Some(_) | None => (listed, Query::Changes { after }),
        };
        let mut wait = Duration::ZERO;
        if !confirm {
            let is_short = std::mem::take(&mut stripe.has_new_subscription) || stripe.goal.is_some();
            let limit = match &stripe.goal {
                Some(goal) if self.spec.is_whole() => intent_wait(now.since(goal.confirmation.at)),
                _ if is_short => SHORT_WAIT,
                _ => MAX_POLL_WAIT,
            };
            wait = stripe.next_confirmation.since(now).min(limit);
        }
        self.last_token += 1;
        let (token, wait_ms) = (self.last_token, wait.as_nanos().div_ceil(1_000_000) as u32);
        let confirmation = confirm.then_some(Confirmation { at: now, round: self.rounds.count });
        stripe.in_flight = Some(InFlight { token, from: span.0.clone(), confirmation });
        let confirm = confirm.or_bug(Bug::ProgressUnconfirmed, || false);
        let poll =
            Poll { scan: self.spec.scan().clipped(span), keys_only: self.spec.keys_only(), query, confirm, wait_ms };
        Some(WatchCall { token, poll, delay: std::mem::take(&mut stripe.delay).max(self.rounds.delay(now)) })
    }

    /// Ends a stripe where its group ends. Returns true if the stripe has absorbed the next one.
    fn follow_boundary(&mut self, at: usize, group_end: Option<Position>) -> Result<bool, WatchError> {
        let (from, to) = self.span(at);
        if to.as_ref().is_some_and(|to| is_before(to, group_end.as_ref())) {
            self.stripes.remove(at + 1);
            self.stripes[at] = Stripe { from, ..Stripe::default() };
            return Ok(true);
        }
        let is_listed = |end: &Position| self.unlisted(at).is_none_or(|unlisted| end <= unlisted);
        if let Some(from) = group_end.filter(|end| is_before(end, to.as_ref()) && is_listed(end)) {
            self.stripes.insert(at + 1, Stripe { from, ..Stripe::default() });
        }
        if self.stripes.len() > MAX_GROUPS { Err(WatchError::TooLarge) } else { Ok(false) }
    }

    fn subscribe(&mut self, at: usize, group: GroupId, now: Instant) {
        let stripe = &mut self.stripes[at];
        let renewal = stripe.subscribed.filter(|(subscribed, _)| *subscribed == group).map(|(_, renewal)| renewal);
        if renewal.is_none_or(|renewal| renewal <= now) {
            stripe.has_new_subscription |= renewal.is_none();
            stripe.subscribed = Some((group, now.after(PROGRESS_INTERVAL)));
            self.subscriptions.push(Subscription { group, scan: self.spec.scan().clipped(self.span(at)) });
        }
    }

    fn report_progress(&mut self, now: Instant) {
        let is_current = |stripe: &Stripe| self.phase == Phase::Starting || stripe.current_as_of >= Some(self.due);
        if self.cursor.unlisted().is_none() && self.stripes.iter().all(is_current) {
            self.emit(if self.phase == Phase::Live { EventKind::Progress } else { EventKind::Live });
            (self.phase, self.due) = (Phase::Live, now.after(PROGRESS_INTERVAL));
            self.stripes.iter_mut().for_each(|stripe| stripe.next_confirmation = self.due);
            // A reader can need a round although this watcher has seen no change.
            self.rounds.is_due = true;
        }
    }

    fn report_round(&mut self) {
        if self.rounds.began.is_some() && !self.stripes.iter().any(|stripe| self.rounds.needs(stripe.round)) {
            let mut event = Event::new(EventKind::Whole, Vec::new(), self.cursor.clone());
            event.round_began = self.rounds.began.take();
            self.events.push(event);
        }
    }

    fn reset(&mut self, now: Instant) {
        (self.cursor, self.phase, self.due) = (Arc::default(), Phase::CatchingUp, now);
        (self.stripes, self.rounds.began) = (vec![Stripe::default()], None);
        self.emit(EventKind::Reset);
    }

    fn emit(&mut self, kind: EventKind) {
        self.events.push(Event::new(kind, Vec::new(), self.cursor.clone()));
    }

    fn span(&self, at: usize) -> Span {
        (self.stripes[at].from.clone(), self.stripes.get(at + 1).map(|next| next.from.clone()))
    }

    /// Returns the first position of a stripe that has not been listed.
    fn unlisted(&self, at: usize) -> Option<&Position> {
        self.cursor.unlisted().filter(|_| at + 1 == self.stripes.len())
    }
}

impl Stripe {
    /// Makes room for the poll of a round.
    fn supersede_long_poll(&mut self) {
        if let Some(parked) = self.in_flight.take_if(|it| it.confirmation.is_none() && self.goal.is_none()) {
            self.superseded = Some(parked.token);
        }
    }

    /// Handles a reply that has brought the whole stripe to the revision `through`.
    fn on_advanced(&mut self, sent: &InFlight, reply: &PollReply, through: Version, now: Instant) {
        if let Some(confirmation) = sent.confirmation {
            self.goal.get_or_insert(Goal { confirmation, revision: reply.head, awaits_intents: true });
            self.next_confirmation = now.after(PROGRESS_INTERVAL);
        }
        let Some(goal) = self.goal.as_mut().filter(|goal| goal.revision <= reply.head) else { return };
        let oldest_intent = reply.oldest_intent.or_bug(Bug::ProgressIgnoresIntents, || None);
        if goal.awaits_intents && oldest_intent.is_none_or(|intent| intent > goal.revision) {
            (goal.revision, goal.awaits_intents) = (reply.head, false);
        }
        if let Some(goal) = self.goal.take_if(|goal| !goal.awaits_intents && goal.revision <= through) {
            (self.current_as_of, self.round) = (Some(goal.confirmation.at), goal.confirmation.round);
        }
    }
}
