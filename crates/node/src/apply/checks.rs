//! Hands the work of replica checks from the apply thread to [`crate::checks`].

use super::Worker;

impl Worker {
    pub(super) fn track_checks(&mut self) {
        let Some(work) = self.applier.take_check_work() else { return };
        for (group, check) in &work.verdicts {
            self.begin_quarantine(&crate::checks::describe(*group, check).to_string());
        }
        self.publish();
        work.digests.into_values().for_each(|reader| self.serving.checks.push_digest(reader));
    }

    /// Handles the replicas whose quarantine has not been published yet.
    pub(super) fn begin_quarantine(&mut self, verdict: &str) {
        for (group, _) in self.applier.applied_slots() {
            let is_new = self.serving.group(group).is_none_or(|replica| !replica.is_quarantined);
            if let Some(machine) = self.applier.machine(group).filter(|_| is_new && self.applier.is_quarantined(group))
            {
                tracing::error!(%group, verdict, "this replica differs from the majority; it is quarantined");
                self.serving.checks.push_evidence(verdict.to_owned(), machine.state_reader());
                self.on_deposed(group);
            }
        }
    }
}
