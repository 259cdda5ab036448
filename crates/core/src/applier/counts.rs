//! Recounts the keys and bytes of a group, whose counters become estimates when its key range changes. A recount scans
//! the data in small steps ("slices"), so that entries can be applied in between.

use super::Applier;
use crate::codec::Encode;
use crate::group::{Correction, Recount, StateMachine};
use crate::input::Input;
use crate::store::{Read, Store, StoreError};
use crate::time::Instant;
use crate::types::GroupId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The maximum number of groups whose keys are recounted at the same time. Each recount holds a snapshot of the store
/// open. Further groups wait for their turn.
const MAX_RECOUNTS: usize = 4;

/// The maximum number of records that a recount scans in one call of `advance`. The limit bounds how long the first
/// slice keeps the applier from applying entries.
const SLICE_RECORDS: usize = 1_000;
/// The limit on the bytes that a recount scans in one call of `advance`.
const SLICE_BYTES: usize = 1 << 20;

struct Count<V: Read> {
    number: u64,
    last_used: Instant,
    progress: Arc<Mutex<Progress<V>>>,
}

/// The part of a recount that another thread may advance.
struct Progress<V: Read> {
    recount: Recount<V>,
    /// The result of a slice that has been counted but not reported.
    unreported: Option<Option<Correction>>,
}

impl<V: Read> Progress<V> {
    fn next_slice(&mut self) -> Result<Option<Correction>, StoreError> {
        self.unreported.take().map_or_else(|| self.recount.advance(SLICE_RECORDS, SLICE_BYTES), Ok)
    }
}

impl<S: Store> Applier<S> {
    /// Returns the ID of a group's running recount.
    #[must_use]
    pub fn running_count(&self, group: GroupId) -> Option<u64> {
        self.counts.active.get(&group).map(|count| count.number)
    }

    /// Returns a function with which any thread can count the next slice of a recount. The next `Count` task then only
    /// reports that slice. After a store error, the task counts the slice itself.
    pub fn count_ahead(&self, group: GroupId, number: u64) -> Option<impl FnOnce() + use<S>> {
        let progress = self.counts.active.get(&group).filter(|count| count.number == number)?.progress.clone();
        Some(move || {
            let mut progress = progress.lock().unwrap_or_else(PoisonError::into_inner);
            progress.unreported = progress.next_slice().ok();
        })
    }
}

/// All recounts in progress.
pub(super) struct Recounts<V: Read> {
    active: BTreeMap<GroupId, Count<V>>,
    next: u64,
    idle_timeout: Duration,
}

impl<V: Read> Recounts<V> {
    /// Creates an empty set. `nonce` makes recount IDs unique to this boot.
    pub(super) fn new(nonce: u64, idle_timeout: Duration) -> Self {
        Self { active: BTreeMap::new(), next: (nonce << 16).max(1), idle_timeout }
    }

    /// Drops the recounts that have been idle for too long. Each recount holds a view (a snapshot of the store), which
    /// keeps overwritten data on disk.
    pub(super) fn release_idle_views(&mut self, now: Instant) {
        let idle_timeout = self.idle_timeout;
        self.active.retain(|_, count| now.since(count.last_used) <= idle_timeout);
    }

    /// Drops the recount of a removed state machine.
    pub(super) fn forget(&mut self, group: GroupId) {
        self.active.remove(&group);
    }

    /// Counts the next batch of records for the recount whose ID is `number`. Starts a new recount if `number` is zero.
    pub(super) fn advance<S: Store<View = V>>(
        &mut self,
        group: GroupId,
        machine: Option<&StateMachine<S>>,
        number: u64,
        now: Instant,
    ) -> Result<Input, StoreError> {
        let gone = Input::Counted { group, count: 0, correction: None };
        let Some(machine) = machine.filter(|machine| !machine.state().has_exact_counts) else {
            self.active.remove(&group);
            return Ok(gone);
        };
        if number == 0 {
            self.active.remove(&group);
            if self.active.len() >= MAX_RECOUNTS {
                return Ok(gone);
            }
            let progress = Arc::new(Mutex::new(Progress { recount: machine.start_recount(), unreported: None }));
            let count = Count { number: self.next, last_used: now, progress };
            self.next += 1;
            self.active.insert(group, count);
        }
        let Some(count) = self.active.get_mut(&group).filter(|count| number == 0 || count.number == number) else {
            return Ok(gone);
        };
        let progress = count.progress.clone();
        let mut progress = progress.lock().unwrap_or_else(PoisonError::into_inner);
        if progress.recount.range_version() != machine.state().range_version {
            self.active.remove(&group);
            return Ok(gone);
        }
        count.last_used = now;
        let correction = progress.next_slice()?;
        let count = count.number;
        if correction.is_some() {
            self.active.remove(&group);
        }
        let correction = correction.map(|correction| correction.to_bytes());
        Ok(Input::Counted { group, count, correction })
    }
}
