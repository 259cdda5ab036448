//! The shared server state, and the cached poll of the cluster.

use crate::cluster_view::ClusterView;
use crate::event_feed::Feed;
use crate::history::{History, now_ms};
use crate::node_status::{NodeStatus, POLL_CONCURRENCY};
use crate::quota_poll::Meters;
use crate::reports::Collected;
use crate::settings::AdminProgramSettings;
use crate::status_poll::{Statuses, to_cluster_problem};
use crate::traffic::Rates;
use futures::StreamExt as _;
use scatter_api::{ApiSettings, Scans, Watches};
use scatter_backend::ClientBackend;
use scatter_client::{Client, Survey};
use scatter_protocol::admission::Limiter;
use scatter_protocol::types::NodeId;
use scatter_service::http::Budget;
use scatter_service::{SecurityContext, Shutdown};
use scatter_status::Health;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Policy decisions are cached for this multiple of `admin.keep_ms`.
const POLICY_TTL_FACTOR: u32 = 4;

/// With more than [`POLL_CONCURRENCY`] nodes or [`MANY_GROUPS`] groups, node statuses are cached for this multiple of
/// `admin.keep_ms`.
const STATUS_TTL_FACTOR: u32 = 10;
const MANY_GROUPS: usize = 256;

/// The maximum number of concurrent key scans.
const MAX_SCANS: usize = 8;

/// The maximum number of open watches.
const MAX_WATCHERS: usize = 64;

/// The memory budget for scan pages that have not been sent yet.
const UNSENT_PAGE_BYTES: usize = 16 << 20;

/// The maximum number of open event streams.
pub(crate) const MAX_LISTENERS: usize = 64;

/// The maximum duration of a dry run.
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(10);

/// The state shared by all request handlers.
pub struct Admin {
    cluster: String,
    /// The address of the page for keys, which is safe in an HTML attribute.
    pub(crate) ui_url: String,
    pub(crate) client: Client,
    pub(crate) scans: Scans<ClientBackend>,
    pub(crate) watches: Watches<ClientBackend>,
    pub(crate) poll_timeout: Duration,
    pub(crate) cache_ttl: Duration,
    /// The cached health report and the time when it was built.
    pub(crate) health: Mutex<Option<(Instant, Health)>>,
    pub(crate) guard: SecurityContext,
    /// The cached reports of all servers.
    pub(crate) reports: Mutex<Option<Collected>>,
    meters: std::sync::Mutex<Meters>,
    rates: std::sync::Mutex<Rates>,
    statuses: Mutex<Statuses>,
    pub(crate) operation_timeout: Duration,
    history: std::sync::Mutex<History>,
    feed: std::sync::Mutex<Feed>,
    /// One permit per open event stream.
    pub(crate) listeners: Budget,
    pub(crate) shutdown: Shutdown,
    /// Serializes drains, from the capacity check until the node is draining. Without the lock, two concurrent drains
    /// could both pass the check, each counting on the other node to take its replicas.
    pub(crate) drain_lock: Mutex<()>,
    /// When the nodes were last polled for policy decisions.
    policies_polled_at: Mutex<Option<Instant>>,
    /// The cached poll. A request that finds the cache expired holds this lock while it polls the nodes, so concurrent
    /// requests share one poll.
    last: Mutex<Option<Poll>>,
}

/// The result of one poll of all nodes.
#[derive(Clone)]
pub(crate) struct Poll {
    pub(crate) view: Arc<ClusterView>,
    /// The Unix time of the poll, in milliseconds.
    pub(crate) at_ms: u64,
    /// The time taken to poll the nodes and build the view.
    pub(crate) duration: Duration,
    /// When the result was cached, or `None` after invalidation.
    fresh: Option<Instant>,
}

impl Admin {
    /// Creates the server state. `shutdown` closes the open event streams.
    #[must_use]
    pub fn new(client: Client, settings: &AdminProgramSettings, guard: SecurityContext, shutdown: Shutdown) -> Self {
        Self {
            cluster: settings.cluster.name.clone(),
            ui_url: settings.admin.ui_url.clone(),
            scans: Scans::new(
                ClientBackend::new(client.clone()),
                &ApiSettings { maximum_scans: MAX_SCANS, ..ApiSettings::default() },
                &settings.http,
                Budget::new(Limiter::ReplyMemory, UNSENT_PAGE_BYTES, "too many bytes of unsent pages are in memory"),
                shutdown.clone(),
            ),
            watches: Watches::new(
                ClientBackend::new(client.clone()),
                &ApiSettings { maximum_watchers: MAX_WATCHERS, ..ApiSettings::default() },
                &settings.http,
                shutdown.clone(),
            ),
            client,
            poll_timeout: Duration::from_millis(settings.admin.survey_ms),
            cache_ttl: Duration::from_millis(settings.admin.keep_ms),
            operation_timeout: Duration::from_millis(settings.admin.order_ms),
            history: std::sync::Mutex::default(),
            feed: std::sync::Mutex::default(),
            listeners: Budget::new(Limiter::Watches, MAX_LISTENERS, "too many event streams are open"),
            shutdown,
            drain_lock: Mutex::default(),
            health: Mutex::default(),
            guard,
            reports: Mutex::default(),
            meters: std::sync::Mutex::default(),
            rates: std::sync::Mutex::default(),
            statuses: Mutex::default(),
            policies_polled_at: Mutex::default(),
            last: Mutex::default(),
        }
    }

    /// Locks the history. Lock poisoning is ignored, because a panic cannot leave the history inconsistent.
    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the meters of the quotas.
    pub(crate) fn meters(&self) -> MutexGuard<'_, Meters> {
        self.meters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the rates of requests.
    pub(crate) fn rates(&self) -> MutexGuard<'_, Rates> {
        self.rates.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the event feed.
    pub(crate) fn feed(&self) -> MutexGuard<'_, Feed> {
        self.feed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the policy decisions of all reachable nodes to the history, unless the nodes were polled recently.
    pub(crate) async fn poll_policies(&self) {
        let mut polled_at = self.policies_polled_at.lock().await;
        if polled_at.is_some_and(|at| at.elapsed() <= self.cache_ttl * POLICY_TTL_FACTOR) {
            return;
        }
        let nodes: Vec<NodeId> = self.view().await.reachable().collect();
        let fetch = |node| async move { (node, NodeStatus::fetch(&self.client, node, self.poll_timeout).await) };
        let mut answers = futures::stream::iter(nodes).map(fetch).buffer_unordered(POLL_CONCURRENCY);
        while let Some((node, status)) = answers.next().await {
            self.history().record_decisions(node, status.map(|status| status.0.policy).unwrap_or_default());
        }
        *polled_at = Some(Instant::now());
    }

    pub(crate) async fn view(&self) -> Arc<ClusterView> {
        self.poll().await.view
    }

    /// Returns the view of the last poll, whatever its age. The background poll renews it every few seconds.
    pub(crate) async fn last_view(&self) -> Arc<ClusterView> {
        let last = self.last.lock().await.clone();
        if let Some(poll) = last { poll.view } else { self.view().await }
    }

    /// Returns a new view that is incomplete unless the query of every node has ended. An ordinary poll does not wait
    /// for the nodes that gossip reports as dead, although they may only be partitioned from their peers.
    pub(crate) async fn exhaustive_view(&self, limit: Duration) -> ClusterView {
        let began = Instant::now();
        let mut survey = self.survey(limit).await;
        survey.incomplete |= began.elapsed() >= limit;
        ClusterView::new(&self.cluster, survey)
    }

    /// Waits for slow nodes, but leaves a quarter of the time for the nodes that only a late reply mentions.
    async fn survey(&self, limit: Duration) -> Survey {
        self.client.survey_waiting(limit, limit.min(self.poll_timeout) * 3 / 4).await
    }

    /// Returns the cached poll, or polls all nodes if the cache has expired.
    pub(crate) async fn poll(&self) -> Poll {
        let mut last = self.last.lock().await;
        if let Some(poll) = &*last
            && poll.fresh.is_some_and(|taken| taken.elapsed() <= self.cache_ttl)
        {
            return poll.clone();
        }
        let began = Instant::now();
        let mut survey = self.survey(self.client.timeout_for_all_nodes(self.poll_timeout)).await;
        let foreign = self.client.foreign_seeds();
        survey.silent_seeds.retain(|seed, _| !foreign.contains_key(seed));
        let view = ClusterView::new(&self.cluster, survey).with_foreign_seeds(&foreign, self.client.cluster_id());
        let (view, at_ms) = (self.with_statuses(view).await, now_ms());
        let view = Arc::new(view.with_problem_times(last.as_ref().map(|before| &*before.view), at_ms));
        {
            let mut history = self.history();
            history.observe(&view);
            self.feed().observe(&view, &history);
        }
        let poll = Poll { view, at_ms, duration: began.elapsed(), fresh: Some(Instant::now()) };
        *last = Some(poll.clone());
        poll
    }

    /// Invalidates the cached result of the last cluster poll. An admin operation calls this method before it validates
    /// its request, and again after it completes.
    pub(crate) async fn invalidate_view(&self) {
        if let Some(poll) = &mut *self.last.lock().await {
            poll.fresh = None;
        }
    }

    /// Adds the data from the nodes' status documents to a view: load, security problems, and the nodes that were
    /// draining when they stopped. In a large cluster, recently fetched statuses are reused.
    async fn with_statuses(&self, view: ClusterView) -> ClusterView {
        let (mut last, nodes) = (self.statuses.lock().await, Vec::from_iter(view.reachable()));
        let is_recent =
            last.nodes == nodes && last.at.is_some_and(|at| at.elapsed() <= self.cache_ttl * STATUS_TTL_FACTOR);
        if nodes.len() <= POLL_CONCURRENCY && view.ring().groups.len() <= MANY_GROUPS || !is_recent {
            *last = Statuses::poll(&self.client, nodes, self.poll_timeout).await;
        }
        let own = self.guard.problems().into_iter().filter_map(|problem| to_cluster_problem(problem, None));
        view.with_problems(last.problems.iter().cloned().chain(own).collect())
            .with_loads(Arc::clone(&last.loads))
            .with_releases(Arc::clone(&last.releases))
            .with_hosts(Arc::clone(&last.hosts))
            .with_capacities(Arc::clone(&last.capacities))
            .with_target_size(last.target_size)
            .with_departed(last.departed.clone())
    }

    /// Returns the timeout for an admin operation or its dry run.
    pub(crate) fn timeout(&self, dry_run: bool) -> Duration {
        if dry_run { self.operation_timeout.min(DRY_RUN_TIMEOUT) } else { self.operation_timeout }
    }
}
