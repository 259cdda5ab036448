//! Iterates forward over a view. The scan seeks past runs of tombstones, and reads ahead once it waits for the disk.

use super::disk_waits::WaitTimer;
use super::{RocksView, range};
use rocksdb::ErrorKind;
use scatter_core::store::{StoreError, Visit};

/// The number of consecutive tombstones after which a scan looks for a known gap.
const MAX_SKIPPED: u64 = 512;
/// A scan checks whether it has waited for the disk each time it has visited this many bytes.
const CHECK_BYTES: usize = 32 << 10;
/// The size of one read from an SST file when reading ahead. A scan has one such buffer per open file.
const READAHEAD_BYTES: usize = 256 << 10;
/// A value of this size starts no read-ahead. Its read is large already, and the new seek would read every file again.
const LARGE_VALUE_BYTES: usize = READAHEAD_BYTES / 4;

impl RocksView {
    /// Visits the pairs with `start <= key < end`. Returns the key at which the visitor stopped, or else `end`.
    pub(super) fn scan_forward(
        &self,
        (start, end): (&[u8], &[u8]),
        fill_cache: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Visit,
    ) -> Result<Vec<u8>, StoreError> {
        // `next` is the lowest key that is still to be visited. `gap_end` is set if a known gap begins there.
        let (mut next, mut gap_end) = (start.to_vec(), None::<Vec<u8>>);
        let (mut max_skipped, mut readahead, mut bytes) = (MAX_SKIPPED, 0, 0);
        let timer = WaitTimer::start();
        'seek: loop {
            let mut options = range(gap_end.as_ref().unwrap_or(&next), end);
            options.fill_cache(fill_cache);
            options.set_max_skippable_internal_keys(max_skipped);
            options.set_readahead_size(readahead);
            let mut pairs = self.snapshot().raw_iterator_opt(options);
            pairs.seek_to_first();
            while let Some((key, value)) = pairs.item() {
                key.clone_into(&mut next);
                if visit(key, value) == Visit::Stop {
                    return self.inner().finish_scan((start, end), Some(key), Ok(())).map(|()| next);
                }
                next.push(0);
                gap_end = None;
                bytes += key.len() + value.len();
                if readahead == 0 && bytes >= CHECK_BYTES && value.len() < LARGE_VALUE_BYTES {
                    bytes = 0;
                    let waited = timer.waited();
                    if !waited.is_zero() {
                        self.inner().waits.observe(waited);
                        readahead = READAHEAD_BYTES;
                        continue 'seek;
                    }
                }
                pairs.next();
            }
            match pairs.status() {
                Err(error) if error.kind() == ErrorKind::Incomplete && max_skipped > 0 => {}
                status => return self.inner().finish_scan((start, end), None, status).map(|()| end.to_vec()),
            }
            if self.gap_end(&next) <= gap_end {
                // No gap covers the tombstones in this view, so lift the limit. Measure a gap if newer views lack one.
                if self.inner().gaps.lock().end_of(&next, u64::MAX) <= gap_end {
                    self.measure_gap(&next, end);
                }
                max_skipped = 0;
            }
            gap_end = gap_end.max(self.gap_end(&next));
        }
    }

    fn gap_end(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.inner().gaps.lock().end_of(key, self.snapshot().sequence_number())
    }

    /// Records the gap that begins at `start` in the store's current contents.
    fn measure_gap(&self, start: &[u8], end: &[u8]) {
        let store = self.inner();
        let writing = store.writing.lock();
        let Some(id) = store.gaps.lock().register(start, end) else { return };
        drop(writing);
        let current = Self::pin(store.clone());
        let mut options = range(current.gap_end(start).as_deref().unwrap_or(start), end);
        options.fill_cache(false);
        let mut pairs = current.snapshot().raw_iterator_opt(options);
        pairs.seek_to_first();
        let first = if pairs.status().is_ok() { pairs.key().unwrap_or(end) } else { start };
        store.gaps.lock().on_measured(id, first, current.snapshot().sequence_number());
    }
}
