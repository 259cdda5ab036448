//! Tests of elections with degraded voters.

use crate::harness::network::{Fate, Rule};
use crate::harness::{Cluster, id};

/// Returns a cluster whose leader A has just crashed. B has a shorter election timeout than C.
fn without_leader(degraded: &str) -> Cluster {
    let mut cluster = Cluster::bootstrap("ABC");
    cluster.quiet = true;
    cluster.run(1500);
    assert_eq!(cluster.leader(), Some('A'));
    for node in ['B', 'C'] {
        cluster.process(node).node.note_degraded(degraded.chars().map(id).collect());
    }
    cluster.crash('A');
    cluster
}

#[test]
fn degraded_voter_lets_a_healthy_one_win() {
    for (degraded, leader) in [("", 'B'), ("B", 'C'), ("BC", 'B')] {
        let mut cluster = without_leader(degraded);
        cluster.run(600);
        assert_eq!(cluster.leader(), Some(leader), "degraded: {degraded}");
    }
}

#[test]
fn degraded_voter_wins_if_no_healthy_one_campaigns() {
    let mut cluster = without_leader("B");
    let kind = Some("PreVote".to_owned());
    cluster.network.rules.push(Rule { from: 'C', to: 'B', group: None, kind, fate: Fate::Lost });
    cluster.run(2000);
    assert_eq!(cluster.leader(), Some('B'));
}
