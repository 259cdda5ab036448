//! The messages between nodes. `docs/internals/messages.md` lists them by protocol.
//!
//! Messages may be lost, duplicated, delayed and reordered. Every message between replicas names the group, node and
//! incarnation of both ends.

mod legacy;

use crate::codec::{Decode, DecodeError, Encode};
use crate::durable::{Binding, PeerRecord};
use crate::entry::{DiskSpace, Entry};
use crate::group::Configuration;
use crate::heartbeats::HeartbeatGroup;
use crate::history::Stamp;
use crate::lineage::{Account, LedgerChanges, Progress};
use crate::ops::messages::GroupEnvelope;
use crate::time::Instant;
use crate::types::{Ballot, ClusterId, ConfigurationVersion, FeatureLevel, GroupId, NodeId, ReplicaName, Slot};
use crate::{codec_enum, codec_struct};
use bytes::{Bytes, BytesMut};

/// Proof that a former leader has released its leases, so that voters need not wait for them to expire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ticket {
    /// The ballot whose leases are released.
    pub ballot: Ballot,
    /// The send time of the former leader's last message. The ticket releases only the leases that were granted in
    /// reply to messages sent up to this time.
    pub sent_at: Instant,
}

codec_struct!(Ticket { ballot, sent_at });

/// The reason why a ballot was not promised or accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// A higher ballot was promised, or the candidate is too far behind.
    Promised,
    /// The leader of another ballot could still hold a lease from this voter, or the voter still has an active leader.
    Lease,
    /// The voter knows a newer configuration, so the candidate must catch up.
    Configuration,
    /// The node has no capacity for a new replica, or does not support the group's feature level.
    NoCapacity,
}

codec_enum!(Refusal { 1 => Promised, 2 => Lease, 3 => Configuration, 4 => NoCapacity });

/// An entry that a voter has accepted, as reported in its `Promise` message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AcceptedEntry {
    /// The entry's slot.
    pub slot: Slot,
    /// The ballot in which the entry was accepted.
    pub ballot: Ballot,
    /// The accepted entry.
    pub entry: Entry,
}

codec_struct!(AcceptedEntry { slot, ballot, entry });

/// A follower's cumulative acknowledgement. Every entry up to `through` is fsynced, and is either decided or accepted
/// in this ballot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ack {
    /// The leader's ballot.
    pub ballot: Ballot,
    /// The send time of the last `Accept`, echoed back to the leader. The leader uses it to tell which ReadIndex rounds
    /// this reply confirms, and as the start time of the granted lease.
    pub sent_at: Instant,
    /// The granted lease, in nanoseconds; zero for none.
    pub lease_nanos: u64,
    /// The slot up to which the follower's log is contiguous and fsynced.
    pub through: Slot,
    /// The slot from which the leader must resend, if the follower has found a gap.
    pub resend_from: Option<Slot>,
    /// The last applied slot that the follower could restore after a crash.
    pub applied: Slot,
    /// The highest feature level that the follower supports.
    pub level: FeatureLevel,
}

codec_struct!(Ack { ballot, sent_at, lease_nanos, through, resend_from, applied, level });

/// A snapshot chunk with its position in the snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotPiece {
    /// The sender's id for the snapshot; zero if the requested snapshot is unavailable.
    pub snapshot: u64,
    /// The last slot that the snapshot includes.
    pub slot: Slot,
    /// The cursor of the request; `None` for the first chunk.
    pub cursor: Option<Bytes>,
    /// The cursor for the next request; `None` after the last chunk.
    pub after: Option<Bytes>,
    /// The encoded, checksummed data; see [`crate::group`].
    pub chunk: Bytes,
}

codec_struct!(SnapshotPiece { snapshot, slot, cursor, after, chunk });

/// A message between two replicas of one group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Message {
    /// Asks whether the voter would promise a ballot. This message changes no durable state. A
    /// candidate repeats it while promises are arriving, which postpones the campaigns of those who have promised.
    PreVote {
        /// The ballot that the candidate would use.
        ballot: Ballot,
        /// The candidate's configuration version.
        configuration: ConfigurationVersion,
        /// The candidate's decided slot.
        decided: Slot,
        /// Proof that the previous leader has released its leases, if the candidate has such proof.
        ticket: Option<Ticket>,
    },
    /// The reply to a pre-vote.
    PreVoted {
        /// The ballot of the pre-vote.
        ballot: Ballot,
        /// The reason for a rejection; `None` grants the pre-vote.
        refusal: Option<Refusal>,
        /// The voter's promised ballot.
        promised: Ballot,
        /// The voter's decided slot.
        decided: Slot,
    },
    /// Phase 1a: requests a promise.
    Prepare {
        /// The new ballot.
        ballot: Ballot,
        /// The candidate's configuration version.
        configuration: ConfigurationVersion,
        /// The candidate's decided slot. The field is sent but not read.
        decided: Slot,
        /// Proof that the previous leader has released its leases, if the candidate has such proof.
        ticket: Option<Ticket>,
    },
    /// Phase 1b: a promise, which the voter fsyncs before sending.
    Promise {
        /// The promised ballot.
        ballot: Ballot,
        /// The voter's decided slot. Entries up to it are not reported.
        decided: Slot,
        /// The last slot that the voter has truncated.
        truncated: Slot,
        /// The voter's accepted entries above `decided`, in slot order.
        accepted: Vec<AcceptedEntry>,
    },
    /// Rejects a `Prepare` or an `Accept`. Also rejects a `PreVote` if the candidate's configuration is outdated.
    Refuse {
        /// The rejected ballot.
        ballot: Ballot,
        /// The reason for the rejection.
        refusal: Refusal,
        /// The highest ballot promised.
        promised: Ballot,
        /// The sender's decided slot.
        decided: Slot,
    },
    /// Phase 2a: replicates entries (Raft's AppendEntries). Without entries, it is a heartbeat.
    Accept {
        /// The leader's ballot.
        ballot: Ballot,
        /// The send time on the leader's monotonic clock. It increases with every message.
        sent_at: Instant,
        /// The requested lease, in nanoseconds; zero for none.
        lease_nanos: u64,
        /// The slot of the first entry; in a heartbeat, the next slot that the leader will send.
        first: Slot,
        /// Entries at consecutive slots.
        entries: Vec<Entry>,
        /// Every slot up to here is decided.
        decided: Slot,
        /// Identifies the freshness request that this message answers; zero for none. The follower sends such requests
        /// in order to serve bounded-staleness reads. Every write acknowledged before the request was sent is at or
        /// below the slot `decided`.
        freshness_reply: u64,
        /// A follower with a full disk must still accept entries up to this slot, using its reserved disk space. Zero
        /// means that there are no such entries.
        use_reserve_through: Slot,
    },
    /// Phase 2b: acknowledges entries and heartbeats.
    Accepted {
        /// The acknowledgement.
        ack: Ack,
        /// The number of the follower's current freshness request, for bounded-staleness reads.
        freshness_request: u64,
        /// The free space of the follower's disk.
        disk_space: DiskSpace,
    },
    /// Replaces `Accepted` while the follower is quarantined, and therefore serves no reads. One message carries both
    /// facts, so that the leader cannot count the acknowledgement without learning of the quarantine.
    QuarantinedAccepted {
        /// The acknowledgement.
        ack: Ack,
        /// The follower's boot counter.
        boot: u64,
        /// The free space of the follower's disk.
        disk_space: DiskSpace,
    },
    /// Asks for decided entries.
    CatchUp {
        /// The first requested slot.
        first: Slot,
    },
    /// The reply to `CatchUp`, with as many decided entries as fit into a message.
    Decided {
        /// The slot of the first entry.
        first: Slot,
        /// Decided entries at consecutive slots.
        entries: Vec<Entry>,
        /// The sender's decided slot.
        decided: Slot,
    },
    /// The sender has truncated the entries that the receiver needs, so the receiver must fetch a snapshot.
    Truncated {
        /// The last truncated slot.
        through: Slot,
    },
    /// Requests a snapshot chunk.
    SnapshotPull {
        /// The snapshot's id; zero starts a new snapshot.
        snapshot: u64,
        /// The end of the previous chunk; `None` for the first chunk.
        cursor: Option<Bytes>,
    },
    /// The reply to `SnapshotPull`.
    SnapshotChunk {
        /// The chunk and its position in the snapshot.
        piece: SnapshotPiece,
        /// The groups that were split off this group, each with the slot of its split. The snapshot does not contain
        /// their data. A receiver that has not applied a split must therefore obtain that child group's data before it
        /// installs the snapshot.
        children: Vec<(GroupId, Slot)>,
    },
    /// Reports that the sender has no disk space for a snapshot. It goes to the snapshot's source and to the leader.
    SnapshotDeclined {
        /// The snapshot that the recipient may unpin; `None` if the sender is fetching none from it.
        snapshot: Option<u64>,
        /// The estimated disk space of the copy.
        needed_bytes: u64,
    },
    /// Instructs the target of a leadership transfer to campaign at once (Raft's TimeoutNow).
    TransferLeader {
        /// The leader's release of its leases.
        ticket: Ticket,
    },
    /// Asks whether the sender is still a member.
    AskMembership {
        /// The sender's configuration version.
        configuration: ConfigurationVersion,
    },
    /// The reply to a membership query, or to any message from a removed replica.
    Membership {
        /// The newest configuration that the sender has applied.
        configuration: Configuration,
    },
    /// Reports that the group was merged into another group. The sender no longer votes, but still serves its log up to
    /// the entry that sealed (froze) the range for the merge.
    Merged {
        /// The sender's decided slot.
        decided: Slot,
    },
    /// Requests the read index for the reads that wait at a follower.
    ReadIndex {
        /// The leader's ballot; the sender has promised no higher one.
        ballot: Ballot,
        /// The request number, which increases across restarts.
        number: u64,
        /// The number of client reads since the previous request.
        reads: u32,
    },
    /// The reply to a ReadIndex request. It also answers all earlier requests that the follower has sent since its last
    /// restart.
    ReadIndexReply {
        /// The leader's ballot.
        ballot: Ballot,
        /// The request number.
        number: u64,
        /// The read index: a decided slot that covers every write acknowledged before the request was sent.
        slot: Slot,
    },
    /// Replaces the reply to a message whose stamp contradicts the sender's newer history.
    Diverged {
        /// The stamp of that message.
        stamp: Stamp,
    },
}

codec_enum!(Message {
    1 => PreVote { ballot, configuration, decided, ticket },
    2 => PreVoted { ballot, refusal, promised, decided },
    3 => Prepare { ballot, configuration, decided, ticket },
    4 => Promise { ballot, decided, truncated, accepted },
    5 => Refuse { ballot, refusal, promised, decided },
    6 => Accept { ballot, sent_at, lease_nanos, first, entries, decided, freshness_reply, use_reserve_through },
    7 => Accepted { ack, freshness_request, disk_space },
    8 => CatchUp { first },
    9 => Decided { first, entries, decided },
    10 => Truncated { through },
    11 => SnapshotPull { snapshot, cursor },
    12 => SnapshotChunk { children, piece },
    13 => TransferLeader { ticket },
    14 => AskMembership { configuration },
    15 => Membership { configuration },
    16 => Merged { decided },
    17 => ReadIndex { ballot, number, reads },
    18 => ReadIndexReply { ballot, number, slot },
    19 => QuarantinedAccepted { ack, boot, disk_space },
    20 => SnapshotDeclined { snapshot, needed_bytes },
    // 21 is `STAMP_TAG`.
    22 => Diverged { stamp },
});

impl Message {
    /// Returns the acknowledgement of an `Accepted` or a `QuarantinedAccepted`.
    #[must_use]
    pub const fn ack(&self) -> Option<&Ack> {
        match self {
            Self::Accepted { ack, .. } | Self::QuarantinedAccepted { ack, .. } => Some(ack),
            _ => None,
        }
    }
}

/// A message with its sender and recipient.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Envelope {
    /// The sender.
    pub from: ReplicaName,
    /// The recipient. A replica ignores messages for other incarnations.
    pub to: ReplicaName,
    /// The sender's history, from [`FeatureLevel::HISTORY`] on.
    pub stamp: Option<Stamp>,
    /// The payload.
    pub message: Message,
}

/// The byte before a stamp. No message has this tag, so an envelope without a stamp needs no marker.
const STAMP_TAG: u8 = 21;

impl Encode for Envelope {
    fn encode(&self, out: &mut BytesMut) {
        (self.from, self.to).encode(out);
        self.stamp.iter().for_each(|stamp| (STAMP_TAG, *stamp).encode(out));
        self.message.encode(out);
    }
}

impl Decode for Envelope {
    fn decode(bytes: &mut Bytes) -> Result<Self, DecodeError> {
        let (from, to) = Decode::decode(bytes)?;
        let stamp = if bytes.first() == Some(&STAMP_TAG) { Some(<(u8, Stamp)>::decode(bytes)?.1) } else { None };
        Ok(Self { from, to, stamp, message: Decode::decode(bytes)? })
    }
}

/// Any message between two nodes after the handshake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerMessage {
    /// The sender's progress.
    Progress {
        /// The progress.
        progress: Progress,
    },
    /// A message between two replicas of one group.
    Replica {
        /// The message.
        envelope: Envelope,
    },
    /// Asks an initial member to adopt a bootstrap binding: the id of the new cluster and the node ids of its founders.
    Bind {
        /// The sender's fsynced binding.
        binding: Binding,
    },
    /// The reply to `Bind`.
    Bound {
        /// The sender's fsynced binding, which may differ from the proposed one.
        binding: Binding,
    },
    /// A message between two groups.
    Group {
        /// The message.
        envelope: GroupEnvelope,
    },
    /// Notifies a replica that its group no longer exists, because its merge into another group is complete.
    Gone {
        /// The recipient.
        to: ReplicaName,
        /// The merge target.
        into: GroupId,
        /// The slot at which the merge was decided, in the log of the group that took over the range.
        at: Slot,
    },
    /// Proposes a set of groups whose heartbeats are coalesced ([`crate::heartbeats`]).
    HeartbeatSet {
        /// The proposal number, which increases across restarts.
        proposal: u64,
        /// Groups that the sender leads and the receiver follows.
        groups: Vec<HeartbeatGroup>,
    },
    /// Accepts a heartbeat set.
    HeartbeatSetAck {
        /// The number of the accepted proposal.
        proposal: u64,
        /// The id that the sender assigns to the set. It is unique across restarts.
        generation: u64,
        /// The proposed groups that the sender excludes.
        without: Vec<GroupId>,
    },
    /// A coalesced heartbeat: an empty `Accept` for every group in a set.
    NodeHeartbeat {
        /// The id of the heartbeat set.
        generation: u64,
        /// The send time on the leader's monotonic clock.
        sent_at: Instant,
        /// The requested lease, in nanoseconds; zero for none.
        lease_nanos: u64,
        /// Identifies the freshness request that this message answers; zero for none. The receiver sends such requests
        /// in order to serve bounded-staleness reads. The answer confirms that the receiver has applied every write
        /// acknowledged before the request was sent.
        freshness_reply: u64,
        /// The groups that `freshness_reply` does not cover, because the sender cannot confirm that the receiver's
        /// replica is up to date.
        except: Vec<GroupId>,
    },
    /// Acknowledges a coalesced heartbeat for every group in the set.
    NodeHeartbeatAck {
        /// The id of the heartbeat set.
        generation: u64,
        /// The heartbeat's send time.
        sent_at: Instant,
        /// The granted lease, in nanoseconds; zero for none.
        lease_nanos: u64,
        /// The number of the sender's current freshness request.
        freshness_request: u64,
    },
    /// Reports that the sender has dropped a heartbeat set.
    HeartbeatSetDropped {
        /// The id of the heartbeat set.
        generation: u64,
    },
    /// A gossip message, which the I/O layer handles and the core ignores.
    Gossip {
        /// The payload, in the gossip crate's format.
        datagram: Bytes,
    },
    /// The changes of the sender's ledger, which the I/O layer passes to [`crate::Node::admit_ledger`].
    Ledger {
        /// The changes since the last such message of the connection.
        changes: LedgerChanges,
    },
}

codec_enum!(PeerMessage {
    1 => Replica { envelope },
    2 => Bind { binding },
    3 => Bound { binding },
    4 => Group { envelope },
    5 => Gone { to, into, at },
    6 => Gossip { datagram },
    7 => HeartbeatSet { proposal, groups },
    8 => HeartbeatSetAck { proposal, generation, without },
    9 => NodeHeartbeat { generation, sent_at, lease_nanos, freshness_reply, except },
    10 => NodeHeartbeatAck { generation, sent_at, lease_nanos, freshness_request },
    11 => HeartbeatSetDropped { generation },
    12 => Progress { progress },
    13 => Ledger { changes },
});

impl PeerMessage {
    /// Removes and returns the data of a snapshot chunk, so that it can be sent without a copy. The remaining message
    /// encodes with an empty byte string at its end.
    #[must_use]
    pub fn take_tail(&mut self) -> Option<Bytes> {
        match self {
            Self::Replica { envelope: Envelope { message: Message::SnapshotChunk { piece, .. }, .. } } => {
                Some(std::mem::take(&mut piece.chunk))
            }
            _ => None,
        }
    }
}

/// A node's handshake message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hello {
    /// The sender's cluster, if it has one.
    pub cluster: Option<ClusterId>,
    /// The sender's id.
    pub from: NodeId,
    /// The node that the sender expects to reach, if known. A mismatch shows that a different node now uses the
    /// address.
    pub to: Option<NodeId>,
    /// The sender's boot counter.
    pub boot: u64,
    /// A random number chosen at this boot.
    pub nonce: u64,
    /// The nonces of the sender's earlier boots, newest first. A disk restored from a backup lacks the nonces of the
    /// boots after that backup, which lets peers detect the rollback.
    pub earlier: Vec<u64>,
    /// The sender's advertised address.
    pub address: String,
    /// The sender's evidence about rollbacks and copies.
    pub account: Option<Account>,
}

codec_struct!(Hello { cluster, from, to, boot, nonce, earlier, address, account });

impl Hello {
    /// Returns whether the sender's history includes the boot `seen`; `None` if that boot is too old to check.
    #[must_use]
    pub fn remembers(&self, seen: &PeerRecord) -> Option<bool> {
        match self.boot.checked_sub(seen.boot) {
            None => Some(false),
            Some(0) => Some(self.nonce == seen.nonce),
            Some(ago) => {
                let index = usize::try_from(ago - 1).ok()?;
                self.earlier.get(index).map(|nonce| *nonce == seen.nonce)
            }
        }
    }
}

/// The reason why a handshake is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HelloError {
    /// The two nodes belong to different clusters.
    #[error("the node belongs to another cluster")]
    OtherCluster,
    /// The sender expected a different node at this address.
    #[error("a different node listens at this address")]
    OtherNode,
    /// The receiver has seen a state of the sender that the sender does not remember, so the sender's disk was rolled
    /// back or cloned.
    #[error("a later state of this node was seen: its disk was rolled back or cloned")]
    RolledBack,
    /// The receiver has abandoned its own id.
    #[error("this node has given up its id")]
    GivenUp,
    /// An unsafe recovery has fenced the sender. The sender abandons its id.
    #[error("this node is fenced: a group has been recovered without it")]
    Fenced,
    /// The receiver's boot counter is not fsynced yet. The receiver must not reveal the counter, because after a crash
    /// the next start could use the same value.
    #[error("this node has yet to record its start")]
    Unrecorded,
    /// One of the two nodes is not [active](crate::lineage::Standing), or is about to stop.
    #[error("one of the two nodes is starting or has stopped voting")]
    Inactive,
    /// The two nodes belong to different copies of one cluster.
    #[error("the node belongs to a copy of this cluster")]
    Forked,
}

codec_enum!(HelloError {
    1 => OtherCluster, 2 => OtherNode, 3 => RolledBack, 4 => GivenUp, 5 => Fenced, 6 => Unrecorded, 7 => Inactive,
    8 => Forked,
});
