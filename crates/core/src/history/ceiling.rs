//! An upper bound on the revisions of a group that leads the clock, as after a restore.

use crate::codec_struct;
use crate::planted::{Bug, OrBug};
use crate::types::Version;

/// The amount by which a revision may exceed the ceiling without lifting it. Each command of an entry takes a revision,
/// and clocks differ slightly. A rollback and its election take much longer than the ceiling needs to rise that far.
const TOLERANCE: u64 = 100_000;

/// A line through a revision and a clock reading, which rises at half the speed of the clock.
///
/// A rollback restores the line, so the old and the new history agree on it. The line outruns the writes of a group,
/// and the clock outruns the line. Skipping to it thus passes all lost revisions, but every lead still ends.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Ceiling {
    revision: Version,
    /// This reading never falls, so leaders with different clocks cannot count a period twice.
    clock: Version,
}

codec_struct!(Ceiling { revision, clock });

impl Ceiling {
    /// Returns the height of the line, or the clock if that is higher.
    pub(super) fn at(self, clock: Version) -> Version {
        self.line_at(clock).max(clock)
    }

    /// Returns true if the ceiling must be lifted to `revision`.
    pub(super) fn is_below(self, revision: Version, clock: Version) -> bool {
        revision.0 > self.at(clock.max(self.clock)).0 + TOLERANCE
    }

    /// Returns the higher of this line and the one through `revision` at `clock`.
    pub(super) fn lifted(self, revision: Version, clock: Version) -> Self {
        let clock = clock.max(self.clock);
        Self { revision: revision.max(self.line_at(clock)), clock }
    }

    /// Returns the higher of two lines.
    pub(super) fn joined(self, other: Self) -> Self {
        let clock = self.clock.max(other.clock);
        self.lifted(other.line_at(clock), clock)
    }

    fn line_at(self, clock: Version) -> Version {
        let height = (self.revision.0 + clock.0 / 2).saturating_sub(self.clock.0 / 2);
        Version(height.or_bug(Bug::CeilingStandsStill, || self.revision.0))
    }
}
