//! The state that the soak workloads share: the servers, the counts and the violations.

use crate::client::Shared;
use crate::events::Events;
use crate::report;
use crate::txn::lock;
use scatter_testbed::http::{Connection, Reply, Request};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Maximum number of violations that are described.
const MAX_DETAILS: usize = 50;
/// The longest time for which a waiting thread does not notice the end of the run.
const MAX_SLEEP: Duration = Duration::from_millis(250);

pub(super) struct Context<'a> {
    pub events: &'a Events,
    /// The HTTP addresses of the gateway and of the surviving node.
    pub servers: [SocketAddr; 2],
    counts: Mutex<BTreeMap<&'static str, u64>>,
    violations: Mutex<Vec<String>>,
}

impl<'a> Context<'a> {
    pub(super) fn new(events: &'a Events, servers: [SocketAddr; 2]) -> Self {
        Self { events, servers, counts: Mutex::default(), violations: Mutex::default() }
    }

    pub(super) fn gateway(&self) -> SocketAddr {
        self.servers[0]
    }

    /// Adds one to a row of the report.
    pub(super) fn count(&self, row: &'static str) {
        self.add(row, 1);
    }

    pub(super) fn add(&self, row: &'static str, amount: u64) {
        *lock(&self.counts).entry(row).or_default() += amount;
    }

    /// Prints a violation at once, and fails the run at its end.
    pub(super) fn violation(&self, detail: String) {
        self.count("other violations");
        let mut violations = lock(&self.violations);
        if violations.len() < MAX_DETAILS {
            self.events.show(&format!("VIOLATION: {detail}"));
            violations.push(detail);
        }
    }

    /// Returns the reply if it has an `expected` status. Any other reply that no fault explains is a violation.
    pub(super) fn call(&self, connection: &mut Connection, request: Request<'_>, expected: &[u16]) -> Option<Reply> {
        let reply = connection.call(request).ok()?;
        if expected.contains(&reply.status) {
            return Some(reply);
        }
        if !matches!(reply.status, 503 | 504) && reply.json()["retryable"] != true {
            let Request { method, path, .. } = request;
            self.violation(format!("{method} {path} returned {}: {:.400}", reply.status, reply.text()));
        }
        None
    }

    pub(super) fn rows(&self) -> String {
        lock(&self.counts).iter().map(|(row, count)| report::line(row, &count.to_string())).collect()
    }

    /// Returns the violations, and a failure for each `required` row that was never counted.
    pub(super) fn failures(&self, required: &[&str]) -> Vec<String> {
        let counts = lock(&self.counts);
        let missing = required.iter().filter(|row| counts.get(**row).is_none_or(|count| *count == 0));
        let missing = missing.map(|row| format!("no {row}, so the run is inconclusive"));
        missing.chain(lock(&self.violations).iter().cloned()).collect()
    }
}

/// Calls `step` with rising numbers until the run ends: at once, and then at multiples of `period`. A slow step skips
/// periods, so the load has no bursts.
pub(super) fn every(period: Duration, shared: &Shared, mut step: impl FnMut(u64)) {
    for number in (0..).take_while(|_| !shared.stopped()) {
        step(number);
        let next = Instant::now() + period - Duration::from_secs_f64(shared.timeline.seconds() % period.as_secs_f64());
        while let Some(left) = next.checked_duration_since(Instant::now()).filter(|_| !shared.stopped()) {
            std::thread::sleep(left.min(MAX_SLEEP));
        }
    }
}
