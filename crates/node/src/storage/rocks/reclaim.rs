//! Reclaims the disk space of permanently dropped ranges ([`Batch::drop_range`]) at a limited rate.
//!
//! ```text
//! write(batch with a drop) -> a range tombstone hides the keys; the range is queued here
//! reclaim()                -> flush, so that a crash cannot restore a partly deleted range
//!                             delete the files inside the range in slices, with a pause after each
//! compact_leftovers()      -> compact the ranges, if their remaining keys take much of the free space
//! ```
//!
//! Keys in level 0, or in files that straddle the range's ends, are *leftovers*. The queue is not persisted:
//! after a restart, [`scatter_core::group::unused_spans`] finds the ranges again. A dropped range is never written
//! again, which makes it safe to delete its files at any later time.
//!
//! A *slice* is a set of adjacent files in one level. RocksDB deletes a slice by key range, which also removes the
//! files of other levels inside that key range. Starting with the deepest level keeps these extra deletions small, and
//! removes the file with the range tombstone last. The tombstone is then written again, because it must still hide the
//! dropped keys in the straddling files.

use super::background::take_text;
use super::{RocksBatch, RocksStore, store_error};
use librocksdb_sys as ffi;
use parking_lot::Mutex;
use rocksdb::{AsRawPtr, LiveFile};
use scatter_core::group::StoreSpan;
use scatter_core::store::{Batch, Store, StoreError};
use std::cmp::Reverse;
use std::ffi::CString;
use std::ptr::{null, null_mut};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// The maximum number of dropped ranges that wait for their files to be deleted. Further ranges are not queued:
/// compactions free their space, or the next startup finds them again.
const MAX_WAITING: usize = 1 << 14;
/// The maximum number of attempts to delete a range's files. A file cannot be deleted while a compaction reads it.
/// After the last attempt, the remaining files are left to that compaction.
const MAX_PASSES: u32 = 8;
/// The interval between checks of the queue.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of deletion steps per second. Fewer, larger steps would cause latency spikes. More steps would be
/// wasteful, because each one writes the manifest.
const SLICES_PER_SECOND: u64 = 4;
/// Leftovers wait for ordinary compactions until they exceed the free disk space divided by this value.
const LEFTOVER_DIVISOR: u64 = 64;

/// A range that was dropped.
#[derive(Clone, Debug)]
struct DroppedRange {
    span: StoreSpan,
    /// RocksDB's sequence number when the range was dropped. A view (RocksDB snapshot) with a lower number can still
    /// read the range.
    sequence: u64,
    /// The number of `reclaim` calls that found files to delete in the range, or of compactions of its leftovers.
    passes: u32,
}

/// The dropped ranges whose disk space has not been reclaimed yet.
#[derive(Default)]
pub(super) struct ReclaimQueue {
    ranges: Mutex<Vec<DroppedRange>>,
    /// The ranges that share files with live data, with their sizes when last measured. The largest is the last.
    leftovers: Mutex<Vec<(u64, DroppedRange)>>,
    bytes: AtomicU64,
    reclaimed_bytes: AtomicU64,
}

impl ReclaimQueue {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn reclaimed_bytes(&self) -> u64 {
        self.reclaimed_bytes.load(Ordering::Relaxed)
    }

    fn add(&self, ranges: impl IntoIterator<Item = DroppedRange>) {
        let mut waiting = self.ranges.lock();
        let capacity = MAX_WAITING.saturating_sub(waiting.len());
        waiting.extend(ranges.into_iter().take(capacity));
    }

    fn on_deleted(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.reclaimed_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// Adjacent files of one level that are deleted together.
#[derive(Debug)]
struct Slice {
    level: i32,
    first: Vec<u8>,
    last: Vec<u8>,
    bytes: u64,
    /// The index of the dropped range that contains the files.
    range: usize,
}

/// Starts the thread that deletes the files of dropped ranges, at a rate of at most `bytes_per_second`.
pub fn start(store: RocksStore, bytes_per_second: u64) -> std::io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name("drop".to_owned()).spawn(move || {
        let slice_bytes = bytes_per_second / SLICES_PER_SECOND;
        let mut pause = |bytes| std::thread::sleep(time_for(bytes, bytes_per_second));
        loop {
            std::thread::sleep(POLL_INTERVAL);
            let deleted = store.reclaim(slice_bytes, &mut pause);
            let max_bytes = store.free_bytes().unwrap_or(u64::MAX) / LEFTOVER_DIVISOR;
            if let Err(error) = deleted.and_then(|()| store.compact_leftovers(max_bytes, &mut pause)) {
                tracing::warn!(%error, "cannot reclaim the space of dropped data; retrying");
            }
        }
    })
}

/// Returns the time that `bytes` take at the given rate.
fn time_for(bytes: u64, bytes_per_second: u64) -> Duration {
    Duration::from_secs_f64(bytes as f64 / bytes_per_second.max(1) as f64)
}

impl RocksStore {
    /// Queues ranges for reclamation after their tombstones were written. **The ranges must never be written again.**
    pub fn reclaim_later(&self, dropped: Vec<StoreSpan>) {
        if dropped.is_empty() {
            return;
        }
        let sequence = self.inner.db.latest_sequence_number();
        let dropped = dropped.into_iter().filter(|(start, end)| start < end);
        self.inner.reclaim_queue.add(dropped.map(|span| DroppedRange { span, sequence, passes: 0 }));
    }

    /// Makes one pass over the queued ranges and deletes the files inside them, in slices of about `slice_bytes`. Calls
    /// `pause` with the size of each deleted slice.
    pub fn reclaim(&self, slice_bytes: u64, pause: &mut dyn FnMut(u64)) -> Result<(), StoreError> {
        // Take the queued ranges before looking up the oldest view (RocksDB snapshot). In the opposite order, a view
        // could be created and a range dropped between the two steps. The range's files would then be deleted while
        // that view can still read them.
        let all = std::mem::take(&mut *self.inner.reclaim_queue.ranges.lock());
        let oldest_view = self.int_property("rocksdb.oldest-snapshot-sequence");
        let is_read = |dropped: &DroppedRange| oldest_view != 0 && oldest_view < dropped.sequence;
        let (read, ready): (Vec<_>, Vec<_>) = all.into_iter().partition(is_read);
        self.inner.reclaim_queue.add(read);
        let mut ready = merged(ready);
        let passed = Vec::from_iter(ready.iter().map(|range| DroppedRange { passes: 0, ..range.clone() }));
        let result = self.delete_files(&mut ready, slice_bytes, pause);
        if !passed.is_empty() {
            self.measure_leftovers(&mut self.inner.reclaim_queue.leftovers.lock(), passed);
        }
        self.inner.reclaim_queue.bytes.store(0, Ordering::Relaxed);
        self.inner.reclaim_queue.add(ready);
        result
    }

    /// Compacts the largest leftovers if all of them together exceed `max_bytes`. A node with a full disk takes no
    /// writes, so no ordinary compaction would free that space. Calls `pause` with the size of each leftover.
    pub fn compact_leftovers(&self, max_bytes: u64, pause: &mut dyn FnMut(u64)) -> Result<(), StoreError> {
        let total = |leftovers: &[(u64, DroppedRange)]| leftovers.iter().map(|(bytes, _)| bytes).sum::<u64>();
        let mut leftovers = self.inner.reclaim_queue.leftovers.lock();
        if total(&leftovers) > max_bytes {
            self.measure_leftovers(&mut leftovers, Vec::new());
        }
        let mut left = total(&leftovers);
        if left <= max_bytes {
            return Ok(());
        }
        // A compaction rewrites a file of the last level only if a higher level overlaps it.
        self.rewrite_tombstones(&Vec::from_iter(leftovers.iter().map(|(_, range)| range.clone())))?;
        self.flush()?;
        if self.inner.background.status().failed_compactions > 0
            && let Err(error) = self.lift_space_check()
        {
            tracing::debug!(%error, "cannot lift the free space check of compactions");
        }
        let queued = || self.inner.reclaim_queue.ranges.lock().len();
        let queued_before = queued();
        for (bytes, range) in leftovers.iter_mut().rev() {
            // The whole files of a newly dropped range are cheaper to reclaim.
            if left <= max_bytes / 2 || queued() > queued_before {
                break;
            }
            // RocksDB reports no failure here. The next call measures the result.
            self.inner.db.compact_range(Some(&range.span.0), Some(&range.span.1));
            range.passes += 1;
            left -= *bytes;
            pause(*bytes);
        }
        Ok(())
    }

    /// Lets RocksDB try large compactions again within five seconds, which is less than [`MAX_PASSES`] polls.
    ///
    /// After a compaction has run out of space, RocksDB wants free space for twice the input of every compaction, even
    /// if all its keys were dropped. The check ends once the input of the *last started* compaction fits on the disk
    /// (version 11.8, `file/sst_file_manager_impl.cc`), and the C API has no call that ends it. This function therefore
    /// compacts the smallest file of level 0 by itself. The next compaction that runs out of space restores the check.
    fn lift_space_check(&self) -> Result<(), StoreError> {
        let files = self.inner.db.live_files().map_err(store_error)?;
        let smallest = files.into_iter().filter(|file| file.level == 0).min_by_key(|file| file.size);
        let Some(name) = smallest.and_then(|file| CString::new(file.name).ok()) else { return Ok(()) };
        let (names, mut text) = ([name.as_ptr()], null_mut());
        let error = &raw mut text;
        self.inner.trash.without_headroom(|| {
            // SAFETY: the database, the name and the error outlive the call. The options and the outputs may be null.
            unsafe {
                let db = self.inner.db.as_raw_ptr();
                ffi::rocksdb_compact_files(
                    db,
                    null(),
                    names.as_ptr(),
                    1,
                    0,
                    0,
                    null_mut(),
                    null_mut(),
                    null_mut(),
                    error,
                );
            }
        });
        take_text(text).map_or(Ok(()), |text| Err(store_error(text)))
    }

    /// Adds ranges to `leftovers` and measures them all. Keeps the [`MAX_WAITING`] largest.
    fn measure_leftovers(&self, leftovers: &mut Vec<(u64, DroppedRange)>, mut ranges: Vec<DroppedRange>) {
        ranges.extend(leftovers.drain(..).map(|(_, range)| range).filter(|range| range.passes < MAX_PASSES));
        for range in merged(ranges) {
            let sizes = self.inner.db.get_approximate_sizes(&[rocksdb::Range::new(&range.span.0, &range.span.1)]);
            leftovers.extend(sizes.first().filter(|bytes| **bytes > 0).map(|bytes| (*bytes, range)));
        }
        leftovers.sort_by_key(|(bytes, _)| *bytes);
        leftovers.drain(..leftovers.len().saturating_sub(MAX_WAITING));
    }

    /// Deletes the files inside the `ready` ranges. The ranges that need another pass remain in `ready`.
    fn delete_files(
        &self,
        ready: &mut Vec<DroppedRange>,
        slice_bytes: u64,
        pause: &mut dyn FnMut(u64),
    ) -> Result<(), StoreError> {
        if ready.is_empty() {
            return Ok(());
        }
        let slices = slices(self.inner.db.live_files().map_err(store_error)?, ready, slice_bytes);
        let mut found = vec![false; ready.len()];
        slices.iter().for_each(|slice| found[slice.range] = true);
        let mut found = found.into_iter();
        if slices.is_empty() {
            ready.clear();
            return Ok(());
        }
        let waiting = &self.inner.reclaim_queue;
        waiting.bytes.store(slices.iter().map(|slice| slice.bytes).sum(), Ordering::Relaxed);
        self.flush()?;
        for slice in &slices {
            self.inner
                .trash
                .bypass(|| self.inner.db.delete_file_in_range(&slice.first, &slice.last))
                .map_err(store_error)?;
            waiting.on_deleted(slice.bytes);
            pause(slice.bytes);
        }
        ready.retain(|_| found.next().unwrap_or(false));
        self.rewrite_tombstones(ready)?;
        ready.iter_mut().for_each(|dropped| dropped.passes += 1);
        ready.retain(|dropped| dropped.passes < MAX_PASSES);
        Ok(())
    }

    /// Rewrites the range tombstones, which may have been deleted with the files but must still hide the remaining
    /// keys.
    fn rewrite_tombstones(&self, ranges: &[DroppedRange]) -> Result<(), StoreError> {
        let mut batch = RocksBatch::default();
        ranges.iter().for_each(|DroppedRange { span: (start, end), .. }| batch.delete_range(start, end));
        self.write(batch)
    }
}

/// Sorts the ranges and merges those that overlap or touch.
fn merged(mut ranges: Vec<DroppedRange>) -> Vec<DroppedRange> {
    ranges.sort_by(|a, b| a.span.cmp(&b.span));
    let mut merged: Vec<DroppedRange> = Vec::with_capacity(ranges.len());
    for DroppedRange { span, sequence, passes } in ranges {
        match merged.last_mut() {
            Some(last) if span.0 <= last.span.1 => {
                last.span.1 = span.1.max(std::mem::take(&mut last.span.1));
                last.sequence = last.sequence.max(sequence);
                last.passes = last.passes.min(passes);
            }
            Some(_) | None => merged.push(DroppedRange { span, sequence, passes }),
        }
    }
    merged
}

/// Groups the files that are entirely inside the ranges into slices, deepest level first.
fn slices(files: Vec<LiveFile>, ranges: &[DroppedRange], slice_bytes: u64) -> Vec<Slice> {
    let mut alone: Vec<Slice> = files.into_iter().filter_map(|file| inside(file, ranges)).collect();
    alone.sort_by(|a, b| (Reverse(a.level), &a.first).cmp(&(Reverse(b.level), &b.first)));
    let mut slices: Vec<Slice> = Vec::new();
    for file in alone {
        match slices.last_mut() {
            Some(last)
                if last.level == file.level
                    && last.range == file.range
                    && last.bytes.saturating_add(file.bytes) <= slice_bytes =>
            {
                last.last = file.last;
                last.bytes += file.bytes;
            }
            Some(_) | None => slices.push(file),
        }
    }
    slices
}

/// Returns a `Slice` that contains only `file`, if the file is entirely inside one dropped range. Level 0 is excluded,
/// because RocksDB does not delete level 0 files by range.
fn inside(file: LiveFile, ranges: &[DroppedRange]) -> Option<Slice> {
    let (first, last) = (file.start_key?, file.end_key?);
    let range = ranges.partition_point(|range| range.span.0 <= first).checked_sub(1)?;
    // The range's end is exclusive, but the file's last key is inclusive.
    let whole = file.level > 0 && last < ranges[range].span.1;
    whole.then_some(Slice { level: file.level, first, last, bytes: file.size as u64, range })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dropped(start: &str, end: &str) -> DroppedRange {
        DroppedRange { span: (start.into(), end.into()), sequence: 1, passes: 0 }
    }

    fn file(level: i32, first: &str, last: &str) -> LiveFile {
        LiveFile {
            column_family_name: String::new(),
            name: String::new(),
            size: 10,
            level,
            start_key: Some(first.into()),
            end_key: Some(last.into()),
            num_entries: 1,
            num_deletions: 0,
        }
    }

    #[test]
    fn adjacent_ranges_are_merged() {
        let ranges = merged(vec![dropped("m", "p"), dropped("a", "c"), dropped("b", "bb"), dropped("c", "d")]);
        let spans: Vec<_> = ranges.into_iter().map(|range| range.span).collect();
        assert_eq!(spans, [(b"a".to_vec(), b"d".to_vec()), (b"m".to_vec(), b"p".to_vec())]);
    }

    #[test]
    fn slices_hold_whole_files_of_one_level_the_deepest_first() {
        let ranges = merged(vec![dropped("b", "f"), dropped("m", "p")]);
        let files = vec![
            file(0, "c", "d"),
            file(1, "b", "e"),
            file(6, "d", "dd"),
            file(6, "c", "cc"),
            file(6, "e", "ee"),
            // The first file straddles a range's start, and the second straddles a range's end. The third file's last
            // key equals a range's exclusive end.
            file(6, "a", "bb"),
            file(6, "o", "q"),
            file(6, "eee", "f"),
            file(6, "m", "n"),
        ];
        let slices = slices(files, &ranges, 20);
        let seen: Vec<_> = slices
            .iter()
            .map(|slice| (slice.level, str(&slice.first), str(&slice.last), slice.bytes, slice.range))
            .collect();
        assert_eq!(seen, [(6, "c", "dd", 20, 0), (6, "e", "ee", 10, 0), (6, "m", "n", 10, 1), (1, "b", "e", 10, 0)]);
    }

    fn str(bytes: &[u8]) -> &str {
        std::str::from_utf8(bytes).unwrap()
    }

    #[test]
    fn pause_is_proportional_to_bytes() {
        assert_eq!(time_for(1 << 20, 4 << 20), Duration::from_millis(250));
        assert_eq!(time_for(0, 1), Duration::ZERO);
    }
}
