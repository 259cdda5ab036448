//! Lanes: the client's deduplication slots. A lane carries one write at a time and makes its retries idempotent.
//!
//! Free lanes are reused in LIFO order, so a lightly loaded client uses few lanes and groups store few records.

use crate::fair_semaphore::{FairSemaphore, Permit};
use parking_lot::Mutex;
use scatter_protocol::admission::Waiting;
use scatter_protocol::command::LaneUse;
use scatter_protocol::types::{ClientId, Version};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

#[derive(Clone, Copy, Debug)]
struct Lane {
    number: u32,
    /// The last sequence number used.
    sequence: u64,
}

/// The pool of lanes (deduplication slots, one per write in flight) for one client ID.
#[derive(Debug)]
pub(crate) struct Lanes {
    session: ClientId,
    count: u32,
    free: Mutex<Vec<Lane>>,
    permits: Arc<FairSemaphore>,
    /// The highest group revision in any reply or heartbeat. Each new write carries it, so that a group can tell
    /// whether it might already have evicted the write's deduplication record.
    pub(crate) stamp: Arc<AtomicU64>,
}

impl Lanes {
    pub(crate) fn new(session: ClientId, count: u32, max_waiters: usize) -> Self {
        let free = (0..count).rev().map(|number| Lane { number, sequence: 0 }).collect();
        Self {
            session,
            count,
            free: Mutex::new(free),
            permits: FairSemaphore::new(count as usize, max_waiters),
            stamp: Arc::default(),
        }
    }

    /// Records the revision from a reply.
    pub(crate) fn observe_revision(&self, version: Version) {
        // Load first, to avoid a contended write when the revision is not newer.
        if version.0 > self.stamp.load(Ordering::Relaxed) {
            self.stamp.fetch_max(version.0, Ordering::Relaxed);
        }
    }

    /// Acquires a lane with a new sequence number. Returns `None` if all lanes are in use and the request is shed.
    pub(crate) async fn open(self: &Arc<Self>, request: impl FnOnce() -> Waiting) -> Option<OpenLane> {
        let permit = self.permits.acquire(1, request).await?;
        let mut lane = self.free.lock().pop().expect("each permit has a free lane");
        lane.sequence = next_sequence(lane.sequence);
        let stamp = Version(self.stamp.load(Ordering::Relaxed));
        Some(OpenLane { lanes: Arc::clone(self), lane, stamp, _permit: permit })
    }

    /// Returns true if at least half of the lanes are in use.
    pub(crate) fn is_half_full(&self) -> bool {
        self.in_use() * 2 >= self.count as usize
    }

    pub(crate) fn in_use(&self) -> usize {
        self.permits.used()
    }
}

/// Returns a sequence number above `last`, based on the wall clock.
///
/// With a plain counter, a process that is restored or cloned from a memory snapshot would reuse sequence numbers. The
/// group would then treat a new write as a retry and return the old outcome.
fn next_sequence(last: u64) -> u64 {
    let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    last.saturating_add(1).max(u64::try_from(time.as_nanos()).unwrap_or_default())
}

/// A lane (deduplication slot) that one write holds. Dropping this guard frees the lane. The next write on the lane
/// gets a new sequence number.
#[derive(Debug)]
pub(crate) struct OpenLane {
    lanes: Arc<Lanes>,
    lane: Lane,
    stamp: Version,
    _permit: Permit,
}

impl OpenLane {
    /// Returns the deduplication ID that every attempt of the write carries.
    pub(crate) fn lane_use(&self) -> LaneUse {
        LaneUse {
            client_id: self.lanes.session,
            lane: self.lane.number,
            sequence: self.lane.sequence,
            revision: self.stamp,
        }
    }

    /// Records that a transaction has used the lane's sequence numbers up to `sequence`.
    pub(crate) fn advance_to(&mut self, sequence: u64) {
        self.lane.sequence = self.lane.sequence.max(sequence);
    }

    /// Gives the write a new sequence number and the revision `stamp`, which the group supplied when it rejected the
    /// write. Call this only if the write was definitely not applied. `stamp` can be lower than a revision seen from
    /// another group, because each group derives its revisions from its own clock.
    pub(crate) fn renew(&mut self, stamp: Version) {
        self.lane.sequence = next_sequence(self.lane.sequence);
        self.stamp = stamp;
    }
}

impl Drop for OpenLane {
    fn drop(&mut self) {
        // Return the lane to the free list before this guard's semaphore permit is dropped. The write that acquires the
        // permit next is then sure to find a free lane.
        self.lanes.free.lock().push(self.lane);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fair_semaphore::tests::patient;
    use std::collections::HashSet;

    #[tokio::test]
    async fn lane_is_exclusive_and_sequence_increases() {
        let lanes = Arc::new(Lanes::new(ClientId(1), 2, 1000));
        let (first, second) = (lanes.open(patient).await.unwrap(), lanes.open(patient).await.unwrap());
        assert_ne!(first.lane_use().lane, second.lane_use().lane);
        assert_eq!(lanes.in_use(), 2);
        let lane = first.lane_use();
        let waiting = tokio::spawn({
            let lanes = Arc::clone(&lanes);
            async move { lanes.open(patient).await.unwrap().lane_use() }
        });
        drop(first);
        let reused = waiting.await.expect("the waiter ends");
        assert_eq!(reused.lane, lane.lane);
        assert!(reused.sequence > lane.sequence);
        drop(second);
        assert_eq!(lanes.in_use(), 0);
    }

    #[tokio::test]
    async fn restored_process_does_not_reuse_sequences() {
        let before = Arc::new(Lanes::new(ClientId(1), 1, 1000));
        drop(before.open(patient).await.unwrap());
        let copy = Lanes { free: Mutex::new(before.free.lock().clone()), ..Lanes::new(ClientId(1), 1, 1000) };
        let (first, again) =
            (before.open(patient).await.unwrap().lane_use(), Arc::new(copy).open(patient).await.unwrap().lane_use());
        assert_eq!((first.client_id, first.lane), (again.client_id, again.lane));
        assert_ne!(first.sequence, again.sequence);
    }

    #[tokio::test]
    async fn concurrent_writes_get_unique_sequences() {
        let lanes = Arc::new(Lanes::new(ClientId(1), 3, 1000));
        let tasks: Vec<_> = (0..200)
            .map(|_| {
                let lanes = Arc::clone(&lanes);
                tokio::spawn(async move {
                    let open = lanes.open(patient).await.unwrap();
                    tokio::task::yield_now().await;
                    (open.lane_use().lane, open.lane_use().sequence)
                })
            })
            .collect();
        let mut seen = HashSet::new();
        for task in tasks {
            assert!(seen.insert(task.await.expect("the task ends")), "a sequence number was used twice");
        }
        assert_eq!(seen.len(), 200);
    }

    #[tokio::test]
    async fn revision_is_fixed_at_first_attempt() {
        let lanes = Arc::new(Lanes::new(ClientId(1), 1, 1000));
        lanes.observe_revision(Version(5));
        lanes.observe_revision(Version(3));
        let mut open = lanes.open(patient).await.unwrap();
        assert_eq!(open.lane_use().revision, Version(5));
        lanes.observe_revision(Version(9));
        assert_eq!(open.lane_use().revision, Version(5), "a retry carries the same revision");
        let before = open.lane_use().sequence;
        open.renew(Version(4));
        assert_eq!(open.lane_use().revision, Version(4));
        assert!(open.lane_use().sequence > before);
    }
}
