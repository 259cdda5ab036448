//! A node's local steps: catching up, applying, importing, installing snapshots, flushing, crashing and destroying
//! replicas.
//!
//! These steps depend only on the ledger and the nodes, so the [durability check](crate::recovery) can run them on a
//! subset of the nodes.

use crate::ledger::{Commit, Ledger, PendingOperation};
use crate::mistake::Mistake;
use crate::sets::{Data, Members, NODES, NodeIndex};
use crate::state::{Entry, GroupId, Kind, Node, Outcome, Presence, Replica, Slot, Store};

/// All nodes.
pub type Nodes = [Node; NODES];

/// Returns the node's replica of `group`.
pub const fn replica(nodes: &Nodes, group: GroupId, node: NodeIndex) -> &Replica {
    &nodes[node].replicas[group.index()]
}

const fn replica_mut(nodes: &mut Nodes, group: GroupId, node: NodeIndex) -> &mut Replica {
    &mut nodes[node].replicas[group.index()]
}

impl Ledger {
    /// True if the node's replica has imported the data of every transfer into `group`.
    pub fn has_imported(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> bool {
        let gained = self.commits(group).next_back();
        gained.is_none_or(|commit| replica(nodes, group, node).store.applied > commit.decided)
    }

    /// True if the node has a replica of the target group of the transfer `commit`, and that replica has not yet
    /// imported the transferred data.
    pub fn awaits_import(&self, nodes: &Nodes, node: NodeIndex, commit: &Commit) -> bool {
        let target = replica(nodes, commit.operation.coordinator, node);
        target.is_live() && target.store.applied <= commit.decided
    }

    /// True if `group` was merged into the other group, and the node's replica of that other group has imported the
    /// data or was destroyed. The node's replica of `group` then stops voting but keeps its log.
    pub fn is_retired(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> bool {
        self.merged_away(group).is_some_and(|commit| {
            let target = replica(nodes, group.other(), node);
            target.presence == Presence::Gone || (target.is_live() && target.store.applied > commit.decided)
        })
    }

    /// Returns the data that the transfer `commit` moves, read from the node's replica of the source group. Returns
    /// `None` if that replica has not applied the seal (its group's yes vote) or lacks the data.
    pub fn importable_data(&self, nodes: &Nodes, node: NodeIndex, commit: &Commit) -> Option<Data> {
        let source_group = commit.operation.coordinator.other();
        let colocated = replica(nodes, source_group, node);
        let moves = commit.begin.moves;
        if !colocated.is_live() {
            return None;
        }
        let store = colocated.store;
        if self.has_bug(Mistake::CommitWithoutTail) {
            return Some(store.data.and(store.retained).at(moves));
        }
        let pending = self.machine(source_group, store.applied).pending;
        if store.applied > commit.seal && pending == Some(PendingOperation::Participates(commit.operation, commit.seal))
        {
            // Check that the data is present, because the replica might have installed a snapshot that omitted the
            // range being transferred.
            return store.data.holds(moves.initial_data()).then(|| store.data.at(moves));
        }
        let retained = store.retained.at(moves);
        (store.applied > commit.seal && retained.holds(moves.initial_data())).then_some(retained)
    }

    /// Returns the range transfer whose commit entry the replica must apply next, if the source group's replica on the
    /// same node cannot supply the transferred data.
    pub fn stalled_at(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> Option<Commit> {
        let own = replica(nodes, group, node);
        let commit = self.commit_at(group, own.store.applied)?;
        let next = own.is_live() && own.store.applied < own.log_end;
        (next && self.importable_data(nodes, node, &commit).is_none()).then_some(commit)
    }

    /// True if the replica can apply its next slot.
    pub fn can_apply(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> bool {
        let own = replica(nodes, group, node);
        own.is_live()
            && own.store.applied < own.log_end
            && self.stalled_at(nodes, group, node).is_none()
            && !self.is_retired(nodes, group, node)
    }

    /// Advances a follower past entries that have no observable effect on it.
    pub fn pass_inert(&self, nodes: &mut Nodes, group: GroupId, node: NodeIndex) {
        loop {
            let own = replica(nodes, group, node);
            let (log_end, applied) = (own.log_end, own.store.applied);
            if self.can_apply(nodes, group, node) && self.is_inert(group, applied) {
                self.apply_next(nodes, group, node);
            } else if self.is_inert(group, log_end) && self.catch_up_to(nodes, group, node) > log_end {
                replica_mut(nodes, group, node).log_end = log_end + 1;
            } else {
                return;
            }
        }
    }

    /// True if the entry has no effect on a follower's data, membership or ability to supply the data of a range
    /// transfer.
    fn is_inert(&self, group: GroupId, slot: Slot) -> bool {
        let (before, after) = (self.machine(group, slot), self.machine(group, (slot + 1).min(self.len(group))));
        match self.entry(group, slot) {
            Entry::Empty | Entry::Write(_) | Entry::Configuration(_) => false,
            Entry::Begin(_) | Entry::Close { .. } => true,
            Entry::Prepare(_) => before.pending == after.pending,
            Entry::Decide { .. } | Entry::Resolve { .. } => before.range == after.range,
        }
    }

    /// Fetches the replica's missing log entries and applies as many entries as possible.
    pub fn advance(&self, nodes: &mut Nodes, group: GroupId, node: NodeIndex) {
        self.catch_up(nodes, group, node);
        while self.can_apply(nodes, group, node) {
            self.apply_next(nodes, group, node);
        }
    }

    /// Applies the replica's next slot.
    pub fn apply_next(&self, nodes: &mut Nodes, group: GroupId, node: NodeIndex) {
        let slot = replica(nodes, group, node).store.applied;
        let commit = self.commit_at(group, slot);
        let part = commit.and_then(|commit| self.importable_data(nodes, node, &commit));
        let before = self.machine(group, slot);
        let lost = match self.entry(group, slot) {
            Entry::Resolve { operation, outcome: Outcome::Commit } => {
                self.commits(group.other()).find(|commit| commit.operation == operation)
            }
            _ => None,
        };
        let lost =
            lost.filter(|commit| before.pending == Some(PendingOperation::Participates(commit.operation, commit.seal)));
        let kept = lost.is_some_and(|commit| self.awaits_import(nodes, node, &commit));
        let store = &mut replica_mut(nodes, group, node).store;
        store.applied = slot + 1;
        if let Entry::Write(write) = self.entry(group, slot)
            && before.serves(write.position())
        {
            store.data = store.data.and(write);
        }
        if let Some(lost) = lost {
            let moved = store.data.at(lost.begin.moves);
            store.data = store.data.outside(lost.begin.moves);
            if kept {
                store.retained = store.retained.outside(lost.begin.moves).and(moved);
            }
        }
        if let (Some(commit), Some(part)) = (commit, part) {
            store.data = store.data.and(part);
            self.finish_import(nodes, node, &commit);
        }
    }

    /// Removes imported data from the node's source replica, atomically with the import.
    fn finish_import(&self, nodes: &mut Nodes, node: NodeIndex, commit: &Commit) {
        let colocated = &mut replica_mut(nodes, commit.operation.coordinator.other(), node).store;
        colocated.retained = colocated.retained.outside(commit.begin.moves);
        if commit.begin.kind == Kind::Merge {
            colocated.data = Data::NONE;
        }
        if commit.begin.kind == Kind::Merge || self.rules.waits_for_imports {
            nodes[node].reported_import = true;
        }
    }

    /// Returns the slot up to which the replica can fetch entries from its peers' logs.
    pub fn catch_up_to(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> Slot {
        let own = replica(nodes, group, node);
        if !own.is_live() || self.was_removed(group, node) || self.is_retired(nodes, group, node) {
            return own.log_end;
        }
        let sources = (0..NODES).map(|source| replica(nodes, group, source));
        sources
            .filter(|source| source.is_live() && source.has_slot(own.log_end))
            .map(|s| s.log_end)
            .max()
            .unwrap_or(own.log_end)
    }

    /// Fetches the replica's missing entries from its peers' logs.
    pub fn catch_up(&self, nodes: &mut Nodes, group: GroupId, node: NodeIndex) {
        let upto = self.catch_up_to(nodes, group, node);
        replica_mut(nodes, group, node).log_end = upto;
    }

    /// True if the node is a former member of the group.
    pub fn was_removed(&self, group: GroupId, node: NodeIndex) -> bool {
        let members = |upto| self.machine(group, upto).members;
        !self.rules.demotes
            && !self.decided(group).members.contains(node)
            && (0..=self.len(group)).any(|upto| members(upto).contains(node))
    }

    /// True if the node has lost its vote in the group, but remains a learner.
    pub fn is_demoted(&self, group: GroupId, node: NodeIndex) -> bool {
        self.rules.demotes
            && self.machine(group, 0).members.contains(node)
            && !self.decided(group).members.contains(node)
    }

    /// True if the replica on `node` needs a snapshot and may install the snapshot of node `from`.
    pub fn can_install_snapshot(&self, nodes: &Nodes, group: GroupId, node: NodeIndex, from: NodeIndex) -> bool {
        let (own, source) = (replica(nodes, group, node), replica(nodes, group, from));
        if !own.is_live()
            || !source.is_live()
            || source.store.applied <= own.store.applied
            || self.was_removed(group, node)
            || self.is_retired(nodes, group, from)
            || self.is_retired(nodes, group, node)
        {
            return false;
        }
        let needed = source.log_start > own.log_end || self.cannot_import(nodes, group, node, from);
        needed && !self.snapshot_discards_import(nodes, group, node, from)
    }

    /// Returns a committed transfer if the target group has already imported the transferred range, but this source
    /// replica still has the range sealed. The replica's snapshots omit that range, because the target group now writes
    /// to the storage (tablets) that the two replicas share.
    pub fn imported_while_sealed(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> Option<Commit> {
        let own = replica(nodes, group, node).store;
        let Some(PendingOperation::Participates(operation, _)) = self.machine(group, own.applied).pending else {
            return None;
        };
        let commit = self.commits(group.other()).find(|commit| commit.operation == operation)?;
        let target = replica(nodes, group.other(), node);
        let has_taken = target.is_live() && target.store.applied > commit.decided;
        let came_without = !own.data.holds(commit.begin.moves.initial_data());
        (commit.begin.kind == Kind::Repartition && (has_taken || came_without)).then_some(commit)
    }

    /// True if the replica is stalled at a range transfer's commit entry, and log entries from node `from` cannot
    /// unblock it.
    fn cannot_import(&self, nodes: &Nodes, group: GroupId, node: NodeIndex, from: NodeIndex) -> bool {
        let Some(commit) = self.stalled_at(nodes, group, node) else { return false };
        let source_group = group.other();
        let (colocated, helper) = (replica(nodes, source_group, node), replica(nodes, source_group, from));
        if self.has_bug(Mistake::DemotedAwaitsSource) && self.is_demoted(group, node) {
            return false;
        }
        let can_reach_seal = colocated.is_live() && colocated.store.applied <= commit.seal;
        if !can_reach_seal {
            return true;
        }
        !self.has_bug(Mistake::PermanentStall)
            && colocated.log_end <= commit.seal
            && (self.was_removed(source_group, node) || !helper.is_live() || helper.log_start > colocated.log_end)
    }

    /// True if installing the snapshot of node `from` would discard data that the local target replica has yet to
    /// import. Such a snapshot either was taken after the transfer or omits the sealed range.
    fn snapshot_discards_import(&self, nodes: &Nodes, group: GroupId, node: NodeIndex, from: NodeIndex) -> bool {
        let (applied, upto) = (replica(nodes, group, node).store.applied, replica(nodes, group, from).store.applied);
        let jumps = |commit: &Commit| self.resolved(commit).is_some_and(|slot| applied <= slot && slot < upto);
        let is_awaited = |commit: Commit| self.awaits_import(nodes, node, &commit);
        let jumps_past = self.commits(group.other()).filter(jumps).any(is_awaited);
        let leaves_out = self.imported_while_sealed(nodes, group, from).is_some_and(is_awaited);
        (jumps_past && !self.has_bug(Mistake::SnapshotPastSeal))
            || (leaves_out && !self.has_bug(Mistake::SnapshotOfTaken))
    }

    /// Returns the slot at which the source group logged the outcome of `commit`.
    pub fn resolved(&self, commit: &Commit) -> Option<Slot> {
        let source_group = commit.operation.coordinator.other();
        let logged = Entry::Resolve { operation: commit.operation, outcome: Outcome::Commit };
        let held = Some(PendingOperation::Participates(commit.operation, commit.seal));
        (0..self.len(source_group))
            .find(|slot| self.entry(source_group, *slot) == logged && self.machine(source_group, *slot).pending == held)
    }

    /// Installs the snapshot of node `from` atomically, and flushes the store before any other node can observe the
    /// result.
    pub fn install_snapshot(&self, nodes: &mut Nodes, group: GroupId, node: NodeIndex, from: NodeIndex) {
        let source = *replica(nodes, group, from);
        let passed = replica(nodes, group, node).store.applied;
        let left_out =
            self.imported_while_sealed(nodes, group, from).map(|commit| commit.begin.moves).unwrap_or_default();
        let own = replica_mut(nodes, group, node);
        own.presence = Presence::Live;
        let data = source.store.data.outside(left_out);
        own.store = Store { applied: source.store.applied, data, retained: own.store.retained };
        if own.log_end < source.store.applied {
            // The log ends before the snapshot, so restart the log at the snapshot's slot.
            own.log_start = source.store.applied;
            own.log_end = source.store.applied;
        }
        for commit in self.commits(group) {
            if passed <= commit.decided && commit.decided < source.store.applied {
                self.finish_import(nodes, node, &commit);
            }
        }
        flush(nodes, node);
    }

    /// True if another step is waiting for the replica's applied state to be flushed.
    ///
    /// A real store may flush at any time. The model flushes as late as possible, so that a crash loses as much as
    /// possible.
    pub fn flush_is_awaited(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> bool {
        let own = replica(nodes, group, node);
        let configured = self.decided(group).configured;
        let unflushed_configuration = own.flushed.applied < configured && configured <= own.store.applied;
        let merged = self.merged_away(group.other()).is_some_and(|commit| {
            let known = self.closed(commit).is_some_and(|slot| own.store.applied > slot)
                || self.has_bug(Mistake::TombstoneWhileOthersLag);
            known
                && own.flushed.applied <= commit.decided
                && own.store.applied > commit.decided
                && replica(nodes, group.other(), node).is_live()
        });
        let colocated = replica(nodes, group.other(), node);
        let needed = colocated.is_live()
            && self.was_removed(group.other(), node)
            && self
                .commits(group)
                .any(|commit| own.flushed.applied <= commit.decided && commit.decided < own.store.applied);
        own.is_live() && (unflushed_configuration || merged || needed)
    }

    /// True if the node may tombstone its replica of a group that was merged away.
    pub fn can_tombstone(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> bool {
        let Some(commit) = self.merged_away(group) else { return false };
        let target = replica(nodes, group.other(), node);
        if !replica(nodes, group, node).is_live() {
            return false;
        }
        if !target.is_live() && !self.decided(group).members.contains(node) {
            // A learner or a removed member learns of the merge from a member's tombstone.
            let tombstone = |member: NodeIndex| replica(nodes, group, member).presence == Presence::Gone;
            return self.decided(group).members.iter().any(tombstone) && !self.has_bug(Mistake::LearnersNotNotified);
        }
        if target.presence == Presence::Gone {
            // The node's replica of the absorbing group was removed and destroyed. That happens only after a majority
            // of that group has flushed the merge.
            return !self.has_bug(Mistake::RemovedNodeKeepsSource);
        }
        if self.has_bug(Mistake::TombstoneAtDecision) {
            return target.is_live() && target.log_end > commit.decided;
        }
        let all_imported = self.closed(commit).is_some_and(|slot| target.store.applied > slot)
            || self.has_bug(Mistake::TombstoneWhileOthersLag);
        let on_disk = target.flushed.applied > commit.decided || self.has_bug(Mistake::TombstoneBeforeFlush);
        target.is_live() && all_imported && on_disk
    }

    /// Returns the slot of the `Close` entry, with which the transfer's target group records that it no longer needs
    /// the source group.
    fn closed(&self, commit: Commit) -> Option<Slot> {
        let Commit { operation, .. } = commit;
        let group = operation.coordinator;
        (0..self.len(group)).find(|slot| self.entry(group, *slot) == Entry::Close { begin: operation.begin })
    }

    /// True if a replica that was removed from its group may be destroyed.
    pub fn can_destroy_removed(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> bool {
        if !replica(nodes, group, node).is_live() || !self.was_removed(group, node) {
            return false;
        }
        let machine = self.decided(group);
        let knows = |member: &NodeIndex| {
            let other = replica(nodes, group, *member);
            other.presence == Presence::Gone || other.flushed.applied >= machine.configured
        };
        let flushed = machine.members.iter().filter(knows).fold(Members::NONE, Members::with);
        machine.members.majority_in(flushed) && !self.is_needed_for_import(nodes, group, node)
    }

    /// True if the node is a member of the target group and has not flushed its import from this source replica.
    fn is_needed_for_import(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> bool {
        let target = replica(nodes, group.other(), node);
        let is_member = target.is_live() && !self.was_removed(group.other(), node);
        !self.has_bug(Mistake::SourceDestroyedEarly)
            && is_member
            && self.commits(group.other()).any(|commit| target.flushed.applied <= commit.decided)
    }

    /// True if this replica cannot install a snapshot or be destroyed yet, because the other group's replica on the
    /// same node still has to import transferred data from it.
    pub fn is_held_back(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> bool {
        let own = replica(nodes, group, node);
        let held_from_snapshot = (0..NODES).any(|from| {
            let source = replica(nodes, group, from);
            source.is_live()
                && source.log_start > own.log_end
                && self.snapshot_discards_import(nodes, group, node, from)
        });
        let held_from_destruction = self.was_removed(group, node) && self.is_needed_for_import(nodes, group, node);
        own.is_live() && (held_from_snapshot || held_from_destruction)
    }

    /// Destroys the replica and leaves a tombstone.
    pub fn destroy(&self, nodes: &mut Nodes, group: GroupId, node: NodeIndex) {
        *replica_mut(nodes, group, node) = Replica { presence: Presence::Gone, ..Replica::default() };
        let colocated = replica_mut(nodes, group.other(), node);
        colocated.store.retained = Data::NONE;
        colocated.flushed.retained = Data::NONE;
    }
}

/// Flushes the node's store.
pub fn flush(nodes: &mut Nodes, node: NodeIndex) {
    for own in &mut nodes[node].replicas {
        own.flushed = own.store;
    }
}

/// True if the node's store has unflushed changes.
pub fn is_unflushed(nodes: &Nodes, node: NodeIndex) -> bool {
    nodes[node].replicas.iter().any(|own| own.store != own.flushed)
}

/// Discards the unflushed changes in the node's store.
pub fn lose_unflushed(nodes: &mut Nodes, node: NodeIndex) {
    for own in &mut nodes[node].replicas {
        own.store = own.flushed;
    }
}
