//! Tracks how long each member of a node's groups has been absent, and whether a new node has taken the member's
//! address.
//!
//! Every replica tracks absences, so the records survive a leader change. The node's policy runner persists
//! [`Absences::records`], so the records survive a restart too. Time counts only while this node is running and one of
//! the member's groups has a leader. A cluster that was shut down or lacks its majority therefore replaces no members.

use super::nodes::{Health, NodeHint};
use super::settings::Settings;
use crate::group::Member;
use crate::time::Instant;
use crate::types::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum time counted between two observations. A longer gap means that this process was suspended.
const MAX_STEP: Duration = Duration::from_secs(2);

/// After a new node has taken a member's address, the member is not replaced for this long, in case it reappears at
/// another address.
const SUCCESSOR_GRACE: Duration = Duration::from_secs(5);

/// After this node restarts, it waits at least `replace_dead_after / RESTART_GRACE_DIVISOR` before it considers a
/// member absent for too long. The member may have returned while this node was down.
const RESTART_GRACE_DIVISOR: u32 = 10;

/// The absence of one member.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Absence {
    /// The time counted since the member was last seen alive.
    pub duration: Duration,
    /// A node that started on an empty disk at the member's address.
    pub successor: Option<NodeId>,
}

/// Absences by member.
pub type AbsenceRecords = BTreeMap<NodeId, Absence>;

#[derive(Clone, Copy, Default, Debug)]
struct Tracked {
    absence: Absence,
    /// The part of `absence.duration` that was counted since this process started.
    observed: Duration,
}

/// The absences that one node tracks, with at most one entry per member of the node's groups.
#[derive(Default, Debug)]
pub struct Absences {
    members: BTreeMap<NodeId, Tracked>,
    observed_at: Option<Instant>,
}

impl Absences {
    /// Continues from the records of an earlier process.
    #[must_use]
    pub fn restore(records: &AbsenceRecords) -> Self {
        let members = records.iter().map(|(node, &absence)| (*node, Tracked { absence, observed: Duration::ZERO }));
        Self { members: members.collect(), observed_at: None }
    }

    /// Returns the records to persist, with durations rounded down to whole seconds. A record stops changing once its
    /// member is due for replacement.
    #[must_use]
    pub fn records(&self, settings: &Settings) -> AbsenceRecords {
        let records = self.members.iter().map(|(node, Tracked { absence, .. })| {
            let duration = Duration::from_secs(absence.duration.min(settings.replace_dead_after).as_secs());
            (*node, Absence { duration, ..*absence })
        });
        records.filter(|(_, absence)| *absence != Absence::default()).collect()
    }

    /// Adds the time since the last call to each absent member's duration. `members` comes from
    /// [`crate::Node::members`].
    pub fn observe<'a>(&mut self, now: Instant, members: impl Iterator<Item = (&'a Member, bool)>, hints: &[NodeHint]) {
        let step = self.observed_at.replace(now).map_or(Duration::ZERO, |before| now.since(before).min(MAX_STEP));
        let by_id: BTreeMap<NodeId, &NodeHint> = hints.iter().map(|hint| (hint.node, hint)).collect();
        // A member's successor is a new node that has taken over the member's address. Only nodes that have never
        // restarted qualify. This rule excludes existing nodes that swapped addresses, because a swap requires a
        // restart.
        let mut new_nodes: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
        for hint in hints.iter().filter(|hint| hint.is_first_boot && hint.health == Health::Alive) {
            new_nodes.entry(&hint.address).or_default().push(hint.node);
        }
        let before = std::mem::take(&mut self.members);
        for (member, has_leader) in members {
            let hint = by_id.get(&member.node);
            // Prefer the gossiped address. The configuration has only the address that the member had when it was
            // added.
            let address = hint.map_or(member.address.as_str(), |hint| &hint.address);
            let successor = new_nodes.get(address).into_iter().flatten().copied().find(|node| *node != member.node);
            let health = hint.map(|hint| hint.health);
            let earlier = match health {
                Some(Health::Alive) if successor.is_none() => continue,
                // Record the successor (a new node at the member's address) even though the member still appears alive.
                // A node counts as new only until its first restart, which may happen before gossip notices the
                // member's death.
                Some(Health::Alive) => Tracked::default(),
                _ => before.get(&member.node).copied().unwrap_or_default(),
            };
            let tracked = self.members.entry(member.node).or_insert(earlier);
            // Forget a recorded successor if gossip now shows different addresses for the successor and the member. The
            // earlier match was based on an outdated address of the member.
            let is_elsewhere =
                |node: &NodeId| hint.is_some() && by_id.get(node).is_some_and(|it| it.address != address);
            tracked.absence.successor = successor.or(tracked.absence.successor.filter(|node| !is_elsewhere(node)));
            if has_leader && matches!(health, None | Some(Health::Dead { .. })) {
                tracked.absence.duration = earlier.absence.duration.saturating_add(step);
                tracked.observed = earlier.observed.saturating_add(step);
            }
        }
    }

    /// Returns the members that are due for replacement.
    pub(super) fn lost(&self, settings: &Settings, hints: &[NodeHint]) -> AbsenceRecords {
        let limit = settings.replace_dead_after;
        let is_alive = |node: &NodeId| hints.iter().any(|hint| hint.node == *node && hint.health == Health::Alive);
        let lost = self.members.iter().filter_map(|(node, &Tracked { absence, observed })| {
            // The new node at the member's address justifies replacing the member only as long as the new node is
            // alive. An operator may have stopped the new node in order to mount the member's original disk.
            let successor = absence.successor.filter(|node| observed >= SUCCESSOR_GRACE && is_alive(node));
            let is_overdue = absence.duration >= limit && observed >= limit / RESTART_GRACE_DIVISOR;
            (successor.is_some() || is_overdue).then_some((*node, Absence { successor, ..absence }))
        });
        lost.collect()
    }
}
