//! Uses sessions and locks over REST.

use crate::cluster::text;
use crate::cuts::expect_status;
use crate::http::{PendingReply, Reply, Request};
use crate::wait;
use std::net::SocketAddr;

/// A session, and the server through which it is used. The methods panic on an unexpected reply.
#[derive(Clone, Debug)]
pub struct Session {
    /// The session's ID.
    pub id: String,
    server: SocketAddr,
}

impl Session {
    /// Creates a session. Nothing keeps it alive.
    #[must_use]
    pub fn create(server: SocketAddr, ttl: &str) -> Self {
        Self { id: text(&expect_status(201, server, "POST", &format!("/v1/sessions?ttl={ttl}")).json()["id"]), server }
    }

    /// Sends a request to the session's own URL.
    pub fn expect_status(&self, expected: u16, method: &str) -> Reply {
        expect_status(expected, self.server, method, &format!("/v1/sessions/{}", self.id))
    }

    /// Creates a key with an empty value that belongs to the session.
    pub fn put(&self, key: &str) {
        expect_status(201, self.server, "PUT", &format!("/v1/kv/{key}?session={}", self.id));
    }

    /// Requests a lock with a `wait` that exceeds the test's timeout. The lock's value is the session's ID.
    ///
    /// # Panics
    /// If the server is unreachable.
    #[must_use]
    pub fn lock(&self, key: &str, headers: &[&str]) -> PendingReply {
        let path = format!("/v1/kv/{key}?session={}&wait=5m", self.id);
        let headers = [headers, &["If-None-Match: *"]].concat();
        let request = Request { timeout: wait::TIMEOUT, ..Request::new("PUT", &path) };
        request.with_headers(&headers).with_body(self.id.as_bytes()).send(self.server).expect("a connection")
    }
}
