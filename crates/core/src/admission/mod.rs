//! A node's admission control for one resource: a fair queue in front of an adaptive window.
//!
//! ```text
//! request ──▶ FairQueue ──▶ Window ──▶ log, replication, store ──▶ reply
//!                │             ▲                                     │
//!                ▼             └────────────── latency ──────────────┘
//!             refused
//! ```
//!
//! The window keeps the queues behind it short, whether the CPU, the disk or a follower is the limit. Excess requests
//! wait in the fair queue instead, where they can still be reordered or refused. Each item leaves the [`Controller`]
//! exactly once, as started or as refused, so a refused write is never proposed.
//!
//! A controller for yielding requests ([`WindowLimits::BULK`]) only delays. Its caller passes a request on to the
//! controller of the request's resource, whether it has started or was turned away.

mod window;

pub use scatter_protocol::admission::*;
pub use window::{SMALL_COST, Ticket, WindowLimits, YIELD_FOR};

use crate::time::Instant;
use crate::types::GroupId;
use std::time::Duration;
use window::Window;

/// The memory that a waiting request needs apart from its keys and values.
const REQUEST_BYTES: usize = 512;

/// A request yields for at most this fraction of its timeout.
const YIELD_DIVISOR: u32 = 3;

/// A request that asks for admission.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// Identifies the sender. Each sender has one flow for each group.
    pub sender: u64,
    /// The group that serves the request.
    pub group: GroupId,
    /// The request's priority and cost.
    pub demand: Demand,
    /// The time until the client stops waiting.
    pub timeout: Duration,
}

/// The measurements of a [`Controller`].
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Statistics {
    /// The window's current limit on the cost of the requests in progress.
    pub limit: f64,
    /// The number of requests that started after waiting in the queue.
    pub delayed: u64,
    /// The total time that these requests waited.
    pub waited: Duration,
}

/// The admission control of one resource.
#[derive(Debug)]
pub struct Controller<T> {
    window: Window,
    /// The waiting requests, each with its time of arrival.
    queue: FairQueue<(Request, Instant, T)>,
    delayed: u64,
    waited: Duration,
    /// The result of [`Self::time_full`], and the time of its last update.
    time_full: (Duration, Instant),
}

impl<T> Controller<T> {
    /// Creates a controller whose queue holds up to `queue_bytes` of requests.
    #[must_use]
    pub fn new(limits: WindowLimits, queue_bytes: usize) -> Self {
        let (delayed, waited, time_full) = Default::default();
        Self { window: Window::new(limits), queue: FairQueue::new(queue_bytes), delayed, waited, time_full }
    }

    /// Starts a request, unless it has to wait. Pass the ticket to [`Self::finish`].
    pub fn try_start(&mut self, now: Instant, request: Request) -> Option<Ticket> {
        let is_late = self.queue.is_shedding(now) && request.timeout <= self.window.expected_latency();
        let may_start = self.queue.is_empty() && self.window.opens_at() <= now && (!is_late || self.window.is_idle());
        may_start.then(|| self.window.start(now, request))
    }

    /// Queues a request that could not start, or returns its item if it is refused.
    pub fn enqueue(&mut self, now: Instant, request: Request, item: T) -> Result<(), T> {
        self.time_full(now);
        let Request { sender, group, demand, timeout } = request;
        // A write that starts shortly before its deadline would end with an unknown outcome.
        let max_wait = timeout.saturating_sub(self.window.expected_latency().max(timeout / 4));
        let max_wait = if self.window.is_bulk() { max_wait.min(timeout / YIELD_DIVISOR) } else { max_wait };
        let waiting = Waiting { flow: (sender, group), demand, size: REQUEST_BYTES + demand.bytes, max_wait };
        self.queue.push(now, waiting, (request, now, item)).map_err(|(.., item)| item)
    }

    /// Passes the items that have waited too long to `refuse`, and returns the next item that may start.
    pub fn next(&mut self, now: Instant, mut refuse: impl FnMut(T)) -> Option<(Ticket, T)> {
        self.time_full(now);
        self.queue.expire(now, |(.., item)| refuse(item));
        if self.window.is_bulk() {
            // After one stall, shedding would let a job pass without yielding for as long as it keeps the queue filled.
            self.queue.stop_shedding();
        }
        let (_, (request, arrived, item)) = if self.window.opens_at() <= now {
            self.queue.pop(now)?
        } else if self.window.probe_at() <= now && !self.queue.is_empty() {
            let stalled = self.window.groups();
            self.queue.pop_preferring(now, |(request, ..)| !stalled.contains(&request.group))?
        } else {
            return None;
        };
        self.delayed += 1;
        self.waited += now.since(arrived);
        Some((self.window.start(now, request), item))
    }

    /// Ends a request. `was_served` is false if its duration says nothing about the load, as after a redirect or before
    /// a wait for a lock. Returns true if other work has noticeably delayed this request and several recent ones.
    pub fn finish(&mut self, now: Instant, ticket: Ticket, was_served: bool) -> bool {
        self.window.finish(now, ticket, was_served)
    }

    /// Makes the requests of this controller leave most of the time to others, for a while.
    pub fn yield_to_others(&mut self, now: Instant) {
        self.window.yield_to_others(now);
    }

    /// Returns the time at which [`Self::next`] is due. Other calls may move it.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        Some(self.queue.deadline()?.min(self.window.opens_at()).min(self.window.probe_at()))
    }

    /// Sets the network round trip that a request may need. The window does not mistake it for queueing.
    pub const fn set_distance(&mut self, round_trip: Duration) {
        self.window.distance = round_trip;
    }

    /// Returns the window's limit and the waiting times so far.
    #[must_use]
    pub const fn statistics(&self) -> Statistics {
        Statistics { limit: self.window.limit, delayed: self.delayed, waited: self.waited }
    }

    /// Returns the total time in which requests have waited or were shed.
    pub fn time_full(&mut self, now: Instant) -> Duration {
        let (total, updated) = &mut self.time_full;
        if !self.queue.is_empty() || self.queue.is_shedding(now) {
            *total += now.since(*updated);
        }
        *updated = now.max(*updated);
        *total
    }
}

#[cfg(test)]
mod tests;
