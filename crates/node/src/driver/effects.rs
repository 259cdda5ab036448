//! Executes the core's effects: log writes, messages, decided entries and replies.

use super::shutdown::Phase;
use super::{Driver, ExitReason, LogBatch};
use crate::apply::Job;
use crate::serving::Leadership;
use scatter_core::durable::Write;
use scatter_core::effects::{Apply, Outgoing};
use scatter_core::network;
use scatter_wire::{Channel, Frame};

/// The number of messages after which the driver writes to the sockets. One iteration can produce several messages for
/// each group, which would overflow the queue of a healthy peer.
const MAX_UNFLUSHED_MESSAGES: usize = 1024;

/// The capacity up to which the lists of effects are reused.
const MAX_RECYCLED_ITEMS: usize = 1024;

/// Lets the next iteration use the memory of the list `emptied`, unless `next` already has items.
fn recycle<T>(emptied: Vec<T>, next: &mut Vec<T>) {
    if next.is_empty() && emptied.capacity() <= MAX_RECYCLED_ITEMS {
        *next = emptied;
    }
}

impl Driver {
    /// Makes the core turn its buffered inputs into log entries and messages, and executes the resulting effects.
    pub(super) fn execute_effects(&mut self) {
        let now = crate::host::clock::now();
        self.node.flush(now, &mut self.effects);
        self.share_evidence();
        if self.inbox.set_eager(self.node.waits_for_apply()) {
            self.rearm.notify_one();
        }
        if self.effects.is_empty() {
            // Publish leadership even though the core returned no effects, because a leader can step down without
            // producing any.
            self.attach_read_gates();
            self.publish_leadership();
            return self.dispatch_decided(Vec::new());
        }
        let mut effects = std::mem::take(&mut self.effects);
        if let Some((group, level)) = effects.too_new {
            let why = format!("group {group} requires feature level {level}: run a newer version of this program");
            self.exit_reason = Some(ExitReason::Fatal(why));
        }
        if let Some(write) = effects.write {
            if effects.give_up {
                self.last_write = Some(write);
            }
            let may_use_reserve = effects.uses_reserve || effects.writes.iter().any(Write::uses_reserve);
            if !self.unsynced.is_empty() {
                self.trace_write(write, &effects.writes);
            }
            self.prefetch_entries(&effects.writes);
            let bytes = effects.writes.iter().map(Write::weight).sum();
            self.backlog_bytes += bytes;
            self.backlog.push_back(LogBatch {
                since: now.instant,
                bytes,
                write,
                writes: effects.writes,
                may_use_reserve,
            });
        }
        self.attach_read_gates();
        self.send(effects.messages.drain(..));
        self.publish_leadership();
        self.dispatch_decided(effects.applies);
        for order in effects.tasks {
            self.push_job(Job::Instruction(order));
        }
        for (request, reply) in effects.replies.drain(..) {
            self.reply(request, reply);
        }
        for read in effects.log_reads {
            self.read_log(read);
        }
        for address in effects.dials {
            self.dial(address);
        }
        if effects.discover_peers {
            self.dial_random_peer();
        }
        recycle(effects.messages, &mut self.effects.messages);
        recycle(effects.replies, &mut self.effects.replies);
    }

    fn send(&mut self, messages: std::vec::Drain<'_, Outgoing>) {
        let Some(transport) = &self.transport else { return };
        if messages.len() == 0 {
            return;
        }
        for (count, mut out) in (1_usize..).zip(messages) {
            if let Some(address) = out.address {
                transport.suggest_address(out.to, address);
            }
            let channel = match out.channel {
                network::Channel::Control => Channel::Control,
                network::Channel::Data => Channel::Data,
                network::Channel::Bulk => Channel::Bulk,
            };
            let frame = match out.message.take_tail() {
                Some(tail) => Frame::encode_with_tail(&out.message, tail),
                None => Frame::encode(&out.message),
            };
            transport.queue(out.to, channel, frame);
            if count.is_multiple_of(MAX_UNFLUSHED_MESSAGES) {
                transport.flush();
            }
        }
        transport.flush();
    }

    /// Sends decided entries to the apply thread. All groups share one job, because waking the thread costs more than
    /// applying most entries.
    fn dispatch_decided(&mut self, applies: Vec<Apply>) {
        if applies.is_empty() && self.deferred.deadline().is_none() {
            return;
        }
        applies.iter().for_each(|apply| self.serving.counts.on_decided(apply));
        let (own, serves) = (self.node.id(), self.phase == Phase::Running);
        let follows = |group| serves && self.leadership.get(&group).is_some_and(|known| known.leader != Some(own));
        let may_defer = |group| follows(group) && !self.node.awaits_apply_for_read(group);
        let applies = self.deferred.schedule(applies, may_defer, crate::host::clock::instant());
        if applies.is_empty() {
            return;
        }
        let requests = applies.iter().flat_map(|apply| &apply.waiting).map(|(_, requests)| requests.len());
        let mut waiters = Vec::with_capacity(requests.sum());
        for apply in &applies {
            let requests = apply.waiting.iter().flat_map(|(_, requests)| requests);
            let waiting = requests.filter_map(|request| Some((*request, apply.group, self.take_waiter(*request)?)));
            waiters.extend(waiting);
        }
        self.apply.push(Job::Apply(applies, waiters));
    }

    /// Queues a job for the apply thread behind all decided entries, including deferred ones.
    pub(super) fn push_job(&mut self, job: Job) {
        self.release_deferred();
        self.apply.push(job);
    }

    /// Sends all deferred entries to the apply thread.
    pub(super) fn release_deferred(&mut self) {
        let held = self.deferred.take();
        if !held.is_empty() {
            self.apply.push(Job::Apply(held, Vec::new()));
        }
    }

    /// Sends each new replica's `ReadGate` to the apply thread. The gate decides whether the replica may serve reads,
    /// and must reach that thread before the replica's first entries do.
    fn attach_read_gates(&mut self) {
        self.changed = self.node.take_changed();
        let mut gates = Vec::new();
        for &group in &self.changed {
            match self.node.read_gate(group) {
                Some(gate) => {
                    if self.attached.insert(group) {
                        gates.push((group, gate));
                    }
                }
                None => {
                    self.attached.remove(&group);
                }
            }
        }
        if !gates.is_empty() {
            self.push_job(Job::Attach(gates));
        }
    }

    /// Publishes leader changes to other threads.
    fn publish_leadership(&mut self) {
        let own = self.node.id();
        let leads = |leadership: Option<Leadership>| leadership.is_some_and(|it| it.leader == Some(own));
        for group in std::mem::take(&mut self.changed) {
            let found = self.node.leadership(group).map(|(leader, ballot)| Leadership { leader, ballot });
            let known = match found {
                Some(found) => self.leadership.insert(group, found),
                None => self.leadership.remove(&group),
            };
            if known == found {
                continue;
            }
            self.serving.leadership.set(group, found);
            self.is_view_outdated = true;
            self.record_campaign(group);
            if leads(known) && !leads(found) {
                self.apply.push(Job::Deposed(group));
            }
            let Some(Leadership { leader, ballot }) = found else { continue };
            if known.is_some_and(|known| known.ballot < ballot) {
                self.serving.counts.on_ballot();
            }
            if known.is_none_or(|known| known.leader != leader) && leader.is_some() {
                self.leader_changes += 1;
                tracing::info!(%group, leader = ?leader.map(|node| node.to_string()), %ballot, "leader");
            }
        }
        if self.view_deadline().is_some_and(|at| at <= crate::host::clock::instant()) {
            self.publish_view();
        }
    }
}
