//! The send buffer for replies to one client. Small replies are batched into frames. Large scan pages and values are
//! sent without a copy.

use crate::frame::{FrameBatch, FrameError, HEADER_BYTES, LARGE_BYTES};
use crate::reply::{ClientReply, ReplyBody};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use scatter_protocol::codec::Encode;
use std::collections::VecDeque;
use std::io::IoSlice;

/// The offset of a scan page's rows in the frame: after the request ID, the reply's tag, `keys_only` and the rows'
/// length.
const ROWS_OFFSET: usize = HEADER_BYTES + 8 + 1 + 1 + 4;

/// The offset of a value in the frame: after the request ID, two tags, the version, the time and the value's length.
const VALUE_OFFSET: usize = HEADER_BYTES + 8 + 1 + 1 + 8 + 8 + 4;

/// The maximum number of buffers in one vectored write.
const MAX_IO_SLICES: usize = 16;

/// Encoded replies that are queued for the next write.
#[derive(Debug)]
pub struct ReplyQueue {
    /// Complete frames that must be sent before `batch`.
    earlier: WriteBuffers,
    batch: FrameBatch,
    limit: usize,
}

impl ReplyQueue {
    /// Creates an empty queue whose frames have at most `limit` bytes.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self { earlier: WriteBuffers::default(), batch: FrameBatch::new(limit), limit }
    }

    /// Returns the number of queued bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.earlier.bytes() + self.batch.len()
    }

    /// Adds a reply. If the reply alone exceeds the frame size limit, returns an error and leaves the queue unchanged.
    pub fn push(&mut self, mut reply: ClientReply) -> Result<(), FrameError> {
        let (large, at) = match &mut reply.body {
            ReplyBody::Page { page, .. } if page.rows.bytes() >= LARGE_BYTES => (page.rows.take_packed(), ROWS_OFFSET),
            ReplyBody::Value { found: Some(found), .. } if found.value.len() >= LARGE_BYTES => {
                (std::mem::take(&mut found.value), VALUE_OFFSET)
            }
            _ => return self.batch.push(&reply),
        };
        let mut head = BytesMut::with_capacity(256);
        head.put_u32_le(0);
        reply.encode(&mut head);
        let length = head.len() - HEADER_BYTES + large.len();
        let announced = u32::try_from(length).ok().filter(|_| length <= self.limit);
        let announced = announced.ok_or(FrameError::TooLong { length, limit: self.limit })?;
        head[..HEADER_BYTES].copy_from_slice(&announced.to_le_bytes());
        head[at - 4..at].copy_from_slice(&(large.len() as u32).to_le_bytes());
        let tail = head.split_off(at);
        for part in [self.batch.take().freeze(), head.freeze(), large, tail.freeze()] {
            self.earlier.push(part);
        }
        Ok(())
    }

    /// Takes all queued replies as complete frames.
    pub fn take(&mut self) -> WriteBuffers {
        WriteBuffers { last: self.batch.take(), ..std::mem::take(&mut self.earlier) }
    }
}

/// A chain of buffers that have yet to be written to the socket.
#[derive(Debug, Default)]
pub struct WriteBuffers {
    /// The buffers before `last`. None is empty.
    parts: VecDeque<Bytes>,
    part_bytes: usize,
    last: BytesMut,
}

impl WriteBuffers {
    /// Returns the number of unwritten bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.part_bytes + self.last.len()
    }

    /// Passes the first buffers to `write`, and consumes the bytes that it reports as written.
    pub fn write(&mut self, write: impl FnOnce(&[IoSlice<'_>]) -> std::io::Result<usize>) -> std::io::Result<usize> {
        let mut slices = [IoSlice::new(&[]); MAX_IO_SLICES];
        let parts = self.parts.iter().map(|part| &part[..]).chain([&self.last[..]]);
        let count = slices.iter_mut().zip(parts).map(|(slice, part)| *slice = IoSlice::new(part)).count();
        let written = write(&slices[..count])?;
        self.advance(written);
        Ok(written)
    }

    fn push(&mut self, part: Bytes) {
        if !part.is_empty() {
            self.part_bytes += part.len();
            self.parts.push_back(part);
        }
    }

    fn advance(&mut self, mut written: usize) {
        while let Some(part) = self.parts.front_mut().filter(|_| written > 0) {
            let of_part = written.min(part.len());
            part.advance(of_part);
            if part.is_empty() {
                self.parts.pop_front();
            }
            self.part_bytes -= of_part;
            written -= of_part;
        }
        self.last.advance(written);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{FrameBuffer, decode_batch};
    use crate::reply::{Epoch, ReadSource};
    use proptest::prelude::*;
    use scatter_protocol::attributes::Attributes;
    use scatter_protocol::command::Found;
    use scatter_protocol::scan::{Page, RowsBuilder, Scan};
    use scatter_protocol::time::LogTime;
    use scatter_protocol::types::{GroupId, RequestId, Version};

    const LIMIT: usize = 300_000;

    fn page(id: usize, bytes: usize) -> ClientReply {
        let mut rows = RowsBuilder::new(false);
        rows.push(b"key", Version(1), LogTime(2), None, &vec![id as u8; bytes]);
        let page = Page { rows: rows.finish(), rest: id.is_multiple_of(2).then(Scan::all) };
        let (group, epoch, path) = (GroupId(3), Epoch::default(), ReadSource::Quorum);
        ClientReply {
            id: RequestId(id as u64),
            body: ReplyBody::Page { page, group, epoch, path, staleness_ms: Some(4) },
        }
    }

    fn value(id: usize, bytes: usize) -> ClientReply {
        let found = Some(Found { version: Version(1), modified: LogTime(2), value: vec![id as u8; bytes].into() });
        let (group, epoch, path) = (GroupId(3), Epoch::default(), ReadSource::Quorum);
        let attributes = Attributes::new(None, vec![7; id % 3].into(), None);
        let body = ReplyBody::Value { found, attributes, group, epoch, path, staleness_ms: Some(4), stamp: Version(5) };
        ClientReply { id: RequestId(id as u64), body }
    }

    proptest! {
        #[test]
        fn replies_round_trip_across_partial_writes(
            sizes in prop::collection::vec(prop_oneof![0..300_usize, 60_000..400_000_usize], 0..16),
            step in prop_oneof![1_000..5_000_usize, Just(usize::MAX)],
            is_trusted: bool,
        ) {
            let (mut replies, mut expected) = (ReplyQueue::new(LIMIT), Vec::new());
            for reply in sizes.iter().enumerate().map(|(id, bytes)| [page, value][bytes % 2](id, *bytes)) {
                let fits = reply.to_bytes().len() <= LIMIT;
                prop_assert_eq!(replies.push(reply.clone()).is_ok(), fits);
                expected.extend(fits.then_some(reply));
            }
            let (mut left, mut unsent) = (replies.bytes(), replies.take());
            let (mut buffer, mut read) = (FrameBuffer::new(LIMIT), Vec::new());
            if is_trusted {
                buffer.trust();
            }
            while unsent.bytes() > 0 {
                let written = unsent.write(|slices| {
                    Ok(slices.iter().fold(0, |taken, slice| {
                        let piece = &slice[..slice.len().min(step - taken)];
                        buffer.space().extend_from_slice(piece);
                        taken + piece.len()
                    }))
                });
                left -= written.expect("a write to memory succeeds");
                while let Some(frame) = buffer.next_frame().expect("valid") {
                    read.extend(decode_batch::<ClientReply>(frame).expect("valid"));
                }
            }
            prop_assert!(read == expected);
            prop_assert_eq!((left, replies.bytes(), buffer.is_empty()), (0, 0, true));
        }
    }
}
