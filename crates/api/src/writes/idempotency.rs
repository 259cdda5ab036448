//! Keeps idempotency keys from revealing values.
//!
//! The reply to a reused key tells whether two requests are equal, and so confirms a guess of a value. The request of a
//! client that may not read what it writes therefore gets a private digest, which equals none of another user. The key
//! is always stored as it was sent, so a retry finds its record through a server of any release and any `auth.mode`,
//! and is never applied twice.

use crate::backend::{Backend, Failure, Reason, RecordRequest, TxnRequest, WriteReply, WriteRequest};
use crate::reply::{self, Access};
use scatter_auth::{Authorized, Caller, Permission};
use scatter_protocol::command::{Operation, Outcome};
use scatter_protocol::ring::Key;
use scatter_protocol::txn::TxnResult;
use scatter_service::Problem;

/// The result of a request at the backend.
type Answer<T> = Result<<T as Keyed>::Reply, Failure>;

/// A request that can have an idempotency key.
pub(super) trait Keyed: Clone {
    type Reply;

    fn has_idempotency_key(&self) -> bool;

    /// Returns the keys that a user must be allowed to read in order to use the shared digest.
    fn guarded_keys(&self) -> impl Iterator<Item = &Key>;

    fn private_to(self, user: u64) -> Self;

    fn into_record(self) -> RecordRequest;

    fn send(request: Authorized<Self>, backend: &impl Backend) -> impl Future<Output = Answer<Self>> + Send;

    fn is_mismatch(answer: &Answer<Self>) -> bool;
}

impl Keyed for WriteRequest {
    type Reply = WriteReply;

    fn has_idempotency_key(&self) -> bool {
        self.idempotency.is_some()
    }

    fn guarded_keys(&self) -> impl Iterator<Item = &Key> {
        self.operation.keys().into_iter().filter(|_| !matches!(self.operation, Operation::Delete { .. }))
    }

    fn private_to(mut self, user: u64) -> Self {
        self.idempotency = self.idempotency.map(|it| it.private_to(user));
        if let Some(extras) = &mut self.extras {
            extras.private_to = Some(user);
        }
        self
    }

    fn into_record(self) -> RecordRequest {
        RecordRequest::Write(self)
    }

    fn send(request: Authorized<Self>, backend: &impl Backend) -> impl Future<Output = Answer<Self>> + Send {
        backend.write(request)
    }

    fn is_mismatch(answer: &Answer<Self>) -> bool {
        matches!(answer, Ok(WriteReply { outcome: Outcome::IdempotencyMismatch, .. }))
    }
}

impl Keyed for TxnRequest {
    type Reply = TxnResult;

    fn has_idempotency_key(&self) -> bool {
        self.idempotency_key.is_some()
    }

    fn guarded_keys(&self) -> impl Iterator<Item = &Key> {
        // The digest is not cryptographic, so even a transaction without values could be made to equal a guess.
        // The start of a range stands for all of it, because its condition needs the permission to read all of it.
        let actions = self.transaction.then.iter().chain(&self.transaction.otherwise).map(|(key, _)| key);
        self.transaction.conditions.iter().map(|(key, _)| key).chain(actions)
    }

    fn private_to(self, user: u64) -> Self {
        Self { private_to: Some(user), ..self }
    }

    fn into_record(self) -> RecordRequest {
        RecordRequest::Txn(self)
    }

    fn send(request: Authorized<Self>, backend: &impl Backend) -> impl Future<Output = Answer<Self>> + Send {
        backend.transact(request)
    }

    fn is_mismatch(answer: &Answer<Self>) -> bool {
        matches!(answer, Err(Failure { reason: Reason::IdempotencyMismatch, .. }))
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

/// The digest with which a request is sent. An earlier attempt may have had the other one.
pub(super) enum Digest<T> {
    /// The request has only one digest, or none.
    Only,
    /// The user may read the values. The field is the request as it would be sent without that permission.
    Shared(Box<Authorized<T>>),
    /// The user may not read a value.
    Private,
}

impl<T: Keyed> Digest<T> {
    /// Gives `request` its digest.
    pub(super) fn choose(caller: &Caller, request: &mut Authorized<T>) -> Self {
        let can_reveal = request.has_idempotency_key() && request.guarded_keys().next().is_some();
        let Some(user) = can_reveal.then(|| caller.fingerprint()).flatten() else { return Self::Only };
        let private = request.derive(T::clone(request).private_to(user));
        if request.guarded_keys().all(|key| caller.may(Permission::Read(key.bytes()))) {
            return Self::Shared(Box::new(private));
        }
        *request = private;
        Self::Private
    }

    /// Corrects a mismatch that the other digest may explain.
    pub(super) async fn settle(self, backend: &impl Backend, answer: Answer<T>) -> Answer<T> {
        match self {
            Self::Shared(private) if T::is_mismatch(&answer) => Box::pin(T::send(*private, backend)).await,
            // A comparison with the shared digest would confirm a guess.
            Self::Private if T::is_mismatch(&answer) => Err(Failure::unknown(
                Reason::IdempotencyMismatch,
                "this Idempotency-Key was already used, perhaps for this very write; without permission to read the \
                 value, you can repeat only your own requests to a server of this release",
            )),
            _ => answer,
        }
    }
}
