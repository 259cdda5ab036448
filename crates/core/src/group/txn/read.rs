//! Reads of several keys from one view of the store: the parts of transactions, and the pages of scans.
//!
//! Each read has two steps. `pin` takes a view together with the locks that apply to it, and `read` uses that view. The
//! caller checks the read gate before and after, as for any other read.

use super::LockedKeys;
use super::spans::{first_unserved, read_ranges};
use crate::group::kv::store_key;
use crate::group::layout::corrupt;
use crate::group::records::read_apply_state;
use crate::group::tablets::Location;
use crate::group::value::ValueHeader;
use crate::group::{TabletMap, read_page};
use crate::planted::{Bug, OrBug};
use crate::ring::{HASH_BYTES, Key, Position};
use crate::scan::{Page, PageLimits, Scan};
use crate::session::SessionId;
use crate::store::{RangeScan, Read, Store, StoreError, ValueHead};
use crate::time::LogTime;
use crate::txn::{KeyRow, KeySource, KeyState, ReadPart, ReadPurpose, TxnOutcome, Vote, evaluate};
use crate::types::{GroupId, Version};
use std::ops::Bound;
use xxhash_rust::xxh3::Xxh3;

/// The size up to which a record is copied when its version is looked up, which saves a second lookup.
const SMALL_VALUE_BYTES: usize = 4 << 10;

/// A view of the store for one [`ReadPart`].
#[derive(Debug)]
pub struct PinnedPart<V> {
    view: V,
    is_locked: bool,
}

impl<V: Read + RangeScan> PinnedPart<V> {
    /// Pins the view. The part must be well-formed.
    pub fn pin(store: &impl Store<View = V>, locked: &LockedKeys, request: &ReadPart) -> Self {
        let locked = locked.hold();
        let is_locked = request.purpose != ReadPurpose::Prepared
            && !locked.is_empty()
            && request.part.keys().any(|key| locked.contains(&key.position()));
        Self { view: store.view(), is_locked: is_locked.or_bug(Bug::PartReadIgnoresIntent, || false) }
    }

    /// Evaluates the part. Returns `None` if the request's routing key is outside `tablets`. Remaining TTLs count from
    /// `now`, the caller's estimate of the current log time.
    pub fn read(
        &self,
        group: GroupId,
        tablets: &TabletMap,
        request: &ReadPart,
        now: LogTime,
    ) -> Result<Option<TxnOutcome>, StoreError> {
        let serves = |key: &Key| tablets.find(&key.position().0).is_some();
        let Some(state) = read_apply_state(&self.view, group)?.filter(|_| serves(&request.key)) else {
            return Ok(None);
        };
        let has_ranges = request.part.has_ranges();
        if has_ranges && let Some(at) = first_unserved(&request.part, |from| tablets.contiguous_until(from)) {
            return Ok(Some(TxnOutcome::Divide { at }));
        }
        let located = request.part.keys().map(|key| store_key(tablets, key));
        let Some((store_keys, locations)) = located.collect::<Option<(Vec<_>, Vec<_>)>>() else {
            let served = request.part.steps.iter().take_while(|step| serves(&step.key));
            return Ok(Some(TxnOutcome::Cut { at: served.count() as u16 }));
        };
        if self.is_locked {
            return Ok(Some(TxnOutcome::Blocked));
        }
        let (keys, heads) = (request.part.keys().collect(), self.view.get_heads(&store_keys, SMALL_VALUE_BYTES)?);
        let now = now.max(state.log_time).or_bug(Bug::TtlCountsFromLastEntry, || state.log_time);
        let mut source = ViewSource { view: &self.view, now, keys, store_keys, locations, heads, at: 0 };
        let mut digest = Xxh3::new();
        for key in request.part.keys() {
            // An absent key may have been created and deleted between two reads. Only an unchanged revision of the
            // group rules that out.
            let version = source.key_state(key)?.map(|found| found.version);
            let revision = state.revision.or_bug(Bug::AbsenceNotValidated, || Version(0));
            digest.update(&[u8::from(version.is_some())]);
            digest.update(&version.unwrap_or(revision).0.to_le_bytes());
        }
        let vote = match request.purpose {
            ReadPurpose::Validate => Vote::default(),
            ReadPurpose::Optimistic | ReadPurpose::Prepared => evaluate(&mut source, &request.part, usize::MAX)?,
        };
        if has_ranges {
            let (ranges, vote) = (read_ranges(&self.view, tablets, &request.part)?, Box::new(vote));
            return Ok(Some(ranges.map_or(TxnOutcome::RangesTooLarge, |ranges| TxnOutcome::Scanned { ranges, vote })));
        }
        Ok(Some(TxnOutcome::Read { revision: state.revision, digest: digest.digest128(), vote: Box::new(vote) }))
    }
}

/// The records of a part's keys. All vectors are in the order of the part.
struct ViewSource<'a, V> {
    view: &'a V,
    now: LogTime,
    keys: Vec<&'a Key>,
    store_keys: Vec<Vec<u8>>,
    locations: Vec<Location>,
    heads: Vec<Option<ValueHead>>,
    /// The index of the last requested key. Keys are requested in order, so the next search starts here.
    at: usize,
}

impl<V> ViewSource<'_, V> {
    /// Moves to `key`. Returns its record, the record's header and the offset of the payload, if the key exists.
    fn seek(&mut self, key: &Key) -> Result<Option<(&ValueHead, ValueHeader, usize)>, StoreError> {
        let mut indexes = (self.at..self.keys.len()).chain(0..self.at);
        self.at = indexes.find(|at| self.keys[*at] == key).expect("only keys of the part are requested");
        let Some(head) = &self.heads[self.at] else { return Ok(None) };
        let (header, payload_at) = ValueHeader::parse(&head.bytes).ok_or_else(|| corrupt("a value record"))?;
        Ok(Some((head, header, payload_at)))
    }
}

impl<V: Read> KeySource for ViewSource<'_, V> {
    fn key_state(&mut self, key: &Key) -> Result<Option<KeyState>, StoreError> {
        let found = self.seek(key)?;
        Ok(found.map(|(head, header, at)| KeyState::new(header.version, head.length - at, header.meta_bytes())))
    }

    fn row(&mut self, key: &Key) -> Result<KeyRow, StoreError> {
        let missing = || corrupt("a value is missing from a view");
        let (head, header, payload_at) = self.seek(key)?.ok_or_else(missing)?;
        let payload = if head.is_whole() {
            head.bytes.slice(payload_at..)
        } else {
            self.view.get(&self.store_keys[self.at])?.ok_or_else(missing)?.slice(payload_at..)
        };
        Ok(header.row(self.locations[self.at], self.now, payload))
    }

    /// Accepts every permit, because the vote of the transaction's `Prepare` has checked it.
    fn accepts_permit(&self, _: SessionId, _: Version) -> bool {
        true
    }
}

/// A view of the store for one page of a scan. The page ends before the first locked key, even if that key is absent.
#[derive(Debug)]
pub struct PinnedPage<V> {
    view: V,
    first_locked: Option<Key>,
}

impl<V: RangeScan> PinnedPage<V> {
    /// Pins the view.
    pub fn pin(store: &impl Store<View = V>, locked: &LockedKeys, scan: &Scan) -> Self {
        let locked = locked.hold();
        let mut first_locked = None;
        if !locked.is_empty() && !scan.is_empty() {
            let (from, to) = scan.within((Position::first(), None));
            let span = (Bound::Included(from), to.map_or(Bound::Unbounded, Bound::Excluded));
            let mut listed = locked.range(span).filter(|position| scan.admits(&position.0[HASH_BYTES..]));
            first_locked = if scan.is_reverse() { listed.next_back() } else { listed.next() }.and_then(Position::key);
        }
        Self { view: store.view(), first_locked: first_locked.or_bug(Bug::PageIgnoresIntent, || None) }
    }

    /// Makes the page ignore all locks, for a read without a staleness bound. Returns true if the scan has locked keys.
    pub fn ignore_locks(&mut self) -> bool {
        self.first_locked.take().is_some()
    }

    /// Like [`read_page`], but also returns the locked key that ended the page early. If the scan begins at that key,
    /// the page is empty and its `rest` equals `scan`.
    ///
    /// `awaited` is a key for which this request has received [`crate::serving::Wake::Read`] before pinning the view.
    /// If the scan begins at that key and finds it locked again, the page consists of that key alone.
    pub fn read(
        &self,
        tablets: &TabletMap,
        scan: &Scan,
        limits: PageLimits,
        now: LogTime,
        awaited: Option<&Key>,
    ) -> Result<Option<(Page, Option<Key>)>, StoreError> {
        let Some(locked) = &self.first_locked else {
            return Ok(read_page(&self.view, tablets, scan, limits, now)?.map(|page| (page, None)));
        };
        let (before, after) = scan.around(locked);
        let begins_at_lock = scan.ending_at(before.clone()).is_empty();
        let may_pass = begins_at_lock && awaited == Some(locked);
        if begins_at_lock && !may_pass {
            return Ok(Some((Page::empty(scan.clone(), limits), Some(locked.clone()))));
        }
        let end = if may_pass { after } else { before };
        let page = read_page(&self.view, tablets, &scan.ending_at(end.clone()), limits, now)?;
        Ok(page.map(|Page { rows, rest }| {
            let ended_by = (rest.is_none() && !may_pass).then(|| locked.clone());
            let rest = scan.cut_at(rest.map_or(end, |rest| rest.frontier()));
            (Page { rows, rest: Some(rest).filter(|rest| !rest.is_empty()) }, ended_by)
        }))
    }
}
