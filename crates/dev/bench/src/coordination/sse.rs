//! Scatter's watch: server-sent events in a chunked HTTP/1.1 response.

use std::io::BufRead as _;

use bytes::{Buf as _, BytesMut};

use super::changes::{PREFIX, Received};
use super::watcher::Protocol;
use crate::error::BoxError;

pub(super) fn request() -> Vec<u8> {
    format!("GET /v1/watch?prefix={PREFIX}&from=now HTTP/1.1\r\nhost: localhost\r\n\r\n").into()
}

#[derive(Default)]
pub(super) struct Stream {
    in_body: bool,
    /// The part of the body after its last complete line.
    body: BytesMut,
}

impl Protocol for Stream {
    fn decode(&mut self, input: &mut BytesMut, _: &mut Vec<u8>, received: &mut Received) -> Result<(), BoxError> {
        if !self.in_body {
            let Some(end) = input.windows(4).position(|bytes| bytes == b"\r\n\r\n") else { return Ok(()) };
            if !input.starts_with(b"HTTP/1.1 200") {
                return Err(format!("the watch was rejected: {}", input.escape_ascii()).into());
            }
            input.advance(end + 4);
            self.in_body = true;
        }
        while let Some(line) = first_line(input) {
            let size = u32::from_str_radix(std::str::from_utf8(line.trim_ascii())?, 16)? as usize;
            let Some(chunk) = input[line.len()..].get(..size + 2) else { break };
            if size == 0 {
                return Err("the watch ended".into());
            }
            self.body.extend_from_slice(&chunk[..size]);
            input.advance(line.len() + chunk.len());
            self.read_lines(received)?;
        }
        Ok(())
    }
}

impl Stream {
    fn read_lines(&mut self, received: &mut Received) -> Result<(), BoxError> {
        while let Some(line) = first_line(&self.body) {
            match line.strip_prefix(b"event:").map(<[u8]>::trim_ascii) {
                Some(b"live") => received.live = true,
                Some(b"changes" | b"progress") => {}
                Some(other) => return Err(format!("a watcher got the event `{}`", other.escape_ascii()).into()),
                None => received.scan(line)?,
            }
            self.body.advance(line.len());
        }
        Ok(())
    }
}

/// Returns the first line with its ending, if it is complete.
fn first_line(bytes: &[u8]) -> Option<&[u8]> {
    let mut rest = bytes;
    Some(&bytes[..rest.skip_until(b'\n').ok()?]).filter(|line| line.ends_with(b"\n"))
}

#[cfg(test)]
mod tests {
    use super::super::changes::value;
    use super::super::watcher::trickle;
    use super::*;

    fn decode(body: &str) -> Result<Received, BoxError> {
        let mut response = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n".to_vec();
        for chunk in body.as_bytes().chunks(27) {
            response.extend([format!("{:X}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
        }
        Ok(trickle(Stream::default(), &response)?.0)
    }

    #[test]
    fn events_may_span_chunks_and_reads() {
        let body = format!("event: live\n\n:\nevent: changes\ndata: \"{}\"\n\n", value(0, 0).escape_ascii());
        let received = decode(&body).unwrap();
        assert_eq!((received.live, received.changes), (true, 1));
    }

    #[test]
    fn a_reset_is_an_error() {
        assert_eq!(decode("event: reset\n\n").err().unwrap().to_string(), "a watcher got the event `reset`");
    }
}
