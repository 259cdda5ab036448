//! Tells a record with a flipped bit from a torn record, for the records that the durable mark does not cover.
//!
//! A torn write lacks whole sectors, so it is usually far from any valid record. A record that one flip makes valid,
//! and that has no blank sector, was written completely and may have been acknowledged.

use super::format::{RECORD_HEADER_BYTES, RecordKind, frames_are_valid, record_at, record_crc, u32_at, u64_at};

/// The generator of CRC-32, with the lowest power in the highest bit.
const POLYNOMIAL: u32 = 0xedb8_8320;

/// A write that is torn within this many bytes of a record's end can lack just one bit. The limit is low, because each
/// byte adds a chance of 2^-29 that a torn record is mistaken for a correctable one.
const CORRECTABLE_BYTES: usize = 32;

/// The smallest unit that a disk writes.
const SECTOR_BYTES: usize = 512;

/// The header fields that the log's next record must have.
#[derive(Clone, Copy)]
pub(super) struct Expected {
    pub(super) chain: u32,
    pub(super) tag: u32,
    pub(super) sequence: u64,
}

/// The state of an invalid record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Finding {
    /// No single flip makes the record valid, or a blank sector explains the damage too.
    Torn,
    /// One of the last bits was wrong, and has been corrected. A torn write and corruption both explain that, and the
    /// complete record is right in either case.
    Corrected,
    /// Another bit is wrong. It stays wrong, because the checksum of a large record locates it too unreliably.
    Flipped,
}

/// Examines the invalid record at `offset` in `segment`.
pub(super) fn examine(segment: &mut [u8], offset: usize, expected: Expected) -> Finding {
    let bytes = &mut segment[offset..];
    if bytes.len() <= RECORD_HEADER_BYTES || distance(bytes, expected) > 1 {
        return Finding::Torn;
    }
    let length = u32_at(bytes, 0) as usize;
    // A wrong length changes the bytes that the checksum covers, so each of its bits is tried.
    for bit in (0..u32::BITS as usize).chain(locate(bytes, length)) {
        flip(bytes, bit);
        let is_valid = distance(bytes, expected) == 0
            && record_at(bytes, 0, expected.tag)
                .is_some_and(|record| record.kind != RecordKind::Writes || frames_are_valid(record.body));
        if is_valid && bit / 8 >= RECORD_HEADER_BYTES + length.saturating_sub(CORRECTABLE_BYTES) {
            return Finding::Corrected;
        }
        let body_bytes = u32_at(bytes, 0) as usize;
        flip(bytes, bit);
        if is_valid {
            let record = &bytes[..RECORD_HEADER_BYTES + body_bytes];
            return if may_lack_sector(record, offset, bit / 8) { Finding::Torn } else { Finding::Flipped };
        }
    }
    Finding::Torn
}

/// Returns true if a sector of `record`, which starts at `offset` in its segment, looks unwritten. Such a sector may
/// have held just one set bit, or the checksum may point to a bit by chance.
///
/// A few zeros at either end are common, so a part of a sector counts only if it contains the byte `wrong`.
fn may_lack_sector(record: &[u8], offset: usize, wrong: usize) -> bool {
    let (first, rest) = record.split_at((SECTOR_BYTES - offset % SECTOR_BYTES).min(record.len()));
    let wrong_sector = (offset % SECTOR_BYTES + wrong) / SECTOR_BYTES;
    let mut sectors = std::iter::once(first).chain(rest.chunks(SECTOR_BYTES)).enumerate();
    sectors.any(|(index, part)| (part.len() == SECTOR_BYTES || index == wrong_sector) && part.iter().all(|it| *it == 0))
}

fn flip(bytes: &mut [u8], bit: usize) {
    bytes[bit / 8] ^= 1 << (bit % 8);
}

/// Returns the number of bits in which the header differs from the expected one.
fn distance(record: &[u8], expected: Expected) -> u32 {
    (u32_at(record, 8) ^ expected.chain).count_ones()
        + (u32_at(record, 12) ^ expected.tag).count_ones()
        + (u64_at(record, 16) ^ expected.sequence).count_ones()
}

/// Returns the bit after the length field whose flip would explain the wrong checksum.
fn locate(bytes: &[u8], length: usize) -> Option<usize> {
    let record = bytes.get(..RECORD_HEADER_BYTES.checked_add(length)?)?;
    let difference = record_crc(record, length) ^ u32_at(record, 4);
    if difference.is_power_of_two() {
        return Some(4 * 8 + difference.trailing_zeros() as usize);
    }
    // A CRC is linear, so the effect of a flip depends only on its distance from the end.
    let mut effect = 1_u32;
    (8 * 8..record.len() * 8).rev().find(|_| {
        effect = (effect >> 1) ^ ((effect & 1) * POLYNOMIAL);
        effect == difference
    })
}
