//! The client's knowledge of the ring, from which a coordinator plans a transaction.

use super::{Contention, INTENT_TIMEOUT};
use crate::ring::Key;
use crate::types::GroupId;
use std::sync::Arc;
use std::time::Duration;

/// How long after its last reply a group is assumed to be available. After that, a client probes the group before it
/// locks keys in other groups.
pub const RESPONSIVE_FOR: Duration = Duration::from_secs(1);

/// The client's routing cache. Wrong answers cost time, but do not affect the result of a transaction.
pub trait Routes {
    /// Returns the group that probably owns `key`.
    fn owner(&self, key: &Key) -> Option<GroupId>;
    /// Returns true if the owner of `key` has returned an outcome other than `Unsupported` within [`RESPONSIVE_FOR`].
    fn is_responsive(&self, key: &Key) -> bool;
    /// Returns how long intents must last, given the distance of the owner of `key`.
    fn intent_timeout(&self, _key: &Key) -> Duration {
        INTENT_TIMEOUT
    }
    /// Returns the key at which the range of the owner of `key` probably ends, if it ends at a key.
    fn owner_end(&self, _key: &Key) -> Option<Key> {
        None
    }
    /// Returns the client's contended keys. Without them, the anchor moves only to follow an earlier request.
    fn contention(&self) -> Option<Arc<Contention>> {
        None
    }
}
