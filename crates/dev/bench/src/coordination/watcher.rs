//! A watcher of either system, with its own connection.

use bytes::BytesMut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::changes::Received;
use super::client::Target;
use super::{grpc, sse};
use crate::cluster::System;
use crate::error::BoxError;

/// The size of a read starts small, and doubles whenever the data fills it.
const MIN_READ_BYTES: usize = 2 << 10;
const MAX_READ_BYTES: usize = 256 << 10;

/// The client's side of a watch.
pub(super) trait Protocol {
    /// Consumes the complete frames of `input`. Appends to `output` any bytes that the server must get in return.
    fn decode(&mut self, input: &mut BytesMut, output: &mut Vec<u8>, received: &mut Received) -> Result<(), BoxError>;
}

pub(super) struct Watcher {
    socket: TcpStream,
    protocol: Box<dyn Protocol>,
    input: BytesMut,
    read_bytes: usize,
    received: Received,
}

impl Watcher {
    /// Starts a watch and waits for the server's confirmation.
    pub(super) async fn open(target: Target, writers: u16) -> Result<Self, BoxError> {
        let (request, protocol): (_, Box<dyn Protocol>) = match target.system {
            System::Etcd => (grpc::request(), Box::<grpc::Stream>::default()),
            _ => (sse::request(), Box::<sse::Stream>::default()),
        };
        let mut socket = TcpStream::connect(target.endpoint).await?;
        socket.set_nodelay(true)?;
        socket.write_all(&request).await?;
        let received = Received::new(writers);
        let mut watcher = Self { socket, protocol, input: BytesMut::new(), read_bytes: MIN_READ_BYTES, received };
        while !watcher.received.live {
            watcher.read().await?;
        }
        Ok(watcher)
    }

    /// Reads from the socket once. Returns the number of new changes.
    pub(super) async fn read(&mut self) -> Result<usize, BoxError> {
        self.input.reserve(self.read_bytes);
        match self.socket.read_buf(&mut self.input).await? {
            0 => return Err("the server closed a watcher's connection".into()),
            read if read >= self.read_bytes => self.read_bytes = MAX_READ_BYTES.min(read * 2),
            _ => {}
        }
        let (before, mut output) = (self.received.changes, Vec::new());
        self.protocol.decode(&mut self.input, &mut output, &mut self.received)?;
        self.socket.write_all(&output).await?;
        Ok(self.received.changes - before)
    }
}

/// Decodes `bytes` one at a time. Returns the progress and the output.
#[cfg(test)]
pub(super) fn trickle(mut protocol: impl Protocol, bytes: &[u8]) -> Result<(Received, Vec<u8>), BoxError> {
    let (mut input, mut output, mut received) = (BytesMut::new(), Vec::new(), Received::new(1));
    for byte in bytes.chunks(1) {
        input.extend_from_slice(byte);
        protocol.decode(&mut input, &mut output, &mut received)?;
    }
    Ok((received, output))
}
