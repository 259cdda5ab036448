//! Scans: one page, or a stream of them.

use crate::attempts::Certainty;
use crate::client::Client;
use crate::drive::{Aim, Drive, Ended, Place, Verdict, Work};
use crate::error::ReadError;
use crate::requests::{Served, odd_reply};
use futures::Stream;
use scatter_core::scan::{PageLimits, Rows, Scan};
use scatter_wire::{ClientBody, Consistency, ReadPath, ReplyBody};
use std::time::Duration;

/// How each page of a scan is read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScanOptions {
    /// The most rows of a page, from 1 to [`MAX_PAGE_ROWS`](crate::MAX_PAGE_ROWS).
    pub limit: u32,
    /// Leaves values out.
    pub keys_only: bool,
    /// How fresh a page must be.
    pub consistency: Consistency,
    /// How long a page may take, retries included; `None` for the client's own limit.
    pub timeout: Option<Duration>,
}

impl Default for ScanOptions {
    fn default() -> Self {
        let limit = PageLimits::default().rows;
        Self { limit, keys_only: false, consistency: Consistency::Linearizable, timeout: None }
    }
}

/// A page that was served: one read of one group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PageReply {
    /// The keys. There may be fewer than the limit, or none, though more follow.
    pub rows: Rows,
    /// The scan to go on with; `None` at the end.
    pub rest: Option<Scan>,
    /// Who served it.
    pub served: Served,
    /// How.
    pub path: ReadPath,
    /// How old it may be at most: zero for linearizable reads, `None` if the replica cannot tell.
    pub staleness: Option<Duration>,
}

/// A stream of pages broke off. Those before are right.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{error}")]
pub struct ScanInterrupted {
    /// Why.
    pub error: ReadError,
    /// The scan to go on with later.
    pub rest: Scan,
}

impl Client {
    /// Reads the first page of a scan.
    pub async fn page(&self, scan: &Scan, options: ScanOptions) -> Result<PageReply, ReadError> {
        let _admitted = self.admit_read()?;
        let limits = PageLimits { rows: options.limit, keys_only: options.keys_only, ..PageLimits::default() };
        let work = PageWork { scan, limits, consistency: options.consistency };
        let (edge, aim, deadline) = (scan.edge(), Aim::of(options.consistency), self.deadline(options.timeout));
        let drive = Drive::new(&self.shared, Place::Position(&edge), aim, deadline, work);
        Ok(drive.or_member(self.member_reads).traced(self.trace.as_ref()).run().await?)
    }

    /// All pages of a scan, each read when it is asked for. The stream goes on through splits, merges and changes of leaders, and ends
    /// with an error only if a page is not to be had within its timeout. A key that is there all the while comes exactly once.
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

    fn ended(&mut self, ended: Ended) -> Verdict<PageReply> {
        match ended {
            Ended::NotSent | Ended::Lost | Ended::Refused(_) => Verdict::Again,
            Ended::Reply(ReplyBody::Page { page, group, epoch, path, staleness_ms }) => {
                let (served, staleness) = (Served { group, epoch }, staleness_ms.map(Duration::from_millis));
                Verdict::Done(PageReply { rows: page.rows, rest: page.rest, served, path: path.path(), staleness })
            }
            Ended::Reply(_) => Verdict::Failed(odd_reply(Certainty::NotApplied)),
        }
    }

    fn give_up(&self) -> Certainty {
        Certainty::NotApplied
    }
}
