//! Per-replica counters that any thread may update or read.

use super::hot_keys::{Access, HotKeys};
use parking_lot::Mutex;
use scatter_core::entry::{Entry, EntryKind};
use scatter_core::policy::{SAMPLES, Sampler, Traffic};
use scatter_core::ring::{Key, Position};
use scatter_core::rng::Rng;
use scatter_core::time::{Instant, LogTime};
use scatter_core::usage::GROWTH_PERIOD;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

/// The statistics of one replica.
#[derive(Debug, Default)]
pub struct ReplicaStats {
    /// The number of user keys.
    pub keys: AtomicU64,
    /// The total size of keys and values in bytes.
    pub bytes: AtomicU64,
    /// The use of the limits on sessions, in thousandths.
    pub session_permille: AtomicU64,
    /// The version of the last operation applied.
    pub revision: AtomicU64,
    /// The number of lanes (client sessions) in the table that deduplicates retried writes.
    pub lanes: AtomicU64,
    /// The number of idempotency records.
    pub idempotency_records: AtomicU64,
    /// The time for which the group remembers an idempotency key, in seconds.
    pub idempotency_horizon: AtomicU64,
    /// The number and total size of the commands applied since the process started.
    writes: AtomicU64,
    write_bytes: AtomicU64,
    /// The number of reads served since the process started.
    reads: AtomicU64,
    /// Rows returned by scans since the process started.
    rows: AtomicU64,
    /// Commands and reads answered in the last full second.
    pub per_second: AtomicU64,
    /// This replica's share of the node's measured load, in thousandths of the node's capacity.
    pub load_permille: AtomicU64,
    /// True while this node leads the group and the group's reads should be spread over all voters.
    pub read_hot: AtomicBool,
    /// The group's replicated clock (log time) at the last applied entry, and the local time at which that entry was
    /// applied.
    clock: Mutex<(LogTime, Instant)>,
    /// The number of write requests received since the process started.
    write_requests: AtomicU64,
    /// A sample of accessed positions, used to find the split point that halves the load.
    sample: Mutex<Sampler>,
    /// The keys of recent requests, while the replica is busy.
    pub hot_keys: HotKeys,
    /// The bytes by which writes have changed the group's size since `growth` was updated.
    grown: AtomicI64,
    /// The average growth in bytes per second, and the time of its last update.
    growth: Mutex<(f64, Instant)>,
}

/// Once the sample is full, one operation in this many is sampled.
const SAMPLE_ONE_IN: u64 = 8;

impl ReplicaStats {
    /// Records the value of the group's replicated clock (log time) at the last applied entry.
    pub fn set_log_time(&self, log_time: LogTime) {
        let mut clock = self.clock.lock();
        if clock.0 != log_time {
            *clock = (log_time, crate::host::clock::instant());
        }
    }

    /// Estimates the current value of the group's replicated clock, which is the timestamp that an entry proposed now
    /// would get.
    #[must_use]
    pub fn log_time(&self) -> LogTime {
        let (log_time, at) = *self.clock.lock();
        log_time.after_micros(crate::host::clock::instant().since(at).as_micros() as u64)
    }

    /// Counts a served read of `key`.
    pub fn on_read(&self, key: &Key) {
        let count = self.reads.fetch_add(1, Ordering::Relaxed);
        self.sample(key, count);
        self.hot_keys.record(Access::Read, count, || Some(key.detached()));
    }

    /// Returns the number of reads served since the process started.
    #[must_use]
    pub fn reads(&self) -> u64 {
        self.reads.load(Ordering::Relaxed)
    }

    /// Counts a page of a scan that began at `position`.
    pub fn on_page(&self, position: &Position, rows: usize) {
        let count = self.reads.fetch_add(1, Ordering::Relaxed);
        self.rows.fetch_add(rows as u64, Ordering::Relaxed);
        self.sample.lock().record(position, &mut Rng::new(count));
        self.hot_keys.record(Access::Read, count, || position.key());
    }

    /// Counts a write request for `key`.
    pub fn on_write(&self, key: &Key) {
        let count = self.write_requests.fetch_add(1, Ordering::Relaxed);
        self.sample(key, count);
        self.hot_keys.record(Access::Write, count, || Some(key.detached()));
    }

    /// Counts a command for a session. `key` only locates the session, so it is never named as a hot key.
    pub fn on_session_command(&self, key: &Key) {
        self.sample(key, self.write_requests.fetch_add(1, Ordering::Relaxed));
    }

    /// Counts the commands of an applied entry.
    pub fn on_applied(&self, entry: &Entry) {
        // The body of a `Commands` entry starts with the number of commands.
        if let (EntryKind::Commands, Some(count)) = (entry.kind, entry.body.first_chunk()) {
            self.writes.fetch_add(u32::from_le_bytes(*count).into(), Ordering::Relaxed);
            self.write_bytes.fetch_add(entry.body.len() as u64, Ordering::Relaxed);
        }
    }

    /// Counts the bytes by which applied writes have changed the group's size.
    pub fn on_grown(&self, bytes: i64) {
        self.grown.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Adds the latest changes of the size to the average growth.
    pub fn update_growth(&self, now: Instant) {
        let (grown, mut growth) = (self.grown.swap(0, Ordering::Relaxed), self.growth.lock());
        let decay = (-now.since(growth.1).div_duration_f64(GROWTH_PERIOD)).exp();
        *growth = (growth.0 * decay + grown as f64 / GROWTH_PERIOD.as_secs_f64(), now);
    }

    /// Returns the group's growth in bytes per second, as an exponential average over [`GROWTH_PERIOD`].
    #[must_use]
    pub fn growth(&self) -> f64 {
        self.growth.lock().0 + self.grown.load(Ordering::Relaxed) as f64 / GROWTH_PERIOD.as_secs_f64()
    }

    /// Returns the request totals since the process started. `member_reads` is the number of follower reads that the
    /// group's other voters have reported.
    #[must_use]
    pub fn traffic(&self, member_reads: u64) -> Traffic {
        let [writes, write_bytes, reads, rows] =
            [&self.writes, &self.write_bytes, &self.reads, &self.rows].map(|counter| counter.load(Ordering::Relaxed));
        Traffic { writes, write_bytes, reads, rows, member_reads }
    }

    fn sample(&self, key: &Key, count: u64) {
        // The key is skipped if the sample is locked, so that sampling never blocks a request.
        if (count < SAMPLES as u64 || count.is_multiple_of(SAMPLE_ONE_IN))
            && let Some(mut sample) = self.sample.try_lock()
        {
            sample.record(&key.position(), &mut Rng::new(count));
        }
    }

    /// Returns a copy of the sample of recent operations.
    #[must_use]
    pub fn sampler(&self) -> Sampler {
        self.sample.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_core::ring::KeyRange;

    #[test]
    fn a_session_is_no_hot_key() {
        let stats = ReplicaStats::default();
        let [session, user] = ["66b4ff22d895548f", "a/b"].map(|name| Key::new(name.to_owned()).unwrap());
        stats.hot_keys.set_rate(1000);
        for _ in 0..1000 {
            stats.on_session_command(&session);
            stats.on_write(&user);
        }
        let [_, keys] = stats.hot_keys.hottest(&KeyRange::whole()).unwrap();
        assert_eq!(keys, [(b"a/b".to_vec(), [0, 1000])]);
    }
}
