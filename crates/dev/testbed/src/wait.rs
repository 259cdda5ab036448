//! Polling for a condition, with a timeout.

use std::time::{Duration, Instant};

/// Timeout of every wait. A healthy system needs a small fraction of it, even on a busy host.
pub const TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Calls `poll` until it returns a value.
///
/// # Panics
/// If the wait times out.
pub fn until<T>(description: &str, poll: impl FnMut() -> Option<T>) -> T {
    within(TIMEOUT, poll)
        .unwrap_or_else(|| panic!("timed out after {} s waiting for: {description}", TIMEOUT.as_secs()))
}

/// Calls `poll` until it returns a value. Returns `None` after `limit`.
pub fn within<T>(limit: Duration, mut poll: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + limit;
    loop {
        let value = poll();
        if value.is_some() || Instant::now() >= deadline {
            return value;
        }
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
