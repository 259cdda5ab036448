//! Holds the changes of a whole watch back until their transactions have arrived completely.
//!
//! A change is *covered* once a [round](super::rounds) has ended that began after the change was applied. The rest of
//! its transaction has then arrived too. The changes of a transaction share a version, but unrelated transactions can
//! share one as well, so a version is released only when all its held changes are covered.
//!
//! Changes that pass without being held, such as a listing, can be parts of transactions. The other parts arrive by the
//! end of the next round, so no state is whole until everything that has arrived by then is released.

use super::budget::Charge;
use super::{Change, Cursor, Event, EventKind, HeldBudget, Start, WatchSpec};
use crate::attributes::Attributes;
use crate::planted::{Bug, OrBug};
use crate::ring::Position;
use crate::scan::Scan;
use crate::types::Version;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// The size of the events that one reader holds back, without their cursors.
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
    /// The size that counts towards the reader's limit.
    bytes: usize,
    /// `None` if the budget had no room, in which case the event is released at once.
    charge: Option<Charge>,
}

impl Held {
    /// Returns true if the group that sent the event also served `position`.
    fn has_advanced(&self, position: &Position) -> bool {
        self.event.start.as_ref().is_some_and(|start| start.at(position) < self.event.cursor.at(position))
    }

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
    spec: WatchSpec,
    max_bytes: usize,
    budget: Arc<HeldBudget>,
    flow: u32,
    phase: Phase,
    need: Need,
    held: VecDeque<Held>,
    bytes: usize,
    /// The cursor of the newest event that was released together with all before it, raised at the witnesses.
    cursor: Arc<Cursor>,
    /// True if `cursor` has a [witness](Self::add_witnesses).
    has_witness: bool,
    /// True until a watch from now is live. It begins at a whole state, and so drops the earlier changes.
    drops_changes: bool,
    /// True if changes were released since the last whole state.
    has_changed: bool,
    ready: VecDeque<Arc<Event>>,
    /// The charges of released events, which last until the reader has emptied `ready`.
    unread: Vec<Charge>,
}

impl Holdback {
    /// Creates the holdback of a watch that begins at `start`. Beyond `max_bytes` or the share of `flow` in `budget`,
    /// it lets all held changes pass.
    #[must_use]
    pub fn new(spec: WatchSpec, start: &Start, max_bytes: usize, budget: Arc<HeldBudget>, flow: u32) -> Self {
        Self {
            spec,
            max_bytes,
            budget,
            flow,
            phase: Phase::CatchingUp,
            need: Need::Round(Arc::default()),
            held: VecDeque::new(),
            bytes: 0,
            cursor: Arc::default(),
            has_witness: false,
            drops_changes: *start == Start::Now,
            has_changed: false,
            ready: VecDeque::new(),
            unread: Vec::new(),
        }
    }

    /// Returns true if the reader must not join a shared feed yet. An idle feed would not run the round that it needs.
    #[must_use]
    pub const fn needs_round(&self) -> bool {
        matches!(self.need, Need::Round(_))
    }

    /// Removes and returns the reader's next event.
    pub fn pop(&mut self) -> Option<Arc<Event>> {
        let event = self.ready.pop_front();
        if self.ready.is_empty() && !self.unread.is_empty() {
            // The budget does not cover the spare capacity that a burst has left.
            (self.unread, self.ready) = (Vec::new(), VecDeque::new());
            self.held.shrink_to(2 * self.held.len());
        }
        event
    }

    /// Handles an event of a watcher or a shared feed.
    pub fn push(&mut self, event: Arc<Event>) {
        match (event.kind, self.phase) {
            (EventKind::Reset, _) => {
                let empty = Self::new(self.spec.clone(), &Start::State, self.max_bytes, self.budget.clone(), self.flow);
                *self = Self { ready: std::mem::take(&mut self.ready), ..empty };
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
        let waiting = Vec::from_iter((0..event.changes.len()).map(|index| (index, false)));
        // A round brings events from all groups, each with a cursor of all groups. Only the budget counts those.
        let bytes = event.weight() - event.cursor.weight();
        let own_bytes = size_of::<Held>() + size_of_val(&waiting[..]);
        let charge = self.budget.charge(self.flow, &event, bytes + event.cursor.unshared_weight(), own_bytes);
        self.bytes += bytes;
        let overflows = self.bytes > self.max_bytes || charge.is_none();
        let has_nothing_to_await = self.held.is_empty() && event.changes.is_empty();
        if overflows {
            self.need = Need::Round(event.cursor.clone());
        }
        self.held.push_back(Held { event, waiting, bytes, charge });
        if overflows || has_nothing_to_await {
            self.release(&BTreeSet::new());
        }
    }

    /// Handles the end of a round. Its cursor `began` is meaningful even if another watcher has run the round.
    fn on_round(&mut self, began: &Cursor) {
        if matches!(&self.need, Need::Round(passed) if began.has_reached(passed)) {
            self.need = Need::Events(self.held.len());
        }
        for Held { event, waiting, .. } in &mut self.held {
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
            self.bytes -= held.bytes;
            self.unread.extend(held.charge.take());
            let reached = &held.event.cursor;
            self.has_witness = self.has_witness && !reached.has_reached(&self.cursor);
            self.cursor = if self.has_witness { Arc::new(self.cursor.joined(reached)) } else { reached.clone() };
            if let Need::Events(count) = &mut self.need {
                *count = count.saturating_sub(1);
            }
            if held.waiting.len() == held.event.changes.len() && !self.has_witness {
                // Readers that share the event also share its encoding.
                self.deliver(held.event);
            } else if !held.waiting.is_empty() || held.event.kind != EventKind::Changes {
                let mut event = self.own_event(held.event.kind, held.take(blocked));
                event.start.clone_from(&held.event.start);
                self.deliver(Arc::new(event));
            }
        }
        self.add_witnesses(blocked);
        let early = Vec::from_iter(self.held.iter_mut().flat_map(|held| held.take(blocked)));
        if !early.is_empty() {
            let mut event = self.own_event(EventKind::Changes, early);
            event.overtakes = true;
            self.deliver(Arc::new(event));
        }
    }

    /// Raises the cursor at the key of each group's last change that is about to overtake held ones, its *witness*. A
    /// rollback that loses any of those changes loses the witness too, so the cursor is then inside a gap.
    fn add_witnesses(&mut self, blocked: &BTreeSet<Version>) {
        let mut newer: Vec<(&Held, Version)> = Vec::new();
        for held in self.held.iter().rev() {
            let free = held.changes().map(|(change, _)| change).filter(|change| !blocked.contains(&change.version));
            let Some(last) = free.max_by_key(|change| change.revision) else { continue };
            let (from, to) = Scan::key(&last.key).span();
            if newer.iter().any(|(newer, revision)| *revision >= last.revision && newer.has_advanced(&from)) {
                continue;
            }
            newer.push((held, last.revision));
            // The bounds of the range must not become boundaries of the cursor.
            let from = if from > self.spec.scan().span().0 { from } else { Position::first() };
            self.cursor = Arc::new(self.cursor.raised((from, self.spec.inner_bound(to)), last.revision));
            self.has_witness = true;
        }
    }

    fn own_event(&self, kind: EventKind, changes: Vec<(Change, Attributes)>) -> Event {
        let attributes = changes.iter().map(|(_, attributes)| attributes.clone()).collect();
        let changes = changes.into_iter().map(|(change, _)| change).collect();
        Event::new(kind, changes, self.cursor.clone()).with_attributes(attributes)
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
