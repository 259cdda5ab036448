//! The clock by which a session decides that it is lost.

use scatter_wire::platform::uptime;
use std::time::Duration;
use tokio::time::Instant;

/// Timers stop while the host is suspended, so a sleep reads the clock at least this often.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Measures the time since its start by the runtime's clock and by the host's uptime, and reports the longer one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    started: Instant,
    uptime: Duration,
}

impl Clock {
    pub(super) fn start() -> Self {
        Self { started: Instant::now(), uptime: uptime() }
    }

    pub(super) fn now(self) -> Duration {
        self.started.elapsed().max(uptime().saturating_sub(self.uptime))
    }

    pub(super) async fn sleep_until(self, moment: Duration) {
        while let Some(left) = moment.checked_sub(self.now()).filter(|left| !left.is_zero()) {
            tokio::time::sleep(left.min(CHECK_INTERVAL)).await;
        }
    }
}
