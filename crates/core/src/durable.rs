//! The records of the write-ahead log, and the state that is recovered from them.
//!
//! The core emits [`Write`]s in batches, each with a [`crate::types::WriteId`]. The I/O layer appends the batches in
//! order, and reports `Synced(id)` after the fsync. A failed fsync ends the process, because the disk's contents are
//! then unknown.

use crate::entry::Entry;
use crate::group::Configuration;
use crate::lineage::VoteRecord;
use crate::node::StateMachines;
use crate::time::LogTime;
use crate::types::{Ballot, ClusterId, GroupId, Incarnation, NodeId, ReplicaName, Slot};
use crate::{codec_enum, codec_struct};
use std::collections::{BTreeMap, VecDeque};

/// The last known boot of a peer, used to detect a rolled-back or cloned disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerRecord {
    /// The peer's id.
    pub node: NodeId,
    /// The highest boot counter that the peer has presented.
    pub boot: u64,
    /// The nonce of that boot.
    pub nonce: u64,
    /// True if an unsafe recovery has permanently fenced the peer.
    pub fenced: bool,
}

codec_struct!(PeerRecord { node, boot, nonce, fenced });

/// A binding: the initial members' agreement on the id and the founders of a new cluster. A node never changes its
/// binding.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Binding {
    /// The cluster id, chosen by the founder that proposed the binding.
    pub cluster: ClusterId,
    /// The first group's id.
    pub group: GroupId,
    /// All founders: exact node ids with their peer addresses, sorted by id.
    pub founders: Vec<(NodeId, String)>,
    /// The initial log time of the first group.
    pub log_time: LogTime,
}

codec_struct!(Binding { cluster, group, founders, log_time });

/// The number of recent boots whose nonces a node keeps.
pub const MAX_NONCES: usize = 64;

/// A node's durable record about itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeRecord {
    /// The node's id.
    pub node: NodeId,
    /// The boot counter. At each start, the node increments and fsyncs the counter before sending any message.
    pub boot: u64,
    /// The nonces of this boot and of those before it, newest first, at most [`MAX_NONCES`].
    pub nonces: Vec<u64>,
    /// The cluster id, once the node has bootstrapped or joined a cluster.
    pub cluster: Option<ClusterId>,
    /// The bootstrap binding, if the node is an initial member.
    pub binding: Option<Binding>,
    /// The longest lease that this node has ever granted, in nanoseconds. After a restart, the node makes no Paxos
    /// promise for this long, because such a lease could still be valid.
    pub longest_lease_nanos: u64,
    /// True if the node has given up its node id, because a peer rejected it as rolled back, cloned or fenced. That
    /// node id is never used again.
    pub given_up: bool,
}

codec_struct!(NodeRecord { node, boot, nonces, cluster, binding, longest_lease_nanos, given_up });

/// The bit position of the boot counter in numbers that must be unique across restarts, such as ReadIndex request
/// numbers. The bits below this position hold a per-process counter.
pub(crate) const BOOT_BITS: u32 = 44;

/// Returns [`NodeRecord::numbers_after`] for any node's boot counter.
pub(crate) const fn numbers_after(boot: u64) -> u64 {
    boot << BOOT_BITS
}

impl NodeRecord {
    /// Returns the starting value for counters that must be unique across restarts. The value is above all numbers that
    /// earlier boots used.
    #[must_use]
    pub const fn numbers_after(&self) -> u64 {
        numbers_after(self.boot)
    }
}

/// The durable state of an acceptor, apart from its entries.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct HardState {
    /// The highest promised ballot.
    pub promised: Ballot,
    /// Every slot up to this one is decided. The log holds the decided entry of each such slot, unless that slot was
    /// truncated.
    pub decided: Slot,
    /// Unused; kept for compatibility of the format.
    pub led_round: u64,
}

codec_struct!(HardState { promised, decided, led_round });

/// A record of the write-ahead log. Records are replayed in order, and later ones override earlier ones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Write {
    /// Replaces the node's own record.
    Node {
        /// The new record.
        record: NodeRecord,
    },
    /// Stores a peer's boot counter and fencing status.
    Peer {
        /// The new record.
        record: PeerRecord,
    },
    /// Creates a replica with an empty log.
    Create {
        /// The replica's name.
        replica: ReplicaName,
        /// The slot after which the log starts.
        after: Slot,
        /// The peer that invited this replica. If a split created the replica, this is another member of the group. The
        /// replica requests its initial state from this peer.
        inviter: Option<ReplicaName>,
    },
    /// Replaces a replica's hard state.
    HardState {
        /// The group's id.
        group: GroupId,
        /// The new hard state.
        state: HardState,
    },
    /// Stores `entries` in consecutive slots, replacing earlier entries in those slots. Later slots are unchanged.
    Accept {
        /// The group's id.
        group: GroupId,
        /// The ballot in which the entries were accepted.
        ballot: Ballot,
        /// The slot of the first entry.
        first: Slot,
        /// The accepted entries.
        entries: Vec<Entry>,
    },
    /// Discards the log entries up to `through`. The data store has already flushed the effects of these entries to
    /// disk.
    Truncate {
        /// The group's id.
        group: GroupId,
        /// The last discarded slot.
        through: Slot,
    },
    /// Deletes a replica's log. The node will never again create a replica of this group with the same or an earlier
    /// incarnation number.
    Tombstone {
        /// The deleted replica.
        replica: ReplicaName,
        /// This node must never create the replica again with this incarnation or a lower one. The value is derived
        /// from the configuration that removed the replica.
        removed_by: Incarnation,
        /// The merge that ended the group, if any.
        merged: Option<MergeTarget>,
        /// The newest configuration that the replica knew. The node keeps it to answer membership queries from other
        /// removed replicas.
        configuration: Option<Configuration>,
    },
    /// Adds records to the node's [`crate::lineage::Ledger`]. Needs [`crate::types::FeatureLevel::HISTORY`].
    Votes {
        /// The new records.
        records: Vec<VoteRecord>,
    },
}

impl Write {
    /// Returns true if this kind of record may always use the disk reserve, the space set aside for when the disk is
    /// full. Client commands and hard states may use the reserve only if their batch sets
    /// [`crate::effects::Effects::uses_reserve`].
    #[must_use]
    pub fn uses_reserve(&self) -> bool {
        match self {
            Self::Accept { entries, .. } => entries.iter().any(|entry| entry.kind.uses_reserve()),
            Self::HardState { .. } => false,
            Self::Node { .. }
            | Self::Peer { .. }
            | Self::Votes { .. }
            | Self::Create { .. }
            | Self::Truncate { .. }
            | Self::Tombstone { .. } => true,
        }
    }

    /// Returns the approximate size in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        match self {
            Self::Accept { entries, .. } => entries.iter().map(Entry::weight).sum(),
            Self::Votes { records } => records.len() * 64,
            Self::Node { .. }
            | Self::Peer { .. }
            | Self::Create { .. }
            | Self::HardState { .. }
            | Self::Truncate { .. }
            | Self::Tombstone { .. } => 64,
        }
    }
}

codec_enum!(Write {
    1 => Node { record },
    2 => Peer { record },
    3 => Create { replica, after, inviter },
    4 => HardState { group, state },
    5 => Accept { group, ballot, first, entries },
    6 => Truncate { group, through },
    7 => Tombstone { replica, removed_by, merged, configuration },
    8 => Votes { records },
});

/// The destination of a merged group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct MergeTarget {
    /// The merge target.
    pub into: GroupId,
    /// The slot at which the merge was decided, in the log of the group that took over the range.
    pub at: Slot,
}

codec_struct!(MergeTarget { into, at });

/// The durable record of a deleted replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tombstone {
    /// The deleted replica.
    pub replica: ReplicaName,
    /// This node must never create the replica again with this incarnation or a lower one. The value is derived from
    /// the configuration that removed the replica.
    pub removed_by: Incarnation,
    /// The merge that ended the group, if any.
    pub merged: Option<MergeTarget>,
    /// The replica's newest configuration.
    pub configuration: Option<Configuration>,
}

codec_struct!(Tombstone { replica, removed_by, merged, configuration });

/// The number of recent tombstones that keep their configuration. Older tombstones drop it.
const MAX_WITH_CONFIGURATION: usize = 8192;

/// The latest tombstone of each group.
#[derive(Clone, Default, Debug)]
pub struct Tombstones {
    by_group: BTreeMap<GroupId, Tombstone>,
    /// The groups whose tombstone has a configuration, in insertion order.
    with_configuration: VecDeque<GroupId>,
}

impl Tombstones {
    /// Adds a tombstone, unless the group has one for a later incarnation.
    pub fn insert(&mut self, gone: Tombstone) {
        let group = gone.replica.group;
        if self.by_group.get(&group).is_some_and(|known| known.replica.incarnation > gone.replica.incarnation) {
            return;
        }
        if gone.configuration.is_some() {
            self.with_configuration.push_back(group);
        }
        self.by_group.insert(group, gone);
        while self.with_configuration.len() > MAX_WITH_CONFIGURATION {
            let oldest = self.with_configuration.pop_front();
            // If the group appears again later in the queue, its tombstone is a newer one and keeps its configuration.
            let oldest = oldest.filter(|group| !self.with_configuration.contains(group));
            if let Some(gone) = oldest.and_then(|group| self.by_group.get_mut(&group)) {
                gone.configuration = None;
            }
        }
    }

    /// Returns a group's latest tombstone.
    #[must_use]
    pub fn get(&self, group: GroupId) -> Option<&Tombstone> {
        self.by_group.get(&group)
    }

    /// Returns all tombstones, ordered by group.
    pub fn iter(&self) -> impl Iterator<Item = &Tombstone> {
        self.by_group.values()
    }
}

impl FromIterator<Tombstone> for Tombstones {
    fn from_iter<I: IntoIterator<Item = Tombstone>>(all: I) -> Self {
        let mut tombstones = Self::default();
        all.into_iter().for_each(|gone| tombstones.insert(gone));
        tombstones
    }
}

/// A replica as recovered from the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecoveredReplica {
    /// The replica's name.
    pub replica: ReplicaName,
    /// The peer that invited this replica. If a split created the replica, this is another member of the group. The
    /// replica requests its initial state from this peer.
    pub inviter: Option<ReplicaName>,
    /// The last persisted hard state.
    pub hard_state: HardState,
    /// The last truncated slot.
    pub truncated: Slot,
    /// The accepted entries in slot order, each with its latest ballot. Applied entries may be omitted, except the last
    /// applied entry. Its presence shows that the omitted entries are still in the log on disk.
    pub entries: Vec<(Slot, Ballot, Entry)>,
    /// The last unapplied entry that [`Self::load_entries`] has left on disk; zero if there is none.
    pub omitted_through: Slot,
    /// The size of the entries that were left on disk.
    pub omitted_bytes: usize,
}

impl RecoveredReplica {
    /// Sets the entries of a replica whose state machine is at the slot `applied`. Decided commands are charged to
    /// `budget`, and stay on disk once it is used up, because the backlog of a rebuild can exceed the node's memory.
    pub fn load_entries(
        &mut self,
        entries: impl IntoIterator<Item = (Slot, Ballot, Entry)>,
        applied: Slot,
        budget: &mut usize,
    ) {
        let mut next = applied.next();
        for (slot, ballot, entry) in entries {
            if slot == next && slot <= self.hard_state.decided {
                next = slot.next();
                *budget = budget.saturating_sub(entry.weight());
                if *budget == 0 && entry.kind.is_evictable() {
                    self.omitted_through = slot;
                    self.omitted_bytes += entry.weight();
                    continue;
                }
            }
            self.entries.push((slot, ballot, entry));
        }
    }
}

/// The state recovered from the log.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Recovered {
    /// The node's own record; `None` on an empty disk.
    pub node: Option<NodeRecord>,
    /// The peer records, ordered by id.
    pub peers: Vec<PeerRecord>,
    /// Live replicas, by group.
    pub replicas: Vec<RecoveredReplica>,
    /// The tombstones of deleted replicas.
    pub tombstones: Vec<Tombstone>,
    /// The records of the ledger, ordered by node.
    pub votes: Vec<VoteRecord>,
}

impl Recovered {
    /// Drops the applied entries except the last, as the real log does at start. In-memory test disks call this.
    pub fn leave_out_applied(&mut self, machines: &StateMachines) {
        for replica in &mut self.replicas {
            let is_merged = machines.merged.iter().any(|(name, _)| *name == replica.replica);
            let live = machines.live.iter().find(|(name, _)| *name == replica.replica);
            let applied = live.map_or(Slot(0), |(_, report)| report.applied);
            let applied = if is_merged { replica.hard_state.decided } else { applied };
            let held = replica.entries.iter().filter(|(slot, _, _)| *slot <= applied).count() as u64;
            // Keep the last applied entry only if the log holds all applied entries.
            let has_all = held >= applied.0.saturating_sub(replica.truncated.0);
            let first = if has_all { applied } else { applied.next() };
            replica.entries.retain(|(slot, _, _)| *slot >= first);
        }
    }
}
