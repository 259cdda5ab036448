//! The connection handshake, over any byte stream. The caller must apply a timeout.

use crate::frame::{Frame, FrameBuffer, FrameError, HANDSHAKE_FRAME_LIMIT, Versions};
use crate::hello::{Hello, HelloReply, Identity, Refused, RefusedReason, decode_extensible};
use bytes::{Bytes, BytesMut};
use scatter_protocol::codec::Encode;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// An error during the handshake.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The connection failed or closed.
    #[error("the connection failed during the handshake: {0}")]
    Io(#[from] io::Error),
    /// The peer violated the protocol or has no wire version in common with this side.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The peer rejected the connection.
    #[error("refused: {0}")]
    Refused(Refused),
}

/// The result of a successful handshake, on the connecting side.
#[derive(Debug)]
pub struct Established {
    /// The identity of the accepting node.
    pub identity: Identity,
    /// The negotiated wire version.
    pub version: u16,
    /// Any bytes received after the handshake.
    pub buffer: FrameBuffer,
}

/// An incoming handshake that has yet to be accepted or rejected.
#[derive(Debug)]
pub struct IncomingHandshake {
    /// The first frame from the connecting side.
    pub hello: Hello,
    /// The negotiated wire version.
    pub version: u16,
    /// Any bytes received after the hello.
    pub buffer: FrameBuffer,
}

/// Performs the handshake on the connecting side: sends `hello` and reads the reply.
pub async fn connect<S>(stream: &mut S, hello: &Hello) -> Result<Established, HandshakeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    stream.write_all(&with_preamble(Versions::OURS, hello)).await?;
    stream.flush().await?;
    let mut buffer = FrameBuffer::new(HANDSHAKE_FRAME_LIMIT);
    let theirs = read_preamble(stream, &mut buffer).await?;
    match decode_extensible(read_frame(stream, &mut buffer).await?).map_err(FrameError::from)? {
        HelloReply::Welcome { identity } => {
            Ok(Established { identity, version: Versions::OURS.agree(theirs)?, buffer })
        }
        HelloReply::Refused { refused } => Err(HandshakeError::Refused(refused)),
    }
}

/// Reads the preamble and hello of an incoming connection. A peer that sends the wrong magic gets no reply. An
/// unsupported version or a malformed hello is rejected with the reason.
pub async fn accept<S>(stream: &mut S) -> Result<IncomingHandshake, HandshakeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut buffer = FrameBuffer::new(HANDSHAKE_FRAME_LIMIT);
    let theirs = read_preamble(stream, &mut buffer).await?;
    let version = match Versions::OURS.agree(theirs) {
        Ok(version) => version,
        Err(error) => return Err(reject_with_error(stream, RefusedReason::Version, error).await),
    };
    let hello = match read_frame(stream, &mut buffer).await {
        Ok(frame) => decode_extensible(frame).map_err(FrameError::from),
        Err(HandshakeError::Frame(error)) => Err(error),
        Err(error) => return Err(error),
    };
    match hello {
        Ok(hello) => Ok(IncomingHandshake { hello, version, buffer }),
        Err(error) => Err(reject_with_error(stream, RefusedReason::Malformed, error).await),
    }
}

/// Accepts the connection by sending this node's identity.
pub async fn welcome<S>(stream: &mut S, identity: Identity) -> io::Result<()>
where
    S: AsyncWrite + Unpin,
{
    stream.write_all(&with_preamble(Versions::OURS, &HelloReply::Welcome { identity })).await?;
    stream.flush().await
}

/// Rejects the connection, then reads until the peer disconnects or has sent too much. Closing a socket with unread
/// data would reset the connection and could discard the rejection.
pub async fn reject<S>(stream: &mut S, refused: Refused) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    stream.write_all(&with_preamble(Versions::OURS, &HelloReply::Refused { refused })).await?;
    stream.shutdown().await?;
    let mut ignored = [0; 1024];
    let mut left = HANDSHAKE_FRAME_LIMIT * 2;
    while left > 0 {
        match stream.read(&mut ignored).await? {
            0 => break,
            read => left = left.saturating_sub(read),
        }
    }
    Ok(())
}

/// Concatenates the preamble and the first frame, so that they take one write.
fn with_preamble(versions: Versions, first: &impl Encode) -> Bytes {
    let mut bytes = BytesMut::from(&versions.preamble()[..]);
    bytes.extend_from_slice(&Frame::encode(first).to_bytes());
    bytes.freeze()
}

async fn reject_with_error<S>(stream: &mut S, reason: RefusedReason, error: FrameError) -> HandshakeError
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    match reject(stream, Refused::new(reason, error.to_string())).await {
        Ok(()) | Err(_) => error.into(),
    }
}

async fn read_preamble<S>(stream: &mut S, buffer: &mut FrameBuffer) -> Result<Versions, HandshakeError>
where
    S: AsyncRead + Unpin,
{
    loop {
        if let Some(versions) = buffer.preamble()? {
            return Ok(versions);
        }
        fill(stream, buffer).await?;
    }
}

async fn read_frame<S>(stream: &mut S, buffer: &mut FrameBuffer) -> Result<Bytes, HandshakeError>
where
    S: AsyncRead + Unpin,
{
    loop {
        if let Some(frame) = buffer.next_frame()? {
            return Ok(frame);
        }
        fill(stream, buffer).await?;
    }
}

async fn fill<S>(stream: &mut S, buffer: &mut FrameBuffer) -> io::Result<()>
where
    S: AsyncRead + Unpin,
{
    if stream.read_buf(buffer.space()).await? == 0 {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the other side closed the connection"));
    }
    Ok(())
}
