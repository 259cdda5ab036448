//! The apply thread: applies decided entries to the data store, replies to waiting clients and installs snapshots.
//!
//! Jobs run in the order in which the core emitted them, except for the later slices of a key count. A decided entry
//! cannot be rejected, so a write to a full or failing store is retried until it succeeds. Reads queued behind that
//! write are blocked meanwhile. To avoid this, the node starts rejecting client writes while the disk still has space
//! for all unapplied entries.

mod progress;
mod reader;
mod slices;
mod waits;

pub use waits::{Asker, WaitJob};

use crate::events::{Event, Inbox, Waiter};
use crate::serving::{Figures, Held, Served, Serving, Table};
use crate::storage::rocks::RocksStore;
use progress::Progress;
use reader::Reader;
use scatter_core::Input;
use scatter_core::applier::{Answered, Done, Stage};
use scatter_core::command::Outcome;
use scatter_core::effects::{Apply, MachineOrder};
use scatter_core::entry::{Entry, Room};
use scatter_core::group::Descriptor;
use scatter_core::group::read_gate::ReadGate;
use scatter_core::input::MachineReport;
use scatter_core::ops::Pending;
use scatter_core::ring::Key;
use scatter_core::store::{Store, StoreError};
use scatter_core::types::{GroupId, RangeVersion, RequestId, Slot, Version};
use scatter_core::wait::Waits;
use scatter_wire::{ReadSource, Refusal, ReplyBody};
use slices::Slices;
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The delay before a failed store operation is retried.
const STORE_PAUSE: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 100 });

/// The number of attempts to store a snapshot chunk before the snapshot is abandoned.
const PIECE_ATTEMPTS: u32 = 10;

/// The interval between checks of free disk space. Far less than the required free space can be written in one
/// interval.
const SPACE_EVERY: Duration = Duration::from_millis(20);

/// The maximum size of the entries in one store batch. A larger entry gets its own batch.
const RUN_BYTES: usize = 4 << 20;

/// The interval between manual compactions while disk space is low. The retry interval applies if nothing was deleted
/// since the last compaction.
const COMPACT_EVERY: Duration = Duration::from_secs(2);
const COMPACT_AGAIN: Duration = Duration::from_secs(30);

/// A unit of work for the apply thread.
pub enum Job {
    /// Applies the decided entries of several groups and replies to their waiters.
    Apply(Vec<Apply>, Vec<(RequestId, GroupId, Waiter)>),
    /// Executes an instruction from the core on a state machine.
    Order(MachineOrder),
    /// Serves a confirmed read. The read gate identifies the replica that permitted the read.
    Read(GroupId, Arc<ReadGate>, Key, Waiter),
    /// Registers or cancels long polls.
    Wait(Box<WaitJob>),
    /// Attaches a new replica's read gate to its state machine.
    Attach(GroupId, Arc<ReadGate>),
    /// Resumes the snapshot chunks that were waiting for an SST ingestion to finish.
    Loaded,
    /// Requests each group's applied slot. A flush that starts after the reply makes these slots durable.
    Marks(Sender<Vec<(GroupId, Slot)>>),
}

/// A handle for submitting jobs to the apply thread.
#[derive(Clone)]
pub struct ApplyHandle {
    jobs: Sender<(Instant, Job)>,
    serving: Arc<Serving>,
    /// The size of the queued entries; see [`backlog_bytes`].
    unapplied: Arc<AtomicUsize>,
    /// The size of the entries buffered for stalled state machines, in bytes.
    standing: Arc<AtomicUsize>,
    progress: Arc<Progress>,
}

impl ApplyHandle {
    /// Returns an error with the reason if decided entries are no longer being applied.
    pub fn ready(&self, now: Instant) -> Result<(), String> {
        // The store's error is not included: it contains file names, and `/readyz` is unauthenticated.
        if self.serving.store.final_error().is_some() {
            return Err("the data store has failed and the node is about to exit; see its log".to_owned());
        }
        self.progress.stalled_for(now).map_or(Ok(()), |time| {
            Err(format!("no entry has been applied for {} s: the data store is full, failing or slow", time.as_secs()))
        })
    }

    /// Queues a job. The queue is unbounded because decided entries cannot be rejected, so the caller must check
    /// [`Self::lags`].
    pub fn push(&self, job: Job) {
        self.serving.counts.on_job();
        if let Job::Apply(applies, _) = &job {
            self.unapplied.fetch_add(waiting_bytes(applies), Ordering::Relaxed);
        }
        // The send cannot fail before process exit.
        let _ = self.jobs.send((Instant::now(), job));
    }

    /// Returns the weighted size of the queued entries, as used by [`Self::lags`].
    #[must_use]
    pub fn unapplied_bytes(&self) -> usize {
        self.unapplied.load(Ordering::Relaxed)
    }

    /// Returns true if more than `limit` bytes are queued. If `lagged` is true, the threshold is half the limit
    /// (hysteresis).
    #[must_use]
    pub fn lags(&self, most: usize, lagged: bool) -> bool {
        is_too_much(&self.unapplied, most, lagged)
    }

    /// Like [`Self::lags`], but for the entries buffered for stalled state machines.
    #[must_use]
    pub fn is_congested(&self, most: usize, was: bool) -> bool {
        is_too_much(&self.standing, most, was)
    }
}

fn is_too_much(bytes: &AtomicUsize, most: usize, was: bool) -> bool {
    bytes.load(Ordering::Relaxed) > if was { most / 2 } else { most }
}

/// Returns the weighted size of `applies` for [`ApplyHandle::lags`].
///
/// Entries with waiting local clients count at a quarter of their size. Those clients limit their own in-flight
/// requests, but they may time out and retry.
fn waiting_bytes(applies: &[Apply]) -> usize {
    let counted = |apply: &Apply| weight(&apply.entries) / if apply.waiting.is_empty() { 1 } else { 4 };
    applies.iter().map(counted).sum()
}

fn weight(entries: &[(Slot, Entry)]) -> usize {
    entries.iter().map(|(_, entry)| entry.weight()).sum()
}

/// Splits decided entries into batches of bounded size. Applying a whole backlog in one batch, such as after a restart,
/// would copy it in memory several times.
fn runs(apply: &Apply) -> Vec<Cow<'_, Apply>> {
    if weight(&apply.entries) <= RUN_BYTES {
        return vec![Cow::Borrowed(apply)];
    }
    let mut runs = Vec::new();
    let (mut entries, mut waiting) = (&apply.entries[..], apply.waiting.iter().peekable());
    while let Some((first, rest)) = entries.split_first() {
        let mut bytes = first.1.weight();
        let more = rest.iter().take_while(|(_, entry)| {
            bytes += entry.weight();
            bytes <= RUN_BYTES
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
    stage: Stage<RocksStore>,
    store: RocksStore,
    serving: Arc<Serving>,
    inbox: Arc<Inbox>,
    snapshot_bytes_per_second: u64,
) -> std::io::Result<(ApplyHandle, JoinHandle<()>)> {
    let (jobs, work) = channel();
    let mut worker = Worker::new(stage, store.clone(), serving.clone(), inbox, snapshot_bytes_per_second)?;
    let handle = ApplyHandle {
        jobs,
        serving,
        unapplied: worker.unapplied.clone(),
        standing: worker.standing.clone(),
        progress: worker.progress.clone(),
    };
    let loaded = handle.clone();
    store.on_loaded(move || loaded.push(Job::Loaded));
    worker.publish();
    worker.tell_space();
    let thread = std::thread::Builder::new().name("apply".to_owned()).spawn(move || worker.run(&work))?;
    Ok((handle, thread))
}

/// The results of one job, to be sent to the driver.
#[derive(Default)]
struct Burst {
    inputs: Vec<Input>,
    /// True if the results need not wake the driver.
    quiet: bool,
}

struct Worker {
    stage: Stage<RocksStore>,
    store: RocksStore,
    serving: Arc<Serving>,
    inbox: Arc<Inbox>,
    reader: Reader,
    slices: Slices,
    words: BTreeMap<GroupId, Arc<ReadGate>>,
    figures: BTreeMap<GroupId, Arc<Figures>>,
    /// Each group's pending operation, with the group's range version when the operation began.
    held: BTreeMap<GroupId, (Held, RangeVersion)>,
    /// The group and waiter of each command that was passed to the applier.
    waiters: HashMap<RequestId, (GroupId, Waiter)>,
    /// The registered long polls.
    waits: Waits<Asker>,
    /// The size of the queued entries; see [`backlog_bytes`].
    unapplied: Arc<AtomicUsize>,
    /// The size of the entries buffered for stalled state machines, in bytes.
    standing: Arc<AtomicUsize>,
    progress: Arc<Progress>,
    failing: bool,
    /// The disk space level last reported to the driver.
    told_room: Room,
    /// True if keys were deleted while disk space was low, and no compaction has started since.
    removed: bool,
    /// The start time and thread of the last manual compaction.
    compacting: Option<(Instant, JoinHandle<()>)>,
    /// The time of the next check of free disk space.
    space_at: Instant,
}

impl Worker {
    fn new(
        stage: Stage<RocksStore>,
        store: RocksStore,
        serving: Arc<Serving>,
        inbox: Arc<Inbox>,
        snapshot_bytes_per_second: u64,
    ) -> std::io::Result<Self> {
        Ok(Self {
            reader: Reader::start(&serving, inbox.clone(), snapshot_bytes_per_second)?,
            slices: Slices::new(Instant::now()),
            stage,
            store,
            serving,
            inbox,
            words: BTreeMap::new(),
            figures: BTreeMap::new(),
            held: BTreeMap::new(),
            waiters: HashMap::new(),
            waits: Waits::default(),
            unapplied: Arc::default(),
            standing: Arc::default(),
            progress: Arc::default(),
            failing: false,
            told_room: Room::Enough,
            removed: false,
            compacting: None,
            space_at: Instant::now(),
        })
    }

    fn run(mut self, work: &Receiver<(Instant, Job)>) {
        loop {
            self.count_slice();
            let is_short = self.told_room < Room::Enough;
            let pauses = [self.waits_due_in(), self.slices.due_in(), is_short.then_some(STORE_PAUSE)];
            let pause = pauses.into_iter().flatten().min();
            self.progress.idle();
            let (since, job) = if let Some(pause) = pause {
                match work.recv_timeout(pause) {
                    Ok(job) => job,
                    Err(RecvTimeoutError::Timeout) => {
                        self.progress.begin_step();
                        if is_short {
                            self.tell_space();
                        }
                        self.wake_waiters();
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
                    self.apply_all(&applies, waiters, since);
                    self.unapplied.fetch_sub(waiting_bytes(&applies), Ordering::Relaxed);
                    self.store.rest_after(begun.elapsed());
                    self.slices.on_applied(begun);
                }
                Job::Order(order) => self.slices.pass(order).for_each(|order| self.order(&order)),
                Job::Read(.., waiter) if waiter.is_expired() => waiter.answer(self.serving.drop_expired()),
                Job::Read(group, word, key, waiter) => self.read(group, &word, &key, waiter),
                Job::Wait(job) => self.wait(*job),
                Job::Attach(group, word) => {
                    self.stage.attach(group, word.clone());
                    self.words.insert(group, word);
                    self.publish();
                }
                Job::Loaded => self.store_deferred(),
                Job::Marks(answer) => drop(answer.send(self.stage.marks())),
            }
            // A steady stream of jobs that write nothing would otherwise prevent the check.
            if is_short && self.space_at <= Instant::now() {
                self.tell_space();
            }
            // Updated after every job, because installing a snapshot or destroying a replica also ends a stall.
            self.standing.store(self.stage.standing_bytes(), Ordering::Relaxed);
        }
    }

    /// Runs the next slice of a key count if one is due.
    fn count_slice(&mut self) {
        let begun = Instant::now();
        if let Some(order) = self.slices.take_due(begun) {
            self.order(&order);
            self.slices.on_counted(begun, Instant::now());
        }
    }

    fn order(&mut self, order: &MachineOrder) {
        if let Some(reading) = self.stage.reading(order, crate::clock::instant()) {
            return self.reader.read(reading);
        }
        let attempt = |stage: &mut Stage<RocksStore>| stage.order(order, crate::clock::instant());
        let done = match order {
            MachineOrder::StoreSnapshot { replica, snapshot, .. } => {
                self.unless_refused((replica.group, *snapshot), attempt)
            }
            _ => self.until_done(attempt),
        };
        self.serving.counts.on_order(order, &done);
        self.finish_incoming(done);
        if let MachineOrder::Destroy { replica } = order {
            self.let_down(replica.group);
        }
    }

    /// Handles the result of a state machine instruction or a snapshot chunk. Either may also remove other groups'
    /// state machines.
    fn finish_incoming(&mut self, done: Done) {
        let refused = |input: &Input| matches!(input, Input::SnapshotStored { cursor: None, .. });
        if done.inputs.iter().any(refused) {
            // The core's retry delay depends on whether disk space is low.
            self.tell_space();
        }
        let moved = done.moved.clone();
        self.finish(done);
        moved.into_iter().for_each(|group| self.let_down(group));
    }

    /// Stores a snapshot chunk. Abandons the snapshot if the store keeps rejecting the chunk.
    fn unless_refused(
        &mut self,
        (group, snapshot): (GroupId, u64),
        mut attempt: impl FnMut(&mut Stage<RocksStore>) -> Result<Done, StoreError>,
    ) -> Done {
        let mut refusals = 0;
        self.until_done(|stage| {
            attempt(stage).or_else(|error| {
                refusals += 1;
                // Do not retry on a full disk: the retries would fail too, and would block all local groups.
                let lasting = matches!(error, StoreError::NoSpace)
                    || refusals >= PIECE_ATTEMPTS && !matches!(error, StoreError::Damaged(_));
                let given_up = if lasting { stage.give_up_piece(group, snapshot) } else { None };
                if given_up.is_some() {
                    tracing::warn!(%error, %group, "abandoned an incoming snapshot: the data store rejected it");
                }
                given_up.ok_or(error)
            })
        })
    }

    /// Stores the snapshot chunks that were waiting for the ingestion of earlier chunks.
    fn store_deferred(&mut self) {
        while let Some(piece) = self.stage.next_deferred() {
            let done = self.unless_refused(piece, Stage::store_deferred);
            self.serving.counts.on_snapshot_stored(&done);
            self.finish_incoming(done);
        }
    }

    /// Checks free disk space, and notifies the driver if the level has changed.
    fn tell_space(&mut self) {
        self.space_at = Instant::now() + SPACE_EVERY;
        let needed = self.store.needed_bytes();
        let was_short = self.told_room < Room::Enough;
        // Hysteresis: require 25 % more to leave the low state, so that each deleted file does not flip it.
        let wanted = if was_short { needed + needed / 4 } else { needed };
        let room = if self.failing {
            Room::Reserve
        } else if self.store.free_bytes().is_some_and(|free| free < wanted) {
            Room::Removals
        } else {
            Room::Enough
        };
        if room != self.told_room {
            self.told_room = room;
            tracing::warn!(?room, needed, "the data store's disk space level changed");
            self.inbox.push(Event::StoreRoom(room));
        }
        if room < Room::Enough {
            self.store.hurry_trash();
            self.compact_removed();
        }
    }

    /// Starts a manual compaction if one is due, so that client deletes free disk space. At most one runs at a time.
    fn compact_removed(&mut self) {
        // Retry even without new deletes: files that were in use last time may be compactable now.
        let every = if self.removed { COMPACT_EVERY } else { COMPACT_AGAIN };
        let rests = |(begun, thread): &(Instant, JoinHandle<()>)| thread.is_finished() && begun.elapsed() >= every;
        if !self.compacting.as_ref().map_or(self.removed, rests) {
            return;
        }
        let store = self.store.clone();
        let compacts = move || {
            crate::priority::give_way();
            if let Err(error) = store.compact_removed() {
                tracing::warn!(%error, "cannot compact deleted keys");
            }
        };
        let thread = std::thread::Builder::new().name("compact".to_owned()).spawn(compacts);
        self.removed = thread.is_err();
        self.compacting = thread.ok().map(|thread| (Instant::now(), thread));
    }

    /// Retries `attempt` until it succeeds. After a fatal store error, notifies the driver and never returns.
    fn until_done(&mut self, mut attempt: impl FnMut(&mut Stage<RocksStore>) -> Result<Done, StoreError>) -> Done {
        self.progress.begin_step();
        loop {
            match attempt(&mut self.stage) {
                Ok(done) => {
                    let recovered = std::mem::take(&mut self.failing);
                    if recovered {
                        tracing::info!("the data store accepts writes again");
                    }
                    if recovered || self.space_at <= Instant::now() {
                        self.tell_space();
                    }
                    return done;
                }
                Err(StoreError::Damaged(what)) => {
                    self.store.note_damage(&what);
                    self.inbox.push(Event::Fatal(format!("the data store is corrupt: {what}")));
                    // Stop applying: later results could not be trusted.
                    loop {
                        std::thread::park();
                    }
                }
                Err(_) if let Some(error) = self.store.final_error() => {
                    self.inbox.push(Event::Fatal(no_more_writes(&error)));
                    // Wait for process exit. Only a restart can reopen the store.
                    loop {
                        std::thread::park();
                    }
                }
                Err(error) => {
                    if !std::mem::replace(&mut self.failing, true) {
                        tracing::error!(%error, "cannot write to the data store; retrying");
                    }
                    self.tell_space();
                    std::thread::park_timeout(STORE_PAUSE);
                }
            }
        }
    }

    /// Applies the entries decided in one event loop iteration, group by group, and reports the results together.
    fn apply_all(&mut self, applies: &[Apply], waiters: Vec<(RequestId, GroupId, Waiter)>, since: Instant) {
        self.waiters.extend(waiters.into_iter().map(|(request, group, waiter)| (request, (group, waiter))));
        let mut burst = Burst { quiet: true, ..Burst::default() };
        for run in applies.iter().flat_map(runs) {
            let begun = Instant::now();
            let done = self.until_done(|stage| stage.apply(&run));
            // While disk space is low, the only accepted commands are deletes.
            self.removed |= self.told_room < Room::Enough && !done.results.is_empty();
            if let Some(figures) = self.figures.get(&run.group) {
                run.entries.iter().for_each(|(_, entry)| figures.on_applied(entry));
            }
            self.apply_done(run.group, done, &mut burst);
            self.serving.counts.on_applied(run.entries.len(), begun - since, begun.elapsed());
        }
        self.tell(burst);
    }

    fn apply_done(&mut self, group: GroupId, done: Done, burst: &mut Burst) {
        let merged = done.inputs.iter().filter_map(|input| match input {
            Input::Merged { loser, .. } => Some(loser.group),
            _ => None,
        });
        // Applying one group's entry can also remove the state machines of other local groups.
        let ended: Vec<GroupId> = merged.chain([group]).chain(done.moved.iter().copied()).collect();
        self.show(done, burst);
        ended.into_iter().for_each(|group| self.let_down(group));
    }

    /// Replies `Unknown` to the waiters of a group whose state machine is gone, for example after a merge.
    ///
    /// This node will never apply their commands. A retry on the same lane gets the outcome from the key range's new
    /// owner.
    fn let_down(&mut self, group: GroupId) {
        if self.waiters.is_empty() || self.stage.machine(group).is_some() {
            return;
        }
        let left: Vec<RequestId> =
            self.waiters.iter().filter(|(_, (of, _))| *of == group).map(|(request, _)| *request).collect();
        for request in left {
            if let Some((_, waiter)) = self.waiters.remove(&request) {
                waiter.answer(refused(Refusal::Unknown));
            }
        }
    }

    /// Publishes the result of a job and reports it to the driver.
    fn finish(&mut self, done: Done) {
        let mut burst = Burst { quiet: true, ..Burst::default() };
        self.show(done, &mut burst);
        self.tell(burst);
    }

    /// Updates the replica table, then replies to clients, and then collects the inputs for the driver.
    ///
    /// This order ensures that a read on another thread cannot contradict a result that was already reported.
    fn show(&mut self, done: Done, burst: &mut Burst) {
        let changed = done.inputs.iter().filter_map(reported).any(|(group, report)| self.is_news(group, report));
        self.note_operations(&done.inputs);
        if changed || !done.moved.is_empty() {
            self.publish();
        }
        for group in &done.moved {
            self.stage.published(*group);
        }
        if !self.waits.is_empty() {
            self.waits.on_done(&self.stage, &done, crate::clock::instant());
            self.wake_waiters();
        }
        for answered in done.outcomes {
            self.answer(answered);
        }
        for group in done.inputs.iter().filter_map(reported).map(|(group, _)| group) {
            self.refresh_figures(group);
        }
        // Plain apply progress need not wake the driver, but moved data must.
        burst.quiet &= done.moved.is_empty() && done.quiet;
        burst.inputs.extend(done.inputs);
    }

    fn tell(&self, burst: Burst) {
        let events = burst.inputs.into_iter().map(Event::Input);
        if burst.quiet { self.inbox.extend_quietly(events) } else { self.inbox.extend(events) }
    }

    /// Returns true if the group's published view is out of date.
    fn is_news(&self, group: GroupId, report: &MachineReport) -> bool {
        let Some(published) = self.serving.group(group) else { return true };
        let state = &report.state;
        published.configuration.version != report.state.configuration.version
            || published.links.version != state.links.version
            || published.range_version != state.range_version
            || published.held.as_ref().map(|held| held.operation) != state.pending.as_ref().map(Pending::operation)
    }

    /// Updates the metrics of group operations. Only the leader of the target group counts an operation.
    fn note_operations(&mut self, inputs: &[Input]) {
        for input in inputs {
            if let Some((group, report)) = reported(input) {
                self.note_held(group, report.state.pending.as_ref(), report.state.range_version);
            }
            match input {
                Input::Born { child, leader, .. } if *leader == child.node => self.serving.counts.on_split(),
                Input::Merged { loser, .. } => drop(self.held.remove(&loser.group)),
                _ => {}
            }
        }
    }

    fn note_held(&mut self, group: GroupId, pending: Option<&Pending>, range_version: RangeVersion) {
        let known = self.held.get(&group).map(|(held, _)| held.operation);
        if known == pending.map(Pending::operation) {
            return;
        }
        let leads = self.leads(group);
        if let Some((held, before)) = self.held.remove(&group)
            && held.gains
            && leads
        {
            self.serving.counts.on_operation_ended(held.merge, range_version > before, held.since.elapsed());
        }
        if let Some(pending) = pending {
            let held = Held::new(pending, Instant::now());
            if held.gains && leads {
                self.serving.counts.on_operation_began(held.merge);
            }
            self.held.insert(group, (held, range_version));
        }
    }

    fn leads(&self, group: GroupId) -> bool {
        let leader = self.serving.leadership.load().get(&group).and_then(|leadership| leadership.leader);
        leader.is_some() && leader == self.stage.machine(group).map(|machine| machine.name().node)
    }

    fn not_owner(&self, descriptors: Vec<Descriptor>) -> ReplyBody {
        ReplyBody::Refused { refusal: Refusal::NotOwner, retry_after_ms: 0, descriptors, stamp: Version(0) }
    }

    fn answer(&mut self, answered: Answered) {
        let Answered { request, group, outcome, .. } = answered;
        let Some((_, waiter)) = self.waiters.remove(&request) else { return };
        let state = self.stage.state(group);
        let is_sealed = state.and_then(|state| state.pending.as_ref()?.sealed()).is_some();
        let Some(outcome) = outcome else { return waiter.answer(refused(Refusal::Unknown)) };
        waiter.answer(match (outcome, state) {
            (Outcome::NotOwner, _) if is_sealed => refused(Refusal::Sealed),
            (Outcome::NotOwner, _) => self.not_owner(self.serving.hints_of(group)),
            (Outcome::Malformed, _) => refused(Refusal::Malformed { text: "cannot decode the command".to_owned() }),
            (outcome, Some(state)) => {
                let epoch =
                    scatter_wire::Epoch { configuration: state.configuration.version, range: state.range_version };
                ReplyBody::Outcome { outcome, group, epoch, stamp: state.stamp }
            }
            // The group was merged away right after the command was applied. The new owner knows the outcome.
            (_, None) => refused(Refusal::Unknown),
        });
    }

    fn refresh_figures(&self, group: GroupId) {
        let (Some(state), Some(figures)) = (self.stage.state(group), self.figures.get(&group)) else { return };
        figures.keys.store(state.shown_keys(), Ordering::Relaxed);
        figures.bytes.store(state.shown_bytes(), Ordering::Relaxed);
        figures.stamp.store(state.stamp.0, Ordering::Relaxed);
        figures.set_log_time(state.log_time);
        figures.lanes.store(self.lanes(group), Ordering::Relaxed);
    }

    fn read(&mut self, group: GroupId, word: &Arc<ReadGate>, key: &Key, waiter: Waiter) {
        let position = key.position();
        // A replica that was removed and re-added since the read was confirmed may hold older data.
        let is_same_replica = self.words.get(&group).is_some_and(|current| Arc::ptr_eq(current, word));
        let owned = self.stage.state(group).filter(|state| is_same_replica && state.range.contains(&position));
        let Some(state) = owned else { return waiter.answer(self.not_owner(self.serving.hints(&position))) };
        if state.pending.as_ref().and_then(|pending| pending.sealed()).is_some_and(|sealed| sealed.contains(&position))
        {
            return waiter.answer(refused(Refusal::Sealed));
        }
        let epoch = scatter_wire::Epoch { configuration: state.configuration.version, range: state.range_version };
        let stamp = state.stamp;
        match self.stage.read(group, key) {
            Ok(found) => {
                let path = if self.leads(group) { ReadSource::Quorum } else { ReadSource::Member };
                self.serving.counts.on_read(path.into());
                if let Some(figures) = self.figures.get(&group) {
                    figures.on_read(key);
                }
                waiter.answer(ReplyBody::Value { found, group, epoch, path, staleness_ms: Some(0), stamp });
            }
            Err(error) => waiter.answer(refused(Refusal::Unavailable { text: error.to_string() })),
        }
    }

    fn lanes(&self, group: GroupId) -> u64 {
        self.stage.machine(group).map_or(0, |machine| machine.lanes() as u64)
    }

    /// Publishes a new table of the local replicas for other threads.
    fn publish(&mut self) {
        let groups: Vec<GroupId> = self.stage.marks().into_iter().map(|(group, _)| group).collect();
        let mut table = Vec::new();
        for group in groups {
            let (Some(state), Some(tablets)) = (self.stage.state(group), self.stage.served(group)) else { continue };
            let figures = self.figures.entry(group).or_default().clone();
            let held = state.pending.as_ref().map(|pending| {
                let known =
                    self.held.entry(group).or_insert_with(|| (Held::new(pending, Instant::now()), state.range_version));
                Held::new(pending, known.0.since)
            });
            table.push(Arc::new(Served {
                group,
                range: state.range.clone(),
                range_version: state.range_version,
                configuration: state.configuration.clone(),
                tablets,
                links: state.links.clone(),
                held,
                recovered: state.recovered.clone(),
                absorbed: state.absorbed.iter().map(|(group, _)| *group).collect(),
                word: self.words.get(&group).cloned().unwrap_or_else(|| Arc::new(ReadGate::shut())),
                figures,
            }));
        }
        self.serving.groups.store(Arc::new(Table::new(table)));
        self.figures.retain(|group, _| self.stage.state(*group).is_some());
        let groups: Vec<GroupId> = self.figures.keys().copied().collect();
        groups.into_iter().for_each(|group| self.refresh_figures(group));
    }
}

/// Returns the state machine report in `input`, if any.
fn reported(input: &Input) -> Option<(GroupId, &MachineReport)> {
    match input {
        Input::Applied { group, report } | Input::Installed { group, report } => Some((*group, report)),
        _ => None,
    }
}

/// Returns the exit message for a fatal store error.
fn no_more_writes(error: &StoreError) -> String {
    format!("the data store cannot accept writes until it is reopened: {error}")
}

fn refused(refusal: Refusal) -> ReplyBody {
    ReplyBody::refused(refusal)
}

/// Starts the thread that flushes the data store once per `interval`.
pub fn start_flusher(
    store: RocksStore,
    apply: ApplyHandle,
    inbox: Arc<Inbox>,
    interval: Duration,
) -> std::io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name("flush".to_owned()).spawn(move || {
        let mut last: Vec<(GroupId, Slot)> = Vec::new();
        loop {
            std::thread::park_timeout(interval);
            store.fit_shape();
            let (answer, marks) = channel();
            apply.push(Job::Marks(answer));
            let Ok(marks) = marks.recv() else { return };
            let flushed = if marks == last { Ok(()) } else { store.flush() };
            store.heed_removals();
            if let Some(error) = store.final_error() {
                // The fatal error may have come from a read, which does not notify the driver.
                return inbox.push(Event::Fatal(no_more_writes(&error)));
            }
            match flushed {
                // Report unchanged slots too: a snapshot that blocked log truncation may have finished since.
                Ok(()) => {
                    let inputs = marks.iter().map(|(group, slot)| Input::Flushed { group: *group, slot: *slot });
                    inbox.extend(inputs.map(Event::Input));
                    last = marks;
                }
                Err(error) => tracing::warn!(%error, "cannot flush the data store; retrying"),
            }
        }
    })
}

#[cfg(test)]
mod tests;
