//! Damping and backoff of the policies for one group.

use super::POLL_INTERVAL;
use super::facts::Side;
use super::settings::Settings;
use crate::planted::{Bug, OrBug};
use crate::rng::Rng;
use crate::time::Instant;
use crate::types::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of random draws of a group per [`Settings::damping`].
const DRAWS_PER_DAMPING: u32 = 10;

/// A condition that must hold for a damping period before a policy acts on it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Condition {
    /// Gossip has no information about a member's node.
    Missing(NodeId),
    /// A voter is due for replacement, or a learner is dead.
    Lost(NodeId),
    /// The group that this node leads lacks a voter.
    Incomplete(NodeId),
    /// The group that this node leads can drain or grow only by depending on one zone or host.
    Weakening(NodeId),
    /// The group does not need a live learner.
    Unused(NodeId),
    /// Several members are in the same zone or on the same host.
    DomainShared,
    /// The group has too many members.
    Surplus,
    /// The successor has too few members.
    ThinSuccessor,
    /// The group is too large or too busy.
    Hot,
    /// The group and its successor are below the merge thresholds.
    Cold,
    /// A neighbour has far more load.
    Unequal(Side),
    /// A member's node has more replicas or bytes than another node.
    Uneven,
    /// A node hosts no replica.
    Idle,
    /// This node leads more groups than another member's node.
    TopHeavy,
    /// The leader is outside the leader zone, and a voter in that zone is ready to lead.
    OutsideZone,
    /// The group has no voter in the leader zone.
    NoVoterInZone,
    /// Another member has a shorter round trip to a majority than the leader has.
    DistantLeader,
    /// Moving a replica would shorten the round trip to a majority.
    DistantMajority,
}

impl Condition {
    /// Returns the member that the condition is about. Such a condition outlasts the group's operations.
    fn member(self) -> Option<NodeId> {
        if let Self::Missing(node) | Self::Lost(node) | Self::Incomplete(node) | Self::Weakening(node) = self {
            Some(node)
        } else {
            None
        }
    }
}

/// The result of an operation that a policy started.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The operation succeeded.
    Done,
    /// A node rejected a new replica at once, because the node is already receiving too many new replicas.
    Rejected,
    /// The operation was abandoned.
    Failed,
}

impl Outcome {
    /// Returns the outcome of an operation that took `elapsed`. A late rejection is a timeout, for example because the
    /// new member has died, and counts as a failure.
    pub(super) fn after(self, elapsed: Duration, settings: &Settings) -> Self {
        let is_late = elapsed >= settings.retry.min(settings.replace_dead_after);
        if self == Self::Rejected && is_late { Self::Failed } else { self }
    }
}

#[derive(Clone, Copy, Debug)]
struct DampingTimer {
    since: Instant,
    wait: Duration,
}

/// A leader's damping and backoff state for one group. It is not replicated, so a new leader restarts the timers.
#[derive(Clone, Default, Debug)]
pub struct Damping {
    conditions: BTreeMap<Condition, DampingTimer>,
    /// For each member, the date of the gossip report that the last draw used.
    drawn_for: BTreeMap<NodeId, Instant>,
    draw_at: Instant,
    cool_down_since: Option<Instant>,
    failures: u32,
    /// The number of rejections since the last success.
    rejections: u32,
    retry_at: Instant,
    repair_at: Instant,
    demote_at: Instant,
}

impl Damping {
    /// Records whether `condition` holds. Returns true once it has held for `min` plus a random jitter of up to 50 %.
    pub(super) fn has_held(
        &mut self,
        condition: Condition,
        holds: bool,
        min: Duration,
        now: Instant,
        rng: &mut Rng,
    ) -> bool {
        if !holds {
            self.conditions.remove(&condition);
            return false;
        }
        let held = self
            .conditions
            .entry(condition)
            .or_insert_with(|| DampingTimer { since: now, wait: rng.duration_between(min, min.saturating_mul(3) / 2) });
        now.since(held.since) >= held.wait
    }

    /// Returns true if the group may take part in the random draws that even out replicas and leaders. The pause
    /// between two draws lets gossip report their effect, however often the policies run.
    pub(super) fn take_draw(&mut self, settings: &Settings, now: Instant) -> bool {
        let is_due = now >= self.draw_at;
        if is_due {
            self.draw_at = now.after(settings.damping.min(Settings::default().damping) / DRAWS_PER_DAMPING);
        }
        is_due
    }

    /// A leader decides by a random draw whether to transfer leadership to `node`, and may draw only once per gossip
    /// report about that node. This method records a draw for the report dated `reported_at`, and returns false if the
    /// previous draw used the same report.
    pub(super) fn is_first_draw(&mut self, node: NodeId, reported_at: Instant) -> bool {
        self.drawn_for.insert(node, reported_at) != Some(reported_at)
    }

    /// Drops the timers about the members for which `keep` returns false.
    pub(super) fn keep_members(&mut self, keep: impl Fn(NodeId) -> bool) {
        self.conditions.retain(|condition, _| condition.member().is_none_or(&keep));
        self.drawn_for.retain(|node, _| keep(*node));
    }

    pub(super) fn forget_conditions(&mut self) {
        self.conditions.retain(|condition, _| condition.member().is_some());
    }

    /// Records that a policy or an operator has started an operation on the group.
    pub fn started(&mut self) {
        self.forget_conditions();
    }

    /// Records that an operation on the group ended at `now`, which starts the cool-down.
    ///
    /// A failure causes exponential backoff with jitter, so that two neighbouring groups whose operations conflicted do
    /// not collide again. If a node rejected a new replica, the backoff does not increase, because the next attempt
    /// picks another node.
    pub fn ended(&mut self, outcome: Outcome, settings: &Settings, now: Instant, rng: &mut Rng) {
        let wait = match outcome {
            Outcome::Done => {
                self.cool_down_since = Some(now);
                (self.failures, self.rejections) = (0, 0);
                Duration::ZERO
            }
            Outcome::Rejected => {
                self.cool_down_since = Some(now);
                settings.retry
            }
            Outcome::Failed => {
                self.cool_down_since = Some(now);
                let factor = 1_u32.checked_shl(self.failures).unwrap_or(u32::MAX);
                self.failures = self.failures.saturating_add(1);
                settings.retry.saturating_mul(factor).min(settings.retry_limit)
            }
        };
        self.retry_at = now.after(rng.duration_between(wait / 2, wait));
        let limit = if outcome == Outcome::Rejected {
            // The receiver is usually free soon. Lasting rejections back off, or they would use up the node's budget.
            self.rejections = self.rejections.saturating_add(1);
            let delay = POLL_INTERVAL.saturating_mul(2_u32.saturating_pow(self.rejections - 1));
            delay.or_bug(Bug::RejectedRepairIdles, || settings.retry)
        } else {
            settings.replace_dead_after / 4
        };
        self.repair_at = self.retry_at.min(now.after(settings.retry.min(limit)));
    }

    /// Records that a demotion has failed after `elapsed`. The pause before the next one leaves time for a repair.
    pub(super) fn demotion_failed(&mut self, elapsed: Duration, settings: &Settings, now: Instant) {
        self.demote_at = now.after(settings.retry.saturating_add(elapsed / 2));
    }

    pub(super) fn may_demote(&self, now: Instant) -> bool {
        now >= self.demote_at
    }

    /// Returns true if a repair may start. However many operations failed, a repair waits at most [`Settings::retry`].
    /// Unless it was rejected, it waits at most a quarter of [`Settings::replace_dead_after`].
    #[must_use]
    pub fn may_repair(&self, now: Instant) -> bool {
        now >= self.repair_at
    }

    /// Returns true if the backoff after the last failure has passed.
    #[must_use]
    pub fn may_try(&self, now: Instant) -> bool {
        now >= self.retry_at
    }

    /// Returns the number of operations that have failed or were rejected since the last success.
    pub(super) fn failed_attempts(&self) -> u32 {
        self.failures.saturating_add(self.rejections)
    }

    /// Returns true if an operation of this leader has ended.
    pub(super) fn has_operated(&self) -> bool {
        self.cool_down_since.is_some()
    }

    /// Returns true during the cool-down after an operation.
    #[must_use]
    pub fn is_cooling_down(&self, settings: &Settings, now: Instant) -> bool {
        self.cool_down_since.is_some_and(|since| now.since(since) < settings.cool_down)
    }
}
