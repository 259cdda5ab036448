//! A node's wait queues for long polls, one per key.
//!
//! The queues run on the thread of the [`Stage`], so no entry is applied between checking a key and enqueuing a waiter.

use super::{Ask, LONGEST_ASK, Until, Woken};
use crate::applier::{AppliedEntry, Done, Stage};
use crate::codec::Decode;
use crate::command::{Command, Outcome};
use crate::entry::EntryKind;
use crate::group::Expiry;
use crate::planted::{self, Bug, OrBug};
use crate::ring::Key;
use crate::store::{Store, StoreError};
use crate::time::{Instant, Now};
use crate::types::{GroupId, Version};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of waiters on one node.
pub const MAX_WAITERS: usize = 1 << 16;

/// How long a writer keeps its queue position, and its turn to write, after a reply.
const AWAY: Duration = Duration::from_millis(500);

/// The reason why a request cannot wait on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Unwaited {
    /// The group does not serve the key, because the key is sealed or belongs to another group.
    Elsewhere,
    /// The node already has [`MAX_WAITERS`] waiters.
    Full,
    /// The store cannot be read.
    Failed(StoreError),
}

/// One request in a wait queue.
#[derive(Debug)]
struct Place<W> {
    group: GroupId,
    key: Key,
    until: Until,
    ticket: Version,
    /// The reply handle of the pending poll. `None` while a writer is between two polls.
    open: Option<W>,
    /// The time at which the pending poll times out, or at which a writer without a pending poll is dropped.
    ends: Instant,
}

/// The waiters for one key.
#[derive(Default, Debug)]
struct Line {
    /// The key's version, or `None` if the key is absent.
    current: Option<Version>,
    /// The time at which the last waiter was enqueued.
    joined: Instant,
    readers: BTreeSet<u64>,
    writers: BTreeSet<(Version, u64)>,
    /// The writer that was woken and may write now.
    turn: Option<u64>,
    /// True if no writer's condition holds for `current`. This avoids a scan of the queue for every repeated poll.
    is_stuck: bool,
}

/// All wait queues of one node. `W` is the handle for replying to a poll.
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
    /// Returns the number of waiters.
    #[must_use]
    pub fn len(&self) -> usize {
        self.places.len()
    }

    /// Returns true if there are no waiters.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Returns the time at which [`Self::tick`] must be called next.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.ends.first().map(|(at, _)| *at)
    }

    /// Removes and returns the replies that are ready to be sent.
    pub fn take_answers(&mut self) -> Vec<(W, Result<Woken, Unwaited>)> {
        std::mem::take(&mut self.answers)
    }

    /// Handles a poll for a group that this node leads.
    pub fn ask<S: Store>(&mut self, stage: &Stage<S>, group: GroupId, ask: Ask, asker: W, now: Now) {
        let (current, is_recorded) = match self.admit(stage, group, &ask) {
            Ok(found) => found,
            Err(why) => return self.answers.push((asker, Err(why))),
        };
        let Ask { waiter, key, until, ticket, patience_ms } = ask;
        let earlier = self.remove(waiter);
        let kept = earlier.as_ref().map(|place| place.ticket).or(ticket).or_bug(Bug::TicketForgotten, || None);
        let stamp = stage.state(group).map(|state| state.stamp).unwrap_or_default();
        // Tickets follow the wall clock, so that a later leader issues higher tickets even if nothing was written.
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

    /// Checks that the request may wait. Returns the key's version, and whether its write has an idempotency record.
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

    /// Removes a waiter, and wakes the next writer if its condition holds.
    pub fn leave(&mut self, waiter: u64, now: Instant) {
        if let Some(place) = self.remove(waiter) {
            self.call_writer(place.group, &place.key, now);
        }
    }

    /// Wakes the waiters whose keys have changed. Must be called with every output of the applier, before the next
    /// poll.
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
                // The waiters get the error when they poll again.
                Some(Ok(None) | Err(_)) | None => self.dissolve(group, &key),
            }
        }
    }

    /// Releases all waiters of a group that this node no longer leads. Their next poll is redirected.
    pub fn on_deposed(&mut self, group: GroupId) {
        let keys: Vec<Key> = self.lines.get(&group).into_iter().flat_map(BTreeMap::keys).cloned().collect();
        if !planted::on(Bug::DeposedKeepsWaiters) {
            keys.iter().for_each(|key| self.dissolve(group, key));
        }
    }

    /// Answers the polls that have timed out, and drops the writers that did not poll again in time.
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
        let is_unchanged = std::mem::replace(&mut line.current, current) == current;
        if is_unchanged.or_bug(Bug::NotedAfterLook, || is_unchanged || now.since(line.joined) < AWAY / 25) {
            return;
        }
        line.is_stuck = false;
        // Every queued reader saw the previous version, so all of them wake.
        for waiter in std::mem::take(&mut line.readers) {
            if let Some(Place { open: Some(asker), ticket, ends, .. }) = self.places.remove(&waiter) {
                self.ends.remove(&(ends, waiter));
                self.answers.push((asker, Ok(Woken { may_hold: true, ticket })));
            }
        }
        self.call_writer(group, key, now);
    }

    /// Wakes the first writer whose condition holds, unless a writer is already active. If that writer is between two
    /// polls, the others wait for it. Removes the queue if it is empty.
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

    /// Replies to a writer, which keeps its queue position for [`AWAY`].
    fn send_away(&mut self, waiter: u64, may_hold: bool, now: Instant) {
        let Some(place) = self.places.get_mut(&waiter) else { return };
        self.answers.extend(place.open.take().map(|asker| (asker, Ok(Woken { may_hold, ticket: place.ticket }))));
        self.ends.remove(&(place.ends, waiter));
        place.ends = now.after(AWAY);
        self.ends.insert((place.ends, waiter));
    }

    /// Removes a waiter from its queue, and answers its pending poll with "not yet".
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

/// Returns the keys that an entry may have changed.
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
        EntryKind::Expire => {
            let due = Vec::<Expiry>::from_all(body).unwrap_or_default().into_iter();
            let keys = due.filter_map(|due| if let Expiry::Key { key, .. } = due { Some(key) } else { None });
            keys.collect::<Vec<_>>().or_bug(Bug::ExpiryWakesNobody, Vec::new)
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests;
