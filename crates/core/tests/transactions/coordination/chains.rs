//! Continuous backups: the changes up to a mark equal the cut at that mark.

use super::reader::Reader;
use super::sessions::{end, try_create};
use crate::transactions::expiry::{advance, expire};
use crate::transactions::fixtures::{each, extended, plain_put, put};
use crate::transactions::ring::{FIRST, Ring, SECOND};
use scatter_core::attributes::{Lifetime, OnEnd};
use scatter_core::cut::{Cut, CutKind};
use scatter_core::scan::{PageLimits, Scan};
use scatter_core::types::Version;
use scatter_core::watch::EventKind;
use scatter_protocol::chain::{Gap, Period, Rounds, is_backed_up, ttl_at};
use std::collections::BTreeMap;

/// Returns the values that a reader's changes leave at a cut's mark, after comparing them with the cut.
fn restore(ring: &Ring, reader: &Reader, cut: &Cut) -> Vec<String> {
    let (period, mut chosen) = (Period { after: Version(0), through: cut.version }, BTreeMap::new());
    // The order of the changes must not matter.
    for event in reader.events.iter().rev() {
        for (index, change) in event.changes.iter().enumerate() {
            let (position, is_kept) = (change.key.position(), is_backed_up(event.attributes(index).on_end()));
            if period.replaces(change.version, chosen.get(&position).map(|(version, _)| *version)) {
                chosen.insert(position, (change.version, change.value().filter(|_| is_kept)));
            }
        }
    }
    let restored = Vec::from_iter(chosen.into_values().filter_map(|(version, value)| Some((version, value?.to_vec()))));
    let pages = ring.pages(cut, PageLimits::default());
    let rows = pages.iter().flat_map(|page| page.rows.iter());
    assert_eq!(restored, Vec::from_iter(rows.map(|row| (row.version, row.value.unwrap().to_vec()))));
    restored.into_iter().map(|(_, value)| String::from_utf8(value).unwrap()).collect()
}

#[test]
fn restore_point_has_a_late_resolved_write_but_no_later_one() {
    let mut ring = Ring::skewed();
    let mut reader = Reader::live(&mut ring, Scan::all());
    let transaction = ring.begin(each(&[1, 9], put("txn")));
    ring.drive(transaction, Ring::deliver).unwrap();
    assert_eq!(ring.records().0, 1);
    let first = ring.take_mark(CutKind::Marked, 1).unwrap();
    // These unrelated writes share a version.
    ring.apply(FIRST, &plain_put(2, "a"));
    ring.apply(SECOND, &plain_put(8, "b"));
    assert_eq!(ring.state(FIRST).revision, ring.state(SECOND).revision);
    reader.resume(&mut ring);
    assert!(!reader.read(&mut ring).contains(&"live".to_owned()));
    ring.settle();
    assert!(reader.read(&mut ring).contains(&"live".to_owned()));
    assert_eq!(restore(&ring, &reader, &first), ["txn", "txn"]);
    let second = ring.take_mark(CutKind::Marked, 2).unwrap();
    assert_eq!(restore(&ring, &reader, &second), ["txn", "a", "b", "txn"]);
}

#[test]
fn restore_points_equal_cuts_through_cleanup_and_expiry() {
    let mut ring = Ring::skewed();
    let (mut reader, session) = (Reader::live(&mut ring, Scan::all()), try_create(&mut ring, 1, "").unwrap());
    let bound = |on_end| Lifetime::Bound { session, permit: Version(0), on_end };
    ring.run(each(&[1, 2, 3], put("replaced"))).unwrap();
    for (index, value, lifetime) in [
        (1, "lock", bound(OnEnd::Delete)),
        (2, "kept", bound(OnEnd::Keep)),
        (3, "released", bound(OnEnd::Expire { ttl_ms: 60_000 })),
        (4, "brief", Lifetime::Unbound { ttl_ms: Some(100) }),
    ] {
        ring.run(each(&[index], extended(value, "", lifetime))).unwrap();
    }
    let before = ring.take_mark(CutKind::Marked, 1).unwrap();
    advance(&mut ring, 500);
    expire(&mut ring);
    end(&mut ring, session);
    ring.settle();
    let after = ring.take_mark(CutKind::Marked, 2).unwrap();
    reader.resume(&mut ring);
    reader.read(&mut ring);
    assert_eq!(restore(&ring, &reader, &before), ["kept", "released", "brief"]);
    let pages = ring.pages(&before, PageLimits::default());
    let rows = pages.iter().flat_map(|page| page.rows.with_attributes());
    let lifetimes = Vec::from_iter(rows.take(2).map(|(row, attributes)| (row.ttl_ms, attributes.on_end())));
    assert_eq!(lifetimes, [(None, None), (Some(60_000), Some(OnEnd::Expire { ttl_ms: 60_000 }))]);
    assert_eq!(restore(&ring, &reader, &after), ["kept", "released"]);
}

#[test]
fn every_segment_must_be_live_before_the_base_and_after_a_mark() {
    let mut rounds = Rounds::new(2, None);
    for segment in 0..2 {
        assert!(!rounds.is_watching());
        rounds.on_event(rounds.open(segment), EventKind::Live).unwrap();
    }
    assert!(rounds.is_watching());
    // The marks of an idle cluster are equal.
    for mark in [5, 5, 6].map(Version) {
        rounds.on_mark(mark).unwrap();
        for segment in 0..2 {
            assert_eq!(rounds.restore_point(), None);
            rounds.on_event(rounds.open(segment), EventKind::Live).unwrap();
        }
        assert_eq!(rounds.restore_point(), Some(mark));
    }
}

#[test]
fn watch_from_before_the_mark_does_not_complete_it() {
    let mut rounds = Rounds::new(1, Some(Version(4)));
    let old = rounds.open(0);
    rounds.on_mark(Version(5)).unwrap();
    for (stream, kind) in [(old, EventKind::Live), (old, EventKind::Progress), (rounds.open(0), EventKind::Changes)] {
        rounds.on_event(stream, kind).unwrap();
        assert_eq!(rounds.restore_point(), None);
    }
}

#[test]
fn reset_or_falling_mark_ends_the_chain() {
    assert_eq!(Rounds::new(1, Some(Version(4))).on_mark(Version(3)), Err(Gap::VersionFell));
    let mut rounds = Rounds::new(1, Some(Version(4)));
    assert_eq!(rounds.on_event(rounds.open(0), EventKind::Reset), Err(Gap::Reset));
    assert_eq!(rounds.on_mark(Version(5)), Err(Gap::Reset));
    assert_eq!(rounds.on_event(rounds.open(0), EventKind::Live), Err(Gap::Reset));
    assert_eq!(rounds.restore_point(), None);
}

#[test]
fn ttl_counts_from_the_delivery() {
    assert_eq!([900, 1_499, 1_500, 9_000].map(|at_ms| ttl_at(500, 1_000, at_ms)), [Some(600), Some(1), None, None]);
}
