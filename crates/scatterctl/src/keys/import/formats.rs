//! Recognises the exports of etcd and Consul, and decodes their entries.
//!
//! Unknown fields are rejected, so that lines of another format are not decoded as base64 by mistake.

use super::scanner::{Scanner, parse};
use crate::arguments::ImportFormat;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::{Deserializer, Error, IgnoredAny, Visitor};
use std::fmt;

/// The fields of etcd's range response.
pub(super) const PAGE_FIELDS: [&str; 4] = ["header", "kvs", "more", "count"];

/// Recognises a format by the field names of the first object. Scatter's format allows none of the names that select
/// another format, so valid Scatter input is always recognised as such.
pub(super) fn detect(head: &[u8]) -> ImportFormat {
    let mut scanner = Scanner::new(head);
    let mut search = || -> Result<ImportFormat, String> {
        scanner.skip_byte_order_mark()?;
        if scanner.accept(b'[')? && scanner.accept(b']')? {
            return Ok(ImportFormat::Consul);
        }
        scanner.expect(b'{')?;
        loop {
            match scanner.field_name()?.as_str() {
                "header" | "kvs" | "create_revision" | "mod_revision" => return Ok(ImportFormat::Etcd),
                "flags" | "Flags" => return Ok(ImportFormat::Consul),
                _ => scanner.value::<IgnoredAny>()?,
            };
            scanner.expect(b',')?;
        }
    };
    search().unwrap_or(ImportFormat::Scatter)
}

/// A decoded entry of any format.
#[derive(Default)]
pub(super) struct Entry {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    pub(super) meta: Vec<u8>,
    pub(super) ttl_ms: Option<u64>,
    /// True if the key may end with an etcd lease or a session.
    pub(super) is_leased: bool,
    /// Consul's admin partition and namespace, unless both are the default.
    pub(super) namespace: Option<String>,
    /// True if no field shows which store wrote the entry.
    pub(super) is_ambiguous: bool,
}

/// A 64-bit integer. etcd's HTTP gateway writes it as a string, and `jq` may round it to beyond 64 bits.
pub(super) struct Number {
    /// The absolute value.
    pub(super) magnitude: u64,
}

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let magnitude = deserializer.deserialize_any(NumberVisitor)?;
        magnitude.map(|magnitude| Self { magnitude }).ok_or_else(|| Error::custom("expected an integer"))
    }
}

/// Rejects an array or object without building it in memory.
struct NumberVisitor;

impl Visitor<'_> for NumberVisitor {
    type Value = Option<u64>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an integer")
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Self::Value, E> {
        Ok((number.fract() == 0.0).then_some(number.abs() as u64))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Self::Value, E> {
        Ok(Some(number.unsigned_abs()))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Self::Value, E> {
        Ok(Some(number))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(text.strip_prefix('-').unwrap_or(text).parse().ok())
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EtcdEntry {
    key: String,
    value: Option<String>,
    lease: Option<Number>,
    create_revision: Option<IgnoredAny>,
    mod_revision: Option<IgnoredAny>,
    #[serde(default, rename = "version")]
    _version: IgnoredAny,
}

pub(super) fn etcd(text: &[u8]) -> Result<Entry, String> {
    let entry: EtcdEntry = parse(text)?;
    Ok(Entry {
        key: decode("key", &entry.key)?,
        value: decode("value", &entry.value.unwrap_or_default())?,
        is_leased: entry.lease.is_some_and(|lease| lease.magnitude != 0),
        is_ambiguous: entry.create_revision.or(entry.mod_revision).is_none(),
        ..Entry::default()
    })
}

/// An entry of `consul kv export`. The capitalised names are those of Consul's HTTP API.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConsulEntry {
    #[serde(alias = "Key")]
    key: String,
    /// The field may be null, but Consul never omits it.
    #[serde(alias = "Value", deserialize_with = "Option::deserialize")]
    value: Option<String>,
    #[serde(alias = "Flags")]
    flags: Option<Number>,
    #[serde(alias = "Namespace")]
    namespace: Option<String>,
    #[serde(alias = "Partition")]
    partition: Option<String>,
    #[serde(rename = "Session")]
    session: Option<String>,
    #[serde(default, rename = "LockIndex")]
    _lock_index: IgnoredAny,
    #[serde(default, rename = "CreateIndex")]
    _create_index: IgnoredAny,
    #[serde(default, rename = "ModifyIndex")]
    _modify_index: IgnoredAny,
}

pub(super) fn consul(text: &[u8]) -> Result<Entry, String> {
    let entry: ConsulEntry = parse(text)?;
    let scope = [&entry.partition, &entry.namespace]
        .map(|name| name.as_deref().filter(|name| !name.is_empty()).unwrap_or("default"));
    let flags = entry.flags.as_ref().map_or(0, |flags| flags.magnitude);
    Ok(Entry {
        key: entry.key.into(),
        value: decode("value", &entry.value.unwrap_or_default())?,
        is_ambiguous: entry.flags.is_none(),
        is_leased: entry.session.is_some_and(|session| !session.is_empty()),
        // The Consul port reads flags in this format.
        meta: if flags == 0 { Vec::new() } else { format!("flags={flags},locks=0").into() },
        namespace: (scope != ["default"; 2]).then(|| scope.join("/")),
        ..Entry::default()
    })
}

fn decode(field: &str, base64: &str) -> Result<Bytes, String> {
    let invalid = |error: base64::DecodeError| format!("`{field}` is not base64 ({error})");
    STANDARD.decode(base64).map(Bytes::from).map_err(invalid)
}
