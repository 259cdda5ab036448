//! Polling for a condition, with a timeout.

use std::time::{Duration, Instant};

/// Timeout of every wait. A healthy system needs a small fraction of it, even on a busy host.
pub const LIMIT: Duration = Duration::from_secs(60);

const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// Calls `poll` until it returns a value.
///
/// # Panics
/// If the wait times out.
pub fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let patience = Instant::now() + LIMIT;
    loop {
        if let Some(seen) = look() {
            return seen;
        }
        assert!(Instant::now() < patience, "timed out after {} s waiting for: {what}", LIMIT.as_secs());
        std::thread::sleep(LOOK_AGAIN);
    }
}

/// Calls `poll` until it returns true.
///
/// # Panics
/// If the wait times out.
pub fn until_true(what: &str, mut look: impl FnMut() -> bool) {
    until(what, || look().then_some(()));
}
