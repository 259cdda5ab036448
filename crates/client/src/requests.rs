//! The options and results of reads and writes.

use crate::attempts::{Answer, Attempts, Certainty, Step};
use crate::drive::{Ended, Failure, Verdict, Work};
use crate::error::{AdminError, ReadError, Reason, WriteError};
use crate::lanes::OpenLane;
use bytes::Bytes;
use scatter_core::command::{Command, Condition, Found, Idempotency, Operation, Outcome};
use scatter_core::ring::Key;
use scatter_core::types::{GroupId, Version};
use scatter_wire::{AdminRequest, ClientBody, Consistency, Epoch, ReadPath, Refusal, ReplyBody};
use std::time::Duration;

/// Options for a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadOptions {
    /// The consistency level.
    pub consistency: Consistency,
    /// The timeout including retries, or `None` for the client's default.
    pub timeout: Option<Duration>,
}

impl Default for ReadOptions {
    fn default() -> Self {
        Self { consistency: Consistency::Linearizable, timeout: None }
    }
}

/// Options for a put or delete.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteOptions {
    /// The precondition of the write.
    pub condition: Condition,
    /// The time to live of the value. Used only by puts.
    pub ttl: Option<Duration>,
    /// An idempotency key and request digest, for retries by the application. The client's own retries do not need
    /// this.
    pub idempotency: Option<Idempotency>,
    /// The timeout including retries, or `None` for the client's default.
    pub timeout: Option<Duration>,
}

impl Default for WriteOptions {
    fn default() -> Self {
        Self { condition: Condition::Always, ttl: None, idempotency: None, timeout: None }
    }
}

/// The group that served a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Served {
    /// The group's ID.
    pub group: GroupId,
    /// The group's epoch at the time of the request.
    pub epoch: Epoch,
}

/// The result of a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadReply {
    /// The value; `None` if the key does not exist.
    pub found: Option<Found>,
    /// The group that served the read.
    pub served: Served,
    /// How the read was served.
    pub path: ReadPath,
    /// An upper bound on staleness: zero for linearizable reads, `None` if unknown.
    pub staleness: Option<Duration>,
}

/// The result of a successful put.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Written {
    /// The key's new version.
    pub version: Version,
    /// True if the key did not exist before.
    pub created: bool,
    /// The group that applied the put.
    pub served: Served,
}

/// The result of a successful delete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Deleted {
    /// The version of the delete; `None` if there was no key to delete.
    pub version: Option<Version>,
    /// The group that applied the delete.
    pub served: Served,
}

/// The result of a successful batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BatchWritten {
    /// The version of each write, in order.
    pub versions: Vec<Version>,
    /// The group that applied the batch.
    pub served: Served,
}

pub(crate) struct ReadWork {
    pub(crate) key: Key,
    pub(crate) consistency: Consistency,
}

impl Work for ReadWork {
    type Output = ReadReply;

    fn body(&self) -> ClientBody {
        ClientBody::Read { key: self.key.clone(), consistency: self.consistency }
    }

    fn member_body(&self) -> ClientBody {
        ClientBody::MemberRead { key: self.key.clone() }
    }

    fn sent(&mut self) {}

    fn ended(&mut self, ended: Ended) -> Verdict<ReadReply> {
        match ended {
            Ended::NotSent | Ended::Lost | Ended::Refused(_) => Verdict::Again,
            Ended::Reply(ReplyBody::Value { found, group, epoch, path, staleness_ms, stamp: _ }) => {
                let staleness = staleness_ms.map(Duration::from_millis);
                Verdict::Done(ReadReply { found, served: Served { group, epoch }, path: path.path(), staleness })
            }
            Ended::Reply(_) => Verdict::Failed(odd_reply(Certainty::NotApplied)),
        }
    }

    fn give_up(&self) -> Certainty {
        Certainty::NotApplied
    }
}

/// A write and its lane. The command is encoded once per sequence number and reused for retries.
pub(crate) struct WriteWork {
    command: Command,
    body: ClientBody,
    lane: OpenLane,
    attempts: Attempts,
}

impl WriteWork {
    pub(crate) fn new(operation: Operation, idempotency: Option<Idempotency>, lane: OpenLane) -> Self {
        let command = Command { lane: Some(lane.lane_use()), idempotency, operation };
        Self { body: ClientBody::write(&command), command, lane, attempts: Attempts::default() }
    }

    fn renew(&mut self, stamp: Version) {
        self.lane.renew(stamp);
        self.command.lane = Some(self.lane.lane_use());
        self.body = ClientBody::write(&self.command);
        self.attempts = Attempts::default();
    }
}

/// The outcome that a group recorded for a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteReply {
    /// The outcome: applied, key not found, condition failed or idempotency key mismatch.
    pub outcome: Outcome,
    /// The group that recorded the outcome.
    pub served: Served,
}

impl Work for WriteWork {
    type Output = WriteReply;

    fn body(&self) -> ClientBody {
        self.body.clone()
    }

    fn sent(&mut self) {
        self.attempts.sent();
    }

    fn ended(&mut self, ended: Ended) -> Verdict<WriteReply> {
        let mut served = None;
        let answer = match ended {
            Ended::NotSent => Answer::NotSent,
            Ended::Refused(refusal) if refusal.is_definite() => Answer::Refused,
            Ended::Reply(ReplyBody::Outcome { outcome, group, epoch, stamp: _ }) => {
                served = Some(Served { group, epoch });
                Answer::Outcome(outcome)
            }
            // A reply of an unexpected type leaves the outcome unknown.
            Ended::Lost | Ended::Refused(_) | Ended::Reply(_) => Answer::Lost,
        };
        let malformed = answer == Answer::Outcome(Outcome::Malformed);
        let reason = || {
            if malformed {
                Reason::Malformed("the group does not support this command".into())
            } else {
                Reason::Forgotten
            }
        };
        match (self.attempts.ended(answer), served) {
            (Step::Again, _) => Verdict::Again,
            (Step::Renew { stamp }, _) => {
                self.renew(stamp);
                Verdict::Renewed
            }
            (Step::Wait, _) => Verdict::Wait(reason()),
            (Step::Done(outcome), Some(served)) => Verdict::Done(WriteReply { outcome, served }),
            (Step::Done(_), None) => Verdict::Failed(odd_reply(Certainty::Unknown)),
            (Step::Failed(certainty), _) => Verdict::Failed(Failure { certainty, reason: reason() }),
        }
    }

    fn give_up(&self) -> Certainty {
        self.attempts.give_up()
    }
}

/// An admin operation for a group's leader.
///
/// Admin operations have no lane and are not deduplicated. Once an attempt may have arrived, a retry is allowed only
/// for a dry run, or if an expected range or configuration version prevents a second execution.
pub(crate) struct OrderWork {
    request: AdminRequest,
    only_asks: bool,
    names_version: bool,
    /// The number of attempts that may have been executed.
    unanswered: u32,
}

impl OrderWork {
    pub(crate) fn new(request: AdminRequest) -> Self {
        let only_asks = match &request {
            AdminRequest::ChangeMembers { dry_run, .. }
            | AdminRequest::TransferLeader { dry_run, .. }
            | AdminRequest::Split { dry_run, .. }
            | AdminRequest::TakeOver { dry_run, .. } => *dry_run,
            AdminRequest::Status
            | AdminRequest::Drain { .. }
            | AdminRequest::DrainUntilRestart
            | AdminRequest::Recover { .. }
            | AdminRequest::RecoverBeside { .. }
            | AdminRequest::MergeWith { .. }
            | AdminRequest::Condemn { .. } => false,
        };
        let names_version = match &request {
            AdminRequest::Split { range_version, .. }
            | AdminRequest::TakeOver { range_version, .. }
            | AdminRequest::MergeWith { range_version, .. } => range_version.is_some(),
            AdminRequest::ChangeMembers { version, .. } => version.is_some(),
            _ => false,
        };
        Self { request, only_asks, names_version, unanswered: 0 }
    }
}

impl Work for OrderWork {
    type Output = String;

    fn body(&self) -> ClientBody {
        ClientBody::Administer { request: self.request.clone() }
    }

    fn sent(&mut self) {
        self.unanswered += u32::from(!self.only_asks);
    }

    fn may_repeat(&self) -> bool {
        self.unanswered == 0 || self.names_version
    }

    fn ended(&mut self, ended: Ended) -> Verdict<String> {
        match ended {
            Ended::Reply(ReplyBody::Administered { json }) => Verdict::Done(json),
            Ended::NotSent => {
                self.unanswered = self.unanswered.saturating_sub(1);
                Verdict::Again
            }
            // The leader aborted the operation, possibly after partial progress. A retry would fail in the same way.
            Ended::Refused(Refusal::Unavailable { text }) if !self.only_asks => {
                self.unanswered = self.unanswered.saturating_sub(1);
                Verdict::Failed(Failure { certainty: self.give_up(), reason: Reason::Unavailable(text) })
            }
            Ended::Refused(refusal) if refusal.is_definite() => {
                self.unanswered = self.unanswered.saturating_sub(1);
                Verdict::Again
            }
            Ended::Refused(_) | Ended::Lost if self.only_asks || self.names_version => Verdict::Again,
            Ended::Refused(_) | Ended::Lost => {
                let reason = Reason::Unreachable("the admin operation was sent but got no reply".into());
                Verdict::Failed(Failure { certainty: Certainty::Unknown, reason })
            }
            Ended::Reply(_) => Verdict::Failed(odd_reply(self.give_up())),
        }
    }

    fn give_up(&self) -> Certainty {
        if self.unanswered > 0 { Certainty::Unknown } else { Certainty::NotApplied }
    }
}

pub(crate) fn odd_reply(certainty: Certainty) -> Failure {
    Failure { certainty, reason: Reason::Unavailable("the reply has an unexpected type".into()) }
}

impl From<Failure> for ReadError {
    fn from(failure: Failure) -> Self {
        Self { reason: failure.reason }
    }
}

impl From<Failure> for WriteError {
    fn from(Failure { certainty, reason }: Failure) -> Self {
        match certainty {
            Certainty::NotApplied => Self::NotApplied { reason },
            Certainty::Unknown => Self::Unknown { reason },
        }
    }
}

impl From<Failure> for AdminError {
    fn from(Failure { certainty, reason }: Failure) -> Self {
        match certainty {
            Certainty::NotApplied => Self::Refused { reason },
            Certainty::Unknown => Self::Unknown { reason },
        }
    }
}

impl WriteReply {
    pub(crate) fn written(self) -> Result<Written, WriteError> {
        match self.outcome {
            Outcome::Written { version, created } => Ok(Written { version, created, served: self.served }),
            other => Err(refused_outcome(other)),
        }
    }

    pub(crate) fn deleted(self) -> Result<Deleted, WriteError> {
        match self.outcome {
            Outcome::Deleted { version } => Ok(Deleted { version: Some(version), served: self.served }),
            Outcome::NotFound => Ok(Deleted { version: None, served: self.served }),
            other => Err(refused_outcome(other)),
        }
    }

    pub(crate) fn batch_written(self) -> Result<BatchWritten, WriteError> {
        match self.outcome {
            Outcome::BatchWritten { versions } => Ok(BatchWritten { versions, served: self.served }),
            other => Err(refused_outcome(other)),
        }
    }
}

/// Converts an unsuccessful outcome to an error.
fn refused_outcome(outcome: Outcome) -> WriteError {
    match outcome {
        Outcome::ConditionFailed { index, current } => WriteError::ConditionFailed { index, current },
        Outcome::IdempotencyMismatch => WriteError::IdempotencyMismatch,
        // The outcome belongs to a different type of operation, so the effect of this write is unknown.
        other => WriteError::Unknown { reason: Reason::Unavailable(format!("unexpected outcome: {other:?}")) },
    }
}

/// Converts a time to live to milliseconds, rounding up.
pub(crate) fn ttl_ms(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_micros().div_ceil(1000)).unwrap_or(u64::MAX)
}

/// Builds a put operation.
pub(crate) fn put(key: Key, value: Bytes, options: &WriteOptions) -> Operation {
    Operation::Put { key, value, ttl_ms: options.ttl.map(ttl_ms), condition: options.condition }
}

/// Returns the key by which an operation is routed, or `None` for an empty batch.
pub(crate) fn first_key(operation: &Operation) -> Option<&Key> {
    match operation {
        Operation::Put { key, .. } | Operation::Delete { key, .. } => Some(key),
        Operation::Batch { conditions, writes } => {
            let written = writes.first().map(|write| match write {
                scatter_core::command::Write::Put { key, .. } | scatter_core::command::Write::Delete { key } => key,
            });
            conditions.first().map(|(key, _)| key).or(written)
        }
    }
}
