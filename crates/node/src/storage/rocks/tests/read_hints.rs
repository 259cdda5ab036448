//! Prefetches, gaps and the row cache must save work without changing any result.

use super::*;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use scatter_core::group::Lookup;
use scatter_core::store::ValueHead;
use std::collections::BTreeMap;
use std::ops::Range;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

fn key(number: u32) -> Vec<u8> {
    format!("k{number:06}").into_bytes()
}

fn plan(numbers: Range<u32>) -> impl FnOnce() -> Vec<Lookup> + Send {
    || numbers.map(|number| Lookup { key: key(number), needs_value: true }).collect()
}

fn make_cold(store: &RocksStore) {
    store.inner.waits.observe(Duration::from_secs(1 << 30));
}

/// Writes `value` to the keys, or deletes them.
fn write(store: &RocksStore, model: &mut Model, numbers: Range<u32>, value: Option<&[u8]>) {
    let mut batch = RocksBatch::default();
    for key in numbers.map(key) {
        if let Some(value) = value {
            batch.put(&key, value);
            model.insert(key, value.to_vec());
        } else {
            batch.delete(&key);
            model.remove(&key);
        }
    }
    store.write(batch).unwrap();
}

fn assert_matches(view: &RocksView, model: &Model, numbers: Range<u32>) {
    assert!(keys(view, "k", "l").iter().map(String::as_bytes).eq(model.keys().map(Vec::as_slice)));
    let keys: Vec<_> = numbers.map(key).collect();
    let expected: Vec<_> = keys.iter().map(|key| model.get(key).map(|value| ValueHead::new(value, 500))).collect();
    assert_eq!(view.get_heads(&keys, 500).unwrap(), expected);
}

#[test]
fn reads_match_a_model_while_other_threads_prefetch_and_scan() {
    let directory = tempfile::tempdir().unwrap();
    let (store, mut model, mut random) = (open(directory.path()), Model::new(), SmallRng::seed_from_u64(1));
    let (views, pinned) = std::sync::mpsc::sync_channel(3);
    let reader = std::thread::spawn(|| {
        pinned.into_iter().for_each(|(view, model, numbers)| assert_matches(&view, &model, numbers));
    });
    for step in 0..300 {
        let first = random.random_range(0..8) * 250;
        let (few, many) = (first..first + 20, first..first + 1200);
        make_cold(&store);
        store.prefetch(plan(few.clone()));
        match random.random_range(0..10) {
            0 => store.flush().unwrap(),
            1 => {
                let mut batch = RocksBatch::default();
                batch.delete_range(&key(few.start), &key(few.end));
                store.write(batch).unwrap();
                few.clone().for_each(|number| drop(model.remove(&key(number))));
            }
            2 => write(&store, &mut model, first..first + 2, Some(&noise(step, 100_000))),
            3 => write(&store, &mut model, many, Some(&noise(step, 100))),
            4..=6 => write(&store, &mut model, many, None),
            _ => write(&store, &mut model, few.clone(), Some(&noise(step, 100))),
        }
        store.with_read_set(plan(few.clone()), || {
            for key in few.clone().map(key) {
                let expected = model.get(&key).map(Vec::as_slice);
                let summary = expected.map(|it| Summary { head: *it.first_chunk().unwrap(), length: it.len() });
                assert!(store.cached_summary(&key).is_none_or(|found| Some(found) == summary), "step {step}");
                assert_eq!(store.get(&key).unwrap().as_deref(), expected, "step {step}");
            }
        });
        assert_matches(&store.view(), &model, few.clone());
        views.send((store.view(), model.clone(), few)).unwrap();
    }
    drop(views);
    reader.join().unwrap();
}

#[test]
fn one_cache_miss_prefetches_the_whole_read_set() {
    let directory = tempfile::tempdir().unwrap();
    write(&open(directory.path()), &mut Model::new(), 0..1000, Some(&noise(1, 1000)));
    let store = open(directory.path());
    assert_eq!(store.cached_summary(&key(999)), None);
    make_cold(&store);
    let used_plan = [0, 999].map(|number| store.with_read_set(plan(0..1000), || store.get(&key(number)).unwrap()).1);
    assert_eq!(used_plan, [true, false]);
    assert!((0..1000).all(|number| store.cached_summary(&key(number)).is_some_and(|it| it.length == 1000)));
}

#[test]
fn scan_of_a_queue_skips_few_tombstones_even_behind_a_stuck_key() {
    let directory = tempfile::tempdir().unwrap();
    let (store, mut model) = (RocksStore::open(directory.path(), &RocksSettings::default()).unwrap(), Model::new());
    let skipped = || store.inner.options.get_ticker_count(rocksdb::statistics::Ticker::NumberIterSkip);
    write(&store, &mut model, 0..2, Some(b"job"));
    let mut views = Vec::new();
    for first in (1..20_000).step_by(400) {
        write(&store, &mut model, first + 1..first + 401, Some(b"job"));
        write(&store, &mut model, first..first + 400, None);
        let before = skipped();
        assert_matches(&store.view(), &model, 0..2);
        assert!((1..5000).contains(&(skipped() - before)), "{} at {first}", skipped() - before);
        views.push((store.view(), model.clone()));
    }
    views.iter().for_each(|(view, model)| assert_matches(view, model, 0..2));
    store.load(&[(b"k010000+".to_vec(), Bytes::from_static(b"loaded"))]).unwrap();
    assert_eq!(keys(&store.view(), "k", "l"), ["k000000", "k010000+", "k020001"]);
}

#[test]
fn old_view_does_not_see_an_ingested_key_through_the_row_cache() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let (old, keys) = (store.view(), [key(1)]);
    store.load(&[(key(1), Bytes::from_static(b"v"))]).unwrap();
    (0..2).for_each(|_| drop(store.view().get_heads(&keys, 9).unwrap()));
    assert!(store.inner.rows.get(&keys[0]).is_ok());
    assert_eq!(old.get_heads(&keys, 9).unwrap(), [None]);
}
