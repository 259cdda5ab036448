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

mod change;
mod current_quorum;
mod switch;

use crate::codec::{Decode, Encode};
use crate::effects::{Refused, Reply};
use crate::entry::{EntryKind, Room};
use crate::group::{Configuration, Role as MemberRole};
use crate::paxos::leader::Activity;

use crate::paxos::leader::{Leading, Peer, StepDown};
use crate::planted::{self, Bug, OrBug};
use crate::replica::{Context, Replica, ReplicaState, Role};
use crate::time::Instant;
use crate::types::{NodeId, ReplicaName, RequestId, Slot};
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
