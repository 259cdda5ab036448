//! Lists folders: the keys that share a prefix up to a delimiter appear as that prefix, and are skipped.

use crate::backend::ScanReply;
use bytes::Bytes;
use scatter_protocol::scan::{MAX_PAGE_BYTES, RowsBuilder, Scan};
use std::time::Instant;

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

/// The keys and folders directly below a prefix.
pub(crate) struct Listing {
    /// The length of the prefix.
    pub(crate) depth: usize,
    /// The maximum number of keys and folders together.
    pub(crate) limit: u32,
    pub(crate) keys_only: bool,
    pub(crate) deadline: Instant,
}

impl Listing {
    /// Builds one page from calls of `read`, which takes a scan and a limit. Returns the keys and the folders.
    pub(crate) async fn page<E, F: Future<Output = Result<ScanReply, E>>>(
        &self,
        mut scan: Scan,
        read: impl Fn(Scan, u32) -> F,
    ) -> Result<(ScanReply, Vec<Bytes>), E> {
        // A short page is better than a timeout.
        let last_start = self.deadline - self.deadline.saturating_duration_since(Instant::now()) / 2;
        let (mut rows, mut folders) = (RowsBuilder::new(self.keys_only), Vec::<Bytes>::new());
        let (mut room, mut batch, mut bytes, mut reads, mut staleness) = (self.limit, MIN_READ_ROWS, 0, 0, None);
        loop {
            let (page, room_before) = (read(scan.clone(), batch.min(room)).await?, room);
            let mut last_folder = None;
            for (row, attributes) in page.rows.with_attributes() {
                let folder = folder_of(row.key, self.depth, b"/");
                if folder.is_some() && folder == last_folder {
                    continue;
                }
                bytes += folder.map_or(row.key.len() + row.value.map_or(0, <[u8]>::len), <[u8]>::len);
                match folder {
                    Some(folder) => folders.push(Bytes::copy_from_slice(folder)),
                    None => rows.push_row(row, &attributes),
                }
                (last_folder, room) = (folder, room.saturating_sub(1));
            }
            let rest = match last_folder {
                Some(folder) => page.rest.and_then(|rest| skip_folder(rest, folder)),
                None => page.rest,
            };
            (batch, reads) = (MIN_READ_ROWS.max(4 * (room_before - room)), reads + 1);
            staleness = staleness.max(page.staleness);
            let is_full = room == 0 || bytes >= MAX_PAGE_BYTES as usize || reads == MAX_READS;
            match rest {
                Some(rest) if !is_full && rest != scan && Instant::now() < last_start => scan = rest,
                rest => return Ok((ScanReply { rows: rows.finish(), rest, staleness, ..page }, folders)),
            }
        }
    }
}
