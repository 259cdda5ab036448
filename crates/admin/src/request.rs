//! Parsing of query parameters, IDs, positions and JSON bodies.

use crate::response::malformed;
use axum::body::Bytes;
use axum::extract::{FromRequest, Request};
use axum::response::{IntoResponse, Response};
use scatter_client::{Boundary, Key, Position};
use scatter_protocol::types::{GroupId, NodeId};
use scatter_service::Problem;
use serde::de::DeserializeOwned;

/// An extractor for the `dry_run` parameter and the JSON body of an admin operation.
pub(crate) struct OperationRequest<T> {
    /// True if the operation should only be validated and planned.
    pub(crate) dry_run: bool,
    pub(crate) body: T,
}

impl<S: Send + Sync, T: DeserializeOwned + Default> FromRequest<S> for OperationRequest<T> {
    type Rejection = Response;

    async fn from_request(request: Request, state: &S) -> Result<Self, Response> {
        let dry_run = parse_dry_run(request.uri().query()).map_err(IntoResponse::into_response)?;
        let body = Bytes::from_request(request, state).await.map_err(IntoResponse::into_response)?;
        Ok(Self { dry_run, body: parse_body(&body).map_err(IntoResponse::into_response)? })
    }
}

/// Parses the `dry_run` query parameter.
fn parse_dry_run(query: Option<&str>) -> Result<bool, Problem> {
    match parameters(query, &["dry_run"])?.pop() {
        None => Ok(false),
        Some((_, value)) => match value.as_slice() {
            b"true" => Ok(true),
            b"false" => Ok(false),
            _ => Err(malformed("`dry_run` must be `true` or `false`")),
        },
    }
}

/// Parses a JSON object. An empty body yields the default values.
fn parse_body<T: DeserializeOwned + Default>(body: &[u8]) -> Result<T, Problem> {
    match body.trim_ascii_start().first() {
        None => return Ok(T::default()),
        Some(b'{') => {}
        Some(_) => return Err(malformed("the body must be a JSON object or empty")),
    }
    serde_json::from_slice(body).map_err(|error| malformed(format!("invalid request body: {error}")))
}

/// Decodes the query parameters. Rejects duplicates and names that are not in `allowed`.
pub(crate) fn parameters<'q>(query: Option<&'q str>, allowed: &[&str]) -> Result<Vec<(&'q str, Vec<u8>)>, Problem> {
    let mut found: Vec<(&str, Vec<u8>)> = Vec::new();
    for pair in query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        if !allowed.contains(&name) {
            let known = if allowed.is_empty() { "none".into() } else { allowed.join(", ") };
            return Err(malformed(format!("unknown parameter `{name}`; allowed parameters: {known}")));
        }
        if found.iter().any(|(known, _)| *known == name) {
            return Err(malformed(format!("the parameter `{name}` is given twice")));
        }
        found.push((name, percent_decode(value)?));
    }
    Ok(found)
}

/// Percent-decodes a parameter value. `+` is decoded as a space, as in HTML forms.
fn percent_decode(value: &str) -> Result<Vec<u8>, Problem> {
    let wrong = || malformed("`%` must be followed by two hexadecimal digits");
    let mut bytes = Vec::with_capacity(value.len());
    let mut rest = value.bytes();
    while let Some(byte) = rest.next() {
        bytes.push(match byte {
            b'+' => b' ',
            b'%' => {
                let mut digit = || rest.next().and_then(|digit| char::from(digit).to_digit(16)).ok_or_else(wrong);
                let value = digit()? * 16 + digit()?;
                u8::try_from(value).map_err(|_| wrong())?
            }
            byte => byte,
        });
    }
    Ok(bytes)
}

pub(crate) fn group_id(text: &str) -> Result<GroupId, Problem> {
    hexadecimal(text).map(GroupId).ok_or_else(|| malformed("a group ID must have 1 to 16 hexadecimal digits"))
}

pub(crate) fn node_id(text: &str) -> Result<NodeId, Problem> {
    hexadecimal(text).map(NodeId).ok_or_else(|| malformed("a node ID must have 1 to 16 hexadecimal digits"))
}

/// Parses a hexadecimal ID. Unlike `u64::from_str_radix`, this rejects a leading `+`.
fn hexadecimal(text: &str) -> Option<u64> {
    let digits = (1..=16).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if digits { u64::from_str_radix(text, 16).ok() } else { None }
}

/// Parses a position that is given either in hexadecimal or as a key.
pub(crate) fn parse_boundary(
    hexadecimal: Option<&str>,
    key: Option<&str>,
    name: &str,
) -> Result<Option<Position>, Problem> {
    match (hexadecimal, key) {
        (Some(_), Some(_)) => Err(malformed(format!("the body has both `{name}` and `key`"))),
        (None, None) => Ok(None),
        (None, Some(key)) => {
            let key = Key::new(key.as_bytes().to_vec()).map_err(|error| malformed(error.to_string()))?;
            Ok(Some(key.position()))
        }
        (Some(text), None) => {
            let wrong = || malformed(format!("`{name}` must be an even number of hexadecimal digits, at most 8208"));
            let boundary = Boundary::new(parse_position(text).ok_or_else(wrong)?);
            boundary.map(|boundary| Some(boundary.into())).ok_or_else(wrong)
        }
    }
}

/// Parses a hexadecimal position.
pub(crate) fn parse_position(text: &str) -> Option<Position> {
    let bytes = text.as_bytes().chunks(2).map(|pair| {
        let digits = std::str::from_utf8(pair).ok().filter(|pair| pair.len() == 2);
        let digits = digits.filter(|pair| pair.bytes().all(|byte| byte.is_ascii_hexdigit()));
        digits.and_then(|pair| u8::from_str_radix(pair, 16).ok())
    });
    Some(Position(bytes.collect::<Option<Vec<u8>>>()?.into()))
}
