use super::*;
use crate::group::Configuration;
use crate::ring::{KeyRange, Position};
use crate::types::{Ballot, ClusterId, ConfigurationVersion};
use bytes::Bytes;

fn state(id: u64, start: u8, end: u8) -> GroupState {
    let configuration = Configuration { version: ConfigurationVersion(1), members: Vec::new() };
    let mut state = GroupState::genesis(ClusterId(1), GroupId(id), configuration, crate::time::LogTime(1));
    let position = |byte: u8| Position(Bytes::copy_from_slice(&[byte]));
    state.range = KeyRange { start: position(start), end: position(end) };
    state.range_version = RangeVersion(id);
    state
}

/// Returns a ring of groups with ids 1, 2, 3, … and boundaries at multiples of 10.
fn ring(groups: u8) -> Vec<GroupState> {
    let start = |index: u8| index % groups * 10;
    let mut ring: Vec<GroupState> =
        (0..groups).map(|index| state(u64::from(index) + 1, start(index), start(index + 1))).collect();
    let links: Vec<_> = ring.iter().map(GroupState::link).collect();
    let count = links.len();
    for (index, state) in ring.iter_mut().enumerate() {
        state.links.predecessor = links[(index + count - 1) % count].clone();
        state.links.successor = links[(index + 1) % count].clone();
    }
    ring
}

fn own(state: &GroupState) -> Descriptor {
    state.descriptor(Some(NodeId(state.group.0)), Ballot::ZERO)
}

/// Returns the probe state of `ring[0]`, with far links enabled.
fn looking(ring: &[GroupState]) -> (NeighbourProbes, Probing) {
    let mut probes = NeighbourProbes::default();
    probes.set_successor(&ring[0]);
    (probes, Probing { far: true, ..Probing::default() })
}

/// Runs one probe interval. Returns each probe's group, level, and whether it goes to all members.
fn turn(probes: &mut NeighbourProbes, probing: &mut Probing, ring: &[GroupState]) -> Vec<(u64, usize, bool)> {
    probes.set_successor(&ring[0]);
    let questions = probes.next_probes(probing).into_iter();
    questions.map(|(question, to_all)| (question.target.group.0, question.level, to_all)).collect()
}

/// Delivers a probe reply from `ring[by]` that names `ring[link]` as its far link.
fn answer(probes: &mut NeighbourProbes, ring: &[GroupState], (by, level): (usize, usize), link: usize) {
    let link = Arc::new(own(&ring[link % ring.len()]));
    assert!(probes.is_answered(ring[by].group, level));
    probes.links.update(level, &own(&ring[by]));
    probes.links.on_reply(ring[0].group, &ring[0].range, level, Some(link));
}

#[test]
fn probes_successor_always_and_levels_round_robin() {
    let ring = ring(6);
    let (mut probes, mut probing) = looking(&ring);
    assert_eq!(turn(&mut probes, &mut probing, &ring), [(2, 0, false)]);
    answer(&mut probes, &ring, (1, 0), 2);
    assert_eq!(turn(&mut probes, &mut probing, &ring), [(2, 0, false), (3, 1, false)]);
    answer(&mut probes, &ring, (1, 0), 2);
    answer(&mut probes, &ring, (2, 1), 4);
    assert_eq!(turn(&mut probes, &mut probing, &ring), [(2, 0, false), (5, 2, false)]);
    answer(&mut probes, &ring, (1, 0), 2);
    // The fifth group's link points four groups ahead. On a ring of six, that link wraps around past the probing group
    // (the first), so the probing group gains no new level of links.
    answer(&mut probes, &ring, (4, 2), 8);
    assert_eq!(probes.links.links().map(|link| link.group.0).collect::<Vec<_>>(), [2, 3, 5]);
    assert_eq!(probing.counts, ProbeCounts { sent: 5, unanswered: 0 });
}

#[test]
fn silent_far_link_is_retried_then_dropped() {
    let ring = ring(6);
    let (mut probes, mut probing) = looking(&ring);
    turn(&mut probes, &mut probing, &ring);
    answer(&mut probes, &ring, (1, 0), 2);
    assert_eq!(turn(&mut probes, &mut probing, &ring), [(2, 0, false), (3, 1, false)]);
    assert_eq!(turn(&mut probes, &mut probing, &ring), [(2, 0, true), (3, 1, true)]);
    assert_eq!(turn(&mut probes, &mut probing, &ring), [(2, 0, true)]);
    assert_eq!(probes.links.links().map(|link| link.group.0).collect::<Vec<_>>(), [2]);
    assert!(!probes.is_answered(GroupId(3), 1), "that is too late");
    assert_eq!(probing.counts, ProbeCounts { sent: 6, unanswered: 4 });
    // The first probe of a new successor is not a retry, so it is not sent to all members.
    let mut changed = ring.clone();
    changed[0].links.successor = ring[2].link();
    assert_eq!(turn(&mut probes, &mut probing, &changed), [(3, 0, false)]);
}

#[test]
fn disabling_far_links_drops_them() {
    let ring = ring(6);
    let (mut probes, mut probing) = looking(&ring);
    for (by, level, link) in [(1, 0, 2), (2, 1, 4)] {
        turn(&mut probes, &mut probing, &ring);
        answer(&mut probes, &ring, (by, level), link);
    }
    assert_eq!(probes.links.links().count(), 3);
    probing.far = false;
    assert_eq!(turn(&mut probes, &mut probing, &ring), [(2, 0, true)]);
    assert_eq!(probes.links.links().map(|link| link.group.0).collect::<Vec<_>>(), [2, 3]);
}

#[test]
fn only_loads_of_neighbours_are_recorded() {
    let load = |bytes| Some(GroupLoad { keys: 1, bytes, operations_per_second: 0 });
    let reported = |probes: &NeighbourProbes| probes.loads.map(|reported| reported.map(|reported| reported.load.bytes));
    let ring_of_six = ring(6);
    let (mut probes, _) = looking(&ring_of_six);
    for from in &ring_of_six[1..] {
        probes.record_load(&ring_of_six[0], (from.group, from.range_version), load(from.group.0), Instant(5));
    }
    assert_eq!(reported(&probes), [Some(6), Some(2)]);
    probes.record_load(&ring_of_six[0], (GroupId(2), RangeVersion(2)), None, Instant(5));
    assert_eq!(reported(&probes), [Some(6), Some(2)], "a probe without a load keeps the old report");
    let ring_of_two = ring(2);
    let (mut probes, _) = looking(&ring_of_two);
    probes.record_load(&ring_of_two[0], (GroupId(2), RangeVersion(2)), load(7), Instant(5));
    assert_eq!(reported(&probes), [Some(7), Some(7)]);
}

#[test]
fn load_report_expires_with_age_or_range() {
    let load = GroupLoad { keys: 1, bytes: 2, operations_per_second: 3 };
    let turn = Duration::from_secs(10);
    let (link, at) = (ring(6)[1].link(), Instant(5));
    let reported = LoadReport { load, group: link.group, range_version: link.range_version, at };
    assert_eq!(reported.current(&link, at.after(turn * 4), turn), Some(load));
    assert_eq!(reported.current(&link, at.after(turn * 5), turn), None, "it is too old");
    let reshaped = Link { range_version: RangeVersion(99), ..link.clone() };
    assert_eq!(reported.current(&reshaped, at, turn), None, "the report is for another range");
    let another = Link { group: GroupId(99), ..link };
    assert_eq!(reported.current(&another, at, turn), None, "the neighbour has changed");
}

#[test]
fn probes_are_spread_over_the_interval() {
    let span = Duration::from_secs(10);
    let now = Instant(123_456_789_012);
    let turns = |now| (1..100).map(move |group| next_probe_time(now, GroupId(group), span));
    assert!(turns(now).all(|at| at > now && at <= now.after(span)));
    let first: Vec<Instant> = turns(now).collect();
    let apart: std::collections::BTreeSet<Instant> = first.iter().copied().collect();
    assert_eq!(apart.len() as u64, PHASES);
    for (group, at) in (1..100).zip(first) {
        assert_eq!(next_probe_time(at, GroupId(group), span), at.after(span));
        let late = at.after(span / 20);
        assert_eq!(
            next_probe_time(late, GroupId(group), span),
            at.after(span),
            "a late probe does not delay the next one"
        );
    }
    assert!(
        next_probe_time(Instant(u64::MAX), GroupId(1), Duration::ZERO) <= Instant(u64::MAX),
        "extreme intervals do not overflow"
    );
}
