//! The state of the model of the vote ledger.

/// The first nodes may be rolled back. The records of the others are omitted.
pub(super) const DISKS: usize = 2;

/// A node's statement about its structural votes. The greater of two records is the newer one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub(super) struct Record {
    /// The number of the latest vote.
    pub(super) last: u8,
    /// A bit set of the numbers that lie in a blank.
    pub(super) blanks: u32,
}

pub(super) type Ledger = [Record; DISKS];

/// Everything that a node stores. A ballot is its round times 8, plus its leader.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Disk {
    pub(super) promised: u8,
    /// A ballot and its value, which is the number of the election whose winner has chosen it.
    pub(super) accepted: Option<(u8, u8)>,
    pub(super) own: Record,
    /// The published records, which include the node's own after its fsync.
    pub(super) ledger: Ledger,
    /// A bit set of the values on whose decision the node has acted.
    pub(super) acted: u8,
}

/// `votes` is a bit set of the voters that have answered.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) enum Role {
    #[default]
    Follower,
    Candidate {
        votes: u8,
        adopted: Option<(u8, u8)>,
        value: u8,
    },
    Leader {
        votes: u8,
        value: u8,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Node {
    pub(super) memory: Disk,
    pub(super) synced: Disk,
    pub(super) role: Role,
    /// The number of restarts, which no rollback resets.
    pub(super) boot: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Body {
    Gossip,
    Prepare { ballot: u8 },
    Promise { ballot: u8, voter: u8, accepted: Option<(u8, u8)> },
    Accept { ballot: u8, value: u8 },
    Accepted { ballot: u8, voter: u8 },
    Consequence { acted: u8 },
}

/// A message with the ledger that its sender had published.
pub(super) type Message = (Body, Ledger);

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct State {
    /// The voters, and then the bystander.
    pub(super) nodes: Vec<Node>,
    /// The latest volume snapshots. The first ones are of the initial state.
    pub(super) snapshots: [Disk; DISKS],
    pub(super) delayed: Option<Message>,
    /// The node that will crash. All others sync their writes at once.
    pub(super) doomed: Option<usize>,
    pub(super) elections: u8,
    pub(super) rollbacks: u8,
    pub(super) other_votes: u8,
}
