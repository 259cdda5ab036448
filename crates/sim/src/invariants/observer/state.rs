//! Invariants of the applied state: replica equality, range ownership and exactly-once writes.

use super::Observer;
use crate::history::Time;
use crate::invariants::{CheckResult, InvariantViolation, is_recorded, require};
use crate::plan::SECOND;
use scatter_core::codec::Decode;
use scatter_core::command::{Command, CommandOutcome, Outcome};
use scatter_core::entry::{Entry, EntryKind};
use scatter_core::group::GroupState;
use scatter_core::ops::{OutboxItem, Pending};
use scatter_core::ring::{KeyRange, Position};
use scatter_core::types::{GroupId, Slot, Version};

impl Observer {
    /// Checks a state machine after it was created, restored or advanced.
    ///
    /// # Errors
    /// I7: its fingerprint differs from another replica's at the same slot.
    pub fn check_machine(&mut self, host: usize, state: &GroupState, fingerprint: u64, now: Time) -> CheckResult {
        let group = state.group;
        if self.is_outdated(group) || self.has_lost_state(host, state, fingerprint)? {
            return Ok(());
        }
        let record = self.group(group);
        if record.configurations.is_empty() {
            record.configurations.push((state.applied, state.configuration.clone()));
            record.checked = state.applied;
            record.stamp = state.revision;
        }
        if let Some(node) = self.nodes.get(&host).copied() {
            let applied_by = self.group(group).applied_by.entry(node).or_default();
            *applied_by = state.applied.max(*applied_by);
            for (child, slot) in &state.children {
                let members = self.group(group).configuration_for(*slot).map(|it| &it.members);
                if members.is_some_and(|members| members.iter().all(|member| member.node != node)) {
                    self.split_by_non_member.insert(*child);
                }
            }
        }
        self.check_fingerprint(host, group, state.applied, fingerprint)?;
        if self.precedes_fork(group, state.applied) { Ok(()) } else { self.check_state(state, now) }
    }

    /// Records a replica's fingerprint at `slot`.
    ///
    /// # Errors
    /// I7: another replica had a different fingerprint at that slot.
    pub fn check_fingerprint(&mut self, host: usize, group: GroupId, slot: Slot, fingerprint: u64) -> CheckResult {
        let known = &mut self.group(group).slot(slot).fingerprint;
        if *known == 0 {
            *known = fingerprint;
        }
        require(7, *known == fingerprint, || {
            format!("host {host} diverges from other replicas at slot {slot} of group {group}")
        })
    }

    /// Checks a group state, both alone and against the previous state (I15, I38, I39, I45, I46, I54).
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn check_state(&mut self, state: &GroupState, now: Time) -> CheckResult {
        self.check_members_frozen(state)?;
        self.check_versions(state)?;
        self.check_imported(state)?;
        self.check_pending_once(state)?;
        Self::check_evicted_transfers(state)?;
        self.keep(state, now);
        let record = self.group(state.group);
        let (since, shown) = *record.clock.get_or_insert((now, state.log_time));
        let elapsed_micros = (now - since) / 1_000;
        let most = shown.0 + elapsed_micros * 3 / 2 + 2 * (SECOND / 1_000);
        require(15, state.log_time.0 <= most, || {
            format!(
                "log time of group {} advanced {} us in {elapsed_micros} us",
                state.group,
                state.log_time.0 - shown.0
            )
        })
    }

    /// I38: the configuration does not change while a group operation is pending, except through unsafe recovery.
    fn check_members_frozen(&self, state: &GroupState) -> CheckResult {
        let Some(record) = self.groups.get(&state.group).filter(|record| record.survivors.is_empty()) else {
            return Ok(());
        };
        let Some(known) = &record.state else { return Ok(()) };
        let held = state.pending.as_ref().filter(|pending| known.pending.as_ref() == Some(pending));
        require(38, held.is_none() || known.configuration == state.configuration, || {
            let changed = (&known.configuration, &state.configuration);
            format!("the members of group {} changed during an operation: {changed:?}, {held:?}", state.group)
        })
    }

    /// I54: a group keeps records of the incoming range transfers that it coordinated, and evicts the oldest record
    /// first.
    fn check_evicted_transfers(state: &GroupState) -> CheckResult {
        let mut remembered = state.transfers_in.iter().map(|gain| gain.operation);
        let wrong = remembered.find(|it| it.coordinator == state.group && it.slot <= state.transfers_pruned_through);
        require(54, wrong.is_none(), || {
            format!(
                "group {} has evicted transfers through {} but keeps {wrong:?}",
                state.group, state.transfers_pruned_through
            )
        })
    }

    /// I39: a group's version counters never decrease.
    fn check_versions(&self, state: &GroupState) -> CheckResult {
        let Some(known) = self.newest(state.group).filter(|known| known.applied < state.applied) else { return Ok(()) };
        let numbers = |state: &GroupState| {
            (state.configuration.version, state.range_version, state.links.version, state.operations)
        };
        let (before, after) = (numbers(known), numbers(state));
        let risen = before.0 <= after.0 && before.1 <= after.1 && before.2 <= after.2 && before.3 <= after.3;
        require(39, risen, || format!("versions of group {} decreased from {before:?} to {after:?}", state.group))
    }

    /// I45: when a membership change is decided, a majority of the new voters already has the data of every key range
    /// that the group took over from other groups.
    fn check_imported(&mut self, state: &GroupState) -> CheckResult {
        let record = self.group(state.group);
        let proven = record.unchecked_changes.extract_if(.., |(slot, _)| *slot <= state.applied);
        for (slot, mut applied_by) in proven.collect::<Vec<_>>() {
            applied_by.sort_unstable_by(|a, b| b.cmp(a));
            let majority = applied_by.get(applied_by.len() / 2).copied().unwrap_or_default();
            require(45, state.range_changed_at >= slot || majority >= state.range_changed_at, || {
                let (group, reshaped) = (state.group, state.range_changed_at);
                format!("group {group} changed members at {slot}, applied {applied_by:?}, range change at {reshaped}")
            })?;
        }
        Ok(())
    }

    /// I46: a group operation that has ended in a group never becomes pending there again.
    fn check_pending_once(&mut self, state: &GroupState) -> CheckResult {
        let record = self.group(state.group);
        let Some(known) = record.state.as_ref().filter(|known| known.applied < state.applied) else { return Ok(()) };
        let now = state.pending.as_ref().map(Pending::operation);
        record
            .finished_operations
            .extend(known.pending.as_ref().map(Pending::operation).filter(|held| Some(*held) != now));
        require(46, now.is_none_or(|held| !record.finished_operations.contains(&held)), || {
            format!("finished operation {now:?} is pending in group {} again", state.group)
        })
    }

    /// Stores `state` if it is the newest state of its group.
    fn keep(&mut self, state: &GroupState, now: Time) {
        let record = self.groups.entry(state.group).or_default();
        let newer = record.state.as_ref().is_none_or(|known| known.applied < state.applied);
        if !newer {
            return;
        }
        let shape = |state: &GroupState| (state.range_version, state.pending.clone());
        if record.state.as_ref().map(shape) != Some(shape(state)) {
            self.reshaped = true;
            let sealed = state.pending.as_ref().and_then(Pending::sealed).cloned();
            record.range_history.push((now, state.range.clone(), sealed));
        }
        record.state = Some(state.clone());
        for item in &state.outbox {
            if let OutboxItem::Tombstone { source, .. } = item {
                self.group(*source).ended = true;
            }
        }
    }

    /// Checks that the groups' ranges cover the ring.
    ///
    /// # Errors
    /// I16: a position has no owner, or it is still in the range of a previous owner that has not sealed it (stopped
    /// serving it).
    pub fn check_ring_coverage(&mut self) -> CheckResult {
        if self.is_forking() || !std::mem::take(&mut self.reshaped) {
            return Ok(());
        }
        let living = self.groups.values().filter(|record| !record.ended).filter_map(|record| record.state.as_ref());
        let living: Vec<&GroupState> = living.collect();
        // A removed replica can apply a split first. The child then appears only when a member applies the split.
        let is_awaited = |child: GroupId| self.split_by_non_member.contains(&child) && self.newest(child).is_none();
        let parents = living.iter().filter(|state| state.children.iter().any(|(child, _)| is_awaited(*child)));
        let awaited: Vec<&Position> = parents.map(|parent| &parent.range.end).collect();
        for edge in living.iter().flat_map(|state| [&state.range.start, &state.range.end]) {
            let sealed = |state: &GroupState| {
                let sealed = state.pending.as_ref().and_then(Pending::sealed);
                sealed.is_some_and(|sealed| sealed.contains(edge))
            };
            let mut claims: Vec<&&GroupState> = living.iter().filter(|state| state.range.contains(edge)).collect();
            claims.sort_by_key(|state| std::cmp::Reverse(state.range_version));
            // Ranges can overlap during a range transfer. The source group stops serving (seals) the transferred keys,
            // but they stay in its range until it learns that the transfer has committed. The target group must then
            // have the higher range version.
            let latest = claims.len() < 2 || claims[0].range_version > claims[1].range_version;
            let is_owned = !claims.is_empty() || awaited.contains(&edge);
            let whole = is_owned && latest && claims.iter().skip(1).all(|state| sealed(state));
            require(16, whole, || {
                let names: Vec<String> = living.iter().map(|state| self.describe(state.group)).collect();
                format!("position {edge} is claimed by {} groups:\n{}", claims.len(), names.join("\n"))
            })?;
        }
        Ok(())
    }

    /// Checks a host that serves a request for `position`. The request arrived at time `since`.
    ///
    /// # Errors
    /// I32: at no time during the request was the group allowed to serve the position. The position was either outside
    /// its range, or sealed (frozen for a transfer to another group).
    pub fn check_ownership(&self, host: usize, group: GroupId, position: &Position, since: Time) -> CheckResult {
        let Some(record) = self.groups.get(&group) else { return Ok(()) };
        // Consider the range that the group had when the request arrived, and every range that the group has had since.
        let first = record.range_history.partition_point(|(from, ..)| *from < since).saturating_sub(1);
        let serves = |(_, range, sealed): &(Time, KeyRange, Option<KeyRange>)| {
            range.contains(position) && !sealed.as_ref().is_some_and(|sealed| sealed.contains(position))
        };
        let range_history = &record.range_history[first..];
        require(32, range_history.is_empty() || range_history.iter().any(serves), || {
            format!(
                "host {host} serves {position}, which group {group} has not served since {since} ns: {range_history:?}"
            )
        })
    }

    /// Checks the outcomes of an applied entry. Returns true the first time any host applies this entry's commands.
    ///
    /// # Errors
    /// I8: versions do not increase. I10: a request was applied twice.
    pub fn on_applied(
        &mut self,
        group: GroupId,
        slot: Slot,
        entry: &Entry,
        outcomes: &[CommandOutcome],
    ) -> Result<bool, InvariantViolation> {
        let record = self.groups.entry(group).or_default();
        if slot <= record.checked || entry.kind != EntryKind::Commands || record.outdated {
            record.checked = record.checked.max(slot);
            return Ok(false);
        }
        record.checked = slot;
        let Ok(commands) = Vec::<bytes::Bytes>::from_all(entry.body.clone()) else { return Ok(false) };
        for (command, outcome) in commands.into_iter().zip(outcomes) {
            let (Ok(command), CommandOutcome::Write(outcome)) = (Command::from_all(command), outcome) else { continue };
            if let (Some(lane), true) = (&command.lane, is_recorded(outcome)) {
                let write = (lane.client_id, lane.lane, lane.sequence);
                if let Some(rollback) = self.rollback.as_mut().filter(|_| !self.lanes.contains_key(&write)) {
                    rollback.note_outcome(group, slot, write);
                }
                let known = self.lanes.entry(write).or_insert_with(|| outcome.clone());
                require(10, known == outcome, || {
                    format!("slot {slot} of group {group}: {command:?} was {known:?} before, now {outcome:?}")
                })?;
            }
            for version in versions(outcome) {
                // A deduplicated retry returns the version of the original write.
                let repeat = version <= record.stamp && (command.lane.is_some() || command.idempotency.is_some());
                require(8, version > record.stamp || repeat, || {
                    format!("slot {slot} of group {group} assigned version {version} after {}", record.stamp)
                })?;
                if let Some(rollback) = self.rollback.as_mut().filter(|_| !repeat) {
                    rollback.note_write(group, slot, &command.operation.keys(), version);
                }
                record.stamp = record.stamp.max(version);
            }
        }
        Ok(true)
    }
}

fn versions(outcome: &Outcome) -> Vec<Version> {
    match outcome {
        Outcome::Written { version, .. } | Outcome::Deleted { version } => vec![*version],
        Outcome::BatchWritten { versions } => versions.clone(),
        Outcome::NotFound
        | Outcome::ConditionFailed { .. }
        | Outcome::IdempotencyMismatch
        | Outcome::Unknown
        | Outcome::Forgotten { .. }
        | Outcome::StampAhead { .. }
        | Outcome::NotOwner
        | Outcome::Malformed => Vec::new(),
    }
}
