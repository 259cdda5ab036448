//! Conditional writes, deletes, large values, transactions, scans and watches, in rounds that check every status.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use scatter_testbed::http::{self, Connection, PendingReply, Reply, Request};
use serde_json::{Value, json};

use super::{Outcome, VALUE_BYTES};
use crate::error::BoxError;
use crate::interrupt;
use crate::socket::Credentials;
use crate::workload::{KEY_PREFIX, Values};

const CLIENTS: usize = 6;
const BATCH_KEYS: usize = 20;
const LARGE_VALUE_BYTES: usize = 64 << 10;

/// Runs all clients for `duration`. Each completes at least one round.
pub(super) fn run(endpoints: &[SocketAddr], user: &Credentials, duration: Duration) -> Result<Outcome, BoxError> {
    let (until, credentials) = (Instant::now() + duration, &user.for_probes());
    std::thread::scope(|scope| {
        let start = |&to| scope.spawn(move || Client::connect(to, credentials).map(|client| client.run(until)));
        let mut total = Outcome::default();
        for client in Vec::from_iter(endpoints.iter().cycle().take(CLIENTS).map(start)) {
            let outcome = client.join().map_err(|_| "a watch ended or missed a change")??;
            total.succeeded += outcome.succeeded;
            total.failed += outcome.failed;
            if outcome.failed > 0 {
                total.errors = outcome.errors;
            }
        }
        Ok(total)
    })
}

/// A client with keys of its own, so that its requests conflict with no others.
struct Client<'a> {
    connection: Connection,
    credentials: &'a http::Credentials,
    /// The start of all its keys, and the name of the partition that it watches.
    name: String,
    watch: PendingReply,
    text: String,
    large: bytes::Bytes,
}

impl<'a> Client<'a> {
    fn connect(to: SocketAddr, credentials: &'a http::Credentials) -> Result<Self, BoxError> {
        let name = format!("{KEY_PREFIX}mixed-{:016x}", rand::random::<u64>());
        let path = format!("/v1/watch?prefix={name}/&from=now");
        let sent = Request::new("GET", &path).with_credentials(credentials).send(to);
        let mut watch = sent.map_err(std::io::Error::from)?;
        watch.read_until("event: live");
        let text = String::from_utf8(Values::Text.value(VALUE_BYTES).into())?;
        let large = Values::Binary.value(LARGE_VALUE_BYTES);
        Ok(Self { connection: Connection::new(to), credentials, name, watch, text, large })
    }

    fn run(mut self, until: Instant) -> Outcome {
        let mut outcome = Outcome::default();
        loop {
            match self.round(outcome.succeeded + outcome.failed) {
                Ok(()) => outcome.succeeded += 1,
                Err(error) => (outcome.failed, outcome.errors) = (outcome.failed + 1, error.to_string()),
            }
            if Instant::now() >= until || interrupt::requested() {
                return outcome;
            }
        }
    }

    fn round(&mut self, number: u64) -> Result<(), BoxError> {
        let (name, text, large) = (self.name.clone(), self.text.clone(), self.large.clone());
        let key = format!("{name}/{number:08}");
        let path = format!("/v1/kv/{key}");
        let put = Request::new("PUT", &path).with_body(text.as_bytes());

        let version = self.call(put.with_headers(&["If-None-Match: *"]), 201)?.version().ok_or("no ETag")?;
        self.watch.read_until(&key);
        let condition = format!("If-Match: \"{version}\"");
        self.call(put.with_headers(&[&condition]), 200)?;
        self.call(put.with_headers(&[&condition]), 412)?;

        // The first transaction stays within one group. The others usually span several.
        let batch = (0..BATCH_KEYS).map(|at| json!({ "op": "put", "key": format!("{name}-rows/{at}"), "value": text }));
        self.transaction(&json!({ "then": Vec::from_iter(batch) }))?;
        let accounts = ["a", "b"].map(|account| format!("{name}-{account}"));
        self.transaction(&json!({
            "if": [{ "key": key, "exists": true }],
            "then": [{ "op": "add", "key": accounts[0], "by": -1 }, { "op": "add", "key": accounts[1], "by": 1 }],
        }))?;
        self.transaction(&json!({ "then": accounts.map(|key| json!({ "op": "get", "key": key })) }))?;

        self.call(Request::new("GET", &format!("/v1/kv?prefix={name}-rows/")), 200)?;
        self.call(Request::new("GET", &format!("/v1/kv?prefix={name}-rows/&keys_only&limit=5")), 200)?;

        let large_path = format!("/v1/kv/{name}-large-{number}");
        self.call(Request::new("PUT", &large_path).with_body(&large), 201)?;
        for path in [&path, &large_path] {
            self.call(Request::new("GET", path), 200)?;
            self.call(Request::new("DELETE", path), 204)?;
        }
        self.call(Request::new("GET", &path), 404).map(drop)
    }

    fn transaction(&mut self, body: &Value) -> Result<(), BoxError> {
        self.call(Request::new("POST", "/v1/txn").with_body(body.to_string().as_bytes()), 200).map(drop)
    }

    fn call(&mut self, request: Request<'_>, expected: u16) -> Result<Reply, BoxError> {
        let reply = self.connection.call(request.with_credentials(self.credentials)).map_err(std::io::Error::from)?;
        if reply.status != expected {
            let Request { method, path, .. } = request;
            return Err(format!("{method} {path}: status {}: {:.200}", reply.status, reply.text()).into());
        }
        Ok(reply)
    }
}
