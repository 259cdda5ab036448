//! The length and the first bytes of values that this process wrote: all that a write needs to know of the value that it replaces.
//!
//! An entry is there only while it tells of what the store holds: each batch brings it up to date, and one that fails takes its keys out.
//! Loaded tables replace no value. Of a key that is not here nothing is known, and the store is asked.
//!
//! Keys are known by 104 bits of a hash whose secret is drawn at the start. With a billion entries, a billion writes a day take one key for
//! another once in ten billion years.
//!
//! A range that is removed would take a search through all entries. So the hashes of keys that begin alike, as those of one tablet do, are
//! mixed with a random salt. The salts of a range are forgotten with it, and its entries are found no more.

use scatter_core::store::{SUMMARY_BYTES, Summary};
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, Hash, Hasher, RandomState};
use std::sync::LazyLock;

/// Entries are dealt to so many tables, of which one grows or is thinned at a time.
const SHARDS: usize = 256;
/// Bytes of a key that choose its salt: a letter and the number of a tablet or group.
const PREFIX_BYTES: usize = 9;
/// The most salts; then all is forgotten.
const MOST_SALTS: usize = 1 << 17;
/// Bytes of a hash inside a table.
const NAME_BYTES: usize = 12;
/// Bytes of a value's length. Longer values are not kept.
const LENGTH_BYTES: usize = 3;
/// What a place in a table takes, used or not.
const PLACE_BYTES: usize = NAME_BYTES + SUMMARY_BYTES + LENGTH_BYTES + 1;

static SECRETS: LazyLock<[RandomState; 2]> = LazyLock::new(Default::default);

/// Filled up with zeroes, which keeps the order of keys.
type Prefix = [u8; PREFIX_BYTES];
type Packed = ([u8; SUMMARY_BYTES], [u8; LENGTH_BYTES]);

fn prefix(key: &[u8]) -> Prefix {
    std::array::from_fn(|index| key.get(index).copied().unwrap_or(0))
}

fn hash(key: &[u8]) -> u128 {
    SECRETS.iter().fold(0, |all, secret| all << 64 | u128::from(secret.hash_one(key)))
}

/// One change of a batch.
pub(super) enum Change {
    /// A key has this value; `None` if it has none, or one that is not kept.
    Key(Prefix, u128, Option<Packed>),
    /// Keys from the first prefix through the second may be gone.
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

    /// `start` lies before `end`.
    pub(super) fn delete_range(start: &[u8], end: &[u8]) -> Self {
        let mut last = prefix(end);
        // A tablet ends where the next begins, of which no key is in the range.
        if end.len() == PREFIX_BYTES && end[PREFIX_BYTES - 1] > 0 {
            last[PREFIX_BYTES - 1] -= 1;
        }
        Self::Range(prefix(start), last.max(prefix(start)))
    }
}

#[derive(PartialEq, Eq)]
struct Name([u8; NAME_BYTES]);

impl Hash for Name {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write(&self.0);
    }
}

/// A name is a hash already.
#[derive(Default)]
struct AsItIs(u64);

impl Hasher for AsItIs {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.first_chunk().copied().map_or(0, u64::from_le_bytes);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

type Shard = HashMap<Name, Packed, BuildHasherDefault<AsItIs>>;

/// The index. Its memory is taken as it fills.
pub(super) struct KeyIndex {
    shards: Box<[Shard]>,
    salts: BTreeMap<Prefix, u128>,
    /// The most entries of a shard.
    most: usize,
}

impl KeyIndex {
    /// One that takes at most so many bytes, or those of the smallest tables there are.
    pub(super) fn new(bytes: usize) -> Self {
        let places = 1 << (bytes / SHARDS / PLACE_BYTES).max(8).ilog2();
        Self { shards: (0..SHARDS).map(|_| Shard::default()).collect(), salts: BTreeMap::new(), most: places / 8 * 7 }
    }

    /// About the bytes that it has taken.
    pub(super) fn bytes(&self) -> u64 {
        self.shards.iter().map(|shard| (shard.capacity() * PLACE_BYTES * 8 / 7) as u64).sum()
    }

    /// What is known of the value of `key`.
    pub(super) fn get(&self, key: &[u8]) -> Option<Summary> {
        let (shard, name) = place(hash(key) ^ self.salts.get(&prefix(key))?);
        let (head, length) = self.shards[shard].get(&name)?;
        let length = length.iter().rev().fold(0, |all, byte| all << 8 | usize::from(*byte));
        Some(Summary { head: *head, length })
    }

    /// Takes in a batch that `is_written`, or of which that is not known.
    pub(super) fn note(&mut self, changes: Vec<Change>, is_written: bool) {
        for change in changes {
            match change {
                Change::Key(prefix, hash, Some(packed)) if is_written => self.set(prefix, hash, packed),
                Change::Key(prefix, hash, _) => {
                    if let Some(salt) = self.salts.get(&prefix) {
                        let (shard, name) = place(hash ^ salt);
                        self.shards[shard].remove(&name);
                    }
                }
                Change::Range(first, last) => self.salts.extract_if(first..=last, |_, _| true).for_each(drop),
            }
        }
    }

    fn set(&mut self, prefix: Prefix, hash: u128, packed: Packed) {
        if self.salts.len() >= MOST_SALTS {
            self.salts.clear();
        }
        let (shard, name) = place(hash ^ *self.salts.entry(prefix).or_insert_with(rand::random));
        let shard = &mut self.shards[shard];
        if let Some(known) = shard.get_mut(&name) {
            *known = packed;
            return;
        }
        // A table grows by itself once it has no place that was never used, unless it is half empty.
        if shard.len() == shard.capacity() && shard.len() >= self.most / 2 {
            let is_roomy = shard.len() < self.most * 3 / 4;
            let mut largest = Shard::with_capacity_and_hasher(self.most, BuildHasherDefault::default());
            largest.extend(shard.drain().filter(|_| is_roomy || rand::random_ratio(3, 4)).take(self.most - 1));
            *shard = largest;
        }
        shard.insert(name, packed);
    }
}

fn place(hash: u128) -> (usize, Name) {
    let bytes = hash.to_le_bytes();
    (usize::from(bytes[NAME_BYTES]) % SHARDS, Name(std::array::from_fn(|index| bytes[index])))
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

    /// Few keys, around the length of a prefix.
    fn keys() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(0..3u8, 0..4).prop_map(|rest| [&[7; PREFIX_BYTES - 2], &rest[..]].concat())
    }

    proptest! {
        #[test]
        fn it_tells_what_the_store_holds_or_nothing(
            steps in prop::collection::vec((0..8, keys(), keys(), prop::collection::vec(any::<u8>(), 7..13), any::<bool>()), 0..60),
        ) {
            let (mut index, mut store) = (KeyIndex::new(1 << 20), BTreeMap::<Vec<u8>, Vec<u8>>::new());
            for (kind, key, end, value, _) in &steps {
                match kind {
                    0 => {
                        store.remove(key);
                        index.note(vec![Change::delete(key)], true);
                    }
                    1 if key < end => {
                        store.retain(|other, _| other < key || other >= end);
                        index.note(vec![Change::delete_range(key, end)], true);
                    }
                    2 => index.note(vec![Change::put(key, value)], false),
                    3 => {
                        store.insert(key.clone(), value.clone());
                        index.note(vec![Change::put(key, value)], false);
                    }
                    _ => {
                        store.insert(key.clone(), value.clone());
                        index.note(vec![Change::put(key, value)], true);
                        prop_assert_eq!(index.get(key), summary(value));
                    }
                }
                for (_, key, ..) in &steps {
                    let held = store.get(key).and_then(|value| summary(value));
                    prop_assert!(index.get(key).is_none_or(|told| Some(told) == held), "{:?}", key);
                }
            }
        }
    }

    #[test]
    fn a_tablet_that_goes_leaves_its_neighbours_known() {
        let mut index = KeyIndex::new(1 << 20);
        index.note((1..=3).map(|tablet| Change::put(&in_tablet(tablet, b"key"), &[1; 20])).collect(), true);
        index.note(vec![Change::delete_range(&in_tablet(2, b""), &in_tablet(3, b""))], true);
        assert_eq!([1, 2, 3].map(|tablet| index.get(&in_tablet(tablet, b"key")).is_some()), [true, false, true]);
    }

    #[test]
    fn the_longest_values_are_told_rightly_or_not_at_all() {
        let mut index = KeyIndex::new(0);
        for (length, told) in [((1 << 24) - 1, Some((1 << 24) - 1)), (1 << 24, None)] {
            index.note(vec![Change::put(b"key", &vec![0; length])], true);
            assert_eq!(index.get(b"key").map(|summary| summary.length), told);
        }
    }

    #[test]
    fn it_keeps_to_its_bytes_and_uses_most_of_them() {
        let bytes = SHARDS * PLACE_BYTES * 128;
        let mut index = KeyIndex::new(bytes);
        let key = |number: u64| in_tablet(1, &number.to_be_bytes());
        for number in 0..300_000 {
            // Removed entries leave their places unusable, which makes a table grow too.
            index.note(
                vec![Change::put(&key(number), &[1; 20]), Change::delete(&key(number.wrapping_sub(50_000)))],
                true,
            );
            assert!(number % 100 > 0 || index.bytes() <= bytes as u64, "{} after {number}", index.bytes());
        }
        assert!((290_000..300_000).filter(|number| index.get(&key(*number)).is_some()).count() > 5_000);
    }
}
