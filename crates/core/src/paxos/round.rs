//! Heartbeat rounds: how a leader finds out that it still leads, whatever clocks do.
//!
//! ```text
//! reads     leader                     B         C
//!   | x ----> | -- Accept(stamp 7) ---> |         |    whoever answers soonest will do
//!   | y ----> | [waits for the end]     |         |
//!   |         | <--- Accepted(7) ------ |         |    with itself a majority: x may be read
//!   |         | -- Accept(stamp 8) ---> |         |    for y, and all that came since
//! ```
//!
//! One round for reads is under way at a time, and all who come meanwhile share the next. For reads only as many are asked as make a majority:
//! the others would answer for nothing. If those do not answer soon, everybody is asked.

use crate::config::Config;
use crate::paxos::leader::Leading;
use crate::planted::{self, Bug};
use crate::replica::Context;
use crate::time::Instant;
use crate::types::NodeId;
use std::time::Duration;

/// Everybody is asked once a few have not answered for this long.
pub(crate) fn patience(config: &Config) -> Duration {
    config.heartbeat / 8
}

/// What a leader has asked, and who wants more.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Rounds {
    /// Somebody waits for one that asks everybody.
    pub(crate) wanted: bool,
    /// A read waits for one.
    pub(crate) wanted_by_reads: bool,
    /// The last stamp before the newest: it ends when a majority has echoed a later one.
    before: Instant,
    began: Instant,
    /// It asked only a few members, who have not answered: when everybody is to be asked.
    pub(crate) widens_at: Option<Instant>,
}

/// What is due at the end of a burst.
#[derive(Clone, Copy, Debug)]
pub(super) struct Due {
    /// The group's heartbeat.
    pub(super) heartbeat: bool,
    /// Those few that were asked have not answered soon.
    pub(super) widens: bool,
}

impl Leading<'_> {
    /// Begins the round that somebody waits for, unless one is under way that may end soon. Returns who is asked.
    pub(super) fn begin_round(&mut self, due: Due, cx: &Context<'_>) -> Option<Vec<NodeId>> {
        let Rounds { wanted, wanted_by_reads, widens_at, .. } = self.leader.rounds;
        if !(wanted || wanted_by_reads || due.widens || widens_at.is_some()) {
            return None;
        }
        let (now, confirmed) = (cx.now.instant, self.confirmed_stamp());
        let rounds = &mut self.leader.rounds;
        let has_ended = confirmed > rounds.before;
        rounds.widens_at = rounds.widens_at.filter(|_| !has_ended);
        let widens = due.widens && !has_ended;
        let may_end = !has_ended && !widens && now < rounds.began.after(cx.config.heartbeat);
        let is_wanted = rounds.wanted || rounds.wanted_by_reads || widens;
        // Only reads can wait for the end of another: who asks everybody has something to say to them.
        if !is_wanted || may_end && !rounds.wanted {
            return None;
        }
        if widens {
            // Others are asked from now on, until they turn out to be slower.
            for peer in self.leader.peers.values_mut().filter(|peer| peer.stamp <= rounds.before) {
                peer.trip = peer.trip.max(now.since(rounds.began));
            }
        }
        let asks_all = rounds.wanted || widens || due.heartbeat;
        let few = if asks_all { None } else { self.soonest_majority() };
        let awaited = few.as_ref().filter(|few| !few.is_empty());
        let widens_at = awaited.map(|_| now.after(patience(cx.config)));
        self.leader.rounds = Rounds { before: self.leader.last_stamp, began: now, widens_at, ..Rounds::default() };
        if planted::on(Bug::RoundsPutOffClock) {
            self.leader.heartbeat_at = now.after(cx.config.heartbeat);
        }
        Some(few.unwrap_or_else(|| self.leader.peers.keys().copied().collect()))
    }

    /// The members that answered soonest of late, as many as make a majority with this one; `None` while that may not be enough.
    fn soonest_majority(&self) -> Option<Vec<NodeId>> {
        let configuration = self.state.configuration.as_ref()?;
        let trip = |node: NodeId| Some((self.leader.peers.get(&node)?.trip, node));
        let mut others: Vec<_> = configuration.voters().filter_map(|member| trip(member.node)).collect();
        if self.leader.structural.is_some() || others.len() + 1 != configuration.voters().count() {
            return None;
        }
        others.sort_unstable();
        Some(others.into_iter().take(configuration.majority() - 1).map(|(_, node)| node).collect())
    }
}
