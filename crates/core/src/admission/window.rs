//! An adaptive limit on the cost of the requests in progress.
//!
//! The limit grows while requests finish within a latency goal, and shrinks while they do not. The goal lies above the
//! *base latency* of a lightly loaded node, so distance and slow fsyncs do not count as overload. Large writes have
//! their own base latency, so their size does not count either.

use super::{BULK_COST, Request, Resource};
use crate::time::Instant;
use crate::types::GroupId;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// The goal exceeds the base latency by this fraction of it, to allow for jitter.
const JITTER_DIVISOR: u32 = 4;

/// A request's goal adds at most this fraction of its timeout to the base latency, but at least [`MIN_DELAY`].
const TIMEOUT_DIVISOR: u32 = 4;
const MIN_DELAY: Duration = Duration::from_millis(10);

/// A slow request shrinks the limit as if at least this cost were in progress, so that a lone one has little effect.
const MIN_ROUND_COST: u64 = 64;

/// A request counts as stalled after this time plus the base latency. Its group may have lost its quorum, which must
/// not block the other groups.
const STALL: Duration = Duration::from_millis(100);

/// A request is small below this cost. The last batch of a bulk job's page is usually larger.
pub const SMALL_COST: u32 = 16;

/// A small request counts as delayed if it exceeds one and a half times the base latency by this much.
const NOTICEABLE_DELAY: Duration = Duration::from_millis(4);

/// This many of the last 32 small requests must be delayed, so that a rare slow fsync does not count.
const MIN_DELAYED: u32 = 2;

/// Large requests yield for this long after a small one was delayed.
pub const YIELD_FOR: Duration = Duration::from_secs(1);

/// While a window yields, its requests start this many times their duration apart.
const YIELD_SPACING: u32 = 4;

/// That duration is the base latency, or the last latency up to this limit. The pauses thus grow at once when a flush
/// or a compaction slows the node, but a stall does not pause a job for long.
const MAX_LAST_LATENCY: Duration = Duration::from_millis(50);

/// The number of requests over which latencies are averaged.
const SMOOTHING: u32 = 16;

/// The parameters of a window.
#[derive(Clone, Copy, Debug)]
pub struct WindowLimits {
    /// The lowest limit. A window with room admits a request of any cost.
    pub min: u32,
    /// The initial limit.
    pub initial: u32,
    /// The queueing delay that the window aims for.
    pub delay: Duration,
    /// True if the window serves only large requests that yield to small ones.
    pub is_bulk: bool,
    /// True if the window comes into use only under load. Its first latencies then include a backlog that it does not
    /// see, so the base latency falls to each shorter latency at once.
    pub starts_under_load: bool,
}

impl WindowLimits {
    /// The limits for reads, writes and scans. The delay permits large batches, even under a CPU quota.
    pub const STANDARD: Self =
        Self { min: 8, initial: 2048, delay: Duration::from_millis(100), is_bulk: false, starts_under_load: false };

    /// The limits that the requests of jobs pass first. The delay keeps the bottleneck busy, but costs others little.
    pub const BULK: Self =
        Self { min: 1, initial: 1, delay: Duration::from_millis(5), is_bulk: true, starts_under_load: false };

    /// The limits that other large writes pass first, while they delay another user.
    pub const LARGE: Self = Self { starts_under_load: true, ..Self::BULK };
}

/// The requests that share a base latency.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Class {
    Ordinary,
    LargeWrite,
}

/// A request in progress.
#[derive(Debug)]
#[must_use]
pub struct Ticket {
    number: u64,
    started: Instant,
    cost: u32,
    timeout: Duration,
    class: Class,
    /// The cost of the other requests that were in progress at the start.
    ahead: u64,
    /// [`Window::total`] after the start.
    total: u64,
}

#[derive(Debug)]
pub(super) struct Window {
    limits: WindowLimits,
    pub(super) limit: f64,
    /// The start, the cost and the group of recent requests, oldest first. A finished request has a cost of zero.
    started: VecDeque<(Instant, u32, GroupId)>,
    /// The number of the first request in `started`.
    first: u64,
    /// The total cost in `started`.
    in_progress: u64,
    /// The total cost of all requests so far.
    total: u64,
    last_start: Instant,
    last_class: Class,
    yields_until: Instant,
    /// The mean latency under light load, or `None` before the first measurement.
    base: Option<Duration>,
    /// The same for [`Class::LargeWrite`].
    large_base: Option<Duration>,
    pub(super) distance: Duration,
    /// The mean latency of recent requests.
    latency: Duration,
    last_latency: Duration,
    /// One bit for each of the last small requests, which is set if the request was delayed noticeably.
    delayed: u32,
}

impl Window {
    pub(super) const fn new(limits: WindowLimits) -> Self {
        Self {
            limits,
            limit: limits.initial as f64,
            started: VecDeque::new(),
            first: 0,
            in_progress: 0,
            total: 0,
            last_start: Instant(0),
            last_class: Class::Ordinary,
            yields_until: Instant(0),
            base: None,
            large_base: None,
            distance: Duration::ZERO,
            latency: Duration::ZERO,
            last_latency: Duration::ZERO,
            delayed: 0,
        }
    }

    pub(super) const fn is_bulk(&self) -> bool {
        self.limits.is_bulk
    }

    fn has_room(&self) -> bool {
        (self.in_progress as f64) < self.limit
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.in_progress == 0
    }

    /// Returns the time from which a request may start, unless one has to finish first.
    pub(super) fn opens_at(&self) -> Instant {
        if self.has_room() { self.spaced_at() } else { Instant(u64::MAX) }
    }

    /// Returns the end of the pause after the last start. A request uses no resources while it crosses the network.
    fn spaced_at(&self) -> Instant {
        if self.last_start >= self.yields_until {
            return Instant(0);
        }
        let work = self.base.unwrap_or_default().max(self.last_latency).saturating_sub(self.distance);
        self.last_start.after(work * YIELD_SPACING).min(self.yields_until)
    }

    pub(super) fn yield_to_others(&mut self, now: Instant) {
        self.yields_until = now.after(YIELD_FOR);
    }

    /// Returns the time at which a full window admits one more request. If that request finishes, the stalled ones no
    /// longer count.
    pub(super) fn probe_at(&self) -> Instant {
        self.last_start.after(STALL + self.base(self.last_class)).max(self.spaced_at())
    }

    /// Returns the groups that have requests in progress.
    pub(super) fn groups(&self) -> BTreeSet<GroupId> {
        self.started.iter().filter(|(_, cost, _)| *cost > 0).map(|(.., group)| *group).collect()
    }

    /// Returns a cautious estimate of the time that a request needs once it has started.
    pub(super) fn expected_latency(&self) -> Duration {
        // The window corrects a higher latency, which therefore stems from a stall that is over.
        let latency = self.latency.min(self.goal(self.last_class, Duration::MAX) + STALL / 2);
        latency + latency.saturating_sub(self.base(self.last_class))
    }

    pub(super) fn start(&mut self, now: Instant, request: Request) -> Ticket {
        let (cost, timeout) = (request.demand.cost, request.timeout);
        let (number, ahead) = (self.first + self.started.len() as u64, self.in_progress);
        self.started.push_back((now, cost, request.group));
        self.in_progress += u64::from(cost);
        self.total += u64::from(cost);
        let is_large_write = !self.limits.is_bulk && request.demand.resource == Resource::Writes && cost >= BULK_COST;
        let class = if is_large_write { Class::LargeWrite } else { Class::Ordinary };
        (self.last_start, self.last_class) = (now, class);
        Ticket { number, started: now, cost, timeout, class, ahead, total: self.total }
    }

    /// See [`super::Controller::finish`].
    pub(super) fn finish(&mut self, now: Instant, ticket: Ticket, was_served: bool) -> bool {
        let index = ticket.number.checked_sub(self.first).and_then(|index| usize::try_from(index).ok());
        // A stalled request has already been removed.
        let Some((_, cost, _)) = index.and_then(|index| self.started.get_mut(index)) else { return false };
        self.in_progress -= u64::from(std::mem::take(cost));
        let stall = STALL + self.base(ticket.class);
        // A request that a much later one has overtaken is not waiting for this node's resources.
        let is_gone =
            |(at, cost, _): &mut (Instant, u32, _)| *cost == 0 || was_served && at.after(stall) <= ticket.started;
        while let Some((_, cost, _)) = self.started.pop_front_if(is_gone) {
            self.in_progress -= u64::from(cost);
            self.first += 1;
        }
        let latency = now.since(ticket.started);
        let is_delayed =
            was_served && ticket.cost < SMALL_COST && latency > self.base(ticket.class) * 3 / 2 + NOTICEABLE_DELAY;
        if was_served && ticket.cost < SMALL_COST {
            self.delayed = self.delayed << 1 | u32::from(is_delayed);
        }
        if was_served {
            self.adapt(&ticket, latency);
        }
        is_delayed && self.delayed.count_ones() >= MIN_DELAYED
    }

    fn adapt(&mut self, ticket: &Ticket, latency: Duration) {
        let smooth = |mean: Duration| mean - mean / SMOOTHING + latency / SMOOTHING;
        // Later requests count too, because they may have shared the request's batch.
        let others = ticket.ahead + (self.total - ticket.total);
        // If a nearly closed window does not lower the latency, the load is not its cause.
        let light = 3 * self.limits.min;
        let is_light = others < light.into() || self.limit <= light.max(ticket.cost).into();
        let (base, measures_base, may_shrink) = match ticket.class {
            Class::Ordinary => {
                // The latency of a large read depends on the cache more than on the load.
                let is_typical = self.limits.is_bulk || ticket.cost < BULK_COST;
                (&mut self.base, is_light && is_typical, is_typical)
            }
            Class::LargeWrite => {
                // A lower limit would not speed up a write that had little work ahead of it.
                let was_first = ticket.ahead < BULK_COST.into();
                let is_light = is_light || others < BULK_COST.into() || was_first && self.large_base.is_none();
                (&mut self.large_base, is_light, !was_first)
            }
        };
        let is_below_base = base.is_some_and(|base| latency < base);
        if is_below_base && self.limits.starts_under_load {
            *base = Some(latency);
        } else if measures_base || is_below_base {
            *base = Some(base.map_or(latency, smooth));
        }
        self.latency = smooth(self.latency);
        self.last_latency = latency.min(MAX_LAST_LATENCY);
        let ratio = self.goal(ticket.class, ticket.timeout).div_duration_f64(latency.max(Duration::from_micros(1)));
        // In one round trip, the limit moves halfway to the value that meets the goal, and at most doubles.
        let (step, used) =
            (f64::from(ticket.cost) * ((ratio - 1.0) / 2.0).min(1.0), ticket.ahead + u64::from(ticket.cost));
        if ratio < 1.0 && may_shrink {
            // A limit far above the use must fall as fast as one that is reached.
            let speed = (self.limit / used.max(MIN_ROUND_COST) as f64).max(1.0);
            self.limit = (self.limit + step * speed).max(self.limits.min.into());
        } else if ratio > 1.0 && 2.0 * used as f64 >= self.limit {
            // An unused limit does not grow, or it would not restrain a later overload.
            self.limit += step;
        }
    }

    fn base(&self, class: Class) -> Duration {
        let measured = self.base.max(self.large_base.filter(|_| class == Class::LargeWrite));
        // The most distant peer may not be needed, so bulk requests rely on measurements alone.
        measured.unwrap_or_default().max(if self.limits.is_bulk { Duration::ZERO } else { self.distance })
    }

    fn goal(&self, class: Class, timeout: Duration) -> Duration {
        let base = self.base(class);
        let allowed = (timeout.saturating_sub(base) / TIMEOUT_DIVISOR).max(MIN_DELAY);
        base + (base / JITTER_DIVISOR + self.limits.delay).min(allowed)
    }
}
