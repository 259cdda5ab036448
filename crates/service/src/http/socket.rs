//! The stream that hyper reads and writes. It tracks progress, meters bandwidth and detects client disconnects.

use super::admission::Admission;
use super::large_writes::{LARGE_WRITE_BYTES, PendingPermit};
use super::state::{ConnectionState, Phase};
use super::table::ServerState;
use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use scatter_tls::Stream;
use socket2::SockRef;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Vectored writes up to this size are copied into one buffer, because a plain write is cheaper in the kernel.
const MAX_COALESCED_BYTES: usize = 2048;

/// The limit on bytes read ahead to detect a client disconnect. If a client has sent more, its disconnect is detected
/// only after the reply.
const MAX_READ_AHEAD_BYTES: usize = 16 << 10;

const READ_AHEAD_CHUNK_BYTES: usize = 2048;

/// A stream that records I/O progress in its connection's [`ConnectionState`].
pub(super) struct TrackedStream {
    pub(super) stream: Stream,
    pub(super) admission: Arc<Mutex<Admission>>,
    /// Bytes read and written that have not been charged to the bandwidth meter yet.
    uncharged_bytes: u64,
    /// Bytes read before hyper asked for them.
    pub(super) read_ahead: Bytes,
    pub(super) state: Arc<ConnectionState>,
    pub(super) shared: Arc<ServerState>,
    blocked: bool,
    pub(super) is_eof: bool,
    /// True if closing the socket sends a TCP reset.
    pub(super) resets_on_close: bool,
    pub(super) large_write: PendingPermit,
}

impl TrackedStream {
    pub(super) fn new(
        stream: Stream,
        admission: Arc<Mutex<Admission>>,
        state: Arc<ConnectionState>,
        shared: Arc<ServerState>,
    ) -> Self {
        Self {
            stream,
            admission,
            uncharged_bytes: 0,
            large_write: None,
            read_ahead: Bytes::new(),
            state,
            shared,
            blocked: false,
            is_eof: false,
            resets_on_close: false,
        }
    }

    /// Makes the kernel send a TCP reset if the socket closes during a reply that uses neither `Content-Length` nor
    /// chunked encoding. The reset is sent even if the process is killed. Such a reply has no end marker except a
    /// normal close, so without the reset the client would mistake a truncated reply for a complete one.
    fn guard_unframed_reply(&mut self) -> io::Result<()> {
        self.reset_on_close(self.state.is_unframed.load(Ordering::Relaxed))
    }

    pub(super) fn reset_on_close(&mut self, resets_on_close: bool) -> io::Result<()> {
        if self.resets_on_close != resets_on_close {
            SockRef::from(self.stream.socket()).set_linger(resets_on_close.then_some(Duration::ZERO))?;
            self.resets_on_close = resets_on_close;
        }
        Ok(())
    }

    /// Waits until the socket is writable, and then waits for one of the permits that limit concurrent large writes.
    /// The client does not count as stalled during the second wait, because the server causes that delay.
    fn poll_permit(&mut self, cx: &mut Context<'_>) -> Poll<impl Sized + use<>> {
        let writable = self.stream.socket().poll_write_ready(cx);
        if self.record_blocking(writable).is_pending() {
            self.large_write = None;
            return Poll::Pending;
        }
        let permit = self.shared.large_writes.poll_permit(&mut self.large_write, cx);
        if let Some(lease) = &*self.state.reply_lease.lock() {
            if permit.is_ready() { lease.start_transfer() } else { lease.pause_transfer() }
        }
        permit
    }

    fn record_write(&mut self, result: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(written)) = result {
            self.uncharged_bytes += written as u64;
            self.charge();
            if let Some(lease) = &*self.state.reply_lease.lock() {
                lease.record_progress(written);
            }
        }
        self.record_blocking(result)
    }

    /// Returns true if the client disconnected while the handler is running. Otherwise arranges for the task to be
    /// woken if the client disconnects later.
    ///
    /// This replaces hyper's own disconnect detection, which allocates a new read buffer for each request, and stops
    /// watching once the first byte of a pipelined request arrives.
    pub(super) fn has_disconnected(&mut self, cx: &mut Context<'_>) -> bool {
        // No check is needed while the handler waits for the request body, because hyper then reports a disconnect as
        // an error of that body.
        if self.state.phase().0 != Phase::Busy || self.state.awaits_body.load(Ordering::Relaxed) {
            return false;
        }
        if self.read_ahead.len() >= MAX_READ_AHEAD_BYTES {
            return false;
        }
        let mut ahead = [MaybeUninit::uninit(); READ_AHEAD_CHUNK_BYTES];
        let mut ahead = ReadBuf::uninit(&mut ahead);
        match Pin::new(&mut self.stream).poll_read(cx, &mut ahead) {
            Poll::Pending => false,
            Poll::Ready(Ok(())) if !ahead.filled().is_empty() => {
                self.read_ahead = [&self.read_ahead, ahead.filled()].concat().into();
                // Poll again: hyper may be waiting for these bytes, and EOF may follow them.
                cx.waker().wake_by_ref();
                false
            }
            Poll::Ready(_) => true,
        }
    }

    fn charge(&mut self) {
        let uncharged_bytes = std::mem::take(&mut self.uncharged_bytes);
        if let Some(meter) = &*self.state.meter.lock() {
            meter.charge(uncharged_bytes);
        }
    }

    fn record_blocking<T>(&mut self, result: Poll<T>) -> Poll<T> {
        if result.is_pending() {
            if !self.blocked {
                self.blocked = true;
                self.state.blocked_since.store(self.shared.tick().max(1), Ordering::Relaxed);
            }
        } else if self.blocked {
            self.blocked = false;
            self.state.blocked_since.store(0, Ordering::Relaxed);
        }
        result
    }
}

impl Drop for TrackedStream {
    fn drop(&mut self) {
        self.charge();
    }
}

impl AsyncRead for TrackedStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let filled = buffer.filled().len();
        if this.read_ahead.is_empty() {
            ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
        } else {
            let length = this.read_ahead.len().min(buffer.remaining());
            buffer.put_slice(&this.read_ahead[..length]);
            this.read_ahead.advance(length);
        }
        this.uncharged_bytes += (buffer.filled().len() - filled) as u64;
        if buffer.filled().len() == filled {
            this.is_eof = true;
        } else if this.state.phase().0 == Phase::Idle {
            this.state.enter(Phase::Head, this.shared.tick());
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TrackedStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.guard_unframed_reply()?;
        let result = Pin::new(&mut this.stream).poll_write(cx, bytes);
        this.record_write(result)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        if bytes <= MAX_COALESCED_BYTES {
            let mut joined = [MaybeUninit::uninit(); MAX_COALESCED_BYTES];
            let mut joined = ReadBuf::uninit(&mut joined);
            slices.iter().for_each(|slice| joined.put_slice(slice));
            return self.poll_write(cx, joined.filled());
        }
        let this = self.get_mut();
        this.guard_unframed_reply()?;
        let _permit = if bytes > LARGE_WRITE_BYTES { Some(ready!(this.poll_permit(cx))) } else { None };
        let result = Pin::new(&mut this.stream).poll_write_vectored(cx, slices);
        this.record_write(result)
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
        if self.has_disconnected(cx) {
            self.is_eof = true;
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        self.state.is_flushed.store(true, Ordering::Relaxed);
        let phase = self.state.phase().0;
        if phase == Phase::EventsHead {
            self.state.enter(Phase::Events, self.shared.tick());
        } else if phase == Phase::Sending {
            *self.state.reply_lease.lock() = None;
            let ends = self.state.has_unread_body.load(Ordering::Relaxed);
            self.state.enter(if ends { Phase::Lingering } else { Phase::Idle }, self.shared.tick());
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // Close without a TCP reset: hyper calls this only after it has written the whole reply.
        this.reset_on_close(false)?;
        let result = Pin::new(&mut this.stream).poll_shutdown(cx);
        this.record_blocking(result)
    }
}
