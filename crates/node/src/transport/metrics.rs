//! The transport's counters.

use std::sync::atomic::{AtomicU64, Ordering};

/// An atomic counter with relaxed ordering.
#[derive(Default, Debug)]
pub struct Counter(AtomicU64);

impl Counter {
    pub(super) fn add(&self, by: usize) {
        self.0.fetch_add(by as u64, Ordering::Relaxed);
    }

    pub(super) fn subtract(&self, by: usize) {
        self.0.fetch_sub(by as u64, Ordering::Relaxed);
    }

    /// Returns the current value.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The counters of the peer port. They are totals since startup unless documented as current values.
#[derive(Default, Debug)]
pub struct TransportMetrics {
    /// Frames written to peers.
    pub frames_sent: Counter,
    /// Bytes written to peers.
    pub bytes_sent: Counter,
    /// The number of socket writes to peers. The number of frames sent, divided by this count, is the mean batch size.
    pub writes: Counter,
    /// Frames read from peers.
    pub frames_received: Counter,
    /// Bytes read from peers.
    pub bytes_received: Counter,
    /// Frames dropped because a send queue was full.
    pub dropped_overflow: Counter,
    /// Frames dropped because a connection broke or could not be established.
    pub dropped_disconnected: Counter,
    /// Frames dropped because the peer's address was unknown.
    pub dropped_unaddressed: Counter,
    /// Frames dropped because they exceeded the frame size limit.
    pub dropped_oversized: Counter,
    /// Outgoing peer connections that were established.
    pub connected: Counter,
    /// Outgoing peer connections that broke.
    pub disconnected: Counter,
    /// Failed attempts to connect to a peer.
    pub connect_failures: Counter,
    /// The current number of outgoing peer connections.
    pub peers_connected: Counter,
    /// The current number of incoming connections, including those in the handshake.
    pub accepted_open: Counter,
    /// Incoming connections that were accepted.
    pub accepted: Counter,
    /// Connections closed because the connection limit was reached.
    pub accept_overflow: Counter,
    /// Incoming handshakes that failed because of invalid data, a timeout or a version mismatch.
    pub handshake_failures: Counter,
    /// Peers and clients that this node rejected.
    pub refused_here: Counter,
    /// Outgoing handshakes that the peer rejected.
    pub refused_by_peers: Counter,
    /// Incoming connections closed because of a protocol error after the handshake.
    pub protocol_errors: Counter,
    /// The current number of client connections.
    pub clients_connected: Counter,
    /// Requests read from clients.
    pub client_requests: Counter,
    /// Replies written to clients.
    pub client_replies: Counter,
    /// The number of socket writes to clients. The number of replies divided by this count is the mean batch size.
    pub client_writes: Counter,
    /// Bytes read from clients.
    pub client_bytes_received: Counter,
    /// Bytes written to clients.
    pub client_bytes_sent: Counter,
    /// Times that reading from a client was paused because of too many in-flight requests or unsent replies.
    pub client_pauses: Counter,
    /// Large replies that were replaced by an `Overloaded` rejection because the client was not reading its replies.
    pub client_values_withheld: Counter,
}
