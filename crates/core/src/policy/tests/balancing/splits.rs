//! A group splits for load only where that helps.

use super::*;

/// Saturates three nodes, and lets six more join within three seconds.
fn scaling_out(seed: u64, copy_seconds: (u64, u64), warm_up_seconds: u64) -> Cluster {
    let mut cluster = Cluster::new(seed);
    (cluster.copy_seconds, cluster.warm_up) = (copy_seconds, Duration::from_secs(warm_up_seconds));
    cluster.run(10);
    for count in [5, 8, 9] {
        cluster.grow_to(count);
        cluster.run(1);
    }
    cluster
}

#[track_caller]
fn assert_three_disjoint_groups(cluster: &Cluster) {
    let used: BTreeSet<&NodeId> = cluster.groups.iter().flat_map(|group| &group.members).collect();
    assert_eq!((cluster.groups.len(), used.len()), (3, 9), "{}", cluster.describe());
    cluster.assert_efficiency(0.77);
}

#[test]
fn groups_do_not_split_again_while_new_members_warm_up() {
    for seed in 0..8 {
        let mut cluster = scaling_out(seed, (2, 20), 20);
        cluster.run(120);
        assert_three_disjoint_groups(&cluster);
    }
}

#[test]
fn groups_do_not_split_again_during_copies_that_outlast_the_cool_down() {
    for seed in 0..8 {
        let mut cluster = scaling_out(seed, (10, 200), 20);
        // Small batches make the nodes that are served first look busy.
        cluster.load_exponent = 0.5;
        cluster.run(300);
        assert_three_disjoint_groups(&cluster);
    }
}

/// Returns six saturated nodes with two groups, whose leaders have settled.
fn two_groups(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed);
    cluster.grow_to(6);
    cluster.run(30);
    assert_eq!(cluster.groups.len(), 2);
    cluster
}

/// Adds a degraded node, which no plan involves, and freezes its report in the middle of a plan.
fn add_stuck_node(cluster: &mut Cluster, health: Health) {
    let id = cluster.nodes.len() as u64 + 1;
    cluster.grow_to(id);
    let usage = Some(Usage { unsettled: true, ..Usage::default() });
    cluster.node(id).hints = [NodeHint { usage, health, degraded: true, replicas: 0, bytes: 0, ..hint(id) }].into();
    cluster.node(id).is_muted = true;
}

#[test]
fn a_split_waits_for_the_plan_of_another_node_unless_that_is_stuck_or_dead() {
    for (health, waits) in [(Health::Alive, true), (Health::Dead { since: Instant(0) }, false)] {
        let mut cluster = two_groups(1);
        add_stuck_node(&mut cluster, health);
        cluster.grow_to(10);
        cluster.run(25);
        assert_eq!(cluster.groups.len() == 2, waits, "{}", cluster.describe());
        cluster.run(50);
        assert!(cluster.groups.len() > 2, "{}", cluster.describe());
    }
}

#[test]
fn a_series_of_unrelated_plans_does_not_prevent_a_split() {
    let mut cluster = Cluster::new(1);
    cluster.leader_write = 30.0;
    add_stuck_node(&mut cluster, Health::Alive);
    for second in 0..120 {
        cluster.node(4).hints[0].usage = Some(Usage { unsettled: second % 20 < 10, ..Usage::default() });
        cluster.run(1);
    }
    assert_eq!(cluster.groups.len(), 3, "{}", cluster.describe());
}

#[test]
fn a_split_waits_for_reports_from_after_the_last_move() {
    let mut cluster = Cluster::new(1);
    cluster.grow_to(6);
    while cluster.member_sets().len() < 2 {
        // The reports of the new nodes keep showing them idle.
        cluster.run(1);
        (4..=6).for_each(|id| cluster.node(id).is_muted = true);
    }
    cluster.run(50);
    assert_eq!(cluster.groups.len(), 2, "{}", cluster.describe());
}

#[test]
fn no_group_splits_for_nodes_that_keep_receiving_other_replicas() {
    let mut cluster = Cluster::new(1);
    cluster.grow_to(6);
    cluster.run(1);
    for id in 4..=6 {
        cluster.node(id).is_muted = true;
        cluster.node(id).hints.iter_mut().for_each(|hint| hint.incoming = 1);
    }
    cluster.assert_calm();
    (4..=6).for_each(|id| cluster.node(id).is_muted = false);
    cluster.run(20);
    assert_eq!((cluster.groups.len(), cluster.member_sets().len()), (2, 2), "{}", cluster.describe());
}
