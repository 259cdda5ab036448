//! Finds the split point that halves a group's data.

mod folders;

pub(crate) use folders::shallowest;

use super::layout::{self, Keyspace};
use super::tablets::TabletMap;
use crate::ring::routing::distance_from;
use crate::ring::{KeyRange, Position};
use crate::store::{Read, StoreError, Visit};
use bytes::Bytes;

/// The shares of a large group's data, in sixteenths, at which a key is looked up to find the folders near the middle.
const PROBES: [u64; 5] = [6, 7, 8, 9, 10];

/// A key's position, and the amount of data before it.
type Mark = (Position, u64);

/// Returns a position that about halves the bytes of a range and respects folders. Both sides have keys. Returns `None`
/// if the range has fewer than two keys.
///
/// With at most `max_keys` keys, a scan gives the exact sizes. Otherwise the first usable choice is taken:
///
/// 1. The position given by the store's size estimates.
/// 2. The middle of the hash range, because partitions are spread evenly over the ring.
/// 3. The position that halves the scanned keys.
pub fn find_split_point(
    read: &impl Read,
    tablets: &TabletMap,
    range: &KeyRange,
    max_keys: usize,
) -> Result<Option<Position>, StoreError> {
    let (mut seen, mut total) = (Vec::<Mark>::new(), 0_u64);
    layout::walk(read, tablets, Keyspace::Values, None, &mut |rest, value| {
        seen.push((Position(Bytes::copy_from_slice(rest)), total));
        total += (rest.len() + value.len()) as u64;
        if seen.len() > max_keys { Visit::Stop } else { Visit::Continue }
    })?;
    let inside = |position: &Position| *position != range.start && range.contains(position);
    if seen.len() > max_keys {
        if let Some(found) = middle_by_estimates(read, tablets, range)?.filter(inside) {
            return Ok(Some(found));
        }
        if let Some(even) = middle_by_hash(range).filter(inside)
            && distance_from(&range.start, &seen[0].0) < distance_from(&range.start, &even)
            && has_key_after(read, tablets, &even)?
        {
            return Ok(Some(even));
        }
    }
    Ok(middle_of(&seen, total).filter(inside))
}

/// Returns a boundary between two of the `marks` that leaves about half of `total` on each side. The marks are
/// different and in ring order.
fn middle_of(marks: &[Mark], total: u64) -> Option<Position> {
    let cuts = 1..marks.len();
    // If the last key holds more than half of the data, the split is just before it.
    let best = cuts.clone().find(|cut| marks[*cut].1 * 2 >= total).or_else(|| cuts.clone().next_back())?;
    let sides = |cut: &usize| (&marks[*cut - 1].0, &marks[*cut].0);
    let error = |cut: &usize| (marks[*cut].1 * 2).abs_diff(total) as f64 / total as f64;
    let cut = shallowest(best, cuts, sides, error);
    Some(folders::folder_start(&marks[cut - 1].0, &marks[cut].0))
}

fn has_key_after(read: &impl Read, tablets: &TabletMap, position: &Position) -> Result<bool, StoreError> {
    let mut is_found = false;
    layout::walk(read, tablets, Keyspace::Values, Some(&position.0[..]), &mut |_, _| {
        is_found = true;
        Visit::Stop
    })?;
    Ok(is_found)
}

/// Returns a boundary near the middle of the data, measured in bytes by the store's size estimates.
fn middle_by_estimates(
    read: &impl Read,
    tablets: &TabletMap,
    range: &KeyRange,
) -> Result<Option<Position>, StoreError> {
    let spans = layout::ring_spans(tablets, Keyspace::Values);
    let sizes: Option<Vec<u64>> = spans.iter().map(|(start, end, _)| read.size_between(start, end)).collect();
    let Some(sizes) = sizes else { return Ok(None) };
    let total: u64 = sizes.iter().sum();
    let mut marks: Vec<Mark> = Vec::new();
    for sixteenths in PROBES {
        let mut wanted = total * sixteenths / 16;
        for ((start, end, _), size) in spans.iter().zip(&sizes) {
            if wanted < *size {
                marks.extend(key_at_offset(read, start, end, wanted)?.map(|position| (position, sixteenths)));
                break;
            }
            wanted -= *size;
        }
    }
    // Estimates need not grow with the key, and several probes can find the same key.
    marks.sort_by(|one, other| distance_from(&range.start, &one.0).cmp(&distance_from(&range.start, &other.0)));
    marks.dedup_by(|one, other| one.0 == other.0);
    Ok(middle_of(&marks, 16))
}

/// Returns the position of the key that lies about `wanted` bytes of data into the span `[start, end)` of the store.
fn key_at_offset(read: &impl Read, start: &[u8], end: &[u8], wanted: u64) -> Result<Option<Position>, StoreError> {
    let mut prefix = start[..layout::KEYSPACE_PREFIX].to_vec();
    // Each binary search over the size estimates determines eight more bytes. Keys can share a prefix of any length, so
    // the searches continue until no key begins with the result. That is so at the latest beyond the longest key.
    loop {
        let before = |next: u64| {
            let mut key = prefix.clone();
            key.extend(next.to_be_bytes());
            let key = key.as_slice().clamp(start, end);
            read.size_between(start, key).unwrap_or(0)
        };
        let (mut low, mut high) = (0, u64::MAX);
        while low < high {
            let middle = high - (high - low) / 2;
            if before(middle) <= wanted { low = middle } else { high = middle - 1 }
        }
        prefix.extend(low.to_be_bytes());
        let mut found: Option<Bytes> = None;
        read.scan(prefix.as_slice().clamp(start, end), end, &mut |key, _| {
            found = Some(Bytes::copy_from_slice(key));
            Visit::Stop
        })?;
        if found.as_ref().is_none_or(|key| !key.starts_with(&prefix)) {
            return Ok(found.map(|key| Position(key.slice(layout::KEYSPACE_PREFIX..))));
        }
    }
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

    /// Returns the split points of 100 keys that a scan and the size estimates give.
    fn split_both_ways(name: impl Fn(usize) -> String) -> [Position; 2] {
        let names: Vec<String> = (0..100).map(name).collect();
        let store = SizedStore(filled(&names.iter().map(String::as_bytes).collect::<Vec<_>>()));
        let whole = KeyRange::whole();
        let tablets = TabletMap::single(whole.clone(), TabletId(1));
        [100, 10].map(|max_keys| find_split_point(&store, &tablets, &whole, max_keys).unwrap().unwrap())
    }

    #[test]
    fn the_shallowest_slash_near_the_middle_wins() {
        // Folders of five keys, within two large folders that meet at key `second`.
        let nested = |second: usize| {
            split_both_ways(|n| format!("hashhashp/{}/{:02}/{n:02}", u8::from(n >= second), (n + 2) / 5))
        };
        for second in [41, 59] {
            assert_eq!(nested(second), [position(b"hashhashp/1/"), position(b"hashhashp/1/")]);
        }
        assert_eq!(nested(30), [position(b"hashhashp/1/10/"), position(b"hashhashp/1/10/")]);
    }

    #[test]
    fn a_partition_boundary_is_shallower_than_any_slash() {
        let found = split_both_ways(|n| format!("{}/{n:02}", if n < 60 { "hash0001p" } else { "hash0002q" }));
        assert_eq!(found, [position(b"hash0002q"), position(b"hash0002q")]);
    }

    #[test]
    fn keys_with_a_long_prefix_split_in_the_middle() {
        let name = |n: usize| format!("hashhashtenant-3f2b8c1e-5d4a-4b7e-9c60-1a2b3c4d5e6f/orders/{n:02}");
        let middle = position(name(50).as_bytes());
        assert_eq!(split_both_ways(name), [middle.clone(), middle]);
    }

    #[test]
    fn the_hash_middle_never_leaves_a_side_empty() {
        let whole = KeyRange::whole();
        let tablets = TabletMap::single(whole.clone(), TabletId(1));
        for first in [0x10_u8, 0xf0] {
            let store = filled(&[&[first, 1], &[first, 2], &[first, 3], &[first, 4]]);
            assert_eq!(find_split_point(&store, &tablets, &whole, 2).unwrap(), Some(position(&[first, 3])));
        }
    }

    #[test]
    fn many_keys_fall_back_to_hash_middle_or_scanned_keys() {
        let store = filled(&[b"a", b"b", b"c", b"\xf0"]);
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
