//! The lines of those who wait at a node, one for each key.
//!
//! They live beside the [`Stage`], on its thread: between looking at a key and noting who waits for it no entry is applied.

use super::{Ask, LONGEST_ASK, Until, Woken};
use crate::applier::{AppliedEntry, Done, Stage};
use crate::codec::Decode;
use crate::command::{Command, Outcome};
use crate::entry::EntryKind;
use crate::group::Expiry;
use crate::planted::{self, Bug};
use crate::ring::Key;
use crate::store::{Store, StoreError};
use crate::time::{Instant, Now};
use crate::types::{GroupId, Version};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The most requests that wait at one node.
pub const MAX_WAITERS: usize = 1 << 16;

/// How long a writer that was answered keeps its place, and its turn, before it counts as gone.
const AWAY: Duration = Duration::from_millis(500);

/// Why a request cannot wait here.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Unwaited {
    /// The group does not serve the key: it is sealed, or another's.
    Elsewhere,
    /// [`MAX_WAITERS`] wait already.
    Full,
    /// The store cannot be read.
    Failed(StoreError),
}

/// One request in a line.
#[derive(Debug)]
struct Place<W> {
    group: GroupId,
    key: Key,
    until: Until,
    ticket: Version,
    /// The ask that is not answered yet; `None` while a writer is away.
    open: Option<W>,
    /// When the ask is answered, or the writer that is away counts as gone.
    ends: Instant,
}

/// Those who wait for one key.
#[derive(Default, Debug)]
struct Line {
    /// The key's version, if it is there.
    current: Option<Version>,
    /// When somebody came last.
    joined: Instant,
    readers: BTreeSet<u64>,
    writers: BTreeSet<(Version, u64)>,
    /// The writer that was told to go ahead.
    turn: Option<u64>,
    /// No writer's condition holds of `current`. All of them ask again and again, and none of those asks is to go through the line.
    is_stuck: bool,
}

/// All who wait at one node. `W` is the way back to whoever asked.
#[derive(Debug)]
pub struct Waits<W> {
    places: BTreeMap<u64, Place<W>>,
    lines: BTreeMap<GroupId, BTreeMap<Key, Line>>,
    ends: BTreeSet<(Instant, u64)>,
    last_ticket: Version,
    answers: Vec<(W, Result<Woken, Unwaited>)>,
}

impl<W> Default for Waits<W> {
    fn default() -> Self {
        let (places, lines, ends) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        Self { places, lines, ends, last_ticket: Version(0), answers: Vec::new() }
    }
}

impl<W> Waits<W> {
    /// How many requests have a place.
    #[must_use]
    pub fn len(&self) -> usize {
        self.places.len()
    }

    /// Whether none has.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// When [`Self::tick`] is due.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.ends.first().map(|(at, _)| *at)
    }

    /// The answers that earlier calls have led to.
    pub fn take_answers(&mut self) -> Vec<(W, Result<Woken, Unwaited>)> {
        std::mem::take(&mut self.answers)
    }

    /// A request asks a group that is led here.
    pub fn ask<S: Store>(&mut self, stage: &Stage<S>, group: GroupId, ask: Ask, asker: W, now: Now) {
        let (current, is_recorded) = match self.admit(stage, group, &ask) {
            Ok(found) => found,
            Err(why) => return self.answers.push((asker, Err(why))),
        };
        let Ask { waiter, key, until, ticket, patience_ms } = ask;
        let earlier = self.remove(waiter);
        let kept = earlier.as_ref().map(|place| place.ticket).or(ticket);
        let kept = kept.filter(|_| !planted::on(Bug::TicketForgotten));
        let stamp = stage.state(group).map(|state| state.stamp).unwrap_or_default();
        // Like a version it follows the clock, so that a later leader's are higher though nothing was written.
        let ticket = kept.unwrap_or(Version(self.last_ticket.0.saturating_add(1).max(stamp.0).max(now.wall.0)));
        self.last_ticket = self.last_ticket.max(ticket);
        if is_recorded || !until.writes() && until.is_met(current) {
            self.answers.push((asker, Ok(Woken { may_hold: true, ticket })));
        } else {
            let line = self.lines.entry(group).or_default().entry(key.clone()).or_default();
            if line.readers.is_empty() && line.writers.is_empty() {
                line.current = current;
            }
            line.joined = now.instant;
            if until.writes() {
                line.writers.insert((ticket, waiter));
                line.is_stuck &= !until.is_met(line.current);
            } else {
                line.readers.insert(waiter);
            }
            let ends = now.instant.after(Duration::from_millis(patience_ms.into()).min(LONGEST_ASK));
            self.ends.insert((ends, waiter));
            self.places.insert(waiter, Place { group, key: key.clone(), until, ticket, open: Some(asker), ends });
            self.call_writer(group, &key, now.instant);
        }
        if let Some(earlier) = earlier {
            self.call_writer(earlier.group, &earlier.key, now.instant);
        }
        self.tick(now.instant);
    }

    /// The key's version, and whether the write that waits is recorded already.
    fn admit<S: Store>(
        &self,
        stage: &Stage<S>,
        group: GroupId,
        ask: &Ask,
    ) -> Result<(Option<Version>, bool), Unwaited> {
        if self.places.len() >= MAX_WAITERS && !self.places.contains_key(&ask.waiter) {
            return Err(Unwaited::Full);
        }
        let machine = stage.machine(group).ok_or(Unwaited::Elsewhere)?;
        let current = machine.version_of(&ask.key).map_err(Unwaited::Failed)?.ok_or(Unwaited::Elsewhere)?;
        let Until::Holds { idempotency: Some(idempotency), .. } = &ask.until else { return Ok((current, false)) };
        Ok((current, machine.remembers(&ask.key, idempotency).map_err(Unwaited::Failed)?))
    }

    /// A request waits no more.
    pub fn leave(&mut self, waiter: u64, now: Instant) {
        if let Some(place) = self.remove(waiter) {
            self.call_writer(place.group, &place.key, now);
        }
    }

    /// The stage has done a piece of work. To be called after each, before the next ask.
    pub fn on_done<S: Store>(&mut self, stage: &Stage<S>, done: &Done, now: Instant) {
        let mut changed = BTreeSet::new();
        for applied in &done.results {
            if let Some(lines) = self.lines.get(&applied.group) {
                let waited_for = touched(applied).into_iter().filter(|key| lines.contains_key(key));
                changed.extend(waited_for.map(|key| (applied.group, key)));
            }
        }
        for group in &done.moved {
            changed.extend(self.lines.get(group).into_iter().flatten().map(|(key, _)| (*group, key.clone())));
        }
        for (group, key) in changed {
            match stage.machine(group).map(|machine| machine.version_of(&key)) {
                Some(Ok(Some(current))) => self.on_changed(group, &key, current, now),
                // They hear why when they ask again.
                Some(Ok(None) | Err(_)) | None => self.dissolve(group, &key),
            }
        }
    }

    /// The group is not led here any more: all who wait for its keys ask again, and hear where.
    pub fn on_deposed(&mut self, group: GroupId) {
        let keys: Vec<Key> = self.lines.get(&group).into_iter().flat_map(BTreeMap::keys).cloned().collect();
        if !planted::on(Bug::DeposedKeepsWaiters) {
            keys.iter().for_each(|key| self.dissolve(group, key));
        }
    }

    /// Answers the asks whose patience is over, and forgets the writers that did not come back.
    pub fn tick(&mut self, now: Instant) {
        while let Some(&(_, waiter)) = self.ends.first().filter(|(at, _)| *at <= now) {
            if self.places.get(&waiter).is_some_and(|place| place.open.is_some() && place.until.writes()) {
                self.send_away(waiter, false, now);
            } else {
                self.leave(waiter, now);
            }
        }
    }

    fn on_changed(&mut self, group: GroupId, key: &Key, current: Option<Version>, now: Instant) {
        let Some(line) = self.lines.get_mut(&group).and_then(|lines| lines.get_mut(key)) else { return };
        let is_unnoted = planted::on(Bug::NotedAfterLook) && now.since(line.joined) < AWAY / 25;
        if std::mem::replace(&mut line.current, current) == current || is_unnoted {
            return;
        }
        line.is_stuck = false;
        // Each of them has seen what the key was.
        for waiter in std::mem::take(&mut line.readers) {
            if let Some(Place { open: Some(asker), ticket, ends, .. }) = self.places.remove(&waiter) {
                self.ends.remove(&(ends, waiter));
                self.answers.push((asker, Ok(Woken { may_hold: true, ticket })));
            }
        }
        self.call_writer(group, key, now);
    }

    /// Tells the first writer whose condition holds to go ahead, unless one has the turn. If the first is away, the others wait for it.
    /// A line that nobody is left in goes.
    fn call_writer(&mut self, group: GroupId, key: &Key, now: Instant) {
        let Some(lines) = self.lines.get_mut(&group) else { return };
        let Some(line) = lines.get_mut(key) else { return };
        if line.readers.is_empty() && line.writers.is_empty() {
            lines.remove(key);
            if lines.is_empty() {
                self.lines.remove(&group);
            }
            return;
        }
        if line.turn.is_some() || line.is_stuck {
            return;
        }
        let mut writers = line.writers.iter().filter_map(|(_, waiter)| Some((*waiter, self.places.get(waiter)?)));
        let first = writers.find(|(_, place)| place.until.is_met(line.current));
        line.is_stuck = first.is_none();
        if let Some((waiter, _)) = first.filter(|(_, place)| place.open.is_some()) {
            line.turn = Some(waiter);
            self.send_away(waiter, true, now);
        }
    }

    /// Answers a writer, which keeps its place for a while.
    fn send_away(&mut self, waiter: u64, may_hold: bool, now: Instant) {
        let Some(place) = self.places.get_mut(&waiter) else { return };
        self.answers.extend(place.open.take().map(|asker| (asker, Ok(Woken { may_hold, ticket: place.ticket }))));
        self.ends.remove(&(place.ends, waiter));
        place.ends = now.after(AWAY);
        self.ends.insert((place.ends, waiter));
    }

    /// Takes a request out of its line; an ask of it that is open hears "not yet".
    fn remove(&mut self, waiter: u64) -> Option<Place<W>> {
        let mut place = self.places.remove(&waiter)?;
        self.ends.remove(&(place.ends, waiter));
        let woken = Woken { may_hold: false, ticket: place.ticket };
        self.answers.extend(place.open.take().map(|asker| (asker, Ok(woken))));
        if let Some(line) = self.lines.get_mut(&place.group).and_then(|lines| lines.get_mut(&place.key)) {
            line.readers.remove(&waiter);
            line.writers.remove(&(place.ticket, waiter));
            line.turn.take_if(|turn| *turn == waiter);
        }
        Some(place)
    }

    fn dissolve(&mut self, group: GroupId, key: &Key) {
        let Some(lines) = self.lines.get_mut(&group) else { return };
        let Some(line) = lines.remove(key) else { return };
        if lines.is_empty() {
            self.lines.remove(&group);
        }
        for waiter in line.readers.into_iter().chain(line.writers.into_iter().map(|(_, waiter)| waiter)) {
            self.remove(waiter);
        }
    }
}

/// The keys that an entry may have changed.
fn touched(applied: &AppliedEntry) -> Vec<Key> {
    let body = applied.entry.body.clone();
    match applied.entry.kind {
        EntryKind::Commands => {
            let commands = Vec::<Bytes>::from_all(body).unwrap_or_default().into_iter().zip(&applied.outcomes);
            let wrote = commands.filter(|(_, outcome)| {
                matches!(outcome, Outcome::Written { .. } | Outcome::Deleted { .. } | Outcome::BatchWritten { .. })
            });
            let mut keys = Vec::new();
            for command in wrote.filter_map(|(command, _)| Command::from_all(command).ok()) {
                keys.extend(command.operation.keys().into_iter().cloned());
            }
            keys
        }
        EntryKind::Expire if !planted::on(Bug::ExpiryWakesNobody) => {
            let due = Vec::<Expiry>::from_all(body).unwrap_or_default().into_iter();
            due.filter_map(|due| if let Expiry::Key { key, .. } = due { Some(key) } else { None }).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests;
