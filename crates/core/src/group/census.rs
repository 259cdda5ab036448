//! Finds the largest and the fastest-growing partitions of a group.
//!
//! The keys of a partition are adjacent, so one scan measures them all in bounded memory. The scan skips a partition
//! that dominates the group, and assigns it whatever the group's counters have beyond the other partitions.
//!
//! A key without a slash is never listed, because the result goes to users who may not list keys.

use super::records::read_records;
use super::sizes::{KeySize, RECORD_BYTES, SizeScan};
use crate::ring::{HASH_BYTES, KeyRange};
use crate::store::{Read, StoreError, Visit};
use crate::time::LogTime;
use crate::types::GroupId;
use crate::usage::{GROWTH_PERIOD, MAX_LISTED, MAX_NAME_BYTES, PartitionQuery, PartitionUsage, Totals, top};
use bytes::Bytes;

/// The cost of reading a partition from which the scan tries to skip its rest.
const SKIP_FROM_BYTES: u64 = 8 << 20;

/// The share of one partition.
#[derive(Default, Debug)]
struct Share {
    /// The partition's name with its slash, or a whole key without one.
    name: Vec<u8>,
    totals: Totals,
    /// The bytes, each weighted by its age, per second.
    growth: f64,
    has_tried_skip: bool,
}

impl Share {
    /// Returns `None` for a share that may not be listed.
    fn usage(&self, starts_with: &[u8]) -> Option<PartitionUsage> {
        let name = self.name.strip_suffix(b"/").filter(|name| name.starts_with(starts_with))?;
        let partition = Bytes::copy_from_slice(&name[..name.len().min(MAX_NAME_BYTES)]);
        let Totals { keys, bytes } = self.totals.non_negative();
        Some(PartitionUsage { partition, keys, bytes, bytes_per_second: self.growth.round() as i64 })
    }
}

/// The partitions that a census has read.
#[derive(Default, Debug)]
struct Ranking {
    starts_with: Bytes,
    limit: u32,
    current: Share,
    /// The first partition, which is always listed, like the last. Neighbouring groups may have more of them.
    first: Option<PartitionUsage>,
    listed: Vec<PartitionUsage>,
    /// The name of the skipped partition, with the group's counters minus all other partitions so far.
    rest: Share,
    has_skipped: bool,
}

impl Ranking {
    fn add(&mut self, size: &KeySize<'_>, now: LogTime) {
        let name = size.key.split_inclusive(|byte| *byte == b'/').next().unwrap_or_default();
        if name != self.current.name {
            let ended = self.end_partition();
            match self.first {
                None => self.first = ended,
                Some(_) => self.listed.extend(ended),
            }
            if self.listed.len() > 4 * self.limit as usize {
                self.listed = top(std::mem::take(&mut self.listed), self.limit);
            }
            self.current.name = name.to_vec();
        }
        let (age, period) = (now.0.saturating_sub(size.modified.0) as f64 / 1e6, GROWTH_PERIOD.as_secs_f64());
        self.current.totals = self.current.totals.plus(Totals { keys: 1, bytes: size.bytes });
        self.current.growth += size.bytes as f64 * (-age / period).exp() / period;
    }

    /// Returns the current partition if it may be listed.
    fn end_partition(&mut self) -> Option<PartitionUsage> {
        let ended = std::mem::take(&mut self.current);
        if ended.totals.keys == 0 || self.has_skipped && ended.name == self.rest.name {
            return None;
        }
        self.rest.totals = self.rest.totals.minus(ended.totals);
        // The other partitions' overwrites count as growth, so they must not make this one shrink.
        self.rest.growth = (self.rest.growth - ended.growth).max(self.rest.growth.min(0.0));
        ended.usage(&self.starts_with)
    }
}

/// A scan of one replica's partitions.
#[derive(Debug)]
pub struct Census<V> {
    scan: SizeScan<V>,
    range: KeyRange,
    now: LogTime,
    skip_from_bytes: u64,
    ranking: Ranking,
}

impl<V: Read> Census<V> {
    /// Starts a census of `group` as it is in `view`. Returns `None` if the view has no replica of the group. `now` is
    /// the date that a write would get, and `growth` is the recent change of its size in bytes per second.
    pub fn start(
        view: V,
        group: GroupId,
        query: &PartitionQuery,
        now: LogTime,
        growth: f64,
    ) -> Result<Option<Self>, StoreError> {
        let Some((meta, _)) = read_records(&view, group)? else { return Ok(None) };
        let (state, KeyRange { start, end }) = (&meta.state, &meta.state.range);
        let is_one_partition = start < end && start.0.get(..HASH_BYTES).is_some_and(|hash| end.0.starts_with(hash));
        let skip_from_bytes = match state.has_exact_counts {
            _ if is_one_partition => 0,
            true if state.sealed().is_none() => SKIP_FROM_BYTES,
            _ => u64::MAX,
        };
        let ranking = Ranking {
            starts_with: query.starts_with.clone(),
            limit: query.limit.clamp(1, MAX_LISTED),
            rest: Share { totals: Totals { keys: state.keys, bytes: state.bytes }, growth, ..Share::default() },
            ..Ranking::default()
        };
        let scan = SizeScan::new(view, &meta.tablets, None);
        Ok(Some(Self { scan, range: state.range.clone(), now, skip_from_bytes, ranking }))
    }

    /// Returns the range that is being counted.
    pub fn range(&self) -> &KeyRange {
        &self.range
    }

    /// Reads a slice of about `max_bytes`, and returns the result after the last one. An error ends the census.
    pub fn advance(&mut self, max_bytes: usize) -> Result<Option<Vec<PartitionUsage>>, StoreError> {
        let Self { scan, ranking, now, skip_from_bytes, .. } = self;
        let mut tries_skip = false;
        scan.read(max_bytes, |size| {
            ranking.add(&size, *now);
            let Ranking { current, rest, has_skipped, .. } = ranking;
            let cost = current.totals.bytes + current.totals.keys * RECORD_BYTES as u64;
            // The skipped partition can continue in another tablet.
            tries_skip = match has_skipped {
                true => current.name == rest.name,
                false if !current.name.ends_with(b"/") => false,
                false => cost >= *skip_from_bytes && !std::mem::replace(&mut current.has_tried_skip, true),
            };
            if tries_skip { Visit::Stop } else { Visit::Continue }
        })?;
        if tries_skip && scan.skip_partition(ranking.has_skipped) {
            (ranking.has_skipped, ranking.rest.name) = (true, ranking.current.name.clone());
        }
        if !scan.is_done() {
            return Ok(None);
        }
        let last = ranking.end_partition();
        let mut listed = top(std::mem::take(&mut ranking.listed), ranking.limit);
        listed.extend(ranking.first.take().into_iter().chain(last).chain(ranking.rest.usage(&ranking.starts_with)));
        Ok(Some(listed))
    }
}
