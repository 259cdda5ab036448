//! The path of all writes to the backend. It keeps idempotency keys from revealing values, and applies the `[prefix]`
//! entries of the auth file: quotas and auditing.

mod audit;
mod growth;
mod idempotency;
mod meters;
mod names;
mod reserve;

pub use audit::{Effect, WriteAudit};

use crate::backend::{Backend, TxnRequest, WriteReply, WriteRequest};
use crate::metrics::ApiMetrics;
use crate::reply::{self, Access};
use growth::Growth;
use idempotency::{Digest, Keyed};
use meters::{Amount, Excess, Meters};
use scatter_auth::{Authorized, Caller};
use scatter_protocol::command::Operation;
use scatter_protocol::ring::Key;
use scatter_protocol::txn::{Action, Part, TxnResult};
use scatter_service::metrics::Counters;
use scatter_service::{Problem, WriteOutcome};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;

/// The interval at which a waiting put checks its quotas again.
const WAITING_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The purpose of a transaction. It decides whether a prefix at its quota admits it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// A single put or add, which is refused.
    Put,
    /// A client's transaction or lock. It is admitted if it is a small lock, or does not enlarge the prefix.
    Transaction,
    /// The release of locks, which is admitted.
    Release,
}

/// Keeps other transactions from counting on the same deletes, until it is dropped after the commit.
pub(crate) type Turns = Vec<OwnedMutexGuard<()>>;

/// A put, as far as quotas concern it.
struct Put {
    key: Key,
    amount: Amount,
    is_small_lock: bool,
}

/// Sends writes to a backend. Clones share their measurements.
#[derive(Clone)]
pub(crate) struct Writes<B> {
    backend: B,
    meters: Meters<B>,
    false_conditions: Counters,
}

impl<B: Backend> Writes<B> {
    pub(crate) fn new(backend: B, metrics: &ApiMetrics) -> Self {
        let meters = Meters::new(backend.clone(), metrics.measurements.clone());
        Self { backend, meters, false_conditions: metrics.false_conditions.clone() }
    }

    /// See [`Backend::write`].
    pub(crate) async fn write(
        &self,
        caller: &Caller,
        mut request: Authorized<WriteRequest>,
    ) -> Result<WriteReply, Problem> {
        let audit = WriteAudit::of_operation(caller, &request.operation);
        let access = Access::Write { is_idempotent: request.idempotency.is_some() };
        let digest = Digest::choose(caller, &mut request);
        if let Err(problem) = self.admit_write(caller, &request).await {
            return audit.end_write(Err(problem));
        }
        let answer = self.backend.write(request).await;
        audit.end_write(digest.settle(&self.backend, answer).await.map_err(|failure| reply::failure(failure, access)))
    }

    /// See [`Backend::write_when`]. If `stop` returns a problem, that problem replaces the backend's error.
    pub(crate) async fn write_when(
        &self,
        caller: &Caller,
        mut request: Authorized<WriteRequest>,
        until: std::time::Instant,
        stop: impl Future<Output = Option<Problem>> + Send,
    ) -> Result<WriteReply, Problem> {
        let audit = WriteAudit::of_operation(caller, &request.operation);
        let access = Access::Write { is_idempotent: request.idempotency.is_some() };
        let digest = Digest::choose(caller, &mut request);
        let awaited = match self.admit_write(caller, &request).await {
            Ok(is_retry) => Put::of(caller, &request).filter(|_| !is_retry),
            Err(problem) => return audit.end_write(Err(problem)),
        };
        let (grant, mut lost) = (request.derive(()), None);
        let stop = async {
            lost = tokio::select! {
                problem = stop => problem,
                excess = self.await_excess(caller, &grant, awaited) => Some(excess.refuse(caller)),
            };
        };
        let answer = self.backend.write_when(request, until, stop).await;
        audit.end_write(match (digest.settle(&self.backend, answer).await, lost) {
            (Err(failure), Some(problem)) if failure.outcome == WriteOutcome::NotApplied => Err(problem),
            (answer, _) => answer.map_err(|failure| reply::failure(failure, access)),
        })
    }

    /// Waits until a quota refuses `put`. Never returns for a key without a quota.
    async fn await_excess(&self, caller: &Caller, grant: &Authorized<()>, put: Option<Put>) -> Excess {
        let has_quota = |put: &Put| caller.prefixes().covering(put.key.bytes()).any(|(_, rule)| rule.quota.is_set());
        let Some(put) = put.filter(has_quota) else { return std::future::pending().await };
        let mut caller = caller.clone();
        loop {
            tokio::time::sleep(WAITING_CHECK_INTERVAL).await;
            caller = caller.refreshed();
            if let Some(excess) = put.refused_by(self.meters.record(&caller, grant, &put.key, Amount::default())) {
                return excess;
            }
        }
    }

    /// See [`Backend::transact`].
    pub(crate) async fn transact(
        &self,
        caller: &Caller,
        mut request: Authorized<TxnRequest>,
        purpose: Purpose,
    ) -> Result<TxnResult, Problem> {
        let audits = WriteAudit::of_branches(caller, &request.transaction);
        let is_idempotent = request.idempotency_key.is_some() || request.transaction.is_read_only();
        let answer = async {
            let digest = Digest::choose(caller, &mut request);
            let _turns = self.admit_transaction(caller, &request, purpose).await?;
            let answer = self.backend.transact(request).await;
            let answer = digest.settle(&self.backend, answer).await;
            answer.map_err(|failure| reply::failure(failure, Access::Write { is_idempotent }))
        };
        let answer = answer.await;
        WriteAudit::end_branches(audits, &answer);
        if purpose == Purpose::Transaction && answer.as_ref().is_ok_and(|it| it.failed.is_some() && !it.replayed) {
            self.false_conditions.increment(0);
        }
        answer
    }

    /// Refuses a transaction if either branch enlarges a prefix that must not grow.
    pub(crate) async fn admit_transaction(
        &self,
        caller: &Caller,
        request: &Authorized<TxnRequest>,
        purpose: Purpose,
    ) -> Result<Turns, Problem> {
        if purpose == Purpose::Release {
            return Ok(Turns::new());
        }
        // All transactions take their turns in the order of the prefixes.
        let (transaction, mut full) = (&request.transaction, BTreeMap::new());
        for (key, action) in transaction.then.iter().chain(&transaction.otherwise) {
            if !matches!(action, Action::Get | Action::Delete) {
                let found = self.meters.record(caller, request, key, Amount::of_put(key, action.value_bytes()));
                full.extend(found.into_iter().map(|excess| (excess.prefix.clone(), excess)));
            }
        }
        // A release needs an existing key, and cannot enlarge its value and metadata beyond 128 bytes.
        if full.is_empty() || Part::whole(transaction.clone()).is_release() {
            return Ok(Turns::new());
        }
        let mut turns = Turns::new();
        for excess in full.into_values() {
            if purpose == Purpose::Put || !Box::pin(self.fits(caller, request, &excess, &mut turns)).await? {
                drop(turns);
                return Box::pin(self.admit_retry(caller, request, &excess)).await.map(|()| Turns::new());
            }
        }
        Ok(turns)
    }

    /// Returns true if the full prefix of `excess` admits both branches.
    async fn fits(
        &self,
        caller: &Caller,
        request: &Authorized<TxnRequest>,
        excess: &Excess,
        turns: &mut Turns,
    ) -> Result<bool, Problem> {
        let Ok(mut turn) = tokio::time::timeout_at(request.deadline.into(), excess.turn()).await else {
            return Ok(false);
        };
        for branch in [&request.transaction.then, &request.transaction.otherwise] {
            let growth =
                growth::of_branch(&self.backend, caller, request, branch, &excess.prefix, excess.reached()).await;
            let fits = match growth.map_err(|failure| reply::failure(failure, Access::Write { is_idempotent: true }))? {
                Growth::None => true,
                Growth::Offset(most) => {
                    turns.extend(turn.take());
                    excess.lend(most, &[])
                }
                Growth::Lock(amount, keys) => excess.lend(amount, &keys),
                Growth::Other => false,
            };
            if !fits {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Applies the quotas. Returns true if only its record admits the write.
    async fn admit_write(&self, caller: &Caller, request: &Authorized<WriteRequest>) -> Result<bool, Problem> {
        let check = |put: Put| put.refused_by(self.meters.record(caller, request, &put.key, put.amount));
        let Some(excess) = Put::of(caller, request).and_then(check).map(Box::new) else { return Ok(false) };
        Box::pin(self.admit_retry(caller, request, &excess)).await.map(|()| true)
    }

    /// Refuses a write above a quota, unless the store has its result and will only repeat that.
    async fn admit_retry(
        &self,
        caller: &Caller,
        request: &Authorized<impl Keyed>,
        excess: &Excess,
    ) -> Result<(), Problem> {
        if idempotency::is_recorded(&self.backend, request).await? { Ok(()) } else { Err(excess.refuse(caller)) }
    }
}

impl Put {
    /// Returns `None` for a delete, and if there are no quotas. The HTTP API sends no batches.
    fn of(caller: &Caller, request: &WriteRequest) -> Option<Self> {
        let Operation::Put { key, value, .. } = &request.operation else { return None };
        (!caller.prefixes().is_empty()).then(|| {
            let meta_bytes = request.extras.as_ref().map_or(0, |extras| extras.options.meta_bytes());
            let amount = Amount::of_put(key, value.len() + meta_bytes);
            Self { key: key.clone(), amount, is_small_lock: growth::is_small_lock(request, amount) }
        })
    }

    /// Returns the first of the `full` prefixes that refuses the put.
    fn refused_by(&self, full: Vec<Excess>) -> Option<Excess> {
        let is_lent = |excess: &Excess| excess.lend(self.amount, &[(self.key.clone(), self.amount)]);
        full.into_iter().find(|excess| !(self.is_small_lock && is_lent(excess)))
    }
}
