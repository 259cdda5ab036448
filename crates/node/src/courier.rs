//! Batches the items that async tasks send to another thread.
//!
//! Waking a thread costs more than most requests. The first item therefore waits until the runtime has polled all ready
//! tasks, and their items join the batch. There is no timer: a single item waits for only one scheduler pass.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// If a batch is older than this, the first sender's thread is busy and the next sender delivers the batch.
const OVERDUE: Duration = Duration::from_millis(1);

type Deliver<T> = Box<dyn Fn(std::vec::Drain<'_, T>) + Send + Sync>;

/// Collects items and delivers them in the order in which they were sent.
pub(crate) struct Courier<T> {
    /// The current batch, with at most one item per in-flight request, and the time of its first item.
    collected: Mutex<(Vec<T>, Instant)>,
    deliver: Deliver<T>,
}

impl<T: Send + 'static> Courier<T> {
    /// Creates a batcher. `deliver` must not block or call [`Self::send`].
    pub(crate) fn new(deliver: impl Fn(std::vec::Drain<'_, T>) + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { collected: Mutex::new((Vec::new(), Instant::now())), deliver: Box::new(deliver) })
    }

    /// Adds an item to the current batch. Must be called inside a Tokio runtime.
    pub(crate) fn send(self: &Arc<Self>, thing: T) {
        let mut collected = self.collected.lock();
        let (things, since) = &mut *collected;
        things.push(thing);
        if things.len() > 1 {
            if since.elapsed() > OVERDUE {
                (self.deliver)(things.drain(..));
            }
            return;
        }
        *since = Instant::now();
        drop(collected);
        let trip = Trip(self.clone());
        tokio::spawn(async move {
            tokio::task::yield_now().await;
            drop(trip);
        });
    }
}

/// Delivers the batch when dropped. This covers runtime shutdown, when the batch may hold items from other runtimes.
struct Trip<T>(Arc<Courier<T>>);

impl<T> Drop for Trip<T> {
    fn drop(&mut self) {
        let (things, _) = &mut *self.0.collected.lock();
        if !things.is_empty() {
            (self.0.deliver)(things.drain(..));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

    fn courier() -> (Arc<Courier<u32>>, UnboundedReceiver<Vec<u32>>) {
        let (tell, batches) = unbounded_channel();
        (Courier::new(move |batch| drop(tell.send(batch.collect()))), batches)
    }

    #[tokio::test]
    async fn ready_tasks_share_a_batch_and_single_item_is_not_delayed() {
        let (courier, mut batches) = courier();
        for number in 0..5 {
            let courier = courier.clone();
            tokio::spawn(async move {
                courier.send(number);
                // Prevent the batch from becoming overdue on a slow host.
                courier.collected.lock().1 += Duration::from_secs(3600);
            });
        }
        assert_eq!(batches.recv().await, Some(vec![0, 1, 2, 3, 4]));
        courier.send(5);
        assert_eq!(batches.recv().await, Some(vec![5]));
    }

    #[tokio::test]
    async fn next_sender_delivers_overdue_batch() {
        let (courier, mut batches) = courier();
        courier.send(1);
        courier.collected.lock().1 -= 2 * OVERDUE;
        courier.send(2);
        assert_eq!(batches.try_recv(), Ok(vec![1, 2]));
    }

    #[test]
    fn runtime_shutdown_delivers_pending_batch() {
        let (courier, mut batches) = courier();
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        runtime.block_on(async { courier.send(1) });
        drop(runtime);
        assert_eq!(batches.try_recv(), Ok(vec![1]));
    }
}
