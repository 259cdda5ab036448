//! Publishes the applied state to other threads: the replica table, statistics and operation metrics.

use super::{JobResults, Worker, leads};
use crate::serving::{PendingOperation, ReplicaTable, ReplicaView};
use scatter_core::Input;
use scatter_core::applier::ApplyOutput;
use scatter_core::group::non_negative;
use scatter_core::group::read_gate::ReadGate;
use scatter_core::input::ApplyReport;
use scatter_core::ops::Pending;
use scatter_core::types::{GroupId, RangeVersion};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

impl Worker {
    /// Updates the replica table, then replies to clients, and then collects the inputs for the driver.
    ///
    /// This order ensures that a read on another thread cannot contradict a result that was already reported.
    pub(super) fn publish_results(&mut self, mut done: ApplyOutput, results: &mut JobResults) {
        let reports = done.inputs.iter().filter_map(machine_report);
        let outdated = reports.filter(|(group, report)| self.is_view_outdated(*group, report));
        let outdated: BTreeSet<GroupId> = outdated.map(|(group, _)| group).collect();
        self.track_operations(&done.inputs);
        self.track_checks();
        self.track_quarantines(&done.inputs);
        if !done.moved.is_empty() {
            self.publish();
        } else if !outdated.is_empty() {
            self.publish_groups(outdated);
        }
        for group in &done.moved {
            self.applier.on_tablets_published(*group);
        }
        // The remaining TTLs in the answers below count from the refreshed log time.
        for group in done.inputs.iter().filter_map(machine_report).map(|(group, _)| group) {
            self.refresh_stats(group);
        }
        let (had_long_polls, now) = (!self.services.waits.is_empty(), crate::host::clock::instant());
        self.services.on_applied(&self.applier, &done, |applier, group| leads(&self.serving, applier, group), now);
        if had_long_polls {
            self.wake_long_polls();
        }
        self.serving.counts.contended_keys.on_applied(&done.entries, |group| self.leads(group));
        for answered in std::mem::take(&mut done.outcomes) {
            self.answer(answered);
        }
        self.dispatch_transactions();
        self.services.feed_watches(&mut self.applier, &done, crate::host::clock::instant());
        self.answer_polls();
        // The driver need not be woken if only the applied slot has advanced. It must be woken if data has moved
        // between groups.
        results.quiet &= done.moved.is_empty() && done.is_progress_only;
        if results.inputs.is_empty() { results.inputs = done.inputs } else { results.inputs.extend(done.inputs) }
    }

    /// Publishes a new table of the local replicas for other threads.
    pub(super) fn publish(&mut self) {
        let published = self.serving.groups.load_full();
        let current = self.applier.applied_slots().into_iter().map(|(group, _)| group);
        self.publish_groups(current.chain(published.iter().map(|replica| replica.group)).collect());
        self.stats.retain(|group, _| self.applier.state(*group).is_some());
    }

    /// Publishes a table in which only the views of `groups` are new.
    pub(super) fn publish_groups(&mut self, groups: BTreeSet<GroupId>) {
        let published = self.serving.groups.load_full();
        let mut table = Vec::from_iter(published.iter().filter(|replica| !groups.contains(&replica.group)).cloned());
        for &group in groups.iter().filter(|group| !self.applier.is_left_behind(**group)) {
            let (Some(machine), Some(tablets)) = (self.applier.machine(group), self.applier.readable_tablets(group))
            else {
                continue;
            };
            let state = machine.state();
            let version = state.configuration.version;
            if self.serving.group(group).is_none_or(|published| published.configuration.version != version) {
                let voters = Vec::from_iter(state.configuration.voters().map(|voter| voter.node.to_string()));
                tracing::info!(%group, version = version.0, voters = %voters.join(","), "configuration");
            }
            let stats = self.stats.entry(group).or_default().clone();
            let held = state.pending.as_ref().map(|pending| {
                let known = self
                    .pending_operations
                    .entry(group)
                    .or_insert_with(|| (PendingOperation::new(pending, Instant::now()), state.range_version));
                PendingOperation::new(pending, known.0.since)
            });
            table.push(Arc::new(ReplicaView {
                group,
                range: state.range.clone(),
                range_version: state.range_version,
                configuration: state.configuration.clone(),
                tablets,
                level: state.feature_level,
                check: self.applier.check(group).cloned(),
                is_quarantined: self.applier.is_quarantined(group),
                is_damaged: self.applier.is_damaged(group),
                locked: machine.transactions().locked_keys().clone(),
                links: state.links.clone(),
                pending: held,
                recovered: state.recovered.clone(),
                absorbed: state.absorbed.iter().map(|(group, _)| *group).collect(),
                gate: self.applier.read_gate(group).cloned().unwrap_or_else(|| Arc::new(ReadGate::closed())),
                stats,
            }));
        }
        self.serving.groups.store(Arc::new(ReplicaTable::new(table)));
        groups.into_iter().for_each(|group| self.refresh_stats(group));
    }

    /// Returns true if the group's published view is out of date.
    fn is_view_outdated(&self, group: GroupId, report: &ApplyReport) -> bool {
        let Some(published) = self.serving.group(group) else { return true };
        let state = &report.state;
        published.configuration.version != report.state.configuration.version
            || published.links.version != state.links.version
            || published.level != state.feature_level
            || published.range_version != state.range_version
            || published.pending.as_ref().map(|held| held.operation) != state.pending.as_ref().map(Pending::operation)
    }

    fn refresh_stats(&self, group: GroupId) {
        let (Some(state), Some(stats)) = (self.applier.state(group), self.stats.get(&group)) else { return };
        stats.keys.store(state.estimated_keys(), Ordering::Relaxed);
        stats.bytes.store(state.estimated_bytes(), Ordering::Relaxed);
        let sessions = self.applier.machine(group).map_or(0, |it| it.transactions().sessions().fill_permille());
        stats.session_permille.store(sessions, Ordering::Relaxed);
        stats.revision.store(state.revision.0, Ordering::Relaxed);
        stats.set_log_time(state.log_time);
        let Some(machine) = self.applier.machine(group) else { return };
        stats.lanes.store(machine.lanes() as u64, Ordering::Relaxed);
        stats.idempotency_records.store(non_negative(machine.idempotency_records()), Ordering::Relaxed);
        stats.idempotency_horizon.store(machine.idempotency_horizon().as_secs(), Ordering::Relaxed);
    }

    /// Updates the metrics of splits, merges and repartitions. To avoid double counting, only one node counts each
    /// operation: the leader of the group that splits or that receives the range.
    fn track_operations(&mut self, inputs: &[Input]) {
        for input in inputs {
            if let Some((group, report)) = machine_report(input) {
                self.track_pending_operation(group, report.state.pending.as_ref(), report.state.range_version);
            }
            match input {
                Input::ChildCreated { child, leader, .. } if *leader == child.node => self.serving.counts.on_split(),
                Input::Merged { source, .. } => drop(self.pending_operations.remove(&source.group)),
                _ => {}
            }
        }
    }

    fn track_pending_operation(&mut self, group: GroupId, pending: Option<&Pending>, range_version: RangeVersion) {
        let known = self.pending_operations.get(&group).map(|(held, _)| held.operation);
        if known == pending.map(Pending::operation) {
            return;
        }
        let leads = self.leads(group);
        if let Some((held, before)) = self.pending_operations.remove(&group)
            && held.is_target
            && leads
        {
            self.serving.counts.on_operation_ended(held.merge, range_version > before, held.since.elapsed());
        }
        if let Some(pending) = pending {
            let held = PendingOperation::new(pending, Instant::now());
            if held.is_target && leads {
                self.serving.counts.on_operation_began(held.merge);
            }
            self.pending_operations.insert(group, (held, range_version));
        }
    }
}

/// Returns the state machine report in `input`, if any.
fn machine_report(input: &Input) -> Option<(GroupId, &ApplyReport)> {
    match input {
        Input::Applied { group, report } | Input::Installed { group, report } => Some((*group, report)),
        _ => None,
    }
}
