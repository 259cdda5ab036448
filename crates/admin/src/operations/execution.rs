//! Runs a validated admin operation and records it in the history.

use crate::response::{json_response, to_problem};
use crate::state::Admin;
use axum::response::Response;
use scatter_client::AdminError;
use scatter_protocol::types::GroupId;
use scatter_service::Problem;
use scatter_service::problem::Kind;
use serde_json::Value;
use std::sync::Arc;

/// Runs an operation on a group and responds with the plan and the result. Dry runs are not recorded in the history.
pub(super) async fn execute(
    admin: &Arc<Admin>,
    kind: &'static str,
    group: GroupId,
    plan: Value,
    dry_run: bool,
    request: impl Future<Output = Result<String, AdminError>> + Send + 'static,
) -> Result<Response, Problem> {
    if dry_run {
        let reply = request.await.map_err(|error| to_problem(error, true))?;
        return Ok(json_response(&with_result(plan, reply)));
    }
    tracing::info!(%group, %plan, "{kind} requested");
    let entry_id = admin.history().record_group_operation(kind, group, plan.clone());
    let reply = run_to_completion(admin, entry_id, request).await?;
    Ok(json_response(&with_result(plan, reply)))
}

/// Runs an operation in its own task, so that it continues if the HTTP client disconnects. Records the outcome in the
/// history.
pub(crate) async fn run_to_completion(
    admin: &Arc<Admin>,
    entry_id: u64,
    request: impl Future<Output = Result<String, AdminError>> + Send + 'static,
) -> Result<String, Problem> {
    let recorder = Arc::clone(admin);
    let work = tokio::spawn(async move {
        let reply = request.await;
        let mut history = recorder.history();
        match &reply {
            Ok(json) => history.record_outcome(entry_id, "done", None, serde_json::from_str(json).ok()),
            Err(error @ AdminError::Refused { .. }) => {
                history.record_outcome(entry_id, "refused", Some(error.to_string()), None)
            }
            Err(error @ AdminError::Unknown { .. }) => {
                history.record_outcome(entry_id, "unknown", Some(error.to_string()), None)
            }
        }
        reply
    });
    let reply =
        work.await.map_err(|_| Problem::new(Kind::Internal, "the operation's task panicked or was cancelled"))?;
    admin.invalidate_view().await;
    reply.map_err(|error| to_problem(error, false))
}

/// Adds the leader's result to the plan.
fn with_result(mut plan: Value, reply: String) -> Value {
    let reply: Value = serde_json::from_str(&reply).unwrap_or(Value::String(reply));
    if let Some(child) = reply.get("child") {
        plan["child"] = child.clone();
    }
    // If a leadership transfer request did not name the new leader, report the node that the old leader chose.
    if let Some(to) = reply.get("to").filter(|_| plan["to"].is_null()) {
        plan["to"] = to.clone();
    }
    plan["result"] = reply;
    plan
}
