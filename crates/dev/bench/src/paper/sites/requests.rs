//! Timed requests: single ones, and loads.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::cases::millis;
use crate::error::BoxError;
use crate::groups::setup::plan;
use crate::load::{self, Length, Plan};
use crate::measure::Tally;
use crate::workload::{Values, Workload};
use crate::{interrupt, probe};

pub(crate) const VALUE_BYTES: usize = 256;
const KEYS: u64 = 16;
const TIMEOUT: Duration = Duration::from_secs(30);
/// Two heartbeat intervals.
const MAX_JITTER: Duration = Duration::from_millis(100);

/// A key and its random value.
pub(crate) struct Pair {
    path: String,
    value: String,
}

impl Pair {
    pub(crate) fn new(key: &str, value_bytes: usize) -> Self {
        Self { path: format!("/v1/kv/{key}"), value: String::from_utf8_lossy(&Values::Text.value(value_bytes)).into() }
    }

    /// Writes the value, and returns the time taken.
    pub(crate) fn put(&self, endpoint: SocketAddr) -> Result<f64, BoxError> {
        Ok(self.send(endpoint, "PUT", &self.value)?.0)
    }

    /// Reads and verifies the value, and returns the time taken.
    pub(super) fn get(&self, endpoint: SocketAddr) -> Result<f64, BoxError> {
        let (time, body) = self.send(endpoint, "GET", "")?;
        if body == self.value.as_bytes() { Ok(time) } else { Err(format!("{} has a wrong value", self.path).into()) }
    }

    /// Sends a request, and repeats it after a temporary error. The time includes all attempts.
    fn send(&self, endpoint: SocketAddr, method: &str, body: &str) -> Result<(f64, Vec<u8>), BoxError> {
        interrupt::check()?;
        let sent = Instant::now();
        loop {
            match probe::send(endpoint, method, &self.path, body, TIMEOUT)? {
                (200 | 201, body) => return Ok((millis(sent.elapsed()), body)),
                (503 | 504, _) if sent.elapsed() < TIMEOUT => interrupt::sleep(jitter())?,
                (status, body) => {
                    return Err(format!("{method} {}: {status} {}", self.path, String::from_utf8_lossy(&body)).into());
                }
            }
        }
    }
}

/// Returns a random pause, which keeps requests from falling into step with the servers' timers.
pub(crate) fn jitter() -> Duration {
    MAX_JITTER.mul_f64(rand::random())
}

/// Returns an HTTP load of small values that keeps the time of each request.
pub(super) fn traffic(endpoint: SocketAddr, connections: usize, put_percent: u8, duration: Duration) -> Plan {
    let workload = Workload { keys: KEYS, value_bytes: VALUE_BYTES, put_percent };
    let length = Length::Timed { warm_up: Duration::ZERO, duration };
    Plan { keep_timings: true, ..plan(vec![endpoint], connections, workload, length) }
}

/// Runs `plan` while `work` runs. The tally includes the requests that are still in flight when `work` ends.
pub(super) fn during(plan: Plan, work: impl FnOnce() -> Result<(), BoxError>) -> Result<Tally, BoxError> {
    const LIMIT: Duration = Duration::from_secs(24 * 3600);
    let running = load::start(Plan { length: Length::Timed { warm_up: Duration::ZERO, duration: LIMIT }, ..plan })?;
    let worked = work();
    running.cancel();
    let tally = running.finish()?;
    worked.map(|()| tally)
}

/// Writes the keys that `plan` uses.
pub(super) fn fill(plan: &Plan) -> Result<(), BoxError> {
    load::start(Plan { connections: KEYS as usize, length: Length::EachOnce, ..plan.clone() })?.finish()?;
    Ok(interrupt::check()?)
}

/// Returns the times of the successful requests.
pub(super) fn times(tally: &Tally) -> Vec<f64> {
    tally.timings().iter().map(|timing| millis(timing.done - timing.sent_at)).collect()
}

/// Returns the time of the slowest successful request.
pub(super) fn slowest(tally: &Tally) -> f64 {
    times(tally).into_iter().fold(f64::NAN, f64::max)
}
