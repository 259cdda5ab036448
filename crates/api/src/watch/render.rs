//! Encodes the events of a watch as server-sent events.

use crate::scan::{ROW_OVERHEAD_BYTES, Writer};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use scatter_core::scan::Row;
use scatter_core::types::ClusterId;
use scatter_core::watch::{Change, ChangeKind, Cursor, Event, EventKind, WatchSpec};

/// The size of a `data` line with several changes. Common line readers fail at 64 KiB. A larger event takes more lines
/// instead of becoming several events, so that a client receives a transaction whole or not at all.
const MAX_LINE_BYTES: usize = 63 << 10;

/// Returns the event ID of a cursor.
pub(super) fn id(cursor: &Cursor, cluster: ClusterId, spec: &WatchSpec) -> String {
    URL_SAFE_NO_PAD.encode(cursor.encode(cluster, spec))
}

/// Returns the text of an event. All watchers that share the event also share its text.
pub(super) fn text(event: &Event, cluster: ClusterId, spec: &WatchSpec) -> Bytes {
    event.rendered.get_or_init(|| render(event, &id(&event.cursor, cluster, spec))).clone()
}

fn render(event: &Event, id: &str) -> Bytes {
    let rows: usize = event.changes.iter().map(Change::weight).sum();
    let mut out = Writer::with_capacity(ROW_OVERHEAD_BYTES + id.len() + rows);
    out.put("event: ");
    out.put(event.kind.name());
    out.put("\nid: ");
    out.put(id);
    out.put("\ndata: {");
    if event.kind == EventKind::Changes {
        out.put(r#""changes":["#);
        let mut line_start = out.offset();
        for (index, change) in event.changes.iter().enumerate() {
            out.put(if index > 0 { "," } else { "" });
            let row_start = out.offset();
            row(&mut out, change);
            if index > 0 && out.offset() - line_start > MAX_LINE_BYTES {
                out.insert(row_start, "\ndata: ");
                line_start = row_start;
            }
        }
        out.put("]");
    }
    out.put("}\n\n");
    out.finish().into_boxed_slice().into()
}

fn row(out: &mut Writer, change: &Change) {
    let (key, version) = (change.key.bytes(), change.version);
    match change.kind {
        ChangeKind::Put { ref value, bytes, modified, ttl_ms } => {
            out.row(&Row { key, version, modified, bytes, ttl_ms, value: value.as_deref() });
        }
        ChangeKind::Deleted { cause } => {
            out.begin_row(key, version);
            out.put(r#","deleted":""#);
            out.put(cause.name());
            out.put("\"}");
        }
    }
}
