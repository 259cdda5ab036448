//! Checks that the current members could decide a configuration entry, because such an entry blocks all writes until it
//! is decided.
//!
//! Any majority can decide a write, but a configuration needs a majority that has applied the last split or range
//! transfer. A voter that has not applied that range change thus counts for writes, but not for a configuration. If
//! such a voter exists, successful writes do not prove that a configuration could be decided, so the other voters must
//! show that their disks work.

use crate::entry::DiskSpace;
use crate::group::Configuration;
use crate::paxos::disk_space::backlog_fits_reserve;
use crate::paxos::leader::{Leading, Peer};
use crate::paxos::quorum::Quorum;
use crate::planted::{Bug, OrBug};
use crate::replica::Context;
use crate::types::NodeId;

impl Leading<'_> {
    fn has_whole_range(&self, node: NodeId, cx: &Context<'_>) -> bool {
        match self.leader.peers.get(&node) {
            Some(peer) => peer.applied >= self.state.last_range_change(),
            None => node == self.state.name.node && self.state.durably_applied(cx) >= self.state.last_range_change(),
        }
    }

    fn all_have_whole_range(&self, configuration: &Configuration, cx: &Context<'_>) -> bool {
        configuration.voters().all(|voter| self.has_whole_range(voter.node, cx))
    }

    /// Returns true if a majority of the current voters replies, holds the whole key range, and can write.
    pub(super) fn can_decide_configuration(&self, configuration: &Configuration, cx: &Context<'_>) -> bool {
        let all = self.all_have_whole_range(configuration, cx).or_bug(Bug::OldQuorumUnchecked, || true);
        let writes = |peer: &Peer| {
            cx.is_recent(peer.wrote_at)
                && (peer.disk_space == DiskSpace::Enough
                    || backlog_fits_reserve(peer, &self.state.log, self.state.decided))
        };
        let counts = |node| {
            let works = |peer: &Peer| peer.has_replied_recently(cx) && (all || writes(peer));
            self.has_whole_range(node, cx) && self.leader.peers.get(&node).is_none_or(works)
        };
        Quorum::majority(configuration).is_met(counts).or_bug(Bug::OldQuorumLacksData, || true)
    }

    /// Returns the voters that have a full disk but could catch up by using their disk reserve.
    pub(super) fn full_laggards(&self, configuration: &Configuration) -> Vec<NodeId> {
        let lags = |peer: &Peer| {
            peer.disk_space < DiskSpace::Enough && backlog_fits_reserve(peer, &self.state.log, self.state.decided)
        };
        let voters = configuration.voters().map(|voter| voter.node);
        voters.filter(|node| self.leader.peers.get(node).is_some_and(lags)).collect()
    }

    /// Returns true if the leader must wait before it proposes a configuration: earlier entries are undecided, or the
    /// quorum may need the leader's own fsync, which is still outstanding.
    pub(super) fn is_unsettled(&self, configuration: &Configuration, cx: &Context<'_>) -> bool {
        let lags = (self.state.cursor.durable < Some(self.state.decided)).or_bug(Bug::OldQuorumUnchecked, || false);
        self.state.decided < self.state.cursor.through || lags && !self.all_have_whole_range(configuration, cx)
    }
}
