//! Derives each group's replicated state from its log.
//!
//! A model state stores the logs but not the state machines. The [`Ledger`] replays both logs to compute the state
//! machine at every slot. User data is modelled separately in each node's store, so that the model can detect data
//! loss.

use crate::mistake::Mistake;
use crate::sets::{Data, Members, Positions};
use crate::state::{Begin, Entry, Group, GroupId, Kind, LOG, Operation, Outcome, Slot};

/// The capacity of an outbox. A decision that does not fit is dropped, which the invariants would detect.
const OUTBOX: usize = 4;

/// The maximum number of commits per group in one execution.
const COMMITS: usize = 3;

/// A group's role in its pending operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lock {
    /// The group coordinates the operation that began at this slot.
    Coordinates(Slot),
    /// The group voted yes for the operation at this slot.
    Participates(Operation, Slot),
}

/// A decision that the source group has not acknowledged yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sent {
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
    /// The slot of the yes vote in the source group's log.
    pub seal: Slot,
    /// The slot of the commit in the target group's log.
    pub decided: Slot,
}

/// A group's replicated state.
#[derive(Clone, Copy, Debug)]
pub struct Machine {
    /// The positions that the group owns, including sealed positions.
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
    pub lock: Option<Lock>,
    /// The number of yes votes and outcomes applied. A prepare must match this count, which invalidates delayed
    /// prepares.
    pub count: u8,
    /// The undelivered decisions.
    pub outbox: [Option<Sent>; OUTBOX],
}

impl Machine {
    /// Returns the undelivered decision of the operation that began at slot `begin`.
    pub fn sent(&self, begin: Slot) -> Option<Sent> {
        self.outbox.iter().flatten().find(|sent| sent.begin == begin).copied()
    }

    /// Returns all undelivered decisions.
    pub fn outbox(&self) -> impl Iterator<Item = Sent> + '_ {
        self.outbox.iter().flatten().copied()
    }

    /// True if the group owns all of `positions` and has sealed none of them.
    pub const fn answers(&self, positions: Positions) -> bool {
        self.range.minus(self.sealed).covers(positions)
    }

    fn send(&mut self, sent: Sent) {
        if let Some(place) = self.outbox.iter_mut().find(|place| place.is_none()) {
            *place = Some(sent);
        }
    }

    fn close(&mut self, begin: Slot) {
        for place in &mut self.outbox {
            if place.is_some_and(|sent| sent.begin == begin) {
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
    pub singly: bool,
    /// True if the source group learns of a commit only after every member of the target group has imported the data.
    pub waits: bool,
}

/// The state derived from the two logs: state machines, commits and expected data.
pub struct Ledger {
    /// The protocol variant.
    pub rules: Rules,
    groups: [Group; 2],
    machines: [[Machine; LOG + 1]; 2],
    due: [[Data; LOG + 1]; 2],
    commits: [[Option<Commit>; COMMITS]; 2],
}

impl Ledger {
    /// Replays the logs of both groups.
    pub fn of(groups: &[Group; 2], rules: Rules) -> Ledger {
        let first = GroupId::BOTH.map(|group| first_machine(groups, group));
        let mut ledger = Ledger {
            rules,
            groups: *groups,
            machines: first.map(|machine| [machine; LOG + 1]),
            due: [[Data::NONE; LOG + 1]; 2],
            commits: [[None; COMMITS]; 2],
        };
        for group in GroupId::BOTH {
            let mut machine = first[group.index()];
            for slot in 0..ledger.len(group) {
                ledger.note_commit(group, slot, &machine);
                ledger.apply(group, slot, &mut machine);
                ledger.machines[group.index()][usize::from(slot) + 1] = machine;
            }
        }
        // The target's expected data depends on the source's expected data at the seal. Each pass resolves one more
        // commit.
        let commits = ledger.commits.iter().flatten().flatten().count();
        for _ in 0..=commits {
            GroupId::BOTH.into_iter().for_each(|group| ledger.fill_due(group));
        }
        ledger
    }

    /// True if `mistake` is the planted bug.
    pub fn makes(&self, mistake: Mistake) -> bool {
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
    pub fn machine(&self, group: GroupId, upto: Slot) -> &Machine {
        &self.machines[group.index()][usize::from(upto)]
    }

    /// Returns the group's state machine after applying all decided slots.
    pub fn decided(&self, group: GroupId) -> &Machine {
        self.machine(group, self.len(group))
    }

    /// Returns the data that a replica must hold after applying the slots before `upto`.
    pub const fn due(&self, group: GroupId, upto: Slot) -> Data {
        self.due[group.index()][upto as usize]
    }

    /// Returns the parameters of `operation`.
    pub fn begin(&self, operation: Operation) -> Begin {
        match self.entry(operation.coordinator, operation.begin) {
            Entry::Begin(begin) => begin,
            _ => Begin::default(),
        }
    }

    /// Returns the commits whose target is `group`, in log order.
    pub fn commits(&self, group: GroupId) -> impl DoubleEndedIterator<Item = Commit> + '_ {
        self.commits[group.index()].iter().flatten().copied()
    }

    /// Returns the commit at `slot` in the group's log, if any.
    pub fn commit_at(&self, group: GroupId, slot: Slot) -> Option<Commit> {
        self.commits(group).find(|commit| commit.decided == slot)
    }

    /// Returns the commit that merged `group` into the other group, if any.
    pub fn ended(&self, group: GroupId) -> Option<Commit> {
        self.commits(group.other()).find(|commit| commit.begin.kind == Kind::Merge)
    }

    /// Returns the outcome of `operation`, if decided. If a planted bug caused two decisions, returns the later
    /// outcome.
    pub fn outcome(&self, operation: Operation) -> Option<Outcome> {
        let group = operation.coordinator;
        (operation.begin..self.len(group)).rev().find_map(|slot| {
            let sent = self.machine(group, slot + 1).sent(operation.begin)?;
            (sent.decided == slot).then_some(sent.outcome)
        })
    }

    /// Returns the slot at which the source group voted yes for `operation`.
    pub fn vote(&self, operation: Operation) -> Option<Slot> {
        let group = operation.coordinator.other();
        (0..self.len(group))
            .find(|slot| self.machine(group, slot + 1).lock == Some(Lock::Participates(operation, *slot)))
    }

    /// Returns all operations that `group` has begun.
    pub fn began(&self, group: GroupId) -> impl Iterator<Item = Operation> + '_ {
        (0..self.len(group))
            .filter(move |slot| self.machine(group, slot + 1).lock == Some(Lock::Coordinates(*slot)))
            .map(move |begin| Operation { coordinator: group, begin })
    }

    /// True if a source group in state `machine` would vote yes for `begin`.
    pub fn votes_yes(&self, machine: &Machine, begin: &Begin) -> bool {
        machine.lock.is_none()
            && machine.version == begin.theirs.version
            && (machine.configuration == begin.theirs.configuration || self.makes(Mistake::PrepareIgnoresConfiguration))
            && (machine.count == begin.count || self.makes(Mistake::LatePrepareLocks))
            && (begin.kind == Kind::Shift || machine.outbox().next().is_none())
    }

    fn note_commit(&mut self, group: GroupId, slot: Slot, before: &Machine) {
        let Entry::Decide { begin, outcome: Outcome::Commit, seal } = self.entry(group, slot) else { return };
        if before.lock != Some(Lock::Coordinates(begin)) {
            return;
        }
        let operation = Operation { coordinator: group, begin };
        let commit = Commit { operation, begin: self.begin(operation), seal, decided: slot };
        if let Some(place) = self.commits[group.index()].iter_mut().find(|place| place.is_none()) {
            *place = Some(commit);
        }
    }

    fn apply(&self, group: GroupId, slot: Slot, machine: &mut Machine) {
        match self.entry(group, slot) {
            Entry::Empty | Entry::Write(_) => {}
            Entry::Begin(begin) => {
                let as_seen = machine.version == begin.own.version && machine.configuration == begin.own.configuration;
                if machine.lock.is_none() && as_seen {
                    machine.lock = Some(Lock::Coordinates(slot));
                }
            }
            Entry::Prepare(operation) => {
                let begin = self.begin(operation);
                if self.votes_yes(machine, &begin) {
                    machine.lock = Some(Lock::Participates(operation, slot));
                    machine.sealed = begin.moves;
                    machine.count += 1;
                }
            }
            Entry::Decide { begin, outcome, .. } => self.decide(group, (slot, begin, outcome), machine),
            Entry::Resolve { operation, outcome } => {
                machine.count += 1;
                if matches!(machine.lock, Some(Lock::Participates(held, _)) if held == operation) {
                    machine.lock = None;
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

    fn decide(&self, group: GroupId, decision: (Slot, Slot, Outcome), machine: &mut Machine) {
        let (slot, begin, outcome) = decision;
        if machine.lock != Some(Lock::Coordinates(begin)) {
            if self.makes(Mistake::AbortAfterCommit) && machine.sent(begin).is_some() {
                machine.close(begin);
                machine.send(Sent { begin, outcome, decided: slot });
            }
            return;
        }
        machine.lock = None;
        if outcome == Outcome::Commit {
            let began = self.begin(Operation { coordinator: group, begin });
            machine.range = machine.range.and(began.moves);
            machine.version = version_after(&began);
            // Drop the earlier decisions for the merged group, which no longer needs them and can never acknowledge
            // them.
            if began.kind == Kind::Merge && !self.makes(Mistake::OutboxToTheDead) {
                machine.outbox = [None; OUTBOX];
            }
        }
        machine.send(Sent { begin, outcome, decided: slot });
    }

    fn fill_due(&mut self, group: GroupId) {
        let mut data = self.machine(group, 0).range.first_data();
        self.due[group.index()][0] = data;
        for slot in 0..self.len(group) {
            let before = self.machine(group, slot);
            if let Entry::Write(write) = self.entry(group, slot)
                && before.answers(write.position())
            {
                data = data.and(write);
            }
            if let Some(commit) = self.commit_at(group, slot) {
                data = data.and(self.due(group.other(), commit.seal + 1).at(commit.begin.moves));
            }
            data = data.at(self.machine(group, slot + 1).range);
            self.due[group.index()][usize::from(slot) + 1] = data;
        }
    }
}

/// Returns the group's state machine for an empty log.
fn first_machine(groups: &[Group; 2], group: GroupId) -> Machine {
    Machine {
        range: match group {
            GroupId::G => Positions::FIRST,
            GroupId::S => Positions::BOUNDARY.and(Positions::LAST),
        },
        sealed: Positions::NONE,
        version: 0,
        members: groups[group.index()].first_members,
        configuration: 0,
        configured: 0,
        lock: None,
        count: 0,
        outbox: [None; OUTBOX],
    }
}

/// Returns the range version of both groups after a commit. The version is higher than that of any previous owner.
fn version_after(begin: &Begin) -> u8 {
    begin.own.version.max(begin.theirs.version) + 1
}
