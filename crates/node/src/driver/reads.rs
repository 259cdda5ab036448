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
//! All reads of a group in one iteration form a single request to the core. After confirmation, local tasks read the
//! store themselves. For clients on the peer port, the driver reads cached values up to [`MAX_ITERATION_BYTES`].
//!
//! Member reads take the same path at a voting follower. The core then sends a ReadIndex request to the leader.

use super::{Driver, Pending};
use crate::apply::{ApplyHandle, Job};
use crate::events::{Leave, ReadAt, Reader, Waiter};
use crate::follow::Step;
use crate::service::{Here, failed};
use crate::serving::{Depth, Served, Serving, Unread};
use crate::transport::Responder;
use scatter_core::Input;
use scatter_core::config::ReadMode;
use scatter_core::group::read_gate::ReadGate;
use scatter_core::ring::Key;
use scatter_core::types::GroupId;
use scatter_wire::{ReadSource, Refusal, ReplyBody};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum number of bytes that the driver reads in one iteration. Reader threads serve the remaining reads.
const TURN_BYTES: usize = 4 << 20;

/// The fixed cost of a lookup, expressed in value bytes.
const LOOKUP_BYTES: usize = 2 << 10;

/// The reads that are waiting for confirmation.
#[derive(Default)]
pub(super) struct Readers {
    /// The reads that arrived in this iteration.
    gathered: BTreeMap<(GroupId, ReadAt), Vec<Reader>>,
    /// The part of [`MAX_ITERATION_BYTES`] used in this iteration.
    turn_bytes: usize,
    /// The total number of waiting reads.
    pub(super) waiting: usize,
}

impl Driver {
    /// Adds a read to this iteration's batch, or rejects it if too many reads are waiting.
    pub(super) fn gather_reader(&mut self, group: GroupId, at: ReadAt, mut reader: Reader) {
        reader.reach(Step::Handed);
        if self.readers.waiting >= self.node.config().queue_reads {
            return reader.refuse(|| ReplyBody::refused(Refusal::Overloaded));
        }
        self.readers.waiting += 1;
        self.readers.gathered.entry((group, at)).or_default().push(reader);
    }

    /// Submits this iteration's reads to the core.
    pub(super) fn ask_for_readers(&mut self) {
        self.readers.turn_bytes = 0;
        for ((group, at), readers) in std::mem::take(&mut self.readers.gathered) {
            let reads = u32::try_from(readers.len()).unwrap_or(u32::MAX);
            let request = self.request(Pending::Read(readers, group));
            self.step(match at {
                ReadAt::Leader => Input::Read { request, group },
                ReadAt::Voter => Input::MemberRead { request, group, reads },
            });
            if self.behind.holds(group) && self.node.awaits_apply_for_read(group) {
                self.release_behind();
            }
        }
    }

    /// Serves a batch of reads that the core has confirmed.
    pub(super) fn let_read(&mut self, group: GroupId, readers: Vec<Reader>) {
        self.readers.waiting -= readers.len();
        let leads = self.leadership.get(&group).is_some_and(|known| known.leader == Some(self.node.id()));
        let source = match self.node.config().read_mode {
            _ if leads => ReadSource::Quorum,
            ReadMode::Quorum => ReadSource::Member,
            ReadMode::Lease => ReadSource::MemberInLeaseMode,
        };
        let (mut served, mut word, mut beside) = (None, None, Vec::new());
        for mut reader in readers {
            reader.reach(Step::Decided);
            match reader {
                Reader::Beside(reader) => beside.push(reader),
                Reader::Lists(told) => drop(told.send(Ok(source))),
                Reader::Asks(key, waiter) => {
                    let served = served.get_or_insert_with(|| self.serving.group(group));
                    let Some(word) = word.get_or_insert_with(|| self.node.read_gate(group)).clone() else {
                        waiter.answer(ReplyBody::refused(Refusal::NotOwner));
                        continue;
                    };
                    match served {
                        Some(served) => {
                            let permit = Permit { served: served.clone(), word, source };
                            self.read_for(permit, key, waiter);
                        }
                        None => self.apply.push(Job::Read(group, word, key, waiter)),
                    }
                }
            }
        }
        Leave::give(beside);
    }

    fn read_for(&mut self, permit: Permit, key: Key, waiter: Waiter) {
        let Self { serving, apply, readers, .. } = self;
        if readers.turn_bytes < TURN_BYTES {
            readers.turn_bytes += LOOKUP_BYTES + permit.read(serving, apply, Depth::Memory, key, waiter);
        } else {
            serving.read_later(waiter, permit.deferred(serving, apply, Depth::Memory, key));
        }
    }

    /// Rejects a batch of reads.
    pub(super) fn refuse_readers(&mut self, readers: Vec<Reader>, why: impl Fn(&Self) -> ReplyBody) {
        self.readers.waiting -= readers.len();
        for reader in readers {
            reader.refuse(|| why(self));
        }
    }
}

/// The core's permission to read at one replica.
struct Permit {
    served: Arc<Served>,
    /// Identifies the replica.
    word: Arc<ReadGate>,
    source: ReadSource,
}

impl Permit {
    /// Reads a key and replies. A read that would block goes to a reader thread, and a read whose data is moving goes
    /// to the apply thread. Returns the number of bytes read.
    fn read(self, serving: &Arc<Serving>, apply: &ApplyHandle, depth: Depth, key: Key, mut waiter: Waiter) -> usize {
        match serving.read_confirmed(&self.served, &key, depth) {
            Ok(found) => {
                let bytes = found.as_ref().map_or(0, |found| found.value.len());
                if waiter.try_reserve(bytes) {
                    serving.on_read(&self.served, &key, self.source);
                    waiter.answer(Here::confirmed(self.served, found, self.source).into_reply());
                } else {
                    serving.read_with_room(bytes, waiter, self.deferred(serving, apply, Depth::Memory, key));
                }
                return bytes;
            }
            Err(Unread::Failed(error)) => waiter.answer(failed(&error)),
            Err(Unread::Barred) => {
                // Release the reply window: the apply thread may lag, and other reads need the window.
                waiter.responder().into_iter().for_each(Responder::release);
                apply.push(Job::Read(self.served.group, self.word, key, waiter));
            }
            Err(Unread::NotInMemory) => serving.read_later(waiter, self.deferred(serving, apply, Depth::Disk, key)),
        }
        0
    }

    /// Returns a closure that runs [`Self::read`] on another thread.
    fn deferred(
        self,
        serving: &Arc<Serving>,
        apply: &ApplyHandle,
        depth: Depth,
        key: Key,
    ) -> impl FnOnce(Waiter) + use<> {
        let (serving, apply) = (serving.clone(), apply.clone());
        move |waiter| _ = self.refreshed(&serving).read(&serving, &apply, depth, key, waiter)
    }

    /// Returns the permit with the replica's current view. A change to any group republishes the views of all groups.
    fn refreshed(self, serving: &Serving) -> Self {
        let current = serving.group(self.served.group).filter(|served| Arc::ptr_eq(&served.word, &self.word));
        Self { served: current.unwrap_or(self.served), ..self }
    }
}
