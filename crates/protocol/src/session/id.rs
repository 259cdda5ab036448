//! The ID of a session.

use crate::codec_struct;
use crate::ring::Key;
use crate::types::Version;
use std::fmt;

/// The ID of a session. It includes the revision of the session's creation, so a late duplicate of that request cannot
/// revive a session that has ended.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId {
    /// The creator's random number, which determines the session's position on the ring.
    pub nonce: u64,
    /// The revision at which the session was created.
    pub created: Version,
}

codec_struct!(SessionId { nonce, created });

impl SessionId {
    /// Returns the key whose owner stores the session. A user's key of the same name is unrelated.
    #[must_use]
    pub fn key(self) -> Key {
        key_of(self.nonce)
    }

    #[doc(hidden)]
    pub const fn bits(self) -> u128 {
        (self.nonce as u128) << 64 | self.created.0 as u128
    }
}

pub(super) fn key_of(nonce: u64) -> Key {
    Key::new(format!("{nonce:016x}")).expect("16 bytes are a valid key")
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.bits())
    }
}

impl fmt::Debug for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SessionId({self})")
    }
}

/// The error for text that is not a [`SessionId`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a session ID consists of 32 hexadecimal digits")]
pub struct InvalidSessionId;

impl std::str::FromStr for SessionId {
    type Err = InvalidSessionId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_valid = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let bits = u128::from_str_radix(text, 16).ok().filter(|_| is_valid).ok_or(InvalidSessionId)?;
        Ok(Self { nonce: (bits >> 64) as u64, created: Version(bits as u64) })
    }
}
