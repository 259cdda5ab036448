//! The timers of a node with many replicas.

use crate::harness::network::{Fate, Rule};
use crate::harness::{Cluster, address, config, id};
use scatter_core::Config;
use scatter_core::ops::admin::AdminOperation;
use scatter_core::ring::Key;
use scatter_core::types::GroupId;
use std::collections::BTreeSet;

/// Returns the number of heartbeats that a live and a paused follower are sent in ten seconds.
fn heartbeats(many_replicas: usize) -> [usize; 2] {
    let mut cluster = Cluster::empty();
    for letter in "ABC".chars() {
        cluster.add(letter, address(letter), "ABC", "ABC", Config { many_replicas, ..config(letter) });
    }
    "ABC".chars().for_each(|letter| cluster.start(letter));
    cluster.run(3000);
    assert_eq!(cluster.leader(), Some('A'));
    cluster.pause('C', true);
    cluster.run(1000);
    cluster.trace.clear();
    cluster.network.trace_all = true;
    cluster.run(10_000);
    let counts = ["A -> B", "A -> C"].map(|link| cluster.trace.iter().filter(|line| line.contains(link)).count());

    // The silent member catches up when it returns, without an election.
    let ballot = cluster.status('A').expect("a replica").ballot;
    cluster.crash('C');
    cluster.put('A', "key", "value");
    cluster.run(100);
    cluster.start('C');
    cluster.run(1500);
    let [leader, returned] = ['A', 'C'].map(|letter| cluster.status(letter).expect("a replica"));
    assert_eq!((returned.ballot, returned.applied), (ballot, leader.decided));
    counts
}

#[test]
fn heartbeats_slow_down_only_with_many_replicas() {
    assert_eq!(heartbeats(2), [200, 200]);
    let [live, silent] = heartbeats(1);
    assert!(live == 100 && (20..=25).contains(&silent), "{live} and {silent}");
}

/// Returns a cluster whose idle groups are all led by A and share their heartbeats.
fn coalescing(many_replicas: usize) -> (Cluster, Vec<GroupId>) {
    let mut cluster = Cluster::empty();
    for letter in "ABC".chars() {
        let config = Config { many_replicas, ..config(letter) };
        cluster.add(letter, address(letter), "ABC", "ABC", config);
    }
    "ABC".chars().for_each(|letter| cluster.start(letter));
    cluster.run(3000);
    let first = cluster.group();
    let boundaries = BTreeSet::from_iter((b'a'..b'h').map(|key| Key::new(vec![key]).expect("a key").position()));
    for at in boundaries.into_iter().rev() {
        cluster.reshape('A', first, "split", AdminOperation::Split { at });
        cluster.run(1500);
    }
    let groups = Vec::from_iter(cluster.statuses('A').iter().map(|status| status.replica.group));
    assert!(groups.len() == 8 && groups.iter().all(|group| cluster.leader_of(*group) == Some('A')));
    cluster.trace.clear();
    cluster.network.trace_all = true;
    (cluster, groups)
}

fn own_heartbeats(cluster: &Cluster) -> usize {
    cluster.trace.iter().filter(|line| line.contains("A -> ") && line.contains(" heartbeat ")).count()
}

#[test]
fn late_acknowledgements_cause_own_heartbeats_only_with_few_replicas() {
    let [few, many] = [100, 1].map(|many_replicas| {
        let (mut cluster, groups) = coalescing(many_replicas);
        cluster.network.rules.push(Rule { from: '*', to: 'A', group: None, kind: None, fate: Fate::Held });
        cluster.run(600);
        assert!(groups.iter().all(|group| cluster.leader_of(*group) == Some('A')));
        own_heartbeats(&cluster)
    });
    assert!(few > 100 && many == 0, "{few} and {many}");
}

#[test]
fn one_leader_change_leaves_the_other_groups_coalesced() {
    for delay in (0..500).step_by(70) {
        let (mut cluster, groups) = coalescing(1);
        cluster.run(delay);
        cluster.transfer_leader_in('A', groups[3], 'B');
        cluster.run(2000);
        assert_eq!(groups.iter().filter(|group| cluster.leader_of(**group) == Some('A')).count(), 7);
        assert!(own_heartbeats(&cluster) < 7, "{:#?}", cluster.trace);
    }
}

#[test]
fn a_leader_that_only_sends_is_replaced() {
    let (mut cluster, groups) = coalescing(1);
    cluster.network.rules.push(Rule { from: '*', to: 'A', group: None, kind: None, fate: Fate::Lost });
    cluster.run(4000);
    assert!(groups.iter().all(|group| matches!(cluster.leader_of(*group), Some('B' | 'C'))));
}

#[test]
fn idle_groups_get_different_successors_among_the_responsive_voters() {
    let (mut cluster, groups) = coalescing(1);
    let successors = |cluster: &mut Cluster| {
        BTreeSet::from_iter(groups.iter().filter_map(|group| cluster.process('A').node.successor(*group, |_| ())))
    };
    assert_eq!(successors(&mut cluster), BTreeSet::from([id('B'), id('C')]));
    cluster.crash('C');
    cluster.run(400);
    assert_eq!(successors(&mut cluster), BTreeSet::from([id('B')]));
}
