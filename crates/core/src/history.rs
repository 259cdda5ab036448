//! The records by which a group recognises a history that a rollback of disks has lost.
//!
//! Each leader begins with a [`Mark`]. Replicas compare their marks with every message, so those whose logs have
//! diverged never form a quorum. Applying a mark also skips the revisions up to the leader's clock. A lost history has
//! used exactly such revisions, so a watch cursor inside one of these [`Gaps`] is reset.
//! `docs/internals/rollbacks.md` explains the rules.

mod gaps;
mod marks;

pub use gaps::Gaps;
pub use marks::{Mark, MarkEntry, Marks, Stamp};

use crate::codec_struct;
use crate::types::GroupId;

/// A group's replicated marks and gaps. All fields are empty below [`crate::types::FeatureLevel::HISTORY`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct History {
    /// The marks of the last leaders.
    pub marks: Marks,
    /// The revisions that the group's positions have skipped.
    pub gaps: Gaps,
    /// The group from which this one was split off, and that group's history up to the split.
    pub origin: Option<(GroupId, Stamp)>,
}

codec_struct!(History { marks, gaps, origin });

impl History {
    /// Returns the history of a new group that takes over positions of this one, and begins a log of its own.
    pub(crate) fn inherited(&self, origin: Option<(GroupId, Stamp)>) -> Self {
        Self { marks: Marks::default(), gaps: self.gaps.clone(), origin }
    }
}
