//! The task that serves one HTTP connection: TLS handshake, request dispatch, parking while idle, and closing.

use super::body::OnEnd;
use super::cors::Cors;
use super::door::Door;
use super::large_writes::{LARGE_WRITE_BYTES, Place};
use super::server::Shared;
use super::{Body, Handler, Lease};
use crate::trace;
use bytes::{Buf as _, Bytes};
use http::header::{CONNECTION, EXPECT, HeaderValue};
use http::{Request, Response, Version};
use http_body::{Body as HttpBody, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use scatter_auth::BandwidthMeter;
use scatter_tls::{Port, Stream};
use socket2::SockRef;
use std::convert::Infallible;
use std::future::{Future as _, poll_fn};
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;

/// Vectored writes up to this size are copied into one buffer, because a plain write is cheaper in the kernel.
const JOINED_BYTES: usize = 2048;

/// The limit on bytes read ahead to detect a client disconnect. If a client has sent more, its disconnect is detected
/// only after the reply.
const MOST_AHEAD_BYTES: usize = 16 << 10;
const AHEAD_PIECE_BYTES: usize = 2048;

/// The position of a connection in the request cycle.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(super) enum Phase {
    /// Waiting for the first byte of a request.
    Idle = 0,
    /// Reading the request line and headers.
    Head = 1,
    /// Running the handler or streaming its response.
    Busy = 2,
    /// Sending the rest of a complete response.
    Answered = 3,
    /// Discarding input before closing, so that a TCP reset does not destroy the response.
    Lingers = 4,
}

/// Connection state that the connection's task shares with the server's periodic timeout sweep.
#[derive(Default)]
pub(super) struct Watch {
    /// The [`Phase`] in the low byte, and the tick at which the phase began in the other bytes.
    phase: AtomicU64,
    /// The tick at which writes to the client blocked, or zero if they are not blocked.
    blocked_since: AtomicU64,
    /// Set by the sweep to ask the task to park, that is, to free hyper's buffers.
    park: AtomicBool,
    /// Wakes the task after a request to park.
    waker: OnceLock<Waker>,
    /// True if the request body has not been read to its end.
    unread: AtomicBool,
    /// True while the handler waits for more of the request body.
    awaits_body: AtomicBool,
    /// The part of the request body that the handler did not read.
    unread_body: Mutex<Option<Incoming>>,
    /// The bandwidth meter of the last request's user, if that user has a bandwidth limit.
    meter: Mutex<Option<BandwidthMeter>>,
    /// The lease for the memory of the reply that is being sent.
    reply_lease: Mutex<Option<Arc<Lease>>>,
    /// True if the reply has neither a length nor chunks, so that closing the connection marks its end (HTTP/1.0).
    is_unframed: AtomicBool,
}

impl Watch {
    pub(super) fn phase(&self) -> (Phase, u64) {
        let word = self.phase.load(Ordering::Relaxed);
        let phase = match word & 0xff {
            0 => Phase::Idle,
            1 => Phase::Head,
            2 => Phase::Busy,
            3 => Phase::Answered,
            _ => Phase::Lingers,
        };
        (phase, word >> 8)
    }

    pub(super) fn enter(&self, phase: Phase, tick: u64) {
        self.phase.store(phase as u64 | tick << 8, Ordering::Relaxed);
    }

    /// Returns the tick at which writes blocked because the client stopped reading.
    pub(super) fn blocked_since(&self) -> Option<u64> {
        Some(self.blocked_since.load(Ordering::Relaxed)).filter(|tick| *tick != 0)
    }

    /// Returns the tick at which the server began waiting for the client to finish its request or read the reply.
    pub(super) fn awaits_client_since(&self) -> Option<u64> {
        let (phase, since) = self.phase();
        let is_receiving = phase == Phase::Head || self.awaits_body.load(Ordering::Relaxed);
        self.blocked_since().or(is_receiving.then_some(since))
    }

    /// Returns true if the memory lease of the current reply was revoked.
    pub(super) fn is_evicted(&self) -> bool {
        self.reply_lease.lock().as_ref().is_some_and(|lease| lease.is_revoked())
    }

    /// Asks the task of an idle connection to free its buffers.
    pub(super) fn ask_to_park(&self) {
        if let Some(waker) = self.waker.get()
            && !self.park.swap(true, Ordering::Relaxed)
        {
            waker.wake_by_ref();
        }
    }

    /// Returns true if the client has never started a request. The waker is set when the first request begins.
    pub(super) fn is_silent(&self) -> bool {
        self.waker.get().is_none()
    }

    fn is_idle(&self) -> bool {
        self.phase().0 == Phase::Idle && self.blocked_since().is_none()
    }
}

/// A request body that reports to its connection whether it was read to the end.
pub struct RequestBody {
    /// Always `Some` until the drop.
    body: Option<Incoming>,
    watch: Arc<Watch>,
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        self.watch.awaits_body.store(false, Ordering::Relaxed);
        if self.watch.unread.load(Ordering::Relaxed) {
            *self.watch.unread_body.lock() = self.body.take();
        }
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let this = self.get_mut();
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        let frame = Pin::new(body).poll_frame(cx);
        this.watch.awaits_body.store(frame.is_pending(), Ordering::Relaxed);
        let frame = ready!(frame);
        if frame.is_none() {
            this.watch.unread.store(false, Ordering::Relaxed);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(SizeHint::default, Incoming::size_hint)
    }
}

/// A stream that records I/O progress in its connection's [`Watch`].
struct Watched {
    stream: Stream,
    door: Arc<Mutex<Door>>,
    /// Bytes read and written that have not been charged to the bandwidth meter yet.
    moved: u64,
    /// Bytes read before hyper asked for them.
    before: Bytes,
    watch: Arc<Watch>,
    shared: Arc<Shared>,
    blocked: bool,
    ended: bool,
    /// True if closing the socket sends a TCP reset.
    resets: bool,
    large_write: Place,
}

impl Watched {
    /// Makes the kernel reset the connection if it closes during an unframed reply, even when the process is killed.
    /// After a normal close the client would take the truncated reply for a complete one.
    fn guard_unframed_reply(&mut self) -> io::Result<()> {
        self.reset_on_close(self.watch.is_unframed.load(Ordering::Relaxed))
    }

    fn reset_on_close(&mut self, resets: bool) -> io::Result<()> {
        if self.resets != resets {
            SockRef::from(self.stream.socket()).set_linger(resets.then_some(Duration::ZERO))?;
            self.resets = resets;
        }
        Ok(())
    }

    /// Waits until the socket is writable, and then for a large-write permit. Waiting for the permit does not count as
    /// a client stall.
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<impl Sized + use<>> {
        let writable = self.stream.socket().poll_write_ready(cx);
        if self.record_blocking(writable).is_pending() {
            self.large_write = None;
            return Poll::Pending;
        }
        let turn = self.shared.large_writes.poll_turn(&mut self.large_write, cx);
        if let Some(lease) = &*self.watch.reply_lease.lock() {
            if turn.is_ready() { lease.start_transfer() } else { lease.pause_transfer() }
        }
        turn
    }

    fn wrote(&mut self, result: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(written)) = result {
            self.moved += written as u64;
            self.charge();
            if let Some(lease) = &*self.watch.reply_lease.lock() {
                lease.record_progress(written);
            }
        }
        self.record_blocking(result)
    }

    /// Returns true if the client disconnected while the handler is running. Otherwise arranges a wake-up for that
    /// event.
    ///
    /// hyper's own detection allocates a new read buffer for each request, and stops at the first pipelined byte.
    fn has_left(&mut self, cx: &mut Context<'_>) -> bool {
        // While the handler waits for the body, hyper reports the disconnect as a body error.
        if self.watch.phase().0 != Phase::Busy || self.watch.awaits_body.load(Ordering::Relaxed) {
            return false;
        }
        if self.before.len() >= MOST_AHEAD_BYTES {
            return false;
        }
        let mut ahead = [MaybeUninit::uninit(); AHEAD_PIECE_BYTES];
        let mut ahead = ReadBuf::uninit(&mut ahead);
        match Pin::new(&mut self.stream).poll_read(cx, &mut ahead) {
            Poll::Pending => false,
            Poll::Ready(Ok(())) if !ahead.filled().is_empty() => {
                self.before = [&self.before, ahead.filled()].concat().into();
                // Poll again: hyper may be waiting for these bytes, and EOF may follow them.
                cx.waker().wake_by_ref();
                false
            }
            Poll::Ready(_) => true,
        }
    }

    fn charge(&mut self) {
        let moved = std::mem::take(&mut self.moved);
        if let Some(meter) = &*self.watch.meter.lock() {
            meter.charge(moved);
        }
    }

    fn record_blocking<T>(&mut self, result: Poll<T>) -> Poll<T> {
        if result.is_pending() {
            if !self.blocked {
                self.blocked = true;
                self.watch.blocked_since.store(self.shared.tick().max(1), Ordering::Relaxed);
            }
        } else if self.blocked {
            self.blocked = false;
            self.watch.blocked_since.store(0, Ordering::Relaxed);
        }
        result
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.charge();
    }
}

impl AsyncRead for Watched {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let filled = buffer.filled().len();
        if this.before.is_empty() {
            ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
        } else {
            let length = this.before.len().min(buffer.remaining());
            buffer.put_slice(&this.before[..length]);
            this.before.advance(length);
        }
        this.moved += (buffer.filled().len() - filled) as u64;
        if buffer.filled().len() == filled {
            this.ended = true;
        } else if this.watch.phase().0 == Phase::Idle {
            this.watch.enter(Phase::Head, this.shared.tick());
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Watched {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.guard_unframed_reply()?;
        let result = Pin::new(&mut this.stream).poll_write(cx, bytes);
        this.wrote(result)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        if bytes <= JOINED_BYTES {
            let mut joined = [MaybeUninit::uninit(); JOINED_BYTES];
            let mut joined = ReadBuf::uninit(&mut joined);
            slices.iter().for_each(|slice| joined.put_slice(slice));
            return self.poll_write(cx, joined.filled());
        }
        let this = self.get_mut();
        this.guard_unframed_reply()?;
        let _turn = if bytes > LARGE_WRITE_BYTES { Some(ready!(this.poll_turn(cx))) } else { None };
        let result = Pin::new(&mut this.stream).poll_write_vectored(cx, slices);
        this.wrote(result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// hyper calls this whenever its write buffer is empty, including while the handler is running.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.stream.is_tls() {
            let flushed = Pin::new(&mut self.stream).poll_flush(cx);
            ready!(self.record_blocking(flushed))?;
        }
        if self.has_left(cx) {
            self.ended = true;
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if self.watch.phase().0 == Phase::Answered {
            *self.watch.reply_lease.lock() = None;
            let ends = self.watch.unread.load(Ordering::Relaxed);
            self.watch.enter(if ends { Phase::Lingers } else { Phase::Idle }, self.shared.tick());
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // hyper shuts down only after it has written the whole reply.
        this.reset_on_close(false)?;
        let result = Pin::new(&mut this.stream).poll_shutdown(cx);
        this.record_blocking(result)
    }
}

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
    let mut io = Watched {
        stream,
        door,
        moved: 0,
        large_write: None,
        before: Bytes::new(),
        watch,
        shared,
        blocked: false,
        ended: false,
        resets: false,
    };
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
