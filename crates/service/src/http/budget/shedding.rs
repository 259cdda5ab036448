//! Limits the time for which a request waits for a `Budget`.
//!
//! In an overloaded queue, every request waits for as long as it may. Without a limit below the timeout, each would
//! start just before its deadline, and none would finish. A request may normally use three quarters of its time, so
//! that a burst is served. After one has expired, the queue *sheds* that client's new requests, which wait only as
//! long as in any other queue that sheds.

use scatter_protocol::admission::{SHEDDING_FOR, shedding_wait};
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// Returns how long a request may wait while its client is not shed.
pub(super) fn usual_wait(timeout: Duration) -> Duration {
    timeout / 4 * 3
}

#[derive(Default)]
pub(super) struct Shedding {
    /// The end of each client's shedding, and the timeout of the request that started it. The map holds only the
    /// clients that were refused within two periods of [`SHEDDING_FOR`].
    clients: HashMap<u64, (Instant, Duration)>,
    sweep_at: Option<Instant>,
}

impl Shedding {
    /// Returns how long a request with this `timeout` may wait.
    pub(super) fn max_wait(&self, client: u64, timeout: Duration) -> Duration {
        let max_wait = usual_wait(timeout);
        if self.cause(client, timeout).is_some() { shedding_wait(max_wait) } else { max_wait }
    }

    /// Records that a request has reached its [`Self::max_wait`].
    pub(super) fn on_expired(&mut self, client: u64, timeout: Duration) {
        let (now, cause) = (Instant::now(), self.cause(client, timeout).unwrap_or(timeout));
        if self.sweep_at.is_none_or(|at| at <= now) {
            self.clients.retain(|_, (until, _)| now < *until);
            self.sweep_at = Some(now + SHEDDING_FOR);
        }
        if timeout >= cause / 2 {
            self.clients.insert(client, (now + SHEDDING_FOR, cause));
        }
    }

    /// Returns the timeout whose expiry makes the queue shed this request. The expiry of a request with a much shorter
    /// timeout neither starts nor prolongs that.
    fn cause(&self, client: u64, timeout: Duration) -> Option<Duration> {
        let &(until, expired) = self.clients.get(&client)?;
        (Instant::now() < until && timeout / 2 <= expired).then_some(expired)
    }
}
