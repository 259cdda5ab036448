//! Paces the retries of the commands that outlast an outage.

use crate::error::Failure;
use crate::output::print_stderr;
use std::time::Duration;

const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// The retry state of one outage.
#[derive(Default)]
pub(crate) struct Backoff {
    pause: Duration,
}

impl Backoff {
    /// Reports the first failure, and sleeps for a random time that grows with each failure.
    pub(crate) async fn pause(&mut self, failure: &Failure) {
        if self.pause.is_zero() {
            print_stderr(&format!("scatterctl: {}; retrying", failure.text));
        }
        self.pause = (self.pause * 2).clamp(MIN_PAUSE, MAX_PAUSE);
        tokio::time::sleep(self.pause.mul_f64(rand::random_range(0.5..1.0))).await;
    }
}
