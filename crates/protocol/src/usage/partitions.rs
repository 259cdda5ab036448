//! The largest and the fastest-growing partitions.

use crate::codec_struct;
use crate::ring::{KeyRange, Position};
use bytes::Bytes;
use std::cmp::Reverse;
use std::time::Duration;

/// The highest limit of a [`PartitionQuery`].
pub const MAX_LISTED: u32 = 2_000;

/// The length at which the name of a listed partition is cut off.
pub const MAX_NAME_BYTES: usize = 256;

/// The time constant of the exponential average in [`PartitionUsage::bytes_per_second`].
pub const GROWTH_PERIOD: Duration = Duration::from_secs(300);

/// Asks one group for its largest and its fastest-growing partitions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionQuery {
    /// A position whose owner answers.
    pub at: Position,
    /// The text with which the listed names begin. It has at most [`MAX_NAME_BYTES`].
    pub starts_with: Bytes,
    /// The length of each of the two rankings, up to [`MAX_LISTED`].
    pub limit: u32,
}

codec_struct!(PartitionQuery { at, starts_with, limit });

/// The size and growth of a partition: the keys that are equal up to their first slash.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionUsage {
    /// The name, without the slash. It is cut off after 256 bytes.
    pub partition: Bytes,
    /// The number of keys.
    pub keys: u64,
    /// The size of the keys, values and metadata in bytes.
    pub bytes: u64,
    /// The estimated growth, averaged over about five minutes. An overwritten value can count as growth.
    pub bytes_per_second: i64,
}

codec_struct!(PartitionUsage { partition, keys, bytes, bytes_per_second });

/// The answer to a [`PartitionQuery`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupPartitions {
    /// The group's range.
    pub range: KeyRange,
    /// The group's share of each listed partition, or `None` while the node is counting.
    pub partitions: Option<Vec<PartitionUsage>>,
}

codec_struct!(GroupPartitions { range, partitions });

/// Adds up the entries of each partition. Returns the `limit` largest and the `limit` fastest-growing partitions in one
/// list, the largest first.
#[must_use]
pub fn top(mut list: Vec<PartitionUsage>, limit: u32) -> Vec<PartitionUsage> {
    list.sort_by(|a, b| a.partition.cmp(&b.partition));
    list.dedup_by(|next, kept| {
        let is_same = next.partition == kept.partition;
        if is_same {
            kept.keys = kept.keys.saturating_add(next.keys);
            kept.bytes = kept.bytes.saturating_add(next.bytes);
            kept.bytes_per_second = kept.bytes_per_second.saturating_add(next.bytes_per_second);
        }
        is_same
    });
    list.sort_by_key(|it| Reverse(it.bytes));
    let mut growing: Vec<usize> = (0..list.len()).filter(|at| list[*at].bytes_per_second > 0).collect();
    growing.sort_by_key(|at| Reverse(list[*at].bytes_per_second));
    growing.truncate(limit as usize);
    growing.sort_unstable();
    let is_listed = |at: &usize| *at < limit as usize || growing.binary_search(at).is_ok();
    list.into_iter().enumerate().filter(|(at, _)| is_listed(at)).map(|(_, it)| it).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn top_joins_shares_and_has_both_rankings() {
        let share = |(name, bytes, bytes_per_second): (&'static str, u64, i64)| PartitionUsage {
            partition: name.into(),
            keys: bytes,
            bytes,
            bytes_per_second,
        };
        let list = [("split", 6, 0), ("old", 10, -1), ("slow", 2, 1), ("fast", 1, 9), ("split", 6, 0)].map(share);
        assert_eq!(top(list.into(), 1), [("split", 12, 0), ("fast", 1, 9)].map(share));
    }
}
