//! The clock by which a session decides that it is lost.

use std::time::Duration;

/// Timers stop while the host is suspended, so a sleep reads the clock at least this often.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Reads a monotonic clock that keeps counting while the host is suspended.
#[cfg(target_os = "linux")]
pub(super) fn now() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a valid timespec for the call to fill.
    assert_eq!(unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) }, 0, "clock_gettime failed");
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Reads the standard monotonic clock, which may stop while the host is suspended.
#[cfg(not(target_os = "linux"))]
pub(super) fn now() -> Duration {
    static START: std::sync::LazyLock<std::time::Instant> = std::sync::LazyLock::new(std::time::Instant::now);
    START.elapsed()
}

/// Waits until [`now`] has passed `moment`.
pub(super) async fn sleep_until(moment: Duration) {
    while let Some(left) = moment.checked_sub(now()) {
        tokio::time::sleep(left.min(CHECK_INTERVAL)).await;
    }
}
