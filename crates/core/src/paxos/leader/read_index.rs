//! The leader's side of follower reads ([`crate::paxos::member_reads`]): answers ReadIndex requests from followers.
//!
//! A follower sends a request after some client reads have arrived. The request proves that the follower had still
//! promised no higher ballot at that point. The follower therefore counts towards the quorum for those reads, and for
//! no others. With three voters, that follower and the leader are already a majority.

use super::{Leader, Peer};
use crate::group::Configuration;
use crate::message::Message;
use crate::paxos::leader::Leading;
use crate::paxos::member_reads::MAX_OPEN_READ_REQUESTS;
use crate::paxos::quorum::{Miscount, Quorum};
use crate::planted::{self, Bug, OrBug};
use crate::replica::Context;
use crate::time::Instant;
use crate::types::{Ballot, NodeId, ReplicaName, Slot};

/// A ReadIndex request that waits at the leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingReadIndex {
    number: u64,
    /// A voter confirms the leadership for this request by replying to a message that the leader sent after this time.
    after: Instant,
    /// The decided slot when the request arrived.
    decided: Slot,
    /// True once a ReadIndex round has been requested.
    has_round: bool,
}

impl Leader {
    /// Returns true if any member has a waiting ReadIndex request.
    pub(super) fn has_read_requests(&self) -> bool {
        self.peers.values().any(|peer| !peer.read_requests.is_empty())
    }

    /// Returns true if the leader, the sender and the voters that have confirmed the request form a majority.
    fn confirms(&self, configuration: &Configuration, sender: &Peer, ask: &PendingReadIndex) -> bool {
        let echoed = |node: NodeId| self.peers.get(&node).is_some_and(|peer| peer.echoed > ask.after);
        let counts = |node: NodeId| node == self.ballot.node || node == sender.name.node || echoed(node);
        let quorum = Quorum::majority(configuration);
        let quorum = quorum.or_bug(Bug::LearnerReadIndexCounts, || {
            if configuration.is_voter(sender.name) { quorum } else { quorum.miscounted(Miscount::OneShort) }
        });
        quorum.is_met(counts).or_bug(Bug::ReadIndexWithoutMajority, || true)
    }
}

impl Leading<'_> {
    /// Queues a member's ReadIndex request, which stands for `reads` client reads.
    pub(crate) fn on_read_index(&mut self, from: ReplicaName, ballot: Ballot, number: u64, reads: u32) {
        if self.leader.ballot != ballot {
            return;
        }
        let Some(peer) = self.leader.peers.get_mut(&from.node).filter(|peer| peer.name == from) else { return };
        if planted::on(Bug::ReadIndexConfirmsOthers) {
            self.leader.last_sent_at = Instant(self.leader.last_sent_at.0 + 1);
            peer.echoed = self.leader.last_sent_at;
        }
        // A duplicate or reordered request needs no reply. The leader has already received the same or a later request,
        // and one reply covers both.
        if (number <= peer.last_read_request).or_bug(Bug::ReadIndexNumbersRepeat, || false) {
            return;
        }
        peer.last_read_request = number;
        if peer.read_requests.len() >= MAX_OPEN_READ_REQUESTS {
            peer.read_requests.pop_front();
        }
        let ask =
            PendingReadIndex { number, after: self.leader.last_sent_at, decided: self.state.decided, has_round: false };
        peer.read_requests.push_back(ask);
        self.state.reported_reads = self.state.reported_reads.saturating_add(u64::from(reads));
    }

    /// Answers each member's newest confirmed request, and starts a round for the remaining requests.
    pub(super) fn answer_read_requests(&mut self, cx: &mut Context<'_>) {
        if !self.leader.has_read_requests() {
            return;
        }
        // Wait for the barrier, the first new entry of this ballot. Until it is decided, other leaders may have decided
        // slots that this leader lacks.
        let is_adopted = self.leader.awaits_adopted_configuration();
        let bug = if is_adopted { Bug::ReadIndexAfterAdoption } else { Bug::ReadIndexBeforeBarrier };
        let barrier = self.leader.barrier.or_bug(bug, || Slot(0));
        if self.state.decided < barrier || self.state.recovery.is_some() {
            return;
        }
        let leased = cx.now.instant < self.lease_deadline(cx);
        while let Some((sender, ask)) = self.take_confirmed_request(leased) {
            let reply = Message::ReadIndexReply {
                ballot: self.state.promised,
                number: ask.number,
                slot: ask.decided.max(barrier),
            };
            self.state.send(sender, reply, cx);
        }
        for ask in self.leader.peers.values_mut().filter_map(|peer| peer.read_requests.back_mut()) {
            self.leader.rounds.wanted_by_reads |= !std::mem::replace(&mut ask.has_round, true);
        }
    }

    /// Finds a member with a confirmed request, and removes and returns that member's newest confirmed request. The
    /// member's older requests are dropped, because the reply answers them too.
    fn take_confirmed_request(&mut self, leased: bool) -> Option<(ReplicaName, PendingReadIndex)> {
        let configuration = self.state.configuration.as_ref()?;
        let (node, index) = self.leader.peers.iter().find_map(|(node, peer)| {
            let index =
                peer.read_requests.iter().rposition(|ask| leased || self.leader.confirms(configuration, peer, ask))?;
            Some((*node, index))
        })?;
        let peer = self.leader.peers.get_mut(&node)?;
        Some((peer.name, peer.read_requests.drain(..=index).next_back()?))
    }
}
