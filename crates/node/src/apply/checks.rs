//! Hands the work of replica checks from the apply thread to [`crate::checks`], and publishes quarantines.

use super::Worker;
use scatter_core::Input;
use scatter_core::applier::ApplyOutput;
use scatter_core::effects::ApplierTask;
use scatter_core::store::Store as _;

impl Worker {
    pub(super) fn track_checks(&mut self) {
        let Some(work) = self.applier.take_check_work() else { return };
        for (group, check) in &work.verdicts {
            self.begin_quarantine(&serde_json::json!(crate::checks::describe(*group, check)).to_string());
        }
        // A quarantine covers tablets, which several groups can share.
        if work.ends_quarantine || !work.verdicts.is_empty() {
            self.publish();
        } else {
            self.publish_groups(work.groups);
        }
        self.serving.check_history.update(&self.serving.groups.load());
        work.digests.into_values().for_each(|reader| self.serving.checks.push_digest(reader));
    }

    /// Publishes the quarantines that have begun or ended.
    pub(super) fn track_quarantines(&mut self, inputs: &[Input]) {
        for input in inputs {
            let Input::Quarantined { replica, is_quarantined } = input else { continue };
            if !is_quarantined {
                tracing::info!(group = %replica.group, "the replica's quarantine has ended");
            } else if self.applier.is_damaged(replica.group) {
                tracing::error!(group = %replica.group, "this replica is damaged; it is quarantined");
            }
            self.publish();
            if *is_quarantined {
                self.on_deposed(replica.group);
            }
        }
    }

    pub(super) fn review_quarantines(&mut self) {
        let changes = self.applier.review_quarantines();
        // A sole voter can be damaged without a quarantine.
        self.publish();
        self.finish(changes);
    }

    /// Rejects a snapshot that would replace data whose evidence is not saved yet. The rebuild tries again.
    ///
    /// A store with unconfined damage takes no snapshot at all, because the installation scans the metadata.
    pub(super) fn defer_rebuild(&self, task: &ApplierTask) -> Option<ApplyOutput> {
        let &ApplierTask::StoreSnapshot { replica, snapshot, .. } = task else { return None };
        let must_wait = self.serving.checks.is_saving(replica.group) || self.serving.store.has_unconfined_damage();
        must_wait.then(|| ApplyOutput {
            inputs: vec![Input::SnapshotStored { group: replica.group, snapshot, cursor: None, awaits: None }],
            ..ApplyOutput::default()
        })
    }

    /// Queues the evidence of the diverged replicas whose quarantine has not been published yet.
    pub(super) fn begin_quarantine(&mut self, verdict: &str) {
        for (group, _) in self.applier.applied_slots() {
            let is_new = self.serving.group(group).is_none_or(|replica| !replica.is_quarantined);
            if let Some(machine) = self.applier.machine(group).filter(|_| is_new && self.applier.is_diverged(group)) {
                tracing::error!(%group, verdict, "this replica differs from the majority; it is quarantined");
                self.serving.checks.push_evidence(verdict.to_owned(), machine.state_reader());
            }
        }
    }
}
