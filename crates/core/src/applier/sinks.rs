//! Snapshots that come in, piece by piece, until each takes the place of a machine.

use super::{Done, Stage};
use crate::group::{Chunk, Holding, Machine, SnapshotError, SnapshotSink};
use crate::input::Input;
use crate::ops::OperationId;
use crate::planted::{self, Bug};
use crate::store::{Store, StoreError};
use crate::types::{GroupId, ReplicaName, TabletId};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// How many snapshots that come in may have values in memory at once.
const MAX_HOLDING: usize = 4;

/// All snapshots that come in.
pub(super) struct Sinks<S: Store> {
    under_way: BTreeMap<GroupId, SnapshotSink<S>>,
    /// Pieces that wait until the store has loaded what came before them.
    deferred: BTreeMap<GroupId, (ReplicaName, u64, Chunk)>,
    holding: Holding,
    /// Groups whose snapshot is complete, until it has taken the machine's place for good.
    switching: BTreeSet<GroupId>,
    /// Groups of which half a snapshot is in the store that nobody goes on with.
    useless: BTreeSet<GroupId>,
}

impl<S: Store> Sinks<S> {
    /// Those that a process which ended has left.
    pub(super) fn open(store: &S, holding: Holding) -> Result<Self, StoreError> {
        let mut under_way = BTreeMap::new();
        for name in SnapshotSink::<S>::list(store)? {
            if let Some(sink) = SnapshotSink::resume(store.clone(), name.group)? {
                under_way.insert(name.group, sink);
            }
        }
        let (deferred, switching, useless) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        Ok(Self { under_way, deferred, holding, switching, useless })
    }

    /// Gives up what has come of a replica's snapshot. A later incarnation may be on its way into the same group: only what is
    /// named goes.
    pub(super) fn abandon(&mut self, replica: ReplicaName) {
        self.deferred.retain(|_, (name, ..)| *name != replica);
        if self.name(replica.group) == Some(replica) {
            self.drop_sink(replica.group);
        }
    }

    /// Gives up what has come of a group's snapshot: it is to be cleared away.
    pub(super) fn drop_sink(&mut self, group: GroupId) {
        if self.under_way.remove(&group).is_some() {
            self.useless.insert(group);
        }
    }

    /// Gives up what has come of snapshots for groups without a replica.
    pub(super) fn drop_strays(&mut self, replicas: &BTreeSet<GroupId>) {
        let strays: Vec<GroupId> = self.under_way.keys().filter(|group| !replicas.contains(group)).copied().collect();
        strays.into_iter().for_each(|group| self.drop_sink(group));
    }

    /// Whether something is to be cleared away.
    pub(super) fn has_useless(&self) -> bool {
        !self.useless.is_empty()
    }

    /// Clears away what was given up. After an error it is called again.
    pub(super) fn clear_useless(&mut self, store: &S) -> Result<(), StoreError> {
        while let Some(group) = self.useless.first().copied() {
            if let Some(sink) = SnapshotSink::resume(store.clone(), group)? {
                sink.abandon()?;
            }
            self.useless.remove(&group);
        }
        Ok(())
    }

    /// Takes out what has come of a group's snapshot. After an error only the store has it.
    fn take(&mut self, store: &S, group: GroupId) -> Result<Option<SnapshotSink<S>>, StoreError> {
        match self.under_way.remove(&group) {
            Some(sink) => Ok(Some(sink)),
            None => SnapshotSink::resume(store.clone(), group),
        }
    }

    /// Whose snapshot of a group comes in, if one does.
    pub(super) fn name(&self, group: GroupId) -> Option<ReplicaName> {
        self.under_way.get(&group).map(SnapshotSink::name)
    }

    fn begin(&mut self, store: S, name: ReplicaName, tablet: TabletId) -> Result<(), StoreError> {
        // One begun before has ended whatever it was at, before it is cleared away.
        self.under_way.remove(&name.group);
        self.useless.remove(&name.group);
        self.under_way.insert(name.group, SnapshotSink::begin(store, name, tablet)?);
        Ok(())
    }

    /// What a sink may hold: nothing, if many others do.
    fn holding(&self, group: GroupId) -> Holding {
        let others = self.under_way.iter().filter(|(of, sink)| **of != group && sink.holds()).count();
        let most = if others < MAX_HOLDING { self.holding.most } else { 0 };
        Holding { most, ..self.holding }
    }

    fn must_wait(&self, group: GroupId, chunk: &Chunk) -> bool {
        self.under_way.get(&group).is_some_and(|sink| sink.must_wait(chunk, self.holding(group)))
    }

    fn next_deferred(&self) -> Option<GroupId> {
        let mut deferred = self.deferred.iter();
        deferred.find(|(group, (_, _, chunk))| !self.must_wait(**group, chunk)).map(|(group, _)| *group)
    }
}

impl<S: Store> Stage<S> {
    /// Whether a piece that was deferred can be stored now, as perhaps after the store has loaded something.
    #[must_use]
    pub fn has_deferred(&self) -> bool {
        self.sinks.next_deferred().is_some()
    }

    /// Stores a piece that was deferred, if one can be. After an error it is called again.
    pub fn store_deferred(&mut self) -> Result<Done, StoreError> {
        let Some(group) = self.followed.or_else(|| self.sinks.next_deferred()) else { return Ok(Done::default()) };
        self.carry_out(|stage, done| {
            if let Some((name, snapshot, chunk)) = stage.sinks.deferred.get(&group).cloned() {
                stage.store_chunk(name, snapshot, &chunk, done)?;
                stage.sinks.deferred.remove(&group);
            }
            Ok(group)
        })
    }

    /// The group and number of the snapshot whose piece [`Self::store_deferred`] stores next.
    #[must_use]
    pub fn next_deferred(&self) -> Option<(GroupId, u64)> {
        let group = self.sinks.next_deferred()?;
        self.sinks.deferred.get(&group).map(|(_, snapshot, _)| (group, *snapshot))
    }

    /// Gives up a snapshot of which the store refuses a piece. What is decided has to wait until the store takes it, but nothing is to wait for a
    /// copy: others need the room that it has taken, and the order that ends it may stand behind it. `None` if the snapshot is complete, or
    /// the store refuses what follows from the piece.
    pub fn give_up_piece(&mut self, group: GroupId, snapshot: u64) -> Option<Done> {
        if self.followed.is_some() || self.sinks.switching.contains(&group) {
            return None;
        }
        self.sinks.deferred.remove(&group);
        self.sinks.drop_sink(group);
        // Whatever comes next clears it away, if that cannot be done at once.
        let _ = self.sinks.clear_useless(&self.store);
        let mut done = std::mem::take(&mut self.unfinished);
        done.inputs.push(refused_piece(group, snapshot));
        Some(done)
    }

    pub(super) fn store_snapshot(
        &mut self,
        name: ReplicaName,
        snapshot: u64,
        chunk: &Bytes,
        done: &mut Done,
    ) -> Result<GroupId, StoreError> {
        match Chunk::from_bytes(chunk) {
            Ok(chunk) => self.store_chunk(name, snapshot, &chunk, done)?,
            Err(_) => done.inputs.push(refused_piece(name.group, snapshot)),
        }
        Ok(name.group)
    }

    fn store_chunk(
        &mut self,
        name: ReplicaName,
        snapshot: u64,
        chunk: &Chunk,
        done: &mut Done,
    ) -> Result<(), StoreError> {
        let group = name.group;
        if !self.sinks.switching.contains(&group) {
            let told = self.add_chunk(name, snapshot, chunk)?;
            if !self.sinks.switching.contains(&group) {
                done.inputs.extend(told);
                return Ok(());
            }
        }
        if !self.switch_in(group, done)? {
            done.inputs.push(refused_piece(group, snapshot));
        }
        Ok(())
    }

    /// Takes a piece, and notes if it was the last. Returns what is to be told of any other.
    fn add_chunk(&mut self, name: ReplicaName, snapshot: u64, chunk: &Chunk) -> Result<Option<Input>, StoreError> {
        let group = name.group;
        if chunk.header.is_some() {
            let tablet = self.tablet();
            self.sinks.begin(self.store.clone(), name, tablet)?;
        }
        let holding = self.sinks.holding(group);
        if self.sinks.must_wait(group, chunk) {
            // Whoever fetches sends no more meanwhile, and nothing else that is to be applied waits.
            self.sinks.deferred.insert(group, (name, snapshot, chunk.clone()));
            return Ok(None);
        }
        let refused = refused_piece(group, snapshot);
        let Some(sink) = self.sinks.under_way.get_mut(&group) else { return Ok(Some(refused)) };
        let added = sink.add_holding(chunk, holding);
        let left_out = sink.left_out().filter(|operation| self.awaits(*operation));
        if let Some(operation) = left_out {
            self.sinks.drop_sink(group);
            let awaits = Some(operation.coordinator);
            return Ok(Some(Input::SnapshotStored { group, snapshot, cursor: None, awaits }));
        }
        match added {
            Ok(false) if !planted::on(Bug::SnapshotNotAtomic) => {
                let cursor = Some(chunk.after.clone());
                Ok(Some(Input::SnapshotStored { group, snapshot, cursor, awaits: None }))
            }
            Ok(_) => {
                self.sinks.switching.insert(group);
                Ok(None)
            }
            Err(SnapshotError::Store(error)) => Err(error),
            Err(
                SnapshotError::Chunk(_)
                | SnapshotError::Other
                | SnapshotError::Order
                | SnapshotError::Incomplete
                | SnapshotError::Mismatch
                | SnapshotError::Stale(_),
            ) => Ok(Some(refused)),
        }
    }

    /// Puts a snapshot that is complete in the place of what is there; false if it turns out not to be one. After an error it is
    /// called again, and goes on from what the store has.
    fn switch_in(&mut self, group: GroupId, done: &mut Done) -> Result<bool, StoreError> {
        // Whoever reads the old tablets is turned back before they go.
        self.begin_move(group);
        if let Some(sink) = self.sinks.take(&self.store, group)? {
            match sink.finish() {
                Ok(machine) => {
                    self.unborn.remove(&group);
                    self.machines.insert(group, machine.with_limits(self.limits.clone()));
                }
                Err(SnapshotError::Store(error)) => return Err(error),
                Err(_) => {
                    self.sinks.switching.remove(&group);
                    self.sinks.useless.insert(group);
                    // Readers come back to what is there.
                    done.moved.push(group);
                    return Ok(false);
                }
            }
        }
        let gainers = self.machines.get(&group).map(Machine::parted_for).unwrap_or_default();
        gainers.into_iter().chain([group]).try_for_each(|gainer| self.discard_parted(gainer))?;
        // What the snapshot replaces in the log is given up only once the snapshot is durable.
        self.store.flush()?;
        self.sinks.switching.remove(&group);
        self.tell_installed(group, done);
        Ok(true)
    }

    /// Whether a gainer here is still to take over what an operation moves. A snapshot of the loser that leaves it out must
    /// wait: with it, members might come to know of the sealed part only that somebody else has it, until nobody has.
    fn awaits(&self, operation: OperationId) -> bool {
        self.state(operation.coordinator).is_some_and(|gainer| {
            let pends = gainer.pending.as_ref().is_some_and(|pending| pending.operation() == operation);
            (gainer.applied < operation.slot || pends) && !self.is_spent(operation.coordinator)
        })
    }
}

/// What is told of a piece that cannot be taken.
fn refused_piece(group: GroupId, snapshot: u64) -> Input {
    Input::SnapshotStored { group, snapshot, cursor: None, awaits: None }
}
