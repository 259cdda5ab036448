//! A group's replicated metadata: its members, key range, neighbours and pending operation.
//!
//! The configuration, the range and the links (the records of the two ring neighbours) each have their own version. A
//! membership change or an update about a neighbour therefore does not abort a range change.

pub use scatter_protocol::group::{Configuration, Descriptor, Link, MAX_MEMBERS, Member, Role};

use super::TabletMap;
use crate::history::History;
use crate::ops::{Import, OutboxItem, Pending, RecoveryRecord};
use crate::planted::{Bug, OrBug};
use crate::ring::{Key, KeyRange, Position};
use crate::session::SessionId;
use crate::time::LogTime;
use crate::types::{
    Ballot, ClusterId, FeatureLevel, GroupId, LinksVersion, NodeId, OperationCounter, RangeVersion, Slot, Version,
};
use crate::{codec_enum, codec_struct};
use bytes::Bytes;

/// A group's two ring neighbours. On a ring of one group, both are the group itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Links {
    /// The version, which increases whenever a link changes.
    pub version: LinksVersion,
    /// The group whose range ends where this group's range starts.
    pub predecessor: Link,
    /// The group whose range starts where this group's range ends.
    pub successor: Link,
}

codec_struct!(Links { version, predecessor, successor });

/// A key or idempotency record whose TTL has expired. Each variant includes the item's version, so that the item is not
/// deleted if it was overwritten in the meantime.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Expiry {
    /// A key.
    Key {
        /// The key.
        key: Key,
        /// The version of the write that set the TTL.
        version: Version,
    },
    /// An idempotency record.
    Idempotency {
        /// The key that the recorded request wrote.
        key: Key,
        /// The method of the recorded request.
        method: u8,
        /// The user's idempotency key.
        idempotency_key: Bytes,
        /// The version of the write that created the record.
        version: Version,
    },
    /// A session.
    Session {
        /// The session's ID.
        id: SessionId,
    },
    /// The oldest idempotency records beyond the group's limit. Needs [`FeatureLevel::GROWTH`].
    Surplus,
}

codec_enum!(Expiry {
    1 => Key { key, version },
    2 => Idempotency { key, method, idempotency_key, version },
    3 => Session { id },
    4 => Surplus,
});

/// A group's replicated state, except for its key-value data and its deduplication table. Replicas at the same slot
/// have the same state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupState {
    /// The cluster.
    pub cluster: ClusterId,
    /// The group.
    pub group: GroupId,
    /// The last slot applied to this state.
    pub applied: Slot,
    /// The members.
    pub configuration: Configuration,
    /// The version of `range`, which increases with each change.
    pub range_version: RangeVersion,
    /// The key range that the group owns.
    pub range: KeyRange,
    /// The ring neighbours.
    pub links: Links,
    /// The pending group operation. A group takes part in at most one at a time.
    pub pending: Option<Pending>,
    /// The number of group operations that the group has voted on or seen aborted.
    pub operations: OperationCounter,
    /// Decisions of group operations that still have to be delivered to other groups.
    pub outbox: Vec<OutboxItem>,
    /// The last [`crate::ops::MAX_ABSORBED`] groups merged into this group, each with the slot of the merge. A node
    /// that was offline may still have replicas of them.
    pub absorbed: Vec<(GroupId, Slot)>,
    /// The last [`crate::ops::MAX_CHILDREN`] groups split off this group, each with the slot of the split.
    pub children: Vec<(GroupId, Slot)>,
    /// The last [`crate::ops::MAX_TRANSFERS_IN`] range transfers into this group, oldest first.
    pub transfers_in: Vec<Import>,
    /// The slot through which `transfers_in` has been pruned. A transfer that began at or before this slot may have
    /// committed even if it is not listed.
    pub transfers_pruned_through: Slot,
    /// The last [`crate::ops::MAX_RECOVERED`] lost groups that this group replaced through unsafe recovery, oldest
    /// first.
    pub recovered: Vec<RecoveryRecord>,
    /// The slot of the last range change. A replica that has not applied this slot might lack the data for part of the
    /// current range.
    pub range_changed_at: Slot,
    /// The group's revision: the version of the last operation applied.
    pub revision: Version,
    /// The lane eviction watermark: an upper bound on the revisions of all lanes evicted from the deduplication table.
    /// If a client sends a write with a revision at or below the watermark, the group cannot tell whether the write is
    /// a retry.
    pub evicted_revision: Version,
    /// The replicated clock.
    pub log_time: LogTime,
    /// The formats and entry kinds that the group may use.
    pub feature_level: FeatureLevel,
    /// The number of user keys.
    pub keys: u64,
    /// The size of the user keys and values, in bytes.
    pub bytes: u64,
    /// True if `keys` and `bytes` are exact. After a range change they are estimates until the next recount.
    pub has_exact_counts: bool,
    /// The marks of the last leaders, and the revisions that were skipped.
    pub history: History,
}

codec_struct!(GroupState {
    cluster,
    group,
    applied,
    configuration,
    range_version,
    range,
    links,
    pending,
    operations,
    outbox,
    absorbed,
    children,
    transfers_in,
    transfers_pruned_through,
    recovered,
    range_changed_at,
    revision,
    evicted_revision,
    log_time,
    feature_level,
    keys,
    bytes,
    has_exact_counts,
} if feature_level >= FeatureLevel::HISTORY { history });

impl GroupState {
    /// Returns true if the group has reached [`FeatureLevel::HISTORY`].
    #[must_use]
    pub fn has_history(&self) -> bool {
        self.feature_level >= FeatureLevel::HISTORY
    }

    /// Returns the range that the group has stopped serving in order to transfer it.
    #[must_use]
    pub fn sealed(&self) -> Option<&KeyRange> {
        self.pending.as_ref().and_then(Pending::sealed)
    }

    /// Returns true if the group owns the position with these bytes, and has not sealed it.
    #[must_use]
    pub fn serves(&self, position: &[u8]) -> bool {
        self.range.contains_bytes(position) && self.sealed().is_none_or(|sealed| !sealed.contains_bytes(position))
    }

    /// Returns the end of the served span that starts at `from`, which is `Some(None)` at the end of the ring. Returns
    /// `None` if the group does not serve `from`.
    pub fn served_until(&self, from: &Position) -> Option<Option<Position>> {
        let sealed = self.sealed().or_bug(Bug::SealedRangeWatched, || None);
        let end = (!self.range.is_whole()).then_some(&self.range.end);
        let end = end.into_iter().chain(sealed.map(|sealed| &sealed.start)).filter(|end| *end > from).min();
        (self.range.contains(from) && sealed.is_none_or(|sealed| !sealed.contains(from))).then(|| end.cloned())
    }

    /// Returns the group's `tablets` without the sealed range.
    pub(super) fn served_tablets(&self, tablets: &TabletMap) -> TabletMap {
        self.sealed().map_or_else(|| tablets.clone(), |sealed| tablets.cut(sealed).1)
    }

    /// Returns true if the outbox still holds the request to tombstone the replicas of group `merged`, which was merged
    /// into this group at slot `merged_at`. While the request is in the outbox, a member of this group may still need
    /// to import the data of `merged`.
    #[must_use]
    pub fn has_pending_tombstone(&self, merged: GroupId, merged_at: Slot) -> bool {
        self.outbox.iter().any(
            |item| matches!(item, OutboxItem::Tombstone { source, at, .. } if *source == merged && *at == merged_at),
        )
    }

    /// Returns the state at slot 1 of a cluster's first group, which owns the whole ring and is its own neighbour. All
    /// initial members compute the same state during bootstrap, so slot 1 needs no ballot.
    #[must_use]
    pub fn genesis(cluster: ClusterId, group: GroupId, configuration: Configuration, log_time: LogTime) -> Self {
        let link = Link {
            group,
            range_version: RangeVersion(1),
            configuration_version: configuration.version,
            range: KeyRange::whole(),
            members: configuration.members.clone(),
        };
        Self {
            cluster,
            group,
            applied: Slot(1),
            configuration,
            range_version: RangeVersion(1),
            range: KeyRange::whole(),
            links: Links { version: LinksVersion(1), predecessor: link.clone(), successor: link },
            pending: None,
            operations: OperationCounter(0),
            outbox: Vec::new(),
            absorbed: Vec::new(),
            children: Vec::new(),
            transfers_in: Vec::new(),
            transfers_pruned_through: Slot(0),
            recovered: Vec::new(),
            range_changed_at: Slot(1),
            revision: Version(log_time.0),
            evicted_revision: Version(0),
            log_time,
            // A restarted founder of any release may compute this state again, and replay its log on it.
            feature_level: FeatureLevel::FIRST,
            keys: 0,
            bytes: 0,
            has_exact_counts: true,
            history: History::default(),
        }
    }

    /// Returns the descriptor of this group for routing caches.
    #[must_use]
    pub fn descriptor(&self, leader: Option<NodeId>, ballot: Ballot) -> Descriptor {
        Descriptor {
            group: self.group,
            configuration: self.configuration.clone(),
            range_version: self.range_version,
            range: self.range.clone(),
            leader,
            ballot,
        }
    }
}
