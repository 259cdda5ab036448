//! Property test of unsafe recovery from an outdated replica.
//!
//! Groups split, merge and move while one node is down. The other initial members are then lost, and the outdated node
//! recovers its groups alone. Healthy groups must survive, and no key ranges may overlap.

use crate::harness::Cluster;
use bytes::Bytes;
use proptest::prelude::*;
use scatter_core::group::GroupState;
use scatter_core::ops::admin::{AdminOperation, Side};
use scatter_core::ring::Position;
use scatter_core::types::GroupId;
use std::collections::BTreeMap;

/// An operation on a group, performed while the node that will later run the recovery is down.
#[derive(Clone, Debug)]
enum Step {
    Split(u8),
    Repartition(Side, u8),
    Merge(Side),
    /// Moves the group to nodes that will not be lost.
    MoveAway,
}

fn step() -> impl Strategy<Value = Step> {
    let side = prop::sample::select(vec![Side::Predecessor, Side::Successor]);
    prop_oneof![
        3 => any::<u8>().prop_map(Step::Split),
        2 => (side.clone(), any::<u8>()).prop_map(|(side, at)| Step::Repartition(side, at)),
        1 => side.prop_map(Step::Merge),
        3 => Just(Step::MoveAway),
    ]
}

fn position(at: u8) -> Position {
    Position(Bytes::copy_from_slice(&[at]))
}

/// Returns the leader's state of each group that has a leader and a running majority. A leader without a majority is
/// only attempting a recovery, and serves no requests.
fn serving_groups(cluster: &Cluster) -> BTreeMap<GroupId, GroupState> {
    let running = || cluster.hosts.iter().filter_map(|(letter, host)| Some((*letter, host.process.as_ref()?)));
    let has_majority = |state: &GroupState| {
        let voters = state.configuration.voters();
        let left =
            voters.filter(|member| running().any(|(letter, _)| crate::harness::id(letter) == member.node)).count();
        left >= state.configuration.majority()
    };
    let states = running().flat_map(|(letter, process)| {
        let groups = cluster.statuses(letter).into_iter().filter(|status| status.role == "leader");
        groups.filter_map(|status| Some((status.replica.group, process.applier.state(status.replica.group)?.clone())))
    });
    states.filter(|(_, state)| has_majority(state)).collect()
}

fn run_step(cluster: &mut Cluster, number: usize, step: &Step) {
    let groups: Vec<GroupId> = serving_groups(cluster).into_keys().collect();
    let Some(group) = groups.get(number % groups.len().max(1)).copied() else { return };
    let Some(leader) = cluster.leader_of(group) else { return };
    match step {
        Step::Split(at) => cluster.reshape(leader, group, "split", AdminOperation::Split { at: position(*at) }),
        Step::Repartition(from, at) => cluster.reshape(
            leader,
            group,
            "repartition",
            AdminOperation::Transfer { from: *from, boundary: Some(position(*at)) },
        ),
        Step::Merge(from) => {
            cluster.reshape(leader, group, "merge", AdminOperation::Transfer { from: *from, boundary: None })
        }
        Step::MoveAway => cluster.change_in(leader, group, "DEF", "ABC"),
    };
    cluster.run(1500);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    #[test]
    fn recovery_never_overlaps_healthy_groups(
        before in prop::option::of(any::<u8>()),
        steps in prop::collection::vec((0..8usize, step()), 1..7),
    ) {
        let mut cluster = Cluster::bootstrap("ABC");
        cluster.quiet = true;
        for letter in "DEF".chars() {
            cluster.add(letter, crate::harness::address(letter), "", "ABC", crate::harness::config(letter));
            cluster.start(letter);
        }
        cluster.run(1500);
        if let Some(at) = before {
            run_step(&mut cluster, 0, &Step::Split(at));
        }
        let leader = cluster.leader().unwrap();
        let outdated = "ABC".chars().find(|letter| *letter != leader).unwrap();
        cluster.crash(outdated);
        for (number, step) in &steps {
            run_step(&mut cluster, *number, step);
        }

        let lost: Vec<char> = "ABC".chars().filter(|letter| *letter != outdated).collect();
        lost.iter().for_each(|letter| cluster.crash(*letter));
        cluster.start(outdated);
        cluster.run(3000);
        let healthy = serving_groups(&cluster);
        let fenced: Vec<_> = lost.iter().map(|letter| crate::harness::id(*letter)).collect();
        for letter in [outdated, 'D', 'E', 'F'] {
            cluster.fence(letter, "fence", fenced.clone());
        }
        cluster.run(50);
        let known: Vec<GroupState> = cluster.statuses(outdated).into_iter()
            // Groups that are healthy on other nodes need no recovery.
            .filter(|status| !healthy.contains_key(&status.replica.group))
            .filter_map(|status| cluster.process(outdated).applier.state(status.replica.group).cloned())
            .collect();
        // Make several passes, because one recovery may have to wait for another.
        for _ in 0..3 {
            for status in cluster.statuses(outdated) {
                if !serving_groups(&cluster).contains_key(&status.replica.group) {
                    cluster.recover(outdated, status.replica.group, "recover", vec![crate::harness::id(outdated)]);
                    cluster.run(1500);
                }
            }
        }

        let now = serving_groups(&cluster);
        for group in healthy.keys() {
            prop_assert!(now.contains_key(group), "healthy group {} has disappeared", group);
        }
        for (group, state) in &now {
            for (other, theirs) in now.range(..group) {
                let overlaps = state.range.overlaps(&theirs.range);
                prop_assert!(!overlaps, "{} {:?} {} {:?}", group, state.range, other, theirs.range);
            }
        }
        // Every position that the survivor has data for must have an owner again.
        let owned = |groups: &BTreeMap<GroupId, GroupState>, at| {
            groups.values().any(|state| state.range.contains(&position(at)))
        };
        for at in (0..=255).filter(|at| known.iter().any(|state| state.range.contains(&position(*at)))) {
            prop_assert!(owned(&now, at), "position {:02x} has no owner, but has data in {:?}", at, known);
        }
    }
}
