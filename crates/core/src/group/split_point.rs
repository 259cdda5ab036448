//! Finds the split point that halves a group's data.

use super::layout::{self, Keyspace};
use super::tablets::TabletMap;
use crate::ring::{KeyRange, Position};
use crate::store::{Read, StoreError, Visit};
use bytes::Bytes;

/// The length in bytes of the position prefix that `key_at_offset` finds by binary search.
const SEARCH_PREFIX_BYTES: usize = 32;

/// Returns the position that halves the bytes of a range, or `None` if the range has fewer than two keys.
///
/// With at most `max_keys` keys, a scan gives the exact position. Otherwise the first usable choice is taken:
///
/// 1. The position given by the store's size estimates.
/// 2. The middle of the hash range, because partitions are spread evenly over the ring.
/// 3. The position where the scan stopped, if the range is within one partition.
pub fn find_split_point(
    read: &impl Read,
    tablets: &TabletMap,
    range: &KeyRange,
    max_keys: usize,
) -> Result<Option<Position>, StoreError> {
    let mut seen: Vec<(Position, usize)> = Vec::new();
    layout::walk(read, tablets, Keyspace::Values, None, &mut |rest, value| {
        seen.push((Position(Bytes::copy_from_slice(rest)), rest.len() + value.len()));
        if seen.len() > max_keys { Visit::Stop } else { Visit::Continue }
    })?;
    let inside = |position: &Position| *position != range.start && range.contains(position);
    if seen.len() > max_keys {
        if let Some(found) = middle_by_estimates(read, tablets)?.filter(inside) {
            return Ok(Some(found));
        }
        let even = middle_by_hash(range).filter(inside);
        return Ok(even.or_else(|| seen.pop().map(|(position, _)| position).filter(inside)));
    }
    let total: usize = seen.iter().map(|(_, bytes)| bytes).sum();
    let (mut before, mut last) = (0, None);
    for (position, bytes) in seen {
        if before > 0 && inside(&position) {
            if before * 2 >= total {
                return Ok(Some(position));
            }
            last = Some(position);
        }
        before += bytes;
    }
    // The last key holds more than half of the bytes, so split just before it.
    Ok(last)
}

/// Returns the position of the first key in the second half of the data, measured in bytes by the store's size
/// estimates.
fn middle_by_estimates(read: &impl Read, tablets: &TabletMap) -> Result<Option<Position>, StoreError> {
    let spans = layout::ring_spans(tablets, Keyspace::Values);
    let sizes: Option<Vec<u64>> = spans.iter().map(|(start, end, _)| read.size_between(start, end)).collect();
    let Some(sizes) = sizes else { return Ok(None) };
    let mut wanted = sizes.iter().sum::<u64>() / 2;
    for ((start, end, _), size) in spans.iter().zip(sizes) {
        if wanted > size {
            wanted -= size;
            continue;
        }
        let at = key_at_offset(read, start, end, wanted);
        let mut found = None;
        read.scan(at.as_slice().max(start), end, &mut |key, _| {
            found = Some(Position(Bytes::copy_from_slice(&key[layout::KEYSPACE_PREFIX..])));
            Visit::Stop
        })?;
        return Ok(found);
    }
    Ok(None)
}

/// Returns a store key that lies about `wanted` bytes of data into the span `[start, end)`. The key is built by binary
/// search over the store's size estimates, eight key bytes at a time.
fn key_at_offset(read: &impl Read, start: &[u8], end: &[u8], wanted: u64) -> Vec<u8> {
    let mut found = start[..layout::KEYSPACE_PREFIX].to_vec();
    // Each binary search determines the next eight bytes of the key. Several searches are needed, because the keys of
    // one partition share the eight hash bytes and often a longer prefix.
    for _ in 0..SEARCH_PREFIX_BYTES / 8 {
        let before = |next: u64| {
            let mut key = found.clone();
            key.extend(next.to_be_bytes());
            let key = key.as_slice().clamp(start, end);
            read.size_between(start, key).unwrap_or(0)
        };
        let (mut low, mut high) = (0, u64::MAX);
        while low < high {
            let middle = high - (high - low) / 2;
            if before(middle) <= wanted { low = middle } else { high = middle - 1 }
        }
        found.extend(low.to_be_bytes());
    }
    found
}

/// Returns the position halfway between the partition hashes of the range's start and end.
fn middle_by_hash(range: &KeyRange) -> Option<Position> {
    let hash = |position: &Position| {
        let mut first = [0; 8];
        let length = position.0.len().min(8);
        first[..length].copy_from_slice(&position.0[..length]);
        u64::from_be_bytes(first)
    };
    let (start, end) = (hash(&range.start), hash(&range.end));
    // If the range lies within one partition, both ends have the same hash. The width is then zero, and the result is
    // `None`.
    let width = end.wrapping_sub(start);
    let half = if range.is_whole() { 1 << 63 } else { width / 2 };
    (half > 0).then(|| Position(Bytes::copy_from_slice(&start.wrapping_add(half).to_be_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::map::{MapBatch, MapStore};
    use crate::store::{Batch, Store};
    use crate::types::TabletId;

    fn position(bytes: &[u8]) -> Position {
        Position(Bytes::copy_from_slice(bytes))
    }

    fn filled(positions: &[&[u8]]) -> MapStore {
        let store = MapStore::new();
        let mut batch = MapBatch::default();
        for position in positions {
            batch.put(&layout::data_key(TabletId(1), Keyspace::Values, position), &[0; 10]);
        }
        store.write(batch).unwrap();
        store
    }

    #[test]
    fn few_keys_split_exactly() {
        let store = filled(&[b"a", b"b", b"c", b"z"]);
        let whole = KeyRange::whole();
        let tablets = TabletMap::single(whole.clone(), TabletId(1));
        assert_eq!(find_split_point(&store, &tablets, &whole, 10).unwrap(), Some(position(b"c")));
        // The ring order from "c" is c, z, a, b.
        let range = KeyRange { start: position(b"c"), end: position(b"c") };
        let tablets = TabletMap::single(range.clone(), TabletId(1));
        assert_eq!(find_split_point(&store, &tablets, &range, 10).unwrap(), Some(position(b"a")));
    }

    #[test]
    fn two_keys_split_even_if_last_is_larger() {
        let store = filled(&[b"a", b"the last of the two, which is far longer than the first"]);
        let whole = KeyRange::whole();
        let tablets = TabletMap::single(whole.clone(), TabletId(1));
        let last = position(b"the last of the two, which is far longer than the first");
        assert_eq!(find_split_point(&store, &tablets, &whole, 10).unwrap(), Some(last));
    }

    #[test]
    fn fewer_than_two_keys_do_not_split() {
        let whole = KeyRange::whole();
        let tablets = TabletMap::single(whole.clone(), TabletId(1));
        assert_eq!(find_split_point(&filled(&[]), &tablets, &whole, 10).unwrap(), None);
        assert_eq!(find_split_point(&filled(&[b"only"]), &tablets, &whole, 10).unwrap(), None);
    }

    /// A store that provides size estimates.
    struct SizedStore(MapStore);

    impl Read for SizedStore {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
            self.0.get(key)
        }

        fn size_between(&self, start: &[u8], end: &[u8]) -> Option<u64> {
            let mut bytes = 0;
            let scanned = self.0.scan(start, end, &mut |key, value| {
                bytes += (key.len() + value.len()) as u64;
                Visit::Continue
            });
            scanned.ok().map(|()| bytes)
        }

        fn scan(
            &self,
            start: &[u8],
            end: &[u8],
            visit: &mut dyn FnMut(&[u8], &[u8]) -> Visit,
        ) -> Result<(), StoreError> {
            self.0.scan(start, end, visit)
        }
    }

    #[test]
    fn many_keys_split_by_size_estimates() {
        let whole = KeyRange::whole();
        let tablets = TabletMap::single(whole.clone(), TabletId(1));
        // Nearly all keys are in one partition, far from the middle of the ring.
        let names: Vec<String> = (0..200).map(|number| format!("!hashhas/users/{number:04}")).collect();
        let mut positions: Vec<&[u8]> = names.iter().map(String::as_bytes).collect();
        positions.push(&[0xff; 12]);
        let store = SizedStore(filled(&positions));
        let found = find_split_point(&store, &tablets, &whole, 10).unwrap().unwrap();
        let before = names.iter().filter(|name| name.as_bytes() < &found.0[..]).count();
        assert!((95..=105).contains(&before), "{before} of 200 keys are before {found:?}");
        // This range starts inside the partition, so keys 150 to 199 come before keys 0 to 149.
        let start = Position(Bytes::copy_from_slice(b"!hashhas/users/0150"));
        let range = KeyRange { start: start.clone(), end: start };
        let tablets = TabletMap::single(range.clone(), TabletId(1));
        let found = find_split_point(&store, &tablets, &range, 10).unwrap().unwrap();
        let before = names.iter().filter(|name| name.as_bytes() < &found.0[..]).count();
        assert!((45..=55).contains(&before), "{before} of 200 keys are before {found:?}");
    }

    #[test]
    fn many_keys_fall_back_to_hash_middle_or_scan_end() {
        let store = filled(&[b"a", b"b", b"c", b"z"]);
        let whole = KeyRange::whole();
        let tablets = TabletMap::single(whole.clone(), TabletId(1));
        assert_eq!(
            find_split_point(&store, &tablets, &whole, 2).unwrap(),
            Some(position(&(1_u64 << 63).to_be_bytes()))
        );
        let range = KeyRange { start: position(b"hashhash/a"), end: position(b"hashhash/z") };
        let store = filled(&[b"hashhash/a", b"hashhash/b", b"hashhash/c", b"hashhash/d"]);
        let tablets = TabletMap::single(range.clone(), TabletId(1));
        assert_eq!(find_split_point(&store, &tablets, &range, 2).unwrap(), Some(position(b"hashhash/c")));
    }
}
