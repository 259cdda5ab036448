//! Property tests of all policies together: every proposal is valid, and an undisturbed cluster converges to a good
//! placement.

use super::model::{Group, Model};
use crate::policy::spread::WARM_PERMILLE;
use crate::policy::{Action, GroupLoad, Settings};
use crate::rng::Rng;
use crate::types::NodeId;
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::time::Duration;

pub(super) const HOUR: Duration = Duration::from_secs(3600);
/// An idle period long enough for any randomized policy to have acted.
pub(super) const QUIET: Duration = Duration::from_secs(1500);

/// Returns settings with shorter waits than the defaults, so that a test covers many rounds.
pub(super) fn settings() -> Settings {
    Settings {
        min_size: 2,
        replace_dead_after: Duration::from_secs(60),
        merge_damping: Duration::from_secs(100),
        cool_down: Duration::from_secs(30),
        ..Settings::default()
    }
}

pub(super) fn some_nodes(rng: &mut Rng, of: u64, count: usize) -> BTreeSet<NodeId> {
    let mut chosen = BTreeSet::new();
    while chosen.len() < count.min(usize::try_from(of).unwrap()) {
        chosen.insert(NodeId(rng.next() % of + 1));
    }
    chosen
}

pub(super) fn warm() -> GroupLoad {
    GroupLoad { keys: 100_000, bytes: 1 << 30, operations_per_second: 1000 }
}

/// Creates a cluster of `nodes` nodes in `zones` zones, with randomly placed groups.
fn cluster(nodes: u64, zones: u64, groups: usize, settings: Settings, seed: u64) -> Model {
    let mut rng = Rng::new(seed);
    let names: Vec<_> =
        (0..nodes).map(|i| if zones == 0 { String::new() } else { format!("zone-{}", i % zones) }).collect();
    let mut model = Model::new(&names, settings, seed);
    for _ in 0..groups {
        let size = rng.next() % 5 + 1;
        model.add_group(some_nodes(&mut rng, nodes, usize::try_from(size).unwrap()), warm());
    }
    model
}

fn usable(model: &Model) -> Vec<NodeId> {
    model.nodes.iter().filter(|(_, node)| node.is_usable()).map(|(id, _)| *id).collect()
}

fn served(model: &Model) -> impl Iterator<Item = &Group> {
    model.ring.iter().filter(|group| model.has_majority(group))
}

/// Checks that every group with a majority has its target size, on usable nodes, in as many zones as possible.
pub(super) fn check_placed(model: &Model) -> Result<(), TestCaseError> {
    let (usable, target) = (usable(model), model.settings.target_size);
    let zone = |node: &NodeId| model.nodes[node].zone.clone();
    let zones: BTreeSet<_> = usable.iter().map(zone).collect();
    for group in served(model) {
        if usable.len() >= target {
            prop_assert_eq!(group.members.len(), target, "{:?}", group);
            prop_assert!(group.members.iter().all(|node| usable.contains(node)), "{:?}", group);
        }
        let spread: BTreeSet<_> = group.members.iter().map(zone).collect();
        if usable.len() >= target && !zones.contains("") {
            prop_assert!(spread.len() >= zones.len().min(target), "{:?} in {:?} of {:?}", group, spread, zones);
        }
    }
    Ok(())
}

/// Checks that leadership is balanced: in each group, the leader's node leads at most one more group than any other
/// usable member's node does.
fn check_leaders(model: &Model) -> Result<(), TestCaseError> {
    for group in served(model) {
        for node in group.members.iter().filter(|node| model.nodes[node].is_usable()) {
            prop_assert!(model.leaders(group.leader) <= model.leaders(*node) + 1, "{:?}", group);
        }
    }
    Ok(())
}

#[test]
fn cold_groups_converge_with_one_group_per_node() {
    let settings = Settings { min_size: 3, max_size: 7, max_replicas_per_node: 1, ..settings() };
    let mut model = cluster(14, 0, 0, settings, 1);
    model.add_group((1..=3).map(NodeId), GroupLoad { keys: 1000, bytes: 1 << 20, operations_per_second: 10 });
    assert!(model.settle(QUIET, HOUR * 24));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn cluster_converges_to_good_placement(
        nodes in 1..12_u64, zones in 0..5_u64, groups in 1..16_usize, seed in any::<u64>(),
        dead in proptest::collection::btree_set(0..12_u64, 0..3),
        draining in proptest::collection::btree_set(0..12_u64, 0..3),
    ) {
        let mut model = cluster(nodes, zones, groups, settings(), seed);
        for (id, node) in &mut model.nodes {
            node.dead_since = dead.contains(&(id.0 - 1)).then_some(model.now);
            node.draining = draining.contains(&(id.0 - 1));
        }
        prop_assert!(model.settle(QUIET, HOUR * 4), "unstable: {:?}", &model.history[model.history.len() - 20..]);
        check_placed(&model)?;
        check_leaders(&model)?;
    }

    #[test]
    fn churn_converges(nodes in 4..10_u64, zones in 0..4_u64, groups in 1..10_usize, seed in any::<u64>()) {
        let mut model = cluster(nodes, zones, groups, settings(), seed);
        let mut rng = Rng::new(seed ^ 1);
        for round in 0..400 {
            model.tick();
            let alive: Vec<_> = usable(&model);
            match rng.next() % 40 {
                0 if alive.len() > 4 => {
                    let node = alive[usize::try_from(rng.next()).unwrap_or(0) % alive.len()];
                    let now = model.now;
                    model.nodes.get_mut(&node).unwrap().dead_since = Some(now);
                }
                1 => model.join(&if zones == 0 { String::new() } else { format!("zone-{}", round % zones) }),
                2 if alive.len() > 4 => model.nodes.get_mut(&alive[0]).unwrap().draining = true,
                3 => model.nodes.values_mut().for_each(|node| node.draining = false),
                4 => model.nodes.values_mut().for_each(|node| node.dead_since = None),
                _ => {}
            }
        }
        prop_assert!(model.settle(QUIET, HOUR * 4), "unstable: {:?}", &model.history[model.history.len() - 20..]);
        check_placed(&model)?;
        check_leaders(&model)?;
    }

    #[test]
    fn replicas_and_leaders_are_evened_out(nodes in 4..10_u64, groups in 12..30_usize, seed in any::<u64>()) {
        let mut model = cluster(nodes, 0, groups, settings(), seed);
        prop_assert!(model.settle(QUIET, HOUR * 8), "unstable: {:?}", &model.history[model.history.len() - 20..]);
        model.join("");
        prop_assert!(model.settle(QUIET, HOUR * 8), "unstable: {:?}", &model.history[model.history.len() - 20..]);
        let spread = |count: &dyn Fn(NodeId) -> u32| {
            let counts: Vec<u32> = model.nodes.keys().map(|node| count(*node)).collect();
            counts.iter().max().unwrap() - counts.iter().min().unwrap()
        };
        prop_assert!(spread(&|node| model.replicas(node)) <= 2);
        prop_assert!(spread(&|node| model.leaders(node)) <= 2);
    }

    #[test]
    fn splits_and_merges_do_not_flap(
        operations in proptest::collection::vec(prop_oneof![0..100_u64, 0..30_000_u64, 0..300_000_u64], 1..8),
        bytes in proptest::collection::vec(prop_oneof![0..1_u64 << 20, 0..1_u64 << 35], 8), seed in any::<u64>(),
    ) {
        let mut model = cluster(5, 0, 0, settings(), seed);
        for (operations, bytes) in operations.iter().zip(&bytes) {
            let load = GroupLoad { keys: 1 << 30, bytes: *bytes, operations_per_second: *operations };
            model.add_group((1..=3).map(NodeId), load);
        }
        prop_assert!(model.settle(QUIET, HOUR * 8), "unstable: {:?}", &model.history[model.history.len() - 20..]);
        for group in &model.ring {
            prop_assert!(group.load.bytes <= model.settings.split_bytes, "{:?}", group);
            let is_hot = group.load.operations_per_second > model.settings.split_operations_per_second;
            let has_spare_node =
                model.hints().iter().any(|to| !group.members.contains(&to.node) && to.load_permille <= WARM_PERMILLE);
            prop_assert!(!(is_hot && has_spare_node), "{:?}", group);
        }
        // A merge never undoes a split, and a split never undoes a merge. Concurrent merges of neighbours conflict and
        // are retried, so count the completed merges and not the proposals.
        let splits = model.history.iter().filter(|order| matches!(order.2, Action::Split { .. })).count();
        let merged = operations.len() + splits - model.ring.len();
        prop_assert!(merged < operations.len().max(1), "{merged} merges after {splits} splits");
    }

    #[test]
    fn lost_members_are_replaced_with_one_group_per_node(
        nodes in 7..16_u64, dies in any::<prop::sample::Index>(), drains in any::<bool>(), seed in any::<u64>(),
    ) {
        let settings = Settings { min_size: 3, max_size: 7, max_replicas_per_node: 1, ..settings() };
        let mut model = cluster(nodes, 0, 0, settings, seed);
        model.add_group((1..=3).map(NodeId), warm());
        prop_assert!(model.settle(QUIET, HOUR * 8), "unstable: {:?}", &model.history[model.history.len() - 20..]);
        let (now, node) = (model.now, NodeId(dies.index(usize::try_from(nodes).unwrap()) as u64 + 1));
        let node = model.nodes.get_mut(&node).unwrap();
        (node.draining, node.dead_since) = (drains, (!drains).then_some(now));
        prop_assert!(model.settle(QUIET, HOUR * 8), "unstable: {:?}", &model.history[model.history.len() - 20..]);
        let usable = usable(&model);
        for group in &model.ring {
            prop_assert!(group.members.len() >= 3, "{:?}", model.ring);
            prop_assert!(group.members.iter().all(|node| usable.contains(node)), "{:?}", model.ring);
        }
        for node in usable.into_iter().filter(|node| model.replicas(*node) > 1) {
            let can_spare = |group: &&Group| group.members.contains(&node) && group.members.len() > 3;
            prop_assert!(!model.ring.iter().any(|group| can_spare(&group)), "{node} is shared: {:?}", model.ring);
        }
    }

    #[test]
    fn a_small_maximum_does_not_keep_nodes_idle(nodes in 7..16_u64, maximum in 3..6_usize, seed in any::<u64>()) {
        let settings = Settings { min_size: 3, max_size: maximum, max_replicas_per_node: 1, ..settings() };
        let mut model = cluster(nodes, 0, 0, settings, seed);
        model.add_group((1..=3).map(NodeId), warm());
        prop_assert!(model.settle(QUIET, HOUR * 8), "unstable: {:?}", &model.history[model.history.len() - 20..]);
        prop_assert!(model.nodes.keys().all(|node| model.replicas(*node) == 1), "{:?}", model.ring);
        prop_assert!(model.ring.len() > 1);
    }

    #[test]
    fn the_layout_of_one_group_per_node_fills_and_splits(nodes in 4..16_u64, seed in any::<u64>()) {
        let settings = Settings { min_size: 3, max_size: 7, max_replicas_per_node: 1, ..settings() };
        let mut model = cluster(nodes, 0, 0, settings, seed);
        model.add_group((1..=3).map(NodeId), warm());
        prop_assert!(model.settle(QUIET, HOUR * 8), "unstable: {:?}", &model.history[model.history.len() - 20..]);
        for node in model.nodes.keys() {
            prop_assert_eq!(model.replicas(*node), 1, "node {}: {:?}", node, model.ring);
        }
        for group in &model.ring {
            prop_assert!((3..=7).contains(&group.members.len()), "{:?}", group);
        }
    }
}
