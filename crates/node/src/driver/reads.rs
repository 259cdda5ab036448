//! Linearizable reads that the read word did not let through: they wait until a majority has confirmed that this node
//! leads.
//!
//! ```text
//! HTTP worker              loop                            followers
//!   | may I read? ---------> | [all who ask in this turn]      |
//!   | may I read? ---------> | --------- one round ----------> |
//!   |                        | <------------------------------ |
//!   | <-- both may --------- |
//!   | reads the store        |
//! ```
//!
//! All who ask during one turn of the loop are one read to the core. Who stands beside the loop reads by himself when he may; for
//! those who asked over the network the loop reads, as far as memory goes.
//!
//! Member reads take the same path at a voting follower. The core then asks the leader instead of running a round.

use super::{Driver, Pending};
use crate::apply::{ApplyHandle, Job};
use crate::events::{Leave, ReadAt, Reader, Waiter};
use crate::follow::Step;
use crate::service::{Here, failed};
use crate::serving::{Depth, Served, Serving, Unread};
use scatter_core::Input;
use scatter_core::config::ReadMode;
use scatter_core::group::read_word::ReadWord;
use scatter_core::ring::Key;
use scatter_core::types::GroupId;
use scatter_wire::{ReadSource, Refusal, ReplyBody};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Who waits to read.
#[derive(Default)]
pub(super) struct Readers {
    /// Those who came in the burst under way.
    gathered: BTreeMap<(GroupId, ReadAt), Vec<Reader>>,
    /// How many wait in all.
    pub(super) waiting: usize,
}

impl Driver {
    /// Somebody wants to read.
    pub(super) fn gather_reader(&mut self, group: GroupId, at: ReadAt, mut reader: Reader) {
        reader.reach(Step::Handed);
        if self.readers.waiting >= self.node.config().queue_reads {
            return reader.refuse(|| ReplyBody::refused(Refusal::Overloaded));
        }
        self.readers.waiting += 1;
        self.readers.gathered.entry((group, at)).or_default().push(reader);
    }

    /// Asks the core for all who came in this burst.
    pub(super) fn ask_for_readers(&mut self) {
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

    /// They may read.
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
                    let Some(word) = word.get_or_insert_with(|| self.node.read_word(group)).clone() else {
                        waiter.answer(ReplyBody::refused(Refusal::NotOwner));
                        continue;
                    };
                    match served {
                        Some(served) => {
                            let permit = Permit { served: served.clone(), word, source };
                            read_for(&self.serving, &self.apply, permit, Depth::Memory, key, waiter);
                        }
                        None => self.apply.push(Job::Read(group, word, key, waiter)),
                    }
                }
            }
        }
        Leave::give(beside);
    }

    /// They may not read.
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
    word: Arc<ReadWord>,
    source: ReadSource,
}

/// Tells somebody what a key holds that he may read. The disk is left to threads that nobody else waits for, and data that moves to the
/// thread that moves it.
fn read_for(serving: &Arc<Serving>, apply: &ApplyHandle, permit: Permit, depth: Depth, key: Key, waiter: Waiter) {
    match serving.read_confirmed(&permit.served, &key, permit.source, depth) {
        Ok(found) => waiter.answer(Here::confirmed(permit.served, found, permit.source).into_reply()),
        Err(Unread::Failed(error)) => waiter.answer(failed(&error)),
        Err(Unread::Barred) => apply.push(Job::Read(permit.served.group, permit.word, key, waiter)),
        Err(Unread::NotInMemory) => {
            let (shared, apply) = (serving.clone(), apply.clone());
            serving.disk_reads.read(move || read_for(&shared, &apply, permit, Depth::Disk, key, waiter));
        }
    }
}
