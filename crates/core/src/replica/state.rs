//! The state that a replica has in every role, and its view of the members.

use super::Context;
use crate::durable::{HardState, Merger};
use crate::effects::Outgoing;
use crate::group::Configuration;
use crate::group::read_gate::ReadGate;
use crate::input::MachineReport;
use crate::message::{Envelope, Message, PeerMessage};
use crate::ops::recovery::Recovery;
use crate::paxos::acceptor::{Acknowledgement, Cursor, Grant, Unsynced};
use crate::paxos::catch_up::Fetch;
use crate::paxos::freshness::Freshness;
use crate::paxos::leader_transfer::HandingOver;
use crate::paxos::log::Log;
use crate::paxos::member_reads::MemberReads;
use crate::paxos::retirement::Removal;
use crate::time::Instant;
use crate::types::{Ballot, GroupId, NodeId, ReplicaName, Slot, WriteId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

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
    pub(super) replays_through: Slot,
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

impl ReplicaState {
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

    pub(super) fn adopt_configuration(&mut self, configuration: Configuration, slot: Slot) {
        let newer = self.configuration.as_ref().is_none_or(|known| known.version < configuration.version);
        if newer {
            self.configuration = Some(configuration);
            (self.configuration_slot, self.configuration_entry) = (slot, slot);
        }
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
}
