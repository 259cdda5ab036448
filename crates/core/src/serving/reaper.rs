//! Deletes the keys of ended sessions, and prunes the unused bindings of live ones, in the groups that a node leads.
//!
//! One *round* sends `Revoke` for the bindings of a session, and then `Unbind` for the keys that were released. The
//! reaper keeps no durable state, and every command is safe, whoever sends it and however late it arrives.

use crate::applier::Applier;
use crate::group::session::Session;
use crate::planted::{self, Bug, OrBug};
use crate::ring::Key;
use crate::session::{SessionCommand, SessionId, SessionOutcome};
use crate::store::Store;
use crate::time::Instant;
use crate::txn::{Call, MAX_STEPS, TxnOutcome};
use crate::types::{GroupId, Version};
use std::collections::BTreeMap;
use std::time::Duration;

/// The first token of the reaper's calls. The resolver's own tokens are lower.
const FIRST_TOKEN: u64 = 1 << 62;

/// No first round starts while this many calls are in flight. Other rounds may use only half of the calls, so that an
/// unreachable group does not delay the cleanup in other groups.
const MAX_CALLS: usize = 4_096;

/// The number of `Revoke` calls among which a round divides a session's keys.
const CALLS_PER_ROUND: usize = 16;

/// The delay before the next round of an ended session.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The minimum age of the permits that pruning revokes. Their writes have normally been applied by then.
const PRUNE_AGE: Duration = Duration::from_secs(1);

/// The sessions of the groups that a node leads, as of the last sweep.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SessionBacklog {
    /// The number of sessions, including ended sessions that still have bindings.
    pub sessions: usize,
    /// The number of bindings.
    pub bindings: usize,
    /// The longest time that this leader has spent on the cleanup of one session that still has bindings.
    pub oldest_cleanup: Duration,
}

/// A session, and whether the job is its final cleanup rather than pruning.
type JobId = (SessionId, bool);

#[derive(Debug)]
struct Job {
    first_seen: Instant,
    due: Instant,
    /// The highest permit that the next or current round revokes.
    through: Version,
    /// The session's [`Session::prune_requests`] when the last pruning was scheduled.
    prune_requests: u64,
    rounds: u64,
    calls: usize,
    /// True if the last sweep found the session.
    is_present: bool,
}

/// The part of a node's [`crate::serving::Resolver`] that handles sessions.
#[derive(Default, Debug)]
pub(crate) struct Reaper {
    jobs: BTreeMap<JobId, Job>,
    /// The job of each call, and the number of keys that it revokes.
    in_flight: BTreeMap<u64, (JobId, usize)>,
    tokens: u64,
    pub(crate) calls: Vec<Call>,
}

impl Reaper {
    /// Starts the cleanup of the sessions that the latest batch of a led group has ended.
    pub(crate) fn on_applied<S: Store>(&mut self, applier: &Applier<S>, group: GroupId, now: Instant) {
        let Some(machine) = applier.machine(group) else { return };
        for session in machine.transactions().sessions().latest_ended() {
            self.track(session, machine.state().revision, now);
            self.run(session, now);
        }
    }

    /// Starts the rounds that are due in the led `groups`, oldest first.
    pub(crate) fn sweep<S: Store>(&mut self, applier: &Applier<S>, groups: &[GroupId], now: Instant) -> SessionBacklog {
        let (mut backlog, mut found) = (SessionBacklog::default(), Vec::new());
        self.jobs.values_mut().for_each(|job| job.is_present = false);
        for machine in groups.iter().filter_map(|group| applier.machine(*group)) {
            let table = machine.transactions().sessions();
            backlog.sessions += table.len();
            backlog.bindings += table.bindings();
            for session in table.to_clean() {
                let job = self.track(session, machine.state().revision, now);
                if session.record.has_ended {
                    backlog.oldest_cleanup = backlog.oldest_cleanup.max(now.since(job.first_seen));
                }
                found.push((job.due, session));
            }
        }
        self.jobs.retain(|_, job| job.is_present || job.calls > 0);
        found.sort_by_key(|(due, _)| *due);
        found.into_iter().for_each(|(_, session)| self.run(session, now));
        backlog
    }

    /// Handles the result of a call. `None` means that the I/O layer gave up.
    pub(crate) fn on_delivery(&mut self, token: u64, outcome: Option<TxnOutcome>, now: Instant) {
        let Some((job_id @ (id, has_ended), sent)) = self.in_flight.remove(&token) else { return };
        let Some(job) = self.jobs.get_mut(&job_id) else { return };
        job.calls -= 1;
        job.due = now.after(RETRY_DELAY);
        let through = job.through;
        if let Some(TxnOutcome::Session { outcome: SessionOutcome::Revoked { released, remaining } }) = outcome {
            // A call makes no progress if its entry may rewrite no more keys. The next round repeats it.
            if !remaining.is_empty() && remaining.len() < sent {
                self.call(job_id, SessionCommand::Revoke { id, through, has_ended, keys: remaining });
            }
            if !released.is_empty() {
                self.call(job_id, SessionCommand::Unbind { id, through, keys: released });
            }
        }
    }

    fn track(&mut self, session: &Session, revision: Version, now: Instant) -> &Job {
        let (has_ended, prune_requests) = (session.record.has_ended, session.prune_requests);
        let due = if has_ended { now } else { now.after(PRUNE_AGE) };
        let new =
            || Job { first_seen: now, due, through: revision, prune_requests, rounds: 0, calls: 0, is_present: true };
        let job = self.jobs.entry((session.record.id, has_ended)).or_insert_with(new);
        if !has_ended && job.rounds > 0 && job.calls == 0 && job.prune_requests != prune_requests {
            *job = new();
        }
        job.is_present = true;
        job
    }

    fn run(&mut self, session: &Session, now: Instant) {
        let job_id @ (id, has_ended) = (session.record.id, session.record.has_ended);
        let Some(job) = self.jobs.get_mut(&job_id).filter(|job| job.calls == 0 && job.due <= now) else { return };
        let max_calls = match (has_ended, job.rounds) {
            (true, 0) => MAX_CALLS,
            (true, _) => (MAX_CALLS / 2).or_bug(Bug::CleanupNotRepeated, || 0),
            (false, 0) => MAX_CALLS / 2,
            (false, _) => 0,
        };
        if self.in_flight.len() >= max_calls {
            return;
        }
        job.rounds += 1;
        let through = job.through;
        let revoked = session.bindings.iter().filter(|(_, permit)| **permit <= through);
        let mut keys: Vec<Key> = revoked.map(|(key, _)| key.clone()).collect();
        keys.sort_by(Key::ring_cmp);
        // A call stops at the first unreachable group. Every other round reaches the keys behind that group first.
        if job.rounds.is_multiple_of(2) {
            keys.reverse();
        }
        for keys in keys.chunks(keys.len().div_ceil(CALLS_PER_ROUND).clamp(1, MAX_STEPS)) {
            self.call(job_id, SessionCommand::Revoke { id, through, has_ended, keys: keys.to_vec() });
            if planted::on(Bug::BindingRemovedBeforeKey) {
                self.call(job_id, SessionCommand::Unbind { id, through, keys: keys.to_vec() });
            }
        }
    }

    fn call(&mut self, job_id: JobId, command: SessionCommand) {
        self.jobs.entry(job_id).and_modify(|job| job.calls += 1);
        self.tokens += 1;
        let sent = if let SessionCommand::Revoke { keys, .. } = &command { keys.len() } else { 0 };
        self.in_flight.insert(FIRST_TOKEN + self.tokens, (job_id, sent));
        self.calls.push(command.call(Some(FIRST_TOKEN + self.tokens)));
    }
}
