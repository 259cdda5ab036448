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

use crate::codec::{Decode, Encode};
use crate::effects::{Refused, Reply};
use crate::entry::{EntryKind, Room};
use crate::group::{Configuration, Member, Role as MemberRole};
use crate::paxos::leader::Activity;

use crate::ops::Obligation;
use crate::ops::recovery::slot_here;
use crate::paxos::disk_space::may_take;
use crate::paxos::leader::{Leading, Peer, StepDown};
use crate::paxos::leader_transfer::HandingOver;
use crate::paxos::progress::Progress;
use crate::paxos::quorum::Quorum;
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

    /// Whether it is time for another empty entry, which shows in a quiet group whose disks still write.
    fn probes(&mut self, has_probe: bool, cx: &Context<'_>) -> bool {
        let is_due = !has_probe && self.probed.is_none_or(|at| cx.now.instant.since(at) > cx.lately() / 2);
        if is_due {
            self.probed = Some(cx.now.instant);
        }
        is_due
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

    /// Whether the ring neighbours would still find somebody after the change under way. It is put off until they do, but not
    /// for ever: a neighbour that is gone must not keep the members as they are.
    fn stays_reachable(&self, configuration: &Configuration, cx: &Context<'_>) -> bool {
        let Some(change) = &self.leader.change else { return true };
        let late = (change.deadline.since(cx.now.instant) < cx.config.change_patience / 2)
            .or_bug(Bug::RemovalWaitsForEver, || false);
        late || self.is_reachable_with(&with_voters(configuration, &change.add, &change.remove))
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

    /// Takes the next step of a change of members.
    pub(crate) fn advance_change(&mut self, cx: &mut Context<'_>) {
        if self.leader.change.is_none() {
            return;
        }
        let Some(configuration) = self.state.configuration.clone() else { return };
        let (barred, assembled) = (self.state.applied, self.state.assembled_through(cx));
        let own = self.state.name.node;
        // Members do not change under a lock, nor behind an entry that may lock.
        let locked = self.is_locked();
        let untold = self.untold();
        let reachable = self.stays_reachable(&configuration, cx);
        let (decided, undecided) = (self.state.decided, self.is_unsettled(&configuration, cx));
        let can_decide = self.can_decide_a_set(&configuration, cx);
        let full_laggards = if can_decide { Vec::new() } else { self.full_laggards(&configuration) };
        let has_probe = self.leader.has_own(EntryKind::Noop);
        // Else it is this leader that was silent, or stood still.
        let hears = self.leader.hears_majority(self.state, cx.config.election_min, cx);
        let (awaits_barrier, is_paused) =
            (self.is_busy_with(&[Activity::Barrier]), self.is_busy_with(Activity::PAUSING));
        let Some(change) = &mut self.leader.change else { return };
        if awaits_barrier && change.stage == ChangeStage::Inviting && cx.now.instant >= change.deadline {
            // Nothing of it was proposed, and nobody can tell when anything will be.
            let why = "the leader could not apply its first entry in time: a majority may have no room, or its own store lags";
            let request = change.request;
            self.leader.change = None;
            cx.reply_to(request, Reply::Refused(Refused::GivenUp(why.to_owned())));
            return;
        }
        if is_paused {
            return;
        }
        // A neighbour's replicas that lie beside those of former members may hold what moved. Should this group be lost before the neighbour has heard,
        // somebody who had it must be left to tell.
        let has = |node: &NodeId, at| match self.leader.peers.get(node) {
            // Who is dead cannot tell anybody.
            Some(peer) => {
                let lives = cx.now.instant.since(peer.answered_at) <= cx.config.change_patience;
                peer.applied >= at && (lives.or_bug(Bug::DeadHoldMembers, || true))
            }
            None => *node == own && barred >= at,
        };
        let untold = untold.or_bug(Bug::LeavesUntold, || None);
        let leaves_untold = untold.is_some_and(|at| change.remove.iter().any(|node| has(node, at)));
        let locked = (locked || leaves_untold) && !matches!(change.stage, ChangeStage::Telling(_));
        let request = change.request;
        if let ChangeStage::Telling(slot) = change.stage {
            let is_overdue = cx.now.instant >= change.deadline.after(cx.config.change_patience);
            let is_overdue = is_overdue.or_bug(Bug::TellsForEver, || false);
            let knows = |node: NodeId| {
                if node == own {
                    assembled >= slot
                } else {
                    self.leader.peers.get(&node).is_some_and(|peer| peer.applied >= slot)
                }
            };
            if Quorum::majority(&configuration).is_met(knows) {
                self.leader.change = None;
                cx.reply_to(request, Reply::Done);
            } else if is_overdue {
                // The set is decided, and a store of it may hang: the next order must be able to mend that.
                self.leader.change = None;
                cx.reply_to(request, Reply::Lost);
            }
            return;
        }
        let near = change.near(decided, cx);
        if change.stage == ChangeStage::Learning {
            change.wait_for(near, &self.leader.peers, cx);
        }
        let silent = change.silent(&self.leader.peers, cx).filter(|_| hears);
        if cx.now.instant >= change.deadline || silent.is_some() {
            let waits = change.waits;
            self.leader.change = None;
            let why = match silent {
                Some(node) => format!("nothing is heard of node {node}"),
                None if leaves_untold => {
                    "a neighbour that this group has taken over from has yet to hear of it, and waits for members that are silent: remove those first".to_owned()
                }
                None if hears && !can_decide => "too few members that answer and write have applied the group's last split or takeover".to_owned(),
                None if waits => "what was written before could not be decided".to_owned(),
                None => "newcomers did not catch up, or no majority of the new set answers".to_owned(),
            };
            cx.reply_to(request, Reply::Refused(Refused::GivenUp(format!("{why}; newcomers stay learners"))));
            return;
        }
        if locked || !can_decide {
            // What lifts it has to be decided first, and so does what clients write meanwhile.
            change.stand_back();
            if !locked {
                change.needed = full_laggards;
                if hears && !undecided && change.probes(has_probe, cx) {
                    self.leader.propose_own(EntryKind::Noop, Bytes::new());
                }
            }
            return;
        }
        if let Some(node) = change.no_room {
            if change.must_wait(undecided) {
                return;
            }
            self.turn_back(node, &configuration, cx);
            return;
        }
        match change.stage {
            ChangeStage::Inviting => {
                if change.must_wait(undecided) {
                    return;
                }
                change.stage = ChangeStage::Learning;
                // Who was left over from an earlier change may be farther away now than it was then.
                for (node, _) in &change.add {
                    if let Some(peer) = self.leader.peers.get_mut(node) {
                        peer.progress = Progress::new(cx.now.instant);
                    }
                }
                if let Some(next) = with_learners(&configuration, &change.add) {
                    self.propose_configuration(&next, cx);
                }
            }
            ChangeStage::Learning if reachable => self.switch_when_ready(near, &configuration, cx),
            ChangeStage::Learning => change.stand_back(),
            // Goes on when the entry is decided.
            ChangeStage::Switching | ChangeStage::Telling(_) => {}
        }
    }

    /// A newcomer's node takes in no more replicas.
    pub(crate) fn on_no_room(&mut self, node: NodeId) {
        let change = self.leader.change.as_mut().filter(|change| change.stage == ChangeStage::Learning);
        if let Some(change) = change.filter(|change| change.add.iter().any(|(newcomer, _)| *newcomer == node)) {
            change.no_room = Some(node);
        }
    }

    /// Gives the change up because a newcomer's node has no room, or does not understand the group. Its newcomers go again: that node would else take this one in
    /// as soon as it has room, though nobody waits for it any more.
    fn turn_back(&mut self, node: NodeId, configuration: &Configuration, cx: &mut Context<'_>) {
        let level = self.state.report.as_ref().map(|report| report.feature_level).unwrap_or_default();
        let Some(change) = self.leader.change.take() else { return };
        let old = self.leader.peers.get(&node).is_some_and(|peer| (FeatureLevel(1)..level).contains(&peer.level));
        let learns =
            |node: &NodeId| configuration.member(*node).is_some_and(|member| member.role == MemberRole::Learner);
        let newcomers: Vec<NodeId> = change.add.iter().map(|(node, _)| *node).filter(learns).collect();
        let why = if old {
            "runs a release that is too old for this group"
        } else {
            "takes in no more replicas for the moment"
        };
        let why = format!("node {node} {why}; the newcomers are being taken out");
        cx.reply_to(change.request, Reply::Refused(Refused::GivenUp(why)));
        if !newcomers.is_empty() {
            self.propose_configuration(&with_voters(configuration, &[], &newcomers), cx);
        }
    }

    /// Proposes the final set once the members that are to decide it have shown that they can: it can be neither taken back nor replaced.
    fn switch_when_ready(&mut self, near: Slot, configuration: &Configuration, cx: &mut Context<'_>) {
        let level = self.state.report.as_ref().map(|report| report.feature_level).unwrap_or_default();
        let (own, decided, undecided) =
            (self.state.name.node, self.state.decided, self.is_unsettled(configuration, cx));
        let now = cx.now.instant;
        let reshaped = self.state.to_assemble().or_bug(Bug::SetNeedsUnassembled, || Slot(0));
        let hung_counts = planted::on(Bug::HungMemberCounts);
        let own_assembled = self.state.assembled_through(cx) >= reshaped;
        let has_probe = self.leader.has_own(EntryKind::Noop);
        let own_holds =
            own_assembled && ((self.state.cursor.durable >= Some(decided)).or_bug(Bug::HungLeaderCounts, || true));
        let Some(change) = &mut self.leader.change else { return };
        let (add, next) = (change.add.clone(), with_voters(configuration, &change.add, &change.remove));
        // Whoever was heard a moment ago may have died since, so only answers to what is said from now on count, and if the
        // newcomers take their time all are asked anew.
        let asked = *change.asked.get_or_insert_with(|| {
            self.leader.rounds.wanted = true;
            self.leader.last_stamp
        });
        let answers = |peer: &Peer| peer.stamp > asked && peer.has_answered_lately(cx);
        // Whether all newcomers and a majority of the final set answer, have caught up, and fit.
        let is_carried = |own_fits: bool, fits: &dyn Fn(&Peer) -> bool| {
            let carries = |peer: &Peer| answers(peer) && peer.through >= near && peer.level >= level && fits(peer);
            let counts =
                |node: NodeId| if node == own { own_fits } else { self.leader.peers.get(&node).is_some_and(carries) };
            add.iter().all(|(node, _)| counts(*node)) && Quorum::majority(&next).is_met(counts)
        };
        let is_full = |peer: &Peer| peer.room < Room::Enough;
        let is_behind = |peer: &Peer| is_full(peer) && peer.through < decided;
        let has_assembled = |peer: &Peer| peer.applied >= reshaped;
        // The present set has to decide it too. A leader that is cut off from it would leave behind a set that somebody adopts when the
        // newcomers are long gone.
        let decides = Quorum::majority(configuration)
            .is_met(|node| node == own || self.leader.peers.get(&node).is_some_and(answers));
        if !(decides && is_carried(own_assembled, &|peer| has_assembled(peer) || is_behind(peer))) {
            return change.stand_back();
        }
        // A member whose log or store hangs goes on answering, and in a quiet group lacks nothing.
        let probed = change.probed;
        let writes = |peer: &Peer| cx.is_recent(peer.wrote_at) || hung_counts;
        let applies = |at| cx.is_recent(at).or_bug(Bug::HungStoreCounts, || true) || hung_counts;
        let works = |peer: &Peer| has_assembled(peer) && writes(peer) && applies(peer.applied_at);
        let own_applies = applies(self.leader.applied_at).or_bug(Bug::HungLeaderCounts, || true);
        // All groups of a node share its reserve: only a full member's answer tells that it had room for what it lacked.
        let estimated = planted::on(Bug::ReserveEstimated);
        let is_fit = |peer: &Peer| if probed.is_some() { works(peer) } else { has_assembled(peer) };
        let needs_full = !is_carried(own_assembled, &|peer| !is_full(peer) && is_fit(peer));
        let is_needed = |node: &NodeId| needs_full && !estimated && self.leader.peers.get(node).is_some_and(is_full);
        change.needed = next.voters().map(|voter| voter.node).filter(is_needed).collect();
        let takes = |peer: &Peer| needs_full && (writes(peer) || estimated) && may_take(peer, &self.state.log, decided);
        let will_hold = |peer: &Peer| if is_behind(peer) { takes(peer) } else { works(peer) };
        let holds = |peer: &Peer| {
            if is_behind(peer) { estimated } else { works(peer) && (peer.through >= decided || hung_counts) }
        };
        if !is_carried(own_assembled && own_applies, &will_hold) {
            change.waits = false;
            if change.probes(has_probe, cx) {
                self.leader.propose_own(EntryKind::Noop, Bytes::new());
            }
        } else if !change.waits && now.since(asked) > cx.config.election_min {
            change.asked = None;
        } else if !change.must_wait(undecided || !is_carried(own_holds, &holds)) {
            change.stage = ChangeStage::Switching;
            self.propose_configuration(&next, cx);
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
