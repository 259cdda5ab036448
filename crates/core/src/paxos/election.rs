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

use crate::codec::Decode;
use crate::entry::{Entry, EntryClock, EntryKind};
use crate::group::Configuration;
use crate::message::{AcceptedEntry, Message, Refusal, Ticket};
use crate::paxos::acceptor::Unsynced;
use crate::paxos::leader::{Leader, Leading, StepDown};
use crate::paxos::quorum::Quorum;
use crate::planted::{self, Bug, OrBug};
use crate::replica::{Context, Replica, ReplicaState, Role};
use crate::time::Instant;
use crate::types::{Ballot, ConfigurationVersion, NodeId, ReplicaName, Slot};
use std::collections::{BTreeMap, BTreeSet};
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

/// The promises of one ballot.
#[derive(Clone, Debug, Default)]
pub(crate) struct Promises {
    /// How far each knows the log to be decided.
    from: BTreeMap<NodeId, Slot>,
    /// The highest ballot and its entry for each slot.
    accepted: BTreeMap<Slot, (Ballot, Entry)>,
    /// The most anybody knows decided, and who.
    decided: (Slot, Option<ReplicaName>),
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

    /// Promises to itself, durably; then asks the others.
    fn bind(&mut self, ballot: Ballot, ticket: Option<Ticket>, cx: &mut Context<'_>) {
        if self.state.promise_refusal(ballot, ticket, cx).is_some() {
            self.step_down(None, cx);
            return;
        }
        self.state.promise(ballot, cx);
        let patience = self.state.candidate_patience(cx);
        let patience = cx.rng.span(patience, patience * 2);
        let deadline = cx.now.instant.after(patience);
        let (stage, behind) = (Stage::Binding, BTreeSet::new());
        self.role = Role::Candidate(Candidate { ballot, stage, ticket, deadline, patience, behind, spared: 0 });
        self.state.unsynced.push_back((cx.write, Unsynced::Candidacy(ballot)));
        if planted::on(Bug::PrepareBeforeSync) {
            self.on_candidacy_durable(ballot, cx);
        }
    }

    /// The candidate's own promise is on disk: phase 1 begins.
    pub(crate) fn on_candidacy_durable(&mut self, ballot: Ballot, cx: &mut Context<'_>) {
        let Some(configuration) = &self.state.configuration else { return };
        let version = configuration.version;
        let own = self.state.accepted_above(self.state.decided);
        let (decided, name) = (self.state.decided, self.state.name);
        let Role::Candidate(candidate) = &mut self.role else { return };
        if candidate.ballot != ballot || !matches!(candidate.stage, Stage::Binding) || self.state.promised != ballot {
            return;
        }
        let mut promises = Promises { decided: (decided, None), ..Promises::default() };
        promises.add(name.node, decided, own);
        if ballot.round == 1 {
            // The first ballot of a child: nobody can have accepted anything below it, so there is nothing to ask.
            return self.lead(ballot, BTreeMap::new(), cx);
        }
        candidate.stage = Stage::Preparing(promises);
        // The others' disks take their time, too.
        candidate.deadline = cx.now.instant.after(candidate.patience);
        let ticket = candidate.ticket;
        for other in self.state.others() {
            if self.state.member_votes(other.node) {
                self.state.send(other, Message::Prepare { ballot, configuration: version, decided, ticket }, cx);
            }
        }
        self.consider_promises(cx);
    }

    pub(crate) fn on_promise(
        &mut self,
        from: ReplicaName,
        ballot: Ballot,
        decided: Slot,
        truncated: Slot,
        accepted: Vec<AcceptedEntry>,
        cx: &mut Context<'_>,
    ) {
        let member = self.state.member_name(from.node) == Some(from);
        let Role::Candidate(candidate) = &mut self.role else { return };
        let stale = (candidate.ballot != ballot).or_bug(Bug::StalePromise, || false);
        if stale || !member || truncated > decided {
            return;
        }
        let Stage::Preparing(promises) = &mut candidate.stage else { return };
        promises.add(from.node, decided, accepted);
        if decided > promises.decided.0 {
            promises.decided = (decided, Some(from));
        }
        self.consider_promises(cx);
    }

    /// Leads, once a majority has promised and nobody among them knows more decided.
    pub(crate) fn consider_promises(&mut self, cx: &mut Context<'_>) {
        let Some(configuration) = self.state.configuration.clone() else { return };
        let Role::Candidate(candidate) = &self.role else { return };
        let Stage::Preparing(promises) = &candidate.stage else { return };
        let enough = self
            .state
            .quorum(&configuration)
            .is_met(|node| promises.from.contains_key(&node))
            .or_bug(Bug::SmallerPrepareQuorum, || promises.from.len() + 1 >= configuration.majority());
        if !enough {
            return;
        }
        // What somebody ahead knows decided, a majority has accepted: any other that has promised reports it. So those who are ahead are needed
        // only where the others are too few.
        let no_further = |node| promises.from.get(&node).is_some_and(|decided| *decided <= self.state.decided);
        let others = self.state.quorum(&configuration).is_met(no_further);
        let (known, who) = promises.decided;
        if known > self.state.decided && (!others).or_bug(Bug::CandidateSkipsCatchUp, || false) {
            if let Some(who) = who {
                let first = self.state.decided.next();
                self.state.send(who, Message::CatchUp { first }, cx);
            }
            return;
        }
        let (ballot, accepted) = (candidate.ballot, promises.accepted.clone());
        self.lead(ballot, accepted, cx);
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

    /// A split gave birth to this replica and names it as the leader of the first ballot. It leads once the disk holds its
    /// promise, and so never again: whoever finds the promise after a restart stands for a later one.
    pub(crate) fn lead_first_ballot(&mut self, cx: &mut Context<'_>) {
        let ballot = Ballot { round: 1, node: self.state.name.node, incarnation: self.state.name.incarnation };
        if self.state.promise_refusal(ballot, None, cx).is_none() && self.state.votes() {
            self.bind(ballot, None, cx);
        }
    }

    /// Phase 1 is done: proposes anew what it found, then an entry of its own.
    fn lead(&mut self, ballot: Ballot, accepted: BTreeMap<Slot, (Ballot, Entry)>, cx: &mut Context<'_>) {
        let first = self.state.decided.next();
        let mut entries = Vec::new();
        let mut adopted = None;
        if let Some(last) =
            accepted.keys().next_back().filter(|last| (**last >= first).or_bug(Bug::AdoptsNothing, || false))
        {
            for slot in (first.0..=last.0).map(Slot) {
                let found = accepted.get(&slot).map(|(_, entry)| entry).filter(|entry| self.state.may_adopt(entry));
                let entry = found.cloned().unwrap_or_else(|| Entry::noop(EntryClock::default()));
                let members = entry.kind.changes_members();
                entries.push(entry);
                if members.or_bug(Bug::ProposesPastAdoptedConfiguration, || false) {
                    adopted = Some(slot);
                    break;
                }
            }
        }
        let entered_at = self.state.entered_with(&entries, cx);
        let entered_at =
            entered_at.or_bug(Bug::OutageNotCounted, || if entries.is_empty() { entered_at } else { cx.now.instant });
        if !entries.is_empty() {
            // However much that is: else nobody might lead. Others here take the less.
            let adopted = entries.iter().filter(|entry| !cx.room.admits(entry)).map(Entry::weight);
            *cx.taken += adopted.sum::<usize>();
            self.state.append(ballot, first, entries, cx);
            // Whoever leads next goes by it, too, if no entry has told of that time until then.
            self.state.entered_at = entered_at;
        }
        self.state.fruitless = 0;
        self.state.conclude_hand_over(Some(self.state.name.node), cx);
        if self.state.stalled.is_none() {
            // What it lacked has been found in the logs of others.
            self.state.fetch = None;
        }
        let leader = Leader::new(ballot, self.state.followers(), first, adopted, entered_at, cx);
        self.role = Role::Leader(Box::new(leader));
        self.if_leading(|leading| leading.take_office(cx));
        self.try_decide(cx);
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

    /// Whether an entry found in phase 1 may have been decided. A configuration that does not follow the one in force was
    /// proposed behind a slot that took another value since; acknowledgements are cumulative, so had it been decided, that
    /// slot would have kept its value.
    fn may_adopt(&self, entry: &Entry) -> bool {
        if !self.may_recover_with(entry) {
            return false;
        }
        if (entry.kind != EntryKind::Configuration).or_bug(Bug::AdoptsStaleConfiguration, || true) {
            return true;
        }
        let proposed = Configuration::from_all(entry.body.clone());
        let current = self.configuration.as_ref().map(|configuration| configuration.version);
        proposed.is_ok_and(|proposed| current.is_some_and(|current| proposed.version == current.next()))
    }

    /// Since when time counts that no entry tells of, once these stand behind what is decided. Time without a leader does: since the last entry
    /// that this replica had all the while, but for what those tell that have just come from other logs.
    pub(crate) fn entered_with(&self, entries: &[Entry], cx: &Context<'_>) -> Instant {
        let own = self.log.above(self.decided).map(|(_, _, entry)| entry);
        let had = own.zip(entries).take_while(|(own, entry)| own == entry).count();
        let next = Slot(self.decided.0 + had as u64 + 1);
        if had < entries.len() && self.log.get(next).is_some() {
            // It had something else there, and may have had that for less long.
            return cx.now.instant;
        }
        let lacked = &entries[had..];
        if lacked.iter().any(Entry::may_set_deadline).or_bug(Bug::DroppedTimeCounted, || false) {
            // It may be younger than entries tell: time is lost with a restart, and with a barrier that is replaced.
            return cx.now.instant;
        }
        let told = lacked.iter().fold(0_u64, |sum, entry| sum.saturating_add(entry.clock.advance_micros));
        self.entered_at.after(Duration::from_micros(told)).min(cx.now.instant)
    }
}

impl Promises {
    fn add(&mut self, node: NodeId, decided: Slot, accepted: Vec<AcceptedEntry>) {
        self.from.insert(node, decided);
        for AcceptedEntry { slot, ballot, entry } in accepted {
            let higher = self
                .accepted
                .get(&slot)
                .is_none_or(|(known, _)| (ballot > *known).or_bug(Bug::LowestBallotChosen, || ballot < *known));
            if higher {
                self.accepted.insert(slot, (ballot, entry));
            }
        }
    }
}
