//! Peer admission: checks handshakes, detects rolled-back or cloned disks, and fences nodes after a recovery.

use super::Node;
use crate::durable::{NodeRecord, PeerRecord, Write};
use crate::effects::Effects;
use crate::input::MachineReport;
use crate::message::{Hello, HelloError};
use crate::planted::{Bug, OrBug};
use crate::types::NodeId;
use std::collections::BTreeSet;

impl Node {
    /// Returns this node's handshake message for `to`.
    #[must_use]
    pub fn hello(&self, to: Option<NodeId>) -> Hello {
        let NodeRecord { cluster, node, boot, ref nonces, .. } = self.record;
        let earlier = nonces.iter().skip(1).copied().collect();
        Hello { cluster, from: node, to, boot, nonce: self.nonce, earlier }
    }

    /// Returns true if this node has a record of `node`.
    #[must_use]
    pub fn has_seen(&self, node: NodeId) -> bool {
        self.peers.contains_key(&node)
    }

    /// Validates a peer's handshake. The peer's boot counter is persisted with the next batch.
    pub fn check_hello(&mut self, hello: &Hello, effects: &mut Effects) -> Result<(), HelloError> {
        if self.record.given_up {
            return Err(HelloError::GivenUp);
        }
        if !self.booted {
            return Err(HelloError::Unrecorded);
        }
        if hello.to.is_some_and(|to| to != self.record.node).or_bug(Bug::TargetNotChecked, || false) {
            return Err(HelloError::OtherNode);
        }
        if let (Some(ours), Some(theirs)) = (self.record.cluster, hello.cluster)
            && ours != theirs
        {
            return Err(HelloError::OtherCluster);
        }
        if self.is_condemned(hello.from) {
            return Err(HelloError::Condemned);
        }
        let seen = PeerRecord { node: hello.from, boot: hello.boot, nonce: hello.nonce, condemned: false };
        match self.peers.get(&hello.from) {
            Some(known) if *known == seen => return Ok(()),
            Some(known) if self.is_rolled_back(hello, known) => return Err(HelloError::RolledBack),
            Some(_) | None => {}
        }
        self.peers.insert(hello.from, seen);
        effects.writes.push(Write::Peer { record: seen });
        Ok(())
    }

    /// Returns true if `node` is fenced. The I/O layer must close its connections; the node learns the reason from its
    /// next handshake.
    #[must_use]
    pub fn is_condemned(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.condemned).or_bug(Bug::CondemnedHeard, || false)
    }

    /// Returns all fenced nodes.
    pub(super) fn condemned(&self) -> BTreeSet<NodeId> {
        self.peers.values().filter(|peer| peer.condemned).map(|peer| peer.node).collect()
    }

    /// Fences `nodes`. If this node is one of them, it abandons its id.
    pub(super) fn condemn(&mut self, nodes: &[NodeId], effects: &mut Effects) {
        for node in nodes {
            if *node == self.record.node {
                self.give_up(effects);
                return;
            }
            let record =
                self.peers.entry(*node).or_insert(PeerRecord { node: *node, boot: 0, nonce: 0, condemned: false });
            if !record.condemned {
                record.condemned = true;
                effects.writes.push(Write::Peer { record: *record });
            }
        }
    }

    /// Fences the nodes that a recovery of this group has excluded. Later members learn of the fencing this way.
    pub(super) fn heed_recoveries(&mut self, report: &MachineReport, effects: &mut Effects) {
        for recovered in &report.state.recovered {
            self.condemn(&recovered.condemned, effects);
        }
    }

    /// Returns true if the handshake cannot follow from the peer's last known boot.
    pub(super) fn is_rolled_back(&self, hello: &Hello, known: &PeerRecord) -> bool {
        let is_rolled_back = hello.remembers(known) == Some(false);
        is_rolled_back
            .or_bug(Bug::RollbackNotRefused, || false)
            .or_bug(Bug::LineageNotChecked, || is_rolled_back && hello.boot <= known.boot)
    }

    pub(super) fn give_up(&mut self, effects: &mut Effects) {
        self.record.given_up = true;
        for replica in self.replicas.values() {
            replica.state.word.withdraw();
        }
        self.write_record(effects);
        effects.messages.clear();
        effects.give_up = true;
    }
}
