//! Serves single-key reads for the local HTTP API and for clients on the peer port.

use super::{NodeService, failed, whole_milliseconds};
use crate::events::{Event, ReadAt, Reader, Waiter};
use crate::serving::{Depth, Served, Unread};
use crate::transport::Responder;
use scatter_core::command::Found;
use scatter_core::policy::is_leader_sample;
use scatter_core::ring::{Key, Position};
use scatter_wire::{Consistency, ReadSource, ReplyBody};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// How many times a read extends its local timeout while the replica is serving other reads. Under overload, a second
/// attempt on another node would only add work.
const MAX_EXTENSIONS: u32 = 9;

/// The result of a read served by a local replica.
#[derive(Debug)]
pub struct Here {
    /// The replica that served the read.
    pub served: Arc<Served>,
    /// The key's entry, if the key exists.
    pub found: Option<Found>,
    /// How the read was served.
    pub path: ReadSource,
    /// The maximum staleness of the result, or `None` if unknown.
    pub staleness: Option<Duration>,
}

impl Here {
    /// Creates the result of a read that was confirmed by a majority.
    pub(crate) fn confirmed(served: Arc<Served>, found: Option<Found>, path: ReadSource) -> Self {
        Self { served, found, path, staleness: Some(Duration::ZERO) }
    }

    /// Returns the size of the value in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.found.as_ref().map_or(0, |found| found.value.len())
    }

    /// Converts the result to a wire reply.
    pub(crate) fn into_reply(self) -> ReplyBody {
        let Self { served, found, path, staleness } = self;
        let (group, epoch, stamp) = (served.group, served.epoch(), served.stamp());
        let path = served.marked(path);
        ReplyBody::Value { found, group, epoch, path, staleness_ms: staleness.map(whole_milliseconds), stamp }
    }
}

impl NodeService {
    /// Returns true if this node is a voting follower of the group that owns `position`.
    #[must_use]
    pub fn follows_at(&self, position: &Position) -> bool {
        let groups = self.serving.groups.load();
        groups
            .owner_at(position)
            .is_some_and(|served| served.has_voter(self.node()) && !self.serving.leads(self.node(), served.group))
    }

    /// Returns true if this node is a voter of the group that owns `key`.
    #[must_use]
    pub fn votes_for(&self, key: &Key) -> bool {
        self.serving.find(key).is_some_and(|served| served.has_voter(self.node()))
    }

    /// Serves a read from this node's replica: at once, or as soon as a majority has confirmed the leader. Returns
    /// `None` if the replica cannot serve it, or if its disk takes longer than `within`. The wait for the majority has
    /// no limit here; see [`Self::stalled`].
    pub async fn read_here(&self, key: &Key, consistency: Consistency, within: Duration) -> Option<Here> {
        let here = self.find_here(key, consistency, within).await?;
        self.serving.on_read(&here.served, key, here.path);
        Some(here)
    }

    async fn find_here(&self, key: &Key, consistency: Consistency, within: Duration) -> Option<Here> {
        let served = self.serving.find(key)?;
        match self.look(&served, key, consistency, Depth::Memory) {
            Ok(here) => return Some(here),
            Err(Unread::Barred) => {}
            Err(Unread::NotInMemory) => {
                let (service, served, key) = (self.clone(), served.clone(), key.clone());
                let read = move || service.look(&served, &key, consistency, Depth::Disk);
                match self.unhurried(read, within).await? {
                    Ok(here) => return Some(here),
                    Err(Unread::Barred) => {}
                    Err(Unread::Failed(_) | Unread::NotInMemory) => return None,
                }
            }
            // The slow path repeats the failed read and reports the error.
            Err(Unread::Failed(_)) => return None,
        }
        let (at, source) = if self.serving.leads(self.node(), served.group) {
            (ReadAt::Leader, ReadSource::Quorum)
        } else if consistency == Consistency::Linearizable && served.has_voter(self.node()) && !is_sample() {
            (ReadAt::Voter, ReadSource::Member)
        } else {
            return None;
        };
        let (reader, leave) = oneshot::channel();
        self.courier.send(Event::Read { group: served.group, at, reader: Reader::Beside(reader) });
        // Drop the grant before reading the store, because that wakes the other readers of the batch.
        drop(leave.await.ok()?);
        let found = match self.serving.read_confirmed(&served, key, Depth::Memory) {
            Err(Unread::NotInMemory) => {
                let (serving, served, key) = (self.serving.clone(), served.clone(), key.clone());
                self.unhurried(move || serving.read_confirmed(&served, &key, Depth::Disk), within).await?
            }
            found => found,
        };
        Some(Here::confirmed(served, found.ok()?, source))
    }

    /// Completes when a read of `key` has waited for `within`, or longer while the replica is busy with other reads.
    pub async fn stalled(&self, key: &Key, within: Duration, deadline: Instant) {
        let served = self.serving.find(key);
        let answered = || served.as_ref().map(|served| served.figures.reads());
        for _ in 0..=MAX_EXTENSIONS {
            let before = answered();
            tokio::time::sleep(within).await;
            if answered() == before || Instant::now() + 3 * within >= deadline {
                return;
            }
        }
    }

    /// Runs `read` on a disk reader thread. Returns `None` if it takes longer than `within`.
    async fn unhurried<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
        within: Duration,
    ) -> Option<T> {
        let (answer, answered) = oneshot::channel();
        self.serving.disk_reads.read(move || {
            if !answer.is_closed() {
                drop(answer.send(read()));
            }
        });
        tokio::time::timeout(within, answered).await.ok()?.ok()
    }

    /// Tries a lease read, and then a stale read if `consistency` allows it. Neither involves the driver.
    fn look(&self, served: &Arc<Served>, key: &Key, consistency: Consistency, depth: Depth) -> Result<Here, Unread> {
        match self.serving.read(served, key, depth) {
            Ok(found) => {
                let (served, staleness) = (served.clone(), Some(Duration::ZERO));
                return Ok(Here { served, found, path: ReadSource::Lease, staleness });
            }
            Err(Unread::Barred) => {}
            Err(other) => return Err(other),
        }
        let most = match consistency {
            Consistency::Linearizable => return Err(Unread::Barred),
            Consistency::Bounded { max_staleness_ms } => Some(Duration::from_millis(max_staleness_ms)),
            Consistency::Any => None,
        };
        let (found, staleness) = self.serving.read_aged(served, key, most, depth)?;
        Ok(Here { served: served.clone(), found, path: ReadSource::Stale, staleness })
    }

    /// Handles a read request. This often runs on the consensus thread, so it defers disk I/O unless `depth` allows it.
    pub(super) fn read(&self, key: Key, consistency: Consistency, at: ReadAt, depth: Depth, mut waiter: Waiter) {
        let Some(served) = self.serving.find(&key) else { return waiter.answer(self.not_owner(Some(&key))) };
        let again = |key, depth| {
            let service = self.clone();
            move |waiter| service.read(key, consistency, at, depth, waiter)
        };
        match self.look(&served, &key, consistency, depth) {
            Ok(here) if waiter.try_reserve(here.bytes()) => {
                self.serving.on_read(&served, &key, here.path);
                waiter.answer(here.into_reply());
            }
            Ok(here) => self.serving.read_with_room(here.bytes(), waiter, again(key, Depth::Memory)),
            Err(Unread::Barred) => {
                // Release the reply window: confirmation may take long, and other reads need the window.
                waiter.responder().into_iter().for_each(Responder::release);
                self.inbox.push(Event::Read { group: served.group, at, reader: Reader::Asks(key, waiter) });
            }
            Err(Unread::NotInMemory) => self.serving.read_later(waiter, again(key, Depth::Disk)),
            Err(Unread::Failed(error)) => waiter.answer(failed(&error)),
        }
    }
}

/// Returns true if a read that a follower could serve should go to the leader; see [`is_leader_sample`].
fn is_sample() -> bool {
    static MEMBER_READS: AtomicU32 = AtomicU32::new(1);
    is_leader_sample(MEMBER_READS.fetch_add(1, Ordering::Relaxed))
}
