//! Derives each group's replicated state from its log.
//!
//! A model state stores the logs but not the state machines. The [`Ledger`] replays both logs to compute the state
//! machine at every slot. User data is modelled separately in each node's store, so that the model can detect data
//! loss.

use crate::mistake::Mistake;
use crate::sets::{Data, Members, Positions};
use crate::state::{Begin, Entry, Group, GroupId, Kind, LOG_CAPACITY, Operation, Outcome, Slot};

/// The capacity of a group's outbox, which holds the transfer decisions that the group has yet to deliver. A decision
/// that does not fit is dropped, which the invariants would detect.
const OUTBOX_CAPACITY: usize = 4;

/// The maximum number of committed range transfers per group in one execution.
const MAX_COMMITS: usize = 3;

/// A group's role in its pending operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PendingOperation {
    /// The group coordinates the operation that began at this slot.
    Coordinates(Slot),
    /// The group voted yes for the given operation. The slot is that of the vote.
    Participates(Operation, Slot),
}

/// A decision to commit or abort a range transfer. It is kept until the transfer's source group acknowledges it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The slot of the operation's `Begin` entry.
    pub begin: Slot,
    /// The outcome of the operation.
    pub outcome: Outcome,
    /// The slot of the operation's `Decide` entry.
    pub decided: Slot,
}

/// A committed range transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The operation's ID.
    pub operation: Operation,
    /// The operation's parameters.
    pub begin: Begin,
    /// The slot of the yes vote in the source group's log. This vote is called the seal, because it stops the source
    /// group from serving the transferred range.
    pub seal: Slot,
    /// The slot of the range transfer's commit entry in the target group's log.
    pub decided: Slot,
}

/// A group's replicated state.
#[derive(Clone, Copy, Debug)]
pub struct StateMachine {
    /// The positions that the group owns, including those that it has sealed (stopped serving) for a transfer.
    pub range: Positions,
    /// The positions that are sealed for a transfer and therefore not served.
    pub sealed: Positions,
    /// The range version.
    pub version: u8,
    /// The members.
    pub members: Members,
    /// The configuration's version.
    pub configuration: u8,
    /// The first slot that uses the current configuration.
    pub configured: Slot,
    /// The pending operation, if any.
    pub pending: Option<PendingOperation>,
    /// The number of yes votes and outcomes of range transfers that the group has applied. The group votes yes only if
    /// the transfer's prepare message carries the current count, so it rejects a prepare that arrives after its
    /// operation has ended.
    pub count: u8,
    /// The undelivered decisions.
    pub outbox: [Option<Decision>; OUTBOX_CAPACITY],
}

impl StateMachine {
    /// True if the group has voted yes for `operation` and is waiting for the outcome.
    pub fn participates_in(&self, operation: Operation) -> bool {
        matches!(self.pending, Some(PendingOperation::Participates(voted, _)) if voted == operation)
    }

    /// Returns the undelivered decision of the operation that began at slot `begin`.
    pub fn undelivered(&self, begin: Slot) -> Option<Decision> {
        self.outbox.iter().flatten().find(|undelivered| undelivered.begin == begin).copied()
    }

    /// Returns all undelivered decisions.
    pub fn outbox(&self) -> impl Iterator<Item = Decision> + '_ {
        self.outbox.iter().flatten().copied()
    }

    /// True if the group owns all of `positions` and has sealed none of them.
    pub const fn serves(&self, positions: Positions) -> bool {
        self.range.minus(self.sealed).covers(positions)
    }

    fn send(&mut self, undelivered: Decision) {
        if let Some(place) = self.outbox.iter_mut().find(|place| place.is_none()) {
            *place = Some(undelivered);
        }
    }

    fn close(&mut self, begin: Slot) {
        for place in &mut self.outbox {
            if place.is_some_and(|undelivered| undelivered.begin == begin) {
                *place = None;
            }
        }
    }
}

/// The protocol variant to check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// The planted bug, if any.
    pub mistake: Option<Mistake>,
    /// True if every replica step is a separate action. Otherwise steps are combined if no observer could tell them
    /// apart.
    pub single_steps: bool,
    /// True if the source group of a range transfer learns that the transfer committed only after every member of the
    /// target group has imported the data.
    pub waits_for_imports: bool,
    /// True if a member that a configuration omits is demoted instead of removed.
    pub demotes: bool,
}

/// The state derived from the two logs: state machines, committed range transfers and expected data.
pub struct Ledger {
    /// The protocol variant.
    pub rules: Rules,
    groups: [Group; 2],
    machines: [[StateMachine; LOG_CAPACITY + 1]; 2],
    expected_data: [[Data; LOG_CAPACITY + 1]; 2],
    commits: [[Option<Commit>; MAX_COMMITS]; 2],
}

impl Ledger {
    /// Replays the logs of both groups.
    pub fn of(groups: &[Group; 2], rules: Rules) -> Ledger {
        let first = GroupId::BOTH.map(|group| initial_machine(groups, group));
        let mut ledger = Ledger {
            rules,
            groups: *groups,
            machines: first.map(|machine| [machine; LOG_CAPACITY + 1]),
            expected_data: [[Data::NONE; LOG_CAPACITY + 1]; 2],
            commits: [[None; MAX_COMMITS]; 2],
        };
        for group in GroupId::BOTH {
            let mut machine = first[group.index()];
            for slot in 0..ledger.len(group) {
                ledger.note_commit(group, slot, &machine);
                ledger.apply(group, slot, &mut machine);
                ledger.machines[group.index()][usize::from(slot) + 1] = machine;
            }
        }
        // After a range transfer, the target group's expected data depends on the source group's data at the time of
        // its yes vote. The source's data can in turn depend on an earlier transfer. Each pass of this loop resolves
        // one more committed transfer in that chain.
        let commits = ledger.commits.iter().flatten().flatten().count();
        for _ in 0..=commits {
            GroupId::BOTH.into_iter().for_each(|group| ledger.compute_expected_data(group));
        }
        ledger
    }

    /// True if `mistake` is the planted bug.
    pub fn has_bug(&self, mistake: Mistake) -> bool {
        self.rules.mistake == Some(mistake)
    }

    /// Returns the number of decided slots in the group's log.
    pub const fn len(&self, group: GroupId) -> Slot {
        self.groups[group.index()].log.len()
    }

    /// Returns the entry at `slot` in the group's log.
    pub fn entry(&self, group: GroupId, slot: Slot) -> Entry {
        self.groups[group.index()].log.at(slot)
    }

    /// Returns the group's state machine after applying the slots before `upto`.
    pub fn machine(&self, group: GroupId, upto: Slot) -> &StateMachine {
        &self.machines[group.index()][usize::from(upto)]
    }

    /// Returns the group's state machine after applying all decided slots.
    pub fn decided(&self, group: GroupId) -> &StateMachine {
        self.machine(group, self.len(group))
    }

    /// Returns the data that a replica must hold after applying the slots before `upto`.
    pub const fn expected_data(&self, group: GroupId, upto: Slot) -> Data {
        self.expected_data[group.index()][upto as usize]
    }

    /// Returns the parameters of `operation`.
    pub fn begin(&self, operation: Operation) -> Begin {
        match self.entry(operation.coordinator, operation.begin) {
            Entry::Begin(begin) => begin,
            _ => Begin::default(),
        }
    }

    /// Returns the committed range transfers in which `group` gained positions, in log order.
    pub fn commits(&self, group: GroupId) -> impl DoubleEndedIterator<Item = Commit> + '_ {
        self.commits[group.index()].iter().flatten().copied()
    }

    /// Returns the range transfer whose commit entry is at `slot` in the group's log, if any.
    pub fn commit_at(&self, group: GroupId, slot: Slot) -> Option<Commit> {
        self.commits(group).find(|commit| commit.decided == slot)
    }

    /// Returns the committed range transfer that merged `group` into the other group, if any.
    pub fn merged_away(&self, group: GroupId) -> Option<Commit> {
        self.commits(group.other()).find(|commit| commit.begin.kind == Kind::Merge)
    }

    /// Returns the outcome of `operation`, if decided. If a planted bug caused two decisions, returns the later
    /// outcome.
    pub fn outcome(&self, operation: Operation) -> Option<Outcome> {
        let group = operation.coordinator;
        (operation.begin..self.len(group)).rev().find_map(|slot| {
            let undelivered = self.machine(group, slot + 1).undelivered(operation.begin)?;
            (undelivered.decided == slot).then_some(undelivered.outcome)
        })
    }

    /// Returns the slot at which the source group voted yes for `operation`.
    pub fn vote(&self, operation: Operation) -> Option<Slot> {
        let group = operation.coordinator.other();
        (0..self.len(group)).find(|slot| {
            self.machine(group, slot + 1).pending == Some(PendingOperation::Participates(operation, *slot))
        })
    }

    /// Returns all operations that `group` has begun.
    pub fn began(&self, group: GroupId) -> impl Iterator<Item = Operation> + '_ {
        (0..self.len(group))
            .filter(move |slot| self.machine(group, slot + 1).pending == Some(PendingOperation::Coordinates(*slot)))
            .map(move |begin| Operation { coordinator: group, begin })
    }

    /// True if a source group in state `machine` would vote yes for `begin`.
    pub fn votes_yes(&self, machine: &StateMachine, begin: &Begin) -> bool {
        machine.pending.is_none()
            && machine.version == begin.theirs.version
            && (machine.configuration == begin.theirs.configuration
                || self.has_bug(Mistake::PrepareIgnoresConfiguration))
            && (machine.count == begin.count || self.has_bug(Mistake::LatePrepareLocks))
            && (begin.kind == Kind::Repartition || machine.outbox().next().is_none())
    }

    fn note_commit(&mut self, group: GroupId, slot: Slot, before: &StateMachine) {
        let Entry::Decide { begin, outcome: Outcome::Commit, seal } = self.entry(group, slot) else { return };
        if before.pending != Some(PendingOperation::Coordinates(begin)) {
            return;
        }
        let operation = Operation { coordinator: group, begin };
        let commit = Commit { operation, begin: self.begin(operation), seal, decided: slot };
        if let Some(place) = self.commits[group.index()].iter_mut().find(|place| place.is_none()) {
            *place = Some(commit);
        }
    }

    fn apply(&self, group: GroupId, slot: Slot, machine: &mut StateMachine) {
        match self.entry(group, slot) {
            Entry::Empty | Entry::Write(_) => {}
            Entry::Begin(begin) => {
                let as_seen = machine.version == begin.own.version && machine.configuration == begin.own.configuration;
                if machine.pending.is_none() && as_seen {
                    machine.pending = Some(PendingOperation::Coordinates(slot));
                }
            }
            Entry::Prepare(operation) => {
                let begin = self.begin(operation);
                if self.votes_yes(machine, &begin) {
                    machine.pending = Some(PendingOperation::Participates(operation, slot));
                    machine.sealed = begin.moves;
                    machine.count += 1;
                }
            }
            Entry::Decide { begin, outcome, .. } => self.decide(group, (slot, begin, outcome), machine),
            Entry::Resolve { operation, outcome } => {
                machine.count += 1;
                if machine.participates_in(operation) {
                    machine.pending = None;
                    machine.sealed = Positions::NONE;
                    if outcome == Outcome::Commit {
                        let begin = self.begin(operation);
                        machine.range = machine.range.minus(begin.moves);
                        machine.version = version_after(&begin);
                    }
                }
            }
            Entry::Close { begin } => machine.close(begin),
            Entry::Configuration(members) => {
                machine.members = members;
                machine.configuration += 1;
                machine.configured = slot + 1;
            }
        }
    }

    fn decide(&self, group: GroupId, decision: (Slot, Slot, Outcome), machine: &mut StateMachine) {
        let (slot, begin, outcome) = decision;
        if machine.pending != Some(PendingOperation::Coordinates(begin)) {
            if self.has_bug(Mistake::AbortAfterCommit) && machine.undelivered(begin).is_some() {
                machine.close(begin);
                machine.send(Decision { begin, outcome, decided: slot });
            }
            return;
        }
        machine.pending = None;
        if outcome == Outcome::Commit {
            let began = self.begin(Operation { coordinator: group, begin });
            machine.range = machine.range.and(began.moves);
            machine.version = version_after(&began);
            // Drop the undelivered decisions for the group that was merged away. That group no longer needs them and
            // can never acknowledge them.
            if began.kind == Kind::Merge && !self.has_bug(Mistake::OutboxKeepsMergedGroup) {
                machine.outbox = [None; OUTBOX_CAPACITY];
            }
        }
        machine.send(Decision { begin, outcome, decided: slot });
    }

    fn compute_expected_data(&mut self, group: GroupId) {
        let mut data = self.machine(group, 0).range.initial_data();
        self.expected_data[group.index()][0] = data;
        for slot in 0..self.len(group) {
            let before = self.machine(group, slot);
            if let Entry::Write(write) = self.entry(group, slot)
                && before.serves(write.position())
            {
                data = data.and(write);
            }
            if let Some(commit) = self.commit_at(group, slot) {
                data = data.and(self.expected_data(group.other(), commit.seal + 1).at(commit.begin.moves));
            }
            data = data.at(self.machine(group, slot + 1).range);
            self.expected_data[group.index()][usize::from(slot) + 1] = data;
        }
    }
}

/// Returns the group's state machine for an empty log.
fn initial_machine(groups: &[Group; 2], group: GroupId) -> StateMachine {
    StateMachine {
        range: match group {
            GroupId::G => Positions::FIRST,
            GroupId::S => Positions::BOUNDARY.and(Positions::LAST),
        },
        sealed: Positions::NONE,
        version: 0,
        members: groups[group.index()].initial_members,
        configuration: 0,
        configured: 0,
        pending: None,
        count: 0,
        outbox: [None; OUTBOX_CAPACITY],
    }
}

/// Returns the range version that both groups have after a range transfer commits. It exceeds the version of every
/// group that previously owned a part of either range.
fn version_after(begin: &Begin) -> u8 {
    begin.own.version.max(begin.theirs.version) + 1
}
