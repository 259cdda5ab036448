//! The last permit of each session. A session that takes the same lock again then needs no new `Bind`.
//!
//! A request that reuses a permit is in the same state as one that has been waiting since that `Bind`. The key's group
//! rejects the permit if it has been revoked meanwhile.

use super::SessionId;
use bytes::Bytes;
use parking_lot::Mutex;
use scatter_core::ring::Key;
use scatter_core::session::SessionRef;
use scatter_core::types::Version;
use std::collections::HashMap;
use tokio::time::Instant;

/// The number of sessions at which the cache is emptied.
const MAX_SESSIONS: usize = 4_096;

/// A permit, the end of its validity, and the time at which a waiting request binds again.
pub(super) type RecentPermit = ((Version, Instant), Instant);

#[derive(Default, Debug)]
pub(crate) struct RecentPermits(Mutex<HashMap<SessionId, Entry>>);

#[derive(Debug)]
struct Entry {
    owner: Bytes,
    key: Bytes,
    permit: RecentPermit,
}

impl RecentPermits {
    pub(super) fn get(&self, session: &SessionRef, key: &Key) -> Option<RecentPermit> {
        let entries = self.0.lock();
        let entry = entries.get(&session.id).filter(|it| it.owner == session.owner && it.key == key.bytes())?;
        Some(entry.permit).filter(|(_, refresh_at)| Instant::now() < *refresh_at)
    }

    pub(super) fn insert(&self, session: &SessionRef, key: &Key, permit: RecentPermit) {
        let mut entries = self.0.lock();
        if entries.len() >= MAX_SESSIONS {
            entries.clear();
        }
        let (owner, key) = (session.owner.clone(), Bytes::copy_from_slice(key.bytes()));
        entries.insert(session.id, Entry { owner, key, permit });
    }

    pub(super) fn remove(&self, id: SessionId) {
        self.0.lock().remove(&id);
    }
}
