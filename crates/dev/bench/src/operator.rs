//! A client of the admin API that reads the ring and runs admin operations on groups.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::interrupt::{self, Interrupted};
use crate::probe;

/// Request timeout. It exceeds the admin server's own timeout for an operation.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(90);
/// Time limit for the ring to become stable.
const STABLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Time limit for retrying an operation on a busy group.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of distinct 8-byte position prefixes.
const RING_SIZE: u128 = 1 << 64;

/// A failure of an admin request.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// The admin server is unreachable.
    #[error("admin request failed: {0}")]
    Io(#[from] std::io::Error),
    /// The admin server returned an error.
    #[error("{what}: status {status}: {text}")]
    Rejected {
        /// Description of the request.
        what: String,
        /// The HTTP status.
        status: u16,
        /// Start of the response body.
        text: String,
    },
    /// The ring did not become stable in time.
    #[error("the ring did not become stable with {wanted} groups in time: {found}")]
    Unsettled {
        /// Expected number of groups.
        wanted: usize,
        /// Description of the last observed state.
        found: String,
    },
    /// SIGINT or SIGTERM was received.
    #[error(transparent)]
    Interrupted(#[from] Interrupted),
}

/// A group as reported by `/v1/ring`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Group {
    /// Group ID.
    pub id: String,
    /// Start and end of the key range, each as the first 8 bytes of its ring position. If the range wraps around, 2^64
    /// is added to the end.
    pub span: (u128, u128),
    /// Node ID of the leader. Empty if the group has no leader.
    pub leader: String,
    /// Node IDs of the members.
    pub members: Vec<String>,
}

/// A client of one admin server.
#[derive(Clone, Copy, Debug)]
pub struct AdminClient {
    /// HTTP address of the admin server.
    pub admin: SocketAddr,
}

impl AdminClient {
    fn ring(&self) -> Result<Value, AdminError> {
        let (status, body) = probe::get(self.admin, "/v1/ring", OPERATION_TIMEOUT)?;
        parse_response("the ring", status, &body)
    }

    /// Waits until the ring has `count` groups with leaders, no pending operation and no problems. Returns the groups
    /// in ring order.
    pub fn wait_stable(&self, count: usize) -> Result<Vec<Group>, AdminError> {
        let deadline = Instant::now() + STABLE_TIMEOUT;
        loop {
            let ring = self.ring()?;
            let groups = ring["groups"].as_array().cloned().unwrap_or_default();
            let is_stable = groups.iter().all(|group| group["pending"].is_null() && group["leader"].is_string());
            // Nodes that listen on a site's address report that they run without TLS.
            let problems = ring["problems"].as_array().into_iter().flatten();
            let problems = problems.filter(|problem| problem["kind"] != "unprotected").cloned();
            let problems = Value::from_iter(problems).to_string();
            if groups.len() == count && is_stable && problems == "[]" {
                return Ok(groups.iter().map(Group::parse).collect());
            }
            if Instant::now() >= deadline {
                let problems: String = problems.chars().take(400).collect();
                let found = format!("{} groups, stable: {is_stable}, problems: {problems}", groups.len());
                return Err(AdminError::Unsettled { wanted: count, found });
            }
            interrupt::sleep(POLL_INTERVAL)?;
        }
    }

    /// Runs an admin operation on `group` and waits for it to complete.
    pub fn run_operation(&self, group: &Group, what: &str, body: &Value) -> Result<Value, AdminError> {
        let path = format!("/v1/groups/{}/{what}", group.id);
        let (status, response) = probe::post(self.admin, &path, &body.to_string(), OPERATION_TIMEOUT)?;
        parse_response(&format!("{what} of {} with {body}", group.id), status, &response)
    }

    /// Runs an admin operation, and retries after temporary errors.
    pub fn run_with_retries(&self, group: &Group, what: &str, body: &Value) -> Result<Value, AdminError> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            match self.run_operation(group, what, body) {
                // Retry a 404 too. The admin server can miss an existing group if the group's node replies to a poll
                // too late.
                Err(AdminError::Rejected { status: 404 | 409 | 503, .. }) if Instant::now() < deadline => {
                    interrupt::sleep(POLL_INTERVAL)?;
                }
                // A leadership transfer is safe to repeat if its outcome is unknown.
                Err(AdminError::Rejected { status: 504, .. })
                    if what == "transfer-leader" && Instant::now() < deadline => {}
                result => return result,
            }
        }
    }

    /// Splits a single group into `count` groups of equal size. Each of `nodes` then leads an equal share of the
    /// groups, and those groups are adjacent on the ring.
    pub fn split_evenly(&self, count: usize, nodes: &[String]) -> Result<(), AdminError> {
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
    fn split_at(&self, starts: &[u128]) -> Result<(), AdminError> {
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
    pub fn groups(&self) -> Result<Vec<Group>, AdminError> {
        Ok(self.ring()?["groups"].as_array().into_iter().flatten().map(Group::parse).collect())
    }
}

fn parse_response(what: &str, status: u16, body: &[u8]) -> Result<Value, AdminError> {
    if status == 200
        && let Ok(value) = serde_json::from_slice(body)
    {
        return Ok(value);
    }
    let text = String::from_utf8_lossy(body).chars().take(400).collect();
    Err(AdminError::Rejected { what: what.to_owned(), status, text })
}

impl Group {
    fn parse(group: &Value) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let number = |value: &Value| {
            let digits = format!("{:0<16}", value.as_str().unwrap_or_default());
            u128::from_str_radix(&digits[..16], 16).unwrap_or(0)
        };
        let (start, end) = (number(&group["range"]["start"]), number(&group["range"]["end"]));
        let members = group["members"].as_array().cloned().unwrap_or_default();
        Self {
            id: text(&group["id"]),
            span: (start, if end > start { end } else { end + RING_SIZE }),
            leader: text(&group["leader"]),
            members: members.iter().map(|member| text(&member["node"])).collect(),
        }
    }
}

/// Formats an 8-byte number as a hexadecimal ring position. Trailing zero bytes are removed, because a range boundary
/// must not end in a zero byte.
fn position(number: u128) -> String {
    let digits = format!("{:016x}", number % RING_SIZE);
    let mut digits = digits.as_str();
    while let Some(shorter) = digits.strip_suffix("00") {
        digits = shorter;
    }
    digits.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_and_positions_match_the_admin_api() {
        let group = Group::parse(&json!({
            "id": "a", "range": { "start": "c0", "end": "40" }, "leader": "1",
            "members": [{ "node": "1" }, { "node": "2" }],
        }));
        assert_eq!(group.span, (3 << 62, RING_SIZE + (1 << 62)));
        assert_eq!((group.leader.as_str(), group.members.len()), ("1", 2));
        assert_eq!(position(1 << 63), "80");
        assert_eq!(position(RING_SIZE / 3), "5555555555555555");
    }
}
