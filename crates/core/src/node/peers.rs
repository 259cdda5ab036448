//! Peer admission: checks handshakes, detects rolled-back or copied disks, and fences nodes after a recovery.

use super::Node;
use super::standing::{Answer, Conflict};
use crate::codec::Trailing;
use crate::durable::{MAX_NONCES, NodeRecord, PeerRecord, Write};
use crate::effects::Effects;
use crate::input::ApplyReport;
use crate::lineage::{Account, Hold, Seen, Standing, Verdict};
use crate::message::{Hello, HelloError};
use crate::planted::{Bug, OrBug};
use crate::time::Now;
use crate::types::NodeId;
use std::collections::BTreeSet;

impl Node {
    /// Returns this node's handshake message for `to`.
    #[must_use]
    pub fn hello(&self, to: Option<NodeId>) -> Hello {
        let NodeRecord { cluster, node, boot, ref nonces, .. } = self.record;
        let (lineage, address) = (self.lineage(), self.bootstrap.origin.address.clone());
        let account = Account {
            standing: self.standing(),
            progress: self.progress(),
            starts: lineage.starts.clone(),
            served: lineage.served,
            restored_in: lineage.restored_in,
            has_leaders: self.has_leaders(),
            has_moved: self.has_moved(),
            seen: to.and_then(|to| self.seen(to)),
            former: lineage.shared_former(),
            votes: Trailing(self.votes.introduction(to)),
        };
        let earlier = nonces.iter().skip(1).copied().collect();
        Hello { cluster, from: node, to, boot, nonce: self.nonce, earlier, address, account: Some(account) }
    }

    fn seen(&self, node: NodeId) -> Option<Seen> {
        // Two followers may never have met. A late witness must still learn that their group has served without it.
        let unmet = || self.shares_group(node).then_some(PeerRecord { node, boot: 0, nonce: 0, fenced: false });
        let (record, sighting) = (self.peers.get(&node).copied().or_else(unmet)?, self.lineage().sighting(node));
        Some(Seen {
            record,
            position: sighting.filter(|it| it.nonce == record.nonce).map_or(0, |it| it.position),
            address: sighting.map(|it| it.address.clone()).unwrap_or_default(),
            is_live: self.witness.met.contains_key(&node),
            shares_group: self.shares_group(node),
            served: sighting.map_or(0, |it| it.served),
        })
    }

    pub(super) fn shares_group(&self, node: NodeId) -> bool {
        self.members().any(|(member, _)| member.node == node)
    }

    /// Returns true if all groups that this node shares with `node` have history marks.
    fn has_marks_with(&self, node: NodeId) -> bool {
        let mut shared = self.replicas.values().filter(|replica| replica.state.member_name(node).is_some());
        shared.all(|replica| replica.state.stamp().is_some())
    }

    fn has_moved(&self) -> bool {
        self.lineage().address != self.bootstrap.origin.address
    }

    /// Returns true if this node has a record of `node`.
    #[must_use]
    pub fn has_seen(&self, node: NodeId) -> bool {
        self.peers.contains_key(&node)
    }

    /// Validates a peer's handshake, and draws the conclusions about this node's own disk. Call this for a reply too,
    /// even if the reply is a rejection. The peer's boot counter is persisted with the next batch.
    pub fn check_hello(&mut self, now: Now, hello: &Hello, effects: &mut Effects) -> Result<(), HelloError> {
        self.now = now;
        if self.record.given_up {
            return Err(HelloError::GivenUp);
        }
        if !self.booted {
            return Err(HelloError::Unrecorded);
        }
        self.note_caller(hello, effects);
        if hello.to.is_some_and(|to| to != self.record.node).or_bug(Bug::RecipientNotChecked, || false) {
            return Err(HelloError::OtherNode);
        }
        if let (Some(ours), Some(theirs)) = (self.record.cluster.or(self.bootstrap.origin.cluster), hello.cluster)
            && ours != theirs
        {
            return Err(HelloError::OtherCluster);
        }
        if self.is_fenced(hello.from) {
            return Err(HelloError::Fenced);
        }
        if hello.from == self.record.node {
            return self.check_twin(hello, effects);
        }
        // The handshake of a process that has since restarted shows no rollback. A restored disk boots with a new
        // nonce.
        let is_delayed = self.witness.met.get(&hello.from).is_some_and(|earlier| earlier.contains(&hello.nonce));
        if is_delayed.or_bug(Bug::DelayedHelloJudged, || false) {
            return Err(HelloError::Inactive);
        }
        self.check_histories(hello, effects)?;
        if !self.is_active() || hello.standing() != Standing::Active {
            return Err(HelloError::Inactive);
        }
        // A probe has no record of this node, so the sender might yet reject this node as part of another cluster.
        if hello.to.is_some() || hello.account.is_none() {
            self.record_peer(hello, effects);
        }
        Ok(())
    }

    /// Handles a handshake with this node's own ID. A starting node that has moved is a copy, unless the other
    /// process is a starting node that has moved too. So is a node at whose own address an active twin replies.
    fn check_twin(&mut self, hello: &Hello, effects: &mut Effects) -> Result<(), HelloError> {
        if hello.nonce == self.nonce {
            return Ok(());
        }
        let stayed = hello.account.as_ref().is_none_or(|account| !account.has_moved);
        let is_serving = hello.standing() == Standing::Active;
        let has_own_address = is_serving && hello.to.is_some() && hello.address == self.bootstrap.origin.address;
        if (has_own_address || ((stayed || is_serving) && self.has_moved())) && !self.is_active() {
            self.hold(Hold::Copy, effects);
        }
        Err(HelloError::Forked)
    }

    /// Compares each node's history with the other node's record of it.
    fn check_histories(&mut self, hello: &Hello, effects: &mut Effects) -> Result<(), HelloError> {
        let (own, from) = (self.hello(Some(hello.from)), hello.from);
        let has_marks = self.has_marks_with(from);
        let (on_peer, on_self) = (Verdict::of(&own, hello, has_marks), Verdict::of(hello, &own, has_marks));
        let has_peer_moved = self.lineage().sighting(from).is_none_or(|known| known.address != hello.address);
        // An original can be accused only of lacking a boot of its copy, at the copy's address. Such an accusation
        // comes from a copy of the cluster if the accuser contradicts this node's record too, or if only the accuser
        // has moved.
        let knows_twin = hello.seen().is_some_and(|seen| own.lacks_boot(seen) && seen.is_elsewhere(&own.address));
        let is_foreign = knows_twin && (!on_peer.admits() || (has_peer_moved && !self.has_moved()));
        let mut conflict = Conflict { node: from, address: hello.address.clone(), hold: None };
        if [on_peer, on_self].contains(&Verdict::Forked)
            || (is_foreign && !on_self.admits()).or_bug(Bug::CopyAccusesOriginal, || false)
        {
            // A peer that knows no twin of this node may instead be a rolled-back node that has a new address.
            if on_peer == Verdict::Forked && !knows_twin {
                self.witness.lineage.record_loss(from, self.now.wall);
            }
            self.witness.note_conflict(conflict, self.now.instant);
            return Err(HelloError::Forked);
        }
        // If the ledgers conflict, the first messages settle which side stops.
        let has_conflict = self.votes.conflict_with(hello.votes());
        let spare = |verdict: Verdict| if has_conflict && !verdict.admits() { Verdict::Overtaken } else { verdict };
        let (on_peer, on_self) = (spare(on_peer), spare(on_self));
        self.hold_if_forgetful(from, hello.votes(), effects);
        if on_self == Verdict::RolledBack {
            self.hold(Hold::RolledBack { witness: from }, effects);
        }
        if on_peer == Verdict::LateWitness {
            self.hold(Hold::LateWitness { node: from }, effects);
        }
        let has_served = hello.account.as_ref().is_some_and(|account| account.served == hello.boot);
        if on_peer != Verdict::Consistent && (on_peer != Verdict::RolledBack || has_served) {
            self.witness.lineage.record_loss(from, self.now.wall);
        }
        if on_self == Verdict::Overtaken {
            self.witness.lineage.record_loss(self.record.node, self.now.wall);
        }
        if let Standing::Held { hold } = hello.standing() {
            if let Hold::LateWitness { node } | Hold::Overruled { node } = hold {
                self.witness.lineage.record_loss(node, self.now.wall);
            }
            conflict.hold = Some(hold);
            self.witness.note_conflict(conflict, self.now.instant);
        }
        if matches!(self.standing(), Standing::Held { .. }) {
            self.note_answer(hello, on_self, has_peer_moved, effects);
        }
        match on_peer {
            Verdict::RolledBack if hello.account.is_none() && has_peer_moved => Err(HelloError::Forked),
            Verdict::RolledBack => Err(HelloError::RolledBack),
            _ if on_peer.admits() && on_self.admits() => Ok(()),
            _ => Err(HelloError::Inactive),
        }
    }

    /// Records a peer's state for the decision how this node's hold ends.
    fn note_answer(&mut self, hello: &Hello, on_self: Verdict, has_peer_moved: bool, effects: &mut Effects) {
        let account = hello.account.as_ref();
        if hello.to.is_none() && account.is_some() {
            // A probe has no record of this node. The reply to a probe of this node will have one.
            return self.witness.note_caller(&hello.address);
        }
        if hello.standing() == Standing::Starting {
            return;
        }
        let is_intact = hello.standing() == Standing::Active && account.is_none_or(|it| !it.progress.is_restored);
        // A node that has kept its address does not give up its data for peers that may be copies.
        let may_be_copy = has_peer_moved && !self.has_moved();
        // A live witness may still count a vote that this node has forgotten. A witness that this node does not know as
        // a member has a newer configuration, in which this node's voters may no longer be a majority.
        let is_ahead = |seen: &Seen| seen.is_live || (seen.shares_group && !self.shares_group(hello.from));
        let answer = Answer {
            at: self.now.instant,
            address: hello.address.clone(),
            is_intact,
            is_working: is_intact && !may_be_copy && account.is_none_or(|it| it.has_leaders),
            objects: account.is_none() || (on_self != Verdict::Consistent && hello.seen().is_some_and(is_ahead)),
        };
        self.witness.note_answer(hello.from, answer);
        self.review_hold(effects);
    }

    /// Handles the rejection of this node as rolled back by a release that sends no [`Account`].
    pub fn on_rejected_as_rolled_back(&mut self, now: Now, address: &str, effects: &mut Effects) {
        self.now = now;
        let sender = self.lineage().sightings.iter().rev().find(|sighting| sighting.address == address);
        let witness = sender.map_or(NodeId(0), |sighting| sighting.node);
        // If this process has already served, the peer has accepted a copy of it since.
        if self.record.given_up || (self.is_active() && self.lineage().served == self.record.boot) {
            return;
        }
        self.hold(Hold::RolledBack { witness }, effects);
        let answer =
            Answer { at: now.instant, address: address.to_owned(), is_intact: true, is_working: true, objects: true };
        self.witness.note_answer(witness, answer);
        self.review_hold(effects);
    }

    /// Handles the rejection of this node as fenced. `sender` is the rejecting node's handshake, if it sent one. A
    /// recovery in a copy of the cluster does not fence the original.
    pub fn on_rejected_as_fenced(&mut self, sender: Option<&Hello>, effects: &mut Effects) {
        let verdict = |sender: &Hello| Verdict::of(&self.hello(Some(sender.from)), sender, false);
        let is_copy = sender.is_some_and(|sender| !verdict(sender).admits());
        if !is_copy && !self.record.given_up {
            self.abandon_id(effects);
        }
    }

    fn record_peer(&mut self, hello: &Hello, effects: &mut Effects) {
        let Hello { from: node, boot, nonce, ref address, .. } = *hello;
        let progress = hello.account.as_ref().map(|account| account.progress).unwrap_or_default();
        self.witness.lineage.sight(node, nonce, progress.position, address.clone());
        self.witness.lineage.former.retain(|former| former != address);
        self.witness.set_restored(node, progress.is_restored);
        self.witness.met.insert(node, hello.earlier.iter().take(MAX_NONCES).copied().collect());
        if self.replicas.is_empty() {
            self.witness.lineage.address.clone_from(&self.bootstrap.origin.address);
        }
        hello.account.iter().for_each(|account| self.witness.lineage.inherit_former(&account.former));
        let record = PeerRecord { node, boot, nonce, fenced: false };
        if self.peers.insert(node, record) != Some(record) {
            effects.writes.push(Write::Peer { record });
        }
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
