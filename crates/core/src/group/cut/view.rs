//! One group's data at the time of a cut.

use crate::attributes::OnEnd;
use crate::cut::CutCursor;
use crate::group::date::{StoredDate, date_of_write};
use crate::group::layout::{self, KEYSPACE_PREFIX, Keyspace, corrupt};
use crate::group::tablets::{Location, MAX_DEADLINE};
use crate::group::value::{Extras, NewValue, ValueHeader};
use crate::group::{StateMachine, TabletMap, read_watched_page};
use crate::planted::{Bug, OrBug};
use crate::scan::{Page, PageLimits, Scan};
use crate::store::{RangeScan, Store, StoreError, Visit};
use crate::time::{LogTime, Wall};
use crate::txn::{Action, Decision, TxnId, parse_number};
use crate::types::Version;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Bound;

/// A write of a committed transaction that the store holds only as an intent.
#[derive(Debug)]
struct CommittedWrite {
    action: Action,
    version: Version,
    location: Location,
    modified: StoredDate,
}

/// A pinned view of the store, with everything that is needed to read it after the replica has changed or gone.
#[derive(Debug)]
pub struct CutView<V> {
    view: V,
    pub(crate) tablets: TabletMap,
    log_time: LogTime,
    /// The keys of a range cut.
    range: Option<Scan>,
    /// The writes that pages show on top of `view`, by store key.
    writes: BTreeMap<Vec<u8>, CommittedWrite>,
}

impl<V> CutView<V> {
    /// Pins the current state of `machine`, whose last entry has the clock reading `wall`.
    pub(crate) fn pin<S: Store<View = V>>(
        machine: &StateMachine<S>,
        range: Option<Scan>,
        decisions: &[(TxnId, Decision)],
        wall: Wall,
    ) -> Self {
        let level = machine.state().feature_level;
        let date = date_of_write(level, machine.state().log_time, wall);
        let (tablets, decisions) = (machine.readable_tablets(), BTreeMap::from_iter(decisions.iter().copied()));
        let intents = machine.transactions().intents();
        let writes =
            intents.filter(|it| range.as_ref().is_none_or(|range| range.contains(&it.key))).filter_map(|intent| {
                let (decision, position) = (*decisions.get(&intent.id)?, intent.key.position());
                let action = intent.committed_write(decision);
                let action = action.or_bug(Bug::CutAppliesLateIntent, || intent.write(decision.branch))?.clone();
                let location = tablets.find(&position.0)?.location();
                let at = layout::data_key(location.tablet, Keyspace::Values, &position.0);
                let modified = StoredDate::new(date, level, location);
                Some((at, CommittedWrite { action, version: decision.version, location, modified }))
            });
        let writes = writes.collect();
        Self { writes, view: machine.store().view(), tablets, log_time: machine.state().log_time, range }
    }
}

impl<V: RangeScan> CutView<V> {
    /// Reads the page at `cursor`. Returns `None` if the cursor is outside the view's range. Each row has the TTL that
    /// remained at the time of the cut. No cursor reaches beyond the keys of a range cut.
    pub fn read(&self, cursor: &CutCursor, limits: PageLimits) -> Result<Option<Page>, StoreError> {
        let range = self.range.as_ref().or_bug(Bug::RangeCutTrustsCursor, || None);
        let scan = range.map_or_else(|| cursor.scan(), |range| range.clipped(cursor.scan().span()));
        read_watched_page(&Resolved(self), &self.tablets, &scan, limits, self.log_time)
    }
}

/// The records that a view would have after its committed transactions were resolved. In a cut of the whole ring,
/// its sessions have ended too.
struct Resolved<'a, V>(&'a CutView<V>);

impl<V: RangeScan> RangeScan for Resolved<'_, V> {
    fn scan_range(
        &self,
        start: &[u8],
        end: &[u8],
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Visit,
    ) -> Result<(), StoreError> {
        assert!(!reverse, "cuts are read in ring order");
        let CutView { view, log_time, writes, .. } = self.0;
        let writes = writes.range::<[u8], _>((Bound::Included(start), Bound::Unbounded));
        let mut writes = writes.map(|(at, write)| (&at[..], write)).take_while(|(at, _)| *at < end).peekable();
        let mut visit =
            |at: &[u8], record: &[u8]| self.after_session(at, record).map_or(Visit::Continue, |it| visit(at, &it));
        // Visits the new keys before a stored pair, and then that pair. `None` stands for the end of the range.
        let mut advance = |stored: Option<(&[u8], &[u8])>| {
            while let Some((at, write)) = writes.next_if(|(at, _)| stored.is_none_or(|(key, _)| *at <= key)) {
                let replaced = stored.filter(|(key, _)| *key == at).map(|(_, record)| record);
                let record = write.record(replaced, *log_time)?;
                let record = record.filter(|_| true.or_bug(Bug::CutOmitsNewKey, || replaced.is_some()));
                let next = record.map_or(Visit::Continue, |record| visit(at, &record));
                if next == Visit::Stop || replaced.is_some() {
                    return Ok(next);
                }
            }
            Ok(stored.map_or(Visit::Stop, |(key, record)| visit(key, record)))
        };
        let mut last: Result<Visit, StoreError> = Ok(Visit::Continue);
        view.scan_range(start, end, false, &mut |key, record| {
            last = advance(Some((key, record)));
            *last.as_ref().unwrap_or(&Visit::Stop)
        })?;
        if last? == Visit::Continue {
            advance(None)?;
        }
        Ok(())
    }
}

impl<V> Resolved<'_, V> {
    /// Returns what the end of its session would leave of the record at the store key `at`.
    fn after_session<'r>(&self, at: &[u8], record: &'r [u8]) -> Option<Cow<'r, [u8]>> {
        if self.0.range.is_some() {
            return Some(record.into());
        }
        let bound = ValueHeader::parse(record).filter(|(header, _)| header.extras.session.is_some());
        let Some((mut header, payload_at)) = bound.or_bug(Bug::CutIncludesSessionKeys, || None) else {
            return Some(record.into());
        };
        if header.extras.on_end == OnEnd::Keep {
            header.extras = header.extras.unbound();
        } else {
            // The binding stays visible. It tells a continuous backup that the TTL has not begun to run.
            let (ttl_ms, piece) = (header.extras.on_end.ttl_ms()?, self.0.tablets.find(&at[KEYSPACE_PREFIX..])?);
            header.deadline = Some(deadline(piece.location(), self.0.log_time, ttl_ms));
        }
        let mut changed = Vec::new();
        header.put_record(&record[payload_at..], &mut changed);
        Some(changed.into())
    }
}

/// Returns the stored deadline of a TTL that begins at the log time `now`.
fn deadline(location: Location, now: LogTime, ttl_ms: u64) -> LogTime {
    location.stored_time(now.after_micros(ttl_ms.saturating_mul(1_000)).min(MAX_DEADLINE))
}

impl CommittedWrite {
    /// Returns the record that a `Resolve` at the log time `now` would store in place of `stored`.
    fn record(&self, stored: Option<&[u8]>, now: LogTime) -> Result<Option<Vec<u8>>, StoreError> {
        let deadline_after = |ttl_ms: Option<u64>| Some(deadline(self.location, now, ttl_ms?));
        let record = |payload: &[u8], deadline, extras| {
            let (mut record, modified) = (Vec::new(), self.modified);
            ValueHeader { version: self.version, modified, deadline, queue: Default::default(), extras }
                .put_record(payload, &mut record);
            record
        };
        let counter = |number: i64, deadline| record(number.to_string().as_bytes(), deadline, Extras::default());
        let parse = |stored| ValueHeader::parse(stored).ok_or_else(|| corrupt("a value record"));
        Ok(match (&self.action, stored) {
            (Action::Get, _) => stored.map(<[u8]>::to_vec),
            (Action::Delete, _) => None,
            (put @ (Action::Put { .. } | Action::BoundPut { .. } | Action::ExtendedPut { .. }), _) => {
                let inherited = |stored| parse(stored).map(|(header, _)| header.extras.inherited(header.version));
                let new = NewValue::of(put, || stored.map_or(Ok(Extras::default()), inherited))?;
                Some(record(&new.payload, deadline_after(new.ttl_ms), new.extras))
            }
            (Action::Add { by, ttl_ms }, None) => Some(counter(*by, deadline_after(*ttl_ms))),
            (Action::Add { by, .. }, Some(stored)) => {
                let (header, at) = parse(stored)?;
                let sum = parse_number(&stored[at + header.meta_bytes()..]).and_then(|number| number.checked_add(*by));
                Some(sum.map_or_else(|| stored.to_vec(), |sum| counter(sum, header.deadline)))
            }
        })
    }
}
