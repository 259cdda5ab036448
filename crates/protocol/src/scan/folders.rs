//! Lists folders: the keys that share a prefix up to a delimiter appear as that prefix, and are skipped.

use super::{MAX_PAGE_BYTES, Rows, RowsBuilder, Scan, ScanError};
use crate::ring::Key;
use bytes::Bytes;

/// The maximum number of reads for one page. Each large folder takes one read.
const MAX_READS: usize = 256;

/// The number of rows that a read asks for after a large folder. Reads grow while their rows are not skipped.
const MIN_READ_ROWS: u32 = 16;

/// Returns `key` up to the first `delimiter` after its first `depth` bytes, or `None` if there is no such delimiter.
#[must_use]
pub fn folder_of<'a>(key: &'a [u8], depth: usize, delimiter: &[u8]) -> Option<&'a [u8]> {
    let at = (depth..=key.len()).find(|at| key[*at..].starts_with(delimiter))?;
    Some(&key[..at + delimiter.len()])
}

/// Returns the part of `rest` after `folder`, or `None` if nothing remains. `folder` must contain a slash.
#[must_use]
pub fn skip_folder(rest: Scan, folder: &[u8]) -> Option<Scan> {
    let Ok((start, Some(end))) = Scan::prefix(folder.to_vec()).map(|folder| folder.span()) else { return Some(rest) };
    let at = if rest.is_reverse() { start.min(rest.frontier()) } else { end.max(rest.frontier()) };
    Some(rest.cut_at(at)).filter(|rest| !rest.is_empty())
}

impl Scan {
    /// Creates the scan for a listing of the keys and folders below `prefix` whose names are not before `start`. A
    /// folder that contains `start` comes before it.
    pub fn listing_from(prefix: Bytes, start: Bytes) -> Result<Self, ScanError> {
        if !start.starts_with(&prefix) {
            return Err(ScanError::Start);
        }
        let (depth, start) = (prefix.len(), Key::new(start).map_err(|_| ScanError::TooLong)?);
        let scan = Self::prefix(prefix)?.cut_at(start.position());
        let enclosing = folder_of(start.bytes(), depth, b"/").filter(|folder| folder.len() < start.bytes().len());
        Ok(enclosing.and_then(|folder| skip_folder(scan.clone(), folder)).unwrap_or(scan))
    }
}

/// Builds one page of keys and folders from consecutive reads of a scan.
#[derive(Debug)]
pub struct ListingBuilder {
    depth: usize,
    rows: RowsBuilder,
    folders: Vec<Bytes>,
    /// The number of keys and folders that still fit.
    room: u32,
    batch: u32,
    bytes: usize,
    reads: usize,
}

impl ListingBuilder {
    /// Starts a page of at most `limit` keys and folders below a prefix of `depth` bytes.
    #[must_use]
    pub fn new(depth: usize, limit: u32, keys_only: bool) -> Self {
        let rows = RowsBuilder::new(keys_only);
        Self { depth, rows, folders: Vec::new(), room: limit, batch: MIN_READ_ROWS, bytes: 0, reads: 0 }
    }

    /// Returns the number of rows that the next read should ask for.
    #[must_use]
    pub fn read_limit(&self) -> u32 {
        self.batch.min(self.room)
    }

    /// Adds the result of a read. Returns its `rest` without the remaining keys of the last folder.
    pub fn push(&mut self, rows: &Rows, rest: Option<Scan>) -> Option<Scan> {
        let (mut last_folder, room_before) = (None, self.room);
        for (row, attributes) in rows.with_attributes() {
            let folder = folder_of(row.key, self.depth, b"/");
            if folder.is_some() && folder == last_folder {
                continue;
            }
            self.bytes += folder.map_or(row.key.len() + row.value.map_or(0, <[u8]>::len), <[u8]>::len);
            match folder {
                Some(folder) => self.folders.push(Bytes::copy_from_slice(folder)),
                None => self.rows.push_row(row, &attributes),
            }
            (last_folder, self.room) = (folder, self.room.saturating_sub(1));
        }
        (self.batch, self.reads) = (MIN_READ_ROWS.max(4 * (room_before - self.room)), self.reads + 1);
        match last_folder {
            Some(folder) => rest.and_then(|rest| skip_folder(rest, folder)),
            None => rest,
        }
    }

    /// Returns true if the page takes no further read.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.room == 0 || self.bytes >= MAX_PAGE_BYTES as usize || self.reads == MAX_READS
    }

    /// Returns the keys and the folders.
    #[must_use]
    pub fn finish(self) -> (Rows, Vec<Bytes>) {
        (self.rows.finish(), self.folders)
    }
}
