//! The shared feeds of a client: one task for each watched range, which ends with the range's last follower.

use super::driver::{Driver, Role};
use super::{Cursor, Event, EventKind, MAX_POLLS, Start, WatchFailure, WatchSpec};
use crate::limits::InFlight;
use crate::shared::Shared;
use crate::write_windows::WriteWindows;
use parking_lot::Mutex;
use scatter_protocol::watch::{Follower, HeldBudget, SharedFeed};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// The maximum size of one feed's events, apart from the newest.
const MAX_FEED_BYTES: usize = 8 << 20;

/// If all feeds together exceed this size, none may grow beyond an equal share of it.
const MAX_TOTAL_BYTES: usize = 64 << 20;

/// A watch of a new range is rejected at this number of polls. The rest is for running watches that fall behind.
const MAX_RANGES: usize = MAX_POLLS / 4 * 3;

/// The number of followers for which a feed pauses one millisecond after a small event. See [`batching_pause`].
const FOLLOWERS_PER_MILLISECOND: usize = 10;

/// The limit for that pause.
const MAX_BATCHING_PAUSE: Duration = Duration::from_millis(20);

/// The size from which an event gains nothing from further batching.
const LARGE_EVENT_BYTES: usize = 64 << 10;

/// The state that all watches of a client share.
#[derive(Debug)]
pub(crate) struct Hub {
    feeds: Mutex<HashMap<WatchSpec, watch::Sender<SharedFeed>>>,
    /// The size of all feeds.
    bytes: AtomicUsize,
    /// The memory for the events that whole watches hold back.
    pub(super) held: Arc<HeldBudget>,
    pub(super) polls: Arc<InFlight>,
    /// Limits the replies in flight from each group to watches that list or catch up.
    pub(super) windows: WriteWindows,
}

impl Default for Hub {
    fn default() -> Self {
        let (held, polls) = (Arc::default(), Arc::new(InFlight::new(MAX_POLLS)));
        Self { feeds: Mutex::default(), bytes: AtomicUsize::new(0), held, polls, windows: WriteWindows::default() }
    }
}

impl Hub {
    /// Checks that a watch may start.
    pub(crate) fn admit(&self, spec: &WatchSpec) -> Result<(), WatchFailure> {
        let fits = self.polls.count() < MAX_RANGES || self.feeds.lock().contains_key(spec);
        fits.then_some(()).ok_or(WatchFailure::TooMany { limit: MAX_RANGES })
    }

    /// Returns how much a feed that has `bytes` may keep when it gets a further event.
    fn allowance(&self, bytes: usize) -> usize {
        let Some(excess) = self.bytes.load(Ordering::Relaxed).checked_sub(MAX_TOTAL_BYTES) else {
            return MAX_FEED_BYTES;
        };
        let share = MAX_TOTAL_BYTES / self.feeds.lock().len().max(1);
        bytes.saturating_sub(excess).max(share).min(MAX_FEED_BYTES)
    }
}

impl Shared {
    /// Adds a live watch to the feed of its range, which is started if necessary. Returns `None` if the feed does not
    /// reach back to `cursor`.
    pub(super) fn join_feed(
        self: &Arc<Self>,
        spec: &WatchSpec,
        cursor: &Arc<Cursor>,
    ) -> Option<(watch::Receiver<SharedFeed>, Follower)> {
        let (feed, publisher) = Publisher::subscribe(self, spec, cursor);
        let follower = feed.borrow().join(cursor)?;
        if let Some(publisher) = publisher {
            tokio::spawn(publisher.run(Start::After(cursor.as_ref().clone())));
        }
        Some((feed, follower))
    }
}

/// The writing end of a feed. Dropping it removes the feed from the hub.
struct Publisher {
    shared: Arc<Shared>,
    spec: WatchSpec,
    feed: watch::Sender<SharedFeed>,
    /// The size of the events since the last `Progress`.
    recent_bytes: usize,
}

impl Publisher {
    /// Returns a receiver of the range's feed, and also the publisher if the feed is new.
    fn subscribe(
        shared: &Arc<Shared>,
        spec: &WatchSpec,
        cursor: &Arc<Cursor>,
    ) -> (watch::Receiver<SharedFeed>, Option<Self>) {
        let mut feeds = shared.watches.feeds.lock();
        if let Some(feed) = feeds.get(spec) {
            return (feed.subscribe(), None);
        }
        let (feed, receiver) = watch::channel(SharedFeed::new(Arc::clone(cursor)));
        feeds.insert(spec.clone(), feed.clone());
        (receiver, Some(Self { shared: Arc::clone(shared), spec: spec.clone(), feed, recent_bytes: 0 }))
    }

    /// Runs until the last follower has left, or until a reset or an error. Each follower then continues alone, and
    /// gets the reset or the error from its own driver.
    async fn run(mut self, start: Start) {
        let mut driver = Driver::new(&self.shared, &self.spec, start, Role::Feed, true);
        loop {
            let event = tokio::select! {
                event = driver.next() => event,
                () = self.feed.closed() => return,
            };
            match event {
                Err(_) | Ok(Event { kind: EventKind::Reset, .. }) => return,
                Ok(Event { kind: EventKind::Live, .. }) => {}
                Ok(event) => {
                    driver.pause(batching_pause(&event, self.feed.receiver_count()));
                    self.publish(event);
                }
            }
        }
    }

    fn publish(&mut self, event: Event) {
        let bytes = self.feed.borrow().bytes();
        let mut kept = self.shared.watches.allowance(bytes);
        if event.kind == EventKind::Progress {
            // Dropping the events before the previous `Progress` frees the memory of a range that has become quiet.
            kept = kept.min(std::mem::take(&mut self.recent_bytes));
        }
        self.recent_bytes = self.recent_bytes.saturating_add(event.weight());
        self.modify(|feed| {
            feed.trim(kept);
            feed.push(event);
        });
    }

    /// Changes the feed, updates the hub's total, and wakes the followers.
    fn modify(&self, change: impl FnOnce(&mut SharedFeed)) {
        self.feed.send_modify(|feed| {
            let before = feed.bytes();
            change(feed);
            self.shared.watches.bytes.fetch_add(feed.bytes().wrapping_sub(before), Ordering::Relaxed);
        });
    }
}

/// Returns how long a feed lets further changes accumulate after `event`. Each event costs one socket write per
/// follower, so fewer and larger events raise the throughput of a busy range. An isolated change is not delayed.
fn batching_pause(event: &Event, followers: usize) -> Duration {
    if event.changes.is_empty() || event.weight() >= LARGE_EVENT_BYTES {
        return Duration::ZERO;
    }
    Duration::from_millis((followers / FOLLOWERS_PER_MILLISECOND) as u64).min(MAX_BATCHING_PAUSE)
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.shared.watches.feeds.lock().remove(&self.spec);
        // A follower that is never read again would otherwise keep the events in memory.
        self.modify(|feed| {
            feed.trim(0);
            feed.close();
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::{Change, ChangeKind};
    use crate::{ClientConfig, Key, Scan, Tls, Version};
    use scatter_protocol::time::LogTime;

    const VALUE_BYTES: usize = 64 << 10;

    fn spec(index: usize) -> WatchSpec {
        WatchSpec::new(Scan::prefix(format!("{index}/")).unwrap(), false).unwrap()
    }

    fn start(feeds: usize) -> (Arc<Shared>, Vec<Publisher>) {
        let shared = Arc::new(Shared::new(ClientConfig::default(), Tls::default(), None));
        let publishers = (0..feeds).filter_map(|at| Publisher::subscribe(&shared, &spec(at), &Arc::default()).1);
        (Arc::clone(&shared), publishers.collect())
    }

    #[test]
    fn feeds_are_bounded_and_shrink_when_quiet() {
        let (shared, mut publishers) = start(32);
        let total = || shared.watches.bytes.load(Ordering::Relaxed);
        let value = Some(vec![0; VALUE_BYTES].into());
        let kind = ChangeKind::Put { value, bytes: 0, modified: LogTime(0), ttl_ms: None };
        let change = Change { key: Key::new("a").unwrap(), version: Version(1), revision: Version(1), kind };
        for publisher in &mut publishers {
            (0..200)
                .for_each(|_| publisher.publish(Event::new(EventKind::Changes, vec![change.clone()], Arc::default())));
            let bytes = publisher.feed.borrow().bytes();
            assert!((MAX_TOTAL_BYTES / 32..MAX_FEED_BYTES + 2 * VALUE_BYTES).contains(&bytes), "{bytes}");
        }
        assert!(total() < 2 * MAX_TOTAL_BYTES);
        for publisher in &mut publishers {
            (0..2).for_each(|_| publisher.publish(Event::new(EventKind::Progress, Vec::new(), Arc::default())));
        }
        assert!(total() < VALUE_BYTES);
        drop(publishers);
        assert_eq!((total(), shared.watches.feeds.lock().len()), (0, 0));
    }

    #[test]
    fn only_small_changes_with_many_followers_pause_a_feed() {
        let event = |bytes: usize| {
            let value = Some(vec![0; bytes].into());
            let kind = ChangeKind::Put { value, bytes: 0, modified: LogTime(0), ttl_ms: None };
            let change = Change { key: Key::new("a").unwrap(), version: Version(1), revision: Version(1), kind };
            Event::new(EventKind::Changes, vec![change], Arc::default())
        };
        let pauses = [9, 10, 199, usize::MAX].map(|followers| batching_pause(&event(1), followers).as_millis());
        assert_eq!(pauses, [0, 1, 19, 20]);
        for event in [event(LARGE_EVENT_BYTES), Event::new(EventKind::Progress, Vec::new(), Arc::default())] {
            assert_eq!(batching_pause(&event, 1_000), Duration::ZERO);
        }
    }

    #[test]
    fn full_client_admits_only_watched_ranges() {
        let (shared, _publishers) = start(1);
        let _polls: Vec<_> = (0..MAX_RANGES).map(|_| shared.watches.polls.admit()).collect();
        assert_eq!(shared.watches.admit(&spec(0)), Ok(()));
        assert_eq!(shared.watches.admit(&spec(1)), Err(WatchFailure::TooMany { limit: MAX_RANGES }));
    }
}
