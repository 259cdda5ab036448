//! Runs the lock queues and the resolver of the transaction protocol on the apply thread.

use super::{Worker, refused};
use crate::driver::events::{Event, Waiter};
use crate::requests::session_guard::{Findings, SessionCheck};
use crate::serving::ReplicaView;
use crate::transport::Responder;
use bytes::Bytes;
use scatter_core::group::read_gate::ReadGate;
use scatter_core::ring::Key;
use scatter_core::serving::{Wake, list_sessions};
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
    /// Checks who may use sessions. The result is `None` if the replica is gone.
    CheckSession(Arc<ReplicaView>, SessionCheck, oneshot::Sender<Option<Findings>>),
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
        let now = crate::host::clock::instant();
        match job {
            TxnJob::Admit(group, command, mut waiter) => {
                let wait = self.begin_wait(group, &mut waiter);
                // The copy keeps the waiter from pinning the connection's receive buffer.
                let command = Bytes::copy_from_slice(&command);
                self.services.locks.admit(&self.applier, group, command, Parked::Txn(waiter), wait, now);
            }
            TxnJob::AwaitKey(group, key, wait, resolved) => {
                self.services.locks.park_read(&self.applier, group, key, Parked::Page(resolved), wait, now);
            }
            TxnJob::ListSessions(replica, list, reply) => {
                let machine =
                    self.applier.machine(replica.group).filter(|_| self.is_same_replica(replica.group, &replica.gate));
                drop(reply.send(machine.and_then(|machine| {
                    let elapsed = replica.stats.log_time().0.saturating_sub(machine.state().log_time.0);
                    list_sessions(&list, machine, Duration::from_micros(elapsed))
                })));
            }
            TxnJob::CheckSession(replica, check, reply) => {
                let machine =
                    self.applier.machine(replica.group).filter(|_| self.is_same_replica(replica.group, &replica.gate));
                drop(reply.send(machine.map(|machine| check.run(machine))));
            }
            TxnJob::Fenced(count) => self.services.resolver.set_fenced(count, now),
            TxnJob::Delivered(results) => {
                results
                    .into_iter()
                    .for_each(|(token, outcome)| self.services.resolver.on_delivery(token, outcome, now));
            }
        }
        self.dispatch_transactions();
    }

    /// Queues a command that found a key locked.
    pub(super) fn park_command(&mut self, group: GroupId, command: &[u8], mut waiter: Waiter) {
        let wait = self.begin_wait(group, &mut waiter);
        let parked = if TxnCommand::is_encoded_in(command) { Parked::Txn(waiter) } else { Parked::Write(waiter) };
        self.services.locks.park(&self.applier, group, command, parked, wait, crate::host::clock::instant());
    }

    /// Queues a confirmed read that found its key locked.
    pub(super) fn park_read(&mut self, group: GroupId, gate: &Arc<ReadGate>, key: &Key, mut waiter: Waiter) {
        let wait = self.begin_wait(group, &mut waiter);
        let parked = Parked::Read(gate.clone(), key.clone(), waiter);
        self.services.locks.park_read(&self.applier, group, key.clone(), parked, wait, crate::host::clock::instant());
        self.dispatch_transactions();
    }

    /// Returns how long a request may wait for locks. Requests wait only at the leader.
    fn begin_wait(&self, group: GroupId, waiter: &mut Waiter) -> Duration {
        // A waiting request must not count towards its connection's limits, because the request that frees the key may
        // have to arrive on the same connection.
        waiter.responder().into_iter().for_each(Responder::exempt_from_limits);
        waiter.leave_admission();
        if self.leads(group) && !waiter.is_expired() { waiter.lock_wait() } else { Duration::ZERO }
    }

    /// Sends the resolver's calls, and resumes the requests whose wait has ended.
    pub(super) fn dispatch_transactions(&mut self) {
        let calls = self.services.resolver.take_calls();
        if !calls.is_empty() {
            // The send fails only while the process exits.
            let _ = self.resolver_calls.send(calls);
        }
        let woken = self.services.take_woken(&self.applier, Parked::is_abandoned, crate::host::clock::instant);
        self.serving.counts.contended_keys.on_lock_waits(self.services.locks.take_contended());
        self.serving.counts.transactions.set_lock_waiters(self.services.locks.waiting());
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
}
