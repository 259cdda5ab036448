//! One replica: acceptor, learner and, when its turn comes, proposer of one group.
//!
//! This file holds the state and the way a message takes to its handler; the handlers live with their roles in
//! [`crate::paxos`].

use crate::codec::Decode;
use crate::config::Config;
use crate::durable::{HardState, Merger, NodeRecord, RecoveredReplica, Tombstones, Write};
use crate::effects::{Apply, Effects, LogRead, Outgoing, Refused, Reply};
use crate::entry::{Entry, EntryKind, Room};
use crate::group::Configuration;
use crate::group::read_gate::ReadGate;
use crate::heartbeats::Covers;
use crate::input::MachineReport;
use crate::message::{Envelope, Message, PeerMessage};
use crate::ops::neighbour_probes::Looking;
use crate::ops::recovery::Recovery;
use crate::ops::{Gain, MAX_GAINED, Pending};
use crate::paxos::acceptor::{Acknowledgement, Cursor, Grant, Unsynced};
use crate::paxos::catch_up::Fetch;
use crate::paxos::election::{Candidate, Follower};
use crate::paxos::freshness::Freshness;
use crate::paxos::leader::{Leader, Leading};
use crate::paxos::leader_transfer::HandingOver;
use crate::paxos::log::Log;
use crate::paxos::member_reads::MemberReads;
use crate::paxos::retirement::{Removal, Retired};
use crate::planted::{self, Bug, OrBug};
use crate::rng::Rng;
use crate::time::{Instant, Now};
use crate::types::{Ballot, FeatureLevel, GroupId, NodeId, ReplicaName, RequestId, Slot, WriteId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// However many replicas share the node's memory for applied entries, each keeps so many bytes of them.
const LEAST_LOG_MEMORY: usize = 64 << 10;

/// Bytes of flushed entries that a replica keeps for those that lag while a disk runs short.
const SHORT_RETAIN_BYTES: usize = 2 << 20;

/// What every handler may use besides its replica.
pub(crate) struct Context<'a> {
    pub(crate) now: Now,
    pub(crate) config: &'a Config,
    pub(crate) effects: &'a mut Effects,
    pub(crate) rng: &'a mut Rng,
    /// The id under which this step's writes will be synced.
    pub(crate) write: WriteId,
    /// The node's own disk has not answered for too long.
    pub(crate) disk_stalled: bool,
    /// How much room the node's own disk has.
    pub(crate) room: Room,
    /// What is kept for others takes room that this node needs.
    pub(crate) short: bool,
    /// Bytes that replicas of this node took out of the log's reserve.
    pub(crate) taken: &'a mut usize,
    pub(crate) record: &'a mut NodeRecord,
    /// The longest lease that the disk knows was granted, in nanoseconds.
    pub(crate) lease_on_disk: u64,
    /// What every node of the cluster understands, as far as is known.
    pub(crate) cluster_level: FeatureLevel,
    /// The other replicas of this node.
    pub(crate) beside: &'a BTreeMap<GroupId, Box<Replica>>,
    /// Those that are gone.
    pub(crate) tombstones: &'a Tombstones,
    /// Replicas that are to come to be here, each with whom to ask for their state.
    pub(crate) wanted: &'a mut Vec<(ReplicaName, ReplicaName)>,
    /// How far leaders look around.
    pub(crate) looking: &'a mut Looking,
    /// The covers that this node has agreed with others.
    pub(crate) covers: &'a mut Covers,
}

impl Context<'_> {
    /// Hands a change to the disk with this step's batch.
    pub(crate) fn write(&mut self, write: Write) -> WriteId {
        self.effects.writes.push(write);
        self.write
    }

    /// Bytes of applied entries that one replica keeps in memory: they share the node's, but for a little of their own.
    pub(crate) fn log_memory(&self) -> usize {
        let all = self.config.log_memory_bytes;
        (all / (self.beside.len() + 1)).max(all.min(LEAST_LOG_MEMORY))
    }

    /// Answers a request.
    pub(crate) fn reply(&mut self, request: RequestId, reply: Reply) {
        self.effects.replies.push((request, reply));
    }

    /// Answers a request, if there was one: another group's leader asks without.
    pub(crate) fn reply_to(&mut self, request: Option<RequestId>, reply: Reply) {
        if let Some(request) = request {
            self.reply(request, reply);
        }
    }
}

/// What a replica does in its group besides accepting.
#[derive(Debug)]
pub(crate) enum Role {
    /// Follows a leader, or waits for one.
    Follower(Follower),
    /// Stands for election.
    Candidate(Candidate),
    /// Leads.
    Leader(Box<Leader>),
    /// Was removed: serves catch-up until the others hold everything, then goes.
    Retired(Retired),
    /// Its group was merged into another here: serves catch-up up to the seal until everybody has assembled, then goes.
    Merged(Merger),
}

/// One replica.
#[derive(Debug)]
pub struct Replica {
    pub(crate) state: ReplicaState,
    pub(crate) role: Role,
}

/// The state that a replica has in every role.
#[derive(Debug)]
pub(crate) struct ReplicaState {
    pub(crate) name: ReplicaName,
    pub(crate) log: Log,
    /// No lower ballot is accepted or promised.
    pub(crate) promised: Ballot,
    /// The highest round anybody was seen to have promised: the next ballot is above it.
    pub(crate) seen_round: u64,
    /// How many promises in a row, its own or to others, brought no leader.
    pub(crate) fruitless: u32,
    /// How many ballots in a row, as far as is known here, ended before anything was decided.
    pub(crate) barren: u32,
    /// What the disk was last told of `promised` and `decided`.
    pub(crate) hard: HardState,
    /// What the disk holds as decided: known again after a restart.
    pub(crate) decided_on_disk: Slot,
    /// How far the log was known to be decided when the process started: what came of that before it does not show until
    /// the machine has it again.
    replays_through: Slot,
    /// Every slot up to here is decided and known.
    pub(crate) decided: Slot,
    /// The highest slot that a leader said is decided. What it lies ahead of `decided` is still on its way here.
    pub(crate) heard_decided: Slot,
    /// When the newest entry came.
    pub(crate) entered_at: Instant,
    /// Nothing is under way: the disk is to learn how much is decided.
    pub(crate) rests: bool,
    /// What the machine was handed, applied, and holds durably.
    pub(crate) handed: Slot,
    pub(crate) applied: Slot,
    pub(crate) flushed: Slot,
    /// When the machine last got on, or was handed something while it had nothing to do.
    pub(crate) moved_at: Instant,
    /// When it last gave up leading for a member that had promised a higher ballot, and what was decided then.
    pub(crate) refused_at: Option<(Instant, Slot)>,
    /// The configuration that it had when an asker first knew a later one, and when that was.
    pub(crate) outdated: Option<(crate::types::ConfigurationVersion, Instant)>,
    /// The newest decided configuration; `None` until a new replica has its first snapshot.
    pub(crate) configuration: Option<Configuration>,
    /// The slot that decided it, or a later one if it came with a snapshot.
    pub(crate) configuration_slot: Slot,
    /// The very slot of the last configuration that this process has seen decided in its log; zero if there was none.
    pub(crate) configuration_entry: Slot,
    /// The gapless stream accepted in the promised ballot.
    pub(crate) cursor: Cursor,
    /// What waits for the disk.
    pub(crate) unsynced: VecDeque<(WriteId, Unsynced)>,
    /// The lease granted to the leader of a ballot.
    pub(crate) grant: Grant,
    /// A restarted replica promises nothing before this: leases it granted and forgot.
    pub(crate) no_promise_before: Instant,
    /// An acknowledgement owed to the leader.
    pub(crate) owed: Option<Acknowledgement>,

    /// It has let another member lead, and waits to hear that it does.
    pub(crate) handed_over: Option<HandingOver>,
    pub(crate) fetch: Option<Fetch>,
    /// The group here that must have taken over something before this one can be given a snapshot.
    pub(crate) awaits: Option<GroupId>,
    /// It was told that the group goes on without it, by too few to be sure.
    pub(crate) removal: Option<Removal>,
    /// The group's state is of a feature level that this program does not understand: it is not taken in.
    pub(crate) too_new: bool,
    /// Another member said that the group was merged away.
    pub(crate) told_merged: bool,
    /// No other node needs it any more: it stays only while a replica beside it does.
    pub(crate) dismissed: bool,
    /// Truncation waits for these: each pulls a snapshot taken at the slot or later, until then.
    pub(crate) pins: BTreeMap<ReplicaName, (Slot, Instant)>,
    pub(crate) report: Option<MachineReport>,
    pub(crate) word: Arc<ReadGate>,
    pub(crate) freshness: Freshness,
    pub(crate) member_reads: MemberReads,
    /// How many reads members have reported in their asks while this replica led.
    pub(crate) reported_reads: u64,
    /// The log on disk knows of this replica, and that an earlier one of its group here is gone.
    pub(crate) on_disk: bool,
    /// Who spoke to it first, if it came to be by that.
    pub(crate) inviter: Option<ReplicaName>,
    /// When a replica without a machine may ask for one again.
    pub(crate) state_asked_at: Instant,
    /// Before this no snapshot is asked for: the last one did not fit the disk.
    pub(crate) fetch_at: Instant,
    /// When it asks whether it is still a member, unless it hears a leader before.
    pub(crate) ask_at: Instant,
    /// Since when the machine stands still, and before which slot: what it takes over is not there.
    pub(crate) stalled: Option<(Slot, Instant)>,
    /// The group is to go on with the survivors alone.
    pub(crate) recovery: Option<Recovery>,
    /// Where the group went, once this replica is buried for that.
    pub(crate) merger: Option<Merger>,
    /// Set when the replica is tombstoned: the node drops it.
    pub(crate) gone: bool,
}

impl Replica {
    /// A replica with nothing but its name, waiting for its first snapshot or its machine.
    pub(crate) fn blank(name: ReplicaName, after: Slot, cx: &mut Context<'_>) -> Self {
        let state = ReplicaState {
            name,
            log: Log::new(after),
            promised: Ballot::ZERO,
            // Ballot 1 belongs to the leader that a split names; elections begin behind it.
            seen_round: 1,
            fruitless: 0,
            barren: 0,
            hard: HardState::default(),
            decided_on_disk: Slot(0),
            replays_through: Slot(0),
            decided: Slot(0),
            heard_decided: Slot(0),
            entered_at: cx.now.instant,
            rests: false,
            moved_at: cx.now.instant,
            outdated: None,
            refused_at: None,
            handed: Slot(0),
            applied: Slot(0),
            flushed: Slot(0),
            configuration: None,
            configuration_slot: Slot(0),
            configuration_entry: Slot(0),
            cursor: Cursor::default(),
            unsynced: VecDeque::new(),
            grant: Grant::default(),
            no_promise_before: Instant(0),
            owed: None,

            fetch: None,
            awaits: None,
            removal: None,
            too_new: false,
            told_merged: false,
            dismissed: false,
            pins: BTreeMap::new(),
            handed_over: None,
            report: None,
            word: Arc::new(ReadGate::default()),
            freshness: Freshness::default(),
            member_reads: MemberReads::default(),
            reported_reads: 0,
            ask_at: cx.now.instant.after(cx.config.membership_patience),
            on_disk: false,
            inviter: None,
            state_asked_at: Instant(0),
            fetch_at: Instant(0),
            stalled: None,
            recovery: None,
            merger: None,
            gone: false,
        };
        Self { state, role: Role::Follower(Follower::waiting(cx)) }
    }

    /// A replica as the disk remembers it. `report` is what its machine holds, if it has one.
    pub(crate) fn recover(recovered: RecoveredReplica, report: Option<MachineReport>, cx: &mut Context<'_>) -> Self {
        let mut replica = Self::blank(recovered.replica, recovered.truncated, cx);
        replica.state.inviter = recovered.inviter;
        replica.state.on_disk = true;
        replica.state.promised = recovered.hard.promised;
        replica.state.hard = recovered.hard;
        replica.state.decided_on_disk = recovered.hard.decided;
        for (slot, ballot, entry) in recovered.entries {
            replica.state.log.set(slot, ballot, entry);
        }
        let term = std::time::Duration::from_nanos(cx.record.longest_lease_nanos)
            .or_bug(Bug::RestartWaitOfTodaysTerm, || cx.config.lease);
        if !planted::on(Bug::NoRestartWait) {
            replica.state.no_promise_before = cx.now.instant.after(term);
        }
        if let Some(report) = report {
            replica.state.word.set_applied(report.applied);
            replica.state.decided = report.applied;
            replica.state.handed = report.applied;
            replica.state.applied = report.applied;
            replica.state.flushed = report.applied;
            replica.state.configuration = Some(report.state.configuration.clone());
            replica.state.configuration_slot = report.applied;
            replica.state.report = Some(report);
            replica.state.close_gap(cx);
            replica.state.reset_cursor(cx);
            let decided = recovered.hard.decided;
            replica.advance_decided(decided, cx);
            replica.state.resume_stream(cx);
        } else {
            replica.state.reset_cursor(cx);
        }
        let mut held = replica.state.log.truncated().max(replica.state.applied);
        while held < recovered.hard.decided && replica.state.log.get(held.next()).is_some() {
            held = held.next();
        }
        replica.state.replays_through = recovered.hard.decided.min(held);
        replica
    }

    /// Returns the handle for leader duties, if this replica leads.
    pub(crate) fn leading(&mut self) -> Option<Leading<'_>> {
        let Role::Leader(leader) = &mut self.role else { return None };
        Some(Leading { leader, state: &mut self.state })
    }

    /// Returns the leader's state for reading, if this replica leads.
    pub(crate) fn as_leader(&self) -> Option<&Leader> {
        let Role::Leader(leader) = &self.role else { return None };
        Some(leader)
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.as_leader().is_some()
    }

    /// Runs `act` if this replica leads.
    pub(crate) fn if_leading(&mut self, act: impl FnOnce(&mut Leading<'_>)) {
        if let Some(mut leading) = self.leading() {
            act(&mut leading);
        }
    }

    /// Passes a request to `act` if this replica leads, and redirects the client otherwise.
    pub(crate) fn serve_as_leader(
        &mut self,
        request: RequestId,
        cx: &mut Context<'_>,
        act: impl FnOnce(&mut Leading<'_>, &mut Context<'_>),
    ) {
        match self.leading() {
            Some(mut leading) => act(&mut leading, cx),
            None => cx.reply(request, Reply::Refused(self.refused_not_leader())),
        }
    }

    /// Returns the merge that ended this replica's group, if there was one.
    pub(crate) fn merged_into(&self) -> Option<Merger> {
        let Role::Merged(merger) = self.role else { return None };
        Some(merger)
    }

    /// Returns the leader that this replica follows, if it is a follower and knows one.
    pub(crate) fn followed_leader(&self) -> Option<ReplicaName> {
        let Role::Follower(follower) = &self.role else { return None };
        follower.leader
    }

    /// Takes a message to its handler. The names have been checked.
    pub(crate) fn on_message(&mut self, from: ReplicaName, message: Message, cx: &mut Context<'_>) {
        if let Role::Merged(_) = &self.role {
            return self.answer_merged(from, message, cx);
        }
        match message {
            Message::PreVote { ballot, configuration, decided, ticket } => {
                self.on_pre_vote(from, ballot, configuration, decided, ticket, cx);
            }
            Message::PreVoted { ballot, refusal, promised, decided } => {
                self.on_pre_voted(from, ballot, refusal, promised, decided, cx);
            }
            Message::Prepare { ballot, configuration, decided: _, ticket } => {
                self.on_prepare(from, ballot, configuration, ticket, cx);
            }
            Message::Promise { ballot, decided, truncated, accepted } => {
                self.on_promise(from, ballot, decided, truncated, accepted, cx);
            }
            Message::Refuse { ballot, refusal, promised, decided } => {
                self.on_refuse(from, ballot, refusal, promised, decided, cx);
            }
            Message::Accept { ballot, stamp, lease_nanos, first, entries, decided, vouches, press } => {
                let accept = crate::paxos::acceptor::Accept {
                    ballot,
                    stamp,
                    lease_nanos,
                    first,
                    entries,
                    decided,
                    vouches,
                    press,
                };
                self.on_accept(from, accept, cx);
            }
            Message::Accepted { ballot, stamp, lease_nanos, through, want, applied, level, ask, room } => {
                use crate::paxos::leader::Accepted;
                let accepted = Accepted { ballot, stamp, lease_nanos, through, want, applied, level, ask, room };
                if self.leading().is_some_and(|mut leading| leading.on_accepted(from, accepted, cx)) {
                    self.try_decide(cx);
                }
            }
            Message::CatchUp { first } => self.on_catch_up(from, first, cx),
            Message::Decided { first, entries, decided } => self.on_decided(from, first, entries, decided, cx),
            Message::Truncated { through } => self.on_truncated(from, through, cx),
            Message::SnapshotPull { snapshot, cursor } => self.on_snapshot_pull(from, snapshot, cursor, cx),
            Message::SnapshotChunk { piece, children } => {
                if !self.state.awaits_children(from, piece.slot, &children, cx) {
                    self.state.on_snapshot_chunk(from, piece, cx);
                }
            }
            Message::HandOver { ticket } => self.on_hand_over(from, ticket, cx),
            Message::AskMembership { configuration } => self.on_ask_membership(from, configuration, cx),
            Message::Membership { configuration } => self.on_membership(from, configuration, cx),
            Message::Merged { decided } => self.state.on_merged_away(from, decided, cx),
            Message::ReadAsk { ballot, ask, reads } => {
                self.if_leading(|leading| leading.on_read_ask(from, ballot, ask, reads))
            }
            Message::ReadVouch { ballot, ask, slot } => self.on_read_vouch(ballot, ask, slot, cx),
        }
    }

    /// Learns that everything up to `to` is decided. Each slot above the known mark must hold its decided entry.
    pub(crate) fn advance_decided(&mut self, to: Slot, cx: &mut Context<'_>) {
        while self.state.decided < to {
            let slot = self.state.decided.next();
            let Some((_, entry)) = self.state.log.get(slot) else { break };
            if entry.kind == EntryKind::Configuration
                && let Ok(configuration) = Configuration::from_all(entry.body.clone())
            {
                self.state.adopt_configuration(configuration, slot);
            }
            self.state.decided = slot;
            self.state.barren = 0;
        }
        self.state.cursor.through = self.state.cursor.through.max(self.state.decided);
        self.hand_to_machine(cx);
        if self.state.is_removed() && !matches!(self.role, Role::Retired(_) | Role::Leader(_) | Role::Merged(_)) {
            self.retire(cx);
        }
    }

    /// Hands decided entries to the machine, with those who wait for them.
    pub(crate) fn hand_to_machine(&mut self, cx: &mut Context<'_>) {
        if self.state.report.is_none() || self.state.handed >= self.state.decided {
            return;
        }
        let entries: Vec<(Slot, Entry)> = self
            .state
            .log
            .above(self.state.handed)
            .take_while(|(slot, _, _)| *slot <= self.state.decided)
            .map(|(slot, _, entry)| (slot, entry.clone()))
            .collect();
        let Some((last, _)) = entries.last() else { return };
        assert_eq!(entries.len() as u64, last.0 - self.state.handed.0, "decided entries are handed out without a gap");
        if self.state.applied >= self.state.handed {
            self.state.moved_at = cx.now.instant;
        }
        self.state.handed = *last;
        let mut waiting = Vec::new();
        if let Role::Leader(leader) = &mut self.role {
            while let Some(first) = leader.waiting.first_entry() {
                if *first.key() > self.state.handed {
                    break;
                }
                waiting.push(first.remove_entry());
            }
        }
        cx.effects.applies.push(Apply { group: self.state.name.group, entries, waiting });
    }

    /// The machine applied what it was handed.
    pub(crate) fn on_applied(&mut self, report: MachineReport, cx: &mut Context<'_>) {
        if report.applied < self.state.applied {
            return;
        }
        (self.state.applied, self.state.moved_at) = (report.applied, cx.now.instant);
        self.state.report = Some(report);
        self.state.stalled = self.state.stalled.filter(|(slot, _)| *slot > self.state.applied);
        let marked = self.state.decided_on_disk.or_bug(Bug::LogReadPastMark, || self.state.decided);
        self.state.log.trim(self.state.applied.min(marked), cx.log_memory());
        if planted::on(Bug::TruncatedTooFar) {
            self.state.flushed = self.state.applied;
        }
        self.after_apply(cx);
        self.state.settle_freshness();
    }

    /// Whether something waits for the machine, beside those who are answered by it.
    pub(crate) fn waits_for_machine(&self) -> bool {
        match &self.role {
            Role::Follower(_) => {
                self.state.report.is_none() || self.state.fetch.is_some() || self.state.member_reads.waits_for_machine()
            }
            Role::Leader(leader) => leader.waits_for_machine(&self.state),
            Role::Candidate(_) | Role::Retired(_) | Role::Merged(_) => true,
        }
    }

    /// Whether this replica's machine may take over from `loser`, for the first time or again after a crash.
    fn may_be_made_of(&self, loser: GroupId, cx: &Context<'_>) -> bool {
        if let Some(merger) = self.merged_into().or_bug(Bug::MergedGainerNeedsNothing, || None) {
            // It no longer tells what it was made of, and is made again until its heir is durable.
            return cx
                .beside
                .get(&merger.into)
                .is_some_and(|heir| heir.state.report.is_some() && heir.state.flushed < merger.at);
        }
        let Some(state) = self.state.report.as_ref().map(|report| &report.state) else { return false };
        let is_in_memory = |gain: &Gain| gain.at > self.state.flushed;
        let forgot = state.gained.len() >= MAX_GAINED && state.gained.first().is_some_and(is_in_memory);
        let took = state.gained.iter().any(|gain| gain.loser == loser && is_in_memory(gain));
        let takes = matches!(&state.pending, Some(Pending::Gains { loser: link, .. }) if link.group == loser);
        // Two that are left over, each with a takeover of the other begun, would keep each other for ever.
        let is_over = self.state.dismissed
            && (self.state.applied >= self.state.decided).or_bug(Bug::LeftoversKeepEachOther, || false);
        forgot || took || takes && !is_over
    }

    /// When something must happen although nothing is heard.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let role = match &self.role {
            Role::Follower(follower) => {
                let stands = self.state.votes().then_some(follower.election_at);
                Some(stands.map_or(self.state.ask_at, |at| at.min(self.state.ask_at)))
            }
            Role::Candidate(candidate) => Some(candidate.deadline.min(self.state.ask_at)),
            Role::Leader(leader) => Some(leader.deadline(&self.state)),
            Role::Retired(retired) => Some(retired.ask_at),
            Role::Merged(_) => Some(self.state.ask_at),
        };
        let fetch = self.state.fetch.as_ref().map(|fetch| fetch.deadline);
        let stalled = self.state.stalled.filter(|_| self.state.fetch.is_none()).map(|(_, until)| until);
        let recovery = self.state.recovery.as_ref().map(Recovery::deadline);
        let handed = self.state.handed_over.map(|handed| handed.deadline);
        role.into_iter()
            .chain(fetch)
            .chain(stalled)
            .chain(recovery)
            .chain(handed)
            .chain(self.state.member_reads.deadline())
            .min()
    }

    /// Something that a deadline announced may be due.
    pub(crate) fn on_tick(&mut self, cx: &mut Context<'_>) {
        self.state.tick_fetch(cx);
        self.tick_stalled(cx);
        self.tick_membership(cx);
        self.tick_recovery(cx);
        if self.state.handed_over.is_some_and(|handed| cx.now.instant >= handed.deadline) {
            self.state.conclude_hand_over(None, cx);
        }
        match &self.role {
            Role::Follower(_) => self.tick_follower(cx),
            Role::Candidate(candidate) if cx.now.instant >= candidate.deadline => self.end_candidacy(cx),
            Role::Candidate(_) => {}
            Role::Leader(_) => self.tick_leader(cx),
            Role::Retired(_) => self.tick_retired(cx),
            Role::Merged(_) => {}
        }
    }

    /// Ends a burst of inputs: proposes what waits, sends what is due, tells the disk what changed.
    pub(crate) fn flush(&mut self, cx: &mut Context<'_>) {
        if self.state.gone {
            // Its tombstone is the last that the log takes of it.
            return;
        }
        if let Some(how) = self.leading().and_then(|leading| leading.flush_leader(cx)) {
            self.resign(how, cx);
        }
        self.flush_member_reads(cx);
        self.state.flush_hard(cx);
        self.state.flush_owed(cx);
        // Before anything leaves that shows a slot as decided, readers beside the loop must wait for that slot.
        if !planted::on(Bug::FloorNotRaised) {
            self.state.word.raise_floor(self.state.decided);
        }
    }

    /// Where a client should ask instead.
    pub(crate) fn refused_not_leader(&self) -> Refused {
        let named = self.followed_leader().and_then(|name| {
            let member = self.state.configuration.as_ref()?.member(name.node)?;
            Some((name.node, member.address.clone()))
        });
        Refused::NotLeader { leader: named }
    }

    /// Some promises wait for the disk; it has everything up to `write`.
    pub(crate) fn on_synced(&mut self, write: WriteId, cx: &mut Context<'_>) {
        while let Some((first, _)) = self.state.unsynced.front() {
            if *first > write {
                break;
            }
            if let Some((_, unsynced)) = self.state.unsynced.pop_front() {
                self.on_durable(unsynced, cx);
            }
        }
    }
}

impl ReplicaState {
    /// The store may hold more than the log: entries decided elsewhere were applied and flushed, then the log lost its unsynced
    /// end. What it lacks up to the applied slot is never written again, and what it has above its decided mark may be what
    /// was accepted there before; so the log begins after the applied slot.
    fn close_gap(&mut self, cx: &mut Context<'_>) {
        // Only the end can be missing, so the last one speaks for all.
        let held = self.applied <= self.log.truncated() || self.log.get(self.applied).is_some();
        let unsure = (self.decided_on_disk < self.applied).or_bug(Bug::UnsureLogKept, || false);
        if !held || unsure {
            let through = self.applied;
            self.log.truncate(through);
            cx.write(Write::Truncate { group: self.name.group, through });
        }
    }

    /// The name of another member of this group, if `node` is one in the newest known configuration.
    pub(crate) fn member_name(&self, node: NodeId) -> Option<ReplicaName> {
        let member = self.configuration.as_ref()?.member(node)?;
        Some(ReplicaName { group: self.name.group, node, incarnation: member.incarnation })
    }

    /// Whether this very replica votes in the newest known configuration.
    pub(crate) fn votes(&self) -> bool {
        self.configuration.as_ref().is_some_and(|configuration| configuration.is_voter(self.name))
    }

    /// Whether it knows of a set of members that it is not in.
    pub(crate) fn is_no_member(&self) -> bool {
        self.configuration.as_ref().is_some_and(|known| !known.has(self.name))
    }

    /// The other members of the newest known configuration.
    pub(crate) fn others(&self) -> Vec<ReplicaName> {
        let Some(configuration) = &self.configuration else { return Vec::new() };
        let name = self.name;
        configuration
            .members
            .iter()
            .filter(|member| member.node != name.node)
            .map(|member| ReplicaName { group: name.group, node: member.node, incarnation: member.incarnation })
            .collect()
    }

    /// Those of them that a leader leads: in a recovery, not those that are lost.
    pub(crate) fn followers(&self) -> Vec<ReplicaName> {
        let mut others = self.others();
        if let (Some(recovery), Some(configuration)) = (&self.recovery, &self.configuration) {
            others.retain(|other| configuration.member(other.node).is_some_and(|member| !recovery.has_lost(member)));
        }
        others
    }

    /// Says something to another replica.
    pub(crate) fn send(&self, to: ReplicaName, message: Message, cx: &mut Context<'_>) {
        let address = self
            .configuration
            .as_ref()
            .and_then(|configuration| configuration.member(to.node))
            .map(|m| m.address.clone());
        self.send_to((to, address), message, cx);
    }

    /// The same to one whose address is known otherwise.
    pub(crate) fn send_to(&self, (to, address): (ReplicaName, Option<String>), message: Message, cx: &mut Context<'_>) {
        let bulk = match &message {
            Message::SnapshotChunk { .. } | Message::Decided { .. } => true,
            Message::PreVote { .. }
            | Message::PreVoted { .. }
            | Message::Prepare { .. }
            | Message::Promise { .. }
            | Message::Refuse { .. }
            | Message::Accept { .. }
            | Message::Accepted { .. }
            | Message::CatchUp { .. }
            | Message::Truncated { .. }
            | Message::SnapshotPull { .. }
            | Message::HandOver { .. }
            | Message::AskMembership { .. }
            | Message::Membership { .. }
            | Message::ReadAsk { .. }
            | Message::ReadVouch { .. }
            | Message::Merged { .. } => false,
        };
        let envelope = Envelope { from: self.name, to, message };
        let message = PeerMessage::Replica { envelope };
        cx.effects.messages.push(Outgoing { to: to.node, address, bulk, message });
    }

    fn adopt_configuration(&mut self, configuration: Configuration, slot: Slot) {
        let newer = self.configuration.as_ref().is_none_or(|known| known.version < configuration.version);
        if newer {
            self.configuration = Some(configuration);
            (self.configuration_slot, self.configuration_entry) = (slot, slot);
        }
    }

    /// The machine is durable up to `slot`: the log below may go, but for a tail that helps others.
    pub(crate) fn on_flushed(&mut self, slot: Slot, cx: &mut Context<'_>) {
        self.flushed = self.flushed.max(slot.min(self.applied));
        self.truncate(cx);
    }

    pub(crate) fn truncate(&mut self, cx: &mut Context<'_>) {
        let few = Slot(self.decided.0.saturating_sub(cx.config.log_retain_slots));
        // For want of room those that lag for long do without it. They take snapshots, if their disks have more.
        let most = if cx.short { SHORT_RETAIN_BYTES } else { usize::MAX };
        let kept = few.max(self.log.beyond(cx.config.log_retain_bytes.min(most)));
        let kept = kept.or_bug(Bug::ShortKeepsNothing, || if cx.short { self.flushed } else { kept });
        let mut through = self.flushed.min(kept);
        self.pins.retain(|_, (_, until)| (cx.now.instant < *until).or_bug(Bug::LogCutBehindSnapshot, || false));
        through = self.pins.values().map(|(slot, _)| *slot).fold(through, Slot::min);
        if through > self.log.truncated() {
            self.log.truncate(through);
            cx.write(Write::Truncate { group: self.name.group, through });
        }
    }

    /// How far this replica has applied for good: what it took over from others, and its store does not hold durably, it could
    /// assemble again from the loser's replica beside it, whose disk knows that the seal is decided.
    pub(crate) fn assembled_through(&self, cx: &Context<'_>) -> Slot {
        let Some(report) = &self.report else { return Slot(0) };
        let gained = &report.state.gained;
        if planted::on(Bug::AssembledInMemory) {
            return self.applied;
        }
        let forgotten = gained.len() >= MAX_GAINED && gained[0].at > self.flushed;
        let safe = |gain: &Gain| {
            let marked = self.decided_on_disk >= gain.at;
            gain.at <= self.flushed
                || marked
                    && cx
                        .beside
                        .get(&gain.loser)
                        .is_some_and(|loser| !loser.state.gone && loser.state.decided_on_disk >= gain.seal)
        };
        // Nor counts what may have to be decided again, by members that are gone by then.
        let known = self.is_configured_for_good().or_bug(Bug::ChangeDoneUntold, || true);
        let applied = if known { self.applied } else { self.applied.min(Slot(self.configuration_slot.0 - 1)) };
        // Nor a split that a crash would take back: boundaries move on the strength of it.
        let durable = self.decided_on_disk.max(self.flushed).max(Slot(1));
        let is_unsure = (report.state.reshaped > durable).or_bug(Bug::SplitToldUnsynced, || false);
        let applied = if is_unsure { applied.min(durable) } else { applied };
        match gained.iter().find(|gain| !safe(gain)) {
            _ if forgotten => applied.min(self.flushed),
            Some(gain) => applied.min(Slot(gain.at.0 - 1)),
            None => applied,
        }
    }

    /// Whether the machine is on its way to where it may have been before the process started. One that stands still is not: what it
    /// waits for was never here, unless somebody else is on the way there. Nor is one that is still to be born, of whoever is.
    fn is_unreplayed(&self) -> bool {
        let moves = self.report.is_some() && self.stalled.is_none();
        moves && (self.applied < self.replays_through).or_bug(Bug::ForgottenUnreplayed, || false)
    }

    /// Whether something here could not be made again, should the process die, without this replica: groups that were born of
    /// it, and gainers beside it. Of what has yet to be replayed nobody can tell.
    pub(crate) fn is_needed_here(&self, cx: &Context<'_>) -> bool {
        let reshaped = self.report.as_ref().map(|report| report.state.reshaped).unwrap_or_default();
        let bore = (self.flushed < reshaped).or_bug(Bug::ParentForgottenUnflushed, || false);
        let parted =
            |gainer: &Replica| gainer.may_be_made_of(self.name.group, cx).or_bug(Bug::AssembledInMemory, || false);
        // What was handed to the machine may bear or part as well.
        let works = self.report.is_some() && self.stalled.is_none() && self.applied < self.handed;
        let works = works.or_bug(Bug::ForgottenUnreplayed, || false);
        bore || works || self.awaits_replay(cx) || cx.beside.values().any(|gainer| parted(gainer))
    }

    /// Whether some machine here is on its way to where it may have been before the process started.
    pub(crate) fn awaits_replay(&self, cx: &Context<'_>) -> bool {
        self.is_unreplayed() || cx.beside.values().any(|other| other.state.is_unreplayed())
    }

    /// Whether the group has come to rest: then the decided mark goes to disk, too. Should all members die before that, one whose store was
    /// ahead of the mark would have to cut from its log what the others may still need.
    pub(crate) fn note_rest(&mut self, cx: &Context<'_>) {
        let quiet = cx.now.instant.since(self.entered_at) >= cx.config.heartbeat;
        let all = self.decided == self.cursor.through && self.hard.decided < self.decided;
        self.rests |= quiet && all;
    }

    /// A changed promise goes to disk at once; a changed decided mark rides along.
    fn flush_hard(&mut self, cx: &mut Context<'_>) {
        // The mark never goes back: a replica that is still to be born again has its log, and knows how much of it is decided.
        let known = self.hard.decided.or_bug(Bug::DecidedMarkFalls, || Slot(0));
        let decided = self.decided.max(known);
        let state = HardState { promised: self.promised, decided, led_round: self.hard.led_round };
        let promised = state.promised != self.hard.promised;
        let rides = !cx.effects.writes.is_empty() && state.decided > self.hard.decided;
        let lags = state.decided.0 > self.hard.decided.0 + 64;
        let awaited = cx.effects.writes.is_empty() && self.waits_for(cx.write);
        // Others wait for news of a configuration that is decided here for good.
        let configured = self.hard.decided < self.configuration_slot && self.configuration_slot <= state.decided;
        // What was sealed, taken over or given to a child must be known to be, for this node to make it again after a crash:
        // others may not be able to help.
        let seal = self.report.as_ref().and_then(|report| report.state.pending.as_ref()).and_then(Pending::seal);
        let reshaped = self.report.as_ref().map(|report| report.state.reshaped);
        let moved =
            |slot: Slot| self.hard.decided < slot && (slot <= state.decided).or_bug(Bug::AssembledInMemory, || false);
        let sealed = seal.into_iter().chain(reshaped).any(moved);
        // After a restart only what the mark covers is known to be the decided entries.
        let flushed = self.hard.decided < self.flushed;
        let rests = std::mem::take(&mut self.rests) && self.hard.decided < state.decided;
        let needed = promised || awaited || configured || flushed || sealed || rests;
        if needed || rides || lags {
            cx.effects.presses |= needed;
            if state.decided > self.hard.decided {
                self.unsynced.push_back((cx.write, Unsynced::Decided(state.decided)));
            }
            self.hard = state;
            cx.write(Write::Hard { group: self.name.group, state });
        }
    }

    /// Has old entries read back from the disk, for a member that lags. Only up to the decided mark on disk: above it the disk
    /// may still hold what was accepted before.
    pub(crate) fn read_log(&self, to: ReplicaName, first: Slot, cx: &mut Context<'_>) {
        let last = self.decided.min(self.decided_on_disk).or_bug(Bug::LogReadPastMark, || self.decided);
        let (group, bytes) = (self.name.group, cx.config.message_bytes);
        cx.effects.log_reads.push(LogRead { group, to, first, last, bytes });
    }

    /// Brings the decided mark on disk up to date, for a process about to end.
    pub(crate) fn settle(&mut self, cx: &mut Context<'_>) {
        if self.hard.decided < self.decided && !self.gone {
            self.hard = HardState { decided: self.decided, ..self.hard };
            self.unsynced.push_back((cx.write, Unsynced::Decided(self.decided)));
            cx.write(Write::Hard { group: self.name.group, state: self.hard });
        }
    }

    /// Remembers on disk that a lease of this length was granted. True if it must not be told yet: another replica here may have
    /// had it written a moment ago.
    pub(crate) fn remember_lease(nanos: u64, cx: &mut Context<'_>) -> bool {
        let longer = nanos > cx.record.longest_lease_nanos;
        if longer {
            cx.record.longest_lease_nanos = nanos;
            let record = cx.record.clone();
            cx.write(Write::Node { record });
        }
        (nanos > cx.lease_on_disk).or_bug(Bug::LeaseToldUnsynced, || longer)
    }
}
