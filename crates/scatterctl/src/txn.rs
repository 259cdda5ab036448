//! `scatterctl txn` and `scatterctl add`.

mod input;

use crate::arguments::{Add, Txn};
use crate::data::quoted;
use crate::error::{Exit, Failure};
use crate::keys::{Row, printable};
use crate::output::{self, Output};
use crate::remote::Remote;
use crate::response::HttpResponse;
use crate::server::Effect;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use scatter_client::Key;
use serde::Deserialize as _;
use serde_json::{Value, json};
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

/// The pause before each repeat of a transaction whose outcome is unknown.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(500)];

pub(crate) async fn txn(remote: &Remote, output: &Output, txn: Txn) -> Result<(), Failure> {
    // The server validates the original text, so that its errors refer to the lines of the file.
    let (text, request) = input::read(&txn.file)?;
    let writes = |branch| list(&request[branch]).iter().any(|operation| operation["op"] != "get");
    let result = if writes("then") || writes("else") {
        write(remote, text.into(), txn.idempotency_key).await
    } else {
        let response = remote.send(remote.txn(text.into()), Effect::Read).await;
        response.and_then(|response| parse_reply(remote, &response, Effect::Read))
    };
    match result {
        Ok(reply) => output.done(&reply, describe(&request, &reply).trim_end()),
        Err(failure) => {
            if let Some(failed) =
                failure.problem.as_ref().and_then(|problem| problem.failed).filter(|_| output.is_json())
            {
                output.json(&json!({ "succeeded": false, "failed": failed, "results": [] }))?;
            }
            Err(failure)
        }
    }
}

pub(crate) async fn add(remote: &Remote, output: &Output, add: Add) -> Result<(), Failure> {
    let key = Key::new(add.key.as_bytes().to_vec()).map_err(|error| Failure::new(Exit::Usage, error.to_string()))?;
    let mut operation = json!({ "op": "add", "key_base64": STANDARD.encode(key.bytes()), "by": add.by });
    if let Some(ttl) = add.ttl {
        operation["ttl_ms"] = json!(ttl.as_millis());
    }
    let reply = write(remote, json!({ "then": [operation] }).to_string().into(), add.idempotency_key).await;
    // The user wrote no transaction, so the operation's position would only confuse.
    let reply = reply.map_err(|failure| Failure::new(failure.exit, failure.text.replacen("then[0]: ", "", 1)))?;
    let number = &reply["results"][0]["number"];
    let document = json!({ "key": add.key.to_string_lossy(), "number": number, "version": reply["version"] });
    output.done(&document, &number.to_string())
}

/// Parses a successful response of `POST /v1/txn`.
fn parse_reply(remote: &Remote, response: &HttpResponse, effect: Effect) -> Result<Value, Failure> {
    let is_reply = |reply: &Value| reply["succeeded"].is_boolean() && reply["results"].is_array();
    let reply = serde_json::from_slice(&response.body).ok().filter(is_reply);
    reply.ok_or_else(|| remote.foreign(response.status, &response.headers, effect))
}

/// Sends a writing transaction under an idempotency key, and repeats it while its outcome is unknown.
async fn write(remote: &Remote, body: Bytes, idempotency_key: Option<String>) -> Result<Value, Failure> {
    let key = idempotency_key.unwrap_or_else(|| format!("{:032x}", rand::random::<u128>()));
    let send = async || {
        let request = remote.txn(body.clone()).header("Idempotency-Key", quoted(&key));
        parse_reply(remote, &remote.send(request, Effect::Write).await?, Effect::Write)
    };
    let unknown = match send().await {
        Err(failure) if failure.exit == Exit::Unknown => failure.text,
        result => return result,
    };
    for pause in RETRY_PAUSES {
        tokio::time::sleep(pause).await;
        match send().await {
            // Only an outcome that is recorded under the idempotency key also applies to the first request.
            Err(failure) if !matches!(failure.exit, Exit::ConditionFailed | Exit::Conflict) => {}
            result => return result,
        }
    }
    Err(Failure::new(
        Exit::Unknown,
        format!("{unknown}; to retry safely, repeat the command with --idempotency-key {key}"),
    ))
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Formats a reply as a summary line and a table of the operations that ran.
fn describe(request: &Value, reply: &Value) -> String {
    let (branch, mut summary) = match reply["failed"].as_u64() {
        None => ("then", "succeeded".to_owned()),
        Some(failed) => ("else", format!("if[{failed}] does not hold; ran the else branch")),
    };
    summary.extend(reply["version"].as_u64().map(|version| format!(", version {version}")));
    summary.extend((reply["replayed"] == true).then_some(" (replayed)"));
    let cells = |(operation, result): (&Value, &Value)| {
        vec![output::cell(&operation["op"]), field(operation, Row::key), describe_result(result)]
    };
    let rows: Vec<_> = list(&request[branch]).iter().zip(list(&reply["results"])).map(cells).collect();
    if rows.is_empty() { summary } else { format!("{summary}\n{}", output::table(&["op", "key", "result"], &rows)) }
}

fn describe_result(result: &Value) -> String {
    match result {
        _ if result.is_null() || result["deleted"] == false => "(absent)".into(),
        _ if result["deleted"] == true => "deleted".into(),
        _ if result["omitted"] == true => "(not kept for a replay)".into(),
        _ if result["number"].is_number() => result["number"].to_string(),
        _ if result["version"].is_number() => field(result, Row::value),
        _ => "written".into(),
    }
}

/// Formats the key or value of a JSON object, which may hold it as text or in base64.
fn field(object: &Value, bytes: fn(&Row) -> Result<Vec<u8>, String>) -> String {
    printable(&Row::deserialize(object).ok().and_then(|row| bytes(&row).ok()).unwrap_or_default())
}
