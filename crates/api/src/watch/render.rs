//! Encodes the events of a watch as server-sent events.

use crate::scan::{ROW_OVERHEAD_BYTES, Writer};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use scatter_core::scan::Row;
use scatter_core::types::ClusterId;
use scatter_core::watch::{Change, ChangeKind, Event, EventKind, WatchSpec};

/// Returns the text of an event. All watchers that share the event also share its text.
pub(super) fn text(event: &Event, cluster: ClusterId, spec: &WatchSpec) -> Bytes {
    event.rendered.get_or_init(|| render(event, &URL_SAFE_NO_PAD.encode(event.cursor.encode(cluster, spec)))).clone()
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
        for (index, change) in event.changes.iter().enumerate() {
            out.put(if index > 0 { "," } else { "" });
            row(&mut out, change);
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
