//! The [`Client`] type: startup, reads and writes.

use crate::cache::RingView;
use crate::config::ClientConfig;
use crate::error::{ReadError, Reason, StartError, WriteError};
use crate::fair_semaphore::Permit;
use crate::limits::InFlightPermit;
use crate::metrics::ClientMetrics;
use crate::requests::{
    BatchWritten, Deleted, ReadOptions, ReadReply, WriteOptions, WriteReply, Written, first_key, put,
};
use crate::retry::{ReplicaChoice, RetryLoop, RoutingKey};
use crate::search::refresh_periodically;
use crate::shared::Shared;
use crate::trace::Trace;
use crate::work::{ReadWork, WriteWork};
use crate::write_windows::{WriteWindows, large_bytes};
use bytes::Bytes;
use scatter_protocol::admission::{Demand, Limiter, Waiting};
use scatter_protocol::attributes::Attributes;
use scatter_protocol::command::{Condition, Idempotency, Operation, Write};
use scatter_protocol::ring::Key;
use scatter_protocol::types::{ClusterId, GroupId, NodeId};
use scatter_wire::{ConnectionMetrics, Consistency, Description};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The retry delay that is suggested for a request rejected by load shedding.
pub(crate) const SHED_RETRY_AFTER: Duration = Duration::from_millis(100);

/// Concurrent reads of one key can share a request. If a read's timeout does not allow it to wait this long for the
/// shared request, the read sends its own request immediately.
const MIN_SHARED_WAIT: Duration = Duration::from_millis(500);

/// The interval between discovery attempts in [`Client::ready`].
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(250);

/// A client of one cluster. Clones share the connections, the routing cache and the client ID.
///
/// The client uses the cluster of a strict majority of the seeds that respond, unless it is
/// [pinned](Client::start_pinned). It never changes clusters. Start a new client to use a cluster that has replaced
/// the first one.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
    /// The trace context that this clone attaches to its requests.
    pub(crate) trace: Option<Trace>,
    /// True if linearizable reads may go to voters other than the leader.
    pub(crate) member_reads: bool,
    /// Identifies the user for whom this clone sends requests.
    pub(crate) flow: u32,
    /// Set if this clone sends a request of a job. Its attempts up to this time yield to other requests.
    pub(crate) yields_until: Option<Instant>,
}

impl Client {
    /// Starts a client and waits until it has learned a route from a seed, for at most [`ClientConfig::timeout`].
    pub async fn connect(config: ClientConfig) -> Result<Self, StartError> {
        let client = Self::start(config)?;
        client.ready(client.shared.config.timeout).await?;
        Ok(client)
    }

    /// Starts a client that discovers the cluster in the background. Requests wait for discovery until their timeout.
    /// Must be called inside a tokio runtime.
    pub fn start(config: ClientConfig) -> Result<Self, StartError> {
        Self::start_with_tls(config, crate::Tls::default())
    }

    /// Like [`Client::start`], but with TLS. Nodes authorize the client by the names in its certificate. Call
    /// [`crate::Tls::reload`] to load renewed files.
    pub fn start_with_tls(config: ClientConfig, tls: crate::Tls) -> Result<Self, StartError> {
        Self::start_pinned(config, tls, None)
    }

    /// Like [`Client::start_with_tls`]. If `cluster` is set, the client uses only the cluster with that ID, whatever
    /// the seeds report. [`Client::cluster_id`] and `scatterctl doctor` show the ID.
    pub fn start_pinned(config: ClientConfig, tls: crate::Tls, cluster: Option<ClusterId>) -> Result<Self, StartError> {
        if config.seeds.is_empty() {
            return Err(StartError::Settings("a client needs at least one seed"));
        }
        if config.lanes == 0 || config.max_in_flight == 0 {
            return Err(StartError::Settings("a client needs at least one lane and one request in flight"));
        }
        let shared = Arc::new(Shared::new(config, tls, cluster));
        shared.nodes.choice.start_poll();
        tokio::spawn(crate::links::repair_periodically(Arc::downgrade(&shared)));
        tokio::spawn(refresh_periodically(Arc::downgrade(&shared), shared.config.refresh));
        Ok(Self { shared, trace: None, member_reads: true, flow: 0, yields_until: None })
    }

    /// Registers the node that embeds this client. Requests to that node then bypass the network.
    pub fn register_local(&self, node: std::sync::Arc<dyn scatter_wire::LocalNode>) {
        let connection = scatter_wire::Connection::local(node);
        // Discovery has already started and may have opened a TCP connection to this node. The in-process connection
        // replaces it.
        self.shared.nodes.prefer(&connection);
        // Add the local node to the address book, so that discovery queries it over the in-process connection. The
        // local node could be the only source of routes, and its advertised address might be reachable only from other
        // hosts.
        let identity = connection.identity();
        self.shared.nodes.choice.follow(identity.node);
        self.shared.nodes.learn_advertised_address(identity.node, &identity.peer_address);
    }

    /// Returns a clone for one traced request. The clone sends the trace context to nodes and records each attempt in
    /// `trace`. Nodes that do not support tracing get the plain request.
    #[must_use]
    pub fn traced(&self, trace: &Trace) -> Self {
        Self { shared: Arc::clone(&self.shared), trace: Some(trace.clone()), ..*self }
    }

    /// Marks the requests of this clone as those of one user. Under overload, all flows get an equal share. This method
    /// is not part of the stable interface.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_flow(mut self, flow: u32) -> Self {
        self.flow = flow;
        self
    }

    /// Marks this clone's request, which has this timeout, as part of a job. This method is not part of the stable
    /// interface.
    #[doc(hidden)]
    #[must_use]
    pub fn for_job(self, timeout: Duration) -> Self {
        // A request that has waited long in this client stops yielding, or those behind it would be refused.
        Self { yields_until: Some(Instant::now() + timeout / 4), ..self }
    }

    /// Returns the windows for large writes. Jobs have their own, because they keep their place while they yield.
    pub(crate) fn write_windows(&self) -> &WriteWindows {
        if self.yields_until.is_some() { &self.shared.job_windows } else { &self.shared.write_windows }
    }

    /// Returns a clone for background work that outlives the traced request.
    pub(crate) fn untraced(&self) -> Self {
        Self { trace: None, ..self.clone() }
    }

    /// Makes this client and all its clones send linearizable reads to a voter whose `node.zone` setting equals `zone`.
    /// The preference does not apply to groups without such a voter, or whose leader serves lease reads. The empty
    /// string clears the preference.
    pub fn set_zone(&self, zone: &str) {
        self.shared.reads.set_zone(zone);
    }

    /// Returns a clone that sends all linearizable reads to the leader, even if the group is heavily loaded or the
    /// leader is outside the client's zone.
    #[must_use]
    pub fn with_leader_reads(&self) -> Self {
        Self { member_reads: false, ..self.clone() }
    }

    /// Waits until at least one route is known, for at most `limit`.
    pub async fn ready(&self, limit: Duration) -> Result<(), StartError> {
        let mut route_changes = self.shared.cache.changes();
        let known = async {
            while self.shared.cache.view().routes().is_empty() {
                self.shared.search_ring();
                // The background search for the cluster's groups can time out without notifying this task. Wake up
                // periodically to start the search again.
                drop(tokio::time::timeout(DISCOVERY_INTERVAL, route_changes.changed()).await);
            }
        };
        let seed = self.shared.config.seeds.first().map_or("", String::as_str);
        let mut last = format!("{seed} has not answered yet");
        // While waiting for a route, also query the first seed directly. If the wait times out, the result of this
        // query explains the failure in the error message.
        let probe = async {
            loop {
                last = match self.shared.describe_address(seed).await {
                    Ok(_) => format!("{seed} responds but knows no group"),
                    Err(error) => error.to_string(),
                };
                tokio::time::sleep(DISCOVERY_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = known => return Ok(()),
            () = probe => {}
            () = tokio::time::sleep(limit) => {}
        }
        Err(StartError::NoRing { waited: limit, last: self.cluster_conflict().unwrap_or(last) })
    }

    /// Reads a key. Concurrent linearizable reads of one large value share a request.
    pub async fn get(&self, key: &Key, options: ReadOptions) -> Result<ReadReply, ReadError> {
        Ok(self.get_with_attributes(key, options).await?.0)
    }

    /// Like [`Client::get`], but also returns the value's metadata and session.
    pub async fn get_with_attributes(
        &self,
        key: &Key,
        options: ReadOptions,
    ) -> Result<(ReadReply, Attributes), ReadError> {
        let _permit = self.admit_read()?;
        let (deadline, is_large) = (self.deadline(options.timeout), self.shared.shared_reads.is_large(key));
        let reply = if is_large && options.consistency == Consistency::Linearizable {
            Box::pin(self.get_shared(key, deadline)).await?
        } else {
            self.get_unshared(key, options.consistency, is_large, deadline).await?
        };
        self.shared.shared_reads.note_size(key, is_large, &reply.0);
        Ok(reply)
    }

    /// Performs a linearizable read that may share a request with other reads. See [`crate::shared_reads`].
    pub(crate) async fn get_shared(&self, key: &Key, deadline: Instant) -> Result<(ReadReply, Attributes), ReadError> {
        // Wait for the shared request for at most half of the remaining time, so that this read still has time to send
        // a request of its own. If that request fails too, the read can report its specific error.
        let max_wait = deadline.saturating_duration_since(Instant::now()) / 2;
        let is_large = self.shared.shared_reads.is_large(key);
        let request = async { Box::pin(self.get_unshared(key, Consistency::Linearizable, is_large, deadline)).await };
        if max_wait < MIN_SHARED_WAIT {
            return request.await;
        }
        self.shared.shared_reads.read(key, max_wait, request).await
    }

    async fn get_unshared(
        &self,
        key: &Key,
        consistency: Consistency,
        is_large: bool,
        deadline: Instant,
    ) -> Result<(ReadReply, Attributes), ReadError> {
        let work = ReadWork { key: key.clone(), consistency, is_large };
        let reply = RetryLoop::new(&self.shared, RoutingKey::Key(key), ReplicaChoice::of(consistency), deadline, work)
            .or_member(self.member_reads)
            .sent_by(self)
            .run()
            .await?;
        Ok(reply)
    }

    /// Sets the value of a key.
    pub async fn put(&self, key: Key, value: Bytes, options: WriteOptions) -> Result<Written, WriteError> {
        let operation = put(key, value, &options);
        self.execute(operation, options.idempotency, options.timeout).await?.written()
    }

    /// Deletes a key. A missing key is not an error.
    pub async fn delete(&self, key: Key, options: WriteOptions) -> Result<Deleted, WriteError> {
        let operation = Operation::Delete { key, condition: options.condition };
        self.execute(operation, options.idempotency, options.timeout).await?.deleted()
    }

    /// Atomically applies `writes` in order if all `conditions` hold. All keys must belong to one group, which is
    /// usually true for keys of one partition.
    ///
    /// Only `timeout` and `idempotency` are used from `options`. A batch may have an idempotency key only if it
    /// involves a single data key.
    pub async fn batch(
        &self,
        conditions: Vec<(Key, Condition)>,
        writes: Vec<Write>,
        options: WriteOptions,
    ) -> Result<BatchWritten, WriteError> {
        let operation = Operation::Batch { conditions, writes };
        self.execute(operation, options.idempotency, options.timeout).await?.batch_written()
    }

    /// Executes a write operation and returns the outcome that the group recorded for it. A failed condition is such an
    /// outcome, so it is returned as `Ok`.
    pub async fn execute(
        &self,
        operation: Operation,
        idempotency: Option<Idempotency>,
        timeout: Option<Duration>,
    ) -> Result<WriteReply, WriteError> {
        let Some(key) = first_key(&operation).cloned() else {
            let reason = Reason::Malformed("a batch must have at least one condition or write".into());
            return Err(WriteError::NotApplied { reason });
        };
        let shared = &self.shared;
        shared.metrics.writes.add();
        let (demand, deadline) = (Demand::of_operation(&operation), self.deadline(timeout));
        let _permit =
            shared.in_flight.admit_at(demand.priority, self.flow).ok_or_else(|| self.shed_write(Limiter::InFlight))?;
        let mut _blocked_permit = None;
        if let Some(bytes) = large_bytes(&operation) {
            let window = self.reserve_window(self.write_windows(), &key, bytes, deadline).await;
            let window = Some(window.ok_or_else(|| self.shed_write(Limiter::WriteWindow))?);
            let sealed = match self.send_write(&key, operation.clone(), idempotency.clone(), window, deadline).await {
                Err(error @ WriteError::NotApplied { reason: Reason::Sealed { .. } }) => error,
                result => return result,
            };
            // The key may stay locked for long. Retry in a separate window, so that writes to other keys can proceed.
            let window = self.reserve_window(&shared.blocked_windows, &key, bytes, deadline).await;
            _blocked_permit = Some(window.filter(|_| Instant::now() < deadline).ok_or(sealed)?);
        }
        self.send_write(&key, operation, idempotency, None, deadline).await
    }

    fn shed_write(&self, limiter: Limiter) -> WriteError {
        self.shared.metrics.shed.add();
        WriteError::NotApplied { reason: Reason::overloaded(limiter) }
    }

    async fn send_write(
        &self,
        key: &Key,
        operation: Operation,
        idempotency: Option<Idempotency>,
        window: Option<Permit>,
        deadline: Instant,
    ) -> Result<WriteReply, WriteError> {
        let shared = &self.shared;
        let waiting = || self.waiting(Some(key), Demand::of_operation(&operation), deadline);
        let lane = shared.lanes.open(self.owner(key), waiting).await.ok_or_else(|| self.shed_write(Limiter::Lanes))?;
        let work = WriteWork::new(operation, idempotency, lane, window);
        let result = RetryLoop::new(shared, RoutingKey::Key(key), ReplicaChoice::Leader, deadline, work)
            .sent_by(self)
            .run()
            .await;
        result.map_err(|failure| {
            let error = WriteError::from(failure);
            if matches!(error, WriteError::Unknown { .. }) {
                shared.metrics.unknown_outcomes.add();
            }
            error
        })
    }

    /// Returns a node's state and its view of the cluster.
    pub async fn describe(&self, node: NodeId) -> Result<Description, Reason> {
        self.shared.describe_node(node).await.map_err(|error| Reason::Unreachable(error.to_string()))
    }

    /// Polls all seeds, known nodes and newly discovered nodes for their descriptions, for at most `limit`.
    pub async fn survey(&self, limit: Duration) -> crate::survey::Survey {
        self.survey_waiting(limit, Duration::ZERO).await
    }

    /// Like [`Self::survey`], which gives a near, connected node 500 ms to reply, but gives up on none during the
    /// first `wait` of the poll.
    pub async fn survey_waiting(&self, limit: Duration, wait: Duration) -> crate::survey::Survey {
        crate::survey::survey(&self.shared, limit, wait).await
    }

    /// Returns all seeds if the client is connected to its cluster, but to none of them. It would then not find the
    /// cluster after a restart. Call this after a [survey](Self::survey), which connects to every seed.
    #[must_use]
    pub fn lost_seeds(&self) -> &[String] {
        let (nodes, seeds) = (&self.shared.nodes, &self.shared.config.seeds);
        if nodes.has_contact() && !seeds.iter().any(|seed| nodes.is_connected_at(seed)) { seeds } else { &[] }
    }

    /// Returns `configured`, or the timeout for one exchange with the farthest connected node if that is longer. This
    /// method is not part of the stable interface.
    #[doc(hidden)]
    #[must_use]
    pub fn timeout_for_all_nodes(&self, configured: Duration) -> Duration {
        self.shared.nodes.timeout(self.shared.nodes.known(), configured)
    }

    /// Returns a snapshot of the routing cache.
    #[must_use]
    pub fn ring(&self) -> Arc<RingView> {
        Arc::clone(&self.shared.cache.view())
    }

    /// Returns the address that the client tries first for a node.
    #[must_use]
    pub fn address(&self, node: NodeId) -> Option<String> {
        self.shared.nodes.address(node).map(|address| address.to_string())
    }

    /// Returns true if at least one group has a known leader.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.shared.cache.view().routes().iter().any(|route| route.leader.is_some())
    }

    /// Returns the seeds that belong to another cluster than the client's, each with that cluster's ID. While the
    /// client has no cluster because its seeds disagree, the result lists all seeds that have reported one.
    #[must_use]
    pub fn foreign_seeds(&self) -> BTreeMap<String, ClusterId> {
        self.shared.nodes.choice.foreign_seeds()
    }

    /// Returns an explanation and a remedy if the client reaches only clusters that it refuses to use: its seeds
    /// disagree, or another cluster has taken the place of its own. Also reports a cluster that the client chose during
    /// an outage, if most seeds turn out to belong to another one.
    #[must_use]
    pub fn cluster_conflict(&self) -> Option<String> {
        let choice = &self.shared.nodes.choice;
        choice.doubt().or_else(|| choice.refusal().filter(|_| !self.shared.nodes.has_contact()))
    }

    /// Returns the number of requests in flight.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.shared.in_flight.count()
    }

    /// Returns the number of lanes (deduplication slots) in use. Each write in flight holds one lane.
    #[must_use]
    pub fn lanes_in_use(&self) -> usize {
        self.shared.lanes.in_use()
    }

    /// Returns the request counters.
    #[must_use]
    pub fn metrics(&self) -> Arc<ClientMetrics> {
        Arc::clone(&self.shared.metrics)
    }

    /// Returns the connection counters.
    #[must_use]
    pub fn connection_metrics(&self) -> Arc<ConnectionMetrics> {
        Arc::clone(&self.shared.connections)
    }

    /// Counts a read in the metrics and acquires an in-flight permit for it. Fails if the client has reached its limit
    /// on requests in flight.
    pub(crate) fn admit_read(&self) -> Result<InFlightPermit, ReadError> {
        self.shared.metrics.reads.add();
        self.shared.in_flight.admit_at(Demand::READ.priority, self.flow).ok_or_else(|| {
            self.shared.metrics.shed.add();
            ReadError { reason: Reason::overloaded(Limiter::InFlight) }
        })
    }

    /// Returns the group that probably owns `key`.
    pub(crate) fn owner(&self, key: &Key) -> Option<GroupId> {
        self.shared.cache.view().owner_of(key).map(|route| route.group)
    }

    /// Describes a request that has to wait in the client. A user has one flow for each group, so that a slow group
    /// does not delay the others.
    pub(crate) fn waiting(&self, key: Option<&Key>, demand: Demand, deadline: Instant) -> Waiting {
        let group = key.and_then(|key| self.owner(key)).unwrap_or_default();
        // A write that is sent just before its deadline would end with an unknown outcome.
        let max_wait = deadline.saturating_duration_since(Instant::now()) / 4 * 3;
        Waiting { flow: (self.flow.into(), group), demand, size: 1, max_wait }
    }

    /// Reserves `bytes` in the write window of the key's group. Returns `None` if the window stays full.
    pub(crate) async fn reserve_window(
        &self,
        windows: &WriteWindows,
        key: &Key,
        bytes: usize,
        deadline: Instant,
    ) -> Option<Permit> {
        let waiting = || {
            let request = self.waiting(None, Demand::of_bytes(bytes), deadline);
            Waiting { max_wait: self.max_queue_wait(deadline), ..request }
        };
        windows.reserve(self.owner(key), bytes, waiting).await
    }

    /// Returns how long a write may wait for the limit of one group or one key before it is shed.
    pub(crate) fn max_queue_wait(&self, deadline: Instant) -> Duration {
        let max_wait = self.waiting(None, Demand::READ, deadline).max_wait;
        // Do not wait at all if the client has used half of its limit on requests in flight. A write counts
        // towards that limit while it waits, so writes to one slow group could otherwise exhaust the limit.
        if self.shared.in_flight.is_half_full() { Duration::ZERO } else { max_wait }
    }

    pub(crate) fn deadline(&self, timeout: Option<Duration>) -> Instant {
        Instant::now() + timeout.unwrap_or(self.shared.config.timeout)
    }
}
