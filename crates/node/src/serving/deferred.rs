//! Reads that leave the consensus thread, to wait for the disk or for room on the client's connection.

use super::Serving;
use crate::events::Waiter;
use scatter_wire::{Refusal, ReplyBody};
use std::sync::Arc;

impl Serving {
    /// Calls `read` on a reader thread, unless the request has expired by then.
    pub(crate) fn read_later(self: &Arc<Self>, waiter: Waiter, read: impl FnOnce(Waiter) + Send + 'static) {
        let serving = self.clone();
        self.disk_reads.read(
            move || {
                if waiter.is_expired() { waiter.answer(serving.drop_expired()) } else { read(waiter) }
            },
        );
    }

    /// Like [`Self::read_later`], once the client's connection has room for a value of `bytes`.
    pub(crate) fn read_with_room(
        self: &Arc<Self>,
        bytes: usize,
        mut waiter: Waiter,
        read: impl FnOnce(Waiter) + Send + 'static,
    ) {
        let serving = self.clone();
        tokio::spawn(async move {
            if let Some(responder) = waiter.responder()
                && !responder.reserve(bytes).await
                && !responder.is_expired()
            {
                return waiter.answer(ReplyBody::refused(Refusal::Overloaded));
            }
            serving.read_later(waiter, read);
        });
    }

    /// Counts a read that is dropped because nobody waits for it, and returns its reply.
    pub(crate) fn drop_expired(&self) -> ReplyBody {
        self.counts.on_expired();
        ReplyBody::refused(Refusal::Deadline)
    }
}
