//! A weighted fair queue whose requests have a limit on their waiting time.
//!
//! Each *flow* is first in, first out. Flows share the capacity by cost (self-clocked fair queueing), so the request of
//! a light flow overtakes the backlog of a heavy one.
//!
//! The queue makes no prediction until a request has waited too long. A burst that can finish in time is therefore
//! never refused. From then on it *sheds*: it refuses new requests that would wait long, until it has refused none
//! for a second.

use super::{Demand, Priority};
use crate::time::Instant;
use crate::types::GroupId;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// While the queue sheds requests, no new one may wait longer than this. It bounds the recovery after an overload.
const MAX_SHEDDING_WAIT: Duration = Duration::from_millis(500);

/// While the queue sheds requests, a new one may use only this fraction of its `max_wait`. A longer queue would serve
/// no more requests, and would leave them less time to finish.
const SHEDDING_WAIT_DIVISOR: u32 = 3;

/// The queue sheds requests for this long after its last refusal.
pub const SHEDDING_FOR: Duration = Duration::from_secs(1);

/// The minimum interval between two searches for expired requests.
const SWEEP_INTERVAL: Duration = Duration::from_millis(5);

/// The minimum time over which the drain rate is measured.
const RATE_INTERVAL: Duration = Duration::from_millis(250);

/// A longer time without a departure is an outage, such as a failover, and says nothing about the drain rate.
const MAX_RATE_GAP: Duration = Duration::from_secs(1);

/// A flow must leave this fraction of its own size free, so that other flows find room in a nearly full queue.
/// Requests of high priority may exceed the capacity by this fraction.
const RESERVE_DIVISOR: usize = 16;

/// Returns how long a new request may wait in a queue that sheds, if it could otherwise wait for `max_wait`.
#[must_use]
pub fn shedding_wait(max_wait: Duration) -> Duration {
    (max_wait / SHEDDING_WAIT_DIVISOR).min(MAX_SHEDDING_WAIT)
}

/// A request that asks for a place in a [`FairQueue`].
#[derive(Clone, Copy, Debug)]
pub struct Waiting {
    /// The sender and the group. With the priority, they identify the request's flow.
    pub flow: (u64, GroupId),
    /// The request's priority and cost.
    pub demand: Demand,
    /// The part of the queue's capacity that the request occupies.
    pub size: usize,
    /// The longest wait after which the request can still finish in time.
    pub max_wait: Duration,
}

type FlowId = ((u64, GroupId), Priority);

/// A flow's place in the order of service: the virtual time at which its first request finishes, and a tie-breaker.
type Turn = (u64, u64);

#[derive(Debug)]
struct Queued<T> {
    request: Waiting,
    expires: Instant,
    item: T,
}

#[derive(Debug)]
struct Flow<T> {
    requests: VecDeque<Queued<T>>,
    turn: Turn,
    cost: u64,
    size: usize,
}

/// The cost that leaves the queue per second while requests are waiting.
#[derive(Default, Debug)]
struct DrainRate {
    /// The time of the last departure, or of the arrival at an empty queue.
    last: Instant,
    elapsed: Duration,
    cost: u64,
    per_second: Option<f64>,
}

/// Holds items until their turn or their expiry.
#[derive(Debug)]
pub struct FairQueue<T> {
    flows: BTreeMap<FlowId, Flow<T>>,
    turns: BTreeMap<Turn, FlowId>,
    last_turn: Turn,
    cost: u64,
    size: usize,
    capacity: usize,
    sweep_at: Instant,
    /// The longest `max_wait` of the requests that have expired since the shedding began.
    longest_expired: Duration,
    sheds_until: Instant,
    drain: DrainRate,
}

impl<T> FairQueue<T> {
    /// Creates a queue that holds requests of a total [size](Waiting::size) of `capacity`, or one larger request.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        let (flows, turns, last_turn, cost, size, sweep_at, longest_expired, sheds_until, drain) = Default::default();
        Self { flows, turns, last_turn, cost, size, capacity, sweep_at, longest_expired, sheds_until, drain }
    }

    /// Returns true if no request is waiting.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.flows.is_empty()
    }

    /// Returns true if requests have expired and the overload has not ended since.
    #[must_use]
    pub fn is_shedding(&self, now: Instant) -> bool {
        now < self.sheds_until
    }

    /// Forgets that requests have expired.
    pub const fn stop_shedding(&mut self) {
        self.sheds_until = Instant(0);
    }

    /// Queues an item, or returns it if the request is refused.
    pub fn push(&mut self, now: Instant, request: Waiting, item: T) -> Result<(), T> {
        let (id, expires) = ((request.flow, request.demand.priority), now.after(request.max_wait));
        if request.max_wait.is_zero() || !self.is_empty() && !self.accepts(now, id, &request) {
            if self.is_shedding(now) {
                self.sheds_until = now.after(SHEDDING_FOR);
            }
            return Err(item);
        }
        if self.is_empty() {
            (self.sweep_at, self.drain.last) = (expires, now);
        }
        if !self.flows.contains_key(&id) {
            let turn = self.schedule(id, request.demand);
            self.flows.insert(id, Flow { requests: VecDeque::new(), turn, cost: 0, size: 0 });
        }
        let flow = self.flows.get_mut(&id).expect("the flow has just been inserted");
        flow.requests.push_back(Queued { request, expires, item });
        let cost = u64::from(request.demand.cost);
        (flow.cost, flow.size) = (flow.cost + cost, flow.size + request.size);
        (self.cost, self.size) = (self.cost + cost, self.size + request.size);
        self.sweep_at = self.sweep_at.min(expires);
        Ok(())
    }

    fn accepts(&self, now: Instant, id: FlowId, request: &Waiting) -> bool {
        let (own_cost, own_size) = self.flows.get(&id).map_or((0, 0), |flow| (flow.cost, flow.size));
        let extra = if request.demand.priority < Priority::Normal { self.capacity / RESERVE_DIVISOR } else { 0 };
        if self.size + request.size + own_size / RESERVE_DIVISOR > self.capacity.saturating_add(extra) {
            return false;
        }
        // The expiry of impatient requests is no evidence against much more patient ones.
        let is_shedding = self.is_shedding(now) && request.max_wait <= self.longest_expired.saturating_mul(2);
        let Some(rate) = self.drain.per_second.filter(|_| is_shedding) else { return true };
        let ahead = self.cost.min(own_cost.saturating_mul(self.flows.len() as u64));
        ahead as f64 / rate <= shedding_wait(request.max_wait).as_secs_f64()
    }

    /// Returns the item whose turn is next.
    #[must_use]
    pub fn peek(&self) -> Option<&T> {
        let (_, id) = self.turns.first_key_value()?;
        Some(&self.flows.get(id)?.requests.front()?.item)
    }

    /// Removes the request whose turn is next. Call [`Self::expire`] first.
    pub fn pop(&mut self, now: Instant) -> Option<(Waiting, T)> {
        self.pop_preferring(now, |_| true)
    }

    /// Like [`Self::pop`], but skips the flows whose first item is not preferred, unless none is.
    pub fn pop_preferring(&mut self, now: Instant, is_preferred: impl Fn(&T) -> bool) -> Option<(Waiting, T)> {
        let first_item = |id| Some(&self.flows.get(id)?.requests.front()?.item);
        let (first, preferred) = (
            self.turns.first_key_value()?,
            self.turns.iter().find(|(_, id)| first_item(*id).is_some_and(&is_preferred)),
        );
        self.last_turn.0 = first.0.0;
        let turn = *preferred.unwrap_or(first).0;
        let id = self.turns.remove(&turn)?;
        let flow = self.flows.get_mut(&id)?;
        let Queued { request, item, .. } = flow.requests.pop_front()?;
        let cost = u64::from(request.demand.cost);
        (flow.cost, flow.size) = (flow.cost - cost, flow.size - request.size);
        (self.cost, self.size) = (self.cost - cost, self.size - request.size);
        match flow.requests.front().map(|next| next.request.demand) {
            Some(next) => self.flows.get_mut(&id)?.turn = self.schedule(id, next),
            None => drop(self.flows.remove(&id)),
        }
        self.drain.record(now, cost);
        Some((request, item))
    }

    /// Removes the requests that have waited too long, and passes their items to `refuse`.
    pub fn expire(&mut self, now: Instant, mut refuse: impl FnMut(T)) {
        if self.deadline().is_none_or(|at| now < at) {
            return;
        }
        if !self.is_shedding(now) {
            self.longest_expired = Duration::ZERO;
        }
        let mut next = Instant(u64::MAX);
        self.flows.retain(|_, flow| {
            for _ in 0..flow.requests.len() {
                let Some(queued) = flow.requests.pop_front() else { break };
                if now < queued.expires {
                    next = next.min(queued.expires);
                    flow.requests.push_back(queued);
                    continue;
                }
                let Waiting { demand, size, max_wait, .. } = queued.request;
                (flow.cost, flow.size) = (flow.cost - u64::from(demand.cost), flow.size - size);
                (self.cost, self.size) = (self.cost - u64::from(demand.cost), self.size - size);
                self.longest_expired = self.longest_expired.max(max_wait);
                self.sheds_until = now.after(SHEDDING_FOR);
                refuse(queued.item);
            }
            if flow.requests.is_empty() {
                self.turns.remove(&flow.turn);
            }
            !flow.requests.is_empty()
        });
        self.sweep_at = next.max(now.after(SWEEP_INTERVAL));
    }

    /// Returns the time at which [`Self::expire`] is due.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        (!self.is_empty()).then_some(self.sweep_at)
    }

    fn schedule(&mut self, id: FlowId, first: Demand) -> Turn {
        let slowdown = match first.priority {
            Priority::Urgent | Priority::High => 1,
            Priority::Normal => 16,
            Priority::Bulk => 64,
        };
        self.last_turn.1 += 1;
        let turn = (self.last_turn.0 + u64::from(first.cost) * slowdown, self.last_turn.1);
        self.turns.insert(turn, id);
        turn
    }
}

impl DrainRate {
    fn record(&mut self, now: Instant, cost: u64) {
        let gap = now.since(std::mem::replace(&mut self.last, now));
        if gap > MAX_RATE_GAP {
            return;
        }
        (self.cost, self.elapsed) = (self.cost + cost, self.elapsed + gap);
        if self.elapsed >= RATE_INTERVAL {
            let rate = std::mem::take(&mut self.cost) as f64 / std::mem::take(&mut self.elapsed).as_secs_f64();
            self.per_second = Some(self.per_second.map_or(rate, |before| before.midpoint(rate)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant(millis * 1_000_000)
    }

    fn request(flow: u64, priority: Priority, max_wait_ms: u64) -> Waiting {
        let demand = Demand { priority, ..Demand::READ };
        Waiting { flow: (flow, GroupId(1)), demand, size: 1, max_wait: Duration::from_millis(max_wait_ms) }
    }

    #[test]
    fn high_priority_and_light_flows_overtake_a_backlog() {
        let mut queue = FairQueue::new(1000);
        (0..100).for_each(|_| queue.push(at(0), request(1, Priority::Normal, 100), "heavy").unwrap());
        queue.push(at(0), request(2, Priority::Bulk, 100), "bulk").unwrap();
        queue.push(at(0), request(2, Priority::Normal, 100), "light").unwrap();
        queue.push(at(0), request(1, Priority::High, 100), "release").unwrap();
        let order: Vec<_> = std::iter::from_fn(|| Some(queue.pop(at(1))?.1)).collect();
        assert_eq!(order[..7], ["release", "heavy", "light", "heavy", "heavy", "bulk", "heavy"]);
        assert_eq!((order.len(), queue.cost, queue.size, queue.turns.len()), (103, 0, 0, 0));
    }

    #[test]
    fn one_flow_cannot_fill_the_queue() {
        let mut queue = FairQueue::new(170);
        let mut fill =
            |flow| (0..200).filter(|_| queue.push(at(0), request(flow, Priority::Normal, 9), ()).is_ok()).count();
        assert_eq!((fill(1), fill(2)), (160, 10));
        assert!(queue.push(at(0), request(3, Priority::High, 9), ()).is_ok());
    }

    #[test]
    fn requests_are_accepted_after_an_outage() {
        let (mut queue, request) = (FairQueue::new(1000), request(1, Priority::Normal, 3000));
        [0, 2000].into_iter().for_each(|millis| queue.push(at(millis), request, ()).unwrap());
        queue.expire(at(3000), drop);
        assert!(queue.pop(at(3100)).is_some() && queue.is_shedding(at(3100)));
        assert!((0..100).all(|_| queue.push(at(3100), request, ()).is_ok()));
    }

    #[test]
    fn requests_are_refused_early_only_after_one_has_expired() {
        let (mut queue, mut expired) = (FairQueue::new(10_000), 0);
        let heavy = request(1, Priority::Normal, 400);
        (0..1000).for_each(|_| queue.push(at(0), heavy, ()).unwrap());
        for millis in 1..400 {
            queue.pop(at(millis));
            assert!(queue.push(at(millis), heavy, ()).is_ok());
        }
        queue.expire(at(400), |()| expired += 1);
        assert_eq!(expired, 601);
        assert!(queue.push(at(400), heavy, ()).is_err());
        assert!(queue.push(at(400), request(2, Priority::Normal, 400), ()).is_ok(), "a light flow");
        assert!(queue.push(at(400), request(1, Priority::Normal, 5000), ()).is_ok(), "a patient request");
        while queue.pop(at(401)).is_some() {}
        assert!((0..1000).all(|_| queue.push(at(1400), heavy, ()).is_ok()), "the shedding has ended");
    }
}
