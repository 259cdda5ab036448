//! Lets a group's only member continue after an entry that needs a lost record, because no snapshot can rebuild it.
//!
//! The entry is applied as a no-op if this process has proposed it, for waiting clients or for an expiry. No other
//! replica applies it, so nobody has seen its result. A replayed entry may have been acknowledged, and still halts the
//! replica.

use super::{Applier, ApplyOutput};
use crate::entry::{Entry, EntryKind};
use crate::planted::{Bug, OrBug};
use crate::store::{Store, StoreError};
use crate::types::{GroupId, Slot};
use bytes::Bytes;

impl<S: Store> Applier<S> {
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
