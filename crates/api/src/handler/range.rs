//! Snapshot scans (`GET /v1/kv?snapshot`) and long polls on a range. The `ETag` holds the snapshot's index.

use super::Api;
use crate::backend::{Backend, RangeRequest};
use crate::entity_tag::{Tag, Tags};
use crate::permissions::WatchedKeys;
use crate::reply;
use crate::request::{Headers, malformed};
use crate::scan::{Format, ScanQuery, page_response};
use crate::wait::LongPoll;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Response, StatusCode};
use scatter_auth::Caller;
use scatter_protocol::types::Version;
use scatter_service::Problem;
use scatter_service::http::Body;
use std::pin::pin;
use std::time::Instant;

impl<B: Backend> Api<B> {
    pub(super) async fn snapshot(
        &self,
        query: ScanQuery,
        headers: &HeaderMap,
        caller: &Caller,
        started: Instant,
    ) -> Result<Response<Body>, Problem> {
        let (format, headers) = (Format::accepted(headers), Headers::parse(headers)?);
        let (known, timeout) = (known_index(&headers)?, headers.timeout(&self.settings)?);
        caller.precheck(WatchedKeys::of(&query.rest).permission())?;
        let long_poll = query.wait.map(|wait| self.long_polls.admit(caller, wait, &headers, started, 0)).transpose()?;
        let deadline = long_poll.as_ref().map_or(started + timeout, |long_poll| long_poll.deadline);
        let mut request = RangeRequest { scan: query.rest.clone(), keys_only: query.keys_only, deadline };
        if let (Some(long_poll), Some(index)) = (&long_poll, known)
            && !self.await_range(&request, index, long_poll, caller).await?
        {
            return Ok(not_modified(index));
        }
        request.deadline = deadline.min(Instant::now() + timeout);
        let snapshot = self.scans.snapshot(&request, caller, |snapshot| query.encode(format, &snapshot.rows, None));
        let (bytes, (index, is_exact), memory) = Box::pin(snapshot).await?;
        if is_exact && known == Some(index) {
            return Ok(not_modified(index));
        }
        Ok(with_index(page_response(bytes.into(), format, memory), index))
    }

    /// Returns true as soon as the range may have changed after `index`, or false at the end of the wait.
    async fn await_range(
        &self,
        request: &RangeRequest,
        index: Version,
        long_poll: &LongPoll,
        caller: &Caller,
    ) -> Result<bool, Problem> {
        let (keys, request) = (WatchedKeys::of(&request.scan), caller.authorize(request.clone())?);
        let revoked = self.watches.hold_range(caller, &request.scan)?;
        let changed = pin!(self.backend.range_changed(request, index, long_poll.until));
        tokio::select! {
            changed = self.long_polls.read(long_poll, caller, keys.permission(), changed) => changed,
            problem = revoked => Err(problem),
        }
    }
}

/// Returns the index of the snapshot that the client already has.
fn known_index(headers: &Headers) -> Result<Option<Version>, Problem> {
    match (&headers.if_match, &headers.if_none_match) {
        (None, None) => Ok(None),
        (None, Some(Tags::List(tags))) if tags.len() == 1 => Ok(match tags[0] {
            Tag::Strong(index) | Tag::Weak(index) => Some(index),
            Tag::Foreign | Tag::Empty => None,
        }),
        _ => Err(malformed("the only precondition of a snapshot is `If-None-Match` with one entity tag")),
    }
}

fn not_modified(index: Version) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NOT_MODIFIED;
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    with_index(response, index)
}

fn with_index(mut response: Response<Body>, index: Version) -> Response<Body> {
    response.headers_mut().insert(header::ETAG, reply::entity_tag(index));
    response.headers_mut().insert(reply::CONSISTENCY, HeaderValue::from_static("linearizable"));
    response
}
