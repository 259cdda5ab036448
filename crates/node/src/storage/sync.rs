//! The log's thread: takes batches of writes, appends all that wait, syncs once, and says how far the disk has come.
//!
//! ```text
//!   loop ── submit(id, writes) ──▶ bounded queue ──▶ append, append, …, sync ──▶ tell(Synced(id)) ── tidy
//! ```
//!
//! Whoever submits never waits for the disk: a full queue is an answer. While one sync is under way the next batches
//! gather, across all groups, and share the one after it.
//!
//! # A full log
//!
//! Batches wait in their order until there is room. What makes room may stand far behind, and more before it than the log's
//! reserve takes. So truncations that wait are written ahead of all the rest, and once more in their place.
//!
//! Nobody is told of them early, but a crash may come right then. It leaves the log as if the replica had crashed before the
//! waiting writes and had truncated after its restart, and that it may do at any time: a truncation reaches only so far as the
//! data store has flushed, and none of the writes that wait was ever told of. This holds for the replica that is truncated,
//! so a truncation does not overtake the record of another's birth or end in the same group.

use super::log::{Log, LogError, Space};
use crate::resources::LogTime;
use parking_lot::{Condvar, Mutex};
use scatter_core::durable::Write;
use scatter_core::types::{GroupId, Slot, WriteId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// What the log's thread tells.
#[derive(Debug)]
pub enum LogEvent {
    /// Everything up to and including this batch is on disk.
    Synced(WriteId),
    /// The room for appending has changed. Below [`Space::Enough`] clients' writes are to be refused; batches already
    /// submitted are kept until there is room.
    Space(Space),
    /// The log cannot go on: the process must end. The last event.
    Failed(LogError),
}

/// Sees how long the disk takes.
pub trait LogObserver: Send + 'static {
    /// So many batches were appended in this time.
    fn appended(&self, _batches: usize, _elapsed: Duration) {}
    /// A sync took this time.
    fn synced(&self, _elapsed: Duration) {}
}

impl LogObserver for () {}

/// Limits of the log's thread.
#[derive(Clone, Copy, Debug)]
pub struct LogThreadSettings {
    /// The most batches that wait.
    pub most_batches: usize,
    /// The most bytes of entries that wait. One batch is taken whatever it measures.
    pub most_bytes: usize,
    /// The most bytes of entries in one sync, so that no batch waits for the whole queue's.
    pub sync_bytes: usize,
    /// After this long without a batch the log is told to settle.
    pub settle_after: Duration,
    /// How often a log without room is asked again.
    pub retry_after: Duration,
}

impl Default for LogThreadSettings {
    fn default() -> Self {
        Self {
            most_batches: 4096,
            most_bytes: 64 << 20,
            sync_bytes: 8 << 20,
            settle_after: Duration::from_millis(100),
            retry_after: Duration::from_millis(100),
        }
    }
}

/// Why a batch was not taken.
#[derive(Debug, thiserror::Error)]
pub enum SubmitError {
    /// Too much waits already. The batch comes back; submit it again, before any other, after the next event.
    #[error("the log's queue is full")]
    Full(Vec<Write>),
    /// The thread has ended; an event has told why.
    #[error("the log has stopped")]
    Stopped,
}

#[derive(Debug)]
struct Waiting {
    id: WriteId,
    writes: Vec<Write>,
    bytes: usize,
    may_use_reserve: bool,
}

#[derive(Debug)]
struct Queue {
    waiting: VecDeque<Waiting>,
    bytes: usize,
    stopping: bool,
    stopped: bool,
    space: Space,
}

#[derive(Debug)]
struct Shared {
    queue: Mutex<Queue>,
    changed: Condvar,
    settings: LogThreadSettings,
    disk_time: LogTime,
}

/// Hands batches to the log's thread. Dropping it syncs what waits and ends the thread.
#[derive(Debug)]
pub struct LogHandle {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl LogHandle {
    /// Starts the thread. `tell` is called on it, and must not block: until it returns nothing is synced.
    pub fn start<L: Log, O: LogObserver>(
        log: L,
        settings: LogThreadSettings,
        observer: O,
        tell: impl FnMut(LogEvent) + Send + 'static,
    ) -> std::io::Result<Self> {
        // Whoever listens takes it that there is room until it hears otherwise.
        let space = Space::Enough;
        let queue = Queue { waiting: VecDeque::new(), bytes: 0, stopping: false, stopped: false, space };
        let shared = Arc::new(Shared {
            queue: Mutex::new(queue),
            changed: Condvar::new(),
            settings,
            disk_time: LogTime::default(),
        });
        let worker = Worker {
            log,
            observer,
            tell,
            shared: shared.clone(),
            batches: VecDeque::new(),
            reserved: 0,
            blocked: false,
            ahead: BTreeMap::new(),
            unsynced: None,
            settled: true,
        };
        let thread = std::thread::Builder::new().name("log".to_owned()).spawn(move || worker.run())?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// The time for which log writes have occupied the disk; see [`LogTime`].
    #[must_use]
    pub fn disk_time(&self) -> Duration {
        self.shared.disk_time.total()
    }

    /// Hands over a batch; ids rise. With `may_use_reserve` it goes through on a full disk, and so does every batch
    /// before it: for structural entries, truncations and tombstones.
    pub fn submit(&self, id: WriteId, writes: Vec<Write>, may_use_reserve: bool) -> Result<(), SubmitError> {
        let bytes = writes.iter().map(Write::weight).sum();
        let settings = &self.shared.settings;
        let mut queue = self.shared.queue.lock();
        if queue.stopped || queue.stopping {
            return Err(SubmitError::Stopped);
        }
        let over = queue.waiting.len() >= settings.most_batches || queue.bytes + bytes > settings.most_bytes;
        // A full log has to see all that waits: what would make room may be the last of it.
        if over && !queue.waiting.is_empty() && queue.space != Space::Full {
            return Err(SubmitError::Full(writes));
        }
        queue.bytes += bytes;
        queue.waiting.push_back(Waiting { id, writes, bytes, may_use_reserve });
        drop(queue);
        self.shared.changed.notify_one();
        Ok(())
    }

    /// How much room the log has.
    #[must_use]
    pub fn space(&self) -> Space {
        self.shared.queue.lock().space
    }

    /// Batches that wait, and bytes of entries in them.
    #[must_use]
    pub fn waiting(&self) -> (usize, usize) {
        let queue = self.shared.queue.lock();
        (queue.waiting.len(), queue.bytes)
    }

    /// Syncs what waits and ends the thread.
    pub fn stop(mut self) {
        self.join();
    }

    fn join(&mut self) {
        self.shared.queue.lock().stopping = true;
        self.shared.changed.notify_one();
        if let Some(thread) = self.thread.take() {
            // A panic on that thread has printed itself; the queue says that it has stopped.
            let _ = thread.join();
        }
    }
}

impl Drop for LogHandle {
    fn drop(&mut self) {
        self.join();
    }
}

/// Says that the thread has ended, however it ended.
struct StoppedOnDrop(Arc<Shared>);

impl Drop for StoppedOnDrop {
    fn drop(&mut self) {
        let mut queue = self.0.queue.lock();
        queue.stopped = true;
        queue.waiting.clear();
    }
}

/// What woke the thread.
enum Woken {
    Work,
    Quiet,
    Stop,
}

struct Worker<L, O, T> {
    log: L,
    observer: O,
    tell: T,
    shared: Arc<Shared>,
    /// Taken from the queue, not yet appended.
    batches: VecDeque<Waiting>,
    /// How many of those may use the reserve.
    reserved: usize,
    /// The log had no room for the first of them.
    blocked: bool,
    /// How far groups were truncated ahead of what waits.
    ahead: BTreeMap<GroupId, Slot>,
    /// The last batch that was appended, if it is not on disk yet.
    unsynced: Option<WriteId>,
    settled: bool,
}

impl<L: Log, O: LogObserver, T: FnMut(LogEvent)> Worker<L, O, T> {
    fn run(mut self) {
        let _stopped = StoppedOnDrop(self.shared.clone());
        if let Err(error) = self.serve() {
            (self.tell)(LogEvent::Failed(error));
        }
    }

    fn serve(&mut self) -> Result<(), LogError> {
        self.publish_space();
        loop {
            match self.wait() {
                Woken::Stop => return self.log.settle(),
                Woken::Quiet => {
                    if !self.settled {
                        self.log.settle()?;
                        self.settled = true;
                    }
                }
                Woken::Work => {
                    self.settled = false;
                    let (started, bytes) = (Instant::now(), self.batches.iter().map(|batch| batch.bytes).sum());
                    self.append()?;
                    self.sync()?;
                    self.shared.disk_time.add(bytes, started.elapsed());
                }
            }
            self.log.tidy()?;
            self.publish_space();
        }
    }

    /// Waits for batches and takes them, as many as one sync shall carry.
    fn wait(&mut self) -> Woken {
        let settings = self.shared.settings;
        let mut queue = self.shared.queue.lock();
        let mut bytes: usize = self.batches.iter().map(|batch| batch.bytes).sum();
        // Only another batch can bring room before that.
        if self.blocked && (queue.waiting.is_empty() || bytes >= settings.sync_bytes) {
            if queue.stopping {
                return Woken::Stop;
            }
            self.shared.changed.wait_for(&mut queue, settings.retry_after);
        }
        while queue.waiting.is_empty() && self.batches.is_empty() && !self.blocked {
            if queue.stopping {
                return Woken::Stop;
            }
            let patience = if queue.space != Space::Enough {
                settings.retry_after
            } else if self.settled {
                self.shared.changed.wait(&mut queue);
                continue;
            } else {
                settings.settle_after
            };
            if self.shared.changed.wait_for(&mut queue, patience).timed_out() {
                return Woken::Quiet;
            }
        }
        while bytes < settings.sync_bytes
            && let Some(batch) = queue.waiting.pop_front()
        {
            bytes += batch.bytes;
            queue.bytes -= batch.bytes;
            self.reserved += usize::from(batch.may_use_reserve);
            self.batches.push_back(batch);
        }
        Woken::Work
    }

    /// Appends what was taken, in order, as far as there is room.
    fn append(&mut self) -> Result<(), LogError> {
        let started = Instant::now();
        let mut appended = 0;
        self.blocked = false;
        if self.unsynced.is_some() {
            // The disk is full: more would only take memory.
            return Ok(());
        }
        while !self.batches.is_empty() {
            if !self.append_first()? {
                self.blocked = true;
                break;
            }
            if let Some(batch) = self.batches.pop_front() {
                self.unsynced = Some(batch.id);
                appended += 1;
                self.reserved -= usize::from(batch.may_use_reserve);
            }
        }
        if !self.blocked {
            self.ahead.clear();
        }
        self.observer.appended(appended, started.elapsed());
        Ok(())
    }

    /// Appends the first batch that was taken; false if there is no room for it.
    fn append_first(&mut self) -> Result<bool, LogError> {
        let Some(batch) = self.batches.front() else { return Ok(true) };
        if unless_full(self.log.append(&batch.writes))? {
            return Ok(true);
        }
        let has_freed = self.truncate_ahead()?;
        let Some(batch) = self.batches.front() else { return Ok(true) };
        if has_freed && unless_full(self.log.append(&batch.writes))? {
            return Ok(true);
        }
        // Order is part of the promise, so what stands before a batch with a right to the reserve shares it.
        Ok(self.reserved > 0 && unless_full(self.log.append_reserved(&batch.writes))?)
    }

    /// Writes truncations that wait, wherever they stand. Returns whether there were some that had not been written so.
    fn truncate_ahead(&mut self) -> Result<bool, LogError> {
        let mut found = {
            let queue = self.shared.queue.lock();
            truncations(self.batches.iter().chain(&queue.waiting).flat_map(|batch| &batch.writes))
        };
        found.retain(|group, through| self.ahead.get(group).is_none_or(|before| before < through));
        let writes: Vec<Write> =
            found.iter().map(|(group, through)| Write::Truncate { group: *group, through: *through }).collect();
        if writes.is_empty() || !unless_full(self.log.append_reserved(&writes))? {
            return Ok(false);
        }
        self.ahead.extend(found);
        unless_full(self.log.sync())
    }

    /// Syncs what was appended, and tells. It is tried again later if there is no room.
    fn sync(&mut self) -> Result<(), LogError> {
        let Some(id) = self.unsynced else { return Ok(()) };
        let started = Instant::now();
        match self.log.sync() {
            Ok(()) => {}
            Err(LogError::NoSpace | LogError::Passing(_)) => {
                self.blocked = true;
                return Ok(());
            }
            Err(error) => return Err(error),
        }
        self.unsynced = None;
        self.observer.synced(started.elapsed());
        (self.tell)(LogEvent::Synced(id));
        Ok(())
    }

    fn publish_space(&mut self) {
        let space = if self.blocked { Space::Full } else { self.log.space() };
        let before = std::mem::replace(&mut self.shared.queue.lock().space, space);
        if before != space {
            (self.tell)(LogEvent::Space(space));
        }
    }
}

/// Whether it was done; false if that has to wait until there is room, or a descriptor.
fn unless_full(result: Result<(), LogError>) -> Result<bool, LogError> {
    match result {
        Ok(()) => Ok(true),
        Err(LogError::NoSpace | LogError::Passing(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

/// How far groups are truncated by writes that wait, as far as that concerns the replicas that are in the log.
fn truncations<'a>(waiting: impl Iterator<Item = &'a Write>) -> BTreeMap<GroupId, Slot> {
    let (mut found, mut others) = (BTreeMap::new(), BTreeSet::new());
    for write in waiting {
        match write {
            Write::Create { replica, .. } | Write::Tombstone { replica, .. } => {
                others.insert(replica.group);
            }
            Write::Truncate { group, through } if !others.contains(group) => {
                let furthest = found.entry(*group).or_insert(*through);
                *furthest = (*furthest).max(*through);
            }
            Write::Truncate { .. }
            | Write::Node { .. }
            | Write::Peer { .. }
            | Write::Hard { .. }
            | Write::Accept { .. } => {}
        }
    }
    found
}

#[cfg(test)]
mod tests;
