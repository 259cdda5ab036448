//! The properties that a session gets at its creation from feature level 8. They never change.

use super::MAX_OWNER_BYTES;
use crate::{codec_enum, codec_struct};
use bytes::Bytes;

/// The maximum length of [`Details::note`], in bytes.
pub const MAX_NOTE_BYTES: usize = 512;

/// The maximum number of sessions that one request looks up.
pub const MAX_LOOKUPS: usize = 128;

/// The creator of a session, and the options that it chose.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Details {
    /// The user of the certificate that sent the creation. The node fills it in.
    pub creator: Bytes,
    /// True if a gateway created the session for an anonymous client that may write only some keys.
    pub is_anonymous: bool,
    /// True if the session never expires. Its whole time to live always remains.
    pub is_permanent: bool,
    /// Data of the creator, which nodes do not interpret.
    pub note: Bytes,
}

codec_struct!(Details { creator, is_anonymous, is_permanent, note });

impl Details {
    pub(super) fn is_well_formed(&self) -> bool {
        self.creator.len() <= MAX_OWNER_BYTES && self.note.len() <= MAX_NOTE_BYTES
    }
}

/// The result of looking up a session of any owner. It does not prove that the session is alive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Lookup {
    /// The session has ended or never existed.
    Absent,
    /// The session may exist, but was created below feature level 8, or the sender may not use it.
    Unknown,
    /// The session has details.
    Found {
        /// The session's owner.
        owner: Bytes,
        /// The details.
        details: Details,
    },
}

codec_enum!(Lookup { 1 => Absent, 2 => Unknown, 3 => Found { owner, details } });
