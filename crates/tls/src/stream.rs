//! A connection, plain or TLS, that is written to at once and from any thread.
//!
//! TLS may take bytes that the socket does not. The stream is then blocked ([`Stream::has_unsent`]): it takes no more, and whoever wrote last sees to
//! it that [`Stream::try_flush`] is called once the socket is writable.

use crate::peer::Peer;
use crate::standing::Place;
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

/// The most bytes of records that one read takes from the socket.
const READ_BYTES: usize = 64 << 10;

thread_local! {
    /// Records on their way from a socket to rustls, which by itself would read 4 KiB at a time. No idle connection keeps it.
    static RECORDS: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// A connection.
pub struct Stream {
    // Dropped before the socket: see `Place`.
    kind: Kind,
    socket: TcpStream,
}

/// A connection on its way to another runtime.
pub struct Detached {
    kind: Kind,
    socket: std::net::TcpStream,
}

enum Kind {
    /// It may hold a token by which its port counts it.
    Plain(Option<Arc<()>>),
    Tls(Box<Session>),
}

struct Session {
    state: Mutex<State>,
    peer: Option<(Peer, Place)>,
}

struct State {
    tls: Connection,
    /// Records that were read, and for whose contents the reader had no room.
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

    pub(crate) fn secured(socket: TcpStream, tls: Connection, peer: Option<(Peer, Place)>) -> Self {
        Self { kind: Kind::Tls(Box::new(Session { state: Mutex::new(State { tls, rest: Vec::new() }), peer })), socket }
    }

    fn session(&self) -> Option<&Session> {
        match &self.kind {
            Kind::Plain(_token) => None,
            Kind::Tls(session) => Some(session),
        }
    }

    /// Whether it is encrypted.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        self.session().is_some()
    }

    /// The other end, if it has shown a certificate.
    #[must_use]
    pub fn peer(&self) -> Option<&Peer> {
        self.session()?.peer.as_ref().map(|(peer, _)| peer)
    }

    /// The socket, for its options and readiness. Bytes go through the stream.
    #[must_use]
    pub const fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Takes it from the runtime that it was made on.
    pub fn detach(self) -> io::Result<Detached> {
        // By a second descriptor: a failure of `into_std` would close the socket before its place is gone.
        let twin = socket2::SockRef::from(&self.socket).try_clone()?;
        let Self { mut kind, socket } = self;
        kind.move_to(&twin);
        drop(socket);
        Ok(Detached { kind, socket: twin.into() })
    }

    /// Whether TLS has taken bytes that the socket has not.
    #[must_use]
    pub fn has_unsent(&self) -> bool {
        self.session().is_some_and(|session| session.state.lock().tls.wants_write())
    }

    /// Hands those to the socket; `WouldBlock` if some are left.
    pub fn try_flush(&self) -> io::Result<()> {
        self.session().map_or(Ok(()), |session| session.state.lock().send(&self.socket))
    }

    /// Writes what is taken at once; `WouldBlock` if nothing is.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_tls() { self.try_write_vectored(&[IoSlice::new(bytes)]) } else { self.socket.try_write(bytes) }
    }

    /// The same from several places.
    pub fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let Some(session) = self.session() else { return self.socket.try_write_vectored(slices) };
        let mut state = session.state.lock();
        state.send(&self.socket)?;
        let taken = state.tls.writer().write_vectored(slices)?;
        // The bytes are taken whatever the socket says, and it will say the same to the next attempt.
        drop(state.send(&self.socket));
        Ok(taken)
    }

    /// Reads into the spare room of a buffer; zero at the end. Nothing is lost if the future is dropped. One task reads.
    pub async fn receive(&self, buffer: &mut bytes::BytesMut) -> io::Result<usize> {
        poll_fn(|cx| {
            // SAFETY: `ReadBuf` never writes uninitialised bytes, and tells how many it has filled.
            let mut room = ReadBuf::uninit(unsafe { buffer.chunk_mut().as_uninit_slice_mut() });
            ready!(self.poll_receive(cx, &mut room))?;
            let length = room.filled().len();
            // SAFETY: so many are filled.
            unsafe { buffer.advance_mut(length) };
            Poll::Ready(Ok(length))
        })
        .await
    }

    fn poll_receive(&self, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Some(session) = self.session() else { return poll_socket(&self.socket, cx, to) };
        let before = to.filled().len();
        loop {
            if session.peer.as_ref().is_some_and(|(_, place)| place.is_cut()) {
                let why = "the other side's certificate is no longer trusted (revoked, or root removed); reissue it";
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, why)));
            }
            let mut state = session.state.lock();
            let rest = std::mem::take(&mut state.rest);
            let is_over = state.decrypt(&rest, to)?;
            if is_over || to.filled().len() > before || to.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }
            let is_over = ready!(RECORDS.with_borrow_mut(|records| {
                let mut records = ReadBuf::new(records);
                ready!(poll_socket(&self.socket, cx, &mut records))?;
                // Frames and HTTP tell by themselves whether they are whole, so an end without TLS's own notice is an end.
                Poll::Ready(if records.filled().is_empty() { Ok(true) } else { state.decrypt(records.filled(), to) })
            }))?;
            if is_over || to.filled().len() > before {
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
            && let Some((_, place)) = &mut session.peer
        {
            place.move_to(std::os::fd::AsRawFd::as_raw_fd(socket));
        }
    }
}

impl Detached {
    /// Gives it to the runtime that calls.
    pub fn attach(self) -> io::Result<Stream> {
        let socket = TcpStream::from_std(self.socket.try_clone()?)?;
        let Self { mut kind, socket: earlier } = self;
        kind.move_to(&socket2::SockRef::from(&socket));
        drop(earlier);
        Ok(Stream { kind, socket })
    }
}

/// Reads once. A short read has emptied the socket, which spares the system call that would say so.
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
    /// Turns records into contents as far as there is room, and keeps the rest. True once the other side has said that it ends.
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
            if self.tls.write_tls(&mut AtOnce(socket))? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }
}

struct AtOnce<'a>(&'a TcpStream);

impl io::Write for AtOnce<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(slices)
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
            // It is sent once, however often this is called.
            session.state.lock().tls.send_close_notify();
        }
        ready!(self.as_mut().poll_flush(cx))?;
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
