//! A plaintext or TLS connection that supports non-blocking writes from any thread.
//!
//! rustls may buffer bytes that the socket cannot accept yet ([`Stream::has_unsent`]). Further writes then return
//! `WouldBlock`. The last writer must arrange a call to [`Stream::try_flush`] once the socket is writable.

use crate::peer::Peer;
use crate::registry::Registration;
use crate::{explain, warning};
use bytes::BufMut as _;
use parking_lot::Mutex;
use rustls::Connection;
use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, BufRead as _, IoSlice, Write as _};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;

/// The maximum size of one socket read of TLS records.
const READ_BYTES: usize = 64 << 10;

thread_local! {
    /// The read buffer for TLS records. Without it, rustls would read only 4 KiB at a time. The buffer is per thread,
    /// so it adds no memory to idle connections.
    static RECORDS: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// A TCP connection with or without TLS.
pub struct Stream {
    // Declared first so that its `Registration` is dropped before the socket closes.
    kind: Kind,
    socket: TcpStream,
}

/// A connection that is being moved to another tokio runtime.
pub struct Detached {
    kind: Kind,
    socket: std::net::TcpStream,
}

enum Kind {
    /// A plaintext connection. All inbound plaintext connections of a port hold clones of one `Arc`, so its reference
    /// count tracks how many of them are open.
    Plain(Option<Arc<()>>),
    Tls(Box<Session>),
}

struct Session {
    state: Mutex<State>,
    peer: Option<(Peer, Registration)>,
}

struct State {
    tls: Connection,
    /// TLS records that were read from the socket but not decrypted, because the reader's buffer was full.
    rest: Vec<u8>,
}

impl From<TcpStream> for Stream {
    fn from(socket: TcpStream) -> Self {
        Self { kind: Kind::Plain(None), socket }
    }
}

impl std::fmt::Debug for Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stream").field("socket", &self.socket).field("is_tls", &self.is_tls()).finish_non_exhaustive()
    }
}

impl Stream {
    pub(crate) fn counted(socket: TcpStream, token: Arc<()>) -> Self {
        Self { kind: Kind::Plain(Some(token)), socket }
    }

    pub(crate) fn secured(socket: TcpStream, tls: Connection, peer: Option<(Peer, Registration)>) -> Self {
        Self { kind: Kind::Tls(Box::new(Session { state: Mutex::new(State { tls, rest: Vec::new() }), peer })), socket }
    }

    fn session(&self) -> Option<&Session> {
        match &self.kind {
            Kind::Plain(_token) => None,
            Kind::Tls(session) => Some(session),
        }
    }

    /// Returns true if the connection is encrypted.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        self.session().is_some()
    }

    /// Returns the identity of the remote end, if it presented a certificate.
    #[must_use]
    pub fn peer(&self) -> Option<&Peer> {
        self.session()?.peer.as_ref().map(|(peer, _)| peer)
    }

    /// Returns the socket, for setting options and polling readiness. Do not read or write it directly.
    #[must_use]
    pub const fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Abandons the TLS session, if any, and returns the socket. No data may be in transit.
    #[must_use]
    pub fn into_socket(self) -> TcpStream {
        self.socket
    }

    /// Detaches the connection from its tokio runtime.
    pub fn detach(self) -> io::Result<Detached> {
        // Duplicate the file descriptor instead of calling `into_std`. If `into_std` failed, it would close a socket
        // that is still listed in the registry of authenticated connections.
        let duplicate = socket2::SockRef::from(&self.socket).try_clone()?;
        let Self { mut kind, socket } = self;
        kind.move_to(&duplicate);
        drop(socket);
        Ok(Detached { kind, socket: duplicate.into() })
    }

    /// Registers the connection with the current tokio runtime. After an error, the connection remains usable for as
    /// long as its earlier runtime runs.
    pub fn move_to_current_runtime(&mut self) -> io::Result<()> {
        let socket = TcpStream::from_std(socket2::SockRef::from(&self.socket).try_clone()?.into())?;
        self.kind.move_to(&socket2::SockRef::from(&socket));
        self.socket = socket;
        Ok(())
    }

    /// Returns true if rustls has buffered bytes that are not yet written to the socket.
    #[must_use]
    pub fn has_unsent(&self) -> bool {
        self.session().is_some_and(|session| session.state.lock().tls.wants_write())
    }

    /// Writes buffered TLS records to the socket. Returns `WouldBlock` if some remain.
    pub fn try_flush(&self) -> io::Result<()> {
        self.session().map_or(Ok(()), |session| session.state.lock().send(&self.socket))
    }

    /// Writes as many bytes as possible without blocking. Returns `WouldBlock` if nothing can be written.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_tls() { self.try_write_vectored(&[IoSlice::new(bytes)]) } else { self.socket.try_write(bytes) }
    }

    /// The vectored version of [`Self::try_write`].
    pub fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let Some(session) = self.session() else { return self.socket.try_write_vectored(slices) };
        let mut state = session.state.lock();
        state.send(&self.socket)?;
        let taken = state.tls.writer().write_vectored(slices)?;
        // rustls has accepted the bytes, so report success. A socket error will recur on the next call.
        drop(state.send(&self.socket));
        Ok(taken)
    }

    /// Reads into the spare capacity of `buffer`. Returns the number of bytes, or zero at EOF. This method is cancel
    /// safe. Only one task may read at a time.
    pub async fn receive(&self, buffer: &mut bytes::BytesMut) -> io::Result<usize> {
        poll_fn(|cx| {
            // SAFETY: `ReadBuf` never writes uninitialised bytes to the slice.
            let mut spare = ReadBuf::uninit(unsafe { buffer.chunk_mut().as_uninit_slice_mut() });
            ready!(self.poll_receive(cx, &mut spare))?;
            let length = spare.filled().len();
            // SAFETY: `ReadBuf` has initialised `length` bytes.
            unsafe { buffer.advance_mut(length) };
            Poll::Ready(Ok(length))
        })
        .await
    }

    fn poll_receive(&self, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Some(session) = self.session() else { return poll_socket(&self.socket, cx, to) };
        let before = to.filled().len();
        loop {
            if session.peer.as_ref().is_some_and(|(_, registration)| registration.is_distrusted()) {
                let why = "the other side's certificate is no longer trusted (revoked, or root removed); reissue it";
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, why)));
            }
            let mut state = session.state.lock();
            let rest = std::mem::take(&mut state.rest);
            let is_eof = state.decrypt(&rest, to)?;
            if is_eof || to.filled().len() > before || to.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }
            let is_eof = ready!(RECORDS.with_borrow_mut(|records| {
                let mut records = ReadBuf::new(records);
                ready!(poll_socket(&self.socket, cx, &mut records))?;
                // Accept EOF without `close_notify`, because the peer protocol and HTTP detect truncation themselves.
                Poll::Ready(if records.filled().is_empty() { Ok(true) } else { state.decrypt(records.filled(), to) })
            }))?;
            if is_eof || to.filled().len() > before {
                return Poll::Ready(Ok(()));
            }
        }
    }

    fn poll_sending<T>(&self, cx: &mut Context<'_>, send: impl Fn() -> io::Result<T>) -> Poll<io::Result<T>> {
        loop {
            match send() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready!(self.socket.poll_write_ready(cx))?,
                result => return Poll::Ready(result),
            }
        }
    }
}

impl Kind {
    fn move_to(&mut self, socket: &socket2::Socket) {
        if let Self::Tls(session) = self
            && let Some((_, registration)) = &mut session.peer
        {
            registration.move_to(std::os::fd::AsRawFd::as_raw_fd(socket));
        }
    }
}

impl Detached {
    /// Attaches the connection to the current tokio runtime.
    pub fn attach(self) -> io::Result<Stream> {
        let socket = TcpStream::from_std(self.socket.try_clone()?)?;
        let Self { mut kind, socket: earlier } = self;
        kind.move_to(&socket2::SockRef::from(&socket));
        drop(earlier);
        Ok(Stream { kind, socket })
    }
}

/// Reads once from the socket. A short read clears the readiness flag, which saves a system call that would return
/// `WouldBlock`.
fn poll_socket(socket: &TcpStream, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
    loop {
        ready!(socket.poll_read_ready(cx))?;
        let mut has_read = false;
        let result = socket.try_io(Interest::READABLE, || {
            let read = socket.try_read_buf(to)?;
            has_read = true;
            if read > 0 && to.remaining() > 0 { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
        });
        match result {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Poll::Ready(Err(error)),
            _ if has_read => return Poll::Ready(Ok(())),
            _ => {}
        }
    }
}

impl State {
    /// Decrypts `records` until `to` is full, and saves the remaining records. Returns true after the peer's
    /// `close_notify`.
    fn decrypt(&mut self, mut records: &[u8], to: &mut ReadBuf<'_>) -> io::Result<bool> {
        while to.remaining() > 0 {
            let mut reader = self.tls.reader();
            match reader.fill_buf() {
                Ok([]) => return Ok(true),
                Ok(contents) => {
                    let length = contents.len().min(to.remaining());
                    to.put_slice(&contents[..length]);
                    reader.consume(length);
                }
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Err(_) if records.is_empty() => break,
                Err(_) => {
                    self.tls.read_tls(&mut records)?;
                    self.tls.process_new_packets().map_err(|error| self.aborted(&error))?;
                }
            }
        }
        self.rest = records.to_vec();
        Ok(false)
    }

    fn aborted(&self, error: &rustls::Error) -> io::Error {
        let error = io::Error::new(io::ErrorKind::ConnectionAborted, explain::connection(error, "`tls.authority`"));
        // In TLS 1.3 a client learns only after the handshake that its certificate was rejected.
        if matches!(self.tls, Connection::Client(_)) {
            warning::dial_failed(None, &error);
        }
        error
    }

    fn send(&mut self, socket: &TcpStream) -> io::Result<()> {
        while self.tls.wants_write() {
            if self.tls.write_tls(&mut NonBlockingWriter(socket))? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }
}

struct NonBlockingWriter<'a>(&'a TcpStream);

impl io::Write for NonBlockingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        // A small reply is one record, and `send` is cheaper in the kernel than `writev`.
        if let [only] = slices { self.0.try_write(only) } else { self.0.try_write_vectored(slices) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.is_tls() { this.poll_receive(cx, to) } else { Pin::new(&mut this.socket).poll_read(cx, to) }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if !this.is_tls() {
            return Pin::new(&mut this.socket).poll_write(cx, bytes);
        }
        this.poll_sending(cx, || this.try_write(bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if !this.is_tls() {
            return Pin::new(&mut this.socket).poll_write_vectored(cx, from);
        }
        this.poll_sending(cx, || this.try_write_vectored(from))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_sending(cx, || self.try_flush())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(session) = self.session() {
            // rustls sends `close_notify` only once, even if this is polled repeatedly.
            session.state.lock().tls.send_close_notify();
        }
        ready!(self.as_mut().poll_flush(cx))?;
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
