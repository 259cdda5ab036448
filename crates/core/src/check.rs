//! Replica checks: the voters of a group compare digests of their state at one slot.
//!
//! ```text
//! Start at slot S   every voter pins a view, and computes its digest in the background
//! Report            each voter logs its digest, so all members see the same reports
//! verdict           a voter that differs from an agreeing majority quarantines its data
//! ```
//!
//! The steps are [cut commands](crate::cut::CutAction::Check), and change no replicated state.

pub use scatter_protocol::check::CheckStep;

use crate::types::{ConfigurationVersion, GroupId, NodeId, Slot};
use std::collections::BTreeMap;
use std::time::Duration;

/// The digest of a replica whose data is damaged. It agrees with no other digest, not even with itself.
pub const UNREADABLE: u128 = 0;

/// The result of the reports so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckResult {
    /// No digests differ, but some voters have not reported.
    Incomplete,
    /// All voters have the same digest.
    Agreed,
    /// A majority agrees, and another voter differs.
    Diverged,
    /// Digests differ, and none of them has a majority.
    Disputed,
}

impl CheckResult {
    /// All results.
    pub const ALL: [Self; 4] = [Self::Incomplete, Self::Agreed, Self::Diverged, Self::Disputed];

    /// Returns the name in JSON and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Incomplete => "incomplete",
            Self::Agreed => "agreed",
            Self::Diverged => "diverged",
            Self::Disputed => "disputed",
        }
    }
}

/// The latest check of a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Check {
    /// The slot whose state is compared.
    pub slot: Slot,
    /// The leader's wall clock at the start, as the time since the Unix epoch.
    pub started: Duration,
    /// The version of the group's membership at `slot`.
    pub configuration: ConfigurationVersion,
    /// The voters at `slot`, each with its digest if it has reported.
    pub digests: BTreeMap<NodeId, Option<u128>>,
}

impl Check {
    fn reported(&self) -> impl Iterator<Item = u128> {
        self.digests.values().flatten().copied()
    }

    /// Iterates over the voters that differ from an agreeing majority.
    pub fn diverged(&self) -> impl Iterator<Item = NodeId> {
        let has_majority = |digest: &u128| self.reported().filter(|it| it == digest).count() > self.digests.len() / 2;
        let majority = self.reported().filter(|digest| *digest != UNREADABLE).find(has_majority);
        self.digests.iter().filter_map(move |(node, digest)| ((*digest)? != majority?).then_some(*node))
    }

    /// Returns the result of the reports so far.
    #[must_use]
    pub fn result(&self) -> CheckResult {
        if self.diverged().next().is_some() {
            CheckResult::Diverged
        } else if self.reported().min() != self.reported().max() || self.reported().any(|it| it == UNREADABLE) {
            CheckResult::Disputed
        } else if self.reported().count() < self.digests.len() {
            CheckResult::Incomplete
        } else {
            CheckResult::Agreed
        }
    }
}

/// Returns true if a group's background check has become due between the wall clock times `last` and `now`.
///
/// Each group has a fixed phase within the interval. That spreads the checks, and a restart does not postpone them.
#[must_use]
pub fn is_due(group: GroupId, interval: Duration, last: Duration, now: Duration) -> bool {
    let period = |time: Duration| (time.as_millis() + u128::from(group.0)).checked_div(interval.as_millis());
    period(now) > period(last)
}
