//! Connects the services that run beside the applier to applied entries, lost leadership and timers.

use super::{LockQueues, Resolver, WaitQueues, Wake, WatchServer};
use crate::applier::{Applier, ApplyOutput};
use crate::planted::{self, Bug};
use crate::store::Store;
use crate::time::Instant;
use crate::types::GroupId;
use crate::watch::WatchLimits;
use std::time::Duration;

/// The services that a call covers. A node runs all of them on one timer. The simulator has a second timer for long
/// polls, on which the schedules of its recorded seeds depend.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// Every service.
    All,
    /// Only the wait queues.
    LongPolls,
    /// Every service except the wait queues.
    Others,
}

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
    has_watches: bool,
}

impl<L, P, W, V> Services<L, P, W, V> {
    /// Creates the services of a node that has just started. Without `watch_limits`, the replicas record no changes,
    /// and the watch server must get no requests.
    pub fn new<S: Store<View = V>>(applier: &mut Applier<S>, watch_limits: Option<WatchLimits>, now: Instant) -> Self {
        Self {
            locks: LockQueues::default(),
            resolver: Resolver::new(applier, now),
            waits: WaitQueues::default(),
            watches: match watch_limits {
                Some(limits) => WatchServer::new(applier, limits, now),
                None => WatchServer::without_feeds(WatchLimits::default()),
            },
            has_watches: watch_limits.is_some(),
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
        if self.has_watches {
            self.watches.on_applied(applier, output, now);
        }
    }

    /// Ends the waiting requests of a group that this node no longer leads.
    pub fn on_deposed<S: Store<View = V>>(
        &mut self,
        scope: Scope,
        applier: &mut Applier<S>,
        group: GroupId,
        now: Instant,
    ) {
        if scope != Scope::Others {
            self.waits.on_deposed(group);
        }
        if scope != Scope::LongPolls {
            self.watches.on_deposed(applier, group, now);
            self.locks.on_deposed(group);
        }
    }

    /// Returns the time at which [`Self::tick`] must be called next.
    #[must_use]
    pub fn deadline(&self, scope: Scope) -> Option<Instant> {
        let others = [self.locks.deadline(), self.resolver.deadline(), self.watches.deadline()];
        let others = others.into_iter().flatten().filter(|_| scope != Scope::LongPolls);
        others.chain(self.waits.deadline().filter(|_| scope != Scope::Others)).min()
    }

    /// Runs the timers that are due.
    pub fn tick<S: Store<View = V>>(
        &mut self,
        scope: Scope,
        applier: &mut Applier<S>,
        leads: impl Fn(&Applier<S>, GroupId) -> bool,
        now: Instant,
    ) {
        if scope != Scope::Others {
            self.waits.tick(now);
        }
        if scope != Scope::LongPolls {
            self.watches.tick(applier, now);
            self.locks.tick(applier, now);
            self.resolver.tick(applier, |group| leads(applier, group), now);
        }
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
