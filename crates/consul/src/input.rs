//! Parses queries, durations and JSON in the forms that Consul's clients send.

use base64::Engine as _;
use base64::engine::general_purpose::{GeneralPurpose, PAD};
use bytes::Bytes;
use http::{HeaderValue, Uri};
use scatter_api::adapter::{decode, malformed};
use scatter_service::Problem;
use serde::de::{self, Deserialize, DeserializeOwned, Deserializer, SeqAccess, Visitor};
use std::time::Duration;

/// The most characters of a parser's error that a reply repeats. The error can quote the whole body.
const MAX_ERROR_CHARACTERS: usize = 300;

/// Undoes percent-encoding.
pub(crate) fn text(raw: &str, what: &str) -> Result<String, Problem> {
    let text = decode(raw).and_then(|bytes| String::from_utf8(bytes.into()).ok());
    text.ok_or_else(|| malformed(format!("{what} is not percent-encoded UTF-8")))
}

/// A query string. Unknown parameters are ignored, and the first of several with one name counts.
#[derive(Clone, Copy)]
pub(crate) struct Query<'a>(pub(crate) &'a str);

impl<'a> Query<'a> {
    fn raw(self, name: &str) -> Option<&'a str> {
        let value = |rest: &'a str| if rest.is_empty() { Some(rest) } else { rest.strip_prefix('=') };
        self.0.split('&').find_map(|pair| value(pair.strip_prefix(name)?))
    }

    pub(crate) fn has(self, name: &str) -> bool {
        self.raw(name).is_some()
    }

    /// Returns the value of a parameter, unless it is absent or empty.
    pub(crate) fn get(self, name: &str) -> Result<Option<String>, Problem> {
        self.raw(name).filter(|raw| !raw.is_empty()).map(|raw| text(&raw.replace('+', " "), name)).transpose()
    }

    pub(crate) fn number(self, name: &str) -> Result<Option<u64>, Problem> {
        let invalid = |_| malformed(format!("`{name}` is not an unsigned 64-bit integer"));
        self.raw(name).map(|raw| text(raw, name)?.parse::<u64>().map_err(invalid)).transpose()
    }

    /// Returns the one of `names` that is present, and rejects several.
    pub(crate) fn one_of(self, names: &[&'static str]) -> Result<Option<&'static str>, Problem> {
        let mut present = names.iter().copied().filter(|name| self.has(name));
        match (present.next(), present.next()) {
            (Some(one), Some(other)) => Err(malformed(format!("`{one}` cannot be combined with `{other}`"))),
            (one, _) => Ok(one),
        }
    }
}

/// Removes all `token` parameters from `uri`, and returns the value of the first.
pub(crate) fn take_token(uri: &mut Uri) -> Option<HeaderValue> {
    let query = uri.query()?;
    let token = decode(Query(query).raw("token")?).and_then(|token| HeaderValue::from_bytes(&token).ok());
    let others = Vec::from_iter(query.split('&').filter(|pair| !Query(pair).has("token")));
    *uri = format!("{}?{}", uri.path(), others.join("&")).parse().unwrap_or_default();
    // A malformed token must fail authentication, instead of making the client anonymous.
    Some(token.unwrap_or(const { HeaderValue::from_static("malformed") }))
}

/// Bytes in JSON, as Go reads them: Base64 that may have line breaks, or an array of numbers.
#[derive(Default)]
pub(crate) struct Binary(pub(crate) Vec<u8>);

impl<'de> Deserialize<'de> for Binary {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self::default())
    }
}

impl<'de> Visitor<'de> for Binary {
    type Value = Self;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Base64")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Self, E> {
        const BASE64: GeneralPurpose =
            GeneralPurpose::new(&base64::alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));
        let bytes = BASE64.decode(text).or_else(|_| BASE64.decode(text.replace(['\r', '\n'], "")));
        bytes.map(Self).map_err(|_| E::custom("a `Value` is not Base64"))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, bytes: A) -> Result<Self, A::Error> {
        Vec::deserialize(de::value::SeqAccessDeserializer::new(bytes)).map(Self)
    }
}

/// Parses a duration in Go's syntax that is not negative.
pub(crate) fn duration(text: &str, name: &str) -> Result<Duration, Problem> {
    let invalid = || malformed(format!("`{name}` is not a duration such as 500ms, 15.0s or 1m30s"));
    let is_numeric = |character: char| character.is_ascii_digit() || character == '.';
    let text = text.strip_prefix('+').unwrap_or(text);
    let (mut rest, mut nanos) = (if text == "0" { "0s" } else { text }, 0.0);
    loop {
        let (number, tail) = rest.split_at(rest.find(|character| !is_numeric(character)).ok_or_else(invalid)?);
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        let unit = match unit {
            "ns" => 1.0,
            "us" | "\u{b5}s" | "\u{3bc}s" => 1e3,
            "ms" => 1e6,
            "s" => 1e9,
            "m" => 60e9,
            "h" => 3600e9,
            _ => return Err(invalid()),
        };
        nanos += (number.parse::<f64>().map_err(|_| invalid())? * unit).round();
        if tail.is_empty() {
            return Ok(Duration::from_nanos(nanos as u64));
        }
        rest = tail;
    }
}

/// Parses JSON whose names may have any case into a type whose names are in lower case. The names are folded in the
/// text, because a tree of values could need many times the memory of the body.
pub(crate) fn json<T: DeserializeOwned>(body: Bytes) -> Result<T, Problem> {
    let mut text = Vec::from(body);
    let (mut at, mut opened, mut last_string) = (0, None, 0..0);
    while let Some(byte) = text.get(at) {
        match (byte, opened) {
            (b'\\', Some(_)) => at += 1,
            (b'"', Some(start)) => (opened, last_string) = (None, start..at),
            (b'"', None) => opened = Some(at),
            (b':', None) => text[std::mem::take(&mut last_string)].make_ascii_lowercase(),
            _ => {}
        }
        at += 1;
    }
    serde_json::from_slice(&text)
        .map_err(|error| malformed(format!("the body is invalid: {:.*}", MAX_ERROR_CHARACTERS, error.to_string())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_the_syntax_of_go() {
        for (text, micros) in [("0", 0), ("15.0s", 15_000_000), ("1m.5s", 60_500_000), ("0.001s", 1000), ("2µs", 2)] {
            assert_eq!(duration(text, "wait"), Ok(Duration::from_micros(micros)), "{text}");
        }
        for text in ["", "5", "s", "-1s", "1d", "1s5", "1.2.3s", "1e3s", "1 s", "é"] {
            assert!(duration(text, "wait").is_err(), "{text}");
        }
    }

    #[test]
    fn tokens_leave_the_url() {
        for (query, rest, token) in [
            ("raw&token=a%2Bb+=&cas=1&token=c", "raw&cas=1", Some("a+b+=")),
            ("token=", "", Some("")),
            ("token=%0A", "", Some("malformed")),
            ("token=%", "", Some("malformed")),
            ("tokens=a", "tokens=a", None),
        ] {
            let mut uri: Uri = format!("//v1/kv/a?{query}").parse().unwrap();
            assert_eq!(take_token(&mut uri), token.map(HeaderValue::from_static));
            assert_eq!((uri.path(), uri.query()), ("//v1/kv/a", Some(rest)));
        }
    }

    #[test]
    fn only_the_names_of_json_ignore_case() {
        let parsed = json(r#"{"KEY" : "A\":B\\", "List": ["C", {"D": 1}]}"#.into());
        assert_eq!(parsed, Ok(serde_json::json!({"key": "A\":B\\", "list": ["C", {"d": 1}]})));
    }
}
