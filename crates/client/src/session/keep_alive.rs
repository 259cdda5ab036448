//! Batches keep-alives. Each group has its own queue and one batch in flight, so it delays no other group.

use super::{SessionError, SessionId, Sessions};
use crate::client::Client;
use crate::error::Reason;
use crate::limits::backoff;
use parking_lot::Mutex;
use scatter_protocol::admission::Limiter;
use scatter_protocol::session::{KeptAlive, MAX_BATCH, MAX_SESSIONS, SessionCommand, SessionOutcome, SessionRef};
use scatter_protocol::types::GroupId;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The interval between a group's batches while keep-alives overlap. A log entry costs the nodes far more than one
/// keep-alive within it.
const LINGER: Duration = Duration::from_millis(100);

/// The timeout of one batch. The keep-alives of a batch that fails are queued again.
const BATCH_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum number of keep-alives that wait for one group.
const MAX_QUEUED: usize = MAX_SESSIONS;

#[derive(Debug)]
struct Queued {
    session: SessionRef,
    reply_to: oneshot::Sender<Result<KeptAlive, SessionError>>,
}

/// The waiting keep-alives of each group that has a sending task. The group is `None` if it is unknown.
#[derive(Default, Debug)]
pub(crate) struct KeepAliveQueues(Mutex<HashMap<Option<GroupId>, VecDeque<Queued>>>);

impl Sessions {
    /// Renews a session, and returns its ttl. The request is sent at once unless other keep-alives for the same group
    /// are under way. It then waits up to 100 ms for a batch.
    pub async fn keep_alive(&self, id: SessionId, timeout: Option<Duration>) -> Result<Duration, SessionError> {
        let (shared, deadline, position) = (&self.client.shared, self.client.deadline(timeout), id.key().position());
        let (mut attempt, mut reason) = (0, Reason::Deadline);
        while Instant::now() < deadline {
            let (reply_to, reply) = oneshot::channel();
            let group = shared.cache.view().owner(&position).map(|route| route.group);
            self.enqueue(group, Queued { session: self.reference(id)?, reply_to })?;
            let Ok(Ok(result)) = tokio::time::timeout_at(deadline, reply).await else { break };
            match result {
                Ok(KeptAlive::Alive { ttl_ms }) => return Ok(Duration::from_millis(ttl_ms.into())),
                Ok(KeptAlive::NotFound) => return Err(SessionError::NotFound),
                Ok(KeptAlive::NotServed) => shared.search_owner(&position),
                Err(SessionError::NotApplied { reason: last } | SessionError::Unknown { reason: last })
                    if last.is_retryable() =>
                {
                    reason = last;
                }
                Err(error) => return Err(error),
            }
            tokio::time::sleep_until(deadline.min(Instant::now() + backoff(attempt))).await;
            attempt += 1;
        }
        Err(SessionError::Unknown { reason })
    }

    fn enqueue(&self, group: Option<GroupId>, queued: Queued) -> Result<(), SessionError> {
        let mut queues = self.client.shared.keep_alives.0.lock();
        let queue = queues.entry(group).or_insert_with(|| {
            tokio::spawn(send_batches(self.client.untraced(), group));
            VecDeque::new()
        });
        if queue.len() >= MAX_QUEUED {
            return Err(self.shed(Limiter::KeepAlives));
        }
        queue.push_back(queued);
        Ok(())
    }
}

impl KeepAliveQueues {
    /// Takes the next batch. If there is none, removes the queue, and its task must end.
    fn take(&self, group: Option<GroupId>) -> Option<Vec<Queued>> {
        let mut queues = self.0.lock();
        let queue = queues.get_mut(&group)?;
        let awaited = std::iter::from_fn(|| queue.pop_front()).filter(|queued| !queued.reply_to.is_closed());
        let batch: Vec<_> = awaited.take(MAX_BATCH).collect();
        if batch.is_empty() {
            queues.remove(&group);
            return None;
        }
        Some(batch)
    }

    fn queued(&self, group: Option<GroupId>) -> usize {
        self.0.lock().get(&group).map_or(0, VecDeque::len)
    }
}

async fn send_batches(client: Client, group: Option<GroupId>) {
    let queues = &client.shared.keep_alives;
    while let Some(batch) = queues.take(group) {
        let (sent, count) = (Instant::now(), batch.len());
        let sessions = batch.iter().map(|queued| queued.session.clone()).collect();
        client.shared.metrics.writes.add();
        let result = client.session_command(SessionCommand::KeepAlive { sessions }, sent + BATCH_TIMEOUT).await;
        let waiting = queues.queued(group);
        for (index, queued) in batch.into_iter().enumerate() {
            drop(queued.reply_to.send(match &result {
                Ok((SessionOutcome::KeptAlive { results }, _)) if results.len() == count => Ok(results[index]),
                Ok((other, _)) => Err(SessionError::of_outcome(other)),
                Err(error) => Err(error.clone()),
            }));
        }
        if count + waiting > 1 && waiting < MAX_BATCH {
            tokio::time::sleep_until(sent + LINGER).await;
        }
    }
}
