//! Reads a page of keys and folders from a backend.

use crate::backend::ScanReply;
use bytes::Bytes;
use scatter_protocol::scan::{ListingBuilder, Scan};
use std::time::Instant;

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
        let (mut builder, mut staleness) = (ListingBuilder::new(self.depth, self.limit, self.keys_only), None);
        loop {
            let page = read(scan.clone(), builder.read_limit()).await?;
            staleness = staleness.max(page.staleness);
            match builder.push(&page.rows, page.rest) {
                Some(rest) if !builder.is_full() && rest != scan && Instant::now() < last_start => scan = rest,
                rest => {
                    let (rows, folders) = builder.finish();
                    return Ok((ScanReply { rows, rest, staleness, ..page }, folders));
                }
            }
        }
    }
}
