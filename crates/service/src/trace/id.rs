//! Validates and generates request IDs, and parses the `traceparent` header.
//!
//! An invalid ID is ignored. Proxies add IDs in many formats, and these must not make a request fail.

use crate::http::short_value;
use http::HeaderMap;
use http::header::{HeaderName, HeaderValue};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use std::cell::RefCell;

/// The header that carries the request ID in both requests and responses.
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

const TRACE_PARENT: HeaderName = HeaderName::from_static("traceparent");

/// The maximum length of a request ID. Nodes do not accept longer IDs.
const MAX_CHARACTERS: usize = 128;

/// The length of a generated request ID, which equals the length of a trace ID.
const DIGITS: usize = 32;

/// Returns the client's `X-Request-Id` if it occurs once and has 1 to 128 visible ASCII characters.
pub(super) fn from_headers(headers: &HeaderMap) -> Option<&HeaderValue> {
    let id = single_header(headers, &REQUEST_ID)?;
    let bytes = id.as_bytes();
    ((1..=MAX_CHARACTERS).contains(&bytes.len()) && bytes.iter().all(u8::is_ascii_graphic)).then_some(id)
}

/// Generates a random ID of 32 hexadecimal digits.
pub(super) fn generate() -> HeaderValue {
    thread_local! {
        /// A fast, non-cryptographic generator is enough, because request IDs are not secrets.
        static RANDOM: RefCell<SmallRng> = RefCell::new(SmallRng::from_rng(&mut rand::rng()));
    }
    from_trace_id(RANDOM.with_borrow_mut(|random| random.random()))
}

/// Formats a trace ID as a request ID.
pub(super) fn from_trace_id(trace: u128) -> HeaderValue {
    let mut digits = [0; DIGITS];
    for (pair, byte) in digits.as_chunks_mut().0.iter_mut().zip(trace.to_be_bytes()) {
        *pair = [HEXADECIMAL[usize::from(byte >> 4)], HEXADECIMAL[usize::from(byte & 15)]];
    }
    short_value(&digits)
}

const HEXADECIMAL: &[u8; 16] = b"0123456789abcdef";

/// A parsed `traceparent` header (W3C Trace Context).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct TraceParent {
    pub(super) trace: u128,
    pub(super) span: u64,
    /// True if the client sampled this trace, so the server should record spans too.
    pub(super) is_sampled: bool,
}

impl TraceParent {
    pub(super) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        Self::parse(single_header(headers, &TRACE_PARENT)?.as_bytes())
    }

    /// Parses `version-trace-span-flags`. Versions after 00 may append further fields.
    fn parse(text: &[u8]) -> Option<Self> {
        let (known, rest) = text.split_at_checked(55)?;
        let [version, trace, span, flags] = [&known[..2], &known[3..35], &known[36..52], &known[53..]];
        let version = parse_hex(version)?;
        let dashes = [known[2], known[35], known[52]] == *b"---";
        let ends = rest.is_empty() || (version > 0 && rest[0] == b'-');
        let parent = Self {
            trace: parse_hex(trace)?,
            span: u64::try_from(parse_hex(span)?).ok()?,
            is_sampled: parse_hex(flags)? & 1 == 1,
        };
        (dashes && ends && version != 0xff && parent.trace != 0 && parent.span != 0).then_some(parent)
    }
}

/// Parses hexadecimal digits. W3C Trace Context allows only lower case.
fn parse_hex(digits: &[u8]) -> Option<u128> {
    digits.iter().try_fold(0, |number, digit| {
        let value = HEXADECIMAL.iter().position(|known| known == digit)?;
        Some(number << 4 | value as u128)
    })
}

/// Returns the value of a header if the header occurs exactly once.
fn single_header<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Option<&'h HeaderValue> {
    let first = headers.get(name)?;
    (headers.get_all(name).iter().count() == 1).then_some(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(*name, HeaderValue::from_bytes(value.as_bytes()).expect("a header"));
        }
        headers
    }

    #[test]
    fn accepts_only_short_visible_ascii_ids() {
        let is_given = |pairs: &[_]| from_headers(&headers(pairs)).is_some();
        let (longest, long) = ("x".repeat(128), "x".repeat(129));
        for id in ["a", "018f-4c", "Root=1-67891233-abc", &longest] {
            assert!(is_given(&[("x-request-id", id)]), "{id}");
        }
        for id in ["", "a b", "a\tb", "é", &long] {
            assert!(!is_given(&[("x-request-id", id)]), "{id}");
        }
        assert!(!is_given(&[("x-request-id", "a"), ("x-request-id", "a")]));
        assert!(!is_given(&[]));
    }

    #[test]
    fn generated_ids_are_unique_and_hexadecimal() {
        let ids: std::collections::BTreeSet<String> =
            (0..1000).map(|_| generate().to_str().expect("text").to_owned()).collect();
        assert_eq!(ids.len(), 1000);
        assert!(ids.iter().all(|id| id.len() == DIGITS && id.bytes().all(|digit| HEXADECIMAL.contains(&digit))));
        assert_eq!(from_trace_id(0xab), format!("{:032x}", 0xab));
    }

    #[test]
    fn parses_w3c_traceparent() {
        let read = |text: &str| TraceParent::from_headers(&headers(&[("traceparent", text)]));
        let (trace, span) = ("4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7");
        let parent = TraceParent {
            trace: 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736,
            span: 0x00f0_67aa_0ba9_02b7,
            is_sampled: true,
        };
        assert_eq!(read(&format!("00-{trace}-{span}-01")), Some(parent));
        assert_eq!(read(&format!("00-{trace}-{span}-02")), Some(TraceParent { is_sampled: false, ..parent }));
        assert_eq!(read(&format!("cc-{trace}-{span}-01-what-comes")), Some(parent));
        let zero = "0".repeat(32);
        for invalid in [
            String::new(),
            format!("00-{trace}-{span}"),
            format!("00-{trace}-{span}-01-more"),
            format!("ff-{trace}-{span}-01"),
            format!("cc-{trace}-{span}-01x"),
            format!("00-{zero}-{span}-01"),
            format!("00-{trace}-{}-01", &zero[..16]),
            format!("00-{}-{span}-01", trace.to_uppercase()),
            format!("00_{trace}-{span}-01"),
            format!("00-{trace}-{span}-0g"),
        ] {
            assert_eq!(read(&invalid), None, "{invalid}");
        }
        let twice = format!("00-{trace}-{span}-01");
        assert_eq!(TraceParent::from_headers(&headers(&[("traceparent", &twice), ("traceparent", &twice)])), None);
    }
}
