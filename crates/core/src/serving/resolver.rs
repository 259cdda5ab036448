//! Finishes the transactions that have left records in the groups that a node leads, and runs the [`Reaper`] of
//! their sessions.
//!
//! ```text
//! commit record:  at once           Resolve(decision) to each part --> all keys resolved --> Forget
//! intents:        after a timeout   Abort to the anchor --> Resolve(its answer) to this group
//! ```
//!
//! The resolver keeps no durable state. A new leader finds the same records and starts over. Leadership and timeouts
//! affect only progress: every command is safe, whoever sends it and however late it arrives.

use super::orphans::OrphanScan;
use super::reaper::{Reaper, SessionBacklog};
use crate::applier::{Applier, ApplyOutput};
use crate::group::txn::{CommitRecord, TxnTable};
use crate::planted::{self, Bug, OrBug};
use crate::ring::Key;
use crate::store::Store;
use crate::time::Instant;
use crate::txn::{Call, Decision, MAX_INTENT_TIMEOUT, MAX_STEPS, TxnCommand, TxnId, TxnOutcome};
use crate::types::GroupId;
use std::collections::BTreeMap;
use std::time::Duration;

/// The interval between sweeps over the records, as long as the node has any.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// The delay before a job is repeated if its records still exist.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// No job starts while this many calls are in flight.
const MAX_CALLS: usize = 4_096;

/// A sweep stops repeating jobs after this many calls, so that an unreachable group cannot use up [`MAX_CALLS`].
const MAX_REPEATS_PER_SWEEP: usize = 64;

/// The unfinished transactions of the groups that a node leads, as of the last sweep.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Backlog {
    /// The number of intents.
    pub intents: usize,
    /// The number of commit records.
    pub commit_records: usize,
    /// How long this leader has seen its oldest intent.
    pub oldest_intent: Duration,
    /// The sessions.
    pub sessions: SessionBacklog,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Subject {
    CommitRecord,
    Intents,
}

/// The group with the records, their kind, the attempt and its anchor.
type JobId = (GroupId, Subject, TxnId, Key);

#[derive(Debug)]
struct Job {
    first_seen: Instant,
    due: Instant,
    has_run: bool,
    /// True if the last sweep found the job's records.
    is_present: bool,
    calls: usize,
    decision: Option<Decision>,
    /// The keys that are neither resolved nor in a call.
    unresolved: Vec<Vec<Key>>,
}

impl Job {
    const fn new(now: Instant, due: Instant, decision: Option<Decision>, unresolved: Vec<Vec<Key>>) -> Self {
        Self { first_seen: now, due, has_run: false, is_present: true, calls: 0, decision, unresolved }
    }
}

/// A node's resolver. It runs beside the [`Applier`]. After each method, the caller sends the calls from
/// [`Self::take_calls`]. It must report every call that has a token.
#[derive(Debug)]
pub struct Resolver {
    jobs: BTreeMap<JobId, Job>,
    in_flight: BTreeMap<u64, (JobId, Vec<Key>)>,
    next_token: u64,
    next_sweep: Option<Instant>,
    backlog: Backlog,
    reaper: Reaper,
    orphans: OrphanScan,
    calls: Vec<Call>,
}

impl Resolver {
    /// Creates the resolver of a node that has just started.
    #[must_use]
    pub fn new<S: Store>(applier: &Applier<S>, now: Instant) -> Self {
        let has_records = applier.transaction_tables().next().is_some() || applier.session_groups().next().is_some();
        let next_sweep = has_records.then_some(now);
        let (jobs, in_flight, reaper) = (BTreeMap::new(), BTreeMap::new(), Reaper::default());
        Self {
            jobs,
            in_flight,
            next_token: 0,
            next_sweep,
            backlog: Backlog::default(),
            reaper,
            orphans: OrphanScan::default(),
            calls: Vec::new(),
        }
    }

    /// Returns the time at which [`Self::tick`] must be called next.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.next_sweep.into_iter().chain(self.orphans.next_tick).min()
    }

    /// Reports [`crate::node::Node::fenced_count`]. A change starts a scan for keys that have lost their session.
    pub fn set_fenced(&mut self, fenced: usize, now: Instant) {
        self.orphans.set_fenced(fenced, now);
    }

    /// Returns the backlog that the last sweep found.
    #[must_use]
    pub const fn backlog(&self) -> Backlog {
        self.backlog
    }

    /// Removes and returns the calls to send.
    pub fn take_calls(&mut self) -> Vec<Call> {
        self.calls.append(&mut self.reaper.calls);
        self.calls.append(&mut self.orphans.calls);
        std::mem::take(&mut self.calls)
    }

    /// Delivers the decisions of new commit records. Must be called with every output of the applier.
    pub fn on_applied<S: Store>(
        &mut self,
        applier: &Applier<S>,
        output: &ApplyOutput,
        leads: impl Fn(GroupId) -> bool,
        now: Instant,
    ) {
        for group in output.groups() {
            let table = applier.machine(group).map(|machine| machine.transactions());
            let Some(table) = table.filter(|table| !table.is_empty() || !table.sessions().is_empty()) else { continue };
            self.next_sweep.get_or_insert(now.after(SWEEP_INTERVAL));
            if !leads(group) {
                continue;
            }
            self.reaper.on_applied(applier, group, now);
            for record in table.latest_commit_records() {
                let id = self.track_commit_record(group, record, now);
                if self.jobs.get(&id).is_some_and(|job| !job.has_run) {
                    self.run(&id);
                }
            }
        }
    }

    /// Sweeps over the records if a sweep is due.
    pub fn tick<S: Store>(&mut self, applier: &Applier<S>, leads: impl Fn(GroupId) -> bool, now: Instant) {
        self.orphans.tick(applier, &leads, now);
        if self.next_sweep.take_if(|due| *due <= now).is_none() {
            return;
        }
        self.next_sweep = applier.session_groups().next().map(|_| now.after(SWEEP_INTERVAL));
        let led: Vec<GroupId> = applier.session_groups().filter(|group| leads(*group)).collect();
        self.backlog = Backlog { sessions: self.reaper.sweep(applier, &led, now), ..Backlog::default() };
        self.jobs.values_mut().for_each(|job| job.is_present = false);
        for (group, table) in applier.transaction_tables() {
            // Followers keep sweeping too, because they may become the leader.
            self.next_sweep = Some(now.after(SWEEP_INTERVAL));
            if leads(group) {
                self.track(group, table, now);
            }
        }
        self.jobs.retain(|_, job| job.is_present || job.calls > 0);
        let mut finished: BTreeMap<GroupId, Vec<(Key, TxnId)>> = BTreeMap::new();
        let mut due = Vec::new();
        for (id, job) in self.jobs.iter_mut().filter(|(_, job)| job.calls == 0 && job.due <= now) {
            if let (group, Subject::CommitRecord, attempt, anchor) = id
                && job.unresolved.is_empty()
            {
                job.due = now.after(RETRY_DELAY);
                finished.entry(*group).or_default().push((anchor.clone(), *attempt));
            } else {
                due.push((job.has_run, job.due, id.clone(), job.unresolved.len()));
            }
        }
        due.sort_unstable();
        let mut repeats = 0;
        for (has_run, _, id, calls) in due {
            self.run(&id);
            repeats += if has_run { calls } else { 0 };
            if repeats >= MAX_REPEATS_PER_SWEEP {
                break;
            }
        }
        for records in finished.values().flat_map(|records| records.chunks(MAX_STEPS)) {
            self.calls.push(Call::command(None, &TxnCommand::Forget { records: records.to_vec() }, Duration::ZERO));
        }
    }

    /// Handles the result of a call. `None` means that the I/O layer gave up.
    pub fn on_delivery(&mut self, token: u64, outcome: Option<TxnOutcome>, now: Instant) {
        let Some((id, keys)) = self.in_flight.remove(&token) else {
            self.orphans.on_delivery(token, outcome.as_ref());
            return self.reaper.on_delivery(token, outcome, now);
        };
        let Some(job) = self.jobs.get_mut(&id) else { return };
        job.calls -= 1;
        match outcome {
            Some(TxnOutcome::Settled { decision }) => {
                (job.decision, job.due) = (decision, now.after(RETRY_DELAY));
                self.resolve(&id, keys);
            }
            Some(TxnOutcome::Resolved { remaining }) => {
                self.resolve(&id, remaining.or_bug(Bug::ResolveCoversMovedKeys, Vec::new));
            }
            Some(_) | None => {
                job.due = now.after(RETRY_DELAY);
                if planted::on(if id.1 == Subject::Intents { Bug::AbortPresumed } else { Bug::CommitForgottenEarly }) {
                    return self.resolve(&id, if id.1 == Subject::Intents { keys } else { Vec::new() });
                }
                job.unresolved.push(keys);
            }
        }
    }

    fn track(&mut self, group: GroupId, table: &TxnTable, now: Instant) {
        for record in table.commit_records() {
            self.backlog.commit_records += 1;
            self.track_commit_record(group, record, now);
        }
        if planted::on(Bug::IntentsNeverTimeOut) {
            return;
        }
        for intent in table.intents() {
            let due = now.after(Duration::from_millis(intent.timeout_ms.into()).min(MAX_INTENT_TIMEOUT));
            let id = (group, Subject::Intents, intent.id, intent.anchor.clone());
            let job = self.jobs.entry(id).or_insert_with(|| Job::new(now, due, None, Vec::new()));
            if !std::mem::replace(&mut job.is_present, true) {
                job.unresolved.clear();
            }
            match job.unresolved.last_mut().filter(|keys| keys.len() < MAX_STEPS) {
                Some(keys) => keys.push(intent.key.clone()),
                None => job.unresolved.push(vec![intent.key.clone()]),
            }
            self.backlog.intents += 1;
            self.backlog.oldest_intent = self.backlog.oldest_intent.max(now.since(job.first_seen));
        }
    }

    fn track_commit_record(&mut self, group: GroupId, record: &CommitRecord, now: Instant) -> JobId {
        let id = (group, Subject::CommitRecord, record.id, record.anchor.clone());
        let new = || Job::new(now, now, Some(record.decision), record.prepared.clone());
        self.jobs.entry(id.clone()).or_insert_with(new).is_present = true;
        id
    }

    fn run(&mut self, id: &JobId) {
        let Some(job) = self.jobs.get_mut(id) else { return };
        if self.in_flight.len() >= MAX_CALLS {
            return;
        }
        job.has_run = true;
        let (_, subject, attempt, anchor) = id;
        for keys in std::mem::take(&mut job.unresolved) {
            match subject {
                Subject::CommitRecord => self.resolve(id, keys),
                Subject::Intents => self.call(id, &TxnCommand::Abort { id: *attempt, anchor: anchor.clone() }, keys),
            }
        }
    }

    fn resolve(&mut self, id: &JobId, keys: Vec<Key>) {
        let (_, _, attempt, _) = id;
        if let Some(job) = self.jobs.get(id).filter(|_| !keys.is_empty()) {
            self.call(id, &TxnCommand::Resolve { id: *attempt, decision: job.decision, keys: keys.clone() }, keys);
        }
    }

    fn call(&mut self, id: &JobId, command: &TxnCommand, keys: Vec<Key>) {
        let Some(job) = self.jobs.get_mut(id) else { return };
        job.calls += 1;
        self.next_token += 1;
        self.in_flight.insert(self.next_token, (id.clone(), keys));
        self.calls.push(Call::command(Some(self.next_token), command, Duration::ZERO));
    }
}
