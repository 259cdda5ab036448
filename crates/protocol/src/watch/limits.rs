//! The limits of watches that both nodes and clients know.

use std::time::Duration;

/// The time after which a [`super::HistoryRequest`] counts as failed.
pub const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// The minimum of [`WatchLimits::retention`]. Watchers renew their subscriptions three times in this period. A replica
/// also records all changes for this long after a restart or a snapshot, unless a voter tells it the watched keys.
pub const MIN_RETENTION: Duration = Duration::from_secs(30);

/// The limits of a node's feeds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WatchLimits {
    /// The memory size of all feeds together. The largest feed is shortened first.
    pub history_bytes: usize,
    /// How long a replica keeps recording changes after the last poll or subscription.
    pub retention: Duration,
    /// The size at which a reply ends. The command or key that reaches this size is still included.
    pub reply_bytes: u32,
}

impl Default for WatchLimits {
    fn default() -> Self {
        Self { history_bytes: 64 << 20, retention: Duration::from_secs(600), reply_bytes: 256 << 10 }
    }
}
