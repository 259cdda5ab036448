//! Builds log entries from generated specs and the model's current state.

use crate::state_machine::fixtures::{CHILD, GROUP, OTHER, START, configuration, key};
use crate::state_machine::model::Model;
use crate::state_machine::strategies::{CommandSpec, ConditionSpec, EntrySpec, LinkSpec, OperationSpec, WriteSpec};
use bytes::Bytes;
use scatter_core::codec::{Decode, Encode};
use scatter_core::command::{Command, Condition, Idempotency, LaneUse, Operation, Write};
use scatter_core::entry::EntryKind;
use scatter_core::group::{Correction, Expiry, Link};
use scatter_core::ops::{Begin, Decide, OperationId, Prepare, RangeTransfer, Resolve, Split};
use scatter_core::ring::{Key, KeyRange, Position};
use scatter_core::types::{
    ClientId, ConfigurationVersion, FeatureLevel, GroupId, NodeId, OperationCounter, RangeVersion, Slot, Version,
};

impl Model {
    fn build_condition(&self, index: usize, condition: &ConditionSpec) -> Condition {
        match condition {
            ConditionSpec::Always => Condition::Always,
            ConditionSpec::Exists => Condition::Exists,
            ConditionSpec::Absent => Condition::Absent,
            ConditionSpec::Current => self
                .keys
                .get(&key(index).bytes()[..])
                .map_or(Condition::Absent, |stored| Condition::VersionIs { version: stored.version }),
            ConditionSpec::Other(version) => Condition::VersionIs { version: Version(*version) },
        }
    }

    fn build_command(&self, spec: &CommandSpec) -> Bytes {
        let operation = match &spec.operation {
            OperationSpec::Single(WriteSpec::Put(index, value, ttl_ms), condition) => Operation::Put {
                key: key(*index),
                value: value.clone().into(),
                ttl_ms: *ttl_ms,
                condition: self.build_condition(*index, condition),
            },
            OperationSpec::Single(WriteSpec::Delete(index), condition) => {
                Operation::Delete { key: key(*index), condition: self.build_condition(*index, condition) }
            }
            OperationSpec::Batch(conditions, writes) => Operation::Batch {
                conditions: conditions
                    .iter()
                    .map(|(index, condition)| (key(*index), self.build_condition(*index, condition)))
                    .collect(),
                writes: writes
                    .iter()
                    .map(|write| match write {
                        WriteSpec::Put(index, value, ttl_ms) => {
                            Write::Put { key: key(*index), value: value.clone().into(), ttl_ms: *ttl_ms }
                        }
                        WriteSpec::Delete(index) => Write::Delete { key: key(*index) },
                    })
                    .collect(),
            },
        };
        let lane = spec.lane.map(|(session, offset)| {
            let known = self.lanes.get(&session).map_or(1, |lane| lane.0);
            let base = if spec.stamp.0 { self.stamp } else { self.forgotten };
            LaneUse {
                client_id: ClientId(session.into()),
                lane: 0,
                sequence: known.saturating_add_signed(offset),
                revision: Version(base.saturating_add_signed(spec.stamp.1)),
            }
        });
        let idempotency = spec.idempotency.map(|(key, digest)| Idempotency {
            key: Bytes::copy_from_slice(&[key, 0]),
            method: b'P',
            digest: digest.into(),
        });
        let bytes = Command { lane, idempotency, operation }.to_bytes();
        if spec.garbage { bytes.slice(..bytes.len() - 1) } else { bytes }
    }

    pub(crate) fn build(
        &self,
        spec: &EntrySpec,
        due: Vec<Expiry>,
        correction: Option<Correction>,
    ) -> (EntryKind, Bytes) {
        match spec {
            EntrySpec::Noop => (EntryKind::Noop, Bytes::new()),
            EntrySpec::Commands(commands) => {
                let commands: Vec<Bytes> = commands.iter().map(|command| self.build_command(command)).collect();
                (EntryKind::Commands, commands.to_bytes())
            }
            EntrySpec::Expire(wrong) => {
                let mut due = due;
                due.extend(wrong.filter(|index| index % 3 == 0).map(|_| Expiry::Surplus));
                due.extend(wrong.map(|index| Expiry::Key { key: key(index), version: Version(START) }));
                // Add an expiry for an existing key, even if the key has no TTL or has not reached its deadline.
                due.extend(wrong.and_then(|index| {
                    let version = self.keys.get(&key(index).bytes()[..])?.version;
                    Some(Expiry::Key { key: key(index), version })
                }));
                // Add an expiry for every idempotency record, even before its deadline. Half of these expiries get a
                // wrong version.
                for (index, record) in wrong.iter().flat_map(|_| self.records.iter()).enumerate() {
                    let ((at, method, idempotency_key), (version, ..)) = record;
                    due.push(Expiry::Idempotency {
                        key: Key::new(at.clone()).unwrap(),
                        method: *method,
                        idempotency_key: idempotency_key.clone().into(),
                        version: Version(version.0 - (index as u64 % 2)),
                    });
                }
                (EntryKind::Expire, due.to_bytes())
            }
            EntrySpec::Configuration(offset) => {
                (EntryKind::Configuration, configuration(self.configuration + offset).to_bytes())
            }
            EntrySpec::FeatureLevel(level) => (EntryKind::FeatureLevel, FeatureLevel(*level).to_bytes()),
            EntrySpec::Links(links) => {
                let links: Vec<Link> = links.iter().map(|link| self.build_link(link)).collect();
                (EntryKind::Links, links.to_bytes())
            }
            EntrySpec::Correct => {
                (EntryKind::Correct, correction.to_bytes().slice(usize::from(correction.is_some())..))
            }
            EntrySpec::Split(..)
            | EntrySpec::Prepare(..)
            | EntrySpec::Resolve(..)
            | EntrySpec::Begin(_)
            | EntrySpec::Abort(_)
            | EntrySpec::Settle(_) => self.build_operation(spec),
            EntrySpec::Garbage(kind, body) => {
                (EntryKind::from_all(Bytes::copy_from_slice(&[*kind])).unwrap(), body.clone().into())
            }
        }
    }

    fn build_link(&self, spec: &LinkSpec) -> Link {
        let off = Position(Bytes::from_static(&[0x33, 1]));
        let (start, end) = match (spec.adjacent, spec.successor) {
            (true, true) => (self.range.end.clone(), off),
            (true, false) => (off, self.range.start.clone()),
            (false, _) => (off.clone(), off),
        };
        Link {
            group: GroupId(spec.group),
            range_version: RangeVersion(spec.range_version),
            configuration_version: ConfigurationVersion(spec.configuration_version),
            range: KeyRange { start, end },
            members: configuration(1).members,
        }
    }

    /// Returns a `Link` that describes the group `OTHER` as this group's successor or predecessor on the ring.
    fn neighbour(&self, is_successor: bool) -> Link {
        let (start, end) = (self.range.end.clone(), self.range.start.clone());
        let (start, end) = if self.range.is_whole() {
            (start, Position(Bytes::from_static(&[0x44])))
        } else if is_successor {
            // The two groups need not cover the whole ring.
            (start.clone(), Position([&start.0[..], &[1]].concat().into()))
        } else {
            (Position([&self.range.end.0[..], &[1]].concat().into()), end)
        };
        let range_version = RangeVersion(self.range_version + u64::from(is_successor) * 3);
        Link { group: OTHER, range_version, range: KeyRange { start, end }, ..self.own_link() }
    }

    fn range_transfer(&self, source: GroupId, moving: KeyRange, merge: bool) -> RangeTransfer {
        RangeTransfer {
            source,
            moving,
            merge,
            range_version: RangeVersion(self.range_version),
            configuration_version: ConfigurationVersion(self.configuration),
            operations: OperationCounter(self.operations),
        }
    }

    fn build_operation(&self, spec: &EntrySpec) -> (EntryKind, Bytes) {
        let unknown = OperationId { coordinator: OTHER, slot: Slot(u64::MAX) };
        let pending = self.pending.as_ref().map_or(unknown, |transfer| transfer.operation);
        let which = |ours: bool| if ours { pending } else { unknown };
        let at = |byte: u8| Position(Bytes::copy_from_slice(&[byte]));
        let off = |fits: bool| u64::from(!fits);
        match *spec {
            EntrySpec::Split(byte, fits) => {
                let range_version = RangeVersion(self.range_version - off(fits));
                let split =
                    Split { at: at(byte), child: CHILD, leader: NodeId(1), range_version, keeps_version: false };
                (EntryKind::Split, split.to_bytes())
            }
            EntrySpec::Prepare(byte, is_successor, fits) if !self.range.is_whole() => {
                let KeyRange { start, end } = self.range.clone();
                let moving = if is_successor { (at(byte), end) } else { (start, at(byte)) };
                let mut range_transfer = self.range_transfer(GROUP, KeyRange { start: moving.0, end: moving.1 }, false);
                range_transfer.operations.0 += off(fits);
                let operation = OperationId { coordinator: OTHER, slot: Slot(self.applied) };
                let prepare = Prepare { operation, transfer: range_transfer, target: self.neighbour(is_successor) };
                (EntryKind::TransferPrepare, prepare.to_bytes())
            }
            EntrySpec::Resolve(commit, ours) => {
                let resolve = Resolve { operation: which(ours), committed: commit.then_some(Slot(9)) };
                (EntryKind::TransferResolve, resolve.to_bytes())
            }
            EntrySpec::Begin(is_successor) if !self.range.is_whole() => {
                let source = self.neighbour(is_successor);
                let range_transfer = self.range_transfer(OTHER, source.range.clone(), true);
                let (range_version, configuration_version) =
                    (range_transfer.range_version, range_transfer.configuration_version);
                (
                    EntryKind::TransferBegin,
                    Begin { range_version, configuration_version, transfer: range_transfer, source }.to_bytes(),
                )
            }
            EntrySpec::Abort(ours) => {
                (EntryKind::TransferDecide, Decide { operation: which(ours), commit: None }.to_bytes())
            }
            EntrySpec::Settle(ours) => {
                let item = self.outbox.first().copied().filter(|_| ours).unwrap_or(unknown);
                (EntryKind::Settle, item.to_bytes())
            }
            _ => (EntryKind::Noop, Bytes::new()),
        }
    }
}
