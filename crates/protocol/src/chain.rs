//! The rules of a continuous backup, which `scatterctl` runs. The simulator runs all but the checks of boots and TTLs.
//!
//! A *chain* is a [marked cut](crate::cut::CutKind), its *base*, and all later changes. The follower gets the changes
//! from one watch per segment of the ring. A later mark becomes a *restore point* once the follower has all changes up
//! to it. `docs/internals/cuts.md` gives the reasons.

use crate::attributes::OnEnd;
use crate::planted::{Bug, OrBug};
use crate::types::Version;
use crate::watch::EventKind;

/// The reason why a chain cannot continue. Its earlier restore points remain valid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Gap {
    /// A watch was reset.
    #[error("the cluster no longer has all changes since the last restore point, or its disks were rolled back")]
    Reset,
    /// A mark is below an earlier one.
    #[error("the cluster's versions have fallen, so it has lost writes or runs on older copies of its disks")]
    VersionFell,
    /// No node process has survived since the follower last saw the nodes, and the cluster cannot confirm that a
    /// rollback would have reset the watches.
    #[error("all nodes have restarted below feature level 10, so they may run on older copies of their disks")]
    FullRestart,
}

/// Returns true if two successive lists of running node processes have one in common. A node that has run throughout
/// keeps rolled-back peers from voting. Without such a node, only feature level 10 resets the cursor of a lost history.
#[must_use]
pub fn share_boot<B: PartialEq>(before: &[B], after: &[B]) -> bool {
    before.iter().any(|boot| after.contains(boot))
}

/// Identifies the segment of a watch request, and the marks that preceded the request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stream {
    segment: usize,
    round: u64,
}

/// Decides when the marks of one chain become restore points. Each mark begins a round.
#[derive(Debug)]
pub struct Rounds {
    /// The number of marks since the follower started.
    round: u64,
    last: Option<Version>,
    /// For each segment, whether a watch that was opened in this round has become live.
    is_live: Vec<bool>,
    gap: Option<Gap>,
}

impl Rounds {
    /// Starts a new chain, or continues one after its `last` stored restore point.
    #[must_use]
    pub fn new(segments: usize, last: Option<Version>) -> Self {
        Self { round: 0, last, is_live: vec![false; segments], gap: None }
    }

    /// Divides the ring into other segments. The caller must drop all watch requests, and send new ones.
    pub fn set_segments(&mut self, segments: usize) {
        self.is_live = vec![false; segments];
    }

    /// Returns the token for the events of a watch request. Call this before sending the request.
    #[must_use]
    pub const fn open(&self, segment: usize) -> Stream {
        Stream { segment, round: self.round }
    }

    /// Returns true once every segment has a cursor. The base must be requested only after that.
    #[must_use]
    pub fn is_watching(&self) -> bool {
        (self.last.is_some() || !self.is_live.contains(&false)).or_bug(Bug::BasePrecedesWatches, || true)
    }

    /// Returns the latest mark.
    #[must_use]
    pub const fn last_mark(&self) -> Option<Version> {
        self.last
    }

    /// Begins a round after the reply to a mark. The caller must then resume each watch with a new request.
    pub fn on_mark(&mut self, version: Version) -> Result<(), Gap> {
        if Some(version) < self.last {
            self.gap = Some(Gap::VersionFell);
        }
        (self.round, self.last) = (self.round + 1, Some(version));
        self.is_live.fill(false);
        self.gap.map_or(Ok(()), Err)
    }

    /// Handles an event. The caller keeps all changes, because those above this round's mark belong to later rounds.
    pub fn on_event(&mut self, stream: Stream, kind: EventKind) -> Result<(), Gap> {
        match kind {
            EventKind::Reset => self.gap = Some(Gap::Reset).or_bug(Bug::ChainSurvivesReset, || None),
            // The leaders of an older request may have been confirmed before the mark.
            EventKind::Live | EventKind::Progress => {
                self.is_live[stream.segment] |= (stream.round == self.round).or_bug(Bug::OldWatchEndsRound, || true);
            }
            EventKind::Changes | EventKind::Whole => {}
        }
        self.gap.map_or(Ok(()), Err)
    }

    /// Returns true if a segment has delivered all changes up to this round's mark. Before the first mark, returns true
    /// if its watch has become live.
    #[must_use]
    pub fn is_complete(&self, segment: usize) -> bool {
        self.gap.is_none() && self.is_live[segment]
    }

    /// Returns this round's mark once all segments are complete.
    #[must_use]
    pub fn restore_point(&self) -> Option<Version> {
        self.last.filter(|_| self.round > 0 && (0..self.is_live.len()).all(|segment| self.is_complete(segment)))
    }
}

/// The changes between two marks. Only their versions select them, because they arrive in another order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Period {
    /// The earlier mark.
    pub after: Version,
    /// The later mark.
    pub through: Version,
}

impl Period {
    /// Returns true if a change with this version committed between the marks.
    #[must_use]
    pub fn contains(self, version: Version) -> bool {
        self.after < version && (version <= self.through).or_bug(Bug::RestorePassesMark, || true)
    }

    /// Returns true if a change is in the period, and follows the version that was `chosen` for its key so far.
    #[must_use]
    pub fn replaces(self, version: Version, chosen: Option<Version>) -> bool {
        self.contains(version) && chosen < Some(version)
    }
}

/// Returns true if a backup, an export or a salvage contains a value. Loading such a copy counts as the end of the
/// value's session, so the value is then unbound, and has the TTL of [`OnEnd::ttl_ms`]. `on_end` is `None` for an
/// unbound key. In a chain, the put of any other value counts as a delete.
#[must_use]
pub fn is_backed_up(on_end: Option<OnEnd>) -> bool {
    (on_end != Some(OnEnd::Delete)).or_bug(Bug::ChainDropsKeptKeys, || on_end.is_none())
}

/// Returns the TTL at the time `at_ms` of a value that was received with `ttl_ms`, or `None` if it has passed.
#[must_use]
pub fn ttl_at(ttl_ms: u64, received_ms: u64, at_ms: u64) -> Option<u64> {
    received_ms.saturating_add(ttl_ms).checked_sub(at_ms).filter(|left| *left > 0)
}
