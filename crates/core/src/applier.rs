//! The applier: owns all state machines of a node, and executes the core's [`Apply`]s and [`MachineOrder`]s on them.
//!
//! The I/O layer runs the applier on its own thread, in the order of the effects; the simulator runs the same code. The
//! applier produces inputs for the [`crate::Node`] and outcomes for clients.
//!
//! An entry that involves two local state machines is applied to both in one batch. In a range transfer, the target
//! group stalls until the local replica of the source group has applied the seal. Later entries queue here until the
//! source catches up or a snapshot replaces the target's state.
//!
//! After a store error the caller retries the same work until it succeeds, with the same result as without the error.
//! Each step changes the store first and memory second, and follow-up work is recorded before it starts.

mod counts;
mod endings;
mod sinks;
mod sources;

pub use sources::Reading;

use crate::codec::{Decode, Encode};
use crate::command::{Found, Outcome};
use crate::durable::Merger;
use crate::effects::{Apply, MachineOrder};
use crate::entry::{Entry, EntryKind};
use crate::group::read_gate::ReadGate;
use crate::group::{
    Beside, GroupState, Limits, Machine, TabletMap, forget_merged, highest_tablet, merged_replicas, was_merged,
};
use crate::input::{Input, MachineReport};
use crate::node::Machines;
use crate::ops::{Decide, Pending, Recover, Split};
use crate::planted::{self, Bug, OrBug};
use crate::ring::Key;
use crate::store::{Store, StoreError};
use crate::time::Instant;
use crate::types::{GroupId, Incarnation, NodeId, ReplicaName, RequestId, Slot, TabletId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use counts::Counts;
use endings::Endings;
use sinks::Sinks;
use sources::Sources;

/// The maximum number of expired items in one `Expire` entry.
const MAX_EXPIRED: usize = 1_000;

/// The outcome of a client request that waited for its entry to be applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Answered {
    /// The request.
    pub request: RequestId,
    /// The group that applied the command.
    pub group: GroupId,
    /// The slot of the command's entry.
    pub slot: Slot,
    /// The outcome, or `None` if a snapshot replaced the entry on this replica. A retry then gets the recorded outcome.
    pub outcome: Option<Outcome>,
}

/// An entry that was applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AppliedEntry {
    /// The entry's group.
    pub group: GroupId,
    /// The entry's slot.
    pub slot: Slot,
    /// The entry.
    pub entry: Entry,
    /// The outcomes of the entry's commands, in order.
    pub outcomes: Vec<Outcome>,
}

/// The output of one call to the applier.
#[derive(Default, Debug)]
pub struct Done {
    /// Inputs for the node.
    pub inputs: Vec<Input>,
    /// Outcomes for waiting clients.
    pub outcomes: Vec<Answered>,
    /// Every entry that was applied, for observers such as the wait queues.
    pub results: Vec<AppliedEntry>,
    /// The groups whose tablet maps changed. The caller must publish each new map to the reader threads and then call
    /// [`Stage::published`].
    pub moved: Vec<GroupId>,
    /// True if `inputs` only reports applied slots.
    pub quiet: bool,
}

/// The decided entries that a state machine has not applied yet.
#[derive(Default, Debug)]
struct Queue {
    entries: VecDeque<(Slot, Entry)>,
    /// The total size of `entries`, in bytes.
    bytes: usize,
    waiting: BTreeMap<Slot, Vec<RequestId>>,
    /// The last slot whose requests were added to `waiting`. It keeps a retried call from answering a request twice.
    noted: Slot,
    /// The slot at which the state machine is stalled, as last reported to the node.
    stalled: Option<Slot>,
}

impl Queue {
    fn take_first(&mut self) -> Option<(Slot, Entry)> {
        let first = self.entries.pop_front()?;
        self.bytes -= first.1.weight();
        Some(first)
    }
}

/// All state machines of one node, which share one store.
pub struct Stage<S: Store> {
    store: S,
    limits: Limits,
    machines: BTreeMap<GroupId, Machine<S>>,
    words: BTreeMap<GroupId, Arc<ReadGate>>,
    /// Groups that had a log but no state machine at startup, and still have none. A split's child that was not flushed
    /// before a crash is created again when its parent's log is replayed.
    unborn: BTreeSet<GroupId>,
    /// State machines that no longer need to import the data of range transfers. Each is stored with its incarnation,
    /// because a later incarnation may replace it.
    spent: BTreeMap<GroupId, Incarnation>,
    queues: BTreeMap<GroupId, Queue>,
    /// True if any state machine was stalled after the last apply.
    any_stalled: bool,
    /// The output produced before a store error, kept for the retry.
    unfinished: Done,
    /// The group whose task has been executed, but whose follow-up work is still pending after a store error.
    followed: Option<GroupId>,
    endings: Endings,
    /// The replicas that had been merged away at startup.
    merged: Vec<(ReplicaName, Merger)>,
    sources: Sources<S::View>,
    sinks: Sinks<S>,
    counts: Counts<S::View>,
    next_tablet: TabletId,
}

impl<S: Store> Stage<S> {
    /// Opens every state machine in the store.
    ///
    /// `replicas` are the groups that have a replica in the log. `nonce` makes snapshot IDs unique to this boot. A
    /// snapshot that is not read for `idle_timeout` is unpinned.
    pub fn open(
        store: S,
        limits: Limits,
        replicas: &BTreeSet<GroupId>,
        nonce: u64,
        patience: Duration,
    ) -> Result<Self, StoreError> {
        let mut machines = BTreeMap::new();
        for name in Machine::<S>::list(&store)? {
            if let Some(machine) = Machine::open(store.clone(), name.group)? {
                machines.insert(name.group, machine.with_limits(limits.clone()));
            }
        }
        let next_tablet = highest_tablet(&store)?.next();
        let merged = merged_replicas(&store)?;
        // A state machine that was merged away is never created again, so no data is retained for it.
        let has_ended =
            |group: &GroupId| merged.iter().any(|(name, _)| name.group == *group).or_bug(Bug::MergedIsUnborn, || false);
        let is_unborn = |group: &GroupId| !machines.contains_key(group) && !has_ended(group);
        let unborn = replicas.iter().copied().filter(is_unborn).collect();
        let mut stage = Self {
            unborn,
            spent: BTreeMap::new(),
            merged,
            sinks: Sinks::open(&store, limits.holding)?,
            store,
            limits,
            machines,
            words: BTreeMap::new(),
            queues: BTreeMap::new(),
            any_stalled: false,
            unfinished: Done::default(),
            followed: None,
            endings: Endings::default(),
            sources: Sources::new(nonce, patience),
            counts: Counts::new(nonce, patience),
            next_tablet,
        };
        stage.note_durable();
        // A replica may have been removed before its partial snapshot was deleted.
        stage.sinks.drop_strays(replicas);
        let gainers: BTreeSet<GroupId> = stage.machines.values().flat_map(Machine::parted_for).collect();
        for gainer in gainers {
            stage.discard_parted(gainer)?;
        }
        let mut done = Done::default();
        stage.settle(&mut done)?;
        stage.merged.extend(done.inputs.iter().filter_map(merger_of));
        Ok(stage)
    }

    /// Returns the states of all state machines, for [`crate::Node::recover`].
    #[must_use]
    pub fn reports(&self) -> Machines {
        let live = self.machines.values().map(|machine| (machine.name(), report(machine))).collect();
        Machines { live, merged: self.merged.clone() }
    }

    /// Registers a replica's read gate, which the applier then keeps up to date.
    pub fn attach(&mut self, group: GroupId, word: Arc<ReadGate>) {
        if let Some(machine) = self.machines.get(&group) {
            word.set_applied(machine.state().applied);
        }
        let former = self.words.insert(group, Arc::clone(&word)).filter(|former| !Arc::ptr_eq(former, &word));
        if let Some(former) = former {
            // The old gate belongs to an earlier incarnation whose data will be deleted. No other code closes it.
            former.begin_move();
        }
    }

    /// Returns the applied state of a group.
    #[must_use]
    pub fn state(&self, group: GroupId) -> Option<&GroupState> {
        self.machines.get(&group).map(Machine::state)
    }

    /// Returns the tablets that hold a group's data.
    #[must_use]
    pub fn tablets(&self, group: GroupId) -> Option<&TabletMap> {
        self.machines.get(&group).map(Machine::tablets)
    }

    /// Returns the part of a group's tablet map that may be read, which excludes any sealed range.
    #[must_use]
    pub fn served(&self, group: GroupId) -> Option<TabletMap> {
        self.machines.get(&group).map(Machine::served)
    }

    /// Returns a group's state machine.
    #[must_use]
    pub fn machine(&self, group: GroupId) -> Option<&Machine<S>> {
        self.machines.get(&group)
    }

    /// Returns the applied slot of each state machine. A flush that starts after this call makes these slots durable.
    #[must_use]
    pub fn marks(&self) -> Vec<(GroupId, Slot)> {
        self.machines.iter().map(|(group, machine)| (*group, machine.state().applied)).collect()
    }

    /// Reopens the read gate of a group in [`Done::moved`], after the I/O layer has published its new tablet map.
    pub fn published(&self, group: GroupId) {
        if let Some(word) = self.words.get(&group) {
            if let Some(machine) = self.machines.get(&group) {
                word.set_applied(machine.state().applied);
            }
            word.end_move();
        }
    }

    /// Reads a key from the applied state.
    pub fn read(&self, group: GroupId, key: &Key) -> Result<Option<Found>, StoreError> {
        match self.machines.get(&group) {
            Some(machine) => crate::group::read(&self.store, machine.tablets(), key),
            None => Ok(None),
        }
    }

    /// Applies decided entries until the state machine stalls. After an error the caller must retry with the same work.
    pub fn apply(&mut self, apply: &Apply) -> Result<Done, StoreError> {
        self.enqueue(apply);
        let mut done = std::mem::take(&mut self.unfinished);
        let result = self.settle_interrupted(&mut done).and_then(|()| self.work_off(apply.group, &mut done));
        let mut done = self.hand_over(done, result)?;
        // Applied slots are reported first. The node then logs its progress before other replicas, such as a split's
        // child, act on the results.
        done.inputs.sort_by_key(|input| !matches!(input, Input::Applied { .. }));
        done.quiet = done.inputs.iter().all(|input| matches!(input, Input::Applied { .. }));
        Ok(done)
    }

    /// Returns the size in bytes of the decided entries that are queued for stalled state machines.
    #[must_use]
    pub fn standing_bytes(&self) -> usize {
        if !self.any_stalled {
            return 0;
        }
        self.queues.values().filter(|queue| queue.stalled.is_some()).map(|queue| queue.bytes).sum()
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
        // Requests for slots that a snapshot has covered in the meantime need a reply too.
        for (slot, requests) in &apply.waiting {
            if *slot > queue.noted {
                queue.noted = *slot;
                queue.waiting.insert(*slot, requests.clone());
            }
        }
    }

    /// Returns the output on success. After an error, keeps the output for the retry.
    fn hand_over(&mut self, done: Done, result: Result<(), StoreError>) -> Result<Done, StoreError> {
        match result {
            Ok(()) => Ok(done),
            Err(error) => {
                self.unfinished = done.or_bug(Bug::DoneLostWithError, Done::default);
                Err(error)
            }
        }
    }

    /// Applies a group's queued entries, then retries all stalled state machines until none makes progress.
    fn work_off(&mut self, group: GroupId, done: &mut Done) -> Result<(), StoreError> {
        self.work_off_one(group, done)?;
        loop {
            let before = done.inputs.len();
            let stalled = self.queues.iter().filter(|(_, queue)| queue.stalled.is_some());
            let stalled: Vec<GroupId> = stalled.map(|(group, _)| *group).collect();
            self.any_stalled = !stalled.is_empty();
            for group in stalled {
                self.work_off_one(group, done)?;
            }
            if done.inputs.len() == before {
                return Ok(());
            }
        }
    }

    fn work_off_one(&mut self, group: GroupId, done: &mut Done) -> Result<(), StoreError> {
        let Some(before) = self.machines.get(&group).map(|machine| machine.state().applied) else {
            self.queues.remove(&group);
            return Ok(());
        };
        let result = self.run_queue(group, done);
        let Some(machine) = self.machines.get(&group) else { return result };
        let applied = machine.state().applied;
        if applied > before {
            let moved = done.moved.contains(&group);
            if let Some(word) = self.words.get(&group).filter(|_| !moved) {
                word.set_applied(applied);
            }
            done.inputs.push(Input::Applied { group, report: report(machine) });
        }
        // After a store error, a stalled state machine stays marked as stalled so that it is retried.
        result?;
        let Some(queue) = self.queues.get_mut(&group) else { return Ok(()) };
        let next = queue.entries.front().map(|(slot, _)| *slot);
        if let Some(slot) = next.filter(|slot| queue.stalled != Some(*slot)) {
            done.inputs.push(Input::Stalled { group, slot });
        }
        queue.stalled = next;
        Ok(())
    }

    /// Applies a group's queued entries until an entry has to wait for another state machine.
    fn run_queue(&mut self, group: GroupId, done: &mut Done) -> Result<(), StoreError> {
        loop {
            let (Some(queue), Some(machine)) = (self.queues.get_mut(&group), self.machines.get_mut(&group)) else {
                return Ok(());
            };
            let applied = machine.state().applied;
            while queue.entries.front().is_some_and(|(slot, _)| *slot <= applied) {
                queue.take_first();
            }
            // Entries covered by a snapshot were applied on other replicas, so their outcomes are unknown here.
            while let Some(first) = queue.waiting.first_entry().filter(|first| *first.key() <= applied) {
                let (slot, requests) = first.remove_entry();
                let answered = requests.into_iter();
                let answered = answered.map(|request| Answered { request, group, slot, outcome: None });
                done.outcomes.extend(answered);
            }
            let alone = queue.entries.iter().take_while(|(_, entry)| !entry.kind.moves_positions()).count();
            if alone > 0 {
                let run = &queue.entries.make_contiguous()[..alone];
                let result = machine.apply(run)?;
                self.answer(group, result.outcomes, done);
                continue;
            }
            let Some((slot, entry)) = queue.entries.front().cloned() else { return Ok(()) };
            if !self.apply_with_others(group, slot, &entry, done)? {
                return Ok(());
            }
        }
    }

    /// Dequeues the applied entries, and adds their outcomes to the output.
    fn answer(&mut self, group: GroupId, results: Vec<(Slot, Vec<Outcome>)>, done: &mut Done) {
        let Some(queue) = self.queues.get_mut(&group) else { return };
        for (slot, outcomes) in results {
            let Some((_, entry)) = queue.take_first() else { return };
            for (index, request) in queue.waiting.remove(&slot).unwrap_or_default().into_iter().enumerate() {
                let outcome = outcomes.get(index).cloned().unwrap_or(Outcome::Unknown);
                done.outcomes.push(Answered { request, group, slot, outcome: Some(outcome) });
            }
            done.results.push(AppliedEntry { group, slot, entry, outcomes });
        }
    }

    /// Applies an entry that may involve other local state machines. Returns false if it has to wait for one of them.
    fn apply_with_others(
        &mut self,
        group: GroupId,
        slot: Slot,
        entry: &Entry,
        done: &mut Done,
    ) -> Result<bool, StoreError> {
        let Some(state) = self.machines.get(&group).map(|machine| machine.shape().clone()) else { return Ok(true) };
        let mut beside = Beside::nobody();
        let mut loser = None;
        match entry.kind {
            EntryKind::Split => {
                let child = Split::from_all(entry.body.clone()).ok().map(|split| split.child);
                beside.bears = child.map_or(Ok(false), |child| self.may_bear(child))?;
            }
            EntryKind::Recover => {
                // Recovery removes this state machine, so local target groups must first import the ranges it retains.
                if self.machines.get(&group).is_some_and(|machine| self.owes(machine)) {
                    return Ok(false);
                }
                self.note_ending();
                let child = Recover::from_all(entry.body.clone()).ok().map(|recover| recover.child);
                beside.bears = child.map_or(Ok(false), |child| self.may_bear(child))?;
            }
            EntryKind::Decide => {
                if let Some(Gained { loser: group, seal, merge }) = gained_from(&state, entry) {
                    let ready = self.machines.get(&group).is_some_and(|loser| {
                        // A merge removes the source, so other target groups must first import the ranges it retains.
                        let owes = merge && self.owes(loser);
                        let surrenders = |pending: &Pending| loser.surrenders(pending.operation(), seal);
                        !owes && state.pending.as_ref().is_some_and(surrenders)
                    });
                    if !ready {
                        return Ok(false);
                    }
                    if merge {
                        self.note_ending();
                        self.note_merge_by(state.group);
                    }
                    loser = self.machines.remove(&group);
                }
            }
            EntryKind::Prepare => {}
            _ => {
                let gainer = state.pending.as_ref().map(|pending| pending.operation().coordinator);
                beside.gainer = gainer.and_then(|gainer| self.gainer_applied(gainer));
                self.note_outcome();
            }
        }
        beside.loser = loser.as_mut();
        // Close the read gate before the data moves.
        self.begin_move(group);
        let Some(machine) = self.machines.get_mut(&group) else { return Ok(true) };
        let result = machine.apply_beside(slot, entry, &mut beside);
        let Beside { born, ended, .. } = beside;
        self.place_others(group, slot, entry, loser, born, ended && result.is_ok(), done);
        self.answer(group, result?.outcomes, done);
        done.moved.push(group);
        if entry.kind == EntryKind::Recover {
            self.end_recovered(group, slot, entry);
        }
        self.settle(done)?;
        Ok(true)
    }

    /// Updates the applier after an entry: puts back or removes the source state machine, and registers a new child.
    #[expect(clippy::too_many_arguments, reason = "a single caller passes the results of one entry")]
    fn place_others(
        &mut self,
        group: GroupId,
        slot: Slot,
        entry: &Entry,
        loser: Option<Machine<S>>,
        born: Option<Machine<S>>,
        ended: bool,
        done: &mut Done,
    ) {
        if let Some(loser) = loser {
            let name = loser.name();
            if ended {
                self.drop_machine(name.group);
                done.moved.push(name.group);
                done.inputs.push(Input::Merged { loser: name, into: group, at: slot });
            } else {
                self.machines.insert(name.group, loser);
            }
        }
        if let Some(born) = born {
            let child = born.name();
            let leader = first_leader(entry);
            // A partial snapshot of the child is now obsolete.
            self.sinks.drop_sink(child.group);
            done.inputs.push(Input::Born { child, leader, report: report(&born) });
            done.moved.push(child.group);
            self.unborn.remove(&child.group);
            self.machines.insert(child.group, born);
        }
    }

    /// Schedules the removal of a group's state machine if a `Recover` entry has replaced the group.
    fn end_recovered(&mut self, group: GroupId, slot: Slot, entry: &Entry) {
        let Ok(recover) = Recover::from_all(entry.body.clone()) else { return };
        if self.state(group).is_some_and(|state| state.reshaped == slot) {
            self.end_later(group, Merger { into: recover.child, at: Slot(1) });
        }
    }

    /// Returns true if a split may create `child` on this node. It must not overwrite existing state of the child, or
    /// recreate a child that was merged away.
    fn may_bear(&self, child: GroupId) -> Result<bool, StoreError> {
        let awaited = self.sinks.name(child).is_none_or(|name| name.incarnation == Incarnation(1));
        let came = self.machines.contains_key(&child) || was_merged(&self.store, child)?;
        Ok((!came && awaited).or_bug(Bug::ChildOverwritten, || true))
    }

    /// Closes a group's read gate until its new tablet map is published.
    fn begin_move(&self, group: GroupId) {
        if let Some(word) = self.words.get(&group) {
            word.begin_move();
        }
    }

    /// Executes a task from the core. After an error the caller may retry with the same task.
    pub fn order(&mut self, order: &MachineOrder, now: Instant) -> Result<Done, StoreError> {
        self.let_go(now);
        match order {
            MachineOrder::Expired { group, due } => {
                let (expired, next_expiry) = match self.machines.get_mut(group) {
                    Some(machine) => (machine.expired_at(*due, MAX_EXPIRED)?, machine.next_expiry()),
                    None => (Vec::new(), None),
                };
                Ok(Done::one(Input::Expired { group: *group, body: expired.to_bytes(), next_expiry }))
            }
            MachineOrder::Count { group, count } => {
                let counted = self.counts.advance(*group, self.machines.get(group), *count, now)?;
                Ok(Done::one(counted))
            }
            MachineOrder::ReadSnapshot { group, to, snapshot, cursor, bytes } => {
                let number = self.pinned(*group, *to, *snapshot, now);
                Ok(Done::one(self.sources.reading((*group, *to), number, cursor.as_ref(), *bytes, now).read()?))
            }
            MachineOrder::Create { replica, state } => {
                self.carry_out(|stage, done| stage.create(*replica, state, done))
            }
            MachineOrder::StoreSnapshot { replica, snapshot, chunk, .. } => {
                self.carry_out(|stage, done| stage.store_snapshot(*replica, *snapshot, chunk, done))
            }
            MachineOrder::Spent { replica } => self.carry_out(|stage, done| Ok(stage.note_spent(*replica, done))),
            MachineOrder::Destroy { replica } => self.carry_out(|stage, done| stage.remove(*replica, done)),
        }
    }

    /// Runs `work`, then the follow-up work for the group that it returns. A retry after an error skips `work` if it
    /// has already succeeded.
    fn carry_out(
        &mut self,
        work: impl FnOnce(&mut Self, &mut Done) -> Result<GroupId, StoreError>,
    ) -> Result<Done, StoreError> {
        let mut done = std::mem::take(&mut self.unfinished);
        let result = self.followed.map_or_else(|| work(self, &mut done), Ok);
        let result = result.and_then(|group| {
            self.followed = Some(group);
            if !done.moved.is_empty() || self.sinks.has_useless() {
                self.settle(&mut done)?;
                self.work_off(group, &mut done)?;
            }
            self.followed = None;
            Ok(())
        });
        self.hand_over(done, result)
    }

    /// Records that a replica needs no more imports. State machines that stalled to retain data for it can then resume.
    fn note_spent(&mut self, replica: ReplicaName, done: &mut Done) -> GroupId {
        let ReplicaName { group, incarnation, .. } = replica;
        if self.gainer_applied(group).is_some() && self.spent.insert(group, incarnation) != Some(incarnation) {
            done.moved.push(group);
        }
        group
    }

    fn remove(&mut self, replica: ReplicaName, done: &mut Done) -> Result<GroupId, StoreError> {
        self.sinks.abandon(replica);
        self.sinks.clear_useless(&self.store)?;
        forget_merged(&self.store, replica.group)?;
        self.unborn.remove(&replica.group);
        if !planted::on(Bug::SpentInherited) {
            self.spent.remove(&replica.group);
        }
        self.destroy(replica)?;
        done.moved.push(replica.group);
        Ok(replica.group)
    }

    fn tablet(&mut self) -> TabletId {
        let tablet = self.next_tablet;
        self.next_tablet = tablet.next();
        tablet
    }

    fn create(&mut self, name: ReplicaName, state: &GroupState, done: &mut Done) -> Result<GroupId, StoreError> {
        if !self.machines.contains_key(&name.group) {
            let tablet = self.tablet();
            let machine = Machine::create(self.store.clone(), name, state.clone(), tablet)?;
            self.unborn.remove(&name.group);
            self.machines.insert(name.group, machine.with_limits(self.limits.clone()));
        }
        self.store.flush()?;
        self.tell_installed(name.group, done);
        Ok(name.group)
    }

    fn tell_installed(&self, group: GroupId, done: &mut Done) {
        let installed = self.machines.get(&group).map(|machine| Input::Installed { group, report: report(machine) });
        done.inputs.extend(installed);
        done.moved.push(group);
    }

    /// Prepares a [`MachineOrder::ReadSnapshot`] so that the I/O layer can run it on another thread.
    pub fn reading(&mut self, order: &MachineOrder, now: Instant) -> Option<Reading<S::View>> {
        let MachineOrder::ReadSnapshot { group, to, snapshot, cursor, bytes } = order else { return None };
        self.let_go(now);
        let number = self.pinned(*group, *to, *snapshot, now);
        Some(self.sources.reading((*group, *to), number, cursor.as_ref(), *bytes, now))
    }

    /// Returns the ID of the snapshot to read, and pins a new snapshot if `snapshot` is zero. Returns zero if too many
    /// snapshots are pinned; the receiver then retries later.
    fn pinned(&mut self, group: GroupId, to: ReplicaName, snapshot: u64, now: Instant) -> u64 {
        match self.machines.get(&group).filter(|_| snapshot == 0) {
            Some(machine) if self.sources.admits(to, now) => self.sources.pin(group, machine.snapshot(), now),
            Some(_) => 0,
            None => snapshot,
        }
    }

    /// Releases idle views, because a pinned view keeps overwritten data on disk.
    fn let_go(&mut self, now: Instant) {
        self.sources.let_go(now);
        self.counts.let_go(now);
    }
}

impl Done {
    fn one(input: Input) -> Self {
        Self { inputs: vec![input], ..Self::default() }
    }
}

/// Returns the source replica and the merge target of an `Input::Merged`.
fn merger_of(input: &Input) -> Option<(ReplicaName, Merger)> {
    match input {
        Input::Merged { loser, into, at } => Some((*loser, Merger { into: *into, at: *at })),
        _ => None,
    }
}

/// The source of the range transfer that a decision entry commits.
struct Gained {
    loser: GroupId,
    /// The slot of the seal, which the source must have applied.
    seal: Slot,
    /// True if the transfer is a merge, which removes the source.
    merge: bool,
}

/// Returns the source of a transfer decision, or `None` if the entry commits nothing in this state.
fn gained_from(state: &GroupState, entry: &Entry) -> Option<Gained> {
    let decide = Decide::from_all(entry.body.clone()).ok()?;
    match &state.pending {
        Some(Pending::Gains { operation, takeover, .. }) if *operation == decide.operation => {
            let (loser, merge) = (takeover.loser, takeover.merge);
            decide.commit.map(|surrender| Gained { loser, seal: surrender.seal, merge })
        }
        Some(Pending::Gains { .. } | Pending::Loses { .. }) | None => None,
    }
}

/// Returns the initial leader of the group that a `Split` or `Recover` entry creates.
fn first_leader(entry: &Entry) -> NodeId {
    let body = entry.body.clone();
    let leader = if entry.kind == EntryKind::Recover {
        Recover::from_all(body).map(|recover| recover.leader)
    } else {
        Split::from_all(body).map(|split| split.leader)
    };
    leader.unwrap_or_default()
}

fn report<S: Store>(machine: &Machine<S>) -> MachineReport {
    let state = machine.state();
    MachineReport {
        incarnation: machine.name().incarnation,
        applied: state.applied,
        stamp: state.stamp,
        log_time: state.log_time,
        next_expiry: machine.next_expiry(),
        feature_level: state.feature_level,
        state: machine.shape().clone(),
        counted: state.counted,
    }
}
