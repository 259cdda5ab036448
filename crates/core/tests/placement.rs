//! Tests that the policies keep a group's size and its spread over zones.

use scatter_core::group::{Configuration, Descriptor, Member, Role};
use scatter_core::policy::{
    Budget, Damping, GroupFacts, GroupLoad, Health, Neighbour, NodeHint, Nodes, Replication, RoundTrips, Settings,
    Situation, decide,
};
use scatter_core::ring::{KeyRange, Position};
use scatter_core::rng::Rng;
use scatter_core::time::Instant;
use scatter_core::types::{Ballot, ConfigurationVersion, GroupId, Incarnation, NodeId, RangeVersion};
use std::time::Duration;

/// Returns six nodes in three zones, with default settings.
fn cluster() -> Vec<NodeHint> {
    let hint = |node: u64| NodeHint {
        node: NodeId(node),
        address: String::new(),
        zone: (node % 3).to_string(),
        host: None,
        round_trips: Vec::new(),
        health: Health::Alive,
        is_first_boot: false,
        age: Duration::ZERO,
        load_permille: 0,
        usage: None,
        operations_per_second: 0,
        bytes: 0,
        replicas: 1,
        incoming: 0,
        leaders: 1,
        draining: false,
        stopping: false,
        degraded: false,
        free_disk_bytes: 1 << 40,
        settings: Some(Settings::default().shared()),
        leader_zone: None,
        reported_at: Instant(1),
    };
    (0..6).map(hint).collect()
}

/// Returns the first reason that node 0 gives within an hour, as the leader of a group of the first `size` nodes.
fn first_reason(hints: &[NodeHint], size: u64) -> Option<&'static str> {
    let member =
        |node| Member { node: NodeId(node), incarnation: Incarnation(1), role: Role::Voter, address: String::new() };
    let descriptor = Descriptor {
        group: GroupId(1),
        configuration: Configuration { version: ConfigurationVersion(1), members: (0..size).map(member).collect() },
        range_version: RangeVersion(1),
        range: KeyRange { start: Position::first(), end: Position::first() },
        leader: None,
        ballot: Ballot::ZERO,
    };
    let itself = Neighbour { group: GroupId(1), members: &[], load: None, led_here: true };
    let group = &GroupFacts {
        descriptor: &descriptor,
        load: GroupLoad::default(),
        session_permille: 0,
        idempotency_records: 0,
        work_permille: 0,
        busy: None,
        replication: &Replication::default(),
        lagging: &[],
        predecessor: itself,
        successor: itself,
        round_trips: &RoundTrips::default(),
    };
    let (settings, nodes) = (&Settings::default().agreed(NodeId(0), hints), &Nodes::new(hints.to_vec()));
    let (budget, mut memory) = (&Budget::default(), Damping::default());
    [Instant(1), Instant(1).after(Duration::from_secs(3600))].into_iter().find_map(|now| {
        let situation = Situation { group, own: &hints[0], nodes, settings, budget, now };
        decide(&situation, &mut memory, &mut Rng::new(1)).first().map(|proposal| proposal.reason.name())
    })
}

#[test]
fn a_drain_waits_for_a_busy_node_in_its_zone() {
    let mut hints = cluster();
    hints[2].draining = true;
    assert_eq!(first_reason(&hints, 3), Some("draining"));
    hints[5].incoming = 2;
    assert_eq!(first_reason(&hints, 3), Some("no_candidate"));
}

#[test]
fn a_group_grows_to_the_median_size_and_keeps_what_any_voter_wants() {
    let (mut hints, mut manual) = (cluster(), Settings::default());
    assert_eq!(first_reason(&hints, 5), Some("surplus"));
    manual.switches.resilience = false;
    let five = Some(Settings { target_size: 5, ..Settings::default() }.shared());
    for settings in [Some(manual.shared()), five] {
        hints[1].settings = settings;
        assert_eq!([first_reason(&hints, 5), first_reason(&hints, 3)], [None, None]);
    }
    (hints[4].settings, hints[5].settings) = (five, five);
    assert_eq!(first_reason(&hints, 3), Some("below_target"));
}

#[test]
fn a_group_keeps_its_size_while_the_settings_of_a_voter_are_unknown() {
    let mut hints = cluster();
    hints[4].settings = None;
    assert_eq!([first_reason(&hints, 5), first_reason(&hints, 4)], [None, Some("surplus")]);
}
