//! Tests that every message round-trips through the codec, and that invalid bytes are rejected safely.

use bytes::{Bytes, BytesMut};
use proptest::option;
use proptest::prelude::*;
use scatter_protocol::attributes::{Attributes, OnEnd};
use scatter_protocol::codec::{Decode, Encode};
use scatter_protocol::command::{Found, Outcome};
use scatter_protocol::cut::{CutAction, CutCommand, CutCursor, CutId, CutOutcome, MissingView};
use scatter_protocol::group::{Configuration, Descriptor, Member, Role};
use scatter_protocol::ops::OperationId;
use scatter_protocol::ops::{Claim, RecoveryOrder};
use scatter_protocol::ring::{Key, KeyRange, Position};
use scatter_protocol::scan::{Page, PageLimits, RowsBuilder, Scan};
use scatter_protocol::session::{ListSessions, SessionId, SessionPage};
use scatter_protocol::time::LogTime;
use scatter_protocol::txn::{
    BranchVote, Contents, KeyRow, OpResult, Part, ReadPart, ReadPurpose, Step, StepKind, Test, TxnOutcome, TxnRequest,
    Verdict, Vote,
};
use scatter_protocol::types::{
    Ballot, ClusterId, ConfigurationVersion, GroupId, Incarnation, NodeId, RangeVersion, RequestId, Slot, Version,
};
use scatter_protocol::usage::{
    Estimate, GroupPartitions, GroupUsage, PartitionQuery, PartitionUsage, Prefix, Purpose, RecordQuery, Totals,
    UsageQuery,
};
use scatter_protocol::wait::{Ask, Until, Wakeup};
use scatter_protocol::watch::{
    Batch, Change, ChangeKind, HistoryPage, HistoryRequest, Poll, PollReply, Query, Subscription,
};
use scatter_wire::frame::decode_batch;
use scatter_wire::{
    AdminRequest, Boundary, Channel, ClientBody, ClientReply, ClientRequest, Consistency, Description, Epoch, Hello,
    HelloReply, Identity, MAX_BOUNDARY_BYTES, NewMember, NodeInfo, NodeState, PeerHello, PendingInfo, ReadSource,
    Refusal, Refused, RefusedReason, ReplicaInfo, ReplicaRole, ReplyBody, Side, SpanContext, Timed, Times, Trace,
    TraceId, Traced,
};
use std::time::Duration;

const SOURCES: [ReadSource; 7] = [
    ReadSource::Lease,
    ReadSource::Quorum,
    ReadSource::Stale,
    ReadSource::HotLease,
    ReadSource::HotQuorum,
    ReadSource::Member,
    ReadSource::MemberInLeaseMode,
];

fn bytes() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 0..60).prop_map(Bytes::from)
}

fn key() -> impl Strategy<Value = Key> {
    prop::collection::vec(any::<u8>(), 1..60).prop_map(|bytes| Key::new(bytes).expect("a valid key length"))
}

fn node() -> impl Strategy<Value = NodeId> {
    any::<u64>().prop_map(NodeId)
}

fn ballot() -> impl Strategy<Value = Ballot> {
    (any::<u64>(), node(), any::<u64>()).prop_map(|(round, node, incarnation)| Ballot {
        round,
        node,
        incarnation: Incarnation(incarnation),
    })
}

fn identity() -> impl Strategy<Value = Identity> {
    (
        ".{0,9}",
        option::of(any::<u128>().prop_map(ClusterId)),
        node(),
        (any::<(u64, u64)>(), prop::collection::vec(any::<u64>(), 0..4)),
        ".{0,20}",
        ".{0,20}",
        ".{0,3}",
    )
        .prop_map(|(cluster_name, cluster, node, ((boot, nonce), earlier), peer_address, http_address, zone)| {
            Identity { cluster_name, cluster, node, boot, nonce, earlier, peer_address, http_address, zone }
        })
}

fn hello() -> impl Strategy<Value = Hello> {
    let channel = prop_oneof![Just(Channel::Control), Just(Channel::Bulk), Just(Channel::Data)];
    prop_oneof![
        (identity(), option::of(node()), channel)
            .prop_map(|(from, to, channel)| Hello::Peer { hello: PeerHello { from, to, channel } }),
        (".{0,20}", ".{0,20}").prop_map(|(cluster_name, agent)| Hello::Client { cluster_name, agent }),
    ]
}

fn answer() -> impl Strategy<Value = HelloReply> {
    let reason = prop::sample::select(vec![
        RefusedReason::OtherCluster,
        RefusedReason::OtherNode,
        RefusedReason::RolledBackDisk,
        RefusedReason::ClonedDisk,
        RefusedReason::Fenced,
        RefusedReason::Version,
        RefusedReason::Busy,
        RefusedReason::Malformed,
    ]);
    prop_oneof![
        identity().prop_map(|identity| HelloReply::Welcome { identity }),
        (reason, ".{0,40}").prop_map(|(reason, text)| HelloReply::Refused { refused: Refused::new(reason, text) }),
    ]
}

fn boundary() -> impl Strategy<Value = Boundary> {
    bytes().prop_map(|bytes| Boundary::new(Position(bytes)).expect("a valid length"))
}

fn side() -> impl Strategy<Value = Side> {
    prop::sample::select(vec![Side::Predecessor, Side::Successor])
}

fn claim() -> impl Strategy<Value = Claim> {
    (any::<[u64; 2]>(), bytes(), bytes(), any::<bool>()).prop_map(|([group, range_version], start, end, lives)| Claim {
        lives,
        group: GroupId(group),
        range_version: RangeVersion(range_version),
        range: KeyRange { start: Position(start), end: Position(end) },
    })
}

fn recovery() -> impl Strategy<Value = RecoveryOrder> {
    let nodes = || prop::collection::vec(node(), 0..4);
    (nodes(), prop::collection::vec(claim(), 0..4), any::<u64>(), nodes(), prop::option::of(nodes())).prop_map(
        |(survivors, claims, version, voters, asks_for)| RecoveryOrder {
            survivors,
            claims,
            configuration_version: ConfigurationVersion(version),
            voters,
            ahead: None,
            asks_for,
        },
    )
}

fn admin() -> impl Strategy<Value = AdminRequest> {
    let group = || any::<u64>().prop_map(GroupId);
    let new_member = (node(), ".{0,20}").prop_map(|(node, address)| NewMember { node, address });
    prop_oneof![
        Just(AdminRequest::Status),
        Just(AdminRequest::Reports),
        any::<(String, String)>().prop_map(|(gateway, report)| AdminRequest::LeaveReport { gateway, report }),
        any::<u64>().prop_map(|group| AdminRequest::GroupStatus { group: GroupId(group) }),
        any::<bool>().prop_map(|on| AdminRequest::Drain { on }),
        Just(AdminRequest::DrainUntilRestart),
        (any::<u64>(), proptest::collection::vec(any::<u64>(), 0..4)).prop_map(|(group, survivors)| {
            AdminRequest::Recover { group: GroupId(group), survivors: survivors.into_iter().map(NodeId).collect() }
        }),
        (group(), recovery()).prop_map(|(group, order)| AdminRequest::RecoverBeside { group, order }),
        proptest::collection::vec(any::<u64>(), 0..4)
            .prop_map(|nodes| AdminRequest::Condemn { nodes: nodes.into_iter().map(NodeId).collect() }),
        (
            group(),
            prop::collection::vec(new_member, 0..4),
            prop::collection::vec(node(), 0..4),
            option::of(any::<u64>().prop_map(ConfigurationVersion)),
            any::<bool>(),
        )
            .prop_map(|(group, add, remove, version, dry_run)| AdminRequest::ChangeMembers {
                group,
                add,
                remove,
                version,
                dry_run,
            }),
        (group(), option::of(node()), any::<bool>()).prop_map(|(group, to, dry_run)| AdminRequest::TransferLeader {
            group,
            to,
            dry_run
        }),
        (group(), option::of(boundary()), option::of(any::<u64>()), any::<bool>()).prop_map(
            |(group, at, version, dry_run)| {
                let range_version = version.map(RangeVersion);
                AdminRequest::Split { group, at, range_version, dry_run }
            }
        ),
        (group(), side(), option::of(boundary()), option::of(any::<u64>()), any::<bool>()).prop_map(
            |(group, from, boundary, version, dry_run)| {
                let range_version = version.map(RangeVersion);
                AdminRequest::TakeOver { group, from, boundary, range_version, dry_run }
            }
        ),
    ]
}

fn trace() -> impl Strategy<Value = Trace> {
    let span = any::<(u128, u64)>().prop_map(|(trace, span)| SpanContext { trace, span });
    ("[!-~]{1,128}", option::of(span), any::<bool>()).prop_map(|(id, span, times)| Trace {
        id: TraceId::new(id.into()).expect("an id"),
        span,
        times,
    })
}

fn scan() -> impl Strategy<Value = Scan> {
    ("[a/]{0,5}", any::<bool>()).prop_map(|(prefix, reverse)| {
        let scan = Scan::prefix(prefix).expect("a scan");
        if reverse { scan.reversed() } else { scan }
    })
}

fn contents() -> impl Strategy<Value = Contents> {
    any::<(u32, u128)>().prop_map(|(keys, digest)| Contents { keys, digest })
}

fn txn_request() -> impl Strategy<Value = TxnRequest> {
    let test = prop_oneof![
        bytes().prop_map(|value| Test::Value { value }),
        (key(), contents()).prop_map(|(end, contents)| Test::Range { end, contents }),
    ];
    let step =
        (key(), any::<u16>(), test).prop_map(|(key, index, test)| Step { key, index, kind: StepKind::If { test } });
    let purpose = prop::sample::select(vec![ReadPurpose::Optimistic, ReadPurpose::Validate, ReadPurpose::Prepared]);
    let read = (key(), prop::collection::vec(step, 0..3), purpose).prop_map(|(key, steps, purpose)| ReadPart {
        key,
        part: Part { steps },
        purpose,
    });
    prop_oneof![
        (bytes(), any::<u32>()).prop_map(|(command, wait_ms)| TxnRequest::Command { command, wait_ms }),
        read.prop_map(|read| TxnRequest::Read { read }),
    ]
}

fn txn_outcome() -> impl Strategy<Value = TxnOutcome> {
    prop_oneof![
        Just(TxnOutcome::Blocked),
        any::<u128>().prop_map(|digest| TxnOutcome::Read { revision: Version(1), digest, vote: Box::default() }),
        prop::collection::vec(key(), 0..3).prop_map(|remaining| TxnOutcome::Resolved { remaining }),
        prop::collection::vec((any::<u16>(), contents()), 0..3)
            .prop_map(|ranges| TxnOutcome::Scanned { ranges, vote: Box::default() }),
        Just(TxnOutcome::RangesTooLarge),
        key().prop_map(|at| TxnOutcome::Divide { at }),
        key().prop_map(|anchor| TxnOutcome::Anchored { anchor }),
    ]
}

fn request() -> impl Strategy<Value = ClientRequest> {
    let consistency = prop_oneof![
        Just(Consistency::Linearizable),
        any::<u64>().prop_map(|max_staleness_ms| Consistency::Bounded { max_staleness_ms }),
        Just(Consistency::Any),
    ];
    let body = prop_oneof![
        (scan(), any::<([u32; 3], bool)>(), consistency.clone()).prop_map(
            |(scan, ([rows, bytes, records], keys_only), consistency)| {
                ClientBody::Scan { scan, limits: PageLimits { rows, bytes, records, keys_only }, consistency }
            }
        ),
        (key(), any::<(u64, Option<u64>, u32, bool)>()).prop_map(|(key, (waiter, version, patience_ms, writes))| {
            let (ticket, condition) = (version.map(Version), scatter_protocol::command::Condition::Absent);
            let until =
                if writes { Until::Holds { condition, idempotency: None } } else { Until::Differs { seen: ticket } };
            ClientBody::Wait { ask: Ask { waiter, key, until, ticket, patience_ms } }
        }),
        any::<u64>().prop_map(|waiter| ClientBody::Leave { waiter }),
        (key(), consistency).prop_map(|(key, consistency)| ClientBody::Read { key, consistency }),
        bytes().prop_map(|command| ClientBody::Write { command }),
        key().prop_map(|key| ClientBody::MemberRead { key }),
        scan().prop_map(|scan| ClientBody::MemberScan { scan, limits: PageLimits::default() }),
        Just(ClientBody::Describe),
        txn_request().prop_map(|request| ClientBody::Txn { request }),
        admin().prop_map(|request| ClientBody::Administer { request }),
        boundary().prop_map(|position| ClientBody::Locate { position }),
    ];
    (any::<(u64, u32, u8)>(), option::of(trace()), body).prop_map(|((id, budget_ms, flow), trace, body)| {
        ClientRequest {
            id: RequestId(id),
            budget_ms,
            flow,
            body: match trace {
                Some(trace) => ClientBody::Traced { request: Box::new(Traced { trace, body }) },
                None => body,
            },
        }
    })
}

fn descriptor() -> impl Strategy<Value = Descriptor> {
    let members = prop::collection::btree_map(any::<u64>(), (any::<u64>(), ".{0,20}"), 1..5);
    (any::<[u64; 3]>(), members, bytes(), bytes(), option::of(node()), ballot()).prop_map(
        |([group, version, range], members, start, end, leader, ballot)| Descriptor {
            group: GroupId(group),
            configuration: Configuration {
                version: ConfigurationVersion(version),
                members: members
                    .into_iter()
                    .map(|(node, (incarnation, address))| Member {
                        node: NodeId(node),
                        incarnation: Incarnation(incarnation),
                        role: Role::Voter,
                        address,
                    })
                    .collect(),
            },
            range_version: RangeVersion(range),
            range: KeyRange { start: Position(start), end: Position(end) },
            leader,
            ballot,
        },
    )
}

fn replica() -> impl Strategy<Value = ReplicaInfo> {
    let roles =
        [ReplicaRole::Leader, ReplicaRole::Follower, ReplicaRole::Learner, ReplicaRole::Joining, ReplicaRole::Merged];
    let role = prop::sample::select(roles.to_vec());
    let pending = (any::<[u64; 4]>(), any::<[bool; 2]>(), bytes(), bytes()).prop_map(
        |([coordinator, slot, other, age_ms], [gains, merge], start, end)| PendingInfo {
            operation: OperationId { coordinator: GroupId(coordinator), slot: Slot(slot) },
            gains,
            other: GroupId(other),
            merge,
            moving: KeyRange { start: Position(start), end: Position(end) },
            age_ms,
        },
    );
    (any::<[u64; 8]>(), role, ballot(), option::of(pending)).prop_map(|(numbers, role, ballot, pending)| {
        let [group, incarnation, decided, applied, keys, bytes, operations_per_second, range_version] = numbers;
        ReplicaInfo {
            group: GroupId(group),
            incarnation: Incarnation(incarnation),
            role,
            ballot,
            decided: Slot(decided),
            applied: Slot(applied),
            keys,
            bytes,
            operations_per_second,
            pending,
            range_version: RangeVersion(range_version),
        }
    })
}

fn node_info() -> impl Strategy<Value = NodeInfo> {
    let state = prop::sample::select(vec![
        NodeState::Joining,
        NodeState::Alive,
        NodeState::Suspect,
        NodeState::Dead,
        NodeState::Draining,
        NodeState::Drained,
    ]);
    (node(), ".{0,20}", ".{0,20}", ".{0,5}", state, prop::collection::vec(replica(), 0..3)).prop_map(
        |(node, peer_address, http_address, zone, state, replicas)| NodeInfo {
            node,
            peer_address,
            http_address,
            zone,
            state,
            replicas,
        },
    )
}

fn refusal() -> impl Strategy<Value = Refusal> {
    prop_oneof![
        prop::sample::select(vec![
            Refusal::NotLeader,
            Refusal::NoLeader,
            Refusal::NotOwner,
            Refusal::Overloaded,
            Refusal::Sealed,
            Refusal::DiskFull,
            Refusal::Draining,
            Refusal::Deadline,
            Refusal::Unknown,
        ]),
        ".{0,20}".prop_map(|text| Refusal::Malformed { text }),
        any::<u64>().prop_map(|limit| Refusal::TooLarge { limit }),
        ".{0,20}".prop_map(|text| Refusal::Unavailable { text }),
        ".{0,20}".prop_map(|text| Refusal::Conflict { text }),
    ]
}

fn reply_body() -> impl Strategy<Value = ReplyBody> {
    let epoch = || {
        any::<[u64; 2]>().prop_map(|[configuration, range]| Epoch {
            configuration: ConfigurationVersion(configuration),
            range: RangeVersion(range),
        })
    };
    let found = option::of((any::<[u64; 2]>(), bytes()).prop_map(|([version, modified], value)| Found {
        version: Version(version),
        modified: LogTime(modified),
        value,
    }));
    let path = prop::sample::select(SOURCES.to_vec());
    let outcome = prop_oneof![
        any::<(u64, bool)>().prop_map(|(version, created)| Outcome::Written { version: Version(version), created }),
        Just(Outcome::NotFound),
        any::<(u32, Option<u64>)>()
            .prop_map(|(index, current)| Outcome::ConditionFailed { index, current: current.map(Version) }),
    ];
    let descriptors = || prop::collection::vec(descriptor(), 0..3);
    prop_oneof![
        (found, any::<[u64; 2]>(), option::of(any::<u64>()), epoch(), path.clone()).prop_map(
            |(found, [group, stamp], staleness_ms, epoch, path)| {
                let attributes = Attributes::default();
                ReplyBody::Value {
                    found,
                    attributes,
                    group: GroupId(group),
                    epoch,
                    path,
                    staleness_ms,
                    stamp: Version(stamp),
                }
            }
        ),
        (outcome, any::<[u64; 2]>(), epoch()).prop_map(|(outcome, [group, stamp], epoch)| ReplyBody::Outcome {
            outcome,
            group: GroupId(group),
            epoch,
            stamp: Version(stamp),
        }),
        (refusal(), any::<u32>(), descriptors(), any::<u64>()).prop_map(
            |(refusal, retry_after_ms, descriptors, stamp)| ReplyBody::Refused {
                refusal,
                retry_after_ms,
                descriptors,
                stamp: Version(stamp),
            }
        ),
        (".{0,9}", any::<Option<u128>>(), node_info(), descriptors(), prop::collection::vec(node_info(), 0..3))
            .prop_map(|(cluster_name, cluster, node, descriptors, nodes)| ReplyBody::Description {
                description: Description { cluster_name, cluster: cluster.map(ClusterId), node, descriptors, nodes },
            }),
        ".{0,40}".prop_map(|json| ReplyBody::Administered { json }),
        descriptors().prop_map(|descriptors| ReplyBody::Located { descriptors }),
        (bytes(), option::of(scan()), any::<(u64, Option<u64>)>(), path).prop_map(
            |(value, rest, (group, staleness_ms), path)| {
                let mut rows = RowsBuilder::new(false);
                rows.push(b"key", Version(group), Default::default(), staleness_ms, &value);
                let (page, epoch) = (Page { rows: rows.finish(), rest }, Default::default());
                ReplyBody::Page { page, group: GroupId(group), epoch, path, staleness_ms }
            }
        ),
        any::<(bool, u64)>()
            .prop_map(|(may_hold, ticket)| ReplyBody::Woken { woken: Wakeup { may_hold, ticket: Version(ticket) } }),
        Just(ReplyBody::Left),
        (txn_outcome(), any::<[u64; 2]>(), epoch()).prop_map(|(outcome, [group, stamp], epoch)| ReplyBody::Txn {
            outcome,
            group: GroupId(group),
            epoch,
            stamp: Version(stamp)
        }),
    ]
}

fn reply() -> impl Strategy<Value = ClientReply> {
    let times = any::<[u32; 4]>().prop_map(|micros| {
        let [queue, sync, agree, apply] = micros.map(|micros| Duration::from_micros(micros.into()));
        Times { queue, sync, agree, apply }
    });
    (any::<u64>(), option::of(times), reply_body()).prop_map(|(id, times, body)| ClientReply {
        id: RequestId(id),
        body: match times {
            Some(times) => ReplyBody::Timed { reply: Box::new(Timed { times, body }) },
            None => body,
        },
    })
}

/// Checks that `value` round-trips, and that its encoding is rejected when truncated at `cut`.
fn check<T: Encode + Decode + PartialEq + std::fmt::Debug>(value: &T, cut: usize) -> Result<(), TestCaseError> {
    let bytes = value.to_bytes();
    if let Some(corpus) = std::env::var_os("SCATTER_FUZZ_CORPUS") {
        let name = format!("{}-{}", std::any::type_name::<T>(), bytes.len());
        std::fs::write(std::path::Path::new(&corpus).join(name), &bytes)?;
    }
    prop_assert_eq!(&T::from_all(bytes.clone()).expect("the value decodes"), value);
    prop_assert!(T::from_all(bytes.slice(..cut % bytes.len())).is_err());
    Ok(())
}

/// Runs every decoder on `bytes`. No decoder may panic or allocate memory based on an unchecked length.
fn decode_everything(bytes: &Bytes) {
    drop(Hello::from_all(bytes.clone()));
    drop(HelloReply::from_all(bytes.clone()));
    drop(decode_batch::<ClientRequest>(bytes.clone()));
    drop(decode_batch::<ClientReply>(bytes.clone()));
}

proptest! {
    #[test]
    fn hellos_round_trip(hello in hello(), cut: usize) {
        check(&hello, cut)?;
    }

    #[test]
    fn handshake_replies_round_trip(answer in answer(), cut: usize) {
        check(&answer, cut)?;
    }

    #[test]
    fn requests_round_trip(request in request(), cut: usize) {
        check(&request, cut)?;
    }

    #[test]
    fn replies_round_trip(reply in reply(), cut: usize) {
        check(&reply, cut)?;
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        decode_everything(&Bytes::from(bytes));
    }

    #[test]
    fn corrupt_messages_never_panic(
        reply in reply(),
        request in request(),
        at: usize,
        corruption in prop::collection::vec(any::<u8>(), 1..8),
    ) {
        for bytes in [reply.to_bytes(), request.to_bytes()] {
            let mut bytes = BytesMut::from(&bytes[..]);
            let start = at % bytes.len();
            for (byte, wrong) in bytes[start..].iter_mut().zip(&corruption) {
                *byte = *wrong;
            }
            decode_everything(&bytes.freeze());
        }
    }
}

#[test]
fn member_reads_have_fixed_tags() {
    assert_eq!(SOURCES.map(|source| source.to_bytes()[0]), [1, 2, 3, 4, 5, 6, 7]);
    let read = ClientBody::MemberRead { key: Key::new("k").expect("a key") };
    let scan = ClientBody::MemberScan { scan: Scan::all(), limits: PageLimits::default() };
    assert_eq!([read, scan].map(|body| body.to_bytes()[0]), [10, 11]);
}

#[test]
fn transactions_have_fixed_tags() {
    let request = ClientBody::Txn { request: TxnRequest::Command { command: "c".into(), wait_ms: 7 } };
    assert_eq!(request.to_bytes()[..], [12, 1, 1, 0, 0, 0, b'c', 7, 0, 0, 0]);
    let reply =
        ReplyBody::Txn { outcome: TxnOutcome::Blocked, group: GroupId(1), epoch: Epoch::default(), stamp: Version(0) };
    assert_eq!(reply.to_bytes()[..2], [11, 40]);
}

#[test]
fn cuts_have_fixed_tags() {
    let (id, from) = (CutId { request: 1, attempt: 2 }, Position::first());
    let command = Box::new(CutCommand { at: from.clone(), action: CutAction::Free { id } });
    let cursor = Box::new(CutCursor { id, group: GroupId(3), slot: Slot(4), nodes: vec![NodeId(5)], from, to: None });
    for (request, tag) in
        [(ClientBody::Cut { command }, 13), (ClientBody::CutPage { cursor, limits: PageLimits::default() }, 14)]
    {
        assert_eq!(request.to_bytes()[0], tag);
        assert_eq!(ClientBody::from_all(request.to_bytes()), Ok(request));
    }
    assert_eq!(ReplyBody::Cut { outcome: Box::new(CutOutcome::Changed) }.to_bytes()[..], [12, 66]);
    assert_eq!(ReplyBody::NoView { missing: MissingView::Gone }.to_bytes()[..], [13, 2]);
}

#[test]
fn watches_and_sessions_have_fixed_tags() {
    let (group, head) = (GroupId(1), Version(2));
    let poll = Box::new(Poll { scan: Scan::all(), keys_only: true, query: Query::List, confirm: false, wait_ms: 3 });
    let subscription = Box::new(Subscription { group, scan: Scan::all() });
    let list = Box::new(ListSessions { from: Position::first(), owner: Some("ada".into()), limit: 4 });
    for (request, tag) in [
        (ClientBody::Watch { poll }, 15),
        (ClientBody::Subscribe { subscription }, 16),
        (ClientBody::Sessions { list }, 17),
    ] {
        assert_eq!(request.to_bytes()[0], tag);
        (0..request.to_bytes().len()).try_for_each(|cut| check(&request, cut)).expect("a round trip");
    }
    let batch = Some(Batch::new(None, head, Vec::new()));
    let reply = Box::new(PollReply { group, group_end: None, head, oldest_intent: Some(head), gap_end: head, batch });
    let page = SessionPage { sessions: Vec::new(), next: Some(Position::first()) };
    for (reply, tag) in [(ReplyBody::Watched { reply }, 14), (ReplyBody::Sessions { page }, 15)] {
        assert_eq!(reply.to_bytes()[0], tag);
        (0..reply.to_bytes().len()).try_for_each(|cut| check(&reply, cut)).expect("a round trip");
    }
}

#[test]
fn watch_history_has_fixed_tags() {
    let floors = vec![((Position::first(), None), Version(2))];
    let request = ClientBody::WatchHistory { request: Box::new(HistoryRequest { group: GroupId(1), floors }) };
    assert_eq!(request.to_bytes()[0], 18);
    (0..request.to_bytes().len()).try_for_each(|cut| check(&request, cut)).expect("a round trip");
    assert_eq!(ReplyBody::WatchHistory { page: Box::default() }.to_bytes()[..], [16, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
}

#[test]
fn only_unknown_is_indefinite() {
    assert!(!Refusal::Unknown.is_definite());
    for refusal in [Refusal::NotLeader, Refusal::Overloaded, Refusal::Deadline, Refusal::TooLarge { limit: 1 }] {
        assert!(refusal.is_definite());
    }
}

#[test]
fn rejects_oversized_boundary() {
    let position = |length: usize| Position(Bytes::from(vec![7; length]));
    assert_eq!(Boundary::new(position(MAX_BOUNDARY_BYTES + 1)), None);
    assert!(Boundary::new(position(MAX_BOUNDARY_BYTES)).is_some());
    assert!(Boundary::from_all(position(MAX_BOUNDARY_BYTES + 1).to_bytes()).is_err());
    let longest = Key::new(vec![b'k'; 4096]).expect("a valid key length");
    assert_eq!(Boundary::of(&longest).position().0.len(), MAX_BOUNDARY_BYTES);
}

/// Returns each kind of reply that can carry attributes to a client.
fn replies_with(attributes: &Attributes) -> Vec<ReplyBody> {
    let (version, modified, value) = (Version(7), LogTime(8), Bytes::from("value"));
    let (group, epoch, stamp, staleness_ms) = Default::default();
    let path = ReadSource::HotLease;
    let page = |keys_only| {
        let mut rows = RowsBuilder::new(keys_only);
        rows.push_with(b"a", version, modified, Some(9), &value, attributes);
        rows.push(b"b", version, modified, None, &value);
        ReplyBody::Page { page: Page { rows: rows.finish(), rest: None }, group, epoch, path, staleness_ms }
    };
    let row = Some(KeyRow { version, modified, ttl_ms: None, value: value.clone(), attributes: attributes.clone() });
    let branch = BranchVote { results: vec![(0, OpResult::Got { row })], ..BranchVote::default() };
    let verdict = Verdict { version, failed: None, error: None, replayed: false, results: branch.results.to_bytes() };
    let vote = Box::new(Vote { failed: None, then: branch.clone(), otherwise: branch });
    let txn = |outcome| ReplyBody::Txn { outcome, group, epoch, stamp };
    let kind = ChangeKind::Put { value: None, bytes: 5, modified, ttl_ms: None };
    let change = Change { key: Key::new("k").expect("a key"), version, revision: version, kind };
    let batch = Some(Batch::new(None, version, vec![(change, attributes.clone())]));
    let reply =
        Box::new(PollReply { group, group_end: None, head: version, oldest_intent: None, gap_end: Version(0), batch });
    let found = Some(Found { version, modified, value: value.clone() });
    vec![
        ReplyBody::Value { found, attributes: attributes.clone(), group, epoch, path, staleness_ms, stamp },
        page(false),
        page(true),
        txn(TxnOutcome::Prepared { revision: version, vote: vote.clone() }),
        txn(TxnOutcome::Read { revision: version, digest: 1, vote }),
        txn(TxnOutcome::Decided { verdict }),
        ReplyBody::Watched { reply },
    ]
}

#[test]
fn only_version_12_gets_the_end_of_a_gap() {
    let [plain, with_gap] = [0, 5].map(Version).map(|gap_end| {
        let (group, head) = (GroupId(1), Version(7));
        let reply = Box::new(PollReply { group, group_end: None, head, oldest_intent: None, gap_end, batch: None });
        ReplyBody::Watched { reply }
    });
    assert_eq!(plain.to_bytes()[1..], (GroupId(1), (0_u8, (7_u64, 0_u16))).to_bytes()[..]);
    for (version, expected) in [(12, &with_gap), (11, &plain)] {
        let mut reply = with_gap.clone();
        reply.downgrade(version);
        assert_eq!(&reply, expected);
    }
}

#[test]
fn only_version_12_learns_of_a_moved_anchor() {
    let txn = |outcome| ReplyBody::Txn { outcome, group: GroupId(1), epoch: Epoch::default(), stamp: Version(0) };
    let anchored = txn(TxnOutcome::Anchored { anchor: Key::new("k").unwrap() });
    assert_eq!(anchored.to_bytes()[..7], [11, 49, 1, 0, 0, 0, b'k']);
    for (version, expected) in [(12, anchored.clone()), (11, txn(TxnOutcome::Unknown))] {
        let mut reply = anchored.clone();
        reply.downgrade(version);
        assert_eq!(reply, expected);
    }
}

#[test]
fn only_version_12_learns_of_a_moved_record() {
    let query = Box::new(RecordQuery::of_extended_put(Key::new("k").unwrap(), "once".into()));
    let moved = ReplyBody::RecordMoved { query };
    assert_eq!(moved.to_bytes()[0], 22);
    (0..moved.to_bytes().len()).try_for_each(|cut| check(&moved, cut)).expect("a round trip");
    for (version, expected) in [(12, moved.clone()), (11, ReplyBody::Recorded { is_recorded: true })] {
        let mut reply = moved.clone();
        reply.downgrade(version);
        assert_eq!(reply, expected);
    }
}

#[test]
fn replies_with_attributes_round_trip() {
    let attributes = Attributes::new(Some(Version(1)), "m".into(), Some(SessionId { nonce: 2, created: Version(3) }));
    for reply in replies_with(&attributes) {
        (0..reply.to_bytes().len()).try_for_each(|cut| check(&reply, cut)).expect("a round trip");
    }
}

#[test]
fn session_check_has_fixed_tags() {
    let id = scatter_protocol::session::SessionId { nonce: 1, created: Version(2) };
    let request = ClientBody::CheckSession { id, writable: vec![("a/".into(), "a0".into())] };
    assert_eq!(request.to_bytes()[0], 19);
    (0..request.to_bytes().len()).try_for_each(|cut| check(&request, cut)).expect("a round trip");
    assert_eq!(ReplyBody::SessionChecked { is_writable: true }.to_bytes()[..], [17, 1]);
    let request = ClientBody::LookUpSessions { ids: vec![id] };
    assert_eq!(request.to_bytes()[0], 20);
    (0..request.to_bytes().len()).try_for_each(|cut| check(&request, cut)).expect("a round trip");
    assert_eq!(ReplyBody::SessionsFound { lookups: Vec::new() }.to_bytes()[0], 18);
}

#[test]
fn usage_has_fixed_tags() {
    let prefix = Prefix::new(b"a/").expect("a prefix");
    let (range, totals) = (prefix.span(), Totals { keys: 1, bytes: 2 });
    let usage = Box::new(UsageQuery { prefix, at: range.start.clone(), purpose: Purpose::Standby });
    let partitions = Box::new(PartitionQuery { at: Position::first(), starts_with: "a".into(), limit: 3 });
    let record = Box::new(RecordQuery::of_extended_put(Key::new("a/1").expect("a key"), "once".into()));
    for (request, tag) in [
        (ClientBody::Usage { query: usage }, 21),
        (ClientBody::Partitions { query: partitions }, 22),
        (ClientBody::FindRecord { query: record }, 23),
    ] {
        assert_eq!(request.to_bytes()[0], tag);
        (0..request.to_bytes().len()).try_for_each(|cut| check(&request, cut)).expect("a round trip");
    }
    let estimate = Some(Estimate { origin: Some(GroupId(4)), totals });
    let usage = Box::new(GroupUsage { range: range.clone(), exact: Some(totals), estimate, needs_standby: true });
    let listed = PartitionUsage { partition: "a".into(), keys: 1, bytes: 2, bytes_per_second: -3 };
    let partitions = Box::new(GroupPartitions { range, partitions: Some(vec![listed]) });
    for (reply, tag) in [
        (ReplyBody::Usage { usage }, 19),
        (ReplyBody::Partitions { partitions }, 20),
        (ReplyBody::Recorded { is_recorded: true }, 21),
    ] {
        assert_eq!(reply.to_bytes()[0], tag);
        (0..reply.to_bytes().len()).try_for_each(|cut| check(&reply, cut)).expect("a round trip");
    }
}

#[test]
fn limits_have_fixed_tags() {
    assert_eq!([Refusal::IdempotencyFull, Refusal::Overloaded].map(|refusal| refusal.to_bytes()[0]), [14, 4]);
}

#[test]
fn on_end_round_trips() {
    let (session, on_end) = (SessionId { nonce: 2, created: Version(3) }, OnEnd::Expire { ttl_ms: 4 });
    let attributes = Attributes::new(None, "m".into(), Some(session)).with_on_end(Some(on_end));
    let watched = replies_with(&attributes).pop().expect("the reply to a poll");
    let page = Box::new(HistoryPage { attributes: [attributes].into_iter().collect(), ..HistoryPage::default() });
    for reply in [watched, ReplyBody::WatchHistory { page }] {
        (0..reply.to_bytes().len()).try_for_each(|cut| check(&reply, cut)).expect("a round trip");
    }
}
