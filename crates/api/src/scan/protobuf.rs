//! Encodes scan rows according to `page.proto`. Generated message types would need an extra copy of each key and value,
//! so this module encodes directly.

use crate::reply::seconds;
use scatter_protocol::attributes::Attributes;
use scatter_protocol::scan::{Row, Rows};

/// The schema, which the OpenAPI document includes for client authors.
pub(crate) const SCHEMA: &str = include_str!("../../page.proto");

/// The maximum number of bytes by which a plain protobuf row is larger than the same row in [`Rows`].
const ROW_OVERHEAD_BYTES: usize = 16;

/// The protobuf wire types, stored in the low three bits of a tag.
const VARINT: u8 = 0;
const FIXED_64: u8 = 1;
const LENGTH_DELIMITED: u8 = 2;

/// Encodes a `Page` message.
pub(super) fn page(rows: &Rows, cursor: Option<&str>) -> Vec<u8> {
    let mut out = Vec::with_capacity(rows.bytes() + (rows.len() + 1) * ROW_OVERHEAD_BYTES + cursor.map_or(0, str::len));
    rows.with_attributes().for_each(|(row, attributes)| put_row(&row, &attributes, &mut out));
    if let Some(cursor) = cursor {
        put_bytes(2, cursor.as_bytes(), &mut out);
    }
    out
}

fn put_row(row: &Row<'_>, attributes: &Attributes, out: &mut Vec<u8>) {
    let (mut before_key, mut after_key) = (FieldBuffer::new(), FieldBuffer::new());
    before_key.length(1, row.key.len());
    after_key.fixed(2, row.version.0).varint(3, seconds(row.modified)).varint(4, row.bytes.into());
    if let Some(ttl_ms) = row.ttl_ms {
        after_key.varint(5, ttl_ms);
    }
    if let Some(value) = row.value {
        after_key.length(6, value.len());
    }
    let mut after_value = Vec::new();
    if let Some(created) = attributes.created() {
        after_value.extend_from_slice(FieldBuffer::new().fixed(7, created.0).bytes());
    }
    if let Some(session) = attributes.session() {
        put_bytes(8, session.to_string().as_bytes(), &mut after_value);
    }
    if !attributes.meta().is_empty() {
        put_bytes(9, attributes.meta(), &mut after_value);
    }
    let parts = [before_key.bytes(), row.key, after_key.bytes(), row.value.unwrap_or_default(), &after_value];
    out.extend_from_slice(FieldBuffer::new().length(1, parts.iter().map(|part| part.len()).sum()).bytes());
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

fn put_bytes(field: u8, bytes: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(FieldBuffer::new().length(field, bytes.len()).bytes());
    out.extend_from_slice(bytes);
}

/// A stack buffer for up to five field tags, each followed by a number.
struct FieldBuffer {
    buffer: [u8; 5 * 11],
    used: usize,
}

impl FieldBuffer {
    const fn new() -> Self {
        Self { buffer: [0; _], used: 0 }
    }

    fn bytes(&self) -> &[u8] {
        &self.buffer[..self.used]
    }

    #[inline]
    fn put(&mut self, bytes: &[u8]) -> &mut Self {
        self.buffer[self.used..][..bytes.len()].copy_from_slice(bytes);
        self.used += bytes.len();
        self
    }

    #[inline]
    fn number(&mut self, mut number: u64) -> &mut Self {
        while number >= 0x80 {
            self.put(&[number as u8 | 0x80]);
            number >>= 7;
        }
        self.put(&[number as u8])
    }

    #[inline]
    fn varint(&mut self, field: u8, number: u64) -> &mut Self {
        self.put(&[field << 3 | VARINT]).number(number)
    }

    #[inline]
    fn fixed(&mut self, field: u8, number: u64) -> &mut Self {
        self.put(&[field << 3 | FIXED_64]).put(&number.to_le_bytes())
    }

    #[inline]
    fn length(&mut self, field: u8, length: usize) -> &mut Self {
        self.put(&[field << 3 | LENGTH_DELIMITED]).number(length as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use prost::Message as _;
    use scatter_protocol::scan::RowsBuilder;
    use scatter_protocol::time::LogTime;
    use scatter_protocol::types::Version;

    #[derive(Clone, PartialEq, prost::Message)]
    struct Page {
        #[prost(message, repeated, tag = "1")]
        keys: Vec<Listed>,
        #[prost(string, optional, tag = "2")]
        cursor: Option<String>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    struct Listed {
        #[prost(bytes, tag = "1")]
        key: Vec<u8>,
        #[prost(fixed64, tag = "2")]
        version: u64,
        #[prost(uint64, tag = "3")]
        modified: u64,
        #[prost(uint32, tag = "4")]
        bytes: u32,
        #[prost(uint64, optional, tag = "5")]
        ttl_ms: Option<u64>,
        #[prost(bytes, optional, tag = "6")]
        value: Option<Vec<u8>>,
        #[prost(fixed64, optional, tag = "7")]
        created: Option<u64>,
        #[prost(string, optional, tag = "8")]
        session: Option<String>,
        #[prost(bytes, optional, tag = "9")]
        meta: Option<Vec<u8>>,
    }

    proptest! {
        #[test]
        fn prost_decodes_the_page(
            listed in prop::collection::vec(
                (
                    any::<Vec<u8>>(),
                    any::<u64>(),
                    0_u64..1 << 37,
                    prop::option::of(1_u64..),
                    prop::collection::vec(any::<u8>(), 0..400),
                ),
                0..8,
            ),
            session in prop::option::of("[0-9a-f]{32}"),
            meta in prop::option::of(prop::collection::vec(any::<u8>(), 1..256)),
            created: Option<u64>,
            keys_only: bool,
            cursor: Option<String>,
        ) {
            let id = session.as_ref().map(|text| text.parse().expect("an ID"));
            let attributes = Attributes::new(created.map(Version), meta.clone().unwrap_or_default().into(), id);
            let mut rows = RowsBuilder::new(keys_only);
            let keys = Vec::from_iter(listed.into_iter().map(|(key, version, modified, ttl_ms, value)| {
                rows.push_with(&key, Version(version), LogTime(modified * 1_000_000 + 7), ttl_ms, &value, &attributes);
                let bytes = value.len() as u32;
                let (value, session, meta) = ((!keys_only).then_some(value), session.clone(), meta.clone());
                Listed { key, version, modified, bytes, ttl_ms, value, created, session, meta }
            }));
            let written = page(&rows.finish(), cursor.as_deref());
            prop_assert_eq!(Page::decode(&written[..]), Ok(Page { keys, cursor }));
        }
    }
}
