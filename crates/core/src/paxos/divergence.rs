//! Keeps replicas whose decided logs contradict each other from working together.
//!
//! ```text
//! witness of a rollback              replica of the new history
//!   | any message, with its stamp ------> |  [the marks contradict: the message is dropped]
//!   | <------------------------ Diverged  |
//!   | [its node is held]
//! ```
//!
//! Either side can notice the contradiction, and the one with the older mark stops. Safety does not depend on that
//! choice: a write is acknowledged only once a majority has its leader's mark as decided, and the other history gets no
//! reply from that majority.

use crate::codec::Encode;
use crate::entry::{Entry, EntryKind};
use crate::history::{Mark, MarkEntry, Stamp};
use crate::input::ApplyReport;
use crate::message::Message;
use crate::paxos::leader::Leading;
use crate::planted::{Bug, OrBug};
use crate::replica::{Context, ReplicaState};
use crate::time::Wall;
use crate::types::{Ballot, FeatureLevel, ReplicaName, Slot};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The start of 2026, in seconds since the Unix epoch.
const ROUNDS_BEGIN_AT: u64 = 1_767_225_600;

impl ReplicaState {
    /// Returns the summary of the decided log, once the group has marks.
    pub(crate) fn stamp(&self) -> Option<Stamp> {
        (self.decided_level >= FeatureLevel::HISTORY).then(|| Stamp { decided: self.decided, mark: self.marks.last() })
    }

    /// Returns the lowest round for a campaign. With correct clocks, it exceeds every round that a rollback has erased,
    /// so the entries that a witness has accepted never displace those of the new history.
    pub(crate) fn lowest_round(&self, Wall(micros): Wall) -> u64 {
        let seconds = (micros / 1_000_000).saturating_sub(ROUNDS_BEGIN_AT).or_bug(Bug::RoundsIgnoreClock, || 0);
        self.stamp().map_or(0, |stamp| seconds.max(stamp.mark.round.saturating_add(1)))
    }

    /// Returns true if a message with this stamp may be handled. Otherwise stops the side with the older history.
    pub(crate) fn admits(&mut self, from: ReplicaName, theirs: Stamp, message: &Message, cx: &mut Context<'_>) -> bool {
        if self.report.is_none() && self.stamp().is_none() {
            return true;
        }
        if self.is_child_of_lost_split(cx) {
            return false;
        }
        let contradicts = |stamp: Stamp| self.marks.contradict(self.decided, stamp);
        // A delayed reply can describe a history that this replica has lost since.
        let is_own = |stamp: Stamp| stamp.decided <= self.decided && !contradicts(stamp);
        let is_told = matches!(*message, Message::Diverged { stamp } if is_own(stamp));
        if !(is_told || contradicts(theirs)).or_bug(Bug::StampIgnored, || false) {
            return true;
        }
        let own = self.marks.last();
        if theirs.mark.supersedes(own).or_bug(Bug::OlderHistoryWins, || own.supersedes(theirs.mark)) {
            self.has_diverged = true;
        } else if own != theirs.mark {
            self.send(from, Message::Diverged { stamp: theirs }, cx);
        }
        false
    }

    /// Returns true if this group began with a split that the local replica of its parent contradicts. A witness can
    /// create such a replica here, and the two would then serve keys that the parent still has.
    fn is_child_of_lost_split(&self, cx: &Context<'_>) -> bool {
        let Some((parent, split)) = self.report.as_ref().and_then(|report| report.state.history.origin) else {
            return false;
        };
        let parent = cx.local_replicas.get(&parent).map(|parent| &parent.state).filter(|it| it.stamp().is_some());
        parent.is_some_and(|it| it.marks.contradict(it.decided, split)).or_bug(Bug::LostChildServes, || false)
    }

    /// Returns true if a snapshot belongs to another history. This replica may have decided a mark since it admitted
    /// the last chunk.
    pub(crate) fn contradicts_snapshot(&self, report: &ApplyReport) -> bool {
        let stamp = Stamp { decided: report.applied, mark: report.state.history.marks.last() };
        self.report.is_some() && self.marks.contradict(self.decided, stamp)
    }

    /// Returns the last slot that a new leader adopts, given the highest ballot's entry for each slot.
    ///
    /// An entry is stale if it was proposed for another log than the one that the leader adopts before it.
    /// Acknowledgements are cumulative, so neither a stale entry nor a later one has been decided. Without them, a mark
    /// determines all entries up to the next mark.
    pub(crate) fn last_adoptable(&self, accepted: &BTreeMap<Slot, (Ballot, Entry)>) -> Option<Slot> {
        let mut last = self.marks.last();
        let is_current = |(_, (ballot, entry)): &(&Slot, &(Ballot, Entry))| {
            let is_outbid = *ballot < last.ballot && self.recovery.is_none();
            let follows = entry.mark().is_none_or(|next| next.follows(std::mem::replace(&mut last, next.mark)));
            (follows && !is_outbid).or_bug(Bug::AdoptsStaleEntries, || true)
        };
        accepted.range(self.decided.next()..).take_while(is_current).last().map(|(slot, _)| *slot)
    }

    /// Records an entry that is about to count as decided. Returns false for a mark of another history, which a replica
    /// can receive if it is further behind than the sender's marks reach.
    pub(crate) fn note_decided(&mut self, slot: Slot) -> bool {
        let Some((_, entry)) = self.log.get(slot) else { return true };
        self.decided_level = self.decided_level.max(entry.feature_level().unwrap_or_default());
        if let Some(entry) = entry.mark() {
            if !entry.follows(self.marks.last()) && !entry.mark.is_recovery {
                self.has_diverged = true;
                return false;
            }
            self.marks.push(entry.mark);
            // A range transfer can have raised the level.
            self.decided_level = self.decided_level.max(FeatureLevel::HISTORY);
        }
        true
    }
}

impl Leading<'_> {
    /// Proposes this leader's mark, and returns its slot. Returns `None` if the group's level has no marks.
    pub(super) fn propose_mark(&mut self, cx: &mut Context<'_>) -> Option<Slot> {
        let (state, ballot) = (&*self.state, self.leader.ballot);
        let adopted = || state.log.above(state.decided).filter(|(slot, ..)| *slot <= state.cursor.through);
        let last = adopted().filter_map(|(.., entry)| entry.mark()).last();
        // An adopted `FeatureLevel` entry does not count, because another leader could replace it and keep the mark.
        if state.decided_level < FeatureLevel::HISTORY && last.is_none() {
            return None;
        }
        let last = last.map_or(state.marks.last(), |entry| entry.mark);
        let boot_nonce = cx.record.nonces.first().copied().unwrap_or_default();
        // A child's first leader has had no campaign, so its ballot does not follow the clock.
        let round = if ballot.round == 1 { state.lowest_round(cx.now.wall) } else { ballot.round };
        let mark = Mark {
            slot: state.cursor.through.next(),
            ballot,
            round: round.max(last.round.saturating_add(1)),
            nonce: xxh3_64_with_seed(&ballot.to_bytes(), boot_nonce),
            is_recovery: state.recovery.is_some(),
        };
        Some(self.propose(EntryKind::Mark, MarkEntry { mark, previous: last.nonce }.to_bytes(), Vec::new(), cx))
    }
}
