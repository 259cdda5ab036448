//! Measures how long something has taken for reasons other than a busy host.

use std::time::{Duration, Instant};

/// A stopwatch that stands still while any task of the host waits for a core, a disk or memory.
///
/// It shows about the real time on a quiet host, and less on a busy one. It shows zero if the kernel does not report
/// those waits.
#[derive(Debug)]
pub struct Stopwatch {
    stalled: Option<Duration>,
    started: Instant,
}

impl Stopwatch {
    /// Starts measuring.
    #[must_use]
    pub fn start() -> Self {
        Self { stalled: stalled(), started: Instant::now() }
    }

    /// Returns the time since the start, without the stalls.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        let elapsed = self.started.elapsed();
        let stalled = self.stalled.zip(stalled()).map(|(before, now)| now.saturating_sub(before));
        stalled.map_or(Duration::ZERO, |stalled| elapsed.saturating_sub(stalled))
    }
}

/// Returns the sum of the kernel's pressure stall times.
fn stalled() -> Option<Duration> {
    let read = |resource| stall_time(&std::fs::read_to_string(format!("/proc/pressure/{resource}")).ok()?);
    ["cpu", "io", "memory"].into_iter().map(read).sum()
}

fn stall_time(pressure: &str) -> Option<Duration> {
    let (_, micros) = pressure.lines().find(|line| line.starts_with("some "))?.split_once("total=")?;
    micros.parse().ok().map(Duration::from_micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_time_is_that_of_any_task() {
        let pressure = "some avg10=1.60 avg60=1.98 avg300=1.60 total=2000\nfull avg10=0.00 total=1000\n";
        assert_eq!([pressure, ""].map(stall_time), [Some(Duration::from_millis(2)), None]);
    }
}
