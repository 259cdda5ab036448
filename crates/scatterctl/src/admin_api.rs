//! Helpers for sending requests to the admin server and reading its JSON replies.

use crate::error::{Exit, Failure};
use crate::output::{cell, print_stderr};
use crate::remote::{Remote, encoded};
use crate::server::Effect;
use reqwest::RequestBuilder;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Sends a read-only request to the admin server. The JSON reply must contain the field `field`.
pub(crate) async fn query(remote: &Remote, request: RequestBuilder, field: &str) -> Result<Value, Failure> {
    document(remote, request, Effect::Read, field).await
}

/// Gets the document at `path` as a `T`. The JSON reply must contain the field `field`.
pub(crate) async fn get<T: DeserializeOwned>(remote: &Remote, path: &str, field: &str) -> Result<T, Failure> {
    serde_json::from_value(query(remote, remote.get(path), field).await?).map_err(|error| unreadable(path, error))
}

/// Returns the failure for a document that lacks a field, or has one of the wrong type.
pub(crate) fn unreadable(path: &str, error: impl std::fmt::Display) -> Failure {
    let error = crate::escape::inline(&error.to_string());
    Failure::new(Exit::Error, format!("cannot read {path}: {error}; the admin server must run 0.3.0 or later"))
}

/// Sends an admin operation to the admin server. The JSON reply must contain the field `field`.
pub(crate) async fn execute(remote: &Remote, request: RequestBuilder, field: &str) -> Result<Value, Failure> {
    document(remote, request, Effect::Write, field).await
}

async fn document(remote: &Remote, request: RequestBuilder, effect: Effect, field: &str) -> Result<Value, Failure> {
    let answer = remote.send(request, effect).await?;
    let document: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    // Check for the expected field, because an unrelated server may also reply with valid JSON.
    if document.get(field).is_none() {
        return Err(remote.foreign(answer.status, &answer.headers, effect));
    }
    Ok(document)
}

/// Prints the warnings in the plan of an admin operation.
pub(crate) fn print_warnings(plan: &Value) {
    for warning in list(plan, "warnings") {
        print_stderr(&format!("warning: {}", cell(warning)));
    }
}

pub(crate) fn list<'v>(value: &'v Value, name: &str) -> &'v [Value] {
    value[name].as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn range(range: &Value) -> String {
    if range["start"] == range["end"] {
        return "the whole ring".into();
    }
    format!("{}..{}", cell(&range["start"]), cell(&range["end"]))
}

/// Copies the field `name`, such as a group's range version, from a dry run's plan into the real request. The server
/// treats the field as a precondition, so the request fails if the group has changed since the dry run.
pub(crate) fn pin_from_plan(mut body: Value, plan: &Value, name: &str) -> Value {
    // An older admin server omits the field.
    if let Some(version) = plan.get(name) {
        body[name] = version.clone();
    }
    body
}

pub(crate) fn group_path(group: &str, what: &str) -> String {
    format!("/v1/groups/{}/{what}", encoded(group.as_bytes()))
}
