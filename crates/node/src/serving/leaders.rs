//! The leaders of the local groups, as the driver publishes them to other threads.

use parking_lot::RwLock;
use scatter_core::types::{Ballot, GroupId, NodeId};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

/// A group's leadership, as known to the local replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Leadership {
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The leader's ballot or, if no leader is known, the highest ballot that the local replica has promised.
    pub ballot: Ballot,
}

/// The leadership of each group with a local replica. The map is changed in place, because a failover changes many
/// leaders one by one. No method holds the lock for more than one lookup, so readers do not delay the driver.
#[derive(Default, Debug)]
pub struct Leaders {
    groups: RwLock<BTreeMap<GroupId, Leadership>>,
    changes: AtomicU64,
}

impl Leaders {
    /// Returns the leadership of `group`.
    #[must_use]
    pub fn get(&self, group: GroupId) -> Option<Leadership> {
        self.groups.read().get(&group).copied()
    }

    /// Returns the last known leader of `group`.
    #[must_use]
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.get(group)?.leader
    }

    /// Replaces or removes the leadership of `group`.
    pub fn set(&self, group: GroupId, leadership: Option<Leadership>) {
        match leadership {
            Some(leadership) => self.groups.write().insert(group, leadership),
            None => self.groups.write().remove(&group),
        };
        self.changes.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of changes so far.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }
}
