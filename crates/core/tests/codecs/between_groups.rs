//! Proptest strategies for the messages, log entries and replicated state of group operations.

use super::{ballot, bytes, configuration, slot};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use scatter_core::group::{Correction, Descriptor, GroupState, Link, Links, Member};
use scatter_core::history::{Gaps, History};
use scatter_core::ops::claims::KeptRange;
use scatter_core::ops::messages::{GroupEnvelope, GroupMessage, TransferStatus, Vote};
use scatter_core::ops::{
    Begin, Decide, Import, OperationId, OutboxItem, Pending, Prepare, RangeTransfer, Recover, RecoveryRecord, Resolve,
    SealedRange, Split,
};
use scatter_core::policy::GroupLoad;
use scatter_core::ring::{KeyRange, Position};
use scatter_core::time::LogTime;
use scatter_core::types::{
    ClusterId, ConfigurationVersion, FeatureLevel, GroupId, LinksVersion, NodeId, OperationCounter, RangeVersion, Slot,
    Version,
};

fn group() -> impl Strategy<Value = GroupId> {
    any::<u64>().prop_map(GroupId)
}

fn position() -> impl Strategy<Value = Position> {
    vec(any::<u8>(), 0..6).prop_map(|bytes| Position(bytes.into()))
}

fn range() -> impl Strategy<Value = KeyRange> {
    (position(), position()).prop_map(|(start, end)| KeyRange { start, end })
}

fn members() -> impl Strategy<Value = Vec<Member>> {
    configuration().prop_map(|configuration| configuration.members)
}

pub(crate) fn operation() -> impl Strategy<Value = OperationId> {
    (group(), slot()).prop_map(|(coordinator, slot)| OperationId { coordinator, slot })
}

pub(crate) fn link() -> impl Strategy<Value = Link> {
    (group(), any::<(u64, u64)>(), range(), members()).prop_map(
        |(group, (range_version, configuration_version), range, members)| Link {
            group,
            range_version: RangeVersion(range_version),
            configuration_version: ConfigurationVersion(configuration_version),
            range,
            members,
        },
    )
}

pub(crate) fn split() -> impl Strategy<Value = Split> {
    (position(), group(), any::<(u64, u64, bool)>()).prop_map(|(at, child, (leader, range_version, keeps_version))| {
        Split { at, child, leader: NodeId(leader), range_version: RangeVersion(range_version), keeps_version }
    })
}

fn range_transfer() -> impl Strategy<Value = RangeTransfer> {
    (group(), range(), any::<(bool, u64, u64, u64)>()).prop_map(
        |(source, moving, (merge, range_version, configuration_version, operations))| RangeTransfer {
            source,
            moving,
            merge,
            range_version: RangeVersion(range_version),
            configuration_version: ConfigurationVersion(configuration_version),
            operations: OperationCounter(operations),
        },
    )
}

pub(crate) fn begin() -> impl Strategy<Value = Begin> {
    (any::<(u64, u64)>(), range_transfer(), link()).prop_map(
        |((range_version, configuration_version), transfer, source)| Begin {
            range_version: RangeVersion(range_version),
            configuration_version: ConfigurationVersion(configuration_version),
            transfer,
            source,
        },
    )
}

pub(crate) fn prepare() -> impl Strategy<Value = Prepare> {
    let parts = (operation(), range_transfer(), link());
    parts.prop_map(|(operation, transfer, target)| Prepare { operation, transfer, target })
}

pub(crate) fn surrender() -> impl Strategy<Value = SealedRange> {
    let numbers = any::<(u64, u64, u64, u16, u64, u64, u64)>();
    (slot(), numbers, option::of(link()), vec(group(), 0..4), bytes()).prop_map(
        |(seal, numbers, outer, absorbed, lanes)| {
            let (stamp, forgotten, log_time, feature_level, keys, bytes, idempotency_records) = numbers;
            SealedRange {
                seal,
                revision: Version(stamp),
                evicted_revision: Version(forgotten),
                log_time: LogTime(log_time),
                feature_level: FeatureLevel(feature_level),
                keys,
                bytes,
                idempotency_records,
                outer,
                absorbed,
                lanes,
                gaps: Gaps::default(),
            }
        },
    )
}

pub(crate) fn decide() -> impl Strategy<Value = Decide> {
    (operation(), option::of(surrender())).prop_map(|(operation, commit)| Decide { operation, commit })
}

pub(crate) fn resolve() -> impl Strategy<Value = Resolve> {
    (operation(), option::of(slot())).prop_map(|(operation, committed)| Resolve { operation, committed })
}

pub(crate) fn pending() -> impl Strategy<Value = Pending> {
    prop_oneof![
        (operation(), range_transfer(), link()).prop_map(|(operation, transfer, source)| Pending::Target {
            operation,
            transfer,
            source
        }),
        (operation(), range_transfer(), link(), surrender()).prop_map(|(operation, transfer, target, sealed_range)| {
            Pending::Source { operation, transfer, target, sealed_range }
        }),
    ]
}

pub(crate) fn obligation() -> impl Strategy<Value = OutboxItem> {
    prop_oneof![
        (operation(), link(), option::of(slot())).prop_map(|(operation, source, committed)| OutboxItem::Deliver {
            operation,
            source,
            committed
        }),
        (operation(), group(), slot()).prop_map(|(operation, source, at)| OutboxItem::Tombstone {
            operation,
            source,
            at
        }),
    ]
}

pub(crate) fn correction() -> impl Strategy<Value = Correction> {
    any::<(u64, u64, u64, u64)>().prop_map(|(range_version, keys, bytes, idempotency_records)| Correction {
        range_version: RangeVersion(range_version),
        keys,
        bytes,
        idempotency_records,
    })
}

pub(crate) fn recover() -> impl Strategy<Value = Recover> {
    let kept =
        (range(), any::<u64>()).prop_map(|(range, version)| KeptRange { range, range_version: RangeVersion(version) });
    let kept = (kept, vec(any::<u64>().prop_map(NodeId), 0..4));
    (group(), any::<u64>(), vec(any::<u64>(), 0..4), any::<u64>(), option::of(kept)).prop_map(
        |(child, leader, survivors, range_version, part)| Recover {
            child,
            leader: NodeId(leader),
            survivors: survivors.into_iter().map(NodeId).collect(),
            range_version: RangeVersion(range_version),
            kept: part.as_ref().map(|(kept, _)| kept.clone()),
            already_removed: part.map(|(_, removed)| removed).unwrap_or_default(),
        },
    )
}

fn recovered() -> impl Strategy<Value = RecoveryRecord> {
    let nodes = || vec(any::<u64>().prop_map(NodeId), 0..4);
    (group(), slot(), any::<u64>(), nodes(), nodes(), vec((operation(), slot()), 0..3), slot()).prop_map(
        |(group, at, log_time, survivors, fenced, transfers_in, transfers_pruned_through)| RecoveryRecord {
            group,
            at,
            log_time: LogTime(log_time),
            survivors,
            fenced,
            transfers_in,
            transfers_pruned_through,
        },
    )
}

pub(crate) fn state() -> impl Strategy<Value = GroupState> {
    let names = (any::<(u128, u64)>(), slot(), configuration(), any::<u64>(), range());
    let links = (any::<u64>(), link(), link());
    let gain = (operation(), slot(), group(), slot()).prop_map(|(operation, at, source, seal)| Import {
        operation,
        at,
        source,
        seal,
    });
    let history = (vec((group(), slot()), 0..4), vec((group(), slot()), 0..4), vec(gain, 0..3), slot());
    let recoveries = (slot(), vec(recovered(), 0..3));
    let operations = (option::of(pending()), any::<u64>(), vec(obligation(), 0..3), history);
    let numbers = any::<(u64, u64, u64, u16, u64, u64, bool)>();
    (names, links, operations, recoveries, numbers).prop_map(|(names, links, operations, recoveries, numbers)| {
        let (transfers_pruned_through, recovered) = recoveries;
        let ((cluster, group), applied, configuration, range_version, range) = names;
        let (version, predecessor, successor) = links;
        let (pending, counter, outbox, (absorbed, children, transfers_in, range_changed_at)) = operations;
        let (stamp, forgotten, log_time, feature_level, keys, bytes, has_exact_counts) = numbers;
        GroupState {
            cluster: ClusterId(cluster),
            group: GroupId(group),
            applied,
            configuration,
            range_version: RangeVersion(range_version),
            range,
            links: Links { version: LinksVersion(version), predecessor, successor },
            pending,
            operations: OperationCounter(counter),
            outbox,
            absorbed,
            children,
            transfers_in,
            transfers_pruned_through,
            recovered,
            range_changed_at,
            revision: Version(stamp),
            evicted_revision: Version(forgotten),
            log_time: LogTime(log_time),
            feature_level: FeatureLevel(feature_level),
            keys,
            bytes,
            has_exact_counts,
            history: History::default(),
        }
    })
}

fn vote() -> impl Strategy<Value = Vote> {
    prop_oneof![
        surrender().prop_map(|sealed_range| Vote::Yes { sealed_range }),
        "[a-z ]{0,12}".prop_map(|reason| Vote::No { reason }),
    ]
}

fn standing() -> impl Strategy<Value = TransferStatus> {
    let committed = slot().prop_map(|at: Slot| TransferStatus::Committed { at });
    prop_oneof![Just(TransferStatus::Undecided), committed, Just(TransferStatus::Aborted)]
}

fn message() -> impl Strategy<Value = GroupMessage> {
    let node = || any::<u64>().prop_map(NodeId);
    let orders = prop_oneof![
        Just(GroupMessage::Inspect),
        (link(), any::<u64>(), node(), any::<bool>()).prop_map(|(link, operations, leader, busy)| {
            GroupMessage::Inspected { link, operations: OperationCounter(operations), leader, busy }
        }),
        (vec((node(), "[a-z]{0,8}:[0-9]{1,5}"), 0..4), node())
            .prop_map(|(members, leader)| GroupMessage::Align { members, leader }),
        link().prop_map(|link| GroupMessage::Neighbour { link }),
        (link(), any::<bool>(), link()).prop_map(|(of, known, link)| GroupMessage::NeighbourAck { of, known, link }),
        configuration().prop_map(|configuration| GroupMessage::Moved { configuration }),
    ];
    let hints = prop_oneof![
        (any::<u8>(), any::<u64>(), option::of(load())).prop_map(|(level, range_version, load)| {
            GroupMessage::Probe { level, range_version: RangeVersion(range_version), load }
        }),
        (any::<u8>(), descriptor(), option::of(descriptor()), option::of(load()))
            .prop_map(|(level, own, link, load)| GroupMessage::ProbeReply { level, own, link, load }),
    ];
    let operations = prop_oneof![
        prepare().prop_map(|prepare| GroupMessage::Prepare { prepare }),
        (operation(), vote()).prop_map(|(operation, vote)| GroupMessage::Voted { operation, vote }),
        (operation(), option::of(slot()))
            .prop_map(|(operation, committed)| GroupMessage::Resolve { operation, committed }),
        operation().prop_map(|operation| GroupMessage::Resolved { operation }),
        operation().prop_map(|operation| GroupMessage::QueryOutcome { operation }),
        (operation(), standing()).prop_map(|(operation, status)| GroupMessage::OutcomeReply { operation, status }),
    ];
    prop_oneof![orders, operations, hints]
}

fn load() -> impl Strategy<Value = GroupLoad> {
    let figures = (any::<u64>(), any::<u64>(), any::<u64>());
    figures.prop_map(|(keys, bytes, operations_per_second)| GroupLoad { keys, bytes, operations_per_second })
}

fn descriptor() -> impl Strategy<Value = Descriptor> {
    let leader = option::of(any::<u64>().prop_map(NodeId));
    (link(), leader, ballot()).prop_map(|(link, leader, ballot)| Descriptor { leader, ballot, ..link.descriptor() })
}

pub(crate) fn envelope() -> impl Strategy<Value = GroupEnvelope> {
    (group(), group(), message()).prop_map(|(from, to, message)| GroupEnvelope { from, to, message })
}
