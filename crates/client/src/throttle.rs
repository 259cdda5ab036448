//! Refuses requests in the client while their node sheds load, because even a refusal costs the node CPU time.
//!
//! After a refusal, each request that the node serves earns slightly more than one new request of the same kind. The
//! client thus keeps about as many in flight as the node accepts, however many other clients there are.

use parking_lot::Mutex;
use scatter_protocol::admission::{Priority, Resource};
use scatter_protocol::types::{GroupId, NodeId};
use scatter_wire::ClientBody;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// A flow is throttled for this long after the node's last refusal. During an overload, the growth of the credit must
/// cause the next refusal earlier. The requests would otherwise flood the socket, where the node cannot see them wait.
const THROTTLE_FOR: Duration = Duration::from_secs(2);

/// The credit that a request needs, and the credit that a served request earns.
const COST: u64 = 8;
const GAIN: u64 = 9;

/// Once the node has refused nothing for this long, a served request earns [`RECOVERY_GAIN`].
const RECOVERY_AFTER: Duration = Duration::from_millis(500);
const RECOVERY_GAIN: u64 = 12;

/// The maximum number of throttled flows. The node itself refuses the requests of further flows.
const MAX_FLOWS: usize = 4096;

/// The requests of one user for one group at one node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Route {
    pub(crate) node: NodeId,
    pub(crate) group: GroupId,
    pub(crate) flow: u32,
}

type Key = (Route, Resource, Priority);

#[derive(Debug)]
struct Throttled {
    credit: u64,
    ends: Instant,
    /// The time at which one request may pass without credit.
    probe_at: Instant,
    retry_after: Duration,
    /// The longest timeout of a refused request.
    timeout: Duration,
}

#[derive(Default, Debug)]
struct State {
    flows: HashMap<Key, Throttled>,
    sweep_at: Option<Instant>,
}

/// The flows that nodes have recently refused.
#[derive(Default, Debug)]
pub(crate) struct Throttle {
    state: Mutex<State>,
    /// False if no flow is throttled. Requests then need neither the lock nor their [`Key`].
    is_active: AtomicBool,
}

impl Throttle {
    /// Records that a node has shed a request with the given `timeout`.
    pub(crate) fn on_shed(&self, route: Route, body: &ClientBody, timeout: Duration, retry_after: Duration) {
        let Some(key) = key(route, body) else { return };
        let (mut state, now) = (self.state.lock(), Instant::now());
        if state.flows.len() < MAX_FLOWS || state.flows.contains_key(&key) {
            let before = state.flows.get(&key).filter(|flow| now < flow.ends);
            let (credit, timeout) = before.map_or((0, timeout), |flow| (flow.credit, flow.timeout.max(timeout)));
            let (ends, probe_at) = (now + THROTTLE_FOR, now + retry_after);
            state.flows.insert(key, Throttled { credit, ends, probe_at, retry_after, timeout });
            self.is_active.store(true, Ordering::Relaxed);
        }
    }

    /// Records that a node has answered a request without shedding it.
    pub(crate) fn on_served(&self, route: Route, body: impl FnOnce() -> ClientBody) {
        if self.is_active.load(Ordering::Relaxed)
            && let Some(key) = key(route, &body())
            && let Some(flow) = self.state.lock().flows.get_mut(&key)
        {
            let is_recovering = Instant::now() + THROTTLE_FOR >= flow.ends + RECOVERY_AFTER;
            flow.credit += if is_recovering { RECOVERY_GAIN } else { GAIN };
        }
    }

    /// Decides whether a request with the given `timeout` may be sent. The error is the suggested delay before a retry.
    pub(crate) fn check(&self, route: Route, body: &ClientBody, timeout: Duration) -> Result<(), Duration> {
        let Some(key) = self.is_active.load(Ordering::Relaxed).then(|| key(route, body)).flatten() else {
            return Ok(());
        };
        let (mut state, now) = (self.state.lock(), Instant::now());
        if state.sweep_at.is_none_or(|at| at <= now) {
            state.flows.retain(|_, flow| now < flow.ends);
            state.sweep_at = Some(now + THROTTLE_FOR);
            self.is_active.store(!state.flows.is_empty(), Ordering::Relaxed);
        }
        // The node may have time for a much more patient request.
        let applies = |flow: &&mut Throttled| now < flow.ends && timeout <= flow.timeout.saturating_mul(2);
        match state.flows.get_mut(&key).filter(applies) {
            None => {}
            Some(flow) if flow.credit >= COST => flow.credit -= COST,
            Some(flow) if flow.probe_at <= now => flow.probe_at = now + flow.retry_after,
            Some(flow) => return Err(flow.retry_after),
        }
        Ok(())
    }
}

/// Returns `None` for a request that is never throttled.
fn key(route: Route, body: &ClientBody) -> Option<Key> {
    let demand = body.demand().filter(|demand| demand.priority >= Priority::Normal)?;
    Some((route, demand.resource, demand.priority))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn served_requests_earn_new_ones_until_the_throttle_ends() {
        let (throttle, timeout, retry_after) = (Throttle::default(), Duration::from_secs(1), THROTTLE_FOR / 10);
        let route = Route { node: NodeId(1), group: GroupId(1), flow: 1 };
        let read = ClientBody::MemberRead { key: crate::Key::new("a").unwrap() };
        let passing = |route, timeout| (0..1000).filter(|_| throttle.check(route, &read, timeout).is_ok()).count();
        throttle.on_shed(route, &read, timeout, retry_after);
        assert_eq!(passing(route, timeout), 0);
        assert_eq!((passing(Route { flow: 2, ..route }, timeout), passing(route, 5 * timeout)), (1000, 1000));
        (0..80).for_each(|_| throttle.on_served(route, || read.clone()));
        assert_eq!(passing(route, timeout), 90);
        tokio::time::advance(retry_after).await;
        assert_eq!(passing(route, timeout), 1);
        tokio::time::advance(THROTTLE_FOR - retry_after).await;
        assert_eq!(passing(route, timeout), 1000);
        assert!(!throttle.is_active.load(Ordering::Relaxed));
    }
}
