//! Fault injection for tests: selected store calls fail as if the disk were briefly full.

use scatter_core::store::StoreError;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counts store calls and fails those in a planned range.
#[derive(Default)]
pub(crate) struct Faults {
    calls: AtomicU64,
    first: AtomicU64,
    end: AtomicU64,
}

impl Faults {
    /// Resets the call counter and sets the call numbers that will fail.
    pub(crate) fn plan(&self, fails: &Range<u64>) {
        self.first.store(fails.start, Ordering::Relaxed);
        self.end.store(fails.end, Ordering::Relaxed);
        self.calls.store(0, Ordering::Relaxed);
    }

    /// Returns the number of calls since the last [`Self::plan`].
    pub(crate) fn calls(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    pub(super) fn call(&self) -> Result<(), StoreError> {
        let number = self.calls.fetch_add(1, Ordering::Relaxed);
        let fails = self.first.load(Ordering::Relaxed)..self.end.load(Ordering::Relaxed);
        if fails.contains(&number) { Err(StoreError::NoSpace) } else { Ok(()) }
    }
}
