//! Opens the store of a stopped node without changing any file.
//!
//! RocksDB cannot read past a damaged block, and [confining](super::damage) the block rewrites its file. All SST files
//! are therefore verified first. If any is damaged, a temporary directory gets repaired copies of the damaged files and
//! symbolic links to the others, and RocksDB opens that directory instead.

use super::damage::Damage;
use super::table_file::{TableFile, key_span};
use super::{RocksSettings, check_format, corruption, metadata_copies, opening, range, store_error};
use crate::storage::bad_pages::{BadPages, is_io_error};
use bytes::Bytes;
use rocksdb::{DB, LiveFile, Options};
use scatter_core::group::StoreSpan;
use scatter_core::store::overlay::Overlay;
use scatter_core::store::{Read, StoreError, Visit};
use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use tempfile::TempDir;

/// Opens the store in `path`, and keeps all writes in memory. The caller must hold the lock of the node's log. Repaired
/// copies of damaged files are kept in a subdirectory of `scratch` until the store is dropped.
pub fn open_read_only(path: &Path, scratch: &Path) -> Result<Overlay, StoreError> {
    check_format(path)?;
    corruption::check(path)?;
    let mut lost = BTreeSet::from_iter(Damage::load(path)?.spans());
    let tables = opening::list_tables(path, false).map_err(store_error)?;
    let damaged = Vec::from_iter(tables.into_iter().filter(|table| verify(path, table).is_err()));
    let mut mirror = None;
    if let Some(first) = damaged.first() {
        let (directory, spans) = repair_copies(path, &damaged, scratch).map_err(|error| {
            let (file, scratch) = (path.join(name(first)), scratch.display());
            StoreError::Failed(format!("cannot verify {}, or repair a copy in {scratch}: {error}", file.display()))
        })?;
        lost.extend(spans);
        mirror = Some(directory);
    }
    let mut options = Options::default();
    options.set_max_open_files(RocksSettings::default().max_open_files);
    options.set_skip_stats_update_on_db_open(true);
    let db = DB::open_for_read_only(&options, mirror.as_ref().map_or(path, TempDir::path), false);
    Ok(Overlay::new(Tables { db: db.map_err(store_error)?, _mirror: mirror }, lost.into_iter().collect()))
}

fn name(table: &LiveFile) -> &str {
    table.name.trim_start_matches('/')
}

/// Fails unless all pages of a file are readable, and all blocks that RocksDB needs have their checksums.
fn verify(store: &Path, table: &LiveFile) -> io::Result<()> {
    let mut file = File::open(store.join(name(table)))?;
    io::copy(&mut file, &mut io::sink())?;
    let damaged = TableFile::new(file, table.size as u64)?.damaged_blocks(&key_span(table))?;
    if damaged.is_empty() { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
}

/// Returns a store directory in which the `damaged` files are repaired, and the spans that were lost with them.
fn repair_copies(store: &Path, damaged: &[LiveFile], scratch: &Path) -> io::Result<(TempDir, Vec<StoreSpan>)> {
    let private = Permissions::from_mode(0o700);
    let mirror = tempfile::Builder::new().prefix("scatter-salvage-").permissions(private).tempdir_in(scratch)?;
    let damage = Damage::load(mirror.path()).map_err(io::Error::other)?;
    // A file that cannot be repaired gets a link too. Only the reads that need it then fail.
    for table in damaged {
        let copy = mirror.path().join(name(table));
        match read_around_bad_pages(&store.join(name(table))) {
            Err(error) if is_io_error(&error) => continue,
            bytes => fs::write(&copy, bytes?)?,
        }
        metadata_copies::duplicate(store, mirror.path(), name(table))?;
        match damage.confine(name(table), damaged) {
            Err(StoreError::Corrupt(_)) => fs::remove_file(copy)?,
            confined => drop(confined.map_err(io::Error::other)?),
        }
    }
    // The links are created last, so that no repair can write through one.
    for file in fs::read_dir(store.canonicalize()?)? {
        let file = file?;
        let (name, link) = (file.file_name().to_string_lossy().into_owned(), mirror.path().join(file.file_name()));
        if (name == "CURRENT" || name.starts_with("MANIFEST-") || name.ends_with(".sst")) && !link.exists() {
            symlink(file.path(), link)?;
        }
    }
    Ok((mirror, damage.spans()))
}

/// Returns the contents of a file, with zeros for its bad pages.
fn read_around_bad_pages(path: &Path) -> io::Result<Vec<u8>> {
    match fs::read(path) {
        Err(error) if is_io_error(&error) => {
            let mut bytes = vec![0; path.metadata()?.len() as usize];
            BadPages::read(path, &mut bytes).map(|_| bytes)
        }
        result => result,
    }
}

/// A read-only database. The overlay above it guards the lost spans.
struct Tables {
    db: DB,
    _mirror: Option<TempDir>,
}

impl Read for Tables {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.db.get(key).map_err(store_error)?.map(Bytes::from))
    }

    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> Visit) -> Result<(), StoreError> {
        let mut pairs = self.db.raw_iterator_opt(range(start, end));
        pairs.seek_to_first();
        while pairs.item().is_some_and(|(key, value)| visit(key, value) == Visit::Continue) {
            pairs.next();
        }
        pairs.status().map_err(store_error)
    }
}
