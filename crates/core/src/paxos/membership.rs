//! Change of members.
//!
//! ```text
//! order: add D, remove A            group {A, B, C}, led by B
//!   1. propose {A, B, C, d}         d learns: receives the log, counts nowhere
//!   2. d has caught up
//!   3. propose {B, C, D}            decided by majorities of {A, B, C} *and* {B, C, D}
//!      the operator hears that it is done when a majority of {B, C, D} has applied it
//!   4. A learns that it is removed, keeps its data and answers catch-up
//!   5. A asks {B, C, D}; a majority has applied the change: A deletes and leaves a tombstone
//! ```
//!
//! A node takes in only so many replicas at once, however many leaders it is offered to by: it answers the first message to one
//! more that there is no room. The change is then given up at once, and its newcomers leave again.
//!
//! Nothing is proposed past a configuration that is not decided. Before it is proposed the read word is withdrawn and the
//! lease forgotten. A leader that is no longer a member hands over ([`super::hand_over`]) and retires like the
//! others ([`super::retirement`]).

mod switch;

use crate::codec::{Decode, Encode};
use crate::effects::{Refused, Reply};
use crate::entry::{EntryKind, Room};
use crate::group::{Configuration, Member, Role as MemberRole};
use crate::paxos::leader::Activity;

use crate::ops::Obligation;
use crate::ops::recovery::slot_here;
use crate::paxos::leader::{Leading, Peer, StepDown};
use crate::paxos::leader_transfer::HandingOver;
use crate::paxos::progress::Progress;
use crate::planted::{self, Bug, OrBug};
use crate::replica::{Context, Replica, ReplicaState, Role};
use crate::time::Instant;
use crate::types::{ConfigurationVersion, FeatureLevel, Incarnation, NodeId, ReplicaName, RequestId, Slot};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;

/// The structural entry a leader waits for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Structural {
    pub(crate) slot: Slot,
    /// It was found in phase 1, not made here: whatever follows it was decided by others, so phase 1 runs again.
    pub(crate) adopted: bool,
    /// It changes the members; else it only moves positions.
    pub(crate) members: bool,
}

/// An operator's order to change the members, under way.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    /// Who ordered it; nobody, if another group asked for it.
    pub(crate) request: Option<RequestId>,
    add: Vec<(NodeId, String)>,
    remove: Vec<NodeId>,
    /// When it is given up, unless a newcomer comes further until then.
    deadline: Instant,
    /// When it is given up at the latest.
    limit: Instant,
    /// What was decided at a moment, and at one before that.
    marked: (Instant, Slot),
    marked_before: Slot,
    /// Only answers to later messages show that those who are to decide the set are alive.
    asked: Option<Instant>,
    /// When an empty entry was last made to see whose disks still write.
    probed: Option<Instant>,
    /// A newcomer whose node takes in no more replicas.
    no_room: Option<NodeId>,
    /// The next set waits for all before it to be decided.
    waits: bool,
    /// Members with full disks that the present or the final set cannot do without. They are pressed to take what they lack.
    needed: Vec<NodeId>,
    stage: ChangeStage,
}

impl Change {
    fn new(request: Option<RequestId>, add: Vec<(NodeId, String)>, remove: Vec<NodeId>, cx: &Context<'_>) -> Self {
        let now = cx.now.instant;
        let (deadline, limit) = (now.after(cx.config.change_patience), now.after(cx.config.change_limit));
        Self {
            request,
            add,
            remove,
            deadline,
            limit,
            marked: (now, Slot(u64::MAX)),
            marked_before: Slot(u64::MAX),
            asked: None,
            probed: None,
            no_room: None,
            waits: false,
            needed: Vec::new(),
            stage: ChangeStage::Inviting,
        }
    }

    /// Whether nothing is to be proposed, so that the next set comes right behind what is decided.
    pub(crate) fn waits_for_decisions(&self) -> bool {
        self.waits
    }

    /// Whether the next set waits for this member to take what it lacks out of its reserve.
    pub(super) fn presses(&self, node: NodeId) -> bool {
        matches!(self.stage, ChangeStage::Inviting | ChangeStage::Learning) && self.needed.contains(&node)
    }

    /// Lets writes go on, and presses nobody: the next set is not about to be proposed.
    fn stand_back(&mut self) {
        self.waits = false;
        self.needed.clear();
    }

    /// Whether the next set must wait. Behind something undecided it could be left over: a later leader fills the slots before it with other
    /// entries, and one after that adopts it, though its members may be gone. Full disks take meanwhile what is undecided out of
    /// their reserves ([`super::room`]).
    fn must_wait(&mut self, undecided: bool) -> bool {
        self.waits =
            undecided.or_bug(Bug::SetBehindUndecided, || false).or_bug(Bug::AdoptsStaleConfiguration, || false);
        self.waits
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ChangeStage {
    /// Newcomers are to become learners.
    Inviting,
    /// Learners catch up.
    Learning,
    /// The final set is proposed.
    Switching,
    /// It is decided at this slot, and its members are told. Until a majority of them knows, they would still look for the
    /// majority of the former set if they lost this leader.
    Telling(Slot),
}

impl Change {
    /// What the operator hears if this leader goes.
    pub(crate) fn left_by_leader(&self) -> Reply {
        match self.stage {
            ChangeStage::Inviting => Reply::Refused(Refused::NotLeader { leader: None }),

            // Newcomers that learn stay. The next leader may decide the set, or find that it is.
            ChangeStage::Learning | ChangeStage::Switching => Reply::Lost,
            ChangeStage::Telling(_) => Reply::Lost.or_bug(Bug::ChangeDoneUntold, || Reply::Done),
        }
    }

    /// A newcomer that is spoken to as a learner and has answered nothing for long: it is dead, or takes in no replica. While
    /// it is waited for, the other newcomers count as busy, and other groups may find no node that fits.
    fn silent(&self, peers: &BTreeMap<NodeId, Peer>, cx: &Context<'_>) -> Option<NodeId> {
        let patience = (cx.config.change_patience / 4).max(cx.config.election_max * 2);
        let is_silent = |peer: &Peer| cx.now.instant.since(peer.answered_at) > patience;
        let learning = self.stage == ChangeStage::Learning;
        let mut newcomers = self.add.iter().map(|(node, _)| *node).filter(|_| learning);
        newcomers.find(|node| peers.get(node).is_some_and(is_silent))
    }

    /// Whoever holds the log up to here has caught up: all but the last entries, or, where those are many and answers are long on their
    /// way, what was decided a while ago. At least one slot: a newcomer that holds nothing has not caught up with a young group either.
    fn near(&mut self, decided: Slot, cx: &Context<'_>) -> Slot {
        let now = cx.now.instant;
        if now.since(self.marked.0) >= cx.config.election_min {
            self.marked_before = self.marked.1;
            self.marked = (now, decided);
        }
        let last = Slot(decided.0.saturating_sub(cx.config.pipeline_entries * 4));
        last.min(self.marked_before).max(Slot(1))
    }

    /// Puts off the end while each newcomer that is still behind `near` comes further: a copy takes as long as there is much to copy.
    fn wait_for(&mut self, near: Slot, peers: &BTreeMap<NodeId, Peer>, cx: &Context<'_>) {
        let behind = self.add.iter().filter_map(|(node, _)| peers.get(node)).filter(|peer| peer.through < near);
        if let Some(moved) = behind.map(|peer| peer.progress.excused_at()).min() {
            self.deadline = self.deadline.max(moved.after(cx.config.change_patience)).min(self.limit);
        }
    }
}

impl Context<'_> {
    /// For how long an entry that a member wrote or applied shows that it still can.
    pub(super) fn lately(&self) -> Duration {
        self.config.election_max * 4
    }

    pub(super) fn is_recent(&self, at: Option<Instant>) -> bool {
        at.is_some_and(|at| self.now.instant.since(at) <= self.lately())
    }
}

impl Replica {
    /// Completes a structural entry once it is decided. A new configuration can end this replica's leadership.
    pub(crate) fn after_structural(&mut self, cx: &mut Context<'_>) {
        let Some(mut leading) = self.leading() else { return };
        let Some(structural) = leading.finish_structural(cx).filter(|structural| structural.members) else { return };
        let removed = leading.state.is_removed();
        if removed || !leading.state.votes() {
            // A removed leader replies to the operator later, once the remaining members know the configuration.
            let telling = |change: &mut Change| {
                removed && (matches!(change.stage, ChangeStage::Telling(_))).or_bug(Bug::ChangeDoneUntold, || false)
            };
            let change = leading.leader.change.take_if(telling);
            leading.hand_over_to_best(|_| true, cx);
            self.resign(StepDown::Plain, cx);
            if removed {
                self.retire(cx);
            }
            if let (Role::Retired(retired), Some(change)) = (&mut self.role, change) {
                retired.request = change.request;
            }
        } else if structural.adopted {
            // Only the new members can report what was decided after the adopted configuration, so phase 1 runs again.
            let ticket = leading.leader.ticket();
            self.resign(StepDown::Campaign(ticket), cx);
        }
    }
}

impl Leading<'_> {
    /// Proposes a new set of members.
    fn propose_configuration(&mut self, configuration: &Configuration, cx: &mut Context<'_>) {
        if !planted::on(Bug::WordNotWithdrawn) {
            self.state.word.withdraw();
        }
        let slot = self.propose(EntryKind::Configuration, configuration.to_bytes(), Vec::new(), cx);
        let known = self.state.configuration.clone();
        let name = self.state.name;
        self.leader.structural = Some(Structural { slot, adopted: false, members: true });
        self.leader.forget_lease();
        // Newcomers must acknowledge the entry too, so they are spoken to before it is decided.
        for member in &configuration.members {
            let is_new = known.as_ref().is_none_or(|known| known.member(member.node).is_none());
            if is_new && member.node != name.node {
                let peer = ReplicaName { group: name.group, node: member.node, incarnation: member.incarnation };
                self.leader.peers.insert(member.node, Peer::new(peer, slot, cx.now.instant));
            }
        }
    }

    /// Returns the pending structural entry if it is now decided, and updates the lease and the peers for it.
    fn finish_structural(&mut self, cx: &mut Context<'_>) -> Option<Structural> {
        let structural = self.leader.structural.take_if(|structural| structural.slot <= self.state.decided)?;
        if !structural.members {
            self.leader.operations.nudged = true;
            // Announce the decision before the next heartbeat: clients of the moved range wait until the other members
            // have applied the entry.
            self.leader.rounds.wanted = true;
            return Some(structural);
        }
        self.leader.forget_lease();
        self.state.reconsider_recovery(cx);
        if let Some(change) = self.leader.change.as_mut().filter(|change| change.stage == ChangeStage::Switching) {
            change.stage = ChangeStage::Telling(structural.slot);
            self.leader.rounds.wanted = true;
        }
        self.renew_peers(cx);
        Some(structural)
    }

    /// Speaks to the members of the new configuration, and once more to those it does without.
    fn renew_peers(&mut self, cx: &mut Context<'_>) {
        let others = self.state.followers();
        let next = self.state.cursor.through.next();
        let now = cx.now.instant;
        let mut old = std::mem::take(&mut self.leader.peers);
        for name in others {
            let kept = old.remove(&name.node).filter(|peer| peer.name == name);
            self.leader.peers.insert(name.node, kept.unwrap_or_else(|| Peer::new(name, next, now)));
        }
        for departed in old.into_values() {
            self.send_accept(departed.name, departed.next, Vec::new(), cx);
        }
    }

    /// An operator's order to change the members.
    pub(crate) fn on_change_members(
        &mut self,
        request: RequestId,
        add: Vec<(NodeId, String)>,
        remove: Vec<NodeId>,
        version: Option<ConfigurationVersion>,
        cx: &mut Context<'_>,
    ) {
        if let Some(why) = self.state.configuration.as_ref().and_then(|own| other_version(own.version, version?)) {
            return cx.reply(request, Reply::Refused(Refused::Invalid(why)));
        }
        self.give_way("the group's members are changed instead", cx);
        let Some(configuration) = &self.state.configuration else {
            return cx.reply(request, Reply::Refused(Refused::NotLeader { leader: None }));
        };
        // A leadership transfer only delays the change. If the transfer succeeds, the client is redirected.
        let busy = self.is_busy_with(&[
            Activity::StructuralEntry,
            Activity::MembershipChange,
            Activity::AdminOperation,
            Activity::Recovery,
        ]) || self.is_locked();
        match invalid_change(configuration, &add, &remove, busy) {
            Some(why) => cx.reply(request, Reply::Refused(Refused::Invalid(why))),
            None => self.leader.change = Some(Change::new(Some(request), add, remove, cx)),
        }
    }

    /// Has the group have these members, led by that node, at nobody's order: one step at a time, whenever it is called.
    pub(crate) fn align(&mut self, members: &[(NodeId, String)], leader: NodeId, cx: &mut Context<'_>) {
        let Some(configuration) = self.state.configuration.clone() else { return };
        let votes = |node: NodeId| configuration.member(node).is_some_and(|member| member.role == MemberRole::Voter);
        let add: Vec<_> = members.iter().filter(|(node, _)| !votes(*node)).cloned().collect();
        let wanted = |node: NodeId| members.iter().any(|(wanted, _)| *wanted == node);
        let remove: Vec<NodeId> =
            configuration.members.iter().map(|member| member.node).filter(|node| !wanted(*node)).collect();
        if !(add.is_empty() && remove.is_empty()) {
            if invalid_change(&configuration, &add, &remove, false).is_none() {
                self.leader.change = Some(Change::new(None, add, remove, cx));
            }
        } else if leader != self.state.name.node && votes(leader) {
            let deadline = cx.now.instant.after(cx.config.election_max * 4);
            self.leader.hand_over = Some(HandingOver { request: None, to: leader, deadline });
        }
    }

    /// The last takeover of a part of a neighbour that this one has yet to hear of.
    fn untold(&self) -> Option<Slot> {
        let owed = self.state.report.as_ref()?.state.outbox.iter().filter_map(|owed| match owed {
            Obligation::Tell { operation, committed, .. } => {
                committed.map(|at| slot_here(self.state.name.group, operation, at))
            }
            Obligation::Bury { .. } => None,
        });
        owed.max()
    }

    /// Takes the next step of the membership change, and replies to the operator once the change has ended.
    pub(crate) fn advance_change(&mut self, cx: &mut Context<'_>) {
        let Some(mut change) = self.leader.change.take() else { return };
        match self.step_change(&mut change, cx) {
            Some(reply) => cx.reply_to(change.request, reply),
            None => self.leader.change = Some(change),
        }
    }

    /// Takes one step. Returns the reply if the change has ended.
    fn step_change(&mut self, change: &mut Change, cx: &mut Context<'_>) -> Option<Reply> {
        let configuration = &self.state.configuration.clone()?;
        if self.is_busy_with(Activity::PAUSING) {
            let is_stuck = self.is_busy_with(&[Activity::Barrier]) && change.stage == ChangeStage::Inviting;
            let why = "the leader could not apply its first entry in time: \
                       a majority may be out of disk space, or the leader's store is slow";
            return (is_stuck && cx.now.instant >= change.deadline).then(|| given_up(why.to_owned()));
        }
        if let ChangeStage::Telling(slot) = change.stage {
            return self.await_announcement(change, slot, configuration, cx);
        }
        let near = change.near(self.state.decided, cx);
        if change.stage == ChangeStage::Learning {
            change.wait_for(near, &self.leader.peers, cx);
        }
        if let Some(why) = self.timeout_reason(change, configuration, cx) {
            return Some(given_up(format!("{why}; the new members stay learners")));
        }
        if self.is_locked() || self.removes_witness(change, cx) {
            // Writes must continue, because only a further entry can remove the obstacle.
            change.stand_back();
            return None;
        }
        let undecided = self.is_unsettled(configuration, cx);
        if !self.can_decide_a_set(configuration, cx) {
            change.stand_back();
            change.needed = self.full_laggards(configuration);
            if self.is_connected(cx) && !undecided {
                self.probe_disks(change, cx);
            }
            return None;
        }
        if let Some(node) = change.no_room {
            return (!change.must_wait(undecided)).then(|| self.roll_back_change(change, node, configuration, cx));
        }
        match change.stage {
            ChangeStage::Inviting => {
                let must_wait = change.must_wait(undecided);
                if !must_wait {
                    self.add_learners(change, configuration, cx);
                }
            }
            ChangeStage::Learning if self.stays_reachable(change, configuration, cx) => {
                self.switch_when_ready(change, near, configuration, cx)
            }
            ChangeStage::Learning => change.stand_back(),
            // `after_structural` continues once the entry is decided.
            ChangeStage::Switching | ChangeStage::Telling(_) => {}
        }
        None
    }

    /// Returns true if a quorum has replied recently. Otherwise a member's silence may be this leader's own fault.
    fn is_connected(&self, cx: &Context<'_>) -> bool {
        self.leader.hears_majority(self.state, cx.config.election_min, cx)
    }

    /// Returns the reply once a majority has applied the final configuration at `slot`, or the wait has timed out.
    fn await_announcement(
        &self,
        change: &Change,
        slot: Slot,
        configuration: &Configuration,
        cx: &Context<'_>,
    ) -> Option<Reply> {
        if self.most_have_applied(configuration, slot, cx) {
            return Some(Reply::Done);
        }
        // A member's store may hang. The change must still end, so that the next one can replace that member.
        let is_overdue = cx.now.instant >= change.deadline.after(cx.config.change_patience);
        is_overdue.or_bug(Bug::TellsForEver, || false).then_some(Reply::Lost)
    }

    /// Returns the reason to abandon the change, if its deadline has passed or a new learner does not reply.
    fn timeout_reason(&self, change: &Change, configuration: &Configuration, cx: &Context<'_>) -> Option<String> {
        if let Some(node) = change.silent(&self.leader.peers, cx).filter(|_| self.is_connected(cx)) {
            return Some(format!("node {node} does not reply"));
        }
        if cx.now.instant < change.deadline {
            return None;
        }
        let why = if self.removes_witness(change, cx) {
            "a range transfer from a neighbour still waits for members that do not reply: remove those first"
        } else if self.is_connected(cx) && !self.can_decide_a_set(configuration, cx) {
            "too few healthy members have applied the group's last split or range transfer"
        } else if change.waits {
            "earlier entries could not be decided"
        } else {
            "the new members did not catch up, or no majority of the new configuration replies"
        };
        Some(why.to_owned())
    }

    /// Returns true if the change removes a live member that has applied a range transfer whose source group does not know the outcome yet.
    /// If this group lost its majority now, a recovery would need such a member to report the commit.
    fn removes_witness(&self, change: &Change, cx: &Context<'_>) -> bool {
        let Some(at) = self.untold().or_bug(Bug::LeavesUntold, || None) else { return false };
        change.remove.iter().any(|node| match self.leader.peers.get(node) {
            Some(peer) => {
                let is_alive = cx.now.instant.since(peer.answered_at) <= cx.config.change_patience;
                peer.applied >= at && is_alive.or_bug(Bug::DeadHoldMembers, || true)
            }
            None => *node == self.state.name.node && self.state.applied >= at,
        })
    }

    /// Returns true if both ring neighbours know a member of the final configuration. Also returns true after half the timeout, because a dead neighbour must not block the change.
    fn stays_reachable(&self, change: &Change, configuration: &Configuration, cx: &Context<'_>) -> bool {
        let is_late = change.deadline.since(cx.now.instant) < cx.config.change_patience / 2;
        is_late.or_bug(Bug::RemovalWaitsForEver, || false)
            || self.is_reachable_with(&with_voters(configuration, &change.add, &change.remove))
    }

    /// Proposes a no-op entry at intervals. In an idle group, its acknowledgements show whose disks still work.
    fn probe_disks(&mut self, change: &mut Change, cx: &Context<'_>) {
        let is_due = change.probed.is_none_or(|at| cx.now.instant.since(at) > cx.lately() / 2);
        if is_due && !self.leader.has_own(EntryKind::Noop) {
            change.probed = Some(cx.now.instant);
            self.leader.propose_own(EntryKind::Noop, Bytes::new());
        }
    }

    /// Proposes the configuration that adds the new members as learners.
    fn add_learners(&mut self, change: &mut Change, configuration: &Configuration, cx: &mut Context<'_>) {
        change.stage = ChangeStage::Learning;
        // A learner left over from an earlier change may have fallen further behind, so its progress is reset.
        for (node, _) in &change.add {
            if let Some(peer) = self.leader.peers.get_mut(node) {
                peer.progress = Progress::new(cx.now.instant);
            }
        }
        if let Some(next) = with_learners(configuration, &change.add) {
            self.propose_configuration(&next, cx);
        }
    }

    /// Abandons the change because `node` has rejected its replica. The new learners are removed; otherwise the node would create an unwanted replica as soon as it has capacity.
    fn roll_back_change(
        &mut self,
        change: &Change,
        node: NodeId,
        configuration: &Configuration,
        cx: &mut Context<'_>,
    ) -> Reply {
        let level = self.state.report.as_ref().map(|report| report.feature_level).unwrap_or_default();
        let is_old = self.leader.peers.get(&node).is_some_and(|peer| (FeatureLevel(1)..level).contains(&peer.level));
        let is_learner =
            |node: &NodeId| configuration.member(*node).is_some_and(|member| member.role == MemberRole::Learner);
        let learners: Vec<NodeId> = change.add.iter().map(|(node, _)| *node).filter(is_learner).collect();
        if !learners.is_empty() {
            self.propose_configuration(&with_voters(configuration, &[], &learners), cx);
        }
        let why = if is_old {
            "runs a release that is too old for this group"
        } else {
            "accepts no more replicas at the moment"
        };
        given_up(format!("node {node} {why}; the new learners are being removed"))
    }

    /// A newcomer's node takes in no more replicas.
    pub(crate) fn on_no_room(&mut self, node: NodeId) {
        let change = self.leader.change.as_mut().filter(|change| change.stage == ChangeStage::Learning);
        if let Some(change) = change.filter(|change| change.add.iter().any(|(newcomer, _)| *newcomer == node)) {
            change.no_room = Some(node);
        }
    }

    /// A replica was invited by a leader whose change of members never came about. It cannot tell that from one that is still to come, and would
    /// stay for ever; a later version of the same set, without it, tells.
    pub(super) fn on_never_added(&mut self, from: ReplicaName, cx: &mut Context<'_>) {
        let must_show = self.rule_out(from, cx);
        if must_show && self.leader.room == Room::Enough {
            self.leader.never_added = Some((from, cx.now.instant));
            self.leader.propose_own(EntryKind::Noop, Bytes::new());
        }
    }

    /// Goes on with that once the members have written an empty entry.
    pub(crate) fn advance_ruling_out(&mut self, cx: &mut Context<'_>) {
        self.leader.never_added.take_if(|(_, asked)| !cx.is_recent(Some(*asked)));
        if let Some((from, _)) = self.leader.never_added {
            self.rule_out(from, cx);
        }
    }

    /// Whether the set is left unproposed only because the members have yet to show that they can decide it.
    fn rule_out(&mut self, from: ReplicaName, cx: &mut Context<'_>) -> bool {
        let Some(configuration) = self.state.configuration.clone() else { return false };
        let rests = !self.is_unsettled(&configuration, cx) && !self.is_locked();
        let settled = !self.is_busy_with(Activity::EXCLUSIVE)
            && !self.is_busy_with(&[Activity::Barrier, Activity::AdminOperation]);
        let invited = from.incarnation.0 > configuration.version.0 && configuration.member(from.node).is_none();
        if !(invited && rests && settled) {
            return false;
        }
        let can_decide = self.can_decide_a_set(&configuration, cx);
        if can_decide {
            self.propose_configuration(&with_voters(&configuration, &[], &[]), cx);
        }
        !can_decide
    }
}

impl ReplicaState {
    /// The configuration that the entry at `slot` proposes.
    pub(crate) fn proposed_configuration(&self, slot: Slot) -> Option<Configuration> {
        let (_, entry) = self.log.get(slot)?;
        match entry.kind {
            EntryKind::Configuration => Configuration::from_all(entry.body.clone()).ok(),
            // Those it names are those who are counted anyway.
            EntryKind::Recover => self.configuration.clone(),
            EntryKind::Noop
            | EntryKind::Commands
            | EntryKind::Expire
            | EntryKind::FeatureLevel
            | EntryKind::Links
            | EntryKind::Split
            | EntryKind::Begin
            | EntryKind::Prepare
            | EntryKind::Decide
            | EntryKind::Resolve
            | EntryKind::Settle
            | EntryKind::Correct => None,
        }
    }
}

/// Why an order for members of one version is not carried out on another.
fn other_version(own: ConfigurationVersion, wanted: ConfigurationVersion) -> Option<String> {
    (own != wanted).then(|| format!("the group's members have changed: their version is {own}, not {wanted}"))
}

/// Why an order makes no sense, if it does not.
fn invalid_change(
    configuration: &Configuration,
    add: &[(NodeId, String)],
    remove: &[NodeId],
    busy: bool,
) -> Option<String> {
    let voter = |node: NodeId| configuration.member(node).is_some_and(|member| member.role == MemberRole::Voter);
    let mut nodes: Vec<NodeId> = add.iter().map(|(node, _)| *node).chain(remove.iter().copied()).collect();
    nodes.sort_unstable();
    if busy {
        Some("the group is busy with another change of members".to_owned())
    } else if nodes.is_empty() {
        Some("the order names no node".to_owned())
    } else if nodes.windows(2).any(|pair| pair[0] == pair[1]) {
        Some("the order names a node twice".to_owned())
    } else if let Some((node, _)) = add.iter().find(|(node, _)| voter(*node)) {
        Some(format!("node {node} is a voter already"))
    } else if let Some(node) = remove.iter().find(|node| configuration.member(**node).is_none()) {
        Some(format!("node {node} is no member"))
    } else if configuration.members.len() + add.len() > crate::group::state::MAX_MEMBERS {
        Some(format!("a group has at most {} members", crate::group::state::MAX_MEMBERS))
    } else {
        let left = configuration.voters().filter(|member| !remove.contains(&member.node)).count() + add.len();
        (left == 0).then(|| "the order leaves no voter".to_owned())
    }
}

/// The set with newcomers as learners, or `None` if all of them are learners already.
fn with_learners(configuration: &Configuration, add: &[(NodeId, String)]) -> Option<Configuration> {
    let mut next = configuration.clone();
    next.version = next.version.next();
    for (node, address) in add {
        if next.member(*node).is_none() {
            let incarnation = Incarnation(next.version.0);
            next.members.push(Member { node: *node, incarnation, role: MemberRole::Learner, address: address.clone() });
        }
    }
    next.members.sort_by_key(|member| member.node);
    (next.members.len() > configuration.members.len()).then_some(next)
}

/// The set with newcomers voting and the removed gone.
fn with_voters(configuration: &Configuration, add: &[(NodeId, String)], remove: &[NodeId]) -> Configuration {
    let mut next = configuration.clone();
    next.version = next.version.next();
    next.members.retain(|member| !remove.contains(&member.node));
    for member in &mut next.members {
        if add.iter().any(|(node, _)| *node == member.node) {
            member.role = MemberRole::Voter;
        }
    }
    next
}

fn given_up(why: String) -> Reply {
    Reply::Refused(Refused::GivenUp(why))
}
