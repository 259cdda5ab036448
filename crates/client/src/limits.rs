//! Overload protection: the limit on requests in flight, the retry budget and backoff. Also tracks leaderless groups,
//! so that their requests can be shed before they starve other requests.

use parking_lot::Mutex;
use scatter_protocol::admission::Priority;
use scatter_protocol::types::GroupId;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of concurrent long polls per client. While waiting, they do not count towards
/// [`ClientConfig::max_in_flight`](crate::ClientConfig).
pub const MAX_WAITING: usize = 16_384;

/// Flows are counted by the low 8 bits of their hash.
const FLOWS: usize = 256;

/// The tokens that one retry takes from the budget.
const RETRY_COST: i64 = 1000;
/// The tokens that one successful request adds to the budget, which allows one retry per ten successes.
const SUCCESS_GAIN: i64 = 100;
/// The capacity of the budget, which allows a burst of 1,000 retries.
const MAX_TOKENS: i64 = 1_000_000;

/// After a group has had no leader for this long, the client no longer expects an election to succeed soon.
const LEADERLESS_THRESHOLD: Duration = Duration::from_secs(3);
/// The client forgets that a group is leaderless if no request to the group has failed for this long, because the group
/// could have had a leader meanwhile. An attempt to reach a dead node takes several seconds to fail, and this value
/// must be longer than that. Otherwise the client would forget the outage between two consecutive failures.
const LEADERLESS_EXPIRY: Duration = Duration::from_secs(10);
/// The maximum number of leaderless groups that are tracked.
const MAX_LEADERLESS: usize = 4096;

/// The groups for which requests find no leader, with the times of the first and the latest failure.
#[derive(Default, Debug)]
pub(crate) struct LeaderlessGroups {
    groups: Mutex<HashMap<GroupId, (Instant, Instant)>>,
    /// True if `groups` is not empty.
    any: AtomicBool,
}

impl LeaderlessGroups {
    /// Records that a request found no leader. Returns true if the group has had none for [`LEADERLESS_THRESHOLD`].
    pub(crate) fn record_no_leader(&self, group: GroupId) -> bool {
        let now = Instant::now();
        let mut groups = self.groups.lock();
        self.any.store(true, Ordering::Relaxed);
        if groups.len() >= MAX_LEADERLESS {
            groups.retain(|_, (_, last)| now - *last < LEADERLESS_EXPIRY);
            if groups.len() >= MAX_LEADERLESS {
                groups.clear();
            }
        }
        let (since, last) = groups.entry(group).or_insert((now, now));
        if now - *last >= LEADERLESS_EXPIRY {
            *since = now;
        }
        *last = now;
        now - *since >= LEADERLESS_THRESHOLD
    }

    /// Records that the group's leader replied.
    pub(crate) fn record_leader_reply(&self, group: GroupId) {
        // The map is almost always empty, so check the flag to avoid the lock.
        if self.any.load(Ordering::Relaxed) {
            let mut groups = self.groups.lock();
            groups.remove(&group);
            self.any.store(!groups.is_empty(), Ordering::Relaxed);
        }
    }
}

/// A bounded counter of requests in flight.
#[derive(Debug)]
pub(crate) struct InFlight {
    now: AtomicUsize,
    by_flow: [AtomicUsize; FLOWS],
    limit: usize,
}

impl InFlight {
    pub(crate) fn new(limit: usize) -> Self {
        Self { now: AtomicUsize::new(0), by_flow: [0; FLOWS].map(AtomicUsize::new), limit }
    }

    /// Admits a request, or returns `None` at the limit.
    pub(crate) fn admit(self: &Arc<Self>) -> Option<InFlightPermit> {
        self.admit_at(Priority::Normal, 0)
    }

    /// Like [`Self::admit`], but a request that frees a lock or ends a session may exceed the limit by an eighth. A
    /// flow with few requests may exceed it by a sixteenth, so that one user cannot shut out the others.
    pub(crate) fn admit_at(self: &Arc<Self>, priority: Priority, flow: u32) -> Option<InFlightPermit> {
        let permit = InFlightPermit(Arc::clone(self), flow as usize % FLOWS);
        let [all, own] = [&self.now, &self.by_flow[permit.1]].map(|count| count.fetch_add(1, Ordering::Relaxed));
        let reserve = match priority {
            Priority::Urgent | Priority::High => self.limit / 8,
            _ if own < self.limit / FLOWS => self.limit / 16,
            _ => 0,
        };
        (all < self.limit.saturating_add(reserve)).then_some(permit)
    }

    pub(crate) fn count(&self) -> usize {
        self.now.load(Ordering::Relaxed)
    }

    /// Returns true if the count has reached half of the limit.
    pub(crate) fn is_half_full(&self) -> bool {
        self.count() * 2 >= self.limit
    }
}

/// A guard that counts one request of a flow as in flight.
#[derive(Debug)]
pub(crate) struct InFlightPermit(Arc<InFlight>, usize);

impl Drop for InFlightPermit {
    fn drop(&mut self) {
        self.0.now.fetch_sub(1, Ordering::Relaxed);
        self.0.by_flow[self.1].fetch_sub(1, Ordering::Relaxed);
    }
}

/// A token bucket that limits how often the client retries requests that a node rejected because of overload. Retries
/// after redirects and lost connections cost no tokens.
#[derive(Debug)]
pub(crate) struct RetryBudget(AtomicI64);

impl Default for RetryBudget {
    fn default() -> Self {
        Self(AtomicI64::new(MAX_TOKENS))
    }
}

impl RetryBudget {
    /// Takes the tokens for one retry. Returns false if the budget is exhausted.
    pub(crate) fn spend(&self) -> bool {
        let spent = self.0.fetch_sub(RETRY_COST, Ordering::Relaxed) >= RETRY_COST;
        if !spent {
            self.0.fetch_add(RETRY_COST, Ordering::Relaxed);
        }
        spent
    }

    /// Adds the tokens for a successful request.
    pub(crate) fn earn(&self) {
        // The bucket is usually full, and then no atomic write is needed.
        if self.0.load(Ordering::Relaxed) < MAX_TOKENS {
            self.0.fetch_add(SUCCESS_GAIN, Ordering::Relaxed);
        }
    }
}

/// Returns an exponential backoff with jitter: a random duration between 50% and 100% of the full delay.
pub(crate) fn backoff(attempt: u32) -> Duration {
    const INITIAL_MICROS: u64 = 5_000;
    const MAX_MICROS: u64 = 200_000;
    let whole = INITIAL_MICROS.saturating_mul(1 << attempt.min(10)).min(MAX_MICROS);
    Duration::from_micros(rand::random_range(whole / 2..=whole))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admission_respects_limit() {
        let limit = Arc::new(InFlight::new(2));
        let first = limit.admit().expect("below the limit");
        let _second = limit.admit().expect("below the limit");
        assert!(limit.admit().is_none());
        assert_eq!(limit.count(), 2);
        drop(first);
        assert!(limit.admit().is_some());
    }

    #[test]
    fn heavy_flow_leaves_room_for_light_flows_and_they_for_releases() {
        let limit = Arc::new(InFlight::new(8192));
        let fill = |priority, flow| Vec::from_iter(std::iter::from_fn(|| limit.admit_at(priority, flow)));
        for _ in 0..2 {
            let held: Vec<_> = (0..100).map(|flow| fill(Priority::Normal, flow)).collect();
            assert_eq!((held[0].len(), held[1].len(), limit.count()), (8192, 32, 8192 + 512));
            assert_eq!(fill(Priority::High, 0).len(), 512);
        }
    }

    #[test]
    fn retry_budget_drains_and_refills() {
        let budget = RetryBudget::default();
        let spent = (0..5000).filter(|_| budget.spend()).count();
        assert_eq!(spent, 1000);
        for _ in 0..10 {
            assert!(!budget.spend());
            budget.earn();
        }
        assert!(budget.spend());
        assert!(!budget.spend());
    }

    #[test]
    fn backoff_grows_and_is_bounded() {
        for attempt in 0..40 {
            let pause = backoff(attempt);
            assert!(pause <= Duration::from_millis(200));
            assert!(pause >= Duration::from_micros(2500));
        }
        assert!(backoff(6) >= Duration::from_millis(100));
    }
}
