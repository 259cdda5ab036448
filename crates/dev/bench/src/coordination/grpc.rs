//! etcd's watch: one gRPC call on an HTTP/2 connection (RFC 9113).
//!
//! The load generator shares the cores with the servers, so the cost of a gRPC library would count against etcd.

use bytes::{Buf as _, BytesMut};
use prost::Message as _;

use super::changes::{PREFIX, PREFIX_END, Received};
use super::watcher::Protocol;
use crate::error::BoxError;
use crate::etcd::RangeRequest;

const FRAME_HEAD_BYTES: usize = 9;
const MESSAGE_HEAD_BYTES: usize = 5;

// Frame types.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

// Frame flags.
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

// Stream IDs.
const CONNECTION: u32 = 0;
const CALL: u32 = 1;

/// The flow control window. It is so large that only TCP slows the server down.
const WINDOW_BYTES: u32 = 1 << 30;

#[derive(Clone, PartialEq, prost::Message)]
struct WatchRequest {
    /// A `WatchCreateRequest` names its range with the same fields as a `RangeRequest`.
    #[prost(message, required, tag = "1")]
    create: RangeRequest,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WatchResponse {
    #[prost(bool, tag = "3")]
    created: bool,
    #[prost(bool, tag = "4")]
    canceled: bool,
}

pub(super) fn request() -> Vec<u8> {
    let mut headers = Vec::new();
    for (name, value) in [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/etcdserverpb.Watch/Watch"),
        (":authority", "localhost"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ] {
        // HPACK's literal field without indexing.
        headers.extend([&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat());
    }
    let watch = WatchRequest { create: RangeRequest { key: PREFIX.into(), range_end: PREFIX_END.into() } };
    [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(SETTINGS, 0, CONNECTION, &[]),
        frame(HEADERS, END_HEADERS, CALL, &headers),
        window_updates(WINDOW_BYTES),
        frame(DATA, 0, CALL, &message(&watch.encode_to_vec())),
    ]
    .concat()
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

fn message(body: &[u8]) -> Vec<u8> {
    [&[0][..], &(body.len() as u32).to_be_bytes(), body].concat()
}

fn window_updates(bytes: u32) -> Vec<u8> {
    [CONNECTION, CALL].map(|stream| frame(WINDOW_UPDATE, 0, stream, &bytes.to_be_bytes())).concat()
}

#[derive(Default)]
pub(super) struct Stream {
    /// The part of the body after its last complete message.
    body: BytesMut,
    used_window: u32,
}

impl Protocol for Stream {
    fn decode(&mut self, input: &mut BytesMut, output: &mut Vec<u8>, received: &mut Received) -> Result<(), BoxError> {
        while let Some((mut head, rest)) = input.split_at_checked(FRAME_HEAD_BYTES) {
            let (length, kind, flags) = (head.get_uint(3) as usize, head.get_u8(), head.get_u8());
            let Some(payload) = rest.get(..length) else { break };
            match kind {
                DATA => {
                    self.used_window += length as u32;
                    self.body.extend_from_slice(payload);
                    self.read_messages(received)?;
                }
                SETTINGS if flags & ACK == 0 => output.extend(frame(SETTINGS, ACK, CONNECTION, &[])),
                PING if flags & ACK == 0 => output.extend(frame(PING, ACK, CONNECTION, payload)),
                HEADERS if flags & END_STREAM == 0 => {}
                HEADERS | RST_STREAM | GOAWAY => return Err("the watch ended".into()),
                _ => {}
            }
            input.advance(FRAME_HEAD_BYTES + length);
        }
        if self.used_window > WINDOW_BYTES / 2 {
            output.extend(window_updates(std::mem::take(&mut self.used_window)));
        }
        Ok(())
    }
}

impl Stream {
    fn read_messages(&mut self, received: &mut Received) -> Result<(), BoxError> {
        while let Some((head, rest)) = self.body.split_at_checked(MESSAGE_HEAD_BYTES) {
            let Some(message) = rest.get(..(&head[1..]).get_u32() as usize) else { break };
            let before = received.changes;
            received.scan(message)?;
            if received.changes == before {
                let response = WatchResponse::decode(message)?;
                if response.canceled {
                    return Err("etcd cancelled the watch".into());
                }
                received.live |= response.created;
            }
            self.body.advance(MESSAGE_HEAD_BYTES + message.len());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::changes::value;
    use super::super::watcher::trickle;
    use super::*;

    fn confirmation(canceled: bool) -> Vec<u8> {
        message(&WatchResponse { created: true, canceled }.encode_to_vec())
    }

    #[test]
    fn messages_may_span_frames_and_reads() {
        let body = [confirmation(false), message(&value(0, 0))].concat();
        let mut frames: Vec<_> = body.chunks(27).map(|chunk| frame(DATA, 0, CALL, chunk)).collect();
        frames.insert(1, frame(PING, 0, CONNECTION, b"12345678"));
        let (received, output) = trickle(Stream::default(), &frames.concat()).unwrap();
        assert_eq!((received.live, received.changes), (true, 1));
        assert_eq!(output, b"\0\0\x08\x06\x01\0\0\0\x0012345678");
    }

    #[test]
    fn a_cancellation_is_an_error() {
        assert!(trickle(Stream::default(), &frame(DATA, 0, CALL, &confirmation(true))).is_err());
    }
}
