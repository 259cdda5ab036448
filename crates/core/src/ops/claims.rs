//! Range claims, which prevent a recovery from taking back ranges that moved without the survivors' knowledge.
//!
//! ```text
//! survivors know   G  v5  [a ................. d)
//! another group    H  v6              [b ..... d)
//! the new group      >v6  [a ........ b)
//! ```
//!
//! For any ring position, the range version of the owning group only increases. A claim whose version is at least the
//! survivors' version is therefore newer than what the survivors know.

pub use scatter_protocol::ops::{Claim, MAX_CLAIMS, RecoveryOrder};

use crate::codec::{Decode, DecodeError, Encode};
use crate::codec_struct;
use crate::group::TabletMap;
use crate::ring::routing::distance_from;
use crate::ring::{KeyRange, Position};
use crate::types::{GroupId, RangeVersion, TabletId};
use bytes::{Bytes, BytesMut};

/// The part of a lost group's range that the recovered group keeps.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeptRange {
    /// The kept range.
    pub range: KeyRange,
    /// An upper bound for the range versions of all earlier owners.
    pub range_version: RangeVersion,
}

codec_struct!(KeptRange { range, range_version });

/// Encodes the optional last field of a `Recover` entry, which older releases do not write.
pub(super) fn encode_kept(kept: Option<&KeptRange>, out: &mut BytesMut) {
    if let Some(kept) = kept {
        kept.encode(out);
    }
}

/// The counterpart of [`encode_kept`].
pub(super) fn decode_kept(from: &mut Bytes) -> Result<Option<KeptRange>, DecodeError> {
    if from.is_empty() { Ok(None) } else { KeptRange::decode(from).map(Some) }
}

/// The margin by which a recovered range's version exceeds all range versions reported for that range. Routing caches
/// prefer the highest version, so the new version must also exceed any unreported version that they hold. Another lost
/// group could have assigned such a version.
const VERSION_MARGIN: u64 = 1000;

/// The part of a group's range that no other live group claims.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Unclaimed {
    /// One contiguous range.
    Part(KeptRange),
    /// Several separate ranges, of which the last starts at this position.
    Parts(Position),
}

/// Returns the part of `range` that no other live group claims to own, or an error if nothing remains. A newer claim by
/// `group` itself to a smaller range does not shrink the result, because the group that took the rest of the range may
/// have lost its majority too.
pub(super) fn unclaimed_range(
    group: GroupId,
    (range, known): (&KeyRange, RangeVersion),
    claims: &[Claim],
) -> Result<Unclaimed, String> {
    let (own, others): (Vec<&Claim>, Vec<&Claim>) =
        claims.iter().filter(|claim| claim.range_version >= known).partition(|claim| claim.group == group);
    let mut newest = own.into_iter().map(|own| own.range_version).fold(known, RangeVersion::max);
    let (mut left, mut taker) = (TabletMap::single(range.clone(), TabletId(0)), None);
    for claim in others.into_iter().filter(|claim| claim.range.overlaps(range)) {
        // A claim by a group that has lost its majority does not shrink the recovered range. The recovered range's
        // version must still exceed that claim's version, because routing caches may hold the claim.
        newest = newest.max(claim.range_version);
        let (inside, outside) = left.cut(&claim.range);
        if claim.lives && !inside.0.is_empty() {
            (left, taker) = (outside, Some(claim.group));
        }
    }
    let starts = left.0.iter().map(|piece| &piece.range.start);
    let last = starts.max_by_key(|start| distance_from(&range.start, start));
    match (&left.0[..], last, taker) {
        (_, _, None) => Ok(range.clone()),
        ([part], ..) => Ok(part.range.clone()),
        (_, Some(last), _) => return Ok(Unclaimed::Parts(last.clone())),
        (_, None, Some(taker)) => {
            Err(format!("the survivors' whole range now belongs to other groups, including group {taker}"))
        }
    }
    .map(|range| {
        Unclaimed::Part(KeptRange { range, range_version: RangeVersion(newest.0.saturating_add(VERSION_MARGIN)) })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: u8, end: u8) -> KeyRange {
        let position = |at: u8| if at == 0 { Position::first() } else { Position(Bytes::copy_from_slice(&[at])) };
        KeyRange { start: position(start), end: position(end) }
    }

    fn claim(group: u64, version: u64, start: u8, end: u8) -> Claim {
        Claim { group: GroupId(group), range_version: RangeVersion(version), range: range(start, end), lives: true }
    }

    /// Returns the kept range, and the highest version among the relevant claims.
    fn kept(start: u8, end: u8, claims: &[Claim]) -> Result<(KeyRange, u64), String> {
        match unclaimed_range(GroupId(1), (&range(start, end), RangeVersion(5)), claims)? {
            Unclaimed::Part(kept) => Ok((kept.range, kept.range_version.0 - VERSION_MARGIN)),
            Unclaimed::Parts(at) => Err(format!("parts, one at {at}")),
        }
    }

    #[test]
    fn newer_claims_are_excluded() {
        assert_eq!(kept(0, 100, &[]), Ok((range(0, 100), 5)));
        assert_eq!(kept(0, 100, &[claim(2, 6, 50, 100)]), Ok((range(0, 50), 6)));
        assert_eq!(kept(0, 0, &[claim(2, 6, 50, 100)]), Ok((range(100, 50), 6)), "the group owned the whole ring");
        assert_eq!(kept(0, 100, &[claim(2, 6, 90, 10), claim(3, 9, 50, 90)]), Ok((range(10, 50), 9)));
        assert_eq!(kept(0, 100, &[claim(2, 5, 50, 100)]), Ok((range(0, 50), 5)), "a claim with an equal version wins");
        assert_eq!(kept(0, 100, &[claim(2, 4, 50, 100)]), Ok((range(0, 100), 5)), "an older claim");
        assert_eq!(kept(0, 100, &[claim(2, 8, 100, 200)]), Ok((range(0, 100), 5)), "other positions");
        let lost = Claim { lives: false, ..claim(2, 6, 50, 100) };
        assert_eq!(kept(0, 100, &[lost]), Ok((range(0, 100), 6)), "a group that is lost itself");
    }

    #[test]
    fn own_claims_do_not_shrink_the_range() {
        assert_eq!(kept(0, 100, &[claim(1, 5, 0, 100)]), Ok((range(0, 100), 5)));
        assert_eq!(kept(0, 100, &[claim(1, 6, 0, 50)]), Ok((range(0, 100), 6)), "no other group claims the rest");
        assert_eq!(kept(0, 100, &[claim(1, 7, 0, 0)]), Ok((range(0, 100), 7)), "the group's range had grown");
    }

    #[test]
    fn separate_parts_split_at_the_last_one() {
        let at = |start, end, claims: &[Claim]| kept(start, end, claims).unwrap_err();
        let part = |at: u8| format!("parts, one at {at:02x}");
        let others = [claim(2, 6, 50, 70), claim(3, 7, 20, 30)];
        assert_eq!(at(0, 100, &others), part(70));
        assert_eq!(at(0, 70, &others), part(30));
        assert_eq!(at(60, 60, &others), part(30), "parts are ordered from the start of the range");
        assert_eq!(kept(60, 30, &others), Ok((range(70, 20), 7)));
        assert!(at(0, 100, &[claim(2, 6, 0, 0)]).contains("0000000000000002"), "nothing is left");
    }
}
