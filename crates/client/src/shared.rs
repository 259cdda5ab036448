//! The state that all requests of a client share, and the queries that update its routing information.

use crate::cache::RingCache;
use crate::config::ClientConfig;
use crate::cuts::CutState;
use crate::lanes::Lanes;
use crate::limits::{InFlight, LeaderlessGroups, MAX_WAITING, RetryBudget};
use crate::metrics::ClientMetrics;
use crate::nodes::{NodeError, Nodes};
use crate::range;
use crate::read_routing::ReadRouting;
use crate::search::Searches;
use crate::session::KeepAliveQueues;
use crate::shared_reads::SharedReads;
use crate::throttle::Throttle;
use crate::txn::{Admission, ReadBudget, ResponsiveGroups, Turns};
use crate::watch::{Hub, MAX_POLLS};
use crate::write_windows::WriteWindows;
use scatter_protocol::group::Descriptor;
use scatter_protocol::types::{ClientId, ClusterId, NodeId};
use scatter_wire::dial::timeout::within;
use scatter_wire::{
    Boundary, CallError, ClientBody, Connection, ConnectionMetrics, ConnectionOptions, Description, Refusal,
    ReplicaRole, ReplyBody,
};
use std::sync::Arc;
use std::time::Duration;

/// The minimum timeout for a describe or locate request, and for connecting before such a request.
pub(crate) const DESCRIBE_TIMEOUT: Duration = Duration::from_millis(500);

/// The value of the `flow` field for a request that belongs to no user's flow.
pub(crate) const NO_FLOW: u8 = u8::MAX;

/// The state shared by all clones of a client.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: ClientConfig,
    pub(crate) cache: RingCache,
    pub(crate) nodes: Nodes,
    pub(crate) lanes: Arc<Lanes>,
    pub(crate) in_flight: Arc<InFlight>,
    pub(crate) waiting: Arc<InFlight>,
    pub(crate) leaderless: LeaderlessGroups,
    pub(crate) budget: RetryBudget,
    pub(crate) throttle: Throttle,
    pub(crate) metrics: Arc<ClientMetrics>,
    pub(crate) connections: Arc<ConnectionMetrics>,
    pub(crate) searches: Searches,
    pub(crate) reads: ReadRouting,
    pub(crate) shared_reads: SharedReads,
    pub(crate) write_windows: WriteWindows,
    /// The same for the large writes of jobs.
    pub(crate) job_windows: WriteWindows,
    /// Separate windows for large writes and transactions that wait for locked keys or a sealed range.
    pub(crate) blocked_windows: WriteWindows,
    pub(crate) txn_admission: Admission,
    pub(crate) txn_reads: ReadBudget,
    pub(crate) txn_turns: Turns,
    pub(crate) responsive_groups: ResponsiveGroups,
    pub(crate) contention: Arc<scatter_protocol::txn::Contention>,
    pub(crate) cuts: CutState,
    pub(crate) watches: Hub,
    pub(crate) range_reads: range::Reads,
    pub(crate) range_waits: range::Waits,
    pub(crate) keep_alives: KeepAliveQueues,
}

impl Shared {
    pub(crate) fn new(config: ClientConfig, tls: crate::Tls, pin: Option<ClusterId>) -> Self {
        let connections = Arc::new(ConnectionMetrics::default());
        let options = ConnectionOptions {
            cluster_name: config.cluster_name.clone(),
            agent: config.agent.clone(),
            frame_limit: config.frame_limit,
            connect_timeout: config.connect_timeout,
            // A long poll for a lock can have a second request in flight, which binds its key.
            max_in_flight: config.max_in_flight.saturating_add(2 * MAX_WAITING + MAX_POLLS),
            metrics: Arc::clone(&connections),
            dialler: scatter_wire::Dialler::default().with_tls(tls),
            ..ConnectionOptions::default()
        };
        let max_waiters = config.max_in_flight.saturating_sub(config.lanes as usize);
        Self {
            cache: RingCache::default(),
            nodes: Nodes::new(options, &config.seeds, pin),
            lanes: Arc::new(Lanes::new(ClientId(rand::random()), config.lanes, max_waiters)),
            in_flight: Arc::new(InFlight::new(config.max_in_flight)),
            waiting: Arc::new(InFlight::new(MAX_WAITING)),
            leaderless: LeaderlessGroups::default(),
            budget: RetryBudget::default(),
            throttle: Throttle::default(),
            metrics: Arc::default(),
            connections,
            searches: Searches::default(),
            reads: ReadRouting::default(),
            shared_reads: SharedReads::default(),
            write_windows: WriteWindows::default(),
            job_windows: WriteWindows::default(),
            blocked_windows: WriteWindows::default(),
            txn_admission: Admission::new(config.lanes as usize, config.max_in_flight),
            txn_reads: ReadBudget::default(),
            txn_turns: Turns::default(),
            responsive_groups: ResponsiveGroups::default(),
            contention: Arc::default(),
            cuts: CutState::default(),
            watches: Hub::default(),
            range_reads: range::Reads::default(),
            range_waits: range::Waits::default(),
            keep_alives: KeepAliveQueues::default(),
            config,
        }
    }

    /// Adds group descriptors to the routing cache. The members' addresses are stored first, because the cache update
    /// wakes waiting requests, which need those addresses to connect.
    pub(crate) fn learn(&self, descriptors: &[Descriptor]) {
        for member in descriptors.iter().flat_map(|descriptor| &descriptor.configuration.members) {
            self.nodes.learn_address(member.node, &member.address);
        }
        self.cache.learn(descriptors);
    }

    /// Caches the addresses, zones, routes and leaders in a node's description.
    pub(crate) fn learn_description(&self, description: &Description) {
        self.nodes.learn_advertised_address(description.node.node, &description.node.peer_address);
        for other in &description.nodes {
            self.nodes.learn_address(other.node, &other.peer_address);
        }
        self.reads.learn_zones(description);
        self.nodes.links.learn(description);
        self.learn(&description.descriptors);
        for replica in &description.node.replicas {
            if replica.role == ReplicaRole::Leader {
                self.cache.leader_says(replica.group, description.node.node);
                self.cache.evict_shadowing_routes(replica.group, &description.descriptors);
            }
        }
    }

    /// Returns how long a query waits for a connection to a near node. An attempt that takes longer keeps running, so
    /// that the next query can use its result.
    fn connect_timeout(&self) -> Duration {
        DESCRIBE_TIMEOUT.max(self.config.connect_timeout)
    }

    /// Connects to a node for a query.
    pub(crate) async fn connect_node(&self, node: NodeId) -> Result<Connection, NodeError> {
        let limit = || self.nodes.connect_timeout(node, self.connect_timeout());
        within(limit, self.nodes.connect(node)).await.unwrap_or_else(|limit| {
            Err(self.not_connected(&self.nodes.address(node).unwrap_or_else(|| format!("node {node}").into()), limit))
        })
    }

    /// Connects to a seed address for a query.
    pub(crate) async fn connect_address(&self, address: &str) -> Result<Connection, NodeError> {
        let limit = || self.nodes.pool.total_timeout(address, self.connect_timeout());
        within(limit, self.nodes.connect_to(address))
            .await
            .unwrap_or_else(|limit| Err(self.not_connected(address, limit)))
    }

    /// Explains why `address` is not connected after `limit`. The error of an earlier attempt is more exact.
    fn not_connected(&self, address: &str, limit: Duration) -> NodeError {
        let earlier = self.nodes.pool.failures(Duration::ZERO).remove(address);
        let timed_out = || format!("cannot connect to {address}: timed out after {} ms", limit.as_millis());
        NodeError::Failed(earlier.unwrap_or_else(timed_out))
    }

    /// Fetches and caches a node's description.
    pub(crate) async fn describe_node(&self, node: NodeId) -> Result<Description, NodeError> {
        self.describe(&self.connect_node(node).await?).await
    }

    /// Fetches and caches the description of the node at a seed address.
    pub(crate) async fn describe_address(&self, address: &str) -> Result<Description, NodeError> {
        self.describe(&self.connect_address(address).await?).await
    }

    /// Asks a node for the owner of a position, and caches the returned descriptors.
    pub(crate) async fn locate(
        self: &Arc<Self>,
        node: NodeId,
        position: &Boundary,
        timeout: Duration,
    ) -> Result<Vec<Descriptor>, NodeError> {
        let connection = self.connect_node(node).await?;
        // The reply names no cluster, so it could otherwise bring the routes of another one.
        if !self.nodes.is_confirmed(&connection) && self.describe(&connection).await?.cluster.is_none() {
            return Ok(Vec::new());
        }
        connection.report_revisions(&self.lanes.stamp);
        let body = ClientBody::Locate { position: position.clone() };
        let descriptors = match self.query(&connection, body, timeout).await? {
            ReplyBody::Located { descriptors } | ReplyBody::Refused { descriptors, .. } => descriptors,
            ReplyBody::Value { .. }
            | ReplyBody::Outcome { .. }
            | ReplyBody::Administered { .. }
            | ReplyBody::Timed { .. }
            | ReplyBody::Page { .. }
            | ReplyBody::Woken { .. }
            | ReplyBody::Left
            | ReplyBody::Txn { .. }
            | ReplyBody::Cut { .. }
            | ReplyBody::NoView { .. }
            | ReplyBody::Watched { .. }
            | ReplyBody::WatchHistory { .. }
            | ReplyBody::Sessions { .. }
            | ReplyBody::SessionsFound { .. }
            | ReplyBody::Usage { .. }
            | ReplyBody::Partitions { .. }
            | ReplyBody::Recorded { .. }
            | ReplyBody::RecordMoved { .. }
            | ReplyBody::SessionChecked { .. }
            | ReplyBody::Description { .. } => {
                return Err(NodeError::Failed(format!("node {node} sent an unexpected reply")));
            }
        };
        self.learn(&descriptors);
        self.verify_hidden_owner(position.position(), &descriptors);
        Ok(descriptors)
    }

    /// Sends a request that belongs to no user. `timeout` is a minimum; see [`scatter_wire::connection::Call::within`].
    pub(crate) async fn query(
        &self,
        connection: &Connection,
        body: ClientBody,
        timeout: Duration,
    ) -> Result<ReplyBody, NodeError> {
        let (node, budget_ms) = (connection.identity().node, u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX));
        let failed = |error: CallError| {
            self.nodes.drop_closed(node);
            NodeError::Failed(error.to_string())
        };
        match connection.call(body, budget_ms, NO_FLOW).map_err(failed)?.within(timeout).await {
            Ok(reply) => reply.map_err(failed),
            Err(limit) => Err(NodeError::Failed(format!("no answer within {} ms", limit.as_millis()))),
        }
    }

    pub(crate) async fn describe(&self, connection: &Connection) -> Result<Description, NodeError> {
        self.describe_within(connection, DESCRIBE_TIMEOUT).await
    }

    pub(crate) async fn describe_within(
        &self,
        connection: &Connection,
        timeout: Duration,
    ) -> Result<Description, NodeError> {
        let failed = |text: String| NodeError::Failed(text);
        match self.query(connection, ClientBody::Describe, timeout).await? {
            ReplyBody::Description { description } => {
                self.nodes.confirm(connection, description.cluster).await?;
                if description.cluster.is_some() {
                    connection.report_revisions(&self.lanes.stamp);
                }
                self.learn_description(&description);
                Ok(description)
            }
            ReplyBody::Refused { refusal: Refusal::Overloaded, .. } => Err(NodeError::Busy(connection.identity().node)),
            ReplyBody::Refused { refusal, descriptors, stamp, .. } => {
                if self.nodes.is_confirmed(connection) {
                    self.lanes.observe_revision(stamp);
                    self.learn(&descriptors);
                }
                Err(failed(format!("node {} rejected the describe request: {refusal:?}", connection.identity().node)))
            }
            ReplyBody::Value { .. }
            | ReplyBody::Outcome { .. }
            | ReplyBody::Administered { .. }
            | ReplyBody::Timed { .. }
            | ReplyBody::Page { .. }
            | ReplyBody::Woken { .. }
            | ReplyBody::Left
            | ReplyBody::Txn { .. }
            | ReplyBody::Cut { .. }
            | ReplyBody::NoView { .. }
            | ReplyBody::Watched { .. }
            | ReplyBody::WatchHistory { .. }
            | ReplyBody::Sessions { .. }
            | ReplyBody::SessionsFound { .. }
            | ReplyBody::Usage { .. }
            | ReplyBody::Partitions { .. }
            | ReplyBody::Recorded { .. }
            | ReplyBody::RecordMoved { .. }
            | ReplyBody::SessionChecked { .. }
            | ReplyBody::Located { .. } => {
                Err(failed(format!("node {} sent an unexpected reply", connection.identity().node)))
            }
        }
    }
}
