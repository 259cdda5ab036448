//! Keeps decided entries only in the log on disk while a quarantined state machine stands still, and reads them back.
//!
//! The replica therefore acknowledges entries throughout its rebuild, with bounded memory. An entry leaves memory only
//! after its slot is durably marked as decided, so the log on disk holds the decided entry and no superseded one.

use super::{Context, Replica, ReplicaState, Role};
use crate::effects::{LogRead, Reply};
use crate::entry::Entry;
use crate::planted::{Bug, OrBug};
use crate::time::Instant;
use crate::types::Slot;

/// The state of a replica that passes decided entries to its state machine one batch at a time.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Backlog {
    /// The entries up to this slot are decided, and may be missing from memory.
    pub(super) evicted: Slot,
    /// The time at which a quarantine began the backlog; `None` if the startup did.
    pub(crate) held_at: Option<Instant>,
    is_reading: bool,
    /// The time at which a failed read is repeated.
    pub(super) retry_at: Option<Instant>,
}

impl Backlog {
    /// Returns the backlog of a replica that starts without some of its entries up to `evicted`.
    pub(super) fn through(evicted: Slot) -> Self {
        Self { evicted, ..Self::default() }
    }
}

impl Replica {
    /// Begins or ends the backlog, evicts entries, and supplies the next batch once the previous one is applied.
    pub(super) fn advance_backlog(&mut self, cx: &mut Context<'_>) {
        let is_held = self.state.rebuild.is_some() && self.state.stalled.is_some();
        let backlog = self.state.backlog.take().or(is_held.then(Backlog::default));
        let Some(mut backlog) = backlog.filter(|_| self.state.report.is_some()) else { return };
        backlog.held_at = backlog.held_at.or(is_held.then_some(cx.now.instant));
        let (name, first, bytes) = (self.state.name, self.state.applying.next(), cx.config.entry_bytes);
        if let Role::Leader(leader) = &mut self.role {
            // A snapshot has covered these entries, so their outcomes are unknown here.
            while let Some(covered) = leader.waiting.first_entry().filter(|waiting| *waiting.key() < first) {
                covered.remove().into_iter().for_each(|request| cx.reply(request, Reply::Lost));
            }
        }
        let last = self.state.decided.min(self.state.decided_on_disk);
        backlog.retry_at.take_if(|at| *at <= cx.now.instant);
        if self.state.applied >= self.state.applying && first <= self.state.decided {
            let entries = self.state.log.run(first, self.state.decided, bytes);
            if entries.is_empty() && !backlog.is_reading && backlog.retry_at.is_none() {
                backlog.is_reading = true;
                cx.effects.log_reads.push(LogRead { group: name.group, to: name, first, last, bytes });
            }
            self.apply_entries((first.0..).map(Slot).zip(entries).collect(), cx);
        }
        let state = &mut self.state;
        if is_held || state.applying < state.decided {
            state.log.trim(state.applied.min(last), cx.log_memory());
            let last = last.or_bug(Bug::BacklogEvictedBeforeSync, || state.decided);
            backlog.evicted = state.log.evict(backlog.evicted.max(state.applying), last, cx.log_memory());
            state.backlog = Some(backlog);
        }
    }

    /// Applies the entries that were read back. If the log stays unreadable, the replica fetches a snapshot instead.
    pub(crate) fn on_backlog_read(&mut self, first: Slot, entries: Vec<Entry>, cx: &mut Context<'_>) {
        let Some(backlog) = self.state.backlog.as_mut().filter(|_| self.state.report.is_some()) else { return };
        backlog.is_reading = false;
        if first != self.state.applying.next() {
            return;
        }
        if entries.is_empty() {
            backlog.retry_at = Some(cx.now.instant.after(cx.config.election_max));
            self.state.on_stalled(first, cx);
        } else {
            self.apply_entries((first.0..).map(Slot).zip(entries).collect(), cx);
        }
    }
}

impl ReplicaState {
    /// Returns true while the state machine works through entries on disk. As the leader, it could serve nothing yet.
    pub(crate) fn is_reading_back(&self) -> bool {
        self.stalled.is_none() && self.backlog.is_some_and(|backlog| self.applying < backlog.evicted)
    }

    /// Returns true if the log holds more than about `bytes` of unapplied entries.
    pub(crate) fn backlog_exceeds(&self, bytes: usize) -> bool {
        self.log.truncation_slot(bytes) > self.applied
    }
}
