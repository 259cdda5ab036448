//! The native keys and attributes that hold Consul's data.

use bytes::Bytes;
use scatter_api::ReadReply;
use scatter_api::adapter::malformed;
use scatter_protocol::attributes::Attributes;
use scatter_protocol::ring::{Key, MAX_KEY_BYTES};
use scatter_protocol::scan::Scan;
use scatter_protocol::session::SessionId;
use scatter_protocol::types::Version;
use scatter_service::Problem;

const KEYS: &str = "consul/";
const SESSIONS: &str = "consul-sessions/";

/// The longest Consul key. One byte is left for its marker.
const MAX_NAME_BYTES: usize = MAX_KEY_BYTES - KEYS.len() - 1;

fn native(name: &str) -> Result<String, Problem> {
    if name.len() > MAX_NAME_BYTES || name.contains('\0') {
        return Err(malformed(format!("a key may have at most {MAX_NAME_BYTES} bytes, and no zero byte")));
    }
    Ok([KEYS, name].concat())
}

/// Returns the native key of a Consul key.
pub(crate) fn key(name: &str) -> Result<Key, Problem> {
    if name.is_empty() {
        return Err(malformed("the key is empty"));
    }
    Ok(Key::new(native(name)?).expect("the length was checked"))
}

/// Returns the range of the Consul keys that begin with `name`.
pub(crate) fn prefix(name: &str) -> Result<Scan, Problem> {
    Ok(Scan::prefix(native(name)?).expect("the length was checked"))
}

/// Returns the Consul key of a native key, or `None` for markers and other keys that the adapter hides.
pub(crate) fn name(key: &[u8]) -> Option<&str> {
    let name = std::str::from_utf8(key).ok()?.strip_prefix(KEYS)?;
    ((1..=MAX_NAME_BYTES).contains(&name.len()) && !name.contains('\0')).then_some(name)
}

/// Returns the key that exists from the acquisition of a lock until its release or the end of its lock delay.
pub(crate) fn marker(key: &Key) -> Key {
    Key::new([key.bytes(), &[0][..]].concat()).expect("a Consul key leaves room for its marker")
}

pub(crate) fn is_marker(key: &Key) -> bool {
    key.bytes().ends_with(&[0])
}

/// Returns the key of a session's description.
pub(crate) fn description(id: SessionId) -> Key {
    Key::new(format!("{SESSIONS}{id}")).expect("a short key")
}

pub(crate) fn descriptions() -> Scan {
    Scan::prefix(SESSIONS).expect("a short prefix")
}

/// Formats a session's ID as a UUID.
pub(crate) fn uuid(id: SessionId) -> String {
    let hex = id.to_string();
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

pub(crate) fn session_id(text: &str) -> Result<SessionId, Problem> {
    let id = text.replace('-', "").parse().ok().filter(|id| uuid(*id).eq_ignore_ascii_case(text));
    id.ok_or_else(|| malformed("a session ID must be a UUID"))
}

/// Like [`session_id`], where clients expect text that is no UUID to name an unknown session.
pub(crate) fn any_session_id(text: &str) -> Result<SessionId, Problem> {
    const NEVER_CREATED: SessionId = SessionId { nonce: 0, created: Version(0) };
    session_id(text).or_else(|problem| if text.is_empty() { Err(problem) } else { Ok(NEVER_CREATED) })
}

/// An existing key. An index of `None` stands for the version of a commit that is still being planned.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Entry {
    /// `None` if the value is not needed.
    pub(crate) value: Option<Bytes>,
    /// The size of the stored value, even if `value` has been dropped.
    pub(crate) stored_bytes: usize,
    pub(crate) meta: Bytes,
    pub(crate) session: Option<SessionId>,
    pub(crate) created: Option<Version>,
    pub(crate) modified: Option<Version>,
    /// True if the key is known to have neither a session nor a TTL.
    pub(crate) is_permanent: bool,
}

impl Entry {
    pub(crate) fn new(version: Version, value: Option<Bytes>, attributes: &Attributes) -> Self {
        Self {
            stored_bytes: value.as_ref().map_or(0, Bytes::len),
            value,
            meta: Bytes::copy_from_slice(attributes.meta()),
            session: attributes.session(),
            created: attributes.created().or(Some(version)),
            modified: Some(version),
            is_permanent: false,
        }
    }

    pub(crate) fn of(reply: ReadReply) -> Option<Self> {
        reply.found.map(|found| Self::new(found.version, Some(found.value), &reply.attributes))
    }

    pub(crate) fn value_bytes(&self) -> usize {
        self.value.as_ref().map_or(0, Bytes::len)
    }

    /// Returns `Flags` and `LockIndex`. Both are zero if a native client has set other metadata.
    pub(crate) fn numbers(&self) -> (u64, u64) {
        let parse = |text: &str| {
            let (flags, locks) = text.strip_prefix("flags=")?.split_once(",locks=")?;
            flags.parse().ok().zip(locks.parse().ok())
        };
        std::str::from_utf8(&self.meta).ok().and_then(parse).unwrap_or_default()
    }
}

/// Encodes `Flags` and `LockIndex` as metadata.
pub(crate) fn meta(flags: u64, locks: u64) -> Bytes {
    if (flags, locks) == (0, 0) { Bytes::new() } else { format!("flags={flags},locks={locks}").into() }
}
