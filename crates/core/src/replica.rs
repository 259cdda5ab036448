//! One replica: the acceptor, learner and possibly leader of one group on one node.
//!
//! This file dispatches messages and timers, and passes decided entries to the state machine. The handlers are in
//! [`crate::paxos`] and [`crate::ops`], as methods of one of three types:
//!
//! - `ReplicaState`, for code that does not depend on the role;
//! - `Leading`, for the duties of a leader;
//! - [`Replica`], for code that inspects or changes the role.

mod backlog;
mod context;
mod dependencies;
mod persistence;
mod start;
mod state;

pub(crate) use context::Context;
pub(crate) use state::ReplicaState;

use crate::codec::Decode;
use crate::durable::MergeTarget;
use crate::effects::{Apply, Refused, Reply};
use crate::entry::{DiskSpace, Entry, EntryKind};
use crate::group::Configuration;
use crate::input::ApplyReport;
use crate::message::{Ack, Message};
use crate::ops::recovery::Recovery;
use crate::paxos::election::{Candidate, Follower};
use crate::paxos::leader::{Leader, Leading, MemberState};
use crate::paxos::retirement::Retired;
use crate::planted::{self, Bug, OrBug};
use crate::time::Instant;
use crate::types::{ReplicaName, RequestId, Slot};

/// A replica's role, with the state that exists only in that role.
#[derive(Debug)]
pub(crate) enum Role {
    /// Follows a leader, or waits for one.
    Follower(Follower),
    /// Campaigns for leadership.
    Candidate(Candidate),
    /// Has won an election, and proposes entries.
    Leader(Box<Leader>),
    /// The replica was removed from the group. It still helps lagging members to catch up, until a majority of the new
    /// configuration has applied the removal.
    Retired(Retired),
    /// The replica's group was merged into another group. The replica still helps lagging members to catch up, until
    /// all voters of the surviving group have taken over the data.
    Merged(MergeTarget),
}

/// A node's copy of one group.
#[derive(Debug)]
pub struct Replica {
    pub(crate) state: ReplicaState,
    pub(crate) role: Role,
}

impl Replica {
    /// Returns the handle for leader duties, if this replica leads.
    pub(crate) fn leading(&mut self) -> Option<Leading<'_>> {
        let Role::Leader(leader) = &mut self.role else { return None };
        Some(Leading { leader, state: &mut self.state })
    }

    /// Returns a shared reference to the leader state, if this replica is the leader.
    pub(crate) fn as_leader(&self) -> Option<&Leader> {
        let Role::Leader(leader) = &self.role else { return None };
        Some(leader)
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.as_leader().is_some()
    }

    /// Runs `act` if this replica leads.
    pub(crate) fn if_leading(&mut self, act: impl FnOnce(&mut Leading<'_>)) {
        if let Some(mut leading) = self.leading() {
            act(&mut leading);
        }
    }

    /// Passes a request to `act` if this replica leads, and redirects the client otherwise.
    pub(crate) fn serve_as_leader(
        &mut self,
        request: RequestId,
        cx: &mut Context<'_>,
        act: impl FnOnce(&mut Leading<'_>, &mut Context<'_>),
    ) {
        match self.leading() {
            Some(mut leading) => act(&mut leading, cx),
            None => cx.reply(request, Reply::Refused(self.refused_not_leader())),
        }
    }

    /// Returns the merge that ended this replica's group, if there was one.
    pub(crate) fn merged_into(&self) -> Option<MergeTarget> {
        let Role::Merged(merger) = self.role else { return None };
        Some(merger)
    }

    /// Returns the leader that this replica follows, if it is a follower and knows one.
    pub(crate) fn followed_leader(&self) -> Option<ReplicaName> {
        let Role::Follower(follower) = &self.role else { return None };
        follower.leader
    }

    /// Dispatches a message. The node has already checked the sender and the recipient.
    pub(crate) fn on_message(&mut self, from: ReplicaName, message: Message, cx: &mut Context<'_>) {
        if let Role::Merged(_) = &self.role {
            return self.answer_merged(from, message, cx);
        }
        match message {
            Message::PreVote { ballot, configuration, decided, ticket } => {
                self.on_pre_vote(from, ballot, configuration, decided, ticket, cx);
            }
            Message::PreVoted { ballot, refusal, promised, decided } => {
                self.on_pre_voted(from, ballot, refusal, promised, decided, cx);
            }
            Message::Prepare { ballot, configuration, decided: _, ticket } => {
                self.on_prepare(from, ballot, configuration, ticket, cx);
            }
            Message::Promise { ballot, decided, truncated, accepted } => {
                self.on_promise(from, ballot, decided, truncated, accepted, cx);
            }
            Message::Refuse { ballot, refusal, promised, decided } => {
                self.on_refuse(from, ballot, refusal, promised, decided, cx);
            }
            Message::Accept {
                ballot,
                sent_at,
                lease_nanos,
                first,
                entries,
                decided,
                freshness_reply,
                use_reserve_through,
            } => {
                let accept = crate::paxos::acceptor::Accept {
                    ballot,
                    sent_at,
                    lease_nanos,
                    first,
                    entries,
                    decided,
                    freshness_reply,
                    use_reserve_through,
                };
                self.on_accept(from, accept, cx);
            }
            Message::Accepted { ack, freshness_request, disk_space } => {
                self.on_ack(from, ack, MemberState::Serving { freshness_request }, disk_space, cx);
            }
            Message::QuarantinedAccepted { ack, boot, disk_space } => {
                self.on_ack(from, ack, MemberState::Quarantined { boot }, disk_space, cx);
            }
            Message::CatchUp { first } => self.on_catch_up(from, first, cx),
            Message::Decided { first, entries, decided } => self.on_decided(from, first, entries, decided, cx),
            Message::Truncated { through } => self.on_truncated(from, through, cx),
            Message::SnapshotPull { snapshot, cursor } => self.on_snapshot_pull(from, snapshot, cursor, cx),
            Message::SnapshotChunk { piece, children } => {
                if !self.state.awaits_children(from, piece.slot, &children, cx) {
                    self.state.on_snapshot_chunk(from, piece, cx);
                }
            }
            Message::SnapshotDeclined { snapshot, needed_bytes } => {
                self.on_snapshot_declined(from, snapshot, needed_bytes, cx);
            }
            Message::TransferLeader { ticket } => self.on_transfer_leader(from, ticket, cx),
            Message::AskMembership { configuration } => self.on_ask_membership(from, configuration, cx),
            Message::Membership { configuration } => self.on_membership(from, configuration, cx),
            Message::Merged { decided } => self.state.on_merged_away(from, decided, cx),
            Message::ReadIndex { ballot, number: freshness_request, reads } => {
                self.if_leading(|leading| leading.on_read_index(from, ballot, freshness_request, reads))
            }
            Message::ReadIndexReply { ballot, number: freshness_request, slot } => {
                self.on_read_index_reply(ballot, freshness_request, slot, cx)
            }
            // `admits` has already handled a report that still applies.
            Message::Diverged { .. } => {}
        }
    }

    fn on_ack(&mut self, from: ReplicaName, ack: Ack, member: MemberState, space: DiskSpace, cx: &mut Context<'_>) {
        if self.leading().is_some_and(|mut leading| leading.on_accepted(from, ack, member, space, cx)) {
            self.try_decide(cx);
        }
    }

    /// Marks the slots up to `to` as decided. The log must hold the decided entry, not an older one, in each slot.
    pub(crate) fn advance_decided(&mut self, to: Slot, cx: &mut Context<'_>) {
        while self.state.decided < to && self.state.note_decided(self.state.decided.next()) {
            let slot = self.state.decided.next();
            let Some((_, entry)) = self.state.log.get(slot) else {
                if self.state.backlog.is_none_or(|backlog| slot > backlog.evicted) {
                    break;
                }
                // The startup has left this entry on disk. It is not structural.
                self.state.decided = slot;
                continue;
            };
            // The leader may wait for the members to apply these entries. A no-op tests their disks.
            let is_noop = matches!(entry.kind, EntryKind::Noop | EntryKind::Mark);
            if entry.kind.is_structural() || is_noop {
                match &mut self.role {
                    Role::Leader(leader) => leader.rounds.wanted |= is_noop && leader.change.is_some(),
                    Role::Follower(_) => self.state.unreported = Some(slot),
                    Role::Candidate(_) | Role::Retired(_) | Role::Merged(_) => {}
                }
            }
            if entry.kind == EntryKind::Configuration
                && let Ok(configuration) = Configuration::from_all(entry.body.clone())
            {
                self.state.adopt_configuration(configuration, slot);
            }
            self.state.decided = slot;
            self.state.ballots_without_decision = 0;
        }
        self.state.cursor.through = self.state.cursor.through.max(self.state.decided);
        self.apply_decided(cx);
        if self.state.is_removed() && !matches!(self.role, Role::Retired(_) | Role::Leader(_) | Role::Merged(_)) {
            self.retire(cx);
        }
    }

    /// Passes newly decided entries to the state machine, with the requests that wait for their outcomes.
    pub(crate) fn apply_decided(&mut self, cx: &mut Context<'_>) {
        if self.state.report.is_none() || self.state.applying >= self.state.decided {
            return;
        }
        if self.state.backlog.is_some() {
            return self.advance_backlog(cx);
        }
        let entries: Vec<(Slot, Entry)> = self
            .state
            .log
            .above(self.state.applying)
            .take_while(|(slot, _, _)| *slot <= self.state.decided)
            .map(|(slot, _, entry)| (slot, entry.clone()))
            .collect();
        self.apply_entries(entries, cx);
    }

    /// Passes the next decided entries to the state machine.
    fn apply_entries(&mut self, entries: Vec<(Slot, Entry)>, cx: &mut Context<'_>) {
        let Some((last, _)) = entries.last() else { return };
        assert_eq!(entries.len() as u64, last.0 - self.state.applying.0, "decided entries are applied without a gap");
        if self.state.applied >= self.state.applying {
            self.state.apply_progress_at = cx.now.instant;
        }
        self.state.applying = *last;
        let mut waiting = Vec::new();
        if let Role::Leader(leader) = &mut self.role {
            while let Some(first) = leader.waiting.first_entry() {
                if *first.key() > self.state.applying {
                    break;
                }
                waiting.push(first.remove_entry());
            }
        }
        cx.effects.applies.push(Apply { group: self.state.name.group, entries, waiting });
    }

    /// Records the progress of the state machine, and shrinks the entry cache.
    pub(crate) fn on_applied(&mut self, report: ApplyReport, cx: &mut Context<'_>) {
        if report.applied < self.state.applied {
            return;
        }
        (self.state.applied, self.state.apply_progress_at) = (report.applied, cx.now.instant);
        self.state.decided_level = self.state.decided_level.max(report.feature_level);
        self.state.report = Some(report);
        self.state.stalled = self.state.stalled.filter(|(slot, _)| *slot > self.state.applied);
        let marked = self.state.decided_on_disk.or_bug(Bug::LogReadPastDecided, || self.state.decided);
        self.state.log.trim(self.state.applied.min(marked), cx.log_memory());
        if planted::on(Bug::TruncatedTooFar) {
            self.state.flushed = self.state.applied;
        }
        self.after_apply(cx);
        self.state.publish_freshness();
    }

    /// Returns true if the replica needs the state machine's next report promptly.
    pub(crate) fn waits_for_apply(&self) -> bool {
        match &self.role {
            Role::Follower(_) => {
                self.state.report.is_none()
                    || self.state.fetch.is_some()
                    || self.state.backlog.is_some()
                    || self.state.member_reads.waits_for_apply()
            }
            Role::Leader(leader) => leader.waits_for_apply(&self.state),
            Role::Candidate(_) | Role::Retired(_) | Role::Merged(_) => true,
        }
    }

    /// Returns the time of the replica's next timer.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let role = match &self.role {
            Role::Follower(follower) => {
                let campaigns = self.state.may_lead().then_some(follower.election_at);
                Some(campaigns.map_or(self.state.membership_query_at, |at| at.min(self.state.membership_query_at)))
            }
            Role::Candidate(candidate) => Some(candidate.deadline.min(self.state.membership_query_at)),
            Role::Leader(leader) => Some(leader.deadline(&self.state)),
            Role::Retired(retired) => Some(retired.ask_at),
            Role::Merged(_) => Some(self.state.membership_query_at),
        };
        let fetch = self.state.fetch.as_ref().map(|fetch| fetch.deadline);
        let stalled = self.state.stalled.filter(|_| self.state.fetch.is_none()).map(|(_, until)| until);
        let recovery = self.state.recovery.as_ref().map(Recovery::deadline);
        let transfer = self.state.outgoing_transfer.map(|transfer| transfer.deadline);
        role.into_iter()
            .chain(fetch)
            .chain(stalled)
            .chain(self.state.rebuild.map(|rebuild| rebuild.deadline))
            .chain(self.state.backlog.and_then(|backlog| backlog.retry_at))
            .chain(recovery)
            .chain(transfer)
            .chain(self.state.member_reads.deadline())
            .min()
    }

    /// Runs the timers that are due.
    pub(crate) fn on_tick(&mut self, cx: &mut Context<'_>) {
        self.state.tick_fetch(self.followed_leader(), cx);
        self.tick_stalled(cx);
        self.tick_rebuild(cx);
        self.tick_membership(cx);
        self.tick_recovery(cx);
        if self.state.outgoing_transfer.is_some_and(|transfer| cx.now.instant >= transfer.deadline) {
            self.state.conclude_leader_transfer(None, cx);
        }
        match &self.role {
            Role::Follower(_) => self.tick_follower(cx),
            Role::Candidate(candidate) if cx.now.instant >= candidate.deadline => self.end_candidacy(cx),
            Role::Candidate(_) => {}
            Role::Leader(_) => self.tick_leader(cx),
            Role::Retired(_) => self.tick_retired(cx),
            Role::Merged(_) => {}
        }
    }

    /// Ends a batch of inputs: proposes queued commands, sends pending messages, and persists the hard state.
    pub(crate) fn flush(&mut self, cx: &mut Context<'_>) {
        if self.state.tombstoned {
            // The tombstone must be the replica's last record in the log.
            return;
        }
        if let Some(how) = self.leading().and_then(|leading| leading.flush(cx)) {
            self.resign(how, cx);
        }
        self.serve_early_pulls(cx);
        self.advance_backlog(cx);
        self.state.answer_membership_queries(cx);
        self.flush_member_reads(cx);
        self.state.flush_hard_state(cx);
        self.state.flush_ack(cx);
        // Make reads on other threads wait until the newly decided slots are applied. The read gate must be updated
        // before any outgoing message reveals that these slots are decided.
        if !planted::on(Bug::FloorNotRaised) {
            self.state.read_gate.raise_floor(self.state.decided);
        }
    }

    /// Returns a rejection that redirects the client to the leader, if one is known.
    pub(crate) fn refused_not_leader(&self) -> Refused {
        let named = self.followed_leader().and_then(|name| {
            let member = self.state.configuration.as_ref()?.member(name.node)?;
            Some((name.node, member.address.clone()))
        });
        Refused::NotLeader { leader: named }
    }
}
