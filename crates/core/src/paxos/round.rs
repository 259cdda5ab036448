//! ReadIndex rounds: the leader confirms its leadership with heartbeats, without relying on clocks.
//!
//! ```text
//! reads     leader                       B         C
//!   | x ----> | -- Accept(sent at 7) ---> |         |    B has the lowest round-trip time
//!   | y ----> | [y waits]                 |         |
//!   |         | <-- Accepted(sent at 7) - |         |    the leader and B are a majority: x is confirmed
//!   |         | -- Accept(sent at 8) ---> |         |    for y and all other waiting reads
//! ```
//!
//! One round for reads is in flight at a time, and reads that arrive meanwhile share the next round. Such a round
//! contacts only the fastest majority. After a short timeout it widens to all members.

use crate::config::Config;
use crate::paxos::leader::Leading;
use crate::planted::{self, Bug};
use crate::replica::Context;
use crate::time::Instant;
use crate::types::NodeId;
use smallvec::SmallVec;
use std::time::Duration;

/// Some members of a group. A list of the usual size needs no allocation.
pub(super) type Nodes = SmallVec<NodeId, 8>;

/// Returns the timeout after which a round widens to all members.
pub(crate) fn widen_timeout(config: &Config) -> Duration {
    config.heartbeat / 8
}

/// The state of the current round, and whether another round is needed.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Rounds {
    /// True if the leader needs a round that contacts all members.
    pub(crate) wanted: bool,
    /// True if a read waits for a new round.
    pub(crate) wanted_by_reads: bool,
    /// The send time of the leader's last message before the current round. The round ends when a majority has replied
    /// to a later message.
    before: Instant,
    began: Instant,
    /// The time at which the current round widens to all members.
    pub(crate) widens_at: Option<Instant>,
}

/// The timers that have expired at the end of a batch of inputs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Due {
    /// True if the group's periodic heartbeat is due.
    pub(super) heartbeat: bool,
    /// True if the current round has timed out, and must now contact all members instead of only the fastest majority.
    pub(super) widens: bool,
}

impl Leading<'_> {
    /// Starts a round if one is needed, and returns the members to contact. A round for reads first waits until the
    /// current round has ended or timed out.
    pub(super) fn begin_round(&mut self, due: Due, cx: &Context<'_>) -> Option<Nodes> {
        let Rounds { wanted, wanted_by_reads, widens_at, .. } = self.leader.rounds;
        if !(wanted || wanted_by_reads || due.widens || widens_at.is_some()) {
            return None;
        }
        let (now, confirmed) = (cx.now.instant, self.confirmed_at());
        let rounds = &mut self.leader.rounds;
        let has_ended = confirmed > rounds.before;
        rounds.widens_at = rounds.widens_at.filter(|_| !has_ended);
        let widens = due.widens && !has_ended;
        let may_end = !has_ended && !widens && now < rounds.began.after(cx.config.heartbeat);
        let is_wanted = rounds.wanted || rounds.wanted_by_reads || widens;
        // A round on behalf of read requests waits for the current round to end. A round to all members starts at
        // once, because it may announce a decision.
        if !is_wanted || may_end && !rounds.wanted {
            return None;
        }
        if widens {
            // Raise the round-trip estimate of the slow members, so that later rounds prefer others.
            for peer in self.leader.peers.values_mut().filter(|peer| peer.echoed <= rounds.before) {
                peer.round_trip = peer.round_trip.max(now.since(rounds.began));
            }
        }
        let asks_all = rounds.wanted || widens || due.heartbeat;
        let few = if asks_all { None } else { self.fastest_majority(cx) };
        let awaited = few.as_ref().filter(|few| !few.is_empty());
        let widens_at = awaited.map(|_| now.after(widen_timeout(cx.config)));
        self.leader.rounds = Rounds { before: self.leader.last_sent_at, began: now, widens_at, ..Rounds::default() };
        if planted::on(Bug::ReadsDelayTimer) {
            self.leader.heartbeat_at = now.after(cx.config.heartbeat);
        }
        Some(few.unwrap_or_else(|| self.leader.peers.keys().copied().collect()))
    }

    /// Returns the fastest voters that form a majority with the leader. Returns `None` if they might not be a quorum,
    /// for example while a configuration entry is undecided. Degraded voters count as the slowest, unless a voter has
    /// stopped replying.
    fn fastest_majority(&self, cx: &Context<'_>) -> Option<Nodes> {
        let configuration = self.state.configuration.as_ref()?;
        let mut voters = self.leader.peers.values().filter(|peer| configuration.is_voter(peer.name));
        let avoids = !cx.degraded.is_empty() && voters.all(|peer| peer.has_replied_recently(cx));
        let trip = |node: NodeId| {
            Some((avoids && cx.degraded.contains(&node), self.leader.peers.get(&node)?.round_trip, node))
        };
        let mut others: SmallVec<_, 8> = configuration.voters().filter_map(|member| trip(member.node)).collect();
        if self.leader.structural.is_some() || others.len() + 1 != configuration.voters().count() {
            return None;
        }
        others.sort_unstable();
        Some(others.into_iter().take(configuration.majority() - 1).map(|(.., node)| node).collect())
    }
}
