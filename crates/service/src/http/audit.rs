//! Audits the start and the end of a request.

use crate::{Problem, trace};
use http::Response;
use scatter_auth::Caller;
use serde_json::Value;

/// Audits `event` when created, and `event` with the suffix `_ended` when dropped. A request can take effect even if
/// its client disconnects or the server crashes.
pub struct AuditGuard {
    caller: Caller,
    event: &'static str,
    /// The fields of the second line.
    pub fields: Value,
}

impl AuditGuard {
    /// Writes the first line, with the members of the JSON object `fields`.
    #[must_use]
    pub fn begin(caller: &Caller, event: &'static str, mut fields: Value) -> Self {
        fields["request_id"] = trace::with_id(str::to_owned).into();
        caller.audit(event, fields.clone());
        fields["status"] = "abandoned".into();
        Self { caller: caller.clone(), event, fields }
    }

    /// Writes the second line, with the status of `answer`.
    pub fn end<T>(mut self, answer: &Result<Response<T>, Problem>) {
        let status = answer.as_ref().map_or_else(|problem| problem.kind.status(), Response::status);
        self.fields["status"] = status.as_u16().into();
    }
}

impl Drop for AuditGuard {
    fn drop(&mut self) {
        self.caller.audit(&format!("{}_ended", self.event), self.fields.take());
    }
}
