//! Holds the changes of a whole watch back until their transactions have arrived completely.
//!
//! A change is *covered* once a [round](super::rounds) has ended that began after the change was applied. The rest of
//! its transaction has then arrived too. The changes of a transaction share a version, but unrelated transactions can
//! share one as well, so a version is released only when all its held changes are covered.
//!
//! Changes that pass without being held, such as a listing, can be parts of transactions. The other parts arrive by the
//! end of the next round, so no state is whole until everything that has arrived by then is released.

use super::{Change, Cursor, Event, EventKind, Start};
use crate::attributes::Attributes;
use crate::planted::{Bug, OrBug};
use crate::types::Version;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// The size of the events that one reader holds back. Readers of one range share that memory.
pub const MAX_HELD_BYTES: usize = 8 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The watcher lists or catches up, and its events pass.
    CatchingUp,
    /// The watcher is live, but the reader has not been told.
    Settling,
    Live,
}

/// The condition for the next whole state.
#[derive(Debug)]
enum Need {
    /// Changes up to this cursor have passed, and a round that began at or after it must end.
    Round(Arc<Cursor>),
    /// This many of the oldest held events must be released.
    Events(usize),
}

#[derive(Debug)]
struct Held {
    event: Arc<Event>,
    /// The index of each change that has not been released, and true if it is covered.
    waiting: Vec<(usize, bool)>,
}

impl Held {
    fn changes(&self) -> impl Iterator<Item = (&Change, bool)> {
        self.waiting.iter().map(|(index, is_covered)| (&self.event.changes[*index], *is_covered))
    }

    /// Removes and returns the waiting changes whose versions are not blocked.
    fn take(&mut self, blocked: &BTreeSet<Version>) -> Vec<(Change, Attributes)> {
        let event = &self.event;
        let free = self.waiting.extract_if(.., |(index, _)| !blocked.contains(&event.changes[*index].version));
        free.map(|(index, _)| (event.changes[index].clone(), event.attributes(index).clone())).collect()
    }
}

/// Turns the events of a [whole](super::WatchSpec::with_whole) watch into those for one reader. The events may come
/// from several watchers and shared feeds in turn, if each continues at the cursor of the previous one.
#[derive(Debug)]
pub struct Holdback {
    max_bytes: usize,
    phase: Phase,
    need: Need,
    held: VecDeque<Held>,
    bytes: usize,
    /// The cursor of the newest event that was released together with all before it.
    cursor: Arc<Cursor>,
    /// True until a watch from now is live. It begins at a whole state, and so drops the earlier changes.
    drops_changes: bool,
    /// True if changes were released since the last whole state.
    has_changed: bool,
    ready: VecDeque<Arc<Event>>,
}

impl Holdback {
    /// Creates the holdback of a watch that begins at `start`. Beyond `max_bytes`, it lets all held changes pass.
    #[must_use]
    pub fn new(start: &Start, max_bytes: usize) -> Self {
        Self {
            max_bytes,
            phase: Phase::CatchingUp,
            need: Need::Round(Arc::default()),
            held: VecDeque::new(),
            bytes: 0,
            cursor: Arc::default(),
            drops_changes: *start == Start::Now,
            has_changed: false,
            ready: VecDeque::new(),
        }
    }

    /// Returns true if the reader must not join a shared feed yet. An idle feed would not run the round that it needs.
    #[must_use]
    pub const fn needs_round(&self) -> bool {
        matches!(self.need, Need::Round(_))
    }

    /// Removes and returns the reader's next event.
    pub fn pop(&mut self) -> Option<Arc<Event>> {
        self.ready.pop_front()
    }

    /// Handles an event of a watcher or a shared feed.
    pub fn push(&mut self, event: Arc<Event>) {
        match (event.kind, self.phase) {
            (EventKind::Reset, _) => {
                *self = Self { ready: std::mem::take(&mut self.ready), ..Self::new(&Start::State, self.max_bytes) };
                self.ready.push_back(event);
            }
            (EventKind::Live, Phase::CatchingUp) => {
                (self.phase, self.cursor) = (Phase::Settling, event.cursor.clone());
                self.need = Need::Round(event.cursor.clone()).or_bug(Bug::ListingCountsAsWhole, || Need::Events(0));
            }
            (_, Phase::CatchingUp) => self.ready.push_back(event),
            _ => match &event.round_began {
                Some(began) => self.on_round(began),
                None => self.hold(event),
            },
        }
        self.report_whole();
    }

    fn hold(&mut self, event: Arc<Event>) {
        self.bytes += event.weight();
        let overflows = self.bytes > self.max_bytes;
        let has_nothing_to_await = self.held.is_empty() && event.changes.is_empty();
        if overflows {
            self.need = Need::Round(event.cursor.clone());
        }
        self.held.push_back(Held { waiting: (0..event.changes.len()).map(|index| (index, false)).collect(), event });
        if overflows || has_nothing_to_await {
            self.release(&BTreeSet::new());
        }
    }

    /// Handles the end of a round. Its cursor `began` is meaningful even if another watcher has run the round.
    fn on_round(&mut self, began: &Cursor) {
        if matches!(&self.need, Need::Round(passed) if began.has_reached(passed)) {
            self.need = Need::Events(self.held.len());
        }
        for Held { event, waiting } in &mut self.held {
            for (index, is_covered) in waiting.iter_mut().filter(|(_, is_covered)| !*is_covered) {
                let change = &event.changes[*index];
                let was_applied = Some(change.revision) <= began.at(&change.key.position());
                *is_covered = was_applied.or_bug(Bug::RoundCoversLaterChanges, || true);
            }
        }
        self.release(&self.blocked_versions());
    }

    /// Returns the versions that must stay: those of uncovered changes, and all that depend on them.
    fn blocked_versions(&self) -> BTreeSet<Version> {
        // The writes of a batch have different versions, but one revision.
        let (mut versions, mut commands) = (BTreeSet::new(), BTreeSet::new());
        loop {
            let (known, mut keys) = (versions.len() + commands.len(), BTreeSet::new());
            for (number, held) in self.held.iter().enumerate() {
                for (change, is_covered) in held.changes() {
                    let command = (number, change.revision);
                    let follows_blocked = keys.contains(&&change.key).or_bug(Bug::HeldChangeOvertaken, || false);
                    let is_tied = versions.contains(&change.version) || commands.contains(&command);
                    if !is_covered || follows_blocked || is_tied {
                        keys.insert(&change.key);
                        versions.insert(change.version);
                        commands.insert(command);
                    }
                }
            }
            if versions.len() + commands.len() == known {
                return versions;
            }
        }
    }

    fn release(&mut self, blocked: &BTreeSet<Version>) {
        let is_free = |held: &mut Held| held.changes().all(|(change, _)| !blocked.contains(&change.version));
        while let Some(mut held) = self.held.pop_front_if(is_free) {
            (self.bytes, self.cursor) = (self.bytes - held.event.weight(), held.event.cursor.clone());
            if let Need::Events(count) = &mut self.need {
                *count = count.saturating_sub(1);
            }
            if held.waiting.len() == held.event.changes.len() {
                // Readers that share the event also share its encoding.
                self.deliver(held.event);
            } else {
                self.deliver_changes(held.take(blocked), held.event.start.clone());
            }
        }
        let early = self.held.iter_mut().flat_map(|held| held.take(blocked)).collect();
        // With this start, the parts of a divided event all get the same cursor.
        self.deliver_changes(early, Some(self.cursor.clone()));
    }

    fn deliver_changes(&mut self, changes: Vec<(Change, Attributes)>, start: Option<Arc<Cursor>>) {
        if !changes.is_empty() {
            let attributes = changes.iter().map(|(_, attributes)| attributes.clone()).collect();
            let changes = changes.into_iter().map(|(change, _)| change).collect();
            let mut event = Event::new(EventKind::Changes, changes, self.cursor.clone()).with_attributes(attributes);
            event.start = start;
            self.deliver(Arc::new(event));
        }
    }

    fn deliver(&mut self, event: Arc<Event>) {
        let is_wanted = match event.kind {
            EventKind::Changes => !self.drops_changes,
            // A mirror takes this event as proof that its published state is current.
            EventKind::Progress => self.phase == Phase::Live && matches!(self.need, Need::Events(0)),
            // Each further watcher of the reader repeats `Live`.
            EventKind::Reset | EventKind::Live | EventKind::Whole => false,
        };
        if is_wanted {
            self.has_changed |= event.kind == EventKind::Changes;
            self.ready.push_back(event);
        }
    }

    fn report_whole(&mut self) {
        if matches!(self.need, Need::Events(0)) && (self.has_changed || self.phase == Phase::Settling) {
            let kind = if self.phase == Phase::Live { EventKind::Whole } else { EventKind::Live };
            (self.phase, self.drops_changes, self.has_changed) = (Phase::Live, false, false);
            self.ready.push_back(Arc::new(Event::new(kind, Vec::new(), self.cursor.clone())));
        }
    }
}
