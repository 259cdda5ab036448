//! Connects the services that run beside the applier to applied entries, lost leadership and timers.

use super::{LockQueues, Resolver, UsageMeter, WaitQueues, Wake, WatchServer};
use crate::applier::{Applier, ApplyOutput};
use crate::planted::{self, Bug};
use crate::store::Store;
use crate::time::Instant;
use crate::types::GroupId;
use crate::watch::WatchLimits;
use std::time::Duration;

/// The services of one node. The caller passes each request to its service, and takes the services' replies and calls
/// after every method.
///
/// `L`, `P` and `W` are the reply handles of lock waits, long polls and watches. `V` is the store's view.
#[derive(Debug)]
pub struct Services<L, P, W, V> {
    /// The requests that wait for locked keys. They leave through [`Self::take_woken`].
    pub locks: LockQueues<L>,
    /// The resolver, which finishes transactions and cleans up after sessions.
    pub resolver: Resolver,
    /// The long polls.
    pub waits: WaitQueues<P>,
    /// The polls and feeds of watches.
    pub watches: WatchServer<W, V>,
    /// The measurements of prefixes.
    pub usage: UsageMeter,
}

impl<L, P, W, V> Services<L, P, W, V> {
    /// Creates the services of a node that has just started.
    pub fn new<S: Store<View = V>>(applier: &mut Applier<S>, watch_limits: WatchLimits, now: Instant) -> Self {
        Self {
            locks: LockQueues::default(),
            resolver: Resolver::new(applier, now),
            waits: WaitQueues::default(),
            watches: WatchServer::new(applier, watch_limits, now),
            usage: UsageMeter::default(),
        }
    }

    /// Handles an output of the applier. Must be called with every output, before its blocked commands are parked, and
    /// must be followed by [`Self::feed_watches`].
    pub fn on_applied<S: Store>(
        &mut self,
        applier: &Applier<S>,
        output: &ApplyOutput,
        leads: impl Fn(&Applier<S>, GroupId) -> bool,
        now: Instant,
    ) {
        if !self.waits.is_empty() {
            self.waits.on_applied(applier, output, now);
        }
        self.locks.on_applied(applier, output, now);
        self.resolver.on_applied(applier, output, |group| leads(applier, group), now);
    }

    /// Completes [`Self::on_applied`]. A node answers the writes in between, so that watchers do not delay them.
    pub fn feed_watches<S: Store<View = V>>(&mut self, applier: &mut Applier<S>, output: &ApplyOutput, now: Instant) {
        self.watches.on_applied(applier, output, now);
    }

    /// Ends the waiting requests of a group that this node no longer leads.
    pub fn on_deposed<S: Store<View = V>>(&mut self, applier: &mut Applier<S>, group: GroupId, now: Instant) {
        self.waits.on_deposed(group);
        self.watches.on_deposed(applier, group, now);
        self.locks.on_deposed(group);
    }

    /// Returns the time at which [`Self::tick`] must be called next.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        [self.locks.deadline(), self.resolver.deadline(), self.watches.deadline(), self.waits.deadline()]
            .into_iter()
            .chain([self.usage.deadline()])
            .flatten()
            .min()
    }

    /// Runs the timers that are due.
    pub fn tick<S: Store<View = V>>(
        &mut self,
        applier: &mut Applier<S>,
        leads: impl Fn(&Applier<S>, GroupId) -> bool,
        now: Instant,
    ) {
        self.waits.tick(now);
        self.usage.tick(applier, now);
        self.watches.tick(applier, now);
        self.locks.tick(applier, now);
        self.resolver.tick(applier, |group| leads(applier, group), now);
    }

    /// Returns the requests whose wait for locks has ended. A command whose caller has given up is rejected instead of
    /// proposed, so that the next request in the queue can proceed at once.
    pub fn take_woken<S: Store>(
        &mut self,
        applier: &Applier<S>,
        is_abandoned: impl Fn(&L) -> bool,
        clock: impl FnOnce() -> Instant,
    ) -> Vec<(GroupId, L, Wake)> {
        let mut woken = self.locks.take_woken();
        let abandoned: Vec<_> = woken
            .extract_if(.., |(_, waiter, wake)| matches!(wake, Wake::Propose(_)) && is_abandoned(waiter))
            .collect();
        if abandoned.is_empty() {
            return woken;
        }
        let now = clock();
        if !planted::on(Bug::AbandonedWaiterKept) {
            self.locks.reject_abandoned(applier, is_abandoned, now);
        }
        for (group, waiter, wake) in abandoned {
            if let Wake::Propose(command) = wake {
                // Parking without a wait rejects the command, and releases the reservations of a `Prepare`.
                self.locks.park(applier, group, &command, waiter, Duration::ZERO, now);
            }
        }
        woken.extend(self.locks.take_woken());
        woken
    }
}
