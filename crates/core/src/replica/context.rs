//! The parts of the node that a replica may use while it handles an input.

use super::Replica;
use crate::config::Config;
use crate::durable::{NodeRecord, Tombstones, Write};
use crate::effects::{Effects, Reply};
use crate::entry::Room;
use crate::heartbeats::Covers;
use crate::ops::neighbour_probes::Looking;
use crate::rng::Rng;
use crate::time::Now;
use crate::types::{FeatureLevel, GroupId, ReplicaName, RequestId, WriteId};
use std::collections::BTreeMap;

/// However many replicas share the node's memory for applied entries, each keeps so many bytes of them.
const LEAST_LOG_MEMORY: usize = 64 << 10;

/// What every handler may use besides its replica.
pub(crate) struct Context<'a> {
    pub(crate) now: Now,
    pub(crate) config: &'a Config,
    pub(crate) effects: &'a mut Effects,
    pub(crate) rng: &'a mut Rng,
    /// The id under which this step's writes will be synced.
    pub(crate) write: WriteId,
    /// The node's own disk has not answered for too long.
    pub(crate) disk_stalled: bool,
    /// How much room the node's own disk has.
    pub(crate) room: Room,
    /// What is kept for others takes room that this node needs.
    pub(crate) short: bool,
    /// Bytes that replicas of this node took out of the log's reserve.
    pub(crate) taken: &'a mut usize,
    pub(crate) record: &'a mut NodeRecord,
    /// The longest lease that the disk knows was granted, in nanoseconds.
    pub(crate) lease_on_disk: u64,
    /// What every node of the cluster understands, as far as is known.
    pub(crate) cluster_level: FeatureLevel,
    /// The other replicas of this node.
    pub(crate) beside: &'a BTreeMap<GroupId, Box<Replica>>,
    /// Those that are gone.
    pub(crate) tombstones: &'a Tombstones,
    /// Replicas that are to come to be here, each with whom to ask for their state.
    pub(crate) wanted: &'a mut Vec<(ReplicaName, ReplicaName)>,
    /// How far leaders look around.
    pub(crate) looking: &'a mut Looking,
    /// The covers that this node has agreed with others.
    pub(crate) covers: &'a mut Covers,
}

impl Context<'_> {
    /// Hands a change to the disk with this step's batch.
    pub(crate) fn write(&mut self, write: Write) -> WriteId {
        self.effects.writes.push(write);
        self.write
    }

    /// Bytes of applied entries that one replica keeps in memory: they share the node's, but for a little of their own.
    pub(crate) fn log_memory(&self) -> usize {
        let all = self.config.log_memory_bytes;
        (all / (self.beside.len() + 1)).max(all.min(LEAST_LOG_MEMORY))
    }

    /// Answers a request.
    pub(crate) fn reply(&mut self, request: RequestId, reply: Reply) {
        self.effects.replies.push((request, reply));
    }

    /// Answers a request, if there was one: another group's leader asks without.
    pub(crate) fn reply_to(&mut self, request: Option<RequestId>, reply: Reply) {
        if let Some(request) = request {
            self.reply(request, reply);
        }
    }
}
