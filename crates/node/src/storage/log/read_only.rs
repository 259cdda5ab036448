//! Opens the log of a stopped node without changing any file.

use super::directory::{MarkFile, lock_shared, read_only_segment_files};
use super::{LogError, LogReader, recovery};
use parking_lot::Mutex;
use scatter_core::durable::Recovered;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

/// A log that no node can open until this value is dropped.
#[derive(Debug)]
pub struct ReadOnlyLog {
    /// The entries that a recovery would find.
    pub reader: LogReader,
    /// The state that a recovery would find.
    pub recovered: Recovered,
    _lock: Option<File>,
}

impl ReadOnlyLog {
    /// Opens the log in `path`. Fails if a node is using it.
    pub fn open(path: &Path) -> Result<Self, LogError> {
        let lock = lock_shared(path)?;
        let missing = || LogError::Corrupt(format!("{} has no mark file", path.display()));
        let mark = MarkFile::open_in(path, false)?.ok_or_else(missing)?;
        let state = recovery::read(read_only_segment_files(path)?, &mark)?;
        let recovered = recovery::collect(&state);
        Ok(Self { reader: LogReader { state: Arc::new(Mutex::new(state)) }, recovered, _lock: lock })
    }
}
