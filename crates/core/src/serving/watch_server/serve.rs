//! Answers one poll from a replica's current state.

use super::backfill::initial_fill;
use crate::group::{GroupState, StateMachine, TabletMap, read_watched_page};
use crate::planted::{Bug, OrBug};
use crate::ring::{Key, Position};
use crate::scan::{Page, PageLimits, Row, Scan};
use crate::store::{RangeScan, Store, StoreError};
use crate::time::{Instant, LogTime};
use crate::types::FeatureLevel;
use crate::types::Version;
use crate::watch::{
    Batch, Change, ChangeKind, Cursor, Feed, MIN_RETENTION, Poll, PollReply, Query, SHORT_WAIT, Span, WatchLimits,
    is_before,
};
use bytes::Bytes;
use std::cell::LazyCell;

/// The number of changes that one poll examines, including those of other keys. It bounds the pause of the applier.
/// After a merge, a poll continues to the end of a gap in which only other keys have changed.
pub(crate) const MAX_EXAMINED: usize = 20_000;

/// The reason why a node does not answer a poll.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PollError {
    /// The poll's first position is sealed or belongs to another group, or the group is below the floor.
    NotServed,
    /// The replica is still copying changes that the poll may need from the other voters.
    Backfilling,
    /// The node holds [`super::MAX_PARKED_BYTES`] of polls.
    Full,
    /// The poll's range is empty or reversed.
    Malformed,
}

/// The answer to a poll.
#[derive(Debug)]
pub enum Served<V> {
    /// The reply is ready.
    Reply(PollReply),
    /// The reply must be read from the store, which any thread may do.
    Listing(Listing<V>),
}

impl<V> Served<V> {
    /// Makes the answer report the TTLs that remain at the log time `now`. The state machine knows only the time of its
    /// last entry, and a feed holds the TTL that a key had when it was written.
    #[must_use]
    pub fn with_ttls_at(mut self, now: LogTime) -> Self {
        match &mut self {
            Self::Listing(listing) => listing.log_time = listing.log_time.max(now),
            Self::Reply(reply) => {
                for change in reply.batch.iter_mut().flat_map(|batch| &mut batch.changes) {
                    crate::watch::ttl::make_remaining(&mut change.kind, now);
                }
            }
        }
        self
    }
}

/// A view of the store that was pinned together with the group's revision.
#[derive(Debug)]
pub struct Listing<V> {
    view: V,
    tablets: TabletMap,
    scan: Scan,
    limits: PageLimits,
    log_time: LogTime,
    through: Version,
    reply: PollReply,
}

impl<V: RangeScan> Listing<V> {
    /// Reads the page. It ignores intents, because their writes follow as changes.
    pub fn read(self) -> Result<PollReply, StoreError> {
        let corrupt = |what: &str| StoreError::Corrupt(what.to_owned());
        let page = read_watched_page(&self.view, &self.tablets, &self.scan, self.limits, self.log_time)?;
        let Page { rows, rest } = page.ok_or_else(|| corrupt("no tablet holds a served position"))?;
        let through = self.through;
        let change = |(Row { key, version, modified, bytes, ttl_ms, value }, attributes): (Row<'_>, _)| {
            let key = Key::new(Bytes::copy_from_slice(key)).map_err(|_| corrupt("a stored key"))?;
            let kind = ChangeKind::Put { value: value.map(Bytes::copy_from_slice), bytes, modified, ttl_ms };
            Ok((Change { key, version, revision: through, kind }, attributes))
        };
        let changes = rows.with_attributes().map(change).collect::<Result<_, StoreError>>()?;
        let to = rest.map(|rest| rest.frontier()).or(self.scan.span().1);
        Ok(PollReply { batch: Some(Batch::new(to, through, changes)), ..self.reply })
    }
}

/// Subscribes the replica to the keys of `poll`, and answers it without waiting.
pub(super) fn serve<S: Store>(
    machine: &mut StateMachine<S>,
    poll: &Poll,
    limits: &WatchLimits,
    now: Instant,
) -> Result<Served<S::View>, PollError> {
    if poll.scan.is_empty() || poll.scan.is_reverse() {
        return Err(PollError::Malformed);
    }
    let (state, from) = (machine.state(), poll.position());
    let (group, head, log_time) = (state.group, state.revision, state.log_time);
    let is_open = state.feature_level >= FeatureLevel::FLOOR;
    let group_end = state.served_until(&from).filter(|_| is_open).ok_or(PollError::NotServed)?;
    let group_end = group_end.into_iter().chain(former_group_end(&machine.feed, state, poll)).min();
    let scan = poll.scan.clipped((from, group_end.clone().or_bug(Bug::PollPassesGroupEnd, || None)));
    if poll.query.is_read() {
        // Lookups of absent keys are numerous, and would use up the room for subscriptions.
        let retention = if poll.scan.single_key().is_some() { MIN_RETENTION } else { limits.retention };
        machine.feed.subscribe_reader(&scan.span(), head, now.after(retention));
    } else {
        let fill = initial_fill(machine);
        machine.feed.subscribe(&scan.span(), head, now.after(limits.retention), fill);
    }
    let is_short = u128::from(poll.wait_ms) <= SHORT_WAIT.as_millis();
    let oldest_intent = if is_short { machine.transactions().oldest_exclusive_intent(&scan) } else { Some(Version(0)) };
    let gap_end = machine.state().history.gaps.end();
    let reply = PollReply { group, group_end, head, oldest_intent, gap_end, batch: None };
    let through = match poll.query {
        // An intent may belong to an acknowledged transaction, which counts as a change.
        Query::ReadPart { .. } if oldest_intent.is_none() => {
            // An index that is inside any group's gap would wake its long polls at once.
            unchanged_since(&machine.feed, &scan).unwrap_or(head).max(gap_end).min(head)
        }
        _ => head,
    };
    let batch = match &poll.query {
        Query::Start | Query::Read { rows: false } | Query::ReadPart { rows: false } => {
            Some(Batch::new(scan.span().1, through, Vec::new()))
        }
        Query::Changes { after } => {
            read_changes(&machine.feed, machine.state(), &scan, after, poll.keys_only, limits.reply_bytes)
        }
        Query::List | Query::Read { rows: true } | Query::ReadPart { rows: true } => {
            let limits = PageLimits { bytes: limits.reply_bytes, keys_only: poll.keys_only, ..PageLimits::default() };
            let (view, tablets) = (machine.store().view(), machine.readable_tablets());
            return Ok(Served::Listing(Listing { view, tablets, scan, limits, log_time, through, reply }));
        }
    };
    if batch.is_none() && machine.feed.is_filling(&scan.span()) {
        return Err(PollError::Backfilling);
    }
    Ok(Served::Reply(PollReply { batch, ..reply }))
}

/// Returns the position at which a poll must end as if its group had not merged.
///
/// A reply gives one revision to all its positions. If it had changes from inside a gap of only some of them, a cursor
/// within the reply would look like one of a lost history. One side of the gap's edge therefore passes the gap first.
fn former_group_end(feed: &Feed, state: &GroupState, poll: &Poll) -> Option<Position> {
    let (Query::Changes { after: cursor }, span) = (&poll.query, poll.scan.span()) else { return None };
    let cursor = LazyCell::new(|| cursor.within(&span));
    let edges = state.history.gaps.edges(&span).filter(|(edge, after, until)| {
        let behind = || cursor.spans().filter(|(_, revision)| *revision < Some(*until));
        behind().any(|((from, _), _)| from < **edge)
            && behind().any(|((_, to), _)| is_before(edge, to.as_ref()))
            && feed.after(*after).next().is_some_and(|record| record.change.revision <= *until)
    });
    edges.map(|(edge, ..)| edge).min().cloned().or_bug(Bug::ReplyEndsInGap, || None)
}

/// Returns a revision above which the feed is complete and has no change of `scan`.
fn unchanged_since(feed: &Feed, scan: &Scan) -> Option<Version> {
    let floor = feed.highest_floor(&scan.span())?;
    let mut newest_first = feed.after(floor).rev().enumerate();
    let last = newest_first.find(|(examined, record)| *examined >= MAX_EXAMINED || scan.covers(&record.position));
    Some(last.map_or(floor, |(_, record)| record.change.revision))
}

/// Returns true if a cursor at `revision` belongs to the group's history, and the feed has all later changes of `span`.
fn can_resume(feed: &Feed, state: &GroupState, span: &Span, revision: Version) -> bool {
    let equivalent = state.history.gaps.skip(span, revision);
    revision <= state.revision && equivalent.is_some_and(|revision| feed.is_complete(span, revision))
}

/// Returns the changes after a cursor, or `None` if the replica cannot resume it.
fn read_changes(
    feed: &Feed,
    state: &GroupState,
    scan: &Scan,
    after: &Cursor,
    keys_only: bool,
    max_bytes: u32,
) -> Option<Batch> {
    let (after, head) = (after.within(&scan.span()), state.revision);
    let mut through = head;
    for (span, revision) in after.spans() {
        through = through.min(revision.filter(|it| can_resume(feed, state, &scan.within(span), *it))?);
    }
    let (mut changes, mut bytes, to) = (Vec::new(), 0, scan.span().1);
    for (examined, record) in feed.after(through).enumerate() {
        let starts_command = (record.change.revision > through).or_bug(Bug::ReplyCutsCommand, || true);
        let is_full = bytes >= max_bytes as usize || examined >= MAX_EXAMINED;
        // A reply that ended inside a gap would be taken for one of a lost history.
        let may_end = || {
            let mut raised = after.spans().filter(|(_, revision)| *revision < Some(through));
            raised.all(|(span, _)| state.history.gaps.skip(&scan.within(span), through).is_some())
        };
        if starts_command && is_full && may_end() {
            return Some(Batch::new(to, through, changes));
        }
        through = record.change.revision;
        let is_new = || (Some(through) > after.at(&record.position)).or_bug(Bug::LowestMarkUsed, || true);
        if scan.covers(&record.position) && is_new() {
            let mut change = record.change.clone();
            if keys_only && let ChangeKind::Put { value, .. } = &mut change.kind {
                *value = None;
            }
            bytes += change.weight() + record.attributes.meta().len();
            changes.push((change, record.attributes.clone()));
        }
    }
    Some(Batch::new(to, head, changes))
}
