//! The leader's side of member reads ([`crate::paxos::member_reads`]): it vouches for a slot once a majority confirms
//! it.
//!
//! An ask states that its sender had promised no higher ballot after the reads of that ask arrived. It therefore counts
//! towards the majority for those reads, and for no others. With three voters the asker and the leader are a majority.

use super::{Leader, Peer};
use crate::group::Configuration;
use crate::message::Message;
use crate::paxos::leader::Leading;
use crate::paxos::member_reads::MAX_OPEN_ASKS;
use crate::paxos::quorum::{Miscount, Quorum};
use crate::planted::{self, Bug, OrBug};
use crate::replica::Context;
use crate::time::Instant;
use crate::types::{Ballot, NodeId, ReplicaName, Slot};

/// An ask that waits at the leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingAsk {
    number: u64,
    /// Other voters confirm it by echoing a later stamp.
    after: Instant,
    /// The decided slot when it arrived.
    decided: Slot,
    /// A round has been requested for it.
    has_round: bool,
}

impl Leader {
    /// Whether an ask of any member waits.
    pub(super) fn has_asks(&self) -> bool {
        self.peers.values().any(|peer| !peer.read_asks.is_empty())
    }

    /// Whether the leader, the asker and the voters that echoed a stamp sent after the ask arrived are a majority.
    fn confirms(&self, configuration: &Configuration, asker: &Peer, ask: &PendingAsk) -> bool {
        let echoed = |node: NodeId| self.peers.get(&node).is_some_and(|peer| peer.stamp > ask.after);
        let counts = |node: NodeId| node == self.ballot.node || node == asker.name.node || echoed(node);
        let quorum = Quorum::majority(configuration);
        let quorum = quorum.or_bug(Bug::LearnerAskCounts, || {
            if configuration.is_voter(asker.name) { quorum } else { quorum.miscounted(Miscount::OneShort) }
        });
        quorum.is_met(counts).or_bug(Bug::VouchWithoutMajority, || true)
    }
}

impl Leading<'_> {
    /// A member that has promised `ballot`, and no higher one, asks on behalf of `reads` client reads.
    pub(crate) fn on_read_ask(&mut self, from: ReplicaName, ballot: Ballot, number: u64, reads: u32) {
        if self.leader.ballot != ballot {
            return;
        }
        let Some(peer) = self.leader.peers.get_mut(&from.node).filter(|peer| peer.name == from) else { return };
        if planted::on(Bug::AskConfirmsOtherReads) {
            self.leader.last_stamp = Instant(self.leader.last_stamp.0 + 1);
            peer.stamp = self.leader.last_stamp;
        }
        // A repeated or overtaken ask needs no answer: the vouch for a later one serves its reads.
        if (number <= peer.last_read_ask).or_bug(Bug::AskNumbersRepeat, || false) {
            return;
        }
        peer.last_read_ask = number;
        if peer.read_asks.len() >= MAX_OPEN_ASKS {
            peer.read_asks.pop_front();
        }
        let ask = PendingAsk { number, after: self.leader.last_stamp, decided: self.state.decided, has_round: false };
        peer.read_asks.push_back(ask);
        self.state.reported_reads = self.state.reported_reads.saturating_add(u64::from(reads));
    }

    /// Answers the newest confirmed ask of each member, and requests a round for the asks that remain.
    pub(super) fn release_asks(&mut self, cx: &mut Context<'_>) {
        if !self.leader.has_asks() {
            return;
        }
        // Earlier leaders may have decided slots up to the barrier, and other members anything past an adopted
        // configuration.
        let is_adopted = self.leader.awaits_adopted_configuration();
        let bug = if is_adopted { Bug::VouchUnderAdopted } else { Bug::VouchBeforeBarrier };
        let barrier = self.leader.barrier.or_bug(bug, || Slot(0));
        if self.state.decided < barrier || self.state.recovery.is_some() {
            return;
        }
        let leased = cx.now.instant < self.lease_deadline(cx);
        while let Some((asker, ask)) = self.take_confirmed_ask(leased) {
            let vouch =
                Message::ReadVouch { ballot: self.state.promised, ask: ask.number, slot: ask.decided.max(barrier) };
            self.state.send(asker, vouch, cx);
        }
        for ask in self.leader.peers.values_mut().filter_map(|peer| peer.read_asks.back_mut()) {
            self.leader.rounds.wanted_by_reads |= !std::mem::replace(&mut ask.has_round, true);
        }
    }

    /// Removes the newest confirmed ask of some member, together with that member's older asks.
    fn take_confirmed_ask(&mut self, leased: bool) -> Option<(ReplicaName, PendingAsk)> {
        let configuration = self.state.configuration.as_ref()?;
        let (node, index) = self.leader.peers.iter().find_map(|(node, peer)| {
            let index =
                peer.read_asks.iter().rposition(|ask| leased || self.leader.confirms(configuration, peer, ask))?;
            Some((*node, index))
        })?;
        let peer = self.leader.peers.get_mut(&node)?;
        Some((peer.name, peer.read_asks.drain(..=index).next_back()?))
    }
}
