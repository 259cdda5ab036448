//! Reads a cut in small pages, renews it, and passes its rows to the oracle.

use super::clients::{Delayed, Task};
use crate::history::Time;
use crate::invariants::{CheckResult, InvariantViolation, require};
use crate::plan::{MILLISECOND, SECOND};
use crate::txn::calls::{OpenCall, Request, Response, Sender};
use crate::txn::specification::{Rows, listed_rows};
use crate::world::World;
use scatter_core::cut::{Cut, CutAction, CutCursor, CutScope, PageSources};
use scatter_core::ring::Position;
use scatter_core::scan::{Page, PageLimits, Scan};
use scatter_core::types::{NodeId, Version};
use std::ops::RangeInclusive;

/// The time after which a reader asks the next node for a page.
const NODE_TIMEOUT: Time = SECOND / 2;

/// The search for one page.
#[derive(Debug)]
struct Search {
    cursor: CutCursor,
    sources: PageSources,
    since: Time,
}

#[derive(Debug)]
pub(super) struct Reader {
    scope: Option<CutScope>,
    search: Search,
    /// The parts that the reader has not begun.
    parts: Vec<CutCursor>,
    rows: Rows,
    version: Version,
    /// The oracle's moments between the request and the reply.
    moments: RangeInclusive<usize>,
    range_starts: Vec<Position>,
    is_under_faults: bool,
    renewed_at: Time,
    renewals: u32,
}

impl Reader {
    /// I86: a page advances its cursor, and each key appears once, in its own part.
    fn add(&mut self, page: &Page) -> CheckResult {
        let cursor = &self.search.cursor;
        let next = cursor.after(page);
        require(86, next.is_none_or(|next| next.from > cursor.from), || format!("no progress at {cursor:?}"))?;
        for (key, row) in listed_rows(&page.rows) {
            let is_inside = cursor.from <= key.position() && cursor.to.as_ref().is_none_or(|to| key.position() < *to);
            require(86, is_inside && !self.rows.contains_key(&key), || format!("{key:?} appears at {cursor:?}"))?;
            self.rows.insert(key, row);
        }
        Ok(())
    }
}

impl World {
    /// I86: the parts of a cut cover the ring or its range in order.
    pub(super) fn begin_reading(&mut self, client: usize, cut: Cut, since: usize) -> Result<Task, InvariantViolation> {
        let mut parts: Vec<CutCursor> = cut.parts.into_iter().map(|part| part.cursor).collect();
        let scope = self.txn.cuts.clients[client].script.scope.clone();
        let (from, to) = scope.as_ref().map_or_else(Scan::all, |scope| scope.scan.clone()).span();
        let starts = parts.iter().map(|part| Some(part.from.clone())).chain([to]);
        let ends = [Some(from)].into_iter().chain(parts.iter().map(|part| part.to.clone()));
        require(86, starts.eq(ends), || format!("the parts {parts:?} do not cover {scope:?}"))?;
        self.txn.random.shuffle(&mut parts);
        let reader = Reader {
            scope,
            search: self.search_for(parts.swap_remove(0)),
            parts,
            rows: Rows::new(),
            version: cut.version,
            moments: since..=self.txn.oracle.moment(),
            range_starts: self.range_starts(),
            is_under_faults: !self.nemesis.stopped,
            renewed_at: self.now,
            renewals: 0,
        };
        self.request_cut_page(client, reader)
    }

    fn search_for(&mut self, cursor: CutCursor) -> Search {
        Search { sources: PageSources::new(&cursor, |_| self.txn.random.below(3)), cursor, since: self.now }
    }

    fn request_cut_page(&mut self, client: usize, mut reader: Reader) -> Result<Task, InvariantViolation> {
        let script = self.txn.cuts.clients[client].script.clone();
        let Search { cursor, sources, since } = &reader.search;
        let Some(node) = sources.current() else {
            cursor.nodes.iter().try_for_each(|node| self.check_view_may_be_missing(*node, &reader.search))?;
            self.txn.cuts.counts.lost += 1;
            return Ok(self.end_reading(client, &reader, Task::Failed));
        };
        if self.now > since + script.timeout {
            return Ok(self.end_reading(client, &reader, Task::Failed));
        }
        if !script.abandons && self.now > reader.renewed_at + script.ttl / 4 {
            (reader.renewed_at, reader.renewals) = (self.now, reader.renewals + 1);
            let ttl_ms = (script.ttl / MILLISECOND) as u32 + reader.renewals;
            self.start_sweep(CutAction::Renew { id: cursor.id, ttl_ms }.within(script.scope.as_ref()));
        }
        let [rows, bytes, records] = [6, 16_000, 12].map(|most| self.txn.random.between(1, most) as u32);
        let limits = PageLimits { rows, bytes, records, keys_only: false };
        let request = Request::CutPage(node, script.scope.clone(), cursor.clone(), limits);
        let delay = MILLISECOND + self.txn.random.below(script.think_time);
        let deadline = self.now + delay + NODE_TIMEOUT;
        let call = OpenCall::new(Sender::CutClient(client), cursor.from.clone(), request, deadline);
        self.send_unless_delayed(client, Some(Delayed::Pages), call, delay);
        Ok(Task::Read(reader))
    }

    pub(super) fn on_cut_page(
        &mut self,
        client: usize,
        mut reader: Reader,
        response: Option<Response>,
    ) -> Result<Task, InvariantViolation> {
        match (response, reader.search.sources.current()) {
            (Some(Response::Page(page)), _) => {
                reader.add(&page)?;
                let Some(cursor) = reader.search.cursor.after(&page).or_else(|| reader.parts.pop()) else {
                    self.check_complete_cut(&reader)?;
                    if let Some(mark) = &mut self.txn.cuts.clients[client].mark {
                        mark.rows.clone_from(&reader.rows);
                    }
                    return Ok(self.end_reading(client, &reader, Task::Succeeded));
                };
                reader.search = self.search_for(cursor);
            }
            (Some(Response::Missing(missing)), Some(node)) => {
                self.check_view_may_be_missing(node, &reader.search)?;
                reader.search.sources.on_failure(Some(missing));
            }
            _ => reader.search.sources.on_failure(None),
        }
        self.request_cut_page(client, reader)
    }

    /// I88: a reader does not miss a view that `node` had to keep during the whole search.
    fn check_view_may_be_missing(&self, node: NodeId, Search { cursor, since, .. }: &Search) -> CheckResult {
        let host = self.directory[&node];
        let process = self.hosts[host].process.as_ref().filter(|process| process.node.id() == node);
        let is_required = process.is_some_and(|process| process.txn.pinned.must_keep(cursor, *since, self.now));
        require(88, !is_required, || format!("the view of {cursor:?} on host {host} is reported as missing"))
    }

    fn check_complete_cut(&mut self, reader: &Reader) -> CheckResult {
        let have_ranges_changed = reader.range_starts != self.range_starts();
        let cuts = &mut self.txn.cuts;
        cuts.counts.checked += 1;
        cuts.counts.under_faults += u64::from(reader.is_under_faults);
        cuts.counts.with_intents += u64::from(cuts.with_intents.contains(&reader.search.cursor.id));
        cuts.counts.across_range_changes += u64::from(have_ranges_changed);
        if let Some(scope) = &reader.scope {
            self.txn.counts.count("range cuts", 1);
            return self.txn.oracle.check_range_cut(reader.moments.clone(), &reader.rows, &scope.scan);
        }
        let kept = reader.rows.iter().filter(|(key, row)| self.txn.oracle.journal.on_end(key, row.version).is_some());
        kept.for_each(|_| self.txn.counts.count("kept keys in cuts", 1));
        self.txn.oracle.check_cut(reader.moments.clone(), &reader.rows, reader.version)
    }

    fn end_reading(&mut self, client: usize, reader: &Reader, ending: Task) -> Task {
        self.note([56, client as u64, 2], || format!("CutClient({client}) stops reading: {ending:?}"));
        if !self.txn.cuts.clients[client].script.abandons {
            self.start_sweep(CutAction::Free { id: reader.search.cursor.id }.within(reader.scope.as_ref()));
        }
        ending
    }
}
