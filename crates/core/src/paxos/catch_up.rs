//! Catch-up: a lagging replica fetches decided entries from any member, or a snapshot if they are truncated.
//!
//! ```text
//! lagging replica             peer
//!   | CatchUp(from 12) -------> |
//!   | <------ Decided(12..40) - |  or, if slot 12 is truncated:
//!   | <------- Truncated(30) -- |
//!   | SnapshotPull(new) ------> |  [pins a view of its store, and retains the log after it]
//!   | <-- SnapshotChunk(s, 1) - |
//!   | [stores it in a new tablet]
//!   | SnapshotPull(s, after 1)->|  a window of chunks is requested while earlier ones are being stored
//!   | <-- SnapshotChunk(s, 2) - |  the last chunk activates the tablet atomically
//! ```
//!
//! The receiver pulls, so it controls the rate and the number of chunks in its memory. It resumes after a lost message,
//! and switches to another member after a timeout. Normal replication ([`crate::paxos::leader`]) is enough for most
//! lagging replicas.

mod estimate;
mod snapshots;
mod space;
mod window;

pub(crate) use snapshots::Fetch;
pub(crate) use space::CopySpace;
pub use space::Shortage;

use crate::durable::Write;
use crate::entry::Entry;
use crate::message::Message;
use crate::planted::{self, Bug};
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

    /// Stores decided entries that another member has sent.
    pub(crate) fn on_decided(
        &mut self,
        from: ReplicaName,
        first: Slot,
        entries: Vec<Entry>,
        decided: Slot,
        cx: &mut Context<'_>,
    ) {
        let next = self.state.decided.next();
        if self.ignores_catch_up() || first > next || self.state.report.is_none() {
            return;
        }
        let skip = usize::try_from(next.0 - first.0).unwrap_or(usize::MAX);
        let last_received = Slot((first.0 + entries.len() as u64).saturating_sub(1));
        // A candidate or leader may use the disk reserve, because the whole group waits for it to catch up.
        let campaigns = matches!(self.role, Role::Candidate(_) | Role::Leader(_));
        let fits = |entry: &Entry| cx.disk_space.admits(entry) || campaigns && cx.charge_reserve(entry);
        let fresh: Vec<Entry> = entries.into_iter().skip(skip).take_while(fits).collect();
        if fresh.is_empty() {
            return;
        }
        let differs =
            |(slot, entry): (u64, &Entry)| self.state.log.get(Slot(slot)).is_some_and(|(_, own)| own != entry);
        if self.is_leader() && (next.0..).zip(&fresh).any(differs) {
            // A leader with a higher ballot has decided different entries. Step down, because announcing these slots as
            // decided would make followers apply the conflicting entries that this replica proposed.
            self.step_down(None, cx);
        }
        cx.effects.uses_reserve |= campaigns;
        let version = self.state.configuration.as_ref().map(|known| known.version).unwrap_or_default();
        let last = Slot(next.0 + fresh.len() as u64 - 1);
        self.state.last_entry_at = self.state.log_time_accounted_until(&fresh, cx);
        let mut slot = next;
        for entry in &fresh {
            // Storing the entry under the promised ballot is safe: once a slot is decided, every later ballot proposes
            // the same entry for it.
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
        // Request more only if all entries fitted on the disk.
        if last == last_received && last < decided {
            self.state.send(from, Message::CatchUp { first: last.next() }, cx);
        }
        // The entries may show that the configuration this leader adopted is already decided.
        self.after_structural(cx);
        self.restart_candidacy(version, cx);
        self.consider_promises(cx);
    }

    /// Returns true if the replica ignores catch-up data. A leader needs such data only while a configuration entry
    /// that it adopted in phase 1 is undecided. The group may have decided that entry long ago and changed its members
    /// again.
    pub(super) fn ignores_catch_up(&self) -> bool {
        match &self.role {
            Role::Leader(leader) => !leader.awaits_adopted_configuration(),
            Role::Retired(_) | Role::Merged(_) => true,
            Role::Follower(_) | Role::Candidate(_) => false,
        }
    }
}

impl ReplicaState {
    /// Requests the group's state from `from` if this replica has no state machine. The leader may not notice that the
    /// state machine is missing: a replica created by a split can acknowledge entries and then lose its unflushed state
    /// machine in a crash.
    pub(crate) fn ask_for_state(&mut self, from: ReplicaName, cx: &mut Context<'_>) {
        if self.report.is_none() && self.fetch.is_none() && cx.now.instant >= self.state_asked_at {
            self.state_asked_at = cx.now.instant.after(cx.config.group_resend);
            self.send(from, Message::CatchUp { first: Slot(1) }, cx);
        }
    }

    /// Requests entries from a random member after `sender` has refused a snapshot. A quarantined leader sends no
    /// snapshot, and its rebuild may in turn wait for this voter's copy. Another member may still have the entries.
    fn ask_another_for_entries(&mut self, sender: ReplicaName, cx: &mut Context<'_>) {
        let lags = self.report.is_some() && self.rebuild.is_none() && self.stalled.is_none();
        if !lags || cx.now.instant < self.state_asked_at || planted::on(Bug::LaggardAsksOnlyLeader) {
            return;
        }
        self.state_asked_at = cx.now.instant.after(cx.config.election_max);
        let others = self.others().into_iter().filter(|other| *other != sender);
        if let Some(other) = others.max_by_key(|_| cx.rng.next()) {
            self.send(other, Message::CatchUp { first: self.decided.next() }, cx);
        }
    }
}
