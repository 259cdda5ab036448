//! The errors of connections and calls.

use crate::handshake::HandshakeError;
use std::io;

/// A step of establishing a connection. Each step takes one round trip.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConnectStep {
    /// The TCP connection.
    Tcp,
    /// The TLS handshake.
    Tls,
    /// Scatter's own handshake.
    Hello,
}

impl std::fmt::Display for ConnectStep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Tcp => "the TCP connection",
            Self::Tls => "the TLS handshake",
            Self::Hello => "the Scatter handshake",
        })
    }
}

/// An error while establishing a connection.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The address could not be reached in time.
    #[error("cannot connect to {address}: {step} timed out after {timeout_ms} ms")]
    Timeout {
        /// The dialled address.
        address: String,
        /// The step that timed out.
        step: ConnectStep,
        /// The step's timeout in milliseconds.
        timeout_ms: u64,
    },
    /// Connecting failed.
    #[error("cannot connect to {address}: {error}")]
    Io {
        /// The dialled address.
        address: String,
        /// The underlying error.
        error: io::Error,
    },
    /// The socket connected, but the handshake failed.
    #[error("{address}: {error}")]
    Handshake {
        /// The dialled address.
        address: String,
        /// The underlying error.
        error: HandshakeError,
    },
    /// No attempt was made, because the backoff after the last failure has not elapsed.
    #[error("{last}")]
    BackingOff {
        /// The dialled address.
        address: String,
        /// The error message of the last attempt.
        last: String,
    },
}

/// The reason why a request got no reply.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CallError {
    /// The limit on requests in flight or on queued bytes is reached. The request was not sent.
    #[error("too many requests are waiting on the connection")]
    Busy,
    /// The request exceeds the frame limit and was not sent.
    #[error("a request of {length} bytes is over the limit of {limit}")]
    TooLarge {
        /// The size of the request in bytes.
        length: usize,
        /// The frame limit in bytes.
        limit: usize,
    },
    /// The connection closed before any byte of the request was written.
    #[error("the connection closed before the request was sent: {0}")]
    NotSent(String),
    /// The connection closed before a reply arrived. The request may have been sent, so its outcome is unknown.
    #[error("the connection was lost: {0}")]
    Lost(String),
}

impl CallError {
    /// Returns true if the node definitely did not receive the request.
    #[must_use]
    pub const fn is_definite(&self) -> bool {
        match self {
            Self::Busy | Self::TooLarge { .. } | Self::NotSent(_) => true,
            Self::Lost(_) => false,
        }
    }
}
