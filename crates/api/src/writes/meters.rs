//! Measures the prefixes with a quota in the background. A write only reads the latest result.
//!
//! A prefix has a meter and a task while it is being written or is above its quota. A prefix without a meter counts as
//! below its quota.

use super::names::{Names, Origin};
use crate::backend::{Backend, Usage, UsageRequest};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use scatter_auth::{Authorized, Caller, Quota};
use scatter_protocol::ring::Key;
use scatter_service::metrics::Counters;
use scatter_service::{Kind, Problem, WriteOutcome};
use serde::Serialize;
use serde_json::json;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

/// The maximum number of meters. A further prefix is measured by its first write after another meter has ended.
const MAX_METERS: usize = 16_384;

/// The maximum number of measurements in flight. Prefixes whose last measurement failed have a limit of their own, so
/// that their timeouts do not delay the others.
const MAX_MEASUREMENTS: usize = 128;
const MAX_RETRIES: usize = 32;

const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between the measurements of an empty prefix. It shrinks with the room, down to [`FULL_PAUSE`].
const EMPTY_PAUSE: Duration = Duration::from_millis(1500);
const FULL_PAUSE: Duration = Duration::from_millis(500);

/// The pause while this program has written less than [`QUIET_SHARE`] of the remaining room. Without it, measuring many
/// lightly written prefixes would add about a tenth to the cost of their writes.
const QUIET_PAUSE: Duration = Duration::from_secs(8);
const QUIET_SHARE: f64 = 0.01;

/// The pause once this program has written [`HURRY_SHARE`] of the remaining room.
const HURRIED_PAUSE: Duration = Duration::from_millis(100);
const HURRY_SHARE: f64 = 0.1;

/// The share of the last known room that this program must have written before an estimate can start refusals.
const PLAUSIBLE_SHARE: f64 = 0.1;

/// The time after the last write for which a prefix is measured, because a measurement can miss the newest writes.
const LINGER: Duration = Duration::from_secs(3);

/// The pause for a prefix that is above its quota and no longer written. Its next write then meets no stale refusal.
const IDLE_PAUSE: Duration = Duration::from_secs(4);

/// The time without writes after which such a prefix is forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(3600);

/// A number of keys and their size.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Amount {
    keys: u64,
    bytes: u64,
}

impl Amount {
    /// Returns the most that a put can add.
    pub(super) fn of_put(key: &Key, value_bytes: usize) -> Self {
        Self { keys: 1, bytes: (key.bytes().len() + value_bytes) as u64 }
    }

    const fn plus(self, other: Self) -> Self {
        Self { keys: self.keys + other.keys, bytes: self.bytes + other.bytes }
    }
}

/// A prefix whose latest measurement has reached its quota.
pub(super) struct Excess {
    prefix: String,
    usage: Amount,
    quota: Quota,
}

impl Excess {
    /// Counts the refusal of a write, and returns its error.
    pub(super) fn refuse(&self, caller: &Caller) -> Problem {
        let Self { prefix, usage, quota } = self;
        caller.count_storage_refusal(prefix);
        let (used, limit, unit) = match quota.keys.filter(|limit| usage.keys >= *limit) {
            Some(limit) => (usage.keys, limit, "keys"),
            None => (usage.bytes, quota.bytes.unwrap_or_default(), "bytes"),
        };
        let detail = format!(
            "the prefix {prefix} has {used} {unit}, and its storage quota is {limit}; delete keys, or raise `{unit}` \
             in the auth file"
        );
        let members = json!({ "prefix": prefix, "usage": usage, "limit": quota });
        Problem::new(Kind::StorageQuota, detail).with_outcome(WriteOutcome::NotApplied).with_members(members)
    }
}

#[derive(Default)]
struct Meter {
    state: Mutex<State>,
    /// Notified when a write has shortened the pause.
    hurry: Notify,
}

#[derive(Default)]
struct State {
    /// The quota as of the latest write.
    quota: Quota,
    /// The result of the latest accepted measurement.
    usage: Option<Amount>,
    /// The writes that `usage` may lack.
    unmeasured: Amount,
    /// The writes since the start of the latest measurement, including refused ones, or `None` without any.
    written: Option<Amount>,
    /// The writes of the period before. The latest measurement may have missed them.
    earlier: Amount,
    /// The pause that the task is waiting out.
    pause: Duration,
}

impl State {
    /// Starts the period of a new measurement. Returns true if the ended period had a write.
    fn start_period(&mut self) -> bool {
        self.earlier = self.written.unwrap_or_default();
        self.written.take().is_some()
    }

    /// Takes the result of a measurement. Returns false for an estimate that is too doubtful to refuse writes.
    ///
    /// An inexact result is usually correct, but can contain a rough share of a split group, with other teams' keys.
    fn accept(&mut self, Usage { keys, bytes, is_exact }: Usage) -> bool {
        let (known, written) = (self.usage.unwrap_or_default(), self.unmeasured);
        let is_plausible = |limit: Option<u64>, found: u64, known: u64, written: u64| {
            limit.is_some_and(|limit| {
                found >= limit && written as f64 >= limit.saturating_sub(known) as f64 * PLAUSIBLE_SHARE
            })
        };
        let is_accepted = is_exact
            || !self.quota.is_exceeded(keys, bytes)
            || is_plausible(self.quota.keys, keys, known.keys, written.keys)
            || is_plausible(self.quota.bytes, bytes, known.bytes, written.bytes);
        if is_accepted {
            self.usage = Some(Amount { keys, bytes });
            self.unmeasured = self.written.unwrap_or_default().plus(self.earlier);
        }
        is_accepted
    }

    fn excess(&self) -> Option<Amount> {
        self.usage.filter(|usage| self.quota.is_exceeded(usage.keys, usage.bytes))
    }

    /// Returns the pause for a prefix that is being written.
    fn active_pause(&self) -> Duration {
        let Some(usage) = self.usage.filter(|_| self.excess().is_none()) else { return FULL_PAUSE };
        let (written, mut free, mut is_quiet) = (self.written.unwrap_or_default().plus(self.earlier), 1.0_f64, true);
        for (limit, used, written) in
            [(self.quota.keys, usage.keys, written.keys), (self.quota.bytes, usage.bytes, written.bytes)]
        {
            let Some(limit) = limit else { continue };
            let room = (limit - used) as f64;
            if written as f64 >= room * HURRY_SHARE {
                return HURRIED_PAUSE;
            }
            free = free.min(room / limit as f64);
            is_quiet &= (written as f64) < room * QUIET_SHARE;
        }
        if is_quiet { QUIET_PAUSE } else { FULL_PAUSE.max(EMPTY_PAUSE.mul_f64(free)) }
    }
}

impl Meter {
    /// Records a write. Returns the usage if it has reached `quota`.
    fn record(&self, quota: Quota, amount: Amount) -> Option<Amount> {
        let mut state = self.state.lock();
        state.written = Some(state.written.unwrap_or_default().plus(amount));
        state.unmeasured = state.unmeasured.plus(amount);
        state.quota = quota;
        let pause = state.active_pause();
        if pause < state.pause {
            state.pause = pause;
            self.hurry.notify_one();
        }
        state.excess()
    }

    /// Waits until the next measurement is due.
    async fn pause(&self, is_idle: bool) {
        let start = Instant::now();
        {
            let mut state = self.state.lock();
            state.pause = if is_idle && state.written.is_none() { IDLE_PAUSE } else { state.active_pause() };
        }
        loop {
            let due = start + self.state.lock().pause;
            if tokio::time::timeout_at(due, self.hurry.notified()).await.is_err() {
                return;
            }
        }
    }
}

/// The meters of one program.
#[derive(Clone)]
pub(super) struct Meters<B>(Arc<Shared<B>>);

struct Shared<B> {
    backend: B,
    meters: RwLock<HashMap<String, Arc<Meter>>>,
    names: Mutex<Names>,
    measurements: Semaphore,
    retries: Semaphore,
    /// The numbers of failed and successful measurements.
    results: Counters,
}

impl<B: Backend> Meters<B> {
    pub(super) fn new(backend: B, results: Counters) -> Self {
        let (measurements, retries) = (Semaphore::new(MAX_MEASUREMENTS), Semaphore::new(MAX_RETRIES));
        let (meters, names) = (RwLock::default(), Mutex::default());
        Self(Arc::new(Shared { backend, meters, names, measurements, retries, results }))
    }

    /// Records that `request` is about to write `key`. Returns the first prefix of the key that exceeds its quota.
    pub(super) fn record<T>(
        &self,
        caller: &Caller,
        request: &Authorized<T>,
        key: &Key,
        amount: Amount,
    ) -> Option<Box<Excess>> {
        if caller.prefixes().is_empty() {
            return None;
        }
        let mut first = None;
        for (prefix, rule) in caller.prefixes().covering(key.bytes()).filter(|(_, rule)| rule.quota.is_set()) {
            let known = self.0.meters.read().get(prefix).map(|meter| meter.record(rule.quota, amount));
            let excess = known.unwrap_or_else(|| self.start(caller, prefix, rule.quota, amount, request.derive(())));
            if let Some(usage) = excess.filter(|_| first.is_none()) {
                first = Some(Box::new(Excess { prefix: prefix.to_owned(), usage, quota: rule.quota }));
            }
        }
        first
    }

    /// Like [`Meter::record`], for a prefix that had no meter.
    fn start(
        &self,
        caller: &Caller,
        prefix: &str,
        quota: Quota,
        amount: Amount,
        grant: Authorized<()>,
    ) -> Option<Amount> {
        if let Some(template) = caller.prefixes().template_of(prefix) {
            let (team, address) = caller.team();
            let origin = Origin { template: template.to_string(), team: team.to_owned(), address };
            if !self.0.names.lock().admit(prefix, origin, Instant::now()) {
                self.0.results.increment(false.into());
                return None;
            }
        }
        let mut meters = self.0.meters.write();
        if let Some(meter) = meters.get(prefix) {
            return meter.record(quota, amount);
        }
        if meters.len() < MAX_METERS {
            let meter = Arc::new(Meter::default());
            meter.record(quota, amount);
            meters.insert(prefix.to_owned(), meter.clone());
            // The measurements must not wait behind the writes that they limit.
            tokio::spawn(self.clone().run(prefix.to_owned(), meter, grant.in_job(false).in_second_flow()));
        }
        None
    }

    async fn run(self, prefix: String, meter: Arc<Meter>, grant: Authorized<()>) {
        let (mut last_write, mut has_failed) = (Instant::now(), false);
        loop {
            let permit = if has_failed { &self.0.retries } else { &self.0.measurements }.acquire().await;
            if meter.state.lock().start_period() {
                last_write = Instant::now();
            }
            let idle = last_write.elapsed();
            let usage = self.measure(&prefix, &grant).await;
            drop(permit);
            has_failed = usage.is_none();
            let may_be_exceeded = {
                let mut state = meter.state.lock();
                let is_doubted = usage.is_some_and(|usage| !state.accept(usage));
                is_doubted || state.excess().is_some()
            };
            if idle >= if may_be_exceeded { FORGET_AFTER } else { LINGER } {
                // Writes record under the lock of the map, so none can go unnoticed.
                let mut meters = self.0.meters.write();
                if meter.state.lock().written.is_none() {
                    meters.remove(&prefix);
                    return;
                }
            }
            meter.pause(idle >= LINGER).await;
        }
    }

    async fn measure(&self, prefix: &str, grant: &Authorized<()>) -> Option<Usage> {
        self.0.names.lock().renew(prefix, Instant::now());
        let deadline = (Instant::now() + MEASUREMENT_TIMEOUT).into();
        let request = UsageRequest { prefix: Bytes::copy_from_slice(prefix.as_bytes()), is_for_quota: true, deadline };
        let usage = self.0.backend.usage(grant.derive(request)).await;
        let usage = usage.inspect_err(|failure| tracing::debug!(prefix, "cannot measure a prefix: {}", failure.detail));
        self.0.results.increment(usage.is_ok().into());
        usage.ok()
    }
}
