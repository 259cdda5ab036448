//! A semaphore whose waiters form a [`FairQueue`]. It guards lanes, transaction slots and write windows.

use parking_lot::Mutex;
use scatter_protocol::admission::{FairQueue, Waiting};
use scatter_protocol::time;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::Instant;

#[derive(Debug)]
pub(crate) struct FairSemaphore {
    permits: usize,
    created: Instant,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    used: usize,
    /// The waiters, each with the number of permits that it needs.
    queue: FairQueue<(usize, oneshot::Sender<Permit>)>,
}

/// A guard that holds permits of a [`FairSemaphore`].
#[derive(Debug)]
pub(crate) struct Permit(Arc<FairSemaphore>, usize);

impl FairSemaphore {
    pub(crate) fn new(permits: usize, max_waiters: usize) -> Arc<Self> {
        let state = Mutex::new(State { used: 0, queue: FairQueue::new(max_waiters) });
        Arc::new(Self { permits, created: Instant::now(), state })
    }

    pub(crate) fn used(&self) -> usize {
        self.state.lock().used
    }

    /// Acquires `count` permits, or all of them if there are fewer. Calls `request` only if it has to wait. Returns
    /// `None` if the request is shed.
    pub(crate) async fn acquire(self: &Arc<Self>, count: usize, request: impl FnOnce() -> Waiting) -> Option<Permit> {
        let count = count.min(self.permits);
        let (max_wait, granted) = {
            let mut state = self.state.lock();
            if state.queue.is_empty() && state.used + count <= self.permits {
                state.used += count;
                return Some(Permit(Arc::clone(self), count));
            }
            let (request, now, (grant, granted)) = (request(), self.now(), oneshot::channel());
            state.queue.expire(now, drop);
            let queued = state.queue.push(now, request, (count, grant));
            // The new request may be next, and need fewer permits than the one that it has overtaken.
            self.grant(state);
            queued.ok()?;
            (request.max_wait, granted)
        };
        tokio::time::timeout(max_wait, granted).await.ok()?.ok()
    }

    /// Passes free permits to the next waiters.
    fn grant(self: &Arc<Self>, mut state: parking_lot::MutexGuard<'_, State>) {
        if state.queue.is_empty() {
            return;
        }
        let (now, mut grants) = (self.now(), Vec::new());
        state.queue.expire(now, drop);
        while state.queue.peek().is_some_and(|(count, grant)| grant.is_closed() || state.used + count <= self.permits) {
            if let Some((_, (count, grant))) = state.queue.pop(now).filter(|(_, (_, grant))| !grant.is_closed()) {
                state.used += count;
                grants.push((count, grant));
            }
        }
        // A failed send drops its permit, which takes the lock.
        drop(state);
        grants.into_iter().for_each(|(count, grant)| drop(grant.send(Permit(Arc::clone(self), count))));
    }

    fn now(&self) -> time::Instant {
        time::Instant(0).after(self.created.elapsed())
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.used -= self.1;
        self.0.grant(state);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use futures::FutureExt as _;
    use scatter_protocol::admission::Demand;
    use std::time::Duration;

    pub(crate) fn patient() -> Waiting {
        Waiting { flow: Default::default(), demand: Demand::READ, size: 1, max_wait: Duration::from_secs(3600) }
    }

    #[tokio::test]
    async fn light_flow_overtakes_and_cancelled_waiters_leak_nothing() {
        let semaphore = FairSemaphore::new(1, 100_000);
        let held = semaphore.acquire(1, patient).await;
        let mut heavy: Vec<_> = (0..50_000).map(|_| Box::pin(semaphore.acquire(1, patient))).collect();
        let mut light = Box::pin(semaphore.acquire(1, || Waiting { flow: (1, Default::default()), ..patient() }));
        assert!(heavy.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
        assert!((&mut light).now_or_never().is_none());
        drop(held);
        drop(heavy.swap_remove(0).await);
        let held = light.now_or_never().expect("the light flow is second");
        drop((heavy, held));
        assert_eq!(semaphore.used(), 0);
    }
}
