//! The event loop: feeds inputs to the protocol core and executes the core's effects.
//!
//! ```text
//!   peers ──frames──▶ ┌────────┐ ──batches──▶ log thread ──Synced──┐
//!   HTTP, clients ──▶ │ driver │ ──entries──▶ apply thread ─Applied┤──▶ inbox ──▶ driver
//!   inbox, timer ───▶ └────────┘ ──frames───▶ peers                │
//! ```
//!
//! The driver shares the consensus thread with the transport. Peer frames go to the core as soon as they are read, and
//! all other events arrive through the inbox. Each iteration ends with one flush of the core, so its inputs share
//! entries, messages and an fsync. The loop waits only on its inbox, its timer and its sockets.

mod backpressure;
mod deferred_apply;
mod load;
mod longest_iteration;
mod maintenance;
mod peers;
mod reads;
mod shutdown;
mod write_pacer;

use crate::admin_plans;
use crate::apply::{ApplyHandle, Job, LongPollJob};
use crate::events::{Event, Inbox, Reader, Waiter};
use crate::gossip::GossipState;
use crate::policy_runner::{PolicyRunner, PolicySettings};
use crate::request_trace::{Step, UnsyncedTraces};
use crate::resources::Resources;
use crate::serving::{Leadership, Queues, ServingState};
use crate::storage::fsync::{LogEvent, LogHandle, SubmitError};
use crate::storage::log::{LogReader, Space};
use crate::transport::Transport;
use backpressure::Backpressure;
use bytes::Bytes;
use deferred_apply::DeferredApplies;
use longest_iteration::LongestIteration;
use maintenance::VIEW_INTERVAL;
use reads::PendingReads;
use scatter_core::codec::Decode;
use scatter_core::durable::Write;
use scatter_core::effects::{Apply, Outgoing, Refused, Reply};
use scatter_core::entry::Room;
use scatter_core::message::{Hello, HelloError, PeerMessage};
use scatter_core::readiness::CatchingUp;
use scatter_core::time::Instant;
use scatter_core::types::{GroupId, NodeId, RequestId, WriteId};
use scatter_core::{Effects, Input, Node};
use scatter_wire::{Channel, Frame, Identity, Refusal, ReplyBody};
use shutdown::{LeadershipTransfer, Phase, TRANSFER_TIMEOUT};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use write_pacer::WritePacer;

/// A request that is waiting for the core's reply.
enum PendingRequest {
    Write(Waiter, GroupId),
    /// All reads of one group from one event loop iteration.
    Read(Vec<Reader>, GroupId),
    Admin(Waiter, GroupId),
}

/// A client command that has not been proposed yet.
struct QueuedCommand {
    request: RequestId,
    group: GroupId,
    command: Bytes,
    is_traced: bool,
}

/// The components from which a [`Driver`] is built.
pub struct DriverParts {
    /// The protocol core.
    pub node: Node,
    /// The effects of recovery, which the driver executes first.
    pub effects: Effects,
    /// The log thread.
    pub log: LogHandle,
    /// A reader for log entries that are no longer in memory.
    pub log_reader: LogReader,
    /// The apply thread.
    pub apply: ApplyHandle,
    /// The state shared with other threads.
    pub serving: Arc<ServingState>,
    /// The queue of events from other threads.
    pub inbox: Arc<Inbox>,
    /// The identity that this node presents in handshakes.
    pub identity: Identity,
    /// The limit on the log backlog in bytes. The apply backlog may be twice as large. Above either limit, the node
    /// rejects client writes.
    pub queue_bytes: usize,
    /// The policy settings.
    pub policies: PolicySettings,
    /// The gossip settings.
    pub gossip: scatter_gossip::Settings,
    /// True if an operator has drained the node.
    pub draining: bool,
}

/// The reason why the event loop stopped.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ExitReason {
    /// A graceful shutdown has completed.
    #[error("drained")]
    Shutdown,
    /// A fatal error occurred.
    #[error("{0}")]
    Fatal(String),
}

const NO_TRANSFEREE: &str = "no other member can lead the group";

/// A batch of writes that has not been submitted to the log thread yet.
struct LogBatch {
    since: Instant,
    bytes: usize,
    write: WriteId,
    writes: Vec<Write>,
    may_use_reserve: bool,
}

/// The event loop's state. The loop and the transport's callbacks borrow it in turn, all on the consensus thread.
pub struct Driver {
    node: Node,
    effects: Effects,
    transport: Option<Transport>,
    log: LogHandle,
    log_reader: LogReader,
    /// The batches not yet submitted to the log thread, oldest first.
    backlog: VecDeque<LogBatch>,
    backlog_bytes: usize,
    backpressure: Backpressure,
    queue_bytes: usize,
    apply: ApplyHandle,
    deferred: DeferredApplies,
    serving: Arc<ServingState>,
    inbox: Arc<Inbox>,
    identity: Identity,
    pending: HashMap<RequestId, PendingRequest>,
    /// The peak number of in-flight reads and writes since the last load measurement.
    peak_requests: usize,
    next_request: u64,
    /// The client commands held until the next log write, in arrival order.
    queued_commands: Vec<QueuedCommand>,
    unsynced: UnsyncedTraces,
    readers: PendingReads,
    write_pacer: WritePacer,
    /// True if the log thread reported an fsync in this iteration.
    synced: bool,
    /// True if commands or batches are waiting for the write pacer.
    is_paced: bool,
    attached: BTreeSet<GroupId>,
    /// The groups that were added, were removed or changed leader in this iteration.
    changed: BTreeSet<GroupId>,
    peers: BTreeMap<NodeId, Identity>,
    dials: peers::Dials,
    leadership: BTreeMap<GroupId, Leadership>,
    leader_changes: u64,
    resources: Resources,
    gossip_settings: scatter_gossip::Settings,
    /// The gossip state, or `None` until the node belongs to a cluster.
    gossip: Option<GossipState>,
    /// The time at which far links are next refreshed in the routing table.
    far_routes_at: Instant,
    policy_runner: PolicyRunner,
    next_policy_run: Instant,
    log_space: Room,
    store_space: Room,
    /// True while the apply backlog or the log backlog is over its limit.
    store_lags: bool,
    /// See [`Input::Congested`].
    congested: bool,
    /// True if an operator has drained the node.
    draining: bool,
    /// True if disk reads have been failing persistently.
    is_disk_failing: bool,
    phase: Phase,
    /// The leadership transfers started because the node is unhealthy or shutting down.
    transfers: BTreeMap<GroupId, LeadershipTransfer>,
    /// The earliest time at which an unhealthy node retries its leadership transfers.
    next_unhealthy_transfer: Option<Instant>,
    catching_up: CatchingUp,
    /// Limits how often problems with joining the cluster or finding leaders are logged.
    warning_timer: maintenance::WarningTimer,
    exit_reason: Option<ExitReason>,
    /// Set when the node abandons its ID. The process exits once this batch is durable.
    last_write: Option<WriteId>,
    /// The event loop's next deadline.
    deadline: Option<Instant>,
    rearm: Rc<Notify>,
}

/// A handle to the driver, shared within the consensus thread.
pub type SharedDriver = Rc<RefCell<Driver>>;

impl Driver {
    /// Creates a driver that has no transport yet.
    #[must_use]
    pub fn new(parts: DriverParts) -> SharedDriver {
        let write_pacer = WritePacer::new(parts.node.config().linger);
        let backpressure = Backpressure::new(parts.queue_bytes, parts.node.config().disk_stall);
        let catching_up = CatchingUp::new(parts.node.groups());
        let mut driver = Self {
            node: parts.node,
            effects: Effects::default(),
            transport: None,
            log: parts.log,
            log_reader: parts.log_reader,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            backpressure,
            queue_bytes: parts.queue_bytes,
            apply: parts.apply,
            deferred: DeferredApplies::default(),
            serving: parts.serving,
            inbox: parts.inbox,
            identity: parts.identity,
            pending: HashMap::new(),
            peak_requests: 0,
            next_request: 0,
            queued_commands: Vec::new(),
            unsynced: UnsyncedTraces::default(),
            readers: PendingReads::default(),
            write_pacer,
            synced: false,
            is_paced: false,
            attached: BTreeSet::new(),
            changed: BTreeSet::new(),
            peers: BTreeMap::new(),
            dials: peers::Dials::default(),
            leadership: BTreeMap::new(),
            leader_changes: 0,
            resources: Resources::new(parts.policies.cpu_millicores),
            gossip_settings: parts.gossip,
            gossip: None,
            far_routes_at: crate::clock::instant(),
            policy_runner: PolicyRunner::new(parts.policies, rand::random()),
            next_policy_run: crate::clock::instant(),
            log_space: Room::Enough,
            store_space: Room::Enough,
            store_lags: false,
            congested: false,
            draining: parts.draining,
            is_disk_failing: false,
            phase: Phase::Running,
            transfers: BTreeMap::new(),
            next_unhealthy_transfer: None,
            catching_up,
            warning_timer: maintenance::WarningTimer::default(),
            exit_reason: None,
            last_write: None,
            deadline: None,
            rearm: Rc::default(),
        };
        driver.effects = parts.effects;
        Rc::new(RefCell::new(driver))
    }

    /// Sets the transport and executes the effects of recovery.
    pub fn attach_transport(&mut self, transport: Transport) {
        self.transport = Some(transport);
        self.finish_iteration();
    }

    /// Removes the transport. The driver sends no further messages.
    pub fn detach_transport(&mut self) -> Option<Transport> {
        self.transport.take()
    }

    /// Returns this node's current handshake identity.
    #[must_use]
    pub fn identity(&self) -> Identity {
        Identity { cluster: self.node.cluster(), ..self.identity.clone() }
    }

    /// See [`Node::is_recorded`].
    #[must_use]
    pub fn is_recorded(&self) -> bool {
        self.node.is_recorded()
    }

    /// Validates a peer's handshake with the core, and records the peer's identity.
    pub fn check_hello(&mut self, theirs: &Identity, to: Option<NodeId>) -> Result<(), HelloError> {
        let Identity { cluster, node: from, boot, nonce, ref earlier, .. } = *theirs;
        let hello = Hello { cluster, from, to, boot, nonce, earlier: earlier.clone() };
        self.node.check_hello(&hello, &mut self.effects)?;
        if !self.effects.writes.is_empty() {
            self.rearm.notify_one();
        }
        if let Some(gossip) = &mut self.gossip {
            gossip.on_handshake(crate::clock::instant(), theirs.node, &theirs.peer_address);
        }
        self.peers.insert(theirs.node, theirs.clone());
        Ok(())
    }

    /// Handles a peer's report that this node's disk was rolled back or cloned.
    pub fn on_rollback_detected(&mut self, by: NodeId) {
        self.step(Input::RolledBack { by });
        self.rearm.notify_one();
    }

    /// Handles a frame from a peer.
    pub fn on_frame(&mut self, from: NodeId, frame: Bytes) {
        match PeerMessage::from_all(frame) {
            Ok(PeerMessage::Gossip { datagram }) => {
                if let Some(gossip) = &mut self.gossip {
                    // Copy the datagram: gossip may retain it, which would pin the whole receive buffer.
                    gossip.on_datagram(crate::clock::instant(), from, Bytes::copy_from_slice(&datagram));
                }
            }
            Ok(message) => {
                let announced = self.catching_up.listen(&message);
                self.step(Input::Message { from, message });
                if let Some((group, decided)) = announced
                    && self.node.leadership(group).is_some_and(|(leader, _)| leader == Some(from))
                {
                    self.catching_up.hear(group, decided, crate::clock::instant());
                }
            }
            Err(error) => tracing::warn!(%from, %error, "cannot decode a peer message"),
        }
    }

    /// Wakes the event loop after all frames of one socket read. Other ready connections run before the loop does.
    pub fn on_batch_end(&self) {
        self.rearm.notify_one();
    }

    /// Returns true if `node` has been fenced by an unsafe recovery.
    pub fn is_fenced(&self, node: NodeId) -> bool {
        self.node.is_condemned(node)
    }

    fn step(&mut self, input: Input) {
        self.node.step(crate::clock::now(), input, &mut self.effects);
    }

    /// Finishes an event loop iteration and executes its effects.
    ///
    /// Queued commands are proposed if the next log write is due, or if an fsync has completed and messages go out
    /// anyway.
    fn finish_iteration(&mut self) {
        // A batch of reads is one pending request, so a sum would count reads twice.
        self.peak_requests = self.peak_requests.max(self.pending.len()).max(self.readers.waiting);
        self.submit_reads();
        let due = self.write_pacer.due() <= crate::clock::instant();
        if std::mem::take(&mut self.synced) || due {
            for QueuedCommand { request, group, command, is_traced } in std::mem::take(&mut self.queued_commands) {
                if is_traced {
                    self.record_step(request, Step::Submitted);
                    self.unsynced.add(request, group);
                }
                self.step(Input::Propose { request, group, command });
            }
        }
        self.execute_effects();
        if !self.is_backpressured() && due {
            self.submit_backlog();
        }
        let waits = !self.queued_commands.is_empty() || !self.backlog.is_empty();
        self.is_paced = waits && !due;
    }

    /// Returns true if log writes must wait for the data store. Nothing is held while disk space is low, because the
    /// log then receives only writes that free space.
    fn is_backpressured(&mut self) -> bool {
        let since = self.backlog.front().map(|batch| batch.since);
        let waiting =
            backpressure::Backlogs { since, log_bytes: self.backlog_bytes, store_bytes: self.apply.unapplied_bytes() };
        let is_hurried = self.phase > Phase::Running || self.disk_space() < Room::Enough;
        let is_urgent = || is_hurried || self.backlog.iter().any(|batch| batch.may_use_reserve);
        self.backpressure.holds(waiting, is_urgent, crate::clock::instant())
    }

    /// Returns the time at which held commands and batches must be checked again.
    fn write_deadline(&self) -> Option<Instant> {
        self.is_paced.then(|| self.write_pacer.due()).into_iter().chain(self.backpressure.deadline()).min()
    }

    /// Flushes the core, which forms entries and messages, and executes the resulting effects.
    fn execute_effects(&mut self) {
        let now = crate::clock::now();
        self.node.flush(now, &mut self.effects);
        if self.inbox.set_eager(self.node.waits_for_machines()) {
            self.rearm.notify_one();
        }
        if self.effects.is_empty() {
            // A leader can step down without producing any effect.
            self.attach_read_gates();
            self.publish_leadership();
            return self.dispatch_decided(Vec::new());
        }
        let effects = std::mem::take(&mut self.effects);
        if let Some((group, level)) = effects.too_new {
            let why = format!("group {group} requires feature level {level}: run a newer version of this program");
            self.exit_reason = Some(ExitReason::Fatal(why));
        }
        if let Some(write) = effects.write {
            if effects.give_up {
                self.last_write = Some(write);
            }
            let may_use_reserve = effects.presses || effects.writes.iter().any(Write::uses_reserve);
            if !self.unsynced.is_empty() {
                self.trace_write(write, &effects.writes);
            }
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
        self.send(effects.messages);
        self.publish_leadership();
        self.dispatch_decided(effects.applies);
        for order in effects.orders {
            self.push_job(Job::Instruction(order));
        }
        for (request, reply) in effects.replies {
            self.reply(request, reply);
        }
        for read in effects.log_reads {
            self.read_log(read);
        }
        for address in effects.dials {
            self.dial(address);
        }
        if effects.seeks {
            self.dial_random_peer();
        }
    }

    /// Records that a traced request has reached `step`.
    fn record_step(&mut self, request: RequestId, step: Step) {
        if let Some(PendingRequest::Write(waiter, _)) = self.pending.get_mut(&request) {
            waiter.record_step(step);
        }
    }

    /// Records which log write contains each traced command.
    fn trace_write(&mut self, write: WriteId, writes: &[Write]) {
        let pending = &self.pending;
        self.unsynced.retain(|request| pending.contains_key(&request));
        let accepts = |write: &Write, group| matches!(write, Write::Accept { group: of, .. } if *of == group);
        self.unsynced.written(write, |group| writes.iter().any(|write| accepts(write, group)));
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
        let applies = self.deferred.schedule(applies, may_defer, crate::clock::instant());
        if applies.is_empty() {
            return;
        }
        let mut waiters = Vec::new();
        for apply in &applies {
            let requests = apply.waiting.iter().flat_map(|(_, requests)| requests);
            let waiting = requests.filter_map(|request| Some((*request, apply.group, self.take_waiter(*request)?)));
            waiters.extend(waiting);
        }
        self.apply.push(Job::Apply(applies, waiters));
    }

    /// Queues a job for the apply thread behind all decided entries, including deferred ones.
    fn push_job(&mut self, job: Job) {
        self.release_deferred();
        self.apply.push(job);
    }

    /// Sends all deferred entries to the apply thread.
    fn release_deferred(&mut self) {
        let held = self.deferred.take();
        if !held.is_empty() {
            self.apply.push(Job::Apply(held, Vec::new()));
        }
    }

    fn take_waiter(&mut self, request: RequestId) -> Option<Waiter> {
        match self.pending.remove(&request) {
            Some(PendingRequest::Write(mut waiter, _)) => {
                waiter.record_step(Step::Decided);
                Some(waiter)
            }
            Some(PendingRequest::Admin(waiter, _)) => {
                waiter.answer(ReplyBody::refused(Refusal::Unknown));
                None
            }
            Some(PendingRequest::Read(readers, _)) => {
                self.reject_reads(readers, |_| ReplyBody::refused(Refusal::Unknown));
                None
            }
            None => None,
        }
    }

    /// Submits the backlog to the log thread in order, until its queue is full.
    fn submit_backlog(&mut self) {
        let mut entries = 0;
        while let Some(LogBatch { since, bytes, write, writes, may_use_reserve }) = self.backlog.pop_front() {
            let accepts = writes.iter().filter(|write| matches!(write, Write::Accept { .. })).count();
            match self.log.submit(write, writes, may_use_reserve) {
                Ok(()) => entries += accepts,
                Err(SubmitError::Full(writes)) => {
                    self.backlog.push_front(LogBatch { since, bytes, write, writes, may_use_reserve });
                    break;
                }
                Err(SubmitError::Stopped) => break,
            }
            self.backlog_bytes -= bytes;
        }
        if entries > 0 {
            self.write_pacer.on_write(crate::clock::instant(), entries);
        }
    }

    fn send(&mut self, messages: Vec<Outgoing>) {
        let Some(transport) = &self.transport else { return };
        if messages.is_empty() {
            return;
        }
        for mut out in messages {
            if let Some(address) = out.address {
                transport.suggest_address(out.to, address);
            }
            let channel = if out.bulk { Channel::Bulk } else { Channel::Control };
            let frame = match out.message.take_tail() {
                Some(tail) => Frame::encode_with_tail(&out.message, tail),
                None => Frame::encode(&out.message),
            };
            transport.queue(out.to, channel, frame);
        }
        transport.flush();
    }

    /// Sends the read gates of new replicas to the apply thread. This must precede their first entries.
    fn attach_read_gates(&mut self) {
        self.changed = self.node.take_changed();
        for group in self.changed.clone() {
            match self.node.read_gate(group) {
                Some(gate) => {
                    if self.attached.insert(group) {
                        self.push_job(Job::Attach(group, gate));
                    }
                }
                None => {
                    self.attached.remove(&group);
                }
            }
        }
    }

    /// Publishes leader changes to other threads.
    fn publish_leadership(&mut self) {
        let mut changed = false;
        for group in std::mem::take(&mut self.changed) {
            let Some((leader, ballot)) = self.node.leadership(group) else {
                changed |= self.leadership.remove(&group).is_some();
                continue;
            };
            let found = Leadership { leader, ballot };
            let known = self.leadership.get(&group);
            if known == Some(&found) {
                continue;
            }
            if known.is_some_and(|known| known.ballot < ballot) {
                self.serving.counts.on_ballot();
            }
            if known.is_none_or(|known| known.leader != leader) && leader.is_some() {
                self.leader_changes += 1;
                tracing::info!(%group, leader = ?leader.map(|node| node.to_string()), %ballot, "leader");
            }
            self.leadership.insert(group, found);
            changed = true;
        }
        if changed {
            let before = self.serving.leadership.swap(Arc::new(self.leadership.clone()));
            let own = self.node.id();
            let led = before.iter().filter(|(_, known)| known.leader == Some(own)).map(|(group, _)| *group);
            for group in led.filter(|group| !self.serving.leads(own, *group)) {
                self.apply.push(Job::LongPoll(Box::new(LongPollJob::Deposed(group))));
            }
            // The status must not show an outdated leader.
            self.publish_view();
        }
    }

    fn register_request(&mut self, pending: PendingRequest) -> RequestId {
        self.next_request += 1;
        let request = RequestId(self.next_request);
        self.pending.insert(request, pending);
        request
    }

    fn reply(&mut self, request: RequestId, reply: Reply) {
        let Some(pending) = self.pending.remove(&request) else { return };
        if matches!(pending, PendingRequest::Write(..)) {
            self.serving.counts.on_failed(&reply);
        }
        match (reply, pending) {
            (Reply::ReadNow { group }, PendingRequest::Read(readers, _)) => self.serve_reads(group, readers),
            (Reply::Refused(refused), PendingRequest::Read(readers, group)) => {
                self.reject_reads(readers, |driver| driver.refusal(group, refused.clone()));
            }
            (Reply::Lost | Reply::Done | Reply::Born { .. }, PendingRequest::Read(readers, _)) => {
                self.reject_reads(readers, |_| ReplyBody::refused(Refusal::Unknown));
            }
            (Reply::Done, PendingRequest::Admin(waiter, _)) => {
                waiter.answer(ReplyBody::Administered { json: r#"{"done":true}"#.to_owned() });
            }
            (Reply::Born { child }, PendingRequest::Admin(waiter, _)) => {
                let json = format!(r#"{{"done":true,"child":"{child}"}}"#);
                waiter.answer(ReplyBody::Administered { json });
            }
            (Reply::Lost, PendingRequest::Write(waiter, _) | PendingRequest::Admin(waiter, _)) => {
                waiter.answer(ReplyBody::refused(Refusal::Unknown));
            }
            (Reply::Refused(refused), PendingRequest::Write(waiter, group) | PendingRequest::Admin(waiter, group)) => {
                let body = self.refusal(group, refused);
                waiter.answer(body);
            }
            (
                Reply::Done | Reply::Born { .. } | Reply::ReadNow { .. },
                PendingRequest::Write(waiter, _) | PendingRequest::Admin(waiter, _),
            ) => waiter.answer(ReplyBody::refused(Refusal::Unknown)),
        }
    }

    fn refusal(&self, group: GroupId, refused: Refused) -> ReplyBody {
        let refusal = match refused {
            Refused::NoReplica => Refusal::NotOwner,
            Refused::NotLeader { leader: Some(_) } => Refusal::NotLeader,
            Refused::NotLeader { leader: None } => Refusal::NoLeader,
            Refused::Overloaded => Refusal::Overloaded,
            Refused::DiskFull => Refusal::DiskFull,
            Refused::Invalid(text) => Refusal::Conflict { text },
            Refused::GivenUp(text) => Refusal::Unavailable { text },
            Refused::Later(_) => Refusal::Sealed,
        };
        let replica = self.serving.group(group);
        let descriptors = match &replica {
            Some(replica) => vec![self.serving.descriptor(replica)],
            None => self.serving.hints_of(group),
        };
        let stamp = replica.map(|replica| replica.revision()).unwrap_or_default();
        ReplyBody::Refused { refusal, retry_after_ms: 0, descriptors, stamp }
    }

    fn read_log(&self, read: scatter_core::effects::LogRead) {
        let (reader, inbox) = (self.log_reader.clone(), self.inbox.clone());
        tokio::task::spawn_blocking(move || {
            let entries = match reader.read(read.group, read.first, read.bytes) {
                Ok(found) => found
                    .into_iter()
                    .zip(read.first.0..)
                    .take_while(|((slot, _, _), expected)| slot.0 == *expected && *slot <= read.last)
                    .map(|((_, _, entry), _)| entry)
                    .collect(),
                Err(error) => {
                    tracing::warn!(%error, "cannot read old log entries");
                    Vec::new()
                }
            };
            inbox.push(Event::Input(Input::LogRead { group: read.group, to: read.to, first: read.first, entries }));
        });
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Input(input) => self.step(input),
            Event::Log(event) => self.on_log(event),
            Event::Propose { group, command, waiter } => {
                if self.phase == Phase::Stopping {
                    self.serving.counts.on_draining();
                    return waiter.answer(ReplyBody::refused(Refusal::Draining));
                }
                let is_traced = waiter.is_traced();
                let request = self.register_request(PendingRequest::Write(waiter, group));
                self.queued_commands.push(QueuedCommand { request, group, command, is_traced });
            }
            Event::Read { group, at, reader } => self.queue_read(group, at, reader),
            Event::LongPoll(job) => self.push_job(Job::LongPoll(job)),
            Event::ChangeMembers { group, add, remove, version, waiter } => {
                let request = self.register_request(PendingRequest::Admin(waiter, group));
                let add = add.into_iter().map(|member| (member.node, member.address)).collect();
                self.step(Input::ChangeMembers { request, group, add, remove, version });
            }
            Event::TransferLeader { group, to, waiter } => {
                let own = self.node.id();
                let to = to.or_else(|| self.transferee(group));
                if to.is_none() && admin_plans::check_leader(&self.serving, own, group).is_ok() {
                    return waiter.answer(admin_plans::conflict(NO_TRANSFEREE));
                }
                let to = to.unwrap_or(own);
                let request = self.register_request(PendingRequest::Admin(waiter, group));
                self.step(Input::HandOver { request, group, to });
            }
            Event::PlanTransfer { group, waiter } => {
                let transferee = self.transferee(group).ok_or_else(|| NO_TRANSFEREE.to_owned());
                let plan = transferee.and_then(|transferee| {
                    admin_plans::plan_leadership_transfer(&self.serving, group, Some(transferee))
                });
                waiter.answer(admin_plans::plan_reply(plan));
            }
            Event::GroupOperation { group, order, range_version, source: loser, waiter } => {
                tracing::info!(%group, ?order, "group operation requested");
                let request = self.register_request(PendingRequest::Admin(waiter, group));
                self.step(Input::Reshape { request, group, order, range_version, loser });
            }
            Event::Recover { group, order, waiter } => {
                tracing::warn!(%group, ?order, "unsafe recovery requested");
                let request = self.register_request(PendingRequest::Admin(waiter, group));
                self.step(Input::Recover { request, group, order });
            }
            Event::Fence { nodes, waiter } => {
                tracing::warn!(?nodes, "fencing of nodes requested");
                let request = self.register_request(PendingRequest::Admin(waiter, GroupId(0)));
                self.step(Input::Condemn { request, nodes });
            }
            Event::PolicyFinished { group, outcome, text } => {
                tracing::info!(%group, %text, "policy");
                self.policy_runner.on_finished(crate::clock::instant(), group, outcome, text, &self.serving);
            }
            Event::SetDraining { on, waiter } => {
                tracing::info!(on, "draining state changed");
                self.draining = on;
                // Publish before replying, so that no later admin operation places a replica on this node.
                self.publish_view();
                waiter.answer(ReplyBody::Administered { json: format!(r#"{{"draining":{on}}}"#) });
            }
            Event::WrongNode { address } => self.forget_address(&address),
            Event::StoreSpace(room) => {
                self.store_space = room;
                self.report_disk_space();
            }
            Event::BeginShutdown => self.begin_stopping(Phase::TransferringLeadership),
            Event::FinishShutdown => self.begin_stopping(Phase::Stopping),
            Event::Fatal(why) => self.exit_reason = Some(ExitReason::Fatal(why)),
        }
    }

    fn begin_stopping(&mut self, phase: Phase) {
        self.phase = self.phase.max(phase);
        self.adapt_intake();
    }

    fn on_log(&mut self, event: LogEvent) {
        match event {
            LogEvent::Synced(write) => {
                self.synced = true;
                if !self.unsynced.is_empty() {
                    for request in self.unsynced.synced(write) {
                        self.record_step(request, Step::Synced);
                    }
                }
                self.step(Input::Synced { write });
                if self.last_write.is_some_and(|last| last <= write) {
                    let why = "this node gave up its ID: its disk was rolled back or cloned, or a group was recovered without it";
                    self.exit_reason = Some(ExitReason::Fatal(why.to_owned()));
                }
            }
            LogEvent::Space(space) => {
                let room = match space {
                    Space::Full => Room::Reserve,
                    Space::Low => Room::Removals,
                    Space::Enough => Room::Enough,
                };
                if room != self.log_space {
                    tracing::warn!(?room, "the log's disk space level changed");
                }
                self.log_space = room;
                self.report_disk_space();
            }
            LogEvent::Failed(error) => self.exit_reason = Some(ExitReason::Fatal(format!("the log failed: {error}"))),
        }
    }

    /// Reports the current disk space level to the core.
    fn report_disk_space(&mut self) {
        self.step(Input::Room { room: self.disk_space() });
        // A lagging store does not count here, because freeing disk space would not help it.
        let short = self.log_space.min(self.store_space) < Room::Enough;
        self.step(Input::Short { short });
    }

    /// Returns the effective disk space level for client writes. A lagging store counts as low space.
    fn disk_space(&self) -> Room {
        let lag = if self.store_lags { Room::Removals } else { Room::Enough };
        self.log_space.min(self.store_space).min(lag)
    }

    /// Rejects client writes while the apply backlog or the log backlog is over its limit. Both backlogs are held in
    /// memory.
    fn check_backlogs(&mut self) {
        let lags = self.apply.lags(2 * self.queue_bytes, self.store_lags) || self.backlog_bytes > self.queue_bytes;
        if lags != self.store_lags {
            tracing::warn!(lags, backlog = self.backlog_bytes, "the disk backlog crossed its limit");
            self.store_lags = lags;
            self.step(Input::Room { room: self.disk_space() });
        }
        let congested = self.apply.is_congested(2 * self.queue_bytes, self.congested);
        if congested != self.congested {
            tracing::warn!(congested, "the backlog waiting for a neighbouring group's data crossed its limit");
            self.congested = congested;
            self.step(Input::Congested { congested });
        }
    }

    fn queues(&self) -> Queues {
        let (log_batches, log_bytes) = self.log.waiting();
        let (peer_frames, peer_bytes) = self.transport.as_ref().map_or((0, 0), Transport::waiting);
        Queues { log_batches: log_batches + self.backlog.len(), log_bytes, peer_frames, peer_bytes }
    }

    fn round_trips(&self) -> BTreeMap<NodeId, Duration> {
        let Some(transport) = &self.transport else { return BTreeMap::new() };
        self.peers.keys().filter_map(|node| Some((*node, transport.round_trip(*node)?))).collect()
    }
}

/// Runs the event loop until shutdown completes or a fatal error occurs.
pub async fn run(shared: SharedDriver) -> ExitReason {
    let (inbox, rearm) = {
        let driver = shared.borrow();
        (driver.inbox.clone(), driver.rearm.clone())
    };
    let mut events = Vec::new();
    let mut view_at = tokio::time::Instant::now();
    let mut drained_by: Option<tokio::time::Instant> = None;
    let mut timer = std::pin::pin!(tokio::time::sleep_until(view_at));
    let mut longest_iteration = LongestIteration::new(view_at);
    loop {
        // A late iteration is measured from its deadline, to include the time that connections used on this thread.
        let begun = tokio::time::Instant::now().min(timer.deadline());
        events = inbox.take(events);
        let wait = {
            let mut driver = shared.borrow_mut();
            for event in events.drain(..) {
                driver.on_event(event);
            }
            let now = crate::clock::instant();
            if driver.node.deadline().is_some_and(|at| at <= now) {
                driver.step(Input::Tick);
            }
            if driver.phase > Phase::Running {
                driver.transfer_leaderships();
            }
            driver.check_backlogs();
            driver.transfer_if_unhealthy();
            driver.run_policies();
            driver.finish_iteration();
            driver.run_gossip();
            if let Some(ended) = driver.exit_reason.take() {
                return ended;
            }
            if driver.phase == Phase::Stopping {
                let by = *drained_by.get_or_insert_with(|| tokio::time::Instant::now() + TRANSFER_TIMEOUT);
                if driver.transfers_completed() && driver.pending.is_empty() || tokio::time::Instant::now() >= by {
                    driver.submit_final_writes();
                    driver.leave_gossip();
                    return ExitReason::Shutdown;
                }
            }
            if tokio::time::Instant::now() >= view_at {
                driver.publish_view();
                view_at = tokio::time::Instant::now() + driver.view_interval();
            }
            let gossip = driver.gossip.as_ref().and_then(GossipState::deadline);
            let deadlines = [driver.node.deadline(), gossip, driver.write_deadline(), driver.deferred.deadline()];
            driver.deadline = deadlines.into_iter().flatten().min();
            driver.serving.counts.set_longest_iteration(longest_iteration.record(begun, tokio::time::Instant::now()));
            driver.deadline.map_or(VIEW_INTERVAL, |at| at.since(crate::clock::instant()))
        };
        // Yield periodically, so that a constantly refilled inbox cannot starve this thread's sockets.
        tokio::task::coop::consume_budget().await;
        let until = view_at.min(tokio::time::Instant::now() + wait);
        // Only move the timer earlier, because a reset may need a system call. An early wake-up costs one iteration,
        // and most deadlines are postponed many times before they expire.
        if timer.is_elapsed() || until < timer.deadline() {
            timer.as_mut().reset(until);
        }
        tokio::select! {
            () = inbox.filled() => {}
            () = rearm.notified() => {}
            () = &mut timer => {}
        }
    }
}
