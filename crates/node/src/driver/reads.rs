//! ReadIndex reads: linearizable reads without a lease wait here until a majority has confirmed the leader.
//!
//! ```text
//! HTTP worker              driver                          followers
//!   | read ----------------> | [batch of one iteration]        |
//!   | read ----------------> | ----- one ReadIndex round ----> |
//!   |                        | <------------------------------ |
//!   | <-- both confirmed --- |
//!   | reads the store        |
//! ```
//!
//! All reads of a group in one event loop iteration form a single request to the core. After confirmation, tasks in
//! this process, such as HTTP workers, read the store themselves. For clients on the peer port, the driver reads cached
//! values, up to [`MAX_ITERATION_BYTES`] per iteration.
//!
//! Follower reads take the same path at a voting follower. The core then sends a ReadIndex request to the leader.

use super::{Driver, PendingRequest};
use crate::apply::{ApplyHandle, Job};
use crate::events::{ReadAt, ReadGrant, Reader, Waiter, store_error_reply};
use crate::request_trace::Step;
use crate::service::LocalRead;
use crate::serving::{ReadDepth, ReadError, ReplicaView, ServingState};
use crate::transport::Responder;
use scatter_core::Input;
use scatter_core::config::ReadMode;
use scatter_core::group::read_gate::ReadGate;
use scatter_core::ring::Key;
use scatter_core::serving::ReplicaLookup;
use scatter_core::types::GroupId;
use scatter_wire::{ReadSource, Refusal, ReplyBody};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum number of bytes that the driver reads in one iteration. Reader threads serve the remaining reads.
const MAX_ITERATION_BYTES: usize = 4 << 20;

/// The fixed cost of a lookup, in bytes. This cost and the size of the value both count towards `MAX_ITERATION_BYTES`.
const LOOKUP_BYTES: usize = 2 << 10;

/// The reads that are waiting for confirmation.
#[derive(Default)]
pub(super) struct PendingReads {
    /// The reads that arrived in this iteration.
    batches: BTreeMap<(GroupId, ReadAt), Vec<Reader>>,
    /// The part of [`MAX_ITERATION_BYTES`] used in this iteration.
    iteration_bytes: usize,
    /// The total number of waiting reads.
    pub(super) waiting: usize,
}

impl Driver {
    /// Adds a read to this iteration's batch, or rejects it if too many reads are waiting.
    pub(super) fn queue_read(&mut self, group: GroupId, at: ReadAt, mut reader: Reader) {
        reader.record_step(Step::Submitted);
        if self.readers.waiting >= self.node.config().queue_reads {
            return reader.reject(|| ReplyBody::refused(Refusal::Overloaded));
        }
        self.readers.waiting += 1;
        self.readers.batches.entry((group, at)).or_default().push(reader);
    }

    /// Submits this iteration's reads to the core.
    pub(super) fn submit_reads(&mut self) {
        self.readers.iteration_bytes = 0;
        for ((group, at), readers) in std::mem::take(&mut self.readers.batches) {
            let reads = u32::try_from(readers.len()).unwrap_or(u32::MAX);
            let request = self.register_request(PendingRequest::Read(readers, group));
            self.step(match at {
                ReadAt::Leader => Input::Read { request, group },
                ReadAt::Voter => Input::MemberRead { request, group, reads },
            });
            if self.deferred.holds(group) && self.node.awaits_apply_for_read(group) {
                self.release_deferred();
            }
        }
    }

    /// Serves a batch of reads that the core has confirmed.
    pub(super) fn serve_reads(&mut self, group: GroupId, readers: Vec<Reader>) {
        self.readers.waiting -= readers.len();
        let leads = self.leadership.get(&group).is_some_and(|known| known.leader == Some(self.node.id()));
        let source = match self.node.config().read_mode {
            _ if leads => ReadSource::Quorum,
            ReadMode::Quorum => ReadSource::Member,
            ReadMode::Lease => ReadSource::MemberInLeaseMode,
        };
        let (mut replica, mut gate, mut local_tasks) = (None, None, Vec::new());
        for mut reader in readers {
            reader.record_step(Step::Decided);
            match reader {
                Reader::Task(reader) => local_tasks.push(reader),
                Reader::Scan(sender) => drop(sender.send(Ok(source))),
                Reader::Client(key, waiter) => {
                    let replica = replica.get_or_insert_with(|| self.serving.replica_for(&key, Some(group)));
                    let Some(gate) = gate.get_or_insert_with(|| self.node.read_gate(group)).clone() else {
                        waiter.answer(ReplyBody::refused(Refusal::NotOwner));
                        continue;
                    };
                    match replica {
                        Some(replica) => {
                            let permit = Permit { replica: replica.clone(), gate, source };
                            self.serve_read(permit, key, waiter);
                        }
                        None => self.apply.push(Job::Read(group, gate, key, waiter)),
                    }
                }
            }
        }
        ReadGrant::send_to_all(local_tasks);
    }

    fn serve_read(&mut self, permit: Permit, key: Key, waiter: Waiter) {
        let Self { serving, apply, readers, .. } = self;
        if readers.iteration_bytes < MAX_ITERATION_BYTES {
            readers.iteration_bytes += LOOKUP_BYTES + permit.read(serving, apply, ReadDepth::Memory, key, waiter);
        } else {
            serving.read_later(waiter, permit.deferred(serving, apply, ReadDepth::Memory, key));
        }
    }

    /// Rejects a batch of reads.
    pub(super) fn reject_reads(&mut self, readers: Vec<Reader>, why: impl Fn(&Self) -> ReplyBody) {
        self.readers.waiting -= readers.len();
        for reader in readers {
            reader.reject(|| why(self));
        }
    }
}

/// The core's permission to read at one replica.
struct Permit {
    replica: Arc<ReplicaView>,
    /// The read gate of the replica that confirmed the read. A replica that is removed and re-added gets a new gate.
    gate: Arc<ReadGate>,
    source: ReadSource,
}

impl Permit {
    /// Reads a key and replies. A read that would block on the disk is passed to a reader thread. If the replica's data
    /// is being moved, or a transaction has locked the key, the read is passed to the apply thread. Returns the number
    /// of bytes read.
    fn read(
        self,
        serving: &Arc<ServingState>,
        apply: &ApplyHandle,
        depth: ReadDepth,
        key: Key,
        mut waiter: Waiter,
    ) -> usize {
        match serving.read_confirmed(&self.replica, &key, depth) {
            Ok(found) => {
                let bytes = found.0.as_ref().map_or(0, |found| found.value.len());
                if waiter.try_reserve(bytes) {
                    serving.on_read(&self.replica, &key, self.source);
                    waiter.answer(LocalRead::confirmed(self.replica, found, self.source).into_reply());
                } else {
                    serving.read_after_reserving(bytes, waiter, self.deferred(serving, apply, ReadDepth::Memory, key));
                }
                return bytes;
            }
            Err(ReadError::Failed(error)) => waiter.answer(store_error_reply(&error)),
            Err(ReadError::NotPermitted) => {
                // Release the space reserved in the connection's flow control window. The apply thread may take a long
                // time, and other reads can use the space meanwhile.
                waiter.responder().into_iter().for_each(Responder::release);
                apply.push(Job::Read(self.replica.group, self.gate, key, waiter));
            }
            Err(ReadError::NotInMemory) => {
                serving.read_later(waiter, self.deferred(serving, apply, ReadDepth::Disk, key))
            }
        }
        0
    }

    /// Returns a closure that runs [`Self::read`] on another thread.
    fn deferred(
        self,
        serving: &Arc<ServingState>,
        apply: &ApplyHandle,
        depth: ReadDepth,
        key: Key,
    ) -> impl FnOnce(Waiter) + use<> {
        let (serving, apply) = (serving.clone(), apply.clone());
        move |waiter| _ = self.refreshed(&serving, &key).read(&serving, &apply, depth, key, waiter)
    }

    /// Returns this permit with the most recently published `ReplicaView` of its replica. The old view can be outdated
    /// even if this group is unchanged, because a change to any group replaces the views of all groups.
    fn refreshed(self, serving: &ServingState, key: &Key) -> Self {
        let current =
            serving.replica_for(key, Some(self.replica.group)).filter(|replica| Arc::ptr_eq(&replica.gate, &self.gate));
        Self { replica: current.unwrap_or(self.replica), ..self }
    }
}
