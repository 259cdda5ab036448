//! Long polls: reads and writes that wait for a condition on a key ([`scatter_protocol::wait`]).
//!
//! The leader notifies the client when the condition might hold, and the client then sends an ordinary read or write.
//! Dropping a long poll's future removes the long poll from the leader's wait queue. A write that is cancelled in this
//! way can still be applied only if the client had already sent it.

use crate::attempts::Certainty;
use crate::client::{Client, SHED_RETRY_AFTER};
use crate::error::{ReadError, Reason, WriteError};
use crate::limits::{InFlightPermit, backoff};
use crate::requests::{ReadReply, WriteOptions, WriteReply, Written, put};
use crate::retry::{ReplicaChoice, RetryLoop, RoutingKey};
use crate::shared::NO_FLOW;
use crate::work::{AttemptResult, Failure, NextStep, Work, unexpected_reply};
use bytes::Bytes;
use scatter_protocol::admission::Limiter;
use scatter_protocol::attributes::Attributes;
use scatter_protocol::command::{Idempotency, Operation, Outcome};
use scatter_protocol::ring::Key;
use scatter_protocol::time::{self, nanos};
use scatter_protocol::types::Version;
use scatter_protocol::wait::{Ask, LongPoll, Until, Wakeup};
use scatter_wire::{ClientBody, Connection, ReplyBody};
use std::time::Duration;
use tokio::time::Instant;

impl Client {
    /// Waits until `is_wanted` accepts the key's version or `wait` elapses, and returns a linearizable read of the key.
    /// The version is `None` if the key does not exist. `timeout` counts from the end of the wait.
    pub async fn get_when(
        &self,
        key: &Key,
        is_wanted: impl Fn(Option<Version>) -> bool,
        wait: Duration,
        timeout: Option<Duration>,
    ) -> Result<ReadReply, ReadError> {
        Ok(self.get_with_attributes_when(key, is_wanted, wait, timeout).await?.0)
    }

    /// Like [`Client::get_when`], but also returns the value's metadata and session.
    pub async fn get_with_attributes_when(
        &self,
        key: &Key,
        is_wanted: impl Fn(Option<Version>) -> bool,
        wait: Duration,
        timeout: Option<Duration>,
    ) -> Result<(ReadReply, Attributes), ReadError> {
        let mut poll = PollLoop::new(self, key, wait, timeout).map_err(|reason| ReadError { reason })?;
        // Read from the leader rather than a follower. The leader sends the notification that the key has changed, so
        // the leader has already applied that change.
        let leader = self.with_leader_reads();
        loop {
            let is_last = poll.is_expired();
            self.shared.metrics.reads.add();
            let reply = match leader.get_shared(key, poll.deadline).await {
                Ok(reply) => reply,
                Err(error) if poll.retry_after_failure(&error.reason).await => continue,
                Err(error) => return Err(error),
            };
            let seen = reply.0.found.as_ref().map(|found| found.version);
            if is_last || is_wanted(seen) {
                return Ok(reply);
            }
            // Free the value before waiting.
            drop(reply);
            poll.until(&Until::Differs { seen }).await.map_err(|reason| ReadError { reason })?;
        }
    }

    /// Sets a key once the condition in `options` holds. Writes that wait for the same key are served in FIFO order.
    /// When `wait` has elapsed, the client makes a final attempt. The timeout in `options` counts from the end of
    /// `wait`.
    pub async fn put_when(
        &self,
        key: Key,
        value: Bytes,
        options: WriteOptions,
        wait: Duration,
    ) -> Result<Written, WriteError> {
        let operation = put(key, value, &options);
        self.execute_when(operation, options.idempotency, wait, options.timeout, std::future::pending())
            .await?
            .written()
    }

    /// Like [`Client::put_when`], but accepts a put or a delete and returns the outcome that the group recorded.
    ///
    /// With an idempotency key the write is tried only once, because a second attempt would just return the recorded
    /// outcome of the first. The write can therefore fail its condition if another write changes the key after the
    /// leader has notified this client that the condition holds.
    ///
    /// The `stop` future ends the wait early, but does not cancel a write in flight. The caller therefore still learns
    /// the write's outcome. Dropping this call's future instead would lose the outcome.
    pub async fn execute_when(
        &self,
        operation: Operation,
        idempotency: Option<Idempotency>,
        wait: Duration,
        timeout: Option<Duration>,
        stop: impl Future<Output = ()>,
    ) -> Result<WriteReply, WriteError> {
        let refused = |reason| WriteError::NotApplied { reason };
        let (Operation::Put { key, condition, .. } | Operation::Delete { key, condition }) = &operation else {
            return Err(refused(Reason::Malformed("a batch cannot wait for its conditions".into())));
        };
        let until = Until::Holds { condition: *condition, idempotency: idempotency.clone() };
        let mut poll = PollLoop::new(self, key, wait, timeout).map_err(refused)?;
        let mut stop = std::pin::pin!(stop);
        loop {
            tokio::select! {
                turn = poll.until(&until) => turn.map_err(refused)?,
                () = &mut stop => return Err(refused(stopped())),
            }
            let is_last = poll.is_expired() || idempotency.is_some();
            match self.execute(operation.clone(), idempotency.clone(), Some(poll.left())).await {
                Ok(WriteReply { outcome: Outcome::ConditionFailed { .. }, .. }) if !is_last => {}
                Err(WriteError::NotApplied { reason }) if poll.retry_after_failure(&reason).await => {}
                result => return result,
            }
        }
    }
}

/// Returns the reason why a write fails if its wait is stopped.
pub(crate) fn stopped() -> Reason {
    Reason::Unavailable("the server is shutting down".into())
}

/// The state of one long poll.
pub(crate) struct PollLoop<'a> {
    client: &'a Client,
    key: &'a Key,
    waiting: LongPoll,
    begun: Instant,
    timeout: Duration,
    /// The deadline of the final attempt.
    deadline: Instant,
    /// The connection to the node whose wait queue may contain this request.
    queued_at: Option<Connection>,
    /// The time of the last notification from the leader.
    woken: Option<Instant>,
    /// The number of consecutive quick failures or spurious notifications, which determines the backoff.
    quick_retries: u32,
    _permit: InFlightPermit,
}

impl<'a> PollLoop<'a> {
    pub(crate) fn new(
        client: &'a Client,
        key: &'a Key,
        wait: Duration,
        timeout: Option<Duration>,
    ) -> Result<Self, Reason> {
        let Some(_permit) = client.shared.waiting.admit() else {
            client.shared.metrics.shed.add();
            return Err(Reason::overloaded(Limiter::LongPolls));
        };
        let (begun, ends) = (Instant::now(), time::Instant(nanos(wait)));
        let (waiting, timeout) =
            (LongPoll::new(rand::random(), key.clone(), ends), timeout.unwrap_or(client.shared.config.timeout));
        let deadline = begun + Duration::from_nanos(ends.0) + timeout;
        Ok(Self {
            client,
            key,
            waiting,
            begun,
            timeout,
            deadline,
            queued_at: None,
            woken: None,
            quick_retries: 0,
            _permit,
        })
    }

    fn now(&self) -> time::Instant {
        time::Instant(nanos(self.begun.elapsed()))
    }

    pub(crate) fn is_expired(&self) -> bool {
        self.waiting.remaining(self.now()).is_zero()
    }

    /// Returns the timeout for a read or write that starts now.
    pub(crate) fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Returns true if the long poll should continue despite this failure. In that case, sleeps for a backoff first.
    pub(crate) async fn retry_after_failure(&mut self, reason: &Reason) -> bool {
        // A rejection for overload does not end the long poll. Brief overload is expected, because one change to a key
        // wakes many long polls, which all read at once.
        let is_final = matches!(reason, Reason::DiskFull | Reason::Unavailable(_));
        if is_final || !reason.is_retryable() || self.is_expired() {
            return false;
        }
        self.pause().await;
        true
    }

    async fn pause(&mut self) {
        self.quick_retries = self.quick_retries.saturating_add(1);
        tokio::time::sleep(backoff(self.quick_retries).min(self.waiting.remaining(self.now()))).await;
    }

    /// Waits until the leader reports that the condition may now hold, or until the long poll expires.
    pub(crate) async fn until(&mut self, until: &Until) -> Result<(), Reason> {
        while let Some(ask) = self.waiting.next_poll(until, self.now()) {
            let (sent, max_wait) = (Instant::now(), Duration::from_millis(ask.patience_ms.into()));
            // Stop waiting for the leader's notification when the long poll expires, so that an unresponsive leader
            // cannot delay the final read or write.
            let deadline = sent + (max_wait + self.timeout).min(self.waiting.remaining(self.now()));
            let (client, work) = (self.client, WaitWork { ask, queued_at: &mut self.queued_at });
            let retry =
                RetryLoop::new(&client.shared, RoutingKey::Key(self.key), ReplicaChoice::Leader, deadline, work);
            match retry.run().await {
                Ok(woken) if self.waiting.on_wakeup(woken) => {
                    // Back off if the leader's notifications arrive in quick succession. A new leader keeps sending
                    // notifications until it has caught up, which would otherwise cause a busy loop.
                    match self.woken.replace(Instant::now()) {
                        Some(before) if before.elapsed() < SHED_RETRY_AFTER && self.quick_retries > 1 => {
                            self.pause().await
                        }
                        Some(before) if before.elapsed() < SHED_RETRY_AFTER => self.quick_retries += 1,
                        Some(_) | None => self.quick_retries = 0,
                    }
                    return Ok(());
                }
                Ok(_) => {}
                // The leader's wait queue is full.
                Err(Failure { reason: reason @ Reason::Overloaded { .. }, .. }) => return Err(reason),
                Err(failure) if self.retry_after_failure(&failure.reason).await || self.is_expired() => {}
                Err(failure) => return Err(failure.reason),
            }
        }
        Ok(())
    }
}

impl Drop for PollLoop<'_> {
    fn drop(&mut self) {
        // Ask the node to remove this long poll from its wait queue. The message is not retried, because the queue
        // entry expires anyway.
        if let Some(connection) = self.queued_at.take() {
            leave(&connection, self.waiting.waiter());
        }
    }
}

fn leave(connection: &Connection, waiter: u64) {
    drop(connection.call(ClientBody::Leave { waiter }, 0, NO_FLOW));
}

struct WaitWork<'a> {
    ask: Ask,
    queued_at: &'a mut Option<Connection>,
}

impl Work for WaitWork<'_> {
    type Output = Wakeup;

    fn body(&self) -> ClientBody {
        ClientBody::Wait { ask: self.ask.clone() }
    }

    fn sent(&mut self) {}

    fn on_sent_over(&mut self, connection: &Connection) {
        let before = self.queued_at.replace(connection.clone());
        if let Some(before) = before.filter(|before| before.identity().node != connection.identity().node) {
            leave(&before, self.ask.waiter);
        }
    }

    fn long_poll_duration(&self) -> Duration {
        Duration::from_millis(self.ask.patience_ms.into())
    }

    fn ended(&mut self, ended: AttemptResult) -> NextStep<Wakeup> {
        match ended {
            AttemptResult::NotSent | AttemptResult::Lost | AttemptResult::Refused(_) => NextStep::Retry,
            AttemptResult::Reply(ReplyBody::Woken { woken }) => {
                // The leader removes a waiting read (`Until::Differs`) from its wait queue when it replies. A waiting
                // write stays in the queue, so `queued_at` is kept only for writes.
                self.queued_at.take_if(|_| matches!(self.ask.until, Until::Differs { .. }));
                NextStep::Done(woken)
            }
            AttemptResult::Reply(_) => NextStep::Failed(unexpected_reply(Certainty::NotApplied)),
        }
    }

    fn give_up(&self) -> Certainty {
        Certainty::NotApplied
    }
}
