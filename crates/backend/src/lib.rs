//! Implements the data API's [`Backend`] with the client library. The gateway serves all requests through it, the node
//! those that it forwards, and the admin server its scans.

mod metrics;
mod request_client;
mod sessions;

pub use metrics::register_client;

use crate::request_client::RequestClient;
use futures::TryStreamExt as _;
use scatter_api::{
    Backend, Consistency, CutPageRequest, CutReply, CutRequest, Epoch, Failure, LargestRequest, PartitionUsage,
    RangeRequest, ReadPath, ReadReply, ReadRequest, Reason, RecordRequest, ScanReply, ScanRequest, SessionReply,
    SessionRequest, SweepRequest, TxnRequest, Usage, UsageRequest, WatchEvents, WatchRequest, WriteReply, WriteRequest,
};
use scatter_auth::Authorized;
use scatter_client::range::{RangeError, Snapshot};
use scatter_client::txn::{InvalidTransaction, TxnError};
use scatter_client::usage::UsageError;
use scatter_client::watch::WatchFailure;
use scatter_client::{
    Attributes, Client, CutError, GroupId, Outcome, PageReply, ReadError, ReadOptions, Reason as ClientReason,
    ScanOptions, Version, WriteError,
};
use scatter_protocol::admission::Limiter;
use scatter_protocol::command::IDEMPOTENCY_FULL;
use scatter_protocol::cut::CutAction;
use scatter_protocol::ring::Position;
use scatter_protocol::scan::{Page, PageLimits};
use scatter_protocol::txn::{OpErrorKind, TxnResult};
use scatter_protocol::types::ClusterId;
use scatter_protocol::usage::RecordQuery;
use scatter_protocol::watch::{Abbreviation, Cursor, MAX_GROUPS, WatchSpec, is_before};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A backend that forwards data API requests to the cluster through a [`Client`].
#[derive(Clone, Debug)]
pub struct ClientBackend {
    client: Client,
}

impl ClientBackend {
    /// Creates a backend that uses `client`.
    #[must_use]
    pub const fn new(client: Client) -> Self {
        Self { client }
    }

    /// Returns a backend that shares this client but sends all linearizable reads to the leader.
    #[must_use]
    pub fn with_leader_reads(&self) -> Self {
        Self::new(self.client.with_leader_reads())
    }
}

impl Backend for ClientBackend {
    async fn read(&self, request: Authorized<ReadRequest>) -> Result<ReadReply, Failure> {
        let options =
            ReadOptions { consistency: consistency(request.consistency), timeout: time_left(request.deadline) };
        let request_client = RequestClient::new(&self.client, request.flow());
        let reply = request_client.client().get_with_attributes(&request.key, options).await;
        request_client.end();
        read(reply, request.consistency)
    }

    async fn write(&self, request: Authorized<WriteRequest>) -> Result<WriteReply, Failure> {
        if request.extras.is_some() {
            return Box::pin(sessions::put(&self.client, request, Instant::now(), std::future::pending())).await;
        }
        let request_client = RequestClient::for_write(&self.client, &request, request.deadline);
        let WriteRequest { operation, extras: _, idempotency, deadline } = request.into_inner();
        let reply = request_client.client().execute(operation, idempotency, time_left(deadline)).await;
        request_client.end();
        write_result(reply)
    }

    async fn transact(&self, request: Authorized<TxnRequest>) -> Result<TxnResult, Failure> {
        let request_client = RequestClient::for_write(&self.client, &request, request.deadline);
        let TxnRequest { transaction, owner, idempotency_key, private_to, deadline } = request.into_inner();
        let sessions = request_client.client().sessions(owner).private_to(private_to);
        let result = sessions.transact(transaction, idempotency_key, time_left(deadline)).await;
        request_client.end();
        result.map_err(txn_failure)
    }

    async fn scan(&self, request: Authorized<ScanRequest>) -> Result<ScanReply, Failure> {
        let request_client = RequestClient::new(&self.client, request.flow());
        let ScanRequest { scan, limit, keys_only, consistency: requested, deadline } = request.into_inner();
        let options =
            ScanOptions { limit, keys_only, consistency: consistency(requested), timeout: time_left(deadline) };
        let page = request_client.client().page(&scan, options).await;
        request_client.end();
        let PageReply { rows, rest, served, staleness, .. } = page.map_err(|ReadError { reason }| refused(reason))?;
        let staleness = staleness.filter(|_| requested != Consistency::Linearizable);
        Ok(ScanReply { rows, rest, group: served.group, epoch: epoch(served.epoch), staleness })
    }

    async fn snapshot(&self, request: Authorized<RangeRequest>) -> Result<Arc<Snapshot>, Failure> {
        let client = self.client.clone().with_flow(request.flow());
        client.snapshot(&request.scan, request.keys_only, time_left(request.deadline)).await.map_err(range_failure)
    }

    async fn range_index(&self, request: Authorized<RangeRequest>) -> Result<Version, Failure> {
        let client = self.client.clone().with_flow(request.flow());
        client.range_index(&request.scan, time_left(request.deadline)).await.map_err(range_failure)
    }

    async fn range_changed(
        &self,
        request: Authorized<RangeRequest>,
        index: Version,
        until: Instant,
    ) -> Result<bool, Failure> {
        let wait = until.saturating_duration_since(Instant::now());
        // The library's first check of the index can outlast a short wait.
        let changed =
            tokio::time::timeout_at(request.deadline.into(), self.client.range_changed(&request.scan, index, wait));
        changed.await.unwrap_or(Err(RangeError::Failed { reason: ClientReason::Deadline })).map_err(range_failure)
    }

    async fn usage(&self, request: Authorized<UsageRequest>) -> Result<Usage, Failure> {
        let (client, timeout) = (self.client.clone().with_flow(request.flow()), time_left(request.deadline));
        let usage = match request.is_for_quota {
            true => client.usage_for_quota(&request.prefix, timeout).await,
            false => client.usage(&request.prefix, timeout).await,
        };
        usage.map(|it| Usage { keys: it.keys, bytes: it.bytes, is_exact: it.is_exact }).map_err(usage_failure)
    }

    async fn largest_partitions(&self, request: Authorized<LargestRequest>) -> Result<Vec<PartitionUsage>, Failure> {
        let (client, timeout) = (self.client.clone().with_flow(request.flow()), time_left(request.deadline));
        client.largest_partitions(&request.starts_with, request.limit, timeout).await.map_err(usage_failure)
    }

    async fn is_recorded(&self, request: Authorized<RecordRequest>) -> Result<bool, Failure> {
        let Some((query, deadline)) = record_query(&request) else { return Ok(false) };
        let client = self.client.clone().with_flow(request.flow());
        client.is_recorded(query, time_left(deadline)).await.map_err(usage_failure)
    }

    async fn take_cut(&self, request: Authorized<CutRequest>) -> Result<CutReply, Failure> {
        let hold = if request.is_default_hold { self.client.timeout_for_all_nodes(request.hold) } else { request.hold };
        let (ttl, timeout) = (request.ttl, time_left(request.deadline));
        let cut = match &request.scope {
            Some(scope) => self.client.take_range_cut(scope, hold, ttl, timeout).await,
            None => self.client.take_cut(request.kind, hold, ttl, timeout).await,
        };
        Ok(CutReply {
            cut: cut.map_err(cut_failure)?,
            cluster: self.client.cluster_id().unwrap_or_default(),
            cluster_name: self.client.cluster_name().to_owned(),
        })
    }

    async fn cut_page(&self, request: Authorized<CutPageRequest>) -> Result<Page, Failure> {
        let CutPageRequest { scope, cursor, limit, keys_only, deadline } = request.into_inner();
        let limits = PageLimits { rows: limit, keys_only, ..PageLimits::default() };
        self.client.cut_page(scope.as_ref(), &cursor, limits, time_left(deadline)).await.map_err(cut_failure)
    }

    async fn sweep(&self, request: Authorized<SweepRequest>) -> Result<(), Failure> {
        let SweepRequest { action, deadline } = request.into_inner();
        let is_check = matches!(action, CutAction::CheckContinuity { .. });
        self.client.sweep(action, time_left(deadline)).await.map_err(|error| match error {
            CutError::Interrupted | CutError::Unsupported if is_check => {
                Failure::rejected(Reason::Conflict, "a group has been below feature level 10 since that mark")
            }
            error => cut_failure(error),
        })
    }

    async fn boots(&self, deadline: Instant) -> Result<Vec<u64>, Failure> {
        let boots = self.client.boots(deadline.saturating_duration_since(Instant::now())).await;
        if boots.is_empty() {
            Err(Failure::rejected(Reason::Unavailable, "no node reports a leader"))
        } else {
            Ok(boots)
        }
    }

    async fn cluster(&self, deadline: Instant) -> Result<ClusterId, Failure> {
        if self.client.cluster_id().is_none() {
            // A timeout leaves the ID unknown, which is reported below.
            let _ = self.client.ready(deadline.saturating_duration_since(Instant::now())).await;
        }
        self.client.cluster_id().ok_or_else(|| Failure::rejected(Reason::Unavailable, "no node has replied yet"))
    }

    fn watched_groups(&self, spec: &WatchSpec) -> usize {
        count_parts(spec, self.client.ring().routes(), |route| &route.range.start)
    }

    async fn expand_cursor(
        &self,
        short: &Abbreviation,
        spec: &WatchSpec,
        deadline: Instant,
    ) -> Result<Cursor, Failure> {
        self.client.expand_cursor(short, spec, time_left(deadline)).await.map_err(watch_failure)
    }

    fn watch(&self, request: Authorized<WatchRequest>) -> WatchEvents {
        let client = self.client.clone().with_flow(request.flow());
        let WatchRequest { spec, start } = request.into_inner();
        Box::pin(client.watch(spec, start).map_err(watch_failure))
    }

    async fn session(&self, request: Authorized<SessionRequest>) -> Result<SessionReply, Failure> {
        let request_client = RequestClient::new(&self.client, request.flow());
        let reply = sessions::run(request_client.client(), request.into_inner()).await;
        request_client.end();
        reply.map_err(sessions::failure)
    }

    async fn read_when(
        &self,
        request: Authorized<ReadRequest>,
        is_wanted: impl Fn(Option<Version>) -> bool + Send + Sync,
        until: Instant,
    ) -> Result<ReadReply, Failure> {
        let (wait, timeout) = wait_and_timeout(until, request.deadline);
        let request_client = RequestClient::new(&self.client, request.flow());
        let reply = request_client.client().get_with_attributes_when(&request.key, is_wanted, wait, timeout).await;
        request_client.end();
        read(reply, Consistency::Linearizable)
    }

    async fn write_when(
        &self,
        request: Authorized<WriteRequest>,
        until: Instant,
        stop: impl Future<Output = ()> + Send,
    ) -> Result<WriteReply, Failure> {
        if request.extras.is_some() {
            return Box::pin(sessions::put(&self.client, request, until, stop)).await;
        }
        let request_client = RequestClient::for_write(&self.client, &request, request.deadline);
        let WriteRequest { operation, extras: _, idempotency, deadline } = request.into_inner();
        let (wait, timeout) = wait_and_timeout(until, deadline);
        let reply = request_client.client().execute_when(operation, idempotency, wait, timeout, stop).await;
        request_client.end();
        write_result(reply)
    }
}

fn read(
    reply: Result<(scatter_client::ReadReply, Attributes), ReadError>,
    requested: Consistency,
) -> Result<ReadReply, Failure> {
    let (reply, attributes) = reply.map_err(|ReadError { reason }| refused(reason))?;
    Ok(ReadReply {
        found: reply.found,
        attributes,
        group: reply.served.group,
        epoch: epoch(reply.served.epoch),
        staleness: reply.staleness.filter(|_| requested != Consistency::Linearizable),
        path: read_path(reply.path),
    })
}

fn write_result(reply: Result<scatter_client::WriteReply, WriteError>) -> Result<WriteReply, Failure> {
    match reply {
        Ok(reply) => {
            Ok(WriteReply { outcome: reply.outcome, group: reply.served.group, epoch: epoch(reply.served.epoch) })
        }
        Err(WriteError::NotApplied { reason }) => Err(refused(reason)),
        Err(WriteError::Unknown { reason: ClientReason::Deadline }) => {
            Err(Failure::unknown(Reason::Deadline, "the request timed out, and an attempt may have been applied"))
        }
        Err(error @ WriteError::Unknown { reason: ClientReason::DiskFull }) => {
            Err(Failure::unknown(Reason::Deadline, error.to_string()))
        }
        Err(WriteError::Unknown { reason }) => {
            tracing::debug!(%reason, "write outcome is unknown");
            // The API turns `Outcome::Unknown` into an error reply. The group and epoch are not known.
            Ok(WriteReply { outcome: Outcome::Unknown, group: GroupId::default(), epoch: Epoch::default() })
        }
        Err(error @ (WriteError::ConditionFailed { .. } | WriteError::IdempotencyMismatch)) => {
            // Not expected: `Client::execute` returns these cases as `Ok` outcomes.
            Err(Failure::rejected(Reason::Internal, error.to_string()))
        }
    }
}

fn txn_failure(error: TxnError) -> Failure {
    let detail = error.to_string();
    let reason = match error {
        TxnError::Invalid(InvalidTransaction::RangesTooLarge) => Reason::TooLarge,
        TxnError::Invalid(_) => Reason::Malformed,
        TxnError::Operation { kind: OpErrorKind::NotANumber, .. } => {
            let hint = "it must have no whitespace, such as the newline that `echo` appends";
            return Failure::rejected(Reason::AddFailed, format!("{detail}; {hint}"));
        }
        TxnError::Operation { kind: OpErrorKind::Overflow, .. } => Reason::AddFailed,
        TxnError::Operation { kind: OpErrorKind::ReadsTooLarge, .. } => Reason::TooLarge,
        TxnError::IdempotencyMismatch => Reason::IdempotencyMismatch,
        TxnError::SessionNotFound => Reason::SessionNotFound,
        TxnError::SessionLimit(limit) => return sessions::limit_failure(limit, detail),
        TxnError::Conflict => Reason::Conflict,
        TxnError::Unsupported => Reason::UpgradeIncomplete,
        // A group that does not respond in time is treated like a group that reports that it has lost its quorum.
        TxnError::NotApplied { reason: ClientReason::Deadline } => Reason::Unavailable,
        TxnError::NotApplied { reason } => return refused(reason),
        TxnError::Unknown { .. } => return Failure::unknown(Reason::Deadline, detail),
        _ => return Failure::unknown(Reason::Internal, detail),
    };
    Failure::rejected(reason, detail)
}

/// Returns the number of parts into which the starts of `groups`, in ring order, cut a watched range.
fn count_parts<G>(spec: &WatchSpec, groups: &[G], start: impl Fn(&G) -> &Position) -> usize {
    let (from, to) = spec.scan().span();
    let later = &groups[groups.partition_point(|group| *start(group) <= from)..];
    1 + later.partition_point(|group| is_before(start(group), to.as_ref())).min(MAX_GROUPS)
}

fn watch_failure(error: WatchFailure) -> Failure {
    let reason = match error {
        WatchFailure::Rejected { reason } => return refused(reason),
        WatchFailure::Invalid(_) => Reason::TooLarge,
        WatchFailure::Unsupported => Reason::UpgradeIncomplete,
        WatchFailure::TooMany { .. } => {
            return Failure::limited(Reason::Overloaded, Limiter::Watches, error.to_string());
        }
        _ => Reason::Internal,
    };
    Failure::rejected(reason, error.to_string())
}

fn range_failure(error: RangeError) -> Failure {
    let reason = match error {
        RangeError::Invalid => Reason::Malformed,
        RangeError::TooLarge { .. } | RangeError::TooManyGroups => Reason::TooLarge,
        RangeError::Contended => Reason::Conflict,
        RangeError::Unsupported => Reason::UpgradeIncomplete,
        RangeError::Failed { reason: ClientReason::Deadline } => Reason::Unavailable,
        RangeError::Failed { reason } => return refused(reason),
        _ => Reason::Internal,
    };
    Failure::rejected(reason, error.to_string())
}

/// Returns the query for a write's idempotency record with its deadline, or `None` if the write is never recorded.
fn record_query(request: &RecordRequest) -> Option<(RecordQuery, Instant)> {
    match request {
        RecordRequest::Write(WriteRequest { operation, extras, idempotency, deadline }) => {
            let (key, idempotency) = (operation.keys().into_iter().next()?.clone(), idempotency.as_ref()?);
            let query = match extras {
                Some(_) => RecordQuery::of_extended_put(key, idempotency.key.clone()),
                None => RecordQuery::of_write(key, idempotency),
            };
            Some((query, *deadline))
        }
        RecordRequest::Txn(TxnRequest { transaction, owner: _, idempotency_key, private_to: _, deadline }) => {
            Some((RecordQuery::of_transaction(transaction, idempotency_key.clone()?)?, *deadline))
        }
    }
}

fn usage_failure(error: UsageError) -> Failure {
    let reason = match error {
        UsageError::Invalid { .. } => Reason::Malformed,
        UsageError::Counting { .. } => Reason::Unavailable,
        UsageError::Failed { reason, .. } => return refused(reason),
        _ => Reason::Internal,
    };
    Failure::rejected(reason, error.to_string())
}

fn cut_failure(error: CutError) -> Failure {
    let rejected = |reason| Failure::rejected(reason, error.to_string());
    // A group that does not respond in time is treated like a group that reports that it has lost its quorum.
    let caused_by = |reason: &ClientReason| match refused(reason.clone()) {
        Failure { reason: Reason::Deadline, .. } => rejected(Reason::Unavailable),
        failure if reason.is_retryable() => Failure { limiter: failure.limiter, ..rejected(failure.reason) },
        failure => failure,
    };
    match &error {
        CutError::Group { group, reason } => Failure { group: Some(*group), ..caused_by(reason) },
        CutError::Throttled(group) => {
            Failure { group: Some(*group), limiter: Some(Limiter::Cuts), ..rejected(Reason::Overloaded) }
        }
        CutError::Interrupted => rejected(Reason::CutInterrupted),
        CutError::TooManyCuts(_) | CutError::TooManySnapshots => {
            Failure::limited(Reason::TooManyCuts, Limiter::Cuts, error.to_string())
        }
        CutError::Unsupported => rejected(Reason::UpgradeIncomplete),
        CutError::Lost => rejected(Reason::CutLost),
        CutError::Other(reason) => caused_by(reason),
    }
}

/// Returns two durations for a long poll: the remaining wait, which ends at `until`, and the time from the end of that
/// wait to the request's `deadline`.
fn wait_and_timeout(until: Instant, deadline: Instant) -> (Duration, Option<Duration>) {
    let now = Instant::now();
    (until.saturating_duration_since(now), Some(deadline.saturating_duration_since(until.max(now))))
}

fn time_left(deadline: Instant) -> Option<Duration> {
    Some(deadline.saturating_duration_since(Instant::now()))
}

/// Converts the client library's read path to the data API's type.
#[must_use]
pub const fn read_path(path: scatter_client::ReadPath) -> ReadPath {
    match path {
        scatter_client::ReadPath::Lease => ReadPath::Lease,
        scatter_client::ReadPath::Quorum => ReadPath::Quorum,
        scatter_client::ReadPath::Stale => ReadPath::Stale,
    }
}

/// Converts the data API's consistency level to the client library's type.
#[must_use]
pub fn consistency(requested: Consistency) -> scatter_client::Consistency {
    match requested {
        Consistency::Linearizable => scatter_client::Consistency::Linearizable,
        Consistency::Bounded { max_staleness } => scatter_client::Consistency::Bounded {
            max_staleness_ms: u64::try_from(max_staleness.as_millis()).unwrap_or(u64::MAX),
        },
        Consistency::Any => scatter_client::Consistency::Any,
    }
}

/// Converts the client library's epoch to the data API's type.
#[must_use]
pub const fn epoch(epoch: scatter_client::Epoch) -> Epoch {
    Epoch { configuration: epoch.configuration, range: epoch.range }
}

/// Returns the API error for a request that was definitely not applied.
fn refused(reason: ClientReason) -> Failure {
    let (text, limiter) = (reason.to_string(), reason.limiter());
    let (kind, retry_after) = match reason {
        ClientReason::Forbidden(text) => {
            return Failure::rejected(Reason::Forbidden, format!("a node denied this server's request: {text}"));
        }
        ClientReason::Unavailable(text) if text == IDEMPOTENCY_FULL => {
            return Failure::limited(Reason::Overloaded, Limiter::IdempotencyKeys, text);
        }
        ClientReason::NoOwner
        | ClientReason::NoLeader
        | ClientReason::Unreachable(_)
        | ClientReason::Unavailable(_)
        | ClientReason::Forgotten => (Reason::Unavailable, None),
        ClientReason::Sealed { retry_after, .. } => (Reason::Unavailable, Some(retry_after)),
        ClientReason::Overloaded { retry_after, .. } => (Reason::Overloaded, Some(retry_after)),
        ClientReason::DiskFull => (Reason::StorageFull, None),
        ClientReason::Deadline => (Reason::Deadline, None),
        ClientReason::Malformed(_) => (Reason::Malformed, None),
        ClientReason::TooLarge { .. } => (Reason::TooLarge, None),
        ClientReason::Conflict(_) | ClientReason::Gone { .. } => (Reason::Conflict, None),
    };
    let failure = Failure { limiter, ..Failure::rejected(kind, text) };
    match retry_after {
        Some(wait) => failure.with_retry_after(wait),
        None => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_protocol::scan::Scan;

    #[test]
    fn only_boundaries_inside_a_range_add_parts() {
        let boundaries = [0, 1, 2, 3].map(|index| Scan::segment(index, 4).unwrap().edge());
        let scans = [Scan::prefix("a").unwrap(), Scan::segment(0, 2).unwrap(), Scan::prefix("a/").unwrap()];
        assert_eq!(
            scans.map(|scan| count_parts(&WatchSpec::new(scan, false).unwrap(), &boundaries, |at| at)),
            [4, 2, 1]
        );
    }
}
