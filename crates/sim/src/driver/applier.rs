//! The simulated applier thread: runs queued work on a host's state machines.

use crate::host::Work;
use crate::invariants::{CheckResult, require};
use crate::plan::{MICROSECOND, MILLISECOND};
use crate::world::{Event, World};
use scatter_core::applier::{AppliedEntry, ApplyOutput, RequestOutcome};
use scatter_core::command::{CommandOutcome, Outcome};
use scatter_core::effects::{ApplierTask, Apply};
use scatter_core::entry::EntryKind;
use scatter_core::group::GroupState;
use scatter_core::input::Input;
use scatter_core::store::{Store as _, StoreError};
use scatter_core::types::GroupId;
use std::collections::BTreeSet;

impl World {
    /// Queues work for a host's applier.
    pub fn queue_work(&mut self, host: usize, work: Work) {
        let spread = self.plan.speed.apply_jitter;
        let wait = self.random.below(spread + 1) + self.hosts[host].delays.disk_read();
        let now = self.now;
        let target = &mut self.hosts[host];
        let Some(process) = &mut target.process else { return };
        match work {
            // `Publish` tells readers the new location of data that has moved. This work item goes to the front of the
            // queue, because no other applier work may run between the move and its publication. Readers can still run
            // in between.
            Work::Publish(..) => process.work.push_front(work),
            _ => process.work.push_back(work),
        }
        if !process.work_scheduled {
            process.work_scheduled = true;
            let at = (now + wait).max(process.work_stalled_until);
            let epoch = target.epoch;
            self.at(at, Event::Work(host, epoch));
        }
    }

    /// Runs the next work item of a host's applier.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn run_applier(&mut self, host: usize) -> CheckResult {
        let spread = self.plan.speed.apply_jitter;
        let wait = self.random.below(spread + 1);
        let now = self.now;
        let epoch = self.hosts[host].epoch;
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        if process.work_stalled_until > now {
            let at = process.work_stalled_until;
            self.at(at, Event::Work(host, epoch));
            return Ok(());
        }
        let work = process.work.pop_front();
        process.work_scheduled = !process.work.is_empty();
        if process.work_scheduled {
            self.at(now + wait, Event::Work(host, epoch));
        }
        let Some(work) = work else { return Ok(()) };
        match work {
            Work::Apply(apply) => self.apply(host, apply),
            Work::Command(order) => self.run_command(host, order),
            Work::Attach(group, gate) => {
                let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
                process.applier.attach(group, gate.clone());
                process.read_gates.insert(group, gate);
                process.publish();
                Ok(())
            }
            Work::Read(reader) => self.read_in_applier(host, reader),
            Work::Wait(work) => self.wait_in_applier(host, work),
            Work::Backfill(from, message) => self.run_backfill(from, host, *message),
            Work::Txn(work) => self.run_txn_work(host, work),
            Work::Damaged => self.review_quarantines(host),
            Work::Publish(groups, inputs) => {
                let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
                process.publish();
                groups.iter().for_each(|group| process.applier.on_tablets_published(*group));
                inputs.into_iter().try_for_each(|input| self.input(host, input))
            }
        }
    }

    /// Makes a few of the next store calls fail, if that fault is pending on the host.
    fn arm_store_errors(&mut self, host: usize) {
        if std::mem::take(&mut self.hosts[host].calls_fail) {
            let (good, bad) = (self.random.below(16), 1 + self.random.below(4));
            self.hosts[host].disk.store.fail(good, bad);
        }
    }

    fn apply(&mut self, host: usize, apply: Apply) -> CheckResult {
        if apply.entries.iter().any(|(_, entry)| entry.kind.moves_positions()) {
            self.arm_store_errors(host);
        }
        let store = self.hosts[host].disk.store.clone();
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let done = store.in_applier(|| process.applier.apply(&apply));
        match done {
            Ok(done) => self.on_work_done(host, done),
            Err(error) => self.retry_work(host, Work::Apply(apply), &error),
        }
    }

    fn run_command(&mut self, host: usize, order: ApplierTask) -> CheckResult {
        let group = order.group();
        if matches!(order, ApplierTask::StoreSnapshot { .. } | ApplierTask::Destroy { .. } | ApplierTask::Create { .. })
        {
            self.arm_store_errors(host);
        }
        let clock = self.hosts[host].clock.instant(self.now);
        let store = self.hosts[host].disk.store.clone();
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        if let ApplierTask::Count { group, count } = order {
            process.applier.count_ahead(group, count).into_iter().for_each(|read| read());
        }
        let done = match store.in_applier(|| process.applier.execute(&order, clock)) {
            Ok(done) => done,
            Err(error) => {
                let given_up = match &order {
                    // A real node retries a failed write of a snapshot chunk for a while before it abandons the
                    // snapshot. Simulate this by abandoning one time in four.
                    ApplierTask::StoreSnapshot { replica, snapshot, .. } if self.random.below(4) == 0 => {
                        store.in_applier(|| process.applier.abandon_snapshot(replica.group, *snapshot))
                    }
                    _ => None,
                };
                match given_up {
                    Some(done) => done,
                    None => return self.retry_work(host, Work::Command(order), &error),
                }
            }
        };
        if let ApplierTask::ReadSnapshot { snapshot, .. } = order
            && process.applier.machine(group).is_some()
        {
            // A damaged replica ends its outgoing snapshots.
            match self.nemesis.stopped && store.lost_spans().is_empty() {
                true => process.snapshot_requests.on_done(snapshot, &done, self.now)?,
                false => process.snapshot_requests.on_done_under_faults(&done),
            }
        }
        if matches!(order, ApplierTask::Destroy { .. }) && process.applier.machine(group).is_none() {
            self.hosts[host].flushed.remove(&group);
        }
        self.on_work_done(host, done)
    }

    /// Requeues work after a store error. As in a real node, all other work waits until the retry succeeds.
    fn retry_work(&mut self, host: usize, work: Work, error: &StoreError) -> CheckResult {
        require(21, *error == StoreError::NoSpace, || format!("host {host} cannot complete {work:?}: {error}"))?;
        // Failed work reports its applied entries only after the retry. The transaction oracle must see them before a
        // reader does, and before a crash can lose the report.
        let work = match work {
            Work::Apply(apply) if self.plan.has_transactions() => return self.apply(host, apply),
            Work::Command(order) if self.plan.has_transactions() => return self.run_command(host, order),
            work => work,
        };
        let wait = self.random.spread(10 * MICROSECOND, 50 * MILLISECOND);
        let epoch = self.hosts[host].epoch;
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        process.work.push_front(work);
        if !std::mem::replace(&mut process.work_scheduled, true) {
            self.at(self.now + wait, Event::Work(host, epoch));
        }
        Ok(())
    }

    /// Checks the applier's results, replies to clients, and reports the results to the event loop.
    fn on_work_done(&mut self, host: usize, done: ApplyOutput) -> CheckResult {
        if self.damage.is_active && self.hosts[host].disk.is_damaged() {
            // A damaged sole member skips writes, which the checks below would report.
            self.end_after_excused_loss()?;
        }
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let mut states = Vec::new();
        for group in done.inputs.iter().filter_map(reported) {
            let Some(machine) = process.applier.machine(group) else { continue };
            states.push((machine.state().clone(), machine.fingerprint()));
        }
        for (state, fingerprint) in &states {
            self.note([10, host as u64, *fingerprint], || {
                let GroupState { group, applied, revision, evicted_revision, log_time, keys, bytes, .. } = state;
                let numbers = format!(
                    "revision {revision}, evicted {evicted_revision}, time {}, {keys} keys, {bytes} bytes",
                    log_time.0
                );
                format!("host {host} applied {group} through {applied}: {numbers}")
            });
            self.observer.check_machine(host, state, *fingerprint, self.now)?;
        }
        for input in &done.inputs {
            if let Input::Installed { group, report } = input {
                self.hosts[host].flushed.insert(*group, report.applied);
            }
        }
        self.observer.check_ring_coverage()?;
        self.serve_applied(host, &done)?;
        self.publish_quarantines(host, &done.inputs)?;
        self.watch_applied(host, &done);
        self.watch_machines(host, &done)?;
        self.check_usage(host, &done)?;
        self.check_waiters_woken(host)?;
        let takes_over =
            |applied: &AppliedEntry| applied.entry.kind == EntryKind::TransferDecide && self.leads(host, applied.group);
        if !self.late_writes.is_empty() && done.entries.iter().any(takes_over) {
            self.deliver_late_writes(host);
        }
        for applied in &done.entries {
            let AppliedEntry { group, slot, entry, outcomes } = applied;
            if !self.observer.has_diverged(host, *group) && self.observer.on_applied(*group, *slot, entry, outcomes)? {
                self.applied_puts.extend(crate::workload::puts_of(entry, outcomes));
            }
        }
        for RequestOutcome { request, group, slot, outcome } in done.outcomes {
            if self.observer.has_diverged(host, group) {
                // The request dates from before the rollback (I147), and its client has given up.
                continue;
            }
            let is_sound = self.hosts[host].process.as_ref().is_some_and(|it| !it.applier.is_quarantined(group));
            self.on_write_applied(
                host,
                group,
                slot,
                request,
                outcome.filter(|_| is_sound).unwrap_or(CommandOutcome::Write(Outcome::Unknown)),
            )?;
        }
        if done.moved.is_empty() {
            return done.inputs.into_iter().try_for_each(|input| self.input(host, input));
        }
        self.queue_work(host, Work::Publish(done.moved, done.inputs));
        Ok(())
    }

    /// Sends the read gate of each new replica to the applier, before the replica's first entries. The applier uses the
    /// gate to publish its applied slot to readers.
    pub(super) fn attach_read_gates(&mut self, host: usize) {
        let Some(process) = &mut self.hosts[host].process else { return };
        if process.node.groups().eq(process.attached.iter().copied()) {
            return;
        }
        let groups: BTreeSet<GroupId> = process.node.groups().collect();
        let new: Vec<Work> = groups
            .difference(&process.attached)
            .filter_map(|group| Some(Work::Attach(*group, process.node.read_gate(*group)?)))
            .collect();
        process.attached = groups;
        new.into_iter().for_each(|work| self.queue_work(host, work));
    }
}

/// Returns the group whose state machine `input` reports on.
fn reported(input: &Input) -> Option<GroupId> {
    match input {
        Input::Applied { group, .. } | Input::Installed { group, .. } => Some(*group),
        Input::ChildCreated { child, .. } => Some(child.group),
        _ => None,
    }
}
