//! The log thread, where a write becomes durable: it appends all queued batches and calls fsync once (group commit).
//!
//! ```text
//!   driver ── submit(id, writes) ──▶ bounded queue ──▶ append, append, …, fsync ──▶ Synced(id) ──▶ driver
//! ```
//!
//! `Worker::fsync` below is the durability point. It calls [`Log::sync`], which ends in the `fdatasync` of
//! `SegmentFile::fsync` in `log/directory.rs`. The driver passes the result to the core as `Input::Synced`.
//!
//! Submitting never blocks on the disk; a full queue returns an error. Batches of all groups that arrive during one
//! fsync share the next one.
//!
//! # A full log
//!
//! Batches wait in order until there is space. The log keeps a small reserve of disk space for truncations, which free
//! space. But the batches queued before a truncation may not fit in that reserve. Queued truncations are therefore
//! written ahead of all other batches, and again in their original position.
//!
//! The driver is not told about an early truncation. If the node crashes after one, the log contains the truncation but
//! not the writes that it overtook. The same state would result from crashing before those writes and truncating after
//! the restart. That is safe: a truncation covers only flushed entries, and no queued write was acknowledged.
//!
//! A truncation never overtakes a `Create` or `Tombstone` of its group, because it would then apply to a different
//! replica.

use super::log::{Log, LogError, Space};
use crate::host::resources::LogTime;
use parking_lot::{Condvar, Mutex};
use scatter_core::degradation::Timings;
use scatter_core::durable::Write;
use scatter_core::types::{GroupId, Slot, WriteId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// An event from the log thread.
#[derive(Debug)]
pub enum LogEvent {
    /// All batches up to and including this one are fsynced.
    Synced(WriteId),
    /// The free space level has changed. Below [`Space::Enough`], client writes must be rejected. Batches that were
    /// already submitted are kept until there is space.
    Space(Space),
    /// The log has failed and the process must exit. No further events follow.
    Failed(LogError),
}

/// Receives the log's latency measurements.
pub trait LogObserver: Send + 'static {
    /// Called when the thread wakes up, and before it waits again.
    fn set_busy(&self, _is_busy: bool) {}
    /// Called after a set of batches has been appended.
    fn appended(&self, _batches: usize, _elapsed: Duration) {}
    /// Called after each successful fsync.
    fn synced(&self, _elapsed: Duration) {}
}

impl LogObserver for () {}

/// The limits of the log thread.
#[derive(Clone, Copy, Debug)]
pub struct LogThreadSettings {
    /// The maximum number of queued batches.
    pub max_batches: usize,
    /// The maximum size of the queued entries in bytes. An empty queue accepts a batch of any size.
    pub max_bytes: usize,
    /// The maximum total size of the entries in one fsync. Without this limit, the first batch would not become durable
    /// until the whole queue was written.
    pub sync_bytes: usize,
    /// The idle time after which [`Log::on_idle`] is called.
    pub idle_after: Duration,
    /// The retry interval while the log is full.
    pub retry_after: Duration,
}

impl Default for LogThreadSettings {
    fn default() -> Self {
        Self {
            max_batches: 4096,
            max_bytes: 64 << 20,
            sync_bytes: 8 << 20,
            idle_after: Duration::from_millis(100),
            retry_after: Duration::from_millis(100),
        }
    }
}

/// The reason why a batch was not accepted.
#[derive(Debug, thiserror::Error)]
pub enum SubmitError {
    /// The queue is full. Resubmit the returned batch after the next event, before any other batch.
    #[error("the log's queue is full")]
    Full(Vec<Write>),
    /// The thread has exited, and has reported the reason in an event.
    #[error("the log has stopped")]
    Stopped,
}

#[derive(Debug)]
struct QueuedBatch {
    id: WriteId,
    writes: Vec<Write>,
    bytes: usize,
    may_use_reserve: bool,
}

#[derive(Debug)]
struct Queue {
    waiting: VecDeque<QueuedBatch>,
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
    writes: Mutex<Timings>,
    /// The log's position at the last reported fsync.
    position: AtomicU64,
}

/// A handle for submitting batches to the log thread. Dropping it fsyncs the queued batches and stops the thread.
#[derive(Debug)]
pub struct LogHandle {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl LogHandle {
    /// Starts the thread. `notify` runs on that thread and must not block, because blocking would delay the next fsync.
    pub fn start<L: Log, O: LogObserver>(
        log: L,
        settings: LogThreadSettings,
        observer: O,
        notify: impl FnMut(LogEvent) + Send + 'static,
    ) -> std::io::Result<Self> {
        // The driver assumes that there is enough space until it receives an event.
        let space = Space::Enough;
        let queue = Queue { waiting: VecDeque::new(), bytes: 0, stopping: false, stopped: false, space };
        let shared = Arc::new(Shared {
            queue: Mutex::new(queue),
            changed: Condvar::new(),
            settings,
            disk_time: LogTime::default(),
            writes: Mutex::default(),
            position: AtomicU64::new(log.position()),
        });
        let worker = Worker {
            log,
            observer,
            notify,
            shared: shared.clone(),
            batches: VecDeque::new(),
            reserved: 0,
            blocked: false,
            truncated_ahead: BTreeMap::new(),
            unsynced: None,
            is_idle: true,
        };
        let thread = std::thread::Builder::new().name("log".to_owned()).spawn(move || worker.run())?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Returns the time for which log writes have occupied the disk; see [`LogTime`].
    #[must_use]
    pub fn disk_time(&self) -> Duration {
        self.shared.disk_time.total()
    }

    /// Returns the number and total duration of the log writes, including their fsyncs.
    #[must_use]
    pub fn write_timings(&self) -> Timings {
        *self.shared.writes.lock()
    }

    /// Returns the log's [position](Log::position), which covers every batch reported as fsynced.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.shared.position.load(Ordering::Acquire)
    }

    /// Queues a batch. IDs must increase.
    ///
    /// With `may_use_reserve`, this batch and all earlier ones may use the space that the log reserves for when the
    /// disk is full. Set this flag for configuration entries, truncations and tombstones.
    pub fn submit(&self, id: WriteId, writes: Vec<Write>, may_use_reserve: bool) -> Result<(), SubmitError> {
        let bytes = writes.iter().map(Write::weight).sum();
        let settings = &self.shared.settings;
        let mut queue = self.shared.queue.lock();
        if queue.stopped || queue.stopping {
            return Err(SubmitError::Stopped);
        }
        let over = queue.waiting.len() >= settings.max_batches || queue.bytes + bytes > settings.max_bytes;
        // Ignore the queue limits while the log has no disk space. Enforcing the limits could reject the very
        // truncation that would free space.
        if over && !queue.waiting.is_empty() && queue.space != Space::Full {
            return Err(SubmitError::Full(writes));
        }
        queue.bytes += bytes;
        queue.waiting.push_back(QueuedBatch { id, writes, bytes, may_use_reserve });
        drop(queue);
        self.shared.changed.notify_one();
        Ok(())
    }

    /// Returns the log's free space level.
    #[must_use]
    pub fn space(&self) -> Space {
        self.shared.queue.lock().space
    }

    /// Returns the number of queued batches and the size of their entries.
    #[must_use]
    pub fn waiting(&self) -> (usize, usize) {
        let queue = self.shared.queue.lock();
        (queue.waiting.len(), queue.bytes)
    }

    /// Fsyncs the queued batches and stops the thread.
    pub fn stop(mut self) {
        self.join();
    }

    fn join(&mut self) {
        self.shared.queue.lock().stopping = true;
        self.shared.changed.notify_one();
        if let Some(thread) = self.thread.take() {
            // A panic on the log thread has already been printed and has marked the queue as stopped.
            let _ = thread.join();
        }
    }
}

impl Drop for LogHandle {
    fn drop(&mut self) {
        self.join();
    }
}

/// Marks the queue as stopped when the thread exits, even after a panic.
struct StoppedOnDrop(Arc<Shared>);

impl Drop for StoppedOnDrop {
    fn drop(&mut self) {
        let mut queue = self.0.queue.lock();
        queue.stopped = true;
        queue.waiting.clear();
    }
}

/// The reason why the thread woke up.
enum Wakeup {
    Work,
    Idle,
    Stop,
}

struct Worker<L, O, T> {
    log: L,
    observer: O,
    notify: T,
    shared: Arc<Shared>,
    /// The batches taken from the queue but not yet appended.
    batches: VecDeque<QueuedBatch>,
    /// The number of batches in `batches` that are allowed to use the space that the log reserves for when the disk is
    /// full.
    reserved: usize,
    /// True if the last append or fsync must be retried for lack of space.
    blocked: bool,
    /// For each group, the slot through which its log was truncated early. When the log is full, queued truncations are
    /// written ahead of the other queued batches, to free space.
    truncated_ahead: BTreeMap<GroupId, Slot>,
    /// The last appended batch, if it has not been fsynced yet.
    unsynced: Option<WriteId>,
    is_idle: bool,
}

impl<L: Log, O: LogObserver, T: FnMut(LogEvent)> Worker<L, O, T> {
    fn run(mut self) {
        let _stopped = StoppedOnDrop(self.shared.clone());
        if let Err(error) = self.serve() {
            (self.notify)(LogEvent::Failed(error));
        }
    }

    fn serve(&mut self) -> Result<(), LogError> {
        self.publish_space();
        loop {
            self.observer.set_busy(false);
            let wakeup = self.wait();
            self.observer.set_busy(true);
            match wakeup {
                Wakeup::Stop => return self.log.on_idle(),
                Wakeup::Idle => {
                    if !self.is_idle {
                        self.log.on_idle()?;
                        self.is_idle = true;
                    }
                }
                Wakeup::Work => {
                    self.is_idle = false;
                    let (started, bytes) = (Instant::now(), self.batches.iter().map(|batch| batch.bytes).sum());
                    self.append()?;
                    self.fsync()?;
                    let took = started.elapsed();
                    self.shared.disk_time.add(bytes, took);
                    self.shared.writes.lock().add(took);
                }
            }
            self.log.maintain()?;
            self.publish_space();
        }
    }

    /// Waits for batches and dequeues as many as fit in one fsync.
    fn wait(&mut self) -> Wakeup {
        let settings = self.shared.settings;
        let mut queue = self.shared.queue.lock();
        let mut bytes: usize = self.batches.iter().map(|batch| batch.bytes).sum();
        // The log is full, so wait before retrying. A new batch ends the wait early, because it may contain a
        // truncation.
        if self.blocked && (queue.waiting.is_empty() || bytes >= settings.sync_bytes) {
            if queue.stopping {
                return Wakeup::Stop;
            }
            self.shared.changed.wait_for(&mut queue, settings.retry_after);
        }
        while queue.waiting.is_empty() && self.batches.is_empty() && !self.blocked {
            if queue.stopping {
                return Wakeup::Stop;
            }
            let timeout = if queue.space != Space::Enough {
                settings.retry_after
            } else if self.is_idle {
                self.shared.changed.wait(&mut queue);
                continue;
            } else {
                settings.idle_after
            };
            if self.shared.changed.wait_for(&mut queue, timeout).timed_out() {
                return Wakeup::Idle;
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
        Wakeup::Work
    }

    /// Appends the dequeued batches in order, until the log is full.
    fn append(&mut self) -> Result<(), LogError> {
        let started = Instant::now();
        let mut appended = 0;
        self.blocked = false;
        if self.unsynced.is_some() {
            // The previous batches could not be written because the disk is full. Further batches would only pile up in
            // the log's write buffer.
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
            self.truncated_ahead.clear();
        }
        self.observer.appended(appended, started.elapsed());
        Ok(())
    }

    /// Appends the first dequeued batch. Returns false if there is no space for it.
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
        // If any dequeued batch may use the log's reserved disk space, let this batch use that space too. Batches are
        // written in order, so this batch would otherwise block the one that is entitled to the reserve.
        Ok(self.reserved > 0 && unless_full(self.log.append_reserved(&batch.writes))?)
    }

    /// Writes the queued truncations ahead of the batches that precede them, to free space in a full log. Returns true
    /// if any new truncation became durable.
    fn truncate_ahead(&mut self) -> Result<bool, LogError> {
        let mut found = {
            let queue = self.shared.queue.lock();
            truncations(self.batches.iter().chain(&queue.waiting).flat_map(|batch| &batch.writes))
        };
        found.retain(|group, through| self.truncated_ahead.get(group).is_none_or(|before| before < through));
        let writes: Vec<Write> =
            found.iter().map(|(group, through)| Write::Truncate { group: *group, through: *through }).collect();
        if writes.is_empty() || !unless_full(self.log.append_reserved(&writes))? {
            return Ok(false);
        }
        self.truncated_ahead.extend(found);
        unless_full(self.log.sync())
    }

    /// Makes all appended batches durable with one fsync, and then reports [`LogEvent::Synced`].
    ///
    /// A failed fsync of a segment ends the process, because the kernel may have discarded the unwritten data. The log
    /// never reports that failure as `NoSpace` or `Transient`. These two errors come from writing the buffered records
    /// before the fsync, or from updating the mark file after the fsync. Both steps can safely be repeated from memory.
    /// After either error, the batches therefore stay unacknowledged and a later call retries.
    fn fsync(&mut self) -> Result<(), LogError> {
        let Some(id) = self.unsynced else { return Ok(()) };
        let started = Instant::now();
        match self.log.sync() {
            Ok(()) => {}
            Err(LogError::NoSpace | LogError::Transient(_)) => {
                self.blocked = true;
                return Ok(());
            }
            Err(error) => return Err(error),
        }
        self.unsynced = None;
        self.observer.synced(started.elapsed());
        self.shared.position.store(self.log.position(), Ordering::Release);
        (self.notify)(LogEvent::Synced(id));
        Ok(())
    }

    fn publish_space(&mut self) {
        let space = if self.blocked { Space::Full } else { self.log.space() };
        let before = std::mem::replace(&mut self.shared.queue.lock().space, space);
        if before != space {
            (self.notify)(LogEvent::Space(space));
        }
    }
}

/// Returns true on success, and false if the operation must wait for disk space or a file descriptor.
fn unless_full(result: Result<(), LogError>) -> Result<bool, LogError> {
    match result {
        Ok(()) => Ok(true),
        Err(LogError::NoSpace | LogError::Transient(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns the highest slot through which the queued writes truncate each group. A truncation queued after a `Create`
/// or `Tombstone` of its group is ignored, because it applies to a replica that is not in the log yet.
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
            | Write::Votes { .. }
            | Write::HardState { .. }
            | Write::Accept { .. } => {}
        }
    }
    found
}

#[cfg(test)]
mod tests;
