//! Runs a worker's operation: sends attempts, handles replies and timeouts, and records the result.

use super::keys::{key_of, value_of};
use super::{Answer, ClientAction, ClientRequest, EXPIRY_GRACE, FIRST_SHORT_LIVED_KEY, Workload};
use crate::history::{End, KeyIndex, Response, Time};
use crate::member_reads::Reads;
use crate::plan::MILLISECOND;
use scatter_core::attempts::{Answer as AttemptResult, Attempts, Certainty, Step};
use scatter_core::codec::Encode;
use scatter_core::command::{Command, Found, LaneUse, Operation as KvOperation, Outcome};
use scatter_core::effects::Refused;
use scatter_core::types::Version;

impl Workload {
    /// Handles a worker's timer: starts an operation, retries it, or gives up.
    pub fn wake(&mut self, worker: usize, token: u64, now: Time) -> Vec<ClientAction> {
        if self.workers[worker].token != token {
            return Vec::new();
        }
        if self.workers[worker].current.is_none() {
            if self.stopped {
                return Vec::new();
            }
            if self.paused_until > now {
                return vec![ClientAction::Wake(self.paused_until, token)];
            }
            self.begin(worker, now);
        } else if let Some(current) = &mut self.workers[worker].current
            && current.attempt.take().is_some()
        {
            // The attempt timed out. A late reply will be ignored.
            let step = current.attempts.ended(AttemptResult::Lost);
            if step != Step::Again {
                return self.take_step(worker, step, now);
            }
            if self.continuous {
                let key = current.key;
                let client = self.workers[worker].client;
                self.clients[client].leaders.remove(&key);
            }
        }
        self.send_attempt(worker, now)
    }

    /// Sends the next attempt, or gives up.
    fn send_attempt(&mut self, worker: usize, now: Time) -> Vec<ClientAction> {
        let Some(current) = &self.workers[worker].current else { return Vec::new() };
        if now >= current.deadline {
            return self.give_up(worker, current.attempts.give_up(), now);
        }
        let attempt = self.next_attempt;
        self.next_attempt += 1;
        let (client, key) = (self.workers[worker].client, current.key);
        let request = self.request_of(worker);
        let hint = self.clients[client].leaders.get(&key).copied();
        // Any voter can serve a read, so half of the first attempts go to a random host.
        let any_member = self.reads == Reads::AtVoters && current.write.is_none() && !current.was_sent;
        let ignores_hint = self.random.permille(if any_member { 500 } else { 150 });
        let host = hint.filter(|_| !ignores_hint).unwrap_or_else(|| self.random.index(self.hosts));
        let worker = &mut self.workers[worker];
        worker.token += 1;
        if let Some(current) = &mut worker.current {
            current.attempt = Some(attempt);
            current.attempts.sent();
            current.was_sent = true;
            if let Some(record) = current.record.filter(|_| current.write.is_some()) {
                self.records.insert((current.client, worker.lane, worker.sequence), record);
            }
        }
        vec![
            ClientAction::Send { client, host, attempt, request },
            ClientAction::Wake(now + self.attempt_timeout, worker.token),
        ]
    }

    fn request_of(&self, worker: usize) -> ClientRequest {
        let lane = &self.workers[worker];
        let Some(current) = &lane.current else { unreachable!("only called with an operation in progress") };
        match &current.write {
            None => ClientRequest::Read { key: key_of(current.key), stale: current.stale },
            Some((operation, idempotency)) => {
                let command = Command {
                    lane: Some(LaneUse {
                        client_id: current.client,
                        lane: lane.lane,
                        sequence: lane.sequence,
                        revision: current.stamp,
                    }),
                    idempotency: idempotency.clone(),
                    operation: operation.clone(),
                };
                ClientRequest::Write { command: command.to_bytes() }
            }
        }
    }

    /// Ends the current operation without a response.
    fn give_up(&mut self, worker: usize, certainty: Certainty, now: Time) -> Vec<ClientAction> {
        if let Some(record) = self.workers[worker].current.take().and_then(|current| current.record)
            && certainty == Certainty::NotApplied
            && !self.resent.contains(&record)
            && self.history[record].end == End::Unknown
        {
            self.history[record].end = End::NotApplied;
        }
        self.schedule_next(worker, now)
    }

    fn schedule_next(&mut self, worker: usize, now: Time) -> Vec<ClientAction> {
        let pause = if self.continuous { 0 } else { self.random.below(self.think_time + 1) };
        let worker = &mut self.workers[worker];
        worker.token += 1;
        vec![ClientAction::Wake(now + pause, worker.token)]
    }

    /// Handles a reply. `leader` is the host that the reply redirects to, if any.
    pub fn answer(
        &mut self,
        worker: usize,
        attempt: u64,
        answer: Answer,
        leader: Option<usize>,
        now: Time,
    ) -> Vec<ClientAction> {
        let client = self.workers[worker].client;
        let Some(current) = &mut self.workers[worker].current else { return Vec::new() };
        if current.attempt != Some(attempt) {
            return Vec::new();
        }
        current.attempt = None;
        let key = current.key;
        // `Invalid` means that the keys of a batch belong to different groups, so a retry cannot succeed.
        let is_invalid = matches!(answer, Answer::Refused(Refused::Invalid(_)));
        let shed = self.shed.as_mut().filter(|_| matches!(answer, Answer::Refused(Refused::Overloaded)));
        let is_shed = shed.map(|shed| *shed += 1).is_some();
        // The workload sends only valid commands and never reuses an idempotency key for a different write.
        if let Answer::Outcome(outcome @ (Outcome::IdempotencyMismatch | Outcome::Malformed)) = &answer {
            self.invalid_reply = Some(format!("a valid command was answered with {outcome:?}: {:?}", current.write));
        }
        let result = match answer {
            Answer::Found(found) => return self.read_done(worker, found, now),
            Answer::Outcome(outcome) => AttemptResult::Outcome(outcome),
            Answer::Refused(_) => AttemptResult::Refused,
            Answer::Lost => AttemptResult::Lost,
        };
        let step = match current.attempts.ended(result) {
            Step::Again if is_invalid || is_shed => Step::Failed(current.attempts.give_up()),
            step => step,
        };
        if step == Step::Again {
            self.cache_leader(client, key, leader);
        }
        self.take_step(worker, step, now)
    }

    /// Executes a decision of the retry state machine.
    fn take_step(&mut self, worker: usize, step: Step, now: Time) -> Vec<ClientAction> {
        match step {
            Step::Again => self.retry_soon(worker, now),
            Step::Renew { stamp } => {
                let lane = &mut self.workers[worker];
                lane.sequence += 1;
                if let Some(current) = &mut lane.current {
                    (current.stamp, current.attempts) = (stamp, Attempts::default());
                }
                self.retry_soon(worker, now)
            }
            Step::Wait => unreachable!("a worker has at most one attempt in flight"),
            Step::Done(outcome) => self.write_done(worker, outcome, now),
            Step::Failed(certainty) => self.give_up(worker, certainty, now),
        }
    }

    fn cache_leader(&mut self, client: usize, key: KeyIndex, leader: Option<usize>) {
        let leaders = &mut self.clients[client].leaders;
        match leader {
            Some(leader) => leaders.insert(key, leader),
            None => leaders.remove(&key),
        };
    }

    fn retry_soon(&mut self, worker: usize, now: Time) -> Vec<ClientAction> {
        let pause = self.random.between(2, 40) * MILLISECOND;
        let worker = &mut self.workers[worker];
        worker.token += 1;
        vec![ClientAction::Wake(now + pause, worker.token)]
    }

    fn read_done(&mut self, worker: usize, found: Option<Found>, now: Time) -> Vec<ClientAction> {
        let at = self.next_timestamp(now);
        let Some(current) = self.workers[worker].current.take() else { return Vec::new() };
        let client = self.workers[worker].client;
        let response = match found {
            None => Response::Absent,
            Some(found) => {
                let value = value_of(&found.value);
                if current.stale {
                    self.stale.push((current.key, found.version.0, value));
                } else {
                    self.seen.insert(current.key, found.version.0);
                    self.observe_version(client, found.version);
                }
                Response::Value { version: found.version.0, value }
            }
        };
        if let Some(record) = current.record {
            self.history[record].end = End::Answered(at, response);
        }
        self.schedule_next(worker, now)
    }

    fn observe_version(&mut self, client: usize, version: Version) {
        let highest_version = &mut self.clients[client].highest_version;
        *highest_version = (*highest_version).max(version);
    }

    fn write_done(&mut self, worker: usize, outcome: Outcome, now: Time) -> Vec<ClientAction> {
        let client = self.workers[worker].client;
        let Some(current) = &mut self.workers[worker].current else { return Vec::new() };
        let key = current.key;
        let response = match outcome {
            Outcome::Written { version, created } => {
                if let Some((KvOperation::Put { ttl_ms: Some(ttl_ms), .. }, _)) = &current.write
                    && key >= FIRST_SHORT_LIVED_KEY
                {
                    self.due.push((now + 2 * ttl_ms * MILLISECOND + EXPIRY_GRACE, key, version));
                }
                self.seen.insert(key, version.0);
                self.observe_version(client, version);
                Response::Written { version: version.0, created }
            }
            Outcome::Deleted { version } => {
                self.observe_version(client, version);
                Response::Deleted { version: version.0 }
            }
            Outcome::NotFound => Response::Absent,
            Outcome::BatchWritten { versions } => {
                Response::BatchWritten { versions: versions.into_iter().map(|version| version.0).collect() }
            }
            Outcome::ConditionFailed { index, current } => {
                if let Some(current) = current {
                    self.seen.insert(key, current.0);
                }
                Response::ConditionFailed { index, current: current.map(|version| version.0) }
            }
            Outcome::IdempotencyMismatch => return self.give_up(worker, Certainty::NotApplied, now),
            Outcome::Unknown
            | Outcome::Forgotten { .. }
            | Outcome::StampAhead { .. }
            | Outcome::NotOwner
            | Outcome::Malformed => unreachable!("only a recorded outcome completes a write"),
        };
        let at = self.next_timestamp(now);
        self.workers[worker].done.insert(key);
        if let Some(record) = self.workers[worker].current.take().and_then(|current| current.record) {
            match &self.history[record].end {
                // A resent idempotent write must get the same response as the original.
                End::Answered(_, known) if *known != response => {
                    let first = &self.history[record];
                    self.invalid_reply = Some(format!("a resent idempotent write returned {response:?}: {first}"));
                }
                End::Answered(..) => {}
                End::Unknown | End::NotApplied => self.history[record].end = End::Answered(at, response),
            }
        }
        self.schedule_next(worker, now)
    }
}
