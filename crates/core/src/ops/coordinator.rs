//! The coordinator of a range transfer's two-phase commit: requests the vote, decides, and delivers the outcome.
//!
//! The target group's leader runs this code. Every step follows from the applied state, so a new leader resumes the
//! operation; only the timers restart.

use super::admin::{AdminTask, all_applied};
use super::messages::{GroupMessage, TransferStatus, Vote};
use super::recovery::local_commit_slot;
use super::{Decide, OperationId, OutboxItem, Pending, Prepare, RangeTransfer, SealedRange};
use crate::codec::Encode;
use crate::entry::EntryKind;
use crate::group::{Configuration, GroupState, Link, Member, newest_lanes};
use crate::paxos::leader::{Activity, Leading};
use crate::planted::{self, Bug, OrBug};
use crate::replica::{Context, ReplicaState};
use crate::time::Instant;
use crate::types::{GroupId, NodeId, Slot};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A range transfer's commit entry holds at most this many bytes of lanes (clients' write deduplication records). On a
/// full disk, the entry must fit into the disk reserve, the emergency log space that all groups of a node share.
const MAX_COMMIT_LANE_BYTES: usize = 512 << 10;

/// The maximum number of queries about range transfer outcomes that can wait for a ReadIndex round at once.
const MAX_OUTCOME_QUERIES: usize = 64;

/// After sending a range transfer's outcome this many times without an acknowledgement, the coordinator uses routing
/// hints to find the current members of the source group.
const DELIVERIES_BEFORE_SEARCH: u32 = 16;

/// A leader's volatile state for group operations. Losing it does not affect safety.
#[derive(Debug, Default)]
pub(crate) struct Operations {
    /// The admin operation in progress.
    pub(crate) admin_task: Option<AdminTask>,
    /// The source group's vote on the pending operation.
    pub(crate) vote: Option<(OperationId, Vote)>,
    /// Other groups' configurations, learned from `Moved` redirects. They may be newer than the member lists in this
    /// group's replicated state.
    pub(crate) moved: BTreeMap<GroupId, Configuration>,
    /// The number of `Resolve` messages sent. The count is reset whenever the outbox has no outcome to deliver.
    deliveries: u32,
    /// Additional recipients of a transfer's outcome, used if the source group does not reply. These nodes come from
    /// routing hints, and may know the source group's current members.
    hinted: Vec<Member>,
    /// The reason for the last negative vote.
    pub(crate) no_reason: Option<String>,
    /// The pending operation, and the time at which this leader first saw it.
    since: Option<(OperationId, Instant)>,
    /// The operation whose `TransferPrepare` this leader has proposed, and the node that waits for the vote.
    pub(crate) voting: Option<(OperationId, NodeId)>,
    /// The operation whose `TransferResolve` this leader has proposed, and the node that waits for the reply.
    pub(crate) resolving: Option<(OperationId, NodeId)>,
    /// Queries about the outcome of operations that are neither pending nor in the outbox. Each value holds the time of
    /// this leader's latest message and this leader's decided slot. Both are recorded when the query first arrives.
    queries: BTreeMap<OperationId, (Instant, Slot)>,
    /// The time at which unanswered messages are resent.
    pub(super) resend_at: Instant,
    /// The operations in the outbox whose outcome this leader has sent at least once.
    sent_outcomes: BTreeSet<OperationId>,
    /// The last range change that all voters were seen to have applied.
    imported: Slot,
    /// The requests of other groups that this leader will answer shortly.
    pub(super) held: Vec<super::held::HeldRequest>,
    /// True while an operation or an outbox item is unfinished.
    outstanding: bool,
    /// True if an event, such as the arrival of a vote, may let an operation advance before `resend_at`.
    pub(crate) woken: bool,
    /// The applied group state that `advance_operations` last saw. Used to detect state changes.
    seen: Option<Arc<GroupState>>,
    /// The progress of announcing this group's range and members to its ring neighbours.
    pub(crate) link_updates: super::links::LinkUpdates,
    /// The results of neighbour probes.
    pub(crate) probes: super::neighbour_probes::NeighbourProbes,
}

impl Operations {
    /// Returns the last known links of source groups that do not acknowledge an outcome. Such a group may have learned
    /// the outcome and then moved to other nodes.
    pub(crate) fn silent_sources<'a>(&self, state: &'a ReplicaState) -> impl Iterator<Item = &'a Link> {
        let seeks = self.deliveries >= DELIVERIES_BEFORE_SEARCH;
        let report = state.report.as_ref().filter(|_| seeks.or_bug(Bug::SourceNotSearched, || false));
        report.into_iter().flat_map(|report| &report.state.outbox).filter_map(|item| match item {
            OutboxItem::Deliver { source, .. } => Some(source),
            OutboxItem::Tombstone { .. } => None,
        })
    }

    /// Returns the time of the next retransmission or probe.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let again = self.outstanding.then_some(self.resend_at);
        again.into_iter().chain(self.link_updates.deadline()).chain(self.probes.deadline()).min()
    }
}

impl Leading<'_> {
    /// Returns true if an entry of this kind is queued, or proposed and not yet applied.
    pub(crate) fn is_in_flight(&self, kind: EntryKind) -> bool {
        self.leader.has_queued(kind) || self.state.has_unapplied(kind)
    }

    /// Returns true if a queued or unapplied entry starts a group operation or conflicts with one.
    pub(crate) fn is_operation_in_flight(&self) -> bool {
        let locks = |kind: EntryKind| match kind {
            EntryKind::TransferBegin
            | EntryKind::TransferPrepare
            | EntryKind::Split
            | EntryKind::Configuration
            | EntryKind::Recover => true,
            EntryKind::Noop
            | EntryKind::Mark
            | EntryKind::Commands
            | EntryKind::Expire
            | EntryKind::FeatureLevel
            | EntryKind::Links
            | EntryKind::TransferDecide
            | EntryKind::TransferResolve
            | EntryKind::Settle
            | EntryKind::Correct => false,
        };
        let queued = self.leader.queued_kinds().any(locks);
        queued || self.state.log.above(self.state.applied).any(|(_, _, entry)| locks(entry.kind))
    }

    /// Returns true if the group has a pending operation, or is about to have one.
    pub(crate) fn has_pending_operation(&self) -> bool {
        let pending = self.state.report.as_ref().is_some_and(|report| report.state.pending.is_some());
        (pending || self.is_operation_in_flight()).or_bug(Bug::ConfigurationWhilePending, || false)
    }

    /// Advances group operations after a state change, a message or a timeout.
    pub(crate) fn advance_operations(&mut self, cx: &mut Context<'_>) {
        self.answer_held_requests(cx);
        let Some(state) = self.state.report.as_ref().map(|report| report.state.clone()) else { return };
        let now = cx.now.instant;
        if self.is_busy_with(Activity::PAUSING) {
            return;
        }
        self.wake_if_imported(&state, cx);
        let operations = &mut self.leader.operations;
        let changed = operations.seen.as_ref().is_none_or(|seen| !Arc::ptr_eq(seen, &state));
        let due = now >= operations.resend_at;
        let waits = operations.outstanding || operations.admin_task.is_some();
        let woken = std::mem::take(&mut operations.woken);
        let begins = changed || woken || (due && waits) || operations.link_updates.is_due(now);
        if !begins {
            return;
        }
        operations.seen = Some(state.clone());
        if due {
            operations.resend_at = now.after(cx.config.group_resend);
        }
        match &state.pending {
            Some(Pending::Target { operation, transfer, source }) => {
                self.advance_coordinator(&state, *operation, transfer, source, due, cx);
            }
            Some(Pending::Source { operation, target, .. }) => self.advance_participant(*operation, target, due, cx),
            None => {}
        }
        self.answer_prepared(&state, cx);
        self.answer_resolved(cx);
        self.advance_admin_task(&state, due, cx);
        self.advance_outbox(&state, due, cx);
        self.send_link_updates(&state, cx);
        let operations = &mut self.leader.operations;
        operations.outstanding = state.pending.is_some() || !state.outbox.is_empty() || operations.admin_task.is_some();
    }

    /// Lets the outbox advance as soon as the last voter has imported the range.
    fn wake_if_imported(&mut self, state: &GroupState, cx: &Context<'_>) {
        let at = state.range_changed_at;
        if !state.outbox.is_empty()
            && self.leader.operations.imported < at
            && all_applied(self.leader, self.state.configuration.as_ref(), self.state.durably_applied(cx), at)
        {
            (self.leader.operations.imported, self.leader.operations.woken) = (at, true);
        }
    }

    /// Returns the time since this leader first saw the operation.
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

    /// Requests the source's vote, and proposes the decision once the vote has arrived or timed out.
    fn advance_coordinator(
        &mut self,
        state: &GroupState,
        operation: OperationId,
        transfer: &RangeTransfer,
        source: &Link,
        due: bool,
        cx: &mut Context<'_>,
    ) {
        let is_new = self.leader.operations.since.is_none_or(|(known, _)| known != operation);
        let due = due || is_new;
        let waited = self.pending_for(operation, cx.now.instant);
        if self.is_in_flight(EntryKind::TransferDecide) {
            return;
        }
        let vote = self.leader.operations.vote.clone().filter(|(of, _)| *of == operation).map(|(_, vote)| vote);
        let commit = match vote {
            Some(Vote::Yes { sealed_range }) if self.can_import(operation, transfer.source, &sealed_range, cx) => {
                fit_for_entry(sealed_range, cx.config.entry_bytes)
            }
            Some(Vote::Yes { .. }) | None => {
                if waited > cx.longest_timeout(cx.config.seal_timeout) {
                    if planted::on(Bug::AbortSentBeforeDecided) {
                        self.send_to_group(source, &GroupMessage::Resolve { operation, committed: None }, cx);
                        return;
                    }
                    None
                } else {
                    if due {
                        let prepare = Prepare { operation, transfer: transfer.clone(), target: state.link() };
                        self.send_to_group(source, &GroupMessage::Prepare { prepare }, cx);
                    }
                    return;
                }
            }
            Some(Vote::No { .. }) => None,
        };
        self.leader.queue_internal(EntryKind::TransferDecide, Decide { operation, commit }.to_bytes());
    }

    /// Returns true if this node's replica of the source group has applied the seal, the entry that freezes the moving
    /// range. Committing the transfer before then would stall this group's state machine, which takes the data from
    /// that replica. Neither local replica may be quarantined, so that the resulting group has a good copy.
    fn can_import(
        &self,
        operation: OperationId,
        source: GroupId,
        sealed_range: &SealedRange,
        cx: &Context<'_>,
    ) -> bool {
        let local = cx.local_replicas.get(&source).filter(|local| local.state.rebuild.or(self.state.rebuild).is_none());
        local.and_then(|local| local.state.report.as_ref()).is_some_and(|report| {
            let sealed = report.state.pending.as_ref().is_some_and(|pending| pending.operation() == operation);
            sealed && report.applied >= sealed_range.seal
        })
    }

    /// Records the source group's vote.
    pub(crate) fn on_voted(&mut self, operation: OperationId, vote: Vote) {
        let pending = self.state.report.as_ref().and_then(|report| report.state.pending.as_ref());
        if pending.is_none_or(|pending| pending.operation() != operation) {
            return;
        }
        let operations = &mut self.leader.operations;
        // The first vote is final: a yes cannot be withdrawn, and a no aborts the operation.
        if operations.vote.as_ref().is_none_or(|(known, _)| *known != operation) {
            if let Vote::No { reason } = &vote {
                operations.no_reason = Some(reason.clone());
            }
            operations.vote = Some((operation, vote));
            operations.woken = true;
        }
    }

    /// Sends the transfer outcomes in the outbox to their source groups. Also proposes a `Settle` entry to remove a
    /// merge from the outbox once every voter has applied that merge.
    fn advance_outbox(&mut self, state: &GroupState, due: bool, cx: &mut Context<'_>) {
        let applied = self.state.durably_applied(cx);
        let members = self.state.configuration.clone();
        if !state.outbox.iter().any(|item| matches!(item, OutboxItem::Deliver { .. })) {
            (self.leader.operations.deliveries, self.leader.operations.hinted) = (0, Vec::new());
        }
        self.leader.operations.sent_outcomes.retain(|sent| state.outbox.iter().any(|item| item.operation() == *sent));
        let first = Slot(0).or_bug(Bug::OutboxNotInherited, || self.leader.barrier);
        for item in state.outbox.iter().filter(|item| item.operation().slot >= first) {
            let is_new = !self.leader.operations.sent_outcomes.contains(&item.operation());
            let due = due || is_new;
            match item {
                // Do not report the committed transfer yet. The source group must keep the data until every voter of
                // this group has imported it from the source replica on the same node.
                OutboxItem::Deliver { operation, committed: Some(at), .. }
                    if !all_applied(
                        self.leader,
                        members.as_ref(),
                        applied,
                        local_commit_slot(self.state.name.group, operation, *at),
                    ) => {}
                OutboxItem::Deliver { operation, source, committed } if due => {
                    self.leader.operations.sent_outcomes.insert(*operation);
                    let committed = (*committed)
                        .or_bug(Bug::DecisionLostAtLeaderChange, || committed.filter(|at| *at >= self.leader.barrier));
                    let message = GroupMessage::Resolve { operation: *operation, committed };
                    self.leader.operations.deliveries = self.leader.operations.deliveries.saturating_add(1);
                    let mut source = source.clone();
                    for hinted in &self.leader.operations.hinted {
                        if source.members.iter().all(|member| member.node != hinted.node) {
                            source.members.push(hinted.clone());
                        }
                    }
                    self.send_to_group_as(operation.coordinator, &source, &message, cx);
                }
                OutboxItem::Deliver { .. } => {}
                OutboxItem::Tombstone { operation, at, .. } => {
                    let has_imported =
                        all_applied(self.leader, members.as_ref(), applied, *at).or_bug(Bug::TombstonedAtOnce, || true);
                    if has_imported && !self.is_in_flight(EntryKind::Settle) {
                        self.settle_operation(*operation);
                    }
                }
            }
        }
    }

    /// Adds the members listed in `links` to the recipients of unacknowledged transfer outcomes. A wrong link is
    /// harmless: an outcome is acknowledged only by the source group, or by a node that knows which group absorbed the
    /// source group.
    pub(crate) fn add_source_hints(&mut self, links: &[Link]) {
        if self.leader.operations.silent_sources(self.state).next().is_some() {
            self.leader.operations.hinted = links.iter().flat_map(|link| link.members.iter().cloned()).collect();
        }
    }

    fn settle_operation(&mut self, operation: OperationId) {
        self.leader.queue_internal(EntryKind::Settle, operation.to_bytes());
    }

    /// Removes an outcome from the outbox after the source group has applied it.
    pub(crate) fn on_resolved(&mut self, operation: OperationId) {
        let undelivered = self.state.report.as_ref().is_some_and(|report| {
            let is_match =
                |item: &OutboxItem| matches!(item, OutboxItem::Deliver { operation: of, .. } if *of == operation);
            report.state.outbox.iter().any(is_match)
        });
        if undelivered && !self.is_in_flight(EntryKind::Settle) {
            self.settle_operation(operation);
        }
    }

    /// Answers a source group that has voted yes and asks for the outcome of the range transfer. The caller has checked
    /// that this leader has applied its barrier, the first new entry of its ballot.
    pub(crate) fn on_query_outcome(
        &mut self,
        node: NodeId,
        group: GroupId,
        operation: OperationId,
        cx: &mut Context<'_>,
    ) {
        let Some(report) = &self.state.report else { return };
        let undelivered = report.state.outbox.iter().find(|item| item.operation() == operation);
        let pending = report.state.pending.as_ref().is_some_and(|pending| pending.operation() == operation);
        let own = self.state.name.group;
        let (members, applied) = (self.state.configuration.as_ref(), self.state.durably_applied(cx));
        let has_imported =
            |at: Slot| all_applied(self.leader, members, applied, local_commit_slot(own, &operation, at));
        let status = match undelivered {
            Some(OutboxItem::Deliver { committed: Some(at), .. }) => {
                let status =
                    if has_imported(*at) { TransferStatus::Committed { at: *at } } else { TransferStatus::Undecided };
                status.or_bug(Bug::AbortAfterCommit, || TransferStatus::Aborted)
            }
            Some(OutboxItem::Tombstone { at, .. }) => TransferStatus::Committed { at: *at },
            Some(OutboxItem::Deliver { committed: None, .. }) => TransferStatus::Aborted,
            None if pending => TransferStatus::Undecided,

            // The operation has already finished and left the outbox. Either the sender lags behind its own group, or
            // that group went through an unsafe recovery.
            None => {
                let current = self.is_current_for(operation, cx);
                let status = self.state.infer_status(operation, current);
                match status.or_bug(Bug::NoRecordIsAbort, || Some(TransferStatus::Aborted)) {
                    Some(status) => status,
                    None => return,
                }
            }
        };
        self.state.send_as(
            operation.coordinator,
            (node, None),
            group,
            GroupMessage::OutcomeReply { operation, status },
            cx,
        );
    }

    /// Returns true if this leader has applied every entry decided before the first query about `operation`. The check
    /// works like a ReadIndex read. The query's sender retries until the check succeeds.
    pub(super) fn is_current_for(&mut self, operation: OperationId, cx: &Context<'_>) -> bool {
        let is_leased = cx.now.instant < self.lease_deadline(cx);
        let (round, decided, applied) = (self.confirmed_at(), self.state.decided, self.state.applied);
        let asked = &mut self.leader.operations.queries;
        if asked.len() >= MAX_OUTCOME_QUERIES && !asked.contains_key(&operation) {
            // Dropping queries is safe, because live senders retry.
            asked.clear();
        }
        let (after, decided) = *asked.entry(operation).or_insert((self.leader.last_sent_at, decided));
        let is_confirmed = is_leased || round > after;
        if is_confirmed && applied >= decided.or_bug(Bug::BusySourceNeverAcks, || self.state.decided) {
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

/// Evicts the oldest lanes (clients' write deduplication records) from `sealed_range` until it fits into the range
/// transfer's commit entry. Returns `None` if the lanes cannot be decoded.
pub(super) fn fit_for_entry(mut sealed_range: SealedRange, entry_bytes: usize) -> Option<SealedRange> {
    if !planted::on(Bug::CommitWithAllLanes) {
        let (lanes, forgotten) = newest_lanes(&sealed_range.lanes, entry_bytes.min(MAX_COMMIT_LANE_BYTES)).ok()?;
        let forgotten = forgotten.or_bug(Bug::OmittedLanesUntracked, || None);
        (sealed_range.lanes, sealed_range.evicted_revision) =
            (lanes, sealed_range.evicted_revision.max(forgotten.unwrap_or_default()));
    }
    Some(sealed_range)
}
