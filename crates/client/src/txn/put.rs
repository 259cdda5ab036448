//! Builds a put with metadata, or with a choice of what the end of its session does.

use super::Op;
use crate::requests::ttl_ms;
use bytes::Bytes;
use scatter_protocol::attributes::{Lifetime, OnEnd};
use scatter_protocol::ring::Key;
use scatter_protocol::session::SessionId;
use scatter_protocol::txn::Action;
use scatter_protocol::types::Version;
use std::time::Duration;

/// A put that sets the value's [`Attributes`](crate::Attributes), and preserves the version of the key's creation.
/// Of [`Put::ttl`], [`Put::bind`] and [`Put::retain_session`], the last call applies.
///
/// ```
/// # use scatter_client::{Key, txn::{Put, Txn}};
/// # let key = Key::new("pages/home").unwrap();
/// let txn = Txn::new().then([Put::new(&key, "<p>Hello").meta("text/html").into()]);
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub struct Put {
    key: Key,
    value: Bytes,
    meta: Bytes,
    lifetime: Lifetime,
}

impl Put {
    /// Sets the key to a value that has no metadata and no session, and does not expire.
    pub fn new(key: &Key, value: impl Into<Bytes>) -> Self {
        Self { key: key.clone(), value: value.into(), meta: Bytes::new(), lifetime: Lifetime::Unbound { ttl_ms: None } }
    }

    /// Stores up to [`MAX_META_BYTES`](crate::MAX_META_BYTES) of metadata with the value.
    pub fn meta(self, meta: impl Into<Bytes>) -> Self {
        Self { meta: meta.into(), ..self }
    }

    /// Makes the value expire.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { lifetime: Lifetime::Unbound { ttl_ms: Some(ttl_ms(ttl)) }, ..self }
    }

    /// Binds the key to a session. A transaction may name only one session.
    pub fn bind(self, session: SessionId, on_end: OnEnd) -> Self {
        Self { lifetime: Lifetime::Bound { session, permit: Version(0), on_end }, ..self }
    }

    /// Leaves the key bound to its current session, if it has one.
    pub fn retain_session(self) -> Self {
        Self { lifetime: Lifetime::Retained, ..self }
    }
}

impl From<Put> for Op {
    fn from(Put { key, value, meta, lifetime }: Put) -> Self {
        Self(key, Action::ExtendedPut { value, meta, lifetime })
    }
}
