//! The timers of a node with many replicas.

use crate::harness::{Cluster, address, config};
use scatter_core::Config;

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
