//! One watch. It runs a driver of its own until it is live, and then follows the shared feed of its range.
//! The events of a whole watch pass through a [`Holdback`].

use super::driver::{Driver, Role};
use super::{Event, EventKind, Start, WatchFailure, WatchSpec};
use crate::client::Client;
use crate::shared::Shared;
use futures::stream::{BoxStream, try_unfold};
use futures::{Stream, StreamExt as _};
use scatter_protocol::watch::{Follower, Holdback, MAX_HELD_BYTES, Next, SharedFeed};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::watch;

/// The events of [`Client::watch`]. The stream ends only after an error.
#[must_use = "a watch starts when it is first polled"]
pub struct Watch(BoxStream<'static, Result<Arc<Event>, WatchFailure>>);

impl Client {
    /// Watches a range. The watch starts when it is first polled, so wait for [`EventKind::Live`] before a write that
    /// it must see.
    ///
    /// Watches with equal `spec` share their requests and events. A slow reader delays no other, and uses bounded
    /// memory. An outage shows as the absence of [`EventKind::Progress`], which otherwise arrives every 10 seconds.
    pub fn watch(&self, spec: WatchSpec, start: Start) -> Watch {
        let shared = Arc::clone(&self.shared);
        let budget = &self.shared.watches.held;
        let hold = || Box::new(Holdback::new(spec.clone(), &start, MAX_HELD_BYTES, Arc::clone(budget), self.flow));
        let holdback = spec.is_whole().then(hold);
        let reader = Box::new(Reader { shared, spec, is_live: false, source: Source::New(start), holdback });
        Watch(try_unfold(reader, |mut reader| async move { Ok(Some((reader.next().await?, reader))) }).boxed())
    }
}

impl Stream for Watch {
    type Item = Result<Arc<Event>, WatchFailure>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}

struct Reader {
    shared: Arc<Shared>,
    spec: WatchSpec,
    /// True if a source has delivered `Live`, and no `Reset` since.
    is_live: bool,
    source: Source,
    holdback: Option<Box<Holdback>>,
}

enum Source {
    New(Start),
    Private(Box<Driver>),
    Shared(watch::Receiver<SharedFeed>, Follower),
}

impl Reader {
    async fn next(&mut self) -> Result<Arc<Event>, WatchFailure> {
        loop {
            if let Some(event) = self.holdback.as_deref_mut().and_then(Holdback::pop) {
                return Ok(event);
            }
            let start = match &mut self.source {
                Source::New(start) => {
                    self.shared.watches.admit(&self.spec)?;
                    start.clone()
                }
                Source::Private(driver) => {
                    let event = driver.next().await?;
                    let has_caught_up = driver.is_live();
                    let Some(event) = self.on_private_event(event, has_caught_up) else { continue };
                    return Ok(event);
                }
                Source::Shared(feed, follower) => {
                    let next = feed.borrow_and_update().next(follower);
                    match next {
                        Next::Event(event) => {
                            let Some(event) = self.unless_held(event) else { continue };
                            return Ok(event);
                        }
                        Next::Pending if feed.changed().await.is_ok() => continue,
                        Next::Pending | Next::Behind => Start::After(follower.cursor().as_ref().clone()),
                    }
                }
            };
            let driver = Driver::new(&self.shared, &self.spec, start, Role::Private, self.is_live);
            self.source = Source::Private(Box::new(driver));
        }
    }

    fn on_private_event(&mut self, mut event: Event, has_caught_up: bool) -> Option<Arc<Event>> {
        match event.kind {
            EventKind::Reset => self.is_live = false,
            // The caller need not know that it had fallen behind the feed.
            EventKind::Live if self.is_live => event.kind = EventKind::Progress,
            EventKind::Live => self.is_live = true,
            EventKind::Changes | EventKind::Progress | EventKind::Whole => {}
        }
        let cursor = Arc::clone(&event.cursor);
        let event = self.unless_held(Arc::new(event));
        let may_join = has_caught_up && !self.holdback.as_deref().is_some_and(Holdback::needs_round);
        if may_join && let Some((feed, follower)) = self.shared.join_feed(&self.spec, &cursor) {
            self.source = Source::Shared(feed, follower);
        }
        event
    }

    /// Returns an event of a plain watch, and passes one of a whole watch to the holdback.
    fn unless_held(&mut self, event: Arc<Event>) -> Option<Arc<Event>> {
        let Some(holdback) = &mut self.holdback else { return Some(event) };
        holdback.push(event);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClientConfig, Scan, Tls};

    #[test]
    fn follower_needs_less_than_a_kibibyte() {
        let shared = Arc::new(Shared::new(ClientConfig::default(), Tls::default(), None));
        let client = Client { shared, trace: None, member_reads: true, flow: 0, yields_until: None };
        let watch = client.watch(WatchSpec::new(Scan::all(), false).unwrap(), Start::Now);
        let bytes = size_of_val(&*watch.0) + size_of::<Reader>();
        assert!(bytes < 1024, "{bytes} bytes");
    }
}
