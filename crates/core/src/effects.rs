//! The actions that the core asks the I/O layer to perform.
//!
//! The core enforces "persist before replying" itself: it emits a promise or an acknowledgement only after the fsync.
//! The I/O layer may therefore perform the actions concurrently. Its one duty is to append the `writes` of each
//! [`Effects`] as one batch, in order.

use crate::durable::Write;
use crate::entry::Entry;
use crate::group::GroupState;
use crate::message::PeerMessage;
use crate::network::Channel;
use crate::time::LogTime;
use crate::types::{FeatureLevel, GroupId, NodeId, ReplicaName, RequestId, Slot, WriteId};
use bytes::Bytes;

/// A message to send.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outgoing {
    /// The recipient.
    pub to: NodeId,
    /// The recipient's last known peer address.
    pub address: Option<String>,
    /// The connection to use.
    pub channel: Channel,
    /// The payload.
    pub message: PeerMessage,
}

/// The reason why a request was rejected.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Refused {
    /// This node has no replica of the group.
    NoReplica,
    /// This replica cannot serve as leader.
    NotLeader {
        /// The leader and its peer address, if known.
        leader: Option<(NodeId, String)>,
    },
    /// The request queue is full.
    Overloaded,
    /// The leader or a quorum is out of disk space.
    DiskFull,
    /// The admin operation is invalid in the group's current state.
    Invalid(String),
    /// The admin operation was abandoned. Steps that were already decided are not rolled back. A retry would probably
    /// fail too.
    GivenUp(String),
    /// A temporary condition prevented the admin operation. The operation may be retried at once.
    Later(String),
}

/// A reply that does not come from the state machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// The request was rejected. A rejected write is never applied.
    Refused(Refused),
    /// The outcome is unknown, usually because leadership was lost after the proposal.
    Lost,
    /// An admin operation has succeeded.
    Done,
    /// A split or a recovery has created a new group.
    GroupCreated {
        /// The new group.
        child: GroupId,
    },
    /// The read may proceed, because the replica has applied every entry that was decided before the read arrived.
    ReadNow {
        /// The group to read from.
        group: GroupId,
    },
}

/// Decided entries for a group's state machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Apply {
    /// The group's id.
    pub group: GroupId,
    /// The next entries, in slot order.
    pub entries: Vec<(Slot, Entry)>,
    /// The requests that wait for outcomes: for each slot, one request per command.
    pub waiting: Vec<(Slot, Vec<RequestId>)>,
}

/// A task for a group's state machine. Tasks run in order with the group's [`Apply`] batches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ApplierTask {
    /// Creates the state machine unless it exists. The reply is `Installed`.
    Create {
        /// The replica's name.
        replica: ReplicaName,
        /// The initial state.
        state: Box<GroupState>,
    },
    /// Lists the keys that have expired at the given log time. The reply is `Expired`.
    Expired {
        /// The group's id.
        group: GroupId,
        /// The leader's estimate of log time.
        due: LogTime,
    },
    /// Counts the keys and bytes in the next part of the group's data, as one step of a recount. The reply is
    /// `Counted`.
    Count {
        /// The group's id.
        group: GroupId,
        /// The id of the recount to continue, or zero to start a new recount.
        count: u64,
    },
    /// Reads a snapshot chunk. The reply is `SnapshotRead`.
    ReadSnapshot {
        /// The group's id.
        group: GroupId,
        /// The replica that requested the chunk.
        to: ReplicaName,
        /// The snapshot's id; zero starts a new snapshot.
        snapshot: u64,
        /// The end of the previous chunk.
        cursor: Option<Bytes>,
        /// The desired chunk size.
        bytes: usize,
    },
    /// Stores a snapshot chunk in a new tablet. The reply is `SnapshotStored`. For the last chunk, the reply is
    /// `Installed`, sent once the snapshot has been activated and flushed. A reply can be delayed until the store has
    /// loaded earlier chunks.
    StoreSnapshot {
        /// The receiving replica.
        replica: ReplicaName,
        /// The sender's id for the snapshot.
        snapshot: u64,
        /// The sender. Snapshot ids are unique only per sender.
        from: ReplicaName,
        /// The encoded chunk.
        chunk: Bytes,
    },
    /// Deletes the chunks of a replica's incomplete snapshot, if there are any.
    AbandonSnapshot {
        /// The receiving replica.
        replica: ReplicaName,
    },
    /// Reports that a replica will no longer import transferred ranges, because it was removed from its group or the
    /// group was merged into another. Other replicas on this node then stop waiting for those imports.
    Obsolete {
        /// The replica's name.
        replica: ReplicaName,
    },
    /// Stops or resumes the applying of a quarantined replica's entries. Installing a snapshot also resumes it.
    Pause {
        /// The replica's name.
        replica: ReplicaName,
        /// False to resume.
        is_paused: bool,
    },
    /// Deletes the data of a tombstoned replica.
    Destroy {
        /// The replica's name.
        replica: ReplicaName,
    },
}

impl ApplierTask {
    /// Returns the group that the task belongs to.
    #[must_use]
    pub fn group(&self) -> GroupId {
        match self {
            Self::Create { replica, .. }
            | Self::StoreSnapshot { replica, .. }
            | Self::AbandonSnapshot { replica }
            | Self::Obsolete { replica }
            | Self::Pause { replica, .. }
            | Self::Destroy { replica } => replica.group,
            Self::Expired { group, .. } | Self::Count { group, .. } | Self::ReadSnapshot { group, .. } => *group,
        }
    }
}

/// Old entries to read back from the log on disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogRead {
    /// The group's id.
    pub group: GroupId,
    /// The replica that needs the entries: a lagging member, or the local replica after a rebuild.
    pub to: ReplicaName,
    /// The first slot to read.
    pub first: Slot,
    /// The last slot to read.
    pub last: Slot,
    /// The approximate size limit.
    pub bytes: usize,
}

/// The actions that result from one batch of inputs.
#[derive(Default, Debug)]
pub struct Effects {
    /// One atomic batch for the log. After the fsync, the I/O layer reports `Synced` with [`Effects::write`].
    pub writes: Vec<Write>,
    /// The batch's id; `None` if there are no writes.
    pub write: Option<WriteId>,
    /// True if the batch may use the space reserved for a full disk, even if [`Write::uses_reserve`] is false for its
    /// records.
    pub uses_reserve: bool,
    /// Messages that may be sent at once.
    pub messages: Vec<Outgoing>,
    /// Replies to requests.
    pub replies: Vec<(RequestId, Reply)>,
    /// Decided entries for the state machines.
    pub applies: Vec<Apply>,
    /// Other tasks for the state machines.
    pub tasks: Vec<ApplierTask>,
    /// Reads of the log on disk.
    pub log_reads: Vec<LogRead>,
    /// Addresses to contact with a handshake. Each reply becomes an input.
    pub dials: Vec<String>,
    /// True if a replica has lost contact with its peers. The I/O layer should then also send handshakes to live nodes
    /// that are not in `dials`, one node at a time.
    pub discover_peers: bool,
    /// True if the node has abandoned its id and must exit.
    pub give_up: bool,
    /// A group whose feature level this release does not support. The process must exit; its data stays valid.
    pub too_new: Option<(GroupId, FeatureLevel)>,
}

impl Effects {
    /// Returns true if there is nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
            && self.messages.is_empty()
            && self.replies.is_empty()
            && self.applies.is_empty()
            && self.tasks.is_empty()
            && self.log_reads.is_empty()
            && self.dials.is_empty()
            && !self.discover_peers
            && !self.give_up
            && self.too_new.is_none()
    }
}
