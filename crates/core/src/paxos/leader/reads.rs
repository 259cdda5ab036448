//! Linearizable reads at the leader (ReadIndex).
//!
//! The leader may answer a read once a quorum or a lease has confirmed its leadership, and its state machine has
//! applied the read index. [`crate::paxos::member_reads`] covers reads at followers.

use crate::effects::{Refused, Reply};
use crate::paxos::leader::Leading;
use crate::planted::{Bug, OrBug};
use crate::replica::Context;
use crate::time::Instant;
use crate::types::{RequestId, Slot};

/// A linearizable read that waits for a ReadIndex round or for the state machine.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingRead {
    pub(super) request: RequestId,
    /// Without a lease, the read waits until a majority has replied to a message sent after this time.
    after: Instant,
    /// The read index: the slot that must be applied before the read is served.
    pub(super) index: Slot,
    confirmed: bool,
    /// True if the request only asks whether this node leads, and succeeds with [`Reply::Done`].
    is_leader_check: bool,
}

impl Leading<'_> {
    /// Queues a linearizable read that could not be served under a lease.
    pub(crate) fn on_read(&mut self, request: RequestId, cx: &mut Context<'_>) {
        self.queue_read(request, false, cx);
    }

    /// Replies with [`Reply::Done`] once a quorum or a lease has confirmed that this node leads.
    pub(crate) fn confirm_leadership(&mut self, request: RequestId, cx: &mut Context<'_>) {
        self.queue_read(request, true, cx);
    }

    fn queue_read(&mut self, request: RequestId, is_leader_check: bool, cx: &mut Context<'_>) {
        if self.state.recovery.is_some() {
            return cx.reply(request, Reply::Refused(Refused::NotLeader { leader: None }));
        }
        let decided = self.state.decided;
        if self.leader.reads.len() >= cx.config.queue_reads {
            cx.reply(request, Reply::Refused(Refused::Overloaded));
            return;
        }
        let index = decided.max(self.leader.barrier).or_bug(Bug::NoBarrier, || decided);
        let read = PendingRead {
            request,
            after: self.leader.last_sent_at,
            index,
            confirmed: false.or_bug(Bug::ReadWithoutRound, || true),
            is_leader_check,
        };
        self.leader.reads.push_back(read);
        self.leader.rounds.wanted_by_reads = true;
    }

    /// Lets each queued read proceed once leadership is confirmed for it and its read index is applied. Also answers
    /// members' ReadIndex requests.
    pub(crate) fn release_reads(&mut self, cx: &mut Context<'_>) {
        self.answer_read_requests(cx);
        if self.leader.reads.is_empty() {
            return;
        }
        let leased = cx.now.instant < self.lease_deadline(cx);
        let round = self.confirmed_at();
        let (applied, group) = (self.state.applied, self.state.name.group);
        let barrier = self.leader.barrier;
        self.leader.reads.retain_mut(|read| {
            // An index of `u64::MAX` marks a read that arrived before this leader proposed its first new entry (the
            // barrier). The barrier was delayed because a configuration entry adopted in phase 1 had to be decided
            // first. Once the barrier's slot is known, use it as the read index.
            if read.index == Slot(u64::MAX) {
                read.index = barrier;
            }
            read.confirmed |= leased || round > read.after;
            let is_ready = read.confirmed && applied >= read.index;
            if is_ready {
                let reply = if read.is_leader_check { Reply::Done } else { Reply::ReadNow { group } };
                cx.effects.replies.push((read.request, reply));
            }
            !is_ready
        });
        self.leader.rounds.wanted_by_reads |=
            self.leader.reads.iter().any(|read| !read.confirmed && read.after == self.leader.last_sent_at);
    }
}
