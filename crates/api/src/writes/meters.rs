//! Measures the prefixes with a quota in the background. A write only reads the latest result.
//!
//! A prefix has a meter and a task while it is being written or is above its quota. Its first write starts them, and is
//! refused if there is no room for another meter.

use super::names::{self, Names, Origin};
use super::reserve::Reserve;
use crate::backend::{Backend, Failure, Usage, UsageRequest};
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
use tokio::sync::{Mutex as AsyncMutex, Notify, OwnedMutexGuard, Semaphore};
use tokio::time::Instant;

/// The maximum number of meters. The writes of further prefixes are refused until a meter has ended.
const MAX_METERS: usize = 16_384;

/// The maximum number of measurements in flight. Prefixes whose last measurement failed have a limit of their own, so
/// that their timeouts do not delay the others.
const MAX_MEASUREMENTS: usize = 128;
const MAX_RETRIES: usize = 32;

const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(5);

/// The time for which measurements may fail before a prefix can take only the room that it was last known to have. It
/// outlasts an election or a recount.
const FAILURE_GRACE: Duration = Duration::from_secs(30);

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
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub(super) struct Amount {
    pub(super) keys: u64,
    pub(super) bytes: u64,
}

impl Amount {
    /// Returns the most that a put can add.
    pub(super) fn of_put(key: &Key, value_bytes: usize) -> Self {
        Self { keys: 1, bytes: (key.bytes().len() + value_bytes) as u64 }
    }

    pub(super) const fn plus(self, other: Self) -> Self {
        Self { keys: self.keys + other.keys, bytes: self.bytes + other.bytes }
    }

    /// Subtracts down to zero.
    pub(super) const fn minus(self, other: Self) -> Self {
        Self { keys: self.keys.saturating_sub(other.keys), bytes: self.bytes.saturating_sub(other.bytes) }
    }

    /// Keeps only the quantities that `quota` limits.
    pub(super) fn limited_by(self, quota: Quota) -> Self {
        Self { keys: quota.keys.map_or(0, |_| self.keys), bytes: quota.bytes.map_or(0, |_| self.bytes) }
    }
}

/// A prefix that must not grow.
pub(super) struct Excess {
    pub(super) prefix: String,
    quota: Quota,
    cause: Cause,
    meter: Option<Arc<Meter>>,
}

enum Cause {
    /// The latest measurement has reached the quota.
    Full(Amount),
    /// Measurements fail for this reason, and the writes since the last one may have reached the quota.
    Unmeasurable(String),
    /// The server measures too many other prefixes.
    TooManyPrefixes,
}

impl Excess {
    /// Returns the limits that the prefix has or may have reached.
    pub(super) fn reached(&self) -> Quota {
        let (Cause::Full(usage), Quota { keys, bytes }) = (&self.cause, self.quota) else { return self.quota };
        Quota { keys: keys.filter(|limit| usage.keys >= *limit), bytes: bytes.filter(|limit| usage.bytes >= *limit) }
    }

    /// See [`Reserve::lend`]. Only a measured prefix has a reserve.
    pub(super) fn lend(&self, growth: Amount, locks: &[(Key, Amount)]) -> bool {
        let (Cause::Full(usage), Some(meter)) = (&self.cause, &self.meter) else { return false };
        meter.state.lock().reserve.lend(self.quota, *usage, growth, locks)
    }

    /// Waits until no other transaction of this server relies on the sizes of the prefix's keys.
    pub(super) async fn turn(&self) -> Option<OwnedMutexGuard<()>> {
        Some(self.meter.as_ref()?.turn.clone().lock_owned().await)
    }

    /// Counts the refusal of a write, and returns its error.
    pub(super) fn refuse(&self, caller: &Caller) -> Problem {
        let Self { prefix, quota, cause, .. } = self;
        caller.count_storage_refusal(prefix);
        let unenforceable = |kind, why: &str, wait| {
            let detail = format!("the storage quota of {prefix} cannot be enforced, because {why}");
            Problem::new(kind, detail).with_retry_after(Some(wait))
        };
        let problem = match cause {
            Cause::Full(usage) => {
                let (used, limit, unit) = match self.reached().keys {
                    Some(limit) => (usage.keys, limit, "keys"),
                    None => (usage.bytes, quota.bytes.unwrap_or_default(), "bytes"),
                };
                let detail = format!(
                    "the prefix {prefix} has {used} {unit}, and its storage quota is {limit}; delete keys, or raise \
                     `{unit}` in the auth file"
                );
                let members = json!({ "prefix": prefix, "usage": usage, "limit": quota });
                Problem::new(Kind::StorageQuota, detail).with_members(members)
            }
            Cause::Unmeasurable(why) => {
                unenforceable(Kind::Unavailable, &format!("the prefix cannot be measured: {why}"), MEASUREMENT_TIMEOUT)
            }
            Cause::TooManyPrefixes => {
                let why = "this server measures too many other prefixes; write to fewer names, or move the quota to \
                           their common prefix";
                unenforceable(Kind::Quota, why, names::SWEEP_INTERVAL)
            }
        };
        problem.with_outcome(WriteOutcome::NotApplied)
    }
}

#[derive(Default)]
struct Meter {
    state: Mutex<State>,
    /// Notified when a write has shortened the pause.
    hurry: Notify,
    turn: Arc<AsyncMutex<()>>,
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
    /// The time since which all measurements have failed, and the latest error.
    failure: Option<(Instant, String)>,
    reserve: Reserve,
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
            match self.excess() {
                Some(usage) => self.reserve.measured(usage),
                None => self.reserve = Reserve::default(),
            }
        }
        is_accepted
    }

    fn excess(&self) -> Option<Amount> {
        self.usage.filter(|usage| self.quota.is_exceeded(usage.keys, usage.bytes))
    }

    /// Returns the reason why the next write must not enlarge the prefix.
    fn refusal(&self) -> Option<Cause> {
        self.excess().map(Cause::Full).or_else(|| {
            let (_, why) = self.failure.as_ref().filter(|(since, _)| since.elapsed() >= FAILURE_GRACE)?;
            let most = self.usage.unwrap_or_default().plus(self.unmeasured);
            self.quota.is_exceeded(most.keys, most.bytes).then(|| Cause::Unmeasurable(why.clone()))
        })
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
    /// Records a write. Returns the meter and the reason if the prefix must not grow.
    fn record(self: &Arc<Self>, quota: Quota, amount: Amount) -> Option<(Cause, Option<Arc<Self>>)> {
        let mut state = self.state.lock();
        state.quota = quota;
        let refusal = state.refusal();
        state.written = Some(state.written.unwrap_or_default().plus(amount));
        state.unmeasured = state.unmeasured.plus(amount);
        let pause = state.active_pause();
        if pause < state.pause {
            state.pause = pause;
            self.hurry.notify_one();
        }
        refusal.map(|cause| (cause, Some(self.clone())))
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

    /// Records that `request` is about to write `key`. Returns the prefixes of the key that must not grow.
    pub(super) fn record<T>(&self, caller: &Caller, request: &Authorized<T>, key: &Key, amount: Amount) -> Vec<Excess> {
        let mut all = Vec::new();
        if caller.prefixes().is_empty() {
            return all;
        }
        for (prefix, rule) in caller.prefixes().covering(key.bytes()).filter(|(_, rule)| rule.quota.is_set()) {
            let known = self.0.meters.read().get(prefix).map(|meter| meter.record(rule.quota, amount));
            let excess = known.unwrap_or_else(|| self.start(caller, prefix, rule.quota, amount, request.derive(())));
            all.extend(excess.map(|(cause, meter)| Excess {
                prefix: prefix.to_owned(),
                quota: rule.quota,
                cause,
                meter,
            }));
        }
        all
    }

    /// Like [`Meter::record`], for a prefix that had no meter.
    fn start(
        &self,
        caller: &Caller,
        prefix: &str,
        quota: Quota,
        amount: Amount,
        grant: Authorized<()>,
    ) -> Option<(Cause, Option<Arc<Meter>>)> {
        if let Some(template) = caller.prefixes().template_of(prefix) {
            let (team, address) = caller.team();
            let origin = Origin { template: template.to_string(), team: team.to_owned(), address };
            if !self.0.names.lock().admit(prefix, origin, Instant::now()) {
                return Some((Cause::TooManyPrefixes, None));
            }
        }
        let mut meters = self.0.meters.write();
        if let Some(meter) = meters.get(prefix) {
            return meter.record(quota, amount);
        }
        if meters.len() >= MAX_METERS {
            return Some((Cause::TooManyPrefixes, None));
        }
        let meter = Arc::new(Meter::default());
        meter.record(quota, amount);
        meters.insert(prefix.to_owned(), meter.clone());
        // The measurements must not wait behind the writes that they limit.
        tokio::spawn(self.clone().run(prefix.to_owned(), meter, grant.in_job(false).in_second_flow()));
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
            has_failed = usage.is_err();
            let may_be_exceeded = {
                let mut state = meter.state.lock();
                let since = state.failure.take().map_or_else(Instant::now, |(since, _)| since);
                let is_doubted = match usage {
                    Ok(usage) => !state.accept(usage),
                    Err(failure) => {
                        state.failure = Some((since, failure.detail.to_string()));
                        true
                    }
                };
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

    async fn measure(&self, prefix: &str, grant: &Authorized<()>) -> Result<Usage, Failure> {
        self.0.names.lock().renew(prefix, Instant::now());
        let deadline = (Instant::now() + MEASUREMENT_TIMEOUT).into();
        let request = UsageRequest { prefix: Bytes::copy_from_slice(prefix.as_bytes()), is_for_quota: true, deadline };
        let usage = self.0.backend.usage(grant.derive(request)).await;
        let usage = usage.inspect_err(|failure| tracing::debug!(prefix, "cannot measure a prefix: {}", failure.detail));
        self.0.results.increment(usage.is_ok().into());
        usage
    }
}
