//! Lists the keys and folders directly below a prefix.

use crate::client::Client;
use crate::error::ReadError;
use crate::scan::ScanOptions;
use bytes::Bytes;
use scatter_protocol::scan::{ListingBuilder, MAX_PAGE_ROWS, Rows, Scan};
use tokio::time::Instant;

/// A page of keys and folders. It consists of several reads, and may be short or empty even if more pages follow.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct FolderPage {
    /// The keys without a further slash after the prefix.
    pub rows: Rows,
    /// The other keys, up to and including that slash. Each folder appears once.
    pub folders: Vec<Bytes>,
    /// The remainder of the scan, or `None` after the last page.
    pub rest: Option<Scan>,
}

impl Client {
    /// Reads the first page of the keys and folders below `prefix`. Both count towards the limit. `scan` is
    /// [`Scan::prefix`] or [`Scan::listing_from`] of that prefix, in either direction, or the `rest` of a page.
    pub async fn folder_page(&self, prefix: &[u8], scan: &Scan, options: ScanOptions) -> Result<FolderPage, ReadError> {
        let (mut scan, deadline) = (scan.clone(), self.deadline(options.timeout));
        // A short page is better than a timeout.
        let last_start = deadline - (deadline - Instant::now()) / 2;
        let mut builder = ListingBuilder::new(prefix.len(), options.limit.clamp(1, MAX_PAGE_ROWS), options.keys_only);
        loop {
            let (limit, timeout) = (builder.read_limit(), Some(deadline - Instant::now()));
            let page = self.page(&scan, ScanOptions { limit, timeout, ..options }).await?;
            match builder.push(&page.rows, page.rest) {
                Some(rest) if !builder.is_full() && rest != scan && Instant::now() < last_start => scan = rest,
                rest => {
                    let (rows, folders) = builder.finish();
                    return Ok(FolderPage { rows, folders, rest });
                }
            }
        }
    }
}
