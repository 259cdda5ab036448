//! The retry loop of one request: redirects, hedging, backoff and the deadline.
//!
//! ```text
//! first attempt ──► leader ──reply──► done                                   (the common case)
//!        │ no reply within the hedge delay
//!        ├──► ask other members for the leader; the attempt stays open
//!        │       └─ new leader found ──► send an identical second attempt in parallel
//!        ├─ rejected with a newer route ──► retry there immediately
//!        ├─ rejected without a newer route ──► back off, or retry early if the route changes
//!        └─ deadline ──► fail as "not applied" or "unknown" (`Work::give_up`)
//! ```
//!
//! The hedge delay is [`crate::ClientConfig::patience`]. The delay is extended while the node replies to other
//! requests, because such a node is busy rather than stopped.
//!
//! [`target`] chooses the node for each attempt, and [`reply`] handles the results. The first attempt of a linearizable
//! read may go to a follower ([`member`]).

mod member;
mod reply;
mod target;

use crate::attempts::Certainty;
use crate::error::Reason;
use crate::limits::backoff;
use crate::nodes::Unreached;
use crate::read_routing::OpenRead;
use crate::shared::{NO_FORWARDING, Shared};
use crate::trace::Trace;
use crate::work::{Ended, Failure, Verdict, Work};
use futures::future::BoxFuture;
use scatter_core::ring::{Key, Position};
use scatter_core::types::{Ballot, GroupId, NodeId};
use scatter_wire::connection::Call;
use scatter_wire::{CallError, Connection, Consistency, ReplyBody};
use smallvec::SmallVec;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The number of backoffs (about a second) after which a request whose key has no known owner may be shed.
const PAUSES_FOR_AN_OWNER: u32 = 8;

/// The maximum number of times that the hedge delay is extended for a node that replies to other requests. Without
/// extensions, overload would cause leader probes and duplicate attempts, which add to the overload.
const MAX_EXTENSIONS: u32 = 9;

/// The key, position or group by which a request is routed.
#[derive(Clone, Copy)]
pub(crate) enum Place<'a> {
    Key(&'a Key),
    Position(&'a Position),
    Group(GroupId),
}

/// The replicas that may serve a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Aim {
    Leader,
    AnyMember,
    /// Any member, with the leader as the fallback.
    AnyMemberFirst,
}

impl Aim {
    /// Returns the replicas that may serve a read at this consistency level.
    pub(crate) const fn of(consistency: Consistency) -> Self {
        match consistency {
            Consistency::Linearizable => Self::Leader,
            Consistency::Bounded { .. } => Self::AnyMemberFirst,
            Consistency::Any => Self::AnyMember,
        }
    }
}

/// The destination of one attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Target {
    group: GroupId,
    node: NodeId,
    ballot: Ballot,
    /// True for a linearizable read that is sent to a follower.
    is_member: bool,
}

struct OpenCall {
    call: Call,
    target: Target,
}

/// Most requests have one attempt.
type OpenCalls = SmallVec<[OpenCall; 1]>;

enum Event {
    Ended(Target, Result<ReplyBody, CallError>),
    Connected(Target, Result<Connection, Unreached>),
    News,
    Woke,
}

/// When the next attempt is due.
enum Pace {
    Now,
    After(Duration),
    GiveUp(Reason),
}

pub(crate) struct Drive<'a, W> {
    shared: &'a Arc<Shared>,
    place: Place<'a>,
    position: Option<Position>,
    aim: Aim,
    may_use_member: bool,
    /// The follower that received the first attempt, until the read falls back to the leader.
    member: Option<Target>,
    /// Counts the read as open at the voter that the router chose.
    counted: Option<OpenRead<'a>>,
    deadline: Instant,
    work: W,
    trace: Option<&'a Trace>,
    open: OpenCalls,
    connecting: Option<(Target, BoxFuture<'static, Result<Connection, Unreached>>)>,
    /// The leader that was tried last. The group is included because after a split a node may lead several groups under
    /// the same ballot.
    asked: Option<(GroupId, NodeId, Ballot)>,
    news: Option<watch::Receiver<u64>>,
    resend_at: Option<Instant>,
    impatient_at: Option<Instant>,
    /// Set when no more attempts may be sent. The request fails with this reason unless an open attempt succeeds.
    closed: Option<Reason>,
    last: Option<Reason>,
    reconnected: bool,
    attempts: u32,
    pauses: u32,
    redirects: u32,
    overloaded: u32,
    renewals: u32,
    extensions: u32,
}

impl<'a, W: Work> Drive<'a, W> {
    pub(crate) fn new(shared: &'a Arc<Shared>, place: Place<'a>, aim: Aim, deadline: Instant, work: W) -> Self {
        Self {
            shared,
            place,
            position: None,
            aim,
            may_use_member: false,
            member: None,
            counted: None,
            deadline,
            work,
            trace: None,
            open: OpenCalls::new(),
            connecting: None,
            asked: None,
            news: None,
            resend_at: None,
            impatient_at: None,
            closed: None,
            last: None,
            reconnected: false,
            attempts: 0,
            pauses: 0,
            redirects: 0,
            overloaded: 0,
            renewals: 0,
            extensions: 0,
        }
    }

    /// Attaches `trace` to each attempt, if the node supports tracing.
    pub(crate) fn traced(mut self, trace: Option<&'a Trace>) -> Self {
        self.trace = trace;
        self
    }

    /// Lets the first attempt of a linearizable read go to a follower, if `allowed` is true.
    pub(crate) fn or_member(mut self, allowed: bool) -> Self {
        self.may_use_member = allowed && self.aim == Aim::Leader;
        self
    }

    pub(crate) async fn run(mut self) -> Result<W::Output, Failure> {
        let result = self.finish().await;
        self.shared.metrics.ended(self.attempts);
        result
    }

    async fn finish(&mut self) -> Result<W::Output, Failure> {
        if !self.send_to_member() {
            self.send();
        }
        let metrics = &self.shared.metrics;
        if self.open.is_empty() {
            metrics.cache_misses.add()
        } else {
            metrics.cache_hits.add()
        }
        loop {
            if self.open.is_empty()
                && let Some(reason) = self.closed.take()
            {
                return Err(self.failure(reason));
            }
            let verdict = match self.next_event().await {
                Event::Ended(target, result) => self.on_ended(target, result),
                Event::Connected(target, result) => {
                    self.on_connected(target, result);
                    Verdict::Again
                }
                Event::News => {
                    self.on_news();
                    Verdict::Again
                }
                Event::Woke => self.on_woke(),
            };
            match verdict {
                Verdict::Done(output) => {
                    self.shared.budget.earn();
                    return Ok(output);
                }
                Verdict::Failed(failure) => return Err(failure),
                Verdict::Again | Verdict::Renewed | Verdict::Wait(_) => {}
            }
        }
    }

    async fn next_event(&mut self) -> Event {
        let wake = [self.resend_at, self.impatient_at].into_iter().flatten().fold(self.deadline, Instant::min);
        let Self { open, connecting, news, .. } = self;
        tokio::select! {
            biased;
            (target, result) = poll_fn(|context| poll_open(open, context)) => Event::Ended(target, result),
            (target, result) = poll_fn(|context| poll_connecting(connecting, context)) => {
                Event::Connected(target, result)
            }
            () = changed(news) => Event::News,
            () = tokio::time::sleep_until(wake) => Event::Woke,
        }
    }

    /// Sends an attempt to the best known target, or starts a search if there is none.
    fn send(&mut self) {
        self.resend_at = None;
        if self.closed.is_some() || !self.work.may_repeat() {
            return;
        }
        if self.shared.searches.any_leader_in_doubt() {
            self.watch();
        }
        let Some(target) = self.target() else {
            if let Some(heir) = self.heir().filter(|_| self.pauses > 0) {
                self.closed = Some(Reason::Gone { heir });
                return;
            }
            self.search();
            self.give_way_or_pause();
            return;
        };
        if self.open.iter().any(|open| open.target.node == target.node) {
            // This node already has an open attempt.
            self.pause(self.shared.config.patience);
            return;
        }
        match self.shared.nodes.existing(target.node) {
            Some(link) => self.call(&link, target),
            None => self.connect(target),
        }
    }

    fn connect(&mut self, target: Target) {
        self.watch();
        let shared = Arc::clone(self.shared);
        let connect = async move { shared.nodes.connect(target.node).await };
        self.connecting = Some((target, Box::pin(connect)));
        let (now, patience) = (Instant::now(), self.shared.config.patience);
        // A follower read with a short timeout must leave time to fall back to the leader.
        let left = self.deadline.saturating_duration_since(now);
        self.impatient_at = Some(now + if target.is_member { patience.min(left / 2) } else { patience });
    }

    fn call(&mut self, link: &Connection, target: Target) {
        let now = Instant::now();
        let left = self.deadline.saturating_duration_since(now);
        let budget_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX);
        let mut body = if target.is_member {
            self.work.member_body()
        } else {
            self.asked = Some((target.group, target.node, target.ballot));
            self.work.body()
        };
        if !link.speaks(body.since()) {
            if target.is_member {
                return self.fall_back_to_leader(None);
            }
            let text = format!("node {} runs a release without scans and long polls; upgrade it", target.node);
            self.closed = Some(Reason::Unavailable(text));
            return;
        }
        if let Some(trace) = self.trace.filter(|_| link.knows_traces()) {
            body = trace.mark(body);
        }
        match link.call(body, budget_ms, NO_FORWARDING) {
            Ok(call) => {
                if let Some(trace) = self.trace {
                    trace.sent(target.node, target.group, now.into_std());
                }
                if self.attempts > 0 {
                    self.shared.metrics.retries.add();
                    if !self.open.is_empty() {
                        self.shared.metrics.hedges.add();
                    }
                }
                self.attempts += 1;
                self.extensions = 0;
                self.work.sent();
                self.work.sent_over(link);
                self.open.push(OpenCall { call, target });
                // With a short timeout, search for the leader early enough to use the result.
                let held_for = self.work.held_for();
                self.impatient_at = Some(now + held_for + self.shared.config.patience.min(left / 2));
                if !held_for.is_zero() {
                    self.watch();
                }
            }
            Err(_) if target.is_member => {
                self.shared.nodes.drop_closed(target.node);
                self.fall_back_to_leader(None);
            }
            Err(CallError::TooLarge { limit, .. }) => {
                self.closed = Some(Reason::TooLarge { limit: limit as u64 });
            }
            Err(CallError::Busy) => {
                let pace = self.pace_overloaded(Duration::ZERO);
                self.follow(pace);
            }
            Err(CallError::NotSent(_) | CallError::Lost(_)) => {
                // An idle connection can close although the node is healthy, so reconnect once without a backoff.
                self.shared.nodes.drop_closed(target.node);
                if std::mem::replace(&mut self.reconnected, true) {
                    self.pause(Duration::ZERO);
                } else {
                    self.connect(target);
                }
            }
        }
    }

    fn on_connected(&mut self, target: Target, result: Result<Connection, Unreached>) {
        match result {
            Ok(link) => {
                self.call(&link, target);
            }
            Err(_) if target.is_member => self.fall_back_to_leader(None),
            Err(error) => {
                if matches!(error, Unreached::WrongNode { .. }) {
                    self.shared.metrics.wrong_node.add();
                }
                self.last = Some(Reason::Unreachable(error.to_string()));
                self.asked = Some((target.group, target.node, target.ballot));
                self.unreachable(target);
                self.give_way_or_pause();
            }
        }
    }

    fn on_news(&mut self) {
        if self.member.is_none() && self.is_better_known() {
            self.connecting = None;
            self.send();
        }
    }

    fn on_woke(&mut self) -> Verdict<W::Output> {
        let now = Instant::now();
        if now >= self.deadline {
            if !self.open.is_empty() && self.member.is_none() && self.work.held_for().is_zero() {
                // The search is too late for this request, but helps later requests.
                self.search();
            }
            let reason = match self.work.give_up() {
                Certainty::NotApplied => self.last.take().unwrap_or(Reason::Deadline),
                Certainty::Unknown => Reason::Deadline,
            };
            return Verdict::Failed(self.failure(reason));
        }
        if self.resend_at.is_some_and(|moment| moment <= now) {
            self.send();
        }
        if self.impatient_at.is_some_and(|moment| moment <= now) {
            self.impatient_at = Some(now + self.shared.config.patience);
            if self.extend_patience(now) {
                // A leader change in the routing cache still triggers a second attempt.
                self.watch();
                if self.aim == Aim::Leader {
                    self.on_news();
                }
            } else if self.member.is_some() {
                self.fall_back_to_leader(None);
            } else if self.closed.is_none() {
                self.search();
                self.watch();
                match self.aim {
                    Aim::Leader => self.on_news(),
                    Aim::AnyMember | Aim::AnyMemberFirst => self.send(),
                }
            }
        }
        Verdict::Again
    }

    /// Returns true if the node with the only open attempt is busy but alive, and the request has time to wait for it.
    fn extend_patience(&mut self, now: Instant) -> bool {
        let [open] = &mut self.open[..] else { return false };
        let has_time = self.extensions < MAX_EXTENSIONS && now + 3 * self.shared.config.patience < self.deadline;
        let extends = has_time && self.work.held_for().is_zero() && open.call.take_progress();
        // Stop extending after one period without replies. Otherwise the replies to this request's own leader probes
        // would count as progress.
        self.extensions = if extends { self.extensions + 1 } else { MAX_EXTENSIONS };
        extends
    }

    fn follow(&mut self, pace: Pace) {
        match pace {
            Pace::Now => self.send(),
            Pace::After(pause) => self.pause(pause),
            Pace::GiveUp(reason) => self.closed = Some(reason),
        }
    }

    /// Schedules the next attempt after an exponential backoff of at least `least`. A route change ends the wait early.
    fn pause(&mut self, least: Duration) {
        self.watch();
        self.resend_at = Some(Instant::now() + backoff(self.pauses).max(least));
        self.pauses += 1;
    }

    fn watch(&mut self) {
        if self.news.is_none() {
            self.news = Some(self.shared.cache.changes());
        }
    }

    /// Backs off or sheds the request when no target is reachable. The request is shed only if the client is short of
    /// capacity, no leader has been found for a long time, and no attempt can have been applied.
    fn give_way_or_pause(&mut self) {
        if self.aim != Aim::Leader {
            // Another member may answer.
            return self.pause(Duration::ZERO);
        }
        let view = self.shared.cache.view();
        let group = self.route(&view).map(|route| route.group);
        drop(view);
        // A search finds an existing owner within milliseconds.
        let for_long = group.map_or(self.pauses > PAUSES_FOR_AN_OWNER, |group| self.shared.leaderless.note(group));
        let crowded = self.shared.in_flight.is_crowded() || self.shared.lanes.are_crowded();
        if for_long && crowded && self.open.is_empty() && self.work.give_up() == Certainty::NotApplied {
            self.closed = Some(if group.is_some() { Reason::NoLeader } else { Reason::NoOwner });
        } else {
            self.pause(Duration::ZERO);
        }
    }

    fn failure(&self, reason: Reason) -> Failure {
        Failure { certainty: self.work.give_up(), reason }
    }
}

fn poll_open(open: &mut OpenCalls, context: &mut Context<'_>) -> Poll<(Target, Result<ReplyBody, CallError>)> {
    for index in 0..open.len() {
        if let Poll::Ready(result) = Pin::new(&mut open[index].call).poll(context) {
            return Poll::Ready((open.swap_remove(index).target, result));
        }
    }
    Poll::Pending
}

type Connecting = Option<(Target, BoxFuture<'static, Result<Connection, Unreached>>)>;

fn poll_connecting(
    connecting: &mut Connecting,
    context: &mut Context<'_>,
) -> Poll<(Target, Result<Connection, Unreached>)> {
    let Some((target, future)) = connecting else { return Poll::Pending };
    let target = *target;
    future.as_mut().poll(context).map(|result| {
        *connecting = None;
        (target, result)
    })
}

/// Waits for a change of the routing cache. Never completes if there is no subscription.
async fn changed(news: &mut Option<watch::Receiver<u64>>) {
    match news {
        // This cannot fail, because the request keeps the client and thus the sender alive.
        Some(news) => drop(news.changed().await),
        None => std::future::pending().await,
    }
}
