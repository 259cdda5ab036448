//! An HTTP connection that can also stop halfway through a request.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::response::parse_head;

const READ_BYTES: usize = 64 << 10;

pub(super) struct Connection {
    socket: TcpStream,
    buffer: Vec<u8>,
}

impl Connection {
    pub(super) async fn open(to: SocketAddr) -> io::Result<Self> {
        let socket = TcpStream::connect(to).await?;
        socket.set_nodelay(true)?;
        Ok(Self { socket, buffer: Vec::with_capacity(READ_BYTES) })
    }

    /// Sends a request that declares a body of `length` bytes, even if `body` is shorter. Each line of `headers` ends
    /// with CRLF.
    pub(super) async fn send(&mut self, line: &str, headers: &str, length: usize, body: &[u8]) -> io::Result<()> {
        let head = format!("{line} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n{headers}\r\n");
        self.socket.write_all_buf(&mut bytes::Buf::chain(head.as_bytes(), body)).await
    }

    /// Sends a whole request, and receives its reply.
    pub(super) async fn request(&mut self, line: &str, headers: &str, body: &[u8]) -> io::Result<String> {
        self.send(line, headers, body.len(), body).await?;
        self.receive().await
    }

    /// Reads a reply and returns its ETag, which may be empty. Any status but 200 and 201 is an error.
    async fn receive(&mut self) -> io::Result<String> {
        self.buffer.clear();
        let head = loop {
            self.read().await?;
            if let Some(head) = parse_head(&self.buffer).map_err(io::Error::other)? {
                break head;
            }
        };
        let text = String::from_utf8_lossy(&self.buffer[..head.head_bytes]);
        let tag = text.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap_or_default().to_owned();
        let mut received = self.buffer.len() - head.head_bytes;
        while (received as u64) < head.body_bytes {
            self.buffer.clear();
            received += self.read().await?;
        }
        match head.status {
            200 | 201 => Ok(tag),
            status => Err(io::Error::other(format!("status {status}"))),
        }
    }

    async fn read(&mut self) -> io::Result<usize> {
        match self.socket.read_buf(&mut self.buffer).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            read => Ok(read),
        }
    }
}
