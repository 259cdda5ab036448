//! Scans (`GET /v1/kv?…`). Returns one page as JSON or Protocol Buffers, or streams all pages as JSON lines.

mod cut;
mod delete;
mod folders;
mod format;
mod json;
mod protobuf;
mod query;

use crate::backend::{Backend, Failure, RangeRequest, Reason, ScanReply, ScanRequest};
use crate::outgoing::reread_budget;
use crate::reply::{self, Access};
use crate::request::{Headers, malformed};
use crate::settings::ApiSettings;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::{StreamExt as _, stream};
use http::Response;
use http::header::{self, HeaderMap, HeaderValue};
use scatter_auth::{Authorized, Caller, Permission, RequiresPermissions};
use scatter_protocol::admission::Limiter;
use scatter_protocol::range::Snapshot;
use scatter_protocol::scan::{Page as StoredPage, Rows, Scan};
use scatter_protocol::txn::Seen;
use scatter_protocol::types::Version;
use scatter_service::http::{Body, Budget, HttpSettings, Lease, SMALL_REPLY_BYTES};
use scatter_service::{Kind, Problem, Shutdown};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(crate) use folders::Listing;
pub(crate) use format::Format;
pub(crate) use json::{BASE64, ROW_OVERHEAD_BYTES, Writer};
pub(crate) use protobuf::SCHEMA;
pub(crate) use query::{ScanQuery, range_of};

/// The line that ends a successful JSON lines response, if the client requested `end_marker`.
const END_LINE: &[u8] = b"{\"end\":true}\n";

/// Answers scans through a backend.
pub struct Scans<B> {
    backend: B,
    settings: ApiSettings,
    /// Limits the number of scan pages that are being read from the backend at once. Each read holds one permit
    /// ("slot") and releases it before the page is sent, so slow clients hold no permits.
    pub(crate) slots: Budget,
    replies: Budget,
    rereads: Budget,
    shutdown: Shutdown,
    linger: Duration,
}

impl<B: Backend> Scans<B> {
    /// Creates the scan handler. `replies` is the memory budget for replies. A large page counts against that budget
    /// until it has been sent.
    pub fn new(backend: B, settings: &ApiSettings, http: &HttpSettings, replies: Budget, shutdown: Shutdown) -> Self {
        let slots =
            Budget::new(Limiter::Scans, settings.maximum_scans, "too many scans are in progress (`api.maximum_scans`)");
        let linger = Duration::from_millis(http.linger_ms);
        Self { backend, settings: settings.clone(), slots, replies, rereads: reread_budget(), shutdown, linger }
    }

    /// Handles one scan request, on a server that offers no snapshots.
    pub async fn respond(
        &self,
        query: Option<&str>,
        headers: &HeaderMap,
        caller: Caller,
    ) -> Result<Response<Body>, Problem> {
        let query = ScanQuery::parse(query)?;
        if query.is_snapshot {
            return Err(malformed("only gateways and nodes take `snapshot` and `wait`"));
        }
        self.pages(query, headers, caller).await
    }

    /// Reads and encodes a snapshot. Also returns its index, whether that is exact, and the reservation to hold until
    /// the bytes are sent.
    pub(crate) async fn snapshot(
        &self,
        request: &RangeRequest,
        caller: &Caller,
        encode: impl Fn(&Snapshot) -> Vec<u8>,
    ) -> Result<(Vec<u8>, (Version, bool), Arc<Lease>), Problem> {
        caller.throttle().await;
        let (memory, deadline) = (Arc::new(self.replies.lease(caller)), request.deadline);
        let read = || async {
            let (slot, read) = (self.slots.lease(caller), |request| self.backend.snapshot(request));
            let snapshot = read_in_slot(request.clone(), deadline, caller, &slot, read).await?;
            // One change can wake many long polls. Only those that get the memory spend time on the encoding.
            let estimate = snapshot.rows.bytes() + snapshot.rows.len() * ROW_OVERHEAD_BYTES;
            let fits = estimate <= SMALL_REPLY_BYTES || memory.try_reserve(estimate);
            let index = (snapshot.index, snapshot.is_index_exact);
            Ok(if fits { Page::Encoded(encode(&snapshot), index) } else { Page::Needs(estimate) })
        };
        let (bytes, index) = read_within_budget(&memory, &self.rereads, caller, deadline, read).await?;
        Ok((bytes, index, memory))
    }

    /// Answers with one page, or with a stream of all pages.
    pub(crate) async fn pages(
        &self,
        query: ScanQuery,
        headers: &HeaderMap,
        caller: Caller,
    ) -> Result<Response<Body>, Problem> {
        let timeout = Headers::parse(headers)?.timeout(&self.settings)?;
        caller.precheck(Permission::List(query.rest.bounds().into()))?;
        let (format, consistency) = (Format::accepted(headers), query.consistency);
        if (query.folder_depth.is_some() || query.wants_seen) && format != Format::Json {
            return Err(malformed(
                "a scan with `delimiter` or `seen` returns only JSON; send `Accept: application/json`",
            ));
        }
        let (backend, slots, rereads) = (self.backend.clone(), self.slots.clone(), self.rereads.clone());
        let memory = Arc::new(self.replies.lease(&caller));
        let scan = ActiveScan { backend, caller, query, format, timeout, slots, rereads, memory: Arc::clone(&memory) };
        let (bytes, ScanReply { rest, group, epoch, staleness, .. }) = scan.page(&scan.query.rest).await?;
        let is_stream = format == Format::Lines && scan.query.limit.is_none();
        let body = match rest {
            Some(rest) if is_stream => scan.stream(bytes, rest, self.shutdown.clone(), self.linger),
            _ => Body::from(bytes),
        };
        let mut response = page_response(body, format, memory);
        reply::add_read_headers(response.headers_mut(), consistency, group, epoch, staleness);
        Ok(response)
    }
}

impl ScanQuery {
    /// Encodes a page. `rest` is the remainder of the scan.
    pub(crate) fn encode(&self, format: Format, rows: &Rows, rest: Option<&Scan>) -> Vec<u8> {
        let cursor = rest.map(|rest| self.cursor(rest));
        match format {
            Format::Json => json::document(rows, cursor.as_deref()),
            Format::Protobuf => protobuf::page(rows, cursor.as_deref()),
            Format::Lines => {
                let mut lines = json::lines(rows);
                match cursor {
                    Some(cursor) if self.limit.is_some() => {
                        lines.extend_from_slice(format!("{{\"cursor\":\"{cursor}\"}}\n").as_bytes());
                    }
                    None if self.end_marker => lines.extend_from_slice(END_LINE),
                    _ => {}
                }
                lines
            }
        }
    }

    /// Encodes the first page of `scan` as JSON, with the token for the condition that the page is unchanged.
    fn encode_with_seen(&self, scan: &Scan, page: &StoredPage) -> Result<Vec<u8>, Problem> {
        let seen = Seen::of_page(scan, page).ok_or_else(|| Problem::new(Kind::Internal, "the page has no span"))?;
        let (cursor, seen) = (page.rest.as_ref().map(|rest| self.cursor(rest)), URL_SAFE_NO_PAD.encode(seen.token()));
        Ok(json::listing(&page.rows, None, cursor.as_deref(), Some(&seen)))
    }
}

/// A scan in progress.
struct ActiveScan<B> {
    backend: B,
    /// The user who requested the scan. Authorization is checked again for each page.
    caller: Caller,
    query: ScanQuery,
    /// The timeout for each page.
    timeout: Duration,
    format: Format,
    slots: Budget,
    rereads: Budget,
    /// The memory reserved for the page that is being sent. It comes from the memory budget for replies.
    memory: Arc<Lease>,
}

impl<B: Backend> ActiveScan<B> {
    /// Reads the next page. Returns the encoded page and the backend's reply without its rows. Errors include the
    /// cursor to resume from.
    async fn page(&self, rest: &Scan) -> Result<(Vec<u8>, ScanReply), Problem> {
        self.memory.release();
        self.caller.throttle().await;
        let deadline = Instant::now() + self.timeout;
        let read = || async move {
            let (keys_only, limit) = (self.query.keys_only, self.query.limit.unwrap_or(query::DEFAULT_LIMIT));
            if let Some(depth) = self.query.folder_depth {
                let (listing, read) =
                    (Listing { depth, limit, keys_only, deadline }, |scan, limit| self.read(scan, limit, deadline));
                let (mut reply, folders) = Box::pin(listing.page(rest.clone(), read)).await?;
                let cursor = reply.rest.as_ref().map(|rest| self.query.cursor(rest));
                let bytes = json::listing(&std::mem::take(&mut reply.rows), Some(&folders), cursor.as_deref(), None);
                return Ok(Page::Encoded(bytes, reply));
            }
            let mut reply = self.read(rest.clone(), limit, deadline).await?;
            let rows = std::mem::take(&mut reply.rows);
            let bytes = if self.query.wants_seen {
                self.query.encode_with_seen(rest, &StoredPage { rows, rest: reply.rest.clone() })?
            } else {
                self.query.encode(self.format, &rows, reply.rest.as_ref())
            };
            Ok(Page::Encoded(bytes, reply))
        };
        let page = read_within_budget(&self.memory, &self.rereads, &self.caller, deadline, read).await;
        page.map_err(|problem| problem.with_cursor(self.query.cursor(rest)))
    }

    async fn read(&self, scan: Scan, limit: u32, deadline: Instant) -> Result<ScanReply, Problem> {
        let ScanQuery { keys_only, consistency, .. } = self.query;
        let request = ScanRequest { scan, limit, keys_only, consistency, deadline };
        read_page(&self.backend, request, &self.caller, &self.slots.lease(&self.caller)).await
    }

    /// Streams the page `first` and all further pages. Each page is read once the client has received the previous one.
    /// If a page fails or the server shuts down, the last line of the stream is an error in the problem details format.
    fn stream(self, first: Vec<u8>, rest: Scan, shutdown: Shutdown, linger: Duration) -> Body {
        let pages = stream::unfold((self, Some(rest), shutdown), move |(scan, rest, shutdown)| async move {
            let rest = rest?;
            let page = tokio::select! {
                biased;
                () = shutdown.after(linger) => {
                    let problem = Problem::new(Kind::NotReady, "the server is shutting down; resume from the cursor");
                    Err(problem.with_cursor(scan.query.cursor(&rest)))
                }
                page = scan.page(&rest) => page,
            };
            let (lines, rest) = match page {
                Ok((lines, reply)) => (lines, reply.rest),
                Err(problem) => ([&problem.document()[..], b"\n"].concat(), None),
            };
            Some((lines, (scan, rest, shutdown)))
        });
        Body::stream(axum::body::Body::from_stream(stream::iter([first]).chain(pages).map(Ok::<_, !>)))
    }
}

/// Builds the response for a page. `memory` stays reserved until the body is sent.
pub(crate) fn page_response(body: Body, format: Format, memory: Arc<Lease>) -> Response<Body> {
    let mut response = Response::new(body);
    response.extensions_mut().insert(memory);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(format.media_type()));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// The result of one read of [`read_within_budget`].
enum Page<T> {
    Encoded(Vec<u8>, T),
    /// The page was not encoded, because this many bytes were not available.
    Needs(usize),
}

/// Calls `read` for an encoded page, and reserves the page's size in `memory`.
async fn read_within_budget<T, F: Future<Output = Result<Page<T>, Problem>>>(
    memory: &Lease,
    rereads: &Budget,
    caller: &Caller,
    deadline: Instant,
    read: impl Fn() -> F,
) -> Result<(Vec<u8>, T), Problem> {
    let mut reread = None;
    loop {
        let length = match read().await? {
            Page::Encoded(bytes, rest) if bytes.len() <= SMALL_REPLY_BYTES || memory.try_reserve(bytes.len()) => {
                memory.start_transfer();
                return Ok((bytes, rest));
            }
            Page::Encoded(bytes, _) => bytes.len(),
            Page::Needs(length) => length,
        };
        // The page does not fit in the memory budget for replies. A request must not hold memory while it waits for
        // that budget, so the page is dropped, and read again once the memory is reserved.
        drop(reread.take());
        memory.release();
        memory.reserve(length, deadline.into()).await?;
        reread.insert(rereads.lease(caller)).reserve(length, deadline.into()).await?;
    }
}

async fn read_page(
    backend: &impl Backend,
    request: ScanRequest,
    caller: &Caller,
    slot: &Lease,
) -> Result<ScanReply, Problem> {
    let deadline = request.deadline;
    read_in_slot(request, deadline, caller, slot, |request| backend.scan(request)).await
}

/// Waits until `slot` is granted, then authorizes the request and passes it to `read`.
pub(crate) async fn read_in_slot<R: RequiresPermissions, T, F: Future<Output = Result<T, Failure>>>(
    request: R,
    deadline: Instant,
    caller: &Caller,
    slot: &Lease,
    read: impl FnOnce(Authorized<R>) -> F,
) -> Result<T, Problem> {
    slot.reserve(1, deadline.into()).await?;
    let request = caller.refreshed().authorize(request)?;
    let page = tokio::select! {
        biased;
        page = read(request) => page,
        problem = slot.revoked() => return Err(problem),
    };
    page.map_err(|failure| {
        // Report a timeout as 503 (unavailable). A group that does not respond in time is treated like a group that
        // reports that it has lost its quorum.
        let is_late = failure.reason == Reason::Deadline;
        let failure = if is_late { Failure { reason: Reason::Unavailable, ..failure } } else { failure };
        reply::failure(failure, Access::Read)
    })
}
