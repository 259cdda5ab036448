//! Limits the lanes that transactions hold.
//!
//! A transaction keeps its lane while it waits for a locked key. Without limits, the transactions on one hot key could
//! take all lanes of a gateway. Transactions beyond these limits wait in the client, without a lane:
//!
//! - All transactions together use at most three quarters of the lanes.
//! - Once they use a quarter, at most a further sixteenth goes to transactions that name the same key.

use parking_lot::Mutex;
use scatter_protocol::ring::Key;
use scatter_protocol::txn::{MAX_STEPS, Transaction};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// For each key in use: its semaphore, and the number of its [`KeyClaim`]s.
type KeyLimits = Arc<Mutex<HashMap<Key, (Arc<Semaphore>, usize)>>>;

#[derive(Debug)]
pub(crate) struct Admission {
    slots: Arc<Semaphore>,
    /// The limit for each key applies when no more than this many slots are free.
    reserved_slots: usize,
    slots_per_key: usize,
    keys: KeyLimits,
}

/// A guard that counts one transaction towards the limits.
pub(super) struct Admitted {
    _slot: OwnedSemaphorePermit,
    _keys: Vec<(OwnedSemaphorePermit, KeyClaim)>,
}

/// A guard that keeps a key's semaphore registered while a transaction holds or awaits it.
struct KeyClaim(KeyLimits, Key);

impl Drop for KeyClaim {
    fn drop(&mut self) {
        let mut keys = self.0.lock();
        match keys.get_mut(&self.1) {
            Some((_, claims)) if *claims > 1 => *claims -= 1,
            Some(_) | None => drop(keys.remove(&self.1)),
        }
    }
}

impl Admission {
    pub(crate) fn new(lanes: usize) -> Self {
        let slots = Arc::new(Semaphore::new((lanes * 3 / 4).max(1)));
        Self { slots, reserved_slots: lanes / 2, slots_per_key: lanes.div_ceil(16), keys: KeyLimits::default() }
    }

    /// Waits until the transaction may take a lane.
    pub(super) async fn admit(&self, transaction: &Transaction) -> Option<Admitted> {
        let mut held = Vec::new();
        if self.slots.available_permits() <= self.reserved_slots {
            // All transactions wait for their keys in the same order, so they cannot deadlock.
            for key in sorted_keys(transaction) {
                let (limit, claim) = self.claim(key);
                held.push((acquire(limit).await?, claim));
            }
        }
        Some(Admitted { _slot: acquire(Arc::clone(&self.slots)).await?, _keys: held })
    }

    fn claim(&self, key: &Key) -> (Arc<Semaphore>, KeyClaim) {
        let mut keys = self.keys.lock();
        let (limit, claims) =
            keys.entry(key.clone()).or_insert_with(|| (Arc::new(Semaphore::new(self.slots_per_key)), 0));
        *claims += 1;
        (Arc::clone(limit), KeyClaim(Arc::clone(&self.keys), key.clone()))
    }
}

/// Takes a free permit without yielding to the runtime, because the caller may have no time to wait.
async fn acquire(limit: Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
    tokio::task::unconstrained(limit.acquire_owned()).await.ok()
}

fn sorted_keys(transaction: &Transaction) -> BTreeSet<&Key> {
    let used = transaction.then.iter().chain(&transaction.otherwise).map(|(key, _)| key);
    // A transaction with more than `MAX_STEPS` steps fails validation after its admission.
    transaction.conditions.iter().map(|(key, _)| key).chain(used).take(MAX_STEPS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use scatter_protocol::txn::Action;

    #[test]
    fn hot_key_leaves_lanes_for_other_transactions_and_writes() {
        let admission = Admission::new(64);
        let admit = |keys: [String; 2]| {
            let then = keys.map(|key| (Key::new(key).expect("a key"), Action::Delete)).into();
            admission.admit(&Transaction { then, ..Transaction::default() }).now_or_never().flatten()
        };
        let hot: Vec<_> = (0..100).filter_map(|nth| admit([format!("a{nth}"), "hot".into()])).collect();
        let cold: Vec<_> = (0..100).filter_map(|nth| admit([format!("b{nth}"), format!("c{nth}")])).collect();
        assert_eq!((hot.len(), hot.len() + cold.len()), (16 + 4, 48));
        drop((hot, cold));
        assert!(admission.keys.lock().is_empty(), "finished and cancelled transactions leave no entries");
    }
}
