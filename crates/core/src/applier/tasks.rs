//! Executes the core's tasks for state machines: creation, removal, expiry scans, recounts and snapshots.

use super::Applier;
use super::output::{ApplyOutput, report};
use super::sources::ChunkRead;
use crate::effects::ApplierTask;
use crate::group::{ExpiryList, GroupState, StateMachine, delete_merge_marker};
use crate::input::Input;
use crate::planted::{self, Bug};
use crate::store::{Store, StoreError};
use crate::time::Instant;
use crate::types::{GroupId, ReplicaName, TabletId};

impl<S: Store> Applier<S> {
    /// Executes a task from the core. After an error the caller may retry with the same task.
    pub fn execute(&mut self, order: &ApplierTask, now: Instant) -> Result<ApplyOutput, StoreError> {
        self.release_idle_views(now);
        self.quarantines.failed = None;
        match order {
            ApplierTask::Expired { group, due } => {
                let is_usable = !self.is_quarantined(*group);
                let machine = self.machines.get_mut(group).filter(|_| is_usable);
                self.quarantines.expiring.extend(machine.as_ref().map(|it| (*group, it.state().configuration.version)));
                let (list, next_expiry) = match machine.map(|it| (it.list_expired(*due), it.next_expiry())) {
                    Some((Err(StoreError::Damaged), _)) | None => (ExpiryList::default(), None),
                    Some((list, next_expiry)) => {
                        (list.inspect_err(|_| self.quarantines.failed = Some(*group))?, next_expiry)
                    }
                };
                Ok(ApplyOutput::one(Input::Expired { group: *group, list, next_expiry }))
            }
            ApplierTask::Count { group, count } => {
                let machine =
                    self.machines.get(group).filter(|_| !self.is_diverged(*group) && !self.is_damaged(*group));
                let counted = match self.counts.advance(*group, machine, *count, now) {
                    Err(StoreError::Damaged) => self.counts.advance(*group, None::<&StateMachine<S>>, *count, now)?,
                    counted => counted.inspect_err(|_| self.quarantines.failed = Some(*group))?,
                };
                Ok(ApplyOutput::one(counted))
            }
            ApplierTask::ReadSnapshot { group, to, snapshot, cursor, bytes } => {
                let number = self.pinned(*group, *to, *snapshot, now);
                Ok(ApplyOutput::one(
                    self.sources.prepare_read((*group, *to), number, cursor.as_ref(), *bytes, now).read()?,
                ))
            }
            ApplierTask::Create { replica, state } => {
                self.run_with_follow_up(|applier, output| applier.create(*replica, state, output))
            }
            ApplierTask::StoreSnapshot { replica, snapshot, chunk, .. } => {
                self.run_with_follow_up(|applier, output| applier.store_snapshot(*replica, *snapshot, chunk, output))
            }
            ApplierTask::AbandonSnapshot { replica } => self.run_with_follow_up(|applier, _| {
                applier.sinks.abandon(*replica);
                Ok(replica.group)
            }),
            ApplierTask::Obsolete { replica } => {
                self.run_with_follow_up(|applier, output| Ok(applier.waive_imports(*replica, output)))
            }
            ApplierTask::Pause { replica, is_paused } => {
                self.run_with_follow_up(|applier, output| Ok(applier.pause(*replica, *is_paused, output)))
            }
            ApplierTask::Destroy { replica } => {
                self.run_with_follow_up(|applier, output| applier.remove(*replica, output))
            }
        }
    }

    /// Runs `work`, which returns the group that it affected. Then runs the replica removals and queued entries that
    /// `work` may have unblocked. If only this follow-up fails, a retry does not run `work` again.
    pub(super) fn run_with_follow_up(
        &mut self,
        work: impl FnOnce(&mut Self, &mut ApplyOutput) -> Result<GroupId, StoreError>,
    ) -> Result<ApplyOutput, StoreError> {
        let mut output = std::mem::take(&mut self.unfinished);
        let result = self.pending_follow_up.map_or_else(|| work(self, &mut output), Ok);
        let result = result.and_then(|group| {
            self.pending_follow_up = Some(group);
            if !output.moved.is_empty() || self.sinks.has_abandoned() {
                self.run_removals(&mut output)?;
                self.drain_queues(group, &mut output)?;
            }
            self.pending_follow_up = None;
            Ok(())
        });
        self.finish_output(output, result)
    }

    /// Records that `replica` will no longer import the data of transferred ranges from other state machines on this
    /// node. State machines that were waiting for such an import can then resume.
    fn waive_imports(&mut self, replica: ReplicaName, output: &mut ApplyOutput) -> GroupId {
        let ReplicaName { group, incarnation, .. } = replica;
        if self.target_applied(group).is_some() && self.imports_waived.insert(group, incarnation) != Some(incarnation) {
            output.moved.push(group);
        }
        group
    }

    fn remove(&mut self, replica: ReplicaName, output: &mut ApplyOutput) -> Result<GroupId, StoreError> {
        self.sinks.abandon(replica);
        self.sinks.delete_abandoned(&self.store)?;
        delete_merge_marker(&self.store, replica.group)?;
        self.awaiting_creation.remove(&replica.group);
        if !planted::on(Bug::ObsoleteMarkInherited) {
            self.imports_waived.remove(&replica.group);
        }
        self.destroy(replica)?;
        output.moved.push(replica.group);
        Ok(replica.group)
    }

    pub(super) fn allocate_tablet(&mut self) -> TabletId {
        let tablet = self.next_tablet;
        self.next_tablet = tablet.next();
        tablet
    }

    fn create(
        &mut self,
        name: ReplicaName,
        state: &GroupState,
        output: &mut ApplyOutput,
    ) -> Result<GroupId, StoreError> {
        if !self.machines.contains_key(&name.group) {
            let tablet = self.allocate_tablet();
            let machine = StateMachine::create(self.store.clone(), name, state.clone(), tablet)?;
            self.awaiting_creation.remove(&name.group);
            self.machines.insert(name.group, machine.with_limits(self.limits.clone()));
        }
        self.store.flush()?;
        self.report_installed(name.group, output);
        Ok(name.group)
    }

    pub(super) fn report_installed(&self, group: GroupId, output: &mut ApplyOutput) {
        let installed = self.machines.get(&group).map(|machine| Input::Installed { group, report: report(machine) });
        output.inputs.extend(installed);
        output.moved.push(group);
    }

    /// Prepares a [`ApplierTask::ReadSnapshot`] so that the I/O layer can run it on another thread.
    pub fn prepare_chunk_read(&mut self, order: &ApplierTask, now: Instant) -> Option<ChunkRead<S::View>> {
        let ApplierTask::ReadSnapshot { group, to, snapshot, cursor, bytes } = order else { return None };
        self.release_idle_views(now);
        let number = self.pinned(*group, *to, *snapshot, now);
        Some(self.sources.prepare_read((*group, *to), number, cursor.as_ref(), *bytes, now))
    }

    /// Returns the ID of the snapshot to read, and pins a new snapshot if `snapshot` is zero. Returns zero if too many
    /// snapshots are pinned, or if the replica's data is in doubt; the receiver then retries later.
    fn pinned(&mut self, group: GroupId, to: ReplicaName, snapshot: u64, now: Instant) -> u64 {
        match self.machines.get(&group).filter(|_| snapshot == 0) {
            _ if self.is_diverged(group) || self.is_damaged(group) || self.awaits_growth(group, to) => 0,
            Some(_) if let Some(number) = self.sources.unstarted(to, now) => number,
            Some(machine) if self.sources.admits(to, now) => self.sources.pin((group, to), machine.snapshot(), now),
            Some(_) => 0,
            None => snapshot,
        }
    }

    /// Releases the store views of idle snapshots and idle recounts, because a pinned view keeps overwritten data on
    /// disk.
    fn release_idle_views(&mut self, now: Instant) {
        self.sources.release_idle_views(now);
        self.counts.release_idle_views(now);
    }
}
