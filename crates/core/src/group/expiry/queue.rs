//! Expiry queues: the parts of the deadline indexes that take turns in each `Expire` entry.
//!
//! Any number of keys can fall due at once, and deleting a key costs more than writing it. No limit on the rate of
//! writes can thus prevent a backlog. Each write instead files its key in a queue, by the size of its command and the
//! length of its TTL, so that a backlog delays only similar keys.

use crate::group::layout::{self, Keyspace};
use crate::planted::{Bug, OrBug};
use crate::time::LogTime;
use crate::types::{FeatureLevel, TabletId, Version};
use bytes::BufMut;

/// The largest number of keys in a command, for each size class but the last.
const SIZE_CLASSES: [usize; 3] = [1, 16, 256];

/// The longest TTL in microseconds, for each TTL class but the last.
const TTL_CLASSES: [u64; 3] = [5_000_000, 60_000_000, 900_000_000];

/// The number of queues: one for each pair of classes, and one for idempotency records.
const QUEUES: usize = Queue::IDEMPOTENCY.0 as usize + 1;

/// A part of the deadline indexes that is ordered by time. The default queue also has all keys that were written below
/// feature level 10.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(in crate::group) struct Queue(u8);

impl Queue {
    /// The queue of idempotency records. It follows the queues of keys, whose numbers have four bits.
    pub(in crate::group) const IDEMPOTENCY: Self = Self(16);

    /// Returns the queue of a key with this TTL, which a command with `command_keys` keys writes at `level`.
    pub(in crate::group) fn of_write(level: FeatureLevel, command_keys: usize, ttl_micros: u64) -> Self {
        let size = SIZE_CLASSES.partition_point(|most| *most < command_keys);
        let ttl = TTL_CLASSES.partition_point(|longest| *longest < ttl_micros);
        let has_queues = (level >= FeatureLevel::HISTORY).or_bug(Bug::ExpiryInOneQueue, || false);
        if has_queues { Self((size << 2 | ttl) as u8) } else { Self::default() }
    }

    /// Returns the queue of keys whose number is in the lowest four bits.
    pub(in crate::group) const fn from_bits(bits: u8) -> Self {
        Self(bits & 0xf)
    }

    pub(in crate::group) const fn number(self) -> u8 {
        self.0
    }

    /// Returns the keyspace that holds the queue.
    const fn space(self) -> Keyspace {
        match self {
            Self(0) => Keyspace::Deadlines,
            Self::IDEMPOTENCY => Keyspace::IdempotencyDeadlines,
            _ => Keyspace::QueuedDeadlines,
        }
    }

    /// Builds the key of an entry in this queue. `due` is the key suffix of the expiring item. The version makes the
    /// key unique within a group. `due` makes it unique across groups, because groups that share a tablet may assign
    /// the same versions.
    pub(in crate::group) fn index_key(self, tablet: TabletId, at: (LogTime, Version), due: &[u8]) -> Vec<u8> {
        let mut key = Vec::with_capacity(layout::KEYSPACE_PREFIX + 17 + due.len());
        layout::begin(&mut key, tablet, self.space());
        if self.space() == Keyspace::QueuedDeadlines {
            key.push(self.0);
        }
        key.put_u64(at.0.0);
        key.put_u64(at.1.0);
        key.extend_from_slice(due);
        key
    }

    /// Returns the exclusive upper bound of the queue's keys in a tablet.
    pub(super) fn end(self, tablet: TabletId) -> Vec<u8> {
        if self.space() == Keyspace::QueuedDeadlines {
            layout::data_key(tablet, self.space(), &[self.0 + 1])
        } else {
            layout::keyspace_end(tablet, self.space())
        }
    }

    /// Splits an [index key](Self::index_key) into its queue, and the rest for [`layout::parse_deadline`].
    pub(super) fn split(key: &[u8]) -> Option<(Self, &[u8])> {
        let (&space, suffix) = key.get(layout::KEYSPACE_PREFIX - 1..)?.split_first()?;
        if space == Keyspace::QueuedDeadlines as u8 {
            let (&number, rest) = suffix.split_first()?;
            return (1..Self::IDEMPOTENCY.0).contains(&number).then_some((Self(number), rest));
        }
        Some((if space == Keyspace::Deadlines as u8 { Self::default() } else { Self::IDEMPOTENCY }, suffix))
    }
}

/// A lower bound on the deadlines in each queue, or `None` for a queue without any.
#[derive(Clone, Copy, Default, Debug)]
pub(in crate::group) struct Fronts([Option<LogTime>; QUEUES]);

impl Fronts {
    /// Returns the same bound for every queue.
    pub(in crate::group) const fn all(bound: Option<LogTime>) -> Self {
        Self([bound; QUEUES])
    }

    pub(in crate::group) fn of(&self, queue: Queue) -> Option<LogTime> {
        self.0[usize::from(queue.0)]
    }

    pub(super) fn set(&mut self, queue: Queue, bound: Option<LogTime>) {
        self.0[usize::from(queue.0)] = bound;
    }

    /// Lowers the bound of `queue` to `deadline`, if that is earlier.
    pub(in crate::group) fn lower(&mut self, queue: Queue, deadline: LogTime) {
        self.set(queue, Some(self.of(queue).map_or(deadline, |bound| bound.min(deadline))));
    }

    /// Lowers each bound to that in `other`.
    pub(in crate::group) fn merge(&mut self, other: Self) {
        other.into_bounds().for_each(|(queue, bound)| self.lower(queue, bound));
    }

    pub(in crate::group) fn earliest(&self) -> Option<LogTime> {
        self.0.iter().flatten().min().copied()
    }

    /// Iterates over the queues that may have a deadline up to `until`.
    pub(super) fn due_by(self, until: LogTime) -> impl Iterator<Item = Queue> {
        self.into_bounds().filter(move |(_, bound)| *bound <= until).map(|(queue, _)| queue)
    }

    fn into_bounds(self) -> impl Iterator<Item = (Queue, LogTime)> {
        (0..).map(Queue).zip(self.0).filter_map(|(queue, bound)| Some((queue, bound?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_are_part_of_the_stored_format() {
        let number = |keys, ttl_ms: u64| Queue::of_write(FeatureLevel::HISTORY, keys, ttl_ms * 1_000).0;
        assert_eq!([1, 2, 16, 17, 256, 257].map(|keys| number(keys, 1)), [0, 4, 4, 8, 8, 12]);
        assert_eq!([5_000, 5_001, 60_000, 60_001, 900_000, 900_001].map(|ttl| number(1, ttl)), [0, 1, 1, 2, 2, 3]);
        assert_eq!(Queue::of_write(FeatureLevel::GROWTH, usize::MAX, u64::MAX), Queue::default());
    }

    #[test]
    fn index_key_names_its_queue_and_lies_in_no_other() {
        let (tablet, queues) = (TabletId(7), || Fronts::all(Some(LogTime(0))).due_by(LogTime(0)));
        for (queue, time) in queues().flat_map(|queue| [(queue, 0), (queue, u64::MAX)]) {
            let at = (LogTime(time), Version(3));
            let key = queue.index_key(tablet, at, b"due");
            let (named, rest) = Queue::split(&key).unwrap();
            assert_eq!((named, layout::parse_deadline(rest)), (queue, Some((at, &b"due"[..]))));
            let holds =
                |it: &Queue| (it.index_key(tablet, (LogTime(0), Version(0)), &[])..it.end(tablet)).contains(&key);
            assert_eq!(Vec::from_iter(queues().filter(holds)), [queue]);
        }
    }
}
