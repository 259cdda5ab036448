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

use crate::attempts::Certainty;
use crate::cache::candidates;
use crate::error::Reason;
use crate::limits::backoff;
use crate::nodes::Unreached;
use crate::read_routing::OpenRead;
use crate::search::Suspect;
use crate::shared::{NO_FORWARDING, Shared};
use crate::trace::Trace;
use futures::future::BoxFuture;
use rand::seq::IteratorRandom as _;
use scatter_core::command::Outcome;
use scatter_core::group::Descriptor;
use scatter_core::ring::{Key, Position};
use scatter_core::types::{Ballot, GroupId, NodeId, Version};
use scatter_wire::connection::Call;
use scatter_wire::{CallError, ClientBody, Connection, Consistency, ReadSource, Refusal, ReplyBody};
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

/// The number of redirects that a request follows immediately. Further redirects wait for a backoff.
const MOST_REDIRECTS: u32 = 8;

/// The maximum number of retries after rejections for overload.
const MOST_OVERLOADED: u32 = 3;

/// The number of backoffs after which a request also searches for the key's owner, not just the group's leader.
const PATIENT_PAUSES: u32 = 4;

/// The maximum number of times that a write is restarted with a new sequence number and revision.
const MOST_RENEWALS: u32 = 8;

/// The maximum number of times that the hedge delay is extended for a node that replies to other requests. Without
/// extensions, overload would cause leader probes and duplicate attempts, which add to the overload.
const MAX_EXTENSIONS: u32 = 9;

/// The result of one attempt.
pub(crate) enum Ended {
    NotSent,
    Lost,
    Refused(Refusal),
    Reply(ReplyBody),
}

/// The next step of a request after an attempt has ended.
pub(crate) enum Verdict<T> {
    /// Another attempt may be sent.
    Again,
    /// The write has a new sequence number and revision, and may be sent again immediately.
    Renewed,
    /// No more attempts may be sent, but an open attempt may still succeed.
    Wait(Reason),
    Done(T),
    Failed(Failure),
}

/// The reason why a request failed, and whether it may have been applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Failure {
    pub(crate) certainty: Certainty,
    pub(crate) reason: Reason,
}

/// The part of a request that depends on its type: building the message and interpreting the replies.
pub(crate) trait Work {
    type Output;
    fn body(&self) -> ClientBody;
    /// Returns the message to send to a follower instead of the leader.
    fn member_body(&self) -> ClientBody {
        self.body()
    }
    fn sent(&mut self);
    /// Reports the connection over which an attempt was just sent.
    fn sent_over(&mut self, _link: &Connection) {}
    /// Returns how long the node may delay the reply to a long poll. No leader search starts during that time, but the
    /// request still follows leader changes in the routing cache.
    fn held_for(&self) -> Duration {
        Duration::ZERO
    }
    /// Returns true if another attempt is safe, given that earlier attempts may have reached a node.
    fn may_repeat(&self) -> bool {
        true
    }
    fn ended(&mut self, ended: Ended) -> Verdict<Self::Output>;
    fn give_up(&self) -> Certainty;
}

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

    fn on_ended(&mut self, target: Target, result: Result<ReplyBody, CallError>) -> Verdict<W::Output> {
        let result = match self.trace {
            Some(trace) => result.map(|reply| trace.answered(target.node, reply)),
            None => result,
        };
        let (ended, pace) = match result {
            Ok(ReplyBody::Refused { descriptors, .. }) if target.is_member => {
                self.on_member_refused(target, descriptors);
                return Verdict::Again;
            }
            Err(_) if target.is_member => {
                self.shared.nodes.drop_closed(target.node);
                self.fall_back_to_leader(None);
                return Verdict::Again;
            }
            Ok(ReplyBody::Refused { refusal, retry_after_ms, descriptors, stamp }) => {
                self.shared.lanes.heard(stamp);
                self.shared.learn(&descriptors);
                let pace = self.pace_refused(target, &refusal, Duration::from_millis(retry_after_ms.into()));
                (Ended::Refused(refusal), pace)
            }
            Ok(reply) => {
                let pace = self.learn_reply(target, &reply);
                (Ended::Reply(reply), pace)
            }
            Err(error) => {
                self.shared.nodes.drop_closed(target.node);
                self.unreachable(target);
                let pace = if self.is_better_known() { Pace::Now } else { Pace::After(Duration::ZERO) };
                self.last = Some(Reason::Unreachable(error.to_string()));
                (if error.is_definite() { Ended::NotSent } else { Ended::Lost }, pace)
            }
        };
        match self.work.ended(ended) {
            Verdict::Again => {
                self.follow(pace);
                Verdict::Again
            }
            Verdict::Renewed => {
                self.renewals += 1;
                self.closed = None;
                if self.renewals > MOST_RENEWALS {
                    self.closed = Some(Reason::Forgotten)
                } else {
                    self.send()
                }
                Verdict::Renewed
            }
            Verdict::Wait(reason) => {
                self.closed = Some(reason);
                Verdict::Again
            }
            verdict @ (Verdict::Done(_) | Verdict::Failed(_)) => verdict,
        }
    }

    fn learn_reply(&mut self, target: Target, reply: &ReplyBody) -> Pace {
        match reply {
            ReplyBody::Value { group, epoch, stamp, path, .. } => {
                self.note_read(target.node, *group, *path);
                self.shared.learn_epoch(target.node, *group, *epoch, *stamp);
            }
            ReplyBody::Outcome { outcome, group, epoch, stamp } => {
                self.note_led(*group);
                self.shared.learn_epoch(target.node, *group, *epoch, *stamp);
                if *outcome == Outcome::NotOwner {
                    return self.pace_refused(target, &Refusal::NotOwner, Duration::ZERO);
                }
            }
            ReplyBody::Page { group, epoch, path, .. } => {
                self.note_read(target.node, *group, *path);
                self.shared.learn_epoch(target.node, *group, *epoch, Version(0));
            }
            ReplyBody::Refused { .. }
            | ReplyBody::Woken { .. }
            | ReplyBody::Left
            | ReplyBody::Description { .. }
            | ReplyBody::Administered { .. }
            | ReplyBody::Located { .. }
            | ReplyBody::Timed { .. } => {}
        }
        Pace::After(Duration::ZERO)
    }

    fn pace_refused(&mut self, target: Target, refusal: &Refusal, retry_after: Duration) -> Pace {
        match refusal {
            Refusal::NotLeader | Refusal::NoLeader => {
                // A follower that cannot bound its staleness rejects a bounded read, so try the leader.
                if self.aim == Aim::AnyMemberFirst {
                    self.aim = Aim::Leader;
                }
                self.last = Some(Reason::NoLeader);
                self.pace_redirected(target, retry_after)
            }
            Refusal::NotOwner => {
                self.last = Some(Reason::NoOwner);
                self.search_owner();
                let pace = self.pace_redirected(target, retry_after);
                // A request for a group ID has no position to search for, and the group may no longer exist.
                let gone = matches!(self.place, Place::Group(_)) && self.redirects > MOST_REDIRECTS;
                if gone { Pace::GiveUp(Reason::NoOwner) } else { pace }
            }
            Refusal::Draining | Refusal::Unavailable { .. } => {
                self.last = Some(match refusal {
                    Refusal::Unavailable { text } => Reason::Unavailable(text.clone()),
                    _ => Reason::Unavailable("the server is shutting down".into()),
                });
                self.pace_redirected(target, retry_after)
            }
            Refusal::Overloaded => self.pace_overloaded(retry_after),
            Refusal::Sealed => {
                self.shared.metrics.sealed.add();
                self.last = Some(Reason::Sealed { retry_after });
                Pace::After(retry_after)
            }
            Refusal::Deadline | Refusal::Unknown => Pace::After(retry_after),
            Refusal::DiskFull => Pace::GiveUp(Reason::DiskFull),
            Refusal::Malformed { text } => Pace::GiveUp(Reason::Malformed(text.clone())),
            Refusal::TooLarge { limit } => Pace::GiveUp(Reason::TooLarge { limit: *limit }),
            Refusal::Conflict { text } => Pace::GiveUp(Reason::Conflict(text.clone())),
        }
    }

    /// Handles a rejection by a node that cannot serve the request: follows a newer route, or starts a leader search.
    fn pace_redirected(&mut self, target: Target, retry_after: Duration) -> Pace {
        self.shared.metrics.redirects.add();
        self.shared.cache.distrust_leader(target.group, target.node, target.ballot);
        self.redirects += 1;
        if self.redirects <= MOST_REDIRECTS && self.is_better_known() {
            return Pace::Now;
        }
        self.shared.search_leader(target.group, Some(Suspect { node: target.node, ballot: target.ballot }));
        Pace::After(retry_after)
    }

    fn pace_overloaded(&mut self, retry_after: Duration) -> Pace {
        self.overloaded += 1;
        let reason = Reason::Overloaded { retry_after: retry_after.max(Duration::from_millis(100)) };
        if self.overloaded > MOST_OVERLOADED || !self.shared.budget.spend() {
            self.shared.metrics.budget_exhausted.add();
            return Pace::GiveUp(reason);
        }
        self.last = Some(reason);
        Pace::After(retry_after)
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

    /// Starts a leader search after the connection to `target` failed or closed.
    fn unreachable(&mut self, target: Target) {
        self.shared.search_leader(target.group, Some(Suspect { node: target.node, ballot: target.ballot }));
    }

    /// Starts a background search for the leader or owner that this request needs.
    fn search(&mut self) {
        let view = self.shared.cache.view();
        match self.route(&view).map(|route| (route.group, route.leader, route.ballot)) {
            Some((group, leader, ballot)) => {
                let suspect = leader.map(|node| Suspect { node, ballot });
                if leader.is_none() {
                    self.last = Some(Reason::NoLeader);
                }
                drop(view);
                self.shared.search_leader(group, suspect);
                if self.pauses > PATIENT_PAUSES {
                    self.search_owner();
                }
            }
            None => {
                drop(view);
                self.last.get_or_insert(Reason::NoOwner);
                self.shared.search_ring();
                self.search_owner();
            }
        }
    }

    /// Starts a background search for the owner of the request's key or position.
    fn search_owner(&mut self) {
        match self.place {
            Place::Group(_) => self.shared.search_ring(),
            Place::Position(position) => self.shared.search_owner(position),
            Place::Key(key) => {
                let position = self.position.get_or_insert_with(|| key.position());
                self.shared.search_owner(position);
            }
        }
    }

    /// Returns true if the cache has a target that this request has not tried yet.
    fn is_better_known(&mut self) -> bool {
        if self.aim != Aim::Leader {
            return self.open.is_empty() && self.connecting.is_none() && self.target().is_some();
        }
        let target = self.target();
        target.is_some_and(|target| {
            self.asked != Some((target.group, target.node, target.ballot))
                && !self.open.iter().any(|open| open.target.node == target.node)
                && self.connecting.as_ref().is_none_or(|(dialled, _)| dialled.node != target.node)
        })
    }

    fn route<'v>(&mut self, view: &'v crate::cache::RingView) -> Option<&'v Arc<Descriptor>> {
        match self.place {
            Place::Group(group) => view.group(group),
            Place::Position(position) => view.owner(position),
            Place::Key(_) if view.whole().is_some() => view.whole(),
            Place::Key(key) => view.owner(self.position.get_or_insert_with(|| key.position())),
        }
    }

    /// Returns the merge target if the requested group was merged: another group covers its whole range with a newer
    /// range version.
    fn heir(&self) -> Option<GroupId> {
        let Place::Group(group) = self.place else { return None };
        let view = self.shared.cache.view();
        let known = view.group(group)?;
        let owner = view.owner(&known.range.start).filter(|owner| owner.range_version > known.range_version)?;
        (owner.group != group && owner.range.encloses(&known.range)).then_some(owner.group)
    }

    fn target(&mut self) -> Option<Target> {
        let view = self.shared.cache.view();
        let route = self.route(&view)?;
        let target = |node| Target { group: route.group, node, ballot: route.ballot, is_member: false };
        match self.aim {
            Aim::Leader => Some(target(route.leader?)),
            Aim::AnyMember | Aim::AnyMemberFirst => {
                let avoided = self.asked.map(|(_, node, _)| node);
                let others = candidates(route).filter(|member| Some(member.node) != avoided);
                let member = others.choose(&mut rand::rng()).or_else(|| candidates(route).next())?;
                Some(target(member.node))
            }
        }
    }

    fn note_read(&self, node: NodeId, group: GroupId, source: ReadSource) {
        self.shared.reads.on_reply(node, group, source);
        if matches!(source, ReadSource::Member | ReadSource::MemberInLeaseMode) {
            self.shared.metrics.member_reads.add();
        } else {
            self.note_led(group);
        }
    }

    fn note_led(&self, group: GroupId) {
        if self.aim == Aim::Leader {
            self.shared.leaderless.led(group);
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
