//! The addresses of nodes and the open connections to them.
//!
//! A node is identified by its ID. Addresses are only hints, and the handshake reveals which node actually answers. If
//! a different node answers than expected, the address is not used for the expected node until [`WRONG_ADDRESS_EXPIRY`]
//! has passed, or until that node itself advertises the address.

use crate::cluster_choice::ClusterChoice;
use crate::links::Links;
use arc_swap::ArcSwap;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use scatter_protocol::types::{ClusterId, NodeId};
use scatter_wire::dial::timeout::scaled;
use scatter_wire::{Connection, ConnectionOptions, Pool};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The maximum number of addresses per node.
const MAX_ADDRESSES: usize = 4;

/// The maximum number of addresses that one caller tries, including those that are learned while it waits.
const MAX_TRIED_ADDRESSES: usize = 2 * MAX_ADDRESSES;

/// The maximum number of known nodes. Further nodes are ignored.
const MAX_NODES: usize = 1 << 16;

/// How long a connection attempt runs alone before the node's next address is tried in parallel. The client does not
/// wait for the first attempt to fail, because its address could drop all packets or be slow to resolve.
const HEAD_START: Duration = Duration::from_millis(250);

/// How long an address is skipped after it reached the wrong node.
const WRONG_ADDRESS_EXPIRY: Duration = Duration::from_secs(5);

/// From this size on, a request or reply for a distant node uses a second connection. It takes 50 ms at 10 Mbit/s.
pub(crate) const BULK_BYTES: usize = 64 << 10;

/// The address book and the connections of a client.
#[derive(Debug)]
pub(crate) struct Nodes {
    pub(crate) pool: Pool,
    /// The connections for large transfers, behind which small requests would wait too long.
    bulk: Pool,
    pub(crate) choice: Arc<ClusterChoice>,
    pub(crate) links: Links,
    book: Mutex<AddressBook>,
    /// Connections, keyed by the node ID from the handshake.
    connections: ArcSwap<HashMap<NodeId, Connection>>,
}

#[derive(Default, Debug)]
struct AddressBook {
    /// The addresses of each node, in order of preference.
    addresses: BTreeMap<NodeId, Vec<Arc<str>>>,
    /// The time at which an address reached the wrong node, keyed by the expected node and the address.
    wrong_addresses: HashMap<(NodeId, Arc<str>), Instant>,
    /// Nodes that have reported the client's cluster ID in a description. A handshake carries no cluster ID if it took
    /// place before the node joined a cluster.
    confirmed: HashSet<NodeId>,
}

/// The reason why a node could not be reached or queried.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum NodeError {
    #[error("no address is known for node {0}")]
    NoAddress(NodeId),
    #[error("{address} belongs to node {found}, not {wanted}")]
    WrongNode { address: String, found: NodeId, wanted: NodeId },
    #[error("{address} belongs to another cluster of the same name")]
    WrongCluster { address: String },
    #[error("{address} is not used yet, because no cluster has a majority of the seeds")]
    NoCluster { address: String },
    #[error("node {0} has too many requests for its description")]
    Busy(NodeId),
    #[error("{0}")]
    Failed(String),
}

impl Nodes {
    pub(crate) fn new(options: ConnectionOptions, seeds: &[String], pin: Option<ClusterId>) -> Self {
        let (links, pool, bulk) = (Links::new(options.clone()), Pool::new(options.clone()), Pool::new(options));
        let choice = Arc::new(ClusterChoice::new(pool.clone(), seeds, pin));
        Self { pool, bulk, choice, links, book: Mutex::default(), connections: ArcSwap::default() }
    }

    /// Returns the cached connection to a node without waiting. The connection may have closed, in which case calls on
    /// it fail.
    pub(crate) fn existing(&self, node: NodeId) -> Option<Connection> {
        self.connections.load().get(&node).cloned()
    }

    /// Like [`Self::existing`], but returns the connection for large transfers.
    pub(crate) fn existing_bulk(&self, node: NodeId) -> Option<Connection> {
        let main = self.existing(node)?;
        let Some(address) = self.bulk_address(&main) else { return Some(main) };
        self.bulk.existing(&address).filter(|bulk| is_same_process(bulk, &main))
    }

    /// Like [`Self::connect`], but returns the connection for large transfers. The node's main connection serves as
    /// that if the node is near or relayed, or if it accepts no second one.
    pub(crate) async fn connect_bulk(&self, node: NodeId) -> Result<Connection, NodeError> {
        let main = self.connect(node).await?;
        let Some(address) = self.bulk_address(&main) else { return Ok(main) };
        if self.bulk.existing(&address).is_none() {
            // A path that starts to lose large packets breaks only this connection.
            self.links.schedule(node);
        }
        match self.bulk.connection(&address).await {
            Ok(bulk) if is_same_process(&bulk, &main) => return Ok(bulk),
            Ok(_) => self.bulk.forget(&address),
            Err(error) => tracing::debug!(%node, %error, "cannot open a connection for large transfers"),
        }
        Ok(main)
    }

    fn bulk_address(&self, main: &Connection) -> Option<Arc<str>> {
        if !main.is_distant() || main.relay().is_some() {
            return None;
        }
        self.addresses(main.identity().node).into_iter().find(|address| self.pool.existing(address).is_some())
    }

    /// Returns the timeout for one exchange with the farthest of `nodes` that is connected.
    pub(crate) fn timeout(&self, nodes: impl IntoIterator<Item = NodeId>, configured: Duration) -> Duration {
        let distances = nodes.into_iter().filter_map(|node| Some(self.existing(node)?.distance()));
        scaled(configured, distances.max().unwrap_or_default())
    }

    /// Returns how long to wait for [`Self::connect`]. The result grows once an attempt has shown the node's distance.
    pub(crate) fn connect_timeout(&self, node: NodeId, configured: Duration) -> Duration {
        let timeouts = self.addresses(node).into_iter().map(|address| self.pool.total_timeout(&address, configured));
        timeouts.max().unwrap_or(configured)
    }

    /// Returns the connection to a node if it is open.
    pub(crate) fn open(&self, node: NodeId) -> Option<Connection> {
        self.existing(node).filter(|connection| !connection.is_closed())
    }

    /// Returns the connection to a node, and connects first if necessary. A slow attempt does not keep the caller from
    /// using an address or a connection that the client gains meanwhile.
    pub(crate) async fn connect(&self, node: NodeId) -> Result<Connection, NodeError> {
        let mut last = NodeError::NoAddress(node);
        let (mut tried, mut attempts) = (Vec::new(), FuturesUnordered::new());
        loop {
            if let Some(connection) = self.open(node) {
                return Ok(connection);
            }
            self.links.schedule(node);
            let untried = self.addresses(node).into_iter().find(|address| !tried.contains(address));
            if let Some(address) = untried.filter(|_| tried.len() < MAX_TRIED_ADDRESSES) {
                tried.push(Arc::clone(&address));
                // Move the address to the end of the list now, not after a failure, because this future may be
                // cancelled while it waits. A successful connection moves the address back to the front.
                self.book.lock().demote(node, &address);
                attempts.push(async move { (self.connect_to(&address).await, address) });
            }
            let Ok(ended) = tokio::time::timeout(HEAD_START, attempts.next()).await else { continue };
            let Some((result, address)) = ended else { return Err(last) };
            match result {
                Ok(connection) if connection.identity().node == node => return Ok(connection),
                Ok(connection) => {
                    let found = connection.identity().node;
                    self.record_wrong_address(node, &address);
                    last = NodeError::WrongNode { address: address.to_string(), found, wanted: node };
                }
                Err(error) => last = error,
            }
        }
    }

    /// Returns a connection to the node at `address`, whatever its ID.
    pub(crate) async fn connect_to(&self, address: &str) -> Result<Connection, NodeError> {
        let connection = self.pool.connection(address).await.map_err(|error| {
            self.choice.record(address, None);
            NodeError::Failed(error.to_string())
        })?;
        let identity = connection.identity();
        if let Some(cluster) = identity.cluster {
            self.choice.record(address, Some((identity.node, cluster)));
            self.admit(identity.node, cluster, address).await?;
        }
        let mut book = self.book.lock();
        book.add(identity.node, &identity.peer_address);
        // This address has just worked, so rank it above the advertised address, which this client may be unable to
        // reach.
        book.add(identity.node, address);
        book.wrong_addresses.remove(&(identity.node, Arc::from(address)));
        drop(book);
        self.register(&connection);
        Ok(connection)
    }

    /// Checks that the node at `address`, which reports `cluster`, belongs to the client's cluster.
    async fn admit(&self, node: NodeId, cluster: ClusterId, address: &str) -> Result<(), NodeError> {
        if self.choice.admits((node, cluster)).await {
            return Ok(());
        }
        if self.choice.cluster().is_none() {
            return Err(NodeError::NoCluster { address: address.to_owned() });
        }
        // A stale DNS record may have led to this node, so dial again, but not for every request.
        let is_recent = |since: &Instant| since.elapsed() < WRONG_ADDRESS_EXPIRY;
        let address: Arc<str> = address.into();
        if !self.book.lock().wrong_addresses.get(&(node, Arc::clone(&address))).is_some_and(is_recent) {
            self.record_wrong_address(node, &address);
        }
        Err(NodeError::WrongCluster { address: address.to_string() })
    }

    /// Checks the cluster ID that a connected node reports, and forgets a node of another cluster. The check at the
    /// handshake is not enough, because the node might not have had a cluster ID then.
    pub(crate) async fn confirm(&self, connection: &Connection, cluster: Option<ClusterId>) -> Result<(), NodeError> {
        let (identity, Some(cluster)) = (connection.identity(), cluster) else { return Ok(()) };
        let node = identity.node;
        let result = self.admit(node, cluster, &identity.peer_address).await;
        let mut book = self.book.lock();
        if result.is_ok() && book.confirmed.len() < MAX_NODES {
            book.confirmed.insert(node);
        }
        if let Err(NodeError::WrongCluster { .. }) = result {
            // The next handshake at these addresses names the cluster.
            book.addresses.remove(&node).into_iter().flatten().for_each(|address| self.pool.forget(&address));
            book.confirmed.remove(&node);
            self.connections.rcu(|connections| {
                let mut connections = HashMap::clone(connections);
                connections.remove(&node);
                connections
            });
        }
        result
    }

    /// Returns true if the connected node has reported the client's cluster.
    pub(crate) fn is_confirmed(&self, connection: &Connection) -> bool {
        let identity = connection.identity();
        identity.cluster.is_some() || self.book.lock().confirmed.contains(&identity.node)
    }

    /// Returns true if a connection to a node of the client's cluster is open.
    pub(crate) fn has_contact(&self) -> bool {
        self.connections.load().values().any(|connection| !connection.is_closed() && self.is_confirmed(connection))
    }

    /// Returns true if a connection to `address` is open, or to a node whose preferred address it is.
    pub(crate) fn is_connected_at(&self, address: &str) -> bool {
        let is_there = |node| self.open(node).is_some() && self.address(node).as_deref() == Some(address);
        self.pool.existing(address).is_some() || self.known().into_iter().any(is_there)
    }

    /// Removes the addresses and the closed connection of a node that has left, unless its connection is still open.
    pub(crate) fn forget(&self, node: NodeId) {
        self.drop_closed(node);
        if self.existing(node).is_some() {
            return;
        }
        let mut book = self.book.lock();
        book.confirmed.remove(&node);
        for address in book.addresses.remove(&node).unwrap_or_default() {
            // An open connection belongs to another node, which has taken over the address.
            if self.pool.existing(&address).is_none() {
                self.pool.forget(&address);
                self.bulk.forget(&address);
            }
        }
    }

    /// Records an address that another node reported for `node`.
    pub(crate) fn learn_address(&self, node: NodeId, address: &str) {
        self.book.lock().learn_address(node, address);
    }

    /// Records an address that `node` itself advertises, even if the address recently reached the wrong node.
    pub(crate) fn learn_advertised_address(&self, node: NodeId, address: &str) {
        let mut book = self.book.lock();
        book.wrong_addresses.remove(&(node, Arc::from(address)));
        book.learn_address(node, address);
    }

    /// Drops all closed connections, each of which holds a file descriptor.
    pub(crate) fn release_closed(&self) {
        for (node, connection) in self.connections.load_full().iter() {
            if connection.is_closed() {
                self.drop_closed(*node);
            }
        }
        self.pool.release_closed();
        self.bulk.release_closed();
    }

    /// Removes the connection to `node` if it has closed.
    pub(crate) fn drop_closed(&self, node: NodeId) {
        let closed =
            |connections: &HashMap<NodeId, Connection>| connections.get(&node).is_some_and(Connection::is_closed);
        if !closed(&self.connections.load()) {
            return;
        }
        self.connections.rcu(|connections| {
            let mut connections = HashMap::clone(connections);
            if closed(&connections) {
                connections.remove(&node);
            }
            connections
        });
    }

    /// Returns all nodes in the address book.
    pub(crate) fn known(&self) -> Vec<NodeId> {
        self.book.lock().addresses.keys().copied().collect()
    }

    /// Returns the preferred address of a node.
    pub(crate) fn address(&self, node: NodeId) -> Option<Arc<str>> {
        self.addresses(node).into_iter().next()
    }

    /// Returns the usable addresses of a node, in order of preference.
    pub(crate) fn addresses(&self, node: NodeId) -> Vec<Arc<str>> {
        let mut book = self.book.lock();
        let now = Instant::now();
        book.wrong_addresses.retain(|_, since| now.saturating_duration_since(*since) < WRONG_ADDRESS_EXPIRY);
        let addresses = book.addresses.get(&node).cloned().unwrap_or_default();
        addresses
            .into_iter()
            .filter(|address| !book.wrong_addresses.contains_key(&(node, Arc::clone(address))))
            .collect()
    }

    fn record_wrong_address(&self, node: NodeId, address: &Arc<str>) {
        // This address could have reached the wrong node because of a stale DNS record, so make the next attempt
        // resolve the host name again.
        self.pool.forget(address);
        let mut book = self.book.lock();
        if let Some(addresses) = book.addresses.get_mut(&node) {
            addresses.retain(|known| known != address);
        }
        if book.wrong_addresses.len() < MAX_NODES {
            book.wrong_addresses.insert((node, Arc::clone(address)), Instant::now());
        }
    }

    /// Stores a connection, unless its node already has an open connection.
    fn register(&self, connection: &Connection) {
        let node = connection.identity().node;
        if self.open(node).is_none() {
            self.links.schedule(node);
        }
        self.connections.rcu(|connections| match connections.get(&node) {
            Some(known) if !known.is_closed() => Arc::clone(connections),
            Some(_) | None => with_connection(connections, connection),
        });
    }

    /// Stores a connection, replacing any other connection to its node.
    pub(crate) fn prefer(&self, connection: &Connection) {
        self.connections.rcu(|connections| with_connection(connections, connection));
    }
}

fn is_same_process(one: &Connection, other: &Connection) -> bool {
    let [one, other] = [one, other].map(Connection::identity);
    (one.node, one.nonce) == (other.node, other.nonce)
}

fn with_connection(
    connections: &HashMap<NodeId, Connection>,
    connection: &Connection,
) -> Arc<HashMap<NodeId, Connection>> {
    let mut connections = connections.clone();
    connections.insert(connection.identity().node, connection.clone());
    Arc::new(connections)
}

impl AddressBook {
    /// Inserts an address at the front of the node's list, or moves it there.
    fn add(&mut self, node: NodeId, address: &str) {
        if address.is_empty() || (self.addresses.len() >= MAX_NODES && !self.addresses.contains_key(&node)) {
            return;
        }
        let addresses = self.addresses.entry(node).or_default();
        match addresses.iter().position(|known| **known == *address) {
            Some(index) => addresses[..=index].rotate_right(1),
            None => addresses.insert(0, Arc::from(address)),
        }
        addresses.truncate(MAX_ADDRESSES);
    }

    /// Inserts a new address at the front of the node's list. A known address keeps its position.
    fn learn_address(&mut self, node: NodeId, address: &str) {
        let known = self.addresses.get(&node).is_some_and(|known| known.iter().any(|known| **known == *address));
        if !known {
            self.add(node, address);
        }
    }

    /// Moves an address to the end of the node's list.
    fn demote(&mut self, node: NodeId, address: &Arc<str>) {
        if let Some(addresses) = self.addresses.get_mut(&node)
            && let Some(index) = addresses.iter().position(|known| known == address)
        {
            addresses[index..].rotate_left(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_wire::{Identity, handshake};
    use tokio::net::{TcpListener, TcpStream};

    fn nodes() -> Nodes {
        nodes_with(ConnectionOptions::default())
    }

    fn nodes_with(options: ConnectionOptions) -> Nodes {
        Nodes::new(options, &[], Some(ClusterId(1)))
    }

    fn addresses(nodes: &Nodes, node: u64) -> Vec<String> {
        nodes.addresses(NodeId(node)).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn orders_new_addresses_first_and_failed_last() {
        let nodes = nodes();
        for address in ["a:1", "b:1", "c:1"] {
            nodes.learn_address(NodeId(1), address);
        }
        nodes.learn_address(NodeId(1), "a:1");
        assert_eq!(addresses(&nodes, 1), ["c:1", "b:1", "a:1"]);
        nodes.book.lock().demote(NodeId(1), &Arc::from("c:1"));
        assert_eq!(addresses(&nodes, 1), ["b:1", "a:1", "c:1"]);
        nodes.book.lock().add(NodeId(1), "c:1");
        assert_eq!(addresses(&nodes, 1), ["c:1", "b:1", "a:1"]);
        for address in ["d:1", "e:1", "f:1"] {
            nodes.learn_address(NodeId(1), address);
        }
        assert_eq!(addresses(&nodes, 1).len(), MAX_ADDRESSES);
    }

    #[test]
    fn skips_wrong_address_until_node_advertises_it() {
        let nodes = nodes();
        nodes.learn_address(NodeId(1), "a:1");
        nodes.record_wrong_address(NodeId(1), &Arc::from("a:1"));
        nodes.learn_address(NodeId(1), "a:1");
        assert!(addresses(&nodes, 1).is_empty(), "another node's report does not restore the address");
        nodes.learn_advertised_address(NodeId(1), "a:1");
        assert_eq!(addresses(&nodes, 1), ["a:1"]);
    }

    #[tokio::test]
    async fn node_without_address_is_unreachable() {
        let error = nodes().connect(NodeId(9)).await.expect_err("the node is unreachable");
        assert_eq!(error, NodeError::NoAddress(NodeId(9)));
    }

    async fn accept_handshake(listener: &TcpListener) -> TcpStream {
        accept_handshake_as(listener, Some(1)).await
    }

    /// Accepts one connection and completes the handshake as node 1.
    async fn accept_handshake_as(listener: &TcpListener, cluster: Option<u128>) -> TcpStream {
        let identity = Identity {
            cluster_name: String::new(),
            cluster: cluster.map(ClusterId),
            node: NodeId(1),
            boot: 1,
            nonce: 1,
            earlier: Vec::new(),
            peer_address: String::new(),
            http_address: String::new(),
            zone: String::new(),
        };
        let (mut stream, _) = listener.accept().await.expect("a connection");
        handshake::accept(&mut stream).await.expect("a hello");
        handshake::welcome(&mut stream, identity).await.expect("written");
        stream
    }

    #[tokio::test]
    async fn rejects_a_node_of_another_cluster() {
        let (nodes, listener) = (nodes(), TcpListener::bind("127.0.0.1:0").await.expect("a free port"));
        let address = listener.local_addr().expect("bound").to_string();
        let (connection, _stream) = tokio::join!(nodes.connect_to(&address), accept_handshake_as(&listener, Some(2)));
        assert!(matches!(connection, Err(NodeError::WrongCluster { .. })));
        assert!(nodes.known().is_empty() && nodes.pool.existing(&address).is_none());
    }

    #[tokio::test]
    async fn checks_a_node_that_joins_a_cluster_after_the_handshake() {
        for (cluster, is_own) in [(1, true), (2, false)] {
            let (nodes, listener) = (nodes(), TcpListener::bind("127.0.0.1:0").await.expect("a free port"));
            let address = listener.local_addr().expect("bound").to_string();
            let (connection, _stream) = tokio::join!(nodes.connect_to(&address), accept_handshake_as(&listener, None));
            assert!(!nodes.has_contact());
            let confirmed = nodes.confirm(&connection.expect("connected"), Some(ClusterId(cluster))).await;
            assert_eq!([confirmed.is_ok(), nodes.has_contact(), nodes.known() == [NodeId(1)]], [is_own; 3]);
            assert_eq!(nodes.pool.existing(&address).is_some(), is_own);
        }
    }

    #[tokio::test]
    async fn an_address_that_reached_the_wrong_node_is_dialled_again() {
        let (nodes, listener) = (nodes(), TcpListener::bind("127.0.0.1:0").await.expect("a free port"));
        let address = listener.local_addr().expect("bound").to_string();
        nodes.learn_address(NodeId(2), &address);
        let (connection, _stream) = tokio::join!(nodes.connect(NodeId(2)), accept_handshake(&listener));
        assert!(matches!(connection, Err(NodeError::WrongNode { .. })));
        assert!(nodes.pool.existing(&address).is_none());
        assert!(nodes.existing(NodeId(1)).is_some_and(|connection| !connection.is_closed()));
    }

    #[tokio::test]
    async fn an_address_learned_during_a_slow_attempt_is_tried() {
        let listeners = [TcpListener::bind("127.0.0.1:0").await, TcpListener::bind("127.0.0.1:0").await];
        let [silent, answering] = listeners.map(|listener| listener.expect("a free port"));
        let long_timeout = Duration::from_secs(600);
        let nodes = nodes_with(ConnectionOptions { connect_timeout: long_timeout, ..ConnectionOptions::default() });
        nodes.learn_address(NodeId(1), &silent.local_addr().expect("bound").to_string());
        let moves = async {
            let stuck = silent.accept().await.expect("a connection");
            nodes.learn_address(NodeId(1), &answering.local_addr().expect("bound").to_string());
            (stuck, accept_handshake(&answering).await)
        };
        let both = async { tokio::join!(nodes.connect(NodeId(1)), moves) };
        let (connection, _streams) = tokio::time::timeout(Duration::from_secs(60), both).await.expect("no timeout");
        assert_eq!(connection.expect("connected").identity().node, NodeId(1));
    }

    #[tokio::test]
    async fn unresponsive_address_does_not_block_next() {
        let listeners = [TcpListener::bind("127.0.0.1:0").await, TcpListener::bind("127.0.0.1:0").await];
        let [silent, answering] = listeners.map(|listener| listener.expect("a free port"));
        let long_timeout = Duration::from_secs(600);
        let nodes = nodes_with(ConnectionOptions { connect_timeout: long_timeout, ..ConnectionOptions::default() });
        for listener in [&answering, &silent] {
            nodes.learn_address(NodeId(1), &listener.local_addr().expect("bound").to_string());
        }
        let both = async { tokio::join!(nodes.connect(NodeId(1)), accept_handshake(&answering)) };
        let (connection, _stream) = tokio::time::timeout(Duration::from_secs(60), both).await.expect("no timeout");
        assert_eq!(connection.expect("connected").identity().node, NodeId(1));
    }

    #[tokio::test]
    async fn forgets_a_node_completely_once_its_connection_has_closed() {
        let (nodes, listener) = (nodes(), TcpListener::bind("127.0.0.1:0").await.expect("a free port"));
        let address = listener.local_addr().expect("bound").to_string();
        let (connection, stream) = tokio::join!(nodes.connect_to(&address), accept_handshake(&listener));
        let connection = connection.expect("connected");
        assert_eq!(nodes.confirm(&connection, Some(ClusterId(1))).await, Ok(()));
        nodes.forget(NodeId(1));
        assert_eq!(nodes.known(), [NodeId(1)], "nothing would release the socket of an unknown node");
        drop(stream);
        while !connection.is_closed() {
            tokio::task::yield_now().await;
        }
        nodes.release_closed();
        assert!(nodes.existing(NodeId(1)).is_none() && nodes.known() == [NodeId(1)]);
        assert!(!format!("{:?}", nodes.pool).contains("Remote"), "the pool still holds the socket");
        nodes.forget(NodeId(1));
        assert!(nodes.book.lock().confirmed.is_empty());
        assert!(!format!("{nodes:?}").contains(&address), "{nodes:?}");
    }
}
