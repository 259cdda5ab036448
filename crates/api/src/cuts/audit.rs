//! Writes the audit lines of backup and restore requests.

use crate::backend::CutRequest;
use scatter_auth::Caller;
use scatter_protocol::cut::{CutAction, CutKind};
use scatter_service::http::AuditGuard;
use serde_json::json;

const EVENT: &str = "backup_request";

/// Returns `None` for a mark without views, which reveals no data and is taken every few seconds. Like any
/// scan, a range cut is not audited either.
pub(super) fn for_cut(caller: &Caller, request: &CutRequest) -> Option<AuditGuard> {
    let [ttl_ms, hold_ms] = [request.ttl, request.hold].map(|span| span.as_millis() as u64);
    let fields = json!({ "action": "create_cut", "ttl_ms": ttl_ms, "hold_ms": hold_ms });
    (request.kind != CutKind::MarkOnly && request.scope.is_none()).then(|| AuditGuard::begin(caller, EVENT, fields))
}

/// Returns `None` for renewals and restore points, which a backup repeats many times.
pub(super) fn for_sweep(caller: &Caller, action: &CutAction) -> Option<AuditGuard> {
    let fields = match action {
        CutAction::Free { id } => json!({ "action": "free_cut", "cut": id.to_string() }),
        CutAction::RaiseFloor { above } => json!({ "action": "raise_version_floor", "above": above.0 }),
        CutAction::RecordBackup { age_ms, keys, bytes } => {
            json!({ "action": "record_backup", "age_ms": age_ms, "keys": keys, "bytes": bytes })
        }
        CutAction::RecordRestorePoint { every_ms: 0, .. } => json!({ "action": "unfollow" }),
        CutAction::Renew { .. }
        | CutAction::RecordRestorePoint { .. }
        | CutAction::Probe { .. }
        | CutAction::Hold { .. }
        | CutAction::Pin { .. }
        | CutAction::PinAlone { .. }
        | CutAction::InRange { .. }
        | CutAction::ProbeMark { .. }
        | CutAction::CheckContinuity { .. }
        | CutAction::Mark { .. }
        | CutAction::RaiseRevision { .. }
        | CutAction::Pause { .. }
        | CutAction::Resume { .. }
        | CutAction::Check { .. } => {
            return None;
        }
    };
    Some(AuditGuard::begin(caller, EVENT, fields))
}
