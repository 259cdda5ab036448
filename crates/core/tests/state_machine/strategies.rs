//! Proptest strategies for test steps. A spec describes an entry, but omits the versions that depend on the group's
//! state. Those versions are filled in when the entry is built.

use crate::harness::shipped_level;
use crate::state_machine::fixtures::{GROUP, KEYS, START, key};
use bytes::Bytes;
use proptest::prelude::*;
use scatter_core::ring::{KeyRange, Position};

#[derive(Clone, Debug)]
pub(crate) enum ConditionSpec {
    Always,
    Exists,
    Absent,
    Current,
    Other(u64),
}

#[derive(Clone, Debug)]
pub(crate) enum WriteSpec {
    Put(usize, Vec<u8>, Option<u64>),
    Delete(usize),
}

#[derive(Clone, Debug)]
pub(crate) enum OperationSpec {
    Single(WriteSpec, ConditionSpec),
    Batch(Vec<(usize, ConditionSpec)>, Vec<WriteSpec>),
}

#[derive(Clone, Debug)]
pub(crate) struct CommandSpec {
    /// The client id, and the command's sequence number as an offset from the last one that the group recorded for that
    /// client.
    pub(crate) lane: Option<(u8, i64)>,
    /// The revision that the command carries, as a base and an offset. The base is the group's current revision (true)
    /// or its `evicted_revision` (false).
    pub(crate) stamp: (bool, i64),
    pub(crate) idempotency: Option<(u8, u8)>,
    pub(crate) operation: OperationSpec,
    pub(crate) garbage: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct LinkSpec {
    pub(crate) group: u64,
    pub(crate) adjacent: bool,
    pub(crate) successor: bool,
    pub(crate) range_version: u64,
    pub(crate) configuration_version: u64,
}

#[derive(Clone, Debug)]
pub(crate) enum EntrySpec {
    Noop,
    Commands(Vec<CommandSpec>),
    /// Expires the due keys. If the field holds the index of a test key, the entry also lists that key and all
    /// idempotency records, even those that must not expire.
    Expire(Option<usize>),
    Configuration(u64),
    FeatureLevel(u16),
    Links(Vec<LinkSpec>),
    /// A split. The fields are the split position, and whether the entry carries the group's current range version.
    Split(u8, bool),
    /// A neighbour's request to take over part of this group's range. The fields are the new boundary, whether that
    /// neighbour is the successor, and whether the entry carries the group's current operation counter.
    Prepare(u8, bool, bool),
    /// The outcome of a range transfer out of this group. The fields say whether the transfer committed, and whether
    /// the entry names the group's pending transfer.
    Resolve(bool, bool),
    /// Begins a merge with the successor (true) or the predecessor (false).
    Begin(bool),
    /// Aborts the pending operation (true) or an unknown operation (false).
    Abort(bool),
    Settle(bool),
    Correct,
    Garbage(u8, Vec<u8>),
}

#[derive(Clone, Debug)]
pub(crate) enum Step {
    Apply(Vec<(EntrySpec, u64, u64)>),
    FailThenApply(Vec<(EntrySpec, u64, u64)>),
    Flush,
    Crash(usize),
    Snapshot { max_bytes: usize, restart_every: usize },
}

fn condition() -> impl Strategy<Value = ConditionSpec> {
    prop_oneof![
        4 => Just(ConditionSpec::Always),
        1 => Just(ConditionSpec::Exists),
        1 => Just(ConditionSpec::Absent),
        2 => Just(ConditionSpec::Current),
        1 => (0..START).prop_map(ConditionSpec::Other),
    ]
}

fn write() -> impl Strategy<Value = WriteSpec> {
    let ttl = prop_oneof![3 => Just(None), 3 => (0u64..8).prop_map(Some), 1 => Just(Some(u64::MAX))];
    prop_oneof![
        3 => (0..KEYS, proptest::collection::vec(any::<u8>(), 0..20), ttl)
            .prop_map(|(key, value, ttl)| WriteSpec::Put(key, value, ttl)),
        1 => (0..KEYS).prop_map(WriteSpec::Delete),
    ]
}

fn command() -> impl Strategy<Value = CommandSpec> {
    let operation = prop_oneof![
        4 => (write(), condition()).prop_map(|(write, condition)| OperationSpec::Single(write, condition)),
        1 => (
            proptest::collection::vec((0..KEYS, condition()), 0..3),
            proptest::collection::vec(write(), 0..4),
        ).prop_map(|(conditions, writes)| OperationSpec::Batch(conditions, writes)),
    ];
    let stamp = prop_oneof![4 => Just(0i64), 2 => -5i64..5, 1 => 400i64..600];
    (
        proptest::option::weighted(0.7, (0u8..6, -1i64..4)),
        (proptest::bool::weighted(0.7), stamp),
        proptest::option::weighted(0.3, (0u8..3, 0u8..2)),
        operation,
        proptest::bool::weighted(0.03),
    )
        .prop_map(|(lane, stamp, idempotency, operation, garbage)| CommandSpec {
            lane,
            stamp,
            idempotency,
            operation,
            garbage,
        })
}

fn link() -> impl Strategy<Value = LinkSpec> {
    (prop_oneof![Just(GROUP.0), 1u64..4], any::<(bool, bool)>(), 0u64..5, 0u64..3).prop_map(
        |(group, (adjacent, successor), range_version, configuration_version)| LinkSpec {
            group,
            adjacent,
            successor,
            range_version,
            configuration_version,
        },
    )
}

fn spec() -> impl Strategy<Value = EntrySpec> {
    prop_oneof![
        1 => Just(EntrySpec::Noop),
        8 => proptest::collection::vec(command(), 0..6).prop_map(EntrySpec::Commands),
        4 => proptest::option::of(0..KEYS).prop_map(EntrySpec::Expire),
        1 => (0u64..3).prop_map(EntrySpec::Configuration),
        1 => prop_oneof![0..shipped_level().0, Just(shipped_level().0)].prop_map(EntrySpec::FeatureLevel),
        1 => proptest::collection::vec(link(), 0..3).prop_map(EntrySpec::Links),
        1 => (any::<u8>(), proptest::bool::weighted(0.8)).prop_map(|(at, fits)| EntrySpec::Split(at, fits)),
        1 => (any::<u8>(), any::<bool>(), proptest::bool::weighted(0.8))
            .prop_map(|(at, is_successor, fits)| EntrySpec::Prepare(at, is_successor, fits)),
        1 => (any::<bool>(), proptest::bool::weighted(0.8)).prop_map(|(commit, ours)| EntrySpec::Resolve(commit, ours)),
        1 => any::<bool>().prop_map(EntrySpec::Begin),
        1 => proptest::bool::weighted(0.8).prop_map(EntrySpec::Abort),
        1 => proptest::bool::weighted(0.8).prop_map(EntrySpec::Settle),
        1 => Just(EntrySpec::Correct),
        1 => (0u8..13, proptest::collection::vec(any::<u8>(), 0..12))
            .prop_map(|(kind, body)| EntrySpec::Garbage(kind, body)),
    ]
}

fn entries() -> impl Strategy<Value = Vec<(EntrySpec, u64, u64)>> {
    let clock = prop_oneof![3 => 0u64..50, 1 => 0u64..2_000];
    proptest::collection::vec((spec(), clock, prop_oneof![3 => 0u64..100, 2 => 500u64..4_000]), 0..5)
}

pub(crate) fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        12 => entries().prop_map(Step::Apply),
        1 => entries().prop_map(Step::FailThenApply),
        1 => Just(Step::Flush),
        1 => (0usize..4).prop_map(Step::Crash),
        1 => (prop_oneof![Just(0usize), 1usize..200, Just(1 << 20)], 1usize..9)
            .prop_map(|(max_bytes, restart_every)| Step::Snapshot { max_bytes, restart_every }),
    ]
}

pub(crate) fn ranges() -> impl Strategy<Value = KeyRange> {
    let at = |byte: u8| Position(Bytes::copy_from_slice(&[byte]));
    prop_oneof![
        2 => Just(KeyRange::whole()),
        1 => Just(KeyRange { start: at(0x20), end: at(0xb0) }),
        1 => Just(KeyRange { start: at(0x90), end: at(0x40) }),
        1 => (0..KEYS).prop_map(move |index| KeyRange { start: key(index).position(), end: at(0x80) }),
    ]
}
