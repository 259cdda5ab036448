//! Persists a marker file when corruption is detected at run time, and cannot be [confined](super::damage).
//!
//! The marker makes the next startup reject the store. Without it the store would open normally, because opening reads
//! no data blocks. The node would then hit the same corruption again while replaying the log.

use super::format::is_unsupported_format;
use crate::storage::directories;
use scatter_core::store::StoreError;
use std::io::ErrorKind;
use std::path::Path;

/// The name of the marker file.
const NAME: &str = "DAMAGED";

thread_local! {
    static IS_SCRUBBING: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Runs reads whose corruption errors make the node drain, and do not mark the store. All members of a group scrub at
/// the same time, so they could otherwise all discard their stores at once.
pub fn scrubbing<T>(read: impl FnOnce() -> T) -> T {
    IS_SCRUBBING.set(true);
    let result = read();
    IS_SCRUBBING.set(false);
    result
}

pub(super) fn is_scrubbing() -> bool {
    IS_SCRUBBING.get()
}

/// Durably marks the store in `path` as corrupt.
pub(super) fn mark(path: &Path, what: &str) {
    // RocksDB also reports corruption when it meets a newer release's file format. Such a store is intact, so it is not
    // marked.
    if is_unsupported_format(what) || path.join(NAME).exists() {
        return;
    }
    tracing::error!(what, "the data store is corrupt; the node will set it aside at its next startup");
    if let Err(error) = directories::write(path, NAME, what.as_bytes()) {
        tracing::error!(%error, "cannot write the corruption marker; retrying when corruption is next detected");
    }
}

/// Fails if the store in `path` is marked as corrupt.
pub(super) fn check(path: &Path) -> Result<(), StoreError> {
    let note = path.join(NAME);
    match std::fs::read(&note) {
        Ok(what) => {
            let what = String::from_utf8_lossy(&what);
            Err(StoreError::Corrupt(format!("{} records earlier corruption: {what}", note.display())))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(StoreError::Failed(format!("cannot read {}: {error}", note.display()))),
    }
}
