//! Shares one [`ReadRouter`] between a client's requests. As long as the client has no configured zone and no group has
//! recently reported a high load, all reads go to leaders and do not take the router's lock.

use crate::read_router::ReadRouter;
use parking_lot::Mutex;
use scatter_protocol::group::Descriptor;
use scatter_protocol::types::{GroupId, NodeId};
use scatter_wire::{Description, ReadSource};
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::time::Instant;

#[derive(Default, Debug)]
pub(crate) struct ReadRouting {
    router: Mutex<ReadRouter>,
    /// The negation of [`ReadRouter::is_idle`]. Written under the lock.
    active: AtomicBool,
}

/// A guard that counts one read as in flight at `node`, until the guard is dropped.
#[derive(Debug)]
pub(crate) struct OpenRead<'a> {
    routing: &'a ReadRouting,
    pub(crate) node: NodeId,
}

impl Drop for OpenRead<'_> {
    fn drop(&mut self) {
        self.routing.router.lock().close(self.node);
    }
}

impl ReadRouting {
    /// Returns true if reads may go to followers. That is the case if the client is configured with a zone, or if some
    /// group has recently reported a high load.
    pub(crate) fn is_active(&self) -> bool {
        self.active.load(Ordering::Relaxed)
    }

    pub(crate) fn set_zone(&self, zone: &str) {
        self.update(|router| router.set_zone(zone));
    }

    pub(crate) fn learn_zones(&self, description: &Description) {
        let mut router = self.router.lock();
        for node in description.nodes.iter().chain([&description.node]) {
            router.learn_zone(node.node, &node.zone);
        }
    }

    /// Chooses the voter for a read, and counts the read as in flight at that voter.
    pub(crate) fn begin(&self, route: &Descriptor) -> Option<OpenRead<'_>> {
        let (now, mut rng) = (Instant::now(), rand::rng());
        let node = self.update(|router| router.choose(route, now, &mut rng).inspect(|node| router.open(*node)))?;
        Some(OpenRead { routing: self, node })
    }

    pub(crate) fn on_reply(&self, node: NodeId, group: GroupId, source: ReadSource) {
        if source.is_hot() || self.is_active() {
            let now = Instant::now();
            self.update(|router| router.on_reply(node, group, source, now));
        }
    }

    /// See [`ReadRouter::avoid`].
    pub(crate) fn avoid(&self, node: NodeId, group: Option<GroupId>) {
        self.router.lock().avoid(node, group, Instant::now());
    }

    fn update<T>(&self, change: impl FnOnce(&mut ReadRouter) -> T) -> T {
        let mut router = self.router.lock();
        let result = change(&mut router);
        if self.is_active() == router.is_idle() {
            self.active.store(!router.is_idle(), Ordering::Relaxed);
        }
        result
    }
}
