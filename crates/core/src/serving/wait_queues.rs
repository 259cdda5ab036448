//! A node's wait queues for long polls, one per key.
//!
//! The queues run on the thread of the [`Applier`], so no entry is applied between checking a key and enqueuing a
//! waiter.

use crate::applier::{AppliedEntry, Applier, ApplyOutput};
use crate::codec::Decode;
use crate::command::{Command, CommandOutcome, Outcome};
use crate::entry::EntryKind;
use crate::group::Expiry;
use crate::planted::{self, Bug, OrBug};
use crate::ring::Key;
use crate::store::{Store, StoreError};
use crate::time::{Instant, Now};
use crate::txn::{TxnCommand, TxnId};
use crate::types::{GroupId, Version};
use crate::wait::{Ask, MAX_POLL_TIMEOUT, Until, Wakeup};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of waiters on one node.
pub const MAX_WAITERS: usize = 1 << 16;

/// How long a writer keeps its queue position after its poll is answered. If the answer gave this writer its turn to
/// write, the turn blocks the other writers for at most this long.
const WRITER_GRACE: Duration = Duration::from_millis(500);

/// The reason why a request cannot wait on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WaitError {
    /// The group does not serve the key, because the key is frozen for a range transfer or belongs to another group.
    NotServed,
    /// The node already has [`MAX_WAITERS`] waiters.
    Full,
    /// The store cannot be read.
    Failed(StoreError),
}

/// One request in a wait queue.
#[derive(Debug)]
struct Waiter<W> {
    group: GroupId,
    key: Key,
    until: Until,
    ticket: Version,
    /// The reply handle of the pending poll. `None` while a writer is between two polls.
    reply_to: Option<W>,
    /// The time at which the pending poll times out, or at which a writer without a pending poll is dropped.
    deadline: Instant,
}

/// The waiters for one key.
#[derive(Default, Debug)]
struct WaitQueue {
    /// The key's version, or `None` if the key is absent.
    current: Option<Version>,
    /// The time at which the last waiter was enqueued.
    last_enqueued: Instant,
    readers: BTreeSet<u64>,
    writers: BTreeSet<(Version, u64)>,
    /// The writer that was woken and may write now.
    active_writer: Option<u64>,
    /// True if no writer's condition holds for `current`. This avoids a scan of the queue for every repeated poll.
    no_writer_ready: bool,
    /// The transaction whose exclusive intent (write lock) a poll found on the key.
    /// No writer wakes until that intent is resolved, because `current` may be
    /// outdated. Later intents are ignored, so that a series of transactions cannot starve the writers.
    awaited_intent: Option<TxnId>,
}

/// All wait queues of one node. `W` is the handle for replying to a poll.
#[derive(Debug)]
pub struct WaitQueues<W> {
    waiters: BTreeMap<u64, Waiter<W>>,
    queues: BTreeMap<GroupId, BTreeMap<Key, WaitQueue>>,
    deadlines: BTreeSet<(Instant, u64)>,
    last_ticket: Version,
    replies: Vec<(W, Result<Wakeup, WaitError>)>,
}

impl<W> Default for WaitQueues<W> {
    fn default() -> Self {
        let (waiters, queues, deadlines) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        Self { waiters, queues, deadlines, last_ticket: Version(0), replies: Vec::new() }
    }
}

impl<W> WaitQueues<W> {
    /// Returns the number of waiters.
    #[must_use]
    pub fn len(&self) -> usize {
        self.waiters.len()
    }

    /// Returns true if there are no waiters.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// Returns the time at which [`Self::tick`] must be called next.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Removes and returns the replies that are ready to be sent.
    pub fn take_replies(&mut self) -> Vec<(W, Result<Wakeup, WaitError>)> {
        std::mem::take(&mut self.replies)
    }

    /// Handles a poll for a group that this node leads.
    pub fn poll<S: Store>(&mut self, applier: &Applier<S>, group: GroupId, ask: Ask, reply_to: W, now: Now) {
        let (current, is_recorded) = match self.admit(applier, group, &ask) {
            Ok(found) => found,
            Err(error) => return self.replies.push((reply_to, Err(error))),
        };
        let Ask { waiter, key, until, ticket, patience_ms } = ask;
        let earlier = self.remove(waiter);
        let kept = earlier.as_ref().map(|entry| entry.ticket).or(ticket).or_bug(Bug::TicketForgotten, || None);
        let stamp = applier.state(group).map(|state| state.revision).unwrap_or_default();
        // A ticket is a number that orders the queue. A new ticket is never lower than the wall-clock time in
        // microseconds, so a later leader issues higher tickets even if no write has advanced the group's revision.
        let ticket = kept.unwrap_or(Version(self.last_ticket.0.saturating_add(1).max(stamp.0).max(now.wall.0)));
        self.last_ticket = self.last_ticket.max(ticket);
        if is_recorded.or_bug(Bug::RepeatedLockWaits, || false) || !until.writes() && until.is_met(current) {
            self.replies.push((reply_to, Ok(Wakeup { may_hold: true, ticket })));
        } else {
            let queue = self.queues.entry(group).or_default().entry(key.clone()).or_default();
            if queue.readers.is_empty() && queue.writers.is_empty() {
                queue.current = current;
            }
            queue.last_enqueued = now.instant;
            queue.awaited_intent = exclusive_intent(applier, group, &key);
            if until.writes() {
                queue.writers.insert((ticket, waiter));
                queue.no_writer_ready &= !until.is_met(queue.current);
            } else {
                queue.readers.insert(waiter);
            }
            let deadline = now.instant.after(Duration::from_millis(patience_ms.into()).min(MAX_POLL_TIMEOUT));
            self.deadlines.insert((deadline, waiter));
            self.waiters
                .insert(waiter, Waiter { group, key: key.clone(), until, ticket, reply_to: Some(reply_to), deadline });
            self.wake_next_writer(group, &key, now.instant);
        }
        if let Some(earlier) = earlier {
            self.wake_next_writer(earlier.group, &earlier.key, now.instant);
        }
        self.tick(now.instant);
    }

    /// Checks that the request may wait. Returns the key's version, and whether the request is a write that already has
    /// an idempotency record.
    fn admit<S: Store>(
        &self,
        applier: &Applier<S>,
        group: GroupId,
        ask: &Ask,
    ) -> Result<(Option<Version>, bool), WaitError> {
        if self.waiters.len() >= MAX_WAITERS && !self.waiters.contains_key(&ask.waiter) {
            return Err(WaitError::Full);
        }
        let machine = applier.machine(group).ok_or(WaitError::NotServed)?;
        let current = machine.version_of(&ask.key).map_err(WaitError::Failed)?.ok_or(WaitError::NotServed)?;
        let Until::Holds { idempotency: Some(idempotency), .. } = &ask.until else { return Ok((current, false)) };
        Ok((current, machine.has_idempotency_record(&ask.key, idempotency).map_err(WaitError::Failed)?))
    }

    /// Removes a waiter, and wakes the next writer whose condition holds.
    pub fn leave(&mut self, waiter: u64, now: Instant) {
        if let Some(entry) = self.remove(waiter) {
            self.wake_next_writer(entry.group, &entry.key, now);
        }
    }

    /// Wakes the waiters whose keys have changed. Must be called with every output of the applier, before the next
    /// poll.
    pub fn on_applied<S: Store>(&mut self, applier: &Applier<S>, output: &ApplyOutput, now: Instant) {
        let mut changed = BTreeSet::new();
        for applied in &output.entries {
            if let Some(queues) = self.queues.get(&applied.group) {
                let waited_for = changed_keys(applied).into_iter().filter(|key| queues.contains_key(key));
                changed.extend(waited_for.map(|key| (applied.group, key)));
            }
        }
        for group in &output.moved {
            changed.extend(self.queues.get(group).into_iter().flatten().map(|(key, _)| (*group, key.clone())));
        }
        for (group, key) in changed {
            match applier.machine(group).map(|machine| machine.version_of(&key)) {
                Some(Ok(Some(current))) => self.on_changed(group, &key, current, now),
                // The key can no longer be read here. Release its waiters, which get the error when they poll again.
                Some(Ok(None) | Err(_)) | None => self.remove_queue(group, &key),
            }
            if let Some(queue) = self.queues.get_mut(&group).and_then(|queues| queues.get_mut(&key))
                && queue.awaited_intent.take_if(|id| exclusive_intent(applier, group, &key) != Some(*id)).is_some()
            {
                self.wake_next_writer(group, &key, now);
            }
        }
    }

    /// Answers and removes all waiters of a group that this node no longer leads. Their next poll is redirected to the
    /// new leader.
    pub fn on_deposed(&mut self, group: GroupId) {
        let keys: Vec<Key> = self.queues.get(&group).into_iter().flat_map(BTreeMap::keys).cloned().collect();
        if !planted::on(Bug::DeposedKeepsWaiters) {
            keys.iter().for_each(|key| self.remove_queue(group, key));
        }
    }

    /// Answers the polls that have timed out, and drops the writers that did not poll again in time.
    pub fn tick(&mut self, now: Instant) {
        while let Some(&(_, waiter)) = self.deadlines.first().filter(|(at, _)| *at <= now) {
            if self.waiters.get(&waiter).is_some_and(|entry| entry.reply_to.is_some() && entry.until.writes()) {
                self.reply_to_writer(waiter, false, now);
            } else {
                self.leave(waiter, now);
            }
        }
    }

    fn on_changed(&mut self, group: GroupId, key: &Key, current: Option<Version>, now: Instant) {
        let Some(queue) = self.queues.get_mut(&group).and_then(|queues| queues.get_mut(key)) else { return };
        let is_unchanged = std::mem::replace(&mut queue.current, current) == current;
        if is_unchanged
            .or_bug(Bug::WaiterRegisteredLate, || is_unchanged || now.since(queue.last_enqueued) < WRITER_GRACE / 25)
        {
            return;
        }
        queue.no_writer_ready = false;
        // Every queued reader saw the previous version, so all of them wake.
        for waiter in std::mem::take(&mut queue.readers) {
            if let Some(Waiter { reply_to: Some(reply_to), ticket, deadline, .. }) = self.waiters.remove(&waiter) {
                self.deadlines.remove(&(deadline, waiter));
                self.replies.push((reply_to, Ok(Wakeup { may_hold: true, ticket })));
            }
        }
        self.wake_next_writer(group, key, now);
    }

    /// Wakes the first writer whose condition holds, unless a previously woken writer still has its turn. If the first
    /// such writer has no poll pending, the writers behind it wait for it to poll again. Removes the queue if it is
    /// empty.
    fn wake_next_writer(&mut self, group: GroupId, key: &Key, now: Instant) {
        let Some(queues) = self.queues.get_mut(&group) else { return };
        let Some(queue) = queues.get_mut(key) else { return };
        if queue.readers.is_empty() && queue.writers.is_empty() {
            queues.remove(key);
            if queues.is_empty() {
                self.queues.remove(&group);
            }
            return;
        }
        if queue.active_writer.is_some() || queue.no_writer_ready || queue.awaited_intent.is_some() {
            return;
        }
        let mut writers = queue.writers.iter().filter_map(|(_, waiter)| Some((*waiter, self.waiters.get(waiter)?)));
        let first = writers.find(|(_, entry)| entry.until.is_met(queue.current));
        queue.no_writer_ready = first.is_none();
        if let Some((waiter, _)) = first.filter(|(_, entry)| entry.reply_to.is_some()) {
            queue.active_writer = Some(waiter);
            self.reply_to_writer(waiter, true, now);
        }
    }

    /// Replies to a writer. The writer then keeps its queue position for [`WRITER_GRACE`].
    fn reply_to_writer(&mut self, waiter: u64, may_hold: bool, now: Instant) {
        let Some(entry) = self.waiters.get_mut(&waiter) else { return };
        self.replies
            .extend(entry.reply_to.take().map(|reply_to| (reply_to, Ok(Wakeup { may_hold, ticket: entry.ticket }))));
        self.deadlines.remove(&(entry.deadline, waiter));
        entry.deadline = now.after(WRITER_GRACE);
        self.deadlines.insert((entry.deadline, waiter));
    }

    /// Removes a waiter from its queue, and answers its pending poll with "not yet".
    fn remove(&mut self, waiter: u64) -> Option<Waiter<W>> {
        let mut entry = self.waiters.remove(&waiter)?;
        self.deadlines.remove(&(entry.deadline, waiter));
        let woken = Wakeup { may_hold: false, ticket: entry.ticket };
        self.replies.extend(entry.reply_to.take().map(|reply_to| (reply_to, Ok(woken))));
        if let Some(queue) = self.queues.get_mut(&entry.group).and_then(|queues| queues.get_mut(&entry.key)) {
            queue.readers.remove(&waiter);
            queue.writers.remove(&(entry.ticket, waiter));
            queue.active_writer.take_if(|active_writer| *active_writer == waiter);
        }
        Some(entry)
    }

    fn remove_queue(&mut self, group: GroupId, key: &Key) {
        let Some(queues) = self.queues.get_mut(&group) else { return };
        let Some(queue) = queues.remove(key) else { return };
        if queues.is_empty() {
            self.queues.remove(&group);
        }
        for waiter in queue.readers.into_iter().chain(queue.writers.into_iter().map(|(_, waiter)| waiter)) {
            self.remove(waiter);
        }
    }
}

fn exclusive_intent<S: Store>(applier: &Applier<S>, group: GroupId, key: &Key) -> Option<TxnId> {
    applier.machine(group)?.transactions().writer(key)
}

/// Returns the keys that an entry may have changed.
fn changed_keys(applied: &AppliedEntry) -> Vec<Key> {
    let body = applied.entry.body.clone();
    match applied.entry.kind {
        EntryKind::Commands => {
            let commands = Vec::<Bytes>::from_all(body).unwrap_or_default().into_iter().zip(&applied.outcomes);
            let mut keys = Vec::new();
            for (command, outcome) in commands {
                match outcome {
                    CommandOutcome::Write(
                        Outcome::Written { .. } | Outcome::Deleted { .. } | Outcome::BatchWritten { .. },
                    ) => {
                        keys.extend(Command::from_all(command).iter().flat_map(|it| it.operation.keys()).cloned());
                    }
                    CommandOutcome::Txn(_) => {
                        keys.extend(TxnCommand::from_all(command).into_iter().flat_map(TxnCommand::into_changed_keys))
                    }
                    CommandOutcome::Write(_)
                    | CommandOutcome::Blocked(_)
                    | CommandOutcome::Cut(_)
                    | CommandOutcome::IdempotencyFull => {}
                }
            }
            keys
        }
        EntryKind::Expire => {
            let due = Vec::<Expiry>::from_all(body).unwrap_or_default().into_iter();
            let keys = due.filter_map(|due| if let Expiry::Key { key, .. } = due { Some(key) } else { None });
            keys.collect::<Vec<_>>().or_bug(Bug::ExpirySkipsWaiters, Vec::new)
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests;
