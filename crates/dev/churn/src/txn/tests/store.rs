//! An in-process store that speaks the REST API, with planted anomalies.

use scatter_sim::random::Random;
use scatter_testbed::http::{Reply, Request, RequestError};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Share of the requests that a fault affects.
const FAULT_PERMILLE: u32 = 200;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    None,
    /// Requests are rejected, or time out and take effect at once, later or never. A correct store may do all of this.
    Outages,
    /// Only the first write of a transaction is applied.
    TornCommit,
    /// Conditions on written keys are ignored.
    LostUpdate,
    /// Conditions on keys that are not written are ignored, as under snapshot isolation.
    WriteSkew,
    /// Reads see the state before the latest commit, which is serializable but not strictly serializable.
    StaleRead,
    /// A transaction is acknowledged but not applied.
    LostCommit,
    /// A transaction is applied but reported as not applied.
    AppliedButRejected,
    /// The store answers a valid request with a client error.
    WrongStatus,
}

type Rows = BTreeMap<String, Value>;

pub(super) struct Store {
    pub fault: Fault,
    /// If true, every request is rejected.
    pub down: bool,
    pub rows: Rows,
    before: Rows,
    delayed: Option<Value>,
    version: u64,
    random: Random,
}

impl Store {
    pub(super) fn new(random: Random) -> Self {
        let (rows, before) = Default::default();
        Self { fault: Fault::None, down: false, rows, before, delayed: None, version: 0, random }
    }

    pub(super) fn call(&mut self, request: Request<'_>) -> Result<Reply, RequestError> {
        let rejected = |status| reply(status, 0, r#"{"outcome": "not_applied", "retryable": true}"#);
        if self.down {
            return Ok(rejected(503));
        }
        let fault = if self.random.permille(FAULT_PERMILLE) { self.fault } else { Fault::None };
        if let Some(key) = request.path.strip_prefix("/v1/kv/") {
            return Ok(self.rows.get(key).map_or(reply(404, 0, ""), |row| {
                reply(200, row["version"].as_u64().expect("a version"), text(&row["value"]))
            }));
        }
        let txn: Value = serde_json::from_slice(request.body).expect("JSON");
        match (fault, self.random.below(4)) {
            (Fault::Outages, 0) => Ok(rejected(409)),
            (Fault::Outages, 1) => Ok(reply(504, 0, r#"{"outcome": "unknown"}"#)),
            (Fault::Outages, choice) => {
                if let Some(due) = if choice == 2 { Some(txn) } else { self.delayed.replace(txn) } {
                    self.apply(&due, fault);
                }
                Err(RequestError::Lost(std::io::ErrorKind::TimedOut.into()))
            }
            (Fault::AppliedButRejected, _) => {
                self.apply(&txn, fault);
                Ok(rejected(503))
            }
            (Fault::WrongStatus, _) => Ok(reply(409, 0, r#"{"outcome": "not_applied", "retryable": false}"#)),
            _ => Ok(self.apply(&txn, fault)),
        }
    }

    fn apply(&mut self, txn: &Value, fault: Fault) -> Reply {
        let operations = txn["then"].as_array().expect("operations");
        let written: Vec<&Value> = operations.iter().filter(|op| op["op"] != "get").map(|op| &op["key"]).collect();
        let rows = if fault == Fault::StaleRead && written.is_empty() { &self.before } else { &self.rows };
        let row_of = |item: &Value| rows.get(text(&item["key"])).unwrap_or(&Value::Null);
        for condition in txn["if"].as_array().expect("conditions") {
            let ignored_by = if written.contains(&&condition["key"]) { Fault::LostUpdate } else { Fault::WriteSkew };
            if fault != ignored_by && !holds(condition, row_of(condition)) {
                return reply(412, 0, "{}");
            }
        }
        let (mut results, mut writes) = (Vec::new(), Vec::new());
        for operation in operations {
            let (result, value) = match text(&operation["op"]) {
                "get" => (row_of(operation).clone(), None),
                "add" => {
                    let sum = number(row_of(operation)) + operation["by"].as_i64().expect("a number");
                    (json!({ "number": sum }), Some(json!(sum.to_string())))
                }
                _ => (json!({}), Some(operation["value"].clone())),
            };
            results.push(result);
            writes.extend(value.map(|value| (text(&operation["key"]), value)));
        }
        match fault {
            Fault::TornCommit => writes.truncate(1),
            Fault::LostCommit => writes.clear(),
            _ => {}
        }
        if !writes.is_empty() {
            self.before = self.rows.clone();
            self.version += 1;
        }
        for (key, value) in writes {
            match value {
                Value::Null => self.rows.remove(key),
                _ => self.rows.insert(key.to_owned(), json!({ "value": value, "version": self.version })),
            };
        }
        reply(200, 0, &json!({ "succeeded": true, "results": results }).to_string())
    }
}

fn holds(condition: &Value, row: &Value) -> bool {
    match (condition["exists"].as_bool(), condition["at_least"].as_i64()) {
        (Some(exists), _) => exists != row.is_null(),
        (_, Some(minimum)) => number(row) >= minimum,
        _ => condition["version"] == row["version"],
    }
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

fn number(row: &Value) -> i64 {
    text(&row["value"]).parse().expect("a number")
}

fn reply(status: u16, version: u64, body: &str) -> Reply {
    let reply = format!("HTTP/1.1 {status} X\r\nETag: \"{version}\"\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    Reply::parse(reply.as_bytes()).expect("a valid reply")
}
