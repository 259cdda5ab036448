//! Linearizable reads that wait at the leader until a majority has confirmed it.

use crate::effects::{Refused, Reply};
use crate::paxos::leader::Leading;
use crate::planted::{Bug, OrBug};
use crate::replica::Context;
use crate::time::Instant;
use crate::types::{RequestId, Slot};
use std::collections::VecDeque;

/// A linearizable read that waits for a heartbeat round, the barrier or the machine.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingRead {
    pub(super) request: RequestId,
    /// A majority must echo a stamp later than this, or the lease hold.
    after: Instant,
    /// And this slot be applied.
    pub(super) index: Slot,
    confirmed: bool,
}

impl Leading<'_> {
    /// A linearizable read that the read word did not let through.
    pub(crate) fn on_read(&mut self, request: RequestId, cx: &mut Context<'_>) {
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
            after: self.leader.last_stamp,
            index,
            confirmed: false.or_bug(Bug::ReadWithoutRound, || true),
        };
        self.leader.reads.push_back(read);
        self.leader.rounds.wanted_by_reads = true;
    }

    /// Lets reads go that a majority has confirmed and the machine has reached, and answers the asks of members.
    pub(crate) fn release_reads(&mut self, cx: &mut Context<'_>) {
        self.release_asks(cx);
        if self.leader.reads.is_empty() {
            return;
        }
        let leased = cx.now.instant < self.lease_deadline(cx);
        let round = self.confirmed_stamp();
        let (applied, group) = (self.state.applied, self.state.name.group);
        let barrier = self.leader.barrier;
        let mut kept = VecDeque::new();
        for mut read in std::mem::take(&mut self.leader.reads) {
            // An adopted configuration postpones the barrier; the read waits for whatever it turns out to be.
            if read.index == Slot(u64::MAX) {
                read.index = barrier;
            }
            read.confirmed |= leased || round > read.after;
            if read.confirmed && applied >= read.index {
                cx.effects.replies.push((read.request, Reply::ReadNow { group }));
            } else {
                kept.push_back(read);
            }
        }
        self.leader.rounds.wanted_by_reads |=
            kept.iter().any(|read| !read.confirmed && read.after == self.leader.last_stamp);
        self.leader.reads = kept;
    }
}
