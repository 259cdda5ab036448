//! Lets concurrent linearizable reads of one key share a request and its value.
//!
//! A read may use only a request that began after the read did, because an earlier request can miss a write that was
//! acknowledged in between. Each key therefore has one request in flight, and all reads that arrive meanwhile share the
//! next request. Waiting for the next request can double a read's latency, so sharing is used only for long polls and
//! for keys whose value was large at their last read.

use crate::error::ReadError;
use crate::requests::ReadReply;
use parking_lot::Mutex;
use scatter_protocol::attributes::Attributes;
use scatter_protocol::ring::Key;
use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Concurrent reads of a key share a request if the key's value has at least this many bytes. Transferring such a value
/// takes longer than a round trip within a zone, so the saved transfers justify the wait.
const LARGE_BYTES: usize = 32 << 10;

/// The maximum number of keys that are tracked as having a large value.
const LARGE_KEYS: usize = 256;

/// The keys with shared reads in progress. The number of reads in flight bounds the table's size.
#[derive(Debug)]
pub(crate) struct SharedReads {
    queues: Mutex<HashMap<Key, (usize, Arc<Queue>)>>,
    /// A direct-mapped table of the hashes of keys with large values.
    large: [AtomicU64; LARGE_KEYS],
    hasher: RandomState,
}

/// The reads of one key.
#[derive(Debug, Default)]
struct Queue {
    /// The number of requests that have begun.
    begun: AtomicU64,
    /// The sequence number (see `begun`) and the reply of the last successful request. A read holds this lock while its
    /// request is in flight.
    last: tokio::sync::Mutex<Option<(u64, (ReadReply, Attributes))>>,
}

/// Keeps a key's queue in the table.
struct QueueGuard<'a> {
    reads: &'a SharedReads,
    key: &'a Key,
    queue: Arc<Queue>,
}

impl Default for SharedReads {
    fn default() -> Self {
        Self { queues: Mutex::default(), large: [const { AtomicU64::new(0) }; LARGE_KEYS], hasher: RandomState::new() }
    }
}

impl SharedReads {
    /// Returns true if the key's value was large at its last read.
    pub(crate) fn is_large(&self, key: &Key) -> bool {
        let hash = self.hasher.hash_one(key);
        self.large[hash as usize % LARGE_KEYS].load(Ordering::Relaxed) == hash
    }

    /// Records whether the value in `reply` is large. `was_large` is the earlier result of `is_large` for this key. The
    /// table is written only if that result has changed.
    pub(crate) fn note_size(&self, key: &Key, was_large: bool, reply: &ReadReply) {
        let is_large = reply.found.as_ref().is_some_and(|found| found.value.len() >= LARGE_BYTES);
        if is_large != was_large {
            let hash = self.hasher.hash_one(key);
            self.large[hash as usize % LARGE_KEYS].store(if is_large { hash } else { 0 }, Ordering::Relaxed);
        }
    }

    /// Performs a read that can share the reply to another read's request, provided that the other request began after
    /// this call. If no such reply is available, or after waiting for `max_wait`, the read sends its own `request`.
    /// Only successful replies are shared. The `request` future must not send anything before it is polled.
    pub(crate) async fn read(
        &self,
        key: &Key,
        max_wait: Duration,
        request: impl Future<Output = Result<(ReadReply, Attributes), ReadError>>,
    ) -> Result<(ReadReply, Attributes), ReadError> {
        let joined = self.join(key);
        let Queue { begun, last } = &*joined.queue;
        let begun_before = begun.load(Ordering::SeqCst);
        let Ok(mut last) = tokio::time::timeout(max_wait, last.lock()).await else { return request.await };
        if let Some((_, reply)) = last.as_ref().filter(|(number, _)| *number > begun_before) {
            return Ok(reply.clone());
        }
        let number = begun.fetch_add(1, Ordering::SeqCst) + 1;
        request.await.inspect(|reply| *last = Some((number, reply.clone())))
    }

    fn join<'a>(&'a self, key: &'a Key) -> QueueGuard<'a> {
        let mut queues = self.queues.lock();
        let (readers, queue) = queues.entry(key.clone()).or_default();
        *readers += 1;
        QueueGuard { reads: self, key, queue: queue.clone() }
    }
}

impl Drop for QueueGuard<'_> {
    fn drop(&mut self) {
        let mut queues = self.reads.queues.lock();
        match queues.get_mut(self.key) {
            Some((readers, _)) if *readers > 1 => *readers -= 1,
            Some(_) | None => drop(queues.remove(self.key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{GroupId, ReadPath, Reason, Served};
    use futures::FutureExt as _;
    use futures::future::join_all;
    use std::cell::Cell;

    const LONG: Duration = Duration::from_secs(600);

    fn reply(number: u64) -> (ReadReply, Attributes) {
        let served = Served { group: GroupId(number), epoch: Default::default() };
        (ReadReply { found: None, served, path: ReadPath::Quorum, staleness: None }, Attributes::default())
    }

    /// Runs five concurrent reads. For each read, returns the sequence number of the request that served it. The
    /// request with sequence number `failing` fails.
    async fn five_reads(failing: u64) -> Vec<Option<u64>> {
        let (reads, key, requests) = (SharedReads::default(), Key::new("k").expect("a key"), Cell::new(0));
        let request = async || {
            let number = requests.replace(requests.get() + 1);
            tokio::task::yield_now().await;
            if number == failing { Err(ReadError { reason: Reason::Deadline }) } else { Ok(reply(number)) }
        };
        let replies = join_all((0..5).map(|_| reads.read(&key, LONG, request()))).await;
        assert!(reads.queues.lock().is_empty());
        replies.into_iter().map(|reply| Some(reply.ok()?.0.served.group.0)).collect()
    }

    #[tokio::test]
    async fn reads_share_the_next_request_and_never_one_in_flight() {
        assert_eq!(five_reads(u64::MAX).await, [0, 1, 1, 1, 1].map(Some));
    }

    #[tokio::test]
    async fn a_failure_reaches_only_its_own_read() {
        assert_eq!(five_reads(1).await, [Some(0), None, Some(2), Some(2), Some(2)]);
    }

    #[tokio::test]
    async fn a_stalled_or_cancelled_request_does_not_block_others() {
        let (reads, key) = (SharedReads::default(), Key::new("k").expect("a key"));
        let mut stalled = Box::pin(reads.read(&key, LONG, std::future::pending()));
        assert!((&mut stalled).now_or_never().is_none());
        assert_eq!(reads.read(&key, Duration::ZERO, async { Ok(reply(1)) }).await, Ok(reply(1)));
        let mut next = Box::pin(reads.read(&key, LONG, async { Ok(reply(2)) }));
        assert!((&mut next).now_or_never().is_none());
        drop(stalled);
        assert_eq!(next.now_or_never(), Some(Ok(reply(2))));
    }
}
