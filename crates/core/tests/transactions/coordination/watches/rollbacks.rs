//! Watches and long polls across new leaders, restarts and rollbacks of the store.

use super::{Reader, limited};
use crate::harness::disk::copy_store;
use crate::transactions::fixtures::{each, key, put};
use crate::transactions::ring::{FIRST, Ring, SECOND};
use scatter_core::cut::{CutAction, CutCommand};
use scatter_core::entry::EntryKind;
use scatter_core::history::Mark;
use scatter_core::scan::Scan;
use scatter_core::store::map::MapStore;
use scatter_core::types::Version;
use scatter_core::watch::{Cursor, EventKind, Start, WatchLimits};
use scatter_protocol::range::{CheckStep, RangeWaits, Verdict};

const SECOND_MICROS: u64 = 1_000_000;
const HOUR_MICROS: u64 = 3_600 * SECOND_MICROS;

fn write(ring: &mut Ring, index: usize, value: &'static str) {
    ring.wall.0 += SECOND_MICROS;
    ring.run(each(&[index], put(value))).unwrap();
}

/// Applies the mark of a new leader in every group.
fn elect(ring: &mut Ring) {
    ring.wall.0 += SECOND_MICROS;
    for group in ring.groups() {
        let mark = Mark { slot: ring.state(group).applied.next(), ..Mark::default() };
        ring.append(group, EntryKind::Mark, &mark);
    }
}

fn restart_from(ring: &mut Ring, store: MapStore) {
    ring.store = store;
    ring.restart();
    elect(ring);
}

/// Raises the floor of every group, as a restore does.
fn raise_floor(ring: &mut Ring, lead_micros: u64) {
    let action = CutAction::RaiseFloor { above: Version(ring.wall.0 + lead_micros) };
    for group in ring.groups() {
        ring.apply(group, &CutCommand { at: ring.state(group).range.start.clone(), action: action.clone() });
    }
}

/// Restores a copy of `snapshot` after a watch of key 9 has seen a write. Runs `continue_history`, and expects a reset.
fn expect_reset(ring: &mut Ring, snapshot: &MapStore, continue_history: impl Fn(&mut Ring)) {
    let mut reader = Reader::live(ring, Scan::key(&key(9)));
    write(ring, 9, "lost");
    assert_eq!(reader.read(ring), ["lost"]);
    restart_from(ring, copy_store(snapshot));
    continue_history(ring);
    (0..5).for_each(|_| write(ring, 8, "unrelated"));
    reader.resume(ring);
    assert_eq!(reader.read(ring), ["reset", "old", "live"]);
}

/// Runs the checks that a new long poll needs.
fn verdict(ring: &mut Ring, waits: &mut RangeWaits, index: Version) -> Verdict {
    let waiter = waits.waiter(index);
    while waits.verdict(waiter) == Verdict::Unchecked {
        let (check, start) = waits.begin_check(waiter);
        let mut reader = Reader::new(ring, Scan::all(), start);
        reader.read(ring);
        assert!(reader.events.iter().any(|event| waits.on_check_event(check, event) != CheckStep::Continue));
    }
    waits.verdict(waiter)
}

#[test]
fn cursor_of_a_lost_write_resets() {
    for is_ahead_of_the_clock in [false, true] {
        let mut ring = Ring::new(&[]);
        ring.wall = Version(1 << 40);
        write(&mut ring, 1, "old");
        ring.wall = if is_ahead_of_the_clock { Version(0) } else { ring.wall };
        let (snapshot, mut reader) = (copy_store(&ring.store), Reader::live(&mut ring, Scan::key(&key(1))));
        write(&mut ring, 1, "lost");
        assert_eq!(reader.read(&mut ring), ["lost"]);
        restart_from(&mut ring, snapshot);
        (0..3).for_each(|_| write(&mut ring, 2, "unrelated"));
        reader.resume(&mut ring);
        assert_eq!(reader.read(&mut ring), ["reset", "old", "live"]);
    }
}

#[test]
fn every_rollback_to_one_state_resets_while_revisions_lead_the_clock() {
    for lead_micros in [30 * SECOND_MICROS, HOUR_MICROS, 10_000 * HOUR_MICROS] {
        let mut ring = Ring::new(&[]);
        write(&mut ring, 9, "old");
        raise_floor(&mut ring, lead_micros);
        let snapshot = copy_store(&ring.store);
        (0..3).for_each(|_| expect_reset(&mut ring, &snapshot, |_| {}));
    }
}

#[test]
fn lost_elections_and_transactions_stay_inside_the_gap_while_revisions_lead_the_clock() {
    let mut ring = Ring::new(&[5]);
    write(&mut ring, 9, "old");
    raise_floor(&mut ring, HOUR_MICROS);
    ring.wall.0 += HOUR_MICROS / 2;
    write(&mut ring, 8, "recent");
    let snapshot = copy_store(&ring.store);
    for _ in 0..3 {
        ring.wall.0 += SECOND_MICROS;
        ring.append(FIRST, EntryKind::Mark, &Mark { slot: ring.state(FIRST).applied.next(), ..Mark::default() });
    }
    ring.run(each(&[1, 8], put("spreads the revision"))).unwrap();
    expect_reset(&mut ring, &snapshot, |ring| {
        ring.wall.0 += 2 * HOUR_MICROS;
        ring.run(each(&[1, 8], put("passes the lost revisions"))).unwrap();
    });
}

#[test]
fn election_skips_little_however_long_revisions_have_led_the_clock() {
    let mut ring = Ring::new(&[]);
    write(&mut ring, 9, "old");
    raise_floor(&mut ring, 720 * HOUR_MICROS);
    let snapshot = copy_store(&ring.store);
    ring.wall.0 += 10 * HOUR_MICROS;
    write(&mut ring, 9, "later");
    let before = ring.state(FIRST).revision;
    elect(&mut ring);
    assert!(ring.state(FIRST).revision.0 - before.0 < HOUR_MICROS / 2);
    expect_reset(&mut ring, &snapshot, |_| {});
}

#[test]
fn cursor_of_a_lost_restore_resets_after_the_next_restore() {
    let mut ring = Ring::new(&[]);
    write(&mut ring, 9, "old");
    let snapshot = copy_store(&ring.store);
    raise_floor(&mut ring, HOUR_MICROS);
    expect_reset(&mut ring, &snapshot, |ring| raise_floor(ring, HOUR_MICROS));
}

#[test]
fn elections_reset_no_current_cursor_and_at_most_double_the_time_of_a_lead() {
    let mut ring = Ring::new(&[5]);
    write(&mut ring, 9, "old");
    let mut reader = Reader::live(&mut ring, Scan::all());
    raise_floor(&mut ring, 100 * SECOND_MICROS);
    for round in 0..101 {
        elect(&mut ring);
        write(&mut ring, 9, "new");
        match round {
            30 => ring.merge(SECOND),
            60 => ring.split(&key(5)),
            _ => {}
        }
        reader.resume(&mut ring);
        assert_eq!(reader.read(&mut ring), ["new", "live"]);
    }
    assert!(ring.state(ring.groups()[1]).revision.0 < ring.wall.0 + 10);
}

#[test]
fn elections_under_different_clocks_do_not_accumulate_a_lead() {
    let mut ring = Ring::new(&[]);
    for is_fast in [true, false].repeat(10) {
        ring.wall = Version(if is_fast { 1_000 * HOUR_MICROS } else { HOUR_MICROS });
        elect(&mut ring);
        write(&mut ring, 9, "new");
    }
    assert!(ring.state(FIRST).revision.0 < 1_001 * HOUR_MICROS);
}

#[test]
fn cursor_of_a_lost_write_resets_after_its_range_has_moved() {
    let mut ring = Ring::new(&[5]);
    write(&mut ring, 9, "old");
    let (snapshot, mut reader) = (copy_store(&ring.store), Reader::live(&mut ring, Scan::key(&key(9))));
    write(&mut ring, 9, "lost");
    assert_eq!(reader.read(&mut ring), ["lost"]);
    restart_from(&mut ring, snapshot);
    ring.merge(SECOND);
    reader.resume(&mut ring);
    assert_eq!(reader.read(&mut ring), ["reset", "old", "live"]);
}

#[test]
fn cursor_of_a_lost_write_resets_although_a_merged_group_has_its_revision() {
    let mut ring = Ring::new(&[5]);
    write(&mut ring, 9, "old");
    let (snapshot, mut reader) = (copy_store(&ring.store), Reader::live(&mut ring, Scan::key(&key(9))));
    write(&mut ring, 9, "lost");
    assert_eq!(reader.read(&mut ring), ["lost"]);
    let lost = ring.state(SECOND).revision;
    ring.store = snapshot;
    ring.restart();
    let _keep_feeds = Reader::live(&mut ring, Scan::all());
    ring.run(each(&[1], put("other"))).unwrap();
    assert_eq!(ring.state(FIRST).revision, lost);
    elect(&mut ring);
    ring.merge(SECOND);
    reader.resume(&mut ring);
    assert_eq!(reader.read(&mut ring), ["reset", "old", "live"]);
}

#[test]
fn cursor_of_a_lost_write_resets_although_a_merged_group_has_a_watched_change_at_its_revision() {
    let mut ring = Ring::new(&[5]);
    write(&mut ring, 9, "old");
    let snapshot = copy_store(&ring.store);
    write(&mut ring, 9, "lost");
    let lost = ring.state(SECOND).revision;
    ring.store = snapshot;
    ring.restart();
    ring.run(each(&[1], put("other"))).unwrap();
    assert_eq!(ring.state(FIRST).revision, lost);
    elect(&mut ring);
    ring.merge(SECOND);
    let mut reader = Reader::new(&mut ring, Scan::all(), Start::After(Cursor::uniform(lost)));
    assert_eq!(reader.read(&mut ring), ["reset", "other old", "live"]);
}

#[test]
fn watch_resumes_after_each_change_inside_the_gaps_of_merged_groups() {
    for (reply_bytes, kept_changes) in [(1, 0), (900, 1)] {
        let mut ring = limited(&[5, 10], WatchLimits { reply_bytes, ..WatchLimits::default() });
        let mut reader = Reader::live(&mut ring, Scan::all());
        elect(&mut ring);
        for index in [1, 1, 7, 7, 12, 12].repeat(2) {
            write(&mut ring, index, "new");
        }
        for index in [1, 7, 12] {
            write(&mut ring, index, "new");
            elect(&mut ring);
        }
        while let [group, _, ..] = ring.groups()[..] {
            ring.merge(group);
        }
        reader.resume(&mut ring);
        for _ in 0..100 {
            let known = reader.events.len();
            reader.step(&mut ring).unwrap();
            if reader.events.get(known).is_some_and(|event| event.kind == EventKind::Changes) {
                reader.events.truncate(known + 1);
                reader.truncate(kept_changes);
                reader.resume(&mut ring);
            }
        }
        assert!(reader.events.iter().all(|event| event.kind != EventKind::Reset));
        assert_eq!(reader.events.iter().map(|event| event.changes.len()).sum::<usize>(), 15);
    }
}

#[test]
fn divided_event_keeps_the_cursor_of_another_group_out_of_its_gap() {
    let mut ring = Ring::new(&[5]);
    let mut reader = Reader::live(&mut ring, Scan::all());
    write(&mut ring, 9, "a");
    write(&mut ring, 9, "b");
    elect(&mut ring);
    let mut resumed = Reader::new(&mut ring, Scan::all(), Start::After((*reader.events[0].cursor).clone()));
    assert_eq!(resumed.read(&mut ring), ["a b", "live"]);
    reader.events.push(resumed.events.remove(0));
    reader.truncate(1);
    reader.resume(&mut ring);
    assert_eq!(reader.read(&mut ring), ["b", "live"]);
}

#[test]
fn cursor_of_a_lost_write_resets_after_a_repeated_transfer() {
    let mut ring = Ring::new(&[5]);
    write(&mut ring, 9, "old");
    ring.seal(SECOND, FIRST, ring.state(SECOND).range.clone());
    let snapshot = copy_store(&ring.store);
    ring.end_transfer(SECOND, true);
    write(&mut ring, 9, "lost");
    let mut reader = Reader::live(&mut ring, Scan::key(&key(9)));
    restart_from(&mut ring, snapshot);
    ring.end_transfer(SECOND, true);
    reader.resume(&mut ring);
    assert_eq!(reader.read(&mut ring), ["reset", "old", "live"]);
}

#[test]
fn elections_restarts_and_merges_reset_no_current_cursor() {
    let mut ring = Ring::new(&[5]);
    write(&mut ring, 1, "a");
    write(&mut ring, 9, "b");
    let mut reader = Reader::live(&mut ring, Scan::all());
    for _ in 0..2 {
        elect(&mut ring);
        let store = ring.store.clone();
        restart_from(&mut ring, store);
    }
    ring.merge(SECOND);
    write(&mut ring, 9, "c");
    reader.resume(&mut ring);
    assert_eq!(reader.read(&mut ring), ["c", "live"]);
}

#[test]
fn lost_index_wakes_its_long_poll_beside_a_valid_older_one() {
    let mut ring = Ring::new(&[]);
    write(&mut ring, 1, "old");
    let (snapshot, valid) = (copy_store(&ring.store), ring.state(FIRST).revision);
    write(&mut ring, 1, "lost");
    let lost = ring.state(FIRST).revision;
    restart_from(&mut ring, snapshot);
    let mut waits = RangeWaits::default();
    let verdicts = [valid, lost, valid].map(|index| verdict(&mut ring, &mut waits, index));
    assert_eq!(verdicts, [Verdict::Unchanged, Verdict::Changed, Verdict::Unchanged]);
}

#[test]
fn lost_index_wakes_its_long_poll_at_a_gateway_that_was_cut_off() {
    let (mut ring, mut waits) = (Ring::new(&[]), RangeWaits::default());
    write(&mut ring, 1, "old");
    let (snapshot, valid) = (copy_store(&ring.store), ring.state(FIRST).revision);
    assert_eq!(verdict(&mut ring, &mut waits, valid), Verdict::Unchanged);
    write(&mut ring, 1, "lost");
    let lost = ring.state(FIRST).revision;
    restart_from(&mut ring, snapshot);
    let verdicts = [lost, valid].map(|index| verdict(&mut ring, &mut waits, index));
    assert_eq!(verdicts, [Verdict::Changed, Verdict::Unchanged]);
}
