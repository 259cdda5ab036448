//! Names the keys and partitions that get most of a busy replica's reads and writes.

use parking_lot::Mutex;
use scatter_core::ring::{Key, KeyRange};
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The operations per second from which a replica is sampled.
const BUSY_PER_SECOND: u64 = 50;

/// The maximum number of sampled reads, and of sampled writes. A share is then off by at most 3 % (one standard
/// deviation).
const MAX_SAMPLES: usize = 256;

/// Fewer samples of a kind yield no shares.
const MIN_SAMPLES: usize = 16;

/// Older samples are ignored.
const MAX_AGE: Duration = Duration::from_secs(60);

/// The maximum number of listed keys, and of listed partitions.
const MAX_HOT: usize = scatter_status::MAX_HOT as usize;

/// The share of the reads or of the writes from which a name is listed, in thousandths.
const MIN_PERMILLE: u32 = 50;

/// The kind of a sampled request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Access {
    Read,
    Write,
}

/// A key or partition, with its shares of the reads and of the writes in thousandths.
pub type HotName = (Vec<u8>, [u32; 2]);

/// The latest sampled requests of one replica.
#[derive(Default, Debug)]
pub struct HotKeys {
    is_busy: AtomicBool,
    samples: Mutex<[VecDeque<(Instant, Key)>; 2]>,
}

impl HotKeys {
    /// Starts or ends the sampling, according to the replica's operations in the last second.
    pub fn set_rate(&self, per_second: u64) {
        let is_busy = per_second >= BUSY_PER_SECOND;
        if self.is_busy.swap(is_busy, Ordering::Relaxed) && !is_busy {
            *self.samples.lock() = Default::default();
        }
    }

    /// Samples one request in eight. `number` counts the requests, and is hashed so that no periodic workload escapes.
    #[inline]
    pub(super) fn record(&self, access: Access, number: u64, key: impl FnOnce() -> Option<Key>) {
        if self.is_busy.load(Ordering::Relaxed)
            && number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 61 == 0
            && let Some(mut samples) = self.samples.try_lock()
            && let Some(key) = key()
        {
            let samples = &mut samples[access as usize];
            if samples.len() == MAX_SAMPLES {
                samples.pop_front();
            }
            samples.push_back((Instant::now(), key));
        }
    }

    /// Returns the hottest partitions and the hottest keys in `range`, or `None` for a quiet replica. A key without a
    /// slash counts for no partition, whose name would disclose the key.
    #[must_use]
    pub fn hottest(&self, range: &KeyRange) -> Option<[Vec<HotName>; 2]> {
        let mut samples = self.is_busy.load(Ordering::Relaxed).then(|| self.samples.lock().clone())?;
        let oldest = Instant::now().checked_sub(MAX_AGE);
        for samples in &mut samples {
            samples.retain(|(at, key)| Some(*at) >= oldest && range.contains(&key.position()));
        }
        let rank = |name: fn(&Key) -> Option<&[u8]>| {
            let mut counts = BTreeMap::<&[u8], [usize; 2]>::new();
            for (kind, samples) in samples.iter().enumerate().filter(|(_, samples)| samples.len() >= MIN_SAMPLES) {
                samples.iter().filter_map(|(_, key)| name(key)).for_each(|it| counts.entry(it).or_default()[kind] += 1);
            }
            let shares = |counts: [usize; 2]| [0, 1].map(|at| (counts[at] * 1000 / samples[at].len().max(1)) as u32);
            let mut hot: Vec<_> = counts.into_iter().map(|(name, counts)| (name, shares(counts))).collect();
            hot.retain(|(_, [reads, writes])| *reads.max(writes) >= MIN_PERMILLE);
            hot.sort_by_key(|(_, [reads, writes])| Reverse(*reads.max(writes)));
            hot.into_iter().take(MAX_HOT).map(|(name, shares)| (name.to_vec(), shares)).collect()
        };
        Some([rank(|key| key.bytes().contains(&b'/').then(|| key.partition())), rank(|key| Some(key.bytes()))])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_replica_names_its_hot_key_and_partitions() {
        let hot = HotKeys::default();
        hot.record(Access::Write, 0, || unreachable!("a quiet replica takes no samples"));
        hot.set_rate(BUSY_PER_SECOND);
        for number in 0..10_000 {
            let written = if number % 4 == 0 { format!("w/{number}") } else { "w/hot".to_owned() };
            hot.record(Access::Write, number, || Key::new(written).ok());
            hot.record(Access::Read, number, || Key::new(format!("r/{number}")).ok());
        }
        let [partitions, keys] = hot.hottest(&KeyRange::whole()).unwrap();
        assert_eq!(partitions, [(b"r".to_vec(), [1000, 0]), (b"w".to_vec(), [0, 1000])]);
        assert!(matches!(&keys[..], [(name, [0, 700..=800])] if name == b"w/hot"), "{keys:?}");
        hot.set_rate(BUSY_PER_SECOND - 1);
        assert_eq!(hot.hottest(&KeyRange::whole()), None);
    }
}
