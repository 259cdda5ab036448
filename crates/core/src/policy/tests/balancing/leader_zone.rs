//! The leader zone under load. Node 1 is the only node of the preferred zone.

use super::*;

/// Creates eight groups, for which the leader does most of the work. They would load one leader to `load`.
fn sites(seed: u64, load: f64) -> Cluster {
    let mut cluster = Cluster::new(seed);
    (cluster.leader_write, cluster.load_exponent) = (60.0, 1.0);
    for (node, zone) in cluster.nodes.values_mut().zip(["a", "b", "c"]) {
        node.zone = zone.to_owned();
        node.runner.settings.leader_zone = "a".to_owned();
        node.runner.settings.switches.merge = false;
    }
    for index in 1..8 {
        let (at, last) = (cluster.requests[index * 250].clone(), &mut cluster.groups[index - 1]);
        let range = KeyRange { start: at.clone(), end: std::mem::replace(&mut last.range.end, at) };
        let (id, members, leader) = (GroupId(index as u64 + 1), last.members.clone(), NodeId(index as u64 % 3 + 1));
        cluster.groups.push(Group { id, range, members, learners: Vec::new(), leader, running: None });
    }
    cluster.demand = demand(load);
    cluster
}

fn demand(load: f64) -> f64 {
    load * 100_000.0 / 60.0
}

fn is_inside(cluster: &Cluster) -> bool {
    cluster.groups.iter().all(|group| group.leader == NodeId(1))
}

#[test]
fn uneven_load_stays_in_the_zone_but_overload_leaves_until_it_ends() {
    for seed in 0..3 {
        let mut cluster = sites(seed, 0.45);
        cluster.run(200);
        assert!(is_inside(&cluster), "{}", cluster.describe());
        cluster.assert_calm();

        cluster.demand = demand(1.0);
        cluster.run(400);
        assert!(cluster.nodes.values().all(|node| node.load < 0.7), "{}", cluster.describe());
        cluster.assert_calm();

        cluster.demand = demand(0.3);
        cluster.run(200);
        assert!(is_inside(&cluster), "{}", cluster.describe());
    }
}

#[test]
fn load_that_fits_only_while_it_is_away_returns_ever_more_rarely() {
    let (mut cluster, mut returns) = (sites(1, 0.3), Vec::new());
    for second in 0..3000 {
        let was_inside = is_inside(&cluster);
        cluster.demand = demand(if was_inside { 1.0 } else { 0.3 });
        cluster.run(1);
        returns.extend((!was_inside && is_inside(&cluster)).then_some(second));
    }
    let gaps = Vec::from_iter(returns.windows(2).map(|pair| pair[1] - pair[0]));
    assert!(returns.len() <= 6 && gaps.last() > Some(&900), "{returns:?}");
}

#[test]
fn a_node_without_the_setting_causes_no_fight() {
    let mut cluster = sites(1, 0.2);
    cluster.node(1).runner.settings.leader_zone.clear();
    cluster.assert_calm();
}
