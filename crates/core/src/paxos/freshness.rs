//! How old the data of a replica that does not lead may be, for reads that allow for some age.
//!
//! ```text
//! follower                                      leader
//!   | own clock 5.000: Accepted(…, ask 17) ------> |
//!   | <------ Accept(…, decided 40, vouches 17) -- |   while its lease holds
//!   | applied 40: holds all that was acknowledged before 5.000
//! ```
//!
//! Why that is so: the leader answered after 5.000, and while its lease held nobody else had decided anything, so whatever
//! had been acknowledged by then lies at or below what it knew decided. The moment is one of the follower's own clock, taken
//! *before* it asked; no two clocks are compared, and a late message makes data look older than it is, never younger.
//!
//! An ask is a number that no process of this node uses twice, so an answer to somebody's former self counts for nothing.

use crate::paxos::leader::{Activity, Leading};
use crate::planted::{Bug, OrBug};
use crate::replica::{Context, ReplicaState};
use crate::time::Instant;
use crate::types::Slot;
use std::collections::VecDeque;

/// Asks that may still be answered, and answers that wait for the machine: the oldest make room.
const MOST_KEPT: usize = 16;

/// What a replica knows of its own age.
#[derive(Debug, Default)]
pub(crate) struct Freshness {
    /// Asks sent, rising, with when each was sent first.
    asks: VecDeque<(u64, Instant)>,
    /// Everything acknowledged before the moment lies at or below the slot, which is not applied yet.
    vouched: VecDeque<(Slot, Instant)>,
}

impl Freshness {
    /// The ask to send along. A new one now and then: each costs its leader a look at the lease.
    pub(crate) fn ask(&mut self, cx: &Context<'_>) -> u64 {
        let now = cx.now.instant;
        if let Some((ask, at)) = self.asks.back()
            && now.since(*at) < cx.config.heartbeat / 4
        {
            return *ask;
        }
        // Those that are kept may still be answered; a newer one would take the place of what is under way on a long way.
        if self.asks.len() >= MOST_KEPT
            && let Some((ask, at)) = self.asks.back()
            && now.since(*at) < cx.config.election_max * 2
        {
            return *ask;
        }
        let last = self.asks.back().map_or(cx.record.numbers_after(), |(ask, _)| *ask);
        if self.asks.len() >= MOST_KEPT {
            self.asks.pop_front();
        }
        self.asks.push_back((last + 1, now));
        last + 1
    }

    /// A leader vouches that `decided` covers all that was acknowledged when it heard the ask.
    pub(crate) fn vouched(&mut self, ask: u64, decided: Slot, now: Instant) {
        let Some(index) = self.asks.iter().position(|(asked, _)| *asked == ask) else { return };
        let at = self.asks[index].1;
        // The newest stays, so that the next is a new number.
        self.asks.drain(..index);
        let at = at.or_bug(Bug::FreshFromArrival, || now);
        self.note(decided, at);
    }

    /// Everything acknowledged before the moment lies at or below `decided`.
    pub(crate) fn note(&mut self, decided: Slot, at: Instant) {
        let known = self.vouched.back().is_some_and(|(_, known)| *known >= at);
        if !known && self.vouched.len() < MOST_KEPT {
            self.vouched.push_back((decided, at));
        }
    }

    /// The newest moment before which everything acknowledged is applied, if it has moved.
    pub(crate) fn settle(&mut self, applied: Slot) -> Option<Instant> {
        let mut newest = None;
        while let Some((slot, at)) = self.vouched.front().copied()
            && slot <= applied
        {
            newest = Some(at);
            self.vouched.pop_front();
        }
        newest
    }
}

impl Leading<'_> {
    /// A leader vouches for itself, now and then and when it ceases to lead: as long as its lease held, or until it said what a majority
    /// has answered, nobody else had decided anything. If nobody else leads, its data is the youngest there is.
    pub(crate) fn vouch_for_itself(&mut self, cx: &Context<'_>) {
        if self.is_busy_with(&[Activity::Barrier, Activity::StructuralEntry]) {
            return;
        }
        let until = self.lease_deadline(cx).max(self.confirmed_stamp()).min(cx.now.instant);
        if until > Instant(0) {
            self.state.freshness.note(self.state.decided, until);
            self.state.settle_freshness();
        }
    }

    /// Whether this leader knows everything that was acknowledged before it let out the stamp: nobody else has led until then.
    pub(crate) fn may_vouch(&self, asked_at: Instant, cx: &Context<'_>) -> bool {
        let settled = !self.is_busy_with(&[Activity::Barrier, Activity::StructuralEntry]);
        let leads = || {
            cx.now.instant < self.lease_deadline(cx)
                || (self.confirmed_stamp() > asked_at).or_bug(Bug::VouchedWithoutLease, || true)
        };
        settled && leads()
    }

    /// The ask of a member that the leader may answer with the message at hand; zero for none.
    pub(crate) fn vouch_for(&mut self, node: crate::types::NodeId, cx: &Context<'_>) -> u64 {
        let waiting = self.leader.peers.get(&node).filter(|peer| peer.ask != peer.vouched);
        if waiting.is_none_or(|peer| !self.may_vouch(peer.asked_at, cx)) {
            return 0;
        }
        self.leader.peers.get_mut(&node).map_or(0, |peer| {
            peer.vouched = peer.ask;
            peer.ask
        })
    }
}

impl ReplicaState {
    /// Shows readers how old this replica's data may be.
    pub(crate) fn settle_freshness(&mut self) {
        if let Some(at) = self.freshness.settle(self.applied) {
            self.word.set_fresh(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(asks: &[(u64, u64)]) -> Freshness {
        Freshness { asks: asks.iter().map(|(ask, at)| (*ask, Instant(*at))).collect(), vouched: VecDeque::new() }
    }

    #[test]
    fn an_answer_counts_from_when_it_was_asked_for_and_once_all_is_applied() {
        let mut freshness = asked(&[(7, 100), (8, 200)]);
        freshness.vouched(7, Slot(40), Instant(900));
        assert_eq!(freshness.settle(Slot(39)), None);
        freshness.vouched(8, Slot(50), Instant(950));
        assert_eq!(freshness.settle(Slot(40)), Some(Instant(100)));
        assert_eq!(freshness.settle(Slot(60)), Some(Instant(200)));
        assert_eq!(freshness.settle(Slot(60)), None);
    }

    #[test]
    fn an_answer_to_another_process_or_heard_before_counts_for_nothing() {
        let mut freshness = asked(&[(7, 100), (8, 200)]);
        freshness.vouched(3, Slot(40), Instant(900));
        freshness.vouched(8, Slot(50), Instant(950));
        assert_eq!(freshness.settle(Slot(60)), Some(Instant(200)));
        freshness.vouched(7, Slot(10), Instant(960));
        assert_eq!(freshness.settle(Slot(90)), None);
    }
}
