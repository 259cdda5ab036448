//! The signal that starts a graceful shutdown.

use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// A signal that the process is shutting down. Clones share the signal.
#[derive(Clone, Default, Debug)]
pub struct Shutdown(CancellationToken, std::sync::Arc<std::sync::OnceLock<std::time::Instant>>);

impl Shutdown {
    /// Creates a signal that has not been triggered.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Requests shutdown. Later calls have no effect.
    pub fn request(&self) {
        self.1.get_or_init(std::time::Instant::now);
        self.0.cancel();
    }

    /// Returns the time since shutdown was requested, or zero if it has not been requested.
    #[must_use]
    pub fn requested_ago(&self) -> Duration {
        self.1.get().map(std::time::Instant::elapsed).unwrap_or_default()
    }

    /// Returns true if shutdown has been requested.
    #[must_use]
    pub fn is_requested(&self) -> bool {
        self.0.is_cancelled()
    }

    /// Waits until shutdown is requested.
    pub async fn requested(&self) {
        self.0.cancelled().await;
    }

    /// Waits until `delay` has passed since shutdown was requested.
    pub async fn after(&self, delay: Duration) {
        self.requested().await;
        let left = delay.saturating_sub(self.requested_ago());
        // Do not sleep if no time is left. Even a sleep of zero length stays pending until the next timer tick, so a
        // caller's `select!` could keep choosing its other branches.
        if !left.is_zero() {
            tokio::time::sleep(left).await;
        }
    }
}
