//! Options for admin operations on groups, and the planning of a repartition (boundary move).

use crate::cache::RingView;
use crate::error::Reason;
use scatter_protocol::group::Descriptor;
use scatter_protocol::ops::Side;
use scatter_protocol::ring::Position;
use scatter_protocol::types::{ConfigurationVersion, GroupId, RangeVersion};
use std::sync::Arc;
use std::time::Duration;

/// Options for a split, merge or repartition.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ReshapeOptions {
    /// The group's expected range version, or `None` to skip the check. The check keeps a retry from executing twice.
    pub range_version: Option<RangeVersion>,
    /// If true, only reports what would happen.
    pub dry_run: bool,
    /// The timeout, or `None` for the client's default.
    pub timeout: Option<Duration>,
}

/// Options for a membership change.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct MembersOptions {
    /// The group's expected configuration version, or `None` to skip the check. With the check, only one of two
    /// concurrent changes succeeds.
    pub version: Option<ConfigurationVersion>,
    /// If true, only reports what would happen.
    pub dry_run: bool,
    /// The timeout, or `None` for the client's default.
    pub timeout: Option<Duration>,
}

/// The range transfer that moves a boundary to a requested position.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shift {
    /// The group that gains the key range. The repartition request is sent to this group.
    pub gainer: GroupId,
    /// The source group, which shrinks.
    pub loser: GroupId,
    /// Whether the group that gives up the key range precedes or follows `gainer` on the ring.
    pub from: Side,
    /// The cached range version of the target.
    pub range_version: RangeVersion,
}

/// Returns the opposite side.
#[must_use]
pub const fn opposite(side: Side) -> Side {
    match side {
        Side::Predecessor => Side::Successor,
        Side::Successor => Side::Predecessor,
    }
}

/// Returns the cached neighbour of `group` on `side`.
#[must_use]
pub fn neighbour<'v>(view: &'v RingView, group: &Descriptor, side: Side) -> Option<&'v Arc<Descriptor>> {
    match side {
        Side::Successor => view.owner(&group.range.end),
        Side::Predecessor => view.routes().iter().find(|route| route.range.end == group.range.start),
    }
}

/// Plans the range transfer that moves the boundary of `group` on `side` to `boundary`. The group grows if `boundary`
/// is outside its range, and shrinks otherwise.
pub fn shift(view: &RingView, group: GroupId, boundary: &Position, side: Side) -> Result<Shift, Reason> {
    let conflict = |text: String| Err(Reason::Conflict(text));
    let Some(own) = view.group(group) else { return conflict(format!("no group {group} is known")) };
    if own.range.is_whole() {
        return conflict("the group has no neighbour: it owns the whole ring".to_owned());
    }
    let fixed = match side {
        Side::Successor => &own.range.end,
        Side::Predecessor => &own.range.start,
    };
    if boundary == fixed {
        return conflict("the boundary is already at that position".to_owned());
    }
    let Some(other) = neighbour(view, own, side) else {
        return Err(Reason::Unavailable("the group's neighbour is not known at the moment".to_owned()));
    };
    if !own.range.contains(boundary) {
        if !other.range.contains(boundary) || *boundary == other.range.start {
            return conflict("the boundary must be strictly inside the neighbour's range".to_owned());
        }
        let range_version = own.range_version;
        return Ok(Shift { gainer: group, loser: other.group, from: side, range_version });
    }
    if *boundary == own.range.start {
        return conflict("the group would become empty: merge it into its neighbour instead".to_owned());
    }
    Ok(Shift { gainer: other.group, loser: group, from: opposite(side), range_version: other.range_version })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::RingCache;
    use bytes::Bytes;
    use scatter_protocol::group::{Configuration, Member, Role};
    use scatter_protocol::ring::KeyRange;
    use scatter_protocol::types::{Ballot, ConfigurationVersion, Incarnation, NodeId};

    fn position(byte: u8) -> Position {
        if byte == 0 { Position::first() } else { Position(Bytes::copy_from_slice(&[byte])) }
    }

    fn view(groups: &[(u64, u8, u8)]) -> Arc<RingView> {
        let cache = RingCache::default();
        let descriptors: Vec<_> = groups
            .iter()
            .map(|(group, start, end)| Descriptor {
                group: GroupId(*group),
                configuration: Configuration {
                    version: ConfigurationVersion(1),
                    members: vec![Member {
                        node: NodeId(1),
                        incarnation: Incarnation(1),
                        role: Role::Voter,
                        address: String::new(),
                    }],
                },
                range_version: RangeVersion(*group),
                range: KeyRange { start: position(*start), end: position(*end) },
                leader: None,
                ballot: Ballot::ZERO,
            })
            .collect();
        cache.learn(&descriptors);
        Arc::clone(&cache.view())
    }

    fn planned(view: &RingView, boundary: u8, side: Side) -> Option<(u64, u64, Side)> {
        let shift = shift(view, GroupId(2), &position(boundary), side).ok()?;
        Some((shift.gainer.0, shift.loser.0, shift.from))
    }

    #[test]
    fn boundary_position_determines_target_and_source() {
        let view = view(&[(1, 0, 10), (2, 10, 20), (3, 20, 0)]);
        assert_eq!(planned(&view, 30, Side::Successor), Some((2, 3, Side::Successor)));
        assert_eq!(planned(&view, 15, Side::Successor), Some((3, 2, Side::Predecessor)));
        assert_eq!(planned(&view, 5, Side::Predecessor), Some((2, 1, Side::Predecessor)));
        assert_eq!(planned(&view, 15, Side::Predecessor), Some((1, 2, Side::Successor)));
    }

    #[test]
    fn rejects_unchanged_or_out_of_range_boundary() {
        let view = view(&[(1, 0, 10), (2, 10, 20), (3, 20, 0)]);
        for (boundary, side) in [
            (20, Side::Successor),
            (10, Side::Successor),
            (10, Side::Predecessor),
            // These boundaries are outside the neighbour's range or would leave the neighbour empty.
            (5, Side::Successor),
            (0, Side::Successor),
            (30, Side::Predecessor),
            (0, Side::Predecessor),
        ] {
            assert_eq!(planned(&view, boundary, side), None, "{boundary} {side:?}");
        }
    }

    #[test]
    fn two_groups_are_neighbours_on_both_sides() {
        let view = view(&[(1, 50, 10), (2, 10, 50)]);
        assert_eq!(planned(&view, 60, Side::Successor), Some((2, 1, Side::Successor)));
        assert_eq!(planned(&view, 5, Side::Predecessor), Some((2, 1, Side::Predecessor)));
        assert_eq!(planned(&view, 20, Side::Predecessor), Some((1, 2, Side::Successor)));
    }

    #[test]
    fn single_group_has_no_boundary() {
        let view = view(&[(2, 0, 0)]);
        assert_eq!(planned(&view, 7, Side::Successor), None);
        assert!(shift(&view, GroupId(9), &position(7), Side::Successor).is_err());
    }
}
