//! The reference model: a simple in-memory implementation of the state machine.

use crate::state_machine::fixtures::{CHILD, GROUP, START, configuration, limits, state};
use bytes::Bytes;
use scatter_core::codec::Decode;
use scatter_core::command::{Command, Condition, Operation, Outcome, Write};
use scatter_core::entry::{Entry, EntryKind};
use scatter_core::group::{Configuration, Correction, Expiry, Link, Links};
use scatter_core::ops::{Begin, Decide, OperationId, Prepare, RangeTransfer, Resolve, Split};
use scatter_core::ring::{Key, KeyRange};
use scatter_core::time::LogTime;
use scatter_core::types::{ConfigurationVersion, FeatureLevel, RangeVersion, Slot, Version};
use std::collections::BTreeMap;

const EXPIRY_GRACE_MICROS: u64 = 250_000;

#[derive(Clone, Debug)]
pub(crate) struct Stored {
    pub(crate) version: Version,
    pub(crate) modified: LogTime,
    pub(crate) deadline: Option<LogTime>,
    pub(crate) value: Bytes,
}

type RecordName = (Vec<u8>, u8, Vec<u8>);
type Record = (Version, LogTime, u128, Outcome);

/// The group's pending range transfer, and any key range that the group has frozen (sealed) for the transfer.
#[derive(Clone, Debug)]
pub(crate) struct PendingTransfer {
    pub(crate) operation: OperationId,
    pub(crate) sealed: Option<KeyRange>,
    pub(crate) gainer: Option<Link>,
}

#[derive(Clone, Debug)]
pub(crate) struct Model {
    pub(crate) range: KeyRange,
    pub(crate) applied: u64,
    pub(crate) stamp: u64,
    pub(crate) forgotten: u64,
    pub(crate) log_time: u64,
    pub(crate) clock: u64,
    pub(crate) configuration: u64,
    pub(crate) level: u16,
    pub(crate) links: Links,
    pub(crate) range_version: u64,
    pub(crate) pending: Option<PendingTransfer>,
    pub(crate) operations: u64,
    pub(crate) outbox: Vec<OperationId>,
    /// True if the counters are exact rather than estimated.
    pub(crate) counted: bool,
    pub(crate) key_count: u64,
    pub(crate) byte_count: u64,
    pub(crate) record_count: u64,
    pub(crate) keys: BTreeMap<Vec<u8>, Stored>,
    pub(crate) lanes: BTreeMap<u8, (u64, u64, Outcome)>,
    pub(crate) records: BTreeMap<RecordName, Record>,
}

impl Model {
    pub(crate) fn new(range: KeyRange) -> Self {
        Self {
            range,
            applied: 1,
            stamp: START,
            forgotten: 0,
            log_time: START,
            clock: 0,
            configuration: 1,
            level: 1,
            links: state(KeyRange::whole()).links,
            range_version: 1,
            pending: None,
            operations: 0,
            outbox: Vec::new(),
            counted: true,
            key_count: 0,
            byte_count: 0,
            record_count: 0,
            keys: BTreeMap::new(),
            lanes: BTreeMap::new(),
            records: BTreeMap::new(),
        }
    }

    fn version(&mut self) -> Version {
        self.stamp = (self.stamp + 1).max(self.clock);
        Version(self.stamp)
    }

    fn owns(&self, key: &Key) -> bool {
        let position = key.position();
        let sealed = self.pending.as_ref().and_then(|transfer| transfer.sealed.as_ref());
        self.range.contains(&position) && sealed.is_none_or(|sealed| !sealed.contains(&position))
    }

    pub(crate) fn own_link(&self) -> Link {
        Link {
            group: GROUP,
            range_version: RangeVersion(self.range_version),
            configuration_version: ConfigurationVersion(self.configuration),
            range: self.range.clone(),
            members: configuration(1).members,
        }
    }

    /// Shrinks the group to `range`, and estimates that half of its data remains.
    fn narrow(&mut self, range: KeyRange, range_version: u64) {
        self.range = range;
        self.range_version = range_version;
        self.counted = false;
        self.key_count = self.key_count.wrapping_sub(half(self.key_count));
        self.byte_count = self.byte_count.wrapping_sub(half(self.byte_count));
        let range = self.range.clone();
        let kept = |key: &[u8]| range.contains(&Key::new(key.to_vec()).unwrap().position());
        self.keys.retain(|key, _| kept(key));
        self.records.retain(|(key, ..), _| kept(key));
        self.links.version.0 += 1;
    }

    /// Applies an entry of a group operation.
    fn operate_group(&mut self, entry: &Entry) {
        let body = entry.body.clone();
        match entry.kind {
            EntryKind::Links => self.relink(&Vec::<Link>::from_all(body).unwrap_or_default()),
            EntryKind::Split => {
                if let Ok(split) = Split::from_all(body) {
                    self.split(&split);
                }
            }
            EntryKind::TransferBegin => {
                let begin = Begin::from_all(body).ok().filter(|begin| begin.range_version.0 == self.range_version);
                if self.pending.is_none() && begin.is_some() {
                    let operation = OperationId { coordinator: GROUP, slot: Slot(self.applied) };
                    self.pending = Some(PendingTransfer { operation, sealed: None, gainer: None });
                }
            }
            EntryKind::TransferPrepare => {
                if let Ok(prepare) = Prepare::from_all(body) {
                    self.prepare(&prepare);
                }
            }
            EntryKind::TransferDecide => {
                let decide = Decide::from_all(body).ok();
                let ours = self
                    .pending
                    .as_ref()
                    .filter(|transfer| transfer.gainer.is_none())
                    .map(|transfer| transfer.operation);
                if let Some(decide) = decide.filter(|decide| Some(decide.operation) == ours) {
                    self.pending = None;
                    self.outbox.push(decide.operation);
                }
            }
            EntryKind::TransferResolve => {
                if let Ok(resolve) = Resolve::from_all(body) {
                    self.resolve(&resolve);
                }
            }
            EntryKind::Settle => {
                if let Ok(operation) = OperationId::from_all(body) {
                    self.outbox.retain(|item| *item != operation);
                }
            }
            kind => panic!("{kind:?} is not a group operation"),
        }
    }

    fn split(&mut self, split: &Split) {
        let inside = split.at != self.range.start && self.range.contains(&split.at);
        if self.pending.is_some() || split.range_version.0 != self.range_version || !inside {
            return;
        }
        let alone = self.range.is_whole();
        let upper = KeyRange { start: split.at.clone(), end: self.range.end.clone() };
        let lower = KeyRange { start: self.range.start.clone(), end: split.at.clone() };
        self.record_count = self.record_count.wrapping_sub(half(self.record_count));
        self.narrow(lower, self.range_version + 1);
        let child = Link {
            group: CHILD,
            range_version: RangeVersion(self.range_version),
            configuration_version: ConfigurationVersion(1),
            range: upper,
            members: configuration(1).members,
        };
        if alone {
            self.links.predecessor = child.clone();
        }
        self.links.successor = child;
    }

    fn prepare(&mut self, prepare: &Prepare) {
        let RangeTransfer { moving, range_version, configuration_version, operations, .. } = &prepare.transfer;
        let at = if moving.start == self.range.start { &moving.end } else { &moving.start };
        let inside = *at != self.range.start && self.range.contains(at);
        let now = (self.range_version, self.configuration, self.operations);
        if self.pending.is_some() || (range_version.0, configuration_version.0, operations.0) != now || !inside {
            return;
        }
        self.operations += 1;
        let (operation, sealed) = (prepare.operation, Some(moving.clone()));
        self.pending = Some(PendingTransfer { operation, sealed, gainer: Some(prepare.target.clone()) });
    }

    fn resolve(&mut self, resolve: &Resolve) {
        self.operations += 1;
        let transfer =
            self.pending.take_if(|transfer| transfer.gainer.is_some() && transfer.operation == resolve.operation);
        let Some(PendingTransfer { sealed: Some(moving), gainer: Some(target), .. }) = transfer else { return };
        if resolve.committed.is_none() {
            return;
        }
        let is_successor = moving.end == self.range.end;
        let (mut range, mut wider) = (self.range.clone(), target.range.clone());
        if is_successor {
            range.end = moving.start.clone();
            wider.start = moving.start;
        } else {
            range.start = moving.end.clone();
            wider.end = moving.end;
        }
        self.record_count = self.record_count.wrapping_sub(half(self.record_count));
        self.narrow(range, self.range_version.max(target.range_version.0) + 1);
        let wider = Link { range: wider, range_version: RangeVersion(self.range_version), ..target };
        let (before, after) = (wider.range.end == self.range.start, wider.range.start == self.range.end);
        let sides = [(false, before, &mut self.links.predecessor), (true, after, &mut self.links.successor)];
        for (successor, adjacent, side) in sides {
            if successor == is_successor || adjacent && side.group == wider.group {
                *side = wider.clone();
            }
        }
    }

    fn relink(&mut self, links: &[Link]) {
        let before = self.links.clone();
        for link in links {
            let (start, end) = (self.range.start.clone(), self.range.end.clone());
            for successor in [false, true] {
                let known = if successor { &mut self.links.successor } else { &mut self.links.predecessor };
                let adjacent = |link: &Link| if successor { link.range.start == end } else { link.range.end == start };
                let versions = |link: &Link| (link.range_version, link.configuration_version);
                let newer = match known.group {
                    GROUP => true,
                    _ if !adjacent(known) => true,
                    group if group == link.group => versions(link) > versions(known),
                    _ => link.range_version > known.range_version,
                };
                if adjacent(link) && link.group != GROUP && newer {
                    *known = link.clone();
                }
            }
        }
        self.links.version.0 += u64::from(self.links != before);
    }

    /// Corrects the counters if they are estimates.
    fn correct(&mut self, correction: &Correction) {
        if self.counted || correction.range_version.0 != self.range_version {
            return;
        }
        self.counted = true;
        self.key_count = self.key_count.wrapping_add(correction.keys);
        self.byte_count = self.byte_count.wrapping_add(correction.bytes);
        self.record_count = self.record_count.wrapping_add(correction.idempotency_records);
    }

    fn set_key(&mut self, key: &Key, stored: Stored) -> bool {
        let created = !self.remove_key(key);
        self.key_count = self.key_count.wrapping_add(1);
        self.byte_count = self.byte_count.wrapping_add((key.bytes().len() + stored.value.len()) as u64);
        self.keys.insert(key.bytes().to_vec(), stored);
        created
    }

    fn remove_key(&mut self, key: &Key) -> bool {
        let Some(stored) = self.keys.remove(&key.bytes()[..]) else { return false };
        self.key_count = self.key_count.wrapping_sub(1);
        self.byte_count = self.byte_count.wrapping_sub((key.bytes().len() + stored.value.len()) as u64);
        true
    }

    pub(crate) fn entry(&mut self, entry: &Entry) -> Vec<Outcome> {
        self.applied += 1;
        self.log_time += entry.clock.advance_micros;
        self.clock = entry.clock.revision.0;
        match entry.kind {
            EntryKind::Noop => {}
            EntryKind::Mark => unreachable!("the strategies generate no marks"),
            EntryKind::Correct => {
                if let Ok(correction) = Correction::from_all(entry.body.clone()) {
                    self.correct(&correction);
                }
            }
            EntryKind::Commands => match Vec::<Bytes>::from_all(entry.body.clone()) {
                Ok(commands) => return commands.into_iter().map(|command| self.command(command)).collect(),
                Err(_) => return vec![Outcome::Malformed],
            },
            EntryKind::Configuration => {
                if let Ok(configuration) = Configuration::from_all(entry.body.clone())
                    && configuration.version.0 == self.configuration + 1
                {
                    self.configuration += 1;
                }
            }
            EntryKind::FeatureLevel => {
                if let Ok(level) = FeatureLevel::from_all(entry.body.clone()) {
                    self.level = self.level.max(level.0);
                }
            }
            EntryKind::Links
            | EntryKind::Split
            | EntryKind::TransferBegin
            | EntryKind::TransferPrepare
            | EntryKind::TransferDecide
            | EntryKind::TransferResolve
            | EntryKind::Settle
            | EntryKind::Recover => self.operate_group(entry),
            EntryKind::Expire => {
                let due = Vec::<Expiry>::from_all(entry.body.clone()).unwrap_or_default();
                if self.level >= FeatureLevel::GROWTH.0 || !due.contains(&Expiry::Surplus) {
                    due.into_iter().for_each(|expiry| self.expire(expiry));
                }
            }
        }
        Vec::new()
    }

    fn expire(&mut self, expiry: Expiry) {
        if expiry == Expiry::Surplus && self.counted {
            self.evict_records(1_000);
        }
        let log_time = self.log_time;
        let (Expiry::Key { key: owned, .. } | Expiry::Idempotency { key: owned, .. }) = &expiry else { return };
        if !self.owns(owned) {
            return;
        }
        match expiry {
            Expiry::Session { .. } | Expiry::Surplus => {}
            Expiry::Key { key, version } => {
                let due = self.keys.get(&key.bytes()[..]).is_some_and(|stored| {
                    let has_passed = |grace| stored.deadline.is_some_and(|it| it.0.saturating_add(grace) <= log_time);
                    stored.version == version && has_passed(0)
                        || self.level >= FeatureLevel::INTEGRITY.0 && has_passed(EXPIRY_GRACE_MICROS)
                });
                if due {
                    self.version();
                    self.remove_key(&key);
                }
            }
            Expiry::Idempotency { key, method, idempotency_key, version } => {
                let name = (key.bytes().to_vec(), method, idempotency_key.to_vec());
                if self.records.get(&name).is_some_and(|record| record.0 == version && record.1.0 <= log_time) {
                    self.records.remove(&name);
                    self.record_count = self.record_count.wrapping_sub(1);
                }
            }
        }
    }

    fn command(&mut self, bytes: Bytes) -> Outcome {
        let Ok(command) = Command::from_all(bytes) else { return Outcome::Malformed };
        let keys: Vec<Key> = command.operation.keys().into_iter().cloned().collect();
        if command.lane.is_some_and(|lane| lane.sequence == 0)
            || command.idempotency.is_some() && (keys.is_empty() || keys.iter().any(|key| *key != keys[0]))
        {
            return Outcome::Malformed;
        }
        if !keys.iter().all(|key| self.owns(key)) {
            return Outcome::NotOwner;
        }
        if let Some(lane) = command.lane {
            let current = self.stamp.max(self.clock);
            let acceptable = Version(current.max(self.forgotten + 1));
            match self.lanes.get(&(lane.client_id.0 as u8)) {
                Some((sequence, _, outcome)) if *sequence == lane.sequence => return outcome.clone(),
                Some((sequence, ..)) if *sequence > lane.sequence => return Outcome::Unknown,
                None if lane.revision.0 <= self.forgotten => return Outcome::Forgotten { stamp: acceptable },
                Some(_) if self.level >= FeatureLevel::APPLY_FIXES.0 && lane.revision.0 <= self.forgotten => {
                    return Outcome::Forgotten { stamp: acceptable };
                }
                _ => {}
            }
            if lane.revision.0 > current + limits().max_revision_ahead_micros {
                return Outcome::StampAhead { stamp: acceptable };
            }
            self.stamp = self.stamp.max(lane.revision.0);
        }
        let version = self.version();
        let outcome = self.once(&command, version);
        if let Some(lane) = command.lane {
            self.lanes.insert(lane.client_id.0 as u8, (lane.sequence, self.stamp, outcome.clone()));
            if self.lanes.len() > limits().max_lanes {
                let (session, stamp) =
                    self.lanes.iter().map(|(session, lane)| (*session, lane.1)).min_by_key(|lane| lane.1).unwrap();
                self.lanes.remove(&session);
                self.forgotten = self.forgotten.max(stamp);
            }
        }
        outcome
    }

    fn once(&mut self, command: &Command, version: Version) -> Outcome {
        let Some(idempotency) = &command.idempotency else { return self.operate(&command.operation, version) };
        let key = command.operation.keys()[0].bytes().to_vec();
        let name = (key, idempotency.method, idempotency.key.to_vec());
        if let Some((_, _, digest, outcome)) = self.records.get(&name) {
            return if *digest == idempotency.digest { outcome.clone() } else { Outcome::IdempotencyMismatch };
        }
        let outcome = self.operate(&command.operation, version);
        let deadline = LogTime(self.log_time + limits().idempotency_ttl_micros);
        self.records.insert(name, (version, deadline, idempotency.digest, outcome.clone()));
        self.record_count = self.record_count.wrapping_add(1);
        self.evict_records(if self.counted || self.level < FeatureLevel::APPLY_FIXES.0 { 16 } else { 1 });
        outcome
    }

    fn evict_records(&mut self, max_evicted: usize) {
        let sealed = self.pending.as_ref().is_some_and(|transfer| transfer.sealed.is_some());
        for _ in 0..if sealed { 0 } else { max_evicted } {
            let shown = if self.record_count > u64::MAX / 2 { 0 } else { self.record_count };
            let evictable = self.records.iter().filter(|(_, record)| !self.is_retained(record));
            let oldest = evictable.min_by_key(|(_, record)| (record.1, record.0));
            let Some((oldest, _)) = oldest.filter(|_| shown > limits().max_idempotency_records) else { break };
            let oldest = oldest.clone();
            self.records.remove(&oldest);
            self.record_count = self.record_count.wrapping_sub(1);
        }
    }

    /// Returns true if the record is too young to be evicted.
    fn is_retained(&self, record: &Record) -> bool {
        let created = record.1.0 - limits().idempotency_ttl_micros;
        self.level >= FeatureLevel::RETENTION.0 && self.log_time < created + limits().idempotency_retention_micros
    }

    fn holds(&self, key: &Key, condition: Condition) -> Result<(), Option<Version>> {
        let current = self.keys.get(&key.bytes()[..]).map(|stored| stored.version);
        let holds = match condition {
            Condition::Always => true,
            Condition::VersionIs { version } => current == Some(version),
            Condition::Exists => current.is_some(),
            Condition::Absent => current.is_none(),
        };
        if holds { Ok(()) } else { Err(current) }
    }

    fn put(&mut self, key: &Key, value: &Bytes, ttl_ms: Option<u64>, version: Version) -> bool {
        let modified = LogTime(self.log_time);
        let deadline = ttl_ms.map(|ttl| LogTime(self.log_time.saturating_add(ttl.saturating_mul(1000))));
        self.set_key(key, Stored { version, modified, deadline, value: value.clone() })
    }

    fn operate(&mut self, operation: &Operation, version: Version) -> Outcome {
        match operation {
            Operation::Put { key, value, ttl_ms, condition } => match self.holds(key, *condition) {
                Err(current) => Outcome::ConditionFailed { index: 0, current },
                Ok(()) => Outcome::Written { version, created: self.put(key, value, *ttl_ms, version) },
            },
            Operation::Delete { key, condition } => match self.holds(key, *condition) {
                Err(current) => Outcome::ConditionFailed { index: 0, current },
                Ok(()) if self.remove_key(key) => Outcome::Deleted { version },
                Ok(()) => Outcome::NotFound,
            },
            Operation::Batch { conditions, writes } => {
                for (index, (key, condition)) in conditions.iter().enumerate() {
                    if let Err(current) = self.holds(key, *condition) {
                        return Outcome::ConditionFailed { index: index as u32, current };
                    }
                }
                let mut versions = Vec::new();
                for (index, write) in writes.iter().enumerate() {
                    let version = if index == 0 { version } else { self.version() };
                    match write {
                        Write::Put { key, value, ttl_ms } => {
                            self.put(key, value, *ttl_ms, version);
                        }
                        Write::Delete { key } => {
                            self.remove_key(key);
                        }
                    }
                    versions.push(version);
                }
                Outcome::BatchWritten { versions }
            }
        }
    }
}

/// Halves a counter as a signed number, because estimates can be negative.
fn half(counter: u64) -> u64 {
    ((counter as i64) / 2) as u64
}
