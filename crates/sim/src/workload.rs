//! The simulated clients.
//!
//! Each worker owns one lane of a client and runs one operation at a time. A lane is a numbered stream of writes that
//! groups deduplicate by sequence number. The real client's [`Attempts`] state machine decides whether to retry, and
//! whether a failed write may have been applied.

mod generator;
mod keys;
mod requests;

pub use keys::{key_of, puts_of};

use crate::history::{End, KeyIndex, Operation, Request, Response, Time, ValueId};
use crate::linearizability::Applied;
use crate::member_reads::Reads;
use crate::plan::{MILLISECOND, Plan, SECOND};
use crate::random::Random;
use bytes::Bytes;
use keys::value_of;
use scatter_core::attempts::Attempts;
use scatter_core::command::{Found, Idempotency, Operation as KvOperation, Outcome};
use scatter_core::effects::Refused;
use scatter_core::ring::Key;
use scatter_core::types::{ClientId, Version};
use std::collections::{BTreeMap, BTreeSet};

/// The first index of the keys that are written once with a short time-to-live.
const FIRST_SHORT_LIVED_KEY: KeyIndex = 1 << 20;

/// The grace period for expiry. A key must be gone after twice its time-to-live plus this period.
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
    /// The retry state machine that the real client uses.
    attempts: Attempts,
    /// True once the first attempt has been sent.
    was_sent: bool,
}

/// A sequential stream of a client's operations. A worker's writes share one lane, and groups deduplicate the writes in
/// a lane by sequence number.
#[derive(Debug)]
struct Worker {
    client: usize,
    lane: u32,
    sequence: u64,
    current: Option<ActiveOperation>,
    /// The number of the current timer. Timers with a different number are ignored.
    token: u64,
    /// The keys that this worker has written since the last call of `reset_progress`.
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
    /// Wake the worker at the given time. The second field numbers the timer, so that the worker can ignore an outdated
    /// one.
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
    /// The index in the history of each write, by (client, lane, sequence number).
    pub(crate) records: BTreeMap<(ClientId, u32, u64), usize>,
    /// The results of stale reads, as (key, version, value).
    pub stale: Vec<Applied>,
    workers: Vec<Worker>,
    clients: Vec<Client>,
    idempotent_writes: Vec<IdempotentWrite>,
    /// The indexes in the history of the idempotent writes that were sent more than once. The history never marks such
    /// a write as "not applied", because another worker's copy of the write may succeed.
    resent: BTreeSet<usize>,
    /// The description of a reply that a correct cluster could not have sent.
    pub invalid_reply: Option<String>,
    /// True if clients prefer keys that they have not written since the last call of `reset_progress`.
    prefers_unwritten_keys: bool,
    /// True once the first group exists.
    pub begun: bool,
    hosts: usize,
    keys: u32,
    think_time: Time,
    timeout: Time,
    attempt_timeout: Time,
    /// The number of writes that ended with a refusal for overload, or `None` if clients retry such writes.
    pub shed: Option<usize>,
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
    /// The last observed version of each key, for use in conditional writes.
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
        // Change client IDs often. Each new ID creates new lanes (deduplication records), so groups have to evict old
        // ones.
        let mix = if plan.late_permille > 0 { Mix { new_client_ids: 150, reads: 200, ..mix } } else { mix };
        Self {
            reads: plan.reads,
            random,
            history: Vec::new(),
            records: BTreeMap::new(),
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
            shed: plan.has_admission.then_some(0),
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

    /// Sends no further writes with idempotency keys, and repeats none.
    pub(crate) fn end_idempotent_writes(&mut self) {
        self.mix.idempotent = 0;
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

    /// Removes and returns the short-lived keys that must have expired by `now`.
    pub fn take_due(&mut self, now: Time) -> Vec<(KeyIndex, Version)> {
        let due = self.due.extract_if(.., |(at, ..)| *at <= now);
        due.map(|(_, key, version)| (key, version)).collect()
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
