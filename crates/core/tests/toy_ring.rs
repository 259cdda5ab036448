//! Property test of group operations on a ring of unreplicated `GroupState` values.
//!
//! Messages are delayed, duplicated and lost, and groups act on stale views of their neighbours. The validation of the
//! entries alone must preserve the ring's invariants.

use crate::harness::new_group;
use bytes::Bytes;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use scatter_core::group::{Configuration, GroupState, Link, Member, Role};
use scatter_core::ops::transitions::RangeChange;
use scatter_core::ops::{Begin, Decide, OperationId, Pending, Prepare, RangeTransfer, Resolve, SealedRange, Split};
use scatter_core::ring::{KeyRange, Position};
use scatter_core::time::LogTime;
use scatter_core::types::{
    ConfigurationVersion, GroupId, Incarnation, NodeId, OperationCounter, RangeVersion, Slot, Version,
};
use std::collections::BTreeMap;

/// The number of ring positions. All positions are checked, and the even ones can be boundaries.
const POSITIONS: u8 = 24;

fn position(index: u8) -> Position {
    if index == 0 { Position::first() } else { Position(Bytes::copy_from_slice(&[index])) }
}

/// Maps most numbers to a boundary inside `range`, and the rest to an arbitrary position.
fn inside(range: &KeyRange, number: u8) -> Position {
    let boundaries = (0..POSITIONS).step_by(2).map(position);
    let within: Vec<Position> = boundaries.filter(|at| range.contains(at) && *at != range.start).collect();
    match within.len() {
        count if count > 0 && number < 18 => within[usize::from(number) % count].clone(),
        _ => position(number),
    }
}

#[derive(Clone, Debug)]
enum Step {
    Split {
        group: usize,
        at: u8,
    },
    /// Begins a range transfer, based on a possibly stale view of the neighbour. `age` counts back through the recorded
    /// views, and 0 is the current view.
    Begin {
        group: usize,
        successor: bool,
        boundary: Option<u8>,
        age: usize,
    },
    /// Delivers the `Prepare` of a current or past operation.
    Prepare {
        operation: usize,
    },
    /// Decides a range transfer. The transfer commits if `commit` is set and the group that gives up the range voted
    /// yes.
    Decide {
        operation: usize,
        commit: bool,
    },
    /// Delivers the outcome of a current or past operation.
    Resolve {
        operation: usize,
    },
    /// Removes a transfer's outcome from the coordinating group's outbox, once the other group has acknowledged that
    /// outcome.
    Settle {
        operation: usize,
    },
    /// Runs all remaining steps of an operation.
    Finish {
        operation: usize,
    },
    /// Sends a group's `Link`, which describes its range and members, to both neighbours. `lost` drops the message to
    /// one of them.
    SendLinks {
        group: usize,
        lost: Option<bool>,
    },
    /// Changes the membership, unless an operation is pending.
    Configure {
        group: usize,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let group = || 0usize..8;
    let operation = || prop_oneof![5 => 0usize..3, 1 => 0usize..40];
    let age = prop_oneof![4 => Just(0usize), 1 => 0usize..6];
    prop_oneof![
        3 => (group(), 0..POSITIONS / 2).prop_map(|(group, at)| Step::Split { group, at: at * 2 }),
        6 => (group(), any::<bool>(), proptest::option::of(0..POSITIONS / 2), age)
            .prop_map(|(group, successor, boundary, age)| {
                Step::Begin { group, successor, boundary: boundary.map(|at| at * 2), age }
            }),
        8 => operation().prop_map(|operation| Step::Prepare { operation }),
        5 => (operation(), proptest::bool::weighted(0.9))
            .prop_map(|(operation, commit)| Step::Decide { operation, commit }),
        5 => operation().prop_map(|operation| Step::Resolve { operation }),
        4 => operation().prop_map(|operation| Step::Settle { operation }),
        4 => operation().prop_map(|operation| Step::Finish { operation }),
        8 => (group(), proptest::option::weighted(0.2, any::<bool>()))
            .prop_map(|(group, lost)| Step::SendLinks { group, lost }),
        1 => group().prop_map(|group| Step::Configure { group }),
    ]
}

/// A range transfer with its messages, which are kept for redelivery.
#[derive(Clone, Debug)]
struct Operation {
    id: OperationId,
    prepare: Prepare,
    vote: Option<Option<SealedRange>>,
    /// `None` while the transfer is undecided, `Some(None)` if it was aborted, and otherwise the slot of the entry that
    /// committed it.
    outcome: Option<Option<Slot>>,
    acknowledged: bool,
    /// The states that the two groups had before the transfer. The first group gains the range, and the second gives it
    /// up.
    before: (GroupState, GroupState),
    source_id: GroupId,
}

#[derive(Default)]
struct Ring {
    groups: BTreeMap<GroupId, GroupState>,
    /// The merge target of each merged group.
    merge_targets: BTreeMap<GroupId, GroupId>,
    operations: Vec<Operation>,
    inspections: Vec<(Link, OperationCounter)>,
    /// The group that last served each position, with its range version.
    served: BTreeMap<u8, (GroupId, RangeVersion)>,
    next_group: u64,
    healing: bool,
    split: usize,
    committed: usize,
    aborted: usize,
    late: usize,
}

fn transfer_of(source: &Link, operations: OperationCounter, moving: KeyRange, merge: bool) -> RangeTransfer {
    RangeTransfer {
        source: source.group,
        moving,
        merge,
        range_version: source.range_version,
        configuration_version: source.configuration_version,
        operations,
    }
}

impl Ring {
    fn new() -> Self {
        let member = |node| Member {
            node: NodeId(node),
            incarnation: Incarnation(1),
            role: Role::Voter,
            address: String::new(),
        };
        let configuration = Configuration { version: ConfigurationVersion(1), members: (1..4).map(member).collect() };
        let first = new_group(GroupId(1), configuration, LogTime(1_000));
        let groups = BTreeMap::from([(GroupId(1), GroupState { keys: 1 << 20, ..first })]);
        Self { groups, next_group: 2, ..Self::default() }
    }

    /// Maps any index to an existing group.
    fn pick(&self, index: usize) -> GroupId {
        *self.groups.keys().nth(index % self.groups.len()).unwrap()
    }

    /// Advances a group by one slot, and returns its state and the new slot.
    fn slot(&mut self, group: GroupId) -> (&mut GroupState, Slot) {
        let state = self.groups.get_mut(&group).unwrap();
        state.applied = state.applied.next();
        state.revision = Version(state.revision.0 + 1);
        let slot = state.applied;
        (state, slot)
    }

    /// Follows merges from `group` to a group that still exists.
    fn merge_target(&self, mut group: GroupId) -> GroupId {
        while let Some(merge_target) = self.merge_targets.get(&group) {
            group = *merge_target;
        }
        group
    }

    fn take(&mut self, step: &Step) {
        match *step {
            Step::Split { group, at } => self.split(group, at),
            Step::Begin { group, successor, boundary, age } => self.begin(group, successor, boundary, age),
            Step::Prepare { operation } => self.prepare(operation),
            Step::Decide { operation, commit } => self.decide(operation, commit),
            Step::Resolve { operation } => self.resolve(operation),
            Step::Settle { operation } => self.settle(operation),
            Step::Finish { operation } => {
                self.prepare(operation);
                self.decide(operation, true);
                self.resolve(operation);
                self.settle(operation);
            }
            Step::SendLinks { group, lost } => {
                let group = self.pick(group);
                for successor in [false, true] {
                    if lost != Some(successor) {
                        self.exchange_links(group, successor);
                    }
                }
            }
            Step::Configure { group } => {
                let group = self.pick(group);
                let (state, _) = self.slot(group);
                if state.pending.is_none() {
                    state.configuration.version = state.configuration.version.next();
                }
            }
        }
    }

    fn split(&mut self, group: usize, at: u8) {
        let (group, child) = (self.pick(group), GroupId(self.next_group));
        if self.groups.len() >= 8 {
            return;
        }
        let (state, slot) = self.slot(group);
        let at = inside(&state.range, at);
        let split = Split { at, child, leader: NodeId(1), range_version: state.range_version, keeps_version: false };
        let (before, fits) = (state.clone(), state.split_refusal(&split).is_none());
        let created = state.split(&split, slot);
        assert_eq!(created.is_some(), fits);
        let Some(created) = created else { return assert_eq!(*state, before) };
        assert_eq!(state.keys + created.keys, before.keys);
        self.next_group += 1;
        self.split += 1;
        self.groups.insert(child, created);
    }

    fn begin(&mut self, group: usize, successor: bool, boundary: Option<u8>, age: usize) {
        let group = self.pick(group);
        let links = &self.groups[&group].links;
        let neighbour = self.merge_target(if successor { links.successor.group } else { links.predecessor.group });
        let inspected = &self.groups[&neighbour];
        self.inspections.push((inspected.link(), inspected.operations));
        let (link, operations) = self.inspections[self.inspections.len().saturating_sub(1 + age)].clone();
        let moving = match boundary.map(|at| inside(&link.range, at)) {
            None => link.range.clone(),
            Some(at) if successor => KeyRange { start: link.range.start.clone(), end: at },
            Some(at) => KeyRange { start: at, end: link.range.end.clone() },
        };
        let merge = boundary.is_none();
        let transfer = transfer_of(&link, operations, moving, merge);
        let source_id = link.group;
        let (state, slot) = self.slot(group);
        let (range_version, configuration_version) = (state.range_version, state.configuration.version);
        let begin = Begin { range_version, configuration_version, transfer, source: link };
        let before = state.clone();
        if !state.begin(&begin, slot) {
            return assert_eq!(*state, before);
        }
        let Some(Pending::Target { operation: id, transfer, .. }) = state.pending.clone() else { panic!() };
        let prepare = Prepare { operation: id, transfer, target: state.link() };
        let source_before = self.groups.get(&source_id).unwrap_or(&before).clone();
        let before = (before, source_before);
        let (vote, outcome, acknowledged) = (None, None, false);
        self.operations.push(Operation { id, prepare, vote, outcome, acknowledged, before, source_id });
    }

    /// Converts an index counted from the newest operation into an index of `operations`.
    fn operation(&self, index: usize) -> Option<usize> {
        self.operations.len().checked_sub(1 + index)
    }

    fn prepare(&mut self, index: usize) {
        let Some(index) = self.operation(index) else { return };
        let Operation { prepare, source_id, outcome, acknowledged, .. } = self.operations[index].clone();
        // A message for a group that was merged away goes to the group that absorbed it.
        let receiver = self.merge_target(source_id);
        let held = self.groups[&receiver].pending.clone();
        if let Some(Pending::Source { operation, sealed_range, .. }) =
            held.filter(|held| held.operation() == prepare.operation)
        {
            assert_eq!(operation, prepare.operation);
            self.voted(index, Some(sealed_range));
            return;
        }
        let (state, slot) = self.slot(receiver);
        let before = state.clone();
        let is_sealed = state.prepare(&prepare, slot, 0, Bytes::new);
        assert!(!(is_sealed && receiver != source_id), "the wrong group was sealed");
        assert!(!(is_sealed && acknowledged), "a late Prepare sealed the group");
        let late = outcome.is_some() && !is_sealed;
        let vote = match &state.pending {
            Some(Pending::Source { sealed_range, .. }) if is_sealed => Some(sealed_range.clone()),
            _ => {
                assert_eq!(*state, before);
                None
            }
        };
        self.late += usize::from(late);
        self.voted(index, vote);
    }

    /// Records a vote, unless the operation already has one.
    fn voted(&mut self, index: usize, vote: Option<SealedRange>) {
        let known = &mut self.operations[index].vote;
        if known.is_none() {
            *known = Some(vote);
        }
    }

    fn decide(&mut self, index: usize, commit: bool) {
        let Some(index) = self.operation(index) else { return };
        let Operation { id, vote, source_id, before, .. } = self.operations[index].clone();
        let coordinator = self.merge_target(id.coordinator);
        if commit && vote.is_none() && !self.healing {
            // The coordinator is still waiting for the vote.
            return;
        }
        let (state, slot) = self.slot(coordinator);
        let decided = Decide { operation: id, commit: vote.flatten().filter(|_| commit) };
        let pending = state.pending.as_ref().is_some_and(|pending| pending.operation() == id);
        let unchanged = state.clone();
        let gained = state.decide(&decided, slot);
        if !pending {
            assert_eq!((gained, &*state), (None, &unchanged));
            return;
        }
        let outcome = decided.commit.as_ref().map(|_| slot);
        assert_eq!(gained.is_some(), outcome.is_some());
        if outcome.is_none() {
            let of_before = (&before.0.range, &before.0.range_version, &before.0.links);
            assert_eq!((&state.range, &state.range_version), (of_before.0, of_before.1));
        }
        self.operations[index].outcome = Some(outcome);
        self.committed += usize::from(outcome.is_some());
        self.aborted += usize::from(outcome.is_none());
        if let Some(RangeChange::Gained { transfer, .. }) = gained
            && transfer.merge
        {
            // The source group ceases to exist when the target group applies the merge.
            let ended = self.groups.remove(&source_id).unwrap();
            assert!(ended.outbox.is_empty() && ended.served().is_none());
            self.merge_targets.insert(source_id, coordinator);
            self.operations[index].acknowledged = true;
        }
    }

    fn resolve(&mut self, index: usize) {
        let Some(index) = self.operation(index) else { return };
        let Operation { id, outcome, source_id, before, prepare, .. } = self.operations[index].clone();
        let Some(committed) = outcome.filter(|committed| !(prepare.transfer.merge && committed.is_some())) else {
            return;
        };
        let receiver = self.merge_target(source_id);
        let (state, slot) = self.slot(receiver);
        let held = state.pending.as_ref().is_some_and(|pending| pending.operation() == id);
        // Skip a "committed" outcome if the transfer is no longer pending, because the message is then a duplicate.
        // Always apply an "aborted" outcome, which increments the operation counter even if the transfer is not
        // pending.
        if held || committed.is_none() {
            let (operations, unchanged) = (state.operations, state.clone());
            let lost = state.resolve(&Resolve { operation: id, committed }, slot);
            assert_eq!(lost.is_some(), held && committed.is_some());
            assert_eq!(state.operations, operations.next());
            if committed.is_none() {
                // An abort changes only the pending operation and the operation counter.
                let pending = unchanged.pending.clone().filter(|_| !held);
                assert_eq!(*state, GroupState { pending, operations: operations.next(), ..unchanged });
                assert!(!held || (&state.range, state.range_version) == (&before.1.range, before.1.range_version));
            }
        }
        self.operations[index].acknowledged = true;
    }

    fn settle(&mut self, index: usize) {
        let Some(index) = self.operation(index) else { return };
        let Operation { id, outcome, acknowledged, .. } = self.operations[index].clone();
        let coordinator = self.merge_target(id.coordinator);
        if outcome.is_some() && acknowledged {
            let (state, _) = self.slot(coordinator);
            state.settle(id);
            assert!(state.outbox.iter().all(|item| item.operation() != id));
        }
    }

    /// Makes a group and one neighbour send each other their current range and members (a `Link`).
    fn exchange_links(&mut self, group: GroupId, successor: bool) {
        let state = &self.groups[&group];
        let to = if successor { &state.links.successor } else { &state.links.predecessor }.group;
        if to == group {
            return;
        }
        let (link, receiver) = (state.link(), self.merge_target(to));
        if receiver == group {
            return;
        }
        if self.groups[&receiver].pending.as_ref().and_then(Pending::sealed).is_none() {
            self.apply_link(receiver, &link);
        }
        let answer = self.groups[&receiver].link();
        self.apply_link(group, &answer);
    }

    /// Applies a neighbour's `Link` to a group. Checks that `is_link_update` correctly predicts whether the group's
    /// state changes, and that applying the same `Link` again would change nothing.
    fn apply_link(&mut self, group: GroupId, link: &Link) {
        let state = &self.groups[&group];
        let is_update = state.is_link_update(link, false) || state.is_link_update(link, true);
        let (state, _) = self.slot(group);
        assert_eq!(state.relink(std::slice::from_ref(link)), is_update);
        assert!(!state.is_link_update(link, false) && !state.is_link_update(link, true));
    }

    /// Checks that at most one group serves each position, and that a new owner has a higher range version.
    fn check(&mut self) {
        for probe in 0..POSITIONS {
            let at = position(probe);
            let serves = |state: &&GroupState| state.served().is_some_and(|served| served.contains(&at));
            let servers: Vec<&GroupState> = self.groups.values().filter(serves).collect();
            assert!(servers.len() <= 1, "position {probe} is served by {servers:?}");
            let has = self.groups.values().filter(|state| state.range.contains(&at)).count();
            assert!(has >= 1, "position {probe} has no owner");
            let Some(server) = servers.first() else {
                let sealed = |state: &&GroupState| {
                    state.pending.as_ref().and_then(Pending::sealed).is_some_and(|sealed| sealed.contains(&at))
                };
                assert!(
                    self.groups.values().any(|state| sealed(&state)),
                    "position {probe} is neither served nor sealed"
                );
                continue;
            };
            let now = (server.group, server.range_version);
            if let Some(last) = self.served.insert(probe, now) {
                assert!(last.1 < now.1 || last == now || last.0 == now.0 && last.1 <= now.1, "{last:?} before {now:?}");
            }
        }
        for state in self.groups.values() {
            assert!(state.outbox.len() < 40 && state.absorbed.len() <= scatter_core::ops::MAX_ABSORBED);
        }
    }

    /// Finishes all operations, and exchanges links until they have propagated.
    fn heal(&mut self) {
        self.healing = true;
        for index in 0..self.operations.len() {
            self.decide(index, true);
            self.resolve(index);
            self.settle(index);
            self.check();
        }
        for state in self.groups.values() {
            assert_eq!((&state.pending, state.outbox.len()), (&None, 0), "an operation is unfinished");
        }
        for probe in 0..POSITIONS {
            let owners = self.groups.values().filter(|state| state.range.contains(&position(probe))).count();
            assert_eq!(owners, 1, "position {probe} has {owners} owners");
        }
        for _ in 0..2 * self.groups.len() + 2 {
            for group in self.groups.keys().copied().collect::<Vec<_>>() {
                self.exchange_links(group, false);
                self.exchange_links(group, true);
            }
        }
    }

    /// Checks that every group's links match its actual neighbours.
    fn check_links(&self) {
        for state in self.groups.values() {
            let before = self.groups.values().find(|other| other.range.end == state.range.start).unwrap();
            let behind = self.groups.values().find(|other| other.range.start == state.range.end).unwrap();
            if before.group == state.group {
                let own = (state.links.predecessor.group, state.links.successor.group);
                assert_eq!(own, (state.group, state.group), "the only group");
                continue;
            }
            assert_eq!(state.links.predecessor, before.link(), "of {}", state.group);
            assert_eq!(state.links.successor, behind.link(), "of {}", state.group);
        }
    }
}

proptest! {
    #[test]
    fn ring_has_no_gaps_or_overlaps(steps in proptest::collection::vec(step(), 1..150)) {
        let mut ring = Ring::new();
        for step in &steps {
            ring.take(step);
            ring.check();
        }
        ring.heal();
        ring.check();
        ring.check_links();
    }
}

/// Checks that the generated steps produce enough splits, repartitions, merges, aborts and late votes.
#[test]
fn generator_covers_all_cases() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let steps = proptest::collection::vec(step(), 150);
    let (mut split, mut committed, mut aborted, mut late, mut merged) = (0, 0, 0, 0, 0);
    for _ in 0..50 {
        let steps = steps.new_tree(&mut runner).unwrap().current();
        let mut ring = Ring::new();
        steps.iter().for_each(|step| ring.take(step));
        split += ring.split;
        committed += ring.committed;
        aborted += ring.aborted;
        late += ring.late;
        merged += ring.merge_targets.len();
    }
    let coverage = [split, committed - merged, merged, aborted, late];
    assert!(coverage.iter().all(|count| *count > 20), "splits, repartitions, merges, aborts, late votes: {coverage:?}");
}
