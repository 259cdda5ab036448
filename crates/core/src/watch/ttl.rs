//! The TTLs of the changes in a feed.
//!
//! A change has no field for its deadline, which is in log time. In a feed, `ttl_ms` therefore holds the deadline minus
//! `modified`. This difference is signed, because a write's date can be later than its deadline while log time lags.

use super::ChangeKind;
use crate::time::LogTime;
use crate::types::FeatureLevel;

/// Returns the `ttl_ms` that a feed holds for a write with this deadline and date.
pub(crate) fn from_date(deadline: LogTime, modified: LogTime, level: FeatureLevel) -> u64 {
    let millis = deadline.0.wrapping_sub(modified.0).cast_signed().div_euclid(1_000);
    // Members of older releases copy the feed, and read the number as unsigned.
    if level >= FeatureLevel::HISTORY { millis } else { millis.max(1) }.cast_unsigned()
}

/// Replaces the `ttl_ms` of a change from a feed with the time that remains at the log time `now`, which is at least 1.
pub(crate) fn make_remaining(kind: &mut ChangeKind, now: LogTime) {
    if let ChangeKind::Put { modified, ttl_ms: Some(ttl_ms), .. } = kind {
        let age_ms = now.0.wrapping_sub(modified.0).cast_signed().div_euclid(1_000);
        *ttl_ms = ttl_ms.cast_signed().saturating_sub(age_ms).max(1).cast_unsigned();
    }
}

/// Converts a change in a feed for a group at `level`, whose log time is `offset_micros` ahead.
pub(super) fn shift(kind: &mut ChangeKind, offset_micros: i64, level: FeatureLevel) {
    let ChangeKind::Put { modified, ttl_ms, .. } = kind else { return };
    if level >= FeatureLevel::HISTORY {
        *ttl_ms = ttl_ms.map(|ttl_ms| ttl_ms.wrapping_add_signed(offset_micros / 1_000));
    } else {
        modified.0 = modified.0.wrapping_add_signed(offset_micros);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_ttl_depends_neither_on_the_date_nor_on_the_owner() {
        let (written, level) = (LogTime(9_000_000_000), FeatureLevel::HISTORY);
        for modified in [written, written.after_micros(600_000_000), LogTime(5_000)] {
            for (offset, elapsed, remaining) in [(0, 0, 30_000), (-7_000_000, 10_000_000, 20_000), (0, 40_000_000, 1)] {
                let put = |ttl_ms| ChangeKind::Put { value: None, bytes: 0, modified, ttl_ms: Some(ttl_ms) };
                let mut kind = put(from_date(written.after_micros(30_000_000), modified, level));
                shift(&mut kind, offset, level);
                make_remaining(&mut kind, LogTime(written.0.strict_add_signed(offset) + elapsed));
                assert_eq!(kind, put(remaining));
            }
        }
    }
}
