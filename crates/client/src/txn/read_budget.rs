//! Limits the memory for values that unfinished transactions have read.
//!
//! A transaction keeps the values from one group while it waits for other groups. It fails rather than waits at the
//! limit, because it already holds the values and possibly locks.

use scatter_protocol::txn::{OpResult, TxnOutcome};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The maximum size of the values that all transactions of a client hold, in bytes.
const MAX_HELD_READ_BYTES: usize = 256 << 20;

/// A transaction that has read at most this many bytes is exempt. The number of lanes bounds such transactions.
const SMALL_READ_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub(crate) struct ReadBudget(Semaphore);

impl Default for ReadBudget {
    fn default() -> Self {
        Self(Semaphore::new(MAX_HELD_READ_BYTES))
    }
}

/// A guard that counts the values of one attempt of a transaction towards the limit.
#[derive(Default)]
pub(super) struct HeldReads<'a> {
    uncharged: usize,
    permits: Vec<SemaphorePermit<'a>>,
}

impl<'a> HeldReads<'a> {
    /// Adds the values in `outcome`. Returns false if they do not fit.
    pub(super) fn charge(&mut self, budget: &'a ReadBudget, outcome: &TxnOutcome) -> bool {
        let (TxnOutcome::Read { vote, .. } | TxnOutcome::Scanned { vote, .. } | TxnOutcome::Prepared { vote, .. }) =
            outcome
        else {
            return true;
        };
        for (_, result) in vote.then.results.iter().chain(&vote.otherwise.results) {
            if let OpResult::Got { row: Some(row) } = result {
                self.uncharged += row.value.len() + row.attributes.meta().len();
            }
        }
        if self.uncharged <= SMALL_READ_BYTES {
            return true;
        }
        let bytes = u32::try_from(std::mem::take(&mut self.uncharged)).unwrap_or(u32::MAX);
        budget.0.try_acquire_many(bytes).map(|permit| self.permits.push(permit)).is_ok()
    }
}
