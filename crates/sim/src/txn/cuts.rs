//! Cuts, continuous backups and version floors.
//!
//! The clients drive the shipped `CutCoordinator`, `Sweep` and `PageSources`. Their calls suffer the same faults as
//! those of transactions, and the same oracle checks the results.

mod clients;
mod followers;
mod reader;
mod scenarios;
mod views;

pub(super) use views::PinnedViews;

use crate::history::Time;
use scatter_core::cut::CutId;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The cut clients of a run.
#[derive(Default, Debug)]
pub(crate) struct Cuts {
    clients: Vec<clients::Client>,
    followers: Vec<followers::Follower>,
    /// The time at which each TTL was first requested. The `Pin` and the renewals of a cut all have different TTLs.
    ttl_starts: BTreeMap<(CutId, u32), Time>,
    /// The attempts that have met intents of committed transactions.
    with_intents: BTreeSet<CutId>,
    pub(crate) counts: CutCounts,
}

/// Statistics that show how much the cut clients have tested.
#[derive(Clone, Copy, Default, Debug)]
pub struct CutCounts {
    /// The cuts that clients have requested.
    pub requested: u64,
    /// The cuts that were taken.
    pub taken: u64,
    /// The cuts that were lost while they were read.
    pub lost: u64,
    /// The cuts that were read to the end and compared with the reference.
    pub checked: u64,
    /// The checked cuts that were taken during the fault phase.
    pub under_faults: u64,
    /// The checked cuts that contained intents of committed transactions.
    pub with_intents: u64,
    /// The checked cuts whose ranges changed before the last page.
    pub across_range_changes: u64,
    /// The version floors that were acknowledged.
    pub floors: u64,
}

impl std::ops::AddAssign for CutCounts {
    fn add_assign(&mut self, other: Self) {
        self.requested += other.requested;
        self.taken += other.taken;
        self.lost += other.lost;
        self.checked += other.checked;
        self.under_faults += other.under_faults;
        self.with_intents += other.with_intents;
        self.across_range_changes += other.across_range_changes;
        self.floors += other.floors;
    }
}

impl fmt::Display for CutCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { requested, taken, lost, checked, under_faults, with_intents, across_range_changes, floors } = self;
        write!(
            f,
            "{requested} cuts requested, {taken} taken, {lost} lost, {checked} checked ({under_faults} under faults, \
             {with_intents} with committed intents, {across_range_changes} across range changes); {floors} floors"
        )
    }
}
