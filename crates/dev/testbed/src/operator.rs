//! A client of the admin API: inspects the ring and runs admin operations.

use crate::http::{self, Reply, Request, RequestError};
use crate::ring::{Group, Ring};
use crate::wait;
use serde_json::Value;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// Timeout for an admin operation. It exceeds the admin server's own timeout.
pub const OPERATION_TIMEOUT: Duration = Duration::from_secs(90);

/// The notes of `scatterctl doctor` that a small cluster may have after it has recovered from a fault.
const HARMLESS_NOTES: [&str; 5] = ["repeated_elections", "few_nodes", "balancing", "wide_range", "write_floor"];

/// A client of one admin server.
#[derive(Clone, Copy, Debug)]
pub struct Operator {
    /// The admin server's HTTP address.
    pub admin: SocketAddr,
}

impl Operator {
    /// Runs `scatterctl` against the admin server.
    ///
    /// # Panics
    /// If the program cannot start.
    #[must_use]
    pub fn scatterctl(&self, arguments: &[&str]) -> std::process::Output {
        let mut command = std::process::Command::new(crate::programs::path("scatterctl"));
        command.args(arguments).args(["--admin", &self.admin.to_string()]).output().expect("the program starts")
    }

    /// Repeats `scatterctl check` until it is complete.
    ///
    /// # Panics
    /// If replicas differ.
    pub fn wait_for_agreement(&self) {
        wait::until_true("all replicas agree", || {
            let output = self.scatterctl(&["check"]);
            assert!(matches!(output.status.code(), Some(0 | 6)), "{output:?}");
            output.status.success()
        });
    }

    /// Waits until `scatterctl doctor` finds nothing wrong, apart from the elections that an earlier fault has caused.
    pub fn wait_for_recovery(&self) {
        wait::until_true("doctor is content", || {
            let report: Value =
                serde_json::from_slice(&self.scatterctl(&["doctor", "-o", "json"]).stdout).unwrap_or_default();
            let notes = report["notes"].as_array().map_or(&[][..], Vec::as_slice);
            report["healthy"] == true
                && notes.iter().all(|note| HARMLESS_NOTES.iter().any(|kind| note["kind"] == *kind))
        });
    }

    /// Returns `/v1/ring`, retrying until the request succeeds.
    #[must_use]
    pub fn ring(&self) -> Value {
        wait::until("/v1/ring succeeds", || {
            http::get(self.admin, "/v1/ring").ok().filter(|reply| reply.status == 200).map(|reply| reply.json())
        })
    }

    /// Requests `/v1/ring` once.
    pub fn try_ring(&self, timeout: Duration) -> io::Result<Ring> {
        let reply = Request { timeout, ..Request::new("GET", "/v1/ring") }.call(self.admin)?;
        reply.document("the ring").map(|document| Ring::parse(&document))
    }

    /// Returns the groups in ring order.
    #[must_use]
    pub fn groups(&self) -> Vec<Group> {
        Ring::parse(&self.ring()).groups
    }

    /// Waits until the ring has no problems and no pending operations. Returns the groups.
    #[must_use]
    pub fn settled(&self) -> Vec<Group> {
        let started = std::time::Instant::now();
        loop {
            let last = self.ring();
            let ring = Ring::parse(&last);
            if ring.problems.is_empty() && !ring.groups.iter().any(|group| group.pending) {
                return self.groups();
            }
            assert!(started.elapsed() < wait::TIMEOUT, "the ring did not settle: {last:#}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Like [`Self::settled`], but also waits until there are `count` groups.
    #[must_use]
    pub fn settled_with(&self, count: usize) -> Vec<Group> {
        let mut groups = self.settled();
        let started = std::time::Instant::now();
        while groups.len() != count {
            assert!(started.elapsed() < wait::TIMEOUT, "expected {count} groups: {groups:?}");
            groups = self.settled();
        }
        groups
    }

    /// Waits until there are `count` groups and each has a leader. Returns the group IDs.
    #[must_use]
    pub fn wait_for_leaders(&self, count: usize) -> Vec<String> {
        wait::until(&format!("{count} groups have leaders"), || {
            let groups = self.groups();
            let led = groups.len() == count && groups.iter().all(|group| !group.leader.is_empty());
            led.then(|| groups.into_iter().map(|group| group.id).collect())
        })
    }

    /// Requests an admin operation on a group. Returns the response or the connection error.
    pub fn send_operation(&self, group: &str, operation: &str, body: &str) -> Result<Reply, RequestError> {
        let path = format!("/v1/groups/{group}/{operation}");
        Request { timeout: OPERATION_TIMEOUT, ..Request::new("POST", &path).with_body(body.as_bytes()) }
            .call(self.admin)
    }

    /// Requests an admin operation on a group once. Returns the response regardless of its status.
    ///
    /// # Panics
    /// If no response arrives.
    #[must_use]
    pub fn try_operation(&self, group: &str, operation: &str, body: &str) -> Reply {
        self.send_operation(group, operation, body)
            .unwrap_or_else(|error| panic!("{operation} of {group} with {body}: {error:?}"))
    }

    /// Runs an admin operation that must succeed. Retries on 503, because a group rejects operations during a leader
    /// change.
    ///
    /// # Panics
    /// If the operation fails with another status, or a 503 is not marked as retryable and not applied.
    pub fn run_operation(&self, group: &str, operation: &str, body: &str) -> Value {
        wait::until(&format!("{operation} of {group}"), || {
            let reply = self.try_operation(group, operation, body);
            if reply.status == 503 {
                let problem = reply.json();
                assert_eq!(problem["retryable"], true, "{operation} of {group} with {body}: {problem}");
                assert_eq!(problem["outcome"], "not_applied", "{operation} of {group} with {body}: {problem}");
                return None;
            }
            assert_eq!(reply.status, 200, "{operation} of {group} with {body}: {}", reply.text());
            Some(reply.json())
        })
    }

    /// Returns a node's state from `/v1/nodes`, or an empty string if the node is not listed.
    #[must_use]
    pub fn node_state(&self, node: &str) -> String {
        let nodes = wait::until("/v1/nodes succeeds", || {
            http::get(self.admin, "/v1/nodes").ok().filter(|reply| reply.status == 200).map(|reply| reply.json())
        });
        let nodes = nodes["nodes"].as_array().cloned().unwrap_or_default();
        let found = nodes.iter().find(|known| known["id"] == node);
        found.and_then(|node| node["state"].as_str()).unwrap_or_default().to_owned()
    }

    /// Waits until the admin server reports `state` for the node.
    pub fn wait_node_state(&self, node: &str, state: &str) {
        wait::until_true(&format!("node {node} is {state}"), || self.node_state(node) == state);
    }

    /// Requests an admin operation on a node once. Returns the response regardless of its status. `operation` may
    /// include a query string.
    ///
    /// # Panics
    /// If no response arrives.
    #[must_use]
    pub fn try_node_operation(&self, node: &str, operation: &str) -> Reply {
        let path = format!("/v1/nodes/{node}/{operation}");
        let reply = Request { timeout: OPERATION_TIMEOUT, ..Request::new("POST", &path) }.call(self.admin);
        reply.unwrap_or_else(|error| panic!("{operation} of node {node}: {error:?}"))
    }

    /// Returns the sorted voter IDs of each group, with the groups in ring order.
    #[must_use]
    pub fn voters(&self) -> Vec<Vec<String>> {
        let mut voters: Vec<_> = self.groups().into_iter().map(|group| group.voters).collect();
        voters.iter_mut().for_each(|voters| voters.sort());
        voters
    }
}
