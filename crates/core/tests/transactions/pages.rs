//! A scan stops at every exclusively locked key, and still lists each key once.

use crate::transactions::fixtures::{prepare, put};
use crate::transactions::ring::Ring;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::FileFailurePersistence::WithSource;
use scatter_core::codec::{Decode, Encode};
use scatter_core::group::txn::PinnedPage;
use scatter_core::ring::{Key, MAX_KEY_BYTES};
use scatter_core::scan::{PageLimits, Scan};
use scatter_core::time::LogTime;
use scatter_core::txn::{Action, Routes, Transaction};

/// Returns keys in ring order. Some are direct neighbours, and some have the maximum length.
fn all_keys() -> Vec<Key> {
    let short = ["a", "b", "c", "p", "pq", "p/", "p/a", "p/a\0", "p/a\0\0", "p/b", "p/c", "q/a"].map(Vec::from);
    let longest = [0, u8::MAX].map(|byte| [&b"p/a"[..], &[byte; MAX_KEY_BYTES - 3]].concat());
    let mut keys: Vec<Key> = short.into_iter().chain(longest).map(|bytes| Key::new(bytes).unwrap()).collect();
    keys.sort_by_key(Key::position);
    keys
}

fn some_keys(max: usize) -> impl Strategy<Value = Vec<Key>> {
    proptest::sample::subsequence(all_keys(), 0..=max)
}

fn scan() -> impl Strategy<Value = Scan> {
    let between = |start: &str, end: &str| Scan::between(Some(start.as_bytes()), Some(end.as_bytes())).unwrap();
    let mut scans = vec![Scan::all(), between("p/a", "p/b"), between("p/", "p/a\0"), between("p/b", "p/b")];
    scans.extend(["", "p", "p/", "p/a"].map(|prefix| Scan::prefix(prefix).unwrap()));
    (select(scans), any::<bool>()).prop_map(|(scan, is_reverse)| if is_reverse { scan.reversed() } else { scan })
}

/// Reads all pages while the locks stay. Returns the listed keys and the awaited keys.
fn list(ring: &Ring, scan: &Scan, limits: PageLimits, ignores_locks: bool) -> (Vec<Key>, Vec<Key>) {
    let (mut listed, mut awaited, mut rest) = (Vec::new(), Vec::new(), scan.clone());
    for _ in 0..100 {
        let group = ring.groups().into_iter().find(|group| ring.state(*group).serves(&rest.edge().0)).unwrap();
        let (tablets, locked) = (ring.applier.readable_tablets(group).unwrap(), ring.table(group).locked_keys());
        let mut pinned = PinnedPage::pin(&ring.store, locked, &rest);
        if ignores_locks {
            pinned.ignore_locks();
        }
        let (page, ended_by) = pinned.read(&tablets, &rest, limits, LogTime(0), awaited.last()).unwrap().unwrap();
        for key in page.rows.iter().map(|row| Key::new(row.key.to_vec()).unwrap()) {
            // The value of a locked key may be outdated, so it cannot share a page with other rows.
            assert!(ignores_locks || !locked.contains(&key) || awaited.last() == Some(&key) && page.rows.len() == 1);
            listed.push(key);
        }
        awaited.extend(ended_by);
        let Some(next) = page.rest else { return (listed, awaited) };
        assert_eq!(Scan::from_all(next.to_bytes()).as_ref(), Ok(&next));
        rest = scan.resume(&scan.cursor(&next)).unwrap();
    }
    panic!("the scan does not end")
}

proptest! {
    #![proptest_config(ProptestConfig::with_failure_persistence(WithSource("proptest-regressions")))]

    #[test]
    fn pages_stop_at_locked_keys(
        (stored, locked, shared, boundaries) in (some_keys(14), some_keys(8), some_keys(3), some_keys(4)),
        wraps in any::<bool>(),
        scans in vec((scan(), 1..6u32, 1..9u32), 4),
    ) {
        let mut ring = Ring::new(&[]);
        let single = |key: &Key, action| Transaction { then: vec![(key.clone(), action)], ..Transaction::default() };
        stored.iter().for_each(|key| _ = ring.run(single(key, put("old"))).unwrap());
        locked.iter().for_each(|key| _ = ring.send(&prepare(1, single(key, put("new")))));
        shared.iter().for_each(|key| _ = ring.send(&prepare(2, single(key, Action::Get))));
        boundaries.iter().for_each(|key| ring.split(key));
        if let Some(last) = boundaries.last().filter(|_| wraps) {
            ring.merge(ring.owner(last).unwrap());
        }
        for (scan, rows, records) in scans {
            let limits = PageLimits { rows, records, ..PageLimits::default() };
            let expected = |keys: &[Key]| -> Vec<Key> {
                let covered = keys.iter().filter(|key| scan.contains(key)).cloned();
                if scan.is_reverse() { covered.rev().collect() } else { covered.collect() }
            };
            prop_assert_eq!(list(&ring, &scan, limits, false), (expected(&stored), expected(&locked)));
            prop_assert_eq!(list(&ring, &scan, limits, true), (expected(&stored), Vec::new()));
        }
    }
}
