//! The invariants of the model of the vote ledger.
//!
//! A held node only falls silent, which any node may do. The state therefore records no holds. Instead, each state is
//! checked for what would happen if any two nodes met.

use super::Mistake;
use super::state::{Ledger, State};
use super::steps::Rules;

/// A broken invariant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Violation {
    /// A node's state has the effects of two different decisions of the slot.
    TwoDecisions,
    /// Without a rollback, a node would find a conflict or a forgotten vote in another node's ledger.
    HeldWithoutCause,
    /// Two nodes have conflicting ledgers, and neither would be held if they exchanged messages.
    BothServe,
}

impl Rules {
    pub(super) fn violation(&self, state: &State) -> Option<Violation> {
        let disks = || state.nodes.iter().map(|node| &node.memory);
        if disks().any(|disk| disk.acted.count_ones() > 1) {
            return Some(Violation::TwoDecisions);
        }
        let mut pairs = disks().enumerate().flat_map(|(id, disk)| disks().map(move |other| (id, disk, &other.ledger)));
        if state.rollbacks == 0 {
            return pairs.any(|(id, disk, other)| self.refuses(id, disk, other)).then_some(Violation::HeldWithoutCause);
        }
        let quorums = [[false, false], [false, true], [true, false], [true, true]];
        pairs
            .filter(|(_, disk, other)| self.witnesses(&disk.ledger, other) || self.witnesses(other, &disk.ledger))
            .any(|(_, disk, other)| quorums.iter().any(|quorum| !self.holds_one([&disk.ledger, other], *quorum)))
            .then_some(Violation::BothServe)
    }

    /// Returns true if one of two conflicting nodes is held after the second has sent a message to the first.
    fn holds_one(&self, ledgers: [&Ledger; 2], has_quorum: [bool; 2]) -> bool {
        let mut sender_prevails = false;
        let messages = if self.has(Mistake::PeerNotTold) { 1 } else { 3 };
        [0, 1, 0].into_iter().take(messages).any(|receiver| {
            let is_witness = self.witnesses(ledgers[receiver], ledgers[1 - receiver]);
            let is_held = sender_prevails || is_witness && !has_quorum[receiver];
            sender_prevails = is_witness;
            is_held
        })
    }
}
