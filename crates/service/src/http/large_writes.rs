//! Limits concurrent large socket writes. Without the limit, thousands of large replies fill the runtime's task queue,
//! and a small request waits behind them every time its task is woken.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Writes over this size need a permit.
pub(super) const LARGE_WRITE_BYTES: usize = 64 << 10;

/// A server's permits for large writes. The number of permits leaves one worker thread free for small requests.
pub(super) struct LargeWrites(Arc<Semaphore>);

/// A connection's pending request for a permit, if any.
pub(super) type PendingPermit = Option<Pin<Box<dyn Future<Output = Option<OwnedSemaphorePermit>> + Send>>>;

impl LargeWrites {
    /// Creates one permit fewer than there are worker threads, but at least one. Must be called on the runtime that
    /// serves the connections.
    pub(super) fn new() -> Self {
        let workers = tokio::runtime::Handle::current().metrics().num_workers();
        Self(Arc::new(Semaphore::new((workers - 1).max(1))))
    }

    /// Polls for a permit. Dropping the returned value releases the permit.
    pub(super) fn poll_permit(&self, pending: &mut PendingPermit, cx: &mut Context<'_>) -> Poll<impl Sized + use<>> {
        let queued = pending.get_or_insert_with(|| {
            let permit = self.0.clone().acquire_owned();
            Box::pin(async move {
                let permit = permit.await.ok();
                // Let the runtime poll its sockets and run other tasks between two large writes.
                tokio::task::yield_now().await;
                permit
            })
        });
        let permit = ready!(queued.as_mut().poll(cx));
        *pending = None;
        Poll::Ready(permit)
    }
}
