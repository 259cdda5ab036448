//! One node: all its replicas, its own record, and the one place where inputs come in and effects go out.
//!
//! The shell's loop is: take every input that waits, [`Node::step`] each, then [`Node::flush`] once, then carry out the
//! effects. What one burst brought in shares entries, messages and the sync.

mod delivery;
mod index;
mod lifecycle;
mod log_writes;
mod peers;
mod start;
mod status;

pub use status::ReplicaStatus;

use crate::bootstrap::{Birth, Origin};
use crate::config::Config;
use crate::durable::{Merger, NodeRecord, PeerRecord, Tombstones, Write};
use crate::effects::{Effects, Refused, Reply};
use crate::entry::Room;
use crate::heartbeats::Covers;
use crate::input::{Input, MachineReport};
use crate::ops::Pending;
use crate::ops::neighbour_probes::Looking;
use crate::paxos::leader::Leading;
use crate::planted::{Bug, OrBug};
use crate::policy::GroupLoad;
use crate::replica::{Context, Replica, Role};
use crate::rng::Rng;
use crate::time::{Instant, Now};
use crate::types::{ClusterId, FeatureLevel, GroupId, NodeId, ReplicaName, RequestId, Slot, WriteId};
use index::Index;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Why a node cannot start from what its disk holds.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecoverError {
    /// It was refused as rolled back, cloned or condemned in an earlier life.
    #[error(
        "this node gave up its id {0}: its disk was rolled back or cloned, or a group was recovered without it; start it on an \
         empty directory"
    )]
    GivenUp(NodeId),
    /// A later version of the program has raised a group's feature level.
    #[error("group {group} is at feature level {level} and this program knows {known}: run the newer version")]
    TooNew {
        /// The group.
        group: GroupId,
        /// Its level.
        level: FeatureLevel,
        /// The newest level this program understands.
        known: FeatureLevel,
    },
    /// Log and data store do not fit together: something that was on disk is gone.
    #[error("the data of group {group} is older than its log: applied {applied}, log begins after {truncated}")]
    Damaged {
        /// The group.
        group: GroupId,
        /// What its machine holds.
        applied: Slot,
        /// Where its log begins.
        truncated: Slot,
    },
}

/// What is fresh at every start.
#[derive(Clone, Debug)]
pub struct Boot {
    /// The id to take if the disk is empty.
    pub fresh_id: NodeId,
    /// A number nobody drew before.
    pub nonce: u64,
    /// Seeds everything that is left to chance.
    pub seed: u64,
    /// What the settings say about the beginning of the cluster.
    pub origin: Origin,
}

/// What must wait for the node's own record to be on disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AfterSync {
    /// The node may speak.
    Boot,
    /// The node's record tells of leases this long, in nanoseconds.
    Lease(u64),
    /// Bound itself: asks the others to.
    Bind,
    /// Bound itself at somebody's request.
    Bound(NodeId),
    /// Remembers whom nobody is to listen to, at an operator's request.
    Condemned(RequestId),
    /// Buried a replica: its data may go. Without the tombstone it would come back without them.
    Destroy(ReplicaName),
}

/// What the data store holds when a node starts.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Machines {
    /// The machines.
    pub live: Vec<(ReplicaName, MachineReport)>,
    /// Replicas whose machine was taken over by another group's.
    pub merged: Vec<(ReplicaName, Merger)>,
}

/// How many mergers one after the other are followed to find who has what a group had.
const MAX_MERGERS: usize = 64;

/// How many rounds of messages between two groups led here one burst may take: more than any exchange has that waits for no
/// log.
const MAX_LOOPS: usize = 8;

/// A batch that was handed to the disk.
#[derive(Clone, Copy, Debug)]
struct Outstanding {
    write: WriteId,
    since: Instant,
    bytes: usize,
}

/// A node.
#[derive(Debug)]
pub struct Node {
    pub(crate) config: Config,
    pub(crate) record: NodeRecord,
    pub(crate) nonce: u64,
    peers: BTreeMap<NodeId, PeerRecord>,
    /// Boxed, since each is taken out while it acts and many lie in one node of the tree.
    pub(crate) replicas: BTreeMap<GroupId, Box<Replica>>,
    tombstones: Tombstones,
    pub(crate) rng: Rng,
    pub(crate) birth: Birth,
    pub(crate) after_sync: VecDeque<(WriteId, AfterSync)>,
    pub(crate) next_write: WriteId,
    /// Batches handed to the disk.
    outstanding: VecDeque<Outstanding>,
    room: Room,
    /// A disk runs short: the logs keep little for those that lag.
    short: bool,
    /// See [`Input::Congested`].
    congested: bool,
    /// Bytes that replicas took for which there was no room.
    taken: usize,
    /// The record of this boot is on disk: the node may speak.
    booted: bool,
    /// The longest lease that the disk knows was granted, in nanoseconds.
    pub(crate) lease_on_disk: u64,
    /// What every node of the cluster understands, as far as is known.
    pub(crate) cluster_level: FeatureLevel,
    pub(crate) touched: BTreeSet<GroupId>,
    /// Replicas that are to come to be here, each with whom to ask.
    wanted: Vec<(ReplicaName, ReplicaName)>,
    looking: Looking,
    pub(crate) index: Index,
    pub(crate) covers: Covers,
    /// Groups that wait for news of their machine.
    eager: BTreeSet<GroupId>,
    /// Groups that were merged away here and whose logs are kept for others.
    merged: BTreeSet<GroupId>,
    /// The clocks of the step under way.
    pub(crate) now: Now,
}

impl Node {
    /// Its id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.record.node
    }

    /// Its own durable record.
    #[must_use]
    pub fn record(&self) -> &NodeRecord {
        &self.record
    }

    /// The cluster it belongs to, if any yet.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.record.cluster
    }

    /// Why no cluster comes to be, for a person; `None` if nothing is wrong.
    #[must_use]
    pub fn birth_problem(&self) -> Option<&str> {
        self.birth.problem()
    }

    /// The settings.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// How busy a group that is led here is, for its neighbours to hear.
    pub fn note_load(&mut self, group: GroupId, load: GroupLoad) {
        if let Some(leading) = self.replicas.get_mut(&group).and_then(|replica| replica.leading()) {
            leading.leader.operations.surroundings.note_load(load);
        }
    }

    /// Whether leaders here look for groups further ahead than their successor: only on a ring larger than what routes are
    /// otherwise known of.
    pub fn seek_far_links(&mut self, on: bool) {
        self.looking.far = on;
    }

    /// What every node of the cluster is known to understand. Groups led here go no further: their next member may be any node.
    pub fn note_cluster_level(&mut self, level: FeatureLevel) {
        self.cluster_level = level;
    }

    /// Whether the record of this start is on disk. Before that nobody may be told its number.
    #[must_use]
    pub fn is_recorded(&self) -> bool {
        self.booted
    }

    /// When [`Input::Tick`] is due although nothing else happens.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        if !self.booted || self.record.given_up {
            return None;
        }
        let replicas = self.index.deadlines.first().map(|(at, _)| *at);
        replicas.into_iter().chain(self.birth_deadline()).chain(self.covers_deadline()).min()
    }

    /// One thing happened.
    pub fn step(&mut self, now: Now, input: Input, effects: &mut Effects) {
        self.now = now;
        if self.record.given_up || !self.booted && from_outside(&input) {
            return refuse_request(&input, effects);
        }
        match input {
            Input::Tick => self.on_tick(now, effects),
            // A connection from before it was condemned: the shell ends it.
            Input::Message { from, .. } if self.is_condemned(from) => {}
            Input::Message { from, message } => self.on_message(now, from, message, effects),
            Input::Synced { write } => self.on_synced(now, write, effects),
            Input::Room { room } => {
                // What this burst wrote before was taken when there was room.
                effects.presses |= room < self.room && !effects.writes.is_empty();
                if room < self.room && room == Room::Reserve {
                    self.press_outstanding(effects);
                }
                self.room = room;
                self.look_for_reserve();
            }
            Input::Short { short } => {
                self.short = short;
                let groups: Vec<GroupId> = self.replicas.keys().copied().filter(|_| short).collect();
                for group in groups {
                    self.with(now, group, effects, |replica, cx| replica.state.truncate(cx));
                }
            }
            Input::Congested { congested } => self.congested = congested,
            Input::RolledBack { by: _ } => self.give_up(effects),
            Input::Answered { address, node, cluster } => self.on_answered(address, node, cluster, now, effects),
            Input::Propose { request, group, command } => {
                self.leader_request(now, group, request, effects, |leading, cx| {
                    leading.on_propose(request, command, cx)
                });
            }
            Input::Read { request, group } => {
                self.leader_request(now, group, request, effects, |leading, cx| leading.on_read(request, cx));
            }
            Input::MemberRead { request, group, reads } => {
                self.request(now, group, request, effects, |replica, cx| replica.on_member_read(request, reads, cx));
            }
            Input::ChangeMembers { request, group, add, remove, version } => {
                self.leader_request(now, group, request, effects, |leading, cx| {
                    leading.on_change_members(request, add, remove, version, cx);
                });
            }
            Input::HandOver { request, group, to } => {
                self.leader_request(now, group, request, effects, |leading, cx| {
                    leading.on_order_hand_over(request, to, cx)
                });
            }
            Input::Applied { group, report } | Input::Installed { group, report } if !self.is_own(group, &report) => {
                // A machine that is to be destroyed told of itself.
                drop(report);
            }
            Input::Applied { group, report } => {
                self.check_level(group, report.feature_level, effects);
                self.nudge_gainer(&report);
                self.heed_recoveries(&report, effects);
                self.with(now, group, effects, |replica, cx| replica.on_applied(report, cx));
                self.settle_merged(now, Some(group), effects);
            }
            Input::Installed { group, report } => {
                self.check_level(group, report.feature_level, effects);
                self.heed_recoveries(&report, effects);
                self.with(now, group, effects, |replica, cx| replica.on_installed(report, cx));
                self.settle_merged(now, Some(group), effects);
            }
            Input::Flushed { group, slot } => {
                self.with(now, group, effects, |replica, cx| replica.state.on_flushed(slot, cx));
                self.settle_merged(now, Some(group), effects);
            }
            Input::Stalled { group, slot } => {
                self.with(now, group, effects, |replica, cx| replica.state.on_stalled(slot, cx));
            }
            Input::Born { child, leader, report } => self.on_born(now, child, leader, report, effects),
            Input::Merged { loser, into, at } => self.on_merged(now, loser, Merger { into, at }, effects),
            Input::Reshape { request, group, order, range_version, loser } => {
                self.leader_request(now, group, request, effects, |leading, cx| {
                    leading.on_order(request, order, (range_version, loser), cx);
                });
            }
            Input::Recover { request, group, order } => {
                let condemned = self.condemned();
                self.request(now, group, request, effects, |replica, cx| {
                    replica.on_recover(request, order, &condemned, cx);
                });
            }
            Input::Found { group, links } => {
                self.with(now, group, effects, |replica, cx| {
                    replica.if_leading(|leading| leading.on_found(&links, cx))
                });
            }
            Input::Condemn { request, nodes } => {
                self.condemn(&nodes, effects);
                self.force_write(effects);
                self.after_sync.push_back((self.next_write, AfterSync::Condemned(request)));
            }
            Input::Expired { group, body, next_expiry } => {
                self.with(now, group, effects, |replica, _| {
                    replica.if_leading(|leading| leading.on_expired(body, next_expiry))
                });
            }
            Input::Counted { group, count, correction } => {
                self.with(now, group, effects, |replica, cx| {
                    replica.if_leading(|leading| leading.on_counted(count, correction, cx))
                });
            }
            Input::SnapshotRead { group, to, piece } => {
                self.with(now, group, effects, |replica, cx| replica.on_snapshot_read(to, piece, cx));
            }
            Input::SnapshotStored { group, snapshot, cursor, awaits } => {
                self.with(now, group, effects, |replica, cx| {
                    replica.state.on_snapshot_stored(snapshot, cursor, awaits, cx)
                });
            }
            Input::LogRead { group, to, first, entries } => {
                self.with(now, group, effects, |replica, cx| replica.on_log_read(to, first, entries, cx));
            }
        }
    }

    /// Whether a report is of the machine of the replica that is here, or of no replica.
    fn is_own(&self, group: GroupId, report: &MachineReport) -> bool {
        self.replicas.get(&group).is_none_or(|replica| replica.state.name.incarnation == report.incarnation)
    }

    /// A program does not serve a group whose entries it may misunderstand.
    fn check_level(&self, group: GroupId, level: FeatureLevel, effects: &mut Effects) {
        if level > self.config.feature_level {
            effects.too_new = Some((group, level));
        }
    }

    /// Brings to disk what saves the next start work. For a process about to end; flush and carry out the effects afterwards.
    pub fn settle(&mut self, now: Now, effects: &mut Effects) {
        self.now = now;
        let groups: Vec<GroupId> = self.groups().collect();
        for group in groups {
            self.with(now, group, effects, |replica, cx| replica.state.settle(cx));
        }
    }

    /// Ends a burst of steps: entries are formed, messages and writes made. Must be called before the effects are carried
    /// out.
    pub fn flush(&mut self, now: Now, effects: &mut Effects) {
        self.now = now;
        for _ in 0..MAX_LOOPS {
            self.flush_touched(now, effects);
            if !self.loop_back(now, effects) {
                break;
            }
        }
        self.flush_touched(now, effects);
        self.send_read_beats(now, effects);
        // More of them than any exchange takes: whoever waits for an answer asks again.
        let own = self.record.node;
        effects.messages.retain(|outgoing| outgoing.to != own);
        if !effects.writes.is_empty() && effects.write.is_none() {
            let leases = effects.writes.iter().filter_map(|write| match write {
                Write::Node { record } => Some(record.longest_lease_nanos),
                _ => None,
            });
            if let Some(longest) = leases.max().filter(|longest| *longest > self.lease_on_disk) {
                self.after_sync.push_back((self.next_write, AfterSync::Lease(longest)));
            }
            effects.write = Some(self.next_write);
            let bytes = effects.writes.iter().map(Write::weight).sum();
            self.outstanding.push_back(Outstanding { write: self.next_write, since: now.instant, bytes });
            self.next_write = self.next_write.next();
        }
    }

    fn flush_touched(&mut self, now: Now, effects: &mut Effects) {
        for group in std::mem::take(&mut self.touched) {
            self.with(now, group, effects, |replica, cx| replica.flush(cx));
            self.touched.remove(&group);
            if self.replicas.get(&group).is_some_and(|replica| replica.waits_for_machine()) {
                self.eager.insert(group);
            } else {
                self.eager.remove(&group);
            }
            if self.replicas.get(&group).is_some_and(|replica| replica.state.gone) {
                self.bury(group, effects);
                self.settle_merged(now, None, effects);
            }
            self.reindex(group);
        }
    }

    /// Groups that came or went here, or have another leader or ballot, since this was called last.
    pub fn take_changed(&mut self) -> BTreeSet<GroupId> {
        std::mem::take(&mut self.index.changed)
    }

    /// The leader that waits for this group's seal to be applied here goes on at once.
    fn nudge_gainer(&mut self, report: &MachineReport) {
        if let Some(Pending::Loses { gainer, .. }) = &report.state.pending
            && let Some(replica) = self.replicas.get_mut(&gainer.group)
            && let Role::Leader(leader) = &mut replica.role
        {
            leader.operations.nudged = true;
            self.touched.insert(gainer.group);
        }
    }

    pub(crate) fn context<'a>(&'a mut self, now: Now, effects: &'a mut Effects) -> Context<'a> {
        let stalled =
            self.outstanding.front().is_some_and(|batch| now.instant.since(batch.since) > self.config.disk_stall);
        Context {
            now,
            config: &self.config,
            effects,
            rng: &mut self.rng,
            write: self.next_write,
            disk_stalled: stalled,
            room: self.room,
            short: self.short,
            taken: &mut self.taken,
            record: &mut self.record,
            lease_on_disk: self.lease_on_disk,
            cluster_level: self.cluster_level,
            beside: &self.replicas,
            tombstones: &self.tombstones,
            wanted: &mut self.wanted,
            looking: &mut self.looking,
            covers: &mut self.covers,
        }
    }

    pub(crate) fn with(
        &mut self,
        now: Now,
        group: GroupId,
        effects: &mut Effects,
        act: impl FnOnce(&mut Replica, &mut Context<'_>),
    ) -> bool {
        let Some(mut replica) = self.replicas.remove(&group) else { return false };
        self.touched.insert(group);
        if replica.state.gone {
            // Its tombstone is among the writes: nothing may follow it there.
            self.replicas.insert(group, replica);
            return false;
        }
        let is_braked = self.congested && (replica.state.stalled.is_some().or_bug(Bug::CongestionBrakesAll, || true));
        let mut cx = self.context(now, effects);
        if is_braked {
            cx.room = cx.room.min(Room::Removals);
        }
        act(&mut replica, &mut cx);
        self.replicas.insert(group, replica);
        for (name, inviter) in std::mem::take(&mut self.wanted) {
            self.invite(now, name, inviter, effects);
        }
        true
    }

    fn request(
        &mut self,
        now: Now,
        group: GroupId,
        request: RequestId,
        effects: &mut Effects,
        act: impl FnOnce(&mut Replica, &mut Context<'_>),
    ) {
        if !self.with(now, group, effects, act) {
            effects.replies.push((request, Reply::Refused(Refused::NoReplica)));
        }
    }

    fn leader_request(
        &mut self,
        now: Now,
        group: GroupId,
        request: RequestId,
        effects: &mut Effects,
        act: impl FnOnce(&mut Leading<'_>, &mut Context<'_>),
    ) {
        self.request(now, group, request, effects, |replica, cx| replica.serve_as_leader(request, cx, act));
    }

    fn on_tick(&mut self, now: Now, effects: &mut Effects) {
        self.tick_birth(now, effects);
        let due: BTreeSet<GroupId> =
            self.index.deadlines.iter().take_while(|(at, _)| *at <= now.instant).map(|(_, group)| *group).collect();
        for group in due {
            // Beats put deadlines off and leave it to this moment to tell the index.
            let deadline = self.replicas.get(&group).and_then(|replica| replica.deadline());
            if deadline.is_some_and(|at| at > now.instant) {
                self.index.set_deadline(group, deadline);
                continue;
            }
            self.with(now, group, effects, |replica, cx| replica.on_tick(cx));
        }
        self.tick_covers(now, effects);
    }
}

/// Whether an input comes from another node, a client or the clock, rather than from this node's own disk and machines.
fn from_outside(input: &Input) -> bool {
    match input {
        Input::Tick
        | Input::Message { .. }
        | Input::Answered { .. }
        | Input::Propose { .. }
        | Input::Read { .. }
        | Input::MemberRead { .. }
        | Input::ChangeMembers { .. }
        | Input::HandOver { .. }
        | Input::Reshape { .. }
        | Input::Recover { .. }
        | Input::Found { .. }
        | Input::Condemn { .. } => true,
        Input::Synced { .. }
        | Input::Room { .. }
        | Input::Short { .. }
        | Input::Congested { .. }
        | Input::RolledBack { .. }
        | Input::Applied { .. }
        | Input::Installed { .. }
        | Input::Flushed { .. }
        | Input::Stalled { .. }
        | Input::Born { .. }
        | Input::Merged { .. }
        | Input::Expired { .. }
        | Input::Counted { .. }
        | Input::SnapshotRead { .. }
        | Input::SnapshotStored { .. }
        | Input::LogRead { .. } => false,
    }
}

/// A node that does not listen still answers its own clients.
fn refuse_request(input: &Input, effects: &mut Effects) {
    if let Input::Propose { request, .. }
    | Input::Read { request, .. }
    | Input::MemberRead { request, .. }
    | Input::ChangeMembers { request, .. }
    | Input::HandOver { request, .. }
    | Input::Reshape { request, .. }
    | Input::Recover { request, .. }
    | Input::Condemn { request, .. } = input
    {
        effects.replies.push((*request, Reply::Refused(Refused::NoReplica)));
    }
}
