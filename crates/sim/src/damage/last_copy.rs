//! I139: no membership change or range transfer gives up a group's last good copy after the damage was detected.
//!
//! Damage counts as detected once the core of the damaged node has heard of its quarantine. A change that began earlier
//! can still lose the last good copy, and so can an earlier truncation of the log, or a fault. Such a loss ends the
//! run, because the group then waits for the operator.

use crate::driver::status_of;
use crate::history::Time;
use crate::host::{Host, Process};
use crate::invariants::{CheckResult, InvariantViolation, require, voters};
use crate::world::World;
use scatter_core::codec::Decode;
use scatter_core::durable::Write;
use scatter_core::entry::{Entry, EntryKind};
use scatter_core::group::{Configuration, touches};
use scatter_core::input::Input;
use scatter_core::ops::{Decide, Pending};
use scatter_core::store::Store;
use scatter_core::types::{GroupId, NodeId, RangeVersion, Slot};
use std::collections::BTreeMap;

/// The times from which a process's decisions must respect damage.
#[derive(Default, Debug)]
pub struct Detections {
    /// The time at which the core heard of each current quarantine.
    quarantined_at: BTreeMap<GroupId, Time>,
    /// The last time at which the process ran no operation in each group.
    idle_at: BTreeMap<GroupId, Time>,
}

impl Process {
    /// Updates the detections before the core handles `inputs`.
    pub(crate) fn note_detections(&mut self, inputs: &[Input], now: Time) {
        let Detections { quarantined_at, idle_at } = &mut self.detections;
        idle_at.extend(self.node.groups().filter(|group| self.node.busy(*group).is_none()).map(|group| (group, now)));
        quarantined_at.retain(|group, _| self.applier.is_quarantined(*group));
        for input in inputs {
            if let Input::Quarantined { replica, is_quarantined: true } = input {
                quarantined_at.insert(replica.group, now);
            }
        }
    }
}

impl World {
    fn is_lost(&self, node: NodeId) -> bool {
        self.observer.has_lost_disk(node)
    }

    fn process_of(&self, node: NodeId) -> Option<&Process> {
        self.hosts[*self.directory.get(&node)?].process.as_ref().filter(|process| process.node.id() == node)
    }

    fn was_detected(&self, node: NodeId, group: GroupId, before: Time) -> bool {
        let process = self.process_of(node).filter(|process| process.applier.is_quarantined(group));
        process.and_then(|process| process.detections.quarantined_at.get(&group)).is_some_and(|at| *at < before)
    }

    /// Checks an entry that `leader` proposes, and has not adopted from an earlier leader.
    pub(crate) fn check_good_copy_stays(&self, leader: NodeId, group: GroupId, entry: &Entry) -> CheckResult {
        let Some(process) = self.process_of(leader) else { return Ok(()) };
        let Some(state) = process.applier.state(group) else { return Ok(()) };
        let began = process.detections.idle_at.get(&group).copied().unwrap_or_default();
        let are_damaged = |nodes: Vec<NodeId>, groups: &[GroupId]| {
            let mut left = nodes.into_iter().filter(|node| !self.is_lost(*node)).peekable();
            left.peek().is_some() && left.all(|node| groups.iter().any(|group| self.was_detected(node, *group, began)))
        };
        let gives_up = match (entry.kind, &state.pending) {
            (EntryKind::Configuration, _) => Configuration::from_all(entry.body.clone()).is_ok_and(|next| {
                are_damaged(voters(&next), &[group]) && !are_damaged(voters(&state.configuration), &[group])
            }),
            (EntryKind::TransferDecide, Some(Pending::Target { transfer, .. })) => {
                Decide::from_all(entry.body.clone()).is_ok_and(|decide| decide.commit.is_some())
                    && are_damaged(voters(&state.configuration), &[group, transfer.source])
            }
            _ => false,
        };
        require(139, !gives_up, || format!("a {:?} entry leaves group {group} only quarantined voters", entry.kind))
    }

    /// Returns whether a node's replica overlaps a lost span, or `None` if the node runs no state machine of the group.
    fn has_damaged_copy(&self, node: NodeId, group: GroupId) -> Option<bool> {
        let applier = &self.process_of(node)?.applier;
        let (tablets, spans) = (applier.tablets(group)?, self.hosts[self.directory[&node]].disk.store.lost_spans());
        Some(spans.iter().any(|span| touches(span, &tablets.0)))
    }

    /// Records how far a host has truncated the logs of its newly quarantined replicas. The record outlasts restarts.
    pub(crate) fn note_damaged_logs(&mut self, host: usize) {
        let Host { process: Some(process), disk, .. } = &self.hosts[host] else { return };
        let (own, records) = (process.node.id(), &mut self.damage.excused_truncations);
        let is_damaged = |group: GroupId| process.applier.is_quarantined(group) || process.applier.is_damaged(group);
        records.retain(|(node, group), _| *node != own || is_damaged(*group));
        for group in process.detections.quarantined_at.keys().filter(|group| is_damaged(**group)) {
            records.entry((own, *group)).or_insert_with(|| {
                let unsynced = disk.syncing.iter().chain(&disk.waiting).flat_map(|(_, writes)| writes);
                let slots = unsynced.filter_map(|write| match write {
                    Write::Truncate { group: of, through } if of == group => Some(*through),
                    _ => None,
                });
                slots.chain(disk.log.replicas.get(group).map(|log| log.truncated)).max().unwrap_or_default()
            });
        }
    }

    /// Excuses the truncation of a damaged replica's log if a crash has left the store ahead of the log. The entries
    /// after the log's decided slot may then be missing or superseded, so the node cannot send them.
    pub(crate) fn note_stores_ahead(&mut self, host: usize, own: NodeId, flushed: &BTreeMap<GroupId, Slot>) {
        for (group, log) in &self.hosts[host].disk.log.replicas {
            if let Some(excused) = self.damage.excused_truncations.get_mut(&(own, *group))
                && let Some(applied) = flushed.get(group).filter(|applied| **applied > log.hard.decided)
            {
                *excused = (*excused).max(*applied);
            }
        }
    }

    /// Returns true if a group has no good copy for a reason that the nodes could not prevent.
    fn has_excused_loss(&self, group: GroupId) -> bool {
        let (now, before) = (self.shape(group), self.damage.shapes.get(&group));
        // A failed check also quarantines the intact groups that have since split off the damaged one.
        let has_failed_check = |node: NodeId| self.process_of(node).is_some_and(|it| it.applier.is_diverged(group));
        let (good, damaged): (Vec<NodeId>, Vec<NodeId>) =
            now.voters.iter().partition(|node| now.intact.contains(node) && !has_failed_check(**node));
        if damaged.is_empty() {
            return false;
        }
        let has_lost_good_disk = before.is_some_and(|before| before.intact.iter().any(|node| self.is_lost(*node)));
        if now.intact.is_empty() {
            // I139 has checked that a change began before the detection.
            return before.is_none_or(|before| {
                before.range_version != now.range_version || before.intact.iter().any(|node| !now.voters.contains(node))
            });
        }
        // An intact voter is no good copy if it needs entries that no damaged voter has. A voluntary truncation
        // after the detection is no excuse, unless a fault has destroyed a copy that could have sent a snapshot.
        let truncated = damaged.iter().filter_map(|node| {
            let slot = self.hosts[self.directory[node]].disk.log.replicas.get(&group)?.truncated;
            let excused = self.damage.excused_truncations.get(&(*node, group)).filter(|_| !has_lost_good_disk);
            Some(excused.map_or(slot, |excused| slot.min(*excused)))
        });
        let truncated = truncated.min().unwrap_or_default();
        let lags = |node: &NodeId| {
            let status = self.process_of(*node).and_then(|process| status_of(&process.node, group));
            status.is_some_and(|status| status.decided.max(Slot(1)) < truncated)
        };
        !good.is_empty() && good.iter().all(lags)
    }

    /// Ends the run after an excused loss. Any other loss violates I122.
    pub(crate) fn end_after_excused_loss(&mut self) -> CheckResult {
        let Some(group) = self.groups().into_iter().find(|group| self.has_excused_loss(*group)) else { return Ok(()) };
        self.damage.has_excused_loss = true;
        Err(InvariantViolation { number: 122, text: format!("group {group} has no good copy") })
    }

    pub(super) fn shape(&self, group: GroupId) -> Shape {
        let mut voters = self.observer.configuration(group).map(voters).unwrap_or_default();
        voters.retain(|node| !self.is_lost(*node));
        let intact = voters.iter().copied().filter(|node| self.has_damaged_copy(*node, group) != Some(true)).collect();
        Shape { voters, intact, range_version: self.observer.newest(group).map(|state| state.range_version) }
    }
}

/// The properties of a group that decide which copies count.
#[derive(Debug)]
pub(super) struct Shape {
    /// The voters that still have their disks.
    voters: Vec<NodeId>,
    /// Those of them that run no damaged replica.
    intact: Vec<NodeId>,
    range_version: Option<RangeVersion>,
}
