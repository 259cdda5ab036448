//! Coalesced heartbeats: one message between two nodes replaces the heartbeats of their idle groups.
//!
//! ```text
//! leaders' node                                          followers' node
//!   | HeartbeatSet([(group, incarnation, ballot), …]) ---> |  checks that each group has fsynced that promise
//!   | <----------------- HeartbeatSetAck(7, without …) --- |  assigns generation 7 to the set
//!   | NodeHeartbeat(7, send time, lease) ----------------> |  acts as an empty Accept for each group
//!   | <--------- NodeHeartbeatAck(7, send time, lease) --- |  acts as an Accepted from each group
//!   | <------------------------ HeartbeatSetDropped(7) --- |  after a restart, or a promise to another ballot
//! ```
//!
//! Each group still grants and counts its own lease, by the rules of [`crate::paxos`].
//!
//! A generation identifies an immutable set. The receiver assigns it, so a duplicated proposal cannot change a set that
//! is in use. If any group no longer matches, either node drops the whole set. The groups then send their own
//! heartbeats until a new set is agreed.
//!
//! A leader omits its own heartbeat to a member that has applied the whole log and acknowledges node heartbeats. It
//! sends entries as usual, so a group in a set may be busy. `heartbeats/read_rounds.rs` uses the same messages for
//! reads.

mod read_rounds;

use crate::codec_struct;
use crate::config::{Config, ReadMode};
use crate::durable::NodeRecord;
use crate::effects::{Effects, Outgoing};
use crate::message::PeerMessage;
use crate::node::Node;
use crate::paxos::leader::{Activity, Leader, Leading, Peer};
use crate::planted::{self, Bug, OrBug};
use crate::replica::{Context, Replica, ReplicaState, Role};
use crate::time::{Instant, Now, nanos};
use crate::types::{Ballot, GroupId, Incarnation, NodeId, ReplicaName};
use read_rounds::{ReadBeats, is_read_stamp, periodic_stamp};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The minimum size of a heartbeat set. A smaller set would save no messages.
const FEWEST: usize = 2;

/// The number of heartbeat intervals between two searches for idle groups.
const LOOK_EVERY: u32 = 10;

/// The number of heartbeat intervals for which an acknowledgement suppresses a group's own heartbeat.
const SPARED_FOR: u32 = 3;

/// Returns the time for which an acknowledgement suppresses a group's own heartbeat. If node heartbeats stop, the
/// group's own must resume before the election timeout.
fn spared_for(config: &Config) -> Duration {
    let most = (config.election_min / 2).or_bug(Bug::CoverSparesTooLong, || Duration::MAX);
    (config.heartbeat * SPARED_FOR).min(most)
}

/// A group in a heartbeat set.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Covered {
    /// The group's id.
    pub group: GroupId,
    /// The incarnation of the follower.
    pub incarnation: Incarnation,
    /// The ballot of the leader.
    pub ballot: Ballot,
}

codec_struct!(Covered { group, incarnation, ballot });

/// The fields of a node heartbeat, which acts as an empty `Accept` for every group in a set.
pub(crate) struct Beat {
    pub(crate) generation: u64,
    pub(crate) stamp: Instant,
    pub(crate) lease_nanos: u64,
    pub(crate) vouches: u64,
    pub(crate) except: Vec<GroupId>,
}

/// The fields of a node heartbeat's acknowledgement, which acts as an `Accepted` from every group in a set.
pub(crate) struct Beaten {
    pub(crate) generation: u64,
    pub(crate) stamp: Instant,
    pub(crate) lease_nanos: u64,
    pub(crate) ask: u64,
}

/// A heartbeat set of groups that this node leads, towards one peer.
#[derive(Debug)]
struct Given {
    proposal: u64,
    /// The peer's id for the set, once the peer has agreed.
    generation: Option<u64>,
    groups: BTreeSet<Covered>,
    beat_at: Instant,
    /// The peer's latest freshness request.
    ask: u64,
    asked_at: Instant,
    /// The newest send time that the peer has echoed.
    echoed: Instant,
    reads: ReadBeats,
}

impl Given {
    /// Returns the freshness request that the next heartbeat may answer; zero for none. Without leases, the peer must
    /// first have acknowledged a heartbeat sent after the request.
    fn vouches(&self, config: &Config) -> u64 {
        let may = config.read_mode == ReadMode::Lease || self.echoed > self.asked_at;
        if may { self.ask } else { 0 }
    }
}

/// A heartbeat set of groups that one peer leads.
#[derive(Debug)]
struct Held {
    proposal: u64,
    generation: u64,
    groups: Vec<Covered>,
    /// The open freshness request, and the time of its creation.
    asked: (u64, Instant),
    /// The time at which all groups were last found to follow the peer; `None` after any local promise.
    checked_at: Option<Instant>,
}

/// All heartbeat sets of a node.
#[derive(Debug, Default)]
pub(crate) struct Covers {
    given: BTreeMap<NodeId, Given>,
    held: BTreeMap<NodeId, Held>,
    /// The peers for which groups wait to start a batched ReadIndex round.
    awaited: BTreeSet<NodeId>,
    /// The count of unique numbers that this process has issued.
    numbers: u64,
    look_at: Instant,
}

impl Covers {
    /// Returns the time of the next node heartbeat or search for idle groups.
    pub(crate) fn deadline(&self) -> Instant {
        let beats = self.given.values().filter(|given| given.generation.is_some()).map(|given| given.beat_at);
        beats.fold(self.look_at, Instant::min)
    }
}

impl Node {
    /// Returns the next timer for coalesced heartbeats, if this node leads enough groups to use them.
    pub(crate) fn covers_deadline(&self) -> Option<Instant> {
        (self.config.covers && self.index.led.len() >= FEWEST).then(|| self.covers.deadline())
    }

    /// Sends the node heartbeats that are due, and periodically updates the sets.
    pub(crate) fn tick_covers(&mut self, now: Now, effects: &mut Effects) {
        if self.covers_deadline().is_none_or(|at| now.instant < at) {
            return;
        }
        let mut replicas = std::mem::take(&mut self.replicas);
        let mut covers = std::mem::take(&mut self.covers);
        let mut cx = self.context(now, effects);
        covers.beat(&mut replicas, &mut cx);
        if now.instant >= covers.look_at {
            covers.look_at = now.instant.after(cx.config.heartbeat * LOOK_EVERY);
            covers.look(&replicas, &mut cx);
        }
        self.covers = covers;
        self.replicas = replicas;
    }

    /// Accepts a peer's proposed heartbeat set, without the groups that do not follow that peer.
    pub(crate) fn on_cover(
        &mut self,
        now: Now,
        from: NodeId,
        proposal: u64,
        groups: Vec<Covered>,
        effects: &mut Effects,
    ) {
        let known = self.covers.held.get(&from).map_or(0, |held| held.proposal);
        if proposal < known || groups.len() > self.config.max_replicas {
            return;
        }
        let follows =
            |covered: &Covered| self.replicas.get(&covered.group).is_some_and(|replica| replica.follows(from, covered));
        let (groups, without): (Vec<Covered>, Vec<Covered>) = groups.into_iter().partition(follows);
        let without = without.into_iter().map(|covered| covered.group).collect();
        let generation = self.covers.number(&self.record);
        let asked = self.covers.next_ask(&self.record, now.instant);
        let generation = generation.or_bug(Bug::CoverNamedByProposal, || proposal);
        self.covers.held.insert(from, Held { proposal, generation, groups, asked, checked_at: None });
        say(effects, from, PeerMessage::Covered { proposal, generation, without });
    }

    /// Activates a heartbeat set that the peer has accepted.
    pub(crate) fn on_covered(
        &mut self,
        now: Now,
        from: NodeId,
        (proposal, generation): (u64, u64),
        without: &[GroupId],
    ) {
        let given = self.covers.given.get_mut(&from);
        let Some(given) = given.filter(|given| given.proposal == proposal && given.generation.is_none()) else {
            return;
        };
        given.groups.retain(|covered| !without.contains(&covered.group));
        given.generation = Some(generation);
        given.beat_at = now.instant;
    }

    /// Delivers a node heartbeat to every group in its set, and acknowledges it or drops the set.
    pub(crate) fn on_beat(&mut self, now: Now, from: NodeId, beat: &Beat, effects: &mut Effects) {
        if self.answer_read_beat(now, from, beat, effects) {
            return;
        }
        // A lease above the persisted maximum needs an fsync, which only a group's own heartbeat can wait for.
        let leased = beat.lease_nanos <= self.lease_on_disk.min(nanos(self.config.lease_limit));
        let known = self.covers.held.get(&from).is_some_and(|held| held.generation == beat.generation);
        let held = if known { self.covers.held.remove(&from) } else { None };
        let mut replicas = std::mem::take(&mut self.replicas);
        let mut cx = self.context(now, effects);
        let heard = held.filter(|held| {
            let fresh = (beat.vouches == held.asked.0).then_some(held.asked.1);
            leased
                && held.groups.iter().all(|covered| {
                    let fresh = fresh.filter(|_| beat.except.binary_search(&covered.group).is_err());
                    let replica = replicas.get_mut(&covered.group);
                    replica.is_some_and(|replica| replica.on_beat(from, covered, beat, fresh, &mut cx))
                })
        });
        self.replicas = replicas;
        self.touch_resting(heard.iter().flat_map(|held| &held.groups));
        let (generation, stamp, lease_nanos) = (beat.generation, beat.stamp, beat.lease_nanos);
        let answer = match heard {
            Some(mut held) => {
                if beat.vouches == held.asked.0 {
                    held.asked = self.covers.next_ask(&self.record, now.instant);
                }
                let ask = held.asked.0;
                held.checked_at = Some(now.instant);
                self.covers.held.insert(from, held);
                PeerMessage::Beaten { generation, stamp, lease_nanos, ask }
            }
            None => PeerMessage::Uncovered { generation },
        };
        say(effects, from, answer);
    }

    /// Delivers the acknowledgement of a node heartbeat to the leader of every group in its set.
    pub(crate) fn on_beaten(&mut self, now: Now, from: NodeId, beaten: &Beaten, effects: &mut Effects) {
        let known = self.covers.given.get(&from).is_some_and(|given| given.generation == Some(beaten.generation));
        if !known {
            return;
        }
        if is_read_stamp(beaten.stamp) {
            self.on_read_beaten(now, from, beaten.stamp, effects);
            if !planted::on(Bug::ReadBeatConfirmsAll) {
                return;
            }
        }
        let Some(mut given) = self.covers.given.remove(&from) else { return };
        given.echoed = beaten.stamp;
        if given.ask != beaten.ask {
            (given.ask, given.asked_at) = (beaten.ask, now.instant);
        }
        let mut replicas = std::mem::take(&mut self.replicas);
        let mut cx = self.context(now, effects);
        for covered in &given.groups {
            if let Some(replica) = replicas.get_mut(&covered.group) {
                replica.if_leading(|leading| leading.on_beaten(from, covered, beaten, &mut cx));
            }
        }
        self.replicas = replicas;
        self.touch_resting(given.groups.iter());
        self.covers.given.insert(from, given);
    }

    /// Schedules a flush for the groups that have become idle and must persist their decided slot.
    fn touch_resting<'a>(&mut self, covered: impl Iterator<Item = &'a Covered>) {
        let rests = |covered: &&Covered| self.replicas.get(&covered.group).is_some_and(|replica| replica.state.rests);
        let resting: Vec<GroupId> = covered.filter(rests).map(|covered| covered.group).collect();
        self.touched.extend(resting);
    }

    /// Discards a heartbeat set that the peer has dropped.
    pub(crate) fn on_uncovered(&mut self, from: NodeId, generation: u64) {
        if self.covers.given.get(&from).is_some_and(|given| given.generation == Some(generation)) {
            self.covers.given.remove(&from);
        }
    }
}

impl Covers {
    /// Returns a number that is unique for this node, even across restarts.
    fn number(&mut self, record: &NodeRecord) -> u64 {
        self.numbers += 1;
        record.numbers_after() + self.numbers
    }

    fn next_ask(&mut self, record: &NodeRecord, now: Instant) -> (u64, Instant) {
        (self.number(record), now)
    }

    fn beat(&mut self, replicas: &mut BTreeMap<GroupId, Box<Replica>>, cx: &mut Context<'_>) {
        let (now, stamp) = (cx.now.instant, periodic_stamp(cx.now.instant));
        if cx.disk_stalled {
            self.given.clear();
        }
        let due = |given: &Given| given.generation.is_some() && given.beat_at <= now;
        let nodes: Vec<NodeId> = self.given.iter().filter(|(_, given)| due(given)).map(|(node, _)| *node).collect();
        for node in nodes {
            let Some(given) = self.given.get_mut(&node) else { continue };
            let Some(generation) = given.generation else { continue };
            let (vouches, asked_at) = (given.vouches(cx.config), given.asked_at);
            let mut except = Vec::new();
            let holds = given.groups.iter().all(|covered| {
                let Some(mut leading) = replicas.get_mut(&covered.group).and_then(|replica| replica.leading()) else {
                    return false;
                };
                if vouches != 0 && !leading.vouches(node, generation, asked_at, cx) {
                    except.push(covered.group);
                }
                leading.beats(node, covered, stamp)
            });
            if holds {
                given.beat_at = now.after(cx.config.heartbeat);
                let lease_nanos = if cx.config.read_mode == ReadMode::Lease { nanos(cx.config.lease) } else { 0 };
                say(cx.effects, node, PeerMessage::Beat { generation, stamp, lease_nanos, vouches, except });
            } else {
                self.given.remove(&node);
                self.look_at = now;
            }
        }
    }

    /// Proposes a new heartbeat set to each peer whose eligible groups have changed.
    fn look(&mut self, replicas: &BTreeMap<GroupId, Box<Replica>>, cx: &mut Context<'_>) {
        if cx.disk_stalled {
            self.given.clear();
            return;
        }
        let mut wanted: BTreeMap<NodeId, BTreeSet<Covered>> = BTreeMap::new();
        for replica in replicas.values() {
            let Some(leader) = replica.as_leader() else { continue };
            for peer in leader.peers.values() {
                let incarnation = peer.name.incarnation;
                let covered = Covered { group: replica.state.name.group, incarnation, ballot: leader.ballot };
                let given = self.given.get(&peer.name.node).is_some_and(|given| given.groups.contains(&covered));
                if given || leader.is_idle(&replica.state, peer, cx) {
                    wanted.entry(peer.name.node).or_default().insert(covered);
                }
            }
        }
        self.given.retain(|node, _| wanted.get(node).is_some_and(|groups| groups.len() >= FEWEST));
        for (node, groups) in wanted {
            let known = self.given.get(&node).is_some_and(|given| given.generation.is_some() && given.groups == groups);
            if known || groups.len() < FEWEST {
                continue;
            }
            let proposal = self.number(cx.record);
            let list = groups.iter().copied().collect();
            let (now, none) = (cx.now.instant, Instant(0));
            let given = Given {
                proposal,
                generation: None,
                groups,
                beat_at: now,
                ask: 0,
                asked_at: none,
                echoed: none,
                reads: ReadBeats::default(),
            };
            self.given.insert(node, given);
            say(cx.effects, node, PeerMessage::Cover { proposal, groups: list });
        }
    }
}

fn say(effects: &mut Effects, to: NodeId, message: PeerMessage) {
    effects.messages.push(Outgoing { to, address: None, bulk: false, message });
}

impl Replica {
    /// Returns true if this replica follows `from` in the given ballot, and that promise is fsynced.
    fn follows(&self, from: NodeId, covered: &Covered) -> bool {
        let Role::Follower(follower) = &self.role else { return false };
        let leader = ReplicaName { node: from, incarnation: covered.ballot.incarnation, ..self.state.name };
        let durable = self.state.cursor.ballot == covered.ballot && self.state.cursor.durable.is_some();
        let named = self.state.name.incarnation == covered.incarnation && covered.ballot.node == from;
        named && self.state.promised == covered.ballot && durable && follower.leader == Some(leader)
    }

    /// Handles a node heartbeat like an empty `Accept`. `fresh` is the time of the freshness request that it answers.
    /// Returns false if the heartbeat is not valid for this replica.
    fn on_beat(
        &mut self,
        from: NodeId,
        covered: &Covered,
        beat: &Beat,
        fresh: Option<Instant>,
        cx: &mut Context<'_>,
    ) -> bool {
        if self.state.gone || !self.follows(from, covered) {
            return false;
        }
        let leader = ReplicaName { node: from, incarnation: covered.ballot.incarnation, ..self.state.name };
        self.follow(leader, cx);
        if let Some(at) = fresh {
            // The leader relies on an earlier report. After a restart, those entries may need to be applied again.
            self.state.freshness.note(self.state.heard_decided.max(self.state.decided), at);
            self.state.settle_freshness();
            if planted::on(Bug::FreshBeforeReplay) {
                self.state.word.set_fresh(at);
            }
        }
        self.state.note_rest(cx);
        !self.state.grant_lease(covered.ballot, beat.stamp, beat.lease_nanos, cx)
    }
}

impl Leading<'_> {
    /// Returns true if a node heartbeat may stand for this group, and records its send time as the leader's.
    fn beats(&mut self, node: NodeId, covered: &Covered, stamp: Instant) -> bool {
        let peer = self.leader.peers.get(&node).is_some_and(|peer| peer.name.incarnation == covered.incarnation);
        let leads = self.leader.ballot == covered.ballot
            && !self.is_busy_with(&[Activity::LeaderTransfer])
            && self.leader.leases;
        if leads && peer {
            self.leader.last_stamp = self.leader.last_stamp.max(stamp);
        }
        leads && peer
    }

    /// Returns true if the member has applied every acknowledged write ([`crate::paxos::freshness`]).
    fn vouches(&self, node: NodeId, generation: u64, asked_at: Instant, cx: &Context<'_>) -> bool {
        let holds = self
            .leader
            .peers
            .get(&node)
            .is_some_and(|peer| peer.gave(generation) && peer.applied >= self.state.decided);
        holds && self.may_vouch(asked_at, cx)
    }

    /// Handles the acknowledgement of a node heartbeat like an `Accepted` without a new slot.
    fn on_beaten(&mut self, from: NodeId, covered: &Covered, beaten: &Beaten, cx: &mut Context<'_>) {
        let name = ReplicaName { group: covered.group, node: from, incarnation: covered.incarnation };
        if self.leader.ballot != covered.ballot || self.leader.peers.get(&from).is_none_or(|peer| peer.name != name) {
            return;
        }
        self.leader.granted(from, beaten.stamp, beaten.lease_nanos, cx);
        if let Some(peer) = self.leader.peers.get_mut(&from).filter(|peer| peer.gave(beaten.generation)) {
            peer.spared_until = cx.now.instant.after(spared_for(cx.config));
        }
        // A group whose keys have a TTL needs its own timer ticks.
        let expires = self.state.report.as_ref().is_some_and(|report| report.next_expiry.is_some());
        // A group with unapplied entries needs ticks too, to detect a hung state machine.
        let decided = self.state.decided == self.state.cursor.through && self.state.applied >= self.state.handed;
        let spared = self.leader.peers.values().all(|peer| peer.is_spared(self.state.decided, cx.now.instant));
        if spared && decided && !expires && self.leader.is_quiet_but_for_reads(self.state) && !self.leader.has_readers()
        {
            let until = self.leader.peers.values().map(|peer| peer.spared_until).min();
            self.leader.heartbeat_at =
                until.map_or(self.leader.heartbeat_at, |until| until.max(self.leader.heartbeat_at));
        }
        self.state.note_rest(cx);
        self.renew_own_grant(cx);
        self.publish(cx);
        if cx.config.read_mode == ReadMode::Quorum {
            self.vouch_for_itself(cx);
        }
    }
}

impl Peer {
    fn holds_all(&self, decided: crate::types::Slot) -> bool {
        self.through >= decided && self.next > decided && self.applied >= decided
    }

    /// Returns true if node heartbeats make the group's own heartbeat to this member redundant.
    pub(crate) fn is_spared(&self, decided: crate::types::Slot, now: Instant) -> bool {
        now < self.spared_until && self.holds_all(decided)
    }
}

impl Leader {
    /// Returns true if the member needs nothing but heartbeats.
    fn is_idle(&self, state: &ReplicaState, peer: &Peer, cx: &Context<'_>) -> bool {
        let settled = self.is_quiet_but_for_reads(state)
            && !self.is_busy_with(state, &[Activity::Barrier])
            && state.decided == state.cursor.through;
        let answers = match cx.config.read_mode {
            ReadMode::Lease => peer.granted_until > cx.now.instant,
            ReadMode::Quorum => cx.now.instant.since(peer.answered_at) < spared_for(cx.config),
        };
        settled && answers && peer.holds_all(state.decided)
    }
}
