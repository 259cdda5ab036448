//! A session that keeps itself alive.

use super::clock::Clock;
use super::{ConditionalPut, OnEnd, RETRY_PAUSE, SessionError, SessionId, Sessions};
use crate::attempts::Certainty;
use crate::client::Client;
use crate::requests::Written;
use crate::txn::{Op, Put};
use crate::work::unexpected_reply;
use bytes::Bytes;
use scatter_protocol::command::Condition;
use scatter_protocol::ring::Key;
use scatter_protocol::session::trusted_for;
use scatter_protocol::txn::Action;
use std::future::pending;
use std::time::Duration;
use tokio::sync::watch;

/// A session that sends a keep-alive every third of its ttl.
///
/// Clones refer to the same session, and each [`Lock`](super::Lock) holds one. Dropping the last clone ends the session
/// in the background. Call [`Session::end`] before the program exits, or the keys remain for up to the ttl.
#[derive(Clone, Debug)]
#[must_use = "dropping a session ends it"]
pub struct Session {
    pub(super) lease: Lease,
    /// The background task ends the session when no receiver is left.
    handle: watch::Receiver<Duration>,
    on_end: OnEnd,
    meta: Bytes,
}

/// The state that the handles share with the background task.
#[derive(Clone, Debug)]
pub(super) struct Lease {
    pub(super) sessions: Sessions,
    id: SessionId,
    ttl: Duration,
    clock: Clock,
    /// The reading of `clock` up to which the session cannot have expired, or zero after its loss.
    trusted_until: watch::Sender<Duration>,
}

impl Client {
    /// Creates a session with a `ttl` between 2 seconds and 24 hours, and keeps it alive.
    pub async fn session(&self, ttl: Duration) -> Result<Session, SessionError> {
        let sessions = self.untraced().sessions(Bytes::new());
        let (clock, mut sent) = (Clock::start(), Duration::ZERO);
        let id = sessions.create(ttl, None).await?;
        // A request that has waited for an election leaves little or nothing of the trusted time.
        if clock.now() > ttl / 3 {
            sent = clock.now();
            sessions.keep_alive(id, None).await?;
        }
        let (trusted_until, handle) = watch::channel(sent + trusted_for(ttl));
        let lease = Lease { sessions, id, ttl, clock, trusted_until };
        tokio::spawn(lease.clone().run(sent));
        Ok(Session { lease, handle, on_end: OnEnd::Delete, meta: Bytes::new() })
    }
}

impl Session {
    /// Returns the session's ID, for example for [`Op::put_bound`](crate::txn::Op::put_bound). It is not a secret.
    #[must_use]
    pub const fn id(&self) -> SessionId {
        self.lease.id
    }

    /// Returns a clone whose puts and locks follow `on_end` when the session ends. Unlocking still deletes the key, so
    /// [`OnEnd::Expire`] delays the next holder only after a failure.
    pub fn with_on_end(&self, on_end: OnEnd) -> Self {
        Self { on_end, ..self.clone() }
    }

    /// Returns a clone whose puts and locks store this metadata.
    pub fn with_meta(&self, meta: impl Into<Bytes>) -> Self {
        Self { meta: meta.into(), ..self.clone() }
    }

    /// Returns the session's time to live.
    #[must_use]
    pub const fn ttl(&self) -> Duration {
        self.lease.ttl
    }

    /// Returns true if the session is known to have ended, or if 90% of the ttl has passed since the last successful
    /// keep-alive was sent. A lost session stays lost. On Linux, time in suspend counts.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        *self.handle.borrow() <= self.lease.clock.now()
    }

    /// Waits until the session [is lost](Self::is_lost). This happens before the session expires in the cluster. If
    /// another client ends the session, the next keep-alive finds out.
    pub async fn lost(&self) {
        drop(self.handle.clone().wait_for(|until| *until <= self.lease.clock.now()).await);
    }

    /// Sets a key and binds it to the session. A later write without the session unbinds the key.
    pub async fn put(&self, key: &Key, value: impl Into<Bytes>) -> Result<Written, SessionError> {
        let put = self.bound_put(key, value.into(), Condition::Always);
        let written = self.put_when(put, Duration::ZERO, pending()).await?;
        written.ok_or_else(|| unexpected_reply(Certainty::Unknown).into())
    }

    /// Ends the session for all clones, and waits up to the client's timeout until its keys are deleted. A session that
    /// has already ended is not an error.
    pub async fn end(&self) -> Result<(), SessionError> {
        self.lease.lose();
        match self.lease.sessions.end(self.id(), None).await {
            Ok(_) | Err(SessionError::NotFound) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(super) fn bound_put(&self, key: &Key, value: Bytes, condition: Condition) -> ConditionalPut {
        // The plain form also works before an upgrade is complete.
        let action = if self.on_end == OnEnd::Delete && self.meta.is_empty() {
            Action::bound_put(value, self.id())
        } else {
            Op::from(Put::new(key, value).meta(self.meta.clone()).bind(self.id(), self.on_end)).1
        };
        ConditionalPut { key: key.clone(), action, condition, idempotency_key: None }
    }

    /// Runs a put unless the session is lost first. Returns `None` if the put's condition is false.
    pub(super) async fn put_when(
        &self,
        put: ConditionalPut,
        wait: Duration,
        stop: impl Future<Output = ()>,
    ) -> Result<Option<Written>, SessionError> {
        let result = tokio::select! {
            biased;
            () = self.lost() => Err(SessionError::NotFound),
            result = self.lease.sessions.put_if(put, wait, None, stop) => result,
        };
        if result == Err(SessionError::NotFound) {
            self.lease.lose();
        }
        Ok(result?.written().ok())
    }
}

impl Lease {
    fn lose(&self) {
        self.trusted_until.send_replace(Duration::ZERO);
    }

    async fn run(self, created: Duration) {
        tokio::select! {
            () = self.keep_alive(created) => self.lose(),
            () = self.trusted_until.closed() => {}
        }
        // Ending a lost session early would hand its locks over while their holders are still stopping.
        self.trusted_until.closed().await;
        drop(Box::pin(self.sessions.end(self.id, None)).await);
    }

    /// Sends keep-alives until the session is lost.
    async fn keep_alive(&self, mut sent: Duration) {
        loop {
            self.clock.sleep_until(sent + self.ttl / 3).await;
            let until = *self.trusted_until.borrow();
            let renewed = tokio::select! {
                biased;
                () = self.clock.sleep_until(until) => None,
                renewed = self.renew() => renewed,
            };
            let Some(renewed) = renewed else { return };
            sent = renewed;
            // The clock is read under the channel's lock, so that no handle sees a lost session come back.
            self.trusted_until.send_modify(|until| {
                *until = if *until > self.clock.now() { sent + trusted_for(self.ttl) } else { Duration::ZERO };
            });
        }
    }

    /// Repeats a keep-alive until it succeeds, and returns its send time. Returns `None` if the session has ended.
    async fn renew(&self) -> Option<Duration> {
        while !self.trusted_until.borrow().is_zero() {
            let sent = self.clock.now();
            match self.sessions.keep_alive(self.id, Some(self.ttl)).await {
                Ok(_) => return Some(sent),
                Err(SessionError::NotFound) => break,
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
        None
    }
}
