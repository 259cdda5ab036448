//! The model state: the logs of two groups, and each node's replicas.

use crate::sets::{Data, Members, NODES, NodeIndex, Positions};
use std::fmt;
use std::hash::{Hash, Hasher};

/// The capacity of a log. A scenario that fills a log fails with [`Violation::LogFull`](crate::invariants::Violation).
pub const LOG_CAPACITY: usize = 14;

/// A zero-based log index. A replica with `applied == 3` has applied slots 0, 1 and 2.
pub type Slot = u8;

/// One of the two groups. Either group can be the source or the target of a transfer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum GroupId {
    /// The group that initially owns the first position.
    #[default]
    G,
    /// The group that initially owns the second and third positions.
    S,
}

impl GroupId {
    /// Both groups.
    pub const BOTH: [GroupId; 2] = [GroupId::G, GroupId::S];

    /// Returns the other group.
    #[must_use]
    pub const fn other(self) -> GroupId {
        match self {
            GroupId::G => GroupId::S,
            GroupId::S => GroupId::G,
        }
    }

    /// Returns the group's index in per-group arrays.
    pub const fn index(self) -> usize {
        match self {
            GroupId::G => 0,
            GroupId::S => 1,
        }
    }
}

/// The kind of a range transfer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// The source group transfers its whole range and ceases to exist.
    #[default]
    Merge,
    /// The source group transfers only the ring position at its boundary with the target group.
    Repartition,
}

/// The outcome of an operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Outcome {
    /// The positions now belong to the target group.
    Commit,
    /// The operation has no effect.
    #[default]
    Abort,
}

/// The ID of a range transfer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Operation {
    /// The target group, which coordinates the transfer.
    pub coordinator: GroupId,
    /// The slot of the `Begin` entry in the coordinator's log.
    pub begin: Slot,
}

/// A group's range version and configuration version, as observed by the leader that begins a range transfer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Versions {
    /// The range version.
    pub version: u8,
    /// The configuration version.
    pub configuration: u8,
}

/// The parameters and preconditions of a range transfer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Begin {
    /// Merge or repartition.
    pub kind: Kind,
    /// The positions to transfer.
    pub moves: Positions,
    /// The expected versions of the target group.
    pub own: Versions,
    /// The expected versions of the source group.
    pub theirs: Versions,
    /// The number of yes votes and range transfer outcomes that the source group is expected to have applied. The
    /// source group votes yes only if its own count matches, so a delayed `Prepare` entry has no effect.
    pub count: u8,
}

/// A log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Entry {
    /// An undecided slot.
    #[default]
    Empty,
    /// A client write. The write is rejected at apply time if the group does not own the position, or has sealed
    /// (frozen) the position for a range transfer.
    Write(Data),
    /// The coordinator records a pending operation.
    Begin(Begin),
    /// The source group votes on an operation.
    Prepare(Operation),
    /// The coordinator commits or aborts an operation.
    Decide {
        /// The slot of the operation's `Begin` entry.
        begin: Slot,
        /// The outcome of the operation.
        outcome: Outcome,
        /// The slot of the source group's yes vote, in that group's own log. The vote sealed the transferred range
        /// against writes. The field is meaningful only if the range transfer commits.
        seal: Slot,
    },
    /// The source group records the outcome of an operation.
    Resolve {
        /// The operation's ID.
        operation: Operation,
        /// The outcome of the operation.
        outcome: Outcome,
    },
    /// The coordinating group removes a range transfer's outcome from its outbox. This happens once the source group
    /// has acknowledged the outcome or, for a merge, once all members have imported the merged data.
    Close {
        /// The slot of the operation's `Begin` entry.
        begin: Slot,
    },
    /// A membership change.
    Configuration(Members),
}

/// The decided entries of a group's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Log {
    entries: [Entry; LOG_CAPACITY],
    len: Slot,
}

// Hash only the used entries, because most of the array is empty and hashing is on the hot path.
impl Hash for Log {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.from(0).hash(state);
    }
}

impl Log {
    /// Returns the number of decided slots.
    pub const fn len(&self) -> Slot {
        self.len
    }

    /// True if no slot is decided.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// True if the log has reached its capacity.
    pub const fn is_full(&self) -> bool {
        self.len as usize == LOG_CAPACITY
    }

    /// Returns the entry at `slot`.
    pub fn at(&self, slot: Slot) -> Entry {
        self.entries.get(usize::from(slot)).copied().unwrap_or_default()
    }

    /// Returns the entries from `slot` onwards.
    pub fn from(&self, slot: Slot) -> &[Entry] {
        self.entries.get(usize::from(slot)..usize::from(self.len)).unwrap_or(&[])
    }

    /// Appends an entry, unless the log is full.
    pub fn push(&mut self, entry: Entry) {
        if let Some(place) = self.entries.get_mut(usize::from(self.len)) {
            *place = entry;
            self.len += 1;
        }
    }

    /// Returns the entries mutably, so that symmetry reduction can rename nodes.
    pub(crate) fn entries_mut(&mut self) -> &mut [Entry] {
        let len = usize::from(self.len);
        &mut self.entries[..len]
    }
}

/// A group's leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Leader {
    /// The index of the leader's node.
    pub node: u8,
    /// The length of the log when this leader was elected. The leader must apply that many entries before it proposes
    /// entries or serves reads.
    pub barrier: Slot,
}

/// The state of a group that is not specific to one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Group {
    /// The decided entries.
    pub log: Log,
    /// The initial members.
    pub initial_members: Members,
    /// The current leader.
    pub leader: Option<Leader>,
    /// Deposed leaders that still consider themselves leader. They cannot decide entries, but still report the group's
    /// state.
    pub stale: Members,
}

/// Whether a node has a replica of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Presence {
    /// The node has never had a replica.
    #[default]
    Absent,
    /// The node has a replica.
    Live,
    /// The node has deleted the replica's log and data, and keeps a tombstone.
    Gone,
}

/// A replica's state in the data store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Store {
    /// The number of applied slots.
    pub applied: Slot,
    /// The data in the group's range.
    pub data: Data,
    /// Data of positions that were transferred to the other group. The data is kept until that group's replica on the
    /// same node has imported it.
    pub retained: Data,
}

/// One node's replica of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Replica {
    /// Whether the replica exists.
    pub presence: Presence,
    /// The first slot in the durable log.
    pub log_start: Slot,
    /// The end of the durable log, exclusive.
    pub log_end: Slot,
    /// The store, including unflushed changes.
    pub store: Store,
    /// The flushed store, which survives a crash.
    pub flushed: Store,
}

// Pack all fields into one `u64`, which is much faster to hash than separate fields.
impl Hash for Replica {
    fn hash<H: Hasher>(&self, state: &mut H) {
        const SLOT: u32 = usize::BITS - LOG_CAPACITY.leading_zeros();
        let slots = [self.log_start, self.log_end, self.store.applied, self.flushed.applied];
        let data = [self.store.data, self.store.retained, self.flushed.data, self.flushed.retained];
        let word = slots.iter().fold(self.presence as u64, |word, slot| word << SLOT | u64::from(*slot));
        state.write_u64(data.iter().fold(word, |word, data| word << 8 | u64::from(data.0)));
    }
}

impl Replica {
    /// True if the replica exists.
    pub fn is_live(&self) -> bool {
        self.presence == Presence::Live
    }

    /// True if the replica's log contains `slot`.
    pub const fn has_slot(&self, slot: Slot) -> bool {
        self.log_start <= slot && slot < self.log_end
    }
}

/// One node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Node {
    /// The node's replica of each group.
    pub replicas: [Replica; 2],
    /// True if the node has told the coordinator of a range transfer that it has imported the transferred data. The
    /// node may have crashed since. For repartitions, the flag is set only in scenarios where the coordinator waits for
    /// imports.
    pub reported_import: bool,
}

/// The remaining number of operations and faults of each kind. The budget keeps the state space finite.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Budget {
    /// For each group, how many more times it may begin to merge the other group into itself.
    pub merges: [u8; 2],
    /// For each group, how many more times it may begin a repartition that takes a position from the other group.
    pub repartitions: [u8; 2],
    /// For each group, how many more membership changes it may make.
    pub changes: [u8; 2],
    /// The number of client writes left: index 0 for `Positions::BOUNDARY`, and index 1 for `Positions::LAST`.
    pub writes: [u8; 2],
    /// The number of node crashes left.
    pub crashes: u8,
    /// The number of elections that may still depose a leader.
    pub elections: u8,
    /// The number of log truncations left.
    pub truncations: u8,
    /// How many more times the source group of a range transfer may append a duplicate of the transfer's outcome to its
    /// log.
    pub duplicates: u8,
}

/// The global state of the model.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// The two groups.
    pub groups: [Group; 2],
    /// The nodes.
    pub nodes: [Node; NODES],
    /// The remaining operations and faults.
    pub budget: Budget,
}

impl State {
    /// Returns a group's state.
    pub const fn group(&self, group: GroupId) -> &Group {
        &self.groups[group.index()]
    }

    /// Returns a group's state mutably.
    pub const fn group_mut(&mut self, group: GroupId) -> &mut Group {
        &mut self.groups[group.index()]
    }

    /// Returns the node's replica of `group`.
    pub const fn replica(&self, group: GroupId, node: NodeIndex) -> &Replica {
        &self.nodes[node].replicas[group.index()]
    }

    /// Returns the node's replica of `group` mutably.
    pub const fn replica_mut(&mut self, group: GroupId, node: NodeIndex) -> &mut Replica {
        &mut self.nodes[node].replicas[group.index()]
    }

    /// Returns the nodes that have a live replica of `group`.
    pub fn live(&self, group: GroupId) -> impl Iterator<Item = NodeIndex> + '_ {
        (0..NODES).filter(move |node| self.replica(group, *node).is_live())
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}
