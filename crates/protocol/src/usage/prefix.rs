//! The keys and bytes under a prefix: the question to one group, its answer, and the sum of the answers.

use crate::codec::{Decode, DecodeError, Encode};
use crate::ring::{Key, KeyRange, MAX_KEY_BYTES, Position};
use crate::types::GroupId;
use crate::{codec_enum, codec_struct};
use bytes::{Bytes, BytesMut};
use std::borrow::Borrow;
use std::collections::BTreeSet;

/// The maximum number of slashes in a measured prefix. A write costs one lookup for each of them.
pub const MAX_SLASHES: usize = 32;

/// The error for a prefix whose usage cannot be measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the prefix must end with a slash, and may have at most {MAX_SLASHES} slashes and {MAX_KEY_BYTES} bytes")]
pub struct InvalidPrefix;

/// A prefix that ends with a slash. Its keys are one contiguous span of the ring.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Prefix(Key);

impl Prefix {
    /// Checks and copies a prefix.
    pub fn new(bytes: &[u8]) -> Result<Self, InvalidPrefix> {
        let prefix = Self(Key::new(Bytes::copy_from_slice(bytes)).map_err(|_| InvalidPrefix)?);
        (bytes.ends_with(b"/") && prefix.slashes() <= MAX_SLASHES).then_some(prefix).ok_or(InvalidPrefix)
    }

    /// Returns the prefix's bytes.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        self.0.bytes()
    }

    /// Returns the number of slashes.
    #[must_use]
    pub fn slashes(&self) -> usize {
        self.bytes().iter().filter(|byte| **byte == b'/').count()
    }

    /// Returns the positions of all keys with this prefix. The range never wraps.
    #[must_use]
    pub fn span(&self) -> KeyRange {
        let start = self.0.position();
        let end = [&start.0[..start.0.len() - 1], &[b'/' + 1]].concat();
        KeyRange { start, end: Position(end.into()) }
    }
}

impl Borrow<[u8]> for Prefix {
    fn borrow(&self) -> &[u8] {
        self.bytes()
    }
}

impl Encode for Prefix {
    fn encode(&self, out: &mut BytesMut) {
        self.0.encode(out);
    }
}

impl Decode for Prefix {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        Self::new(&Bytes::decode(from)?).map_err(|_| DecodeError::Invalid("a prefix that cannot be measured"))
    }
}

/// A number of keys, and the size of these keys and their values. The arithmetic wraps, because a difference or an
/// estimate can be negative.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Totals {
    /// The number of keys.
    pub keys: u64,
    /// The size of the keys, values and metadata in bytes.
    pub bytes: u64,
}

codec_struct!(Totals { keys, bytes });

impl Totals {
    /// Returns the sum.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self { keys: self.keys.wrapping_add(other.keys), bytes: self.bytes.wrapping_add(other.bytes) }
    }

    /// Returns the difference.
    #[must_use]
    pub const fn minus(self, other: Self) -> Self {
        Self { keys: self.keys.wrapping_sub(other.keys), bytes: self.bytes.wrapping_sub(other.bytes) }
    }

    /// Replaces negative numbers by zero.
    #[must_use]
    pub fn non_negative(self) -> Self {
        let [keys, bytes] = [self.keys, self.bytes].map(|number| number.cast_signed().max(0).cast_unsigned());
        Self { keys, bytes }
    }
}

/// The reason for a [`UsageQuery`]. A node has separate limits for reports and for quotas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// A user asks about any prefix.
    Report,
    /// A server measures a configured prefix repeatedly.
    Quota,
    /// Like [`Self::Quota`], but only prepares a voter for a failover. The answer may be stale.
    Standby,
}

codec_enum!(Purpose { 1 => Report, 2 => Quota, 3 => Standby });

/// Asks one group for its share of a prefix.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UsageQuery {
    /// The prefix.
    pub prefix: Prefix,
    /// A position in the prefix's span, whose owner answers.
    pub at: Position,
    /// The reason for the query.
    pub purpose: Purpose,
}

codec_struct!(UsageQuery { prefix, at, purpose });

/// An estimate of a group's share of a prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Estimate {
    /// The group whose creation divided an exact count. The estimates of one origin have an exact sum.
    pub origin: Option<GroupId>,
    /// The estimate, which may be negative.
    pub totals: Totals,
}

codec_struct!(Estimate { origin, totals });

/// A group's share of a prefix.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupUsage {
    /// The group's range.
    pub range: KeyRange,
    /// The share, once it has been counted.
    pub exact: Option<Totals>,
    /// The estimate that a range change has left.
    pub estimate: Option<Estimate>,
    /// True if the client should repeat the query at the other voters, as [`Purpose::Standby`].
    pub needs_standby: bool,
}

codec_struct!(GroupUsage { range, exact, estimate, needs_standby });

impl GroupUsage {
    /// Returns false while the first count is running.
    #[must_use]
    pub const fn is_known(&self) -> bool {
        self.exact.is_some() || self.estimate.is_some()
    }
}

/// Adds up the shares of all groups of a prefix, and returns whether all were exact.
///
/// The errors of the estimates of one origin cancel each other. While one of these groups is still counting, the others
/// therefore contribute their estimates too.
#[must_use]
pub fn sum(shares: &[GroupUsage]) -> (Totals, bool) {
    let origin = |share: &GroupUsage| share.estimate?.origin;
    let counting: BTreeSet<GroupId> = shares.iter().filter(|it| it.exact.is_none()).filter_map(origin).collect();
    let totals = shares.iter().filter_map(|share| {
        let exact = share.exact.filter(|_| origin(share).is_none_or(|origin| !counting.contains(&origin)));
        exact.or(share.estimate.map(|estimate| estimate.totals))
    });
    (totals.fold(Totals::default(), Totals::plus).non_negative(), shares.iter().all(|share| share.exact.is_some()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn span_has_exactly_the_keys_with_the_prefix() {
        let span = Prefix::new(b"a/b/").unwrap().span();
        for key in ["a", "a/", "a/b", "a/b.", "a/b/", "a/b/c/d", "a/b/\u{ff}", "a/b0", "b/b/"] {
            assert_eq!(span.contains(&Key::new(key).unwrap().position()), key.starts_with("a/b/"), "{key}");
        }
    }

    #[test]
    fn prefix_has_limits() {
        for invalid in ["", "a", "a/b", &"/".repeat(MAX_SLASHES + 1), &("a".repeat(MAX_KEY_BYTES) + "/")] {
            assert_eq!(Prefix::new(invalid.as_bytes()), Err(InvalidPrefix));
            assert!(Prefix::from_all(Bytes::copy_from_slice(invalid.as_bytes()).to_bytes()).is_err());
        }
        assert!(Prefix::new("/".repeat(MAX_SLASHES).as_bytes()).is_ok());
    }
}
