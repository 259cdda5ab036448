//! One connection: what it is doing, and its task.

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
use scatter_auth::Meter;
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

/// Most bytes of a reply whose parts are joined: the system takes one piece for less than it takes several.
const JOINED_BYTES: usize = 2048;

/// Most bytes that are read ahead to see whether a client has gone, and how many at a time. One that has sent more is missed until it is answered.
const MOST_AHEAD_BYTES: usize = 16 << 10;
const AHEAD_PIECE_BYTES: usize = 2048;

/// What a connection is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(super) enum Phase {
    /// Nothing: no byte of a request is there.
    Idle = 0,
    /// Reading a request's head.
    Head = 1,
    /// Answering.
    Busy = 2,
    /// The answer is made, not all of it is sent.
    Answered = 3,
    /// All is said, and the client still sends: it is heard out, so that the answer is not lost.
    Lingers = 4,
}

/// What the sweep sees of a connection. Written by the connection's task alone.
#[derive(Default)]
pub(super) struct Watch {
    /// The phase in the low byte, above it the tick at which it began.
    phase: AtomicU64,
    /// The tick since which the client takes no byte, or zero.
    blocked: AtomicU64,
    /// Set by the sweep to have hyper's buffers given back.
    park: AtomicBool,
    /// Wakes the task to see `park`.
    waker: OnceLock<Waker>,
    /// Not all of the request's body was read.
    unread: AtomicBool,
    /// The handler waits for more of it.
    awaits_body: AtomicBool,
    /// What the handler has left of it.
    rest: Mutex<Option<Incoming>>,
    /// Of the last request's caller, if its bytes are limited.
    meter: Mutex<Option<Meter>>,
    /// The lease for the memory of the reply that is being sent.
    reply: Mutex<Option<Arc<Lease>>>,
    /// The reply has neither a length nor chunks, so it ends where the connection does (HTTP/1.0).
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

    /// Since when the client takes no byte.
    pub(super) fn blocked_since(&self) -> Option<u64> {
        Some(self.blocked.load(Ordering::Relaxed)).filter(|tick| *tick != 0)
    }

    /// The tick since which the server waits for the client to send its request or to read the reply.
    pub(super) fn awaits_client_since(&self) -> Option<u64> {
        let (phase, since) = self.phase();
        let is_receiving = phase == Phase::Head || self.awaits_body.load(Ordering::Relaxed);
        self.blocked_since().or(is_receiving.then_some(since))
    }

    /// Whether the memory of the reply was given to another request.
    pub(super) fn is_evicted(&self) -> bool {
        self.reply.lock().as_ref().is_some_and(|lease| lease.is_revoked())
    }

    /// Asks an idle connection to give buffers back.
    pub(super) fn ask_to_park(&self) {
        if let Some(waker) = self.waker.get()
            && !self.park.swap(true, Ordering::Relaxed)
        {
            waker.wake_by_ref();
        }
    }

    /// Whether no byte of a request has ever come: before one there is nobody to wake.
    pub(super) fn is_silent(&self) -> bool {
        self.waker.get().is_none()
    }

    fn is_idle(&self) -> bool {
        self.phase().0 == Phase::Idle && self.blocked_since().is_none()
    }
}

/// The body of a request. Its connection sees whether it is read to the end.
pub struct RequestBody {
    /// There until it is dropped.
    body: Option<Incoming>,
    watch: Arc<Watch>,
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        self.watch.awaits_body.store(false, Ordering::Relaxed);
        if self.watch.unread.load(Ordering::Relaxed) {
            *self.watch.rest.lock() = self.body.take();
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

/// A socket that notes progress in its connection's [`Watch`].
struct Watched {
    stream: Stream,
    door: Arc<Mutex<Door>>,
    /// Bytes that came and went since the meter last heard.
    moved: u64,
    /// Bytes read before hyper asked for them.
    before: Bytes,
    watch: Arc<Watch>,
    shared: Arc<Shared>,
    blocked: bool,
    ended: bool,
    /// Closing the socket sends a TCP reset.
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

    /// Waits until the socket is writable, and then for a turn. Only the first wait counts against the client.
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<impl Sized + use<>> {
        let writable = self.stream.socket().poll_write_ready(cx);
        if self.note(writable).is_pending() {
            self.large_write = None;
            return Poll::Pending;
        }
        let turn = self.shared.large_writes.poll_turn(&mut self.large_write, cx);
        if let Some(lease) = &*self.watch.reply.lock() {
            if turn.is_ready() { lease.start_transfer() } else { lease.pause_transfer() }
        }
        turn
    }

    fn wrote(&mut self, result: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(written)) = result {
            self.moved += written as u64;
            self.charge();
            if let Some(lease) = &*self.watch.reply.lock() {
                lease.transferred(written);
            }
        }
        self.note(result)
    }

    /// Whether the client has closed its side while it is answered; else the task is woken when it does. hyper could see to that, but takes a new read
    /// buffer for it with every request, and looks no further than the first byte that comes ahead of time.
    fn has_left(&mut self, cx: &mut Context<'_>) -> bool {
        // The end of a body that somebody waits for is hyper's to tell.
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
                // hyper may wait for these bytes, and the end may lie behind them.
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

    fn note<T>(&mut self, result: Poll<T>) -> Poll<T> {
        if result.is_pending() {
            if !self.blocked {
                self.blocked = true;
                self.watch.blocked.store(self.shared.tick().max(1), Ordering::Relaxed);
            }
        } else if self.blocked {
            self.blocked = false;
            self.watch.blocked.store(0, Ordering::Relaxed);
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

    /// Called by hyper when it has written all it has, also while it waits for an answer.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.stream.is_tls() {
            let flushed = Pin::new(&mut self.stream).poll_flush(cx);
            ready!(self.note(flushed))?;
        }
        if self.has_left(cx) {
            self.ended = true;
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if self.watch.phase().0 == Phase::Answered {
            *self.watch.reply.lock() = None;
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
        this.note(result)
    }
}

/// How a connection's turn in hyper ended.
enum Turn {
    /// It is idle and gave its buffers back.
    Parked,
    /// It is over.
    Over,
}

/// Counts a parked connection for as long as it is one, however it ends.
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
    // A handshake counts as idleness, so a crowd of them makes room for others.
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
        // Before the first byte of a request, hyper and its buffers need not exist.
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
        // Boxed, so that its buffer is no part of every idle connection.
        io.watch.enter(Phase::Lingers, io.shared.tick());
        Box::pin(linger(&mut io.stream)).await;
    }
}

/// Waits for a byte. False at the end.
async fn has_more(io: &mut Watched) -> bool {
    if !io.stream.is_tls() {
        // Readiness alone is no sign of a byte: tokio takes a new socket for ready until a read says otherwise.
        return matches!(io.stream.socket().peek(&mut [0]).await, Ok(1));
    }
    // Neither is a byte on the socket, and TLS may hold some already.
    let Ok(first) = io.stream.read_u8().await else { return false };
    io.before = Bytes::copy_from_slice(&[first]);
    true
}

async fn turn<H: Handler>(io: Watched, handler: Arc<H>) -> (Turn, Watched) {
    let (watch, shared) = (Arc::clone(&io.watch), Arc::clone(&io.shared));
    watch.park.store(false, Ordering::Relaxed);
    // One count of references for each request, and none that other connections touch.
    let own = Arc::new((handler, Arc::clone(&io.door), Arc::clone(&watch), Arc::clone(&shared)));
    let service = service_fn(move |request| {
        let own = Arc::clone(&own);
        async move {
            let (handler, door, watch, shared) = &*own;
            let current = trace::Current::of(&request);
            let answer = pin!(answer(&**handler, request, door, watch, shared));
            Ok::<_, Infallible>(current.around(answer).await)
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
            // What went wrong concerns the client alone, who knows.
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
    // Who waits for a word before the body would be told to send it.
    let is_sent = !request.headers().contains_key(EXPECT);
    let has_chunks = request.version() >= Version::HTTP_11;
    let cors = Cors::of(request.headers(), &shared.settings.cors_origins);
    let admitted = door.lock().admit(&shared.guard, &shared.settings.hosts, &cors, &mut request);
    *watch.meter.lock() = admitted.as_ref().ok().and_then(|admitted| admitted.caller.meter());
    let mut response = match admitted {
        Ok(admitted) => {
            let request = request.map(|body| RequestBody { body: Some(body), watch: Arc::clone(watch) });
            let response = handler.handle(request, admitted.caller).await;
            if watch.unread.load(Ordering::Relaxed) {
                let rest = watch.rest.lock().take();
                if let Some(rest) = rest.filter(|_| is_sent) {
                    watch.unread.store(!is_at_hand(rest).await, Ordering::Relaxed);
                }
            }
            response
        }
        Err(reply) => *reply,
    };
    cors.add_headers(response.headers_mut());
    *watch.reply.lock() = response.extensions_mut().remove();
    watch.is_unframed.store(!has_chunks && response.body().size_hint().exact().is_none(), Ordering::Relaxed);
    // Behind a body that nobody has read no other request can be found.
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

/// Most bytes of a body that nobody wanted which are read so that its connection can be kept.
const SMALL_BODY_BYTES: u64 = 64 << 10;

/// How often such a body is looked at: hyper hands over what has arrived piece by piece, between two looks.
const LOOKS: u32 = 8;

/// Whether all that is left of a body has arrived and is small; it is read then, and the next request is found behind it.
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

/// Most bytes and longest time that are spent on a client which still sends after its reply was sent and the
/// connection's sending side closed. Closing with bytes unread would destroy the reply on its way.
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
    // Time over is as good as the end: the socket is closed either way.
    let _ = tokio::time::timeout(LINGER, drained).await;
}
