//! The history of client operations, which is the input of the linearizability checker.
//!
//! Keys and values are small numbers. Keys are indexes, and every write has a unique value, so a value identifies the
//! write that produced it.

use std::fmt;

/// A key of the workload.
pub type KeyIndex = u32;

/// A written value. No two writes use the same value, so the value also identifies its write. Never 0.
pub type ValueId = u64;

/// A key's version as a client sees it. Never 0.
pub type VersionNumber = u64;

/// Virtual time, in nanoseconds since the run began.
pub type Time = u64;

/// The precondition of a write on one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Guard {
    /// No precondition.
    Always,
    /// The key exists with this version.
    VersionIs(VersionNumber),
    /// The key exists.
    Exists,
    /// The key does not exist.
    Absent,
}

/// The effect of a write on one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// Sets the key. A key with a time-to-live may disappear at any later moment.
    Put {
        /// The new value.
        value: ValueId,
        /// True if the key has a time-to-live.
        expires: bool,
    },
    /// Deletes the key.
    Delete,
}

/// A client's request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// A read of one key.
    Read(KeyIndex),
    /// A put or delete of one key.
    Single(KeyIndex, Guard, Change),
    /// Several changes that are applied atomically if all guards hold.
    Batch {
        /// The preconditions.
        guards: Vec<(KeyIndex, Guard)>,
        /// The changes, in order.
        changes: Vec<(KeyIndex, Change)>,
    },
}

impl Request {
    /// Returns every key in the request, including duplicates.
    #[must_use]
    pub fn keys(&self) -> Vec<KeyIndex> {
        match self {
            Self::Read(key) | Self::Single(key, ..) => vec![*key],
            Self::Batch { guards, changes } => {
                guards.iter().map(|(key, _)| *key).chain(changes.iter().map(|(key, _)| *key)).collect()
            }
        }
    }

    /// Returns the changes that the request makes if its guards hold.
    #[must_use]
    pub fn changes(&self) -> Vec<(KeyIndex, Change)> {
        match self {
            Self::Read(_) => Vec::new(),
            Self::Single(key, _, change) => vec![(*key, *change)],
            Self::Batch { changes, .. } => changes.clone(),
        }
    }

    /// Returns true if the request is a read.
    #[must_use]
    pub fn is_read(&self) -> bool {
        matches!(self, Self::Read(_))
    }
}

/// The response that a client received.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Response {
    /// A read found the key.
    Value {
        /// The version of the key's last write.
        version: VersionNumber,
        /// The value.
        value: ValueId,
    },
    /// A read or a delete did not find the key.
    Absent,
    /// A put was applied.
    Written {
        /// The key's new version.
        version: VersionNumber,
        /// True if the key did not exist before.
        created: bool,
    },
    /// A delete was applied.
    Deleted {
        /// The delete's own version.
        version: VersionNumber,
    },
    /// A batch was applied.
    BatchWritten {
        /// The version of each change.
        versions: Vec<VersionNumber>,
    },
    /// A guard failed, and nothing was changed.
    ConditionFailed {
        /// The index of the failed guard.
        index: u32,
        /// The key's current version, if the key exists.
        current: Option<VersionNumber>,
    },
}

/// The result of an operation from the client's point of view.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum End {
    /// The client received a response at the given time.
    Answered(Time, Response),
    /// The client gave up. The operation may have been applied, or may be applied later, or never.
    Unknown,
    /// The client knows that the operation was not applied and never will be.
    NotApplied,
}

/// One operation of one client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    /// The client's number.
    pub client: u32,
    /// The invocation time.
    pub invoked: Time,
    /// The request.
    pub request: Request,
    /// The result.
    pub end: End,
}

impl Operation {
    /// Returns the time after which the operation cannot take effect.
    #[must_use]
    pub fn returned(&self) -> Time {
        match self.end {
            End::Answered(at, _) => at,
            End::Unknown | End::NotApplied => Time::MAX,
        }
    }

    /// Returns the response, if the client received one.
    #[must_use]
    pub fn response(&self) -> Option<&Response> {
        match &self.end {
            End::Answered(_, response) => Some(response),
            End::Unknown | End::NotApplied => None,
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {} at {:.6}s {:?} -> ", self.client, self.invoked as f64 / 1e9, self.request)?;
        match &self.end {
            End::Answered(at, response) => write!(f, "{response:?} at {:.6}s", *at as f64 / 1e9),
            End::Unknown => write!(f, "unknown"),
            End::NotApplied => write!(f, "not applied"),
        }
    }
}
