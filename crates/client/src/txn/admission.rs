//! Limits the lanes that transactions hold.
//!
//! A transaction keeps its lane while it waits for a locked key. Without limits, the transactions on one hot key could
//! take all lanes of a gateway. Transactions beyond these limits wait in the client, without a lane:
//!
//! - All transactions together use at most three quarters of the lanes.
//! - Once they use a quarter, at most a further sixteenth goes to transactions that name the same key. Lock releases
//!   count separately, so that they do not wait behind the contenders for their lock.

use crate::fair_semaphore::{FairSemaphore, Permit};
use parking_lot::Mutex;
use scatter_protocol::admission::{Demand, Priority, Waiting};
use scatter_protocol::ring::Key;
use scatter_protocol::txn::{MAX_STEPS, Transaction};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// A key, and whether its transactions have a high priority.
type LimitId = (Key, bool);

/// For each key in use: its semaphore, and the number of its [`KeyClaim`]s.
type KeyLimits = Arc<Mutex<HashMap<LimitId, (Arc<Semaphore>, usize)>>>;

#[derive(Debug)]
pub(crate) struct Admission {
    slots: Arc<FairSemaphore>,
    /// The limit for each key applies when at least this many slots are in use.
    busy_slots: usize,
    slots_per_key: usize,
    keys: KeyLimits,
}

/// A guard that counts one transaction towards the limits.
pub(super) struct Admitted {
    _slot: Permit,
    _keys: Vec<(OwnedSemaphorePermit, KeyClaim)>,
}

/// A guard that keeps a key's semaphore registered while a transaction holds or awaits it.
struct KeyClaim(KeyLimits, LimitId);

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
    pub(crate) fn new(lanes: usize, max_in_flight: usize) -> Self {
        let count = (lanes * 3 / 4).max(1);
        let slots = FairSemaphore::new(count, max_in_flight.saturating_sub(count));
        Self { slots, busy_slots: lanes / 4, slots_per_key: lanes.div_ceil(16), keys: KeyLimits::default() }
    }

    /// Waits until the transaction may take a lane. It waits at most `max_key_wait` for the limits of its keys.
    pub(super) async fn admit(
        &self,
        transaction: &Transaction,
        max_key_wait: Duration,
        request: impl FnOnce() -> Waiting,
    ) -> Option<Admitted> {
        let mut held = Vec::new();
        if self.slots.used() >= self.busy_slots {
            let until = Instant::now() + max_key_wait;
            let is_release = Demand::of_transaction(transaction).priority < Priority::Normal;
            // All transactions wait for their keys in the same order, so they cannot deadlock.
            for key in sorted_keys(transaction) {
                let (limit, claim) = self.claim((key.clone(), is_release));
                held.push((tokio::time::timeout_at(until, acquire(limit)).await.ok()??, claim));
            }
        }
        Some(Admitted { _slot: self.slots.acquire(1, request).await?, _keys: held })
    }

    fn claim(&self, key: LimitId) -> (Arc<Semaphore>, KeyClaim) {
        let mut keys = self.keys.lock();
        let (limit, claims) =
            keys.entry(key.clone()).or_insert_with(|| (Arc::new(Semaphore::new(self.slots_per_key)), 0));
        *claims += 1;
        (Arc::clone(limit), KeyClaim(Arc::clone(&self.keys), key))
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
    use crate::fair_semaphore::tests::patient;
    use futures::FutureExt as _;
    use scatter_protocol::txn::{Action, Test};

    #[tokio::test]
    async fn hot_key_leaves_lanes_for_other_transactions_and_writes() {
        let admission = Admission::new(64, 1000);
        let admit = |keys: [String; 2]| {
            let then = keys.map(|key| (Key::new(key).expect("a key"), Action::Delete)).into();
            admission
                .admit(&Transaction { then, ..Transaction::default() }, patient().max_wait, patient)
                .now_or_never()
                .flatten()
        };
        let hot: Vec<_> = (0..100).filter_map(|nth| admit([format!("a{nth}"), "hot".into()])).collect();
        let key = Key::new("hot").expect("a key");
        let (conditions, then) = (vec![(key.clone(), Test::Exists { exists: true })], vec![(key, Action::Delete)]);
        let release = Transaction { conditions, then, otherwise: Vec::new() };
        assert!(admission.admit(&release, Duration::ZERO, patient).await.is_some());
        let cold: Vec<_> = (0..100).filter_map(|nth| admit([format!("b{nth}"), format!("c{nth}")])).collect();
        assert_eq!((hot.len(), hot.len() + cold.len()), (16 + 4, 48));
        drop((hot, cold));
        assert!(admission.keys.lock().is_empty(), "finished and cancelled transactions leave no entries");
    }
}
