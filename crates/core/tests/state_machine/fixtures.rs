//! Constants and initial state that the model and the state machine share.

use scatter_core::group::{Configuration, GroupState, Limits, Member, Role};
use scatter_core::ring::{Key, KeyRange};
use scatter_core::store::map::MapStore;
use scatter_core::time::LogTime;
use scatter_core::types::{ClusterId, ConfigurationVersion, GroupId, Incarnation, NodeId, ReplicaName};

pub(crate) const GROUP: GroupId = GroupId(7);
pub(crate) const START: u64 = 1_000_000;
pub(crate) const KEYS: usize = 14;
/// The other group in every range transfer.
pub(crate) const OTHER: GroupId = GroupId(50);
pub(crate) const CHILD: GroupId = GroupId(60);

/// Asserts that the store holds only the record of allocated tablet ids.
pub(crate) fn assert_no_leaked_records(store: &MapStore) {
    assert_eq!(store.len(), 1, "records have leaked");
}

pub(crate) fn limits() -> Limits {
    Limits {
        max_lanes: 4,
        max_lane_bytes: 1 << 20,
        max_revision_ahead_micros: 500,
        idempotency_ttl_micros: 3_000,
        max_idempotency_records: 3,
        idempotency_retention_micros: 1_000,
        lane_log_slack: 3,
        recent_keys: 6,
        ..Limits::default()
    }
}

pub(crate) fn name() -> ReplicaName {
    ReplicaName { group: GROUP, node: NodeId(1), incarnation: Incarnation(1) }
}

pub(crate) fn configuration(version: u64) -> Configuration {
    let member =
        Member { node: NodeId(1), incarnation: Incarnation(1), role: Role::Voter, address: "127.0.0.1:1".into() };
    Configuration { version: ConfigurationVersion(version), members: vec![member] }
}

pub(crate) fn state(range: KeyRange) -> GroupState {
    GroupState { range, ..GroupState::genesis(ClusterId(1), GROUP, configuration(1), LogTime(START)) }
}

/// Returns a test key. Some keys share a partition and so are adjacent; one key contains a zero byte.
pub(crate) fn key(index: usize) -> Key {
    let text = match index % KEYS {
        0 => "a\0b".to_owned(),
        index if index < 5 => format!("part/{index}"),
        index => format!("k{index}"),
    };
    Key::new(text.into_bytes()).unwrap()
}
