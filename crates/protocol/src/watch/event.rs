//! The events that a watch delivers.

use super::Cursor;
use crate::attributes::{AttributeList, Attributes};
use crate::ring::Key;
use crate::time::LogTime;
use crate::types::Version;
use crate::{codec_enum, codec_struct};
use bytes::Bytes;
use std::sync::{Arc, OnceLock};

/// The reason why a key was deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeleteCause {
    /// A client deleted the key.
    Request,
    /// The key's TTL passed.
    Expired,
    /// The key's session ended.
    Session,
}

codec_enum!(DeleteCause { 1 => Request, 2 => Expired, 3 => Session });

impl DeleteCause {
    /// Returns the name that the HTTP API uses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Request => "request",
            Self::Expired => "expired",
            Self::Session => "session",
        }
    }
}

/// The new state of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ChangeKind {
    /// The key has a value.
    Put {
        /// The value, or `None` in a keys-only watch.
        value: Option<Bytes>,
        /// The length of the value.
        bytes: u32,
        /// The group's log time at the write.
        modified: LogTime,
        /// The time to live in milliseconds that remained when the leader sent this change.
        ttl_ms: Option<u64>,
    },
    /// The key no longer exists.
    Deleted {
        /// The reason.
        cause: DeleteCause,
    },
}

codec_enum!(ChangeKind { 1 => Put { value, bytes, modified, ttl_ms }, 2 => Deleted { cause } });

/// One change of a key, or one existing key in a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// The key.
    pub key: Key,
    /// The version of the write or delete. It rises with each change of the key.
    pub version: Version,
    /// The group's revision after the command that made the change. Cursors refer to this number, because a group can
    /// apply a transaction's write after writes of other keys that have higher versions.
    pub revision: Version,
    /// The key's new state.
    pub kind: ChangeKind,
}

codec_struct!(Change { key, version, revision, kind });

impl Change {
    /// Returns the new value. A delete has none, nor has a put in a keys-only watch.
    #[must_use]
    pub const fn value(&self) -> Option<&Bytes> {
        if let ChangeKind::Put { value, .. } = &self.kind { value.as_ref() } else { None }
    }

    /// Returns the approximate memory size in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        size_of::<Self>() + self.key.bytes().len() + self.value().map_or(0, Bytes::len)
    }
}

/// The type of an [`Event`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EventKind {
    /// The reader must forget all keys. The existing keys follow as `Changes`, and then `Live`.
    Reset,
    /// Keys have changed. The event holds whole commands of one group, or one page of a listing. In a whole watch,
    /// it can hold any changes.
    Changes,
    /// All later writes will be delivered. After a listing or a resumption, all writes that were acknowledged before it
    /// began have been delivered.
    Live,
    /// Quorums have confirmed the leaders, and all writes that were acknowledged before that check have been delivered.
    Progress,
    /// The changes so far contain only whole transactions. Only a [whole](super::WatchSpec::with_whole) watch has this
    /// event, and its `Live` promises the same.
    Whole,
}

impl EventKind {
    /// Returns the name that the HTTP API uses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Reset => "reset",
            Self::Changes => "changes",
            Self::Live => "live",
            Self::Progress => "progress",
            Self::Whole => "whole",
        }
    }
}

/// One event of a watch.
#[derive(Clone, Debug)]
pub struct Event {
    /// The type of the event.
    pub kind: EventKind,
    /// The changes in the order of their application. Only an [`EventKind::Changes`] has any.
    pub changes: Vec<Change>,
    /// The cursor that resumes the watch after this event.
    pub cursor: Arc<Cursor>,
    /// The watcher's cursor before the changes. Replies without changes can have moved it since the previous event.
    pub(super) start: Option<Arc<Cursor>>,
    /// For the `Whole` with which a watcher ends a round, its cursor at the beginning of that round. Only a
    /// [`super::Holdback`] can tell whether the reader's state is whole.
    pub(super) round_began: Option<Arc<Cursor>>,
    /// True if the changes have overtaken others that a [`super::Holdback`] still holds.
    pub(super) overtakes: bool,
    /// The highest [`super::PollReply::gap_end`] that the watch has seen.
    pub(crate) gap_end: Version,
    /// A cache for the event's text, so that a gateway encodes it once for all watchers.
    #[doc(hidden)]
    pub rendered: OnceLock<Bytes>,
    attributes: AttributeList,
}

impl Event {
    /// Creates an event.
    #[must_use]
    pub const fn new(kind: EventKind, changes: Vec<Change>, cursor: Arc<Cursor>) -> Self {
        Self {
            kind,
            changes,
            cursor,
            start: None,
            round_began: None,
            overtakes: false,
            gap_end: Version(0),
            rendered: OnceLock::new(),
            attributes: AttributeList::EMPTY,
        }
    }

    /// Sets the attributes of the changes.
    #[doc(hidden)]
    #[must_use]
    pub fn with_attributes(self, attributes: AttributeList) -> Self {
        Self { attributes, ..self }
    }

    /// Returns the attributes of `changes[index]`. Those of a delete are empty.
    #[must_use]
    pub fn attributes(&self, index: usize) -> &Attributes {
        self.attributes.get(index)
    }

    /// Returns the approximate memory size in bytes, without the cached text.
    #[must_use]
    pub fn weight(&self) -> usize {
        let changes = self.changes.iter().map(Change::weight).sum::<usize>() + self.attributes.meta_bytes();
        let cursors = self.cursor.weight() + self.round_began.as_deref().map_or(0, Cursor::weight);
        size_of::<Self>() - size_of::<AttributeList>() + cursors + changes
    }
}
