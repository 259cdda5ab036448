//! Dependencies between the replicas of one node after a split, merge or repartition.
//!
//! The data store is flushed lazily. After a crash, a child or target group is rebuilt from the log and data of its
//! local parent or source group. That replica must stay until the result is durable.

use super::{Context, Replica, ReplicaState};
use crate::ops::{Gain, MAX_GAINED, Pending};
use crate::planted::{self, Bug, OrBug};
use crate::types::{GroupId, Slot};

impl ReplicaState {
    /// Whether something here could not be made again, should the process die, without this replica: groups that were born of
    /// it, and gainers beside it. Of what has yet to be replayed nobody can tell.
    pub(crate) fn is_needed_here(&self, cx: &Context<'_>) -> bool {
        let reshaped = self.report.as_ref().map(|report| report.state.reshaped).unwrap_or_default();
        let bore = (self.flushed < reshaped).or_bug(Bug::ParentForgottenUnflushed, || false);
        let parted =
            |gainer: &Replica| gainer.may_be_made_of(self.name.group, cx).or_bug(Bug::AssembledInMemory, || false);
        // What was handed to the machine may bear or part as well.
        let works = self.report.is_some() && self.stalled.is_none() && self.applied < self.handed;
        let works = works.or_bug(Bug::ForgottenUnreplayed, || false);
        bore || works || self.awaits_replay(cx) || cx.beside.values().any(|gainer| parted(gainer))
    }

    /// How far this replica has applied for good: what it took over from others, and its store does not hold durably, it could
    /// assemble again from the loser's replica beside it, whose disk knows that the seal is decided.
    pub(crate) fn assembled_through(&self, cx: &Context<'_>) -> Slot {
        let Some(report) = &self.report else { return Slot(0) };
        let gained = &report.state.gained;
        if planted::on(Bug::AssembledInMemory) {
            return self.applied;
        }
        let forgotten = gained.len() >= MAX_GAINED && gained[0].at > self.flushed;
        let safe = |gain: &Gain| {
            let marked = self.decided_on_disk >= gain.at;
            gain.at <= self.flushed
                || marked
                    && cx
                        .beside
                        .get(&gain.loser)
                        .is_some_and(|loser| !loser.state.gone && loser.state.decided_on_disk >= gain.seal)
        };
        // Nor counts what may have to be decided again, by members that are gone by then.
        let known = self.is_configured_for_good().or_bug(Bug::ChangeDoneUntold, || true);
        let applied = if known { self.applied } else { self.applied.min(Slot(self.configuration_slot.0 - 1)) };
        // Nor a split that a crash would take back: boundaries move on the strength of it.
        let durable = self.decided_on_disk.max(self.flushed).max(Slot(1));
        let is_unsure = (report.state.reshaped > durable).or_bug(Bug::SplitToldUnsynced, || false);
        let applied = if is_unsure { applied.min(durable) } else { applied };
        match gained.iter().find(|gain| !safe(gain)) {
            _ if forgotten => applied.min(self.flushed),
            Some(gain) => applied.min(Slot(gain.at.0 - 1)),
            None => applied,
        }
    }

    /// Whether the machine is on its way to where it may have been before the process started. One that stands still is not: what it
    /// waits for was never here, unless somebody else is on the way there. Nor is one that is still to be born, of whoever is.
    fn is_unreplayed(&self) -> bool {
        let moves = self.report.is_some() && self.stalled.is_none();
        moves && (self.applied < self.replays_through).or_bug(Bug::ForgottenUnreplayed, || false)
    }

    /// Whether some machine here is on its way to where it may have been before the process started.
    pub(crate) fn awaits_replay(&self, cx: &Context<'_>) -> bool {
        self.is_unreplayed() || cx.beside.values().any(|other| other.state.is_unreplayed())
    }
}

impl Replica {
    /// Whether this replica's machine may take over from `loser`, for the first time or again after a crash.
    fn may_be_made_of(&self, loser: GroupId, cx: &Context<'_>) -> bool {
        if let Some(merger) = self.merged_into().or_bug(Bug::MergedGainerNeedsNothing, || None) {
            // It no longer tells what it was made of, and is made again until its heir is durable.
            return cx
                .beside
                .get(&merger.into)
                .is_some_and(|heir| heir.state.report.is_some() && heir.state.flushed < merger.at);
        }
        let Some(state) = self.state.report.as_ref().map(|report| &report.state) else { return false };
        let is_in_memory = |gain: &Gain| gain.at > self.state.flushed;
        let forgot = state.gained.len() >= MAX_GAINED && state.gained.first().is_some_and(is_in_memory);
        let took = state.gained.iter().any(|gain| gain.loser == loser && is_in_memory(gain));
        let takes = matches!(&state.pending, Some(Pending::Gains { loser: link, .. }) if link.group == loser);
        // Two that are left over, each with a takeover of the other begun, would keep each other for ever.
        let is_over = self.state.dismissed
            && (self.state.applied >= self.state.decided).or_bug(Bug::LeftoversKeepEachOther, || false);
        forgot || took || takes && !is_over
    }
}
