//! The gateway's side of a cut: sweeps, retries and the choice of a node for a page.

use super::{ID, coordinator, cursor};
use crate::transactions::fixtures::{add, each, key, plain_put};
use crate::transactions::ring::{FIRST, Ring, SECOND};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::FileFailurePersistence::WithSource;
use scatter_core::cut::{
    CutAction, CutCoordinator, CutCursor, CutFailure, CutOutcome, CutProtocol, MissingView, PageSources, Sweep,
};
use scatter_core::ring::{KeyRange, Position};
use scatter_core::txn::Routes;
use scatter_core::types::{GroupId, NodeId, Slot, Version};
use std::time::Duration;

const FLOOR: Version = Version(1_000_000);
const KEYS: [usize; 8] = [0, 1, 2, 3, 4, 5, 6, 7];

#[test]
fn interrupted_cut_makes_five_attempts_with_backoff() {
    for (interruptions, expected) in [(4, Ok(4)), (5, Err(CutFailure::Interrupted))] {
        let (mut ring, mut delays) = (Ring::new(&[5]), Vec::new());
        let result = ring.complete(coordinator(1), |ring, call| {
            match call.command.action {
                CutAction::Probe { .. } => delays.push(call.delay.as_millis()),
                CutAction::Pin { id, .. } if id.attempt < interruptions => _ = ring.apply(SECOND, &plain_put(6, "x")),
                _ => {}
            }
            ring.route(&call.command)
        });
        assert_eq!(delays, [[0; 2], [50; 2], [100; 2], [200; 2], [400; 2]].concat());
        assert_eq!(ring.open_cuts(), Vec::from_iter(result.iter().map(|cut| cut.id)));
        assert_eq!(result.map(|cut| cut.id.attempt), expected);
    }
}

#[test]
fn failed_probe_pauses_no_group() {
    let at = key(5).position();
    let cases = [(None, CutFailure::Unavailable(at.clone())), (Some(CutOutcome::Unsupported), CutFailure::Unsupported)];
    for (outcome, failure) in cases {
        let result = Ring::new(&[5]).complete(coordinator(1), |ring, call| {
            assert_eq!(call.command.action, CutAction::Probe { id: ID });
            if call.command.at == at { outcome.clone() } else { ring.route(&call.command) }
        });
        assert_eq!(result, Err(failure));
    }
}

#[test]
fn lost_reply_to_a_hold_or_pin_frees_every_group() {
    // Each round has two calls, and the first round is the probe.
    for lost in 2..6 {
        let (mut ring, mut index, mut freed) = (Ring::new(&[5]), 0.., Vec::new());
        let result = ring.complete(coordinator(1), |ring, call| {
            if call.command.action == (CutAction::Free { id: ID }) && !call.is_awaited {
                freed.push(call.command.at.clone());
            }
            ring.route(&call.command).filter(|_| index.next() != Some(lost))
        });
        assert_eq!(freed, [Position::first(), key(5).position()]);
        assert_eq!(result, Err(CutFailure::Unavailable(freed[lost % 2].clone())));
        assert_eq!(ring.open_cuts(), []);
    }
}

#[test]
fn cut_waits_for_a_sealed_range() {
    for commits in [false, true] {
        let mut ring = Ring::new(&[5]);
        ring.run(each(&KEYS, add(1))).unwrap();
        let cut = ring.complete(coordinator(1), |ring, call| {
            if matches!(call.command.action, CutAction::Hold { id: ID, .. }) && call.command.at == Position::first() {
                ring.seal(FIRST, SECOND, KeyRange { start: key(3).position(), end: key(5).position() });
            }
            ring.route(&call.command).or_else(|| {
                ring.end_transfer(FIRST, commits);
                ring.route(&call.command)
            })
        });
        let cut = cut.unwrap();
        assert_eq!(cut.id.attempt, 1);
        assert_eq!(ring.cut_values(&cut), ["1"; 8]);
    }
}

#[test]
fn coordinator_clamps_the_hold_and_the_ttl() {
    let coordinator = CutCoordinator::new(1, Duration::MAX, Duration::MAX, []);
    Ring::new(&[]).complete(coordinator, |ring, call| ring.route(&call.command)).unwrap();
}

#[test]
fn failed_sweep_still_reaches_the_other_groups() {
    let (mut ring, down) = (Ring::new(&[2, 4, 6]), key(2).position());
    let sweep = Sweep::new(CutAction::RaiseFloor { above: FLOOR }, [down.clone(), key(4).position()]);
    let result =
        ring.complete(sweep, |ring, call| if call.command.at == down { None } else { ring.route(&call.command) });
    assert_eq!(result, Err(CutFailure::Unavailable(down)));
    assert_eq!([1, 2, 3, 4].map(|group| ring.state(GroupId(group)).revision == FLOOR), [true, false, true, true]);
}

#[test]
fn part_is_lost_only_when_every_member_has_no_view() {
    let cursor = |group| CutCursor { nodes: [1, 2, 3].map(NodeId).into(), ..cursor(ID, GroupId(group), Slot(1)) };
    assert_eq!([3, 4, 5].map(|group| PageSources::new(&cursor(group), |_| 0).current().unwrap().0), [1, 2, 3]);
    let (mut sources, gone) = (PageSources::new(&cursor(1), |node| node.0), Some(MissingView::Gone));
    for (node, missing) in [(1, None), (2, gone), (3, Some(MissingView::Pending)), (1, gone), (3, None), (3, gone)] {
        assert_eq!(sources.current(), Some(NodeId(node)));
        sources.on_failure(missing);
    }
    assert_eq!(sources.current(), None);
}

/// An event while a protocol runs.
#[derive(Clone, Debug)]
enum Event {
    Split(usize),
    Merge(usize),
    /// A transaction adds 1 to all keys.
    Write,
    /// A group applies any call that was ever sent, including one that it has already applied.
    Repeat(Index),
    Apply(Index),
    Reply(Index),
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let event = prop_oneof![
        1 => (0..KEYS.len()).prop_map(Event::Split),
        1 => (0..KEYS.len()).prop_map(Event::Merge),
        1 => Just(Event::Write),
        2 => any::<Index>().prop_map(Event::Repeat),
        8 => any::<Index>().prop_map(Event::Apply),
        8 => any::<Index>().prop_map(Event::Reply),
    ];
    vec(event, 0..80)
}

/// Runs a protocol through `events`, and then to its end. Afterwards, a late copy of every call arrives.
fn interleave<P: CutProtocol>(ring: &mut Ring, mut protocol: P, events: Vec<Event>) -> Result<P::Output, CutFailure> {
    let (mut events, mut sent, mut calls, mut replies) = (events.into_iter(), Vec::new(), Vec::new(), Vec::new());
    loop {
        calls.extend(protocol.take_calls().into_iter().inspect(|call| sent.push(call.command.clone())));
        let (mut applied, mut replied) = (None, None);
        match events.next() {
            Some(Event::Split(index)) => ring.split(&key(index)),
            Some(Event::Merge(index)) => ring.merge(ring.owner(&key(index)).unwrap()),
            Some(Event::Write) => _ = ring.run(each(&KEYS, add(1))).unwrap(),
            Some(Event::Repeat(index)) => _ = ring.route(index.get(&sent)),
            Some(Event::Apply(index)) if !calls.is_empty() => applied = Some(calls.remove(index.index(calls.len()))),
            Some(Event::Reply(at)) if !replies.is_empty() => replied = Some(replies.remove(at.index(replies.len()))),
            _ if replies.is_empty() => applied = Some(calls.remove(0)),
            _ => replied = replies.pop(),
        }
        replies.extend(applied.map(|call| (ring.route(&call.command), call)).filter(|(_, call)| call.is_awaited));
        if let Some(result) = replied.and_then(|(outcome, call)| protocol.on_outcome(&call.command, outcome)) {
            sent.extend(protocol.take_calls().into_iter().map(|call| call.command));
            sent.iter().rev().for_each(|command| _ = ring.route(command));
            return result;
        }
    }
}

fn starts() -> impl Strategy<Value = Vec<Position>> {
    vec((0..KEYS.len()).prop_map(|index| key(index).position()), 0..4)
}

proptest! {
    #![proptest_config(ProptestConfig::with_failure_persistence(WithSource("proptest-regressions")))]

    #[test]
    fn sweep_reaches_every_position_from_stale_starts(starts in starts(), events in events()) {
        let mut ring = Ring::new(&[1, 3, 5, 7]);
        // Omit transactions, because they would carry the floor to groups that the sweep has missed.
        let events = events.into_iter().filter(|event| !matches!(event, Event::Write)).collect();
        interleave(&mut ring, Sweep::new(CutAction::RaiseFloor { above: FLOOR }, starts), events).unwrap();
        prop_assert!(ring.groups().into_iter().all(|group| ring.state(group).revision >= FLOOR));
    }

    #[test]
    fn cut_is_complete_and_atomic_in_any_order_of_events(starts in starts(), events in events()) {
        let (mut ring, limit) = (Ring::new(&[3, 6]), Duration::from_secs(1));
        ring.run(each(&KEYS, add(1))).unwrap();
        match interleave(&mut ring, CutCoordinator::new(1, limit, limit, starts), events) {
            Ok(cut) => {
                let values = ring.cut_values(&cut);
                prop_assert_eq!(&values, &vec![values[0].clone(); KEYS.len()]);
                let starts = cut.parts.iter().map(|part| Some(part.cursor.from.clone()));
                let ends = cut.parts.iter().map(|part| part.cursor.to.clone());
                prop_assert!(starts.chain([None]).eq([Some(Position::first())].into_iter().chain(ends)));
                prop_assert_eq!(ring.open_cuts(), [cut.id]);
            }
            Err(failure) => prop_assert_eq!((failure, ring.open_cuts()), (CutFailure::Interrupted, Vec::new())),
        }
    }
}
