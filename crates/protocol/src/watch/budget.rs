//! Bounds the memory that all [holdbacks](super::Holdback) of a client use together.

use super::Event;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The default size of a [`HeldBudget`].
const MAX_TOTAL_BYTES: usize = 64 << 20;

/// The memory for held events. An event counts once, however many readers hold it.
#[derive(Debug)]
pub struct HeldBudget(Mutex<Account>);

#[derive(Debug)]
struct Account {
    free_bytes: usize,
    /// The number of charges for the event at each address.
    holders: BTreeMap<usize, usize>,
}

impl Default for HeldBudget {
    fn default() -> Self {
        Self::new(MAX_TOTAL_BYTES)
    }
}

impl HeldBudget {
    /// Creates a budget of `bytes`.
    #[must_use]
    pub const fn new(bytes: usize) -> Self {
        Self(Mutex::new(Account { free_bytes: bytes, holders: BTreeMap::new() }))
    }

    /// Reserves `own_bytes`, and also `shared_bytes` unless another reader holds `event`. Returns `None` if they do
    /// not fit.
    pub(super) fn charge(
        self: &Arc<Self>,
        event: &Arc<Event>,
        shared_bytes: usize,
        own_bytes: usize,
    ) -> Option<Charge> {
        let (mut account, address) = (self.lock(), Arc::as_ptr(event).addr());
        let bytes = own_bytes + if account.holders.contains_key(&address) { 0 } else { shared_bytes };
        account.free_bytes = account.free_bytes.checked_sub(bytes)?;
        *account.holders.entry(address).or_default() += 1;
        Some(Charge { budget: Arc::clone(self), event: Arc::clone(event), shared_bytes, own_bytes })
    }

    fn lock(&self) -> MutexGuard<'_, Account> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One reader's reservation for one event. Dropping it returns the memory.
#[derive(Debug)]
pub(super) struct Charge {
    budget: Arc<HeldBudget>,
    /// Keeps the event's address from being reused.
    event: Arc<Event>,
    shared_bytes: usize,
    own_bytes: usize,
}

impl Drop for Charge {
    fn drop(&mut self) {
        let (mut account, address) = (self.budget.lock(), Arc::as_ptr(&self.event).addr());
        account.free_bytes += self.own_bytes;
        match account.holders.remove(&address) {
            Some(count @ 2..) => _ = account.holders.insert(address, count - 1),
            _ => account.free_bytes += self.shared_bytes,
        }
    }
}
