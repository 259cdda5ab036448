//! Settings of a [`crate::Client`].

use std::time::Duration;

/// The seeds, limits and timeouts of a [`crate::Client`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientConfig {
    /// The name of the cluster. Nodes with a different cluster name reject the connection.
    pub cluster_name: String,
    /// Peer addresses (host:port) of some nodes. The other nodes are discovered automatically.
    pub seeds: Vec<String>,
    /// The name and version of this program, for the nodes' logs.
    pub agent: String,
    /// The maximum number of writes in flight. Each write holds a lane (a deduplication slot), and groups store a
    /// record for every lane that was used.
    pub lanes: u32,
    /// The maximum number of reads and writes in flight, including writes that are waiting for a lane (a deduplication
    /// slot). Further requests are rejected.
    pub max_in_flight: usize,
    /// How long to wait for a reply before asking the group's other members for the current leader. The client
    /// waits longer for a distant node, and while a transfer makes progress.
    pub patience: Duration,
    /// The default timeout of a request, including retries.
    pub timeout: Duration,
    /// The minimum timeout for each step of connecting to one address of a node: TCP, TLS and the handshake. It grows
    /// with the round trip, and excludes the DNS lookup.
    pub connect_timeout: Duration,
    /// The interval between background refreshes of the routing cache. The client lengthens the interval if the ring
    /// has hundreds of groups.
    pub refresh: Duration,
    /// The maximum size of a request or reply in bytes.
    pub frame_limit: usize,
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            cluster_name: "scatter".into(),
            seeds: Vec::new(),
            agent: concat!("scatter-client/", env!("CARGO_PKG_VERSION")).into(),
            lanes: 1024,
            max_in_flight: 8192,
            patience: Duration::from_millis(100),
            timeout: Duration::from_secs(5),
            connect_timeout: Duration::from_millis(500),
            refresh: Duration::from_secs(2),
            frame_limit: scatter_wire::DEFAULT_FRAME_LIMIT,
        }
    }
}
