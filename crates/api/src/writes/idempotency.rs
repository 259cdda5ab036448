//! Makes idempotency keys private to their user and tenant.
//!
//! A server that does not enforce authentication stores a key as the client sent it, and so does release 0.5.0. A server
//! that replaces such a server must not apply a retry again. For a while after its start, it therefore looks for a record
//! under that shared form first.

use crate::backend::{Backend, RecordRequest, TxnRequest, WriteRequest};
use crate::reply::{self, Access};
use bytes::Bytes;
use scatter_auth::{Authorized, Caller, Permission};
use scatter_protocol::command::Operation;
use scatter_service::{Kind, Problem, WriteOutcome};
use std::time::Duration;
use tokio::time::Instant;

/// The time after the start for which shared records are looked up. It exceeds the ten minutes for which a record is
/// sure to last. Each lookup costs one read.
const SHARED_LOOKUP_PERIOD: Duration = Duration::from_secs(15 * 60);

/// A request that can have an idempotency key.
pub(super) trait Keyed: Clone {
    fn idempotency_key(&mut self) -> Option<&mut Bytes>;

    fn into_record(self) -> RecordRequest;

    /// Returns true if `caller` may read all keys to which the request writes a value.
    fn is_readable(&self, caller: &Caller) -> bool;
}

impl Keyed for WriteRequest {
    fn idempotency_key(&mut self) -> Option<&mut Bytes> {
        self.idempotency.as_mut().map(|it| &mut it.key)
    }

    fn into_record(self) -> RecordRequest {
        RecordRequest::Write(self)
    }

    fn is_readable(&self, caller: &Caller) -> bool {
        matches!(self.operation, Operation::Delete { .. })
            || self.operation.keys().into_iter().all(|key| caller.may(Permission::Read(key.bytes())))
    }
}

impl Keyed for TxnRequest {
    fn idempotency_key(&mut self) -> Option<&mut Bytes> {
        self.idempotency_key.as_mut()
    }

    fn into_record(self) -> RecordRequest {
        RecordRequest::Txn(self)
    }

    fn is_readable(&self, caller: &Caller) -> bool {
        let mut actions = self.transaction.then.iter().chain(&self.transaction.otherwise);
        actions.all(|(key, action)| action.value().is_none() || caller.may(Permission::Read(key.bytes())))
    }
}

/// Returns true if the store has the result of `request`, and would only repeat that.
pub(super) async fn is_recorded(backend: &impl Backend, request: &Authorized<impl Keyed>) -> Result<bool, Problem> {
    let mut copy = (**request).clone();
    if copy.idempotency_key().is_none() {
        return Ok(false);
    }
    let answer = backend.is_recorded(request.derive(copy.into_record())).await;
    answer.map_err(|failure| reply::failure(failure, Access::Write { is_idempotent: true }))
}

/// Gives `request` the idempotency key under which it is stored. `started` is the server's start.
pub(super) async fn make_private<T: Keyed>(
    backend: &impl Backend,
    started: Instant,
    caller: &Caller,
    request: &mut Authorized<T>,
) -> Result<(), Problem> {
    let mut private = T::clone(request);
    let Some(key) = private.idempotency_key() else { return Ok(()) };
    let Some(private_key) = caller.private_idempotency_key(key) else { return Ok(()) };
    *key = private_key.into();
    if started.elapsed() >= SHARED_LOOKUP_PERIOD || !is_recorded(backend, request).await? {
        *request = request.derive(private);
    } else if !request.is_readable(caller) {
        // The record may be another user's, and its answer would confirm a guess of the value.
        let detail = "a server that does not keep users' idempotency keys apart has recorded this one; the write may \
                      have been applied, and is not repeated";
        let problem = Problem { retryable: false, ..Problem::new(Kind::OutcomeUnknown, detail) };
        return Err(problem.with_outcome(WriteOutcome::Unknown));
    }
    Ok(())
}
