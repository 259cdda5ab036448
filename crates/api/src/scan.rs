//! `GET /v1/kv?…`: one page of keys as a JSON document or as Protocol Buffers, or page after page as JSON lines.

mod form;
mod json;
mod protobuf;
mod question;

use crate::backend::{Backend, Failure, Reason, ScanReply, ScanRequest};
use crate::reply::{self, Asked};
use crate::request::Headers;
use crate::settings::ApiSettings;
use bytes::Bytes;
use http::Response;
use http::header::{self, HeaderMap, HeaderValue};
use question::Question;
use scatter_auth::{Caller, Need};
use scatter_core::scan::{Rows, Scan};
use scatter_service::http::Body;
use scatter_service::{Kind, Problem};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(crate) use form::Form;
pub(crate) use protobuf::SCHEMA;

/// Bytes of rows that are made into lines at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// Answers scans through a backend.
pub struct Scans<B> {
    backend: B,
    settings: ApiSettings,
    /// Taken from before a page is read until its client has it, or is gone.
    room: Arc<Semaphore>,
}

impl<B: Backend> Scans<B> {
    /// Scans within these limits.
    pub fn new(backend: B, settings: &ApiSettings) -> Self {
        Self { backend, settings: settings.clone(), room: Arc::new(Semaphore::new(settings.maximum_scans)) }
    }

    /// Answers a request with this query and these headers.
    pub async fn respond(
        &self,
        query: Option<&str>,
        headers: &HeaderMap,
        caller: Caller,
    ) -> Result<Response<Body>, Problem> {
        let (question, timeout) = (Question::read(query)?, Headers::read(headers)?.timeout(&self.settings)?);
        caller.foresee(Need::List(question.rest.bounds().into()))?;
        let place = self.room.clone().try_acquire_owned().map_err(|_| {
            let problem = Problem::new(Kind::Overloaded, "too many scans are under way (`api.maximum_scans`)");
            problem.with_retry_after(Some(Duration::from_secs(1))).with_cursor(question.cursor(&question.rest))
        })?;
        let scanning = Scanning { backend: self.backend.clone(), caller, question, timeout, _place: place };
        let ScanReply { rows, rest, group, epoch, staleness } = scanning.page(&scanning.question.rest).await?;
        let consistency = scanning.question.consistency;
        let form = Form::accepted(headers);
        let body = match form {
            Form::Json => scanning.document(&rows, rest, json::document),
            Form::Protobuf => scanning.document(&rows, rest, protobuf::page),
            Form::Lines => scanning.lines(rows, rest),
        };
        let mut response = Response::new(body);
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(form.media_type()));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        reply::read_origin(headers, consistency, group, epoch, staleness);
        Ok(response)
    }
}

/// One scan under way.
struct Scanning<B> {
    backend: B,
    /// Judged anew for each page.
    caller: Caller,
    question: Question,
    /// For each page.
    timeout: Duration,
    _place: OwnedSemaphorePermit,
}

/// A page as it is sent, which keeps its place until then.
struct Document<B> {
    bytes: Vec<u8>,
    _scanning: Scanning<B>,
}

impl<B> AsRef<[u8]> for Document<B> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl<B: Backend> Scanning<B> {
    /// The next page, or the problem with the cursor to go on from.
    async fn page(&self, rest: &Scan) -> Result<ScanReply, Problem> {
        let Question { limit, keys_only, consistency, .. } = self.question;
        let limit = limit.unwrap_or(question::DEFAULT_LIMIT);
        self.caller.pace().await;
        let deadline = Instant::now() + self.timeout;
        let request =
            self.caller.renewed().allow(ScanRequest { scan: rest.clone(), limit, keys_only, consistency, deadline });
        let request = request.map_err(|refusal| Problem::from(refusal).with_cursor(self.question.cursor(rest)))?;
        let page = self.backend.scan(request).await;
        page.map_err(|failure| {
            // A group whose members are silent lacks a majority no less than one whose members say so.
            let is_late = failure.reason == Reason::Deadline;
            let failure = if is_late { Failure { reason: Reason::Unavailable, ..failure } } else { failure };
            reply::failure(failure, Asked::Read).with_cursor(self.question.cursor(rest))
        })
    }

    /// One page, as `write` has it.
    fn document(self, rows: &Rows, rest: Option<Scan>, write: fn(&Rows, Option<&str>) -> Vec<u8>) -> Body {
        let bytes = write(rows, rest.map(|rest| self.question.cursor(&rest)).as_deref());
        Body::from(Bytes::from_owner(Document { bytes, _scanning: self }))
    }

    /// A line for each key. The next page is read only when the client has taken this one; with a `limit` there is none, but a last line
    /// with the cursor. A page that fails ends the stream with its problem.
    fn lines(self, rows: Rows, rest: Option<Scan>) -> Body {
        let chunks = futures::stream::unfold((self, rows, rest), async |(scanning, mut rows, mut rest)| {
            while rows.is_empty() {
                let next = rest.take()?;
                let mut last = match scanning.question.limit {
                    Some(_) => format!(r#"{{"cursor":"{}"}}"#, scanning.question.cursor(&next)).into_bytes(),
                    None => match scanning.page(&next).await {
                        Ok(page) => {
                            (rows, rest) = (page.rows, page.rest);
                            continue;
                        }
                        Err(problem) => problem.document(),
                    },
                };
                last.push(b'\n');
                return Some((Ok::<_, Infallible>(last), (scanning, rows, rest)));
            }
            let chunk = json::lines(&rows.split_first(CHUNK_BYTES));
            Some((Ok(chunk), (scanning, rows, rest)))
        });
        Body::stream(axum::body::Body::from_stream(chunks))
    }
}
