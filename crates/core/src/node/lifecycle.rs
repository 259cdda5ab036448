//! The lifecycle of replicas on a node: creation by a split or an invitation, merges, and tombstones.

use super::{AfterSync, MAX_MERGERS, Node};
use crate::durable::{MergeTarget, Tombstone, Write};
use crate::effects::{ApplierTask, Effects, Outgoing, Refused};
use crate::group::Configuration;
use crate::input::ApplyReport;
use crate::message::{Envelope, Message, PeerMessage, Refusal};
use crate::network::Channel;
use crate::ops::recovery::is_recovery;
use crate::paxos::acceptor::Unsynced;
use crate::planted::{self, Bug, OrBug};
use crate::replica::{Replica, Role};
use crate::time::Now;
use crate::types::{Ballot, GroupId, Incarnation, NodeId, ReplicaName, Slot};

impl Node {
    /// Creates the replica of a child group after a split has created the child's state machine. If this node already
    /// has an empty replica of the child, that replica takes over the state machine.
    pub(super) fn on_child_created(
        &mut self,
        now: Now,
        child: ReplicaName,
        leader: NodeId,
        split: Option<(GroupId, Slot)>,
        report: ApplyReport,
        effects: &mut Effects,
    ) {
        self.fence_lost_voters(&report, effects);
        match self.replicas.get(&child.group) {
            Some(replica) if replica.state.name == child => {
                self.with_replica(now, child.group, effects, |replica, cx| {
                    replica.on_child_created(report, cx);
                    if planted::on(Bug::FirstBallotLedAgain) && leader == child.node {
                        replica.state.promised = Ballot::ZERO;
                        replica.lead_first_ballot(cx);
                    }
                });
            }
            // The replica limit does not apply, because this node may have the only copy of the child's data.
            None if !self.is_tombstoned(child) => {
                // Record a peer that can supply the child group's state. The peer is needed if a crash loses that state
                // and this node's replica of the parent group can no longer replay the split.
                let inviter = another_member(child, Some(leader), &report.state.configuration);
                effects.writes.push(Write::Create { replica: child, after: Slot(1), inviter });
                let mut replica = Replica::empty(child, Slot(1), &mut self.context(now, effects));
                replica.state.inviter = inviter;
                replica.state.unsynced.push_back((self.next_write, Unsynced::Created));
                self.replicas.insert(child.group, Box::new(replica));
                // After a rollback of this node's disk, an earlier process may already have led the first ballot.
                let is_own_split = split.is_none_or(|(parent, slot)| {
                    self.replicas.get(&parent).is_some_and(|parent| parent.state.proposed_split == slot)
                });
                self.with_replica(now, child.group, effects, |replica, cx| {
                    replica.on_child_created(report, cx);
                    if leader == child.node && is_own_split {
                        replica.lead_first_ballot(cx);
                    }
                });
            }
            // This node's replica of the child group was removed before its replica of the parent group applied the
            // split.
            Some(_) | None => effects.tasks.push(ApplierTask::Destroy { replica: child }),
        }
    }

    /// Handles the applier's report that a target group has imported the whole state machine of a source group.
    pub(super) fn on_merged(&mut self, now: Now, source: ReplicaName, merger: MergeTarget, effects: &mut Effects) {
        if self.replicas.get(&source.group).is_some_and(|replica| replica.state.name == source) {
            self.with_replica(now, source.group, effects, |replica, cx| replica.on_merged(merger, cx));
            self.merged.insert(source.group);
            // This node's replica of the merge's target group may have been tombstoned during the import. In that case
            // the merged replica has nothing left to wait for, and is tombstoned now.
            self.settle_merged(now, None, effects);
            if planted::on(Bug::TombstonedAtOnce) {
                self.with_replica(now, source.group, effects, |replica, cx| replica.on_settled(merger, cx));
            }
        } else {
            effects.tasks.push(ApplierTask::Destroy { replica: source });
        }
    }

    /// Tombstones the local replicas of groups that were merged into `target`. This happens only once all voters of
    /// `target` have imported the merged data, and the local store has flushed the import. A merged replica is also
    /// tombstoned if the group that absorbed it has no replica on this node.
    pub(super) fn settle_merged(&mut self, now: Now, target: Option<GroupId>, effects: &mut Effects) {
        let mut settled = Vec::new();
        for group in &self.merged {
            let Some(Role::Merged(merger)) = self.replicas.get(group).map(|replica| &replica.role) else { continue };
            let gained = self.replicas.get(&merger.into);
            let report = gained.and_then(|gained| gained.state.report.as_ref());
            let undelivered = report.is_some_and(|report| report.state.has_pending_tombstone(*group, merger.at));
            let durable =
                gained.is_none_or(|gained| (gained.state.flushed >= merger.at).or_bug(Bug::ImportNotDurable, || true));
            if (target == Some(merger.into) || gained.is_none()) && durable && !undelivered {
                settled.push((*group, *merger));
            }
        }
        for (group, merger) in settled {
            self.merged.remove(&group);
            // An unsafe recovery is recorded as a merge of the lost group into a new group. A node that was left out of
            // the new group cannot know whether the survivors hold the data, so its tombstone must not report the lost
            // group as merged. A former member of the new group does know, because only a majority that held the data
            // could have removed that member.
            let has_part = self.replicas.contains_key(&merger.into) || self.tombstones.get(merger.into).is_some();
            let left_out = is_recovery(merger) && !has_part;
            self.with_replica(now, group, effects, |replica, cx| {
                if left_out { replica.on_left_out(cx) } else { replica.on_settled(merger, cx) }
            });
        }
    }

    /// Handles a report that the group of the local replica `to` was merged into a target group, and that all voters of
    /// the target group have imported the data. `to` is kept only if the target group's replica on this node still
    /// needs it.
    pub(super) fn on_gone(&mut self, now: Now, to: ReplicaName, merger: MergeTarget, effects: &mut Effects) {
        // The local replica of the merge's target group may not be a member of that group yet, or may have been
        // removed. Such a replica is no reason to keep `to`, because the merge did not wait for it either.
        let awaited = |target: &Replica| !target.state.is_excluded() && !matches!(target.role, Role::Retired(_));
        let waits =
            self.replicas.get(&merger.into).is_some_and(|target| awaited(target) && target.state.flushed < merger.at);
        let named = self.replicas.get(&to.group).is_some_and(|replica| replica.state.name == to);
        if named && !waits {
            self.with_replica(now, to.group, effects, |replica, cx| replica.on_gone(merger, cx));
        }
    }

    pub(super) fn remove_replica(&mut self, group: GroupId, effects: &mut Effects) {
        let Some(mut replica) = self.replicas.remove(&group) else { return };
        replica.state.member_reads.refuse_all(&Refused::NoReplica, effects);
        self.awaiting_apply.remove(&group);
        self.merged.remove(&group);
        if planted::on(Bug::TombstoneForgotten) {
            effects.tasks.push(ApplierTask::Destroy { replica: replica.state.name });
            return;
        }
        self.after_sync.push_back((self.next_write, AfterSync::Destroy(replica.state.name)));
        let merged = replica.state.merger;
        let configuration = replica.state.configuration.clone();
        let tombstone =
            Tombstone { replica: replica.state.name, removed_by: replica.state.ruled_out(), merged, configuration };
        // Keep only the latest tombstone of each group. Recovery from the log after a restart does the same.
        self.tombstones.insert(tombstone);
    }

    /// Returns the group that `group` was ultimately merged into. Returns `group` itself if this node knows of no such
    /// merge.
    #[must_use]
    pub fn merge_target_of(&self, group: GroupId) -> GroupId {
        let mut merge_target = group;
        if planted::on(Bug::MergeTargetUnknown) {
            return merge_target;
        }
        for _ in 0..MAX_MERGERS {
            let merger = match self.replicas.get(&merge_target).map(|replica| &replica.role) {
                Some(Role::Merged(merger)) => Some(*merger),
                Some(Role::Follower(_) | Role::Candidate(_) | Role::Leader(_) | Role::Retired(_)) => None,
                None => self.tombstones.get(merge_target).and_then(|gone| gone.merged),
            };
            let Some(merger) = merger.or_else(|| self.absorber_of(merge_target)) else { break };
            merge_target = merger.into;
        }
        merge_target
    }

    /// Returns the local group whose replicated state records that it absorbed `group`. Returns `None` if `group` still
    /// has a local replica. The search needs no tombstone, so it also works on a node that joined after the merge or
    /// recovery.
    pub(super) fn absorber_of(&self, group: GroupId) -> Option<MergeTarget> {
        if self.replicas.contains_key(&group) {
            return None;
        }
        self.replicas.values().find_map(|replica| {
            let state = &replica.state.report.as_ref()?.state;
            let (_, at) = state.absorbed.iter().find(|(absorbed, _)| *absorbed == group)?;
            Some(MergeTarget { into: replica.state.name.group, at: *at })
        })
    }

    /// Creates an empty replica, which asks `inviter` for the group's state. Check the node's replica limits before
    /// calling this method. The limits do not apply to a split's child group while the parent's local replica waits for
    /// that child.
    pub(super) fn invite(&mut self, now: Now, name: ReplicaName, inviter: ReplicaName, effects: &mut Effects) {
        if let Some(waiting) = self.replicas.get_mut(&name.group) {
            // The previous inviter may not know the group, so try the new one.
            if waiting.state.report.is_none() && waiting.state.inviter != Some(inviter) {
                waiting.state.inviter = Some(inviter);
                waiting.state.membership_query_at = now.instant;
                self.touched.insert(name.group);
            }
            return;
        }
        if !self.may_host(name) {
            return;
        }
        // The log of a group's initial member starts after slot 1. Slot 1 stands for the creation of the group and has
        // no log entry.
        let after = Slot(u64::from(name.incarnation == Incarnation(1)));
        effects.writes.push(Write::Create { replica: name, after, inviter: Some(inviter) });
        let mut replica = Replica::empty(name, after, &mut self.context(now, effects));
        replica.state.inviter = Some(inviter);
        replica.state.membership_query_at = now.instant;
        replica.state.unsynced.push_back((self.next_write, Unsynced::Created));
        self.replicas.insert(name.group, Box::new(replica));
        self.touched.insert(name.group);
    }

    /// Returns true if the node belongs to a cluster and no tombstone forbids this replica.
    pub(super) fn may_host(&self, name: ReplicaName) -> bool {
        self.record.cluster.is_some() && !self.is_tombstoned(name)
    }

    /// Returns true if this node's replica limits let it create the replica `name` on invitation. A replica that is an
    /// initial member of its group is always allowed, because the group already counts it as a voter.
    pub(super) fn has_capacity_for(&self, name: ReplicaName) -> bool {
        let is_child = name.incarnation == Incarnation(1);
        let fits = !self.is_full() && (is_child || self.incoming() < self.config.max_incoming);
        fits || is_child.or_bug(Bug::ReplicaLimitRejectsChild, || false)
    }

    fn is_full(&self) -> bool {
        self.replicas.len() >= self.config.max_replicas
    }

    /// Returns the number of replicas that wait for their first snapshot.
    ///
    /// A replica that has not heard from a leader for `change_timeout` does not count, because the membership change
    /// that added it was abandoned. A learner that already has its state does not count either.
    #[must_use]
    pub fn incoming(&self) -> usize {
        self.replicas.values().filter(|replica| self.is_incoming(replica)).count()
    }

    fn is_incoming(&self, replica: &Replica) -> bool {
        let Role::Follower(follower) = &replica.role else { return false };
        let window = self.now.instant.since(follower.last_contact) <= self.config.change_timeout;
        replica.state.report.is_none() && window
    }

    /// Replies to a leader that this node has no capacity for the new replica.
    pub(super) fn refuse_replica(&self, from: ReplicaName, to: ReplicaName, message: &Message, effects: &mut Effects) {
        let Message::Accept { ballot, .. } = message else { return };
        let refusal = Refusal::NoCapacity;
        let message = Message::Refuse { ballot: *ballot, refusal, promised: Ballot::ZERO, decided: Slot(0) };
        let message = PeerMessage::Replica { envelope: Envelope { from: to, to: from, stamp: None, message } };
        effects.messages.push(Outgoing { to: from.node, address: None, channel: Channel::Control, message });
    }

    /// Returns true if a tombstone forbids a replica with this name.
    pub(super) fn is_tombstoned(&self, name: ReplicaName) -> bool {
        self.tombstones.get(name.group).is_some_and(|gone| {
            name.incarnation <= gone.replica.incarnation.max(gone.removed_by) || gone.merged.is_some()
        })
    }

    /// Returns true if all voters of the merge target have imported the source group's data.
    fn has_settled(&self, source: GroupId, merger: MergeTarget) -> bool {
        let target = self.replicas.get(&merger.into).filter(|target| target.state.flushed >= merger.at);
        target.and_then(|target| target.state.report.as_ref()).is_some_and(|report| {
            // Return false if `source` was replaced by an unsafe recovery, because its surviving replicas may hold the
            // only copies of the data.
            let recovered = report.state.recovered.iter().any(|recovered| recovered.group == source);
            !recovered && !report.state.has_pending_tombstone(source, merger.at)
        })
    }

    /// Notifies a remote replica that its group's merge is complete.
    pub(super) fn send_gone(&self, to: ReplicaName, effects: &mut Effects) {
        let merger = self.tombstones.get(to.group).and_then(|gone| gone.merged);
        // If this node has no tombstone of the merged group, look up the merge in the state of the group that absorbed
        // it. Members that joined after the merge must reply too, because all nodes with a tombstone may have left the
        // cluster.
        let merger = merger.or_else(|| self.absorber_of(to.group).filter(|merger| self.has_settled(to.group, *merger)));
        let merger = merger.or_bug(Bug::GoneNotSent, || None);
        if let Some(MergeTarget { into, at }) = merger {
            let message = PeerMessage::Gone { to, into, at };
            effects.messages.push(Outgoing { to: to.node, address: None, channel: Channel::Control, message });
        }
    }

    /// Sends `Merged` to the replica `to` on behalf of the replica `gone`. The group of `gone` was merged, and this
    /// node no longer hosts that replica. Unlike `Gone`, `Merged` is sent even before all voters of the absorbing group
    /// have imported the data, because the recipient's node may need this reply for its own import.
    pub(super) fn send_merged(&self, to: ReplicaName, gone: ReplicaName, effects: &mut Effects) {
        let merger = self.tombstones.get(gone.group).and_then(|tombstone| tombstone.merged);
        if merger.or_else(|| self.absorber_of(gone.group)).is_some().or_bug(Bug::MergedNotSent, || false) {
            let message = Message::Merged { decided: Slot(0) };
            let message = PeerMessage::Replica { envelope: Envelope { from: gone, to, stamp: None, message } };
            effects.messages.push(Outgoing { to: to.node, address: None, channel: Channel::Control, message });
        }
    }

    /// Answers a membership query for a deleted replica with the configuration stored in its tombstone. The answer is
    /// needed because the requester might know no other member to ask.
    pub(super) fn send_last_membership(&self, to: ReplicaName, gone: ReplicaName, effects: &mut Effects) {
        let last = self.tombstones.get(gone.group);
        if let Some(Tombstone { replica, configuration: Some(configuration), .. }) = last {
            let message = Message::Membership { configuration: configuration.clone() };
            let message = PeerMessage::Replica { envelope: Envelope { from: *replica, to, stamp: None, message } };
            effects.messages.push(Outgoing { to: to.node, address: None, channel: Channel::Control, message });
        }
    }
}

/// Returns another member of the replica's group, preferably the leader.
pub(super) fn another_member(
    name: ReplicaName,
    leader: Option<NodeId>,
    configuration: &Configuration,
) -> Option<ReplicaName> {
    let others = configuration.members.iter().filter(|member| member.node != name.node);
    let other = others.max_by_key(|member| Some(member.node) == leader)?;
    Some(ReplicaName { node: other.node, incarnation: other.incarnation, ..name })
}
