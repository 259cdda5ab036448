//! The pages of a cut show the committed data of one moment.

use super::{ID, cursor, rows};
use crate::transactions::fixtures::{commit, each, extended, id, key, keys, lock, plain_put, prepare, put};
use crate::transactions::ring::{FIRST, Ring, SECOND};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::test_runner::FileFailurePersistence::WithSource;
use scatter_core::attributes::Lifetime;
use scatter_core::codec::Encode;
use scatter_core::cut::CutCursor;
use scatter_core::group::read_page;
use scatter_core::ring::{Key, Position};
use scatter_core::scan::{Page, PageLimits, Scan};
use scatter_core::store::Store;
use scatter_core::txn::{Action, Routes, Test, Transaction, TxnCommand};
use scatter_core::types::Version;

const KEYS: usize = 12;

#[test]
fn view_excludes_later_entries_of_the_same_batch() {
    let mut ring = Ring::new(&[]);
    ring.apply(FIRST, &plain_put(1, "before"));
    let pin = ring.hold(ID).to_bytes();
    ring.apply_batch(FIRST, Version(0), &[pin.clone(), plain_put(1, "after").to_bytes(), pin]);
    let cursor = cursor(ID, FIRST, ring.state(FIRST).applied);
    let page = ring.applier.cut_view(None, &cursor).unwrap().read(&cursor, PageLimits::default()).unwrap();
    assert_eq!(rows(page.as_slice())[0].value, Some(&b"before"[..]));
    assert_eq!(ring.values(&[1]), ["after"]);
}

#[test]
fn intent_of_a_late_prepare_is_not_applied_again() {
    let mut ring = Ring::new(&[5]);
    ring.send(&lock(1, &[1, 2]));
    ring.send(&commit(id(1), &[1, 2], &[9]));
    let decision = ring.table(SECOND).commit_records().next().map(|record| record.decision);
    ring.send(&TxnCommand::Resolve { id: id(1), decision, keys: keys(&[1]) });
    ring.send(&lock(1, &[1, 2]));
    assert_eq!(ring.records(), (2, 1));
    let cut = ring.cut(1).unwrap();
    assert_eq!(ring.cut_values(&cut), ["1"; 3]);
}

#[test]
fn view_shows_no_keys_of_a_group_that_shares_its_tablet() {
    let mut ring = Ring::new(&[5]);
    ring.run(each(&[1, 6], put("x"))).unwrap();
    let first = ring.cut(1).unwrap().parts.remove(0).cursor;
    let view = ring.applier.cut_view(None, &first).unwrap();
    let count = |from, to| {
        let page = view.read(&CutCursor { from, to, ..first.clone() }, PageLimits::default()).unwrap();
        page.map(|page| page.rows.len())
    };
    assert_eq!(count(Position::first(), None), Some(1));
    assert_eq!(count(key(5).position(), None), None);
    assert_eq!(count(key(3).position(), Some(key(0).position())), Some(0));
}

fn action() -> impl Strategy<Value = Action> {
    let ttl = || proptest::option::of(prop_oneof![5 => 1..5_000u64, 1 => Just(u64::MAX)]);
    prop_oneof![
        1 => Just(Action::Get),
        2 => Just(Action::Delete),
        3 => (-99..999, ttl()).prop_map(|(number, ttl_ms)| Action::Put { value: format!("{number}").into(), ttl_ms }),
        3 => ("[0-9]", "m?", ttl()).prop_map(|(it, meta, ttl_ms)| extended(it, meta, Lifetime::Unbound { ttl_ms })),
        3 => (-9..9i64, ttl()).prop_map(|(by, ttl_ms)| Action::Add { by, ttl_ms }),
    ]
}

fn branch() -> impl Strategy<Value = Vec<(Key, Action)>> {
    btree_map(0..KEYS, action(), 1..10).prop_map(|it| it.into_iter().map(|(at, action)| (key(at), action)).collect())
}

/// Returns splits and merges. Each first advances one group's log time, so that merged tablets get time offsets.
fn reshapes() -> impl Strategy<Value = Vec<(usize, bool, u32)>> {
    vec((0..=KEYS, any::<bool>(), 0..2_000u32), 0..5)
}

fn reshape(ring: &mut Ring, reshapes: &[(usize, bool, u32)]) {
    for (index, splits, millis) in reshapes {
        let group = ring.owner(&key(*index)).unwrap();
        ring.advance_log_time(group, *millis);
        if *splits { ring.split(&key(*index)) } else { ring.merge(group) }
    }
}

/// Scans the live store, without the code of cuts.
fn stored_pages(ring: &Ring, keys_only: bool) -> Vec<Page> {
    let read = |scan: &Scan| {
        let group = ring.groups().into_iter().find(|group| ring.state(*group).serves(&scan.edge().0)).unwrap();
        let (tablets, now) = (ring.applier.readable_tablets(group).unwrap(), ring.state(group).log_time);
        read_page(&ring.store.view(), &tablets, scan, PageLimits { keys_only, ..PageLimits::default() }, now).unwrap()
    };
    std::iter::successors(read(&Scan::all()), |page| read(page.rest.as_ref()?)).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_failure_persistence(WithSource("proptest-regressions")))]

    #[test]
    fn view_equals_the_store_after_its_committed_intents_are_resolved(
        (stored, then, otherwise, undecided) in (branch(), branch(), branch(), branch()),
        takes_else in any::<[bool; 2]>(),
        (before, after) in (reshapes(), reshapes()),
        (max_rows, bytes, records, keys_only) in (0..9u32, 0..60u32, 0..9u32, any::<bool>()),
    ) {
        let mut ring = Ring::new(&[4, KEYS]);
        // Real log times are far from zero, so the offset of a merge cannot make a deadline negative.
        ring.groups().into_iter().for_each(|group| ring.advance_log_time(group, u32::MAX));
        ring.run(Transaction { then: stored, ..Transaction::default() }).unwrap();
        // Two transactions write alternate keys. Their anchor is in the last group, so every write becomes an intent.
        for (parity, exists) in takes_else.into_iter().enumerate() {
            let own: Vec<Key> = (parity..KEYS).step_by(2).map(key).collect();
            let [then, otherwise] =
                [&then, &otherwise].map(|steps| steps.iter().filter(|(key, _)| own.contains(key)).cloned().collect());
            let conditions = vec![(key(KEYS), Test::Exists { exists })];
            let coordinator = ring.begin(Transaction { conditions, then, otherwise });
            ring.drive(coordinator, Ring::deliver).unwrap();
        }
        let writes = then.iter().filter(|(_, action)| action.writes()).count();
        prop_assert!(ring.records().0 >= writes);
        for step in undecided {
            ring.send(&prepare(1, Transaction { then: vec![step], ..Transaction::default() }));
        }
        reshape(&mut ring, &before);
        let cut = ring.cut(1).unwrap();

        ring.settle();
        let expected = stored_pages(&ring, keys_only);
        reshape(&mut ring, &after);
        ring.run(each(&Vec::from_iter(0..KEYS), put("later"))).unwrap();

        let pages = ring.pages(&cut, PageLimits { rows: max_rows, bytes, records, keys_only });
        let [found, expected] =
            [&pages, &expected].map(|pages| Vec::from_iter(pages.iter().flat_map(|page| page.rows.with_attributes())));
        prop_assert_eq!(found, expected);
        prop_assert!(pages.iter().all(|page| page.rows.len() <= max_rows.min(records).max(1) as usize));
        prop_assert!(rows(&pages).iter().all(|row| row.version <= cut.version));
    }
}
