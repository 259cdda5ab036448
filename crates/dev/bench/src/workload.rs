//! Generates the keys, values and operations of a load.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use rand::distr::Alphanumeric;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng, RngExt, SeedableRng};

/// Digits in a key number. The fixed width gives all requests of one kind the same length.
pub const KEY_DIGITS: usize = 8;
/// Prefix of every key.
pub const KEY_PREFIX: &str = "bench-";
/// Maximum number of keys that [`KEY_DIGITS`] digits can represent.
pub const MAX_KEYS: u64 = 100_000_000;

/// The two operations measured.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, serde::Serialize, serde::Deserialize, clap::ValueEnum,
)]
#[serde(rename_all = "UPPERCASE")]
pub enum Op {
    /// A write.
    Put,
    /// A linearizable read.
    Get,
}

impl std::fmt::Display for Op {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.pad(match self {
            Self::Put => "PUT",
            Self::Get => "GET",
        })
    }
}

/// Key count, value size and operation mix of a load.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// Number of distinct keys, which are chosen uniformly.
    pub keys: u64,
    /// The size of every value, in bytes.
    pub value_bytes: usize,
    /// Percentage of operations that are writes.
    pub put_percent: u8,
}

/// A list of requests, each an operation and a key number.
pub type Trace = Arc<[(Op, u64)]>;

/// The rule for choosing the next key.
#[derive(Debug)]
pub enum KeyOrder {
    /// Chooses uniformly from all keys.
    Random,
    /// Chooses uniformly from the listed keys.
    FromSet(Arc<[u64]>),
    /// Chooses uniformly from the listed requests, which also determine the operation.
    FromTrace(Trace),
    /// Writes every key once. The counter holds the number of the next key that no worker has taken yet.
    EachOnce(AtomicU64),
}

/// One worker's source of operations.
pub struct OpSource {
    rng: SmallRng,
    workload: Workload,
}

impl OpSource {
    /// Creates a randomly seeded source of operations. With a fixed seed, a run would repeat the previous run's keys,
    /// which the servers have cached.
    pub fn new(workload: Workload) -> Self {
        Self { rng: SmallRng::from_rng(&mut rand::rng()), workload }
    }

    /// Returns the next operation and key, or `None` when [`KeyOrder::EachOnce`] has no keys left.
    pub fn next(&mut self, order: &KeyOrder) -> Option<(Op, u64)> {
        match order {
            KeyOrder::Random => Some((self.op(), self.rng.random_range(0..self.workload.keys))),
            KeyOrder::FromSet(keys) => Some((self.op(), keys[self.rng.random_range(0..keys.len())])),
            KeyOrder::FromTrace(trace) => trace.choose(&mut self.rng).copied(),
            KeyOrder::EachOnce(next) => {
                let key = next.fetch_add(1, Ordering::Relaxed);
                (key < self.workload.keys).then_some((Op::Put, key))
            }
        }
    }

    fn op(&mut self) -> Op {
        if self.rng.random_range(0..100) < self.workload.put_percent { Op::Put } else { Op::Get }
    }

    /// Returns an incompressible value.
    pub fn value(&mut self) -> Vec<u8> {
        let mut value = vec![0; self.workload.value_bytes];
        self.rng.fill_bytes(&mut value);
        value
    }

    /// Refills `value` with random bytes, so that compression cannot exploit repetition between successive values.
    pub fn vary(&mut self, value: &mut [u8]) {
        self.rng.fill_bytes(value);
    }
}

/// Writes `key` into `digits` as a zero-padded decimal number.
pub fn write_digits(digits: &mut [u8], mut key: u64) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (key % 10) as u8;
        key /= 10;
    }
}

/// Returns the key for a key number.
pub fn key_text(key: u64) -> String {
    format!("{KEY_PREFIX}{key:0KEY_DIGITS$}")
}

/// The content of generated values. JSON responses carry text verbatim and binary values as base64.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Values {
    /// Random letters and digits.
    Text,
    /// Random bytes.
    Binary,
}

impl Values {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Binary => "binary",
        }
    }

    /// Returns a key for the scan benchmarks. Each kind of value has its own partition.
    pub(crate) fn key(self, number: u64) -> String {
        format!("{}/{number:08}", self.name())
    }

    /// Generates a random value of the given size.
    pub fn value(self, bytes: usize) -> Bytes {
        let mut value = vec![0; bytes];
        match self {
            Self::Text => value.fill_with(|| rand::rng().sample(Alphanumeric)),
            Self::Binary => rand::rng().fill_bytes(&mut value),
        }
        value.into()
    }
}

/// Draws `count` key numbers below `keys`. The frequency of the k-th most popular key is roughly proportional to 1/k.
pub(crate) fn zipf(keys: u64, count: usize) -> Arc<[u64]> {
    let draw = |_| ((keys + 1) as f64).powf(rand::rng().random()) as u64;
    // Spread the popular keys, because adjacent keys would share pages in etcd. The factor is a prime above the maximum
    // key count, so different ranks map to different keys.
    (0..count).map(draw).map(|rank| rank * 2_147_483_647 % keys).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORKLOAD: Workload = Workload { keys: 100, value_bytes: 256, put_percent: 30 };

    #[test]
    fn operations_match_the_workload() {
        let mut source = OpSource::new(WORKLOAD);
        let mut seen = [false; 100];
        let mut puts = 0;
        for _ in 0..10_000 {
            let (op, key) = source.next(&KeyOrder::Random).unwrap();
            puts += i32::from(op == Op::Put);
            seen[key as usize] = true;
        }
        assert!((2_700..3_300).contains(&puts), "{puts} writes of 10,000 at 30 %");
        assert!(seen.iter().all(|&seen| seen));
    }

    #[test]
    fn each_once_gives_every_key_to_exactly_one_worker() {
        let order = KeyOrder::EachOnce(AtomicU64::new(0));
        let mut workers = [OpSource::new(WORKLOAD), OpSource::new(WORKLOAD)];
        let mut keys: Vec<u64> = Vec::new();
        while let Some((op, key)) = workers[keys.len() % 2].next(&order) {
            assert_eq!(op, Op::Put);
            keys.push(key);
        }
        assert_eq!(keys, (0..100).collect::<Vec<_>>());
    }

    #[test]
    fn key_set_restricts_the_keys() {
        let order = KeyOrder::FromSet([7, 1_000].into());
        let mut source = OpSource::new(WORKLOAD);
        let seen: std::collections::BTreeSet<u64> =
            (0..100).filter_map(|_| source.next(&order)).map(|(_, key)| key).collect();
        assert_eq!(seen.into_iter().collect::<Vec<_>>(), [7, 1_000]);
    }

    #[test]
    fn digits_and_text_agree() {
        let mut digits = [b'x'; KEY_DIGITS];
        write_digits(&mut digits, 1_234);
        assert_eq!(key_text(1_234).as_bytes(), [KEY_PREFIX.as_bytes(), &digits].concat());
    }

    #[test]
    fn workers_differ_and_values_vary() {
        let (mut one, mut two) = (OpSource::new(WORKLOAD), OpSource::new(WORKLOAD));
        let mut value = one.value();
        assert_eq!(value.len(), 256);
        assert_ne!(value, two.value());
        let before = value.clone();
        one.vary(&mut value);
        assert_ne!(value, before);
        one.vary(&mut []);
    }

    #[test]
    fn zipf_top_square_root_gets_half_of_the_requests() {
        let mut counts = std::collections::BTreeMap::new();
        for key in zipf(10_000, 200_000).iter() {
            *counts.entry(*key).or_insert(0) += 1;
        }
        assert!(counts.len() > 9_000 && counts.keys().all(|key| *key < 10_000));
        let mut counts: Vec<u32> = counts.into_values().collect();
        counts.sort_unstable();
        assert!((97_000..103_000).contains(&counts.iter().rev().take(100).sum::<u32>()));
    }
}
