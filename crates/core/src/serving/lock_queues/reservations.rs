//! The keys and spans that the waiting commands of one group have reserved.
//!
//! A span is reserved like a long list of shared keys: in order, and only up to the first key that must be waited for.
//! Nothing is ever reserved twice or out of order, so spans add no deadlocks.

use crate::group::txn::TxnTable;
use crate::planted::{Bug, OrBug};
use crate::ring::Key;
use crate::txn::Span;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// A waiter's place in the queue: whether it takes locks, and its arrival number. Requests that take no locks go first.
pub(super) type Ticket = (bool, u64);

#[derive(Debug)]
struct Reservation {
    owner: Ticket,
    /// The first waiter in the order of service that has found the key reserved.
    next: Option<Ticket>,
}

#[derive(Default, Debug)]
pub(super) struct Reservations {
    keys: BTreeMap<Key, Reservation>,
    /// The keys on which proposed `Prepare`s are about to take shared intents.
    shared: BTreeSet<(Key, Ticket)>,
    /// The spans of each waiter, and the key at which it waits. The spans are reserved up to that key.
    spans: BTreeMap<Ticket, (Vec<Span>, Option<Key>)>,
    /// The ticket from which the waiters must be checked again.
    pub(super) recheck_from: Option<Ticket>,
}

impl Reservations {
    /// Returns true if the key is now reserved for `ticket`.
    pub(super) fn reserve(&mut self, key: &Key, ticket: Ticket) -> bool {
        let reservation = self.keys.entry(key.clone()).or_insert(Reservation { owner: ticket, next: None });
        if reservation.owner != ticket {
            reservation.next = reservation.next.into_iter().chain([ticket]).min();
        }
        reservation.owner == ticket
    }

    /// Releases the key if it is reserved for `ticket`. The next waiter for the key is checked before all later ones.
    pub(super) fn release(&mut self, key: &Key, ticket: Ticket) {
        if let Some(reservation) = self.keys.get(key).filter(|reservation| reservation.owner == ticket) {
            self.recheck_from = self.recheck_from.into_iter().chain(reservation.next).min();
            self.keys.remove(key);
        }
        if self.shared.remove(&(key.clone(), ticket)) {
            let waiters = self.keys.get(key).into_iter().flat_map(|it| it.next.into_iter().chain([it.owner]));
            self.recheck_from = waiters.chain(self.recheck_from).min();
        }
    }

    /// Lets other readers have the key. Writers keep waiting, because a blocked `Commit` would lose its place.
    pub(super) fn share(&mut self, key: &Key, ticket: Ticket) {
        self.release(key, ticket);
        self.shared.insert((key.clone(), ticket));
    }

    /// Reserves the spans of `sweep` up to the key `until`, or entirely.
    pub(super) fn reserve_spans(&mut self, sweep: &Sweep, ticket: Ticket, until: Option<&Key>) {
        self.spans.entry(ticket).or_insert_with(|| (sweep.spans.clone(), None)).1 = until.cloned();
    }

    pub(super) fn release_spans(&mut self, sweep: &Sweep, ticket: Ticket) {
        sweep.obstacle.iter().for_each(|key| self.release(key, ticket));
        if self.spans.remove(&ticket).is_some() {
            self.recheck_from = Some(Ticket::default());
        }
    }

    /// Returns true if a waiter other than `ticket` is about to read the key, or has passed it in a span.
    pub(super) fn is_shared(&self, key: &Key, ticket: Ticket) -> bool {
        let has_passed = |(spans, until): &(Vec<Span>, Option<Key>)| {
            spans.iter().any(|it| it.contains(key)) && until.as_ref().is_none_or(|until| key.ring_cmp(until).is_lt())
        };
        self.shared.range((key.clone(), Ticket::default())..).next().is_some_and(|(first, _)| first == key)
            || self.spans.iter().any(|(owner, reserved)| *owner != ticket && has_passed(reserved))
    }
}

/// A waiting `Prepare`'s progress through its spans.
#[derive(Debug)]
pub(super) struct Sweep {
    /// The disjoint spans in ring order.
    pub(super) spans: Vec<Span>,
    /// The last key that the command has passed. `None` once the spans are reserved up to its next own key, because
    /// later waiters rely on that reservation.
    passed: Option<Key>,
    /// The key inside a span at which the command waits, unless it waits at one of its own keys.
    pub(super) obstacle: Option<Key>,
}

impl Sweep {
    pub(super) const fn new(spans: Vec<Span>) -> Self {
        Self { spans, passed: None, obstacle: None }
    }

    /// Notes that the command has passed one of its own keys.
    pub(super) fn pass(&mut self, key: &Key) {
        self.passed = Some(key.clone());
    }

    /// Advances up to the command's `next` own key. Returns false if it must wait at an obstacle: a key that is locked
    /// for writing, reserved or overdue.
    pub(super) fn advance(
        &mut self,
        table: &TxnTable,
        reserved: &mut Reservations,
        ticket: Ticket,
        next: Option<&Key>,
    ) -> bool {
        loop {
            let Some(passed) = &self.passed else { return true };
            let Some(span) = self.spans.iter().find(|span| span.contains(passed)) else { return true };
            let (from, end) = (Bound::Excluded(passed), next.filter(|next| span.contains(next)).unwrap_or(&span.end));
            let Some(key) = self.obstacle.take().or_else(|| {
                let queued = reserved.keys.range((from, Bound::Unbounded)).map(|(key, _)| key).next();
                let queued = queued.filter(|key| *key < end).or_bug(Bug::SpansPassWriters, || None);
                [queued, table.first_written(from, end), table.first_overdue(from, end)]
                    .into_iter()
                    .flatten()
                    .min()
                    .cloned()
            }) else {
                self.passed = None;
                return true;
            };
            let is_overdue = table.first_overdue(Bound::Included(&key), end) == Some(&key);
            if !reserved.reserve(&key, ticket) || table.conflicts(&key, false) || is_overdue {
                self.obstacle = Some(key);
                return false;
            }
            // The reservation of the span takes over.
            reserved.release(&key, ticket);
            self.passed = Some(key);
        }
    }
}
