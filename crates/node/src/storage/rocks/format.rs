//! The store's format version, which protects the data during a downgrade.
//!
//! RocksDB reports files from a newer RocksDB release as corrupt, and the node sets a corrupt store aside. The format
//! version is therefore checked before RocksDB opens the store.

use super::RocksStore;
use crate::storage::directories;
use scatter_core::store::StoreError;
use scatter_core::types::FeatureLevel;
use std::io::{ErrorKind, Write as _};
use std::path::Path;
use std::sync::atomic::Ordering;

/// The format version of RocksDB's files and the records in them. **Increment it** whenever a release writes data that
/// the previous release cannot read, especially after a RocksDB upgrade.
const FORMAT: u32 = 7;
/// The format version of a store whose groups have feature level 9.
const GROWTH_FORMAT: u32 = 6;
/// A store gets this version with feature level 8, or with its first [lost span](super::damage), which older releases
/// would read.
const RETENTION_FORMAT: u32 = 5;
/// The format version of a store whose groups support replica checks.
const INTEGRITY_FORMAT: u32 = 4;
/// The format version of a store whose groups support sessions, but no later feature.
const SESSIONS_FORMAT: u32 = 3;
/// The format version of a store whose groups support transactions, but not sessions.
const TRANSACTIONS_FORMAT: u32 = 2;
/// The format version of a store whose groups do not support transactions yet. The previous release can read it.
pub(super) const INITIAL_FORMAT: u32 = 1;
/// The name of the file that stores the format version.
const NAME: &str = "FORMAT";
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Fails if a newer release wrote the store. Otherwise returns the recorded format version, if any.
pub fn check_format(path: &Path) -> Result<Option<u32>, StoreError> {
    let found = match std::fs::read(path.join(NAME)) {
        Ok(found) => String::from_utf8_lossy(&found).trim().to_owned(),
        // The store is new, or predates the format file.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed("read", path, &error)),
    };
    match found.split(' ').next().unwrap_or_default().parse() {
        Ok(format) if format <= FORMAT => Ok(Some(format)),
        Ok(_) | Err(_) => Err(too_new(path, &format!("it has format {found}"))),
    }
}

/// Records the format version of a new store. This must precede any other write to the store.
///
/// An existing store without a format file gets none here, because its groups may already support transactions.
pub(super) fn record_format(path: &Path) -> Result<(), StoreError> {
    let is_new = check_format(path)?.is_none() && !path.join("CURRENT").exists();
    if is_new { write_format(path, INITIAL_FORMAT) } else { Ok(()) }
}

/// Returns the format version that a store needs for a group of this feature level.
fn format_for(level: FeatureLevel) -> u32 {
    if level >= FeatureLevel::HISTORY {
        FORMAT
    } else if level >= FeatureLevel::GROWTH {
        GROWTH_FORMAT
    } else if level >= FeatureLevel::RETENTION {
        RETENTION_FORMAT
    } else if level >= FeatureLevel::INTEGRITY {
        INTEGRITY_FORMAT
    } else if level >= FeatureLevel::SESSIONS {
        SESSIONS_FORMAT
    } else if level >= FeatureLevel::TRANSACTIONS {
        TRANSACTIONS_FORMAT
    } else {
        INITIAL_FORMAT
    }
}

impl RocksStore {
    /// Checks the format version of a store that has a group of this feature level, and restores a missing format file.
    ///
    /// This release raises the format before it stores such a group. A lower format therefore proves that an older
    /// release has applied the feature level, and that release skips the level's commands.
    pub(crate) fn check_format_for(&self, level: FeatureLevel) -> Result<(), StoreError> {
        if check_format(self.inner.db.path())?.is_some_and(|format| format < format_for(level)) {
            let why = format!("an older release has applied feature level {}, and may have skipped commands", level.0);
            return Err(StoreError::Corrupt(why));
        }
        self.raise_format_for(|| Some(level))
    }

    /// Durably records the format version that a feature level needs. Older releases then reject the store. `level` is
    /// not called if the store has the latest format.
    pub(crate) fn raise_format_for(&self, level: impl FnOnce() -> Option<FeatureLevel>) -> Result<(), StoreError> {
        let current = self.inner.format.load(Ordering::Relaxed);
        if current < FORMAT
            && let Some(format) = level().map(format_for).filter(|format| *format > current)
        {
            raise_format(self.inner.db.path(), format)?;
            self.inner.format.fetch_max(format, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// Durably records the format version that a store with lost spans needs.
pub(super) fn record_lost_spans(path: &Path) -> std::io::Result<()> {
    raise_format(path, RETENTION_FORMAT).map_err(std::io::Error::other)
}

fn raise_format(path: &Path, format: u32) -> Result<(), StoreError> {
    // The apply thread and a reader that has met a damaged block can get here at the same time.
    static RAISING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _guard = RAISING.lock();
    if check_format(path)? >= Some(format) {
        return Ok(());
    }
    match write_format(path, format) {
        Err(StoreError::NoSpace) if raise_in_place(path, format).is_ok() => Ok(()),
        result => result,
    }
}

fn write_format(path: &Path, format: u32) -> Result<(), StoreError> {
    let text = format!("{format} of scatter-node {VERSION}\n");
    directories::write(path, NAME, text.as_bytes()).map_err(|error| failed("write", path, &error))
}

/// Overwrites the version's digit in the format file. This is atomic and needs no disk space. Waiting for space instead
/// would block the apply thread, and with it all reads.
fn raise_in_place(path: &Path, format: u32) -> std::io::Result<()> {
    const { assert!(FORMAT < 10, "the version must have one digit") };
    let mut file = std::fs::File::options().write(true).open(path.join(NAME))?;
    file.write_all(format.to_string().as_bytes())?;
    file.sync_data()
}

fn failed(what: &str, path: &Path, error: &std::io::Error) -> StoreError {
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => StoreError::NoSpace,
        _ => StoreError::Failed(format!("cannot {what} {}: {error}", path.join(NAME).display())),
    }
}

/// Returns true if a RocksDB corruption message actually describes an unsupported format.
pub fn is_unsupported_format(text: &str) -> bool {
    let text = text.to_lowercase();
    ["unsupported", "unknown tag", "unknown footer version", "not of a version"].iter().any(|sign| text.contains(sign))
}

/// Returns the error for a store written by a newer release.
pub fn too_new(path: &Path, why: &str) -> StoreError {
    StoreError::Failed(format!(
        "{} was written by a newer release: {why}; this one is scatter-node {VERSION} and reads up to format {FORMAT}. \
         Nothing was changed: start the newer release again",
        path.display()
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

    use super::super::{RocksSettings, RocksStore};
    use super::*;
    use scatter_core::store::{Batch, Read, Store};

    /// The RocksDB version for which [`FORMAT`] was last reviewed.
    const REVIEWED_FOR: &str = "11.8.1";

    fn open(path: &Path) -> Result<RocksStore, StoreError> {
        RocksStore::open(path, &RocksSettings::default())
    }

    fn names(path: &Path) -> Vec<String> {
        let mut names: Vec<String> =
            std::fs::read_dir(path).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn newer_store_is_rejected_and_unchanged() {
        let directory = tempfile::tempdir().unwrap();
        let note = directory.path().join(NAME);
        let store = open(directory.path()).unwrap();
        let mut batch = <RocksStore as Store>::Batch::default();
        batch.put(b"key", b"value");
        store.write(batch).unwrap();
        drop(store);
        let own = std::fs::read_to_string(&note).unwrap();
        assert_eq!(own, format!("{INITIAL_FORMAT} of scatter-node {VERSION}\n"));
        // The first releases wrote no format file.
        std::fs::remove_file(&note).unwrap();
        assert_eq!(open(directory.path()).unwrap().get(b"key").unwrap().unwrap(), "value");

        for newer in ["9 of scatter-node 7.8.9\n", "an unparsable future format"] {
            std::fs::write(&note, newer).unwrap();
            let before = names(directory.path());
            let Err(StoreError::Failed(why)) = open(directory.path()) else { panic!("{newer} was opened") };
            assert!(why.contains(newer.trim()) && why.contains(VERSION), "{why}");
            assert_eq!(names(directory.path()), before);
        }
        std::fs::write(&note, own).unwrap();
        assert_eq!(open(directory.path()).unwrap().get(b"key").unwrap().unwrap(), "value");
    }

    #[test]
    fn raised_format_survives_reopening() {
        let directory = tempfile::tempdir().unwrap();
        for (level, format) in [(3, 1), (4, 2), (5, 2), (3, 2), (6, 3), (4, 3), (7, 4), (8, 5), (9, 6), (10, 7)] {
            open(directory.path()).unwrap().raise_format_for(|| Some(FeatureLevel(level))).unwrap();
            assert_eq!(check_format(directory.path()), Ok(Some(format)));
        }
    }

    #[test]
    fn format_is_raised_without_space_for_a_new_file() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path()).unwrap();
        std::os::unix::fs::symlink("/dev/full", directory.path().join("FORMAT.unfinished")).unwrap();
        assert_eq!(write_format(directory.path(), FORMAT), Err(StoreError::NoSpace));
        for (level, format) in [(FeatureLevel::CUTS, 2), (FeatureLevel::SESSIONS, 3), (FeatureLevel::INTEGRITY, 4)] {
            store.raise_format_for(|| Some(level)).unwrap();
            assert_eq!(check_format(directory.path()), Ok(Some(format)));
        }
    }

    #[test]
    fn format_was_reviewed_for_current_rocksdb_version() {
        let directory = tempfile::tempdir().unwrap();
        drop(open(directory.path()).unwrap());
        let options = names(directory.path()).into_iter().find(|name| name.starts_with("OPTIONS-")).unwrap();
        let options = std::fs::read_to_string(directory.path().join(options)).unwrap();
        let version = options.lines().find_map(|line| line.trim().strip_prefix("rocksdb_version=")).unwrap();
        assert_eq!(version, REVIEWED_FOR, "increment FORMAT if the last release cannot read this version's files");
    }
}
