//! The invariants that are checked in every state.

use crate::action::{self, Action, ActionSet};
use crate::ledger::{Commit, Ledger, PendingOperation};
use crate::mistake::Mistake;
use crate::proposals::proposals;
use crate::recovery;
use crate::sets::{Data, Positions};
use crate::state::{Entry, GroupId, Operation, Outcome, State};

/// An invariant violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// A log has reached the model's capacity, so the exploration would be incomplete.
    LogFull,
    /// A position is owned by neither group or by both groups.
    RingGapOrOverlap,
    /// Two leaders serve reads for the same position.
    TwoLeadersServe,
    /// A leader serves reads for a position but lacks an acknowledged write to that position.
    StaleRead,
    /// The two groups disagree on the outcome of an operation.
    TwoOutcomes,
    /// A group has sealed (stopped serving) a range for a transfer, but the coordinating group has no pending operation
    /// or undelivered decision that could lift the seal.
    OrphanedSeal,
    /// A replica's data does not match its applied slot.
    StoreDiffers,
    /// Some majority of a group's members could not recover all acknowledged writes on its own.
    Lost,
    /// No progress is possible, but work remains: a pending operation, an undelivered decision, a lagging member, or a
    /// replica of a removed member or merged-away group.
    Stuck,
}

impl Violation {
    /// Returns a one-line description of the violation.
    pub const fn description(self) -> &'static str {
        match self {
            Violation::LogFull => "the scenario needs longer logs than the model has",
            Violation::RingGapOrOverlap => "a position is owned by neither group or by both groups",
            Violation::TwoLeadersServe => "two leaders serve reads for the same position",
            Violation::StaleRead => "a leader serves reads but lacks an acknowledged write",
            Violation::TwoOutcomes => "the two groups disagree on the outcome of an operation",
            Violation::OrphanedSeal => "a group is sealed, and the coordinator has no record that could unseal it",
            Violation::StoreDiffers => "a replica's data does not match its applied slot",
            Violation::Lost => "a majority cannot recover all acknowledged writes on its own",
            Violation::Stuck => "no progress is possible, but an operation, catch-up or cleanup is unfinished",
        }
    }
}

/// A predicate that is true if an invariant holds.
type Check = fn(&Ledger, &State) -> bool;

/// Returns the first invariant violation in `state`, if any.
pub fn violation(ledger: &Ledger, state: &State) -> Option<Violation> {
    let checks: [(Violation, Check); 9] = [
        (Violation::LogFull, |_, state| GroupId::BOTH.iter().all(|group| !state.group(*group).log.is_full())),
        (Violation::RingGapOrOverlap, ring_is_whole),
        (Violation::TwoLeadersServe, at_most_one_leader_serves),
        (Violation::StaleRead, reads_see_acknowledged_writes),
        (Violation::TwoOutcomes, outcomes_agree),
        (Violation::OrphanedSeal, seals_can_be_lifted),
        (Violation::StoreDiffers, stores_agree),
        (Violation::Lost, nothing_is_lost),
        (Violation::Stuck, |ledger, state| !is_quiescent(ledger, state) || all_is_done(ledger, state)),
    ];
    checks.into_iter().find(|(_, holds)| !holds(ledger, state)).map(|(violation, _)| violation)
}

/// True if exactly one group owns each position. A position that is being transferred belongs to the transfer's source
/// group until the transfer commits.
fn ring_is_whole(ledger: &Ledger, _: &State) -> bool {
    Positions::EACH.into_iter().all(|position| {
        let claims = |group: &&GroupId| {
            let machine = ledger.decided(**group);
            let moved = match machine.pending {
                Some(PendingOperation::Participates(operation, _)) => {
                    machine.sealed.covers(position) && ledger.outcome(operation) == Some(Outcome::Commit)
                }
                _ => false,
            };
            machine.range.covers(position) && !moved
        };
        GroupId::BOTH.iter().filter(claims).count() == 1
    })
}

/// Returns the data that the group's leader would serve for `position`, or `None` if it would not serve the read. A
/// leader serves reads only after applying its barrier (like a new Raft leader's no-op) and all decided entries.
fn serves(ledger: &Ledger, state: &State, group: GroupId, position: Positions) -> Option<Data> {
    let leader = state.group(group).leader?;
    let own = state.replica(group, usize::from(leader.node));
    let applied = own.store.applied;
    let floor = if ledger.has_bug(Mistake::SealedSourceServes) { leader.barrier } else { ledger.len(group) };
    (own.is_live() && applied >= floor && ledger.machine(group, applied).serves(position))
        .then(|| own.store.data.at(position))
}

fn at_most_one_leader_serves(ledger: &Ledger, state: &State) -> bool {
    Positions::EACH.into_iter().all(|position| {
        GroupId::BOTH.iter().filter(|group| serves(ledger, state, **group, position).is_some()).count() <= 1
    })
}

fn reads_see_acknowledged_writes(ledger: &Ledger, state: &State) -> bool {
    let acknowledged = GroupId::BOTH
        .iter()
        .filter(|group| ledger.merged_away(**group).is_none())
        .fold(Data::NONE, |all, group| all.and(ledger.expected_data(*group, ledger.len(*group))));
    Positions::EACH.into_iter().all(|position| {
        GroupId::BOTH.iter().all(|group| {
            serves(ledger, state, *group, position).is_none_or(|data| data.holds(acknowledged.at(position)))
        })
    })
}

fn outcomes_agree(ledger: &Ledger, state: &State) -> bool {
    GroupId::BOTH.into_iter().all(|group| {
        let log = state.group(group).log.from(0).iter().zip(0u8..);
        log.filter_map(|(entry, slot)| match entry {
            Entry::Resolve { operation, outcome } => Some((*operation, *outcome, slot)),
            _ => None,
        })
        .filter(|(operation, _, slot)| ledger.machine(group, *slot).participates_in(*operation))
        .all(|(operation, outcome, _)| ledger.outcome(operation) == Some(outcome))
    })
}

fn seals_can_be_lifted(ledger: &Ledger, _: &State) -> bool {
    GroupId::BOTH.into_iter().all(|group| match ledger.decided(group).pending {
        Some(PendingOperation::Participates(Operation { coordinator, begin }, _)) => {
            let machine = ledger.decided(coordinator);
            let pending = machine.pending == Some(PendingOperation::Coordinates(begin));
            pending || machine.undelivered(begin).is_some() || ledger.merged_away(group).is_some()
        }
        _ => true,
    })
}

fn stores_agree(ledger: &Ledger, state: &State) -> bool {
    GroupId::BOTH.into_iter().all(|group| {
        state.live(group).all(|node| {
            let store = state.replica(group, node).store;
            // If a group was merged into another group, its replica is empty once the absorbing group's replica on the
            // same node has taken over the data.
            let imported = ledger.merged_away(group).is_some() && store.data == Data::NONE;
            let expected_data = ledger.expected_data(group, store.applied);
            // A replica of a transfer's source group is allowed to lack the data that the target group has already
            // taken over.
            let without = |commit: Commit| store.data == expected_data.outside(commit.begin.moves);
            imported
                || store.data == expected_data
                || ledger.imported_while_sealed(&state.nodes, group, node).is_some_and(without)
        })
    })
}

fn nothing_is_lost(ledger: &Ledger, state: &State) -> bool {
    GroupId::BOTH
        .into_iter()
        .filter(|group| ledger.merged_away(*group).is_none())
        .all(|group| recovery::unrecoverable_majority(ledger, state, group).is_none())
}

/// True if no action is enabled except faults and external requests.
pub fn is_quiescent(ledger: &Ledger, state: &State) -> bool {
    let mut actions: Vec<Action> = Vec::new();
    action::replica_steps(ledger, state, &mut actions);
    if actions.is_empty() {
        action::elections(ledger, state, ActionSet::ProgressOnly, &mut actions);
    }
    if actions.is_empty() {
        proposals(ledger, state, ActionSet::ProgressOnly, &mut actions);
    }
    actions.is_empty()
}

/// True if all operations are finished, all members are up to date, and no replica of a removed member or a merged-away
/// group remains.
fn all_is_done(ledger: &Ledger, state: &State) -> bool {
    GroupId::BOTH.into_iter().all(|group| {
        if ledger.merged_away(group).is_some() {
            return state.live(group).next().is_none();
        }
        let machine = ledger.decided(group);
        let up_to_date = |node| {
            let own = state.replica(group, node);
            own.is_live() && own.store.applied == ledger.len(group) && own.store.retained == Data::NONE
        };
        machine.pending.is_none()
            && machine.outbox().next().is_none()
            && machine.members.iter().all(up_to_date)
            && state.group(group).initial_members.iter().filter(|node| ledger.is_demoted(group, *node)).all(up_to_date)
            && state.live(group).all(|node| !ledger.was_removed(group, node))
    })
}
