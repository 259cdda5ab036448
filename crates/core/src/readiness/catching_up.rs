//! Tracks whether the node has caught up since its start. A rolling restart waits until the restarted node has caught
//! up before it stops the next node. Otherwise a group that includes both nodes could be left without a working
//! majority.

use super::Membership;
use super::votes::VoteWait;
use crate::message::{Message, PeerMessage};
use crate::node::{RebuildStatus, ReplicaStatus};
use crate::time::Instant;
use crate::types::{GroupId, Slot};
use std::collections::BTreeMap;
use std::time::Duration;

/// Once the node has seen the leader of one group, it waits this long for the leaders of its other groups. A group that
/// still has no leader then stops delaying readiness, because the node can serve the remaining groups.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// To be caught up, a replica must apply a target slot: the decided slot that its leader reports. Later messages can
/// raise the target for this long after the leader's first message. The slot in the first message may be stale, because
/// that message may have been queued while this node was down.
const TARGET_WINDOW: Duration = Duration::from_millis(250);

/// The slot that a replica must apply to be caught up, and the time at which its leader was first seen.
type Target = Option<(Slot, Instant)>;

/// Tracks the slot that each replica must apply to be caught up, for the replicas that existed at startup. Entries
/// decided later do not count, because a busy node would otherwise never become ready.
#[derive(Debug)]
pub struct CatchUpTracker {
    /// The groups that have not caught up yet, each with its target if known.
    pending: BTreeMap<GroupId, Target>,
    /// The time at which the leader of any group was first seen.
    first_leader_at: Option<Instant>,
    /// The time of the first check.
    started_at: Option<Instant>,
    /// The step that follows the catch-up.
    pub(super) votes: VoteWait,
}

impl CatchUpTracker {
    /// Starts tracking `groups`.
    pub fn new(groups: impl Iterator<Item = GroupId>) -> Self {
        let pending = groups.map(|group| (group, None)).collect();
        Self { pending, first_leader_at: None, started_at: None, votes: VoteWait::default() }
    }

    /// Returns the group and decided slot of an `Accept`, if that group is still catching up.
    pub fn decided_slot_in(&self, message: &PeerMessage) -> Option<(GroupId, Slot)> {
        if self.pending.is_empty() {
            return None;
        }
        let PeerMessage::Replica { envelope } = message else { return None };
        let Message::Accept { decided, .. } = envelope.message else { return None };
        let group = envelope.to.group;
        self.pending.contains_key(&group).then_some((group, decided))
    }

    /// Records that the group's leader has decided all slots up to `decided`.
    pub fn record_decided(&mut self, group: GroupId, decided: Slot, now: Instant) {
        let Some(target) = self.pending.get_mut(&group) else { return };
        let (through, at) = target.get_or_insert((decided, now));
        if now.since(*at) < TARGET_WINDOW {
            *through = decided.max(*through);
        }
    }

    /// Returns a description of the remaining lag. After it has returned `None` once, it always returns `None`.
    pub(super) fn lag(&mut self, replicas: &[ReplicaStatus], now: Instant) -> Option<String> {
        if self.pending.is_empty() {
            return None;
        }
        let is_late = now.since(*self.started_at.get_or_insert(now)) >= LEADER_TIMEOUT;
        let mut left = BTreeMap::new();
        for status in replicas.iter().filter(|status| status.membership != Membership::Former) {
            let Some(known) = self.pending.get(&status.replica.group) else {
                // A newer group may have absorbed all those of the start that have a leader.
                self.first_leader_at = self.first_leader_at.or(status.leader.map(|_| now));
                continue;
            };
            if is_late && status.membership == Membership::Invited && known.is_none() {
                continue;
            }
            // A replica that cannot be rebuilt may never catch up.
            if status.rebuild.is_some_and(|rebuild| rebuild != RebuildStatus::Running) {
                continue;
            }
            let leads = (status.role == "leader").then_some((status.decided, Instant::default()));
            let target = known.or(leads);
            if target.is_some() {
                self.first_leader_at.get_or_insert(now);
            }
            if target.is_none_or(|(through, at)| status.applied < through || now.since(at) < TARGET_WINDOW) {
                left.insert(status.replica.group, (target, status.applied));
            }
        }
        if self.first_leader_at.is_some_and(|at| at.after(LEADER_TIMEOUT) <= now) {
            left.retain(|_, (target, _)| target.is_some());
        }
        self.pending = left.iter().map(|(group, (target, _))| (*group, *target)).collect();
        describe_lag(&left)
    }
}

fn describe_lag(left: &BTreeMap<GroupId, (Target, Slot)>) -> Option<String> {
    let groups = left.len();
    let lags = left.iter().find_map(|(group, (through, applied))| Some((group, (*through)?.0, applied)));
    (groups > 0).then(|| match lags {
        Some((group, through, applied)) => format!(
            "the node is catching up in {groups} of its groups: in group {group} it has applied {applied} of the \
             {through} entries that were decided when it restarted"
        ),
        None => format!("the node is waiting for the leaders of {groups} of its groups"),
    })
}
