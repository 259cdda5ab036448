//! The evidence with which nodes recognise a rolled-back or copied disk.
//!
//! A node's *position* counts the records in its log, across all boots. Each node tells its peers its position, and
//! records the position at which each of its boots began. A peer that has seen a state which the node's own history
//! lacks is a *witness* of a rollback. Both nodes compute the [`Verdict`] from the same two handshakes.
//! `docs/internals/node-identity.md` explains the rules.

mod ledger;
mod stored;

pub use ledger::{Ledger, LedgerChanges, VoteRecord};
pub use stored::{Lineage, Loss, Sighting};

use crate::codec::Trailing;
use crate::durable::PeerRecord;
use crate::message::Hello;
use crate::planted::{Bug, OrBug};
use crate::types::{GroupId, NodeId};
use crate::{codec_enum, codec_struct};

/// The reason why a node takes no part in its cluster. The node keeps its data meanwhile.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hold {
    /// A peer has seen a later state of this node.
    RolledBack {
        /// The peer.
        witness: NodeId,
    },
    /// Another process runs under this node's ID.
    Copy,
    /// A peer was rolled back and has served without this node. This node may hold writes that the cluster has lost.
    LateWitness {
        /// The peer.
        node: NodeId,
    },
    /// A local replica has decided entries that the newer history of its group lacks.
    Diverged {
        /// The group.
        group: GroupId,
    },
    /// As `RolledBack`, but the node has lost a vote for a structural entry. It resumes only at an operator's request.
    LostVote {
        /// The peer that knows the vote.
        witness: NodeId,
    },
    /// This node has worked with a rolled-back node, while others serve with a structural entry which that node lost.
    Overruled {
        /// The rolled-back node.
        node: NodeId,
    },
}

codec_enum!(Hold {
    1 => RolledBack { witness },
    2 => Copy,
    3 => LateWitness { node },
    4 => Diverged { group },
    5 => LostVote { witness },
    6 => Overruled { node },
});

impl Hold {
    /// Returns true if the node may have writes that no other node has, so that only an operator can end the hold.
    #[must_use]
    pub const fn is_final(self) -> bool {
        matches!(self, Self::LateWitness { .. } | Self::Diverged { .. } | Self::Overruled { .. })
    }
}

/// Whether a node exchanges messages with its peers. In any other standing, it exchanges only handshakes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// The node has restarted, and is asking its peers whether they have seen a later state.
    Starting,
    /// The node works normally.
    Active,
    /// The node has stopped working.
    Held {
        /// The reason.
        hold: Hold,
    },
}

codec_enum!(Standing { 1 => Starting, 2 => Active, 3 => Held { hold } });

/// The part of a node's state that its peers follow while the node runs.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Progress {
    /// The nonce of the node's boot.
    pub nonce: u64,
    /// The node's fsynced position.
    pub position: u64,
    /// True from the moment at which a rolled-back node resumes until all its replicas have caught up with a leader.
    pub is_restored: bool,
}

codec_struct!(Progress { nonce, position, is_restored });

/// The latest state of a handshake's recipient that the sender has seen.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seen {
    /// The recipient's boot, or boot zero if the sender knows the recipient only as a member of its groups.
    pub record: PeerRecord,
    /// The recipient's position in that boot, or zero if it is unknown.
    pub position: u64,
    /// The recipient's address in that boot, or an empty string if it is unknown.
    pub address: String,
    /// True if the sender's current process has been connected to that boot, and may thus still count its votes.
    pub is_live: bool,
    /// True if the two nodes have a group in common.
    pub shares_group: bool,
    /// The sender's last boot in which one of the groups that they have in common had a leader.
    pub served: u64,
}

codec_struct!(Seen { record, position, address, is_live, shares_group, served });

/// The part of a handshake that serves to recognise rollbacks and copies. Releases up to 0.2.0 do not send it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Account {
    /// The sender's standing.
    pub standing: Standing,
    /// The sender's progress.
    pub progress: Progress,
    /// The sender's recent boots, oldest first, each with the position at which it began.
    pub starts: Vec<(u64, u64)>,
    /// The sender's last boot in which one of its groups had a leader.
    pub served: u64,
    /// The last boot in which the sender caught up as a restored node, or zero.
    pub restored_in: u64,
    /// True if all the sender's groups have a leader.
    pub has_leaders: bool,
    /// True if the sender last served at another address.
    pub has_moved: bool,
    /// The sender's record of the recipient.
    pub seen: Option<Seen>,
    /// The sender's [former addresses](Lineage::former_addresses), as far as they fit.
    pub former: Vec<String>,
    /// The records that the sender's [`Ledger`] has of the sender and the recipient.
    pub votes: Trailing<Vec<VoteRecord>>,
}

codec_struct!(Account { standing, progress, starts, served, restored_in, has_leaders, has_moved, seen, former, votes });

/// The result of comparing a node's history with a witness's record of that node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The history includes everything that the witness has seen.
    Consistent,
    /// The node was rolled back, and must stop.
    RolledBack,
    /// The node was rolled back, but the cluster has continued from its older state. The witness accepts the node.
    Overtaken,
    /// As `Overtaken`, but nothing shows whether the witness's replicas contradict the new history, so it stops.
    LateWitness,
    /// The node that the witness knows is at another address, and both have served. The two refuse each other.
    Forked,
}

impl Verdict {
    /// Returns the verdict of the node that sent `witness` on the node that sent `node`. `has_marks` is true if
    /// [history marks](crate::history) stop any diverged replica of their common groups.
    #[must_use]
    pub fn of(witness: &Hello, node: &Hello, has_marks: bool) -> Self {
        let Some(witness) = &witness.account else { return Self::Consistent };
        let Some(seen) = witness.seen.as_ref().filter(|seen| node.lacks(seen)) else { return Self::Consistent };
        let Some(account) = &node.account else { return Self::RolledBack };
        let is_restored = account.progress.is_restored;
        if (is_restored || seen.record.boot < account.restored_in) && !seen.is_live {
            return Self::Overtaken;
        }
        let is_after_rollback = |boot: u64| {
            boot == node.boot || boot > seen.record.boot || (boot == seen.record.boot && node.lacks_boot(seen))
        };
        if is_restored || !is_after_rollback(account.served) {
            Self::RolledBack
        } else if seen.is_elsewhere(&node.address) {
            Self::Forked
        } else if (!seen.shares_group || witness.progress.is_restored).or_bug(Bug::LateWitnessJoins, || true) {
            Self::Overtaken
        } else if !node.seen().is_some_and(|theirs| is_after_rollback(theirs.served)) {
            Self::RolledBack
        } else if has_marks {
            Self::Overtaken
        } else if witness.has_leaders {
            Self::RolledBack
        } else {
            Self::LateWitness
        }
    }

    /// Returns true if the witness may connect to the node.
    #[must_use]
    pub const fn admits(self) -> bool {
        matches!(self, Self::Consistent | Self::Overtaken)
    }
}

impl Seen {
    /// Returns true if the node was seen at an address other than `address`.
    #[must_use]
    pub fn is_elsewhere(&self, address: &str) -> bool {
        !self.address.is_empty() && self.address != address
    }
}

impl Hello {
    /// Returns the sender's record of the recipient.
    #[must_use]
    pub fn seen(&self) -> Option<&Seen> {
        self.account.as_ref()?.seen.as_ref()
    }

    pub(crate) fn votes(&self) -> &[VoteRecord] {
        self.account.as_ref().map_or(&[], |account| &account.votes.0)
    }

    /// Returns the sender's standing.
    #[must_use]
    pub fn standing(&self) -> Standing {
        self.account.as_ref().map_or(Standing::Active, |account| account.standing)
    }

    /// Returns true if the sender's history lacks the boot of `seen`.
    pub(crate) fn lacks_boot(&self, seen: &Seen) -> bool {
        let lacks = self.remembers(&seen.record) == Some(false);
        lacks.or_bug(Bug::BootHistoryIgnored, || lacks && self.boot <= seen.record.boot)
    }

    /// Returns true if the sender's history lacks the boot of `seen`, or the end of that boot.
    fn lacks(&self, seen: &Seen) -> bool {
        let next = self.account.iter().flat_map(|account| &account.starts).find(|(boot, _)| *boot > seen.record.boot);
        let lacks_end = next.is_some_and(|(_, start)| *start < seen.position).or_bug(Bug::PositionIgnored, || false);
        (self.lacks_boot(seen) || lacks_end).or_bug(Bug::RollbackAccepted, || false)
    }
}
