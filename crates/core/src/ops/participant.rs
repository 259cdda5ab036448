//! The participant's side of a range transfer's two-phase commit. The leader of the source group casts the group's vote
//! and applies the outcome. This file also dispatches all messages between groups.

use super::messages::{GroupMessage, TransferStatus, Vote};
use super::{OperationId, Pending, Prepare, Resolve, SealedRange};
use crate::codec::Encode;
use crate::entry::EntryKind;
use crate::group::{GroupState, Link};
use crate::paxos::leader::{Activity, Leading};
use crate::planted::{Bug, OrBug};
use crate::replica::{Context, ReplicaState};
use crate::types::{GroupId, NodeId, Slot};

impl Leading<'_> {
    /// Dispatches a message from another group's leader. The message is addressed either to this group or to a group
    /// that this group has absorbed in a merge.
    pub(crate) fn on_group_message(
        &mut self,
        node: NodeId,
        (from, to): (GroupId, GroupId),
        message: GroupMessage,
        cx: &mut Context<'_>,
    ) {
        let behind = self.is_busy_with(&[Activity::Barrier]).or_bug(Bug::NoRecordIsAbort, || false);
        if behind || self.state.report.is_none() {
            // This leader's applied state may be stale.
            if message.is_redirectable() {
                self.hold_request((node, (from, to), message));
            }
            return;
        }
        match message {
            GroupMessage::Inspect => {
                // A "busy" reply would make the sender back off although the change is about to end.
                if !(self.is_announcing() && self.hold_request((node, (from, to), message))) {
                    self.on_inspect(node, from, cx);
                }
            }
            GroupMessage::Inspected { link, operations, leader, busy } if link.group == from => {
                self.on_inspected(link, operations, leader, busy);
            }
            // Obey `Align` only if it is addressed to this group itself, and not to a group that this group has
            // absorbed.
            GroupMessage::Align { members, leader } if to == self.state.name.group => {
                self.on_align(from, &members, leader, cx);
            }
            GroupMessage::Prepare { prepare } => self.on_group_prepare(node, from, prepare, cx),
            GroupMessage::Voted { operation, vote } => self.on_voted(operation, vote),
            GroupMessage::Resolve { operation, committed } if operation.coordinator == from => {
                self.on_resolve(node, operation, committed, cx);
            }
            GroupMessage::Resolved { operation } => self.on_resolved(operation),
            GroupMessage::QueryOutcome { operation } => self.on_query_outcome(node, from, operation, cx),
            GroupMessage::OutcomeReply { operation, status } if operation.coordinator == from => match status {
                TransferStatus::Undecided => {}
                TransferStatus::Committed { at } => self.on_resolve(node, operation, Some(at), cx),
                TransferStatus::Aborted => self.on_resolve(node, operation, None, cx),
            },
            GroupMessage::Neighbour { link } if link.group == from => self.on_neighbour(node, link, cx),
            GroupMessage::NeighbourAck { of, known, link } if link.group == from => {
                self.on_neighbour_ack(&of, known, link)
            }
            GroupMessage::Moved { configuration } => self.on_moved(from, configuration),
            GroupMessage::Probe { level, range_version, load } => {
                self.on_probe(node, from, usize::from(level), (range_version, load), cx);
            }
            GroupMessage::ProbeReply { level, own, link, load } if own.group == from => {
                self.on_probe_reply(usize::from(level), &own, link, load, cx);
            }
            GroupMessage::Inspected { .. }
            | GroupMessage::Align { .. }
            | GroupMessage::Resolve { .. }
            | GroupMessage::OutcomeReply { .. }
            | GroupMessage::Neighbour { .. }
            | GroupMessage::NeighbourAck { .. }
            | GroupMessage::ProbeReply { .. } => {}
        }
    }

    /// Starts changing this group's members and leader to match those of the group `by`, which is preparing to take a
    /// range from this group.
    fn on_align(&mut self, by: GroupId, members: &[(NodeId, String)], leader: NodeId, cx: &mut Context<'_>) {
        if self.is_busy_for(by) || self.has_pending_operation() || members.is_empty() {
            return;
        }
        self.cancel_preparation("a neighbour's range transfer takes precedence", cx);
        self.align(members, leader, cx);
    }

    /// Returns true if an activity of this leader takes precedence over a range transfer to the group `target`.
    fn is_busy_for(&self, target: GroupId) -> bool {
        let own = self.leader.operations.admin_task.as_ref();
        self.is_busy_with(Activity::EXCLUSIVE) || own.is_some_and(|own| !own.yields(self.state.name.group, target))
    }

    /// Replies with this group's `Link` (its range, members and versions), its leader, and whether the group is busy.
    fn on_inspect(&mut self, node: NodeId, from: GroupId, cx: &mut Context<'_>) {
        let Some(state) = self.state.report.as_ref().map(|report| report.state.clone()) else { return };
        let locked = self.has_pending_operation().or_bug(Bug::TwoPendingOperations, || false);
        let busy = self.is_busy_for(from) || locked || self.awaits_rebuild(cx);
        let (link, operations, leader) = (state.link(), state.operations, self.state.name.node);
        self.state.send_to_node(node, None, from, GroupMessage::Inspected { link, operations, leader, busy }, cx);
    }

    /// Handles the coordinator's request to vote on a range transfer. The leader proposes an entry that seals the
    /// range, repeats its earlier yes vote, or votes no.
    fn on_group_prepare(&mut self, node: NodeId, from: GroupId, prepare: Prepare, cx: &mut Context<'_>) {
        let Some(state) = self.state.report.as_ref().map(|report| report.state.clone()) else { return };
        let operation = prepare.operation;
        if operation.coordinator != from {
            return;
        }
        if let Some(Pending::Source { operation: held, sealed_range, .. }) = &state.pending
            && *held == operation
        {
            let vote = self.vote_yes(sealed_range, cx);
            return self.state.send_to_node(node, None, from, GroupMessage::Voted { operation, vote }, cx);
        }

        if self.is_in_flight(EntryKind::TransferPrepare) {
            // The unapplied `TransferPrepare` entry may belong to this same operation, so do not vote no. The
            // coordinator repeats its request.
            return;
        }
        // This leader's own admin operation is a reason to vote no only after that operation has proposed an entry.
        let busy = self.is_busy_with(Activity::EXCLUSIVE) || self.is_operation_in_flight();
        let ends = prepare.transfer.merge.or_bug(Bug::RecoveredMergesEarly, || false);
        let refusal = if busy {
            Some("the group is busy with another change")
        } else if self.awaits_rebuild(cx) {
            Some("a replica of the neighbour is being rebuilt")
        } else if let Some(why) = self.awaited_by_neighbour(&state).filter(|_| ends) {
            Some(why)
        } else if prepare.transfer.merge && !self.majority_has_children(&state, cx) {
            Some("most members have yet to apply the group's last split")
        } else {
            state.prepare_refusal(&prepare)
        };
        if let Some(reason) = refusal {
            let vote = Vote::No { reason: reason.to_owned() };
            return self.state.send_to_node(node, None, from, GroupMessage::Voted { operation, vote }, cx);
        }
        self.leader.operations.voting = Some((operation, node));
        self.leader.queue_internal(EntryKind::TransferPrepare, prepare.to_bytes());
    }

    /// Returns true if a majority has applied this group's last split, and so has created every child. This group must
    /// not be merged into another before then. A member can accept the merge's `TransferPrepare` entry without having
    /// applied the split. Installing a snapshot of the absorbing group would then delete the child's data on that node.
    fn majority_has_children(&self, state: &GroupState, cx: &Context<'_>) -> bool {
        let last = state.children.last().or_bug(Bug::MergedBeforeChild, || None);
        last.is_none_or(|(_, at)| self.majority_has_applied(&state.configuration, *at, cx))
    }

    /// Returns a yes vote that carries the current log time instead of the time at which the range was sealed. The
    /// current time is needed because the TTLs of the range's keys keep counting down after the seal.
    fn vote_yes(&self, sealed_range: &SealedRange, cx: &Context<'_>) -> Vote {
        let now = self.log_time_now(cx).or_bug(Bug::SealPausesTtl, || None);
        let log_time = now.unwrap_or(sealed_range.log_time);
        Vote::Yes { sealed_range: SealedRange { log_time, ..sealed_range.clone() } }
    }

    /// Sends the vote once the `TransferPrepare` entry is applied.
    pub(crate) fn answer_prepared(&mut self, state: &GroupState, cx: &mut Context<'_>) {
        if self.is_in_flight(EntryKind::TransferPrepare) {
            return;
        }
        let Some((operation, node)) = self.leader.operations.voting.take() else { return };
        let vote = match &state.pending {
            Some(Pending::Source { operation: held, sealed_range, .. }) if *held == operation => {
                self.vote_yes(sealed_range, cx)
            }
            Some(_) | None => Vote::No { reason: "the group has changed".to_owned() },
        };
        self.state.send_to_node(node, None, operation.coordinator, GroupMessage::Voted { operation, vote }, cx);
    }

    /// Queries the coordinator if the outcome of the pending operation is overdue.
    pub(crate) fn advance_participant(
        &mut self,
        operation: OperationId,
        target: &Link,
        due: bool,
        cx: &mut Context<'_>,
    ) {
        let waited = self.pending_for(operation, cx.now.instant);
        let asks = due && waited > cx.config.group_resend * 3;
        let asks = asks.or_bug(Bug::RecoveryPresumesAbort, || {
            if self.state.recovery.is_some() && !self.is_in_flight(EntryKind::TransferResolve) {
                self.leader
                    .queue_internal(EntryKind::TransferResolve, Resolve { operation, committed: None }.to_bytes());
            }
            asks && self.state.recovery.is_none()
        });
        if asks {
            self.send_to_group(target, &GroupMessage::QueryOutcome { operation }, cx);
        }
    }

    /// Handles the coordinator's decision.
    fn on_resolve(&mut self, node: NodeId, operation: OperationId, committed: Option<Slot>, cx: &mut Context<'_>) {
        let Some(state) = self.state.report.as_ref().map(|report| report.state.clone()) else { return };
        let held = state.pending.as_ref().filter(|pending| pending.operation() == operation);
        match held {
            // A committed merge needs no entry in the source group's log. Each source replica ends when the target
            // group's replica on the same node takes over its data.
            Some(Pending::Source { transfer, .. }) if transfer.merge && committed.is_some() => return,
            Some(_) => {}
            // The transfer is not pending on this replica, which normally means that the group has already applied the
            // transfer's outcome. However, this replica could be a deposed leader that never saw the `TransferPrepare`
            // entry, so confirm that it still leads before acknowledging.
            None if committed.is_some() => {
                if self.is_current_for(operation, cx) {
                    self.state.send_to_node(
                        node,
                        None,
                        operation.coordinator,
                        GroupMessage::Resolved { operation },
                        cx,
                    );
                }
                return;
            }
            // The aborted operation's vote request may still be in flight. Propose the abort although the operation is
            // not pending in this group. The abort raises the group's operation counter, which invalidates that
            // request.
            None => {}
        }
        if self.is_in_flight(EntryKind::TransferResolve) || self.is_operation_in_flight() {
            // The coordinator retries.
            return;
        }
        self.leader.operations.resolving = Some((operation, node));
        self.leader.queue_internal(EntryKind::TransferResolve, Resolve { operation, committed }.to_bytes());
    }

    /// Acknowledges a transfer's outcome to the coordinator as soon as the `TransferResolve` entry is applied.
    pub(crate) fn answer_resolved(&mut self, cx: &mut Context<'_>) {
        if self.is_in_flight(EntryKind::TransferResolve) {
            return;
        }
        let Some((operation, node)) = self.leader.operations.resolving.take() else { return };
        self.state.send_to_node(node, None, operation.coordinator, GroupMessage::Resolved { operation }, cx);
    }
}

impl ReplicaState {
    /// Answers another group's message when this replica is not the leader. The reply lists the current members,
    /// because the sender may not know the leader's node.
    pub(crate) fn redirect(
        &self,
        node: NodeId,
        (from, to): (GroupId, GroupId),
        message: &GroupMessage,
        cx: &mut Context<'_>,
    ) {
        if let Some(configuration) = self.configuration.clone().filter(|_| message.is_redirectable()) {
            self.send_as(to, (node, None), from, GroupMessage::Moved { configuration }, cx);
        }
    }
}
