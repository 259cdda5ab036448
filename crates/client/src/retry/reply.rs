//! Handles the result of one attempt of a request: caches the routing information in the reply, and decides when to
//! retry.

use super::{ReplicaChoice, RetryLoop, RetryTiming, RoutingKey, Target};
use crate::attempts::Certainty;
use crate::client::SHED_RETRY_AFTER;
use crate::error::Reason;
use crate::search::Suspect;
use crate::work::{AttemptResult, NextStep, Work};
use scatter_protocol::admission::Limiter;
use scatter_protocol::command::{IDEMPOTENCY_FULL, Outcome};
use scatter_protocol::txn::TxnOutcome;
use scatter_protocol::types::{GroupId, NodeId, Version};
use scatter_wire::{CallError, Epoch, ReadSource, Refusal, ReplyBody};
use std::time::Duration;
use tokio::time::Instant;

/// The number of redirects that a request follows immediately. Further redirects wait for a backoff.
const MAX_REDIRECTS: u32 = 8;

/// The maximum number of times that one request is retried after a node has rejected it because of overload.
const MAX_OVERLOAD_RETRIES: u32 = 3;

/// The maximum number of times that a write is restarted with a new deduplication ID (sequence number and revision),
/// after the group has rejected its revision as too old or too new.
const MAX_RENEWALS: u32 = 8;

/// A busy client sheds a request of this age if its key is still sealed or locked. The age exceeds the usual seal of a
/// range transfer, and is just below the second for which a leader lets a plain request wait for a lock.
const SEALED_SHEDDING_AGE: Duration = Duration::from_millis(900);

/// A request whose key has been sealed or locked for twice this long is not retried this close to its deadline. The
/// retry could time out while it waits at the leader, which would turn a definite failure into an unknown outcome.
const SEALED_DEADLINE_MARGIN: Duration = Duration::from_millis(300);

impl<W: Work> RetryLoop<'_, W> {
    pub(super) fn on_attempt_ended(
        &mut self,
        target: Target,
        result: Result<ReplyBody, CallError>,
    ) -> NextStep<W::Output> {
        let result = match self.trace {
            Some(trace) => result.map(|reply| trace.record_reply(target.node, reply)),
            None => result,
        };
        if let Ok(reply) = &result {
            self.update_throttle(target, reply);
        }
        let (ended, timing) = match result {
            Ok(ReplyBody::Refused { descriptors, .. }) if target.is_member => {
                self.on_member_rejected(target, descriptors);
                return NextStep::Retry;
            }
            Err(_) if target.is_member => {
                self.shared.nodes.drop_closed(target.node);
                self.fall_back_to_leader(None);
                return NextStep::Retry;
            }
            Ok(ReplyBody::Refused { refusal, retry_after_ms, descriptors, stamp }) => {
                self.shared.lanes.observe_revision(stamp);
                self.shared.learn(&descriptors);
                let timing = self.on_rejected(target, &refusal, Duration::from_millis(retry_after_ms.into()));
                (AttemptResult::Refused(refusal), timing)
            }
            Ok(reply) => {
                let timing = self.learn_reply(target, &reply);
                (AttemptResult::Reply(reply), timing)
            }
            Err(error) => {
                self.shared.nodes.drop_closed(target.node);
                self.on_unreachable(target);
                let timing =
                    if self.has_untried_target() { RetryTiming::Now } else { RetryTiming::After(Duration::ZERO) };
                self.last_error = Some(Reason::Unreachable(error.to_string()));
                (if error.is_definite() { AttemptResult::NotSent } else { AttemptResult::Lost }, timing)
            }
        };
        let is_sealed = matches!(ended, AttemptResult::Refused(Refusal::Sealed));
        match self.work.ended(ended) {
            NextStep::Retry if is_sealed && self.is_too_late_to_wait(target) => {
                NextStep::Failed(self.failure(Reason::sealed(SHED_RETRY_AFTER)))
            }
            NextStep::Retry if is_sealed && self.begun.elapsed() >= SEALED_SHEDDING_AGE && self.may_shed() => {
                self.shared.metrics.shed.add();
                let reason = Reason::Sealed { limiter: Some(Limiter::LockedKeys), retry_after: SHED_RETRY_AFTER };
                NextStep::Failed(self.failure(reason))
            }
            NextStep::Retry => {
                self.schedule_retry(timing);
                NextStep::Retry
            }
            NextStep::Renewed => {
                self.renewals += 1;
                self.stop_reason = None;
                if self.renewals > MAX_RENEWALS {
                    self.stop_reason = Some(Reason::Forgotten)
                } else {
                    self.send()
                }
                NextStep::Renewed
            }
            NextStep::Wait(reason) => {
                self.stop_reason = Some(reason);
                NextStep::Retry
            }
            verdict @ (NextStep::Done(_) | NextStep::Failed(_)) => verdict,
        }
    }

    fn update_throttle(&self, target: Target, reply: &ReplyBody) {
        let (throttle, route) = (&self.shared.throttle, self.throttle_route(target));
        match reply {
            ReplyBody::Refused { refusal: Refusal::Overloaded, retry_after_ms: delay @ 1.., .. } => {
                let (timeout, retry_after) = (self.deadline - self.begun, Duration::from_millis((*delay).into()));
                throttle.on_shed(route, &self.work.body(), timeout, retry_after);
            }
            _ => throttle.on_served(route, || self.work.body()),
        }
    }

    fn is_too_late_to_wait(&self, target: Target) -> bool {
        let (now, margin) = (Instant::now(), self.shared.nodes.timeout([target.node], SEALED_DEADLINE_MARGIN));
        now - self.begun >= 2 * margin && now + margin > self.deadline && self.work.give_up() == Certainty::NotApplied
    }

    fn learn_reply(&mut self, target: Target, reply: &ReplyBody) -> RetryTiming {
        match reply {
            ReplyBody::Value { group, epoch, stamp, path, .. } => {
                self.record_read(target.node, *group, *path);
                self.learn_epoch(target.node, *group, *epoch, *stamp);
            }
            ReplyBody::Outcome { outcome, group, epoch, stamp } => {
                self.record_leader_reply(*group);
                self.learn_epoch(target.node, *group, *epoch, *stamp);
                if *outcome == Outcome::NotOwner {
                    return self.on_rejected(target, &Refusal::NotOwner, Duration::ZERO);
                }
            }
            ReplyBody::Txn { outcome, group, epoch, stamp } => {
                self.record_leader_reply(*group);
                self.learn_epoch(target.node, *group, *epoch, *stamp);
                if *outcome != TxnOutcome::Unsupported {
                    self.shared.responsive_groups.insert(*group);
                }
            }
            ReplyBody::Page { group, epoch, path, .. } => {
                self.record_read(target.node, *group, *path);
                self.learn_epoch(target.node, *group, *epoch, Version(0));
            }
            ReplyBody::Cut { .. } | ReplyBody::Watched { .. } => self.record_leader_reply(target.group),
            ReplyBody::Refused { .. }
            | ReplyBody::Woken { .. }
            | ReplyBody::Left
            | ReplyBody::NoView { .. }
            | ReplyBody::Sessions { .. }
            | ReplyBody::SessionsFound { .. }
            | ReplyBody::Usage { .. }
            | ReplyBody::Partitions { .. }
            | ReplyBody::Recorded { .. }
            | ReplyBody::RecordMoved { .. }
            | ReplyBody::SessionChecked { .. }
            | ReplyBody::WatchHistory { .. }
            | ReplyBody::Description { .. }
            | ReplyBody::Administered { .. }
            | ReplyBody::Located { .. }
            | ReplyBody::Timed { .. } => {}
        }
        RetryTiming::After(Duration::ZERO)
    }

    /// Records the revision (`stamp`) from a successful reply. Also refreshes the group's cached route if the reply's
    /// `epoch` has a newer configuration version or range version than the cache.
    fn learn_epoch(&self, node: NodeId, group: GroupId, epoch: Epoch, stamp: Version) {
        self.shared.lanes.observe_revision(stamp);
        let view = self.shared.cache.view();
        let known = view.group(group);
        if known.is_some_and(|it| it.configuration.version >= epoch.configuration && it.range_version >= epoch.range) {
            return;
        }
        let position = match (self.routing_key, known) {
            (RoutingKey::Key(key), _) => key.position(),
            (RoutingKey::Position(position), _) => position.clone(),
            (RoutingKey::Group(_), Some(known)) => known.range.start.clone(),
            (RoutingKey::Group(_), None) => return,
        };
        self.shared.refresh_route(node, group, position);
    }

    fn on_rejected(&mut self, target: Target, refusal: &Refusal, retry_after: Duration) -> RetryTiming {
        match refusal {
            Refusal::NotLeader | Refusal::NoLeader => {
                // A follower rejects a bounded-staleness read if it cannot guarantee that its data is fresh enough, so
                // send the next attempt to the leader.
                if self.choice == ReplicaChoice::AnyMemberFirst {
                    self.choice = ReplicaChoice::Leader;
                }
                self.last_error = Some(Reason::NoLeader);
                self.on_redirected(target, retry_after)
            }
            Refusal::NotOwner => {
                self.last_error = Some(Reason::NoOwner);
                self.search_owner();
                let timing = self.on_redirected(target, retry_after);
                // A request that is routed by group ID gives up after too many redirects. The group may no longer
                // exist, and without a ring position the client cannot search for another owner.
                let gone = matches!(self.routing_key, RoutingKey::Group(_)) && self.redirects > MAX_REDIRECTS;
                if gone { RetryTiming::GiveUp(Reason::NoOwner) } else { timing }
            }
            Refusal::Draining | Refusal::Unavailable { .. } => {
                self.last_error = Some(match refusal {
                    Refusal::Unavailable { text } => Reason::Unavailable(text.clone()),
                    _ => Reason::Unavailable("the server is shutting down".into()),
                });
                self.on_redirected(target, retry_after)
            }
            Refusal::Overloaded if retry_after.is_zero() => self.on_overloaded(Limiter::NodeQueues, retry_after),
            Refusal::Overloaded => RetryTiming::Shed(Limiter::NodeAdmission, retry_after),
            Refusal::Sealed => {
                self.shared.metrics.sealed.add();
                self.last_error = Some(Reason::sealed(retry_after));
                RetryTiming::After(retry_after)
            }
            Refusal::Deadline | Refusal::Unknown => RetryTiming::After(retry_after),
            Refusal::DiskFull => RetryTiming::GiveUp(Reason::DiskFull),
            Refusal::IdempotencyFull => RetryTiming::GiveUp(Reason::Unavailable(IDEMPOTENCY_FULL.into())),
            Refusal::Malformed { text } => RetryTiming::GiveUp(Reason::malformed_or_forbidden(text)),
            Refusal::TooLarge { limit } => RetryTiming::GiveUp(Reason::TooLarge { limit: *limit }),
            Refusal::Conflict { text } => RetryTiming::GiveUp(Reason::Conflict(text.clone())),
        }
    }

    /// Handles a rejection by a node that cannot serve the request: follows a newer route, or starts a leader search.
    fn on_redirected(&mut self, target: Target, retry_after: Duration) -> RetryTiming {
        self.shared.metrics.redirects.add();
        self.shared.cache.distrust_leader(target.group, target.node, target.ballot);
        self.redirects += 1;
        if self.redirects <= MAX_REDIRECTS && self.has_untried_target() {
            return RetryTiming::Now;
        }
        self.shared.search_leader(target.group, Some(Suspect { node: target.node, ballot: target.ballot }));
        RetryTiming::After(retry_after)
    }

    /// Handles a refusal by admission control, which has found that the request cannot finish in time. A retry would
    /// only add to the overload.
    pub(super) fn on_shed(&mut self, limiter: Limiter, retry_after: Duration) -> RetryTiming {
        if self.work.give_up() == Certainty::Unknown {
            // Only another attempt can reveal the outcome of an earlier one.
            return self.on_overloaded(limiter, retry_after);
        }
        self.shared.metrics.shed.add();
        RetryTiming::GiveUp(Reason::Overloaded { limiter, retry_after })
    }

    /// Handles a request that has met a fixed limit, which is often reached only briefly.
    pub(super) fn on_overloaded(&mut self, limiter: Limiter, retry_after: Duration) -> RetryTiming {
        self.overloaded += 1;
        let reason = Reason::Overloaded { limiter, retry_after: retry_after.max(SHED_RETRY_AFTER) };
        if !self.work.outlasts_overload() && (self.overloaded > MAX_OVERLOAD_RETRIES || !self.shared.budget.spend()) {
            self.shared.metrics.budget_exhausted.add();
            return RetryTiming::GiveUp(reason);
        }
        self.last_error = Some(reason);
        RetryTiming::After(retry_after)
    }

    fn record_read(&self, node: NodeId, group: GroupId, source: ReadSource) {
        self.shared.reads.on_reply(node, group, source);
        if matches!(source, ReadSource::Member | ReadSource::MemberInLeaseMode) {
            self.shared.metrics.member_reads.add();
        } else {
            self.record_leader_reply(group);
        }
    }

    fn record_leader_reply(&self, group: GroupId) {
        if self.choice == ReplicaChoice::Leader {
            self.shared.leaderless.record_leader_reply(group);
        }
    }
}
