//! The leader's queues of requests that wait for locked keys.
//!
//! The queues are not replicated. For commands they provide only fairness, because the state machine checks the intents
//! again. A waiting command *reserves* its keys one by one in ring order, and waits at the first key that it cannot
//! have. Later `Prepare`s cannot pass a reservation, so the command does not starve. Coordinators take their locks in
//! the same order, so waiting cannot deadlock.
//!
//! A read reserves nothing, and waits only for the intent that first blocked it. A later intent belongs to a
//! transaction that was undecided when the read began, so the read may ignore it.

mod reservations;

use crate::applier::{AppliedEntry, Applier, ApplyOutput};
use crate::codec::Decode;
use crate::command::{Command, CommandOutcome, Outcome};
use crate::group::txn::TxnTable;
use crate::planted::{Bug, OrBug};
use crate::ring::Key;
use crate::store::Store;
use crate::time::Instant;
use crate::txn::{MAX_LOCK_WAIT, TxnCommand, TxnId, TxnOutcome};
use crate::types::GroupId;
use bytes::Bytes;
use reservations::{Reservations, Sweep, Ticket};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of waiting requests in one group.
pub const MAX_LOCK_WAITERS: usize = 4_096;

/// The maximum size of the waiting requests on one node, in bytes.
pub const MAX_LOCK_WAITER_BYTES: usize = 64 << 20;

/// The estimated memory for tracking and reserving one key of a waiting request.
const KEY_OVERHEAD_BYTES: usize = 192;

/// The maximum number of keys between two calls of [`LockQueues::take_contended`].
const MAX_CONTENDED: usize = 256;

/// How long a proposed `Prepare` keeps its reservations if the proposal is lost.
const PROPOSAL_TIMEOUT: Duration = Duration::from_millis(100);

/// The end of a request's wait.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Wake {
    /// The command's keys are free. Propose the command, in the order of [`LockQueues::take_woken`].
    Propose(Bytes),
    /// The intent that blocked the read is resolved. Read the key at this replica, and ignore any newer intent.
    Read,
    /// The request has not run. It timed out, the queue is full, or the group's leader or range has changed.
    Rejected,
}

#[derive(Debug)]
enum Request {
    Read {
        key: Key,
        holder: TxnId,
    },
    Command {
        command: Bytes,
        /// The attempt, if the command is a `Prepare`.
        prepares: Option<TxnId>,
        /// The keys in ring order, each with true if it must be free of shared intents too.
        keys: Vec<(Key, bool)>,
        /// The number of keys that are reserved and free.
        passed: usize,
        /// The spans of a `Prepare` with range conditions.
        sweep: Option<Box<Sweep>>,
    },
}

#[derive(Debug)]
struct Waiter<W> {
    request: Request,
    deadline: Instant,
    /// The reply handle. `None` for a proposed `Prepare`, which only keeps its reservations.
    reply_to: Option<W>,
    /// True if a key at which the request waited is among the contended keys.
    is_counted: bool,
}

#[derive(Debug)]
struct Queue<W> {
    waiters: BTreeMap<Ticket, Waiter<W>>,
    reserved: Reservations,
    /// The intent table's change count when the waiters were last checked.
    checked: u64,
}

impl<W> Queue<W> {
    fn next_to_check(&mut self, table: &TxnTable) -> Option<Ticket> {
        if std::mem::replace(&mut self.checked, table.changes()) != table.changes() {
            self.reserved.recheck_from = Some(Ticket::default());
        }
        let (&(locks, arrival), _) = self.waiters.range(self.reserved.recheck_from.take()?..).next()?;
        self.reserved.recheck_from = Some((locks, arrival + 1));
        Some((locks, arrival))
    }

    /// Returns the ticket of a proposed `Prepare`.
    fn proposed(&self, prepare: &Bytes) -> Option<Ticket> {
        let mut proposed = self.waiters.iter().filter(|(_, waiter)| waiter.reply_to.is_none());
        let is_same = |request: &Request| matches!(request, Request::Command { command, .. } if command == prepare);
        proposed.find(|(_, waiter)| is_same(&waiter.request)).map(|(ticket, _)| *ticket)
    }
}

/// All lock queues of one node. They run beside the [`Applier`]. `W` is the handle for replying to a request.
#[derive(Debug)]
pub struct LockQueues<W> {
    queues: BTreeMap<GroupId, Queue<W>>,
    deadlines: BTreeSet<(Instant, GroupId, Ticket)>,
    arrivals: u64,
    waiting: usize,
    bytes: usize,
    woken: Vec<(GroupId, W, Wake)>,
    contended: Vec<(GroupId, Key)>,
}

impl<W> Default for LockQueues<W> {
    fn default() -> Self {
        let (queues, deadlines) = (BTreeMap::new(), BTreeSet::new());
        Self { queues, deadlines, arrivals: 0, waiting: 0, bytes: 0, woken: Vec::new(), contended: Vec::new() }
    }
}

impl<W> LockQueues<W> {
    /// Returns the number of waiting requests. While it is zero, a `Prepare` without ranges may skip [`Self::admit`].
    #[must_use]
    pub const fn waiting(&self) -> usize {
        self.waiting
    }

    /// Returns the time at which [`Self::tick`] must be called next.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(at, ..)| *at)
    }

    /// Removes and returns the requests whose wait has ended.
    pub fn take_woken(&mut self) -> Vec<(GroupId, W, Wake)> {
        std::mem::take(&mut self.woken)
    }

    /// Removes and returns keys at which commands have had to wait, one for each command.
    pub fn take_contended(&mut self) -> Vec<(GroupId, Key)> {
        std::mem::take(&mut self.contended)
    }

    /// Queues a new `Prepare` before it is proposed, so that it cannot overtake waiting requests.
    pub fn admit<S: Store>(
        &mut self,
        applier: &Applier<S>,
        group: GroupId,
        command: Bytes,
        reply_to: W,
        wait: Duration,
        now: Instant,
    ) {
        self.enqueue(applier, group, request_of(command, false), reply_to, wait, now);
    }

    /// Queues a command whose outcome was [`crate::command::CommandOutcome::Blocked`]. `wait` is its remaining time.
    pub fn park<S: Store>(
        &mut self,
        applier: &Applier<S>,
        group: GroupId,
        command: &[u8],
        reply_to: W,
        wait: Duration,
        now: Instant,
    ) {
        // The copy keeps the waiter from pinning the whole log entry in memory.
        let request = request_of(Bytes::copy_from_slice(command), true);
        if wait.is_zero() {
            self.remove_proposed(group, &request);
            self.woken.push((group, reply_to, Wake::Rejected));
            return self.recheck(applier, group, now);
        }
        self.enqueue(applier, group, request, reply_to, wait, now);
    }

    /// Queues a confirmed linearizable read until the key's current exclusive intent, if any, is resolved.
    pub fn park_read<S: Store>(
        &mut self,
        applier: &Applier<S>,
        group: GroupId,
        key: Key,
        reply_to: W,
        wait: Duration,
        now: Instant,
    ) {
        let machine = applier.machine(group).filter(|machine| machine.state().serves(&key.position().0));
        match machine.map(|machine| machine.transactions().writer(&key)) {
            Some(Some(holder)) => self.enqueue(applier, group, Request::Read { key, holder }, reply_to, wait, now),
            Some(None) => self.woken.push((group, reply_to, Wake::Read)),
            None => self.woken.push((group, reply_to, Wake::Rejected)),
        }
    }

    /// Wakes the requests whose keys have become free. Must be called with every output of the applier, before any
    /// other method.
    pub fn on_applied<S: Store>(&mut self, applier: &Applier<S>, output: &ApplyOutput, now: Instant) {
        if self.queues.is_empty() {
            return;
        }
        // An intent that has moved to another group is gone from the table, but is not resolved.
        output.moved.iter().for_each(|group| self.on_deposed(*group));
        output.entries.iter().for_each(|applied| self.remove_refused(applied));
        output.groups().for_each(|group| self.recheck(applier, group, now));
    }

    /// Rejects the requests whose clients have gone away. Each of their `Prepare`s would otherwise lock its keys until
    /// the intents time out.
    pub fn reject_abandoned<S: Store>(
        &mut self,
        applier: &Applier<S>,
        is_abandoned: impl Fn(&W) -> bool,
        now: Instant,
    ) {
        for group in self.queues.keys().copied().collect::<Vec<_>>() {
            self.reject(group, |waiter| waiter.reply_to.as_ref().is_some_and(&is_abandoned));
            self.recheck(applier, group, now);
        }
    }

    /// Rejects all waiting requests of a group that this node no longer leads.
    pub fn on_deposed(&mut self, group: GroupId) {
        self.reject(group, |_| true);
    }

    /// Rejects the requests that have timed out.
    pub fn tick<S: Store>(&mut self, applier: &Applier<S>, now: Instant) {
        while let Some(&(_, group, ticket)) = self.deadlines.first().filter(|(at, ..)| *at <= now) {
            self.remove(group, ticket, Wake::Rejected);
            if self.deadlines.first().is_none_or(|(at, next, _)| *at > now || *next != group) {
                self.recheck(applier, group, now);
            }
        }
    }

    fn enqueue<S: Store>(
        &mut self,
        applier: &Applier<S>,
        group: GroupId,
        request: Request,
        reply_to: W,
        wait: Duration,
        now: Instant,
    ) {
        let Some(table) = applier.machine(group).map(|machine| machine.transactions()) else {
            return self.woken.push((group, reply_to, Wake::Rejected));
        };
        // A `Prepare` that was proposed and then blocked keeps its place.
        let kept = self.remove_proposed(group, &request);
        let new = || Queue { waiters: BTreeMap::new(), reserved: Reservations::default(), checked: table.changes() };
        let queue = self.queues.entry(group).or_insert_with(new);
        self.arrivals += 1;
        self.waiting += 1;
        self.bytes += request.bytes();
        // A request beyond the limits may not wait, but still proceeds if its keys are free.
        let is_full = queue.waiters.len() >= MAX_LOCK_WAITERS || self.bytes > MAX_LOCK_WAITER_BYTES;
        let deadline = if is_full { now } else { now.after(wait.min(MAX_LOCK_WAIT)) };
        let ticket = kept.unwrap_or((request.prepares().is_some(), self.arrivals));
        queue.waiters.insert(ticket, Waiter { request, deadline, reply_to: Some(reply_to), is_counted: false });
        self.deadlines.insert((deadline, group, ticket));
        self.check(table, group, ticket, now);
        self.recheck(applier, group, now);
        self.tick(applier, now);
    }

    /// Checks the waiters that a changed intent or a released reservation may allow to proceed.
    fn recheck<S: Store>(&mut self, applier: &Applier<S>, group: GroupId, now: Instant) {
        let Some(table) = applier.machine(group).map(|machine| machine.transactions()) else {
            return self.on_deposed(group);
        };
        while let Some(ticket) = self.queues.get_mut(&group).and_then(|queue| queue.next_to_check(table)) {
            self.check(table, group, ticket, now);
        }
    }

    /// Lets one waiter proceed as far as it can.
    fn check(&mut self, table: &TxnTable, group: GroupId, ticket: Ticket, now: Instant) {
        let Some(Queue { waiters, reserved, .. }) = self.queues.get_mut(&group) else { return };
        let Some(waiter) = waiters.get_mut(&ticket) else { return };
        let (command, prepares, keys, passed, sweep) = match &mut waiter.request {
            Request::Read { key, holder } if table.holds(key, *holder) => return,
            Request::Read { .. } => return self.remove(group, ticket, Wake::Read),
            Request::Command { command, prepares, keys, passed, sweep } => (command, *prepares, &*keys, passed, sweep),
        };
        let is_held = |key: &Key| prepares.is_some_and(|id| table.holds(key, id));
        // A repeated `Prepare` must not queue behind the writers that wait for its spans.
        let mut sweep = sweep.as_deref_mut().filter(|_| waiter.reply_to.is_some() && !is_held(&keys[0].0));
        let waits_at = loop {
            let next = keys.get(*passed);
            if let Some(sweep) = &mut sweep
                && !sweep.advance(table, reserved, ticket, next.map(|(key, _)| key))
            {
                break sweep.obstacle.clone();
            }
            let Some((key, is_exclusive)) = next else { break None };
            if !is_held(key) {
                let is_reserved = reserved.reserve(key, ticket);
                // At its last key, a command that takes no locks cannot delay the owner of the reservation.
                let may_overtake = prepares.is_none() && *passed + 1 == keys.len();
                let has_turn = (is_reserved || may_overtake).or_bug(Bug::ReservationsIgnored, || true);
                let is_shared = *is_exclusive && reserved.is_shared(key, ticket);
                if !has_turn || table.conflicts(key, *is_exclusive) || is_shared {
                    break Some(key.clone());
                }
            }
            sweep.iter_mut().for_each(|sweep| sweep.pass(key));
            *passed += 1;
        };
        sweep.iter().for_each(|sweep| reserved.reserve_spans(sweep, ticket, waits_at.as_ref()));
        if let Some(key) = waits_at {
            if !std::mem::replace(&mut waiter.is_counted, true) && self.contended.len() < MAX_CONTENDED {
                self.contended.push((group, key.detached()));
            }
            return;
        }
        let wake = Wake::Propose(command.clone());
        if prepares.is_none() || keys.iter().all(|(key, _)| is_held(key)) {
            return self.remove(group, ticket, wake);
        }
        let Some(reply_to) = waiter.reply_to.take() else { return };
        // Keep the exclusive reservations until the intents replace them. Otherwise all other waiters would be
        // proposed too, only to be blocked again.
        keys.iter().filter(|(_, is_exclusive)| !is_exclusive).for_each(|(key, _)| reserved.share(key, ticket));
        self.deadlines.remove(&(waiter.deadline, group, ticket));
        waiter.deadline = now.after(PROPOSAL_TIMEOUT);
        self.deadlines.insert((waiter.deadline, group, ticket));
        self.waiting -= 1;
        self.woken.push((group, reply_to, wake));
    }

    fn remove(&mut self, group: GroupId, ticket: Ticket, wake: Wake) {
        let Some(queue) = self.queues.get_mut(&group) else { return };
        let Some(Waiter { request, deadline, reply_to, .. }) = queue.waiters.remove(&ticket) else { return };
        self.deadlines.remove(&(deadline, group, ticket));
        self.bytes -= request.bytes();
        if let Request::Command { keys, sweep, .. } = &request {
            sweep.iter().for_each(|sweep| queue.reserved.release_spans(sweep, ticket));
            keys.iter().for_each(|(key, _)| queue.reserved.release(key, ticket));
        }
        if queue.waiters.is_empty() {
            self.queues.remove(&group);
        }
        if let Some(reply_to) = reply_to {
            self.waiting -= 1;
            self.woken.push((group, reply_to, wake));
        }
    }

    fn reject(&mut self, group: GroupId, is_rejected: impl Fn(&Waiter<W>) -> bool) {
        let waiters = self.queues.get(&group).into_iter().flat_map(|queue| &queue.waiters);
        let tickets: Vec<Ticket> =
            waiters.filter(|(_, waiter)| is_rejected(waiter)).map(|(ticket, _)| *ticket).collect();
        tickets.into_iter().for_each(|ticket| self.remove(group, ticket, Wake::Rejected));
    }

    /// Removes the reservations that remain from an earlier proposal of the same `Prepare`, and returns their ticket.
    fn remove_proposed(&mut self, group: GroupId, request: &Request) -> Option<Ticket> {
        let Request::Command { command, prepares: Some(_), .. } = request else { return None };
        let ticket = self.queues.get(&group)?.proposed(command)?;
        self.remove(group, ticket, Wake::Rejected);
        Some(ticket)
    }

    /// Removes the reservations of the `Prepare`s that an entry has refused. They would delay their own next attempts.
    fn remove_refused(&mut self, applied: &AppliedEntry) {
        if !self.queues.contains_key(&applied.group) || !applied.outcomes.iter().any(is_refusal) {
            return;
        }
        let commands = Vec::<Bytes>::from_all(applied.entry.body.clone()).unwrap_or_default();
        for (command, _) in commands.iter().zip(&applied.outcomes).filter(|(_, outcome)| is_refusal(outcome)) {
            if let Some(ticket) = self.queues.get(&applied.group).and_then(|queue| queue.proposed(command)) {
                self.remove(applied.group, ticket, Wake::Rejected);
            }
        }
    }
}

/// Returns true if a `Prepare` with this outcome has taken no locks, and does not return to the queue.
const fn is_refusal(outcome: &CommandOutcome) -> bool {
    use TxnOutcome::{Anchored, Cut, Divide, Full};
    matches!(
        outcome,
        CommandOutcome::Txn(Divide { .. } | Cut { .. } | Anchored { .. } | Full)
            | CommandOutcome::Write(Outcome::NotOwner | Outcome::Malformed)
            | CommandOutcome::IdempotencyFull
    )
}

impl Request {
    const fn prepares(&self) -> Option<TxnId> {
        if let Self::Command { prepares, .. } = self { *prepares } else { None }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Read { key, .. } => key.bytes().len() + KEY_OVERHEAD_BYTES,
            Self::Command { command, keys, .. } => command.len() + keys.len() * KEY_OVERHEAD_BYTES,
        }
    }
}

fn request_of(command: Bytes, was_blocked: bool) -> Request {
    let (mut prepares, mut keys, mut spans) = (None, Vec::new(), Vec::new());
    if let Ok(decoded) = TxnCommand::from_all(command.clone()) {
        if let Some(prepare) = decoded.prepare() {
            (prepares, spans) = (Some(prepare.id), prepare.part.spans());
        }
        // An expired key admits no further shared intents, so a blocked `Prepare` waits until its keys have none.
        let needs_free_keys = was_blocked && prepares.is_some();
        let steps = decoded.part().into_iter().flat_map(|part| part.by_key());
        keys.extend(steps.map(|steps| (steps.key().clone(), steps.is_exclusive() || needs_free_keys)));
    } else if let Ok(write) = Command::from_all(command.clone()) {
        keys.extend(write.operation.keys().into_iter().map(|key| (key.clone(), true)));
        keys.sort_by(|(a, _), (b, _)| a.ring_cmp(b));
        keys.dedup();
    }
    let sweep = (!spans.is_empty()).then(|| Box::new(Sweep::new(spans)));
    Request::Command { command, prepares, keys, passed: 0, sweep }
}
