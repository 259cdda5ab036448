//! Writes the audit lines of backup and restore requests.

use crate::backend::CutRequest;
use http::Response;
use scatter_auth::Caller;
use scatter_protocol::cut::{CutAction, CutId};
use scatter_service::http::Body;
use scatter_service::{Problem, trace};
use serde_json::{Value, json};

/// Audits the start of a request when created, and its end when dropped. A request can take effect even if its client
/// disconnects or the server crashes.
pub(super) struct AuditGuard<'a> {
    caller: &'a Caller,
    fields: Value,
}

impl<'a> AuditGuard<'a> {
    pub(super) fn for_cut(caller: &'a Caller, request: &CutRequest) -> Self {
        let [ttl_ms, hold_ms] = [request.ttl, request.hold].map(|span| span.as_millis() as u64);
        Self::begin(caller, json!({ "action": "create_cut", "ttl_ms": ttl_ms, "hold_ms": hold_ms }))
    }

    /// Returns `None` for a renewal, which every backup repeats many times.
    pub(super) fn for_sweep(caller: &'a Caller, action: &CutAction) -> Option<Self> {
        let fields = match action {
            CutAction::Free { id } => json!({ "action": "free_cut", "cut": id.to_string() }),
            CutAction::RaiseFloor { above } => json!({ "action": "raise_version_floor", "above": above.0 }),
            CutAction::RecordBackup { age_ms, keys, bytes } => {
                json!({ "action": "record_backup", "age_ms": age_ms, "keys": keys, "bytes": bytes })
            }
            CutAction::Renew { .. }
            | CutAction::Probe { .. }
            | CutAction::Hold { .. }
            | CutAction::Pin { .. }
            | CutAction::RaiseRevision { .. }
            | CutAction::Check { .. } => {
                return None;
            }
        };
        Some(Self::begin(caller, fields))
    }

    fn begin(caller: &'a Caller, mut fields: Value) -> Self {
        fields["request_id"] = trace::with_id(str::to_owned).into();
        caller.audit("backup_request", fields.clone());
        fields["status"] = "abandoned".into();
        Self { caller, fields }
    }

    pub(super) fn set_cut(&mut self, id: CutId) {
        self.fields["cut"] = id.to_string().into();
    }

    pub(super) fn end(mut self, answer: &Result<Response<Body>, Problem>) {
        let status = answer.as_ref().map_or_else(|problem| problem.kind.status(), Response::status);
        self.fields["status"] = status.as_u16().into();
    }
}

impl Drop for AuditGuard<'_> {
    fn drop(&mut self) {
        self.caller.audit("backup_request_ended", self.fields.take());
    }
}
