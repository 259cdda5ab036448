//! The records by which a group recognises a history that a rollback of disks has lost.
//!
//! Each leader begins with a [`Mark`]. Replicas compare their marks with every message, so those whose logs have
//! diverged never form a quorum. Applying a mark also skips the revisions that a lost history can have used by the
//! leader's clock, so a watch cursor inside one of these [`Gaps`] is reset.
//! `docs/internals/rollbacks.md` explains the rules.

mod ceiling;
mod gaps;
mod marks;

pub use gaps::Gaps;
pub use marks::{Mark, Marks, Stamp};

use crate::codec_struct;
use crate::planted::{Bug, OrBug};
use crate::types::{GroupId, Version};

/// The number of ancestors that a group remembers.
const MAX_ANCESTORS: usize = 32;

/// A group's replicated marks, gaps and relatives. All fields are empty below [`crate::types::FeatureLevel::HISTORY`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct History {
    /// The marks of the last leaders.
    pub marks: Marks,
    /// The revisions that the group's positions have skipped.
    pub gaps: Gaps,
    /// The groups from which this one descends by splits, parent first, each with its history up to the split.
    pub ancestors: Vec<(GroupId, Stamp)>,
    /// The revision at which each of the [absorbed groups](crate::group::GroupState::absorbed) was sealed.
    pub seals: Vec<(GroupId, Version)>,
}

codec_struct!(History { marks, gaps, ancestors, seals });

impl History {
    /// Returns the history of a new group that takes over positions of this one, and begins a log of its own.
    pub(crate) fn inherited(&self, split: Option<(GroupId, Stamp)>) -> Self {
        let earlier = self.ancestors.iter().copied().take((MAX_ANCESTORS - 1).or_bug(Bug::LostGrandchildServes, || 0));
        let ancestors = split.map_or_default(|split| std::iter::once(split).chain(earlier).collect());
        Self { marks: Marks::default(), gaps: self.gaps.clone(), ancestors, seals: Vec::new() }
    }

    /// Returns the revision at which an absorbed group was sealed.
    pub(crate) fn seal_of(&self, source: GroupId) -> Option<Version> {
        self.seals.iter().find(|(group, _)| *group == source).map(|(_, revision)| *revision)
    }
}
