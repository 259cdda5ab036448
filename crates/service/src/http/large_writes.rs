//! Large socket writes take turns. Otherwise thousands of large replies fill the runtime's queue, and each step of a
//! small request waits behind all of them.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Writes over this size need a turn.
pub(super) const LARGE_WRITE_BYTES: usize = 64 << 10;

/// The turns of one server: one for each worker thread but one, which stays free for small requests.
pub(super) struct LargeWrites(Arc<Semaphore>);

/// A connection's place in the queue, while it has one.
pub(super) type Place = Option<Pin<Box<dyn Future<Output = Option<OwnedSemaphorePermit>> + Send>>>;

impl LargeWrites {
    /// To be called inside the runtime that serves the connections.
    pub(super) fn new() -> Self {
        let workers = tokio::runtime::Handle::current().metrics().num_workers();
        Self(Arc::new(Semaphore::new((workers - 1).max(1))))
    }

    /// Waits for a turn, which lasts until the result is dropped.
    pub(super) fn poll_turn(&self, place: &mut Place, cx: &mut Context<'_>) -> Poll<impl Sized + use<>> {
        let queued = place.get_or_insert_with(|| {
            let turn = self.0.clone().acquire_owned();
            Box::pin(async move {
                let turn = turn.await.ok();
                // The runtime polls its sockets and runs other tasks between two turns.
                tokio::task::yield_now().await;
                turn
            })
        });
        let turn = ready!(queued.as_mut().poll(cx));
        *place = None;
        Poll::Ready(turn)
    }
}
