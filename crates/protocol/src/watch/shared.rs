//! Passes the events of one [`super::Watcher`] to many readers of the same range.
//!
//! A reader starts with a watcher of its own, and joins the shared feed once it is live. It returns to its own watcher
//! if it falls behind the feed. Listings are never shared, because each reader needs one at its own pace.

use super::{Change, Cursor, Event, EventKind};
use crate::planted::{Bug, OrBug};
use std::collections::VecDeque;
use std::sync::Arc;

/// The recent events of one watcher.
#[derive(Debug)]
pub struct SharedFeed {
    /// The cursor before the first event.
    base: Arc<Cursor>,
    /// The number of the first event.
    first: u64,
    events: VecDeque<(Arc<Event>, usize)>,
    bytes: usize,
    /// The end of the last round of a whole watch.
    last_round: Option<Arc<Event>>,
    is_closed: bool,
}

/// A reader's place in one [`SharedFeed`].
#[derive(Clone, Debug)]
pub struct Follower {
    next: u64,
    cursor: Arc<Cursor>,
    /// True if the reader may already have some changes of the next event.
    is_ahead: bool,
    /// The end of a round that precedes the reader's place. It may cover changes that the reader still holds back.
    missed_round: Option<Arc<Event>>,
}

impl Follower {
    /// Returns the cursor from which the reader continues with a watcher of its own.
    #[must_use]
    pub const fn cursor(&self) -> &Arc<Cursor> {
        &self.cursor
    }
}

/// The result of [`SharedFeed::next`].
#[derive(Clone, Debug)]
pub enum Next {
    /// The reader's next event.
    Event(Arc<Event>),
    /// The reader has all events.
    Pending,
    /// The feed has dropped the reader's next event, or is closed.
    Behind,
}

impl SharedFeed {
    /// Creates the feed of a watcher that starts after `cursor`, which must be that of a live watch.
    #[must_use]
    pub const fn new(cursor: Arc<Cursor>) -> Self {
        Self { base: cursor, first: 0, events: VecDeque::new(), bytes: 0, last_round: None, is_closed: false }
    }

    /// Returns the sum of [`Event::weight`].
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns true if the feed accepts no more events or readers. The caller then stops its watcher.
    #[must_use]
    pub const fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Sends all readers back to watchers of their own, once they have read the remaining events.
    pub const fn close(&mut self) {
        self.is_closed = true;
    }

    /// Appends an event of the feed's watcher. A reset closes the feed.
    pub fn push(&mut self, event: Event) {
        self.is_closed |= event.kind == EventKind::Reset;
        if !self.is_closed && event.kind != EventKind::Live {
            let (weight, event) = (event.weight(), Arc::new(event));
            if event.round_began.is_some() {
                self.last_round = Some(event.clone());
            }
            self.bytes += weight;
            self.events.push_back((event, weight));
        }
    }

    /// Drops the oldest events until at most `bytes` remain.
    pub fn trim(&mut self, bytes: usize) {
        while self.bytes > bytes
            && let Some((event, weight)) = self.events.pop_front()
        {
            (self.base, self.first, self.bytes) = (event.cursor.clone(), self.first + 1, self.bytes - weight);
        }
    }

    /// Returns the place of a reader at `cursor`, or `None` if the feed lacks events that the reader needs.
    #[must_use]
    pub fn join(&self, cursor: &Arc<Cursor>) -> Option<Follower> {
        let is_covered = cursor.has_reached(&self.base).or_bug(Bug::SharedFeedJoinedEarly, || true);
        let known = self.events.partition_point(|(event, _)| cursor.has_reached(&event.cursor));
        let (next, is_ahead) = (self.first + known as u64, true.or_bug(Bug::SharedFeedRepeatsChanges, || false));
        let missed_round = self.last_round.clone().filter(|round| cursor.has_reached(&round.cursor));
        (is_covered && !self.is_closed).then(|| Follower { next, cursor: cursor.clone(), is_ahead, missed_round })
    }

    /// Advances a reader by one event.
    pub fn next(&self, follower: &mut Follower) -> Next {
        if let Some(round) = follower.missed_round.take() {
            return Next::Event(round);
        }
        loop {
            let index = follower.next.checked_sub(self.first);
            let Some(index) = index.or_bug(Bug::SlowReaderSkipsEvents, || index.or(Some(0))) else {
                return Next::Behind;
            };
            let Some((event, _)) = self.events.get(index as usize) else {
                return if self.is_closed { Next::Behind } else { Next::Pending };
            };
            follower.next = self.first + index + 1;
            let before = std::mem::replace(&mut follower.cursor, event.cursor.clone());
            if !follower.is_ahead {
                return Next::Event(event.clone());
            }
            follower.is_ahead = !event.cursor.has_reached(&before);
            let is_new = |change: &Change| Some(change.revision) > before.at(&change.key.position());
            let new = (0..event.changes.len()).filter(|at| is_new(&event.changes[*at]));
            if !follower.is_ahead && new.clone().count() == event.changes.len() {
                return Next::Event(event.clone());
            }
            follower.cursor = Arc::new(before.joined(&event.cursor));
            let changes = new.clone().map(|at| event.changes[at].clone()).collect();
            let attributes = new.map(|at| event.attributes(at).clone()).collect();
            let mut own = Event::new(event.kind, changes, follower.cursor.clone()).with_attributes(attributes);
            own.start = event.start.as_ref().map(|start| Arc::new(before.joined(start)));
            own.round_began.clone_from(&event.round_began);
            if own.kind != EventKind::Changes || !own.changes.is_empty() {
                return Next::Event(Arc::new(own));
            }
        }
    }
}
