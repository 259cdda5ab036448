//! Encodes scan rows as JSON. Bytes that are not UTF-8 go into `key_base64`, `value_base64` and `meta_base64`.

use crate::reply::whole_seconds;
use base64::Engine as _;
use bytes::Bytes;
use scatter_protocol::attributes::{Attributes, OnEnd};
use scatter_protocol::scan::{Row, Rows};
use scatter_protocol::types::Version;
use serde::Serialize as _;
use serde_json::ser::{Formatter, Serializer};
use std::fmt::{NumBuffer, Write as _};
use std::io;
use std::sync::LazyLock;

/// The approximate number of bytes by which a JSON row is larger than the same row in [`Rows`].
pub(crate) const ROW_OVERHEAD_BYTES: usize = 80;

/// The number of leading bytes of a key or value that get a quick check for invalid UTF-8, before the rest is examined.
/// This many bytes are enough to recognize most binary values.
const PREFIX_CHECK_BYTES: usize = 32;

/// The number of bytes that [`lines_yielding`] encodes before it lets other tasks run.
const YIELD_BYTES: usize = 64 << 10;

/// A standard base64 codec that uses SIMD instructions where available.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
pub(crate) static BASE64: LazyLock<base64::engine::Simd> =
    LazyLock::new(|| base64::engine::Simd::standard(base64::engine::general_purpose::PAD));
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
pub(crate) static BASE64: LazyLock<base64::engine::GeneralPurpose> =
    LazyLock::new(|| base64::engine::general_purpose::STANDARD);

/// Encodes a page as `{"keys": […], "cursor": "…"}`.
pub(super) fn document(rows: &Rows, cursor: Option<&str>) -> Vec<u8> {
    listing(rows, None, cursor, None)
}

/// Like [`document`], with `folders` as `prefixes` and `prefixes_base64`, and with the token `seen`.
pub(super) fn listing(rows: &Rows, folders: Option<&[Bytes]>, cursor: Option<&str>, seen: Option<&str>) -> Vec<u8> {
    let mut writer = Writer::new(rows);
    writer.put(r#"{"keys":["#);
    for (index, (row, attributes)) in rows.with_attributes().enumerate() {
        if index > 0 {
            writer.put(",");
        }
        writer.row(&row, &attributes);
    }
    writer.put("]");
    if let Some(folders) = folders {
        let texts = serde_json::Value::from_iter(folders.iter().flat_map(|folder| str::from_utf8(folder)));
        writer.put(&format!(r#","prefixes":{texts}"#));
        let binary = folders.iter().filter(|folder| str::from_utf8(folder).is_err());
        let encoded = Vec::from_iter(binary.map(|folder| BASE64.encode(folder)));
        if !encoded.is_empty() {
            writer.put(&format!(r#","prefixes_base64":{}"#, serde_json::Value::from(encoded)));
        }
    }
    if let Some(cursor) = cursor {
        writer.put(r#","cursor"#);
        writer.bytes(cursor.as_bytes());
    }
    if let Some(seen) = seen {
        writer.put(r#","seen"#);
        writer.bytes(seen.as_bytes());
    }
    writer.put("}\n");
    writer.out
}

/// Encodes each row as one JSON line.
pub(super) fn lines(rows: &Rows) -> Vec<u8> {
    let mut writer = Writer::new(rows);
    for (row, attributes) in rows.with_attributes() {
        writer.row(&row, &attributes);
        writer.put("\n");
    }
    writer.out
}

/// Like [`lines`], but yields regularly, so that a backup does not delay the other requests on this thread.
pub(super) async fn lines_yielding(rows: &Rows) -> Vec<u8> {
    let (mut writer, mut yield_at) = (Writer::new(rows), YIELD_BYTES);
    for (row, attributes) in rows.with_attributes() {
        if writer.out.len() >= yield_at {
            tokio::task::yield_now().await;
            yield_at = writer.out.len() + YIELD_BYTES;
        }
        writer.row(&row, &attributes);
        writer.put("\n");
    }
    writer.out
}

/// A buffer for JSON text that contains rows.
pub(crate) struct Writer {
    out: Vec<u8>,
    /// The last timestamp in seconds and its formatted text, cached because adjacent rows often share a timestamp.
    modified: (Option<u64>, String),
}

impl Writer {
    fn new(rows: &Rows) -> Self {
        // Reserve enough for base64 encoding.
        Self::with_capacity(rows.bytes() / 3 * 4 + (rows.len() + 2) * ROW_OVERHEAD_BYTES)
    }

    pub(crate) fn with_capacity(bytes: usize) -> Self {
        Self { out: Vec::with_capacity(bytes), modified: (None, String::new()) }
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.out
    }

    /// Returns the number of bytes written.
    pub(crate) const fn offset(&self) -> usize {
        self.out.len()
    }

    #[inline]
    pub(crate) fn put(&mut self, text: &str) {
        self.out.extend_from_slice(text.as_bytes());
    }

    #[inline]
    pub(crate) fn number(&mut self, number: u64) {
        self.put(number.format_into(&mut NumBuffer::new()));
    }

    /// Opens an object, and writes its key and version.
    #[inline]
    pub(crate) fn begin_row(&mut self, key: &[u8], version: Version) {
        self.put(r#"{"key"#);
        self.bytes(key);
        self.put(r#","version":"#);
        self.number(version.0);
    }

    pub(crate) fn row(&mut self, row: &Row<'_>, attributes: &Attributes) {
        self.begin_row(row.key, row.version);
        let second = Some(row.modified.0 / 1_000_000);
        if self.modified.0 != second {
            self.modified.0 = second;
            self.modified.1.clear();
            // The write cannot fail, because `whole_seconds` caps the year.
            let _ = write!(self.modified.1, "{}", humantime::format_rfc3339_seconds(whole_seconds(row.modified)));
        }
        self.put(r#","modified":""#);
        self.out.extend_from_slice(self.modified.1.as_bytes());
        self.put(r#"","bytes":"#);
        self.number(row.bytes.into());
        if let Some(ttl_ms) = row.ttl_ms {
            self.put(r#","ttl_ms":"#);
            self.number(ttl_ms);
        } else {
            self.put(r#","ttl_ms":null"#);
        }
        if let Some(created) = attributes.created() {
            self.put(r#","created":"#);
            self.number(created.0);
        }
        if let Some(session) = attributes.session() {
            self.put(&format!(r#","session":"{session}""#));
        }
        match attributes.on_end() {
            Some(OnEnd::Delete) => self.put(r#","on_end":"delete""#),
            Some(OnEnd::Keep) => self.put(r#","on_end":"keep""#),
            Some(OnEnd::Expire { ttl_ms }) => self.put(&format!(r#","on_end":"{ttl_ms}ms""#)),
            _ => {}
        }
        if !attributes.meta().is_empty() {
            self.put(r#","meta"#);
            self.bytes(attributes.meta());
        }
        if let Some(value) = row.value {
            self.put(r#","value"#);
            self.bytes(value);
        }
        self.put("}");
    }

    /// Writes `bytes` as the value of a JSON field. The caller has written the field's name without the closing quote,
    /// so that this function can append `_base64` to the name if the bytes are not UTF-8.
    fn bytes(&mut self, bytes: &[u8]) {
        let (first, rest) = bytes.split_at(bytes.len().min(PREFIX_CHECK_BYTES));
        if is_plain(first) && is_plain(rest) {
            self.put(r#"":""#);
            self.out.extend_from_slice(bytes);
            self.put("\"");
        } else if !has_stray_continuation(first)
            && let Ok(text) = std::str::from_utf8(bytes)
        {
            self.put(r#"":"#);
            // Writing a string to a `Vec` cannot fail.
            let _ = text.serialize(&mut Serializer::with_formatter(&mut self.out, OneLine));
        } else {
            self.put(r#"_base64":""#);
            let at = self.out.len();
            self.out.resize(at + bytes.len().div_ceil(3) * 4, 0);
            // Encoding cannot fail, because the slice has exactly the required size.
            let _ = BASE64.encode_slice(bytes, &mut self.out[at..]);
            self.put("\"");
        }
    }
}

/// Also escapes the line separators of Unicode. JSON allows them in a string, but some line readers split at them.
struct OneLine;

impl Formatter for OneLine {
    #[inline]
    fn write_string_fragment<W: ?Sized + io::Write>(&mut self, out: &mut W, fragment: &str) -> io::Result<()> {
        let (bytes, mut written) = (fragment.as_bytes(), 0);
        if !bytes.is_ascii() {
            for (at, found) in
                fragment.char_indices().filter(|(_, it)| matches!(it, '\u{85}' | '\u{2028}' | '\u{2029}'))
            {
                out.write_all(&bytes[written..at])?;
                write!(out, "\\u{:04x}", u32::from(found))?;
                written = at + found.len_utf8();
            }
        }
        out.write_all(&bytes[written..])
    }
}

/// Returns true if the bytes are ASCII and need no JSON escaping. The loop has no early exit so that it vectorizes.
#[inline]
fn is_plain(bytes: &[u8]) -> bool {
    bytes.iter().fold(true, |all, byte| all & (b' '..0x80).contains(byte) & !matches!(byte, b'"' | b'\\'))
}

/// Returns true if a UTF-8 continuation byte follows an ASCII byte, which rules out valid UTF-8. The check is
/// branch-free to avoid mispredictions on random data.
#[inline]
fn has_stray_continuation(bytes: &[u8]) -> bool {
    let pairs = bytes.iter().zip(bytes.get(1..).unwrap_or_default());
    pairs.fold(false, |any, (before, byte)| any | (before.is_ascii() & (byte & 0xc0 == 0x80)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::engine::general_purpose::STANDARD;
    use proptest::prelude::*;
    use scatter_protocol::scan::RowsBuilder;
    use scatter_protocol::time::LogTime;
    use scatter_protocol::types::Version;
    use serde_json::{Value, json};

    fn any_bytes() -> impl Strategy<Value = Vec<u8>> {
        let bytes = prop::collection::vec(any::<u8>(), 0..400);
        prop_oneof![bytes, any::<String>().prop_map(Vec::from), "[\\x00-\\x7f]*".prop_map(Vec::from)]
    }

    #[test]
    fn page_has_the_documented_fields() {
        let mut rows = RowsBuilder::new(true);
        rows.push(b"a/1", Version(7), LogTime(86_401_900_000), Some(30), b"Ada");
        rows.push(b"\xff", Version(8), LogTime(u64::MAX), None, b"");
        let read: Value = serde_json::from_slice(&document(&rows.finish(), Some("c"))).expect("JSON");
        let keys = json!([
            { "key": "a/1", "version": 7, "modified": "1970-01-02T00:00:01Z", "bytes": 3, "ttl_ms": 30 },
            { "key_base64": "/w==", "version": 8, "modified": "9999-12-31T23:59:59Z", "bytes": 0, "ttl_ms": null },
        ]);
        assert_eq!(read, json!({ "keys": keys, "cursor": "c" }));
        assert_eq!(document(&Rows::default(), None), b"{\"keys\":[]}\n");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_round_trip(key in any_bytes(), value in any_bytes()) {
            let mut rows = RowsBuilder::new(false);
            rows.push(&key, Version(1), LogTime(1), None, &value);
            let line = lines(&rows.finish());
            prop_assert_eq!(line.iter().position(|byte| *byte == b'\n'), Some(line.len() - 1));
            let row: Value = serde_json::from_slice(&line).expect("JSON");
            for (name, bytes) in [("key", key), ("value", value)] {
                match String::from_utf8(bytes) {
                    Ok(text) => prop_assert_eq!(&row[name], &text),
                    Err(error) => prop_assert_eq!(&row[format!("{name}_base64")], &STANDARD.encode(error.as_bytes())),
                }
            }
        }
    }
}
