//! The group table: the latest known descriptor of each group.

use crate::exchange::{Digest, Element, Kind, Span};
use scatter_core::codec::Encode;
use scatter_core::group::Descriptor;
use scatter_core::ring::routing::{active_claims, merge_descriptors};
use scatter_core::ring::{KeyRange, Position};
use scatter_core::time::Instant;
use scatter_core::types::{GroupId, RangeVersion};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

struct Entry {
    descriptor: Arc<Descriptor>,
    version: u128,
    /// The table revision at which this entry last changed.
    revision: u64,
    /// True if the descriptor fits in a datagram. Larger descriptors are not gossiped.
    fits: bool,
    /// The time when a descriptor with a higher range version was first seen to overlap this group's range. Such an
    /// overlap means that this group has shrunk or been merged into another group.
    superseded: Option<Instant>,
}

/// The descriptors of all known groups.
///
/// A group that was merged into another sends no further updates, so its removal is inferred from other descriptors.
/// Successive owners of a ring position have increasing range versions. A descriptor is therefore *superseded* if the
/// range that it claims overlaps the range of a descriptor with a higher range version.
///
/// A superseded descriptor is kept for a while, because the group may only have shrunk and its members can still be
/// queried. Once dropped, the descriptor is not accepted again from peers that still have it.
pub(crate) struct GroupTable {
    max_groups: usize,
    /// The maximum encoded size of a descriptor that is gossiped.
    max_descriptor_bytes: usize,
    groups: BTreeMap<GroupId, Entry>,
    /// The groups, indexed by the revision of their last change.
    changes: BTreeMap<u64, GroupId>,
    revision: u64,
    /// The key range and range version of each descriptor that no newer descriptor overlapped at the last `sweep`,
    /// indexed by range start.
    current_claims: BTreeMap<Position, (KeyRange, RangeVersion)>,
    /// True if a range has changed since the last sweep.
    ranges_changed: bool,
    /// The number of descriptors whose key range was overlapped by a newer descriptor at the last `sweep`.
    superseded_claims: usize,
    /// The cached digest of the whole table.
    digest: Option<Digest>,
}

impl GroupTable {
    pub(crate) fn new(max_groups: usize, max_descriptor_bytes: usize) -> Self {
        Self {
            max_groups,
            max_descriptor_bytes,
            groups: BTreeMap::new(),
            changes: BTreeMap::new(),
            revision: 0,
            current_claims: BTreeMap::new(),
            ranges_changed: false,
            superseded_claims: 0,
            digest: None,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.groups.len()
    }

    pub(crate) fn get(&self, group: GroupId) -> Option<&Arc<Descriptor>> {
        self.groups.get(&group).map(|entry| &entry.descriptor)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Descriptor>> {
        self.groups.values().map(|entry| &entry.descriptor)
    }

    /// Returns the first descriptor whose ID is at least `group`, wrapping around to the lowest ID.
    pub(crate) fn at_or_after(&self, group: GroupId) -> Option<&Arc<Descriptor>> {
        let found = self.groups.range(group..).next().or_else(|| self.groups.first_key_value());
        found.map(|(_, entry)| &entry.descriptor)
    }

    /// Returns the revision of the last change.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the descriptors that changed after `revision`, oldest change first.
    pub(crate) fn changed_since(&self, revision: u64) -> impl Iterator<Item = &Arc<Descriptor>> {
        let later = self.changes.range((Bound::Excluded(revision), Bound::Unbounded));
        later.filter_map(|(_, group)| self.get(*group))
    }

    /// Merges a descriptor into the table. Returns true if the table changed.
    pub(crate) fn learn(&mut self, received: &Descriptor) -> bool {
        let update = match self.get(received.group) {
            Some(known) => merge_descriptors(known, received),
            None if self.groups.len() >= self.max_groups || self.is_superseded(received) => None,
            None => Some(received.clone()),
        };
        let Some(update) = update else { return false };
        self.put(update);
        true
    }

    /// True if the table holds exactly this version of the descriptor.
    pub(crate) fn has(&self, received: &Descriptor) -> bool {
        self.groups.get(&received.group).is_some_and(|entry| entry.version == version(received))
    }

    fn put(&mut self, update: Descriptor) {
        let known = self.groups.get(&update.group);
        let same_range = known.is_some_and(|entry| entry.descriptor.range_version == update.range_version);
        let superseded = known.filter(|_| same_range).and_then(|entry| entry.superseded);
        if let Some(known) = known {
            self.changes.remove(&known.revision);
        }
        self.ranges_changed |= !same_range;
        self.digest = None;
        self.revision += 1;
        self.changes.insert(self.revision, update.group);
        let (version, revision, fits) =
            (version(&update), self.revision, update.to_bytes().len() <= self.max_descriptor_bytes);
        self.groups.insert(update.group, Entry { descriptor: Arc::new(update), version, revision, fits, superseded });
    }

    /// True if a descriptor with a higher range version overlaps the key range of `claim`.
    fn is_superseded(&self, claim: &Descriptor) -> bool {
        let start = &claim.range.start;
        let before = self.current_claims.range(..=start).next_back().or_else(|| self.current_claims.last_key_value());
        let covers_start = before.map(|(_, found)| found).filter(|(range, _)| range.contains(start));
        let next = self.current_claims.range(start..).next().or_else(|| self.current_claims.first_key_value());
        let inside = next.filter(|(next, _)| claim.range.contains(next)).map(|(_, found)| found);
        covers_start.into_iter().chain(inside).any(|(_, version)| *version > claim.range_version)
    }

    /// Marks superseded descriptors, and drops descriptors that have been superseded for longer than `keep`.
    pub(crate) fn sweep(&mut self, now: Instant, keep: Duration) {
        if self.ranges_changed {
            self.ranges_changed = false;
            let claims = active_claims(self.groups.values().map(|entry| &*entry.descriptor));
            let spans = claims.into_iter().map(|it| (it.range.start.clone(), (it.range.clone(), it.range_version)));
            self.current_claims = spans.collect();
            let descriptors = self.groups.values().map(|entry| &*entry.descriptor);
            let superseded_claims: BTreeSet<GroupId> = descriptors
                .filter(|descriptor| self.is_superseded(descriptor))
                .map(|descriptor| descriptor.group)
                .collect();
            for (group, entry) in &mut self.groups {
                entry.superseded = superseded_claims.contains(group).then(|| entry.superseded.unwrap_or(now));
            }
            self.superseded_claims = superseded_claims.len();
            self.digest = None;
        }
        if self.superseded_claims == 0 {
            return;
        }
        let expired = |entry: &&Entry| entry.superseded.is_some_and(|since| now.since(since) > keep);
        let gone: Vec<(GroupId, u64)> =
            self.groups.values().filter(expired).map(|entry| (entry.descriptor.group, entry.revision)).collect();
        for (group, revision) in gone {
            self.groups.remove(&group);
            self.changes.remove(&revision);
            self.superseded_claims -= 1;
        }
    }

    /// Returns the number of descriptors that are too large for a datagram.
    pub(crate) fn oversized(&self) -> usize {
        self.groups.values().filter(|entry| !entry.fits).count()
    }

    /// Returns the group ID and version of each descriptor in `span`, for a gossip exchange. Omits superseded and
    /// oversized descriptors.
    pub(crate) fn elements(&self, span: Span) -> Vec<Element> {
        // A peer can send a span whose start is above its end. `BTreeMap::range` would panic on such bounds, so the end
        // is checked separately.
        let inside = self.groups.range(GroupId(span.from)..).take_while(|(group, _)| group.0 <= span.to);
        let current = inside.filter(|(_, entry)| entry.superseded.is_none() && entry.fits);
        current.map(|(group, entry)| Element { key: group.0, version: entry.version }).collect()
    }

    /// Returns the digest of the whole table.
    pub(crate) fn digest(&mut self) -> Digest {
        let digest = self.digest.unwrap_or_else(|| Digest::of(&self.elements(Span::whole(Kind::Group))));
        self.digest = Some(digest);
        digest
    }
}

/// Hashes the versions of all separately versioned parts of a descriptor.
fn version(descriptor: &Descriptor) -> u128 {
    let Descriptor { configuration, range_version, ballot, leader, .. } = descriptor;
    let mut bytes = bytes::BytesMut::with_capacity(64);
    configuration.version.encode(&mut bytes);
    range_version.encode(&mut bytes);
    ballot.encode(&mut bytes);
    leader.encode(&mut bytes);
    u128::from(xxh3_64(&bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use scatter_core::group::{Configuration, Member, Role};
    use scatter_core::types::{Ballot, ConfigurationVersion, Incarnation, NodeId};

    const MINUTE: Duration = Duration::from_secs(60);

    fn position(byte: u8) -> Position {
        if byte == 0 { Position::first() } else { Position(Bytes::copy_from_slice(&[byte])) }
    }

    fn descriptor(group: u64, range: (u8, u8), range_version: u64) -> Descriptor {
        let member = |node| Member {
            node: NodeId(node),
            incarnation: Incarnation(1),
            role: Role::Voter,
            address: format!("n{node}"),
        };
        Descriptor {
            group: GroupId(group),
            configuration: Configuration { version: ConfigurationVersion(1), members: vec![member(1), member(2)] },
            range_version: RangeVersion(range_version),
            range: KeyRange { start: position(range.0), end: position(range.1) },
            leader: Some(NodeId(1)),
            ballot: Ballot { round: 1, node: NodeId(1), incarnation: Incarnation(1) },
        }
    }

    fn keys(table: &GroupTable) -> Vec<u64> {
        table.elements(Span::whole(Kind::Group)).into_iter().map(|element| element.key).collect()
    }

    #[test]
    fn inverted_span_from_a_peer_is_empty() {
        let mut table = GroupTable::new(10, 1000);
        assert!(table.learn(&descriptor(5, (0, 50), 3)));
        assert_eq!(table.elements(Span { kind: Kind::Group, from: 5, to: 5 }).len(), 1);
        assert_eq!(table.elements(Span { kind: Kind::Group, from: 9, to: 1 }), []);
    }

    #[test]
    fn merges_descriptor_parts_by_version_and_tracks_revisions() {
        let mut table = GroupTable::new(10, 1000);
        assert!(table.learn(&descriptor(1, (0, 50), 3)));
        assert!(table.learn(&descriptor(2, (50, 0), 3)));
        assert!(!table.learn(&descriptor(1, (0, 50), 3)));
        let seen = table.revision();
        let mut received = descriptor(1, (0, 99), 2);
        received.configuration.version = ConfigurationVersion(4);
        received.configuration.members.pop();
        assert!(table.learn(&received));
        let changed: Vec<_> = table.changed_since(seen).collect();
        assert_eq!(changed.len(), 1);
        assert_eq!((changed[0].range_version, changed[0].configuration.members.len()), (RangeVersion(3), 1));
        assert_eq!(table.changed_since(0).count(), 2);
        assert_eq!(table.changed_since(table.revision()).count(), 0);
    }

    #[test]
    fn a_group_that_was_merged_away_is_dropped_and_stays_dropped() {
        let mut table = GroupTable::new(10, 1000);
        let merged_away = descriptor(2, (50, 0), 1);
        table.learn(&descriptor(1, (0, 50), 1));
        table.learn(&merged_away);
        table.sweep(Instant(0), MINUTE);
        assert_eq!(keys(&table), [1, 2]);
        table.learn(&descriptor(1, (0, 0), 2));
        table.sweep(Instant(0), MINUTE);
        assert_eq!(keys(&table), [1], "a superseded descriptor is not gossiped");
        assert!(table.get(GroupId(2)).is_some(), "a superseded descriptor is kept for a while");
        table.sweep(Instant(0).after(MINUTE * 2), MINUTE);
        assert!(table.get(GroupId(2)).is_none());
        assert!(!table.learn(&merged_away), "a dropped descriptor is not accepted again");
        assert_eq!((table.len(), table.changed_since(0).count()), (1, 1));
    }

    #[test]
    fn split_parent_is_restored_when_its_update_arrives_after_the_child() {
        let mut table = GroupTable::new(10, 1000);
        table.learn(&descriptor(1, (0, 0), 1));
        table.learn(&descriptor(2, (50, 0), 2));
        table.sweep(Instant(0), MINUTE);
        assert_eq!(keys(&table), [2]);
        assert!(table.learn(&descriptor(1, (0, 50), 2)));
        assert_eq!(keys(&table), [1, 2]);
        table.sweep(Instant(0).after(MINUTE * 2), MINUTE);
        assert_eq!(keys(&table), [1, 2]);
    }

    #[test]
    fn full_table_rejects_new_groups() {
        let mut table = GroupTable::new(1, 1000);
        assert!(table.learn(&descriptor(1, (0, 50), 1)));
        assert!(!table.learn(&descriptor(2, (50, 0), 1)));
        assert!(table.learn(&descriptor(1, (0, 0), 2)));
    }

    #[test]
    fn digest_changes_with_every_update() {
        let mut table = GroupTable::new(10, 1000);
        let empty = table.digest();
        table.learn(&descriptor(1, (0, 0), 1));
        let one = table.digest();
        let mut elected = descriptor(1, (0, 0), 1);
        elected.ballot.round = 9;
        table.learn(&elected);
        assert!(table.has(&elected));
        let other = table.digest();
        assert!(empty != one && one != other);
        assert_eq!(other, Digest::of(&table.elements(Span::whole(Kind::Group))));
    }
}
