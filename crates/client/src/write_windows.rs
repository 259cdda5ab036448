//! Limits the bytes of large writes that a client has in flight to one group. This per-group limit is called a window.
//!
//! The connection, the leader's queue and the log are all first in, first out, so a small write cannot overtake large
//! writes that have been sent. Large writes beyond the window therefore wait in the client, where small writes can
//! overtake them.

use parking_lot::Mutex;
use scatter_protocol::command::{Operation, Write};
use scatter_protocol::types::GroupId;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Writes up to this size do not count towards the per-group limit on bytes in flight, and never wait for it.
pub(crate) const SMALL_WRITE_BYTES: usize = 16 << 10;

/// The maximum number of bytes of large writes in flight to one group. A single write above this size is allowed, but
/// uses up the whole limit.
const WINDOW_BYTES: usize = 4 << 20;

/// The windows of the groups that have large writes in flight or waiting. A window is a semaphore that limits the total
/// size of one group's large writes in flight.
#[derive(Debug, Default)]
pub(crate) struct WriteWindows(Mutex<HashMap<Option<GroupId>, Weak<Semaphore>>>);

impl WriteWindows {
    /// Waits until `bytes` fit into the group's window, and reserves them until the permit is dropped. `group` is
    /// `None` if the key's owner is unknown.
    pub(crate) async fn reserve(&self, group: Option<GroupId>, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.window(group).acquire_many_owned(bytes.min(WINDOW_BYTES) as u32).await.ok()
    }

    fn window(&self, group: Option<GroupId>) -> Arc<Semaphore> {
        let mut windows = self.0.lock();
        windows.get(&group).and_then(Weak::upgrade).unwrap_or_else(|| {
            let window = Arc::new(Semaphore::new(WINDOW_BYTES));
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
    use futures::FutureExt as _;

    #[test]
    fn a_full_window_delays_only_its_own_group() {
        let windows = WriteWindows::default();
        let reserve = |group, bytes| windows.reserve(Some(GroupId(group)), bytes).now_or_never();
        let oversized = reserve(1, 2 * WINDOW_BYTES).expect("the window is empty");
        assert!(reserve(1, 1).is_none() && reserve(2, 1).is_some());
        drop(oversized);
        assert!(reserve(1, 1).is_some());
        assert_eq!(windows.0.lock().len(), 1, "unused windows are removed");
    }
}
