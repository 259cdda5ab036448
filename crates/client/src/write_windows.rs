//! Limits the bytes of large writes that a client has in flight to one group. This per-group limit is called a window.
//!
//! A connection is first in, first out, so a small write cannot overtake large writes before the node has received
//! them. Large writes beyond the window therefore wait in the client.

use crate::fair_semaphore::{FairSemaphore, Permit};
use parking_lot::Mutex;
use scatter_protocol::admission::Waiting;
use scatter_protocol::command::{Operation, Write};
use scatter_protocol::types::GroupId;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

/// Writes up to this size do not count towards the per-group limit on bytes in flight, and never wait for it.
pub(crate) const SMALL_WRITE_BYTES: usize = 16 << 10;

/// The maximum number of bytes of large writes in flight to one group. A single write above this size is allowed, but
/// uses up the whole limit.
const WINDOW_BYTES: usize = 4 << 20;

/// The windows of the groups that have large writes in flight or waiting. A window is a semaphore that limits the total
/// size of one group's large writes in flight.
#[derive(Debug, Default)]
pub(crate) struct WriteWindows(Mutex<HashMap<Option<GroupId>, Weak<FairSemaphore>>>);

impl WriteWindows {
    /// Waits until `bytes` fit into the group's window, and reserves them until the permit is dropped. `group` is
    /// `None` if the key's owner is unknown.
    pub(crate) async fn reserve(
        &self,
        group: Option<GroupId>,
        bytes: usize,
        request: impl FnOnce() -> Waiting,
    ) -> Option<Permit> {
        self.window(group).acquire(bytes, request).await
    }

    fn window(&self, group: Option<GroupId>) -> Arc<FairSemaphore> {
        let mut windows = self.0.lock();
        windows.get(&group).and_then(Weak::upgrade).unwrap_or_else(|| {
            // The client's limit on requests in flight bounds the waiters.
            let window = FairSemaphore::new(WINDOW_BYTES, usize::MAX);
            windows.retain(|_, other| other.strong_count() > 0);
            windows.insert(group, Arc::downgrade(&window));
            window
        })
    }
}

/// Returns the total size of an operation's values, or `None` if the operation is small enough to bypass the window.
pub(crate) fn large_bytes(operation: &Operation) -> Option<usize> {
    let of_write = |write: &Write| match write {
        Write::Put { value, .. } => value.len(),
        Write::Delete { .. } => 0,
    };
    let bytes = match operation {
        Operation::Put { value, .. } => value.len(),
        Operation::Delete { .. } => 0,
        Operation::Batch { writes, .. } => writes.iter().map(of_write).sum(),
    };
    (bytes > SMALL_WRITE_BYTES).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fair_semaphore::tests::patient;
    use futures::FutureExt as _;

    #[tokio::test]
    async fn a_full_window_delays_only_its_own_group() {
        let windows = WriteWindows::default();
        let reserve = |group, bytes| windows.reserve(Some(GroupId(group)), bytes, patient).now_or_never();
        let oversized = reserve(1, 2 * WINDOW_BYTES).expect("the window is empty");
        assert!(reserve(1, 1).is_none() && reserve(2, 1).is_some());
        drop(oversized);
        assert!(reserve(1, 1).is_some());
        assert_eq!(windows.0.lock().len(), 1, "unused windows are removed");
    }
}
