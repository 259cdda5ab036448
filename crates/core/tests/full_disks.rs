//! Members whose disks are full: what others wait behind is pressed into their logs' reserves, or gives way.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod harness;

use bytes::Bytes;
use harness::Cluster;
use scatter_core::command::Outcome;
use scatter_core::effects::{Refused, Reply};
use scatter_core::entry::Room;
use scatter_core::ops::admin::Order;
use scatter_core::ring::Position;
use scatter_core::types::{GroupId, RequestId};
use scatter_core::{Config, Input};

fn written(cluster: &Cluster, request: RequestId) -> bool {
    matches!(cluster.outcomes.get(&request), Some(Outcome::Written { .. }))
}

/// Three nodes with two groups, all led by the first.
fn two_groups() -> (Cluster, [char; 3], [GroupId; 2]) {
    let mut cluster = Cluster::founded_by("ABC");
    cluster.quiet = true;
    cluster.run(1500);
    let (leader, group) = (cluster.leader().unwrap(), cluster.group());
    let at = Position(Bytes::from_static(&[0x80]));
    let split = cluster.reshape(leader, group, "split", Order::Split { at });
    cluster.run(300);
    let Some(Reply::Born { child }) = cluster.replies.get(&split).cloned() else { panic!("no split") };
    let mut others = "ABC".chars().filter(|letter| *letter != leader);
    let nodes = [leader, others.next().unwrap(), others.next().unwrap()];
    (cluster, nodes, [group, child])
}

/// A majority runs short while a large value is under way: what removes keys behind it is decided all the same.
#[test]
fn a_removal_presses_a_large_value_through() {
    let mut cluster = Cluster::founded_by("ABC");
    cluster.quiet = true;
    cluster.run(1500);
    let (leader, group) = (cluster.leader().unwrap(), cluster.group());
    let small = cluster.put(leader, "small", "x");
    cluster.run(50);
    assert!(written(&cluster, small));
    for other in "ABC".chars().filter(|letter| *letter != leader) {
        cluster.input(other, Input::Room { room: Room::Removals });
    }
    let large = cluster.put(leader, "large", &"x".repeat(3 << 19));
    cluster.run(50);
    assert!(!cluster.outcomes.contains_key(&large), "nobody has room for it");
    let removal = cluster.delete_in(leader, group, "small");
    cluster.run(100);
    assert!(
        matches!(cluster.outcomes.get(&removal), Some(Outcome::Deleted { .. })),
        "{:?}",
        cluster.outcomes.get(&removal)
    );
    assert!(written(&cluster, large));
}

/// The same with a value that is too large for the reserve of a log. It is given up, so that its keys can be removed after all, and its client is
/// told that nobody knows.
#[test]
fn a_value_that_no_reserve_holds_gives_way_to_a_removal() {
    let mut cluster = Cluster::founded_by("ABC");
    cluster.quiet = true;
    cluster.run(1500);
    let (former, group) = (cluster.leader().unwrap(), cluster.group());
    let small = cluster.put(former, "small", "x");
    cluster.run(50);
    assert!(written(&cluster, small));
    let large = cluster.put(former, "large", &"x".repeat(2 << 20));
    for other in "ABC".chars().filter(|letter| *letter != former) {
        cluster.input(other, Input::Room { room: Room::Removals });
    }
    // Nothing waits behind it, so it may wait for room.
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

/// Of five, one that has room holds such a value beside the leader, and may tell of it whoever is elected next: the removal is decided all the same.
#[test]
fn a_value_that_some_hold_gives_way_too() {
    let mut cluster = Cluster::founded_by("ABCDE");
    cluster.quiet = true;
    cluster.run(1500);
    let (former, group) = (cluster.leader().unwrap(), cluster.group());
    let others: Vec<char> = "ABCDE".chars().filter(|letter| *letter != former).collect();
    for short in &others[..3] {
        cluster.input(*short, Input::Room { room: Room::Removals });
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

/// A member with a full disk, without which two groups decide nothing, is pressed to take what was under way in both. The log has one reserve,
/// so it takes only what fits in there, and the rest when there is room.
#[test]
fn all_groups_of_a_node_share_the_reserve_of_its_log() {
    let (mut cluster, [leader, full, lost], [group, child]) = two_groups();
    cluster.crash(lost);
    cluster.run(1000);
    let value = "x".repeat(600 << 10);
    let puts = [cluster.put_in(leader, group, "b", &value), cluster.put_in(leader, child, "a", &value)];
    cluster.run(1);
    cluster.input(full, Input::Room { room: Room::Reserve });
    cluster.run(30);
    // What has a reserve stands behind each of them now.
    for group in [group, child] {
        cluster.change_in(leader, group, "", &lost.to_string());
    }
    cluster.run(5000);
    let count = |cluster: &Cluster| puts.iter().filter(|put| written(cluster, **put)).count();
    assert_eq!(count(&cluster), 1);
    cluster.input(full, Input::Room { room: Room::Enough });
    cluster.run(2000);
    assert_eq!(count(&cluster), 2);
}

/// A full member lacks in two groups what fits its reserve only once. The set that needs it in the second is not proposed: it could be neither decided nor
/// taken back.
#[test]
fn a_set_is_not_proposed_to_a_member_without_room_for_what_it_lacks() {
    let (mut cluster, [leader, full, leaves], groups) = two_groups();
    cluster.input(full, Input::Room { room: Room::Reserve });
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
    assert!(written(&cluster, put), "two of three have room: {:?}", cluster.replies.get(&put));
    cluster.run(60_000);
    let reply = cluster.replies.get(&changes[1]);
    assert!(matches!(reply, Some(Reply::Refused(_))), "{reply:?}");
}

/// The same if what it lacks is not in its leader's memory any more.
#[test]
fn what_a_full_member_lacks_counts_though_it_left_the_memory() {
    let mut cluster = Cluster::empty();
    for letter in "ABC".chars() {
        let config = Config { log_memory_bytes: 1 << 10, ..harness::config(letter) };
        cluster.add(letter, harness::address(letter), "ABC", "ABC", config);
    }
    "ABC".chars().for_each(|letter| cluster.start(letter));
    cluster.quiet = true;
    cluster.run(1500);
    let (leader, group) = (cluster.leader().unwrap(), cluster.group());
    let mut others = "ABC".chars().filter(|letter| *letter != leader);
    let (full, leaves) = (others.next().unwrap(), others.next().unwrap());
    cluster.input(full, Input::Room { room: Room::Reserve });
    cluster.run(50);
    let value = "x".repeat(700 << 10);
    let puts = ["a", "b"].map(|key| cluster.put(leader, key, &value));
    cluster.run(200);
    assert!(puts.iter().all(|put| written(&cluster, *put)));
    cluster.change_in(leader, group, "", &leaves.to_string());
    cluster.run(60_000);
    let put = cluster.put(leader, "small", "x");
    cluster.run(100);
    assert!(written(&cluster, put), "two of three have room: {:?}", cluster.replies.get(&put));
}

/// Of the two that refuse a large value one has room for removals, and one for nothing.
#[test]
fn a_value_gives_way_though_disks_are_not_equally_full() {
    let mut cluster = Cluster::founded_by("ABC");
    cluster.quiet = true;
    cluster.run(1500);
    let (former, group) = (cluster.leader().unwrap(), cluster.group());
    let large = cluster.put(former, "large", &"x".repeat(2 << 20));
    for (other, room) in "ABC".chars().filter(|letter| *letter != former).zip([Room::Removals, Room::Reserve]) {
        cluster.input(other, Input::Room { room });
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
