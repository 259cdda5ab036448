//! Watches through range changes, restarts and eviction.

mod backfills;
mod rollbacks;
mod whole;

use super::reader::{Reader, describe};
use crate::transactions::fixtures::{add, each, key, put};
use crate::transactions::ring::{FIRST, Ring, SECOND};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::FileFailurePersistence::WithSource;
use scatter_core::entry::EntryKind;
use scatter_core::group::Limits;
use scatter_core::history::Mark;
use scatter_core::ring::KeyRange;
use scatter_core::scan::Scan;
use scatter_core::serving::{Served, WatchServer};
use scatter_core::txn::{Action, Routes};
use scatter_core::types::{ClusterId, FeatureLevel, Version};
use scatter_core::watch::{
    Cursor, EventKind, MAX_GROUPS, Next, Poll, PollReply, Query, SharedFeed, Start, WatchError, WatchLimits, WatchSpec,
};
use std::collections::BTreeMap;

fn limited(boundaries: &[usize], limits: WatchLimits) -> Ring {
    let mut ring = Ring::new(boundaries);
    ring.watches = WatchServer::new(&mut ring.applier, limits, ring.now);
    ring
}

proptest! {
    #![proptest_config(ProptestConfig::with_failure_persistence(WithSource("proptest-regressions")))]

    /// Each key is a counter, so a gap or a duplicate shows in its values.
    #[test]
    fn changes_come_once_and_in_order(steps in vec((0..14u8, 1..12usize, 12..24usize), 0..80)) {
        let reply_bytes = [9, 900][steps.len() % 2];
        let mut ring = limited(&[8], WatchLimits { reply_bytes, ..WatchLimits::default() });
        let all: Vec<usize> = (0..24).collect();
        ring.run(each(&all, add(1))).unwrap();
        let mut reader = Reader::new(&mut ring, Scan::all(), Start::State);
        reader.step(&mut ring).unwrap();
        let mut elections = 0;
        for (kind, low, high) in steps {
            ring.wall.0 += 10;
            let at = key(if high % 2 == 0 { low } else { high });
            let (group, range) = ring.owner(&at).map(|group| (group, ring.state(group).range.clone())).unwrap();
            let next = ring.groups().into_iter().find(|it| *it != group && ring.state(*it).range.start == range.end);
            match (kind, next) {
                (0, _) => ring.split(&at),
                (1, _) => ring.merge(group),
                (2, Some(next)) => {
                    ring.seal(group, next, KeyRange { start: at.position(), end: range.end });
                    ring.end_transfer(group, low % 4 > 0);
                }
                (3, _) => {
                    reader.truncate(low);
                    reader.resume(&mut ring);
                }
                (4..8, _) => _ = ring.run(each(&[low, high], add(1))).unwrap(),
                (8..10, _) if elections < 8 => {
                    (elections, ring.wall.0) = (elections + 1, ring.wall.0 + 1_000);
                    let mark = Mark { slot: ring.state(group).applied.next(), ..Mark::default() };
                    ring.append(group, EntryKind::Mark, &mark);
                }
                _ => _ = reader.step(&mut ring).unwrap(),
            }
        }
        reader.read(&mut ring);
        ring.tick(200);
        reader.read(&mut ring);
        prop_assert!(reader.events[1..].iter().all(|event| event.kind != EventKind::Reset));
        prop_assert!(reader.events.iter().any(|event| event.kind == EventKind::Live));
        let mut mirror = BTreeMap::new();
        for change in reader.events.iter().flat_map(|event| &event.changes) {
            let number: u32 = str::from_utf8(change.value().unwrap()).unwrap().parse().unwrap();
            prop_assert!(mirror.insert(change.key.clone(), number).is_none_or(|last| last + 1 == number));
        }
        prop_assert_eq!(all.iter().map(|it| mirror[&key(*it)].to_string()).collect::<Vec<_>>(), ring.values(&all));
    }
}

#[test]
fn event_holds_a_whole_command() {
    let mut ring = limited(&[], WatchLimits { reply_bytes: 1, ..WatchLimits::default() });
    let mut reader = Reader::live(&mut ring, Scan::all());
    for action in [put("a"), put("b"), Action::Delete] {
        ring.run(each(&[1, 2], action)).unwrap();
    }
    assert_eq!(reader.read(&mut ring), ["a a", "b b", "request request"]);
}

#[test]
fn busy_range_does_not_evict_the_cursor_of_a_quiet_one() {
    let mut ring = limited(&[], WatchLimits { history_bytes: 1_000, ..WatchLimits::default() });
    let [mut quiet, mut busy] = [1, 2].map(|index| Reader::live(&mut ring, Scan::key(&key(index))));
    (0..50).for_each(|_| _ = ring.run(each(&[2], add(1))).unwrap());
    assert!((1..=1_000).contains(&ring.watches.history_bytes()));
    quiet.resume(&mut ring);
    assert_eq!(quiet.read(&mut ring), ["live"]);
    busy.resume(&mut ring);
    assert_eq!(busy.read(&mut ring), ["reset", "50", "live"]);
}

#[test]
fn only_watched_keys_are_recorded_until_the_retention_ends() {
    let mut ring = Ring::new(&[]);
    let mut reader = Reader::live(&mut ring, Scan::key(&key(1)));
    ring.run(each(&[0, 2], put("other"))).unwrap();
    assert_eq!((ring.watches.history_bytes(), ring.watches.polls()), (0, 1));
    ring.run(each(&[1], put("a"))).unwrap();
    ring.tick(590_000);
    assert!(ring.watches.history_bytes() > 0);
    ring.tick(20_000);
    assert_eq!((ring.watches.history_bytes(), ring.watches.deadline()), (0, None));
    reader.resume(&mut ring);
    assert_eq!(reader.read(&mut ring), ["reset", "a", "live"]);
}

#[test]
fn restart_resets_only_cursors_that_missed_a_change() {
    let mut ring = Ring::new(&[]);
    let mut reader = Reader::live(&mut ring, Scan::all());
    ring.restart();
    ring.run(each(&[1], put("a"))).unwrap();
    reader.resume(&mut ring);
    assert_eq!(reader.read(&mut ring), ["a", "live"]);
    ring.run(each(&[1], put("b"))).unwrap();
    ring.restart();
    reader.resume(&mut ring);
    assert_eq!(reader.read(&mut ring), ["reset", "b", "live"]);
}

#[test]
fn merge_does_not_hide_that_the_source_lost_its_history() {
    let mut ring = Ring::new(&[5]);
    let mut reader = Reader::live(&mut ring, Scan::all());
    ring.run(each(&[9], put("a"))).unwrap();
    ring.restart();
    ring.merge(SECOND);
    reader.resume(&mut ring);
    assert_eq!(reader.read(&mut ring), ["reset", "a", "live"]);
}

#[test]
fn group_below_the_floor_serves_no_polls() {
    let mut ring = Ring::with(&[], Limits::default(), FeatureLevel::RETENTION);
    let mut reader = Reader::new(&mut ring, Scan::all(), Start::Now);
    reader.step(&mut ring).unwrap();
    assert!(reader.events.is_empty());
    ring.append(FIRST, EntryKind::FeatureLevel, &FeatureLevel::FLOOR);
    assert_eq!(reader.read(&mut ring), ["live"]);
}

#[test]
fn cursor_ahead_of_the_group_resets() {
    let mut ring = Ring::new(&[]);
    let mut reader = Reader::new(&mut ring, Scan::all(), Start::After(Cursor::uniform(Version(u64::MAX))));
    assert_eq!(reader.read(&mut ring), ["reset", "live"]);
}

#[test]
fn live_waits_for_the_intents_of_an_acknowledged_transaction() {
    let mut ring = Ring::new(&[5]);
    let coordinator = ring.begin(each(&[1, 9], put("a")));
    ring.drive(coordinator, Ring::deliver).unwrap();
    let mut reader = Reader::new(&mut ring, Scan::all(), Start::State);
    assert_eq!(reader.read(&mut ring), ["a"]);
    ring.resolve();
    assert_eq!(reader.read(&mut ring), ["a", "live"]);
    ring.tick(10_000);
    assert_eq!(reader.read(&mut ring), ["progress"]);
}

#[test]
fn polls_follow_the_number_of_groups() {
    let mut ring = Ring::new(&[5, 9]);
    let mut reader = Reader::live(&mut ring, Scan::all());
    assert_eq!(ring.watches.polls(), 3);
    ring.merge(FIRST);
    ring.merge(SECOND);
    reader.read(&mut ring);
    for _ in 0..2 {
        ring.tick(5_000);
        reader.read(&mut ring);
    }
    assert_eq!(ring.watches.polls(), 1);
}

#[test]
fn large_change_for_many_polls_is_answered_in_turns() {
    let mut ring = Ring::new(&[]);
    let query = Query::Changes { after: Cursor::uniform(Version(0)) };
    for (token, prefix) in (0..200).zip(["k", "other"].into_iter().cycle()) {
        let poll = Poll {
            scan: Scan::prefix(prefix).unwrap(),
            keys_only: false,
            query: query.clone(),
            confirm: false,
            wait_ms: 999,
        };
        ring.watches.poll(&mut ring.applier, FIRST, poll, token, ring.now);
    }
    ring.run(each(&[1], put(vec![0; 1 << 20]))).unwrap();
    let mut replies = BTreeMap::new();
    for (_, served) in ring.watches.take_replies() {
        let Ok(Served::Reply(PollReply { batch: Some(batch), .. })) = served else { panic!("the poll has failed") };
        *replies.entry((batch.changes.len(), batch.through > Version(0))).or_insert(0) += 1;
    }
    assert_eq!(replies, BTreeMap::from([((0, false), 84), ((1, true), 16)]));
}

#[test]
fn too_many_groups_end_the_watch() {
    let mut ring = Ring::new(&Vec::from_iter(1..MAX_GROUPS));
    let mut reader = Reader::live(&mut ring, Scan::all());
    ring.split(&key(900));
    assert_eq!(reader.step(&mut ring), Err(WatchError::TooLarge));
}

#[test]
fn segments_tile_the_ring() {
    for count in [1, 3, 16] {
        let owners = |index| (0..count).filter(|it| Scan::segment(*it, count).unwrap().contains(&key(index))).count();
        assert!((0..1_000).all(|index| owners(index) == 1));
        assert!(Scan::segment(count, count).is_err());
    }
}

#[test]
fn cursor_is_tied_to_its_bytes_range_and_cluster() {
    let mut ring = Ring::new(&[5]);
    ring.run(each(&[1], put("a"))).unwrap();
    let Reader { spec, events, .. } = Reader::live(&mut ring, Scan::all());
    let bytes = events[0].cursor.encode(ClusterId(1), &spec);
    assert_eq!(Cursor::decode(&bytes, ClusterId(1), &spec).as_ref(), Ok(&*events[0].cursor));
    assert_eq!(Cursor::decode(&bytes, ClusterId(2), &spec), Err(WatchError::Cursor));
    let other = WatchSpec::new(Scan::prefix("k").unwrap(), false).unwrap();
    assert_eq!(Cursor::decode(&bytes, ClusterId(1), &other), Err(WatchError::Cursor));
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 1;
        assert!([&damaged[..], &bytes[..at]].iter().all(|it| Cursor::decode(it, ClusterId(1), &spec).is_err()));
    }
}

#[test]
fn follower_gets_only_the_changes_after_its_cursor() {
    let mut ring = Ring::new(&[]);
    let mut shared = Reader::live(&mut ring, Scan::all());
    let start = shared.events[0].cursor.clone();
    let mut feed = SharedFeed::new(start.clone());
    ring.run(each(&[1], put("a"))).unwrap();
    let late = Reader::live(&mut ring, Scan::all()).events[0].cursor.clone();
    let [mut early, mut slow, mut late] = [&start, &start, &late].map(|cursor| feed.join(cursor).unwrap());
    ring.run(each(&[1], put("b"))).unwrap();
    shared.resume(&mut ring);
    shared.read(&mut ring);
    shared.events.drain(1..).for_each(|event| feed.push(event));
    assert!(matches!(feed.next(&mut early), Next::Event(event) if describe(&event) == "a b"));
    assert!(matches!(feed.next(&mut late), Next::Event(event) if describe(&event) == "b"));
    feed.trim(0);
    assert!(matches!((feed.next(&mut late), feed.next(&mut slow)), (Next::Pending, Next::Behind)));
    assert!(feed.join(slow.cursor()).is_none());
}

#[test]
fn resuming_inside_a_divided_command_keeps_later_commands_whole() {
    let mut ring = limited(&[8], WatchLimits::default());
    let mut reader = Reader::live(&mut ring, Scan::all());
    ring.run(each(&[1, 2, 3], add(1))).unwrap();
    assert_eq!(reader.read(&mut ring), ["1 1 1"]);
    reader.truncate(1);
    ring.run(each(&[1, 3], add(1))).unwrap();
    reader.resume(&mut ring);
    assert_eq!(reader.read(&mut ring), ["1 1 2 2", "live"]);
}
