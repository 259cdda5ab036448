//! The events that the I/O layer passes to the core.

use crate::entry::DiskSpace;
use crate::group::{GroupState, Link};
use crate::message::{PeerMessage, SnapshotPiece};
use crate::ops::admin::AdminOperation;
use crate::ops::claims::RecoveryOrder;
use crate::time::LogTime;
use crate::types::{
    ClusterId, ConfigurationVersion, FeatureLevel, GroupId, Incarnation, NodeId, RangeVersion, ReplicaName, RequestId,
    Slot, Version, WriteId,
};
use bytes::Bytes;
use std::sync::Arc;

/// A state machine's status after it was created or has applied entries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ApplyReport {
    /// The replica's incarnation. A report can arrive after its replica has been replaced.
    pub incarnation: Incarnation,
    /// The last slot applied.
    pub applied: Slot,
    /// The version of the last operation.
    pub revision: Version,
    /// The replicated clock.
    pub log_time: LogTime,
    /// The earliest TTL deadline.
    pub next_expiry: Option<LogTime>,
    /// True if any item may have a deadline. Unlike `next_expiry`, this includes sealed and locked items.
    pub has_deadlines: bool,
    /// The earliest deadline of a session.
    pub session_deadline: Option<LogTime>,
    /// The group's feature level.
    pub feature_level: FeatureLevel,
    /// The group state as of the last change to its configuration, range, neighbour links, pending operation or outbox.
    /// The counters in this copy can be outdated, because they change with every entry.
    pub state: Arc<GroupState>,
    /// True if the counters of keys and bytes are exact.
    pub has_exact_counts: bool,
}

/// One event. The core ignores or rejects stale, duplicate and malformed inputs.
#[derive(Clone, Debug)]
pub enum Input {
    /// A timer may have expired.
    Tick,
    /// A message arrived from a peer whose handshake was accepted.
    Message {
        /// The sender.
        from: NodeId,
        /// The payload.
        message: PeerMessage,
    },
    /// The log has fsynced all batches up to `write`.
    Synced {
        /// The last durable batch.
        write: WriteId,
    },
    /// Free disk space became low, or is back to normal. While it is low, logs retain few entries for lagging members.
    LowDiskSpace {
        /// True if disk space is low.
        is_low: bool,
    },
    /// The backlog of entries queued for stalled state machines has crossed its limit, in either direction. While the
    /// backlog is over the limit, stalled replicas accept no new values. Other replicas still accept values, because a
    /// stalled replica can be waiting for their progress.
    Congested {
        /// True if the backlog is over its limit.
        congested: bool,
    },
    /// The disk's level of free space has changed.
    DiskSpace {
        /// The new level.
        disk_space: DiskSpace,
    },
    /// A client submits a write.
    Propose {
        /// The id for the reply.
        request: RequestId,
        /// The addressed group.
        group: GroupId,
        /// The encoded command.
        command: Bytes,
    },
    /// The clients of these writes have stopped waiting. Those that are not in the log yet get the reply `Overloaded`.
    Withdraw {
        /// The addressed group.
        group: GroupId,
        /// The IDs of the writes.
        requests: std::collections::BTreeSet<RequestId>,
    },
    /// A client requests a linearizable read that could not be served under the leader's lease.
    Read {
        /// The id for the reply.
        request: RequestId,
        /// The addressed group.
        group: GroupId,
    },
    /// Clients request linearizable reads at this replica, which does not have to be the leader.
    ///
    /// - A leader treats the input exactly like [`Input::Read`].
    /// - A voting follower includes the reads in its next ReadIndex request. It replies
    ///   [`Reply::ReadNow`](crate::effects::Reply::ReadNow) once it has applied the read index.
    /// - The reply is [`Refused::NotLeader`](crate::effects::Refused::NotLeader) at a learner, without a known leader,
    ///   and during a snapshot or an unsafe recovery. A waiting read gets that reply as soon as one of these
    ///   conditions holds, and at the latest after `election_min`.
    /// - The reply is `NoReplica` if the replica is deleted, and `Overloaded` if `queue_reads` inputs are waiting.
    ///
    /// All client reads of the input must have arrived before the input is passed to the core. After `ReadNow`, the I/O
    /// layer reads from this group only. It checks that the group still serves the key, and that the read gate's
    /// generation is unchanged. A key that has moved, even to a child group on this node, needs a new input. Entries
    /// must be applied without delay while [`Node::awaits_apply_for_read`](crate::node::Node::awaits_apply_for_read) is
    /// true.
    MemberRead {
        /// The id for the reply.
        request: RequestId,
        /// The addressed group.
        group: GroupId,
        /// The number of client reads that this input stands for. A follower reports the number to the leader for load
        /// statistics ([`Node::member_reads`](crate::node::Node::member_reads)).
        reads: u32,
    },
    /// A state machine has applied entries.
    Applied {
        /// The group's id.
        group: GroupId,
        /// The state machine's new status.
        report: ApplyReport,
    },
    /// A state machine was durably created, by bootstrap or from a snapshot.
    Installed {
        /// The group's id.
        group: GroupId,
        /// The state machine's new status.
        report: ApplyReport,
    },
    /// A state machine is stalled at a range transfer's commit entry. It must take the range's data from the source
    /// group's replica on this node, but that replica has not sealed (frozen) the range yet. A quarantined state
    /// machine can stall at any entry.
    Stalled {
        /// The group's id.
        group: GroupId,
        /// The slot that cannot be applied.
        slot: Slot,
    },
    /// A replica's quarantine has begun or ended. A quarantined replica has wrong or damaged data, and is rebuilt.
    Quarantined {
        /// The replica's name.
        replica: ReplicaName,
        /// False if the quarantine has ended.
        is_quarantined: bool,
    },
    /// A split or recovery has created the state machine of a child group.
    ChildCreated {
        /// The child's replica.
        child: ReplicaName,
        /// The node that leads the child's first ballot.
        leader: NodeId,
        /// The parent and the slot of its split. It is `None` for a recovery, and for a group without history marks.
        split: Option<(GroupId, Slot)>,
        /// The child's state.
        report: ApplyReport,
    },
    /// A group's state machine on this node was merged into the state machine of another group.
    Merged {
        /// The local replica of the group that was merged away. It no longer has a state machine.
        source: ReplicaName,
        /// The merge target.
        into: GroupId,
        /// The slot at which the merge was decided, in the log of the group that took over the range.
        at: Slot,
    },
    /// The data store is durable up to this slot.
    Flushed {
        /// The group's id.
        group: GroupId,
        /// The last durable slot.
        slot: Slot,
    },
    /// A state machine has listed its expired keys.
    Expired {
        /// The group's id.
        group: GroupId,
        /// The items that are due.
        list: crate::group::ExpiryList,
        /// A lower bound for the next TTL deadline.
        next_expiry: Option<LogTime>,
    },
    /// A state machine has finished one step of a recount of its keys and bytes.
    Counted {
        /// The group's id.
        group: GroupId,
        /// The id to pass in the next `Count` task to continue the recount; zero if the recount was cancelled.
        count: u64,
        /// An encoded [`crate::group::Correction`] of the counters, set only after the last step of the recount.
        correction: Option<Bytes>,
    },
    /// A state machine has read a snapshot chunk.
    SnapshotRead {
        /// The group's id.
        group: GroupId,
        /// The replica that requested the chunk.
        to: ReplicaName,
        /// The chunk and its position in the snapshot.
        piece: SnapshotPiece,
    },
    /// The applier has stored or rejected a snapshot chunk.
    SnapshotStored {
        /// The group's id.
        group: GroupId,
        /// The sender's id for the snapshot.
        snapshot: u64,
        /// The start of the next chunk; `None` if the chunk was rejected and the transfer must restart.
        cursor: Option<Bytes>,
        /// If the chunk was rejected because the snapshot would discard data that another group on this node still
        /// needs, this field names that group.
        awaits: Option<GroupId>,
    },
    /// Entries read back from the log on disk.
    LogRead {
        /// The group's id.
        group: GroupId,
        /// The lagging replica that needs the entries.
        to: ReplicaName,
        /// The first requested slot.
        first: Slot,
        /// Consecutive entries from `first`; empty if they could not be read.
        entries: Vec<crate::entry::Entry>,
    },
    /// An operator or a policy requests a membership change.
    ChangeMembers {
        /// The id for the reply.
        request: RequestId,
        /// The group's id.
        group: GroupId,
        /// Nodes to add as voters, with their peer addresses.
        add: Vec<(NodeId, String)>,
        /// Nodes to remove.
        remove: Vec<NodeId>,
        /// The expected configuration version, which makes the request a compare-and-swap; `None` accepts any.
        version: Option<ConfigurationVersion>,
        /// True if the voters in `remove` are removed only because they are dead. A voter that returns before the final
        /// configuration is proposed then stays.
        is_repair: bool,
    },
    /// A policy requests that voters become learners. They keep their data, and [`Input::ChangeMembers`] promotes them.
    Demote {
        /// The id for the reply.
        request: RequestId,
        /// The group's id.
        group: GroupId,
        /// The voters to demote.
        nodes: Vec<NodeId>,
        /// The expected configuration version; `None` accepts any.
        version: Option<ConfigurationVersion>,
    },
    /// Abandons the group's membership change, unless its final configuration is proposed. Its learners stay, and their
    /// copies continue.
    InterruptChange {
        /// The group's id.
        group: GroupId,
    },
    /// An operator or a policy requests a leadership transfer.
    TransferLeader {
        /// The id for the reply.
        request: RequestId,
        /// The group's id.
        group: GroupId,
        /// The new leader.
        to: NodeId,
    },
    /// An operator or a policy requests a split, merge or repartition.
    Reshape {
        /// The id for the reply.
        request: RequestId,
        /// The group to split, or the group that receives the range in a range transfer.
        group: GroupId,
        /// The requested operation.
        operation: AdminOperation,
        /// The range version that the group must have, if given.
        range_version: Option<RangeVersion>,
        /// If set, names the group that the requester expects to give up the range, and the range version that this
        /// source group must have.
        source: Option<(GroupId, RangeVersion)>,
    },
    /// An operator requests the unsafe recovery of a group that has lost its majority ([`crate::ops::recovery`]).
    Recover {
        /// The id for the reply.
        request: RequestId,
        /// The group's id.
        group: GroupId,
        /// The recovery request, with the surviving voters and the operator's knowledge of which groups own which
        /// ranges.
        order: RecoveryOrder,
    },
    /// An operator permanently fences nodes before a recovery.
    Fence {
        /// The id for the reply, which is sent after the fsync.
        request: RequestId,
        /// The nodes to fence.
        nodes: Vec<NodeId>,
    },
    /// Routing hints for a group whose leader cannot reach another group.
    /// [`Node::seeking_neighbours`](crate::node::Node::seeking_neighbours) lists the groups that need hints.
    RoutingHints {
        /// The group that this node leads.
        group: GroupId,
        /// Groups for the leader of `group` to contact. Each is a possible ring neighbour, or might know how to reach
        /// the unresponsive source group of a range transfer.
        links: Vec<Link>,
    },
    /// A peer's process appears to be gone. Leaders abandon the membership changes that wait for it as a learner, and
    /// remove it without waiting for their ring neighbours. Snapshots from it may switch to another sender. A wrong
    /// hint is safe. Later leaders and changes do not know of the hint, so it should be repeated.
    PeerDown {
        /// The peer.
        node: NodeId,
    },
    /// A node has replied to a handshake that the core requested.
    Discovered {
        /// The contacted address.
        address: String,
        /// The node at that address.
        node: NodeId,
        /// The node's cluster, if it has one.
        cluster: Option<ClusterId>,
    },
}

impl Input {
    /// Returns false for an encoded command that is useful without its client, because it frees locks, renews sessions
    /// or belongs to a cut.
    #[must_use]
    pub fn may_withdraw(command: &[u8]) -> bool {
        !crate::txn::TxnCommand::is_finishing(command) && !crate::cut::CutCommand::is_encoded_in(command)
    }
}
