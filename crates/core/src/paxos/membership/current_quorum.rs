//! Whether the present members can decide a set of members, behind which nothing is written until they have.
//!
//! A write is decided by any majority, a set only by members that have applied the last split or takeover. While all have, a set needs
//! nobody whom a write does not. Else the group may live on a member that counts for no set, and the others must show that they write.

use crate::entry::Room;
use crate::group::Configuration;
use crate::paxos::disk_space::may_take;
use crate::paxos::leader::{Leading, Peer};
use crate::paxos::quorum::Quorum;
use crate::planted::{Bug, OrBug};
use crate::replica::Context;
use crate::types::NodeId;

impl Leading<'_> {
    fn is_assembled(&self, node: NodeId, cx: &Context<'_>) -> bool {
        match self.leader.peers.get(&node) {
            Some(peer) => peer.applied >= self.state.to_assemble(),
            None => node == self.state.name.node && self.state.assembled_through(cx) >= self.state.to_assemble(),
        }
    }

    fn are_all_assembled(&self, configuration: &Configuration, cx: &Context<'_>) -> bool {
        configuration.voters().all(|voter| self.is_assembled(voter.node, cx))
    }

    /// Whether a majority of the present members answers, has assembled, and writes.
    pub(super) fn can_decide_a_set(&self, configuration: &Configuration, cx: &Context<'_>) -> bool {
        let all = self.are_all_assembled(configuration, cx).or_bug(Bug::PresentSetUnasked, || true);
        let writes = |peer: &Peer| {
            cx.is_recent(peer.wrote_at)
                && (peer.room == Room::Enough || may_take(peer, &self.state.log, self.state.decided))
        };
        let counts = |node| {
            let works = |peer: &Peer| peer.has_answered_lately(cx) && (all || writes(peer));
            self.is_assembled(node, cx) && self.leader.peers.get(&node).is_none_or(works)
        };
        Quorum::majority(configuration).is_met(counts).or_bug(Bug::UnassembledSetDecides, || true)
    }

    /// Voters that lag for want of room, and would count once they are pressed to take what they lack.
    pub(super) fn full_laggards(&self, configuration: &Configuration) -> Vec<NodeId> {
        let lags = |peer: &Peer| peer.room < Room::Enough && may_take(peer, &self.state.log, self.state.decided);
        let voters = configuration.voters().map(|voter| voter.node);
        voters.filter(|node| self.leader.peers.get(node).is_some_and(lags)).collect()
    }

    /// Whether a set has to wait for entries before it: they are undecided, or not on this leader's own disk though the set may need that.
    pub(super) fn is_unsettled(&self, configuration: &Configuration, cx: &Context<'_>) -> bool {
        let lags = (self.state.cursor.durable < Some(self.state.decided)).or_bug(Bug::PresentSetUnasked, || false);
        self.state.decided < self.state.cursor.through || lags && !self.are_all_assembled(configuration, cx)
    }
}
