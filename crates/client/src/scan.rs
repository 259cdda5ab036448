//! Scans, as single pages or as a stream of pages.

use crate::attempts::Certainty;
use crate::client::Client;
use crate::error::ReadError;
use crate::requests::Served;
use crate::retry::{ReplicaChoice, RetryLoop, RoutingKey};
use crate::work::{AttemptResult, NextStep, Work, unexpected_reply};
use futures::Stream;
use scatter_protocol::scan::{PageLimits, Rows, Scan};
use scatter_wire::{ClientBody, Consistency, ReadPath, ReplyBody};
use std::time::Duration;

/// Options for each page of a scan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScanOptions {
    /// The maximum number of rows per page, from 1 to [`MAX_PAGE_ROWS`](crate::MAX_PAGE_ROWS).
    pub limit: u32,
    /// If true, values are omitted.
    pub keys_only: bool,
    /// The consistency level of each page.
    pub consistency: Consistency,
    /// The timeout per page including retries, or `None` for the client's default.
    pub timeout: Option<Duration>,
}

impl Default for ScanOptions {
    fn default() -> Self {
        let limit = PageLimits::default().rows;
        Self { limit, keys_only: false, consistency: Consistency::Linearizable, timeout: None }
    }
}

/// A page of a scan. Each page is a single read from one group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PageReply {
    /// The rows. A page may be short or empty even if more pages follow.
    pub rows: Rows,
    /// The remainder of the scan, or `None` after the last page.
    pub rest: Option<Scan>,
    /// The group that served the page.
    pub served: Served,
    /// How the page was served.
    pub path: ReadPath,
    /// An upper bound on staleness: zero for linearizable reads, `None` if unknown.
    pub staleness: Option<Duration>,
}

/// A scan failed partway. The pages already returned are valid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{error}")]
pub struct ScanInterrupted {
    /// The error of the failed page.
    pub error: ReadError,
    /// The remainder of the scan, for resuming later.
    pub rest: Scan,
}

impl Client {
    /// Reads the first page of a scan.
    pub async fn page(&self, scan: &Scan, options: ScanOptions) -> Result<PageReply, ReadError> {
        let _permit = self.admit_read()?;
        let limits = PageLimits { rows: options.limit, keys_only: options.keys_only, ..PageLimits::default() };
        let work = PageWork { scan, limits, consistency: options.consistency };
        let (edge, choice, deadline) =
            (scan.edge(), ReplicaChoice::of(options.consistency), self.deadline(options.timeout));
        let retry = RetryLoop::new(&self.shared, RoutingKey::Position(&edge), choice, deadline, work);
        Ok(retry.or_member(self.member_reads).sent_by(self).run().await?)
    }

    /// Returns a stream that reads the pages of a scan on demand. The stream continues across splits, merges and leader
    /// changes, and fails only if a page cannot be read within its timeout. A key that exists throughout the scan is
    /// returned exactly once.
    ///
    /// ```no_run
    /// # async fn example(client: scatter_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use futures::TryStreamExt as _;
    /// use scatter_client::{Scan, ScanOptions};
    ///
    /// let mut pages = client.scan(Scan::prefix("users/")?, ScanOptions::default());
    /// while let Some(page) = pages.try_next().await? {
    ///     for row in page.rows.iter() {
    ///         println!("{} has {} bytes", row.key.escape_ascii(), row.bytes);
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn scan(
        &self,
        scan: Scan,
        options: ScanOptions,
    ) -> impl Stream<Item = Result<PageReply, ScanInterrupted>> + Send + Unpin + use<> {
        Box::pin(futures::stream::try_unfold((self.clone(), Some(scan)), move |(client, rest)| async move {
            let Some(rest) = rest else { return Ok(None) };
            let page = client.page(&rest, options).await.map_err(|error| ScanInterrupted { error, rest })?;
            let rest = page.rest.clone();
            Ok(Some((page, (client, rest))))
        }))
    }
}

struct PageWork<'a> {
    scan: &'a Scan,
    limits: PageLimits,
    consistency: Consistency,
}

impl Work for PageWork<'_> {
    type Output = PageReply;

    fn body(&self) -> ClientBody {
        ClientBody::Scan { scan: self.scan.clone(), limits: self.limits, consistency: self.consistency }
    }

    fn member_body(&self) -> ClientBody {
        ClientBody::MemberScan { scan: self.scan.clone(), limits: self.limits }
    }

    fn sent(&mut self) {}

    fn ended(&mut self, ended: AttemptResult) -> NextStep<PageReply> {
        match ended {
            AttemptResult::NotSent | AttemptResult::Lost | AttemptResult::Refused(_) => NextStep::Retry,
            AttemptResult::Reply(ReplyBody::Page { page, group, epoch, path, staleness_ms }) => {
                let (served, staleness) = (Served { group, epoch }, staleness_ms.map(Duration::from_millis));
                NextStep::Done(PageReply { rows: page.rows, rest: page.rest, served, path: path.path(), staleness })
            }
            AttemptResult::Reply(_) => NextStep::Failed(unexpected_reply(Certainty::NotApplied)),
        }
    }

    fn give_up(&self) -> Certainty {
        Certainty::NotApplied
    }
}
