//! Estimates the disk space of a snapshot from its first chunk. The estimate needs nothing from the sender but the
//! group's counters, so any release can be the sender.

use crate::group::{IDEMPOTENCY_RECORD_BYTES, SnapshotHeader};

/// The typical stored size of a key's metadata and of a lane.
const KEY_BYTES: u64 = 32;
const LANE_BYTES: u64 = 48;

/// The store compresses blocks of about this size.
const BLOCK_BYTES: usize = 8 << 10;

/// The maximum number of blocks that are sampled.
const MAX_SAMPLED_BLOCKS: usize = 16;

/// The compression replaces a repetition of at least `MIN_MATCH_BYTES` with a reference of `REFERENCE_BYTES`.
const MIN_MATCH_BYTES: usize = 4;
const REFERENCE_BYTES: usize = 3;

/// Returns the uncompressed size of a snapshot.
pub(super) fn uncompressed_bytes(header: &SnapshotHeader) -> u64 {
    let parts = [
        (header.state.bytes, 1),
        (header.state.keys, KEY_BYTES),
        (header.lanes, LANE_BYTES),
        (header.idempotency_records, IDEMPOTENCY_RECORD_BYTES),
    ];
    // An estimated counter can wrap below zero.
    let counted = parts.into_iter().filter(|(count, _)| count.cast_signed() > 0);
    counted.map(|(count, bytes)| count.saturating_mul(bytes)).fold(0, u64::saturating_add)
}

/// Returns the stored size of `bytes` bytes that compress as well as `sample` does.
pub(super) fn compressed_bytes(bytes: u64, sample: &[u8]) -> u64 {
    let blocks = sample.chunks(BLOCK_BYTES).step_by(sample.len() / (BLOCK_BYTES * MAX_SAMPLED_BLOCKS) + 1);
    let (stored, raw) = blocks.fold((0, 0), |(stored, raw), block| (stored + block_bytes(block), raw + block.len()));
    scale(bytes, stored as u64, raw as u64)
}

/// Returns `bytes * part / whole`.
pub(super) fn scale(bytes: u64, part: u64, whole: u64) -> u64 {
    u64::try_from(u128::from(bytes) * u128::from(part) / u128::from(whole.max(1))).unwrap_or(u64::MAX)
}

/// Returns the size of a block after its repetitions are replaced with references.
fn block_bytes(block: &[u8]) -> usize {
    let (mut seen, mut at, mut saved) = ([None; 1 << 12], 0, 0);
    while let Some(word) = block[at..].first_chunk::<MIN_MATCH_BYTES>() {
        let hash = u32::from_le_bytes(*word).wrapping_mul(0x9e37_79b1) >> 20;
        let common = |earlier: usize| block[earlier..].iter().zip(&block[at..]).take_while(|(a, b)| a == b).count();
        let length = seen[hash as usize].replace(at).map(common).filter(|length| *length >= MIN_MATCH_BYTES);
        saved += length.map_or(0, |length| length - REFERENCE_BYTES);
        at += length.unwrap_or(1);
    }
    block.len() - saved
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repetitions_lower_the_estimate() {
        let mut rng = crate::rng::Rng::new(1);
        let random: Vec<u8> = (0..1 << 17).flat_map(|_| rng.next().to_le_bytes()).collect();
        let half: Vec<u8> = random.chunks(500).flat_map(|value| [value, &[0; 500][..]].concat()).collect();
        for (sample, expected) in [(random, 990..=1000), (half, 490..=530), (vec![7; 1 << 20], 0..=10)] {
            let estimate = compressed_bytes(1000, &sample);
            assert!(expected.contains(&estimate), "{estimate} is not in {expected:?}");
        }
    }
}
