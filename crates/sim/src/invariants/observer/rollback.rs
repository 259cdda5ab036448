//! The observer's record of a rollback of disks, after which a group may decide some of its slots again.
//!
//! The record of a group stays as it is until a host decides another entry for a slot. The group then *forks*: the
//! observer sets that slot and all later ones aside as the lost history, and checks the new history as usual. A replica
//! that has decided the lost entry of that slot has *diverged*, and is checked against the lost history.

use super::{Observer, SlotRecord};
use crate::invariants::{InvariantViolation, require};
use scatter_core::group::GroupState;
use scatter_core::ring::Key;
use scatter_core::types::{ClientId, GroupId, Slot, Version};
use std::collections::{BTreeMap, BTreeSet};

/// The client, lane and sequence number of a write.
type WriteName = (ClientId, u32, u64);

/// The record of a run that rolls back disks once.
#[derive(Debug, Default)]
pub(super) struct Rollback {
    /// The digests of all entries that were durable on some host before the rollback.
    former: BTreeSet<u64>,
    /// The last slot of each group that each host's process has decided.
    decided_by: BTreeMap<(usize, GroupId), Slot>,
    /// For each forked group, the first lost slot and the records of the lost history.
    forks: BTreeMap<GroupId, (Slot, Vec<SlotRecord>)>,
    /// The groups that a lost split has created.
    lost_groups: BTreeSet<GroupId>,
    diverged: BTreeSet<(usize, GroupId)>,
    /// The hosts whose disks come from a history that the observer has not seen.
    lost_hosts: BTreeSet<usize>,
    /// The versions that each slot has assigned, with the keys of their commands.
    written: Vec<(GroupId, Slot, Key, Version)>,
    lost_writes: BTreeSet<(Key, Version)>,
    /// The slot in which each write got its outcome.
    outcomes: Vec<(GroupId, Slot, WriteName)>,
    lost_outcomes: Vec<WriteName>,
}

impl Rollback {
    pub(super) fn note_write(&mut self, group: GroupId, slot: Slot, keys: &[&Key], version: Version) {
        self.written.extend(keys.iter().map(|key| (group, slot, (*key).clone(), version)));
    }

    pub(super) fn note_outcome(&mut self, group: GroupId, slot: Slot, write: WriteName) {
        self.outcomes.push((group, slot, write));
    }

    /// Returns true if the entry with this digest was proposed before the rollback.
    pub(super) fn is_former(&self, digest: u64) -> bool {
        self.former.contains(&digest)
    }

    fn lost(&self, group: GroupId, slot: Slot) -> Option<&SlotRecord> {
        self.forks.get(&group).filter(|(first, _)| *first <= slot)?.1.get(slot.0 as usize)
    }
}

impl Observer {
    /// Starts the records that a later rollback needs.
    pub(crate) fn expect_rollback(&mut self) {
        self.rollback = Some(Rollback::default());
    }

    /// Records that disks have been rolled back.
    pub(crate) fn on_rollback(&mut self) {
        let Some(rollback) = &mut self.rollback else { return };
        for slot in self.groups.values().flat_map(|record| &record.slots) {
            rollback.former.extend(slot.accepted.iter().map(|(.., digest)| *digest).chain([slot.decided]));
        }
    }

    /// Records whether a host's disk comes from a history that the observer has not seen.
    pub(crate) fn mark_lost_host(&mut self, host: usize, is_lost: bool) {
        let Some(Rollback { lost_hosts, .. }) = &mut self.rollback else { return };
        _ = if is_lost { lost_hosts.insert(host) } else { lost_hosts.remove(&host) };
    }

    pub(crate) fn is_lost_host(&self, host: usize) -> bool {
        self.rollback.as_ref().is_some_and(|rollback| rollback.lost_hosts.contains(&host))
    }

    /// Records that a host's process has ended. The next one may have forgotten some decisions.
    pub(crate) fn on_crash(&mut self, host: usize) {
        if let Some(rollback) = &mut self.rollback {
            rollback.decided_by.retain(|(other, _), _| *other != host);
            rollback.diverged.retain(|(other, _)| *other != host);
        }
    }

    /// Returns true if some group has decided a slot again.
    pub(crate) fn has_forked(&self) -> bool {
        self.rollback.as_ref().is_some_and(|rollback| !rollback.forks.is_empty())
    }

    /// Returns true if the host's replica of `group` follows the lost history.
    pub(crate) fn has_diverged(&self, host: usize, group: GroupId) -> bool {
        let has_diverged = |it: &Rollback| it.diverged.contains(&(host, group)) || it.lost_groups.contains(&group);
        self.is_lost_host(host) || self.rollback.as_ref().is_some_and(has_diverged)
    }

    /// Returns true if the host's process has decided a write that was proposed after `group` forked.
    pub(crate) fn has_new_write(&self, host: usize, group: GroupId) -> bool {
        let Some(rollback) = self.rollback.as_ref().filter(|_| !self.has_diverged(host, group)) else { return false };
        let (Some((first, _)), Some(last)) = (rollback.forks.get(&group), rollback.decided_by.get(&(host, group)))
        else {
            return false;
        };
        let is_new = |slot: &Slot| !rollback.is_former(self.groups[&group].slots[slot.0 as usize].decided);
        rollback.written.iter().any(|(of, slot, ..)| *of == group && (first..=last).contains(&slot) && is_new(slot))
    }

    /// Returns the keys and versions of the lost history's writes.
    pub(crate) fn lost_writes(&self) -> impl Iterator<Item = &(Key, Version)> {
        self.rollback.iter().flat_map(|rollback| &rollback.lost_writes)
    }

    /// Returns the writes that have an outcome in both histories.
    pub(crate) fn repeated_writes(&self) -> impl Iterator<Item = &WriteName> {
        self.rollback
            .iter()
            .flat_map(|rollback| &rollback.lost_outcomes)
            .filter(|write| self.lanes.contains_key(*write))
    }

    /// Returns true if `group` has forked, and a state at slot `applied` precedes the fork.
    pub(super) fn precedes_fork(&self, group: GroupId, applied: Slot) -> bool {
        self.rollback.as_ref().and_then(|it| it.forks.get(&group)).is_some_and(|(first, _)| applied < *first)
    }

    /// Returns true if a group has forked, and no host has applied its new history yet.
    pub(super) fn is_forking(&self) -> bool {
        self.rollback.iter().flat_map(|it| it.forks.keys()).any(|group| self.newest(*group).is_none())
    }

    /// Returns true if a host's decision belongs to the lost history. Forks the group if the decision replaces only
    /// entries from before the rollback.
    ///
    /// # Errors
    /// I147: a diverged replica decides an entry that is not of the lost history. I148: an entry from before the
    /// rollback follows a later one.
    pub(super) fn decides_lost_entry(
        &mut self,
        host: usize,
        group: GroupId,
        slot: Slot,
        digest: u64,
    ) -> Result<bool, InvariantViolation> {
        if self.is_lost_host(host) {
            return Ok(true);
        }
        let (Some(rollback), Some(record)) = (&mut self.rollback, self.groups.get(&group)) else { return Ok(false) };
        rollback.decided_by.insert((host, group), slot);
        let Some((first, _)) = rollback.forks.get(&group) else {
            let later = record.slots.get(slot.0 as usize..).unwrap_or_default();
            let differs = later.first().is_some_and(|known| known.decided != 0 && known.decided != digest);
            if differs && later.iter().all(|known| rollback.is_former(known.decided)) {
                self.fork(host, group, slot);
            }
            return Ok(false);
        };
        let lost = rollback.lost(group, slot).map_or(0, |lost| lost.decided);
        if slot == *first && lost == digest {
            rollback.diverged.insert((host, group));
        }
        let has_diverged = rollback.diverged.contains(&(host, group));
        let follows_new = record.slots.get(slot.0 as usize - 1).is_some_and(|it| !rollback.is_former(it.decided));
        require(148, has_diverged || !follows_new || !rollback.is_former(digest), || {
            format!("host {host} revives an entry from before the rollback at slot {slot} of group {group}")
        })?;
        // A paused leader can still receive the acknowledgements of entries that no host has decided yet.
        require(147, !has_diverged || lost == digest || (lost == 0 && rollback.is_former(digest)), || {
            format!("host {host} continues the lost history of group {group} with a new entry at slot {slot}")
        })?;
        Ok(has_diverged)
    }

    /// Returns true if a host's state machine follows the lost history.
    ///
    /// # Errors
    /// I147: a diverged replica has a state that is not of the lost history.
    pub(super) fn has_lost_state(
        &mut self,
        host: usize,
        state: &GroupState,
        fingerprint: u64,
    ) -> Result<bool, InvariantViolation> {
        if self.is_lost_host(host) {
            return Ok(true);
        }
        let Some(rollback) = &mut self.rollback else { return Ok(false) };
        let GroupState { group, applied, .. } = *state;
        let decided = rollback.decided_by.entry((host, group)).or_default();
        *decided = applied.max(*decided);
        let lost = rollback.lost(group, applied).map_or(0, |lost| lost.fingerprint);
        if lost == fingerprint {
            rollback.diverged.insert((host, group));
        }
        let has_diverged = rollback.diverged.contains(&(host, group));
        require(147, !has_diverged || lost == 0 || lost == fingerprint, || {
            format!("host {host} replaces its state of the lost history of group {group} at slot {applied}")
        })?;
        Ok(has_diverged)
    }

    /// Sets the slots of `group` from `first` on aside, together with the groups that they have created.
    fn fork(&mut self, host: usize, group: GroupId, first: Slot) {
        let (Some(rollback), Some(record)) = (&mut self.rollback, self.groups.get_mut(&group)) else { return };
        rollback.forks.insert(group, (first, record.slots.clone()));
        for slot in &mut record.slots[first.0 as usize..] {
            (slot.decided, slot.fingerprint) = (0, 0);
        }
        let last = Slot(first.0 - 1);
        record.checked = record.checked.min(last);
        record.acknowledged = record.acknowledged.min(last);
        record.acknowledgements.iter_mut().for_each(|(_, slot)| *slot = last.min(*slot));
        let children = record.state.take().into_iter().flat_map(|state| state.children);
        for (child, _) in children.filter(|(_, slot)| *slot >= first) {
            rollback.lost_groups.insert(child);
            let record = self.groups.entry(child).or_default();
            (record.ended, record.outdated) = (true, true);
        }
        let ahead =
            rollback.decided_by.iter().filter(|((other, of), slot)| *other != host && *of == group && **slot >= first);
        rollback.diverged.extend(ahead.map(|(replica, _)| *replica));
        let lost_groups = &rollback.lost_groups;
        let is_lost = |of: GroupId, slot: Slot| (of == group && slot >= first) || lost_groups.contains(&of);
        let lost = rollback.written.extract_if(.., |(of, slot, ..)| is_lost(*of, *slot));
        rollback.lost_writes.extend(lost.map(|(_, _, key, version)| (key, version)));
        for (.., write) in rollback.outcomes.extract_if(.., |(of, slot, _)| is_lost(*of, *slot)) {
            self.lanes.remove(&write);
            rollback.lost_outcomes.push(write);
        }
    }
}
