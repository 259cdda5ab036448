//! Polling for a condition, with a timeout.

use std::time::{Duration, Instant};

/// Timeout of every wait. A healthy system needs a small fraction of it, even on a busy host.
pub const TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Calls `poll` until it returns a value.
///
/// # Panics
/// If the wait times out.
pub fn until<T>(description: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out after {} s waiting for: {description}", TIMEOUT.as_secs());
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Calls `poll` until it returns true.
///
/// # Panics
/// If the wait times out.
pub fn until_true(description: &str, mut poll: impl FnMut() -> bool) {
    until(description, || poll().then_some(()));
}
