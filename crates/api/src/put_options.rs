//! The options of a put, which have the same rules in a query and in a transaction.

use crate::duration;
use crate::request::{malformed, session_id, truncate};
use bytes::Bytes;
use scatter_protocol::attributes::{Lifetime, MAX_META_BYTES, OnEnd};
use scatter_protocol::session::SessionId;
use scatter_protocol::txn::Action;
use scatter_protocol::types::Version;
use scatter_service::{Kind, Problem};

/// The metadata and lifetime that a put gives its value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PutOptions {
    /// `None` if the put needs no [`Action::ExtendedPut`].
    meta: Option<Bytes>,
    lifetime: Lifetime,
}

impl PutOptions {
    pub(crate) fn meta_bytes(&self) -> usize {
        self.meta.as_ref().map_or(0, Bytes::len)
    }

    /// Validates the options. The caller has rejected a put with both a time to live and a session.
    pub(crate) fn parse(
        ttl_ms: Option<u64>,
        session: Option<&str>,
        on_end: Option<&str>,
        meta: Option<Bytes>,
    ) -> Result<Self, Problem> {
        let lifetime = match (session, on_end) {
            (None | Some("retain"), Some(_)) => return Err(malformed("`on_end` needs a session ID in `session`")),
            (None, None) => Lifetime::Unbound { ttl_ms },
            (Some("retain"), None) => Lifetime::Retained,
            (Some(id), _) => {
                Lifetime::Bound { session: session_id(id)?, permit: Version(0), on_end: parse_on_end(on_end)? }
            }
        };
        Ok(Self { meta: meta.map(checked_meta).transpose()?.or(on_end.map(|_| Bytes::new())), lifetime })
    }

    pub(crate) const fn session(&self) -> Option<SessionId> {
        if let Lifetime::Bound { session, .. } = self.lifetime { Some(session) } else { None }
    }

    /// Returns the operation that writes `value`.
    #[must_use]
    pub fn action(self, value: Bytes) -> Action {
        match (self.meta, self.lifetime) {
            (None, Lifetime::Unbound { ttl_ms }) => Action::Put { value, ttl_ms },
            (None, Lifetime::Bound { session, .. }) => Action::bound_put(value, session),
            (meta, lifetime) => Action::ExtendedPut { value, meta: meta.unwrap_or_default(), lifetime },
        }
    }
}

fn parse_on_end(text: Option<&str>) -> Result<OnEnd, Problem> {
    match text {
        None | Some("delete") => Ok(OnEnd::Delete),
        Some("keep") => Ok(OnEnd::Keep),
        Some(text) => {
            duration::parse(text).map(|ttl| OnEnd::Expire { ttl_ms: ttl.as_millis() as u64 }).map_err(|error| {
                malformed(format!("`on_end` takes delete, keep or a duration; `{}` {error}", truncate(text)))
            })
        }
    }
}

pub(crate) fn checked_meta(meta: Bytes) -> Result<Bytes, Problem> {
    match meta.len() {
        ..=MAX_META_BYTES => Ok(meta),
        bytes => {
            Err(Problem::new(Kind::TooLarge, format!("`meta` may have at most {MAX_META_BYTES} bytes, not {bytes}")))
        }
    }
}
