//! Converts the fields of one JSON object into a condition or an operation.

use crate::duration::MAX_MILLIS;
use crate::put_options::{PutOptions, checked_meta};
use crate::request::{malformed, truncate};
use crate::scan::{BASE64, range_of};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use scatter_protocol::ring::Key;
use scatter_protocol::txn::{Action, InvalidTransaction, Seen, Test};
use scatter_protocol::types::Version;
use scatter_service::{Kind, Problem};
use serde::de::{Deserialize, Deserializer, Visitor};
use std::borrow::Cow;
use std::fmt;
use std::ops::RangeInclusive;

pub(super) const CONDITION_FIELDS: [&str; 17] = [
    "key",
    "version",
    "exists",
    "value",
    "at_least",
    "at_most",
    "key_base64",
    "value_base64",
    "meta",
    "meta_base64",
    "unchanged",
    "prefix",
    "start",
    "end",
    "prefix_base64",
    "start_base64",
    "end_base64",
];

pub(super) const OPERATION_FIELDS: [&str; 11] =
    ["op", "key", "value", "by", "ttl_ms", "session", "on_end", "key_base64", "value_base64", "meta", "meta_base64"];

/// The value of a field, or `None` if the field is missing or `null`.
pub(super) type Field<'a> = Option<Scalar<'a>>;

/// A JSON value without nesting.
pub(super) enum Scalar<'a> {
    Text(Cow<'a, str>),
    Integer(i128),
    Boolean(bool),
    /// A number with a fraction or an exponent, or beyond 64 bits.
    Float,
}

/// Builds conditions and operations whose keys and values share the memory of the request body.
pub(super) struct StepBuilder<'a> {
    pub(super) body: &'a Bytes,
    pub(super) maximum_value_bytes: usize,
}

impl StepBuilder<'_> {
    /// Builds a condition from the values of [`CONDITION_FIELDS`].
    pub(super) fn condition(&self, fields: [Field<'_>; 17]) -> Result<(Key, Test), Problem> {
        let given = fields.iter().flatten().count();
        let [key, version, exists, value, at_least, at_most, key_base64, value_base64, meta, meta_base64, rest @ ..] =
            fields;
        let [unchanged, bounds @ ..] = rest;
        if let Some(token) = unchanged {
            if given > 1 {
                return Err(malformed("a condition with `unchanged` takes no other field"));
            }
            return token.seen().map(Seen::condition);
        }
        let given_bounds = bounds.iter().flatten().count();
        if given_bounds > 0 {
            if given > given_bounds + 1 || !matches!(exists, Some(Scalar::Boolean(false))) {
                return Err(malformed(
                    "a condition on a range needs `\"exists\": false`, and takes no key or other test",
                ));
            }
            return self.empty_range(bounds).map(Seen::condition);
        }
        let (key, meta) = (self.key(key, key_base64)?, self.bytes("meta", meta, meta_base64)?);
        let test = match (version, exists, self.bytes("value", value, value_base64)?, at_least, at_most, meta) {
            (Some(version), None, None, None, None, None) => {
                Test::Version { version: Version(version.integer("version", 0..=u64::MAX)?) }
            }
            (None, Some(Scalar::Boolean(exists)), None, None, None, None) => Test::Exists { exists },
            (None, Some(_), None, None, None, None) => return Err(malformed("`exists` must be true or false")),
            (None, None, Some(value), None, None, None) => Test::Value { value },
            (None, None, None, Some(bound), None, None) => Test::AtLeast { bound: bound.signed("at_least")? },
            (None, None, None, None, Some(bound), None) => Test::AtMost { bound: bound.signed("at_most")? },
            (None, None, None, None, None, Some(meta)) => Test::Meta { meta: checked_meta(meta)? },
            _ => {
                return Err(malformed(
                    "a condition needs exactly one of: version, exists, value, value_base64, at_least, at_most, meta, \
                     meta_base64",
                ));
            }
        };
        Ok((key, test))
    }

    /// Builds an operation from the values of [`OPERATION_FIELDS`].
    pub(super) fn operation(&self, fields: [Field<'_>; 11]) -> Result<(Key, Action), Problem> {
        let [op, key, value, by, ttl_ms, session, on_end, key_base64, value_base64, meta, meta_base64] = fields;
        let op = op.ok_or_else(|| malformed("`op` is missing; expected get, put, delete or add"))?.text("op")?;
        let (key, meta) = (self.key(key, key_base64)?, self.bytes("meta", meta, meta_base64)?);
        let ttl_ms = ttl_ms.map(|ttl_ms| ttl_ms.integer("ttl_ms", 1..=MAX_MILLIS)).transpose()?;
        let action = match (&*op, self.bytes("value", value, value_base64)?, by) {
            ("put", Some(value), None) if value.len() > self.maximum_value_bytes => {
                let max = self.maximum_value_bytes;
                let detail = format!("the value has more than {max} bytes (the setting `api.maximum_value_bytes`)");
                Err(Problem::new(Kind::TooLarge, detail))
            }
            ("put", Some(value), None) => Ok(Action::Put { value, ttl_ms }),
            ("add", None, Some(by)) => Ok(Action::Add { by: by.signed("by")?, ttl_ms }),
            ("get", None, None) if ttl_ms.is_none() => Ok(Action::Get),
            ("delete", None, None) if ttl_ms.is_none() => Ok(Action::Delete),
            ("put", ..) => Err(malformed("a put needs `value` or `value_base64`, and takes no `by`")),
            ("add", ..) => Err(malformed("an add needs `by`, and takes no value")),
            ("get" | "delete", ..) => Err(malformed(format!("a {op} takes only a key"))),
            _ => Err(malformed(format!("`op` = `{}` is not get, put, delete or add", truncate(&op)))),
        };
        let [session, on_end] = [("session", session), ("on_end", on_end)].map(|(name, it)| it.map(|it| it.text(name)));
        match (action?, session.transpose()?, on_end.transpose()?) {
            (Action::Put { value, ttl_ms }, session, on_end) if ttl_ms.is_none() || session.is_none() => {
                Ok((key, PutOptions::parse(ttl_ms, session.as_deref(), on_end.as_deref(), meta)?.action(value)))
            }
            (_, Some(_), _) => Err(malformed("`session` is valid only in a put without `ttl_ms`")),
            (action, None, None) if meta.is_none() => Ok((key, action)),
            _ => Err(malformed("`meta` and `on_end` are valid only in a put")),
        }
    }

    fn empty_range(&self, bounds: [Field<'_>; 6]) -> Result<Seen, Problem> {
        let [prefix, start, end, prefix_base64, start_base64, end_base64] = bounds;
        let (start, end) = (self.bytes("start", start, start_base64)?, self.bytes("end", end, end_base64)?);
        let scan = range_of(self.bytes("prefix", prefix, prefix_base64)?, start, end)?;
        Seen::empty(&scan).ok_or_else(|| malformed(InvalidTransaction::RangeOutsidePartition.to_string()))
    }

    fn key(&self, text: Field<'_>, base64: Field<'_>) -> Result<Key, Problem> {
        let bytes = self.bytes("key", text, base64)?.ok_or_else(|| malformed("`key` is missing"))?;
        Key::new(bytes).map_err(|error| malformed(error.to_string()))
    }

    /// Returns the bytes that the field `name` or its base64 variant holds.
    fn bytes(&self, name: &str, text: Field<'_>, base64: Field<'_>) -> Result<Option<Bytes>, Problem> {
        match (text, base64) {
            (None, None) => Ok(None),
            (Some(text), None) => Ok(Some(match text.text(name)? {
                Cow::Borrowed(text) => self.body.slice_ref(text.as_bytes()),
                Cow::Owned(unescaped) => unescaped.into(),
            })),
            (None, Some(base64)) => match base64.text(name).map(|text| BASE64.decode(text.as_bytes())) {
                Ok(Ok(bytes)) => Ok(Some(bytes.into())),
                _ => Err(malformed(format!("`{name}_base64` must be standard base64 with padding"))),
            },
            (Some(_), Some(_)) => Err(malformed(format!("give `{name}` or `{name}_base64`, not both"))),
        }
    }
}

impl<'a> Scalar<'a> {
    fn text(self, name: &str) -> Result<Cow<'a, str>, Problem> {
        if let Self::Text(text) = self { Ok(text) } else { Err(malformed(format!("`{name}` must be a string"))) }
    }

    fn seen(self) -> Result<Seen, Problem> {
        let token = URL_SAFE_NO_PAD.decode(self.text("unchanged")?.as_bytes()).unwrap_or_default();
        Seen::from_token(token.into()).ok_or_else(|| malformed("`unchanged` must be the `seen` of a page of a scan"))
    }

    fn signed(self, name: &str) -> Result<i64, Problem> {
        self.integer(name, i64::MIN..=i64::MAX)
    }

    fn integer<T>(self, name: &str, range: RangeInclusive<T>) -> Result<T, Problem>
    where
        T: TryFrom<i128> + PartialOrd + fmt::Display,
    {
        let number = if let Self::Integer(number) = self { T::try_from(number).ok() } else { None };
        number.filter(|number| range.contains(number)).ok_or_else(|| {
            let (min, max) = range.into_inner();
            malformed(format!("`{name}` must be an integer from {min} to {max}, without quotes, fraction or exponent"))
        })
    }
}

impl<'de> Deserialize<'de> for Scalar<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ScalarVisitor)
    }
}

struct ScalarVisitor;

impl<'de> Visitor<'de> for ScalarVisitor {
    type Value = Scalar<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string, number or boolean instead of nested JSON")
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Self::Value, E> {
        Ok(Scalar::Text(text.into()))
    }

    fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Scalar::Text(text.to_owned().into()))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Self::Value, E> {
        Ok(Scalar::Integer(number.into()))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Self::Value, E> {
        Ok(Scalar::Integer(number.into()))
    }

    fn visit_f64<E>(self, _: f64) -> Result<Self::Value, E> {
        Ok(Scalar::Float)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Self::Value, E> {
        Ok(Scalar::Boolean(value))
    }
}
