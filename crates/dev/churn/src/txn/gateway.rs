//! Sends transactions and reads cuts over REST, and classifies the replies.

use crate::client::GRACE;
use crate::options::Plant;
use scatter_testbed::http::{Connection, Reply, Request, RequestError};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;

/// The reason why a request has no results.
#[derive(Debug)]
pub(super) enum Failure {
    /// A condition was false, so nothing was applied.
    ConditionFalse,
    /// The request was not applied, because of a conflict or an outage.
    Rejected,
    /// The request may take effect at any later time.
    Unknown,
    /// The reply is not a valid answer to the request, which may have been applied.
    Unexpected(String),
}

type Transport<'a> = Box<dyn FnMut(Request<'_>) -> Result<Reply, RequestError> + 'a>;

/// One client's connection to the gateway.
pub(super) struct Gateway<'a> {
    transport: Transport<'a>,
    plant: Option<Plant>,
    pub timeout: Duration,
    /// True if the latest request got a server error or no reply.
    pub unavailable: bool,
}

impl<'a> Gateway<'a> {
    pub(super) fn new(transport: Transport<'a>, timeout: Duration, plant: Option<Plant>) -> Self {
        Self { transport, plant, timeout, unavailable: false }
    }

    pub(super) fn connect(address: SocketAddr, timeout: Duration, plant: Option<Plant>) -> Self {
        let mut connection = Connection::new(address);
        Self::new(Box::new(move |request| connection.call(request)), timeout, plant)
    }

    /// Runs a transaction that writes, with the planted bug if there is one. Returns one result per operation.
    pub(super) fn write(&mut self, conditions: &[Value], operations: &[Value]) -> Result<Vec<Value>, Failure> {
        match self.plant {
            Some(Plant::NoConditions) => self.transact(&[], operations),
            Some(Plant::TornCommit) if operations.len() > 1 => {
                let mut results = self.transact(conditions, &operations[..1])?;
                results.extend(self.transact(&[], &operations[1..]).map_err(|_| Failure::Unknown)?);
                Ok(results)
            }
            _ => self.transact(conditions, operations),
        }
    }

    /// Reads keys in one transaction. Returns a row or null for each key.
    pub(super) fn read(&mut self, keys: &[String]) -> Result<Vec<Value>, Failure> {
        let gets: Vec<Value> = keys.iter().map(|key| json!({ "op": "get", "key": key })).collect();
        self.transact(&[], &gets)
    }

    /// Reads one key with a plain GET, which a follower may serve. Returns a row or null.
    pub(super) fn get(&mut self, key: &str) -> Result<Value, Failure> {
        let reply = self.send("GET", &format!("/v1/kv/{key}"), "")?;
        match reply.status {
            200 => Ok(json!({ "value": reply.text(), "version": reply.version() })),
            404 => Ok(Value::Null),
            _ => Err(failure(&format!("a read of {key}"), &reply)),
        }
    }

    /// Takes a cut, reads all of it and frees it. Returns a row or null for each key.
    pub(super) fn read_from_cut(&mut self, keys: &[String]) -> Result<Vec<Value>, Failure> {
        let cut = self.cut_request("POST", "/v1/cuts?ttl=10s")?;
        let path = format!("/v1/cuts/{}", cut["id"].as_str().unwrap_or_default());
        let mut rows = vec![Value::Null; keys.len()];
        let read = cut["parts"].as_array().into_iter().flatten().try_for_each(|part| {
            let mut page = part.clone();
            while let Some(cursor) = page["cursor"].as_str() {
                page = self.cut_request("GET", &format!("{path}?cursor={cursor}"))?;
                for row in page["keys"].as_array().into_iter().flatten() {
                    if let Some(index) = keys.iter().position(|key| row["key"] == *key) {
                        rows[index] = row.clone();
                    }
                }
            }
            Ok(())
        });
        // A cut that cannot be freed expires.
        let _ = self.cut_request("DELETE", &path);
        read.map(|()| rows)
    }

    fn cut_request(&mut self, method: &str, path: &str) -> Result<Value, Failure> {
        let reply = self.send(method, path, "")?;
        match reply.status {
            200..300 => Ok(reply.json()),
            410 | 429 => Err(Failure::Rejected),
            _ => Err(failure(&format!("{method} {path}"), &reply)),
        }
    }

    fn transact(&mut self, conditions: &[Value], operations: &[Value]) -> Result<Vec<Value>, Failure> {
        let request = json!({ "if": conditions, "then": operations }).to_string();
        let reply = self.send("POST", "/v1/txn", &request)?;
        let body = reply.json();
        match (reply.status, body["results"].as_array()) {
            (200, Some(results)) if body["succeeded"] == true && results.len() == operations.len() => {
                Ok(results.clone())
            }
            (412, _) if !conditions.is_empty() => Err(Failure::ConditionFalse),
            _ => Err(failure(&request, &reply)),
        }
    }

    fn send(&mut self, method: &str, path: &str, body: &str) -> Result<Reply, Failure> {
        let timeout = format!("Request-Timeout: {}ms", self.timeout.as_millis());
        let headers = [timeout.as_str(), "Content-Type: application/json"];
        let request = Request::new(method, path).with_headers(&headers).with_body(body.as_bytes());
        let result = (self.transport)(Request { timeout: self.timeout + GRACE, ..request });
        self.unavailable = !result.as_ref().is_ok_and(|reply| reply.status < 500);
        result.map_err(|error| match error {
            RequestError::NotSent(_) => Failure::Rejected,
            RequestError::Lost(_) => Failure::Unknown,
        })
    }
}

fn failure(request: &str, reply: &Reply) -> Failure {
    match reply.status {
        409 if reply.json()["retryable"] == true && reply.is_not_applied() => Failure::Rejected,
        500.. if reply.is_not_applied() => Failure::Rejected,
        500.. => Failure::Unknown,
        status => Failure::Unexpected(format!("{request} returned {status}: {}", reply.text())),
    }
}
