//! Reads one page of a scan from a replica's tablets.

use super::TabletMap;
use super::layout::{self, KEYSPACE_PREFIX, Keyspace, corrupt};
use super::tablets::Location;
use super::value::ValueHeader;
use crate::planted::{self, Bug, OrBug};
use crate::ring::{HASH_BYTES, Position};
use crate::scan::{
    MAX_PAGE_BYTES, MAX_PAGE_EXAMINED_BYTES, MAX_PAGE_RECORDS, MAX_PAGE_ROWS, Page, PageLimits, RowsBuilder, Scan,
};
use crate::store::{RangeScan, StoreError, Visit};
use crate::time::LogTime;
use bytes::Bytes;

/// The number of rows at which a page reserves its whole buffer, to avoid reallocations. A page with this many rows is
/// expected to become full.
const SAMPLE_ROWS: usize = 32;

/// Reads the next page of `scan` from `view`. Returns `None` if the scan's next position is outside `tablets`.
///
/// A page never extends past `tablets` or the end of the ring. Remaining TTLs are computed from the log time `now`.
pub fn read_page(
    view: &impl RangeScan,
    tablets: &TabletMap,
    scan: &Scan,
    limits: PageLimits,
    now: LogTime,
) -> Result<Option<Page>, StoreError> {
    build_page(view, tablets, PageBuilder::new(scan, limits, now))
}

/// Like [`read_page`], for a cut or the listing of a watch. Its bound keys have their `on_end`.
pub(crate) fn read_watched_page(
    view: &impl RangeScan,
    tablets: &TabletMap,
    scan: &Scan,
    limits: PageLimits,
    now: LogTime,
) -> Result<Option<Page>, StoreError> {
    build_page(view, tablets, PageBuilder { shows_on_end: true, ..PageBuilder::new(scan, limits, now) })
}

fn build_page(
    view: &impl RangeScan,
    tablets: &TabletMap,
    mut builder: PageBuilder<'_>,
) -> Result<Option<Page>, StoreError> {
    let scan = builder.scan;
    if tablets.find(&scan.edge().0).is_none() {
        return Ok(None);
    }
    let mut rest = Some(scan.clone());
    while let Some(left) = rest.as_ref().filter(|left| !left.is_empty()) {
        let edge = left.edge();
        let Some(piece) = tablets.find(&edge.0) else { break };
        // A piece's range consists of two spans if it wraps around the end of the ring. Read only the span that
        // contains the scan's next position. The other span is read when the scan reaches it.
        let holds_edge =
            |(from, to): &(Position, Option<Position>)| *from <= edge && to.as_ref().is_none_or(|to| edge < *to);
        let (spans, others): (Vec<_>, Vec<_>) = piece.range.spans().into_iter().partition(holds_edge);
        let Some(span) = spans.into_iter().next() else { break };
        let (from, to) = left.within(span.or_bug(Bug::PagePassesGroupEnd, || (Position::first(), None)));
        if let Some(at) = builder.fill(view, piece.location(), &from, to.as_ref())? {
            rest = Some(left.cut_at(at));
            break;
        }
        if planted::on(Bug::WrappedRangeListedWhole) {
            for (from, to) in &others {
                builder.fill(view, piece.location(), from, to.as_ref())?;
            }
        }
        let next = if scan.is_reverse() { Some(from) } else { to }.map(|at| left.cut_at(at));
        if next == rest {
            break;
        }
        rest = next;
    }
    Ok(Some(Page { rows: builder.rows.finish(), rest: rest.filter(|rest| !rest.is_empty()) }))
}

/// A page under construction.
struct PageBuilder<'a> {
    scan: &'a Scan,
    now: LogTime,
    rows: RowsBuilder,
    shows_on_end: bool,
    max_rows: usize,
    max_bytes: usize,
    records_left: u32,
    examined_bytes: usize,
    /// The last position examined by a reverse scan.
    last: Vec<u8>,
}

impl<'a> PageBuilder<'a> {
    fn new(scan: &'a Scan, limits: PageLimits, now: LogTime) -> Self {
        Self {
            scan,
            now,
            rows: RowsBuilder::new(limits.keys_only),
            shows_on_end: false,
            max_rows: limits.rows.clamp(1, MAX_PAGE_ROWS) as usize,
            max_bytes: limits.bytes.clamp(1, MAX_PAGE_BYTES) as usize,
            records_left: limits.records.clamp(1, MAX_PAGE_RECORDS),
            examined_bytes: 0,
            last: Vec::new(),
        }
    }

    /// Adds the keys of a span. If the page fills up before the last key, returns the position where the scan resumes.
    fn fill(
        &mut self,
        view: &impl RangeScan,
        location: Location,
        from: &Position,
        to: Option<&Position>,
    ) -> Result<Option<Position>, StoreError> {
        let (start, end) = layout::positions(location.tablet, Keyspace::Values, from, to);
        let reverse = self.scan.is_reverse();
        let mut result = Ok(None);
        view.scan_range(&start, &end, reverse, &mut |at, record| {
            let position = &at[KEYSPACE_PREFIX..];
            let is_exhausted = self.records_left == 0 || self.examined_bytes >= MAX_PAGE_EXAMINED_BYTES;
            if is_exhausted || self.rows.is_full(self.max_rows, self.max_bytes) {
                result = Ok(Some(Position(Bytes::copy_from_slice(if reverse { &self.last } else { position }))));
                return Visit::Stop;
            }
            let Some((key, (head, payload_at))) = position.get(HASH_BYTES..).zip(ValueHeader::parse(record)) else {
                result = Err(corrupt("a value record"));
                return Visit::Stop;
            };
            self.records_left -= 1;
            self.examined_bytes += position.len() + record.len();
            if reverse {
                position.clone_into(&mut self.last);
            }
            if self.scan.admits(key) {
                let (modified, ttl_ms) =
                    (head.modified.at_offset(location.offset_micros), head.ttl_ms(location, self.now));
                let payload = &record[payload_at..];
                let (value, attributes) = (&payload[head.meta_bytes()..], head.attributes(payload));
                let attributes = attributes.with_on_end(self.shows_on_end.then_some(head.extras.on_end));
                self.rows.push_with(key, head.version, modified, ttl_ms, value, &attributes);
                if self.rows.count() == SAMPLE_ROWS {
                    self.rows.reserve(self.max_rows, self.max_bytes);
                }
            }
            Visit::Continue
        })?;
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::Piece;
    use crate::group::date::StoredDate;
    use crate::group::value::Extras;
    use crate::ring::{Key, KeyRange};
    use crate::store::map::{MapBatch, MapStore};
    use crate::store::{Batch, Store};
    use crate::types::{TabletId, Version};
    use proptest::prelude::*;

    /// Returns three partitions of eight keys each, in ring order.
    fn keys() -> Vec<Key> {
        let mut keys: Vec<Key> = (0..24).map(|nth| Key::new(format!("p{}/{nth}", nth % 3)).expect("a key")).collect();
        keys.sort_by_key(Key::position);
        keys
    }

    /// Creates two tablets that both hold every key. A key's version identifies the tablet that it was read from.
    fn store() -> MapStore {
        store_of(b"value")
    }

    fn store_of(value: &[u8]) -> MapStore {
        let mut batch = MapBatch::default();
        for (key, tablet) in keys().iter().flat_map(|key| [(key, 0), (key, 1)]) {
            let mut record = Vec::new();
            let head = ValueHeader {
                version: Version(tablet),
                modified: StoredDate::Relative(LogTime(1_000)),
                deadline: Some(LogTime(9_000)),
                queue: Default::default(),
                extras: Extras::default(),
            };
            head.put_record(value, &mut record);
            batch.put(&layout::data_key(TabletId(tablet), Keyspace::Values, &key.position().0), &record);
        }
        let store = MapStore::new();
        store.write(batch).expect("written");
        store
    }

    /// Builds groups of two pieces each, with piece boundaries at the keys with the indexes `cuts`.
    fn ring(cuts: &[usize]) -> Vec<TabletMap> {
        let at = |nth: usize| keys()[cuts[nth % cuts.len()]].position();
        let piece = |nth| Piece {
            range: KeyRange { start: at(nth), end: at(nth + 1) },
            tablet: TabletId(nth as u64 % 2),
            offset_micros: 0,
        };
        (0..cuts.len()).map(piece).collect::<Vec<_>>().chunks(2).map(|pieces| TabletMap(pieces.to_vec())).collect()
    }

    #[test]
    fn row_times_use_log_time() {
        let tablets = TabletMap::single(KeyRange::whole(), TabletId(0)).shifted(1_000);
        let times = |now| {
            let page = read_page(&store().view(), &tablets, &Scan::all(), PageLimits::default(), LogTime(now));
            let page = page.expect("the read succeeds").expect("the group owns the scan's start");
            assert_eq!((page.rows.len(), &page.rest), (24, &None));
            page.rows.iter().next().map(|row| (row.modified.0, row.ttl_ms))
        };
        assert_eq!(times(3_500), Some((2_000, Some(7))));
        assert_eq!(times(20_000), Some((2_000, Some(1))), "a key is visible until its Expire entry");
    }

    #[test]
    fn a_page_ends_after_the_bytes_that_it_examines_but_does_not_return() {
        let view = store_of(&vec![0; MAX_PAGE_EXAMINED_BYTES / 8]).view();
        let tablets = TabletMap::single(KeyRange::whole(), TabletId(0));
        let no_match = Scan::prefix("q").expect("a scan");
        for (scan, keys_only, rows) in [(Scan::all(), true, 8), (Scan::all().reversed(), true, 8), (no_match, false, 0)]
        {
            let limits = PageLimits { keys_only, ..PageLimits::default() };
            let read = |scan: &Scan| read_page(&view, &tablets, scan, limits, LogTime(0)).expect("the read succeeds");
            let pages = std::iter::successors(read(&scan), |page| read(page.rest.as_ref()?));
            assert_eq!(pages.map(|page| page.rows.len()).collect::<Vec<_>>(), [rows; 3]);
        }
    }

    proptest! {
        #[test]
        fn pages_list_each_key_once_however_the_ring_is_cut_between_them(
            rings in prop::collection::vec(prop::collection::btree_set(0_usize..24, 1..6), 1..4),
            prefix in prop::sample::select(&["", "p1", "p1/", "p2/1", "q/"][..]),
            reverse: bool,
            (rows, bytes, records) in (0_u32..9, 0_u32..60, 0_u32..9),
        ) {
            let rings: Vec<_> = rings.iter().map(|cuts| ring(&Vec::from_iter(cuts.iter().copied()))).collect();
            let (view, limits) = (store().view(), PageLimits { rows, bytes, records, keys_only: false });
            let scan = Scan::prefix(prefix).expect("a scan");
            let mut rest = Some(if reverse { scan.reversed() } else { scan });
            let mut listed = Vec::new();
            for ring in rings.iter().cycle().take(100) {
                let Some(scan) = &rest else { break };
                let read = |tablets| Some((tablets, read_page(&view, tablets, scan, limits, LogTime(0)).ok()??));
                let [(tablets, page)] = &ring.iter().filter_map(read).collect::<Vec<_>>()[..] else {
                    panic!("one group has the next page");
                };
                prop_assert!(page.rows.len() <= rows.min(records).min(bytes.div_ceil(9)).max(1) as usize);
                for row in page.rows.iter() {
                    let key = Key::new(row.key.to_vec()).expect("a key");
                    prop_assert_eq!(tablets.find(&key.position().0).map(|piece| piece.tablet.0), Some(row.version.0));
                    listed.push(key);
                }
                rest.clone_from(&page.rest);
            }
            let mut expected = keys();
            expected.retain(|key| key.bytes().starts_with(prefix.as_bytes()));
            if reverse {
                expected.reverse();
            }
            prop_assert_eq!((listed, rest), (expected, None));
        }
    }
}
