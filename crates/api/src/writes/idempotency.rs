//! Keeps idempotency keys from revealing values.
//!
//! The reply to a reused key tells whether two requests are equal, and so confirms a guess of a value. A client that
//! may not read what it writes therefore gets a private form of its key. All other keys are stored as they were sent,
//! so that a retry finds its record through a server of any release and any `auth.mode`.

use crate::backend::{Backend, RecordRequest, TxnRequest, WriteRequest};
use crate::reply::{self, Access};
use bytes::Bytes;
use scatter_auth::{Authorized, Caller, Permission};
use scatter_protocol::command::Operation;
use scatter_service::Problem;

/// A request that can have an idempotency key.
pub(super) trait Keyed: Clone {
    fn has_idempotency_key(&self) -> bool;

    fn idempotency_key(&mut self) -> Option<&mut Bytes>;

    fn into_record(self) -> RecordRequest;

    /// Returns true if `caller` may read all keys to which the request writes a value.
    fn is_readable(&self, caller: &Caller) -> bool;
}

impl Keyed for WriteRequest {
    fn has_idempotency_key(&self) -> bool {
        self.idempotency.is_some()
    }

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
    fn has_idempotency_key(&self) -> bool {
        self.idempotency_key.is_some()
    }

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
    if !request.has_idempotency_key() {
        return Ok(false);
    }
    let answer = backend.is_recorded(request.derive((**request).clone().into_record())).await;
    answer.map_err(|failure| reply::failure(failure, Access::Write { is_idempotent: true }))
}

/// Gives `request` the idempotency key under which it is stored.
pub(super) fn scope<T: Keyed>(caller: &Caller, request: &mut Authorized<T>) {
    if !request.has_idempotency_key() || request.is_readable(caller) {
        return;
    }
    let mut private = T::clone(request);
    if let Some(key) = private.idempotency_key() {
        *key = caller.private_idempotency_key(key).into();
    }
    *request = request.derive(private);
}
