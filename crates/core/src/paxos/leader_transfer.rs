//! Leadership transfer, on request or because the leader can no longer serve its group.

use crate::effects::{Refused, Reply};
use crate::entry::DiskSpace;
use crate::message::Message;
use crate::paxos::leader::{Activity, Leading, Peer, StepDown};
use crate::planted::{self, Bug, OrBug};
use crate::replica::{Context, ReplicaState};
use crate::time::Instant;
use crate::types::{NodeId, RequestId};

/// A state machine counts as hung after this multiple of [`crate::Config::disk_stall`] without progress. The state
/// machine gets more time than the log, because a flush of the store can take longer than an fsync.
const HUNG_STALL_FACTOR: u32 = 5;

/// A leader steps down after this many quorum timeouts without a decision.
const NO_DECISION_TIMEOUTS: u32 = 12;

/// A leadership transfer in progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderTransfer {
    /// The request to reply to; `None` if this leader or another group started the transfer.
    pub(crate) request: Option<RequestId>,
    pub(crate) to: NodeId,
    pub(crate) deadline: Instant,
}

impl Leading<'_> {
    /// Instructs a voter that satisfies `fits` to campaign. Prefers voters that have replied recently, and then the one
    /// that has acknowledged the most slots. This leader must step down after the call.
    pub(super) fn nominate_successor(&mut self, fits: impl Fn(&Peer) -> bool, cx: &mut Context<'_>) {
        let Some(configuration) = self.state.configuration.clone() else { return };

        let best = self
            .leader
            .peers
            .values()
            .filter(|peer| configuration.is_voter(peer.name) && fits(peer))
            .max_by_key(|peer| {
                (peer.has_replied_recently(cx), peer.rebuilds_until <= cx.now.instant, peer.through, peer.name)
            })
            .map(|peer| (peer.name, peer.heartbeat_slot()));
        if let Some((name, next)) = best {
            self.send_heartbeat(name, next, cx);

            self.state.read_gate.revoke();
            self.state.send(name, Message::TransferLeader { ticket: self.leader.ticket() }, cx);
        }
    }

    /// Starts a leadership transfer on request.
    pub(crate) fn on_transfer_request(&mut self, request: RequestId, to: NodeId, cx: &mut Context<'_>) {
        let votes = self.state.member_votes(to);
        let own = to == self.state.name.node;
        let rebuilds = self.leader.peers.get(&to).is_some_and(|peer| cx.now.instant < peer.rebuilds_until);

        if own {
            self.confirm_leadership(request, cx);
        } else if rebuilds.or_bug(Bug::QuarantinedTakesOver, || false) {
            cx.reply(request, Reply::Refused(Refused::GivenUp("the target's replica is being rebuilt".to_owned())));
        } else if !votes || self.is_busy_with(Activity::EXCLUSIVE) {
            // A running split, merge or repartition does not block a leadership transfer, because a node that is
            // shutting down cannot wait for the operation to end. If the operation is already in the log, the next
            // leader finishes it.
            let why =
                if votes { "the group is busy with another change" } else { "the node is not a voter of the group" };
            cx.reply(request, Reply::Refused(Refused::Invalid(why.to_owned())));
        } else {
            let deadline = cx.transfer_deadline(to);
            self.leader.leader_transfer = Some(LeaderTransfer { request: Some(request), to, deadline });
        }
    }

    /// Transfers leadership if the local state machine has been stalled at a slot for longer than an election timeout.
    /// The target is a voter that has applied that slot. A stalled leader decides entries but cannot reply to clients.
    pub(crate) fn transfer_if_stalled(&mut self, cx: &Context<'_>) {
        let (stalled, configuration) = (self.state.stalled, &self.state.configuration);
        let Some((slot, _)) = stalled else {
            self.leader.stalled_since = None;
            return;
        };
        let since = *self.leader.stalled_since.get_or_insert(cx.now.instant);
        if self.is_busy_with(Activity::EXCLUSIVE) || cx.now.instant.since(since) < cx.config.election_max {
            return;
        }
        let votes =
            |peer: &&Peer| configuration.as_ref().is_some_and(|configuration| configuration.is_voter(peer.name));
        let has_imported = self.leader.peers.values().filter(|peer| peer.applied >= slot).filter(votes);
        if let Some(to) = has_imported
            .max_by_key(|peer| (peer.has_replied_recently(cx), peer.through, peer.name))
            .map(|peer| peer.name.node)
        {
            let deadline = cx.transfer_deadline(to);
            self.leader.leader_transfer = Some(LeaderTransfer { request: None, to, deadline });
        }
    }

    /// Checks whether this leader can still serve its group, and returns how to step down if not.
    #[must_use]
    pub(super) fn check_health(&mut self, cx: &mut Context<'_>) -> Option<StepDown> {
        self.release_blocked_clients(cx);
        if !self.leader.has_active_quorum(self.state, self.state.quorum_timeout(cx), cx)
            || self.nominate_if_disks_full(cx)
        {
            return Some(StepDown::Plain);
        }
        self.resign_if_hung(cx).or_else(|| self.check_undecided_timeout(cx).then_some(StepDown::Yield))
    }

    /// Gives up leadership if the local store hangs. This applies even during a membership change, because a hung
    /// leader could never finish the change.
    ///
    /// The leader nominates a reachable voter that has applied more. If there is none, the leader steps down only if a
    /// voter has long been unreachable. That voter may be healthy, but the followers reject its pre-votes while this
    /// leader is active.
    #[must_use]
    pub(crate) fn resign_if_hung(&mut self, cx: &mut Context<'_>) -> Option<StepDown> {
        let configuration = self.state.configuration.as_ref()?;
        let (applied, hangs) = (self.state.applied, self.state.is_apply_hung(cx));
        let can_serve = |peer: &Peer| peer.applied > applied && peer.has_replied_recently(cx);
        let has_successor =
            || self.leader.peers.values().any(|peer| configuration.is_voter(peer.name) && can_serve(peer));
        // Remain leader during a recovery, because only the replica that started the recovery can finish it.
        if !hangs || self.state.recovery.is_some().or_bug(Bug::HungStoreLeads, || true) {
            return None;
        }
        if has_successor() {
            self.nominate_successor(|peer| peer.applied > applied, cx);
            return Some(StepDown::Plain);
        }
        let timeout = self.state.quorum_timeout(cx) * NO_DECISION_TIMEOUTS;
        let is_unreachable =
            |peer: &Peer| configuration.is_voter(peer.name) && cx.now.instant.since(peer.replied_at) > timeout;
        let yields = self.state.stalled.is_none()
            && self.leader.peers.values().any(is_unreachable).or_bug(Bug::HungLeaderNeedsSuccessor, || false);
        yields.then_some(StepDown::Yield)
    }

    /// Returns true if a quorum replies but has accepted nothing for a long time. Possible causes are that a member's
    /// disk hangs, or that this leader cannot reach the members of a proposed configuration. The leader then steps
    /// down, because another leader may reach more members.
    pub(crate) fn check_undecided_timeout(&mut self, cx: &mut Context<'_>) -> bool {
        let (now, first) = (cx.now.instant, self.state.decided.next());
        let waits = first <= self.state.cursor.through && self.state.recovery.is_none() && !self.is_accepted(first, cx);
        let timeout = self.state.quorum_timeout(cx) * NO_DECISION_TIMEOUTS;
        let next = waits.then(|| self.state.proposed_configuration(first)).flatten();
        let votes = |peer: &Peer| self.state.configuration.iter().chain(&next).any(|set| set.is_voter(peer.name));
        // Keep waiting for a voter that is catching up.
        let catches_up = |peer: &Peer| {
            let moves =
                (votes(peer) && now.since(peer.progress.at) < timeout / 2).or_bug(Bug::IdleLaggardAwaited, || true);
            peer.through.next() < first && peer.has_replied_recently(cx) && moves
        };
        // Do not time out while disks are full; `disk_space.rs` handles that case. A configuration entry is the
        // exception: it may use the disk reserve, so full disks cannot be the reason why it is stuck.
        let is_full =
            self.leader.disk_space < DiskSpace::Enough && (next.is_none().or_bug(Bug::FullDisksKeepLeader, || true));
        if !waits || is_full || self.leader.peers.values().any(catches_up) {
            self.leader.unaccepted = None;
            return false;
        }
        let since = self.leader.unaccepted.filter(|(slot, _)| *slot == first).map_or(now, |(_, since)| since);
        // The entry may still be on its way over a slow link.
        let awaited = self.leader.peers.values().filter(|peer| votes(peer) && peer.through < first);
        let sent_at =
            awaited.map(|peer| cx.network.queued_until(peer.name.node, peer.channel, since)).fold(since, Instant::max);
        self.leader.unaccepted = Some((first, since));
        (now.since(sent_at) >= timeout).or_bug(Bug::StuckLeaderStays, || false).or_bug(Bug::AdopterSkipsQuery, || false)
    }

    /// Completes a leadership transfer once the target has the whole log. Returns how to step down in that case.
    #[must_use]
    pub(crate) fn advance_leader_transfer(&mut self, cx: &mut Context<'_>) -> Option<StepDown> {
        let (through, decided) = (self.state.cursor.through, self.state.decided);
        let transfer = self.leader.leader_transfer?;
        if cx.now.instant >= transfer.deadline {
            self.leader.leader_transfer = None;
            let why = "the target did not catch up in time".to_owned();
            cx.reply_to(transfer.request, Reply::Refused(Refused::GivenUp(why)));
            return None;
        }
        // Also require a recent reply: in an idle group, even a member that died long ago has acknowledged the whole
        // log.
        let ready = |peer: &&Peer| peer.through == through && peer.has_replied_recently(cx);
        let peer = self.leader.peers.get(&transfer.to).filter(ready)?;
        // Wait until all entries are decided, unless only a new leader may be able to decide them. It may reach members
        // whose disks have space, or send a lagging voter the snapshot that a quarantined leader refuses.
        let has_time = cx.now.instant.after(cx.timeout(transfer.to, cx.config.election_max) * 2) < transfer.deadline;
        let has_better_copy = self.state.rebuild.is_some() && peer.rebuilds_until <= cx.now.instant;
        let may_decide = if self.leader.disk_space == DiskSpace::Enough {
            has_time || !has_better_copy.or_bug(Bug::QuarantinedAwaitsDecisions, || false)
        } else {
            has_time && self.completes_proposed_writes()
        };
        if decided != through && may_decide {
            return None;
        }
        let (name, next) = (peer.name, peer.heartbeat_slot());
        self.state.read_gate.revoke();
        self.send_heartbeat(name, next, cx);
        let ticket = self.leader.ticket();
        self.leader.leader_transfer = None;
        self.state.send(name, Message::TransferLeader { ticket }, cx);
        if planted::on(Bug::LeaderTransferDoneEarly) {
            cx.reply_to(transfer.request, Reply::Done);
            return Some(StepDown::Follow(name));
        }
        // The request succeeds only when the target has become leader.
        self.state.outgoing_transfer = Some(LeaderTransfer { deadline: cx.transfer_deadline(name.node), ..transfer });
        Some(StepDown::Follow(name)).or_bug(Bug::LeaseRenewedAfterTransfer, || None)
    }
}

impl ReplicaState {
    /// Returns true if the state machine has had work for a long time without making progress.
    pub(super) fn is_apply_hung(&self, cx: &Context<'_>) -> bool {
        self.applied < self.applying
            && cx.now.instant.since(self.apply_progress_at) > cx.config.disk_stall * HUNG_STALL_FACTOR
    }

    /// Replies to a transfer request once the new leader is known, or after the timeout (`leader` is `None`).
    pub(crate) fn conclude_leader_transfer(&mut self, leader: Option<NodeId>, cx: &mut Context<'_>) {
        if let Some(transfer) = self.outgoing_transfer.take() {
            cx.reply_to(transfer.request, if leader == Some(transfer.to) { Reply::Done } else { Reply::Lost });
        }
    }
}
