//! Fuzzes the framing of the peer port, and the messages inside frames.

#![no_main]

mod codec;

use bytes::Bytes;
use scatter_core::command::Command;
use scatter_core::message::PeerMessage;
use scatter_core::txn::TxnCommand;
use scatter_wire::frame::decode_batch;
use scatter_wire::{ClientReply, ClientRequest, DEFAULT_FRAME_LIMIT, FrameBuffer, FrameError, Hello, HelloReply};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    assert_eq!(frames(input, 3), frames(input, usize::MAX), "the frames depend on the size of the reads");
    let input = Bytes::copy_from_slice(input);
    codec::check::<Hello>(&input);
    codec::check::<HelloReply>(&input);
    codec::check::<PeerMessage>(&input);
    codec::check::<ClientRequest>(&input);
    codec::check::<ClientReply>(&input);
    codec::check::<Command>(&input);
    codec::check::<TxnCommand>(&input);
    drop(decode_batch::<ClientRequest>(input.clone()));
    drop(decode_batch::<ClientReply>(input));
});

fn frames(stream: &[u8], read_bytes: usize) -> Result<Vec<Bytes>, FrameError> {
    let (mut buffer, mut frames) = (FrameBuffer::new(DEFAULT_FRAME_LIMIT), Vec::new());
    for read in stream.chunks(read_bytes) {
        buffer.space().extend_from_slice(read);
        buffer.filled(read.len());
        while let Some(frame) = buffer.next_frame()? {
            frames.push(frame);
        }
    }
    Ok(frames)
}
