//! The event stream of one watcher.

use super::{Watch, render, transient};
use crate::backend::{Backend, WatchEvents, WatchRequest};
use crate::reply::{self, Access};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use scatter_auth::Caller;
use scatter_protocol::watch::{Cursor, Event, EventKind, Start};
use scatter_service::http::events::{self, EventSource, HEARTBEAT, HEARTBEAT_INTERVAL};
use scatter_service::{Kind, Problem};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::time::{Instant, Sleep};

/// The first line of the first event. It tells `EventSource` to reconnect after one second.
const OPENING: &[u8] = b"retry: 1000\n";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Opening,
    CatchingUp,
    Live,
    Closed,
}

pub(super) struct WatchStream<B> {
    watch: Arc<Watch<B>>,
    caller: Caller,
    phase: Phase,
    /// The backend's stream. A stalled watcher drops it with all its buffers, and later resumes from `cursor`.
    events: Option<WatchEvents>,
    /// The cursor of the last event from the backend.
    cursor: Arc<Cursor>,
    /// The cursor that the client holds: that of the last event sent, or else that of the request.
    delivered: Option<Arc<Cursor>>,
    /// An event that waits for `pause`.
    next: Option<Arc<Event>>,
    /// Waits for the user's bandwidth limit and up-to-date permissions.
    pause: Option<BoxFuture<'static, Caller>>,
    /// Holds [`Watch::ended`]. The set polls that future only if it was woken, not for every event: each poll takes
    /// locks that all watchers share.
    ended: FuturesUnordered<BoxFuture<'static, Problem>>,
    /// The reservation of a stalled watcher's unsent events.
    unsent: Option<BoxFuture<'static, ()>>,
    heartbeat: Pin<Box<Sleep>>,
    has_sent: bool,
}

impl<B: Backend> WatchStream<B> {
    pub(super) fn new(
        watch: Arc<Watch<B>>,
        caller: Caller,
        resumed: Option<Arc<Cursor>>,
        first: Arc<Event>,
        events: WatchEvents,
    ) -> Self {
        let ended = {
            let (watch, caller) = (Arc::clone(&watch), caller.clone());
            async move { watch.ended(&caller).await }.boxed()
        };
        Self {
            watch,
            caller,
            phase: Phase::Opening,
            events: Some(events),
            cursor: Arc::clone(&first.cursor),
            delivered: resumed,
            next: Some(first),
            pause: None,
            ended: FuturesUnordered::from_iter([ended]),
            unsent: None,
            heartbeat: Box::pin(tokio::time::sleep(HEARTBEAT_INTERVAL)),
            has_sent: false,
        }
    }

    fn poll_backend(&mut self, cx: &mut Context<'_>) -> Poll<Result<Arc<Event>, Problem>> {
        let events = match &mut self.events {
            Some(events) => events,
            stalled @ None => {
                let backend = &self.watch.shared.backend;
                let request =
                    WatchRequest { spec: self.watch.spec.clone(), start: Start::After((*self.cursor).clone()) };
                stalled.insert(backend.watch(self.caller.authorize(request)?))
            }
        };
        let event = ready!(events.poll_next_unpin(cx)).ok_or_else(|| transient(Kind::Unavailable, "the feed ended"))?;
        let event = event.map_err(|failure| reply::failure(failure, Access::Read))?;
        self.cursor = Arc::clone(&event.cursor);
        self.watch.count_reset(&event);
        Poll::Ready(Ok(event))
    }

    /// Returns the next event that the user may receive. The permission is checked after the event has arrived, so
    /// that no change follows a withdrawal.
    fn poll_permitted(&mut self, cx: &mut Context<'_>) -> Poll<Result<Arc<Event>, Problem>> {
        if let Poll::Ready(Some(problem)) = self.ended.poll_next_unpin(cx) {
            return Poll::Ready(Err(problem));
        }
        loop {
            if let Some(pause) = &mut self.pause {
                self.caller = ready!(pause.poll_unpin(cx));
                self.pause = None;
                self.caller.precheck(self.watch.keys.permission())?;
            }
            let event = match self.next.take() {
                Some(event) => event,
                None => ready!(self.poll_backend(cx))?,
            };
            // A stream that was resumed after a stall repeats `live`. In a whole watch, it marks a whole state.
            if event.kind == EventKind::Live && self.phase == Phase::Live && !self.watch.spec.is_whole() {
                continue;
            }
            if self.caller.is_current() {
                if let Some(delay) = self.caller.throttle_delay() {
                    self.events.take_if(|_| delay > events::STALL_TIME);
                    self.begin_pause();
                }
                return Poll::Ready(Ok(event));
            }
            self.next = Some(event);
            self.begin_pause();
        }
    }

    fn begin_pause(&mut self) {
        let caller = self.caller.clone();
        self.pause = Some(Box::pin(async move {
            caller.throttle().await;
            caller.renewed().await
        }));
    }

    fn render(&mut self, event: &Event) -> Bytes {
        match event.kind {
            EventKind::Reset => self.phase = Phase::CatchingUp,
            EventKind::Live => self.phase = Phase::Live,
            EventKind::Changes | EventKind::Progress | EventKind::Whole => {}
        }
        if let Some(metrics) = &self.watch.shared.metrics {
            metrics.watch_events.increment(0);
        }
        let before = self.delivered.replace(Arc::clone(&event.cursor));
        render::text(event, before.as_deref(), &self.watch)
    }
}

impl<B: Backend> EventSource for WatchStream<B> {
    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        self.unsent = None;
        let text = match self.phase {
            Phase::Closed => return Poll::Ready(None),
            Phase::Opening => {
                self.phase = Phase::CatchingUp;
                Bytes::from_static(OPENING)
            }
            Phase::CatchingUp | Phase::Live => match self.poll_permitted(cx) {
                Poll::Ready(Ok(event)) => self.render(&event),
                Poll::Ready(Err(problem)) => {
                    self.phase = Phase::Closed;
                    let id = self.delivered.as_ref().map(|at| render::id(at, &self.watch));
                    events::closed(id.as_deref(), problem)
                }
                Poll::Pending => {
                    if std::mem::take(&mut self.has_sent) {
                        self.heartbeat.as_mut().reset(Instant::now() + HEARTBEAT_INTERVAL);
                    }
                    ready!(self.heartbeat.poll_unpin(cx));
                    Bytes::from_static(HEARTBEAT)
                }
            },
        };
        self.has_sent = true;
        Poll::Ready(Some(text))
    }

    fn poll_stalled(&mut self, cx: &mut Context<'_>, unsent: &[Bytes]) -> Poll<()> {
        if self.phase == Phase::Closed || self.ended.poll_next_unpin(cx).is_ready() {
            return Poll::Ready(());
        }
        self.events = None;
        let limits = &self.watch.shared.limits;
        self.unsent.get_or_insert_with(|| limits.hold_unsent(&self.caller, unsent).boxed()).poll_unpin(cx)
    }
}
