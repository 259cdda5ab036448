//! Copies changes and subscriptions from one replica's feed to another's.
//!
//! A page states all changes of some spans between two revisions. The receiver lowers a floor only if that interval
//! reaches up to the floor, so its feed never has a gap.

use super::{Feed, Fill, MAX_BOUNDARY_BYTES, Record, Segment, upper};
use crate::group::GroupState;
use crate::planted::{Bug, OrBug};
use crate::ring::Position;
use crate::serving::MAX_EXAMINED;
use crate::time::{Instant, nanos};
use crate::types::Version;
use crate::watch::{Change, HistoryPage, Piece, Span, is_before};
use std::ops::Bound;
use std::time::Duration;

impl Feed {
    /// Returns true if a backfill may still lower a floor in a non-empty span.
    pub(crate) fn is_filling(&self, span: &Span) -> bool {
        self.parts(span).any(|(_, segment)| !segment.fill.is_idle())
    }

    /// Selects the segments of a round: the new ones, and optionally the presumed ones. Returns true if it has selected
    /// a presumed one.
    pub(crate) fn begin_round(&mut self, with_presumed: bool, now: Instant) -> bool {
        self.has_new_segments = false;
        let mut has_presumed = false;
        for segment in self.segments.values_mut() {
            let is_presumed = with_presumed && now < segment.presumed_until;
            if is_presumed || segment.fill == Fill::New {
                segment.fill = Fill::Running;
            }
            // A round that starts again continues the restore, although its first page has ended the presumption.
            has_presumed |=
                is_presumed || with_presumed && segment.fill == Fill::Running && segment.presumed_until > Instant(0);
        }
        has_presumed
    }

    pub(crate) fn end_round(&mut self) {
        self.segments.values_mut().filter(|it| it.fill == Fill::Running).for_each(|it| it.fill = Fill::Done);
    }

    /// Returns the served spans of the round whose floors are at most `through`.
    pub(crate) fn wanted(&self, state: &GroupState, through: Version) -> Vec<(Span, Version)> {
        let served = served_spans(state);
        let running = served.iter().flat_map(|span| self.parts(span)).filter(|(_, it)| it.fill == Fill::Running);
        running.filter_map(|(span, segment)| Some((span, segment.floor.filter(|floor| *floor <= through)?))).collect()
    }

    /// Returns the newest of the requested changes. Returns `None` if the request is malformed, or if this replica does
    /// not serve all spans or has not reached their floors.
    pub(crate) fn page(
        &self,
        state: &GroupState,
        floors: &[(Span, Version)],
        max_bytes: usize,
        now: Instant,
    ) -> Option<HistoryPage> {
        let is_served = |(from, to): &Span| {
            state.served_until(from).is_some_and(|end| end.is_none_or(|end| !is_before(&end, to.as_ref())))
        };
        if !are_ordered(floors.iter().map(|(span, _)| span))
            || !floors.iter().all(|(span, floor)| is_served(span) && *floor <= state.revision)
        {
            return None;
        }
        let mut page = HistoryPage::default();
        for (span, through) in floors {
            page.pieces.extend(self.parts(span).map(|(span, segment)| Piece {
                span,
                floor: segment.floor.unwrap_or(*through),
                through: *through,
                subscribed_nanos: nanos(segment.until.since(now)),
                presumed_nanos: nanos(segment.presumed_until.since(now)),
            }));
        }
        let (mut bytes, mut last, mut covered) = (0, None, Vec::new());
        for (examined, record) in self.records.range(self.indexes(&page.pieces)).rev().enumerate() {
            let revision = record.change.revision;
            if last.is_some_and(|last| revision < last) && (bytes >= max_bytes || examined >= MAX_EXAMINED) {
                let floor = revision.or_bug(Bug::HistoryPageKeepsFloor, || Version(0));
                page.pieces.iter_mut().for_each(|piece| piece.floor = piece.floor.max(floor));
                page.rest = Some(revision);
                break;
            }
            last = Some(revision);
            if covers(&page.pieces, record) {
                bytes += record.change.weight() + record.attributes.meta().len();
                covered.push(record);
            }
        }
        page.changes = covered.iter().rev().map(|record| record.change.clone()).collect();
        page.attributes = covered.iter().rev().map(|record| record.attributes.clone()).collect();
        Some(page)
    }

    /// Adds a page's changes and subscriptions. The replica must serve the same positions as at the request.
    pub(crate) fn prepend(&mut self, page: HistoryPage, now: Instant) {
        if !are_ordered(page.pieces.iter().map(|piece| &piece.span)) {
            return;
        }
        let mut gained = Vec::new();
        page.pieces.iter().for_each(|piece| self.lower_floors(piece, &mut gained, now));
        let copies = page.changes.into_iter().enumerate().map(|(at, Change { key, version, revision, kind })| {
            Record::new(&key.position().0, version, revision, kind, page.attributes.get(at).clone())
        });
        let indexes = self.indexes(&gained);
        self.records.rotate_left(indexes.start);
        let mut records: Vec<Record> = self.records.drain(..indexes.len()).collect();
        self.bytes -= records.iter().map(Record::weight).sum::<usize>();
        // A feed can hold some changes below a floor, which the page repeats.
        records.retain(|record| !covers(&gained, record));
        records.extend(copies.filter(|record| covers(&gained, record)));
        records.sort_by_key(|record| record.change.revision);
        self.bytes += records.iter().map(Record::weight).sum::<usize>();
        records.into_iter().rev().for_each(|record| self.records.push_front(record));
        self.records.rotate_right(indexes.start);
    }

    /// Updates the segments of a piece, and adds the intervals by which their floors have fallen to `gained`.
    fn lower_floors(&mut self, piece: &Piece, gained: &mut Vec<Piece>, now: Instant) {
        let ((from, to), after) = (&piece.span, |nanos| now.after(Duration::from_nanos(nanos)));
        let has_boundaries = to.iter().chain([from]).all(|at| self.segments.contains_key(&at.0));
        if self.boundary_bytes >= MAX_BOUNDARY_BYTES && !has_boundaries {
            return;
        }
        to.iter().chain([from]).for_each(|at| self.cut(at, after(piece.subscribed_nanos.max(piece.presumed_nanos))));
        for (span, mut segment) in self.parts(&piece.span).collect::<Vec<_>>() {
            segment.until = segment.until.max(after(piece.subscribed_nanos));
            segment.presumed_until = segment.presumed_until.min(after(piece.presumed_nanos));
            if let Some(through) = segment.floor.filter(|floor| piece.floor < *floor && *floor <= piece.through) {
                segment.floor = Some(piece.floor);
                gained.push(Piece { span: span.clone(), through, ..*piece });
            }
            self.segments.insert(span.0.0, segment);
        }
    }

    /// Cuts a non-empty span at the boundaries of the segments.
    fn parts(&self, (from, to): &Span) -> impl Iterator<Item = (Span, Segment)> {
        let later = self.segments.range::<[u8], _>((Bound::Excluded(&from.0[..]), upper(to)));
        let later = later.map(|(start, segment)| (Position(start.clone()), *segment));
        let ends = later.clone().map(|(start, _)| Some(start)).chain([to.clone()]);
        let starts = [(from.clone(), self.segment(&from.0))].into_iter().chain(later);
        starts.zip(ends).map(|((from, segment), to)| ((from, to), segment))
    }

    /// Returns the indexes of the records whose revisions the pieces may cover.
    fn indexes(&self, pieces: &[Piece]) -> std::ops::Range<usize> {
        let pieces = pieces.iter().filter(|piece| piece.floor < piece.through);
        let index = |revision| self.records.partition_point(|record| Some(record.change.revision) <= revision);
        index(pieces.clone().map(|piece| piece.floor).min())..index(pieces.map(|piece| piece.through).max())
    }
}

fn covers(pieces: &[Piece], Record { position, change, .. }: &Record) -> bool {
    pieces[..pieces.partition_point(|piece| piece.span.0 <= *position)].last().is_some_and(|piece| {
        is_before(position, piece.span.1.as_ref()) && piece.floor < change.revision && change.revision <= piece.through
    })
}

/// Returns true if the spans are non-empty, disjoint and in ring order.
fn are_ordered<'a>(mut spans: impl Iterator<Item = &'a Span> + Clone) -> bool {
    spans.clone().is_sorted_by(|a, b| !is_before(&b.0, a.1.as_ref()))
        && spans.all(|(from, to)| is_before(from, to.as_ref()))
}

/// Returns the positions that a group serves, in ring order.
fn served_spans(state: &GroupState) -> Vec<Span> {
    let starts = [Position::first(), state.range.start.clone()].into_iter();
    let starts = starts.chain(state.sealed().map(|sealed| sealed.end.clone()));
    let mut spans: Vec<Span> = starts.filter_map(|from| state.served_until(&from).map(|to| (from, to))).collect();
    spans.sort();
    spans.dedup_by(|later, earlier| later.1 == earlier.1);
    spans
}
