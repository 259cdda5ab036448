//! Rebuilds a quarantined replica in place, from another member's snapshot.
//!
//! ```text
//! Applying --> Paused --> Fetching --> the snapshot replaces the data, and the quarantine ends
//!    ^                       |
//!    +------- no snapshot ---+
//! ```
//!
//! The replica keeps its log and its vote, and the membership does not change. Its data stays until a complete snapshot
//! replaces it in one batch, and quarantined members send no snapshots. A rebuild therefore never lowers the number of
//! voters or of good copies.
//!
//! A snapshot must not be older than the state that it replaces, so the state machine pauses first. It applies entries
//! again between attempts, because the group may need that for a membership change or a recovery. Meanwhile the
//! decided entries wait in the log on disk.

use crate::config::Config;
use crate::effects::ApplierTask;
use crate::group::Configuration;
use crate::paxos::leader::{Activity, Leading};
use crate::paxos::leader_transfer::LeaderTransfer;
use crate::paxos::membership::loses_voter;
use crate::planted::{self, Bug};
use crate::replica::{Context, Replica, ReplicaState, Role};
use crate::time::Instant;
use crate::types::NodeId;

/// The progress of a quarantined replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rebuild {
    step: Step,
    /// The time of the next step.
    pub(crate) deadline: Instant,
    began_at: Instant,
    /// The time at which the last chunk was stored.
    pub(super) advanced_at: Instant,
}

/// The outlook of a rebuild.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RebuildStatus {
    /// The rebuild has just begun, is receiving data, or applies the entries that have waited for it.
    Running,
    /// The disk has no space for the copy.
    NoSpace,
    /// No data arrives, or the rebuild has lasted longer than [`Config::change_limit`]. The replica keeps trying.
    Blocked,
}

impl RebuildStatus {
    /// Returns the name in a node's status.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::NoSpace => "no_space",
            Self::Blocked => "blocked",
        }
    }
}

impl ReplicaState {
    pub(crate) fn rebuild_status(&self, lacks_space: bool, now: Instant, config: &Config) -> Option<RebuildStatus> {
        let Some(rebuild) = self.rebuild else {
            let is_recent = now.since(self.backlog?.held_at?) <= config.change_limit;
            return (is_recent && self.is_reading_back()).then_some(RebuildStatus::Running);
        };
        let is_running = now.since(rebuild.advanced_at) <= config.snapshot_timeout * 2
            && now.since(rebuild.began_at) <= config.change_limit
            && !self.others().is_empty();
        Some(match (lacks_space, is_running) {
            (true, _) => RebuildStatus::NoSpace,
            (false, true) => RebuildStatus::Running,
            (false, false) => RebuildStatus::Blocked,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Applying,
    /// The replica gives the other members time to apply the slot at which it has paused.
    Paused,
    Fetching,
}

impl Replica {
    /// Begins or ends the rebuild.
    pub(crate) fn on_quarantined(&mut self, is_quarantined: bool, cx: &mut Context<'_>) {
        let now = cx.now.instant;
        let first = Rebuild { step: Step::Applying, deadline: now, began_at: now, advanced_at: now };
        self.state.rebuild = is_quarantined.then(|| self.state.rebuild.unwrap_or(first));
    }

    /// Takes the next step of the rebuild, if that is due.
    pub(crate) fn tick_rebuild(&mut self, cx: &mut Context<'_>) {
        let Some(rebuild @ Rebuild { step, .. }) = self.state.rebuild.filter(|it| it.deadline <= cx.now.instant) else {
            return;
        };
        self.if_leading(|leading| leading.hand_over(cx));
        let may_fetch = matches!(self.role, Role::Follower(_) | Role::Candidate(_))
            && self.state.recovery.is_none()
            && !self.state.awaits_replay(cx);
        let next = match step {
            Step::Applying if may_fetch && (self.state.fetch.is_some() || !self.state.awaits_space(cx)) => Step::Paused,
            Step::Paused if may_fetch => {
                if planted::on(Bug::RebuildDiscardsFirst) {
                    cx.effects.tasks.push(ApplierTask::Destroy { replica: self.state.name });
                }
                self.fetch_replacement(cx);
                Step::Fetching
            }
            Step::Fetching if may_fetch && self.state.fetch.is_some() => Step::Fetching,
            Step::Applying | Step::Paused | Step::Fetching => Step::Applying,
        };
        let is_paused = next != Step::Applying;
        if is_paused != (step != Step::Applying) {
            cx.effects.tasks.push(ApplierTask::Pause { replica: self.state.name, is_paused });
        }
        self.state.rebuild =
            Some(Rebuild { step: next, deadline: cx.now.instant.after(cx.config.election_min), ..rebuild });
    }

    /// Requests a snapshot from the leader, which hands over if it is quarantined too, or else from a random member.
    fn fetch_replacement(&mut self, cx: &mut Context<'_>) {
        let any = || self.state.others().into_iter().max_by_key(|_| cx.rng.next());
        if let Some(from) = self.followed_leader().or_else(any).filter(|_| self.state.fetch.is_none()) {
            self.state.begin_fetch(from, cx);
        }
    }
}

impl Leading<'_> {
    /// Recognises a rebuild. A voter that lacks neither truncated entries nor a range change has no other reason to
    /// request a snapshot.
    pub(super) fn note_snapshot_request(&mut self, from: NodeId, cx: &Context<'_>) {
        let (Some(peer), Some(report)) = (self.leader.peers.get_mut(&from), &self.state.report) else { return };
        let is_current = peer.has_replied()
            && peer.through >= self.state.log.truncated()
            && peer.applied >= report.state.range_changed_at;
        if (is_current && self.state.member_votes(from)) || cx.now.instant < peer.rebuilds_until {
            // The member repeats an unanswered request after half of this time.
            peer.rebuilds_until = cx.now.instant.after(cx.config.snapshot_timeout / 2);
        }
    }

    /// Returns true if a voter is being rebuilt. A range transfer must wait, because the quarantine would spread to
    /// that node's good copy of the other range.
    pub(crate) fn awaits_rebuild(&self, cx: &Context<'_>) -> bool {
        let has_follower = self.leader.peers.values().any(|peer| cx.now.instant < peer.rebuilds_until);
        (self.state.rebuild.is_some() || has_follower) && !planted::on(Bug::TransferIgnoresRebuild)
    }

    /// Returns true if `next` removes or demotes a voter, and all responding voters that it keeps are being rebuilt.
    pub(crate) fn removes_last_good_copy(&self, own: &Configuration, next: &Configuration, cx: &Context<'_>) -> bool {
        let is_rebuilding = |node: NodeId| match self.leader.peers.get(&node) {
            Some(peer) => cx.now.instant < peer.rebuilds_until,
            None => node == self.state.name.node && self.state.rebuild.is_some(),
        };
        let is_silent = |node: NodeId| self.leader.peers.get(&node).is_some_and(|peer| !peer.has_replied_recently(cx));
        next.voters().any(|voter| is_rebuilding(voter.node))
            && next.voters().all(|voter| is_rebuilding(voter.node) || is_silent(voter.node))
            && loses_voter(own, next)
            && !planted::on(Bug::LastGoodCopyRemoved)
    }

    /// Transfers leadership, because a quarantined leader serves no client. The successor is random, because the leader
    /// does not know which other voters are quarantined.
    fn hand_over(&mut self, cx: &mut Context<'_>) {
        // A membership change is dealt with below.
        let is_busy = self.is_busy_with(&[Activity::StructuralEntry, Activity::LeaderTransfer, Activity::Recovery]);
        if is_busy || planted::on(Bug::QuarantinedKeepsLeading) {
            return;
        }
        let peers = self.leader.peers.values();
        let voters = peers.filter(|peer| self.state.member_votes(peer.name.node) && peer.has_replied_recently(cx));
        let voters: Vec<_> = voters.map(|peer| peer.name.node).collect();
        if !voters.is_empty() && !planted::on(Bug::QuarantinedAwaitsLearner) {
            self.abandon_additions("the leader's replica is quarantined, and sends no snapshot", cx);
        }
        if !self.is_busy_with(&[Activity::MembershipChange])
            && let Some(to) = voters.into_iter().max_by_key(|_| cx.rng.next())
        {
            let deadline = cx.transfer_deadline(to);
            self.leader.leader_transfer = Some(LeaderTransfer { request: None, to, deadline });
        }
    }
}
