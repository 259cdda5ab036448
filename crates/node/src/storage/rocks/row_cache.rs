//! Values that were read lately, whole: found at once, where the tables cost a search in each.
//!
//! What is kept is what the store holds, at every moment. A reader keeps what it found only if no write of that key began or ended
//! since before it looked:
//!
//! ```text
//! reader                                writer
//!  | notes the stripe's changes: 7       |
//!  | reads the store                     | begins: forgets the key, and nobody keeps it
//!  |                                     | writes
//!  |                                     | ends: 8 changes
//!  | may keep it only if still 7         |
//! ```
//!
//! Keys share stripes and are known by their hash. That two have the same costs a search, never a wrong value: an entry holds its key.
//!
//! A large value is not cached, but concurrent readers share it: its stripe refers to it while any reader holds it.

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quick_cache::sync::Cache;
use quick_cache::{DefaultHashBuilder, Weighter};
use std::hash::BuildHasher;
use std::sync::{Arc, LazyLock, Weak};

/// Keys are dealt to so many stripes.
const STRIPES: u64 = 1 << 12;
/// The largest value that is kept: of larger ones the search is the lesser part.
const MOST_VALUE_BYTES: usize = 4 << 10;
/// What an entry takes beside key and value.
const ENTRY_BYTES: usize = 96;
/// The size of an entry that room is made for at the start.
const USUAL_ENTRY_BYTES: usize = 512;

/// By this keys are known in this process.
static HASHER: LazyLock<DefaultHashBuilder> = LazyLock::new(DefaultHashBuilder::default);

/// The hash that a key is known by.
pub(super) fn hash(key: &[u8]) -> u64 {
    HASHER.hash_one(key)
}

/// A key with its value behind it. The count of references lies beside the key: finding an entry takes few trips to memory.
#[derive(Clone)]
struct Entry {
    bytes: Arc<[u8]>,
    key_bytes: usize,
}

/// Its value.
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
    /// Writes under way.
    writing: u32,
    /// Writes that have ended.
    changes: u64,
    /// The large value that was read last, unless a write has begun since.
    large: Weak<Large>,
}

impl Stripe {
    fn begin_write(&mut self) {
        self.writing += 1;
        self.large = Weak::new();
    }
}

/// The cache.
pub(super) struct RowCache {
    entries: Cache<u64, Entry, ByBytes>,
    stripes: Box<[Mutex<Stripe>]>,
}

/// Lets a reader keep what it finds in the store from now on.
pub(super) struct Ticket {
    hash: u64,
    /// The stripe's changes; `None` while it is written.
    changes: Option<u64>,
}

/// What a batch writes.
#[derive(Default)]
pub(super) struct Written {
    /// The hashes of single keys.
    pub(super) keys: Vec<u64>,
    /// Ranges too: any key may be among them.
    pub(super) ranges: bool,
}

/// A write under way; it ends with this.
pub(super) struct Writing<'a> {
    cache: &'a RowCache,
    written: Written,
}

impl RowCache {
    pub(super) fn new(bytes: usize) -> Self {
        let entries = Cache::with_weighter(bytes / USUAL_ENTRY_BYTES, bytes as u64, ByBytes);
        Self { entries, stripes: (0..STRIPES).map(|_| Mutex::default()).collect() }
    }

    /// Bytes of what is kept.
    pub(super) fn bytes(&self) -> u64 {
        self.entries.weight()
    }

    /// How often something was found.
    pub(super) fn hits(&self) -> u64 {
        self.entries.hits()
    }

    /// How often it was not.
    pub(super) fn misses(&self) -> u64 {
        self.entries.misses()
    }

    /// What the store holds of `key`, or leave to keep it once it is found there.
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

    /// Makes a value that was found in the store one's own, and keeps it for others.
    pub(super) fn keep(&self, ticket: &Ticket, key: &[u8], value: &[u8]) -> Bytes {
        if ticket.changes.is_none() {
            return Bytes::copy_from_slice(value);
        }
        if value.len() > MOST_VALUE_BYTES {
            let large = Arc::new((key.into(), value.into()));
            if let Some(mut stripe) = self.unchanged_stripe(ticket) {
                stripe.large = Arc::downgrade(&large);
            }
            return Bytes::from_owner(LargeValue(large));
        }
        let entry = Entry { bytes: [key, value].concat().into(), key_bytes: key.len() };
        let value = Bytes::from_owner(entry.clone());
        // Held until it is in: a write that begins now has to find it.
        if let Some(_stripe) = self.unchanged_stripe(ticket) {
            self.entries.insert(ticket.hash, entry);
        }
        value
    }

    /// To be called before a write, and held until it has ended, well or not.
    pub(super) fn begin(&self, written: Written) -> Writing<'_> {
        for hash in &written.keys {
            let mut stripe = self.stripe(*hash).lock();
            stripe.begin_write();
            self.entries.remove(hash);
        }
        if written.ranges {
            self.stripes.iter().for_each(|stripe| stripe.lock().begin_write());
            self.entries.clear();
        }
        Writing { cache: self, written }
    }

    /// Locks the ticket's stripe if no write has begun there since the ticket was issued.
    fn unchanged_stripe(&self, ticket: &Ticket) -> Option<MutexGuard<'_, Stripe>> {
        let stripe = self.stripe(ticket.hash).lock();
        (stripe.writing == 0 && Some(stripe.changes) == ticket.changes).then_some(stripe)
    }

    fn stripe(&self, hash: u64) -> &Mutex<Stripe> {
        &self.stripes[(hash % STRIPES) as usize]
    }
}

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        let end = |stripe: &Mutex<Stripe>| {
            let mut stripe = stripe.lock();
            stripe.writing -= 1;
            stripe.changes += 1;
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

    fn single(key: &[u8]) -> Written {
        Written { keys: vec![hash(key)], ranges: false }
    }

    /// Reads as the store does that holds `value`.
    fn read(cache: &RowCache, key: &[u8], value: &[u8]) -> Bytes {
        cache.get(key).unwrap_or_else(|ticket| cache.keep(&ticket, key, value))
    }

    fn is_kept(cache: &RowCache, key: &[u8]) -> bool {
        cache.get(key).is_ok()
    }

    #[test]
    fn what_was_read_is_kept_until_it_is_written() {
        let cache = cache();
        assert_eq!(read(&cache, b"a", b"1"), "1");
        assert_eq!(read(&cache, b"b", b"x"), "x");
        assert_eq!(read(&cache, b"a", b"of no use"), "1");
        drop(cache.begin(single(b"a")));
        assert!(!is_kept(&cache, b"a") && is_kept(&cache, b"b"));
        assert_eq!(read(&cache, b"a", b"2"), "2");
        drop(cache.begin(Written { keys: Vec::new(), ranges: true }));
        assert!(!is_kept(&cache, b"a") && !is_kept(&cache, b"b"));
    }

    #[test]
    fn a_reader_that_a_write_overtakes_keeps_nothing() {
        for written in [|| single(b"a"), || Written { keys: Vec::new(), ranges: true }] {
            let cache = cache();
            let early = cache.get(b"a").expect_err("nothing is kept");
            let writing = cache.begin(written());
            assert_eq!(cache.keep(&early, b"a", b"old"), "old");
            assert!(!is_kept(&cache, b"a"), "while it is written");
            let meanwhile = cache.get(b"a").expect_err("nothing is kept");
            drop(writing);
            assert_eq!(cache.keep(&early, b"a", b"old"), "old");
            assert_eq!(cache.keep(&meanwhile, b"a", b"old"), "old");
            assert!(!is_kept(&cache, b"a"), "after it was written");
            assert_eq!(read(&cache, b"a", b"new"), "new");
            assert!(is_kept(&cache, b"a"));
        }
    }

    #[test]
    fn readers_share_a_large_value_until_it_is_written() {
        for written in [|| single(b"a"), || Written { keys: Vec::new(), ranges: true }] {
            let (cache, value) = (cache(), vec![7; 1 << 20]);
            let overtaken = cache.get(b"a").expect_err("nothing is kept");
            let first = read(&cache, b"a", &value);
            assert_eq!(read(&cache, b"a", &value).as_ptr(), first.as_ptr());
            drop(cache.begin(written()));
            let _old = cache.keep(&overtaken, b"a", &value);
            assert!(!is_kept(&cache, b"a"));
        }
    }

    #[test]
    fn room_is_bounded_and_large_values_take_none() {
        let cache = cache();
        let value = vec![7; MOST_VALUE_BYTES];
        for number in 0..4096_u32 {
            read(&cache, &number.to_be_bytes(), &value);
        }
        assert!(cache.entries.weight() <= 1 << 20);
        assert!((0..4096_u32).any(|number| is_kept(&cache, &number.to_be_bytes())));
        let large = vec![7; MOST_VALUE_BYTES + 1];
        assert_eq!(read(&cache, b"large", &large), large);
        assert!(!is_kept(&cache, b"large"));
    }

    #[test]
    fn another_key_of_the_same_hash_is_not_taken_for_it() {
        let cache = cache();
        let entry = Entry { bytes: Arc::new(*b"b1"), key_bytes: 1 };
        cache.entries.insert(hash(b"a"), entry);
        assert!(!is_kept(&cache, b"a"));
    }
}
