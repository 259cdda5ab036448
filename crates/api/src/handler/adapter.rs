//! The backend, limits and metrics of the data API, for code that serves another system's API on a second port.

pub use crate::metrics::RequestKind;
pub use crate::request::{decode, malformed};
pub use crate::sessions::{audit_session_delete, session_note};
pub use crate::writes::{Effect, Purpose, WriteAudit};

use super::Api;
use crate::backend::{
    Backend, Failure, RangeRequest, ReadReply, ReadRequest, ScanReply, ScanRequest, SessionAction, SessionReply,
    SessionRequest, TxnRequest,
};
use crate::reply::{self, Access};
use crate::scan::read_in_slot;
use crate::settings::ApiSettings;
use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use http::StatusCode;
use scatter_auth::{Authorized, Caller, Permission};
use scatter_protocol::range::Snapshot;
use scatter_protocol::session::SessionId;
use scatter_protocol::txn::TxnResult;
use scatter_protocol::types::Version;
use scatter_service::http::Budget;
use scatter_service::{Kind, Problem};
use std::sync::Arc;
use std::time::{Duration, Instant};

type Reply<'a, T> = BoxFuture<'a, Result<T, Problem>>;
type Wanted<'a> = &'a (dyn Fn(Option<Version>) -> bool + Sync);

/// The limits that all ports share.
pub struct Budgets<'a> {
    /// The memory for large request bodies.
    pub bodies: &'a Budget,
    /// The longest pause within a request body.
    pub body_idle: Duration,
    /// The memory for large replies.
    pub replies: &'a Budget,
    /// The bytes that are being read again after a wait for `replies`.
    pub rereads: &'a Budget,
    /// The slots for long polls.
    pub long_polls: &'a Budget,
    /// The slots for scans.
    pub scans: &'a Budget,
}

/// An [`Api`] without the type of its backend, so that an adapter is compiled once. The methods that take a caller
/// count against the shared limits on scans and watched ranges.
pub trait Host: Send + Sync {
    /// Returns the `[api]` section.
    fn settings(&self) -> &ApiSettings;
    /// Returns the shared limits.
    fn budgets(&self) -> Budgets<'_>;
    /// Records a finished request in the metrics.
    fn record(&self, kind: RequestKind, error: Option<Kind>, status: StatusCode, started: Instant);
    /// Waits until the server stops accepting connections.
    fn closed(&self) -> BoxFuture<'_, ()>;
    /// See [`Backend::read`].
    fn read(&self, request: Authorized<ReadRequest>) -> Reply<'_, ReadReply>;
    /// See [`Backend::read_when`].
    fn read_when<'a>(
        &'a self,
        request: Authorized<ReadRequest>,
        is_wanted: Wanted<'a>,
        until: Instant,
    ) -> Reply<'a, ReadReply>;
    /// See [`Backend::transact`]. Storage quotas apply. The adapter must audit its writes with [`WriteAudit`].
    fn transact<'a>(
        &'a self,
        request: Authorized<TxnRequest>,
        caller: &'a Caller,
        purpose: Purpose,
    ) -> Reply<'a, TxnResult>;
    /// See [`Backend::session`].
    fn session(&self, request: Authorized<SessionRequest>) -> Reply<'_, SessionReply>;
    /// Returns those of `ids` that belong to another tenant. The adapter must treat them as another user's sessions.
    fn sessions_of_other_tenants<'a>(
        &'a self,
        ids: &'a [SessionId],
        caller: &'a Caller,
        deadline: Instant,
    ) -> Reply<'a, Vec<SessionId>>;
    /// See [`Backend::scan`].
    fn scan<'a>(&'a self, request: Authorized<ScanRequest>, caller: &'a Caller) -> Reply<'a, ScanReply>;
    /// See [`Backend::snapshot`].
    fn snapshot<'a>(&'a self, request: Authorized<RangeRequest>, caller: &'a Caller) -> Reply<'a, Arc<Snapshot>>;
    /// See [`Backend::range_index`].
    fn range_index<'a>(&'a self, request: Authorized<RangeRequest>, caller: &'a Caller) -> Reply<'a, Version>;
    /// See [`Backend::range_changed`].
    fn range_changed<'a>(
        &'a self,
        request: Authorized<RangeRequest>,
        index: Version,
        until: Instant,
        caller: &'a Caller,
    ) -> Reply<'a, bool>;
}

impl<B: Backend> Host for Api<B> {
    fn settings(&self) -> &ApiSettings {
        &self.settings
    }

    fn budgets(&self) -> Budgets<'_> {
        Budgets {
            bodies: &self.bodies,
            body_idle: self.body_idle,
            replies: &self.replies,
            rereads: &self.rereads,
            long_polls: &self.long_polls.slots,
            scans: &self.scans.slots,
        }
    }

    fn record(&self, kind: RequestKind, error: Option<Kind>, status: StatusCode, started: Instant) {
        if let Some(error) = error {
            self.metrics.record_error(kind, error);
        }
        self.metrics.record_response(kind, status.as_u16(), started.elapsed());
    }

    fn closed(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.long_polls.closed())
    }

    fn read(&self, request: Authorized<ReadRequest>) -> Reply<'_, ReadReply> {
        boxed(true, self.backend.read(request).inspect_ok(|reply| self.metrics.reads.increment(reply.path as usize)))
    }

    fn read_when<'a>(
        &'a self,
        request: Authorized<ReadRequest>,
        is_wanted: Wanted<'a>,
        until: Instant,
    ) -> Reply<'a, ReadReply> {
        boxed(true, self.backend.read_when(request, is_wanted, until))
    }

    fn transact<'a>(
        &'a self,
        request: Authorized<TxnRequest>,
        caller: &'a Caller,
        purpose: Purpose,
    ) -> Reply<'a, TxnResult> {
        Box::pin(async move {
            let _turns = self.writes.admit_transaction(caller, &request, purpose).await?;
            boxed(request.transaction.is_read_only(), self.backend.transact(request)).await
        })
    }

    fn session(&self, request: Authorized<SessionRequest>) -> Reply<'_, SessionReply> {
        let is_read = matches!(
            request.action,
            SessionAction::Inspect(_)
                | SessionAction::LookUp(_)
                | SessionAction::List { .. }
                | SessionAction::ListAll { .. }
        );
        boxed(is_read, self.backend.session(request))
    }

    fn sessions_of_other_tenants<'a>(
        &'a self,
        ids: &'a [SessionId],
        caller: &'a Caller,
        deadline: Instant,
    ) -> Reply<'a, Vec<SessionId>> {
        boxed(true, self.sessions.of_other_tenants(caller, ids, deadline))
    }

    fn scan<'a>(&'a self, request: Authorized<ScanRequest>, caller: &'a Caller) -> Reply<'a, ScanReply> {
        Box::pin(self.in_slot(caller, request.deadline, || self.backend.scan(request)))
    }

    fn snapshot<'a>(&'a self, request: Authorized<RangeRequest>, caller: &'a Caller) -> Reply<'a, Arc<Snapshot>> {
        Box::pin(self.in_slot(caller, request.deadline, || self.backend.snapshot(request)))
    }

    fn range_index<'a>(&'a self, request: Authorized<RangeRequest>, caller: &'a Caller) -> Reply<'a, Version> {
        Box::pin(self.in_slot(caller, request.deadline, || self.backend.range_index(request)))
    }

    fn range_changed<'a>(
        &'a self,
        request: Authorized<RangeRequest>,
        index: Version,
        until: Instant,
        caller: &'a Caller,
    ) -> Reply<'a, bool> {
        Box::pin(async move {
            let revoked = self.watches.hold_range(caller, &request.scan)?;
            tokio::select! {
                changed = boxed(true, self.backend.range_changed(request, index, until)) => changed,
                problem = revoked => Err(problem),
            }
        })
    }
}

impl<B: Backend> Api<B> {
    /// Runs a read that is already authorized as one of `api.maximum_scans`.
    async fn in_slot<T, F>(&self, caller: &Caller, deadline: Instant, read: impl FnOnce() -> F) -> Result<T, Problem>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        read_in_slot(Permission::Public, deadline, caller, &self.scans.slots.lease(caller), |_| read()).await
    }
}

fn boxed<'a, T>(is_read: bool, call: impl Future<Output = Result<T, Failure>> + Send + 'a) -> Reply<'a, T> {
    let access = if is_read { Access::Read } else { Access::Write { is_idempotent: false } };
    Box::pin(call.map_err(move |failure| reply::failure(failure, access)))
}
