//! Audits the header `Scatter-Audit`, with which a client names a job that consists of ordinary writes.

use http::{HeaderName, Request};
use scatter_auth::{Caller, Permission};
use serde_json::json;

static HEADER: HeaderName = HeaderName::from_static("scatter-audit");

/// Longer notes are truncated.
const MAX_NOTE_BYTES: usize = 1024;

/// Writes an audit line if a write has a note. A user who may only read cannot add lines.
pub(crate) fn audit_note<T>(request: &Request<T>, caller: &Caller) {
    if !request.method().is_safe()
        && let Some(note) = request.headers().get(&HEADER)
        && caller.may(Permission::AnyWrite)
    {
        let note = String::from_utf8_lossy(&note.as_bytes()[..note.len().min(MAX_NOTE_BYTES)]);
        caller.audit("bulk_write", json!({ "note": note }));
    }
}
