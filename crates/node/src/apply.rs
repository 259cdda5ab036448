//! The apply thread: applies decided entries to the data store, replies to waiting clients and installs snapshots.
//!
//! Jobs run in the order in which the core emitted them. Only the counting of a group's keys may be deferred. A decided
//! entry cannot be rejected, so a write to a full or failing store is retried until it succeeds. Reads queued behind
//! that write are blocked meanwhile. To avoid this, the node starts rejecting client writes while the disk still has
//! space for all unapplied entries.

mod backfills;
mod checks;
mod cuts;
mod disk_space;
mod flusher;
mod long_polls;
mod lookahead;
mod publish;
mod replies;
mod snapshot_reader;
mod store_format;
mod transactions;
mod usage;
mod watches;

pub use cuts::ViewRequest;
pub use flusher::start_flusher;
pub use long_polls::{LongPollJob, LongPollWaiter};
pub use transactions::TxnJob;
pub use usage::UsageJob;
pub use watches::WatchJob;

use crate::driver::events::{Event, Inbox, Waiter};
use crate::serving::{PendingOperation, ReplicaStats, ServingState};
use crate::storage::rocks::{RocksStore, RocksView};
use crate::threads::thread_pool::ThreadPool;
use crate::threads::watchdog::Progress;
use backfills::Backfills;
use disk_space::Compaction;
use lookahead::Lookahead;
use scatter_core::Input;
use scatter_core::applier::{Applier, ApplyOutput};
use scatter_core::effects::{ApplierTask, Apply};
use scatter_core::entry::{DiskSpace, Entry, EntryKind};
use scatter_core::group::read_gate::ReadGate;
use scatter_core::group::read_set;
use scatter_core::ring::Key;
use scatter_core::serving::Services;
use scatter_core::store::{Store as _, StoreError};
use scatter_core::txn::Call;
use scatter_core::types::{GroupId, RangeVersion, RequestId, Slot};
use scatter_core::watch::WatchLimits;
use scatter_wire::{Refusal, ReplyBody};
use smallvec::SmallVec;
use snapshot_reader::SnapshotReader;
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::UnboundedSender;
use transactions::Parked;
use usage::UsageThreads;
use watches::PollSender;

/// The delay before a failed store operation is retried.
const STORE_RETRY_DELAY: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 100 });

/// How long clients wait for the outcomes of decided writes that do not fit into the store.
const FULL_STORE_WAIT: Duration = Duration::from_secs(1);

/// The number of attempts to store a snapshot chunk before the snapshot is abandoned.
const MAX_CHUNK_ATTEMPTS: u32 = 10;

/// The maximum size of the entries in one store batch. A larger entry gets its own batch.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// The longest pause between two slices of a recount.
const MAX_COUNT_PAUSE: Duration = Duration::from_millis(50);

/// A unit of work for the apply thread.
pub enum Job {
    /// Applies the decided entries of several groups and replies to their waiters.
    Apply(Vec<Apply>, Vec<(RequestId, GroupId, Waiter)>),
    /// Executes an instruction from the core on a state machine.
    Instruction(ApplierTask),
    /// Reports a slice of the recount with this ID, after the `count` thread has read it.
    Counted(GroupId, u64),
    /// Serves a read that has passed ReadIndex confirmation. The `ReadGate` identifies the replica that confirmed the
    /// read, in case that replica has since been removed and re-added.
    Read(GroupId, Arc<ReadGate>, Key, Waiter),
    /// Registers or cancels long polls.
    LongPoll(Box<LongPollJob>),
    /// Queues a request for locked keys, or reports results to the resolver.
    Txn(Box<TxnJob>),
    /// Looks up the view of a cut.
    CutView(Box<ViewRequest>),
    /// Runs the watch server.
    Watch(Box<WatchJob>),
    /// Measures a prefix.
    Usage(Box<UsageJob>),
    /// Ends a group's long polls and lock waits, because this node is no longer its leader.
    Deposed(GroupId),
    /// Attaches each new replica's `ReadGate` to its state machine. The gate tells other threads whether they may
    /// read from the replica.
    Attach(Vec<(GroupId, Arc<ReadGate>)>),
    /// Resumes the snapshot chunks that were waiting for an SST ingestion to finish.
    Ingested,
    /// Quarantines the replicas whose data the store has found damaged.
    Damaged,
    /// Requests each group's applied slot. A flush of the data store that starts after the reply makes the state up to
    /// these slots durable.
    AppliedSlots(Sender<Vec<(GroupId, Slot)>>),
}

/// A handle for submitting jobs to the apply thread.
#[derive(Clone)]
pub struct ApplyHandle {
    jobs: Sender<(Instant, Job)>,
    serving: Arc<ServingState>,
    /// The size of the queued entries; see [`backlog_bytes`].
    unapplied: Arc<AtomicUsize>,
    /// The size in bytes of the stalled entries. Their group is taking over a range from a neighbouring group, and
    /// cannot apply them until the range's data arrives.
    stalled_bytes: Arc<AtomicUsize>,
    backfills: Arc<Backfills>,
}

impl ApplyHandle {
    /// Queues a job. The queue is unbounded, because decided entries cannot be rejected. To limit its growth, the
    /// caller must reject new client writes while [`Self::lags`] returns true.
    pub fn push(&self, job: Job) {
        self.serving.counts.on_job();
        if let Job::Apply(applies, _) = &job {
            self.unapplied.fetch_add(backlog_bytes(applies), Ordering::Relaxed);
        }
        // The send cannot fail, because the apply thread runs until the process exits.
        let _ = self.jobs.send((Instant::now(), job));
    }

    /// Returns the size of the queued entries, as used by [`Self::lags`]. Entries for which local clients are waiting
    /// count at a quarter of their size.
    #[must_use]
    pub fn unapplied_bytes(&self) -> usize {
        self.unapplied.load(Ordering::Relaxed)
    }

    /// Returns true if more than `limit` bytes are queued. Pass the result of the previous call as `lagged`. If
    /// `lagged` is true, the threshold is only half of `limit` (hysteresis).
    #[must_use]
    pub fn lags(&self, limit: usize, lagged: bool) -> bool {
        exceeds_limit(&self.unapplied, limit, lagged)
    }

    /// Like [`Self::lags`], but counts the entries that cannot be applied until the data of a range transfer arrives
    /// from a neighbouring group.
    #[must_use]
    pub fn is_congested(&self, limit: usize, was: bool) -> bool {
        exceeds_limit(&self.stalled_bytes, limit, was)
    }
}

fn exceeds_limit(bytes: &AtomicUsize, limit: usize, was: bool) -> bool {
    bytes.load(Ordering::Relaxed) > if was { limit / 2 } else { limit }
}

/// Returns the weighted size of `applies` for [`ApplyHandle::lags`].
///
/// Entries for which local clients are waiting count at a quarter of their size, because a waiting client already
/// limits its own request rate. These entries cannot be ignored entirely, because clients that time out add retries to
/// the backlog.
fn backlog_bytes(applies: &[Apply]) -> usize {
    let counted = |apply: &Apply| weight(&apply.entries) / if apply.waiting.is_empty() { 1 } else { 4 };
    applies.iter().map(counted).sum()
}

fn weight(entries: &[(Slot, Entry)]) -> usize {
    entries.iter().map(|(_, entry)| entry.weight()).sum()
}

/// Splits decided entries into batches of bounded size. Applying a whole backlog in one batch, such as after a restart,
/// would copy it in memory several times.
fn split_into_batches(apply: &Apply) -> SmallVec<Cow<'_, Apply>, 1> {
    if weight(&apply.entries) <= MAX_BATCH_BYTES {
        return SmallVec::from([Cow::Borrowed(apply)]);
    }
    let mut runs = SmallVec::new();
    let (mut entries, mut waiting) = (&apply.entries[..], apply.waiting.iter().peekable());
    while let Some((first, rest)) = entries.split_first() {
        let mut bytes = first.1.weight();
        let more = rest.iter().take_while(|(_, entry)| {
            bytes += entry.weight();
            bytes <= MAX_BATCH_BYTES
        });
        let (run, rest) = entries.split_at(1 + more.count());
        let last = run.last().map_or(first.0, |(slot, _)| *slot);
        let waiting = std::iter::from_fn(|| waiting.next_if(|(slot, _)| *slot <= last)).cloned().collect();
        runs.push(Cow::Owned(Apply { group: apply.group, entries: run.to_vec(), waiting }));
        entries = rest;
    }
    runs
}

/// Starts the apply thread and the rate-limited snapshot reader thread.
pub fn start(
    applier: Applier<RocksStore>,
    store: RocksStore,
    serving: Arc<ServingState>,
    inbox: Arc<Inbox>,
    resolver_calls: UnboundedSender<Vec<Call>>,
    snapshot_bytes_per_second: u64,
    watch_limits: WatchLimits,
) -> std::io::Result<(ApplyHandle, JoinHandle<()>)> {
    let ((jobs, work), events) = (channel(), inbox.clone());
    let mut worker = Worker::new(
        applier,
        store.clone(),
        serving.clone(),
        inbox,
        resolver_calls,
        snapshot_bytes_per_second,
        watch_limits,
    )?;
    let handle = ApplyHandle {
        jobs,
        serving,
        unapplied: worker.unapplied.clone(),
        stalled_bytes: worker.stalled_bytes.clone(),
        backfills: worker.backfills.clone(),
    };
    worker.handle = Some(handle.clone());
    let loaded = handle.clone();
    store.on_ingested(move || loaded.push(Job::Ingested));
    let damaged = handle.clone();
    std::thread::Builder::new().name("damage".to_owned()).spawn(move || {
        let mut known = 0;
        loop {
            store.await_damage();
            if let Some(error) = store.fatal_error() {
                return events.push(Event::Fatal(fatal_store_message(&error)));
            }
            damaged.push(Job::Damaged);
            // After a crash, a sole voter could not replay the entries that have read the lost records.
            let lost = store.lost_spans().len();
            if lost > known && store.flush().is_ok() {
                known = lost;
            }
        }
    })?;
    worker.begin_quarantine("the verdict precedes the node's restart");
    worker.review_quarantines();
    worker.answer_polls();
    worker.check_disk_space();
    let thread = std::thread::Builder::new().name("apply".to_owned()).spawn(move || worker.run(&work))?;
    Ok((handle, thread))
}

/// The results of one job, to be sent to the driver.
#[derive(Default)]
struct JobResults {
    inputs: Vec<Input>,
    /// True if the results need not wake the driver.
    quiet: bool,
}

struct Worker {
    applier: Applier<RocksStore>,
    store: RocksStore,
    serving: Arc<ServingState>,
    inbox: Arc<Inbox>,
    snapshot_reader: SnapshotReader,
    count_thread: ThreadPool,
    usage_threads: UsageThreads,
    lookahead: Lookahead,
    /// The handle of this worker, once it has a thread.
    handle: Option<ApplyHandle>,
    stats: BTreeMap<GroupId, Arc<ReplicaStats>>,
    /// Each group's pending operation, with the group's range version when the operation began.
    pending_operations: BTreeMap<GroupId, (PendingOperation, RangeVersion)>,
    /// The group and waiter of each command that was passed to the applier.
    waiters: HashMap<RequestId, (GroupId, Waiter)>,
    services: Services<Parked, LongPollWaiter, PollSender, RocksView>,
    /// The channel to [`crate::requests::resolver_calls`].
    resolver_calls: UnboundedSender<Vec<Call>>,
    /// The size of the queued entries; see [`backlog_bytes`].
    unapplied: Arc<AtomicUsize>,
    /// The size in bytes of the stalled entries. Their group is taking over a range from a neighbouring group, and
    /// cannot apply them until the range's data arrives.
    stalled_bytes: Arc<AtomicUsize>,
    progress: Arc<Progress>,
    backfills: Arc<Backfills>,
    failing: bool,
    /// The disk space level last reported to the driver.
    reported_space: DiskSpace,
    /// True if disk space has become low or cuts were dropped, and no compaction has started since.
    has_uncompacted_deletes: bool,
    /// The size of the keys and values that were deleted on a low disk since the last manual compaction began.
    deleted_bytes: u64,
    compacting: Option<Compaction>,
    /// The time of the next check of free disk space.
    next_space_check: Instant,
}

impl Worker {
    fn new(
        mut applier: Applier<RocksStore>,
        store: RocksStore,
        serving: Arc<ServingState>,
        inbox: Arc<Inbox>,
        resolver_calls: UnboundedSender<Vec<Call>>,
        snapshot_bytes_per_second: u64,
        watch_limits: WatchLimits,
    ) -> std::io::Result<Self> {
        Ok(Self {
            snapshot_reader: SnapshotReader::start(&serving, inbox.clone(), snapshot_bytes_per_second)?,
            count_thread: ThreadPool::new("count", 1)?,
            usage_threads: UsageThreads::start()?,
            lookahead: Lookahead::default(),
            progress: serving.watchdog.apply.clone(),
            handle: None,
            services: Services::new(&mut applier, watch_limits, crate::host::clock::instant()),
            resolver_calls,
            applier,
            store,
            serving,
            inbox,
            stats: BTreeMap::new(),
            pending_operations: BTreeMap::new(),
            waiters: HashMap::new(),
            unapplied: Arc::default(),
            stalled_bytes: Arc::default(),
            backfills: Arc::default(),
            failing: false,
            reported_space: DiskSpace::Enough,
            has_uncompacted_deletes: false,
            deleted_bytes: 0,
            compacting: None,
            next_space_check: Instant::now(),
        })
    }

    fn run(mut self, work: &Receiver<(Instant, Job)>) {
        loop {
            let next_timer = self.run_timers();
            let is_low = self.reported_space < DiskSpace::Enough;
            let pauses = [next_timer, self.maintain_cuts(), is_low.then_some(STORE_RETRY_DELAY)];
            let pause = pauses.into_iter().flatten().min();
            self.progress.idle();
            let (since, job) = if let Some(job) = self.lookahead.pop() {
                job
            } else if let Some(pause) = pause {
                match work.recv_timeout(pause) {
                    Ok(job) => job,
                    Err(RecvTimeoutError::Timeout) => {
                        self.progress.begin_step();
                        if is_low {
                            self.check_disk_space();
                        }
                        continue;
                    }
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            } else {
                match work.recv() {
                    Ok(job) => job,
                    Err(_) => return,
                }
            };
            self.serving.counts.on_job_taken();
            self.progress.begin_step();
            match job {
                Job::Apply(applies, waiters) => {
                    let begun = Instant::now();
                    if self.store.is_cold() {
                        self.lookahead.fill(work);
                    }
                    self.apply_all(&applies, waiters, since);
                    self.unapplied.fetch_sub(backlog_bytes(&applies), Ordering::Relaxed);
                    self.store.pause_after(begun.elapsed());
                }
                // A newer recount has replaced this one. If both reported, they would keep cancelling each other.
                Job::Instruction(ApplierTask::Count { group, count: count @ 1.. }) | Job::Counted(group, count)
                    if self.applier.running_count(group).is_some_and(|running| running != count) => {}
                Job::Instruction(ApplierTask::Count { group, count }) => self.count_slice(group, count),
                Job::Instruction(order) => self.execute(&order),
                Job::Counted(group, count) => self.execute(&ApplierTask::Count { group, count }),
                Job::Read(.., waiter) if waiter.is_expired() => waiter.answer(self.serving.drop_expired()),
                Job::Read(group, gate, key, waiter) => self.read(group, &gate, &key, waiter),
                Job::LongPoll(job) => self.handle_long_poll(*job),
                Job::Txn(job) => self.handle_txn_job(*job),
                Job::CutView(request) => {
                    drop(request.reply.send(self.applier.cut_view(request.scope.as_ref(), &request.cursor)))
                }
                Job::Watch(job) => self.handle_watch_job(*job),
                Job::Usage(job) => self.handle_usage_job(*job),
                Job::Deposed(group) => self.on_deposed(group),
                Job::Attach(gates) => {
                    let groups = gates.iter().map(|(group, _)| *group).collect();
                    gates.into_iter().for_each(|(group, gate)| self.applier.attach(group, gate));
                    self.publish_groups(groups);
                }
                Job::Ingested => self.store_deferred(),
                Job::Damaged => self.review_quarantines(),
                Job::AppliedSlots(answer) => drop(answer.send(self.applier.applied_slots())),
            }
            // Disk space is normally checked after a write or when the thread is idle. Check it here too, in case
            // read-only jobs keep the thread busy.
            if is_low && self.next_space_check <= Instant::now() {
                self.check_disk_space();
            }
            // Update `stalled_bytes` after every kind of job. Installing a snapshot or destroying a replica can also
            // release entries that were waiting for the data of a range transfer.
            self.stalled_bytes.store(self.applier.stalled_bytes(), Ordering::Relaxed);
        }
    }

    /// Runs the services' timers that are due, and returns the time until the next one.
    fn run_timers(&mut self) -> Option<Duration> {
        let (due, now) = (self.services.deadline()?, crate::host::clock::instant());
        if due > now {
            return Some(due.since(now));
        }
        self.take_pages();
        self.services.tick(&mut self.applier, |applier, group| leads(&self.serving, applier, group), now);
        self.serving.counts.transactions.set_backlog(self.services.resolver.backlog());
        self.flush_services();
        self.services.deadline().map(|due| due.since(now))
    }

    fn on_deposed(&mut self, group: GroupId) {
        self.services.on_deposed(&mut self.applier, group, crate::host::clock::instant());
        self.flush_services();
    }

    /// Sends the replies and calls of all services.
    fn flush_services(&mut self) {
        self.wake_long_polls();
        self.answer_polls();
        self.dispatch_transactions();
    }

    /// Counts the next slice of a group's keys. The first slice pins a view of the store. The others read that view on
    /// the `count` thread, so that they do not delay client writes.
    fn count_slice(&mut self, group: GroupId, count: u64) {
        let Some((read, handle)) = self.applier.count_ahead(group, count).zip(self.handle.clone()) else {
            return self.execute(&ApplierTask::Count { group, count });
        };
        self.count_thread.spawn(move || {
            crate::threads::priority::lower_thread_priority();
            let begun = Instant::now();
            read();
            // A low priority saves no CPU quota, so also limit the thread's share of the time.
            std::thread::sleep((begun.elapsed() * 3).min(MAX_COUNT_PAUSE));
            handle.push(Job::Counted(group, count));
        });
    }

    fn execute(&mut self, order: &ApplierTask) {
        if let Some(reading) = self.applier.prepare_chunk_read(order, crate::host::clock::instant()) {
            return self.snapshot_reader.read(reading);
        }
        if let Some(rejection) = self.defer_rebuild(order) {
            return self.finish(rejection);
        }
        let store = self.store.clone();
        let attempt = |applier: &mut Applier<RocksStore>| {
            store_format::prepare_for_task(&store, order)?;
            applier.execute(order, crate::host::clock::instant())
        };
        let done = match order {
            ApplierTask::StoreSnapshot { replica, snapshot, .. } => {
                self.store_chunk((replica.group, *snapshot), attempt)
            }
            _ => self.retry_until_done(attempt),
        };
        self.serving.counts.on_instruction(order, &done);
        self.finish_incoming(done);
        if let ApplierTask::Destroy { replica } = order {
            self.fail_orphaned_waiters(replica.group);
        }
    }

    /// Handles the result of executing a state machine instruction or storing a snapshot chunk. Either action can also
    /// remove other groups' state machines, in which case the requests waiting on those groups fail.
    fn finish_incoming(&mut self, done: ApplyOutput) {
        let refused = |input: &Input| matches!(input, Input::SnapshotStored { cursor: None, .. });
        if done.inputs.iter().any(refused) {
            // The snapshot was rejected. Report the current disk space level before reporting the rejection, because
            // the core uses that level to choose when to retry the snapshot.
            self.check_disk_space();
        }
        *self.serving.copies.lock() = self.applier.copies().collect();
        let moved = done.moved.clone();
        self.finish(done);
        moved.into_iter().for_each(|group| self.fail_orphaned_waiters(group));
    }

    /// Stores a snapshot chunk. Abandons the snapshot if the store keeps rejecting the chunk.
    fn store_chunk(
        &mut self,
        (group, snapshot): (GroupId, u64),
        mut attempt: impl FnMut(&mut Applier<RocksStore>) -> Result<ApplyOutput, StoreError>,
    ) -> ApplyOutput {
        let mut failures = 0;
        self.retry_until_done(|applier| {
            attempt(applier).or_else(|error| {
                failures += 1;
                // Do not retry on a full disk: the retries would fail too, and would block all local groups.
                let is_permanent = matches!(error, StoreError::NoSpace)
                    || failures >= MAX_CHUNK_ATTEMPTS && !matches!(error, StoreError::Corrupt(_));
                let abandoned = if is_permanent { applier.abandon_snapshot(group, snapshot) } else { None };
                if abandoned.is_some() {
                    tracing::warn!(%error, %group, "abandoned an incoming snapshot: the data store rejected it");
                }
                abandoned.ok_or(error)
            })
        })
    }

    /// Stores the snapshot chunks that were waiting for the ingestion of earlier chunks.
    fn store_deferred(&mut self) {
        while let Some(piece) = self.applier.next_deferred() {
            let done = self.store_chunk(piece, Applier::store_deferred);
            self.serving.counts.on_snapshot_stored(&done);
            self.finish_incoming(done);
        }
    }

    /// Retries `attempt` until it succeeds. After a fatal store error, notifies the driver and never returns.
    fn retry_until_done(
        &mut self,
        mut attempt: impl FnMut(&mut Applier<RocksStore>) -> Result<ApplyOutput, StoreError>,
    ) -> ApplyOutput {
        self.progress.begin_step();
        let mut full_since = None;
        loop {
            match attempt(&mut self.applier) {
                Ok(done) => {
                    let recovered = std::mem::take(&mut self.failing);
                    if recovered {
                        tracing::info!("the data store accepts writes again");
                    }
                    if recovered || self.next_space_check <= Instant::now() {
                        self.check_disk_space();
                    }
                    return done;
                }
                Err(StoreError::Corrupt(what)) if self.store.fatal_error().is_none() && self.applier.halt_failed() => {
                    tracing::error!(what, "a replica has a corrupt record, and applies no further entries");
                    self.handle.iter().for_each(|handle| handle.push(Job::Damaged));
                }
                Err(StoreError::Corrupt(what)) => {
                    self.store.mark_corrupt(&what);
                    self.inbox.push(Event::Fatal(format!("the data store is corrupt: {what}")));
                    // Stop applying: later results could not be trusted.
                    loop {
                        std::thread::park();
                    }
                }
                Err(_) if let Some(error) = self.store.fatal_error() => {
                    self.inbox.push(Event::Fatal(fatal_store_message(&error)));
                    // Wait for process exit. Only a restart can reopen the store.
                    loop {
                        std::thread::park();
                    }
                }
                Err(error) => {
                    if !std::mem::replace(&mut self.failing, true) {
                        tracing::error!(%error, "cannot write to the data store; retrying");
                    }
                    self.check_disk_space();
                    if error == StoreError::NoSpace
                        && full_since.get_or_insert_with(Instant::now).elapsed() >= FULL_STORE_WAIT
                    {
                        // The clients' retries are rejected, which tells them the cause.
                        self.waiters.drain().for_each(|(_, (_, waiter))| waiter.answer(refused(Refusal::Unknown)));
                    }
                    std::thread::park_timeout(STORE_RETRY_DELAY);
                }
            }
        }
    }

    /// Applies the entries decided in one event loop iteration, group by group, and reports the results together.
    fn apply_all(&mut self, applies: &[Apply], waiters: Vec<(RequestId, GroupId, Waiter)>, since: Instant) {
        self.waiters.extend(waiters.into_iter().map(|(request, group, waiter)| (request, (group, waiter))));
        // The driver is woken for internal entries, because a group operation may wait for them.
        let mut entries = applies.iter().flat_map(|apply| &apply.entries);
        let quiet = entries.all(|(_, entry)| matches!(entry.kind, EntryKind::Commands | EntryKind::Expire));
        let mut results = JobResults { quiet, ..JobResults::default() };
        let batches = |(index, apply)| split_into_batches(apply).into_iter().map(move |batch| (index, batch));
        for (index, run) in applies.iter().enumerate().flat_map(batches) {
            let begun = Instant::now();
            let stored = self.stored_bytes(run.group);
            let done = self.apply_batch(&run, &applies[index + 1..]);
            self.count_deleted(&run, stored);
            if let Some(stats) = self.stats.get(&run.group) {
                run.entries.iter().for_each(|(_, entry)| stats.on_applied(entry));
                // A range change or a recount changes the counter, but not the data.
                if let Some(([before, _], [after, _])) = stored.zip(self.stored_bytes(run.group))
                    && run
                        .entries
                        .iter()
                        .all(|(_, entry)| matches!(entry.kind, EntryKind::Commands | EntryKind::Expire))
                {
                    stats.on_grown(after.wrapping_sub(before).cast_signed());
                }
            }
            self.apply_done(run.group, done, &mut results);
            self.serving.counts.on_applied(run.entries.len(), begun - since, begun.elapsed());
        }
        self.notify_driver(results);
    }

    /// Applies one batch. If its keys were not prefetched, those of the batches in `rest` probably were not either.
    fn apply_batch(&mut self, batch: &Apply, rest: &[Apply]) -> ApplyOutput {
        let (store, serving, mut has_missed) = (self.store.clone(), self.serving.clone(), false);
        let done = self.retry_until_done(|applier| {
            store_format::prepare_for_entries(&store, batch)?;
            let (serving, group, entries) = (serving.clone(), batch.group, batch.entries.clone());
            let plan = move || {
                let entries = entries.iter().map(|(_, entry)| entry);
                serving.group(group).map(|replica| read_set(&replica.tablets, entries)).unwrap_or_default()
            };
            let (result, used_plan) = store.with_read_set(plan, || applier.apply(batch));
            has_missed |= used_plan;
            result
        });
        if has_missed {
            self.prefetch_backlog(rest);
        }
        done
    }

    fn apply_done(&mut self, group: GroupId, done: ApplyOutput, results: &mut JobResults) {
        let merged = done.inputs.iter().filter_map(|input| match input {
            Input::Merged { source, .. } => Some(source.group),
            _ => None,
        });
        // Applying one group's entry can also remove the state machines of other local groups.
        let ended: SmallVec<GroupId, 2> = merged.chain([group]).chain(done.moved.iter().copied()).collect();
        self.publish_results(done, results);
        ended.into_iter().for_each(|group| self.fail_orphaned_waiters(group));
    }

    /// Publishes the result of a job and reports it to the driver.
    fn finish(&mut self, done: ApplyOutput) {
        let mut results = JobResults { quiet: true, ..JobResults::default() };
        self.publish_results(done, &mut results);
        self.notify_driver(results);
    }

    fn notify_driver(&self, results: JobResults) {
        let events = results.inputs.into_iter().map(Event::Input);
        if results.quiet { self.inbox.extend_quietly(events) } else { self.inbox.extend(events) }
    }

    /// Returns true if `gate` belongs to the group's current replica. A replica that was removed and re-added since a
    /// read was confirmed may hold older data.
    fn is_same_replica(&self, group: GroupId, gate: &Arc<ReadGate>) -> bool {
        self.applier.read_gate(group).is_some_and(|current| Arc::ptr_eq(current, gate))
            && !self.applier.is_quarantined(group)
    }

    fn leads(&self, group: GroupId) -> bool {
        leads(&self.serving, &self.applier, group)
    }
}

fn leads(serving: &ServingState, applier: &Applier<RocksStore>, group: GroupId) -> bool {
    applier.machine(group).is_some_and(|machine| serving.leads(machine.name().node, group))
        && !applier.is_quarantined(group)
}

/// Returns the exit message for a fatal store error.
fn fatal_store_message(error: &StoreError) -> String {
    format!("the data store cannot accept writes until it is reopened: {error}")
}

fn refused(refusal: Refusal) -> ReplyBody {
    ReplyBody::refused(refusal)
}

#[cfg(test)]
mod tests;
