//! The metadata and bindings of the in-memory backend's keys.

use super::{State, Stored};
use bytes::Bytes;
use scatter_protocol::attributes::{Attributes, Lifetime, OnEnd};
use scatter_protocol::command::{Condition, Operation};
use scatter_protocol::ring::Key;
use scatter_protocol::scan::Scan;
use scatter_protocol::session::SessionId;
use scatter_protocol::txn::Action;

/// Returns the attributes of the value that `action` writes over `old`.
pub(super) fn after(action: Option<&Action>, old: Option<&Stored>) -> (Attributes, OnEnd) {
    let (session, on_end) = match (action.and_then(Action::lifetime), old) {
        (Some(Lifetime::Bound { session, on_end, .. }), _) => (Some(session), on_end),
        (Some(Lifetime::Retained), Some(old)) => (old.attributes.session(), old.on_end),
        _ => (None, OnEnd::Delete),
    };
    let meta = action.and_then(Action::meta);
    let created = meta.and(old).map(|old| old.attributes.created().unwrap_or(old.found.version));
    (Attributes::new(created, meta.cloned().unwrap_or_default(), session), on_end)
}

impl State {
    pub(super) fn attributes(&self, key: &Key) -> Attributes {
        self.keys.get(key).filter(|it| !it.is_expired()).map(|it| it.attributes.clone()).unwrap_or_default()
    }

    /// Deletes or unbinds the keys of a session that has ended.
    pub(super) fn release_keys(&mut self, id: SessionId) {
        let bound = self.sorted(&Scan::all()).into_iter().filter(|(_, it)| it.attributes.session() == Some(id));
        for (key, Stored { found, attributes, on_end, .. }) in
            Vec::from_iter(bound.map(|(key, it)| (key.clone(), it.clone())))
        {
            let condition = Condition::Always;
            if on_end == OnEnd::Delete {
                self.apply(Operation::Delete { key, condition }, None);
                continue;
            }
            let ttl_ms = if let OnEnd::Expire { ttl_ms } = on_end { Some(ttl_ms) } else { None };
            let (meta, lifetime) = (Bytes::copy_from_slice(attributes.meta()), Lifetime::Unbound { ttl_ms });
            let unbind = Action::ExtendedPut { value: Bytes::new(), meta, lifetime };
            self.apply(Operation::Put { key, value: found.value, ttl_ms, condition }, Some(&unbind));
        }
    }
}
