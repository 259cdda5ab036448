//! Deletes a range, with one transaction for each page of a scan.

use super::{InvalidTransaction, MAX_STEPS, Op, OpReply, Txn, TxnError};
use crate::client::Client;
use crate::error::Reason;
use crate::scan::ScanOptions;
use scatter_protocol::ring::Key;
use scatter_protocol::scan::Scan;

impl Client {
    /// Deletes the keys of a range in one partition, such as a prefix with a slash, and returns their number.
    ///
    /// This is not atomic: a key that is written meanwhile may remain, and a failure after the first deletion is
    /// [`TxnError::Unknown`]. Each page has the client's timeout.
    pub async fn delete_range(&self, range: &Scan) -> Result<usize, TxnError> {
        range.bounds().ok_or(InvalidTransaction::RangeOutsidePartition)?;
        let (mut rest, mut deleted) = (Some(range.clone()), 0);
        while let Some(scan) = rest {
            rest = self.delete_page(&scan, &mut deleted).await.map_err(|error| match error {
                TxnError::Unknown { .. } => error,
                _ if deleted == 0 => error,
                TxnError::NotApplied { reason } => TxnError::Unknown { reason },
                _ => TxnError::Unknown { reason: Reason::Unavailable(error.to_string()) },
            })?;
        }
        Ok(deleted)
    }

    /// Deletes the first page of `scan`, adds to `deleted`, and returns the remainder of the scan.
    async fn delete_page(&self, scan: &Scan, deleted: &mut usize) -> Result<Option<Scan>, TxnError> {
        let options = ScanOptions { limit: MAX_STEPS as u32, keys_only: true, ..ScanOptions::default() };
        let page = self.page(scan, options).await.map_err(|error| TxnError::NotApplied { reason: error.reason })?;
        let keys: Vec<Key> = page.rows.iter().flat_map(|row| Key::new(row.key.to_vec())).collect();
        if !keys.is_empty() {
            let txn = Txn::new().then(keys.iter().map(Op::delete));
            let results = self.commit(txn).await?.results;
            *deleted += results.iter().filter(|result| **result == OpReply::Delete { existed: true }).count();
        }
        Ok(page.rest)
    }
}
