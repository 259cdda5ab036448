//! Arranges the groups of a benchmark through the admin API. Every wait ends early on SIGINT or SIGTERM.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use scatter_testbed::operator::{OPERATION_TIMEOUT, Operator};
pub use scatter_testbed::ring::Group;
use scatter_testbed::ring::{RING_SIZE, Ring, position};
use serde_json::{Value, json};

use crate::error::BoxError;
use crate::interrupt;

/// Time limit for the ring to become stable.
const STABLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Time limit for retrying an operation on a busy group.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A client of one admin server.
#[derive(Clone, Copy, Debug)]
pub struct AdminClient {
    /// HTTP address of the admin server.
    pub admin: SocketAddr,
}

impl AdminClient {
    fn operator(&self) -> Operator {
        Operator { admin: self.admin }
    }

    /// Waits until the ring has `count` groups with leaders, no pending operation and no problems. Returns the groups
    /// in ring order.
    pub fn wait_stable(&self, count: usize) -> Result<Vec<Group>, BoxError> {
        let deadline = Instant::now() + STABLE_TIMEOUT;
        loop {
            let Ring { groups, problems } = self.operator().try_ring(OPERATION_TIMEOUT)?;
            let is_stable = groups.iter().all(|group| !group.pending && !group.leader.is_empty());
            // Nodes that listen on a site's address report that they run without TLS.
            if groups.len() == count && is_stable && problems.iter().all(|kind| kind == "unprotected") {
                return Ok(groups);
            }
            if Instant::now() >= deadline {
                let found = format!("{} groups, stable: {is_stable}, problems: {problems:?}", groups.len());
                return Err(format!("the ring did not become stable with {count} groups in time: {found:.400}").into());
            }
            interrupt::sleep(POLL_INTERVAL)?;
        }
    }

    /// Runs an admin operation on `group` and waits for it to complete.
    pub fn run_operation(&self, group: &Group, what: &str, body: &Value) -> Result<Value, BoxError> {
        self.run_until(Instant::now(), group, what, body)
    }

    /// Runs an admin operation, and retries after temporary errors.
    pub fn run_with_retries(&self, group: &Group, what: &str, body: &Value) -> Result<Value, BoxError> {
        self.run_until(Instant::now() + RETRY_TIMEOUT, group, what, body)
    }

    fn run_until(&self, deadline: Instant, group: &Group, what: &str, body: &Value) -> Result<Value, BoxError> {
        loop {
            let reply = self.operator().send_operation(&group.id, what, &body.to_string());
            let reply = reply.map_err(|error| format!("admin request failed: {error:?}"))?;
            match reply.status {
                // Retry a 404 too. The admin server can miss an existing group if the group's node replies to a poll
                // too late.
                404 | 409 | 503 if Instant::now() < deadline => interrupt::sleep(POLL_INTERVAL)?,
                // A leadership transfer is safe to repeat if its outcome is unknown.
                504 if what == "transfer-leader" && Instant::now() < deadline => {}
                _ => return Ok(reply.document(&format!("{what} of {} with {body}", group.id))?),
            }
        }
    }

    /// Splits a single group into `count` groups of equal size. Each of `nodes` then leads an equal share of the
    /// groups, and those groups are adjacent on the ring.
    pub fn split_evenly(&self, count: usize, nodes: &[String]) -> Result<(), BoxError> {
        let runs = nodes.len().min(count);
        let boundary = |part: usize, parts: usize| RING_SIZE * part as u128 / parts as u128;
        let starts: Vec<u128> = (0..count).map(|part| boundary(part, count)).collect();
        // First create one group per node and make each node the leader of its group. A child of a later split is led
        // by the same node as its parent.
        let firsts: Vec<u128> = (0..runs).map(|run| starts[run * count / runs]).collect();
        self.split_at(&firsts)?;
        for (group, node) in self.wait_stable(runs)?.iter().zip(nodes) {
            if group.leader != *node {
                self.run_with_retries(group, "transfer-leader", &json!({ "to": node }))?;
            }
        }
        self.split_at(&starts)
    }

    /// Splits groups repeatedly until each ring position in `starts` is the start of a group's range.
    fn split_at(&self, starts: &[u128]) -> Result<(), BoxError> {
        let mut last_progress = Instant::now();
        let mut groups = self.wait_stable(self.groups()?.len())?;
        while groups.len() < starts.len() {
            for group in &groups {
                let inside: Vec<u128> =
                    starts.iter().copied().filter(|at| *at > group.span.0 && *at < group.span.1).collect();
                if let Some(at) = inside.get(inside.len() / 2) {
                    self.run_with_retries(group, "split", &json!({ "at": position(*at) }))?;
                }
                if last_progress.elapsed() > Duration::from_secs(10) {
                    eprintln!("splitting: at least {} of {} groups", groups.len(), starts.len());
                    last_progress = Instant::now();
                }
            }
            groups = self.wait_stable(self.groups()?.len())?;
        }
        Ok(())
    }

    /// Returns the groups in ring order, even if they are changing.
    pub fn groups(&self) -> Result<Vec<Group>, BoxError> {
        Ok(self.operator().try_ring(OPERATION_TIMEOUT)?.groups)
    }
}
