//! An in-memory index of the length and first bytes of the values written by this process. It lets a write replace a
//! value without reading it from RocksDB.
//!
//! Every entry matches the store: a successful batch updates its keys, and a failed batch removes them. Ingested files
//! never replace a value. A key that is not in the index must be read from the store.
//!
//! Keys are identified by 104 bits of a hash with a random per-process secret. With a billion entries and a billion
//! writes per day, a collision occurs once in ten billion years.
//!
//! A range deletion must not search all entries. Each key prefix, such as a tablet's, therefore has a random salt that
//! is mixed into its hashes. Deleting a range discards its salts, which makes its entries unreachable.

use scatter_core::store::{SUMMARY_BYTES, Summary};
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, Hash, Hasher, RandomState};
use std::sync::LazyLock;

/// The number of hash tables. Only one of them grows or evicts at a time.
const SHARDS: usize = 256;
/// The length of the key prefix that selects the salt: a type letter and a tablet or group number.
const PREFIX_BYTES: usize = 9;
/// The maximum number of hash salts. Each key prefix has one salt. Reaching this limit invalidates the whole index.
const MAX_SALTS: usize = 1 << 17;
/// The number of hash bytes stored per entry.
const FINGERPRINT_BYTES: usize = 12;
/// The number of bytes in which an index entry stores the length of a value. A value whose length needs more bytes is
/// not indexed.
const LENGTH_BYTES: usize = 3;
/// The memory used by one hash table bucket, occupied or not.
const BUCKET_BYTES: usize = FINGERPRINT_BYTES + SUMMARY_BYTES + LENGTH_BYTES + 1;

static SECRETS: LazyLock<[RandomState; 2]> = LazyLock::new(Default::default);

/// A key prefix. Short keys are padded with zeroes, which preserves their order.
type Prefix = [u8; PREFIX_BYTES];
type PackedSummary = ([u8; SUMMARY_BYTES], [u8; LENGTH_BYTES]);

fn prefix(key: &[u8]) -> Prefix {
    std::array::from_fn(|index| key.get(index).copied().unwrap_or(0))
}

fn hash(key: &[u8]) -> u128 {
    SECRETS.iter().fold(0, |all, secret| all << 64 | u128::from(secret.hash_one(key)))
}

/// One change of a batch.
pub(super) enum Change {
    /// A change to one key: its prefix, its hash and the summary (first bytes and length) of its new value. The summary
    /// is `None` if the key was deleted or its value cannot be indexed.
    Key(Prefix, u128, Option<PackedSummary>),
    /// Keys with a prefix in this inclusive range may have been deleted.
    Range(Prefix, Prefix),
}

impl Change {
    pub(super) fn put(key: &[u8], value: &[u8]) -> Self {
        let length = value.len().to_le_bytes();
        let head = value.first_chunk().filter(|_| value.len() >> (8 * LENGTH_BYTES) == 0);
        Self::Key(prefix(key), hash(key), head.copied().zip(length.first_chunk().copied()))
    }

    pub(super) fn delete(key: &[u8]) -> Self {
        Self::Key(prefix(key), hash(key), None)
    }

    /// Returns the change for a range deletion. `start` must be less than `end`.
    pub(super) fn delete_range(start: &[u8], end: &[u8]) -> Self {
        let mut last = prefix(end);
        // When a tablet is deleted, the exclusive `end` is the next tablet's prefix. Exclude that prefix, so that the
        // next tablet stays indexed.
        if end.len() == PREFIX_BYTES && end[PREFIX_BYTES - 1] > 0 {
            last[PREFIX_BYTES - 1] -= 1;
        }
        Self::Range(prefix(start), last.max(prefix(start)))
    }
}

#[derive(PartialEq, Eq)]
struct Fingerprint([u8; FINGERPRINT_BYTES]);

impl Hash for Fingerprint {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write(&self.0);
    }
}

/// A pass-through hasher, because a fingerprint is already a hash.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.first_chunk().copied().map_or(0, u64::from_le_bytes);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

type Shard = HashMap<Fingerprint, PackedSummary, BuildHasherDefault<IdentityHasher>>;

/// The key index. It allocates memory as it fills.
pub(super) struct KeyIndex {
    shards: Box<[Shard]>,
    salts: BTreeMap<Prefix, u128>,
    /// The maximum number of entries per shard.
    shard_capacity: usize,
}

impl KeyIndex {
    /// Creates an index limited to `bytes`, but with at least 8 buckets per shard.
    pub(super) fn new(bytes: usize) -> Self {
        let buckets = 1 << (bytes / SHARDS / BUCKET_BYTES).max(8).ilog2();
        Self {
            shards: (0..SHARDS).map(|_| Shard::default()).collect(),
            salts: BTreeMap::new(),
            shard_capacity: buckets / 8 * 7,
        }
    }

    /// Returns the approximate memory use in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.shards.iter().map(|shard| (shard.capacity() * BUCKET_BYTES * 8 / 7) as u64).sum()
    }

    /// Returns the first bytes and the length of the value of `key`, if the key is indexed.
    pub(super) fn get(&self, key: &[u8]) -> Option<Summary> {
        let (shard, fingerprint) = locate(hash(key) ^ self.salts.get(&prefix(key))?);
        let (head, length) = self.shards[shard].get(&fingerprint)?;
        let length = length.iter().rev().fold(0, |all, byte| all << 8 | usize::from(*byte));
        Some(Summary { head: *head, length })
    }

    /// Applies a write batch's changes to the index. `is_written` is false if the write failed. The stored values of
    /// the batch's keys are then unknown, so these keys are removed from the index.
    pub(super) fn apply(&mut self, changes: Vec<Change>, is_written: bool) {
        for change in changes {
            match change {
                Change::Key(prefix, hash, Some(packed)) if is_written => self.set(prefix, hash, packed),
                Change::Key(prefix, hash, _) => {
                    if let Some(salt) = self.salts.get(&prefix) {
                        let (shard, fingerprint) = locate(hash ^ salt);
                        self.shards[shard].remove(&fingerprint);
                    }
                }
                Change::Range(first, last) => self.salts.extract_if(first..=last, |_, _| true).for_each(drop),
            }
        }
    }

    fn set(&mut self, prefix: Prefix, hash: u128, packed: PackedSummary) {
        if self.salts.len() >= MAX_SALTS {
            self.salts.clear();
        }
        let (shard, fingerprint) = locate(hash ^ *self.salts.entry(prefix).or_insert_with(rand::random));
        let shard = &mut self.shards[shard];
        if let Some(known) = shard.get_mut(&fingerprint) {
            *known = packed;
            return;
        }
        // The shard has no unused bucket and holds at least half of `shard_capacity`, so the next insert would make its
        // `HashMap` grow. Rebuild the shard at its maximum size instead. If the shard is nearly full, evict a random
        // quarter of its entries.
        if shard.len() == shard.capacity() && shard.len() >= self.shard_capacity / 2 {
            let is_roomy = shard.len() < self.shard_capacity * 3 / 4;
            let mut largest = Shard::with_capacity_and_hasher(self.shard_capacity, BuildHasherDefault::default());
            largest
                .extend(shard.drain().filter(|_| is_roomy || rand::random_ratio(3, 4)).take(self.shard_capacity - 1));
            *shard = largest;
        }
        shard.insert(fingerprint, packed);
    }
}

fn locate(hash: u128) -> (usize, Fingerprint) {
    let bytes = hash.to_le_bytes();
    (usize::from(bytes[FINGERPRINT_BYTES]) % SHARDS, Fingerprint(std::array::from_fn(|index| bytes[index])))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn summary(value: &[u8]) -> Option<Summary> {
        Some(Summary { head: *value.first_chunk()?, length: value.len() })
    }

    fn in_tablet(tablet: u64, rest: &[u8]) -> Vec<u8> {
        [b"T", &tablet.to_be_bytes()[..], rest].concat()
    }

    /// Generates keys from a small set, with lengths around the prefix length.
    fn keys() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(0..3u8, 0..4).prop_map(|rest| [&[7; PREFIX_BYTES - 2], &rest[..]].concat())
    }

    proptest! {
        #[test]
        fn index_matches_store_or_misses(
            steps in prop::collection::vec(
                (0..8, keys(), keys(), prop::collection::vec(any::<u8>(), 7..13), any::<bool>()),
                0..60,
            ),
        ) {
            let (mut index, mut store) = (KeyIndex::new(1 << 20), BTreeMap::<Vec<u8>, Vec<u8>>::new());
            for (kind, key, end, value, _) in &steps {
                match kind {
                    0 => {
                        store.remove(key);
                        index.apply(vec![Change::delete(key)], true);
                    }
                    1 if key < end => {
                        store.retain(|other, _| other < key || other >= end);
                        index.apply(vec![Change::delete_range(key, end)], true);
                    }
                    2 => index.apply(vec![Change::put(key, value)], false),
                    3 => {
                        store.insert(key.clone(), value.clone());
                        index.apply(vec![Change::put(key, value)], false);
                    }
                    _ => {
                        store.insert(key.clone(), value.clone());
                        index.apply(vec![Change::put(key, value)], true);
                        prop_assert_eq!(index.get(key), summary(value));
                    }
                }
                for (_, key, ..) in &steps {
                    let held = store.get(key).and_then(|value| summary(value));
                    prop_assert!(index.get(key).is_none_or(|indexed| Some(indexed) == held), "{:?}", key);
                }
            }
        }
    }

    #[test]
    fn deleting_tablet_keeps_neighbours_indexed() {
        let mut index = KeyIndex::new(1 << 20);
        index.apply((1..=3).map(|tablet| Change::put(&in_tablet(tablet, b"key"), &[1; 20])).collect(), true);
        index.apply(vec![Change::delete_range(&in_tablet(2, b""), &in_tablet(3, b""))], true);
        assert_eq!([1, 2, 3].map(|tablet| index.get(&in_tablet(tablet, b"key")).is_some()), [true, false, true]);
    }

    #[test]
    fn oversized_values_are_not_indexed() {
        let mut index = KeyIndex::new(0);
        for (length, indexed) in [((1 << 24) - 1, Some((1 << 24) - 1)), (1 << 24, None)] {
            index.apply(vec![Change::put(b"key", &vec![0; length])], true);
            assert_eq!(index.get(b"key").map(|summary| summary.length), indexed);
        }
    }

    #[test]
    fn index_fills_but_respects_memory_limit() {
        let bytes = SHARDS * BUCKET_BYTES * 128;
        let mut index = KeyIndex::new(bytes);
        let key = |number: u64| in_tablet(1, &number.to_be_bytes());
        for number in 0..300_000 {
            // Delete keys too, because removed entries leave tombstones that can also make the hash table grow.
            index.apply(
                vec![Change::put(&key(number), &[1; 20]), Change::delete(&key(number.wrapping_sub(50_000)))],
                true,
            );
            assert!(number % 100 > 0 || index.bytes() <= bytes as u64, "{} after {number}", index.bytes());
        }
        assert!((290_000..300_000).filter(|number| index.get(&key(*number)).is_some()).count() > 5_000);
    }
}
