//! Drives the core's [`Watcher`] over the network.
//!
//! Each poll runs in a task of its own, so it returns its shared permits even if nobody reads the watch. New polls
//! start only while the reader waits for an event.

use super::polls::PollResult;
use super::{Event, EventKind, Start, WatchFailure, WatchSpec};
use crate::error::Reason;
use crate::shared::Shared;
use scatter_protocol::time::{self, nanos};
use scatter_protocol::watch::{Poll, WatchCall, Watcher};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The maximum number of large replies that one watch keeps for its reader.
const MAX_UNREAD_REPLIES: usize = 2;

/// Replies up to this size do not count towards [`MAX_UNREAD_REPLIES`].
const SMALL_REPLY_BYTES: usize = 4 << 10;

/// A reply that has exceeded [`MAX_UNREAD_REPLIES`] for this long is dropped, and fetched again when there is space.
const UNREAD_TIMEOUT: Duration = Duration::from_millis(100);

/// The consumer of a driver's events.
#[derive(Clone, Copy)]
pub(crate) enum Role {
    /// One reader, which lists or catches up at its own pace.
    Private,
    /// A shared feed, which takes each event at once.
    Feed,
}

pub(crate) struct Driver {
    shared: Arc<Shared>,
    watcher: Watcher,
    role: Role,
    begun: Instant,
    /// True if the watch has had an event, from this driver or from an earlier source.
    has_started: bool,
    is_live: bool,
    events: std::vec::IntoIter<Event>,
    polls: JoinSet<(u64, (PollResult, Option<OwnedSemaphorePermit>))>,
    unread: Arc<Semaphore>,
    /// The delay before the next polls.
    pause: Duration,
}

impl Driver {
    pub(crate) fn new(shared: &Arc<Shared>, spec: &WatchSpec, start: Start, role: Role, has_started: bool) -> Self {
        Self {
            shared: Arc::clone(shared),
            watcher: Watcher::new(spec.clone(), start, time::Instant(0)),
            role,
            begun: Instant::now(),
            has_started,
            is_live: false,
            pause: Duration::ZERO,
            events: Vec::new().into_iter(),
            polls: JoinSet::new(),
            unread: Arc::new(Semaphore::new(MAX_UNREAD_REPLIES)),
        }
    }

    /// Returns true if this driver has returned `Live`, and no `Reset` since.
    pub(super) const fn is_live(&self) -> bool {
        self.is_live
    }

    /// Delays the next poll of the group that has answered last.
    pub(super) const fn pause(&mut self, pause: Duration) {
        self.pause = pause;
    }

    /// Returns the next event. Even the first one follows a reply, so a watch that is rejected yields only its error.
    pub(crate) async fn next(&mut self) -> Result<Event, WatchFailure> {
        let unavailable = |text: &str| WatchFailure::Rejected { reason: Reason::Unavailable(text.into()) };
        loop {
            if let Some(event) = self.events.next() {
                self.is_live = event.kind == EventKind::Live || self.is_live && event.kind != EventKind::Reset;
                self.has_started = true;
                return Ok(event);
            }
            let pause = std::mem::take(&mut self.pause);
            for call in self.watcher.take_calls(self.now()) {
                self.send(WatchCall { delay: call.delay.max(pause), ..call });
            }
            let Some(Ok((token, (reply, _space)))) = self.polls.join_next().await else {
                return Err(unavailable("the runtime has shut down"));
            };
            let reply = match reply {
                // A running watch can meet a group that has not finished its upgrade yet.
                Err(WatchFailure::Unsupported) if self.has_started => None,
                reply => reply?,
            };
            let is_answered = reply.is_some();
            self.watcher.on_reply(token, reply, self.now())?;
            if is_answered {
                self.watcher.take_subscriptions().into_iter().for_each(|request| self.shared.subscribe(request));
                self.events = self.watcher.take_events().into_iter();
            }
        }
    }

    fn now(&self) -> time::Instant {
        time::Instant(nanos(self.begun.elapsed()))
    }

    fn send(&mut self, WatchCall { token, poll, delay }: WatchCall) {
        let (shared, unread, role) = (Arc::clone(&self.shared), Arc::clone(&self.unread), self.role);
        self.polls.spawn(async move {
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            match role {
                Role::Private => (token, Box::pin(poll_for_reader(&shared, &poll, unread)).await),
                Role::Feed => (token, (shared.poll(&poll).await, None)),
            }
        });
    }
}

/// Polls, and reserves space for a large reply. Reserving it first would let an unreachable group block the others.
async fn poll_for_reader(
    shared: &Arc<Shared>,
    poll: &Poll,
    unread: Arc<Semaphore>,
) -> (PollResult, Option<OwnedSemaphorePermit>) {
    let result = shared.poll_in_window(poll).await;
    if !matches!(&result, Ok(Some(reply)) if reply.weight() > SMALL_REPLY_BYTES) {
        return (result, None);
    }
    let mut space = std::pin::pin!(unread.acquire_owned());
    if let Ok(space) = tokio::time::timeout(UNREAD_TIMEOUT, &mut space).await {
        return (result, space.ok());
    }
    drop(result);
    let space = space.await.ok();
    (shared.poll_in_window(poll).await, space)
}
