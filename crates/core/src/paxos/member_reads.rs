//! Member reads: linearizable reads at a follower. The leader's side is in `leader/read_index.rs`.
//!
//! ```text
//! reads     follower                                 leader
//!   | x, y --> | -- ReadIndex(ballot, 17) ------------> |  a majority, including the sender, confirms the leader
//!   | z -----> | [z needs a later request]              |
//!   |          | <----- ReadIndexReply(ballot, 17, 40)  |  slot 40 covers all writes acknowledged before request 17
//!   | <- x, y  | [once slot 40 is applied]              |
//! ```
//!
//! A request serves only the reads that arrived before it was sent. Request numbers are unique across restarts. Safety
//! does not depend on clocks: timers only pace requests and end waits.

use crate::effects::{Effects, Refused, Reply};
use crate::message::Message;
use crate::planted::{self, Bug, OrBug};
use crate::replica::{Context, Replica, Role};
use crate::time::Instant;
use crate::types::{Ballot, FeatureLevel, ReplicaName, RequestId, Slot};
use std::collections::VecDeque;
use std::time::Duration;

/// The limit on one member's open ReadIndex requests, at the member and at the leader.
pub(crate) const MAX_OPEN_ASKS: usize = 32;

/// New reads wait at most this long for the previous reply before the member sends another request.
const ASK_INTERVAL: Duration = Duration::from_millis(5);

/// A read that waits at a member.
#[derive(Clone, Copy, Debug)]
struct WaitingRead {
    request: RequestId,
    /// The first request sent after the read arrived. The reply to it, or to a later request, serves the read.
    ask: u64,
    expires_at: Instant,
}

/// The reads that wait at a member, in order of arrival.
#[derive(Debug, Default)]
pub(crate) struct MemberReads {
    unvouched: VecDeque<WaitingRead>,
    /// Reads that have their read index, and wait until it is applied.
    vouched: VecDeque<(Slot, WaitingRead)>,
    /// The number of requests that this replica has sent since the process started.
    asks: u64,
    /// The leader and ballot of the last request.
    asked: Option<(ReplicaName, Ballot)>,
    asked_at: Instant,
    /// The time of the next request, if a read needs one.
    next_ask_at: Option<Instant>,
    /// The number of client reads that no request has reported to the leader yet.
    unreported: u32,
}

impl MemberReads {
    pub(crate) fn is_empty(&self) -> bool {
        self.unvouched.is_empty() && self.vouched.is_empty()
    }

    /// Returns true if a read has its read index and waits only for the state machine.
    pub(crate) fn waits_for_machine(&self) -> bool {
        !self.vouched.is_empty()
    }

    /// Returns the time at which the oldest read expires or the next request is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let oldest = self.vouched.front().map(|(_, read)| read).or(self.unvouched.front())?;
        Some(self.next_ask_at.map_or(oldest.expires_at, |at| at.min(oldest.expires_at)))
    }

    /// Rejects the reads that expire at or before `until`.
    fn refuse_until(&mut self, until: Instant, refused: &Refused, effects: &mut Effects) {
        while let Some((_, read)) = self.vouched.pop_front_if(|(_, read)| read.expires_at <= until) {
            effects.replies.push((read.request, Reply::Refused(refused.clone())));
        }
        while let Some(read) = self.unvouched.pop_front_if(|read| read.expires_at <= until) {
            effects.replies.push((read.request, Reply::Refused(refused.clone())));
        }
    }

    pub(crate) fn refuse_all(&mut self, refused: &Refused, effects: &mut Effects) {
        self.refuse_until(Instant(u64::MAX), refused, effects);
    }

    /// Returns the number of the last request. Numbers increase across restarts.
    fn last_ask(&self, cx: &Context<'_>) -> u64 {
        let base = cx.record.numbers_after().or_bug(Bug::AskNumbersRepeat, || 0);
        base + self.asks
    }

    /// Returns the time of the next request to `leader`; `None` if no read needs one or too many are open.
    fn ask_due(&self, leader: (ReplicaName, Ballot), cx: &Context<'_>) -> Option<Instant> {
        let (oldest, newest) = (self.unvouched.front()?, self.unvouched.back()?);
        let last = self.last_ask(cx);
        let open = last + 1 - oldest.ask;
        if open == 0 || self.asked != Some(leader) {
            return Some(cx.now.instant);
        }
        // Without new reads, another request is only a retransmission.
        let wait = if newest.ask > last { ASK_INTERVAL } else { cx.config.heartbeat };
        (open < MAX_OPEN_ASKS as u64).then(|| self.asked_at.after(wait))
    }
}

impl Replica {
    /// See [`crate::Input::MemberRead`].
    pub(crate) fn on_member_read(&mut self, request: RequestId, reads: u32, cx: &mut Context<'_>) {
        if self.leader_to_ask().is_none() {
            // A leader serves the read itself, and any other replica rejects it.
            return self.serve_as_leader(request, cx, |leading, cx| leading.on_read(request, cx));
        }
        let waiting = &mut self.state.member_reads;
        if waiting.unvouched.len() + waiting.vouched.len() >= cx.config.queue_reads {
            return cx.reply(request, Reply::Refused(Refused::Overloaded));
        }
        let next = waiting.last_ask(cx) + 1;
        let ask = next.or_bug(Bug::ReadJoinsSentAsk, || waiting.unvouched.back().map_or(next, |read| read.ask));
        let expires_at = cx.now.instant.after(cx.config.election_min);
        waiting.unvouched.push_back(WaitingRead { request, ask, expires_at });
        waiting.unreported = waiting.unreported.saturating_add(reads);
    }

    /// Returns the leader of the promised ballot, if this replica may serve member reads.
    fn leader_to_ask(&self) -> Option<(ReplicaName, Ballot)> {
        let Role::Follower(follower) = &self.role else { return None };
        let level = self.state.report.as_ref()?.feature_level;
        let is_enabled = (level >= FeatureLevel::MEMBER_READS).or_bug(Bug::AskBelowLevel, || true);
        let votes = self.state.votes().or_bug(Bug::LearnerAskCounts, || true);
        if !is_enabled || !votes || self.state.fetch.is_some() || self.state.recovery.is_some() {
            return None;
        }

        // After a leadership transfer, the successor is known before its ballot is.
        let leader = follower.leader.filter(|leader| leader.node == self.state.promised.node);
        let current = leader.map(|leader| (leader, self.state.promised));
        current.or_bug(Bug::AskAfterPromise, || self.state.member_reads.asked.or(current))
    }

    /// Handles a ReadIndex reply: `slot` is decided, and covers every write acknowledged before the request was sent.
    pub(crate) fn on_read_vouch(&mut self, ballot: Ballot, ask: u64, slot: Slot, cx: &mut Context<'_>) {
        if ask > self.state.member_reads.last_ask(cx) {
            return;
        }
        // The reply stays valid even if this replica has promised another ballot since.
        let waiting = &mut self.state.member_reads;
        while let Some(read) = waiting.unvouched.pop_front_if(|read| read.ask <= ask) {
            waiting.vouched.push_back((slot, read));
        }
        // Only entries that this leader sent are known to be the decided ones.
        if matches!(self.role, Role::Follower(_)) && ballot == self.state.cursor.ballot {
            self.state.heard_decided = self.state.heard_decided.max(slot);
            let held = self.state.cursor.through.or_bug(Bug::VouchDecidesOtherBallot, || slot);
            self.advance_decided(slot.min(held), cx);
        }
    }

    /// Releases the reads whose index is applied, rejects reads that cannot be served, and sends the next request.
    pub(crate) fn flush_member_reads(&mut self, cx: &mut Context<'_>) {
        if self.state.member_reads.is_empty() {
            return;
        }
        let (now, group) = (cx.now.instant, self.state.name.group);
        let Some((leader, ballot)) = self.leader_to_ask() else {
            if planted::on(Bug::MemberReadsDropped) {
                self.state.member_reads.unvouched.clear();
            }
            let refused = self.refused_not_leader();
            return self.state.member_reads.refuse_all(&refused, cx.effects);
        };
        let applied = self.state.applied.or_bug(Bug::MemberReadUnapplied, || Slot(u64::MAX));
        while let Some((_, read)) = self.state.member_reads.vouched.pop_front_if(|(slot, _)| *slot <= applied) {
            cx.reply(read.request, Reply::ReadNow { group });
        }
        if self.state.member_reads.deadline().is_some_and(|at| at <= now) {
            let refused = self.refused_not_leader();
            self.state.member_reads.refuse_until(now, &refused, cx.effects);
        }
        let waiting = &mut self.state.member_reads;
        if waiting.ask_due((leader, ballot), cx).is_some_and(|at| at <= now) {
            waiting.asks += 1;
            (waiting.asked, waiting.asked_at) = (Some((leader, ballot)), now);
            let (ask, reads) = (waiting.last_ask(cx), std::mem::take(&mut waiting.unreported));
            self.state.send(leader, Message::ReadAsk { ballot, ask, reads }, cx);
        }
        self.state.member_reads.next_ask_at = self.state.member_reads.ask_due((leader, ballot), cx);
    }
}
