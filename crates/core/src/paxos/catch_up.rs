//! Catching up: decided entries from any member, else a snapshot.
//!
//! ```text
//! behind                      ahead
//!   | CatchUp(from 12) -------> |
//!   | <------ Decided(12..40) - |          or, if 12 is forgotten:
//!   | <------- Truncated(30) -- |
//!   | SnapshotPull(new) ------> |  [pins a view of its store, keeps its log from there for a while]
//!   | <-- SnapshotChunk(s, 1) - |
//!   | [stored in a fresh tablet]|
//!   | SnapshotPull(s, after 1)->|  and so on, each piece pulled while the one before it is being stored; the last switches
//!   | <-- SnapshotChunk(s, 2) - |  the tablet in by one batch
//! ```
//!
//! The one behind pulls, piece by piece: it sets the pace, resumes where it stopped, and asks another member when one
//! falls silent. No more than two pieces are in its memory. A leader's stream ([`crate::paxos::leader`]) serves most laggards without any of this.

mod snapshots;

pub(crate) use snapshots::Fetch;

use crate::durable::Write;
use crate::entry::Entry;
use crate::message::Message;
use crate::replica::{Context, Replica, ReplicaState, Role};
use crate::types::{ReplicaName, Slot};

impl Replica {
    pub(crate) fn on_catch_up(&mut self, from: ReplicaName, first: Slot, cx: &mut Context<'_>) {
        let serves = self.state.report.is_some() || matches!(self.role, Role::Merged(_));
        if !serves || first > self.state.decided {
            return;
        }
        if first <= self.state.log.truncated() {
            self.state.send(from, Message::Truncated { through: self.state.log.truncated() }, cx);
            return;
        }
        let entries = self.state.log.run(first, self.state.decided, cx.config.message_bytes);
        let decided = self.state.decided;
        if entries.is_empty() {
            self.state.read_log(from, first, cx);
            return;
        }
        self.state.send(from, Message::Decided { first, entries, decided }, cx);
    }

    /// Decided entries from another member.
    pub(crate) fn on_decided(
        &mut self,
        from: ReplicaName,
        first: Slot,
        entries: Vec<Entry>,
        decided: Slot,
        cx: &mut Context<'_>,
    ) {
        let next = self.state.decided.next();
        if self.needs_no_news() || first > next || self.state.report.is_none() {
            return;
        }
        let skip = usize::try_from(next.0 - first.0).unwrap_or(usize::MAX);
        let told = Slot((first.0 + entries.len() as u64).saturating_sub(1));
        // Whoever stands cannot lead without them, and the others wait for it.
        let stands = matches!(self.role, Role::Candidate(_) | Role::Leader(_));
        let has_room = |entry: &Entry| cx.room.admits(entry) || stands && cx.takes_from_reserve(entry);
        let fresh: Vec<Entry> = entries.into_iter().skip(skip).take_while(has_room).collect();
        if fresh.is_empty() {
            return;
        }
        let differs =
            |(slot, entry): (u64, &Entry)| self.state.log.get(Slot(slot)).is_some_and(|(_, own)| own != entry);
        if self.is_leader() && (next.0..).zip(&fresh).any(differs) {
            // A higher ballot has decided otherwise. What this one's followers hold of its ballot must not count as decided.
            self.step_down(None, cx);
        }
        cx.effects.presses |= stands;
        let version = self.state.configuration.as_ref().map(|known| known.version).unwrap_or_default();
        let last = Slot(next.0 + fresh.len() as u64 - 1);
        self.state.entered_at = self.state.entered_with(&fresh, cx);
        let mut slot = next;
        for entry in &fresh {
            // Decided in some ballot; every higher one has the same value, so the promised ballot tells no lie.
            self.state.log.set(slot, self.state.promised, entry.clone());
            slot = slot.next();
        }
        cx.write(Write::Accept {
            group: self.state.name.group,
            ballot: self.state.promised,
            first: next,
            entries: fresh,
        });
        self.advance_decided(last, cx);
        if self.state.cursor.ballot == self.state.promised {
            self.state.unsynced.push_back((
                cx.write,
                crate::paxos::acceptor::Unsynced::Stream(self.state.promised, self.state.decided),
            ));
        }
        // A full disk takes no more for the moment.
        if last == told && last < decided {
            self.state.send(from, Message::CatchUp { first: last.next() }, cx);
        }
        // A leader may hear from a former one that what it adopted is decided.
        self.after_structural(cx);
        self.restart_candidacy(version, cx);
        self.consider_promises(cx);
    }

    /// A leader knows all that is decided, unless it waits for a change of members that it found in phase 1: the group may have gone on from there
    /// long ago.
    pub(super) fn needs_no_news(&self) -> bool {
        match &self.role {
            Role::Leader(leader) => !leader.awaits_adopted_configuration(),
            Role::Retired(_) | Role::Merged(_) => true,
            Role::Follower(_) | Role::Candidate(_) => false,
        }
    }
}

impl ReplicaState {
    /// A replica that has no machine asks whoever has one for it. Its leader may not know: what it holds of the log it has
    /// acknowledged, before its machine was lost with a store that a split had just filled.
    pub(crate) fn ask_for_state(&mut self, from: ReplicaName, cx: &mut Context<'_>) {
        if self.report.is_none() && self.fetch.is_none() && cx.now.instant >= self.state_asked_at {
            self.state_asked_at = cx.now.instant.after(cx.config.group_resend);
            self.send(from, Message::CatchUp { first: Slot(1) }, cx);
        }
    }
}
