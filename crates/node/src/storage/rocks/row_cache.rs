//! A cache of recently read values. A hit needs one hash lookup instead of a search through RocksDB's levels.
//!
//! The cache always matches the store. A reader inserts a value only if no write to the key's stripe overlapped its
//! read:
//!
//! ```text
//! reader                                  writer
//!  | reads the stripe's change count: 7    |
//!  | reads the store                       | begins: evicts the key and blocks inserts
//!  |                                       | writes the store
//!  |                                       | ends: the change count is 8
//!  | inserts only if the count is still 7  |
//! ```
//!
//! Entries are looked up by key hash. Each entry stores its full key, so a collision causes a miss and never a wrong
//! value.
//!
//! Large values are not cached, but concurrent readers share one copy through a weak reference in the stripe.

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quick_cache::sync::Cache;
use quick_cache::{DefaultHashBuilder, Weighter};
use std::hash::BuildHasher;
use std::sync::{Arc, LazyLock, Weak};

/// The number of lock stripes.
const STRIPES: u64 = 1 << 12;
/// The maximum size of a cached value. Caching larger values would gain little, because the lookup is a small part of
/// the cost of reading them.
const MAX_VALUE_BYTES: usize = 4 << 10;
/// The memory overhead per entry.
const ENTRY_BYTES: usize = 96;
/// The expected entry size, used to estimate the cache's capacity.
const TYPICAL_ENTRY_BYTES: usize = 512;

static HASHER: LazyLock<DefaultHashBuilder> = LazyLock::new(DefaultHashBuilder::default);

/// Returns the hash that identifies `key` in this process.
pub(super) fn hash(key: &[u8]) -> u64 {
    HASHER.hash_one(key)
}

/// A key followed by its value. They share one allocation with the reference count, which minimises CPU cache misses.
#[derive(Clone)]
struct Entry {
    bytes: Arc<[u8]>,
    key_bytes: usize,
}

/// Exposes the entry's value.
impl AsRef<[u8]> for Entry {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[self.key_bytes..]
    }
}

/// A key and its large value.
type Large = (Box<[u8]>, Box<[u8]>);

struct LargeValue(Arc<Large>);

impl AsRef<[u8]> for LargeValue {
    fn as_ref(&self) -> &[u8] {
        &self.0.1
    }
}

#[derive(Clone)]
struct ByBytes;

impl Weighter<u64, Entry> for ByBytes {
    fn weight(&self, _: &u64, entry: &Entry) -> u64 {
        (entry.bytes.len() + ENTRY_BYTES) as u64
    }
}

#[derive(Default)]
struct Stripe {
    /// The number of writes in progress.
    writing: u32,
    /// The number of finished writes.
    changes: u64,
    /// RocksDB's sequence number after the last finished write.
    sequence: u64,
    /// The most recently read large value in this stripe. It is cleared when a write begins.
    large: Weak<Large>,
}

impl Stripe {
    fn begin_write(&mut self) {
        self.writing += 1;
        self.large = Weak::new();
    }
}

pub(super) struct RowCache {
    entries: Cache<u64, Entry, ByBytes>,
    stripes: Box<[Mutex<Stripe>]>,
}

/// Issued on a cache miss. It allows the reader to insert the value that it then reads from the store.
pub(super) struct Ticket {
    hash: u64,
    /// The change count of the key's lock stripe at the time of the cache miss, or `None` if a write to that stripe was
    /// in progress.
    changes: Option<u64>,
}

/// The keys that a batch modifies.
#[derive(Default)]
pub(super) struct WriteSet {
    /// The hashes of single keys.
    pub(super) keys: Vec<u64>,
    /// True if the write modifies whole key ranges. Such a write invalidates the entire cache.
    pub(super) ranges: bool,
}

/// A guard that marks a write as in progress for as long as the guard exists.
pub(super) struct WriteGuard<'a> {
    cache: &'a RowCache,
    written: WriteSet,
    /// RocksDB's sequence number after the write. The writer sets it before it drops the guard.
    pub(super) sequence: u64,
}

impl RowCache {
    pub(super) fn new(bytes: usize) -> Self {
        let entries = Cache::with_weighter(bytes / TYPICAL_ENTRY_BYTES, bytes as u64, ByBytes);
        Self { entries, stripes: (0..STRIPES).map(|_| Mutex::default()).collect() }
    }

    /// Returns the memory used by cached entries in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.entries.weight()
    }

    pub(super) fn hits(&self) -> u64 {
        self.entries.hits()
    }

    pub(super) fn misses(&self) -> u64 {
        self.entries.misses()
    }

    /// Returns the cached value of `key`, or on a miss a ticket for inserting it.
    pub(super) fn get(&self, key: &[u8]) -> Result<Bytes, Ticket> {
        let hash = hash(key);
        if let Some(entry) = self.entries.get(&hash)
            && entry.bytes[..entry.key_bytes] == *key
        {
            return Ok(Bytes::from_owner(entry));
        }
        let stripe = self.stripe(hash).lock();
        if let Some(large) = stripe.large.upgrade().filter(|large| *large.0 == *key) {
            return Ok(Bytes::from_owner(LargeValue(large)));
        }
        Err(Ticket { hash, changes: (stripe.writing == 0).then_some(stripe.changes) })
    }

    /// Like [`Self::get`], but for the snapshot with this sequence number. Returns `None` if the key may have been
    /// written since that snapshot.
    pub(super) fn get_at(&self, key: &[u8], sequence: u64) -> Option<Result<Bytes, Ticket>> {
        let found = self.get(key);
        // This check must follow the lookup, which could otherwise find the value of a later write.
        let stripe = self.stripe(hash(key)).lock();
        (stripe.writing == 0 && stripe.sequence <= sequence).then_some(found)
    }

    /// Returns a copy of a value read from the store. The value is also cached, unless a write to the key's lock stripe
    /// overlapped the read for which `ticket` was issued.
    pub(super) fn insert(&self, ticket: &Ticket, key: &[u8], value: &[u8]) -> Bytes {
        if ticket.changes.is_none() {
            return Bytes::copy_from_slice(value);
        }
        if value.len() > MAX_VALUE_BYTES {
            let large = Arc::new((key.into(), value.into()));
            if let Some(mut stripe) = self.unchanged_stripe(ticket) {
                stripe.large = Arc::downgrade(&large);
            }
            return Bytes::from_owner(LargeValue(large));
        }
        let entry = Entry { bytes: [key, value].concat().into(), key_bytes: key.len() };
        let value = Bytes::from_owner(entry.clone());
        // Hold the stripe's lock during the insert. A concurrent write then begins only after the insert, and evicts
        // the entry.
        if let Some(_stripe) = self.unchanged_stripe(ticket) {
            self.entries.insert(ticket.hash, entry);
        }
        value
    }

    /// Invalidates the keys of a write. Call this before the write, and hold the guard until the write succeeds or
    /// fails.
    pub(super) fn begin(&self, written: WriteSet) -> WriteGuard<'_> {
        for hash in &written.keys {
            let mut stripe = self.stripe(*hash).lock();
            stripe.begin_write();
            self.entries.remove(hash);
        }
        if written.ranges {
            self.stripes.iter().for_each(|stripe| stripe.lock().begin_write());
            self.entries.clear();
        }
        WriteGuard { cache: self, written, sequence: u64::MAX }
    }

    /// Locks the ticket's stripe if no write to that stripe has begun since the ticket was issued.
    fn unchanged_stripe(&self, ticket: &Ticket) -> Option<MutexGuard<'_, Stripe>> {
        let stripe = self.stripe(ticket.hash).lock();
        (stripe.writing == 0 && Some(stripe.changes) == ticket.changes).then_some(stripe)
    }

    fn stripe(&self, hash: u64) -> &Mutex<Stripe> {
        &self.stripes[(hash % STRIPES) as usize]
    }
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        let end = |stripe: &Mutex<Stripe>| {
            let mut stripe = stripe.lock();
            stripe.writing -= 1;
            stripe.changes += 1;
            stripe.sequence = stripe.sequence.max(self.sequence);
        };
        self.written.keys.iter().for_each(|hash| end(self.cache.stripe(*hash)));
        if self.written.ranges {
            self.cache.stripes.iter().for_each(end);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache() -> RowCache {
        RowCache::new(1 << 20)
    }

    fn single(key: &[u8]) -> WriteSet {
        WriteSet { keys: vec![hash(key)], ranges: false }
    }

    /// Reads through the cache as if the store contained `value`.
    fn read(cache: &RowCache, key: &[u8], value: &[u8]) -> Bytes {
        cache.get(key).unwrap_or_else(|ticket| cache.insert(&ticket, key, value))
    }

    fn is_cached(cache: &RowCache, key: &[u8]) -> bool {
        cache.get(key).is_ok()
    }

    #[test]
    fn writes_that_end_out_of_order_keep_the_highest_sequence() {
        let cache = cache();
        let [mut first, mut second] = [(); 2].map(|()| cache.begin(WriteSet { keys: Vec::new(), ranges: true }));
        (first.sequence, second.sequence) = (5, 9);
        drop((second, first));
        assert_eq!([8, 9].map(|sequence| cache.get_at(b"k", sequence).is_some()), [false, true]);
    }

    #[test]
    fn value_is_cached_until_written() {
        let cache = cache();
        assert_eq!(read(&cache, b"a", b"1"), "1");
        assert_eq!(read(&cache, b"b", b"x"), "x");
        assert_eq!(read(&cache, b"a", b"ignored"), "1");
        drop(cache.begin(single(b"a")));
        assert!(!is_cached(&cache, b"a") && is_cached(&cache, b"b"));
        assert_eq!(read(&cache, b"a", b"2"), "2");
        drop(cache.begin(WriteSet { keys: Vec::new(), ranges: true }));
        assert!(!is_cached(&cache, b"a") && !is_cached(&cache, b"b"));
    }

    #[test]
    fn read_overlapping_a_write_is_not_cached() {
        for written in [|| single(b"a"), || WriteSet { keys: Vec::new(), ranges: true }] {
            let cache = cache();
            let early = cache.get(b"a").expect_err("a cache miss");
            let writing = cache.begin(written());
            assert_eq!(cache.insert(&early, b"a", b"old"), "old");
            assert!(!is_cached(&cache, b"a"), "during the write");
            let meanwhile = cache.get(b"a").expect_err("a cache miss");
            drop(writing);
            assert_eq!(cache.insert(&early, b"a", b"old"), "old");
            assert_eq!(cache.insert(&meanwhile, b"a", b"old"), "old");
            assert!(!is_cached(&cache, b"a"), "after the write");
            assert_eq!(read(&cache, b"a", b"new"), "new");
            assert!(is_cached(&cache, b"a"));
        }
    }

    #[test]
    fn readers_share_a_large_value_until_it_is_written() {
        for written in [|| single(b"a"), || WriteSet { keys: Vec::new(), ranges: true }] {
            let (cache, value) = (cache(), vec![7; 1 << 20]);
            let overtaken = cache.get(b"a").expect_err("a cache miss");
            let first = read(&cache, b"a", &value);
            assert_eq!(read(&cache, b"a", &value).as_ptr(), first.as_ptr());
            drop(cache.begin(written()));
            let _old = cache.insert(&overtaken, b"a", &value);
            assert!(!is_cached(&cache, b"a"));
        }
    }

    #[test]
    fn size_is_bounded_and_large_values_are_not_cached() {
        let cache = cache();
        let value = vec![7; MAX_VALUE_BYTES];
        for number in 0..4096_u32 {
            read(&cache, &number.to_be_bytes(), &value);
        }
        assert!(cache.entries.weight() <= 1 << 20);
        assert!((0..4096_u32).any(|number| is_cached(&cache, &number.to_be_bytes())));
        let large = vec![7; MAX_VALUE_BYTES + 1];
        assert_eq!(read(&cache, b"large", &large), large);
        assert!(!is_cached(&cache, b"large"));
    }

    #[test]
    fn hash_collision_is_a_miss() {
        let cache = cache();
        let entry = Entry { bytes: Arc::new(*b"b1"), key_bytes: 1 };
        cache.entries.insert(hash(b"a"), entry);
        assert!(!is_cached(&cache, b"a"));
    }
}
