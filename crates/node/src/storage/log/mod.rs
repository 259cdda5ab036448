//! The consensus log: a write-ahead log (WAL) of the core's [`Write`]s, shared by all groups on the node.
//!
//! [`SegmentLog`] implements the [`Log`] trait with preallocated, append-only segment files. The thread in
//! [`super::fsync`] drives it. `docs/internals/log-engine.md` explains the choice of engine.
//!
//! # Segment lifecycle
//!
//! A file is zero-filled once and then recycled under new segment IDs. Each segment starts with a *checkpoint*, which
//! holds all state except entries and lists the older segments that have live entries. Once the checkpoint is fsynced,
//! all unlisted segments are free. Segments can therefore be freed in any order. The few live entries of an old segment
//! are rewritten at the end of the log, so an idle group does not pin it.
//!
//! # Crash recovery
//!
//! Recovery discards a *torn tail*: records that were never reported as durable. Corruption of a reported record is
//! [`LogError::Corrupt`]. The node must then abandon its ID, because it may have forgotten promises.
//!
//! The *durable mark* distinguishes the two cases. It is the highest sequence number known to be fsynced, and every
//! record carries it. A small separate file gets the mark before each fsync is reported, so the mark is exact after a
//! crash of the process. That file is fsynced only when a segment starts or the log becomes idle.
//!
//! After a power failure, the mark can lack the last fsync. Recovery still recognises a flipped bit in those records
//! (`flipped_bit.rs`), but wider damage to them looks like a torn tail.

mod directory;
mod flipped_bit;
mod format;
mod pool;
mod preallocation;
mod read_only;
mod reader;
mod recovery;
mod segments;
mod state;
#[cfg(test)]
mod tests;

pub(crate) use directory::lock;
pub use read_only::ReadOnlyLog;
pub use reader::LogReader;
pub use segments::SegmentLog;

use crate::storage::descriptors;
use scatter_core::durable::Write;
use scatter_core::types::GroupId;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// An error from a log operation.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// There is no space for the batch. Nothing was appended, and the log remains usable.
    #[error("the log has no space left")]
    NoSpace,
    /// A file temporarily cannot be opened or read. Nothing has changed, and the log remains usable.
    #[error("transient log error: {0}")]
    Transient(String),
    /// Another process has locked the log directory.
    #[error("{path} is in use by another process")]
    Locked {
        /// The log's directory.
        path: PathBuf,
    },
    /// The directory cannot be written.
    #[error("cannot {action} {path}: {reason}")]
    Unwritable {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The OS error message.
        reason: String,
    },
    /// Fsynced data is missing or corrupt. The node must take a new ID.
    #[error("the log is corrupt: {0}")]
    Corrupt(String),
    /// The files were written by a later release.
    #[error("the log has format {found}; this release reads up to {known}")]
    Version {
        /// The format found.
        found: u32,
        /// The newest format that this release supports.
        known: u32,
    },
    /// A record has a valid checksum but cannot be decoded, so a newer release must have written it.
    #[error("the log was written by a newer release and cannot be read: {0}")]
    UnknownRecord(String),
    /// The batch refers to a replica that is not in the log, which is a bug in the caller. Nothing was appended.
    #[error("the log holds no replica of group {group}")]
    NoReplica {
        /// The group.
        group: GroupId,
    },
    /// The batch exceeds the maximum record size. Nothing was appended.
    #[error("a batch of {0} bytes is too large for the log")]
    TooLarge(usize),
    /// An I/O error left the disk contents unknown. The process must exit.
    #[error("the log failed: {0}")]
    Failed(String),
}

impl LogError {
    /// Returns true if the operation had no effect and the log remains usable.
    #[must_use]
    pub const fn is_rejection(&self) -> bool {
        match self {
            Self::NoSpace | Self::Transient(_) | Self::NoReplica { .. } | Self::TooLarge(_) => true,
            Self::Locked { .. }
            | Self::Unwritable { .. }
            | Self::Corrupt(_)
            | Self::Version { .. }
            | Self::UnknownRecord(_)
            | Self::Failed(_) => false,
        }
    }

    fn from_io(action: &'static str, path: &Path, error: &std::io::Error) -> Self {
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Self::NoSpace,
            ErrorKind::PermissionDenied
            | ErrorKind::ReadOnlyFilesystem
            | ErrorKind::NotADirectory
            | ErrorKind::AlreadyExists => Self::Unwritable { action, path: path.to_owned(), reason: error.to_string() },
            _ if descriptors::are_exhausted(error) => {
                Self::Transient(format!("cannot {action} {}: {error}", path.display()))
            }
            _ => Self::Failed(format!("cannot {action} {}: {error}", path.display())),
        }
    }
}

/// The log's free space level, ordered from least to most space.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Space {
    /// The log accepts only essential writes, such as truncations, which are allowed to use its reserved disk space.
    Full,
    /// No new segment can be allocated. The active segment still has space, but client writes should be rejected.
    Low,
    /// The next segment is ready or can be allocated.
    Enough,
}

/// Sizes and limits of a [`SegmentLog`].
#[derive(Clone, Debug)]
pub struct LogSettings {
    /// The full size of a segment file in bytes.
    pub segment_bytes: u64,
    /// The size of the first segment file. Each new file is twice as large, up to `segment_bytes`.
    pub first_segment_bytes: u64,
    /// The size of each of the two reserve files, which are used only when the disk is full.
    pub reserve_bytes: u64,
    /// The maximum total size of all segment files.
    pub max_bytes: u64,
    /// The number of free files kept for reuse. Additional free files are deleted.
    pub spare_files: usize,
    /// An old segment's live entries are copied to the end of the log once they occupy at most this percentage of
    /// `segment_bytes`, and at most half of its own file. This rewrite lets the segment be freed.
    pub rewrite_percent: u64,
    /// The number of newer segments that must be closed before an old segment's live entries can be copied to the end
    /// of the log. A segment that is shorter than `segment_bytes` needs proportionally more.
    pub rewrite_after: u32,
    /// The size of one read of an old segment. The log makes one such read between two fsyncs, and one more each time
    /// it has written this many bytes.
    pub rewrite_step_bytes: u64,
}

impl Default for LogSettings {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            first_segment_bytes: 4 << 20,
            reserve_bytes: 4 << 20,
            max_bytes: u64::MAX,
            spare_files: 2,
            rewrite_percent: 25,
            rewrite_after: 2,
            rewrite_step_bytes: 256 << 10,
        }
    }
}

/// The interface between the log thread and the log engine.
pub trait Log: Send + 'static {
    /// Appends one batch atomically. The batch is durable only after [`Log::sync`].
    ///
    /// A rejection ([`LogError::is_rejection`]) leaves the log unchanged, except that rejected truncations may already
    /// have taken effect. Any other error is fatal.
    fn append(&mut self, writes: &[Write]) -> Result<(), LogError>;

    /// Like [`Log::append`], but may use the space that the log reserves for when the disk is full. Use this for
    /// configuration entries, truncations and tombstones, because the node needs these writes to free disk space.
    fn append_reserved(&mut self, writes: &[Write]) -> Result<(), LogError>;

    /// Fsyncs everything appended so far. After an error other than a rejection, the disk contents are unknown and the
    /// process must exit.
    fn sync(&mut self) -> Result<(), LogError>;

    /// Performs a bounded amount of background maintenance. Called after an fsync has been reported.
    fn maintain(&mut self) -> Result<(), LogError> {
        Ok(())
    }

    /// Called when nothing has been appended for a while.
    fn on_idle(&mut self) -> Result<(), LogError> {
        Ok(())
    }

    /// Returns the number of records that have been fsynced since the log was created.
    fn position(&self) -> u64 {
        0
    }

    /// Returns the free space level.
    fn space(&self) -> Space {
        Space::Enough
    }
}
