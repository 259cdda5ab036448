//! Tests with full disks. An entry that blocks a delete or a membership change must either be written into the log's
//! reserved disk space (the reserve) or be abandoned.

use crate::harness::Cluster;
use bytes::Bytes;
use scatter_core::command::Outcome;
use scatter_core::effects::{Refused, Reply};
use scatter_core::entry::DiskSpace;
use scatter_core::ops::admin::AdminOperation;
use scatter_core::ring::{Key, Position};
use scatter_core::types::{GroupId, RequestId};
use scatter_core::{Config, Input};

fn written(cluster: &Cluster, request: RequestId) -> bool {
    matches!(cluster.outcomes.get(&request), Some(Outcome::Written { .. }))
}

/// Returns a cluster, its three nodes and its two groups. The first node leads both groups.
fn two_groups() -> (Cluster, [char; 3], [GroupId; 2]) {
    let mut cluster = Cluster::bootstrap("ABC");
    cluster.quiet = true;
    cluster.run(1500);
    let (leader, group) = (cluster.leader().unwrap(), cluster.group());
    let at = Position(Bytes::from_static(&[0x80]));
    let split = cluster.reshape(leader, group, "split", AdminOperation::Split { at });
    cluster.run(300);
    let Some(Reply::GroupCreated { child }) = cluster.replies.get(&split).cloned() else { panic!("no split") };
    let mut others = "ABC".chars().filter(|letter| *letter != leader);
    let nodes = [leader, others.next().unwrap(), others.next().unwrap()];
    (cluster, nodes, [group, child])
}

/// A majority runs low on space while two writes are undecided that fit the reserve only one at a time. A later delete
/// must still be decided.
#[test]
fn delete_forces_blocking_write_into_reserve() {
    let mut cluster = Cluster::bootstrap("ABC");
    cluster.quiet = true;
    cluster.run(1500);
    let (leader, group) = (cluster.leader().unwrap(), cluster.group());
    let small = cluster.put(leader, "small", "x");
    cluster.run(50);
    assert!(written(&cluster, small));
    for other in "ABC".chars().filter(|letter| *letter != leader) {
        cluster.input(other, Input::DiskSpace { disk_space: DiskSpace::Removals });
    }
    let large = ["large", "second"].map(|key| cluster.put(leader, key, &"x".repeat(1 << 20)));
    cluster.run(50);
    assert!(!large.iter().any(|put| cluster.outcomes.contains_key(put)), "no follower has space for the writes");
    let removal = cluster.delete_in(leader, group, "small");
    cluster.run(100);
    assert!(
        matches!(cluster.outcomes.get(&removal), Some(Outcome::Deleted { .. })),
        "{:?}",
        cluster.outcomes.get(&removal)
    );
    assert!(large.iter().all(|put| written(&cluster, *put)));
}

/// An undecided write is too large for the space that the log reserves for use on a full disk. The leader abandons the
/// write so that deletes can proceed, and reports an unknown outcome to the client.
#[test]
fn oversized_write_is_abandoned_for_delete() {
    let mut cluster = Cluster::bootstrap("ABC");
    cluster.quiet = true;
    cluster.run(1500);
    let (former, group) = (cluster.leader().unwrap(), cluster.group());
    let small = cluster.put(former, "small", "x");
    cluster.run(50);
    assert!(written(&cluster, small));
    let large = cluster.put(former, "large", &"x".repeat(2 << 20));
    for other in "ABC".chars().filter(|letter| *letter != former) {
        cluster.input(other, Input::DiskSpace { disk_space: DiskSpace::Removals });
    }
    // The write blocks no other entry yet, so it may wait for free space.
    cluster.run(10_000);
    assert_eq!((cluster.leader(), cluster.replies.get(&large)), (Some(former), None));
    let removal = cluster.delete_in(former, group, "small");
    cluster.run(10_000);
    assert_eq!(cluster.replies.get(&large), Some(&Reply::Lost));
    assert_eq!(cluster.replies.get(&removal), Some(&Reply::Refused(Refused::NotLeader { leader: None })));
    let leader = cluster.leader().unwrap();
    let removal = cluster.delete_in(leader, group, "small");
    cluster.run(100);
    let outcome = cluster.outcomes.get(&removal);
    assert!(matches!(outcome, Some(Outcome::Deleted { .. })), "{outcome:?}");
}

/// Two of five voters have accepted a write, so the next leader might propose that write again. The other three voters
/// have no disk space for the write. A delete must still be decided.
#[test]
fn write_accepted_by_minority_does_not_block_delete() {
    let mut cluster = Cluster::bootstrap("ABCDE");
    cluster.quiet = true;
    cluster.run(1500);
    let (former, group) = (cluster.leader().unwrap(), cluster.group());
    let others: Vec<char> = "ABCDE".chars().filter(|letter| *letter != former).collect();
    for short in &others[..3] {
        cluster.input(*short, Input::DiskSpace { disk_space: DiskSpace::Removals });
    }
    cluster.put(former, "large", &"x".repeat(2 << 20));
    cluster.run(50);
    cluster.delete_in(former, group, "small");
    cluster.run(20_000);
    let leader = cluster.leader().unwrap();
    let removal = cluster.delete_in(leader, group, "small");
    cluster.run(100);
    assert!(cluster.outcomes.contains_key(&removal), "{:?}", cluster.replies.get(&removal));
}

/// Two groups each have a pending write that needs the vote of the same node, whose disk is full. The node's reserved
/// space holds only one write, so the other write must wait for free space.
#[test]
fn groups_share_one_reserve() {
    let (mut cluster, [leader, full, lost], [group, child]) = two_groups();
    cluster.crash(lost);
    cluster.run(1000);
    let value = "x".repeat(600 << 10);
    let puts = [cluster.put_in(leader, group, "b", &value), cluster.put_in(leader, child, "a", &value)];
    cluster.run(1);
    cluster.input(full, Input::DiskSpace { disk_space: DiskSpace::Reserve });
    cluster.run(30);
    // Queue a membership change after each write. A write that blocks a membership change is allowed to use the log's
    // reserved disk space.
    for group in [group, child] {
        cluster.change_in(leader, group, "", &lost.to_string());
    }
    cluster.run(5000);
    assert_eq!(puts.iter().filter(|put| written(&cluster, **put)).count(), 1);
    assert_eq!(puts.iter().filter(|put| cluster.replies.get(put) == Some(&Reply::Lost)).count(), 1);
    cluster.input(full, Input::DiskSpace { disk_space: DiskSpace::Enough });
    cluster.run(2000);
    for (group, key) in [(group, "b"), (child, "a")] {
        let stored = cluster.process(leader).applier.read(group, &Key::new(key.as_bytes().to_vec()).unwrap());
        assert!(stored.unwrap().is_some(), "{key} is written once the disk has space");
    }
}

/// A member with a full disk lags in two groups, and its reserved space lets it catch up in only one. The second group
/// must not propose a configuration that needs this member's vote. Such a proposal could be neither decided nor
/// withdrawn.
#[test]
fn configuration_is_not_proposed_if_backlog_exceeds_reserve() {
    let (mut cluster, [leader, full, leaves], groups) = two_groups();
    cluster.input(full, Input::DiskSpace { disk_space: DiskSpace::Reserve });
    cluster.run(50);
    let value = "x".repeat(600 << 10);
    let puts = [(groups[0], "b"), (groups[1], "a")].map(|(group, key)| cluster.put_in(leader, group, key, &value));
    cluster.run(100);
    assert!(puts.iter().all(|put| written(&cluster, *put)));
    let changes = groups.map(|group| {
        let change = cluster.change_in(leader, group, "", &leaves.to_string());
        cluster.run(10_000);
        change
    });
    assert_eq!(cluster.replies.get(&changes[0]), Some(&Reply::Done));
    let put = cluster.put_in(leader, groups[1], "a", "x");
    cluster.run(100);
    assert!(written(&cluster, put), "a majority has free space: {:?}", cluster.replies.get(&put));
    cluster.run(60_000);
    let reply = cluster.replies.get(&changes[1]);
    assert!(matches!(reply, Some(Reply::Refused(_))), "{reply:?}");
}

/// When the leader computes how much a member with a full disk must write to catch up, it must also count the entries
/// that it has evicted from its log cache.
#[test]
fn backlog_includes_evicted_entries() {
    let mut cluster = Cluster::empty();
    for letter in "ABC".chars() {
        let config = Config { log_memory_bytes: 1 << 10, ..crate::harness::config(letter) };
        cluster.add(letter, crate::harness::address(letter), "ABC", "ABC", config);
    }
    "ABC".chars().for_each(|letter| cluster.start(letter));
    cluster.quiet = true;
    cluster.run(1500);
    let (leader, group) = (cluster.leader().unwrap(), cluster.group());
    let mut others = "ABC".chars().filter(|letter| *letter != leader);
    let (full, leaves) = (others.next().unwrap(), others.next().unwrap());
    cluster.input(full, Input::DiskSpace { disk_space: DiskSpace::Reserve });
    cluster.run(50);
    let value = "x".repeat(700 << 10);
    let puts = ["a", "b"].map(|key| cluster.put(leader, key, &value));
    cluster.run(200);
    assert!(puts.iter().all(|put| written(&cluster, *put)));
    cluster.change_in(leader, group, "", &leaves.to_string());
    cluster.run(60_000);
    let put = cluster.put(leader, "small", "x");
    cluster.run(100);
    assert!(written(&cluster, put), "a majority has free space: {:?}", cluster.replies.get(&put));
}

/// Neither follower has disk space for a large write. One follower still has space for deletes, and the other's disk is
/// completely full.
#[test]
fn oversized_write_is_abandoned_with_mixed_disk_levels() {
    let mut cluster = Cluster::bootstrap("ABC");
    cluster.quiet = true;
    cluster.run(1500);
    let (former, group) = (cluster.leader().unwrap(), cluster.group());
    let large = cluster.put(former, "large", &"x".repeat(2 << 20));
    for (other, disk_space) in
        "ABC".chars().filter(|letter| *letter != former).zip([DiskSpace::Removals, DiskSpace::Reserve])
    {
        cluster.input(other, Input::DiskSpace { disk_space });
    }
    cluster.run(500);
    cluster.delete_in(former, group, "small");
    cluster.run(20_000);
    assert_eq!(cluster.replies.get(&large), Some(&Reply::Lost));
    let leader = cluster.leader().unwrap();
    let removal = cluster.delete_in(leader, group, "small");
    cluster.run(1_000);
    assert!(cluster.outcomes.contains_key(&removal), "{:?}", cluster.replies.get(&removal));
}
