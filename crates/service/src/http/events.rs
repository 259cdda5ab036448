//! Responses with server-sent events that stay open indefinitely.
//!
//! hyper sends only the head of such a response. The connection's task then drops hyper's state and buffers, and
//! writes the events to the socket itself. No timeout applies from then on.

use super::Body;
use super::socket::TrackedStream;
use crate::problem::Problem;
use bytes::Bytes;
use http::header::{HeaderMap, HeaderValue};
use http::{Response, Uri};
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead as _, AsyncWriteExt as _, ReadBuf};

/// The request header with the ID of the last event that a client has received.
pub const LAST_EVENT_ID: &str = "last-event-id";

/// The response headers of every event stream.
pub const HEADERS: [(&str, &str); 3] = [
    // Without the charset, some libraries decode the text as Latin-1.
    ("content-type", "text/event-stream; charset=utf-8"),
    // Without `no-transform` and the next header, proxies hold events back to compress or buffer them.
    ("cache-control", "no-store, no-transform"),
    ("x-accel-buffering", "no"),
];

/// A comment, which keeps proxies from closing the connection and lets the client detect a dead server. No blank line
/// follows, because some libraries report every blank line as an event.
pub const HEARTBEAT: &[u8] = b":\n";

/// The silence after which a heartbeat is sent. Some libraries time out after 5 s by default.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);

/// One write takes all ready events, until it has this many bytes or [`BATCH_EVENTS`] events.
const BATCH_BYTES: usize = 48 << 10;
const BATCH_EVENTS: usize = 256;

/// The number of events for which an idle stream keeps space.
const IDLE_BATCH_EVENTS: usize = 8;

/// A client is stalled if one write takes longer than this.
pub const STALL_TIME: Duration = Duration::from_secs(1);

/// The limit on the input that is discarded during a stream. A client that sends more is disconnected.
const MAX_INPUT_BYTES: usize = 16 << 10;

/// The producer of an event stream.
pub trait EventSource: Send {
    /// Returns the text of the next event, which must not be empty, or `None` at the end of the stream.
    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>>;

    /// Is polled while the client is too slow to take the events in `unsent`. `Ready` aborts the connection. The next
    /// call of [`Self::poll_event`] means that the client has taken them.
    fn poll_stalled(&mut self, cx: &mut Context<'_>, unsent: &[Bytes]) -> Poll<()>;
}

impl std::fmt::Debug for dyn EventSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("EventSource")
    }
}

/// A request extension of watches: the server's connection limit, after the cap by the open file limit.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimit(pub usize);

/// Returns a response that streams the events of `source`.
pub fn response(source: impl EventSource + 'static) -> Response<Body> {
    with_headers(Body::events(Box::new(source)))
}

/// Returns the event that explains why the server ends a stream. It repeats the `id` that the client holds, because
/// some libraries forget their ID at an event that has none.
#[must_use]
pub fn last_event(name: &str, id: Option<&str>, problem: &Problem) -> Bytes {
    let id = id.map(|id| format!("id: {id}\n")).unwrap_or_default();
    [format!("event: {name}\n{id}data: ").as_bytes(), &problem.document(), b"\n\n"].concat().into()
}

/// Returns the last event of a watch.
#[must_use]
pub fn closed(id: Option<&str>, problem: Problem) -> Bytes {
    last_event("closed", id, &Problem { outcome: None, ..problem })
}

/// Returns the response for a stream that cannot start.
///
/// A browser's `EventSource` never reconnects after an error status. A request that resumes a stream therefore gets a
/// transient error as the event `closed`, with the status 200.
#[must_use]
pub fn refusal(problem: Problem, uri: &Uri, headers: &HeaderMap) -> Response<Body> {
    let Some(id) = resumed_id(uri, headers).filter(|_| problem.retryable) else { return problem.response() };
    let (headers, limiter) = (problem.headers.clone(), problem.limiter);
    let mut response = with_headers(closed(Some(id), problem).into());
    response.headers_mut().extend(headers);
    if let Some(limiter) = limiter {
        response.extensions_mut().insert(limiter);
    }
    response
}

/// Returns the event ID that a request names, unless it has characters that no ID has.
fn resumed_id<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> Option<&'a str> {
    let header = headers.get(LAST_EVENT_ID).and_then(|id| id.to_str().ok());
    let cursors = uri.query().unwrap_or_default().split('&').filter_map(|pair| pair.strip_prefix("cursor="));
    let id = header.into_iter().chain(cursors).find(|id| !id.is_empty())?;
    id.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_')).then_some(id)
}

fn with_headers(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Writes the events of `source` until the stream ends or the client disconnects.
pub(super) async fn send(io: &mut TrackedStream, mut source: Box<dyn EventSource>) -> io::Result<()> {
    let is_chunked = !io.state.is_unframed.load(Ordering::Relaxed);
    let (mut batch, mut input_bytes, mut is_last) = (Vec::new(), 0, false);
    while !is_last {
        let mut bytes = 0;
        poll_fn(|cx| {
            while !is_last && bytes < BATCH_BYTES && batch.len() < BATCH_EVENTS {
                match source.poll_event(cx) {
                    Poll::Ready(Some(event)) => {
                        bytes += event.len();
                        batch.push(event);
                    }
                    Poll::Ready(None) => is_last = true,
                    Poll::Pending if bytes == 0 => return poll_disconnect(io, &mut input_bytes, cx).map(Err),
                    Poll::Pending => break,
                }
            }
            Poll::Ready(Ok(()))
        })
        .await?;
        {
            let mut written = pin!(write_batch(io, &batch, is_chunked, is_last));
            let mut stall = None;
            poll_fn(|cx| {
                if let Poll::Ready(result) = written.as_mut().poll(cx) {
                    return Poll::Ready(result);
                }
                ready!(stall.get_or_insert_with(|| Box::pin(tokio::time::sleep(STALL_TIME))).as_mut().poll(cx));
                source.poll_stalled(cx, &batch).map(|()| Err(io::ErrorKind::TimedOut.into()))
            })
            .await?;
        }
        let was_full = bytes >= BATCH_BYTES || batch.len() == BATCH_EVENTS;
        batch.clear();
        batch.shrink_to(IDLE_BATCH_EVENTS);
        if was_full {
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

/// Writes `batch` as one chunk.
async fn write_batch(io: &mut TrackedStream, batch: &[Bytes], is_chunked: bool, is_last: bool) -> io::Result<()> {
    let bytes: usize = batch.iter().map(Bytes::len).sum();
    let size = format!("{bytes:x}\r\n");
    let (head, tail) = match (is_chunked, is_last && bytes > 0) {
        (false, _) => ("", ""),
        // Only the last batch can be empty. It then forms the empty chunk that ends the body.
        (true, false) => (&*size, "\r\n"),
        (true, true) => (&*size, "\r\n0\r\n\r\n"),
    };
    let mut slices = Vec::with_capacity(batch.len() + 2);
    slices.push(IoSlice::new(head.as_bytes()));
    slices.extend(batch.iter().map(|event| IoSlice::new(event)));
    slices.push(IoSlice::new(tail.as_bytes()));
    slices.retain(|slice| !slice.is_empty());
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        match io.write_vectored(rest).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => IoSlice::advance_slices(&mut rest, written),
        }
    }
    if is_last { io.shutdown().await } else { io.flush().await }
}

/// Discards input until the client closes the connection.
fn poll_disconnect(io: &mut TrackedStream, input_bytes: &mut usize, cx: &mut Context<'_>) -> Poll<io::Error> {
    let mut buffer = [0; 64];
    loop {
        let mut buffer = ReadBuf::new(&mut buffer);
        let result = ready!(Pin::new(&mut *io).poll_read(cx, &mut buffer));
        *input_bytes += buffer.filled().len();
        if result.is_err() || io.is_eof || *input_bytes > MAX_INPUT_BYTES {
            return Poll::Ready(io::ErrorKind::ConnectionAborted.into());
        }
    }
}
