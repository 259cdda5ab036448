//! Parsing of query parameters, IDs, positions and JSON bodies.

use crate::routes::{malformed, parameters};
use axum::body::Bytes;
use axum::extract::{FromRequest, Request};
use axum::response::{IntoResponse, Response};
use scatter_service::Problem;
use serde::de::DeserializeOwned;

/// An extractor for the `dry_run` parameter and the JSON body of an admin operation.
pub(crate) struct Order<T> {
    /// True if the operation should only be validated and planned.
    pub(crate) dry_run: bool,
    pub(crate) body: T,
}

impl<S: Send + Sync, T: DeserializeOwned + Default> FromRequest<S> for Order<T> {
    type Rejection = Response;

    async fn from_request(request: Request, state: &S) -> Result<Self, Response> {
        let dry_run = parameters_of(request.uri().query()).map_err(IntoResponse::into_response)?;
        let body = Bytes::from_request(request, state).await.map_err(IntoResponse::into_response)?;
        Ok(Self { dry_run, body: read(&body).map_err(IntoResponse::into_response)? })
    }
}

/// Parses the `dry_run` query parameter.
fn parameters_of(query: Option<&str>) -> Result<bool, Problem> {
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
fn read<T: DeserializeOwned + Default>(body: &[u8]) -> Result<T, Problem> {
    match body.trim_ascii_start().first() {
        None => return Ok(T::default()),
        Some(b'{') => {}
        Some(_) => return Err(malformed("the body must be a JSON object or empty")),
    }
    serde_json::from_slice(body).map_err(|error| malformed(format!("invalid request body: {error}")))
}
