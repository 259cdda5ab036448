//! Elections: a replica that hears of no leader asks around, then runs phase 1.
//!
//! ```text
//! candidate            others
//!    | PreVote(b) ----->|   binds nobody: keeps a replica that cannot win from disturbing one that leads
//!    | <---- PreVoted --|
//!    | [promise b, sync]|
//!    | Prepare(b) ----->|   [promise b unless a lease stands against it, sync]
//!    | <---- Promise ---|   with every accepted entry above the acceptor's decided mark
//!    | CatchUp -------->|   if anybody knows more decided than the candidate
//!    | <---- Decided ---|
//!    | leads: proposes anew, in slot order, what it found
//! ```
//!
//! For each slot the candidate takes the value of the highest ballot reported, or nothing if none was. It stops at the
//! first configuration it adopts so: entries behind it, if any, were decided by *another* set of members. Once that
//! configuration is decided anew, phase 1 runs again with the new set.

mod prepare;

use crate::group::Configuration;
use crate::message::{Message, Refusal, Ticket};
use crate::paxos::leader::{Leading, StepDown};
use crate::paxos::quorum::Quorum;
use crate::planted::{Bug, OrBug};
use crate::replica::{Context, Replica, ReplicaState, Role};
use crate::time::Instant;
use crate::types::{Ballot, ConfigurationVersion, NodeId, ReplicaName, Slot};
use prepare::Promises;
use std::collections::BTreeSet;
use std::time::Duration;

/// A candidate that lacks more decided slots than this finds nobody: it would keep others from leading while it catches up.
const MOST_BEHIND: u64 = 256;

/// A member whose machine hangs lets all but one in so many of its turns to stand pass.
const HUNG_STANDS_ONCE_IN: u64 = 16;

/// A leader whose majority answers stands again for a higher promise at most once in so many times its patience.
const REFUSAL_PATIENCES: u32 = 2;

/// How often the patience of candidates doubles at most.
const MOST_DOUBLED: u32 = 4;

/// Waiting for a leader, or behind one.
#[derive(Clone, Debug)]
pub(crate) struct Follower {
    /// Whom it follows, if anybody.
    pub(crate) leader: Option<ReplicaName>,
    /// When it last heard from them.
    pub(crate) heard_at: Instant,
    /// When it stands for election.
    pub(crate) election_at: Instant,
}

impl Follower {
    /// A follower of nobody, with a timeout drawn anew.
    pub(crate) fn waiting(cx: &mut Context<'_>) -> Self {
        let wait = cx.rng.span(cx.config.election_min, cx.config.election_max);
        Self { leader: None, heard_at: cx.now.instant, election_at: cx.now.instant.after(wait) }
    }
}

/// What a candidate is doing.
#[derive(Clone, Debug)]
pub(crate) enum Stage {
    /// Asking who would promise.
    Asking(BTreeSet<NodeId>),
    /// Its own promise is on the way to its disk.
    Binding,
    /// Collecting promises.
    Preparing(Promises),
}

/// Standing for election.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    pub(crate) ballot: Ballot,
    pub(crate) stage: Stage,
    /// Lets it pass over the leases of the leader that handed over.
    pub(crate) ticket: Option<Ticket>,
    /// When it starts over.
    pub(crate) deadline: Instant,
    /// How long it waits for promises, once its own is on disk.
    patience: Duration,
    /// Who would vote for it and lacks what its log no longer holds: it would have to be given a copy of everything.
    behind: BTreeSet<NodeId>,
    /// How often in a row it asked for votes and had too few without those.
    spared: u32,
}

/// How often a candidate does without those who are behind at most, if they could elect one of their own.
const MOST_SPARED: u32 = 8;

impl Candidate {
    /// Whether the votes of those who are behind count. Not at first, nor soon if they are a majority by themselves: whoever they elect
    /// serves at once, while this one would have to copy all that the group holds.
    fn counts_laggards(&self, configuration: &Configuration) -> bool {
        let without = Quorum::majority(configuration).is_met(|node| self.behind.contains(&node));
        let enough = if without { MOST_SPARED } else { 1 };
        self.spared >= enough
    }
}

impl Replica {
    /// Heard from the leader of the promised ballot.
    pub(crate) fn follow(&mut self, leader: ReplicaName, cx: &mut Context<'_>) {
        self.state.conclude_hand_over(Some(leader.node), cx);
        self.state.fruitless = 0;
        self.state.ask_at = cx.now.instant.after(cx.config.membership_patience);
        let mut follower = Follower::waiting(cx);
        follower.leader = Some(leader);
        match &self.role {
            Role::Follower(_) | Role::Candidate(_) => self.role = Role::Follower(follower),
            Role::Leader(_) | Role::Retired(_) | Role::Merged(_) => {}
        }
    }

    /// Promised to somebody: gives them time, and more if those before them had too little.
    pub(crate) fn postpone_election(&mut self, cx: &mut Context<'_>) {
        let mut follower = Follower::waiting(cx);
        let more = self.state.candidate_patience(cx).saturating_sub(cx.config.candidate_patience);
        if !more.is_zero() {
            follower.election_at = follower.election_at.after(cx.rng.span(more, more * 2));
        }
        if matches!(self.role, Role::Follower(_) | Role::Candidate(_)) {
            self.role = Role::Follower(follower);
        }
    }

    /// A candidate's time is over, and it stands again. One that could not catch up with its voters lets them try first: each of its ballots puts their
    /// own elections off.
    pub(crate) fn end_candidacy(&mut self, cx: &mut Context<'_>) {
        let is_behind =
            |stage: &Stage| matches!(stage, Stage::Preparing(promises) if promises.decided.0 > self.state.decided);
        let is_behind = matches!(&self.role, Role::Candidate(candidate) if is_behind(&candidate.stage));
        let yields = is_behind && self.state.recovery.is_none();
        if !yields.or_bug(Bug::LaggardStandsOn, || false).or_bug(Bug::LaggardElected, || false) {
            return self.stand(cx);
        }
        let pause = cx.config.election_max + self.state.candidate_patience(cx) * 2;
        self.step_down_for(pause, cx);
    }

    /// Steps down, and delays this replica's next campaign by `pause` so that other members campaign first.
    pub(super) fn step_down_for(&mut self, pause: Duration, cx: &mut Context<'_>) {
        self.step_down(None, cx);
        if let Role::Follower(follower) = &mut self.role {
            follower.election_at = follower.election_at.after(pause);
        }
    }

    /// Stops leading or standing, in favour of `leader` if somebody is known to lead.
    pub(crate) fn step_down(&mut self, leader: Option<ReplicaName>, cx: &mut Context<'_>) {
        self.if_leading(|leading| leading.vouch_for_itself(cx));
        let mut follower = Follower::waiting(cx);
        follower.leader = leader;
        match std::mem::replace(&mut self.role, Role::Follower(follower)) {
            Role::Leader(old) => self.leave_office(*old, cx),
            Role::Retired(retired) => self.role = Role::Retired(retired),
            Role::Merged(merger) => self.role = Role::Merged(merger),
            Role::Follower(_) | Role::Candidate(_) => {}
        }
    }

    pub(crate) fn tick_follower(&mut self, cx: &mut Context<'_>) {
        let votes = self.state.votes();
        if self.state.configuration.is_none() {
            return;
        }
        let Role::Follower(follower) = &self.role else { return };
        if !votes || cx.now.instant < follower.election_at {
            return;
        }
        // Elected, it would only hand on, perhaps to the one that has just given way. It stands now and then, should nobody else be able to.
        if self.state.machine_hangs(cx)
            && self.state.stalled.is_none()
            && !cx.rng.next().is_multiple_of(HUNG_STANDS_ONCE_IN)
        {
            self.step_down(None, cx);
        } else {
            self.stand(cx);
        }
    }

    /// A replica that hears no leader, whether it waits or stands, asks now and then whether it is still a member.
    pub(crate) fn tick_membership(&mut self, cx: &mut Context<'_>) {
        if cx.now.instant < self.state.ask_at {
            return;
        }
        // Who has heard that it was removed waits for others to say so, too.
        let patience = cx.config.membership_patience;
        self.state.ask_at = cx.now.instant.after(if self.state.removal.is_some() { patience / 3 } else { patience });
        let waits = match &self.role {
            Role::Follower(_) | Role::Candidate(_) => true,
            // A gainer here that is no member, and may never be one, does not hear when all members have assembled.
            Role::Merged(merger) => cx.beside.get(&merger.into).is_some_and(|gainer| gainer.state.is_no_member()),
            // What it adopted may have been decided long ago, and all who did may be gone.
            Role::Leader(leader) => leader.awaits_adopted_configuration().or_bug(Bug::AdoptedAsksNobody, || false),
            Role::Retired(_) => false,
        };
        if !waits {
            return;
        }
        match self.state.inviter {
            // It knows nobody but the one that first spoke to it, and the one that it made a promise to.
            Some(inviter) if self.state.configuration.is_none() => {
                self.state.ask_membership_of(inviter, cx);
                self.state.ask_successors(cx);
                let Ballot { node, incarnation, .. } = self.state.promised;
                let promised = ReplicaName { node, incarnation, ..self.state.name };
                if self.state.promised > Ballot::default() && promised != inviter {
                    self.state.ask_membership_of(promised, cx);
                }
                // Both may be lost. Who is near in other groups may have been a member and know that the group is gone.
                let near: Vec<NodeId> =
                    cx.beside.values().flat_map(|beside| beside.state.others()).map(|other| other.node).collect();
                if let Some(most) = near.len().checked_sub(1) {
                    let node = near[(cx.rng.next() % (most as u64 + 1)) as usize];
                    self.state.ask_membership_of(ReplicaName { node, ..inviter }, cx);
                }
            }
            Some(_) | None => self.state.ask_membership(cx),
        }
    }

    /// Asks the others whether they would promise.
    pub(crate) fn stand(&mut self, cx: &mut Context<'_>) {
        self.stand_with(None, cx);
    }

    pub(crate) fn stand_with(&mut self, ticket: Option<Ticket>, cx: &mut Context<'_>) {
        let Some(configuration) = &self.state.configuration else { return };
        let version = configuration.version;
        if !self.state.votes() || self.state.report.is_none() {
            self.step_down(None, cx);
            return;
        }
        let ballot = Ballot {
            round: self.state.promised.round.max(self.state.seen_round).saturating_add(1),
            node: self.state.name.node,
            incarnation: self.state.name.incarnation,
        };
        if self.state.promise_refusal(ballot, ticket, cx).is_some() || cx.disk_stalled {
            let mut follower = Follower::waiting(cx);
            follower.election_at = follower.election_at.max(self.state.no_promise_before);
            self.step_down(None, cx);
            self.role = Role::Follower(follower);
            return;
        }
        let patience = self.state.candidate_patience(cx);
        let deadline = cx.now.instant.after(cx.rng.span(patience / 2, patience * 3 / 2));
        let spared = match &self.role {
            Role::Candidate(former) if !former.behind.is_empty() => former.spared + 1,
            Role::Candidate(_) | Role::Follower(_) | Role::Leader(_) | Role::Retired(_) | Role::Merged(_) => 0,
        };
        let (stage, behind) = (Stage::Asking(BTreeSet::from([self.state.name.node])), BTreeSet::new());
        self.role = Role::Candidate(Candidate { ballot, stage, ticket, deadline, patience, behind, spared });
        let decided = self.state.decided;
        for other in self.state.others() {
            if self.state.member_votes(other.node) {
                self.state.send(other, Message::PreVote { ballot, configuration: version, decided, ticket }, cx);
            }
        }
        self.consider_pre_votes(cx);
    }

    pub(crate) fn on_pre_vote(
        &mut self,
        from: ReplicaName,
        ballot: Ballot,
        configuration: ConfigurationVersion,
        decided: Slot,
        ticket: Option<Ticket>,
        cx: &mut Context<'_>,
    ) {
        if self.state.report.is_none() {
            // It has the state that this replica waits for, and may not find a majority without it.
            return self.state.ask_for_state(from, cx);
        }
        if !self.may_elect(from, configuration, cx) {
            return;
        }
        // Whoever knows a later set may be needed by it, while the one heard here waits for a former one that is gone.
        let later = self.state.configuration.as_ref().is_some_and(|known| configuration > known.version);
        let lives = (!later && self.leader_lives(ticket, cx)).then_some(Refusal::Lease);
        // It could not lead before it has caught up, and would keep those who could from standing for as long as that takes. Whoever
        // has most is refused by nobody.
        let lags = decided < self.state.log.truncated() || decided.0.saturating_add(MOST_BEHIND) < self.state.decided.0;
        let lags = (lags && self.state.votes().or_bug(Bug::LaggardElected, || false)).then_some(Refusal::Promised);
        let refusal = self.state.promise_refusal(ballot, ticket, cx).or(lives).or(lags);
        let answer = Message::PreVoted { ballot, refusal, promised: self.state.promised, decided: self.state.decided };
        self.state.send(from, answer, cx);
    }

    /// Whether somebody leads as far as this replica can tell, other than whom the ticket lets go. Without it two replicas
    /// that cannot reach each other would depose one another for ever where no lease stands against it.
    pub(crate) fn leader_lives(&self, ticket: Option<Ticket>, cx: &Context<'_>) -> bool {
        let lately = cx.config.heartbeat * 3;
        let released = ticket.is_some_and(|ticket| ticket.ballot == self.state.promised);
        let lives = match &self.role {
            Role::Follower(follower) => follower.leader.is_some() && cx.now.instant.since(follower.heard_at) < lately,
            Role::Leader(leader) => leader.hears_majority(&self.state, lately, cx),
            Role::Candidate(_) | Role::Retired(_) | Role::Merged(_) => false,
        };
        lives && !released
    }

    pub(crate) fn on_pre_voted(
        &mut self,
        from: ReplicaName,
        ballot: Ballot,
        refusal: Option<Refusal>,
        promised: Ballot,
        decided: Slot,
        cx: &mut Context<'_>,
    ) {
        let member = self.state.member_name(from.node) == Some(from);
        let truncated = self.state.log.truncated();
        let Role::Candidate(candidate) = &mut self.role else { return };
        if candidate.ballot != ballot || !member {
            return;
        }
        match refusal {
            None => {
                if let Stage::Asking(granted) = &mut candidate.stage {
                    let votes = if decided < truncated { &mut candidate.behind } else { granted };
                    votes.insert(from.node);
                }
                self.consider_pre_votes(cx);
            }
            Some(_) => self.on_refuse(from, ballot, Refusal::Promised, promised, decided, cx),
        }
    }

    fn consider_pre_votes(&mut self, cx: &mut Context<'_>) {
        let Some(configuration) = self.state.configuration.clone() else { return };
        let Role::Candidate(candidate) = &self.role else { return };
        let Stage::Asking(granted) = &candidate.stage else { return };
        let laggards = candidate.counts_laggards(&configuration);
        let votes = |node| granted.contains(&node) || laggards && candidate.behind.contains(&node);
        if !self.state.quorum(&configuration).is_met(votes) {
            return;
        }
        let (ballot, ticket) = (candidate.ballot, candidate.ticket);
        self.bind(ballot, ticket, cx);
    }

    /// The configuration changed while standing: the promises asked for are of the wrong set.
    pub(crate) fn restart_candidacy(&mut self, version: ConfigurationVersion, cx: &mut Context<'_>) {
        let changed = self.state.configuration.as_ref().is_some_and(|configuration| configuration.version != version);
        if changed && matches!(self.role, Role::Candidate(_)) {
            self.stand(cx);
        }
    }

    pub(crate) fn on_refuse(
        &mut self,
        from: ReplicaName,
        ballot: Ballot,
        refusal: Refusal,
        promised: Ballot,
        decided: Slot,
        cx: &mut Context<'_>,
    ) {
        let first = self.state.decided.next();
        match &self.role {
            Role::Candidate(candidate) => {
                if refusal == Refusal::Configuration || decided > self.state.decided {
                    self.state.send(from, Message::CatchUp { first }, cx);
                }
                if promised > candidate.ballot && candidate.ballot == ballot {
                    self.outbid(promised, cx);
                }
            }
            Role::Leader(leader) if leader.ballot == ballot => {
                if refusal == Refusal::NoRoom {
                    self.if_leading(|leading| leading.on_no_room(from.node));
                } else if promised > ballot
                    && let Some(how) = self.leading().and_then(|leading| leading.on_preempted(promised, cx))
                {
                    self.resign(how, cx);
                }
            }
            Role::Follower(_) if decided > self.state.decided && refusal == Refusal::Configuration => {
                self.state.send(from, Message::CatchUp { first }, cx);
            }
            Role::Leader(_) | Role::Follower(_) | Role::Retired(_) | Role::Merged(_) => {}
        }
    }

    /// Somebody promised a higher ballot: the next one stood with must be higher still. Nothing is promised by this.
    fn outbid(&mut self, promised: Ballot, cx: &mut Context<'_>) {
        let mut follower = Follower::waiting(cx);
        let patience = self.state.candidate_patience(cx);
        follower.election_at = cx.now.instant.after(cx.rng.span(patience / 4, patience));
        if matches!(self.role, Role::Candidate(_) | Role::Follower(_)) {
            self.role = Role::Follower(follower);
        }
        self.state.seen_round = self.state.seen_round.max(promised.round);
    }

    pub(crate) fn on_hand_over(&mut self, from: ReplicaName, ticket: Ticket, cx: &mut Context<'_>) {
        let follows = matches!(&self.role, Role::Follower(_));
        if follows && ticket.ballot == self.state.promised && ticket.ballot.node == from.node && self.state.votes() {
            self.stand_with(Some(ticket), cx);
        }
    }
}

impl Leading<'_> {
    /// Handles a member's report that it has promised a ballot above this leader's.
    fn on_preempted(self, promised: Ballot, cx: &Context<'_>) -> Option<StepDown> {
        // A member that cannot learn the configuration may keep relaying ballots of former members. A leader with a
        // live quorum therefore reacts only at intervals.
        let pause = self.state.leader_patience(cx) * REFUSAL_PATIENCES;
        let is_repeat = self.state.refused_at.is_some_and(|(at, _)| cx.now.instant.since(at) < pause);
        if is_repeat
            && self
                .leader
                .hears_majority(self.state, cx.config.election_min, cx)
                .or_bug(Bug::EachRefusalDeposes, || false)
        {
            return None;
        }
        let is_barren = self.state.refused_at.is_some_and(|(_, decided)| decided == self.state.decided);
        self.state.refused_at = Some((cx.now.instant, self.state.decided));
        self.state.seen_round = self.state.seen_round.max(promised.round);
        // Without a decision since the last preemption, let others try: no ballot lasts long enough to time out.
        let yields = is_barren
            && self
                .state
                .recovery
                .is_none()
                .or_bug(Bug::BarrenStandsAgain, || false)
                .or_bug(Bug::EachRefusalDeposes, || false);
        Some(if yields { StepDown::Yield } else { StepDown::Campaign(self.leader.ticket()) })
    }
}

impl ReplicaState {
    /// How long a candidate waits for answers: longer, the more promises in a row brought no leader. Disks may be slow, and ways
    /// long.
    fn candidate_patience(&self, cx: &Context<'_>) -> Duration {
        let doubled = self.fruitless.saturating_sub(1).or_bug(Bug::PatienceFixed, || 0);
        cx.config.candidate_patience * (1 << doubled.min(MOST_DOUBLED))
    }

    /// How long a leader goes on without an answer from a majority: longer, the more ballots in a row came to nothing. What they have to bring to
    /// the others may take long on its way, and each new leader begins with it.
    pub(crate) fn leader_patience(&self, cx: &Context<'_>) -> Duration {
        cx.config.election_max * (2 << self.barren.saturating_sub(1).min(MOST_DOUBLED))
    }

    pub(crate) fn member_votes(&self, node: NodeId) -> bool {
        self.member_name(node)
            .is_some_and(|name| self.configuration.as_ref().is_some_and(|configuration| configuration.is_voter(name)))
    }
}
