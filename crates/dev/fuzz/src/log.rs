//! Fuzzes the log's headers, records and frames, and the writes and entries inside them.

#![no_main]

mod codec;
#[path = "../../../node/src/storage/log/format.rs"]
#[expect(dead_code, reason = "only the node writes segments")]
mod format;

use bytes::Bytes;
use format::{Mark, RECORD_HEADER_BYTES, RecordHeader, RecordKind, SegmentHeader};
use scatter_core::durable::Write;
use scatter_core::entry::Entry;
use scatter_core::group::GroupState;
use scatter_core::ops::{Begin, Decide, Prepare, Resolve, Split};

/// The part of the node's error type that `format` uses.
#[expect(dead_code, reason = "errors are not examined")]
enum LogError {
    Version { found: u32, known: u32 },
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let _ = (SegmentHeader::decode(input), Mark::decode(input), format::frame_body(input));
    for offset in (0..input.len()).step_by(format::ALIGNMENT) {
        assert!(format::record_at(input, offset, 0).is_none_or(|record| record.end > offset));
    }

    let mut segment = [&[0; RECORD_HEADER_BYTES][..], &[RecordKind::Writes.tag()], input].concat();
    RecordHeader { length: input.len() as u32 + 1, chain: 0, tag: 0, sequence: 1, mark: 0 }.write(&mut segment);
    assert!(format::record_at(&segment[..segment.len() - 1], 0, 0).is_none(), "a torn record is accepted");
    let body = Bytes::copy_from_slice(format::record_at(&segment, 0, 0).expect("the record is valid").body);
    codec::check::<Write>(&body);
    codec::check::<Entry>(&body);
    codec::check::<GroupState>(&body);
    codec::check::<Split>(&body);
    codec::check::<Begin>(&body);
    codec::check::<Prepare>(&body);
    codec::check::<Decide>(&body);
    codec::check::<Resolve>(&body);
});
