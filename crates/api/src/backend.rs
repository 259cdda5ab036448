//! The interface between the HTTP data API and the store.

mod coordination;
mod usage;

pub use coordination::{SessionAction, SessionReply, SessionRequest, WatchEvents, WatchRequest};
pub use usage::{LargestRequest, PartitionUsage, RecordRequest, Usage, UsageRequest};

use crate::put_options::PutOptions;
use bytes::Bytes;
use scatter_auth::Authorized;
use scatter_protocol::admission::Limiter;
use scatter_protocol::attributes::Attributes;
use scatter_protocol::command::{Found, Idempotency, Operation, Outcome};
use scatter_protocol::cut::{Cut, CutAction, CutCursor, CutKind, CutScope};
use scatter_protocol::range::Snapshot;
use scatter_protocol::ring::Key;
use scatter_protocol::scan::{Page, Rows, Scan};
use scatter_protocol::txn::{Transaction, TxnResult};
use scatter_protocol::types::{ClusterId, ConfigurationVersion, GroupId, RangeVersion, Version};
use scatter_protocol::watch::{Abbreviation, Cursor, WatchSpec};
use scatter_service::WriteOutcome;
use std::borrow::Cow;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Reads and writes keys. A node implements this trait using its replicas. A gateway implements it using the client
/// library.
///
/// Each call must return at most a few milliseconds after its request's deadline, because the HTTP layer does not
/// enforce the deadline. The call's future is dropped if the client disconnects. A write that has started can still be
/// applied after its future is dropped.
pub trait Backend: Clone + Send + Sync + 'static {
    /// Reads one key. The future runs on the connection's task, and should complete on its first poll if the result is
    /// available immediately.
    fn read(&self, request: Authorized<ReadRequest>) -> impl Future<Output = Result<ReadReply, Failure>> + Send;

    /// Applies one write exactly once.
    ///
    /// The backend must handle three outcomes itself. After `Forgotten` or `StampAhead`, which mean that the revision
    /// used to deduplicate the write is too old or too new, it retries with a new revision. After `NotOwner`, it
    /// retries at another group. If the backend returns one of these outcomes, the API reports an internal error.
    fn write(&self, request: Authorized<WriteRequest>) -> impl Future<Output = Result<WriteReply, Failure>> + Send;

    /// Runs one transaction exactly once.
    fn transact(&self, request: Authorized<TxnRequest>) -> impl Future<Output = Result<TxnResult, Failure>> + Send;

    /// Reads the first page of a scan.
    fn scan(&self, request: Authorized<ScanRequest>) -> impl Future<Output = Result<ScanReply, Failure>> + Send;

    /// Reads all keys of a range at one moment.
    fn snapshot(
        &self,
        request: Authorized<RangeRequest>,
    ) -> impl Future<Output = Result<Arc<Snapshot>, Failure>> + Send;

    /// Returns an index that every later change of the range exceeds.
    fn range_index(&self, request: Authorized<RangeRequest>) -> impl Future<Output = Result<Version, Failure>> + Send;

    /// Long poll: returns true as soon as the range may have changed after `index`, or false when `until` passes.
    fn range_changed(
        &self,
        request: Authorized<RangeRequest>,
        index: Version,
        until: Instant,
    ) -> impl Future<Output = Result<bool, Failure>> + Send;

    /// Measures a prefix. Fails with [`Reason::Unavailable`] if the first count outlasts the deadline. That count
    /// continues, so a later call succeeds.
    fn usage(&self, request: Authorized<UsageRequest>) -> impl Future<Output = Result<Usage, Failure>> + Send;

    /// Returns the largest and the fastest-growing partitions in one list, the largest first. Fails like
    /// [`Self::usage`].
    fn largest_partitions(
        &self,
        request: Authorized<LargestRequest>,
    ) -> impl Future<Output = Result<Vec<PartitionUsage>, Failure>> + Send;

    /// Returns true if the write would be answered from the record of its idempotency key, and so would change nothing.
    /// The read is linearizable. A write without an idempotency key has no record.
    fn is_recorded(&self, request: Authorized<RecordRequest>) -> impl Future<Output = Result<bool, Failure>> + Send;

    /// Takes a cut. If the future is dropped, the backend frees the cut.
    fn take_cut(&self, request: Authorized<CutRequest>) -> impl Future<Output = Result<CutReply, Failure>> + Send;

    /// Reads one page of a cut.
    fn cut_page(&self, request: Authorized<CutPageRequest>) -> impl Future<Output = Result<Page, Failure>> + Send;

    /// Applies an idempotent action in every group. After a failure, some groups may have applied it.
    fn sweep(&self, request: Authorized<SweepRequest>) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Returns the ID of the cluster, as soon as it is known.
    fn cluster(&self, deadline: Instant) -> impl Future<Output = Result<ClusterId, Failure>> + Send;

    /// Returns the boot nonces of at least one node that is running now.
    fn boots(&self, deadline: Instant) -> impl Future<Output = Result<Vec<u64>, Failure>> + Send;

    /// Estimates the number of groups that a watch of `spec` polls. The result is at least 1.
    fn watched_groups(&self, spec: &WatchSpec) -> usize;

    /// Returns the cursor that `short` stands for, or the default cursor if one of its boundaries is gone.
    fn expand_cursor(
        &self,
        short: &Abbreviation,
        spec: &WatchSpec,
        deadline: Instant,
    ) -> impl Future<Output = Result<Cursor, Failure>> + Send;

    /// Starts a watch. The stream must use bounded memory while it is not polled.
    fn watch(&self, request: Authorized<WatchRequest>) -> WatchEvents;

    /// Runs an operation on sessions.
    fn session(
        &self,
        request: Authorized<SessionRequest>,
    ) -> impl Future<Output = Result<SessionReply, Failure>> + Send;

    /// Long poll: waits until `is_wanted` accepts the key's version or `until` passes, and returns a linearizable read.
    fn read_when(
        &self,
        request: Authorized<ReadRequest>,
        is_wanted: impl Fn(Option<Version>) -> bool + Send + Sync,
        until: Instant,
    ) -> impl Future<Output = Result<ReadReply, Failure>> + Send;

    /// Long poll: applies a conditional write once its condition holds and no earlier write is waiting for the same
    /// key. Makes a last attempt at the time `until`.
    ///
    /// If the `stop` future completes, the call stops waiting and fails. A write attempt that is already in progress is
    /// not cancelled.
    fn write_when(
        &self,
        request: Authorized<WriteRequest>,
        until: Instant,
        stop: impl Future<Output = ()> + Send,
    ) -> impl Future<Output = Result<WriteReply, Failure>> + Send;
}

/// The consistency level of a read.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Consistency {
    /// The read sees every write that was acknowledged before the read began.
    #[default]
    Linearizable,
    /// The read sees every write that was acknowledged more than `max_staleness` ago.
    Bounded {
        /// The bound on staleness.
        max_staleness: Duration,
    },
    /// The read returns the nearest replica's state, which may be arbitrarily stale.
    Any,
}

impl Consistency {
    /// Returns the name used in `?consistency=` and `Scatter-Consistency`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Linearizable => "linearizable",
            Self::Bounded { .. } => "bounded",
            Self::Any => "any",
        }
    }
}

/// A request to read one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadRequest {
    /// The key to read.
    pub key: Key,
    /// The consistency level.
    pub consistency: Consistency,
    /// The deadline for the reply.
    pub deadline: Instant,
}

/// The mechanism that served a read.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ReadPath {
    /// The leader served the read under its lease.
    Lease,
    /// A primary replica served the read under its lease.
    Primary,
    /// A majority confirmed the read (ReadIndex).
    Quorum,
    /// A replica served the read from possibly stale state.
    Stale,
}

impl ReadPath {
    /// All variants, in discriminant order.
    pub const ALL: [Self; 4] = [Self::Lease, Self::Primary, Self::Quorum, Self::Stale];

    /// Returns the value of the metric label.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Lease => "lease",
            Self::Primary => "primary",
            Self::Quorum => "quorum",
            Self::Stale => "stale",
        }
    }
}

/// The versions of a group's membership and key range, as sent in `Scatter-Epoch`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Epoch {
    /// The version of the group's membership.
    pub configuration: ConfigurationVersion,
    /// The version of the group's key range.
    pub range: RangeVersion,
}

/// The result of a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadReply {
    /// The value, if the key exists.
    pub found: Option<Found>,
    /// The value's metadata and session.
    pub attributes: Attributes,
    /// The group that served the read.
    pub group: GroupId,
    /// The versions of the group's membership and key range at the time of the read.
    pub epoch: Epoch,
    /// An upper bound on staleness, or `None` for a linearizable read.
    pub staleness: Option<Duration>,
    /// The mechanism that served the read.
    pub path: ReadPath,
}

/// A request for one page of a scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScanRequest {
    /// The keys that remain to be listed.
    pub scan: Scan,
    /// The maximum number of rows.
    pub limit: u32,
    /// True if values are omitted.
    pub keys_only: bool,
    /// The consistency level.
    pub consistency: Consistency,
    /// The deadline for the reply.
    pub deadline: Instant,
}

/// One page of a scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScanReply {
    /// The rows of the page.
    pub rows: Rows,
    /// The remainder of the scan, or `None` on the last page.
    pub rest: Option<Scan>,
    /// The group that served the page.
    pub group: GroupId,
    /// The versions of the group's membership and key range at the time of the read.
    pub epoch: Epoch,
    /// An upper bound on staleness, or `None` for a linearizable read.
    pub staleness: Option<Duration>,
}

/// A request about all keys of a range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RangeRequest {
    /// The range, which may be a single key.
    pub scan: Scan,
    /// True if values are omitted.
    pub keys_only: bool,
    /// The deadline for the reply.
    pub deadline: Instant,
}

/// A request to write one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteRequest {
    /// A put or a delete.
    pub operation: Operation,
    /// The session or metadata of a put. They are boxed to keep the futures of other writes small.
    pub extras: Option<Box<PutExtras>>,
    /// The client's `Idempotency-Key`.
    pub idempotency: Option<Idempotency>,
    /// The deadline for the reply.
    pub deadline: Instant,
}

/// The further parts of a put that has a session or metadata.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PutExtras {
    /// The metadata and lifetime.
    pub options: PutOptions,
    /// The user who must own the session that the put names, if it names one.
    pub owner: Bytes,
    /// As in a [`TxnRequest`], because such a put is recorded with the digest of a transaction.
    pub private_to: Option<u64>,
}

/// The result of a decided (committed) write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteReply {
    /// The result of applying the write.
    pub outcome: Outcome,
    /// The group that decided the write.
    pub group: GroupId,
    /// The versions of the group's membership and key range at the time of the write.
    pub epoch: Epoch,
}

/// A request to run a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TxnRequest {
    /// A valid transaction.
    pub transaction: Transaction,
    /// The user who must own the session that the transaction names, if it names one.
    pub owner: Bytes,
    /// The client's `Idempotency-Key`.
    pub idempotency_key: Option<Bytes>,
    /// The user to whom the transaction's digest is [private](Idempotency::private_to), if any.
    pub private_to: Option<u64>,
    /// The deadline for the reply.
    pub deadline: Instant,
}

/// A request to take a cut: a linearizable snapshot of all keys, or of a range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CutRequest {
    /// The reader and the keys of a range cut, which is always plain.
    pub scope: Option<CutScope>,
    /// Whether the cut has views, a mark or both.
    pub kind: CutKind,
    /// The limit for the pause of writes.
    pub hold: Duration,
    /// True if the caller has not chosen `hold`, so that distant nodes may lengthen it.
    pub is_default_hold: bool,
    /// How long the nodes keep the cut.
    pub ttl: Duration,
    /// The deadline for the reply.
    pub deadline: Instant,
}

/// A new cut.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CutReply {
    /// The cut.
    pub cut: Cut,
    /// The cluster that keeps the cut.
    pub cluster: ClusterId,
    /// The name of that cluster.
    pub cluster_name: String,
}

/// A request for one page of a cut.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CutPageRequest {
    /// The reader and the keys of a range cut.
    pub scope: Option<CutScope>,
    /// The start of the page.
    pub cursor: CutCursor,
    /// The maximum number of rows.
    pub limit: u32,
    /// True if values are omitted.
    pub keys_only: bool,
    /// The deadline for the reply.
    pub deadline: Instant,
}

/// A request to renew or free a cut, to record a backup, or to raise the version floor.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SweepRequest {
    /// The action for every group, or for those of its range.
    pub action: CutAction,
    /// The deadline for the reply.
    pub deadline: Instant,
}

/// The reason a request failed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Reason {
    /// The request is invalid (400).
    Malformed,
    /// A node denied the request because this program's certificate lacks the permission (403).
    Forbidden,
    /// The session has ended, never existed, or belongs to another user (404).
    SessionNotFound,
    /// The request conflicts with another operation (409).
    Conflict,
    /// An add found a value that is not an integer, or its sum is out of range (409).
    AddFailed,
    /// A part of the cut no longer exists on any node (410).
    CutLost,
    /// The request exceeds a size limit (413). The failure's `detail` text names the limit.
    TooLarge,
    /// Another node owns the key, and forwarding is disabled (421).
    Misdirected,
    /// A transaction's idempotency key was used for another transaction (422).
    IdempotencyMismatch,
    /// The client has exceeded a quota (429).
    Quota,
    /// The limit on open cuts is reached (429).
    TooManyCuts,
    /// An internal error (500).
    Internal,
    /// The key's group has no leader or quorum, or has stopped serving the key's range while the range moves to another
    /// group (503).
    Unavailable,
    /// No attempt to take a cut paused all groups at the same time (503).
    CutInterrupted,
    /// Too many requests are in flight (503).
    Overloaded,
    /// There is no disk space for writes (503).
    StorageFull,
    /// The program is shutting down (503).
    Draining,
    /// Not all nodes support the request yet (503).
    UpgradeIncomplete,
    /// The deadline passed (504).
    Deadline,
}

/// An error from the backend.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// The category of the error.
    pub reason: Reason,
    /// A human-readable explanation.
    pub detail: Cow<'static, str>,
    /// The suggested delay before a retry.
    pub retry_after: Option<Duration>,
    /// Whether a failed write could have been applied. Use `NotApplied` only if every attempt was definitely rejected.
    pub outcome: WriteOutcome,
    /// The group that made a cut, a page of a cut or a sweep fail.
    pub group: Option<GroupId>,
    /// The limiter that has refused the request.
    pub limiter: Option<Limiter>,
}

impl Failure {
    /// Creates the failure of a request that had no effect: any read, or a rejected write.
    pub fn rejected(reason: Reason, detail: impl Into<Cow<'static, str>>) -> Self {
        Self {
            reason,
            detail: detail.into(),
            retry_after: None,
            outcome: WriteOutcome::NotApplied,
            group: None,
            limiter: None,
        }
    }

    /// Like [`Self::rejected`], for a request that `limiter` has refused.
    pub fn limited(reason: Reason, limiter: Limiter, detail: impl Into<Cow<'static, str>>) -> Self {
        Self { limiter: Some(limiter), ..Self::rejected(reason, detail) }
    }

    /// Creates the failure of a write that may have been applied, or may still be applied later.
    pub fn unknown(reason: Reason, detail: impl Into<Cow<'static, str>>) -> Self {
        Self { outcome: WriteOutcome::Unknown, ..Self::rejected(reason, detail) }
    }

    /// Sets the suggested delay before a retry.
    #[must_use]
    pub const fn with_retry_after(mut self, wait: Duration) -> Self {
        self.retry_after = Some(wait);
        self
    }
}
