//! Keeps the [ledger](crate::lineage::Ledger), and refuses the messages of a peer whose ledger conflicts with it.
//!
//! ```text
//! witness of a lost vote                      node that has accepted the voter's blank
//!   | <--------------------------------- ledger |
//!   | [no group can get a majority: it is held] |
//!   | [a group serves] ledger, overruled -----> |  [it is held]
//! ```
//!
//! The ledger covers everything that the node's state and messages depend on. Each connection therefore sends its
//! changes before any other message, and the log stores them no later than the effects of those messages.

use super::{Conflict, Node};
use crate::durable::Write;
use crate::effects::{ApplierTask, Apply, Effects, Outgoing};
use crate::entry::EntryKind;
use crate::group::Configuration;
use crate::lineage::{Hold, Ledger, LedgerChanges, VoteRecord};
use crate::message::PeerMessage;
use crate::network::Channel;
use crate::planted::{self, Bug, OrBug};
use crate::time::Now;
use crate::types::{NodeId, WriteId};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// The most significant thing that a node's replicas have done in the current batch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Deed {
    /// A promise, or a vote for other entries than structural ones.
    Support,
    /// A vote for a structural entry.
    Vote,
}

/// The work that must not reach the store before the log has fsynced the batch `until`.
#[derive(Debug)]
struct Withheld {
    until: WriteId,
    applies: Vec<Apply>,
    tasks: Vec<ApplierTask>,
}

/// The node's ledger, and its changes that are on their way to the disk.
#[derive(Debug)]
pub(super) struct Votes {
    /// The ledger as peers see it. It has this node's record only as far as that is fsynced.
    ledger: Arc<Ledger>,
    own: VoteRecord,
    /// The versions of `own` that wait for their fsync.
    unsynced: VecDeque<(WriteId, VoteRecord)>,
    /// True once this boot has declared its blank.
    has_begun: bool,
    pub(super) deed: Option<Deed>,
    /// True if some group is known to have the feature level of the ledger. Older releases cannot read its records.
    pub(super) is_in_use: bool,
    /// The members of local groups that deny a vote of this ledger.
    deniers: BTreeSet<NodeId>,
    /// The last batch with records from a peer.
    learned_in: WriteId,
    /// The last fsynced batch.
    synced: WriteId,
    withheld: VecDeque<Withheld>,
}

impl Votes {
    pub(super) fn recover(node: NodeId, records: Vec<VoteRecord>) -> Self {
        let mut ledger = Ledger::default();
        let records = records.into_iter().filter(|it| it.node == node || !planted::on(Bug::RestartForgetsVotes));
        records.for_each(|record| ledger.insert(record, Some(node)));
        Self {
            own: ledger.get(node).cloned().unwrap_or(VoteRecord::new(node)),
            is_in_use: ledger.version() > 0,
            deniers: BTreeSet::new(),
            ledger: Arc::new(ledger),
            unsynced: VecDeque::new(),
            has_begun: false,
            deed: None,
            learned_in: WriteId(0),
            synced: WriteId(0),
            withheld: VecDeque::new(),
        }
    }

    fn known(&self, node: NodeId) -> Option<&VoteRecord> {
        if node == self.own.node { Some(&self.own) } else { self.ledger.get(node) }
    }

    /// Returns the first node that has lost a vote of this ledger, and made a promise that `theirs` depend on.
    fn denied_by(&self, theirs: &[VoteRecord]) -> Option<NodeId> {
        theirs.iter().find(|it| self.known(it.node).is_some_and(|known| it.denies(known))).map(|it| it.node)
    }

    /// Returns the nodes that have lost a vote of `theirs`, and made a promise that this ledger depends on.
    fn denying(&self, theirs: &[VoteRecord]) -> impl Iterator<Item = NodeId> {
        theirs.iter().filter(|it| self.known(it.node).is_some_and(|known| known.denies(it))).map(|it| it.node)
    }

    /// Returns true if a peer's records show that the two nodes belong to different histories.
    pub(super) fn conflict_with(&self, theirs: &[VoteRecord]) -> bool {
        let conflict = self.denied_by(theirs).is_some() || self.denying(theirs).next().is_some();
        conflict.or_bug(Bug::VotesNotCompared, || false)
    }

    /// Returns the records of this node and of `to`, for a handshake.
    pub(super) fn introduction(&self, to: Option<NodeId>) -> Vec<VoteRecord> {
        [self.own.node].into_iter().chain(to).filter_map(|node| self.ledger.get(node)).cloned().collect()
    }

    /// Publishes this node's fsynced votes. Call this before any of them is acknowledged or counted.
    pub(super) fn on_synced(&mut self, write: WriteId) {
        while let Some((_, record)) = self.unsynced.pop_front_if(|(batch, _)| *batch <= write) {
            Arc::make_mut(&mut self.ledger).insert(record, Some(self.own.node));
        }
        self.synced = self.synced.max(write);
    }

    /// Keeps the store from getting a structural entry or a mark before the log has the records on which it depends. A
    /// crash could otherwise leave the entry without them. Later work waits too, so that the order stays.
    pub(super) fn order_store_after_log(&mut self, effects: &mut Effects) {
        let has_structure = || {
            let mut kinds = effects.applies.iter().flat_map(|it| &it.entries).map(|(_, entry)| entry.kind);
            kinds.any(|kind| kind.is_in_ledger() || kind == EntryKind::Mark)
                || effects.tasks.iter().any(|task| matches!(task, ApplierTask::StoreSnapshot { .. }))
        };
        let must_wait = (self.learned_in > self.synced && has_structure()).or_bug(Bug::StoreOvertakesVotes, || false);
        if !must_wait && self.withheld.is_empty() {
            return;
        }
        let (applies, tasks) = (std::mem::take(&mut effects.applies), std::mem::take(&mut effects.tasks));
        if !applies.is_empty() || !tasks.is_empty() {
            let until = if must_wait { self.learned_in } else { self.synced };
            self.withheld.push_back(Withheld { until, applies, tasks });
        }
        while let Some(due) = self.withheld.pop_front_if(|it| it.until <= self.synced) {
            effects.applies.extend(due.applies);
            effects.tasks.extend(due.tasks);
        }
    }
}

impl Node {
    /// Returns the ledger. Before a connection sends a message, it must send the changes that it has not sent yet.
    #[must_use]
    pub fn ledger(&self) -> &Arc<Ledger> {
        &self.votes.ledger
    }

    /// Returns the decided entries that wait for the ledger's fsync before they go to the applier.
    pub fn withheld_applies(&self) -> impl Iterator<Item = &Apply> {
        self.votes.withheld.iter().flat_map(|it| &it.applies)
    }

    /// Adds the changes of a peer's ledger. If the result is false, the I/O layer must close the connection and deliver
    /// none of its further messages.
    #[must_use]
    pub fn admit_ledger(&mut self, now: Now, from: NodeId, changes: LedgerChanges, effects: &mut Effects) -> bool {
        self.now = now;
        if !self.booted || self.record.given_up || !self.is_active() || self.is_fenced(from) {
            return false;
        }
        if self.votes.conflict_with(&changes.records) {
            self.settle_conflict(from, &changes, effects);
            return false;
        }
        if self.hold_if_forgetful(from, &changes.records, effects) {
            return false;
        }
        let (votes, mut records) = (&mut self.votes, changes.records);
        records.retain(|it| votes.ledger.lacks(it) && (it.node == from || !planted::on(Bug::HearsayIgnored)));
        for record in &records {
            if record.node == votes.own.node && record.end() > votes.own.end() {
                // The record is from a lost boot. Later votes must have numbers above its blanks.
                (votes.own, votes.has_begun) = (record.clone(), false);
            }
            Arc::make_mut(&mut votes.ledger).insert(record.clone(), Some(votes.own.node));
        }
        if !records.is_empty() {
            effects.writes.push(Write::Votes { records });
            (votes.learned_in, votes.is_in_use) = (self.next_write, true);
        }
        votes.deniers.remove(&from);
        true
    }

    /// Stops this node or the peer, if that is due. The new history continues, unless the old one serves too.
    fn settle_conflict(&mut self, from: NodeId, changes: &LedgerChanges, effects: &mut Effects) {
        let address = self.lineage().sighting(from).map_or_default(|it| it.address.clone());
        self.witness.note_conflict(Conflict { node: from, address, hold: None }, self.now.instant);
        let overruled = self.votes.denying(&changes.records).find(|node| changes.overruled == Some(*node));
        if let Some(node) = overruled {
            return self.hold(Hold::Overruled { node }, effects);
        }
        if let Some(node) = self.votes.denied_by(&changes.records) {
            self.witness.lineage.record_loss(node, self.now.wall);
            if !self.is_serving().or_bug(Bug::IdleWitnessOverrules, || true) {
                return self.note_denier(from, node, effects);
            }
            Arc::make_mut(&mut self.votes.ledger).overrule(node);
        }
        // Any message takes this node's ledger to the peer.
        let message = PeerMessage::Progress { progress: self.progress() };
        effects.messages.push(Outgoing { to: from, address: None, channel: Channel::Control, message });
    }

    /// Records that `peer` denies a vote of `node`. Holds this node once none of its groups can get a majority. Until
    /// then it may belong to the larger part of a cluster that is still starting.
    fn note_denier(&mut self, peer: NodeId, node: NodeId, effects: &mut Effects) {
        if self.shares_group(peer) {
            self.votes.deniers.insert(peer);
        }
        let lacks_majority = |group: &Configuration| {
            group.voters().filter(|voter| !self.votes.deniers.contains(&voter.node)).count() < group.majority()
        };
        let is_blocked = self.shares_group(peer)
            && self.memberships().filter_map(|replica| replica.state.configuration.as_ref()).all(lacks_majority);
        if is_blocked.or_bug(Bug::StartingWitnessHeld, || true) {
            self.hold(Hold::LateWitness { node }, effects);
        }
    }

    /// Returns true if a local group has had a quorum within the last election timeout.
    fn is_serving(&self) -> bool {
        let timeout = self.network.round_trips.longest_timeout(self.config.election_max);
        self.memberships().filter_map(|it| it.state.read_gate.fresh()).any(|at| self.now.instant.since(at) < timeout)
    }

    /// Holds this node if `witness` knows a structural vote that the node has lost. Returns true if so.
    pub(super) fn hold_if_forgetful(&mut self, witness: NodeId, theirs: &[VoteRecord], effects: &mut Effects) -> bool {
        let own = &self.votes.own;
        let has_lost = theirs.iter().any(|it| it.node == own.node && it.last > own.last && !own.denies(it));
        let is_held = (has_lost && !self.lineage().is_revived.0).or_bug(Bug::VotesNotCompared, || false);
        if is_held {
            self.hold(Hold::LostVote { witness }, effects);
        }
        is_held
    }

    /// Adds this node's record to the batch that holds its promise or vote.
    pub(super) fn write_deed(&mut self, effects: &mut Effects) {
        let votes = &mut self.votes;
        let needs_blank = !votes.has_begun && !planted::on(Bug::BlankOnlyWithVote);
        let Some(deed) = votes.deed.take().filter(|deed| *deed == Deed::Vote || needs_blank) else { return };
        match std::mem::replace(&mut votes.has_begun, true) {
            true => {}
            false if self.witness.lineage.is_revived.0 => votes.own.claim_votes(self.now.wall),
            false => votes.own.add_blank(self.now.wall),
        }
        if deed == Deed::Vote {
            votes.own.add_vote(self.now.wall);
        }
        effects.writes.push(Write::Votes { records: vec![votes.own.clone()] });
        votes.unsynced.push_back((self.next_write, votes.own.clone()));
        if planted::on(Bug::VoteToldBeforeSync) {
            Arc::make_mut(&mut votes.ledger).insert(votes.own.clone(), None);
        }
    }
}
