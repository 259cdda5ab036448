//! The simulated clients.
//!
//! Each worker owns one lane of a client and runs one operation at a time. It retries the operation with the same
//! sequence number until it learns the outcome or times out.

use crate::history::{Change, End, Guard, KeyIndex, Operation, Request, Response, Time, ValueId};
use crate::linearizability::Applied;
use crate::member_reads::Reads;
use crate::plan::{MILLISECOND, Plan, SECOND};
use crate::random::Random;
use bytes::{BufMut, Bytes, BytesMut};
use scatter_core::codec::{Decode, Encode};
use scatter_core::command::{
    Command, Condition, Found, Idempotency, LaneUse, Operation as KvOperation, Outcome, Write,
};
use scatter_core::effects::Refused;
use scatter_core::entry::Entry;
use scatter_core::planted::{self, Bug};
use scatter_core::ring::Key;
use scatter_core::types::{ClientId, Version};
use std::collections::{BTreeMap, BTreeSet};

/// The first index of the keys that are written once with a short time-to-live.
const FIRST_SHORT_LIVED_KEY: KeyIndex = 1 << 20;

/// The grace period, beyond twice its time-to-live, after which a key must be gone.
const EXPIRY_GRACE: Time = 4 * SECOND;

/// A client's request to a node.
#[derive(Clone, Debug)]
pub enum ClientRequest {
    /// Decide and apply this command.
    Write {
        /// The command, encoded.
        command: Bytes,
    },
    /// Read a key.
    Read {
        /// The key.
        key: Key,
        /// True if the read may return stale data.
        stale: bool,
    },
}

/// A node's reply to a client.
#[derive(Clone, Debug)]
pub enum Answer {
    /// The outcome of a write.
    Outcome(Outcome),
    /// The result of a read.
    Found(Option<Found>),
    /// The request was rejected and will never be applied.
    Refused(Refused),
    /// The node does not know whether the write will be applied.
    Lost,
}

/// An operation in progress.
#[derive(Clone, Debug)]
struct ActiveOperation {
    /// The operation's index in the history, or `None` for a stale read.
    record: Option<usize>,
    key: KeyIndex,
    /// The write; `None` for a read.
    write: Option<(KvOperation, Option<Idempotency>)>,
    stale: bool,
    /// The client ID at the start of the operation. Retries must use the same ID.
    client: ClientId,
    stamp: Version,
    deadline: Time,
    /// The number of the attempt in flight.
    attempt: Option<u64>,
    /// True if an attempt ended without a reply.
    open: bool,
    attempts: u32,
}

/// A sequential stream of operations in one lane of a client.
#[derive(Debug)]
struct Worker {
    client: usize,
    lane: u32,
    sequence: u64,
    current: Option<ActiveOperation>,
    /// The number of the current timer. Timers with a different number are ignored.
    token: u64,
    /// The keys that this worker has written since the last progress reset.
    done: BTreeSet<KeyIndex>,
}

/// The state that the workers of one client share.
#[derive(Debug)]
struct Client {
    id: ClientId,
    /// The highest version that the client has seen.
    highest_version: Version,
    /// The cached leader host for each key.
    leaders: BTreeMap<KeyIndex, usize>,
}

/// A write with an idempotency key, which any worker may resend.
#[derive(Clone, Debug)]
struct IdempotentWrite {
    record: usize,
    key: KeyIndex,
    write: KvOperation,
    idempotency: Idempotency,
}

/// An action that a worker asks the simulator to perform.
#[derive(Clone, Debug)]
pub enum ClientAction {
    /// Wake the worker at this time with this token.
    Wake(Time, u64),
    /// Send a request from a client to a host.
    Send {
        /// The sending client.
        client: usize,
        /// The destination host.
        host: usize,
        /// The attempt's number, which the reply echoes.
        attempt: u64,
        /// The request.
        request: ClientRequest,
    },
}

/// All clients and their history.
#[derive(Debug)]
pub struct Workload {
    random: Random,
    reads: Reads,
    /// The operations for the linearizability check.
    pub history: Vec<Operation>,
    /// The results of stale reads, as (key, version, value).
    pub stale: Vec<Applied>,
    workers: Vec<Worker>,
    clients: Vec<Client>,
    idempotent_writes: Vec<IdempotentWrite>,
    /// The history indexes of resent idempotent writes. No single worker can conclude that such a write was not
    /// applied.
    resent: BTreeSet<usize>,
    /// The description of a reply that a correct cluster could not have sent.
    pub invalid_reply: Option<String>,
    /// True if clients prefer keys that they have not written since the last progress reset.
    prefers_unwritten_keys: bool,
    /// True once the first group exists.
    pub begun: bool,
    hosts: usize,
    keys: u32,
    think_time: Time,
    timeout: Time,
    attempt_timeout: Time,
    value_bytes: usize,
    next_value: ValueId,
    next_attempt: u64,
    last_time: Time,
    /// True if no new operations may start.
    pub stopped: bool,
    /// True if clients have no think time and also write short-lived keys.
    pub continuous: bool,
    /// The minimum and maximum time-to-live of short-lived keys, in milliseconds.
    pub ttl_range_ms: (u64, u64),
    /// True if clients start only reads.
    pub only_reads: bool,
    /// The time before which clients start no operations.
    pub paused_until: Time,
    next_short_lived: KeyIndex,
    /// The short-lived keys, as (time by which the key must be gone, key, version).
    due: Vec<(Time, KeyIndex, Version)>,
    /// The last observed version of each key, for use in conditions.
    seen: BTreeMap<KeyIndex, u64>,
    mix: Mix,
}

/// The probability of each kind of operation, in thousandths.
#[derive(Clone, Copy, Debug)]
struct Mix {
    reads: u32,
    stale: u32,
    batches: u32,
    deletes: u32,
    expiring: u32,
    idempotent: u32,
    conditions: u32,
    new_client_ids: u32,
}

impl Workload {
    /// Creates the clients of a plan.
    #[must_use]
    pub fn new(plan: &Plan, mut random: Random) -> Self {
        let clients = (0..plan.clients)
            .map(|_| Client {
                id: ClientId(u128::from(random.next())),
                highest_version: Version(0),
                leaders: BTreeMap::new(),
            })
            .collect();
        let workers = (0..plan.clients * plan.lanes)
            .map(|index| Worker {
                client: index % plan.clients,
                lane: (index / plan.clients) as u32,
                sequence: 0,
                current: None,
                token: 0,
                done: BTreeSet::new(),
            })
            .collect();
        let mix = Mix {
            reads: random.between(200, 700) as u32,
            stale: random.below(80) as u32,
            batches: if random.permille(500) { random.below(150) as u32 } else { 0 },
            deletes: random.below(250) as u32,
            expiring: if random.permille(500) { random.below(200) as u32 } else { 0 },
            idempotent: if random.permille(500) { random.below(200) as u32 } else { 0 },
            conditions: random.below(500) as u32,
            new_client_ids: if random.permille(300) { random.below(40) as u32 } else { 0 },
        };
        // Frequent new client IDs create enough lanes to cause evictions.
        let mix = if plan.late_permille > 0 { Mix { new_client_ids: 150, reads: 200, ..mix } } else { mix };
        Self {
            reads: plan.reads,
            random,
            history: Vec::new(),
            stale: Vec::new(),
            workers,
            clients,
            idempotent_writes: Vec::new(),
            resent: BTreeSet::new(),
            invalid_reply: None,
            prefers_unwritten_keys: false,
            begun: false,
            hosts: plan.hosts,
            keys: plan.keys,
            think_time: plan.think_time,
            timeout: plan.client_timeout,
            attempt_timeout: (plan.client_timeout / 3).max(100 * MILLISECOND),
            value_bytes: plan.value_bytes,
            next_value: 1,
            next_attempt: 1,
            last_time: 0,
            stopped: false,
            continuous: false,
            ttl_range_ms: (100, 1_000),
            only_reads: false,
            paused_until: 0,
            next_short_lived: FIRST_SHORT_LIVED_KEY,
            due: Vec::new(),
            seen: BTreeMap::new(),
            mix,
        }
    }

    /// Returns the number of workers.
    #[must_use]
    pub fn workers(&self) -> usize {
        self.workers.len()
    }

    /// Returns the number of clients. Each client is one network endpoint.
    #[must_use]
    pub fn clients(&self) -> usize {
        self.clients.len()
    }

    /// Returns the client that a worker belongs to.
    #[must_use]
    pub fn client_of(&self, worker: usize) -> usize {
        self.workers[worker].client
    }

    /// Increases the number of keys to at least `keys`.
    pub fn grow_keys(&mut self, keys: u32) {
        self.keys = self.keys.max(keys);
    }

    /// Starts a new progress measurement.
    pub fn reset_progress(&mut self) {
        for worker in &mut self.workers {
            worker.done.clear();
        }
        self.prefers_unwritten_keys = true;
    }

    /// Returns true if every client has completed a write to one of `keys` since [`Workload::reset_progress`].
    #[must_use]
    pub fn has_progressed(&self, keys: &[KeyIndex]) -> bool {
        (0..self.clients.len()).all(|client| {
            let workers = self.workers.iter().filter(|worker| worker.client == client);
            workers.flat_map(|worker| &worker.done).any(|done| keys.contains(done))
        })
    }

    /// Returns true if no operation is in progress.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.workers.iter().all(|worker| worker.current.is_none())
    }

    /// Returns a strictly increasing timestamp for the history.
    pub(crate) fn next_timestamp(&mut self, now: Time) -> Time {
        self.last_time = now.max(self.last_time + 1);
        self.last_time
    }

    /// Handles a worker's timer: starts an operation, retries it, or gives up.
    pub fn wake(&mut self, worker: usize, token: u64, now: Time) -> Vec<ClientAction> {
        if self.workers[worker].token != token {
            return Vec::new();
        }
        if self.workers[worker].current.is_none() {
            if self.stopped {
                return Vec::new();
            }
            if self.paused_until > now {
                return vec![ClientAction::Wake(self.paused_until, token)];
            }
            self.begin(worker, now);
        } else if let Some(current) = &mut self.workers[worker].current
            && current.attempt.take().is_some()
        {
            // The attempt timed out. A late reply will be ignored.
            current.open = true;
            if self.continuous {
                let key = current.key;
                let client = self.workers[worker].client;
                self.clients[client].leaders.remove(&key);
            }
        }
        self.send_attempt(worker, now)
    }

    /// Sends the next attempt, or gives up.
    fn send_attempt(&mut self, worker: usize, now: Time) -> Vec<ClientAction> {
        let Some(current) = &self.workers[worker].current else { return Vec::new() };
        if now >= current.deadline {
            return self.give_up(worker, now);
        }
        let attempt = self.next_attempt;
        self.next_attempt += 1;
        let (client, key) = (self.workers[worker].client, current.key);
        let request = self.request_of(worker);
        let hint = self.clients[client].leaders.get(&key).copied();
        // Any voter can serve a read, so half of the first attempts go to a random host.
        let any_member = self.reads == Reads::AtVoters && current.write.is_none() && current.attempts == 0;
        let ignores_hint = self.random.permille(if any_member { 500 } else { 150 });
        let host = hint.filter(|_| !ignores_hint).unwrap_or_else(|| self.random.index(self.hosts));
        let worker = &mut self.workers[worker];
        worker.token += 1;
        if let Some(current) = &mut worker.current {
            current.attempt = Some(attempt);
            current.attempts += 1;
        }
        vec![
            ClientAction::Send { client, host, attempt, request },
            ClientAction::Wake(now + self.attempt_timeout, worker.token),
        ]
    }

    fn request_of(&self, worker: usize) -> ClientRequest {
        let lane = &self.workers[worker];
        let Some(current) = &lane.current else { unreachable!("only called with an operation in progress") };
        match &current.write {
            None => ClientRequest::Read { key: key_of(current.key), stale: current.stale },
            Some((operation, idempotency)) => {
                let command = Command {
                    lane: Some(LaneUse {
                        session: current.client,
                        lane: lane.lane,
                        sequence: lane.sequence,
                        stamp: current.stamp,
                    }),
                    idempotency: idempotency.clone(),
                    operation: operation.clone(),
                };
                ClientRequest::Write { command: command.to_bytes() }
            }
        }
    }

    /// Ends the current operation without a response.
    fn give_up(&mut self, worker: usize, now: Time) -> Vec<ClientAction> {
        if let Some(current) = self.workers[worker].current.take() {
            let applied_perhaps = current.open && !planted::on(Bug::NotAppliedAfterTimeout);
            if let Some(record) = current.record
                && !applied_perhaps
                && !self.resent.contains(&record)
                && matches!(self.history[record].end, End::Unknown)
            {
                self.history[record].end = End::NotApplied;
            }
        }
        self.schedule_next(worker, now)
    }

    fn schedule_next(&mut self, worker: usize, now: Time) -> Vec<ClientAction> {
        let pause = if self.continuous { 0 } else { self.random.below(self.think_time + 1) };
        let worker = &mut self.workers[worker];
        worker.token += 1;
        vec![ClientAction::Wake(now + pause, worker.token)]
    }

    /// Handles a reply. `leader` is the host that the reply redirects to, if any.
    pub fn answer(
        &mut self,
        worker: usize,
        attempt: u64,
        answer: Answer,
        leader: Option<usize>,
        now: Time,
    ) -> Vec<ClientAction> {
        let client = self.workers[worker].client;
        let Some(current) = &mut self.workers[worker].current else { return Vec::new() };
        if current.attempt != Some(attempt) {
            return Vec::new();
        }
        current.attempt = None;
        let key = current.key;
        match answer {
            Answer::Refused(Refused::NotLeader { .. }) => {
                self.cache_leader(client, key, leader);
                self.retry_soon(worker, now)
            }
            // No group owns all keys of the batch.
            Answer::Refused(Refused::Invalid(_)) => self.give_up(worker, now),
            Answer::Refused(_) | Answer::Outcome(Outcome::NotOwner) => {
                self.cache_leader(client, key, None);
                self.retry_soon(worker, now)
            }
            Answer::Lost => {
                current.open = true;
                self.cache_leader(client, key, None);
                self.retry_soon(worker, now)
            }
            Answer::Found(found) => self.read_done(worker, found, now),
            Answer::Outcome(outcome) => self.write_done(worker, outcome, now),
        }
    }

    fn cache_leader(&mut self, client: usize, key: KeyIndex, leader: Option<usize>) {
        let leaders = &mut self.clients[client].leaders;
        match leader {
            Some(leader) => leaders.insert(key, leader),
            None => leaders.remove(&key),
        };
    }

    fn retry_soon(&mut self, worker: usize, now: Time) -> Vec<ClientAction> {
        let pause = self.random.between(2, 40) * MILLISECOND;
        let worker = &mut self.workers[worker];
        worker.token += 1;
        vec![ClientAction::Wake(now + pause, worker.token)]
    }

    fn read_done(&mut self, worker: usize, found: Option<Found>, now: Time) -> Vec<ClientAction> {
        let at = self.next_timestamp(now);
        let Some(current) = self.workers[worker].current.take() else { return Vec::new() };
        let client = self.workers[worker].client;
        let response = match found {
            None => Response::Absent,
            Some(found) => {
                let value = value_of(&found.value);
                if current.stale {
                    self.stale.push((current.key, found.version.0, value));
                } else {
                    self.seen.insert(current.key, found.version.0);
                    self.observe_version(client, found.version);
                }
                Response::Value { version: found.version.0, value }
            }
        };
        if let Some(record) = current.record {
            self.history[record].end = End::Answered(at, response);
        }
        self.schedule_next(worker, now)
    }

    fn observe_version(&mut self, client: usize, version: Version) {
        let highest_version = &mut self.clients[client].highest_version;
        *highest_version = (*highest_version).max(version);
    }

    fn write_done(&mut self, worker: usize, outcome: Outcome, now: Time) -> Vec<ClientAction> {
        let client = self.workers[worker].client;
        let Some(current) = &mut self.workers[worker].current else { return Vec::new() };
        let key = current.key;
        let response = match outcome.clone() {
            Outcome::Written { version, created } => {
                if let Some((KvOperation::Put { ttl_ms: Some(ttl_ms), .. }, _)) = &current.write
                    && key >= FIRST_SHORT_LIVED_KEY
                {
                    self.due.push((now + 2 * ttl_ms * MILLISECOND + EXPIRY_GRACE, key, version));
                }
                self.seen.insert(key, version.0);
                self.observe_version(client, version);
                Response::Written { version: version.0, created }
            }
            Outcome::Deleted { version } => {
                self.observe_version(client, version);
                Response::Deleted { version: version.0 }
            }
            Outcome::NotFound => Response::Absent,
            Outcome::BatchWritten { versions } => {
                Response::BatchWritten { versions: versions.into_iter().map(|version| version.0).collect() }
            }
            Outcome::ConditionFailed { index, current } => {
                if let Some(current) = current {
                    self.seen.insert(key, current.0);
                }
                Response::ConditionFailed { index, current: current.map(|version| version.0) }
            }
            Outcome::Forgotten { stamp } | Outcome::StampAhead { stamp } if !current.open => {
                current.stamp = stamp;
                return self.retry_soon(worker, now);
            }
            Outcome::Unknown | Outcome::Forgotten { .. } | Outcome::StampAhead { .. } => {
                current.open = true;
                return self.give_up(worker, now);
            }
            // The workload sends only valid commands and never reuses an idempotency key for a different write.
            Outcome::IdempotencyMismatch | Outcome::NotOwner | Outcome::Malformed => {
                self.invalid_reply =
                    Some(format!("a valid command was answered with {outcome:?}: {:?}", current.write));
                current.open = false;
                return self.give_up(worker, now);
            }
        };
        let at = self.next_timestamp(now);
        self.workers[worker].done.insert(key);
        if let Some(record) = self.workers[worker].current.take().and_then(|current| current.record) {
            match &self.history[record].end {
                // A resent idempotent write must get the same response as the original.
                End::Answered(_, known) if *known != response => {
                    let first = &self.history[record];
                    self.invalid_reply = Some(format!("a resent idempotent write returned {response:?}: {first}"));
                }
                End::Answered(..) => {}
                End::Unknown | End::NotApplied => self.history[record].end = End::Answered(at, response),
            }
        }
        self.schedule_next(worker, now)
    }

    /// Draws a new operation.
    fn begin(&mut self, worker: usize, now: Time) {
        if self.random.permille(self.mix.new_client_ids) {
            let client = self.workers[worker].client;
            self.clients[client].id = ClientId(u128::from(self.random.next()));
            self.clients[client].highest_version = Version(0);
        }
        if self.only_reads {
            let key = self.any_key();
            let record = self.record(worker, Request::Read(key), now);
            return self.start(worker, Some(record), key, None, false, now);
        }
        if self.continuous && self.random.permille(100) {
            return self.begin_short_lived(worker, now);
        }
        let key = self.any_key();
        if self.prefers_unwritten_keys && self.random.permille(500) {
            let client = self.workers[worker].client;
            let done =
                |key: &KeyIndex| self.workers.iter().any(|worker| worker.client == client && worker.done.contains(key));
            let missing: Vec<KeyIndex> = self.all_keys().filter(|key| !done(key)).collect();
            if !missing.is_empty() {
                let key = *self.random.pick(&missing);
                return self.begin_write(worker, key, now);
            }
        }
        if self.random.permille(self.mix.stale) {
            return self.start(worker, None, key, None, true, now);
        }
        if self.random.permille(self.mix.reads) {
            let record = self.record(worker, Request::Read(key), now);
            return self.start(worker, Some(record), key, None, false, now);
        }
        if self.random.permille(self.mix.idempotent) && !self.idempotent_writes.is_empty() && self.random.permille(500)
        {
            let again = self.idempotent_writes[self.random.index(self.idempotent_writes.len())].clone();
            let write = Some((again.write, Some(again.idempotency)));
            // The resent write may be applied, even if the original was not.
            self.resent.insert(again.record);
            if self.history[again.record].end == End::NotApplied {
                self.history[again.record].end = End::Unknown;
            }
            return self.start(worker, Some(again.record), again.key, write, false, now);
        }
        self.begin_write(worker, key, now);
    }

    /// Starts a put of a new key with a short time-to-live.
    fn begin_short_lived(&mut self, worker: usize, now: Time) {
        let key = self.next_short_lived;
        self.next_short_lived += 1;
        let (change, value, _) = self.draw_put();
        let change = match change {
            Change::Put { value, .. } => Change::Put { value, expires: true },
            Change::Delete => Change::Delete,
        };
        let ttl_ms = Some(self.random.between(self.ttl_range_ms.0, self.ttl_range_ms.1));
        let operation = KvOperation::Put { key: key_of(key), value, ttl_ms, condition: Condition::Always };
        let record = self.record(worker, Request::Single(key, Guard::Always, change), now);
        self.start(worker, Some(record), key, Some((operation, None)), false, now);
    }

    /// Removes and returns the short-lived keys that must have expired by `now`.
    pub fn take_due(&mut self, now: Time) -> Vec<(KeyIndex, Version)> {
        let due = self.due.extract_if(.., |(at, ..)| *at <= now);
        due.map(|(_, key, version)| (key, version)).collect()
    }

    fn begin_write(&mut self, worker: usize, key: KeyIndex, now: Time) {
        let guard = self.draw_guard(key);
        let (request, operation) = if self.random.permille(self.mix.batches) {
            self.draw_batch(key, guard)
        } else if self.random.permille(self.mix.deletes) {
            let operation = KvOperation::Delete { key: key_of(key), condition: condition_of(guard) };
            (Request::Single(key, guard, Change::Delete), operation)
        } else {
            let (change, value, ttl_ms) = self.draw_put();
            let operation = KvOperation::Put { key: key_of(key), value, ttl_ms, condition: condition_of(guard) };
            (Request::Single(key, guard, change), operation)
        };
        let single = matches!(request, Request::Single(..));
        let record = self.record(worker, request, now);
        let idempotency = (single && self.random.permille(self.mix.idempotent)).then(|| Idempotency {
            // Idempotency keys are unique per key, but deliberately collide across keys.
            key: Bytes::from(format!("i{}", self.idempotent_writes.iter().filter(|other| other.key == key).count())),
            method: if matches!(operation, KvOperation::Delete { .. }) { b'D' } else { b'P' },
            digest: u128::from(record as u64) + 1,
        });
        if let Some(idempotency) = &idempotency {
            let (write, idempotency) = (operation.clone(), idempotency.clone());
            self.idempotent_writes.push(IdempotentWrite { record, key, write, idempotency });
        }
        self.start(worker, Some(record), key, Some((operation, idempotency)), false, now);
    }

    fn record(&mut self, worker: usize, request: Request, now: Time) -> usize {
        let invoked = self.next_timestamp(now);
        let client = worker as u32;
        self.history.push(Operation { client, invoked, request, end: End::Unknown });
        self.history.len() - 1
    }

    fn start(
        &mut self,
        worker: usize,
        record: Option<usize>,
        key: KeyIndex,
        write: Option<(KvOperation, Option<Idempotency>)>,
        stale: bool,
        now: Time,
    ) {
        let client = &self.clients[self.workers[worker].client];
        let (client, stamp) = (client.id, client.highest_version);
        let lane = &mut self.workers[worker];
        if write.is_some() {
            lane.sequence += 1;
        }
        lane.current = Some(ActiveOperation {
            record,
            key,
            write,
            stale,
            client,
            stamp,
            deadline: now + self.timeout,
            attempt: None,
            open: false,
            attempts: 0,
        });
    }

    fn any_key(&mut self) -> KeyIndex {
        self.random.below(u64::from(self.keys)) as u32
    }

    fn draw_guard(&mut self, key: KeyIndex) -> Guard {
        if !self.random.permille(self.mix.conditions) {
            return Guard::Always;
        }
        match self.random.below(4) {
            0 => Guard::Absent,
            1 => Guard::Exists,
            _ => self.seen.get(&key).map_or(Guard::Absent, |version| Guard::VersionIs(*version)),
        }
    }

    fn draw_put(&mut self) -> (Change, Bytes, Option<u64>) {
        let value = self.next_value;
        self.next_value += 1;
        let ttl_ms = self.random.permille(self.mix.expiring).then(|| self.random.between(50, 4_000));
        let mut bytes = BytesMut::new();
        bytes.put_u64_le(value);
        bytes.resize(8 + self.random.index(self.value_bytes), 0xa5);
        (Change::Put { value, expires: ttl_ms.is_some() }, bytes.freeze(), ttl_ms)
    }

    fn draw_batch(&mut self, key: KeyIndex, guard: Guard) -> (Request, KvOperation) {
        let mut changes = Vec::new();
        let mut writes = Vec::new();
        for _ in 0..self.random.between(1, 3) {
            let key = self.any_key();
            if self.random.permille(200) {
                changes.push((key, Change::Delete));
                writes.push(Write::Delete { key: key_of(key) });
            } else {
                let (change, value, ttl_ms) = self.draw_put();
                changes.push((key, change));
                writes.push(Write::Put { key: key_of(key), value, ttl_ms });
            }
        }
        let guards = if guard == Guard::Always { vec![] } else { vec![(key, guard)] };
        let conditions = guards.iter().map(|(key, guard)| (key_of(*key), condition_of(*guard))).collect();
        (Request::Batch { guards, changes }, KvOperation::Batch { conditions, writes })
    }

    /// Records the value of `key` at the end of the run as a read.
    pub fn final_read(&mut self, key: KeyIndex, found: Option<Found>, now: Time) {
        let invoked = self.next_timestamp(now);
        self.record_read(key, found.as_ref(), invoked, now);
    }

    /// Records a read that was not made by a worker.
    pub(crate) fn record_read(&mut self, key: KeyIndex, found: Option<&Found>, invoked: Time, now: Time) {
        let at = self.next_timestamp(now);
        let response = found.map_or(Response::Absent, |found| Response::Value {
            version: found.version.0,
            value: value_of(&found.value),
        });
        self.history.push(Operation {
            client: u32::MAX,
            invoked,
            request: Request::Read(key),
            end: End::Answered(at, response),
        });
    }

    /// Returns the indexes of all regular keys.
    pub fn all_keys(&self) -> impl Iterator<Item = KeyIndex> + use<> {
        0..self.keys
    }
}

/// Returns the puts that an entry applied.
#[must_use]
pub fn puts_of(entry: &Entry, outcomes: &[Outcome]) -> Vec<Applied> {
    let commands = Vec::<Bytes>::from_all(entry.body.clone()).unwrap_or_default();
    let mut puts = Vec::new();
    for (bytes, outcome) in commands.into_iter().zip(outcomes) {
        let Ok(command) = Command::from_all(bytes) else { continue };
        match (command.operation, outcome) {
            (KvOperation::Put { key, value, .. }, Outcome::Written { version, .. }) => {
                puts.push((index_of(&key), version.0, value_of(&value)));
            }
            (KvOperation::Batch { writes, .. }, Outcome::BatchWritten { versions }) => {
                for (write, version) in writes.iter().zip(versions) {
                    if let Write::Put { key, value, .. } = write {
                        puts.push((index_of(key), version.0, value_of(value)));
                    }
                }
            }
            _ => {}
        }
    }
    // The keys that scenarios write are not part of the history.
    puts.retain(|(key, ..)| *key != KeyIndex::MAX);
    puts
}

/// Returns the index of a workload key, or `KeyIndex::MAX` for any other key.
fn index_of(key: &Key) -> KeyIndex {
    let digits = key.bytes().split(|byte| *byte == b'/').nth(1).and_then(|digits| std::str::from_utf8(digits).ok());
    digits.and_then(|digits| digits.parse().ok()).unwrap_or(KeyIndex::MAX)
}

/// Returns the key with the given index. Several keys share a partition, so that a range boundary can fall inside one.
#[must_use]
pub fn key_of(index: KeyIndex) -> Key {
    Key::new(format!("p{}/{index}", index % 3)).unwrap_or_else(|_| unreachable!("a short string is a valid key"))
}

fn value_of(bytes: &Bytes) -> ValueId {
    bytes.first_chunk().map_or(0, |head| u64::from_le_bytes(*head))
}

fn condition_of(guard: Guard) -> Condition {
    match guard {
        Guard::Always => Condition::Always,
        Guard::VersionIs(version) => Condition::VersionIs { version: Version(version) },
        Guard::Exists => Condition::Exists,
        Guard::Absent => Condition::Absent,
    }
}
