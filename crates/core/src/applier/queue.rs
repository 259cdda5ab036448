//! Queues decided entries per group and applies them in order. A group's state machine stalls if its next entry has to
//! wait for another state machine on this node.

use super::Applier;
use super::output::{AppliedEntry, ApplyOutput, RequestOutcome, report};
use crate::command::{CommandOutcome, Outcome};
use crate::effects::Apply;
use crate::entry::Entry;
use crate::input::Input;
use crate::planted::{Bug, OrBug};
use crate::store::{Store, StoreError};
use crate::types::{GroupId, RequestId, Slot};
use std::collections::{BTreeMap, VecDeque};

/// The decided entries that a state machine has not applied yet.
#[derive(Default, Debug)]
pub(super) struct Queue {
    entries: VecDeque<(Slot, Entry)>,
    /// The total size of `entries`, in bytes.
    bytes: usize,
    waiting: BTreeMap<Slot, Vec<RequestId>>,
    /// The last slot whose client requests were added to `waiting`. When `apply` is retried after a store error,
    /// requests up to this slot are not added again, so no request is answered twice.
    registered_through: Slot,
    /// The slot at which the state machine is stalled, as last reported to the node.
    pub(super) stalled: Option<Slot>,
}

impl Queue {
    fn pop_front(&mut self) -> Option<(Slot, Entry)> {
        let first = self.entries.pop_front()?;
        self.bytes -= first.1.weight();
        Some(first)
    }
}

impl<S: Store> Applier<S> {
    /// Applies decided entries until none are left or the state machine stalls. After an error, this method must be
    /// called again with the same `apply`.
    pub fn apply(&mut self, apply: &Apply) -> Result<ApplyOutput, StoreError> {
        self.enqueue(apply);
        self.quarantines.failed = None;
        let mut output = std::mem::take(&mut self.unfinished);
        let result = self.resume_removals(&mut output).and_then(|()| self.drain_queues(apply.group, &mut output));
        let mut output = self.finish_output(output, result)?;
        // Put the `Applied` inputs first, so that the node writes each group's applied slot to its log before it
        // handles the other inputs. Those inputs can make another replica, such as one that a split has just created,
        // act on the applied entries.
        output.inputs.sort_by_key(|input| !matches!(input, Input::Applied { .. }));
        output.is_progress_only = output.inputs.iter().all(|input| matches!(input, Input::Applied { .. }));
        Ok(output)
    }

    /// Returns the size in bytes of the decided entries that wait for another group's data. The node itself limits
    /// the queue of a quarantined state machine.
    #[must_use]
    pub fn stalled_bytes(&self) -> usize {
        if !self.any_stalled {
            return 0;
        }
        let stalled = self.queues.iter().filter(|(_, queue)| queue.stalled.is_some());
        stalled.filter(|(group, _)| !self.quarantines.holds(**group)).map(|(_, queue)| queue.bytes).sum()
    }

    /// Appends decided entries to their state machine's queue, skipping those already queued or applied.
    fn enqueue(&mut self, apply: &Apply) {
        let Some(machine) = self.machines.get(&apply.group) else { return };
        let applied = machine.state().applied;
        let queue = self.queues.entry(apply.group).or_default();
        let last = queue.entries.back().map_or(applied, |(slot, _)| *slot);
        for (slot, entry) in apply.entries.iter().filter(|(slot, _)| *slot > last) {
            queue.bytes += entry.weight();
            queue.entries.push_back((*slot, entry.clone()));
        }
        // Register a request even if a snapshot has meanwhile covered its slot, because the client still needs a reply.
        for (slot, requests) in &apply.waiting {
            if *slot > queue.registered_through {
                queue.registered_through = *slot;
                queue.waiting.insert(*slot, requests.clone());
            }
        }
    }

    /// Applies a group's queued entries, then retries all stalled state machines until none makes progress.
    pub(super) fn drain_queues(&mut self, group: GroupId, output: &mut ApplyOutput) -> Result<(), StoreError> {
        self.drain_queue(group, output)?;
        while self.any_stalled {
            let before = output.inputs.len();
            let stalled = self.queues.iter().filter(|(_, queue)| queue.stalled.is_some());
            let stalled: Vec<GroupId> = stalled.map(|(group, _)| *group).collect();
            self.any_stalled = !stalled.is_empty();
            for group in stalled {
                self.drain_queue(group, output)?;
            }
            if output.inputs.len() == before {
                break;
            }
        }
        Ok(())
    }

    fn drain_queue(&mut self, group: GroupId, output: &mut ApplyOutput) -> Result<(), StoreError> {
        let Some(before) = self.machines.get(&group).map(|machine| machine.state().applied) else {
            self.queues.remove(&group);
            return Ok(());
        };
        let result = self.run_queue(group, output).or_else(|error| self.halt_if_damaged(group, error));
        let Some(machine) = self.machines.get(&group) else { return result };
        let applied = machine.state().applied;
        if applied > before {
            let moved = output.moved.contains(&group);
            if let Some(gate) = self.read_gates.get(&group).filter(|_| !moved) {
                gate.set_applied(applied);
            }
            output.inputs.push(Input::Applied { group, report: report(machine) });
        }
        // On a store error, return before updating `queue.stalled`. A state machine that was waiting for another one
        // then stays marked as stalled, so the applier tries it again.
        result?;
        let Some(queue) = self.queues.get_mut(&group) else { return Ok(()) };
        let next = queue.entries.front().map(|(slot, _)| *slot);
        if let Some(slot) = next.filter(|slot| queue.stalled != Some(*slot)) {
            output.inputs.push(Input::Stalled { group, slot });
        }
        queue.stalled = next;
        self.any_stalled |= next.is_some();
        Ok(())
    }

    /// Applies a group's queued entries until an entry has to wait for another state machine.
    fn run_queue(&mut self, group: GroupId, output: &mut ApplyOutput) -> Result<(), StoreError> {
        self.flush_skip()?;
        let recent_keys = self.limits.recent_keys_among(self.machines.len());
        loop {
            let (Some(queue), Some(machine)) = (self.queues.get_mut(&group), self.machines.get_mut(&group)) else {
                return Ok(());
            };
            let applied = machine.state().applied;
            while queue.entries.front().is_some_and(|(slot, _)| *slot <= applied) {
                queue.pop_front();
            }
            // Entries covered by a snapshot were applied on other replicas, so their outcomes are unknown here.
            while let Some(first) = queue.waiting.first_entry().filter(|first| *first.key() <= applied) {
                let (slot, requests) = first.remove_entry();
                let answered = requests.into_iter();
                let answered = answered.map(|request| RequestOutcome { request, group, slot, outcome: None });
                output.outcomes.extend(answered);
            }
            if self.quarantines.holds(group) {
                return Ok(());
            }
            let independent = queue.entries.iter().take_while(|(_, entry)| !entry.kind.moves_positions()).count();
            if independent > 0 {
                let run = &queue.entries.make_contiguous()[..independent];
                // A cut command ends the store batch, so that a view pinned for it contains no later entry.
                let cut = run.iter().position(|(_, entry)| entry.cut_command().is_some());
                machine.set_recent_keys(recent_keys);
                let run = cut.or_bug(Bug::ViewAfterLaterEntries, || None).map_or(run, |at| &run[..=at]);
                machine.set_exact_through(self.quarantines.exact_through.get(&group).copied().unwrap_or_default());
                match machine.apply(run) {
                    Err(StoreError::Damaged) if machine.state().has_one_member() => {
                        let entries = run.iter().map(|it| (it.clone(), queue.waiting.contains_key(&it.0))).collect();
                        self.apply_around_damage(group, entries, output)?;
                    }
                    result => self.report_outcomes(group, result?.outcomes, output),
                }
                continue;
            }
            let Some((slot, entry)) = queue.entries.front().cloned() else { return Ok(()) };
            if !self.apply_range_change(group, slot, &entry, output)? {
                return Ok(());
            }
        }
    }

    /// Dequeues the applied entries, carries out their cut commands, and adds their outcomes to the output.
    pub(super) fn report_outcomes(
        &mut self,
        group: GroupId,
        results: Vec<(Slot, Vec<CommandOutcome>)>,
        output: &mut ApplyOutput,
    ) {
        let Some(queue) = self.queues.get_mut(&group) else { return };
        let machine = self.machines.get(&group);
        for (slot, outcomes) in results {
            let Some((_, entry)) = queue.pop_front() else { return };
            if let Some(machine) = machine {
                self.checks.on_applied(machine, &entry, &outcomes);
            }
            let refusal = machine.and_then(|machine| self.cuts.on_applied(machine, &entry, &outcomes));
            let mut refusal = refusal.map(|refusal| CommandOutcome::Cut(Box::new(refusal)));
            for (index, request) in queue.waiting.remove(&slot).unwrap_or_default().into_iter().enumerate() {
                let outcome =
                    refusal.take().or_else(|| outcomes.get(index).cloned()).unwrap_or(Outcome::Unknown.into());
                output.outcomes.push(RequestOutcome { request, group, slot, outcome: Some(outcome) });
            }
            output.entries.push(AppliedEntry { group, slot, entry, outcomes });
        }
    }
}
