//! The [`Client`] type: startup, reads and writes.

use crate::cache::RingView;
use crate::config::ClientConfig;
use crate::drive::{Aim, Drive, Place};
use crate::error::{AdminError, ReadError, Reason, StartError, WriteError};
use crate::limits::Admitted;
use crate::metrics::ClientMetrics;
use crate::requests::{
    BatchWritten, Deleted, OrderWork, ReadOptions, ReadReply, ReadWork, WriteOptions, WriteReply, WriteWork, Written,
    first_key, put,
};
use crate::reshape::{MembersOptions, ReshapeOptions, shift};
use crate::search::keep_fresh;
use crate::shared::{NO_FORWARDING, Shared};
use crate::trace::Trace;
use crate::write_windows::large_bytes;
use bytes::Bytes;
use scatter_core::command::{Condition, Idempotency, Operation, Write};
use scatter_core::ops::claims::RecoveryOrder;
use scatter_core::ring::{Key, Position};
use scatter_core::types::{GroupId, NodeId, RangeVersion};
use scatter_wire::{
    AdminRequest, Boundary, ClientBody, ConnectionMetrics, Consistency, Description, MAX_BOUNDARY_BYTES, NewMember,
    Refusal, ReplyBody, Side,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The retry delay that is suggested for a request rejected by load shedding.
pub(crate) const SHED_RETRY_AFTER: Duration = Duration::from_millis(100);

/// A read that cannot wait this long for a shared request sends its own request immediately.
const MIN_SHARED_WAIT: Duration = Duration::from_millis(500);

/// The interval between discovery attempts in [`Client::ready`].
const ASK_AGAIN: Duration = Duration::from_millis(250);

/// A client of one cluster. Clones share the connections, the routing cache and the client ID.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
    /// The trace context that this clone attaches to its requests.
    pub(crate) trace: Option<Trace>,
    /// True if linearizable reads may go to voters other than the leader.
    pub(crate) member_reads: bool,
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
        if config.seeds.is_empty() {
            return Err(StartError::Settings("a client needs at least one seed"));
        }
        if config.lanes == 0 || config.max_in_flight == 0 {
            return Err(StartError::Settings("a client needs at least one lane and one request in flight"));
        }
        let shared = Arc::new(Shared::new(config, tls));
        tokio::spawn(keep_fresh(Arc::downgrade(&shared), shared.config.refresh));
        Ok(Self { shared, trace: None, member_reads: true })
    }

    /// Registers the node that embeds this client. Requests to that node then bypass the network.
    pub fn register_local(&self, node: std::sync::Arc<dyn scatter_wire::LocalNode>) {
        let link = scatter_wire::Connection::local(node);
        // Discovery has already started, so this may replace a TCP connection to the same node.
        self.shared.nodes.prefer(&link);
        // Make discovery query the local node. It may be the only source of routes, and its advertised address may be
        // reachable only from other hosts.
        let identity = link.identity();
        self.shared.nodes.vouched(identity.node, &identity.peer_address);
    }

    /// Returns a clone for one traced request. The clone sends the trace context to nodes and records each attempt in
    /// `trace`. Nodes that do not support tracing get the plain request.
    #[must_use]
    pub fn traced(&self, trace: &Trace) -> Self {
        Self { shared: Arc::clone(&self.shared), trace: Some(trace.clone()), member_reads: self.member_reads }
    }

    /// Makes this client and all its clones send linearizable reads to a voter whose `node.zone` setting equals `zone`.
    /// The preference does not apply to groups without such a voter, or whose leader serves lease reads. The empty
    /// string clears the preference.
    pub fn set_zone(&self, zone: &str) {
        self.shared.reads.set_zone(zone);
    }

    /// Returns a clone that sends all linearizable reads to the leader, even in a hot group or from another zone.
    #[must_use]
    pub fn with_leader_reads(&self) -> Self {
        Self { member_reads: false, ..self.clone() }
    }

    /// Waits until at least one route is known, for at most `limit`.
    pub async fn ready(&self, limit: Duration) -> Result<(), StartError> {
        let mut news = self.shared.cache.changes();
        let known = async {
            while self.shared.cache.view().routes().is_empty() {
                self.shared.search_ring();
                // A search times out without notification, so restart it periodically.
                drop(tokio::time::timeout(ASK_AGAIN, news.changed()).await);
            }
        };
        let seed = self.shared.config.seeds.first().map_or("", String::as_str);
        let mut last = format!("{seed} has not answered yet");
        // Query the first seed concurrently, to have an error message ready at the timeout.
        let asked = async {
            loop {
                last = match self.shared.describe_address(seed).await {
                    Ok(_) => format!("{seed} responds but knows no group"),
                    Err(error) => error.to_string(),
                };
                tokio::time::sleep(ASK_AGAIN).await;
            }
        };
        tokio::select! {
            biased;
            () = known => return Ok(()),
            () = asked => {}
            () = tokio::time::sleep(limit) => {}
        }
        Err(StartError::NoRing { waited: limit, last })
    }

    /// Reads a key. Concurrent linearizable reads of one large value share a request.
    pub async fn get(&self, key: &Key, options: ReadOptions) -> Result<ReadReply, ReadError> {
        let _admitted = self.admit_read()?;
        let (deadline, is_large) = (self.deadline(options.timeout), self.shared.shared_reads.is_large(key));
        let reply = if is_large && options.consistency == Consistency::Linearizable {
            Box::pin(self.get_shared(key, deadline)).await?
        } else {
            self.get_alone(key, options.consistency, deadline).await?
        };
        self.shared.shared_reads.note_size(key, is_large, &reply);
        Ok(reply)
    }

    /// Performs a linearizable read that may share a request with other reads. See [`crate::shared_reads`].
    pub(crate) async fn get_shared(&self, key: &Key, deadline: Instant) -> Result<ReadReply, ReadError> {
        // Keep half of the time for an unshared request, which also yields a specific error if the read fails.
        let max_wait = deadline.saturating_duration_since(Instant::now()) / 2;
        let request = async { Box::pin(self.get_alone(key, Consistency::Linearizable, deadline)).await };
        if max_wait < MIN_SHARED_WAIT {
            return request.await;
        }
        self.shared.shared_reads.read(key, max_wait, request).await
    }

    async fn get_alone(&self, key: &Key, consistency: Consistency, deadline: Instant) -> Result<ReadReply, ReadError> {
        let work = ReadWork { key: key.clone(), consistency };
        let reply = Drive::new(&self.shared, Place::Key(key), Aim::of(consistency), deadline, work)
            .or_member(self.member_reads)
            .traced(self.trace.as_ref())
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
    /// Only `timeout` and `idempotency` are used from `options`. An idempotency key requires a batch on a single key.
    pub async fn batch(
        &self,
        conditions: Vec<(Key, Condition)>,
        writes: Vec<Write>,
        options: WriteOptions,
    ) -> Result<BatchWritten, WriteError> {
        let operation = Operation::Batch { conditions, writes };
        self.execute(operation, options.idempotency, options.timeout).await?.batch_written()
    }

    /// Executes a write operation and returns its recorded outcome. A failed condition is returned as `Ok`.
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
        let overloaded = || {
            shared.metrics.shed.add();
            WriteError::NotApplied { reason: Reason::Overloaded { retry_after: SHED_RETRY_AFTER } }
        };
        let _admitted = shared.in_flight.admit().ok_or_else(overloaded)?;
        let deadline = self.deadline(timeout);
        let _room = match large_bytes(&operation) {
            Some(bytes) => {
                let group = shared.cache.view().owner(&key.position()).map(|route| route.group);
                // A write that is sent just before its deadline would end with an unknown outcome.
                let max_wait = deadline.saturating_duration_since(Instant::now()) / 4 * 3;
                // Writes that wait for one slow group must not exhaust the client's limit on requests in flight.
                let max_wait = if shared.in_flight.is_crowded() { Duration::ZERO } else { max_wait };
                let room = tokio::time::timeout(max_wait, shared.write_windows.reserve(group, bytes));
                room.await.map_err(|_| overloaded())?
            }
            None => None,
        };
        let lane = match shared.lanes.try_open() {
            Some(lane) => lane,
            None => tokio::time::timeout_at(deadline, shared.lanes.open()).await.map_err(|_| overloaded())?,
        };
        let work = WriteWork::new(operation, idempotency, lane);
        let result =
            Drive::new(shared, Place::Key(&key), Aim::Leader, deadline, work).traced(self.trace.as_ref()).run().await;
        result.map_err(|failure| {
            let error = WriteError::from(failure);
            if matches!(error, WriteError::Unknown { .. }) {
                shared.metrics.unknown_outcomes.add();
            }
            error
        })
    }

    /// Changes a group's membership. Returns the leader's JSON reply.
    pub async fn change_members(
        &self,
        group: GroupId,
        add: Vec<NewMember>,
        remove: Vec<NodeId>,
        options: MembersOptions,
    ) -> Result<String, AdminError> {
        let MembersOptions { version, dry_run, timeout } = options;
        self.order(group, AdminRequest::ChangeMembers { group, add, remove, version, dry_run }, timeout).await
    }

    /// Transfers a group's leadership to `to`, or to a member that the leader chooses. Returns the leader's JSON reply.
    pub async fn transfer_leader(
        &self,
        group: GroupId,
        to: Option<NodeId>,
        dry_run: bool,
        timeout: Option<Duration>,
    ) -> Result<String, AdminError> {
        self.order(group, AdminRequest::TransferLeader { group, to, dry_run }, timeout).await
    }

    /// Splits a group at `at`, or in the middle of its data. The upper part of the range moves to a new group. Returns
    /// the leader's JSON reply, whose `child` field names the new group.
    pub async fn split(
        &self,
        group: GroupId,
        at: Option<Position>,
        options: ReshapeOptions,
    ) -> Result<String, AdminError> {
        let at = at.map(bounded).transpose()?;
        let ReshapeOptions { range_version, dry_run, timeout } = options;
        self.order(group, AdminRequest::Split { group, at, range_version, dry_run }, timeout).await
    }

    /// Merges the neighbour on `side` into `group`. Returns the leader's JSON reply.
    pub async fn merge(&self, group: GroupId, side: Side, options: ReshapeOptions) -> Result<String, AdminError> {
        let ReshapeOptions { range_version, dry_run, timeout } = options;
        let request = AdminRequest::TakeOver { group, from: side, boundary: None, range_version, dry_run };
        self.order(group, request, timeout).await
    }

    /// Like [`Client::merge`], but only if the neighbour is `loser` with range version `loser_version`.
    ///
    /// `options.dry_run` is ignored: the merge is always executed. The leader's status must have a `version` field,
    /// because older nodes close the connection on this request.
    pub async fn merge_with(
        &self,
        group: GroupId,
        side: Side,
        (loser, loser_version): (GroupId, RangeVersion),
        options: ReshapeOptions,
    ) -> Result<String, AdminError> {
        let ReshapeOptions { range_version, timeout, .. } = options;
        let request = AdminRequest::MergeWith { group, from: side, range_version, loser, loser_version };
        self.order(group, request, timeout).await
    }

    /// Moves the boundary between a group and its neighbour on `side` to `boundary`. The group grows if `boundary` is
    /// outside its range, and shrinks otherwise. Returns the JSON reply of the growing group's leader.
    pub async fn repartition(
        &self,
        group: GroupId,
        boundary: Position,
        side: Side,
        options: ReshapeOptions,
    ) -> Result<String, AdminError> {
        self.refresh(group, options.timeout).await;
        let view = self.ring();
        let refused = |reason| AdminError::Refused { reason };
        let shift = shift(&view, group, &boundary, side).map_err(refused)?;
        let own = view.group(group).map(|own| own.range_version);
        if options.range_version.is_some_and(|wanted| Some(wanted) != own) {
            return Err(refused(Reason::Conflict("the group's range has changed".to_owned())));
        }
        let request = AdminRequest::TakeOver {
            group: shift.gainer,
            from: shift.from,
            boundary: Some(bounded(boundary)?),
            range_version: options.range_version.map(|_| shift.range_version),
            dry_run: options.dry_run,
        };
        self.order(shift.gainer, request, options.timeout).await
    }

    /// Refreshes the cached descriptors of a group and its neighbours.
    async fn refresh(&self, group: GroupId, timeout: Option<Duration>) {
        let view = self.ring();
        let members = view.group(group).map(|known| {
            let members = known.configuration.members.iter().map(|member| member.node);
            known.leader.into_iter().chain(members).collect::<Vec<_>>()
        });
        for node in members.iter().flatten() {
            let told = self.shared.describe_node(*node).await;
            if told.is_ok_and(|told| told.descriptors.iter().any(|descriptor| descriptor.group == group)) {
                return;
            }
        }
        self.survey(timeout.unwrap_or(self.shared.config.timeout) / 2).await;
    }

    async fn order(
        &self,
        group: GroupId,
        request: AdminRequest,
        timeout: Option<Duration>,
    ) -> Result<String, AdminError> {
        let work = OrderWork::new(request);
        let deadline = self.deadline(timeout);
        Ok(Drive::new(&self.shared, Place::Group(group), Aim::Leader, deadline, work)
            .traced(self.trace.as_ref())
            .run()
            .await?)
    }

    /// Returns a node's status as a JSON document.
    pub async fn node_status(&self, node: NodeId, timeout: Option<Duration>) -> Result<String, AdminError> {
        self.ask_node(node, AdminRequest::Status, timeout).await
    }

    /// Starts or cancels draining a node. Returns the node's JSON reply without waiting for the drain to finish.
    pub async fn drain(&self, node: NodeId, on: bool, timeout: Option<Duration>) -> Result<String, AdminError> {
        self.ask_node(node, AdminRequest::Drain { on }, timeout).await
    }

    /// Drains a node until its next restart. The node's status must have a `version` field, because older nodes close
    /// the connection on this request.
    pub async fn drain_until_restart(&self, node: NodeId, timeout: Option<Duration>) -> Result<String, AdminError> {
        self.ask_node(node, AdminRequest::DrainUntilRestart, timeout).await
    }

    /// Recovers a group that has permanently lost its majority. The `survivors` continue as a new group, coordinated by
    /// the survivor `base`. Returns the JSON reply of `base`, whose `child` field names the new group.
    ///
    /// Recovery is unsafe. Writes that only the lost members stored are lost. If those members are still running, the
    /// range has two owners until they learn of the recovery. First call [`Client::condemn`] on every survivor to fence
    /// the lost members.
    pub async fn recover(
        &self,
        base: NodeId,
        group: GroupId,
        survivors: Vec<NodeId>,
        timeout: Option<Duration>,
    ) -> Result<String, AdminError> {
        self.ask_node(base, AdminRequest::Recover { group, survivors }, timeout).await
    }

    /// Like [`Client::recover`], but `order` also carries other nodes' knowledge of the group and the ring. The node's
    /// status must have a `version` field, because older nodes close the connection on this request.
    pub async fn recover_beside(
        &self,
        base: NodeId,
        group: GroupId,
        order: RecoveryOrder,
        timeout: Option<Duration>,
    ) -> Result<String, AdminError> {
        self.ask_node(base, AdminRequest::RecoverBeside { group, order }, timeout).await
    }

    /// Fences the nodes in `condemned` before an unsafe recovery: `node` permanently ignores their messages.
    pub async fn condemn(
        &self,
        node: NodeId,
        condemned: Vec<NodeId>,
        timeout: Option<Duration>,
    ) -> Result<String, AdminError> {
        self.ask_node(node, AdminRequest::Condemn { nodes: condemned }, timeout).await
    }

    /// Sends an admin request to one node, without retries. All such requests are safe for the caller to retry.
    async fn ask_node(
        &self,
        node: NodeId,
        request: AdminRequest,
        timeout: Option<Duration>,
    ) -> Result<String, AdminError> {
        // Once the request may have been sent, a failure means that the outcome is unknown.
        let sent = AtomicBool::new(false);
        let failed = |reason| match sent.load(Ordering::Relaxed) {
            true => AdminError::Unknown { reason },
            false => AdminError::Refused { reason },
        };
        let ask = async {
            let unreached = |text: String| AdminError::Refused { reason: Reason::Unreachable(text) };
            let link = self.shared.nodes.connect(node).await.map_err(|error| unreached(error.to_string()))?;
            sent.store(true, Ordering::Relaxed);
            let body = ClientBody::Administer { request };
            match link.request(body, u32::MAX, NO_FORWARDING).await {
                Ok(ReplyBody::Administered { json }) => Ok(json),
                Ok(ReplyBody::Refused { refusal: Refusal::Unknown, .. }) => {
                    Err(AdminError::Unknown { reason: refusal_of(Refusal::Unknown) })
                }
                Ok(ReplyBody::Refused { refusal, .. }) => Err(AdminError::Refused { reason: refusal_of(refusal) }),
                Ok(other) => {
                    Err(failed(Reason::Unavailable(format!("node {node} sent an unexpected reply: {other:?}"))))
                }
                Err(error) if error.is_definite() => Err(unreached(error.to_string())),
                Err(error) => Err(failed(Reason::Unreachable(error.to_string()))),
            }
        };
        let limit = timeout.unwrap_or(self.shared.config.timeout);
        tokio::time::timeout(limit, ask).await.unwrap_or_else(|_| Err(failed(Reason::Deadline)))
    }

    /// Returns a node's state and its view of the cluster.
    pub async fn describe(&self, node: NodeId) -> Result<Description, Reason> {
        self.shared.describe_node(node).await.map_err(|error| Reason::Unreachable(error.to_string()))
    }

    /// Polls all seeds, known nodes and newly discovered nodes for their descriptions, for at most `limit`.
    pub async fn survey(&self, limit: Duration) -> crate::survey::Survey {
        crate::survey::survey(&self.shared, limit).await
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

    /// Returns the number of requests in flight.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.shared.in_flight.count()
    }

    /// Returns the number of lanes in use, which equals the number of writes in flight.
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

    /// Counts a read and admits it, unless the limit on requests in flight is reached.
    pub(crate) fn admit_read(&self) -> Result<Admitted, ReadError> {
        self.shared.metrics.reads.add();
        self.shared.in_flight.admit().ok_or_else(|| {
            self.shared.metrics.shed.add();
            ReadError { reason: Reason::Overloaded { retry_after: SHED_RETRY_AFTER } }
        })
    }

    pub(crate) fn deadline(&self, timeout: Option<Duration>) -> Instant {
        Instant::now() + timeout.unwrap_or(self.shared.config.timeout)
    }
}

/// Converts the rejection of a node-level admin request to a [`Reason`].
fn refusal_of(refusal: Refusal) -> Reason {
    match refusal {
        Refusal::Unavailable { text } => Reason::Unavailable(text),
        Refusal::Malformed { text } => Reason::Malformed(text),
        Refusal::Conflict { text } => Reason::Conflict(text),
        Refusal::DiskFull => Reason::DiskFull,
        // The node is busy with another operation, so a retry may succeed.
        Refusal::Sealed => Reason::Sealed { retry_after: Duration::ZERO },
        other => Reason::Unavailable(format!("the request was rejected: {other:?}")),
    }
}

/// Validates the length of a position.
fn bounded(position: Position) -> Result<Boundary, AdminError> {
    let text = || format!("a position must have at most {MAX_BOUNDARY_BYTES} bytes");
    Boundary::new(position).ok_or_else(|| AdminError::Refused { reason: Reason::Malformed(text()) })
}
