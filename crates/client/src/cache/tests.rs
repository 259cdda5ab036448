use super::*;
use bytes::Bytes;
use proptest::prelude::*;
use scatter_protocol::group::Configuration;
use scatter_protocol::ring::KeyRange;
use scatter_protocol::types::{ConfigurationVersion, Incarnation, RangeVersion};

fn position(byte: u8) -> Position {
    if byte == 0 { Position::first() } else { Position(Bytes::copy_from_slice(&[byte])) }
}

fn descriptor(group: u64, range: (u8, u8), range_version: u64) -> Descriptor {
    let member = |node| Member {
        node: NodeId(node),
        incarnation: Incarnation(1),
        role: Role::Voter,
        address: format!("127.0.0.1:{node}"),
    };
    Descriptor {
        group: GroupId(group),
        configuration: Configuration {
            version: ConfigurationVersion(1),
            members: vec![member(1), member(2), member(3)],
        },
        range_version: RangeVersion(range_version),
        range: KeyRange { start: position(range.0), end: position(range.1) },
        leader: Some(NodeId(1)),
        ballot: ballot(1),
    }
}

fn ballot(round: u64) -> Ballot {
    Ballot { round, node: NodeId(1), incarnation: Incarnation(1) }
}

fn owner(cache: &RingCache, byte: u8) -> Option<u64> {
    cache.view().owner(&position(byte)).map(|route| route.group.0)
}

#[test]
fn one_group_owns_the_whole_ring() {
    let cache = RingCache::default();
    assert_eq!(owner(&cache, 9), None);
    assert!(cache.learn(&[descriptor(1, (0, 0), 1)]));
    assert!(cache.view().whole().is_some());
    assert_eq!((owner(&cache, 0), owner(&cache, 255)), (Some(1), Some(1)));
}

#[test]
fn evicts_leaderless_route_that_shadows_live_group() {
    let cache = RingCache::default();
    let (led, lost) = (descriptor(1, (0, 0), 1_001), descriptor(2, (50, 100), 1_002));
    cache.learn([&lost, &led]);
    cache.evict_shadowing_routes(led.group, &[]);
    assert_eq!(owner(&cache, 50), Some(2), "a group with a leader is kept");
    cache.distrust_leader(lost.group, NodeId(1), lost.ballot);
    cache.evict_shadowing_routes(led.group, std::slice::from_ref(&lost));
    assert_eq!(owner(&cache, 50), Some(2), "a group that the leader knows is kept");
    cache.evict_shadowing_routes(led.group, &[]);
    assert_eq!((owner(&cache, 0), owner(&cache, 50)), (Some(1), Some(1)));
}

#[test]
fn ranges_wrap_and_gaps_have_no_owner() {
    let cache = RingCache::default();
    cache.learn(&[descriptor(1, (200, 50), 1), descriptor(2, (50, 100), 1)]);
    assert_eq!(owner(&cache, 250), Some(1));
    assert_eq!(owner(&cache, 0), Some(1));
    assert_eq!(owner(&cache, 49), Some(1));
    assert_eq!(owner(&cache, 50), Some(2));
    assert_eq!(owner(&cache, 100), None);
    assert_eq!(owner(&cache, 199), None);
    assert!(cache.view().whole().is_none());
}

#[test]
fn stale_parent_does_not_override_split() {
    let cache = RingCache::default();
    let whole = descriptor(1, (0, 0), 1);
    cache.learn(std::slice::from_ref(&whole));
    cache.learn(&[descriptor(2, (100, 0), 2)]);
    assert_eq!(owner(&cache, 150), Some(2));
    assert_eq!(owner(&cache, 50), None, "the parent's old range is superseded");
    cache.learn(&[descriptor(1, (0, 100), 2)]);
    assert_eq!(owner(&cache, 50), Some(1));
    assert!(!cache.learn(&[whole]), "an older range is ignored");
    assert_eq!(owner(&cache, 150), Some(2));
}

#[test]
fn merges_each_field_by_its_own_version() {
    let cache = RingCache::default();
    cache.learn(&[descriptor(1, (0, 0), 5)]);
    let mut incoming = descriptor(1, (0, 100), 4);
    incoming.configuration.version = ConfigurationVersion(2);
    incoming.configuration.members.pop();
    incoming.leader = Some(NodeId(2));
    incoming.ballot = ballot(3);
    assert!(cache.learn(&[incoming]));
    let view = cache.view();
    let known = view.group(GroupId(1)).expect("the group is known");
    assert_eq!(known.range_version, RangeVersion(5));
    assert!(known.range.is_whole());
    assert_eq!(known.configuration.members.len(), 2);
    assert_eq!((known.leader, known.ballot), (Some(NodeId(2)), ballot(3)));
}

#[test]
fn ignores_lower_ballot_and_clears_distrusted_leader() {
    let cache = RingCache::default();
    let mut incoming = descriptor(1, (0, 0), 1);
    incoming.ballot = ballot(4);
    cache.learn(std::slice::from_ref(&incoming));
    let mut older = incoming.clone();
    older.ballot = ballot(3);
    older.leader = Some(NodeId(3));
    assert!(!cache.learn(&[older]));

    cache.distrust_leader(GroupId(1), NodeId(1), ballot(3));
    assert_eq!(cache.view().group(GroupId(1)).and_then(|known| known.leader), Some(NodeId(1)));
    cache.distrust_leader(GroupId(1), NodeId(1), ballot(4));
    assert_eq!(cache.view().group(GroupId(1)).and_then(|known| known.leader), None);
    assert!(cache.learn(&[incoming]), "a descriptor with the same ballot restores the leader");
}

#[test]
fn failed_candidate_does_not_hide_leader() {
    let cache = RingCache::default();
    let leader = |cache: &RingCache| cache.view().group(GroupId(1)).and_then(|known| known.leader);
    cache.learn(&[descriptor(1, (0, 0), 1)]);
    // This descriptor comes from a follower that promised a higher ballot to node 2. Node 2 did not win that
    // election.
    let mut promised = descriptor(1, (0, 0), 1);
    promised.ballot = Ballot { node: NodeId(2), ..ballot(7) };
    promised.leader = None;
    cache.learn(std::slice::from_ref(&promised));
    assert_eq!(leader(&cache), None);
    assert!(!cache.learn(&[descriptor(1, (0, 0), 1)]), "a descriptor with a lower ballot is ignored");
    cache.leader_says(GroupId(1), NodeId(1));
    assert_eq!(leader(&cache), Some(NodeId(1)));
    assert!(!cache.learn(std::slice::from_ref(&promised)), "a repeated descriptor changes nothing");
    // Node 2 wins the election after all.
    cache.learn(&[Descriptor { leader: Some(NodeId(2)), ..promised }]);
    assert_eq!(leader(&cache), Some(NodeId(2)));
    cache.leader_says(GroupId(1), NodeId(1));
    assert_eq!(leader(&cache), Some(NodeId(2)), "a deposed leader's report is ignored");
}

#[test]
fn keeps_only_the_newest_superseded_groups() {
    let (cache, last) = (RingCache::default(), routing::MAX_SHADOWED as u64 + 50);
    cache.learn(&[descriptor(1, (0, 100), 1)]);
    for group in 2..=last {
        cache.learn(&[descriptor(group, (100, 0), group)]);
    }
    let kept: Vec<u64> = cache.view().groups().map(|known| known.group.0).collect();
    assert_eq!(kept, Vec::from_iter([1].into_iter().chain(49..=last)));
    assert_eq!((owner(&cache, 9), owner(&cache, 200)), (Some(1), Some(last)));
}

#[test]
fn full_cache_accepts_new_groups() {
    let cache = RingCache { capacity: 32, ..RingCache::default() };
    // Repeated splits fill the cache.
    for byte in 0..32_u8 {
        cache.learn(&[descriptor(u64::from(byte) + 1, (byte * 2, 0), u64::from(byte) + 1)]);
        cache.learn(&[descriptor(u64::from(byte) + 1, (byte * 2, byte * 2 + 2), u64::from(byte) + 2)]);
    }
    cache.learn(&[descriptor(100, (64, 0), 40)]);
    assert!(cache.view().groups().count() <= 32);
    assert_eq!(owner(&cache, 200), Some(100), "the newest group is kept");
    // Each new group owns the whole ring and supersedes all earlier groups.
    cache.learn(&[descriptor(101, (0, 0), 50)]);
    for group in 200..300 {
        cache.learn(&[descriptor(group, (0, 0), 50 + group)]);
        assert_eq!(owner(&cache, 9), Some(group));
        assert!(cache.view().groups().count() <= 32);
    }
    let many: Vec<Descriptor> =
        (0..100).map(|byte| descriptor(1000 + u64::from(byte), (byte, byte + 1), 900)).collect();
    cache.learn(&many);
    assert_eq!(cache.view().groups().count(), 32, "the limit also applies to a single update");
}

#[tokio::test]
async fn notifies_subscribers_of_changes() {
    let cache = RingCache::default();
    let mut changes = cache.changes();
    assert!(!changes.has_changed().expect("the sender is alive"));
    cache.learn(&[descriptor(1, (0, 0), 1)]);
    changes.changed().await.expect("the sender is alive");
    cache.learn(&[descriptor(1, (0, 0), 1)]);
    assert!(!changes.has_changed().expect("the sender is alive"), "a repeated descriptor does not notify");
    cache.forget(GroupId(1));
    assert!(changes.has_changed().expect("the sender is alive"));
    assert_eq!(owner(&cache, 3), None);
}

#[test]
fn a_failover_rarely_copies_the_ring_and_wakes_only_its_groups() {
    let ring = Vec::from_iter((0..=255_u8).map(|byte| descriptor(byte.into(), (byte, byte.wrapping_add(1)), 1)));
    let cache = RingCache::default();
    cache.learn(&ring);
    let (bystander, mut copies) = (cache.changes_of(GroupId(0)), 0);
    for (count, known) in ring.iter().enumerate().skip(1) {
        let (before, changes) = (Arc::clone(&cache.view()), cache.changes_of(known.group));
        cache.learn(&[Descriptor { leader: Some(NodeId(2)), ballot: ballot(2), ..known.clone() }]);
        let view = cache.view();
        copies += usize::from(!Arc::ptr_eq(&before.table, &view.table));
        assert!(changes.has_changed().unwrap());
        assert_eq!(view.owner(&known.range.start).unwrap().leader, Some(NodeId(2)));
        assert_eq!(view.routes().iter().filter(|route| route.leader == Some(NodeId(2))).count(), count);
        assert!(view.groups().eq(view.routes()));
    }
    assert_eq!(copies, 15);
    cache.distrust_nodes(&[NodeId(2)]);
    assert_eq!(cache.view().routes().iter().filter(|route| route.leader.is_some()).count(), 1);
    assert!(!bystander.has_changed().unwrap());
    cache.learn(&[descriptor(1, (0, 2), 2)]);
    assert!(bystander.has_changed().unwrap(), "another group has taken over its range");
}

proptest! {
    #[test]
    fn routes_are_disjoint_and_include_newest_range(
        incoming in prop::collection::vec((1_u64..6, 0_u8..8, 0_u8..8, 1_u64..5), 1..12),
    ) {
        let cache = RingCache::default();
        for (group, start, end, version) in incoming {
            cache.learn(&[descriptor(group, (start, end), version)]);
        }
        let view = cache.view();
        let newest = view.groups().map(|known| known.range_version).max();
        for byte in 0..9 {
            let claimed = view.routes().iter().filter(|route| route.range.contains(&position(byte)));
            let claims: Vec<_> = claimed.map(|route| route.group.0).collect();
            prop_assert!(claims.len() <= 1);
            prop_assert_eq!(claims.first().copied(), owner(&cache, byte));
        }
        prop_assert!(view.routes().iter().any(|route| Some(route.range_version) == newest));
    }
}
