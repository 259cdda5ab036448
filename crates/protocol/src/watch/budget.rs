//! Bounds the memory that all [holdbacks](super::Holdback) of a client use together.

use super::Event;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The default size of a [`HeldBudget`].
const MAX_TOTAL_BYTES: usize = 128 << 20;

/// The memory for held events. An event counts once, however many readers hold it.
///
/// The readers of one user form a *flow*. A flow must leave as much free as it holds, so it gets at most half of the
/// budget, and the largest flows overflow first.
#[derive(Debug)]
pub struct HeldBudget(Mutex<Account>);

#[derive(Debug)]
struct Account {
    free_bytes: usize,
    /// The number of charges for each event's address and flow.
    holders: BTreeMap<(usize, u32), usize>,
    /// The bytes of each flow that holds any. An event counts for every flow that holds it.
    flows: BTreeMap<u32, usize>,
}

impl Account {
    fn is_held(&self, address: usize) -> bool {
        self.holders.range((address, 0)..=(address, u32::MAX)).next().is_some()
    }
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
        Self(Mutex::new(Account { free_bytes: bytes, holders: BTreeMap::new(), flows: BTreeMap::new() }))
    }

    /// Reserves `own_bytes`, and also `shared_bytes` unless another reader holds `event`. Returns `None` if `flow`
    /// would then hold more than is free.
    pub(super) fn charge(
        self: &Arc<Self>,
        flow: u32,
        event: &Arc<Event>,
        shared_bytes: usize,
        own_bytes: usize,
    ) -> Option<Charge> {
        let (mut account, address) = (self.lock(), Arc::as_ptr(event).addr());
        let cost = |is_held: bool| own_bytes + if is_held { 0 } else { shared_bytes };
        let flow_bytes = account.flows.get(&flow).copied().unwrap_or_default();
        let flow_bytes = flow_bytes + cost(account.holders.contains_key(&(address, flow)));
        let free_bytes = account.free_bytes.checked_sub(cost(account.is_held(address)));
        account.free_bytes = free_bytes.filter(|free_bytes| *free_bytes >= flow_bytes)?;
        account.flows.insert(flow, flow_bytes);
        *account.holders.entry((address, flow)).or_default() += 1;
        Some(Charge { budget: Arc::clone(self), flow, event: Arc::clone(event), shared_bytes, own_bytes })
    }

    fn lock(&self) -> MutexGuard<'_, Account> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One reader's reservation for one event. Dropping it returns the memory.
#[derive(Debug)]
pub(super) struct Charge {
    budget: Arc<HeldBudget>,
    flow: u32,
    /// Keeps the event's address from being reused.
    event: Arc<Event>,
    shared_bytes: usize,
    own_bytes: usize,
}

impl Drop for Charge {
    fn drop(&mut self) {
        let (mut account, address) = (self.budget.lock(), Arc::as_ptr(&self.event).addr());
        let (holder, flow) = ((address, self.flow), self.flow);
        if let Some(count @ 2..) = account.holders.remove(&holder) {
            account.holders.insert(holder, count - 1);
        }
        let refund = |is_held: bool| self.own_bytes + if is_held { 0 } else { self.shared_bytes };
        let (freed, freed_in_flow) = (refund(account.is_held(address)), refund(account.holders.contains_key(&holder)));
        account.free_bytes += freed;
        if let Some(bytes) = account.flows.remove(&flow).filter(|bytes| *bytes > freed_in_flow) {
            account.flows.insert(flow, bytes - freed_in_flow);
        }
    }
}
