//! The path of all writes to the backend. It applies the `[prefix]` entries of the auth file: quotas and auditing.

mod audit;
mod meters;
mod names;

pub use audit::{Effect, WriteAudit};

use crate::backend::{Backend, RecordRequest, TxnRequest, WriteReply, WriteRequest};
use crate::metrics::ApiMetrics;
use crate::reply::{self, Access};
use meters::{Amount, Excess, Meters};
use scatter_auth::{Authorized, Caller};
use scatter_protocol::command::Operation;
use scatter_protocol::ring::Key;
use scatter_protocol::txn::{Action, Part, TxnResult};
use scatter_service::{Problem, WriteOutcome};
use std::time::Duration;

/// The interval at which a waiting put checks its quotas again.
const WAITING_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Sends writes to a backend. Clones share their measurements.
#[derive(Clone)]
pub(crate) struct Writes<B> {
    backend: B,
    meters: Meters<B>,
}

impl<B: Backend> Writes<B> {
    pub(crate) fn new(backend: B, metrics: &ApiMetrics) -> Self {
        Self { meters: Meters::new(backend.clone(), metrics.measurements.clone()), backend }
    }

    /// See [`Backend::write`].
    pub(crate) async fn write(
        &self,
        caller: &Caller,
        request: Authorized<WriteRequest>,
    ) -> Result<WriteReply, Problem> {
        let audit = WriteAudit::of_operation(caller, &request.operation);
        let access = Access::Write { is_idempotent: request.idempotency.is_some() };
        if let Some(excess) = self.check_put(caller, &request)
            && let Err(problem) = Box::pin(self.admit_write_retry(caller, &request, excess)).await
        {
            return audit.end_write(Err(problem));
        }
        audit.end_write(self.backend.write(request).await.map_err(|failure| reply::failure(failure, access)))
    }

    /// See [`Backend::write_when`]. If `stop` returns a problem, that problem replaces the backend's error.
    pub(crate) async fn write_when(
        &self,
        caller: &Caller,
        request: Authorized<WriteRequest>,
        until: std::time::Instant,
        stop: impl Future<Output = Option<Problem>> + Send,
    ) -> Result<WriteReply, Problem> {
        let audit = WriteAudit::of_operation(caller, &request.operation);
        let access = Access::Write { is_idempotent: request.idempotency.is_some() };
        let mut awaited = put_of(&request).map(|(key, _)| key.clone());
        if let Some(excess) = self.check_put(caller, &request) {
            if let Err(problem) = self.admit_write_retry(caller, &request, excess).await {
                return audit.end_write(Err(problem));
            }
            awaited = None;
        }
        let (grant, mut lost) = (request.derive(()), None);
        let stop = async {
            lost = tokio::select! {
                problem = stop => problem,
                excess = self.await_excess(caller, &grant, awaited) => Some(excess.refuse(caller)),
            };
        };
        audit.end_write(match (self.backend.write_when(request, until, stop).await, lost) {
            (Err(failure), Some(problem)) if failure.outcome == WriteOutcome::NotApplied => Err(problem),
            (answer, _) => answer.map_err(|failure| reply::failure(failure, access)),
        })
    }

    /// Waits until a prefix of `key` exceeds its quota. Never returns for a key without a quota.
    async fn await_excess(&self, caller: &Caller, grant: &Authorized<()>, key: Option<Key>) -> Box<Excess> {
        let has_quota = |key: &Key| caller.prefixes().covering(key.bytes()).any(|(_, rule)| rule.quota.is_set());
        let Some(key) = key.filter(has_quota) else { return std::future::pending().await };
        let mut caller = caller.clone();
        loop {
            tokio::time::sleep(WAITING_CHECK_INTERVAL).await;
            caller = caller.refreshed();
            if let Some(excess) = self.meters.record(&caller, grant, &key, Amount::default()) {
                return excess;
            }
        }
    }

    /// See [`Backend::transact`].
    pub(crate) async fn transact(
        &self,
        caller: &Caller,
        request: Authorized<TxnRequest>,
    ) -> Result<TxnResult, Problem> {
        let audits = WriteAudit::of_branches(caller, &request.transaction);
        let is_idempotent = request.idempotency_key.is_some() || request.transaction.is_read_only();
        let answer = match self.admit_transaction(caller, &request).await {
            Ok(()) => {
                let answer = self.backend.transact(request).await;
                answer.map_err(|failure| reply::failure(failure, Access::Write { is_idempotent }))
            }
            Err(problem) => Err(problem),
        };
        WriteAudit::end_branches(audits, &answer);
        answer
    }

    /// Refuses a transaction if either branch stores a value under a prefix that exceeds its quota.
    pub(crate) async fn admit_transaction(
        &self,
        caller: &Caller,
        request: &Authorized<TxnRequest>,
    ) -> Result<(), Problem> {
        let transaction = &request.transaction;
        let mut actions = transaction.then.iter().chain(&transaction.otherwise);
        let excess = actions.find_map(|(key, action)| match action {
            Action::Get | Action::Delete => None,
            action => self.meters.record(caller, request, key, Amount::of_put(key, action.value_bytes())),
        });
        // A release needs an existing key, and cannot enlarge its value and metadata beyond 128 bytes.
        let Some(excess) = excess.filter(|_| !Part::whole(transaction.clone()).is_release()) else { return Ok(()) };
        let record = request.idempotency_key.is_some().then(|| RecordRequest::Txn(TxnRequest::clone(request)));
        Box::pin(self.admit_retry(caller, record.map(|record| request.derive(record)), excess)).await
    }

    fn check_put(&self, caller: &Caller, request: &Authorized<WriteRequest>) -> Option<Box<Excess>> {
        let (key, value_bytes) = put_of(request)?;
        self.meters.record(caller, request, key, Amount::of_put(key, value_bytes))
    }

    async fn admit_write_retry(
        &self,
        caller: &Caller,
        request: &Authorized<WriteRequest>,
        excess: Box<Excess>,
    ) -> Result<(), Problem> {
        let record = request.idempotency.is_some().then(|| RecordRequest::Write(WriteRequest::clone(request)));
        self.admit_retry(caller, record.map(|record| request.derive(record)), excess).await
    }

    /// Refuses a write above a quota, unless the store has its result and will only repeat that.
    async fn admit_retry(
        &self,
        caller: &Caller,
        record: Option<Authorized<RecordRequest>>,
        excess: Box<Excess>,
    ) -> Result<(), Problem> {
        let Some(record) = record else { return Err(excess.refuse(caller)) };
        match self.backend.is_recorded(record).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(excess.refuse(caller)),
            Err(failure) => Err(reply::failure(failure, Access::Write { is_idempotent: true })),
        }
    }
}

/// Returns the key of a put and the size of its value and metadata. The HTTP API sends no batches.
fn put_of(request: &WriteRequest) -> Option<(&Key, usize)> {
    let meta_bytes = request.extras.as_ref().map_or(0, |extras| extras.options.meta_bytes());
    match &request.operation {
        Operation::Put { key, value, .. } => Some((key, value.len() + meta_bytes)),
        Operation::Delete { .. } | Operation::Batch { .. } => None,
    }
}
