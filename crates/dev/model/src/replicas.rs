//! A node's local steps: catching up, applying, importing, installing snapshots, flushing, crashing and destroying
//! replicas.
//!
//! These steps depend only on the ledger and the nodes, so the [durability check](crate::recovery) can run them on a
//! subset of the nodes.

use crate::ledger::{Commit, Ledger, Lock};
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
    pub fn has_assembled(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> bool {
        let gained = self.commits(group).next_back();
        gained.is_none_or(|commit| replica(nodes, group, node).store.applied > commit.decided)
    }

    /// True if the node has a target replica that has not yet imported the data of `commit`.
    pub fn awaits(&self, nodes: &Nodes, node: NodeIndex, commit: &Commit) -> bool {
        let gainer = replica(nodes, commit.operation.coordinator, node);
        gainer.is_live() && gainer.store.applied <= commit.decided
    }

    /// True if `group` was merged away and the node's target replica has imported the data or was destroyed. The source
    /// replica then stops voting but keeps its log.
    pub fn has_ended(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> bool {
        self.ended(group).is_some_and(|commit| {
            let gainer = replica(nodes, group.other(), node);
            gainer.presence == Presence::Gone || (gainer.is_live() && gainer.store.applied > commit.decided)
        })
    }

    /// Returns the data of `commit` from the node's source replica. Returns `None` if that replica has not applied the
    /// seal or lacks the data.
    pub fn part_beside(&self, nodes: &Nodes, node: NodeIndex, commit: &Commit) -> Option<Data> {
        let loser = commit.operation.coordinator.other();
        let beside = replica(nodes, loser, node);
        let moves = commit.begin.moves;
        if !beside.is_live() {
            return None;
        }
        let store = beside.store;
        if self.makes(Mistake::CommitWithoutTail) {
            return Some(store.data.and(store.parted).at(moves));
        }
        let lock = self.machine(loser, store.applied).lock;
        if store.applied > commit.seal && lock == Some(Lock::Participates(commit.operation, commit.seal)) {
            // A snapshot may have omitted the sealed range.
            return store.data.holds(moves.first_data()).then(|| store.data.at(moves));
        }
        let parted = store.parted.at(moves);
        (store.applied > commit.seal && parted.holds(moves.first_data())).then_some(parted)
    }

    /// Returns the commit at which the replica is stalled because the local source replica cannot supply the data.
    pub fn stands_at(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> Option<Commit> {
        let own = replica(nodes, group, node);
        let commit = self.commit_at(group, own.store.applied)?;
        let next = own.is_live() && own.store.applied < own.has;
        (next && self.part_beside(nodes, node, &commit).is_none()).then_some(commit)
    }

    /// True if the replica can apply its next slot.
    pub fn can_apply(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> bool {
        let own = replica(nodes, group, node);
        own.is_live()
            && own.store.applied < own.has
            && self.stands_at(nodes, group, node).is_none()
            && !self.has_ended(nodes, group, node)
    }

    /// Advances a follower past entries that have no observable effect on it.
    pub fn pass_inert(&self, nodes: &mut Nodes, group: GroupId, node: NodeIndex) {
        loop {
            let own = replica(nodes, group, node);
            let (has, applied) = (own.has, own.store.applied);
            if self.can_apply(nodes, group, node) && self.is_inert(group, applied) {
                self.apply_next(nodes, group, node);
            } else if self.is_inert(group, has) && self.catch_up_to(nodes, group, node) > has {
                replica_mut(nodes, group, node).has = has + 1;
            } else {
                return;
            }
        }
    }

    /// True if the entry has no effect on a follower's data, membership or ability to supply sealed data.
    fn is_inert(&self, group: GroupId, slot: Slot) -> bool {
        let (before, after) = (self.machine(group, slot), self.machine(group, (slot + 1).min(self.len(group))));
        match self.entry(group, slot) {
            Entry::Empty | Entry::Write(_) | Entry::Configuration(_) => false,
            Entry::Begin(_) | Entry::Close { .. } => true,
            Entry::Prepare(_) => before.lock == after.lock,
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
        let part = commit.and_then(|commit| self.part_beside(nodes, node, &commit));
        let before = self.machine(group, slot);
        let lost = match self.entry(group, slot) {
            Entry::Resolve { operation, outcome: Outcome::Commit } => {
                self.commits(group.other()).find(|commit| commit.operation == operation)
            }
            _ => None,
        };
        let lost = lost.filter(|commit| before.lock == Some(Lock::Participates(commit.operation, commit.seal)));
        let kept = lost.is_some_and(|commit| self.awaits(nodes, node, &commit));
        let store = &mut replica_mut(nodes, group, node).store;
        store.applied = slot + 1;
        if let Entry::Write(write) = self.entry(group, slot)
            && before.answers(write.position())
        {
            store.data = store.data.and(write);
        }
        if let Some(lost) = lost {
            let moved = store.data.at(lost.begin.moves);
            store.data = store.data.outside(lost.begin.moves);
            if kept {
                store.parted = store.parted.outside(lost.begin.moves).and(moved);
            }
        }
        if let (Some(commit), Some(part)) = (commit, part) {
            store.data = store.data.and(part);
            self.take_over(nodes, node, &commit);
        }
    }

    /// Removes imported data from the node's source replica, atomically with the import.
    fn take_over(&self, nodes: &mut Nodes, node: NodeIndex, commit: &Commit) {
        let beside = &mut replica_mut(nodes, commit.operation.coordinator.other(), node).store;
        beside.parted = beside.parted.outside(commit.begin.moves);
        if commit.begin.kind == Kind::Merge {
            beside.data = Data::NONE;
        }
        if commit.begin.kind == Kind::Merge || self.rules.waits {
            nodes[node].told = true;
        }
    }

    /// Returns the slot up to which the replica can fetch entries from its peers' logs.
    pub fn catch_up_to(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> Slot {
        let own = replica(nodes, group, node);
        if !own.is_live() || self.was_removed(group, node) || self.has_ended(nodes, group, node) {
            return own.has;
        }
        let sources = (0..NODES).map(|source| replica(nodes, group, source));
        sources.filter(|source| source.is_live() && source.has_slot(own.has)).map(|s| s.has).max().unwrap_or(own.has)
    }

    /// Fetches the replica's missing entries from its peers' logs.
    pub fn catch_up(&self, nodes: &mut Nodes, group: GroupId, node: NodeIndex) {
        let upto = self.catch_up_to(nodes, group, node);
        replica_mut(nodes, group, node).has = upto;
    }

    /// True if the node is a former member of the group.
    pub fn was_removed(&self, group: GroupId, node: NodeIndex) -> bool {
        let members = |upto| self.machine(group, upto).members;
        !self.decided(group).members.contains(node) && (0..=self.len(group)).any(|upto| members(upto).contains(node))
    }

    /// True if the replica on `node` needs a snapshot and may install the snapshot of node `from`.
    pub fn can_take_snapshot(&self, nodes: &Nodes, group: GroupId, node: NodeIndex, from: NodeIndex) -> bool {
        let (own, source) = (replica(nodes, group, node), replica(nodes, group, from));
        if !own.is_live()
            || !source.is_live()
            || source.store.applied <= own.store.applied
            || self.was_removed(group, node)
            || self.has_ended(nodes, group, from)
            || self.has_ended(nodes, group, node)
        {
            return false;
        }
        let needed = source.start > own.has || self.cannot_assemble(nodes, group, node, from);
        needed && !self.lacks_what_is_needed(nodes, group, node, from)
    }

    /// Returns the commit whose range this source replica still has sealed although the target has already imported it.
    /// The replica's snapshots omit that range, because the target now writes to the shared tablets.
    pub fn taken(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> Option<Commit> {
        let own = replica(nodes, group, node).store;
        let Some(Lock::Participates(operation, _)) = self.machine(group, own.applied).lock else { return None };
        let commit = self.commits(group.other()).find(|commit| commit.operation == operation)?;
        let gainer = replica(nodes, group.other(), node);
        let has_taken = gainer.is_live() && gainer.store.applied > commit.decided;
        let came_without = !own.data.holds(commit.begin.moves.first_data());
        (commit.begin.kind == Kind::Shift && (has_taken || came_without)).then_some(commit)
    }

    /// True if the replica is stalled at a commit and log entries from node `from` cannot unblock it.
    fn cannot_assemble(&self, nodes: &Nodes, group: GroupId, node: NodeIndex, from: NodeIndex) -> bool {
        let Some(commit) = self.stands_at(nodes, group, node) else { return false };
        let loser = group.other();
        let (beside, helper) = (replica(nodes, loser, node), replica(nodes, loser, from));
        let gets_there = beside.is_live() && beside.store.applied <= commit.seal;
        if !gets_there {
            return true;
        }
        !self.makes(Mistake::StandsForEver)
            && beside.has <= commit.seal
            && (self.was_removed(loser, node) || !helper.is_live() || helper.start > beside.has)
    }

    /// True if installing the snapshot of node `from` would discard data that the local target replica has yet to
    /// import. Such a snapshot either was taken after the transfer or omits the sealed range.
    fn lacks_what_is_needed(&self, nodes: &Nodes, group: GroupId, node: NodeIndex, from: NodeIndex) -> bool {
        let (applied, upto) = (replica(nodes, group, node).store.applied, replica(nodes, group, from).store.applied);
        let jumps = |commit: &Commit| self.resolved(commit).is_some_and(|slot| applied <= slot && slot < upto);
        let is_awaited = |commit: Commit| self.awaits(nodes, node, &commit);
        let jumps_past = self.commits(group.other()).filter(jumps).any(is_awaited);
        let leaves_out = self.taken(nodes, group, from).is_some_and(is_awaited);
        (jumps_past && !self.makes(Mistake::SnapshotPastSeal)) || (leaves_out && !self.makes(Mistake::SnapshotOfTaken))
    }

    /// Returns the slot at which the source group logged the outcome of `commit`.
    pub fn resolved(&self, commit: &Commit) -> Option<Slot> {
        let loser = commit.operation.coordinator.other();
        let heard = Entry::Resolve { operation: commit.operation, outcome: Outcome::Commit };
        let held = Some(Lock::Participates(commit.operation, commit.seal));
        (0..self.len(loser)).find(|slot| self.entry(loser, *slot) == heard && self.machine(loser, *slot).lock == held)
    }

    /// Installs the snapshot of node `from` atomically, and flushes the store before any other node can observe the
    /// result.
    pub fn take_snapshot(&self, nodes: &mut Nodes, group: GroupId, node: NodeIndex, from: NodeIndex) {
        let source = *replica(nodes, group, from);
        let passed = replica(nodes, group, node).store.applied;
        let left_out = self.taken(nodes, group, from).map(|commit| commit.begin.moves).unwrap_or_default();
        let own = replica_mut(nodes, group, node);
        own.presence = Presence::Live;
        let data = source.store.data.outside(left_out);
        own.store = Store { applied: source.store.applied, data, parted: own.store.parted };
        if own.has < source.store.applied {
            // The log ends before the snapshot, so restart the log at the snapshot's slot.
            own.start = source.store.applied;
            own.has = source.store.applied;
        }
        for commit in self.commits(group) {
            if passed <= commit.decided && commit.decided < source.store.applied {
                self.take_over(nodes, node, &commit);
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
        let news = own.flushed.applied < configured && configured <= own.store.applied;
        let merged = self.ended(group.other()).is_some_and(|commit| {
            let known = self.closed(commit).is_some_and(|slot| own.store.applied > slot)
                || self.makes(Mistake::BuriedWhileOthersLag);
            known
                && own.flushed.applied <= commit.decided
                && own.store.applied > commit.decided
                && replica(nodes, group.other(), node).is_live()
        });
        let beside = replica(nodes, group.other(), node);
        let needed = beside.is_live()
            && self.was_removed(group.other(), node)
            && self
                .commits(group)
                .any(|commit| own.flushed.applied <= commit.decided && commit.decided < own.store.applied);
        own.is_live() && (news || merged || needed)
    }

    /// True if the node may tombstone its replica of a group that was merged away.
    pub fn can_bury(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> bool {
        let Some(commit) = self.ended(group) else { return false };
        let gainer = replica(nodes, group.other(), node);
        if !replica(nodes, group, node).is_live() {
            return false;
        }
        if !gainer.is_live() && !self.decided(group).members.contains(node) {
            // A learner or a removed member learns of the merge from a member's tombstone.
            let tombstone = |member: NodeIndex| replica(nodes, group, member).presence == Presence::Gone;
            return self.decided(group).members.iter().any(tombstone) && !self.makes(Mistake::LeftoversUntold);
        }
        if gainer.presence == Presence::Gone {
            // The target replica was removed and destroyed, so a majority of the target group has flushed the merge.
            return !self.makes(Mistake::LeaverUntold);
        }
        if self.makes(Mistake::BuriedAtDecision) {
            return gainer.is_live() && gainer.has > commit.decided;
        }
        let all_assembled = self.closed(commit).is_some_and(|slot| gainer.store.applied > slot)
            || self.makes(Mistake::BuriedWhileOthersLag);
        let on_disk = gainer.flushed.applied > commit.decided || self.makes(Mistake::BuriedBeforeFlush);
        gainer.is_live() && all_assembled && on_disk
    }

    /// Returns the slot of the `Close` entry, with which the target group records that it no longer needs the source.
    fn closed(&self, commit: Commit) -> Option<Slot> {
        let Commit { operation, .. } = commit;
        let group = operation.coordinator;
        (0..self.len(group)).find(|slot| self.entry(group, *slot) == Entry::Close { begin: operation.begin })
    }

    /// True if a replica that was removed from its group may be destroyed.
    pub fn can_forget(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> bool {
        if !replica(nodes, group, node).is_live() || !self.was_removed(group, node) {
            return false;
        }
        let machine = self.decided(group);
        let knows = |member: &NodeIndex| {
            let other = replica(nodes, group, *member);
            other.presence == Presence::Gone || other.flushed.applied >= machine.configured
        };
        let told = machine.members.iter().filter(knows).fold(Members::NONE, Members::with);
        machine.members.majority_in(told) && !self.is_needed_beside(nodes, group, node)
    }

    /// True if the node is a member of the target group and has not flushed its import from this source replica.
    fn is_needed_beside(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> bool {
        let gainer = replica(nodes, group.other(), node);
        let is_member = gainer.is_live() && !self.was_removed(group.other(), node);
        !self.makes(Mistake::ForgetsWhatParted)
            && is_member
            && self.commits(group.other()).any(|commit| gainer.flushed.applied <= commit.decided)
    }

    /// True if a pending import by the local target replica keeps this replica from installing a snapshot or being
    /// destroyed.
    pub fn is_held_back(&self, nodes: &Nodes, group: GroupId, node: NodeIndex) -> bool {
        let own = replica(nodes, group, node);
        let held_from_snapshot = (0..NODES).any(|from| {
            let source = replica(nodes, group, from);
            source.is_live() && source.start > own.has && self.lacks_what_is_needed(nodes, group, node, from)
        });
        let held_from_forgetting = self.was_removed(group, node) && self.is_needed_beside(nodes, group, node);
        own.is_live() && (held_from_snapshot || held_from_forgetting)
    }

    /// Destroys the replica and leaves a tombstone.
    pub fn destroy(&self, nodes: &mut Nodes, group: GroupId, node: NodeIndex) {
        *replica_mut(nodes, group, node) = Replica { presence: Presence::Gone, ..Replica::default() };
        let beside = replica_mut(nodes, group.other(), node);
        beside.store.parted = Data::NONE;
        beside.flushed.parted = Data::NONE;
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
