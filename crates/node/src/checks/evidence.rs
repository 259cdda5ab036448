//! Saves the records of a quarantined replica as text, before a snapshot replaces them.

use super::{Reader, SLICE_BYTES};
use crate::storage::rocks::scrubbing;
use std::fs::{self, File};
use std::io::{Error, ErrorKind, Result, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// The name of the directory, within the data directory.
pub(super) const DIRECTORY: &str = "evidence";
/// The number of files that a node keeps.
const MAX_FILES: usize = 4;
/// A file ends after this size.
const MAX_FILE_BYTES: usize = 256 << 20;
/// After this size, a file has only a checksum of each value, so that more keys fit.
const MAX_BYTES_WITH_VALUES: usize = 64 << 20;

/// Writes the verdict, one line per record, and `end`. Returns the file's path.
pub(super) fn save(
    directory: &Path,
    verdict: &str,
    mut reader: Reader,
    has_space: impl Fn() -> bool,
) -> Result<PathBuf> {
    fs::create_dir_all(directory)?;
    let dated = |entry: fs::DirEntry| Some((entry.metadata().ok()?.modified().ok()?, entry.path()));
    let mut older: Vec<_> = fs::read_dir(directory)?.flatten().filter_map(dated).collect();
    older.retain(|(_, path)| path.extension().is_some_and(|extension| extension == "records"));
    older.sort();
    // The oldest file shows the first damage.
    older.iter().skip(1).rev().skip(MAX_FILES - 2).try_for_each(|(_, path)| fs::remove_file(path))?;

    let (group, slot) = reader.id();
    let path = directory.join(format!("{group}-{}.records", slot.0));
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
    writeln!(file, "{verdict}")?;
    let mut bytes = 0;
    while reader.report().is_none() {
        if !has_space() {
            return Err(ErrorKind::StorageFull.into());
        }
        if bytes > MAX_FILE_BYTES {
            return Err(ErrorKind::FileTooLarge.into());
        }
        let mut text = String::new();
        let mut add = |kind: &str, key: &[u8], value: &[u8]| {
            let value = if bytes < MAX_BYTES_WITH_VALUES {
                value.escape_ascii().to_string()
            } else {
                format!("crc32:{:08x}", crc32fast::hash(value))
            };
            text += &format!("{kind}\t{}\t{value}\n", key.escape_ascii());
        };
        let read = scrubbing(|| reader.read(SLICE_BYTES, &mut add));
        bytes += text.len();
        file.write_all(text.as_bytes())?;
        // One large fsync at the end would delay those of the log.
        file.sync_data()?;
        read.map_err(Error::other)?;
    }
    writeln!(file, "end")?;
    file.sync_all()?;
    File::open(directory)?.sync_all().map(|()| path)
}
