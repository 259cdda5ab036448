//! Node start: reconciles the recovered log with the state machines in the data store.

use super::index::Index;
use super::lifecycle::another_member;
use super::votes::Votes;
use super::{AfterSync, Boot, Node, RecoverError, StateMachines};
use crate::bootstrap::Bootstrap;
use crate::config::Config;
use crate::durable::{HardState, MAX_NONCES, NodeRecord, Recovered, RecoveredReplica, Tombstones, Write};
use crate::effects::{ApplierTask, Effects};
use crate::entry::DiskSpace;
use crate::heartbeats::Heartbeats;
use crate::input::ApplyReport;
use crate::ops::neighbour_probes::Probing;
use crate::replica::Replica;
use crate::rng::Rng;
use crate::time::Now;
use crate::types::{FeatureLevel, Incarnation, ReplicaName, Slot, WriteId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

impl Node {
    /// Restores a node from its log and data store, or creates a new one. The returned effects write the boot counter.
    /// The node handles no messages until that write is fsynced.
    pub fn recover(
        config: Config,
        boot: Boot,
        recovered: Recovered,
        machines: StateMachines,
        now: Now,
    ) -> Result<(Self, Effects), RecoverError> {
        let mut record = recovered.node.unwrap_or(NodeRecord {
            node: boot.fresh_id,
            boot: 0,
            nonces: Vec::new(),
            cluster: None,
            binding: None,
            longest_lease_nanos: 0,
            given_up: false,
        });
        if record.given_up {
            return Err(RecoverError::GivenUp(record.node));
        }
        record.boot += 1;
        record.nonces.insert(0, boot.nonce);
        record.nonces.truncate(MAX_NONCES);
        let mut node = Self {
            votes: Votes::recover(record.node, recovered.votes),
            record,
            nonce: boot.nonce,
            peers: recovered.peers.into_iter().map(|peer| (peer.node, peer)).collect(),
            witness: Default::default(),
            replicas: BTreeMap::new(),
            tombstones: Tombstones::default(),
            rng: Rng::new(boot.seed),
            bootstrap: Bootstrap::new(boot.origin),
            after_sync: VecDeque::from([(WriteId(1), AfterSync::Boot)]),
            next_write: WriteId(1),
            outstanding: VecDeque::new(),
            disk_space: DiskSpace::Enough,
            reserve_used: 0,
            booted: false,
            lease_on_disk: 0,
            cluster_level: FeatureLevel::FIRST,
            degraded: BTreeSet::new(),
            network: Default::default(),
            low_disk_space: false,
            congested: false,
            copy_space: Default::default(),
            touched: BTreeSet::new(),
            invitations: Vec::new(),
            probing: Probing::default(),
            index: Index::default(),
            heartbeats: Heartbeats::default(),
            awaiting_apply: BTreeSet::new(),
            merged: BTreeSet::new(),
            was_asked_to_recover: false,
            now,
            config,
        };
        node.bootstrap.is_bound_on_disk = node.record.binding.is_some();
        node.tombstones = recovered.tombstones.into_iter().collect();
        let mut effects = Effects::default();
        node.recover_orphans(&recovered.replicas, &machines, &mut effects)?;
        let reports: BTreeMap<_, _> = machines.live.iter().map(|(name, report)| (*name, report)).collect();
        for replica in recovered.replicas {
            let report = reports.get(&replica.replica).copied().cloned();
            node.recover_replica(replica, report, &machines, &mut effects)?;
        }
        node.settle_merged(now, None, &mut effects);
        // Persist the configured lease length now, so that granting a lease needs no further fsync.
        let lease = crate::time::nanos(node.config.lease);
        node.record.longest_lease_nanos = node.record.longest_lease_nanos.max(lease);
        node.write_record(&mut effects);
        node.flush(now, &mut effects);
        Ok((node, effects))
    }

    /// Handles each state machine that has no replica in the log, by recreating the replica or deleting the data. A
    /// crash leaves such a state machine in two cases:
    ///
    /// - A split was applied, but the child's `Create` record was not yet written.
    /// - A tombstone was written, but the data was not yet deleted.
    fn recover_orphans(
        &mut self,
        replicas: &[RecoveredReplica],
        machines: &StateMachines,
        effects: &mut Effects,
    ) -> Result<(), RecoverError> {
        let logged: BTreeMap<_, _> = replicas.iter().map(|it| (it.replica.group, it.replica)).collect();
        let is_in_log = |name: &ReplicaName| logged.contains_key(&name.group);
        for (name, report) in machines.live.iter().filter(|(name, _)| !is_in_log(name)) {
            // `may_host` is false for a founder that has not persisted its cluster id. Deleting that founder's state
            // machine is safe, because the founder creates the first group again when bootstrap completes.
            if name.incarnation == Incarnation(1) && self.may_host(*name) {
                let inviter = another_member(*name, None, &report.state.configuration);
                effects.writes.push(Write::Create { replica: *name, after: Slot(1), inviter });
                let hard_state = HardState::default();
                let created = RecoveredReplica {
                    replica: *name,
                    inviter,
                    hard_state,
                    truncated: Slot(1),
                    entries: Vec::new(),
                    omitted_through: Slot(0),
                    omitted_bytes: 0,
                };
                self.recover_replica(created, Some(report.clone()), machines, effects)?;
            } else {
                effects.tasks.push(ApplierTask::Destroy { replica: *name });
            }
        }
        // Delete the data of earlier incarnations of the local replicas again, in case a crash undid the original
        // deletion.
        let another = |name: &ReplicaName| logged.get(&name.group).is_some_and(|logged| logged != name);
        let former = machines.live.iter().map(|(name, _)| *name).filter(another);
        effects.tasks.extend(former.map(|replica| ApplierTask::Destroy { replica }));
        let left = machines.merged.iter().map(|(name, _)| *name).filter(|name| !is_in_log(name));
        effects.tasks.extend(left.map(|replica| ApplierTask::Destroy { replica }));
        Ok(())
    }

    fn recover_replica(
        &mut self,
        recovered: RecoveredReplica,
        report: Option<ApplyReport>,
        machines: &StateMachines,
        effects: &mut Effects,
    ) -> Result<(), RecoverError> {
        let name = recovered.replica;
        let merger = machines.merged.iter().find(|(machine, _)| *machine == name).map(|(_, merger)| *merger);
        let (level, known) = (report.as_ref().map(|report| report.feature_level), self.config.feature_level);
        if let Some(level) = level.filter(|level| *level > known) {
            return Err(RecoverError::TooNew { group: name.group, level, known });
        }
        let applied = report.as_ref().map_or(Slot(0), |report| report.applied);
        let genesis = self.record.binding.as_ref().is_some_and(|binding| binding.group == name.group)
            && name.incarnation == Incarnation(1);
        let begins = report.is_none() && name.incarnation == Incarnation(1) && recovered.truncated <= Slot(1);
        let missing = begins && genesis && merger.is_none();
        if recovered.truncated > applied && !begins && merger.is_none() {
            return Err(RecoverError::Corrupt { group: name.group, applied, truncated: recovered.truncated });
        }
        let now = self.now;
        let mut cx = self.context(now, effects);
        let mut replica = Replica::recover(recovered, report, &mut cx);
        if let Some(merger) = merger {
            replica.state.decided = replica.state.hard_state.decided;
            replica.on_merged(merger, &mut cx);
            self.merged.insert(name.group);
        }
        self.replicas.insert(name.group, Box::new(replica));
        self.touched.insert(name.group);
        if missing {
            self.create_genesis(name, effects);
        }
        Ok(())
    }
}
