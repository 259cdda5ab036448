//! Tracks the large values that are being sent to clients. All replies with the same value share one allocation and one
//! lease (a reservation in the memory budget for replies).

use bytes::Bytes;
use parking_lot::Mutex;
use scatter_auth::Caller;
use scatter_protocol::admission::Limiter;
use scatter_protocol::command::Found;
use scatter_protocol::types::Version;
use scatter_service::http::{Budget, Lease};
use std::collections::HashMap;
use std::sync::{Arc, Weak};

/// The maximum total size of the values and scan pages that are being read a second time.
///
/// If the memory budget for replies is full, a request drops its result, waits for memory, and then reads again. Many
/// waiting requests can get their memory at the same moment. Without this limit, their large reads would all start
/// together and delay small requests that use the same connection to a node.
const REREAD_BYTES: usize = 4 << 20;

pub(crate) fn reread_budget() -> Budget {
    Budget::new(Limiter::ReplyMemory, REREAD_BYTES, "too many large replies are queued (`api.maximum_buffered_bytes`)")
}

/// A value's version and length. Fingerprints can collide, so a match is confirmed by comparing the bytes.
type Fingerprint = (Version, usize);

/// The values that at least one reply refers to. Clones share the table.
#[derive(Clone, Default)]
pub(crate) struct Outgoing(Arc<Mutex<HashMap<Fingerprint, Weak<Value>>>>);

struct Value {
    bytes: Bytes,
    lease: Arc<Lease>,
    fingerprint: Fingerprint,
    table: Outgoing,
}

/// One reply's reference to a value.
struct Handle(Arc<Value>);

impl Outgoing {
    /// Replaces `found.value` with a reference to a buffer that several replies can share, and returns the lease
    /// (memory reservation) that covers the buffer. If no other reply is sending the value, the memory is added to this
    /// request's lease, `own`. Returns `None` if the memory budget for replies is exhausted.
    pub(crate) fn share(&self, found: &mut Found, caller: &Caller, own: &Arc<Lease>) -> Option<Arc<Lease>> {
        let fingerprint = (found.version, found.value.len());
        let known = self.0.lock().get(&fingerprint).and_then(Weak::upgrade);
        let is_same = |bytes: &Bytes| bytes.as_ptr() == found.value.as_ptr() || *bytes == found.value;
        let value = match known {
            Some(value) if is_same(&value.bytes) && value.lease.join(caller) => value,
            _ if own.try_reserve(found.value.len()) => {
                own.start_transfer();
                let (bytes, lease) = (found.value.clone(), Arc::clone(own));
                let value = Arc::new(Value { bytes, lease, fingerprint, table: self.clone() });
                self.0.lock().insert(fingerprint, Arc::downgrade(&value));
                value
            }
            _ => return None,
        };
        let lease = Arc::clone(&value.lease);
        found.value = Bytes::from_owner(Handle(value));
        Some(lease)
    }
}

impl AsRef<[u8]> for Handle {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

impl Drop for Value {
    fn drop(&mut self) {
        let mut table = self.table.0.lock();
        // Keep the entry if it now refers to another live value with the same fingerprint.
        if table.get(&self.fingerprint).is_some_and(|entry| entry.strong_count() == 0) {
            table.remove(&self.fingerprint);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_protocol::time::LogTime;

    #[test]
    fn only_equal_values_share_memory() {
        let (outgoing, budget) = (Outgoing::default(), Budget::new(Limiter::ReplyMemory, 20, "full"));
        let caller = scatter_auth::Auth::default().peer(None, None);
        let share = |byte: u8| {
            let mut found = Found { version: Version(1), modified: LogTime(1), value: vec![byte; 10].into() };
            outgoing.share(&mut found, &caller, &Arc::new(budget.lease(&caller))).map(|_| found.value)
        };
        let values = [1, 1, 2].map(|byte| share(byte).unwrap());
        assert_eq!((values[0].as_ptr(), values[2][0], share(3)), (values[1].as_ptr(), 2, None));
        drop(values);
        assert!(outgoing.0.lock().is_empty());
    }
}
