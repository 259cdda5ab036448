//! Rows as Protocol Buffers, by `page.proto`. Generated messages would own their keys and values; these are copied once.

use crate::reply::whole_seconds;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use scatter_core::scan::{Row, Rows};
use std::time::UNIX_EPOCH;

/// The messages, for those who make a client.
pub(crate) const SCHEMA: &str = include_str!("../../page.proto");

/// The most bytes that a row has more than packed.
const TAGS_BYTES: usize = 16;

/// A `Page`.
pub(super) fn page(rows: &Rows, cursor: Option<&str>) -> Vec<u8> {
    let mut out = Vec::with_capacity(rows.bytes() + (rows.len() + 1) * TAGS_BYTES + cursor.map_or(0, str::len));
    rows.iter().for_each(|row| put_row(&row, &mut out));
    if let Some(cursor) = cursor {
        put_bytes(2, cursor.as_bytes(), &mut out);
    }
    out
}

fn put_row(row: &Row<'_>, out: &mut Vec<u8>) {
    let modified = whole_seconds(row.modified).duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let numbers = [(3, Some(modified)), (4, Some(row.bytes.into())), (5, row.ttl_ms)];
    // Each tag takes one byte.
    let of_number = |number: u64| 1 + encoded_len_varint(number);
    let of_bytes = |bytes: &[u8]| of_number(bytes.len() as u64) + bytes.len();
    let length = of_bytes(row.key)
        + (1 + size_of::<u64>())
        + numbers.iter().map(|(_, number)| number.map_or(0, of_number)).sum::<usize>()
        + row.value.map_or(0, of_bytes);
    put_length(1, length, out);
    put_bytes(1, row.key, out);
    encode_key(2, WireType::SixtyFourBit, out);
    out.extend_from_slice(&row.version.0.to_le_bytes());
    for (field, number) in numbers {
        if let Some(number) = number {
            encode_key(field, WireType::Varint, out);
            encode_varint(number, out);
        }
    }
    if let Some(value) = row.value {
        put_bytes(6, value, out);
    }
}

#[inline]
fn put_length(field: u32, length: usize, out: &mut Vec<u8>) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(length as u64, out);
}

#[inline]
fn put_bytes(field: u32, bytes: &[u8], out: &mut Vec<u8>) {
    put_length(field, bytes.len(), out);
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use prost::Message as _;
    use scatter_core::scan::RowsBuilder;
    use scatter_core::time::LogTime;
    use scatter_core::types::Version;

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
    }

    proptest! {
        #[test]
        fn a_library_reads_what_was_listed(
            listed in prop::collection::vec(
                (any::<Vec<u8>>(), any::<u64>(), 0_u64..1 << 37, prop::option::of(1_u64..), prop::collection::vec(any::<u8>(), 0..400)),
                0..8,
            ),
            keys_only: bool,
            cursor: Option<String>,
        ) {
            let mut rows = RowsBuilder::new(keys_only);
            let keys = Vec::from_iter(listed.into_iter().map(|(key, version, modified, ttl_ms, value)| {
                rows.push(&key, Version(version), LogTime(modified * 1_000_000 + 7), ttl_ms, &value);
                Listed { key, version, modified, bytes: value.len() as u32, ttl_ms, value: (!keys_only).then_some(value) }
            }));
            let written = page(&rows.finish(), cursor.as_deref());
            prop_assert_eq!(Page::decode(&written[..]), Ok(Page { keys, cursor }));
        }
    }
}
