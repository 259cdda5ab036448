//! The parts of the node that a replica may use while it handles an input.

use super::Replica;
use crate::config::Config;
use crate::durable::{NodeRecord, Tombstones, Write};
use crate::effects::{Effects, Reply};
use crate::entry::DiskSpace;
use crate::heartbeats::Heartbeats;
use crate::network::Network;
use crate::node::Deed;
use crate::ops::neighbour_probes::Probing;
use crate::paxos::catch_up::CopySpace;
use crate::rng::Rng;
use crate::time::{Instant, Now};
use crate::types::{FeatureLevel, GroupId, NodeId, ReplicaName, RequestId, WriteId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The minimum size of a replica's cache of applied entries, in bytes, however many replicas share the node.
const MIN_LOG_CACHE_BYTES: usize = 64 << 10;

/// The node's resources, which a replica borrows while it handles one event.
pub(crate) struct Context<'a> {
    pub(crate) now: Now,
    pub(crate) config: &'a Config,
    pub(crate) effects: &'a mut Effects,
    pub(crate) rng: &'a mut Rng,
    /// The id of the log batch that will hold the writes made while handling the current input. The batch is fsynced as
    /// a whole.
    pub(crate) write: WriteId,
    /// True if an fsync has been outstanding for longer than [`Config::disk_stall`].
    pub(crate) disk_stalled: bool,
    /// The free space of this node's disk.
    pub(crate) disk_space: DiskSpace,
    /// True if disk space is low. Logs then retain few entries for lagging members.
    pub(crate) low_disk_space: bool,
    /// The number of reserved bytes that this node's replicas have used. The reserve is space set aside for essential
    /// log writes on a full disk.
    pub(crate) reserve_used: &'a mut usize,
    /// The disk space for incoming snapshots.
    pub(crate) copy_space: &'a mut CopySpace,
    pub(crate) record: &'a mut NodeRecord,
    /// The duration of the longest lease that this node has granted to any leader, as recorded on disk, in nanoseconds.
    pub(crate) lease_on_disk: u64,
    /// The highest feature level that all known nodes support.
    pub(crate) cluster_level: FeatureLevel,
    /// The nodes that gossip reports as degraded.
    pub(crate) degraded: &'a BTreeSet<NodeId>,
    /// The round trips and transfers that the timeouts follow.
    pub(crate) network: &'a mut Network,
    /// The nodes that have resumed from a rolled-back disk and not caught up yet.
    pub(crate) restored: &'a BTreeSet<NodeId>,
    /// The promise or vote of this batch that the node's ledger must record.
    pub(crate) deed: &'a mut Option<Deed>,
    /// True if the node keeps its ledger even for replicas that do not know their group's feature level yet.
    pub(crate) has_ledger: bool,
    /// The other replicas of this node.
    pub(crate) local_replicas: &'a BTreeMap<GroupId, Box<Replica>>,
    /// The tombstones of this node's deleted replicas.
    pub(crate) tombstones: &'a Tombstones,
    /// Replicas that the node must create once the current event is handled. Each is paired with a peer that can supply
    /// the new replica's state.
    pub(crate) invitations: &'a mut Vec<(ReplicaName, ReplicaName)>,
    /// The node's settings and counters for neighbour probes.
    pub(crate) probing: &'a mut Probing,
    /// The node's state for coalesced heartbeats.
    pub(crate) heartbeats: &'a mut Heartbeats,
    /// See [`Config::many_replicas`]. `local_replicas` cannot tell, because it is empty during a node heartbeat.
    pub(crate) has_many_replicas: bool,
    /// While this is false, no local replica is in an unsafe recovery, so timers need not look for one.
    pub(crate) was_asked_to_recover: bool,
}

impl Context<'_> {
    /// Adds a write to the current log batch, and returns the batch's id.
    pub(crate) fn write(&mut self, write: Write) -> WriteId {
        self.effects.writes.push(write);
        self.write
    }

    /// Returns the interval of a group's heartbeats. With many replicas the interval doubles, as far as
    /// three heartbeats still fit into an election timeout and a lease.
    pub(crate) fn group_heartbeat(&self) -> Duration {
        let Config { heartbeat, election_min, lease, .. } = *self.config;
        if self.has_many_replicas { (election_min.min(lease) / 3).clamp(heartbeat, heartbeat * 2) } else { heartbeat }
    }

    /// Returns the timeout for a wait for `node`.
    pub(crate) fn timeout(&self, node: NodeId, configured: Duration) -> Duration {
        self.network.round_trips.timeout(node, configured)
    }

    /// Returns the timeout for a wait that may involve any peer.
    pub(crate) fn longest_timeout(&self, configured: Duration) -> Duration {
        self.network.round_trips.longest_timeout(configured)
    }

    /// Returns true if `node`, whose last message arrived at `heard_at`, has exceeded the timeout `configured`.
    pub(crate) fn is_silent(&self, node: NodeId, heard_at: Instant, configured: Duration) -> bool {
        self.network.is_silent(node, heard_at, configured, self.now.instant)
    }

    /// Returns the deadline of a leadership transfer to `node` that starts now.
    pub(crate) fn transfer_deadline(&self, node: NodeId) -> Instant {
        self.now.instant.after(self.timeout(node, self.config.election_max) * 4)
    }

    /// Returns one replica's share of the node's cache of applied entries, in bytes.
    pub(crate) fn log_memory(&self) -> usize {
        let all = self.config.log_memory_bytes;
        (all / (self.local_replicas.len() + 1)).max(all.min(MIN_LOG_CACHE_BYTES))
    }

    pub(crate) fn reply(&mut self, request: RequestId, reply: Reply) {
        self.effects.replies.push((request, reply));
    }

    /// Sends `reply` if a client request is waiting for it. `request` is `None` if the operation was started by another
    /// group's leader.
    pub(crate) fn reply_to(&mut self, request: Option<RequestId>, reply: Reply) {
        if let Some(request) = request {
            self.reply(request, reply);
        }
    }
}
