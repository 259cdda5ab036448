//! Tells reader threads which keys have an exclusive intent.
//!
//! The transaction behind such an intent may already have committed, so the stored value may be outdated. The set
//! always includes every exclusive intent in the store: the applier adds a key before it stores the intent, and removes
//! the key after it has stored the resolved value.

use crate::planted::{Bug, OrBug};
use crate::ring::{Key, Position};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

/// The exclusively locked keys of one replica.
#[derive(Default, Debug)]
pub struct LockedKeys {
    /// True if `positions` is not empty. Reads in a group without intents check only this flag.
    any: AtomicBool,
    was_used: AtomicBool,
    positions: RwLock<BTreeSet<Position>>,
}

impl LockedKeys {
    /// Returns true if `key` is locked. A single-key read calls this after it has been confirmed and has a permit from
    /// the read gate, and *before* it reads the value.
    #[must_use]
    pub fn contains(&self, key: &Key) -> bool {
        let is_locked = self.any.load(Ordering::SeqCst) && self.hold().contains(&key.position());
        is_locked.or_bug(Bug::ReadIgnoresIntent, || false)
    }

    /// Returns true if any key has been locked since the replica was opened.
    #[must_use]
    pub fn was_used(&self) -> bool {
        self.was_used.load(Ordering::Relaxed)
    }

    /// Keeps the set from changing. A view of the store that is pinned meanwhile has no exclusive intents outside the
    /// set.
    pub(super) fn hold(&self) -> RwLockReadGuard<'_, BTreeSet<Position>> {
        self.positions.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut BTreeSet<Position>)) {
        let mut positions = self.positions.write().unwrap_or_else(PoisonError::into_inner);
        change(&mut positions);
        self.was_used.fetch_or(!positions.is_empty(), Ordering::Relaxed);
        self.any.store(!positions.is_empty(), Ordering::SeqCst);
    }
}
