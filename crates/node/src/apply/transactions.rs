//! Runs the lock queues and the resolver of the transaction protocol on the apply thread.

use super::{Worker, refused};
use crate::events::{Event, Waiter};
use crate::serving::ReplicaView;
use crate::transport::Responder;
use bytes::Bytes;
use scatter_core::applier::ApplyOutput;
use scatter_core::group::read_gate::ReadGate;
use scatter_core::ring::Key;
use scatter_core::serving::Wake;
use scatter_core::session::{ListSessions, SessionPage};
use scatter_core::txn::{TxnCommand, TxnOutcome};
use scatter_core::types::GroupId;
use scatter_wire::Refusal;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// A job for the lock queues, the resolver or the records of sessions.
#[derive(Debug)]
pub enum TxnJob {
    /// Queues a new `Prepare` behind the requests that wait for its keys.
    Admit(GroupId, Bytes, Waiter),
    /// Signals when the key's current exclusive intent is resolved. Drops the sender if that takes too long.
    AwaitKey(GroupId, Key, Duration, oneshot::Sender<()>),
    /// Reports the results of the resolver's calls by token.
    Delivered(Vec<(u64, Option<TxnOutcome>)>),
    /// Reports the number of fenced nodes to the resolver.
    Fenced(usize),
    /// Reads a page of sessions at a confirmed leader. The result is `None` if the replica does not serve the page.
    ListSessions(Arc<ReplicaView>, ListSessions, oneshot::Sender<Option<SessionPage>>),
}

/// A request in the lock queues.
pub(super) enum Parked {
    Txn(Waiter),
    Write(Waiter),
    Read(Arc<ReadGate>, Key, Waiter),
    Page(oneshot::Sender<()>),
}

impl Parked {
    fn is_abandoned(&self) -> bool {
        matches!(self, Self::Txn(waiter) | Self::Write(waiter) | Self::Read(.., waiter) if waiter.is_expired())
    }
}

impl Worker {
    pub(super) fn handle_txn_job(&mut self, job: TxnJob) {
        let now = crate::clock::instant();
        match job {
            TxnJob::Admit(group, command, mut waiter) => {
                let wait = self.begin_wait(group, &mut waiter);
                // The copy keeps the waiter from pinning the connection's receive buffer.
                let command = Bytes::copy_from_slice(&command);
                self.locks.admit(&self.applier, group, command, Parked::Txn(waiter), wait, now);
            }
            TxnJob::AwaitKey(group, key, wait, resolved) => {
                self.locks.park_read(&self.applier, group, key, Parked::Page(resolved), wait, now);
            }
            TxnJob::ListSessions(replica, list, reply) => {
                let machine =
                    self.applier.machine(replica.group).filter(|_| self.is_same_replica(replica.group, &replica.gate));
                drop(reply.send(machine.and_then(|machine| {
                    let elapsed = replica.stats.log_time().0.saturating_sub(machine.state().log_time.0);
                    scatter_core::serving::list_sessions(&list, machine, Duration::from_micros(elapsed))
                })));
            }
            TxnJob::Fenced(count) => self.resolver.set_fenced(count, now),
            TxnJob::Delivered(results) => {
                results.into_iter().for_each(|(token, outcome)| self.resolver.on_delivery(token, outcome, now));
            }
        }
        self.dispatch_transactions();
    }

    /// Queues a command that found a key locked.
    pub(super) fn park_command(&mut self, group: GroupId, command: &[u8], mut waiter: Waiter) {
        let wait = self.begin_wait(group, &mut waiter);
        let parked = if TxnCommand::is_encoded_in(command) { Parked::Txn(waiter) } else { Parked::Write(waiter) };
        self.locks.park(&self.applier, group, command, parked, wait, crate::clock::instant());
    }

    /// Queues a confirmed read that found its key locked.
    pub(super) fn park_read(&mut self, group: GroupId, gate: &Arc<ReadGate>, key: &Key, mut waiter: Waiter) {
        let wait = self.begin_wait(group, &mut waiter);
        let parked = Parked::Read(gate.clone(), key.clone(), waiter);
        self.locks.park_read(&self.applier, group, key.clone(), parked, wait, crate::clock::instant());
        self.dispatch_transactions();
    }

    /// Returns how long a request may wait for locks. Requests wait only at the leader.
    fn begin_wait(&self, group: GroupId, waiter: &mut Waiter) -> Duration {
        // A waiting request must not count towards its connection's limits, because the request that frees the key may
        // have to arrive on the same connection.
        waiter.responder().into_iter().for_each(Responder::exempt_from_limits);
        if self.leads(group) && !waiter.is_expired() { waiter.lock_wait() } else { Duration::ZERO }
    }

    /// Passes an output of the applier to the lock queues and the resolver.
    pub(super) fn track_transactions(&mut self, done: &ApplyOutput) {
        let Self { applier, serving, locks, resolver, .. } = self;
        let now = crate::clock::instant();
        locks.on_applied(applier, done, now);
        resolver.on_applied(applier, done, |group| super::leads(serving, applier, group), now);
    }

    /// Runs the timers that are due, and returns the time until the next one.
    pub(super) fn run_txn_timers(&mut self) -> Option<Duration> {
        let next = |worker: &Self| worker.locks.deadline().into_iter().chain(worker.resolver.deadline()).min();
        let (due, now) = (next(self)?, crate::clock::instant());
        if due <= now {
            let Self { applier, serving, locks, resolver, .. } = self;
            locks.tick(applier, now);
            resolver.tick(applier, |group| super::leads(serving, applier, group), now);
            serving.counts.transactions.set_backlog(resolver.backlog());
            self.dispatch_transactions();
        }
        next(self).map(|due| due.since(now))
    }

    /// Sends the resolver's calls, and resumes the requests whose wait has ended.
    pub(super) fn dispatch_transactions(&mut self) {
        let calls = self.resolver.take_calls();
        if !calls.is_empty() {
            // The send fails only while the process exits.
            let _ = self.resolver_calls.send(calls);
        }
        let woken = self.take_woken();
        self.serving.counts.transactions.set_lock_waiters(self.locks.waiting());
        let (mut proposals, mut reads) = (Vec::new(), Vec::new());
        for (group, parked, wake) in woken {
            match (parked, wake) {
                (Parked::Page(resolved), Wake::Read) => _ = resolved.send(()),
                (Parked::Page(_), _) => {}
                (Parked::Txn(waiter) | Parked::Write(waiter) | Parked::Read(.., waiter), _) if waiter.is_expired() => {
                    waiter.answer(refused(Refusal::Deadline));
                }
                (Parked::Txn(waiter) | Parked::Write(waiter), Wake::Propose(command)) => {
                    proposals.push(Event::Propose { group, command, waiter });
                }
                (Parked::Read(gate, key, waiter), Wake::Read) => reads.push((group, gate, key, waiter)),
                (Parked::Txn(waiter) | Parked::Write(waiter) | Parked::Read(.., waiter), _) if !self.leads(group) => {
                    waiter.answer(self.serving.not_leader(group));
                }
                (Parked::Txn(waiter), _) => waiter.answer(self.txn_reply(group, TxnOutcome::Blocked)),
                (Parked::Write(waiter) | Parked::Read(.., waiter), _) => waiter.answer(refused(Refusal::Sealed)),
            }
        }
        if !proposals.is_empty() {
            self.inbox.extend(proposals);
        }
        // Sorting lets all reads of a key share one lookup.
        reads.sort_by(|(_, _, a, _), (_, _, b, _)| a.cmp(b));
        let mut last = None;
        for (group, gate, key, waiter) in reads {
            self.read_unlocked(group, &gate, &key, waiter, &mut last);
        }
    }

    /// Returns the requests whose wait has ended. A command whose caller has given up is rejected instead of proposed,
    /// so that the next request in the queue can proceed at once.
    fn take_woken(&mut self) -> Vec<(GroupId, Parked, Wake)> {
        let mut woken = self.locks.take_woken();
        let abandoned: Vec<_> = woken
            .extract_if(.., |(_, parked, wake)| matches!(wake, Wake::Propose(_)) && parked.is_abandoned())
            .collect();
        if abandoned.is_empty() {
            return woken;
        }
        let now = crate::clock::instant();
        self.locks.reject_abandoned(&self.applier, Parked::is_abandoned, now);
        for (group, parked, wake) in abandoned {
            if let Wake::Propose(command) = wake {
                // Parking without a wait rejects the command, and releases the reservations of a `Prepare`.
                self.locks.park(&self.applier, group, &command, parked, Duration::ZERO, now);
            }
        }
        woken.extend(self.locks.take_woken());
        woken
    }
}
