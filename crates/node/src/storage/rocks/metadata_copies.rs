//! Keeps a copy of the blocks of each SST file whose loss could not be [confined](super::damage) to some keys.
//!
//! These blocks describe the file itself, or say which replicas and tablets exist. RocksDB never changes an SST file,
//! so writing the copy back repairs it exactly. Copies are not fsynced: the next start deletes those that a crash has
//! torn, and they are made again.

use super::table_file::{TableFile, key_span};
use crate::storage::directories;
use bytes::Bytes;
use rocksdb::LiveFile;
use scatter_core::codec::{Decode, Encode};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{ErrorKind, Result};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// The subdirectory with one copy per SST file. A copy lists offsets and their bytes, and ends with a checksum.
const DIRECTORY: &str = "metadata-copies";

fn copy_path(store: &Path, table: &str) -> PathBuf {
    store.join(DIRECTORY).join(table).with_extension("copy")
}

/// Returns the names of the SST files that have a copy.
pub(super) fn list(store: &Path) -> BTreeSet<String> {
    let files = std::fs::read_dir(store.join(DIRECTORY)).into_iter().flatten().flatten();
    files.filter_map(|file| Some(format!("{}.sst", file.file_name().to_str()?.strip_suffix(".copy")?))).collect()
}

/// Copies the metadata of an SST file, unless a copy exists.
pub(super) fn create(store: &Path, name: &str, table: &LiveFile) -> Result<()> {
    if copy_path(store, name).exists() {
        return Ok(());
    }
    let record = TableFile::open(&store.join(name), table.size as u64)?.metadata(&key_span(table))?.to_bytes();
    std::fs::create_dir_all(store.join(DIRECTORY))?;
    std::fs::write(copy_path(store, name), with_checksum(&record)).inspect_err(|_| remove(store, name))
}

/// Like [`create`], but replaces a damaged copy, and makes the copy durable.
pub(super) fn ensure(store: &Path, name: &str, table: &LiveFile) -> Result<()> {
    let path = copy_path(store, name);
    if path.try_exists()? && checked(&std::fs::read(&path)?).is_none() {
        remove(store, name);
    }
    create(store, name, table)?;
    File::open(path)?.sync_all()?;
    directories::fsync(&store.join(DIRECTORY))
}

/// Gives the store `to` the copy that the store `from` has of an SST file's metadata, if that copy is readable.
pub(super) fn duplicate(from: &Path, to: &Path, name: &str) -> Result<()> {
    let Ok(copy) = std::fs::read(copy_path(from, name)) else { return Ok(()) };
    std::fs::create_dir_all(to.join(DIRECTORY))?;
    std::fs::write(copy_path(to, name), copy)
}

pub(super) fn remove(store: &Path, name: &str) {
    drop(std::fs::remove_file(copy_path(store, name)));
}

/// Rewrites the blocks of an SST file that differ from their copy. Deletes a copy that is damaged or belongs to another
/// file.
pub(super) fn restore(store: &Path, name: &str) -> Result<()> {
    // An unreadable copy must not prevent the confinement of other damage.
    let (path, Ok(copy)) = (store.join(name), std::fs::read(copy_path(store, name))) else { return Ok(()) };
    if !path.try_exists()? {
        // RocksDB can reuse the file's number if the manifest has lost its last records.
        remove(store, name);
        return Ok(());
    }
    let blocks = checked(&copy).and_then(|record| Vec::<(u64, Bytes)>::from_all(record).ok());
    let (blocks, file) = (blocks.unwrap_or_default(), File::options().read(true).write(true).open(&path)?);
    let size = file.metadata()?.len();
    let differs = |(offset, block): &(u64, Bytes)| -> Result<bool> {
        let mut stored = vec![0; block.len()];
        file.read_exact_at(&mut stored, *offset).map(|()| stored != *block)
    };
    // The last block is the footer, whose salt is different in each file.
    let is_of_this_file = match blocks.last().filter(|(offset, footer)| offset + footer.len() as u64 == size) {
        Some(footer) => {
            !differs(footer)? || TableFile::open(&path, size).is_err_and(|it| it.kind() == ErrorKind::InvalidData)
        }
        None => false,
    };
    if !is_of_this_file {
        remove(store, name);
        return Ok(());
    }
    for part @ (offset, block) in &blocks {
        if differs(part)? {
            file.write_all_at(block, *offset)?;
            file.sync_data()?;
            tracing::error!(file = %path.display(), offset, "restored a damaged block from its copy; test the disk");
        }
    }
    Ok(())
}

/// Appends a checksum to `record`.
pub(super) fn with_checksum(record: &[u8]) -> Vec<u8> {
    [record, &crc32fast::hash(record).to_le_bytes()].concat()
}

/// Reverses [`with_checksum`]. Returns `None` if the checksum is wrong.
pub(super) fn checked(file: &[u8]) -> Option<Bytes> {
    let (record, checksum) = file.split_last_chunk()?;
    (crc32fast::hash(record).to_le_bytes() == *checksum).then(|| Bytes::copy_from_slice(record))
}
