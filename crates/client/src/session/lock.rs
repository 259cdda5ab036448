//! Locks with fencing tokens.
//!
//! A key that is written without its holder's knowledge would block all others for the life of the session. Each put
//! therefore runs in a task that outlives its caller, and that repeats the put until the outcome is known.

use super::{ConditionalPut, RETRY_PAUSE, Session, SessionError};
use crate::client::Client;
use crate::error::{Reason, WriteError};
use crate::requests::{Deleted, WriteOptions};
use bytes::Bytes;
use scatter_protocol::command::Condition;
use scatter_protocol::ring::Key;
use scatter_protocol::types::Version;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, oneshot};
use tokio::time::Instant;

/// The length of a wait without a limit.
const FOREVER: Duration = Duration::from_secs(365 * 24 * 3600);

/// A held lock: a key that is bound to the holder's session. Dropping it deletes the key in the background.
#[derive(Debug)]
#[must_use = "dropping a lock releases it"]
pub struct Lock {
    held: HeldKey,
    token: Version,
    /// The runtime that releases the lock on drop, or `None` after the release.
    runtime: Option<Handle>,
}

#[derive(Clone, Debug)]
struct HeldKey {
    session: Session,
    key: Key,
    /// The version of the holder's last put. The mutex is locked while the outcome of a further put is open.
    version: Arc<Mutex<Version>>,
}

impl Session {
    /// Waits until `key` is absent, and creates it with `value`. Waiters are served in order of arrival. The lock is
    /// not reentrant.
    ///
    /// The wait continues through outages until the session is lost. It is safe to drop the future: a lock that is
    /// acquired at that moment is released.
    pub async fn lock(&self, key: &Key, value: impl Into<Bytes>) -> Result<Lock, SessionError> {
        let value = value.into();
        loop {
            if let Some(lock) = self.lock_within(key, value.clone(), FOREVER).await? {
                return Ok(lock);
            }
        }
    }

    /// Like [`Session::lock`], but returns `None` at once if the lock is held.
    pub async fn try_lock(&self, key: &Key, value: impl Into<Bytes>) -> Result<Option<Lock>, SessionError> {
        self.lock_within(key, value, Duration::ZERO).await
    }

    /// Like [`Session::lock`], but returns `None` if the lock is still held after `wait`.
    pub async fn lock_within(
        &self,
        key: &Key,
        value: impl Into<Bytes>,
        wait: Duration,
    ) -> Result<Option<Lock>, SessionError> {
        let (session, put) = (self.clone(), self.bound_put(key, value.into(), Condition::Absent));
        let ends = Instant::now() + wait.min(FOREVER);
        let (mut caller, result) = oneshot::channel();
        tokio::spawn(async move {
            let token = loop {
                let wait = ends.saturating_duration_since(Instant::now());
                match session.put_and_resolve(put.clone(), wait, caller.closed()).await {
                    result if Instant::now() >= ends || caller.is_closed() => break result,
                    Ok(None) => {}
                    Err(error) if error.is_transient() => tokio::time::sleep(RETRY_PAUSE).await,
                    result => break result,
                }
            };
            // If the caller has gone, this drops and thereby releases the lock.
            drop(caller.send(token.map(|token| Some(Lock::new(session, put.key, token?)))));
        });
        self.await_task(ends, result).await
    }

    /// Waits for a task whose last request starts at `start`. The task can take longer to resolve an unknown outcome.
    async fn await_task<T, E>(
        &self,
        start: Instant,
        task: impl Future<Output = Result<Result<T, SessionError>, E>>,
    ) -> Result<T, SessionError> {
        let deadline = start + self.client().shared.config.timeout + RETRY_PAUSE;
        let result = tokio::time::timeout_at(deadline, task).await.ok().and_then(Result::ok);
        result.unwrap_or(Err(SessionError::Unknown { reason: Reason::Deadline }))
    }

    /// Runs a put until its outcome is known or the session is lost. Returns `None` if its condition is false.
    async fn put_and_resolve(
        &self,
        mut put: ConditionalPut,
        wait: Duration,
        stop: impl Future<Output = ()>,
    ) -> Result<Option<Version>, SessionError> {
        put.idempotency_key = Some(Bytes::copy_from_slice(&rand::random::<[u8; 16]>()));
        let mut result = Box::pin(self.put_when(put.clone(), wait, stop)).await;
        let in_doubt = matches!(result, Err(SessionError::Unknown { .. }));
        // The group records the outcome of the first copy that arrives, and replays it to all others.
        while in_doubt && !matches!(result, Ok(_) | Err(SessionError::NotFound)) {
            tokio::time::sleep(RETRY_PAUSE).await;
            result = Box::pin(self.put_when(put.clone(), Duration::ZERO, pending())).await;
        }
        Ok(result?.map(|written| written.version))
    }

    const fn client(&self) -> &Client {
        &self.lease.sessions.client
    }
}

impl Lock {
    fn new(session: Session, key: Key, token: Version) -> Self {
        let held = HeldKey { session, key, version: Arc::new(Mutex::new(token)) };
        Self { held, token, runtime: Some(Handle::current()) }
    }

    /// Returns the lock's key.
    #[must_use]
    pub const fn key(&self) -> &Key {
        &self.held.key
    }

    /// Returns the fencing token, which is the key's version. Each holder has a higher token than all earlier ones.
    ///
    /// A paused process can act after it has lost the lock. The protected resource must therefore reject tokens below
    /// the highest that it has seen. In a transaction, use [`If::version`](crate::txn::If::version).
    #[must_use]
    pub const fn token(&self) -> Version {
        self.token
    }

    /// Waits until the session is lost, or the key is deleted or overwritten. Noticing the latter needs the right to
    /// read the key.
    pub async fn lost(&self) {
        tokio::select! {
            biased;
            () = self.held.session.lost() => {}
            () = Box::pin(self.held.replaced()) => {}
        }
    }

    /// Releases the lock. Fails with [`SessionError::LockLost`] if the key was already deleted or overwritten. After
    /// any other error, the release continues in the background.
    pub async fn unlock(mut self) -> Result<(), SessionError> {
        let result = self.held.delete().await;
        self.runtime.take_if(|_| matches!(result, Ok(()) | Err(SessionError::LockLost)));
        result
    }

    /// Replaces the key's value if the lock is still held.
    pub(super) async fn rewrite(&self, value: Bytes) -> Result<(), SessionError> {
        let HeldKey { session, key, version } = self.held.clone();
        let rewrite = async {
            let mut version = version.lock_owned().await;
            let put = session.bound_put(&key, value, Condition::VersionIs { version: *version });
            let task = tokio::spawn(async move {
                let written = session.put_and_resolve(put, Duration::ZERO, pending()).await?;
                *version = written.ok_or(SessionError::LockLost)?;
                Ok(())
            });
            task.await
        };
        self.held.session.await_task(Instant::now(), rewrite).await
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        let Some(runtime) = self.runtime.take() else { return };
        let held = self.held.clone();
        runtime.spawn(async move {
            while held.delete().await.is_err_and(|error| error.is_transient()) && !held.session.is_lost() {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        });
    }
}

impl HeldKey {
    async fn delete(&self) -> Result<(), SessionError> {
        let client = self.session.client();
        let version = tokio::time::timeout_at(client.deadline(None), self.version.lock()).await;
        let version = *version.map_err(|_| SessionError::refused(Reason::Deadline))?;
        let options = WriteOptions { condition: Condition::VersionIs { version }, ..WriteOptions::default() };
        match client.delete(self.key.clone(), options).await {
            Ok(Deleted { version: Some(_), .. }) => Ok(()),
            Err(WriteError::NotApplied { reason }) => Err(SessionError::NotApplied { reason }),
            Err(WriteError::Unknown { reason }) => Err(SessionError::Unknown { reason }),
            Ok(_) | Err(_) => Err(SessionError::LockLost),
        }
    }

    /// Waits until the key is absent or has a version that the holder did not write.
    async fn replaced(&self) {
        loop {
            let version = *self.version.lock().await;
            let differs = |seen| seen != Some(version);
            let read = self.session.client().get_when(&self.key, differs, FOREVER, None).await;
            match read.map(|read| differs(read.found.map(|found| found.version))) {
                Ok(true) if *self.version.lock().await == version => return,
                Ok(_) => {}
                Err(error) if error.reason.is_retryable() => tokio::time::sleep(RETRY_PAUSE).await,
                Err(_) => tokio::time::sleep(self.session.ttl()).await,
            }
        }
    }
}
