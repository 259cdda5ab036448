//! The evidence that a node keeps across restarts.
//!
//! The evidence is stored beside the log, which older releases must be able to read. It may lag behind the node's
//! memory or be missing altogether. A rollback can then go unnoticed, but no intact node is ever accused of one.

use super::Hold;
use crate::codec::Trailing;
use crate::codec_struct;
use crate::durable::MAX_NONCES;
use crate::planted::{Bug, OrBug};
use crate::time::Wall;
use crate::types::NodeId;

/// The maximum number of peers whose position is kept. A new peer replaces the one that was met first.
const MAX_SIGHTINGS: usize = 4096;

/// The maximum number of addresses that a relocated node avoids.
const MAX_FORMER_ADDRESSES: usize = 4096;

/// The maximum size of the former addresses in a handshake: half of its frame.
const MAX_SHARED_FORMER_BYTES: usize = 8 << 10;

/// The maximum number of possible losses that are kept. A new one replaces the oldest.
const MAX_LOSSES: usize = 16;

/// The latest known state of a peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sighting {
    /// The peer.
    pub node: NodeId,
    /// The nonce of the peer's boot.
    pub nonce: u64,
    /// The peer's position in that boot.
    pub position: u64,
    /// The peer's advertised address.
    pub address: String,
    /// This node's last boot in which a group that it shares with the peer had a leader.
    pub served: u64,
}

codec_struct!(Sighting { node, nonce, position, address, served });

/// The record that a node has served from a rolled-back disk, so that acknowledged writes may have been lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Loss {
    /// The rolled-back node.
    pub node: NodeId,
    /// The time at which the rollback was noticed.
    pub at: Wall,
}

codec_struct!(Loss { node, at });

/// A node's stored evidence about its own history and that of its peers.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Lineage {
    /// The node's recent boots, oldest first, each with the position at which it began.
    pub(crate) starts: Vec<(u64, u64)>,
    /// The last boot in which one of the node's groups had a leader.
    pub(crate) served: u64,
    /// The address at which the node last served.
    pub(crate) address: String,
    /// The founders and seeds of the last boot.
    pub(crate) seeds: Vec<String>,
    /// The addresses that the node knew before it was relocated, in ascending order.
    pub(crate) former: Vec<String>,
    pub(crate) hold: Option<Hold>,
    /// See [`super::Progress::is_restored`].
    pub(crate) is_restored: bool,
    /// See [`super::Account::restored_in`].
    pub(crate) restored_in: u64,
    pub(crate) sightings: Vec<Sighting>,
    pub(crate) losses: Vec<Loss>,
    /// True if an operator has let this restored node serve although it has lost structural votes.
    pub(crate) is_revived: Trailing<bool>,
}

codec_struct!(Lineage {
    starts,
    served,
    address,
    seeds,
    former,
    hold,
    is_restored,
    restored_in,
    sightings,
    losses,
    is_revived
});

impl Lineage {
    /// Returns the addresses that the node knew before it was relocated, in ascending order. The node uses none of them
    /// on the word of its stored group configurations: if its disk is a copy, they lead to the original cluster.
    #[must_use]
    pub fn former_addresses(&self) -> &[String] {
        &self.former
    }

    /// Returns the recorded rollbacks that may have lost writes, oldest first.
    #[must_use]
    pub fn losses(&self) -> &[Loss] {
        &self.losses
    }

    /// Returns true if the node is held. Such evidence must survive a power failure.
    #[must_use]
    pub const fn is_held(&self) -> bool {
        self.hold.is_some()
    }

    /// Ends any hold, at an operator's request. The node continues as a restored node.
    pub fn revive(&mut self) {
        self.is_revived.0 |= matches!(self.hold, Some(Hold::LostVote { .. }));
        self.resume();
    }

    pub(crate) fn resume(&mut self) {
        (self.hold, self.is_restored) = (None, true);
    }

    /// Records that `boot` begins at `position`.
    pub(crate) fn begin(&mut self, boot: u64, position: u64) {
        // The evidence is newer than the log if the files of a running node were copied one after another.
        self.starts.retain(|(earlier, _)| *earlier < boot);
        for served in self.sightings.iter_mut().map(|sighting| &mut sighting.served).chain([&mut self.served]) {
            *served = boot.saturating_sub(1).min(*served);
        }
        push_bounded(&mut self.starts, (boot, position), MAX_NONCES);
    }

    /// Records the settings of this boot. The node is *relocated* if its address has changed and its seeds are all new.
    pub(crate) fn locate(&mut self, address: &str, seeds: Vec<String>, members: impl Iterator<Item = String>) {
        let mut known: Vec<String> = self.sightings.iter().map(|it| it.address.clone()).chain(members).collect();
        known.push(self.address.clone());
        let is_known = |seed: &String| known.contains(seed) || self.seeds.contains(seed);
        if self.address != address && !seeds.is_empty() && !seeds.iter().any(is_known) {
            self.avoid(known);
        }
        self.seeds = seeds;
    }

    fn avoid(&mut self, addresses: Vec<String>) {
        self.former.extend(addresses);
        self.former.sort_unstable();
        self.former.dedup();
        self.former.truncate(MAX_FORMER_ADDRESSES);
    }

    /// Returns the former addresses for a handshake.
    pub(crate) fn shared_former(&self) -> Vec<String> {
        let mut bytes = 0;
        let fits = |address: &&String| {
            bytes += address.len() + size_of::<u32>();
            bytes <= MAX_SHARED_FORMER_BYTES
        };
        self.former.iter().take_while(fits).cloned().collect()
    }

    /// Adopts a peer's former addresses, except those that this node knows to be in use. The configurations that a
    /// new node receives from a copied cluster still have the original's addresses.
    pub(crate) fn inherit_former(&mut self, addresses: &[String]) {
        let is_used = |it: &String| *it == self.address || self.sightings.iter().any(|known| known.address == *it);
        self.avoid(addresses.iter().filter(|address| !is_used(address)).cloned().collect());
    }

    /// Returns false for a former address. Gossip finds such addresses in the descriptors of groups.
    #[must_use]
    pub fn may_gossip_to(&self, address: &str) -> bool {
        (!self.is_former(address)).or_bug(Bug::GossipDialsOriginal, || true)
    }

    pub(crate) fn is_former(&self, address: &str) -> bool {
        self.former
            .binary_search_by(|former| former.as_str().cmp(address))
            .is_ok()
            .or_bug(Bug::FormerAddressDialled, || false)
    }

    pub(crate) fn sighting(&self, node: NodeId) -> Option<&Sighting> {
        self.sightings.iter().find(|sighting| sighting.node == node)
    }

    pub(crate) fn sighting_mut(&mut self, node: NodeId) -> Option<&mut Sighting> {
        self.sightings.iter_mut().find(|sighting| sighting.node == node)
    }

    /// Records a peer's state. Within one boot of the peer, its position never falls.
    pub(crate) fn sight(&mut self, node: NodeId, nonce: u64, position: u64, address: String) {
        let Some(known) = self.sighting_mut(node) else {
            return push_bounded(
                &mut self.sightings,
                Sighting { node, nonce, position, address, served: 0 },
                MAX_SIGHTINGS,
            );
        };
        known.position = if known.nonce == nonce { known.position.max(position) } else { position };
        (known.nonce, known.address) = (nonce, address);
    }

    /// Records that the rollback of `node` may have lost writes, or renews the time of that record.
    pub(crate) fn record_loss(&mut self, node: NodeId, at: Wall) {
        self.losses.retain(|loss| loss.node != node);
        push_bounded(&mut self.losses, Loss { node, at }, MAX_LOSSES);
    }
}

pub(super) fn push_bounded<T>(list: &mut Vec<T>, item: T, limit: usize) {
    list.drain(..(list.len() + 1).saturating_sub(limit));
    list.push(item);
}
