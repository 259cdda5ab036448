//! The limits on watchers, on their distinct ranges, and on the memory of stalled watchers.

use super::transient;
use crate::metrics::ApiMetrics;
use crate::settings::ApiSettings;
use bytes::Bytes;
use parking_lot::Mutex;
use scatter_auth::Caller;
use scatter_protocol::admission::Limiter;
use scatter_protocol::codec::Encode as _;
use scatter_protocol::watch::WatchSpec;
use scatter_service::http::events::ConnectionLimit;
use scatter_service::http::{Budget, Lease};
use scatter_service::{Kind, Problem};
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};

/// The usual size of a poll without its range. A node counts a poll once for each started KiB.
const POLL_OVERHEAD_BYTES: usize = 64;

/// Identifies a batch of unsent events by the address of its last event and by its size.
type BatchId = (usize, usize);

/// The limits shared by all watches.
pub(super) struct WatchLimits {
    settings: ApiSettings,
    gauge: Arc<AtomicUsize>,
    /// The first request creates this budget, because only a running server knows its connection limit.
    watchers: OnceLock<Budget>,
    users: Holders<String, ()>,
    ranges: SharedBudget<WatchSpec>,
    unsent: SharedBudget<BatchId>,
}

/// The reservations of one admitted watch.
pub(super) struct WatchPermit {
    watcher: Lease,
    range: RangePermit,
    _user: Option<Held<String, ()>>,
}

impl WatchPermit {
    /// Waits until a reservation is revoked in favour of a client that holds fewer.
    pub(super) async fn revoked(&self) -> Problem {
        tokio::select! {
            problem = self.watcher.revoked() => problem,
            problem = self.range.revoked() => problem,
        }
    }
}

/// One holder's share of the reservation for a watched range.
pub(super) struct RangePermit(Held<WatchSpec, Arc<Lease>>);

impl RangePermit {
    pub(super) async fn revoked(&self) -> Problem {
        self.0.value.revoked().await
    }
}

impl WatchLimits {
    pub(super) fn new(settings: &ApiSettings, metrics: Option<&ApiMetrics>) -> Self {
        let ranges = Budget::new(
            Limiter::Watches,
            settings.maximum_watched_ranges,
            "too many different ranges are being watched (`api.maximum_watched_ranges`)",
        );
        let unsent = Budget::with_gauge(
            Limiter::Watches,
            settings.maximum_buffered_bytes.div_ceil(2),
            "stalled watchers hold too many bytes (half of `api.maximum_buffered_bytes`)",
            metrics.map(|metrics| metrics.reply_bytes.clone()).unwrap_or_default(),
        );
        Self {
            settings: settings.clone(),
            gauge: metrics.map(|metrics| metrics.watchers.clone()).unwrap_or_default(),
            watchers: OnceLock::new(),
            users: Holders::new(),
            ranges: SharedBudget(ranges, Holders::new()),
            unsent: SharedBudget(unsent, Holders::new()),
        }
    }

    /// Admits a watch that polls `groups` groups.
    pub(super) fn admit(
        &self,
        caller: &Caller,
        spec: &WatchSpec,
        groups: usize,
        connections: Option<ConnectionLimit>,
    ) -> Result<WatchPermit, Problem> {
        let user = caller.user().map(|user| self.count_user(user)).transpose()?;
        let range = self.admit_range(caller, spec, groups)?;
        let watcher = self.watchers.get_or_init(|| self.watcher_budget(connections)).acquire_now(caller, 1)?;
        Ok(WatchPermit { watcher, range, _user: user })
    }

    /// Charges a range as nodes charge its polls, so that this fair budget runs out before the limits of the client
    /// library and of the nodes, which do not distinguish users.
    pub(super) fn admit_range(&self, caller: &Caller, spec: &WatchSpec, groups: usize) -> Result<RangePermit, Problem> {
        // A whole watch can have a long poll and the poll of a round at each group.
        let polls = if spec.is_whole() { 2 * groups } else { groups };
        let weight = polls * (spec.scan().to_bytes().len() + POLL_OVERHEAD_BYTES).div_ceil(1 << 10);
        self.ranges.acquire(spec.clone(), caller, weight).map(RangePermit)
    }

    fn count_user(&self, user: &str) -> Result<Held<String, ()>, Problem> {
        let max = self.settings.maximum_watchers_per_user;
        self.users.hold(user.to_owned(), |known| match known {
            Some((count, ())) if *count >= max => {
                let detail = format!("{user} has {max} watchers (`api.maximum_watchers_per_user`)");
                Err(transient(Kind::Quota, detail).with_limiter(Limiter::Watches))
            }
            _ => Ok(()),
        })
    }

    fn watcher_budget(&self, connections: Option<ConnectionLimit>) -> Budget {
        let (max, detail) = match connections.map(|ConnectionLimit(all)| (all * 3 / 4).max(1)) {
            Some(max) if max < self.settings.maximum_watchers => (
                max,
                "watchers use three quarters of the connections (`http.maximum_connections` or the open file limit)",
            ),
            _ => (self.settings.maximum_watchers, "too many watchers are connected (`api.maximum_watchers`)"),
        };
        Budget::with_gauge(Limiter::Watches, max, detail, self.gauge.clone())
    }

    /// Reserves the memory of events that a client is too slow to take. The future holds the reservation, and
    /// completes if the reservation is refused or revoked.
    pub(super) fn hold_unsent(&self, caller: &Caller, events: &[Bytes]) -> impl Future<Output = ()> + use<> {
        let bytes = events.iter().map(Bytes::len).sum();
        let held = self.unsent.acquire((events.last().map_or(0, |last| last.as_ptr().addr()), bytes), caller, bytes);
        async move {
            if let Ok(held) = held {
                held.value.start_transfer();
                held.value.revoked().await;
            }
        }
    }
}

/// A budget in which all holders of one key share one lease.
struct SharedBudget<K>(Budget, Holders<K, Arc<Lease>>);

impl<K: Hash + Eq + Clone> SharedBudget<K> {
    fn acquire(&self, key: K, caller: &Caller, amount: usize) -> Result<Held<K, Arc<Lease>>, Problem> {
        self.1.hold(key, |known| match known {
            Some((_, lease)) if lease.share(caller) => Ok(Arc::clone(lease)),
            _ => self.0.acquire_now(caller, amount).map(Arc::new),
        })
    }
}

/// A map that counts the holders of each entry, and removes an entry with its last holder.
struct Holders<K, V>(Arc<Mutex<HashMap<K, (usize, V)>>>);

struct Held<K: Hash + Eq, V> {
    holders: Holders<K, V>,
    key: K,
    value: V,
}

impl<K: Hash + Eq + Clone, V: Clone> Holders<K, V> {
    fn new() -> Self {
        Self(Arc::default())
    }

    /// Adds a holder of `key`. `choose` gets the current count and value, and returns the new value.
    fn hold(
        &self,
        key: K,
        choose: impl FnOnce(Option<&(usize, V)>) -> Result<V, Problem>,
    ) -> Result<Held<K, V>, Problem> {
        let mut entries = self.0.lock();
        let known = entries.get(&key);
        let (count, value) = (known.map_or(0, |(count, _)| *count), choose(known)?);
        entries.insert(key.clone(), (count + 1, value.clone()));
        Ok(Held { holders: Self(Arc::clone(&self.0)), key, value })
    }
}

impl<K: Hash + Eq, V> Drop for Held<K, V> {
    fn drop(&mut self) {
        let mut entries = self.holders.0.lock();
        match entries.get_mut(&self.key) {
            Some((count @ 2.., _)) => *count -= 1,
            _ => drop(entries.remove(&self.key)),
        }
    }
}
