//! Reads and writes that wait for a key: the leader is asked to say when they are worth making, and they are made as
//! any other ([`scatter_core::wait`]). Dropping one gives its place up, and nothing is written for it afterwards but
//! what was sent already.

use crate::attempts::Certainty;
use crate::client::{Client, SHED_RETRY_AFTER};
use crate::drive::{Aim, Drive, Ended, Failure, Place, Verdict, Work};
use crate::error::{ReadError, Reason, WriteError};
use crate::limits::{Admitted, backoff};
use crate::requests::{ReadReply, WriteOptions, WriteReply, Written, odd_reply, put};
use crate::shared::NO_FORWARDING;
use bytes::Bytes;
use scatter_core::command::{Idempotency, Operation, Outcome};
use scatter_core::ring::Key;
use scatter_core::time::{self, nanos};
use scatter_core::types::Version;
use scatter_core::wait::{Ask, Until, Waiting, Woken};
use scatter_wire::{ClientBody, Connection, ReplyBody};
use std::time::Duration;
use tokio::time::Instant;

/// The most requests of one client that wait at a time. They take none of [`ClientConfig::max_in_flight`](crate::ClientConfig) meanwhile.
pub const MAX_WAITING: usize = 16_384;

impl Client {
    /// Reads a key as soon as `is_wanted` says so of its version, which is `None` while it is not there, or as it is after `wait`. Either
    /// way the read is linearizable. `timeout` counts from the end of the wait.
    pub async fn get_when(
        &self,
        key: &Key,
        is_wanted: impl Fn(Option<Version>) -> bool,
        wait: Duration,
        timeout: Option<Duration>,
    ) -> Result<ReadReply, ReadError> {
        let mut line = InLine::new(self, key, wait, timeout).map_err(|reason| ReadError { reason })?;
        // The leader ends the wait, so it has already applied the change.
        let leader = self.with_leader_reads();
        loop {
            let is_last = line.is_over();
            self.shared.metrics.reads.add();
            let reply = match leader.get_shared(key, line.deadline).await {
                Ok(reply) => reply,
                Err(error) if line.outlasts(&error.reason).await => continue,
                Err(error) => return Err(error),
            };
            let seen = reply.found.as_ref().map(|found| found.version);
            if is_last || is_wanted(seen) {
                return Ok(reply);
            }
            // No value is held while it waits.
            drop(reply);
            line.until(&Until::Differs { seen }).await.map_err(|reason| ReadError { reason })?;
        }
    }

    /// Sets a key as soon as the condition of `options` holds and all who waited for that before have had their turn. After `wait` it is
    /// tried a last time; the timeout counts from then.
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

    /// [`Client::put_when`] for a put or a delete, with what the group recorded of it. Under an idempotency key the first attempt is
    /// the only one, since its outcome is recorded: it fails if another write comes between its turn and itself.
    ///
    /// `stop` ends the wait early, but no attempt that is under way: unlike dropping the call it leaves no doubt of the outcome.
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
            return Err(refused(Reason::Malformed("a batch does not wait".into())));
        };
        let until = Until::Holds { condition: *condition, idempotency: idempotency.clone() };
        let mut line = InLine::new(self, key, wait, timeout).map_err(refused)?;
        let mut stop = std::pin::pin!(stop);
        loop {
            tokio::select! {
                turn = line.until(&until) => turn.map_err(refused)?,
                () = &mut stop => return Err(refused(Reason::Unavailable("it is about to stop".into()))),
            }
            let is_last = line.is_over() || idempotency.is_some();
            match self.execute(operation.clone(), idempotency.clone(), Some(line.left())).await {
                Ok(WriteReply { outcome: Outcome::ConditionFailed { .. }, .. }) if !is_last => {}
                Err(WriteError::NotApplied { reason }) if line.outlasts(&reason).await => {}
                result => return result,
            }
        }
    }
}

/// One request that waits.
struct InLine<'a> {
    client: &'a Client,
    key: &'a Key,
    waiting: Waiting,
    begun: Instant,
    timeout: Duration,
    /// When the last attempt must have ended.
    deadline: Instant,
    /// The way to the node where it may have a place.
    asked: Option<Connection>,
    /// When it was last told to go ahead.
    woken: Option<Instant>,
    /// How often in a row something came to nothing at once.
    vain: u32,
    _admitted: Admitted,
}

impl<'a> InLine<'a> {
    fn new(client: &'a Client, key: &'a Key, wait: Duration, timeout: Option<Duration>) -> Result<Self, Reason> {
        let Some(_admitted) = client.shared.waiting.admit() else {
            client.shared.metrics.shed.add();
            return Err(Reason::Overloaded { retry_after: SHED_RETRY_AFTER });
        };
        let (begun, ends) = (Instant::now(), time::Instant(nanos(wait)));
        let (waiting, timeout) =
            (Waiting::new(rand::random(), key.clone(), ends), timeout.unwrap_or(client.shared.config.timeout));
        let deadline = begun + Duration::from_nanos(ends.0) + timeout;
        Ok(Self { client, key, waiting, begun, timeout, deadline, asked: None, woken: None, vain: 0, _admitted })
    }

    fn now(&self) -> time::Instant {
        time::Instant(nanos(self.begun.elapsed()))
    }

    fn is_over(&self) -> bool {
        self.waiting.left(self.now()).is_zero()
    }

    /// The time for a read or write that begins now.
    fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Whether the wait goes on after a refusal; then a moment has passed.
    async fn outlasts(&mut self, reason: &Reason) -> bool {
        // Overload is not final: one change wakes many, who all read at once.
        let is_final = matches!(reason, Reason::DiskFull | Reason::Unavailable(_));
        if is_final || !reason.is_retryable() || self.is_over() {
            return false;
        }
        self.pause().await;
        true
    }

    async fn pause(&mut self) {
        self.vain = self.vain.saturating_add(1);
        tokio::time::sleep(backoff(self.vain).min(self.waiting.left(self.now()))).await;
    }

    /// Returns when the request is worth making, or the time is over.
    async fn until(&mut self, until: &Until) -> Result<(), Reason> {
        while let Some(ask) = self.waiting.ask(until, self.now()) {
            let (sent, patience) = (Instant::now(), Duration::from_millis(ask.patience_ms.into()));
            // A leader that is silent does not keep the last word waiting.
            let deadline = sent + (patience + self.timeout).min(self.waiting.left(self.now()));
            let (client, work) = (self.client, AskWork { ask, asked: &mut self.asked });
            let drive = Drive::new(&client.shared, Place::Key(self.key), Aim::Leader, deadline, work);
            match drive.run().await {
                Ok(woken) if self.waiting.hear(woken) => {
                    // A new leader that has yet to catch up says so again and again.
                    match self.woken.replace(Instant::now()) {
                        Some(before) if before.elapsed() < SHED_RETRY_AFTER && self.vain > 1 => self.pause().await,
                        Some(before) if before.elapsed() < SHED_RETRY_AFTER => self.vain += 1,
                        Some(_) | None => self.vain = 0,
                    }
                    return Ok(());
                }
                Ok(_) => {}
                // The leader has no place for it.
                Err(Failure { reason: reason @ Reason::Overloaded { .. }, .. }) => return Err(reason),
                Err(failure) if self.outlasts(&failure.reason).await || self.is_over() => {}
                Err(failure) => return Err(failure.reason),
            }
        }
        Ok(())
    }
}

impl Drop for InLine<'_> {
    fn drop(&mut self) {
        // Nobody waits for the answer: if this is lost, the place ends by itself.
        if let Some(link) = self.asked.take() {
            leave(&link, self.waiting.waiter());
        }
    }
}

fn leave(link: &Connection, waiter: u64) {
    drop(link.call(ClientBody::Leave { waiter }, 0, NO_FORWARDING));
}

struct AskWork<'a> {
    ask: Ask,
    asked: &'a mut Option<Connection>,
}

impl Work for AskWork<'_> {
    type Output = Woken;

    fn body(&self) -> ClientBody {
        ClientBody::Wait { ask: self.ask.clone() }
    }

    fn sent(&mut self) {}

    fn sent_over(&mut self, link: &Connection) {
        let before = self.asked.replace(link.clone());
        if let Some(before) = before.filter(|before| before.identity().node != link.identity().node) {
            leave(&before, self.ask.waiter);
        }
    }

    fn held_for(&self) -> Duration {
        Duration::from_millis(self.ask.patience_ms.into())
    }

    fn ended(&mut self, ended: Ended) -> Verdict<Woken> {
        match ended {
            Ended::NotSent | Ended::Lost | Ended::Refused(_) => Verdict::Again,
            Ended::Reply(ReplyBody::Woken { woken }) => {
                // Only writers keep a place once they are answered.
                self.asked.take_if(|_| matches!(self.ask.until, Until::Differs { .. }));
                Verdict::Done(woken)
            }
            Ended::Reply(_) => Verdict::Failed(odd_reply(Certainty::NotApplied)),
        }
    }

    fn give_up(&self) -> Certainty {
        Certainty::NotApplied
    }
}
