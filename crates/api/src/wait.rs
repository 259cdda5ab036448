//! Admission of long polls (`?wait=`): limits their duration, number and memory, and ends them at shutdown.

use crate::backend::{Failure, Reason};
use crate::reply::{self, Access};
use crate::request::{Headers, malformed};
use crate::settings::ApiSettings;
use scatter_auth::{Caller, Permission};
use scatter_protocol::admission::Limiter;
use scatter_service::http::{Budget, HttpSettings, Lease, SMALL_REQUEST_BYTES};
use scatter_service::{Problem, Shutdown};
use std::time::{Duration, Instant};

/// The maximum time that a long poll reserves for its final read or write. The poll stops waiting up to this long
/// before its `Request-Timeout` expires.
const FINAL_ATTEMPT_TIME: Duration = Duration::from_secs(1);

/// The limits shared by all long polls.
pub(crate) struct LongPollLimits {
    pub(crate) slots: Budget,
    /// The memory budget for the bodies of writes that wait in a long poll. This budget is half as large as the one for
    /// all request bodies, so that ordinary writes can still proceed.
    bodies: Budget,
    settings: ApiSettings,
    shutdown: Shutdown,
    linger: Duration,
}

/// The deadlines of one admitted long poll, and its reservations in the budgets of `LongPollLimits`.
pub(crate) struct LongPoll {
    /// The end of the wait.
    pub(crate) until: Instant,
    /// The deadline of the whole request.
    pub(crate) deadline: Instant,
    slot: Lease,
    body: Option<Lease>,
}

impl LongPoll {
    /// Waits until one of this long poll's reservations is revoked, and returns the error to send. An exhausted budget
    /// revokes a reservation to make room for a client that uses less of that budget.
    pub(crate) async fn revoked(&self) -> Problem {
        let Some(body) = &self.body else { return self.slot.revoked().await };
        tokio::select! {
            problem = self.slot.revoked() => problem,
            problem = body.revoked() => problem,
        }
    }
}

impl LongPollLimits {
    pub(crate) fn new(settings: &ApiSettings, http: &HttpSettings, shutdown: Shutdown) -> Self {
        let bodies = (settings.maximum_buffered_bytes / 2).max(settings.maximum_value_bytes);
        Self {
            slots: Budget::new(
                Limiter::LongPolls,
                settings.maximum_waiting_requests,
                "too many requests are waiting (`api.maximum_waiting_requests`)",
            ),
            bodies: Budget::new(
                Limiter::LongPolls,
                bodies,
                "waiting writes hold too many bytes (half of `api.maximum_buffered_bytes`)",
            ),
            settings: settings.clone(),
            shutdown,
            linger: Duration::from_millis(http.linger_ms),
        }
    }

    /// Admits a long poll whose body has the size `bytes`, and computes its deadline. Without a `Request-Timeout`
    /// header, the request may take `wait` plus the default timeout. With the header, the given timeout covers the
    /// whole request, including the wait.
    pub(crate) fn admit(
        &self,
        caller: &Caller,
        wait: Duration,
        headers: &Headers,
        started: Instant,
        bytes: usize,
    ) -> Result<LongPoll, Problem> {
        // Clients acquire locks with long-polling writes. Without this check, such a write that omitted its
        // precondition by mistake would overwrite the key of the current lock holder.
        if !headers.has_condition() {
            return Err(malformed("`wait` requires a precondition: `If-None-Match` or `If-Match`"));
        }
        let max = self.settings.maximum_wait_ms;
        if wait > Duration::from_millis(max) {
            return Err(malformed(format!("the query parameter `wait` is over {max}ms (`api.maximum_wait_ms`)")));
        }
        let timeout = headers.timeout(&self.settings)?;
        let whole = if headers.has_timeout() { timeout } else { wait + timeout };
        let wait = wait.min(whole - FINAL_ATTEMPT_TIME.min(timeout / 2));
        let slot = self.slots.acquire_now(caller, 1)?;
        let body = (bytes > SMALL_REQUEST_BYTES).then(|| self.bodies.acquire_now(caller, bytes)).transpose()?;
        Ok(LongPoll { until: started + wait, deadline: started + whole, slot, body })
    }

    /// Runs a waiting read. Ends it early if the caller loses the permission or the slot, or at shutdown.
    pub(crate) async fn read<T>(
        &self,
        long_poll: &LongPoll,
        caller: &Caller,
        permission: Permission<'_>,
        read: impl Future<Output = Result<T, Failure>> + Unpin,
    ) -> Result<T, Problem> {
        let answer = tokio::select! {
            biased;
            rejection = caller.permission_lost(permission) => return Err(rejection.into()),
            answer = read => answer,
            problem = long_poll.revoked() => return Err(problem),
            () = self.closed() => Err(Failure::rejected(Reason::Draining, "the server is shutting down")),
        };
        answer.map_err(|failure| reply::failure(failure, Access::Read))
    }

    /// Waits until the server stops accepting connections. Long polls then fail, so that clients retry at another
    /// server.
    pub(crate) async fn closed(&self) {
        self.shutdown.after(self.linger).await;
    }
}
