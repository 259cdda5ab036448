//! Paged snapshots: takes a range cut, reads and renews it, and frees it.

use super::CutError;
use super::driver::CLEANUP_TIMEOUT;
use crate::client::Client;
use crate::error::Reason;
use crate::scan::ScanOptions;
use futures::Stream;
use scatter_protocol::cut::{CutAction, CutCursor, CutId, CutScope, RANGE_RENEWAL, RANGE_TTL};
use scatter_protocol::scan::{PageLimits, Rows, Scan};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// The limit for the pause of writes, unless distant nodes need a longer one.
const HOLD: Duration = Duration::from_millis(250);

impl Client {
    /// Returns a stream of pages that together have all keys of `scan` at one moment, whatever their number. The moment
    /// lies between the first poll and the first page. A page may be empty.
    ///
    /// The scan must not be reversed, and is linearizable whatever `options.consistency` says. Writes to the range may
    /// pause for about one commit. If the stream is not polled for four minutes, it can fail with [`CutError::Lost`].
    /// At the limit on open snapshots, 30 s can suffice. The snapshot is freed when the stream ends or is dropped.
    ///
    /// ```no_run
    /// # async fn example(client: scatter_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use futures::TryStreamExt as _;
    /// use scatter_client::{Scan, ScanOptions};
    ///
    /// let mut pages = client.scan_snapshot(Scan::prefix("users/")?, ScanOptions::default());
    /// while let Some(rows) = pages.try_next().await? {
    ///     println!("{} keys", rows.len());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn scan_snapshot(
        &self,
        scan: Scan,
        options: ScanOptions,
    ) -> impl Stream<Item = Result<Rows, CutError>> + Send + Unpin + use<> {
        let scope = CutScope { account: self.shared.cuts.account, user: 0, scan };
        let reader = Reader {
            client: self.clone(),
            scope,
            options,
            id: None,
            cursors: VecDeque::new(),
            renewed: Instant::now(),
        };
        Box::pin(futures::stream::try_unfold(reader, Reader::next))
    }
}

struct Reader {
    client: Client,
    scope: CutScope,
    options: ScanOptions,
    /// The cut, from when it is taken until it is freed.
    id: Option<CutId>,
    /// The cursors of the unfinished parts, in order.
    cursors: VecDeque<CutCursor>,
    renewed: Instant,
}

impl Reader {
    async fn next(mut self) -> Result<Option<(Rows, Self)>, CutError> {
        let ScanOptions { limit, keys_only, timeout, .. } = self.options;
        if self.id.is_none() {
            self.take().await?;
        }
        let Some(cursor) = self.cursors.pop_front() else {
            // The caller may stop its runtime next, so a task in the background would not free the cut.
            if let Some(free) = self.free() {
                free.await;
            }
            return Ok(None);
        };
        if self.renewed.elapsed() >= RANGE_RENEWAL {
            self.renewed = Instant::now();
            let renew = CutAction::Renew { id: cursor.id, ttl_ms: RANGE_TTL.as_millis() as u32 };
            // The TTL outlasts a few failed renewals, and the page reports a lost cut.
            drop(self.client.sweep(renew.within(Some(&self.scope)), timeout).await);
        }
        let limits = PageLimits { rows: limit, keys_only, ..PageLimits::default() };
        let page = self.client.cut_page(Some(&self.scope), &cursor, limits, timeout).await?;
        if let Some(next) = cursor.after(&page) {
            self.cursors.push_front(next);
        }
        Ok(Some((page.rows, self)))
    }

    async fn take(&mut self) -> Result<(), CutError> {
        if self.scope.scan.is_reverse() {
            return Err(CutError::Other(Reason::Malformed("a snapshot cannot be read in reverse".into())));
        }
        let hold = self.client.timeout_for_all_nodes(HOLD);
        let cut = self.client.take_range_cut(&self.scope, hold, RANGE_TTL, self.options.timeout).await?;
        (self.id, self.renewed) = (Some(cut.id), Instant::now());
        self.cursors.extend(cut.parts.into_iter().map(|part| part.cursor));
        Ok(())
    }

    /// Returns the work that frees the cut, if there is one. If that work fails, the cut expires.
    fn free(&mut self) -> Option<impl Future<Output = ()> + Send + use<>> {
        let (client, free) = (self.client.clone(), CutAction::Free { id: self.id.take()? }.within(Some(&self.scope)));
        Some(async move { drop(client.sweep(free, Some(CLEANUP_TIMEOUT)).await) })
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        if let (Some(free), Ok(runtime)) = (self.free(), Handle::try_current()) {
            runtime.spawn(free);
        }
    }
}
