//! Encodes the events of a watch as server-sent events.

use super::Watch;
use crate::scan::{ROW_OVERHEAD_BYTES, Writer};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use scatter_protocol::attributes::Attributes;
use scatter_protocol::scan::Row;
use scatter_protocol::watch::{Change, ChangeKind, Cursor, Event, EventKind, Parts};

/// The size of a `data` line with several changes, because common line readers fail at 64 KiB. More changes become
/// several events. Several lines in one event would break the clients that parse each line.
const MAX_LINE_BYTES: usize = 63 << 10;

/// Returns the event ID of a cursor.
pub(super) fn id<B>(cursor: &Cursor, Watch { cluster, spec, is_span, .. }: &Watch<B>) -> String {
    let cursor = if *is_span { cursor } else { &cursor.abbreviated(spec) };
    URL_SAFE_NO_PAD.encode(cursor.encode_in_full(*cluster, spec))
}

/// Returns the text of an event that follows the cursor `before`. Watchers that share the event share its text.
pub(super) fn text<B>(event: &Event, before: Option<&Cursor>, watch: &Watch<B>) -> Bytes {
    let build = || {
        let mut out = Writer::with_capacity(ROW_OVERHEAD_BYTES + event.weight());
        let id = |cursor: &Cursor| id(cursor, watch);
        let attributes = (0..).map(|index| event.attributes(index));
        render(&mut out, event.kind, &id(&event.cursor), event.changes.iter().zip(attributes));
        let is_large = out.offset() > MAX_LINE_BYTES && event.changes.len() > 1;
        if let Some(parts) = before.filter(|_| is_large).and_then(|before| Parts::new(event, before)) {
            let (mut sizes, mut first, mut line_start) = (Writer::with_capacity(out.offset()), 0, 0);
            let part = |index: usize| (parts.changes[index], parts.attributes[index]);
            let mut command = (0, 0);
            out = Writer::with_capacity(out.offset());
            for (index, change) in parts.changes.iter().enumerate() {
                let row_start = sizes.offset();
                if index > 0 && change.revision != parts.changes[index - 1].revision {
                    command = (index, row_start);
                }
                row(&mut sizes, part(index));
                sizes.put(",");
                // A command is divided only if it does not fit into an event of its own.
                for (end, offset) in [command, (index, row_start)] {
                    let is_full = end > first && sizes.offset() - line_start > MAX_LINE_BYTES;
                    if is_full && let Some(cursor) = parts.cursor_after(end) {
                        render(&mut out, event.kind, &id(&cursor), (first..end).map(part));
                        (first, line_start) = (end, offset);
                    }
                }
            }
            render(&mut out, event.kind, &id(&event.cursor), (first..parts.changes.len()).map(part));
        }
        out.finish().into_boxed_slice().into()
    };
    // A span can share its events with a segment or a prefix, whose IDs differ.
    if watch.is_span { build() } else { event.rendered.get_or_init(build).clone() }
}

fn render<'a>(
    out: &mut Writer,
    kind: EventKind,
    id: &str,
    changes: impl Iterator<Item = (&'a Change, &'a Attributes)>,
) {
    out.put("event: ");
    out.put(kind.name());
    out.put("\nid: ");
    out.put(id);
    out.put("\ndata: {");
    if kind == EventKind::Changes {
        out.put(r#""changes":["#);
        for (index, change) in changes.enumerate() {
            out.put(if index > 0 { "," } else { "" });
            row(out, change);
        }
        out.put("]");
    }
    out.put("}\n\n");
}

fn row(out: &mut Writer, (change, attributes): (&Change, &Attributes)) {
    let (key, version) = (change.key.bytes(), change.version);
    match change.kind {
        ChangeKind::Put { ref value, bytes, modified, ttl_ms } => {
            out.row(&Row { key, version, modified, bytes, ttl_ms, value: value.as_deref() }, attributes);
        }
        ChangeKind::Deleted { cause } => {
            out.begin_row(key, version);
            out.put(r#","deleted":""#);
            out.put(cause.name());
            out.put("\"}");
        }
    }
}
