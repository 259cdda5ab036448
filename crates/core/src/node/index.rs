//! Indexes over all replicas of a node, so that a timer or an fsync visits only the replicas that it affects.

use super::Node;
use crate::time::Instant;
use crate::types::{Ballot, GroupId, NodeId, WriteId};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};

/// The groups that one input affects. A short list needs no allocation.
pub(super) type Groups = SmallVec<GroupId, 16>;

/// The indexed properties of one replica.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct Indexed {
    deadline: Option<Instant>,
    /// The oldest write batch whose fsync the replica waits for.
    unsynced: Option<WriteId>,
    /// True if the replica has lost contact with its leader or a member.
    isolated: bool,
    /// True if the replica leads its group.
    led: bool,
    /// The leader and the promised ballot; `None` if the node has no replica of the group.
    leadership: Option<(Option<NodeId>, Ballot)>,
}

/// The indexes over a node's replicas. A node can host thousands of mostly idle replicas, so the indexes are maintained
/// incrementally: an update touches only the changed properties of one replica.
#[derive(Debug, Default)]
pub(crate) struct Index {
    of: BTreeMap<GroupId, Indexed>,
    pub(super) deadlines: BTreeSet<(Instant, GroupId)>,
    pub(super) unsynced: BTreeSet<(WriteId, GroupId)>,
    /// The groups whose replica has lost contact with its leader or a member.
    pub(crate) isolated: BTreeSet<GroupId>,
    /// The groups that this node leads.
    pub(crate) led: BTreeSet<GroupId>,
    /// The groups for the next call of [`Node::take_changed`].
    pub(super) changed: BTreeSet<GroupId>,
}

impl Index {
    pub(super) fn set_deadline(&mut self, group: GroupId, at: Option<Instant>) {
        if let Some(known) = self.of.get_mut(&group) {
            exchange(&mut self.deadlines, known.deadline, at, group);
            known.deadline = at;
        }
    }

    fn set(&mut self, group: GroupId, new: Indexed) {
        let old = if new.leadership.is_some() { self.of.insert(group, new) } else { self.of.remove(&group) };
        let old = old.unwrap_or_default();
        exchange(&mut self.deadlines, old.deadline, new.deadline, group);
        exchange(&mut self.unsynced, old.unsynced, new.unsynced, group);
        for (set, old, new) in [(&mut self.isolated, old.isolated, new.isolated), (&mut self.led, old.led, new.led)] {
            match (old, new) {
                (false, true) => drop(set.insert(group)),
                (true, false) => drop(set.remove(&group)),
                (false, false) | (true, true) => {}
            }
        }
        if old.leadership != new.leadership {
            self.changed.insert(group);
        }
    }
}

/// Returns the groups whose sort key in an ordered index is at most `last`, in order of their IDs.
pub(super) fn groups_up_to<T: Ord>(set: &BTreeSet<(T, GroupId)>, last: T) -> Groups {
    let mut groups: Groups = set.iter().take_while(|(key, _)| *key <= last).map(|(_, group)| *group).collect();
    groups.sort_unstable();
    groups
}

/// Changes a group's sort key in an ordered index.
fn exchange<T: Ord + Copy>(set: &mut BTreeSet<(T, GroupId)>, old: Option<T>, new: Option<T>, group: GroupId) {
    if old != new {
        old.map(|old| set.remove(&(old, group)));
        new.map(|new| set.insert((new, group)));
    }
}

impl Node {
    /// See [`crate::Config::many_replicas`]. The index also counts the replicas that a caller has moved out of the map.
    pub(crate) fn has_many_replicas(&self) -> bool {
        self.index.of.len().max(self.replicas.len()) >= self.config.many_replicas
    }

    /// Updates the indexes for one group.
    pub(super) fn reindex(&mut self, group: GroupId) {
        let leadership = self.leadership(group);
        let replica = self.replicas.get(&group);
        let indexed = replica.map(|replica| Indexed {
            deadline: replica.deadline(),
            unsynced: replica.state.unsynced.front().map(|(first, _)| *first),
            isolated: self.is_isolated(replica),
            led: leadership.is_some_and(|(leader, _)| leader == Some(self.record.node)),
            leadership,
        });
        self.index.set(group, indexed.unwrap_or_default());
    }
}
