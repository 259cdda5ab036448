//! The coordinator's leader: asks for the vote, decides, and sees to it that what was decided is carried out.
//!
//! Everything here follows from the applied state, so the next leader goes on where this one stopped; only timers begin anew.

use super::admin::{UnderWay, all_applied};
use super::messages::{GroupMessage, Standing, Vote};
use super::recovery::slot_here;
use super::{Decide, Obligation, OperationId, Pending, Prepare, Surrender, Takeover};
use crate::codec::Encode;
use crate::entry::EntryKind;
use crate::group::{Configuration, GroupState, Link, Member, newest_lanes};
use crate::paxos::leader::{Activity, Leading};
use crate::planted::{self, Bug, OrBug};
use crate::replica::{Context, ReplicaState};
use crate::time::Instant;
use crate::types::{FeatureLevel, GroupId, NodeId, Slot};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most bytes of lanes in a commit. Full disks take it out of their log's reserve, which all groups share.
const MOST_COMMITTED_LANES: usize = 512 << 10;

/// Of how many operations that others ask about a leader remembers when they did.
const MOST_ASKED: usize = 64;

/// After so many tellings of an outcome without an acknowledgement its loser is looked for elsewhere.
const SEEK_TELLINGS: u32 = 16;

/// What a leader remembers of group operations beside what is applied. All of it can be lost.
#[derive(Debug, Default)]
pub(crate) struct Operations {
    /// The order under way.
    pub(crate) order: Option<UnderWay>,
    /// The vote heard for the pending operation.
    pub(crate) vote: Option<(OperationId, Vote)>,
    /// Members of other groups that are later than what the links say.
    pub(crate) moved: BTreeMap<GroupId, Configuration>,
    /// How often outcomes were told since none was owed.
    tellings: u32,
    /// Nodes that may know what became of a loser whom nobody answers for: members of the groups that were found last.
    hinted: Vec<Member>,
    /// Why the last vote was no.
    pub(crate) no_reason: Option<String>,
    /// The pending operation, and since when this leader knows of it.
    since: Option<(OperationId, Instant)>,
    /// The Prepare made here, and who waits for the vote.
    pub(crate) voting: Option<(OperationId, NodeId)>,
    /// The Resolve made here, and who waits for the acknowledgement.
    pub(crate) resolving: Option<(OperationId, NodeId)>,
    /// Operations nobody here knows of that somebody asked about, with the last stamp and the decided mark before the first time.
    asked: BTreeMap<OperationId, (Instant, Slot)>,
    /// When unanswered messages are repeated.
    again_at: Instant,
    /// Something is outstanding.
    outstanding: bool,
    /// News came that may let something go on.
    pub(crate) nudged: bool,
    /// The applied state looked at last.
    seen: Option<Arc<GroupState>>,
    /// What the neighbours were told.
    pub(crate) telling: super::links::Telling,
    /// What was heard of the groups around.
    pub(crate) surroundings: super::neighbour_probes::Surroundings,
}

impl Operations {
    /// The losers that do not acknowledge an outcome, as they were at its Begin. They may have heard it, and left every node that is known.
    pub(crate) fn sought_losers<'a>(&self, state: &'a ReplicaState) -> impl Iterator<Item = &'a Link> {
        let seeks = self.tellings >= SEEK_TELLINGS;
        let report = state.report.as_ref().filter(|_| seeks.or_bug(Bug::LoserNotSought, || false));
        report.into_iter().flat_map(|report| &report.state.outbox).filter_map(|obligation| match obligation {
            Obligation::Tell { loser, .. } => Some(loser),
            Obligation::Bury { .. } => None,
        })
    }

    /// When something is to be repeated.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let again = self.outstanding.then_some(self.again_at);
        again.into_iter().chain(self.telling.deadline()).chain(self.surroundings.deadline()).min()
    }
}

impl Leading<'_> {
    /// Whether an entry of this kind was made here and is not applied yet.
    pub(crate) fn under_way(&self, kind: EntryKind) -> bool {
        self.leader.has_own(kind) || self.state.has_unapplied(kind)
    }

    /// Whether an entry that may lock the group, or that a lock forbids, is not applied yet.
    pub(crate) fn lock_under_way(&self) -> bool {
        let locks = |kind: EntryKind| match kind {
            EntryKind::Begin
            | EntryKind::Prepare
            | EntryKind::Split
            | EntryKind::Configuration
            | EntryKind::Recover => true,
            EntryKind::Noop
            | EntryKind::Commands
            | EntryKind::Expire
            | EntryKind::FeatureLevel
            | EntryKind::Links
            | EntryKind::Decide
            | EntryKind::Resolve
            | EntryKind::Settle
            | EntryKind::Correct => false,
        };
        let queued = self.leader.own_kinds().any(locks);
        queued || self.state.log.above(self.state.applied).any(|(_, _, entry)| locks(entry.kind))
    }

    /// Whether a group operation holds this group, or is about to.
    pub(crate) fn is_locked(&self) -> bool {
        let pending = self.state.report.as_ref().is_some_and(|report| report.state.pending.is_some());
        (pending || self.lock_under_way()).or_bug(Bug::ConfigurationWhileLocked, || false)
    }

    /// Goes on with whatever operation is under way, if there is news or it is time.
    pub(crate) fn advance_operations(&mut self, cx: &mut Context<'_>) {
        let Some(state) = self.state.report.as_ref().map(|report| report.state.clone()) else { return };
        let now = cx.now.instant;
        if self.is_busy_with(Activity::PAUSING) {
            return;
        }
        let operations = &mut self.leader.operations;
        let changed = operations.seen.as_ref().is_none_or(|seen| !Arc::ptr_eq(seen, &state));
        let due = now >= operations.again_at;
        let waits = operations.outstanding || operations.order.is_some();
        let nudged = std::mem::take(&mut operations.nudged);
        let begins = changed || nudged || (due && waits) || operations.telling.is_due(now);
        if !begins {
            return;
        }
        operations.seen = Some(state.clone());
        if due {
            operations.again_at = now.after(cx.config.group_resend);
        }
        match &state.pending {
            Some(Pending::Gains { operation, takeover, loser }) => {
                self.advance_coordinator(&state, *operation, takeover, loser, due, cx);
            }
            Some(Pending::Loses { operation, gainer, .. }) => self.advance_participant(*operation, gainer, due, cx),
            None => {}
        }
        self.answer_prepared(&state, cx);
        self.answer_resolved(cx);
        self.advance_order(&state, due, cx);
        self.advance_obligations(&state, due, cx);
        self.tell_neighbours(&state, cx);
        let operations = &mut self.leader.operations;
        operations.outstanding = state.pending.is_some() || !state.outbox.is_empty() || operations.order.is_some();
    }

    /// For how long this leader has known of the operation.
    pub(crate) fn pending_for(&mut self, operation: OperationId, now: Instant) -> std::time::Duration {
        match self.leader.operations.since {
            Some((known, since)) if known == operation => now.since(since),
            Some(_) | None => {
                self.leader.operations.since = Some((operation, now));
                self.leader.operations.vote = None;
                self.leader.operations.no_reason = None;
                std::time::Duration::ZERO
            }
        }
    }

    /// The operation this group coordinates: asks, or decides.
    fn advance_coordinator(
        &mut self,
        state: &GroupState,
        operation: OperationId,
        takeover: &Takeover,
        loser: &Link,
        due: bool,
        cx: &mut Context<'_>,
    ) {
        let waited = self.pending_for(operation, cx.now.instant);
        if self.under_way(EntryKind::Decide) {
            return;
        }
        let vote = self.leader.operations.vote.clone().filter(|(of, _)| *of == operation).map(|(_, vote)| vote);
        let commit = match vote {
            Some(Vote::Yes { surrender }) if self.may_assemble(operation, takeover.loser, &surrender, cx) => {
                fit_for_entry(surrender, state, cx.config.entry_bytes)
            }
            Some(Vote::Yes { .. }) | None => {
                if waited > cx.config.seal_patience {
                    if planted::on(Bug::AbortToldBeforeDecided) {
                        self.tell_group(loser, &GroupMessage::Resolve { operation, committed: None }, cx);
                        return;
                    }
                    None
                } else {
                    if due {
                        let prepare = Prepare { operation, takeover: takeover.clone(), gainer: state.link() };
                        self.tell_group(loser, &GroupMessage::Prepare { prepare }, cx);
                    }
                    return;
                }
            }
            Some(Vote::No { .. }) => None,
        };
        self.leader.propose_own(EntryKind::Decide, Decide { operation, commit }.to_bytes());
    }

    /// Whether the replica of the loser beside this one has applied the seal: only then would the machine not stand still.
    fn may_assemble(&self, operation: OperationId, loser: GroupId, surrender: &Surrender, cx: &Context<'_>) -> bool {
        cx.beside.get(&loser).and_then(|beside| beside.state.report.as_ref()).is_some_and(|report| {
            let sealed = report.state.pending.as_ref().is_some_and(|pending| pending.operation() == operation);
            sealed && report.applied >= surrender.seal
        })
    }

    /// A vote was heard.
    pub(crate) fn on_voted(&mut self, operation: OperationId, vote: Vote) {
        let pending = self.state.report.as_ref().and_then(|report| report.state.pending.as_ref());
        if pending.is_none_or(|pending| pending.operation() != operation) {
            return;
        }
        let operations = &mut self.leader.operations;
        // The first that counts stays: a yes is the loser's for good, a no ends the operation.
        if operations.vote.as_ref().is_none_or(|(known, _)| *known != operation) {
            if let Vote::No { reason } = &vote {
                operations.no_reason = Some(reason.clone());
            }
            operations.vote = Some((operation, vote));
            operations.nudged = true;
        }
    }

    /// What was decided reaches whom it concerns.
    fn advance_obligations(&mut self, state: &GroupState, due: bool, cx: &mut Context<'_>) {
        let applied = self.state.assembled_through(cx);
        let members = self.state.configuration.clone();
        if !state.outbox.iter().any(|obligation| matches!(obligation, Obligation::Tell { .. })) {
            (self.leader.operations.tellings, self.leader.operations.hinted) = (0, Vec::new());
        }
        let first = Slot(0).or_bug(Bug::OutboxNotInherited, || self.leader.barrier);
        for obligation in state.outbox.iter().filter(|obligation| obligation.operation().slot >= first) {
            match obligation {
                // Until everybody has taken over what moved, the loser keeps it: its replicas are where it is taken from.
                Obligation::Tell { operation, committed: Some(at), .. }
                    if !all_applied(
                        self.leader,
                        members.as_ref(),
                        applied,
                        slot_here(self.state.name.group, operation, *at),
                    ) => {}
                Obligation::Tell { operation, loser, committed } if due => {
                    let committed = (*committed)
                        .or_bug(Bug::DecisionLostAtLeaderChange, || committed.filter(|at| *at >= self.leader.barrier));
                    let message = GroupMessage::Resolve { operation: *operation, committed };
                    self.leader.operations.tellings = self.leader.operations.tellings.saturating_add(1);
                    let mut loser = loser.clone();
                    for hinted in &self.leader.operations.hinted {
                        if loser.members.iter().all(|member| member.node != hinted.node) {
                            loser.members.push(hinted.clone());
                        }
                    }
                    self.tell_group_as(operation.coordinator, &loser, &message, cx);
                }
                Obligation::Tell { .. } => {}
                Obligation::Bury { operation, at, .. } => {
                    let assembled =
                        all_applied(self.leader, members.as_ref(), applied, *at).or_bug(Bug::BuriedAtOnce, || true);
                    if assembled && !self.under_way(EntryKind::Settle) {
                        self.settle_operation(*operation);
                    }
                }
            }
        }
    }

    /// The members of these groups are told outcomes as well. Only the loser, or a node that knows its heir, acknowledges one.
    pub(crate) fn hint_at_losers(&mut self, links: &[Link]) {
        if self.leader.operations.sought_losers(self.state).next().is_some() {
            self.leader.operations.hinted = links.iter().flat_map(|link| link.members.iter().cloned()).collect();
        }
    }

    fn settle_operation(&mut self, operation: OperationId) {
        self.leader.propose_own(EntryKind::Settle, operation.to_bytes());
    }

    /// The loser has applied the outcome.
    pub(crate) fn on_resolved(&mut self, operation: OperationId) {
        let owed = self.state.report.as_ref().is_some_and(|report| {
            let told = |obligation: &Obligation| matches!(obligation, Obligation::Tell { operation: of, .. } if *of == operation);
            report.state.outbox.iter().any(told)
        });
        if owed && !self.under_way(EntryKind::Settle) {
            self.settle_operation(operation);
        }
    }

    /// A participant that holds a lock asks what became of the operation. Only this group can say, and only a leader that has
    /// applied all that was decided before it.
    pub(crate) fn on_ask(&mut self, node: NodeId, group: GroupId, operation: OperationId, cx: &mut Context<'_>) {
        let Some(report) = &self.state.report else { return };
        let owed = report.state.outbox.iter().find(|obligation| obligation.operation() == operation);
        let pending = report.state.pending.as_ref().is_some_and(|pending| pending.operation() == operation);
        let own = self.state.name.group;
        let (members, applied) = (self.state.configuration.as_ref(), self.state.assembled_through(cx));
        let assembled = |at: Slot| all_applied(self.leader, members, applied, slot_here(own, &operation, at));
        let standing = match owed {
            Some(Obligation::Tell { committed: Some(at), .. }) => {
                let standing = if assembled(*at) { Standing::Committed { at: *at } } else { Standing::Undecided };
                standing.or_bug(Bug::AbortAfterCommit, || Standing::Aborted)
            }
            Some(Obligation::Bury { at, .. }) => Standing::Committed { at: *at },
            Some(Obligation::Tell { committed: None, .. }) => Standing::Aborted,
            None if pending => Standing::Undecided,

            // Everybody has heard: the asker is behind and hears it from its own group, unless that has forgotten.
            None => {
                let current = self.knows_what_was_decided(operation, cx);
                let standing = self.state.standing_of_unknown(operation, current);
                match standing.or_bug(Bug::NoRecordIsAbort, || Some(Standing::Aborted)) {
                    Some(standing) => standing,
                    None => return,
                }
            }
        };
        self.state.tell_as(
            operation.coordinator,
            (node, None),
            group,
            GroupMessage::Answer { operation, standing },
            cx,
        );
    }

    /// Whether this leader has applied all that was decided before it was first asked about an operation: by its lease, or, without
    /// one, because a majority has answered what it sent since. Whoever asks, asks again.
    pub(super) fn knows_what_was_decided(&mut self, operation: OperationId, cx: &Context<'_>) -> bool {
        let is_leased = cx.now.instant < self.lease_deadline(cx);
        let (round, decided, applied) = (self.confirmed_stamp(), self.state.decided, self.state.applied);
        let asked = &mut self.leader.operations.asked;
        if asked.len() >= MOST_ASKED && !asked.contains_key(&operation) {
            // Whoever asked about these has gone, or asks again.
            asked.clear();
        }
        let (after, decided) = *asked.entry(operation).or_insert((self.leader.last_stamp, decided));
        let is_confirmed = is_leased || round > after;
        if is_confirmed && applied >= decided.or_bug(Bug::BusyLoserSilent, || self.state.decided) {
            asked.remove(&operation);
            return true;
        }
        self.leader.rounds.wanted |= !is_confirmed;
        false
    }
}

impl ReplicaState {
    /// Returns true if the log holds an entry of this kind above the applied slot.
    pub(crate) fn has_unapplied(&self, kind: EntryKind) -> bool {
        self.log.above(self.applied).any(|(_, _, entry)| entry.kind == kind)
    }
}

/// Leaves the oldest lanes out, as a group forgets them. `None` if they do not read.
pub(super) fn fit_for_entry(mut surrender: Surrender, gainer: &GroupState, entry_bytes: usize) -> Option<Surrender> {
    // At the first level an earlier state of a lane that the gainer knows would be trusted.
    let level = gainer.feature_level.max(surrender.feature_level);
    if (level >= FeatureLevel::CORRECTED).or_bug(Bug::CommitWithAllLanes, || false) {
        let (lanes, forgotten) = newest_lanes(&surrender.lanes, entry_bytes.min(MOST_COMMITTED_LANES)).ok()?;
        let forgotten = forgotten.or_bug(Bug::LeftOutUnforgotten, || None);
        (surrender.lanes, surrender.forgotten) = (lanes, surrender.forgotten.max(forgotten.unwrap_or_default()));
    }
    Some(surrender)
}
