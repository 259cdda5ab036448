//! Peer admission: checks handshakes, detects rolled-back or cloned disks, and fences nodes after a recovery.

use super::Node;
use crate::durable::{NodeRecord, PeerRecord, Write};
use crate::effects::Effects;
use crate::input::ApplyReport;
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
        if hello.to.is_some_and(|to| to != self.record.node).or_bug(Bug::RecipientNotChecked, || false) {
            return Err(HelloError::OtherNode);
        }
        if let (Some(ours), Some(theirs)) = (self.record.cluster, hello.cluster)
            && ours != theirs
        {
            return Err(HelloError::OtherCluster);
        }
        if self.is_fenced(hello.from) {
            return Err(HelloError::Fenced);
        }
        let seen = PeerRecord { node: hello.from, boot: hello.boot, nonce: hello.nonce, fenced: false };
        match self.peers.get(&hello.from) {
            Some(known) if *known == seen => return Ok(()),
            Some(known) if self.is_rolled_back(hello, known) => return Err(HelloError::RolledBack),
            Some(_) | None => {}
        }
        self.peers.insert(hello.from, seen);
        effects.writes.push(Write::Peer { record: seen });
        Ok(())
    }

    /// Returns true if `node` is fenced. The I/O layer must then close all connections with `node`, which learns the
    /// reason when its next handshake is rejected.
    #[must_use]
    pub fn is_fenced(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.fenced).or_bug(Bug::FencingIgnored, || false)
    }

    /// Returns the number of nodes that unsafe recoveries have fenced.
    #[must_use]
    pub fn fenced_count(&self) -> usize {
        self.fenced_nodes().len()
    }

    /// Returns all fenced nodes.
    pub(super) fn fenced_nodes(&self) -> BTreeSet<NodeId> {
        self.peers.values().filter(|peer| peer.fenced).map(|peer| peer.node).collect()
    }

    /// Fences `nodes`. If this node is one of them, it abandons its id.
    pub(super) fn fence(&mut self, nodes: &[NodeId], effects: &mut Effects) {
        for node in nodes {
            if *node == self.record.node {
                self.abandon_id(effects);
                return;
            }
            let record =
                self.peers.entry(*node).or_insert(PeerRecord { node: *node, boot: 0, nonce: 0, fenced: false });
            if !record.fenced {
                record.fenced = true;
                effects.writes.push(Write::Peer { record: *record });
            }
        }
    }

    /// Fences the nodes that the group state in `report` lists as excluded by an unsafe recovery. A node that joins the
    /// group after the recovery learns of the fenced nodes this way.
    pub(super) fn fence_lost_voters(&mut self, report: &ApplyReport, effects: &mut Effects) {
        for recovered in &report.state.recovered {
            self.fence(&recovered.fenced, effects);
        }
    }

    /// Returns true if the boot history in the handshake lacks the peer's last known boot, which means that the peer's
    /// disk was rolled back or cloned.
    pub(super) fn is_rolled_back(&self, hello: &Hello, known: &PeerRecord) -> bool {
        let is_rolled_back = hello.remembers(known) == Some(false);
        is_rolled_back
            .or_bug(Bug::RollbackAccepted, || false)
            .or_bug(Bug::BootHistoryIgnored, || is_rolled_back && hello.boot <= known.boot)
    }

    pub(super) fn abandon_id(&mut self, effects: &mut Effects) {
        self.record.given_up = true;
        for replica in self.replicas.values() {
            replica.state.read_gate.revoke();
        }
        self.write_record(effects);
        effects.messages.clear();
        effects.give_up = true;
    }
}
