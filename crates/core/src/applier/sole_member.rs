//! Lets a group's only member continue after an entry that needs a lost record, because no snapshot can rebuild it.
//!
//! The entry is applied as a no-op if this process has proposed it, for waiting clients or for an expiry. No other
//! replica applies it, so nobody has seen its result. A replayed entry may have been acknowledged, and still halts the
//! replica.
//!
//! A replayed put or delete is left out, so a replay can differ from the first run. A new member therefore gets only a
//! state that includes all entries of the sole member, and only once these entries can no longer be replayed.

use super::{Applier, ApplyOutput};
use crate::codec::Decode;
use crate::entry::{Entry, EntryKind};
use crate::group::{Configuration, GroupState};
use crate::planted::{Bug, OrBug};
use crate::store::{Store, StoreError};
use crate::types::{GroupId, ReplicaName, Slot};
use bytes::Bytes;

/// Returns true if `entries` change the members, and the group has one member before or among them.
pub(super) fn may_grow_from_one(state: &GroupState, entries: &[(Slot, Entry)]) -> bool {
    let leaves_one = |entry: &Entry| Configuration::from_all(entry.body.clone()).is_ok_and(|it| it.members.len() == 1);
    let mut changes = entries.iter().filter(|(_, entry)| entry.kind == EntryKind::Configuration);
    changes.any(|(_, entry)| state.has_one_member() || leaves_one(entry))
}

impl<S: Store> Applier<S> {
    /// Makes the entries of former sole members durable. Returns false if the snapshot for `to` must wait.
    pub(super) fn prepare_growth(&mut self, group: GroupId, to: ReplicaName) -> bool {
        if self.state(group).is_some_and(|it| it.has_one_member() && to.incarnation.0 > it.configuration.version.0) {
            return false;
        }
        // The receiver repeats its request, and the periodic flush reports the error.
        self.quarantines.has_unflushed_growth = self.quarantines.has_unflushed_growth && self.store.flush().is_err();
        !self.quarantines.has_unflushed_growth
    }

    /// Applies the next queued entries one by one, after their batch has met a lost record. Each entry comes with a
    /// flag that is true if local clients are waiting for it.
    pub(super) fn apply_around_damage(
        &mut self,
        group: GroupId,
        entries: Vec<((Slot, Entry), bool)>,
        output: &mut ApplyOutput,
    ) -> Result<(), StoreError> {
        for (next, is_awaited) in entries {
            let Some(machine) = self.machines.get_mut(&group) else { break };
            let has_listed = self.quarantines.expiring.get(&group) == Some(&machine.state().configuration.version);
            let is_own =
                next.1.kind == EntryKind::Commands && is_awaited || next.1.kind == EntryKind::Expire && has_listed;
            let may_skip = is_own.or_bug(Bug::ReplayedEntrySkipped, || true) && machine.state().has_one_member();
            match machine.apply(std::slice::from_ref(&next)) {
                Err(StoreError::Damaged) if may_skip => {
                    let noop = Entry { kind: EntryKind::Noop, clock: next.1.clock, body: Bytes::new() };
                    let (result, first) = (machine.apply(&[(next.0, noop)])?, output.outcomes.len());
                    self.quarantines.has_unflushed_skip = true;
                    self.report_outcomes(group, result.outcomes, output);
                    // The clients retry, and only the commands that need the record are then refused.
                    output.outcomes[first..].iter_mut().for_each(|answered| answered.outcome = None);
                    self.flush_skip()?;
                }
                result => self.report_outcomes(group, result?.outcomes, output),
            }
        }
        Ok(())
    }

    /// Makes a skipped entry durable before any later entry is applied, so that it is never replayed beneath them.
    pub(super) fn flush_skip(&mut self) -> Result<(), StoreError> {
        if self.quarantines.has_unflushed_skip.or_bug(Bug::SkipNotFlushed, || false) {
            self.store.flush()?;
            self.quarantines.has_unflushed_skip = false;
        }
        Ok(())
    }
}
