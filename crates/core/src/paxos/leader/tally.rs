//! The commit rule: a slot is decided once a quorum has fsynced it.

use crate::group::{Configuration, Member};
use crate::paxos::leader::Leading;
use crate::paxos::quorum::{Miscount, Quorum};
use crate::planted::{Bug, OrBug};
use crate::replica::{Context, Replica, ReplicaState};
use crate::types::{NodeId, Slot};

impl Replica {
    /// Decides the slots that a quorum has fsynced, if this replica leads. Deciding a configuration entry can end this
    /// replica's leadership.
    pub(crate) fn try_decide(&mut self, cx: &mut Context<'_>) {
        if let Some(decided) = self.leading().and_then(|leading| leading.decidable(cx)) {
            self.advance_decided(decided, cx);
            self.after_structural(cx);
        }
    }
}

impl Leading<'_> {
    /// Returns true if a majority has applied `slot` in a way that survives crashes.
    pub(crate) fn majority_has_applied(&self, configuration: &Configuration, slot: Slot, cx: &Context<'_>) -> bool {
        Quorum::majority(configuration).is_met(|node: NodeId| match self.leader.peers.get(&node) {
            Some(peer) => peer.applied >= slot,
            None => node == self.state.name.node && self.state.durably_applied(cx) >= slot,
        })
    }

    /// Returns the last slot that a quorum has fsynced, if that is above the decided slot.
    fn decidable(&self, cx: &Context<'_>) -> Option<Slot> {
        let configuration = self.state.configuration.as_ref()?;
        let quorum = self.state.quorum(configuration);
        let tally = self.tally(quorum);
        let decided = match &self.leader.structural {
            Some(structural) if structural.members.or_bug(Bug::OldMajorityDecidesConfiguration, || false) => {
                let before = Slot(structural.slot.0 - 1);
                let next = self.state.proposed_configuration(structural.slot);
                let held = |next| self.tally_with_data(quorum.joint(Some(next)), cx) >= structural.slot;
                // Only members that have applied the last split or range transfer count towards a configuration's
                // quorum. The leader can identify the last split or range transfer only after applying every entry
                // before the configuration.
                let knows = (self.state.applied >= before).or_bug(Bug::VoteWithoutDataCounts, || true);
                let both = knows && next.as_ref().is_some_and(held);
                if both { structural.slot } else { tally.min(before) }
            }
            _ => tally,
        };
        let decided = decided.min(self.state.cursor.through);
        (decided > self.state.decided).then_some(decided)
    }

    /// Returns true if the required quorum has fsynced `slot`. A configuration needs a joint quorum of members that
    /// hold the group's whole key range.
    pub(in crate::paxos) fn is_accepted(&self, slot: Slot, cx: &Context<'_>) -> bool {
        let next = self.state.proposed_configuration(slot);
        let assembles = next.is_some().or_bug(Bug::UncountedVotesKeepLeader, || false);
        let Some(configuration) = &self.state.configuration else { return true };
        let quorum = self.state.quorum(configuration).joint(next.as_ref());
        slot <= if assembles { self.tally_with_data(quorum, cx) } else { self.tally(quorum) }
    }

    /// Returns the slot up to which `quorum` has fsynced the log.
    fn tally(&self, quorum: Quorum<'_>) -> Slot {
        self.tally_of(quorum, Slot(0), self.state.applied)
    }

    /// Like [`Self::tally`], but counts only members that have applied the last split or range transfer. They hold the
    /// data of the whole key range, so removing other members loses no data.
    fn tally_with_data(&self, quorum: Quorum<'_>, cx: &Context<'_>) -> Slot {
        self.tally_of(quorum, self.state.last_range_change(), self.state.durably_applied(cx))
    }

    /// Returns the slot up to which `quorum` has fsynced the log, counting only members that have applied `needed`.
    fn tally_of(&self, quorum: Quorum<'_>, needed: Slot, own_applied: Slot) -> Slot {
        let held_by = |member: &Member| {
            if member.node == self.state.name.node {
                let own = self.state.cursor.durable.or_bug(Bug::OwnVoteBeforeSync, || Some(self.state.cursor.through));
                let counts = member.incarnation == self.state.name.incarnation && own_applied >= needed;
                return if counts { own.unwrap_or_default() } else { Slot(0) };
            }
            let peer = self.leader.peers.get(&member.node).filter(|peer| peer.name.incarnation == member.incarnation);
            peer.filter(|peer| peer.applied >= needed).map_or(Slot(0), |peer| peer.through)
        };
        let quorum = quorum
            .or_bug(Bug::LearnerVoteCounts, || quorum.miscounted(Miscount::WithLearners))
            .or_bug(Bug::SmallerQuorum, || quorum.miscounted(Miscount::OneShort));
        quorum.value(held_by).unwrap_or_default()
    }
}

impl ReplicaState {
    /// Returns the slot of the last split or range transfer. A member that has applied it holds the whole key range.
    pub(in crate::paxos) fn last_range_change(&self) -> Slot {
        let reshaped = self.report.as_ref().map(|report| report.state.range_changed_at).unwrap_or_default();
        reshaped.or_bug(Bug::VoteWithoutDataCounts, || Slot(0))
    }
}
