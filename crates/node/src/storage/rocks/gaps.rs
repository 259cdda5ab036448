//! Remembers *gaps*: key ranges that contain only tombstones, such as the consumed part of a queue. A scan seeks past a
//! gap instead of iterating over its tombstones.
//!
//! A gap has no live key in any snapshot from its sequence number on. To establish that, a gap is first registered
//! between two writes, and then measured in a new snapshot. Earlier writes are in that snapshot. Each later write
//! shortens the gap before it becomes visible.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The maximum number of gaps. Every write batch is checked against all of them.
const MAX_GAPS: usize = 256;
/// The maximum number of gaps with the same start. Scans of older snapshots need the older ones.
const MAX_VERSIONS: usize = 3;
/// A gap is dropped if no scan has used it for this long.
const MAX_IDLE: Duration = Duration::from_secs(60);

struct Gap {
    id: u64,
    start: Vec<u8>,
    end: Vec<u8>,
    /// The sequence number from which the gap is empty, or `None` while it is being measured.
    since: Option<u64>,
    used: Instant,
}

/// The known gaps, oldest first.
#[derive(Default)]
pub(super) struct Gaps {
    gaps: VecDeque<Gap>,
    last_id: u64,
}

impl Gaps {
    /// Returns the end of the longest gap that contains `key` in an existing snapshot with this sequence number.
    pub(super) fn end_of(&mut self, key: &[u8], sequence: u64) -> Option<Vec<u8>> {
        let valid = self.gaps.iter_mut().filter(|gap| gap.since.is_some_and(|since| since <= sequence));
        let gap = valid.filter(|gap| *gap.start <= *key && *key < *gap.end).max_by(|a, b| a.end.cmp(&b.end))?;
        gap.used = Instant::now();
        Some(gap.end.clone())
    }

    /// Registers a gap that ends no later than `end`, and returns its ID. Returns `None` if another scan is measuring
    /// that gap. No write may be in progress.
    pub(super) fn register(&mut self, start: &[u8], end: &[u8]) -> Option<u64> {
        let versions: Vec<usize> = (0..self.gaps.len()).filter(|at| self.gaps[*at].start == start).collect();
        if versions.iter().any(|at| self.gaps[*at].since.is_none()) {
            return None;
        }
        if versions.len() >= MAX_VERSIONS {
            self.gaps.remove(versions[0]);
        } else if self.gaps.len() >= MAX_GAPS {
            self.gaps.remove((0..MAX_GAPS).min_by_key(|at| self.gaps[*at].used)?);
        }
        self.last_id += 1;
        let (id, start, end) = (self.last_id, start.to_vec(), end.to_vec());
        self.gaps.push_back(Gap { id, start, end, since: None, used: Instant::now() });
        Some(id)
    }

    /// Records that a snapshot, taken after the registration, has no key between the gap's start and `end`.
    pub(super) fn on_measured(&mut self, id: u64, end: &[u8], sequence: u64) {
        if let Some(gap) = self.gaps.iter_mut().find(|gap| gap.id == id) {
            (gap.end, gap.since) = (end.min(&gap.end).to_vec(), Some(sequence));
        }
    }

    /// Shortens the gaps so that they contain none of `keys`.
    pub(super) fn exclude<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) {
        if self.gaps.is_empty() {
            return;
        }
        let (mut keys, now): (Vec<&[u8]>, _) = (keys.collect(), Instant::now());
        keys.sort_unstable();
        self.gaps.retain_mut(|gap| {
            let first = keys.get(keys.partition_point(|key| **key < *gap.start));
            if let Some(key) = first.filter(|key| ***key < *gap.end) {
                gap.end = key.to_vec();
            }
            now - gap.used < MAX_IDLE
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_excludes_older_snapshots_and_keys_written_during_its_measurement() {
        let mut gaps = Gaps::default();
        let id = gaps.register(b"b", b"z").unwrap();
        assert_eq!((gaps.register(b"b", b"z"), gaps.end_of(b"b", 9)), (None, None));
        gaps.exclude([&b"x"[..], b"a", b"m"].into_iter());
        gaps.on_measured(id, b"p", 7);
        assert_eq!(gaps.end_of(b"c", 7).unwrap(), b"m");
        assert_eq!([gaps.end_of(b"c", 6), gaps.end_of(b"a", 7), gaps.end_of(b"m", 7)], [None, None, None]);
    }

    #[test]
    fn number_of_gaps_is_bounded() {
        for (starts, expected) in [(1, MAX_VERSIONS), (1000, MAX_GAPS)] {
            let mut gaps = Gaps::default();
            for number in 0..1000_u64 {
                let id = gaps.register(&(number % starts).to_be_bytes(), b"z").unwrap();
                gaps.on_measured(id, b"z", number);
            }
            assert_eq!(gaps.gaps.len(), expected);
        }
    }
}
