//! Runs the checks and the shared watch of each [`RangeWaits`].

use super::{RangeError, TIMED_OUT};
use crate::Version;
use crate::shared::Shared;
use crate::watch::{Driver, Role, Start, WatchSpec};
use parking_lot::Mutex;
use scatter_protocol::range::{CheckStep, RangeWaits, Verdict, Waiter};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// The shared watch outlives its last waiter by this time, plus [`SNAPSHOT_ROUND_TRIPS`] times the duration of its
/// first check. A waiter usually returns after one snapshot.
const LINGER: Duration = Duration::from_millis(100);
const SNAPSHOT_ROUND_TRIPS: u32 = 5;

/// The limit of that time, in case an outage has prolonged the check.
const MAX_LINGER: Duration = Duration::from_secs(5);

/// The ranges on which a client waits.
#[derive(Default, Debug)]
pub(crate) struct Waits(Mutex<HashMap<WatchSpec, Weak<AwaitedRange>>>);

pub(super) struct AwaitedRange {
    shared: Arc<Shared>,
    spec: WatchSpec,
    /// Each waiter has a receiver. Only the shared watch wakes them, so an arrival costs the others nothing.
    waits: watch::Sender<RangeWaits>,
    /// The lock that a waiter holds during its check.
    turn: tokio::sync::Mutex<()>,
    /// The lock that precedes `turn` for an unshared check, so that many old indexes cannot delay the current ones.
    unshared_turn: tokio::sync::Mutex<()>,
}

impl Shared {
    pub(super) fn awaited_range(self: &Arc<Self>, spec: WatchSpec) -> Result<Arc<AwaitedRange>, RangeError> {
        let mut ranges = self.range_waits.0.lock();
        if let Some(range) = ranges.get(&spec).and_then(Weak::upgrade) {
            return Ok(range);
        }
        self.watches.admit(&spec)?;
        let (waits, turn, unshared_turn) = Default::default();
        let range = Arc::new(AwaitedRange { shared: Arc::clone(self), spec: spec.clone(), waits, turn, unshared_turn });
        ranges.insert(spec, Arc::downgrade(&range));
        Ok(range)
    }
}

impl AwaitedRange {
    pub(super) async fn wait(self: Arc<Self>, index: Version, wait: Duration) -> Result<bool, RangeError> {
        let (begun, mut waits) = (Instant::now(), self.waits.subscribe());
        let (waiter, left) = (waits.borrow().waiter(index), || wait.saturating_sub(begun.elapsed()));
        loop {
            let verdict = waits.borrow().verdict(waiter);
            let next_verdict = async { drop(waits.wait_for(|waits| waits.verdict(waiter) != verdict).await) };
            match verdict {
                Verdict::Changed => return Ok(true),
                Verdict::Unchanged => {
                    if timeout(left(), next_verdict).await.is_err() {
                        return Ok(false);
                    }
                }
                Verdict::Unchecked => {
                    // Boxing keeps the futures of waiting requests small.
                    let check = Box::pin(timeout(left().max(self.shared.config.timeout), self.check(waiter)));
                    tokio::select! {
                        () = next_verdict => {}
                        checked = check => checked.unwrap_or(Err(TIMED_OUT))?,
                    }
                }
            }
        }
    }

    /// Runs a check, unless that of an earlier waiter in the queue decides this waiter too.
    async fn check(self: &Arc<Self>, waiter: Waiter) -> Result<(), RangeError> {
        let is_shared = self.waits.borrow().shares_check(waiter);
        let _unshared_turn = if is_shared { None } else { Some(self.unshared_turn.lock().await) };
        let _turn = self.turn.lock().await;
        if self.waits.borrow().verdict(waiter) != Verdict::Unchecked {
            return Ok(());
        }
        let (check, start) = self.update(false, |waits| waits.begin_check(waiter));
        let mut driver = Driver::new(&self.shared, &self.spec, start, Role::Private, false);
        let begun = Instant::now();
        loop {
            let event = driver.next().await?;
            match self.update(false, |waits| waits.on_check_event(check, &event)) {
                CheckStep::Continue => continue,
                CheckStep::Done => {}
                CheckStep::Share(start) => {
                    let linger = (LINGER + begun.elapsed() * SNAPSHOT_ROUND_TRIPS).min(MAX_LINGER);
                    tokio::spawn(Arc::clone(self).follow(start, linger));
                }
            }
            return Ok(());
        }
    }

    /// Runs the shared watch. After an error, the waiters get that error from their own checks.
    async fn follow(self: Arc<Self>, start: Start, linger: Duration) {
        let mut driver = Driver::new(&self.shared, &self.spec, start, Role::Feed, true);
        let mut abandoned = std::pin::pin!(async {
            while !self.waits.is_closed() {
                self.waits.closed().await;
                tokio::time::sleep(linger).await;
            }
        });
        loop {
            let event = tokio::select! {
                event = driver.next() => event.ok(),
                () = &mut abandoned => None,
            };
            if !self.update(true, |waits| waits.on_event(event.as_ref())) {
                return;
            }
        }
    }

    fn update<T>(&self, wakes: bool, change: impl FnOnce(&mut RangeWaits) -> T) -> T {
        let mut result = None;
        self.waits.send_if_modified(|waits| {
            result = Some(change(waits));
            wakes
        });
        result.expect("the closure has run")
    }
}

impl Drop for AwaitedRange {
    fn drop(&mut self) {
        let mut ranges = self.shared.range_waits.0.lock();
        if ranges.get(&self.spec).is_some_and(|range| range.strong_count() == 0) {
            ranges.remove(&self.spec);
        }
    }
}
