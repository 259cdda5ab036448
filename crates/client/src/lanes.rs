//! Lanes: the client's deduplication slots. A lane carries one write at a time and makes its retries idempotent.
//!
//! A group stores a record for every lane that has written to it. Each group therefore has its own lanes, which are
//! reused in LIFO order. It then stores only as many records as the client has had concurrent writes to that group.

use crate::fair_semaphore::{FairSemaphore, Permit};
use parking_lot::Mutex;
use scatter_protocol::admission::Waiting;
use scatter_protocol::command::LaneUse;
use scatter_protocol::types::{ClientId, GroupId, Version};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

/// The maximum number of free lists. Groups share them by their IDs.
const FREE_LISTS: u64 = 1024;

/// The lanes that no write holds. A list has at most as many lanes as there can be writes in flight.
#[derive(Clone, Default, Debug)]
struct FreeLanes {
    lists: BTreeMap<u64, Vec<Lane>>,
    /// The number of lanes that have been created.
    created: u32,
}

impl FreeLanes {
    fn take(&mut self, list: u64) -> Lane {
        self.lists.get_mut(&list).and_then(Vec::pop).unwrap_or_else(|| {
            self.created += 1;
            Lane { number: self.created - 1, sequence: 0 }
        })
    }
}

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
    free: Mutex<FreeLanes>,
    permits: Arc<FairSemaphore>,
    /// The highest group revision in any reply or heartbeat. Each new write carries it, so that a group can tell
    /// whether it might already have evicted the write's deduplication record.
    pub(crate) stamp: Arc<AtomicU64>,
}

impl Lanes {
    pub(crate) fn new(session: ClientId, count: u32, max_waiters: usize) -> Self {
        Self {
            session,
            count,
            free: Mutex::default(),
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
    /// `group` is the group that will probably record the write. Any other group can record it just as safely.
    pub(crate) async fn open(
        self: &Arc<Self>,
        group: Option<GroupId>,
        request: impl FnOnce() -> Waiting,
    ) -> Option<OpenLane> {
        let permit = self.permits.acquire(1, request).await?;
        let list = group.unwrap_or_default().0 % FREE_LISTS;
        let mut lane = self.free.lock().take(list);
        lane.sequence = next_sequence(lane.sequence);
        let stamp = Version(self.stamp.load(Ordering::Relaxed));
        Some(OpenLane { lanes: Arc::clone(self), lane, list, stamp, _permit: permit })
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
    list: u64,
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
        // permit next can then reuse the lane.
        self.lanes.free.lock().lists.entry(self.list).or_default().push(self.lane);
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
        let (first, second) = (lanes.open(None, patient).await.unwrap(), lanes.open(None, patient).await.unwrap());
        assert_ne!(first.lane_use().lane, second.lane_use().lane);
        assert_eq!(lanes.in_use(), 2);
        let lane = first.lane_use();
        let waiting = tokio::spawn({
            let lanes = Arc::clone(&lanes);
            async move { lanes.open(None, patient).await.unwrap().lane_use() }
        });
        drop(first);
        let reused = waiting.await.expect("the waiter ends");
        assert_eq!(reused.lane, lane.lane);
        assert!(reused.sequence > lane.sequence);
        drop(second);
        assert_eq!(lanes.in_use(), 0);
    }

    #[tokio::test]
    async fn groups_see_few_lanes_of_a_saturated_client() {
        let lanes = Arc::new(Lanes::new(ClientId(1), 1024, 0));
        let (mut in_flight, mut records) = (std::collections::VecDeque::new(), HashSet::new());
        for group in (0..251).map(GroupId).cycle().take(50_000) {
            in_flight.truncate(1023);
            in_flight.push_front(lanes.open(Some(group), patient).await.unwrap());
            records.insert((group, in_flight[0].lane_use().lane));
        }
        assert_eq!(records.len(), 251 * 5);
        assert_eq!(HashSet::<u32>::from_iter(in_flight.iter().map(|open| open.lane_use().lane)).len(), 1024);
    }

    #[tokio::test]
    async fn restored_process_does_not_reuse_sequences() {
        let before = Arc::new(Lanes::new(ClientId(1), 1, 1000));
        drop(before.open(None, patient).await.unwrap());
        let copy = Lanes { free: Mutex::new(before.free.lock().clone()), ..Lanes::new(ClientId(1), 1, 1000) };
        let (first, again) = (
            before.open(None, patient).await.unwrap().lane_use(),
            Arc::new(copy).open(None, patient).await.unwrap().lane_use(),
        );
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
                    let open = lanes.open(None, patient).await.unwrap();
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
        let mut open = lanes.open(None, patient).await.unwrap();
        assert_eq!(open.lane_use().revision, Version(5));
        lanes.observe_revision(Version(9));
        assert_eq!(open.lane_use().revision, Version(5), "a retry carries the same revision");
        let before = open.lane_use().sequence;
        open.renew(Version(4));
        assert_eq!(open.lane_use().revision, Version(4));
        assert!(open.lane_use().sequence > before);
    }
}
