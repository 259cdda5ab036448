//! The task that serves one HTTP connection: TLS handshake, request dispatch, parking while idle, and closing.

use super::body::OnEnd;
use super::cors::Cors;
use super::door::Door;
use super::socket::Watched;
use super::state::{Phase, RequestBody, Watch};
use super::table::Shared;
use super::{Body, Handler};
use crate::trace;
use bytes::Bytes;
use http::header::{CONNECTION, EXPECT, HeaderValue};
use http::{Request, Response, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use scatter_tls::Port;
use std::convert::Infallible;
use std::future::{Future as _, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// The reason hyper stopped driving a connection.
enum Turn {
    /// The connection is idle, and its buffers were freed.
    Parked,
    /// The connection has finished or failed.
    Over,
}

/// A drop guard that counts a connection in the gauge of parked connections.
struct Parked(prometheus::IntGauge);

impl Parked {
    fn new(shared: &Shared) -> Self {
        let gauge = shared.metrics.parked.clone();
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for Parked {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Serves one connection until it ends.
pub(super) async fn run<H: Handler>(socket: TcpStream, watch: Arc<Watch>, shared: Arc<Shared>, handler: Arc<H>) {
    // A connection counts as idle during the TLS handshake, so a full server can evict it.
    let from = socket.peer_addr().ok().map(|address| address.ip().to_canonical());
    let stream = match shared.guard.tls().accept(Port::Http, socket).await {
        Ok(stream) => stream,
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            return shared.guard.auth().turned_away(from, &format!("no TLS handshake on the HTTP port: {error}"));
        }
        Err(_) => return,
    };
    let door = Arc::new(Mutex::new(Door::new(&shared.guard, &stream)));
    let mut io = Watched::new(stream, door, watch, shared);
    let mut parked = None;
    loop {
        // Wait for the first byte of a request before allocating hyper's state and buffers.
        if io.before.is_empty() && !has_more(&mut io).await {
            return;
        }
        drop(parked.take());
        let (turn, returned) = Box::pin(turn(io, Arc::clone(&handler))).await;
        io = returned;
        io.large_write = None;
        match turn {
            Turn::Parked => parked = Some(Parked::new(&io.shared)),
            Turn::Over => break,
        }
    }
    if !io.ended && !io.resets {
        // The linger future is boxed so that its buffer does not enlarge the task of every idle connection.
        io.watch.enter(Phase::Lingers, io.shared.tick());
        Box::pin(linger(&mut io.stream)).await;
    }
}

/// Waits until a byte is available. Returns false on EOF or error.
async fn has_more(io: &mut Watched) -> bool {
    if !io.stream.is_tls() {
        // Peek instead of waiting for readiness: tokio treats a new socket as readable until a read would block.
        return matches!(io.stream.socket().peek(&mut [0]).await, Ok(1));
    }
    // Peeking does not work with TLS: a record may contain no data, and rustls may already have data buffered.
    let Ok(first) = io.stream.read_u8().await else { return false };
    io.before = Bytes::copy_from_slice(&[first]);
    true
}

async fn turn<H: Handler>(io: Watched, handler: Arc<H>) -> (Turn, Watched) {
    let (watch, shared) = (Arc::clone(&io.watch), Arc::clone(&io.shared));
    watch.park.store(false, Ordering::Relaxed);
    // Bundle the state so that each request updates one reference count, which no other connection contends on.
    let own = Arc::new((handler, Arc::clone(&io.door), Arc::clone(&watch), Arc::clone(&shared)));
    let service = service_fn(move |request| {
        let own = Arc::clone(&own);
        async move {
            let (handler, door, watch, shared) = &*own;
            let current = trace::RequestScope::new(&request);
            let answer = pin!(answer(&**handler, request, door, watch, shared));
            Ok::<_, Infallible>(current.run(answer).await)
        }
    });
    let mut connection = http1::Builder::new()
        .max_buf_size(shared.settings.maximum_head_bytes)
        .max_header_size(shared.settings.maximum_head_bytes)
        .half_close(true)
        .serve_connection(TokioIo::new(io), service);
    let turn = poll_fn(|cx| {
        watch.waker.get_or_init(|| cx.waker().clone());
        match Pin::new(&mut connection).poll(cx) {
            // Ignore connection errors: they affect only this client, which sees them itself.
            Poll::Ready(_) => Poll::Ready(Turn::Over),
            Poll::Pending if watch.park.load(Ordering::Relaxed) => {
                watch.park.store(false, Ordering::Relaxed);
                if watch.is_idle() { Poll::Ready(Turn::Parked) } else { Poll::Pending }
            }
            Poll::Pending => Poll::Pending,
        }
    });
    let turn = turn.await;
    let parts = connection.into_parts();
    let mut io = parts.io.into_inner();
    if !parts.read_buf.is_empty() {
        io.before = [&parts.read_buf[..], &io.before].concat().into();
    }
    (turn, io)
}

async fn answer<H: Handler>(
    handler: &H,
    mut request: Request<Incoming>,
    door: &Mutex<Door>,
    watch: &Arc<Watch>,
    shared: &Arc<Shared>,
) -> Response<Body> {
    watch.enter(Phase::Busy, shared.tick());
    watch.unread.store(!request.body().is_end_stream(), Ordering::Relaxed);
    // With `Expect: 100-continue`, reading an unwanted body would prompt the client to send it.
    let is_sent = !request.headers().contains_key(EXPECT);
    let has_chunks = request.version() >= Version::HTTP_11;
    let cors = Cors::from_headers(request.headers(), &shared.settings.cors_origins);
    let admitted = door.lock().admit(&shared.guard, &shared.settings.hosts, &cors, &mut request);
    *watch.meter.lock() = admitted.as_ref().ok().and_then(|admitted| admitted.caller.meter());
    let mut response = match admitted {
        Ok(admitted) => {
            let request = request.map(|body| RequestBody { body: Some(body), watch: Arc::clone(watch) });
            let response = handler.handle(request, admitted.caller).await;
            if watch.unread.load(Ordering::Relaxed) {
                let rest = watch.unread_body.lock().take();
                if let Some(rest) = rest.filter(|_| is_sent) {
                    watch.unread.store(!is_at_hand(rest).await, Ordering::Relaxed);
                }
            }
            response
        }
        Err(reply) => *reply,
    };
    cors.add_headers(response.headers_mut());
    *watch.reply_lease.lock() = response.extensions_mut().remove();
    watch.is_unframed.store(!has_chunks && response.body().size_hint().exact().is_none(), Ordering::Relaxed);
    // A connection with an unread body cannot be reused, because the next request starts after that body.
    if shared.is_leaving() || watch.unread.load(Ordering::Relaxed) {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    if response.body().is_stream() {
        let (watch, shared) = (Arc::clone(watch), Arc::clone(shared));
        response.body_mut().on_end(OnEnd(Box::new(move || watch.enter(Phase::Answered, shared.tick()))));
    } else {
        watch.enter(Phase::Answered, shared.tick());
    }
    response
}

/// The maximum size of an unread body that is discarded to keep the connection alive.
const SMALL_BODY_BYTES: u64 = 64 << 10;

/// The number of times to poll an unread body and yield. hyper delivers buffered data in pieces between the polls.
const LOOKS: u32 = 8;

/// Discards the rest of a body if it is small and has already arrived. Returns true if the connection can be reused.
async fn is_at_hand(mut body: Incoming) -> bool {
    let mut left = SMALL_BODY_BYTES;
    if body.size_hint().lower() > left {
        return false;
    }
    for _ in 0..LOOKS {
        while let Poll::Ready(frame) = poll_fn(|cx| Poll::Ready(Pin::new(&mut body).poll_frame(cx))).await {
            let length = match frame {
                None => return true,
                Some(Err(_)) => return false,
                Some(Ok(frame)) => frame.data_ref().map_or(0, Bytes::len) as u64,
            };
            match left.checked_sub(length) {
                Some(rest) => left = rest,
                None => return false,
            }
        }
        tokio::task::yield_now().await;
    }
    false
}

/// The limit on input discarded during a lingering close. Closing a socket with unread input sends a TCP reset, which
/// can destroy the reply in transit.
const LINGER_BYTES: usize = 4 << 20;
const LINGER: Duration = Duration::from_secs(2);

pub(super) async fn linger(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    let drained = async {
        if stream.shutdown().await.is_err() {
            return;
        }
        let mut buffer = [0; 4096];
        let mut left = LINGER_BYTES;
        while left > 0 {
            match stream.read(&mut buffer).await {
                Ok(0) | Err(_) => break,
                Ok(read) => left = left.saturating_sub(read),
            }
        }
    };
    // Ignore a timeout: the socket is closed either way.
    let _ = tokio::time::timeout(LINGER, drained).await;
}
