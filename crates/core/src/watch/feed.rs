//! A replica's in-memory history of the changes to watched keys.
//!
//! The ring is cut into segments at the ends of the subscribed spans. For a subscribed segment that the group owns, the
//! feed holds every change above the segment's *floor*. Evicting a change raises only the floor of its own segment, so
//! a busy range does not invalidate the cursors of a quiet one.

mod history;

use super::{Change, ChangeKind, Span};
use crate::attributes::Attributes;
use crate::planted::{self, Bug, OrBug};
use crate::ring::{HASH_BYTES, Key, KeyRange, Position};
use crate::time::Instant;
use crate::types::{FeatureLevel, Slot, Version};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

/// The memory size of a feed's boundaries at which new subscriptions extend to the enclosing segments instead.
const MAX_BOUNDARY_BYTES: usize = 4 << 20;

/// The memory size of a feed's boundaries at which range reads no longer subscribe. The rest is reserved for watches.
const MAX_READER_BOUNDARY_BYTES: usize = MAX_BOUNDARY_BYTES / 8;

/// The approximate memory size of a segment, or of a record beyond its [`Change`], excluding the position.
const OVERHEAD_BYTES: usize = 96;

/// A change with the position of its key.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) position: Position,
    pub(crate) change: Change,
    pub(crate) attributes: Attributes,
}

impl Record {
    /// Copies the position and the value, so that the record does not pin a whole log entry in memory.
    pub(crate) fn new(
        position: &[u8],
        version: Version,
        revision: Version,
        mut kind: ChangeKind,
        attributes: Attributes,
    ) -> Self {
        let position = match &mut kind {
            ChangeKind::Put { value: Some(value), .. } => {
                *value = [position, value].concat().into();
                value.split_to(position.len())
            }
            ChangeKind::Put { value: None, .. } | ChangeKind::Deleted { .. } => Bytes::copy_from_slice(position),
        };
        let key = Key::new(position.slice(HASH_BYTES..)).expect("the position is that of a key");
        Self { position: Position(position), change: Change { key, version, revision, kind }, attributes }
    }

    fn weight(&self) -> usize {
        OVERHEAD_BYTES + self.change.weight() + self.attributes.meta().len()
    }
}

/// The progress of copying a segment's older changes from the other voters.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum Fill {
    New,
    Running,
    #[default]
    Done,
    /// Only range reads have subscribed, which need no older changes. The first watch starts the backfill.
    Deferred,
}

impl Fill {
    const fn is_idle(self) -> bool {
        matches!(self, Self::Done | Self::Deferred)
    }
}

#[derive(Clone, Copy, Default, Debug)]
struct Segment {
    /// The revision above which all changes are kept, or `None` if the segment is not subscribed.
    floor: Option<Version>,
    /// The end of the last subscription that covers the segment.
    until: Instant,
    /// The end of the last subscription that needs the boundary at the segment's start.
    boundary_until: Instant,
    /// The time until which the segment is presumed to be watched, because the replica has lost its subscriptions.
    presumed_until: Instant,
    fill: Fill,
}

impl Segment {
    fn end(&self) -> Instant {
        self.until.max(self.presumed_until)
    }
}

/// The recent changes of one replica.
#[derive(Default, Debug)]
pub(crate) struct Feed {
    /// The segments by their first position. The positions before the first segment are not subscribed.
    segments: BTreeMap<Bytes, Segment>,
    boundary_bytes: usize,
    /// The changes in order of revision.
    records: VecDeque<Record>,
    bytes: usize,
    /// False if the replica was loaded from the store or a snapshot, and may have lost subscriptions.
    pub(crate) is_started: bool,
    /// True if a segment is [`Fill::New`].
    pub(crate) has_new_segments: bool,
    /// The slot of the last range change, and whether a range was sealed, when the last backfill began.
    pub(crate) served: Option<(Slot, bool)>,
}

impl Feed {
    pub(crate) fn is_subscribed(&self) -> bool {
        !self.segments.is_empty()
    }

    /// Returns the memory size of the changes.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns true if the changes at `position` must be recorded.
    pub(crate) fn wants(&self, position: &[u8]) -> bool {
        self.is_subscribed() && self.segment(position).floor.is_some()
    }

    /// Appends the changes of a batch that has reached the store.
    pub(crate) fn append(&mut self, records: Vec<Record>) {
        self.bytes += records.iter().map(Record::weight).sum::<usize>();
        self.records.extend(records);
    }

    /// Records that a change at `position` may be missing at `revision`, so that older cursors get a reset.
    pub(crate) fn note_gap(&mut self, position: Position, revision: Version) {
        if let Some((_, segment)) = self.segments.range_mut(..=position.0).next_back() {
            segment.floor = segment.floor.map(|floor| floor.max(revision));
        }
    }

    /// Iterates over the changes above `revision`.
    pub(crate) fn after(&self, revision: Version) -> impl ExactSizeIterator<Item = &Record> + DoubleEndedIterator {
        self.records.range(self.records.partition_point(|record| record.change.revision <= revision)..)
    }

    /// Returns true if the feed holds all changes of a non-empty span above `revision`.
    pub(crate) fn is_complete(&self, span: &Span, revision: Version) -> bool {
        self.highest_floor(span).is_some_and(|floor| floor <= revision)
    }

    /// Returns the revision above which the feed holds all changes of a non-empty span, if all of it is subscribed.
    pub(crate) fn highest_floor(&self, (from, to): &Span) -> Option<Version> {
        let mut later = self.segments.range::<[u8], _>((Bound::Excluded(&from.0[..]), upper(to)));
        later.try_fold(self.segment(&from.0).floor?, |floor, (_, segment)| Some(floor.max(segment.floor?)))
    }

    /// Records the changes of a non-empty span from the group's current `revision` on.
    pub(crate) fn subscribe(&mut self, (from, to): &Span, revision: Version, until: Instant, fill: Fill) {
        for at in to.iter().chain([from]) {
            if self.boundary_bytes < MAX_BOUNDARY_BYTES || self.segments.contains_key(&at.0) {
                self.cut(at, until);
            }
        }
        self.cut(&Position::first(), Instant(0));
        for (start, segment) in self.segments.range_mut::<[u8], _>((Bound::Unbounded, upper(to))).rev() {
            if segment.floor.is_none() || segment.fill == Fill::Deferred {
                (segment.floor, segment.fill) = (segment.floor.or(Some(revision)), fill);
                self.has_new_segments |= fill == Fill::New;
            }
            segment.until = segment.until.max(until);
            if *start <= from.0 {
                break;
            }
        }
    }

    /// Records the changes of a span that has been read, in case a long poll follows.
    pub(crate) fn subscribe_reader(&mut self, span: &Span, revision: Version, until: Instant) {
        let is_renewal = span.1.iter().chain([&span.0]).all(|at| self.segments.contains_key(&at.0));
        if is_renewal || self.boundary_bytes < MAX_READER_BOUNDARY_BYTES {
            self.subscribe(span, revision, until, Fill::Deferred);
        }
    }

    /// Records all changes from the group's current `revision` on, until another voter tells which keys are watched.
    pub(crate) fn presume_watched(&mut self, revision: Version, until: Instant) {
        self.subscribe(&(Position::first(), None), revision, Instant(0), Fill::Done);
        self.segments.values_mut().for_each(|segment| segment.presumed_until = until);
    }

    /// Evicts the oldest changes until at most `bytes` remain.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes
            && let Some(record) = self.records.pop_front()
        {
            self.bytes -= record.weight();
            let revision = record.change.revision.or_bug(Bug::EvictionKeepsFloor, || Version(0));
            let raise = |segment: &mut Segment| segment.floor = segment.floor.map(|floor| floor.max(revision));
            self.segments.range_mut(..=record.position.0).next_back().into_iter().for_each(|(_, it)| raise(it));
            if planted::on(Bug::EvictionRaisesAllFloors) {
                self.segments.values_mut().for_each(raise);
            }
        }
        if self.records.capacity() > 4 * self.records.len() {
            self.records.shrink_to(2 * self.records.len());
        }
    }

    /// Ends the subscriptions that were not renewed, and drops their changes and boundaries.
    pub(crate) fn expire(&mut self, now: Instant) {
        let (mut kept, mut has_ended) = (Vec::<(Bytes, Segment)>::new(), false);
        for (start, mut segment) in std::mem::take(&mut self.segments) {
            has_ended |= segment.fill.is_idle() && segment.end() <= now && segment.floor.take().is_some();
            let last = kept.last_mut().map(|(_, last)| last).filter(|last| last.floor.is_some());
            match (last, segment.floor) {
                (None, None) => {}
                (Some(last), Some(_))
                    if segment.boundary_until <= now && last.fill == segment.fill && last.fill.is_idle() =>
                {
                    (last.floor, last.until) = (last.floor.max(segment.floor), last.until.max(segment.until));
                    last.presumed_until = last.presumed_until.max(segment.presumed_until);
                }
                _ => kept.push((start, segment)),
            }
        }
        self.segments = kept.into_iter().collect();
        self.boundary_bytes = self.segments.keys().map(|start| OVERHEAD_BYTES + start.len()).sum();
        if has_ended || !self.is_subscribed() {
            let mut records = Vec::from(std::mem::take(&mut self.records));
            records.retain(|record| self.wants(&record.position.0));
            self.set_records(records);
        }
    }

    /// Removes the changes of a range that moves to another group, and returns them with the subscriptions.
    pub(crate) fn split_off(&mut self, range: &KeyRange) -> Self {
        let (inside, outside) = self.records.drain(..).partition(|record| range.contains(&record.position));
        self.set_records(outside);
        let mut moved = Self { segments: self.segments.clone(), records: VecDeque::new(), served: None, ..*self };
        moved.set_records(inside.or_bug(Bug::FeedMovesWithoutChanges, Vec::new));
        moved
    }

    /// Takes over the history of `range` from the feed of its previous owner. `revision` and `level` are those of the
    /// new owner, whose log time is `offset_micros` ahead.
    pub(crate) fn import(
        &mut self,
        source: &mut Self,
        range: &KeyRange,
        revision: Version,
        level: FeatureLevel,
        offset_micros: i64,
    ) {
        if !self.is_subscribed() && !source.is_subscribed() {
            return;
        }
        let mut moved = source.split_off(range);
        let until = self.segments.values().chain(moved.segments.values()).map(Segment::end).max().unwrap_or_default();
        for at in [&Position::first(), &range.start, &range.end] {
            self.cut(at, until);
            moved.cut(at, until);
        }
        self.segments.retain(|start, _| !range.contains_bytes(start));
        for (start, segment) in moved.segments.into_iter().filter(|(start, _)| range.contains_bytes(start)) {
            // The source's revision may have risen after it sealed the range, which has no changes that high.
            let floor = segment.floor.map(|floor| floor.min(revision));
            let floor = floor.or_bug(Bug::ImportedRangeCountsAsComplete, || Some(Version(0)));
            self.segments.insert(start, Segment { floor, ..segment });
        }
        moved.records.iter_mut().for_each(|record| super::ttl::shift(&mut record.change.kind, offset_micros, level));
        let own = self.records.drain(..).filter(|record| !range.contains(&record.position));
        let mut records: Vec<Record> = own.chain(moved.records).collect();
        records.sort_by_key(|record| record.change.revision);
        self.set_records(records);
    }

    fn set_records(&mut self, mut records: Vec<Record>) {
        records.shrink_to_fit();
        self.bytes = records.iter().map(Record::weight).sum();
        self.records = records.into();
    }

    fn segment(&self, position: &[u8]) -> Segment {
        let mut earlier = self.segments.range::<[u8], _>((Bound::Unbounded, Bound::Included(position)));
        earlier.next_back().map(|(_, segment)| *segment).unwrap_or_default()
    }

    /// Ensures that a segment starts at `at`.
    fn cut(&mut self, at: &Position, boundary_until: Instant) {
        if let Some(segment) = self.segments.get_mut(&at.0) {
            segment.boundary_until = segment.boundary_until.max(boundary_until);
        } else {
            self.boundary_bytes += OVERHEAD_BYTES + at.0.len();
            self.segments.insert(at.detached().0, Segment { boundary_until, ..self.segment(&at.0) });
        }
    }
}

fn upper(to: &Option<Position>) -> Bound<&[u8]> {
    to.as_ref().map_or(Bound::Unbounded, |to| Bound::Excluded(&to.0[..]))
}
