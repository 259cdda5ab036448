//! The order in which the ledger reaches the disk and the peers.

use super::{cut, lose, standings, started, write};
use crate::harness::{Cluster, id};
use bytes::Bytes;
use scatter_core::lineage::{Hold, Standing};
use scatter_core::ops::admin::AdminOperation;
use scatter_core::ring::Position;

fn split(cluster: &mut Cluster) {
    let operation = AdminOperation::Split { at: Position(Bytes::from_static(&[0x80])) };
    cluster.reshape(cluster.leader().expect("a leader"), cluster.group(), "split", operation);
    cluster.run(100);
}

fn followers(cluster: &Cluster) -> (char, char) {
    let mut followers = "ABC".chars().filter(|node| Some(*node) != cluster.leader());
    followers.next().zip(followers.next()).expect("two followers")
}

#[test]
fn crash_before_the_fsync_of_a_vote_is_no_rollback() {
    let mut cluster = started();
    let (follower, _) = followers(&cluster);
    cluster.hold_fsync(follower, true);
    split(&mut cluster);
    cluster.run(200);
    cluster.crash(follower);
    cluster.start(follower);
    cluster.run(2_000);
    assert_eq!(standings(&mut cluster, "ABC"), [Standing::Active; 3]);
}

#[test]
fn split_is_applied_only_once_its_votes_are_in_the_log() {
    let mut cluster = started();
    let (follower, _) = followers(&cluster);
    cluster.hold_fsync(follower, true);
    split(&mut cluster);
    cluster.run(200);
    let group = cluster.group();
    let decided = |node| cluster.statuses(node).iter().find(|it| it.replica.group == group).map(|it| it.decided);
    assert_eq!(decided(follower), cluster.leader().and_then(decided));
    assert_eq!(cluster.process(follower).applier.applied_slots().len(), 1);
    cluster.hold_fsync(follower, false);
    cluster.run(10);
    assert_eq!(cluster.process(follower).applier.applied_slots().len(), 2);
}

#[test]
fn witness_that_is_the_sole_voter_of_its_groups_stops_the_rolled_back_node() {
    let mut cluster = lose(|cluster| {
        split(cluster);
        cluster.run(1_000);
        for group in Vec::from_iter(cluster.statuses('A').iter().map(|it| it.replica.group)) {
            for removed in ["C", "B"] {
                cluster.change_in(cluster.leader_of(group).expect("a leader"), group, "", removed);
                cluster.run(2_000);
            }
        }
    });
    cluster.run(3_000);
    write(&mut cluster, "k", "later");
    cut(&mut cluster, 'A', '*');
    cluster.start('A');
    cluster.run(3_000);
    cluster.network.rules.clear();
    cluster.run(3_000);
    let standings = standings(&mut cluster, "ABC");
    assert_eq!(standings[0], Standing::Active);
    assert!(standings.contains(&Standing::Held { hold: Hold::Overruled { node: id('B') } }), "{standings:?}");
}

#[test]
fn paused_candidate_does_not_win_with_old_promises() {
    let mut cluster = lose(|cluster| write(cluster, "k", "lost"));
    cluster.trace.clear();
    let candidate = loop {
        cluster.run(1);
        let asks = |node: &char| {
            cluster.trace.iter().any(|line| line.contains(&format!("{node} ->")) && line.contains("Prepare"))
        };
        if let Some(candidate) = "BC".chars().find(asks) {
            break candidate;
        }
        assert!(cluster.now_ms < 20_000, "no node campaigns");
    };
    cluster.pause(candidate, true);
    cluster.run(100);
    cut(&mut cluster, 'B', 'C');
    cluster.run(10_000);
    cluster.trace.clear();
    cluster.pause(candidate, false);
    cluster.run(1);
    assert_eq!(cluster.leader(), None, "{:#?}", cluster.trace);
}
