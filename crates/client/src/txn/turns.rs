//! Queues for the closures of one client that compete to update a key.
//!
//! Turns only make conflicts rare and fair; the commit's conditions provide the isolation. A turn can therefore be
//! taken away from a slow holder. Each call has at most one place, so the queues are no larger than the calls.

use parking_lot::Mutex;
use scatter_protocol::ring::Key;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The time after which the next call stops waiting for the holder of a turn.
const MAX_TURN: Duration = Duration::from_secs(1);

#[derive(Default, Debug)]
pub(crate) struct Turns {
    /// No queue is empty.
    queues: Mutex<HashMap<Key, Queue>>,
    next_ticket: AtomicU64,
}

#[derive(Debug)]
struct Queue {
    /// The calls by their tickets. The first one has the turn.
    calls: BTreeMap<u64, Arc<Notify>>,
    turn_ends: Instant,
}

impl Queue {
    fn first(&self) -> Option<u64> {
        self.calls.keys().next().copied()
    }

    fn remove(&mut self, ticket: u64) {
        let had_turn = self.first() == Some(ticket);
        self.calls.remove(&ticket);
        if had_turn && let Some(next) = self.calls.values().next() {
            self.turn_ends = Instant::now() + MAX_TURN;
            next.notify_one();
        }
    }
}

/// A place in a queue, which is left when this is dropped.
pub(super) struct Turn<'a> {
    turns: &'a Turns,
    key: Key,
    ticket: u64,
}

impl Turns {
    /// Returns true if a call holds or awaits the turn for `key`.
    pub(super) fn has_queue(&self, key: &Key) -> bool {
        self.queues.lock().contains_key(key)
    }

    /// Waits until all earlier calls for `key` have had their turn.
    pub(super) async fn take(&self, key: &Key) -> Turn<'_> {
        let woken = Arc::new(Notify::new());
        let turn = self.join(key, Arc::clone(&woken));
        while let Some(until) = turn.waits_until() {
            _ = tokio::time::timeout_at(until, woken.notified()).await;
        }
        turn
    }

    fn join(&self, key: &Key, woken: Arc<Notify>) -> Turn<'_> {
        let mut queues = self.queues.lock();
        // Drawing the ticket under the lock keeps it behind those that are already queued.
        let ticket = self.next_ticket.fetch_add(1, Ordering::Relaxed);
        let empty = || Queue { calls: BTreeMap::new(), turn_ends: Instant::now() + MAX_TURN };
        queues.entry(key.clone()).or_insert_with(empty).calls.insert(ticket, woken);
        Turn { turns: self, key: key.clone(), ticket }
    }
}

impl Turn<'_> {
    /// Returns true if this is the turn for `key`, and it has not been taken away.
    pub(super) fn is_current_for(&self, key: &Key) -> bool {
        self.key == *key && self.turns.queues.lock().get(key).and_then(Queue::first) == Some(self.ticket)
    }

    /// Ends an overdue turn of an earlier call. Returns the end of the current turn, if an earlier call has it.
    fn waits_until(&self) -> Option<Instant> {
        let mut queues = self.turns.queues.lock();
        let queue = queues.get_mut(&self.key)?;
        let holder = queue.first().filter(|first| *first < self.ticket)?;
        if queue.turn_ends <= Instant::now() {
            queue.remove(holder);
        }
        queue.first().filter(|first| *first < self.ticket).map(|_| queue.turn_ends)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut queues = self.turns.queues.lock();
        let Some(queue) = queues.get_mut(&self.key) else { return };
        queue.remove(self.ticket);
        if queue.calls.is_empty() {
            queues.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[tokio::test(start_paused = true)]
    async fn turns_follow_arrival_and_skip_cancelled_calls() {
        let (turns, key) = (Turns::default(), Key::new("a").unwrap());
        let holder = turns.take(&key).await;
        let mut waiting = [(); 3].map(|()| Box::pin(turns.take(&key)));
        assert!(waiting.iter_mut().all(|call| call.as_mut().now_or_never().is_none()));
        let [cancelled, second, mut third] = waiting;
        drop((cancelled, holder));
        assert!(third.as_mut().now_or_never().is_none());
        assert!(second.now_or_never().is_some());
        assert!(third.now_or_never().is_some());
        assert!(!turns.has_queue(&key));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_holder_loses_its_turn() {
        let (turns, key, started) = (Turns::default(), Key::new("a").unwrap(), Instant::now());
        let slow = turns.take(&key).await;
        let next = turns.take(&key).await;
        assert_eq!((started.elapsed().as_secs(), slow.is_current_for(&key)), (MAX_TURN.as_secs(), false));
        drop(slow);
        assert!(next.is_current_for(&key));
    }
}
