//! Reads the pages of paginated range scans, and decides for each page whether its blocks are added to the block cache.

use super::{RocksView, range};
use parking_lot::Mutex;
use scatter_core::store::{RangeScan, StoreError, Visit};
use std::collections::VecDeque;

/// The number of recent pages whose key ranges are remembered.
const MAX_RECENT_PAGES: usize = 64;

/// The key ranges of recent scan pages. A page's blocks are added to the block cache only if the page starts inside one
/// of these ranges. Repeatedly listed ranges are therefore cached, but a one-off export is not.
#[derive(Default)]
pub(super) struct RecentPages(Mutex<VecDeque<(Vec<u8>, Vec<u8>)>>);

impl RecentPages {
    /// Returns true if `edge`, the start of a new page, is inside the key range of a recent page. A page that starts
    /// exactly where a recent page ended does not count.
    fn has(&self, edge: &[u8], reverse: bool) -> bool {
        let holds =
            |low: &[u8], high: &[u8]| if reverse { low < edge && edge <= high } else { low <= edge && edge < high };
        self.0.lock().iter().any(|(low, high)| holds(low, high))
    }

    /// Records the key range of a scan page that started at the key `edge`. `last` is the key at which the scan's next
    /// page would start.
    fn record(&self, edge: &[u8], last: Vec<u8>, reverse: bool) {
        let span = if reverse { (last, edge.to_vec()) } else { (edge.to_vec(), last) };
        let mut spans = self.0.lock();
        spans.truncate(MAX_RECENT_PAGES - 1);
        spans.push_front(span);
    }
}

impl RangeScan for RocksView {
    fn scan_range(
        &self,
        start: &[u8],
        end: &[u8],
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Visit,
    ) -> Result<(), StoreError> {
        let recent = &self.inner().recent_pages;
        if !reverse {
            let last = self.scan_forward((start, end), recent.has(start, reverse), visit)?;
            recent.record(start, last, reverse);
            return Ok(());
        }
        let mut options = range(start, end);
        options.fill_cache(recent.has(end, reverse));
        let (mut pairs, mut last) = (self.snapshot().raw_iterator_opt(options), end.to_vec());
        pairs.seek_to_last();
        while let Some((key, _)) = pairs.item().filter(|(key, value)| visit(key, value) == Visit::Continue) {
            key.clone_into(&mut last);
            pairs.prev();
        }
        recent.record(end, last, reverse);
        self.inner().finish_scan((pairs.key().unwrap_or(start), end), None, pairs.status())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_pages_fill_cache() {
        let pages = RecentPages::default();
        pages.record(b"a", b"c".to_vec(), false);
        assert!(pages.has(b"a", false) && pages.has(b"b", false) && !pages.has(b"d", false));
        pages.record(b"z", b"x".to_vec(), true);
        assert!(pages.has(b"z", true) && pages.has(b"y", true) && !pages.has(b"x", true));
        (1..MAX_RECENT_PAGES).for_each(|_| pages.record(b"m", b"n".to_vec(), false));
        assert!(pages.has(b"z", true) && !pages.has(b"a", false));
    }
}
