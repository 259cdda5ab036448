//! Generates the random operations of the workload.

use super::{ActiveOperation, IdempotentWrite, Workload, key_of};
use crate::history::{Change, End, Guard, KeyIndex, Operation, Request, Time};
use bytes::{BufMut, Bytes, BytesMut};
use scatter_core::attempts::Attempts;
use scatter_core::command::{Condition, Idempotency, Operation as KvOperation, Write};
use scatter_core::types::{ClientId, Version};

impl Workload {
    /// Draws a new operation.
    pub(super) fn begin(&mut self, worker: usize, now: Time) {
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
            // The resent write might take effect, even if the original did not.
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
            // Writes to the same data key get distinct idempotency keys. Writes to different data keys deliberately
            // share idempotency keys.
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
            attempts: Attempts::default(),
            was_sent: false,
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
}

fn condition_of(guard: Guard) -> Condition {
    match guard {
        Guard::Always => Condition::Always,
        Guard::VersionIs(version) => Condition::VersionIs { version: Version(version) },
        Guard::Exists => Condition::Exists,
        Guard::Absent => Condition::Absent,
    }
}
