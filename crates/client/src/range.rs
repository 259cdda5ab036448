//! Snapshots of a range of keys, and long polls for its next change.
//!
//! A [`Snapshot`] has all keys of a range at one moment, even if they belong to several groups. Its index is valid with
//! every client of the cluster. A [watch](crate::watch) is cheaper for a large or busy range, because it sends only
//! the changes.
//!
//! ```no_run
//! # async fn example(client: scatter_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let (routes, wait) = (scatter_client::Scan::prefix("routes/")?, std::time::Duration::from_secs(60));
//! let mut snapshot = client.snapshot(&routes, false, None).await?;
//! loop {
//!     if let Some(newer) = client.snapshot_when(&routes, false, snapshot.index, wait).await? {
//!         println!("there are now {} routes", newer.rows.len());
//!         snapshot = newer;
//!     }
//! }
//! # }
//! ```

mod distance;
mod reads;
mod waits;

use crate::client::Client;
use crate::shared::Shared;
use crate::watch::{WatchError, WatchFailure, WatchSpec};
use crate::{Reason, Scan, Version};
pub(crate) use reads::Reads;
use scatter_protocol::admission::Limiter;
pub use scatter_protocol::range::{MAX_SNAPSHOT_BYTES, ROW_OVERHEAD_BYTES, Snapshot};
use scatter_protocol::watch::MAX_GROUPS;
use std::sync::Arc;
use std::time::Duration;
pub(crate) use waits::Waits;

const TIMED_OUT: RangeError = RangeError::Failed { reason: Reason::Deadline };

/// The reason why a snapshot or a long poll on a range has failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RangeError {
    /// The range is empty or reversed.
    #[error("the range of a snapshot must not be empty or reversed")]
    Invalid,
    /// The rows exceed [`MAX_SNAPSHOT_BYTES`].
    #[error("the range is too large for a snapshot, which may have {limit} bytes; read a smaller range, or scan it")]
    TooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    /// The range spans too many groups.
    #[error("the range is too large for a snapshot, which may span {MAX_GROUPS} groups; read a smaller range")]
    TooManyGroups,
    /// Until the timeout, a transaction kept a key locked, or the range kept changing and could not be paused. A client
    /// that is far from the nodes never pauses a range.
    #[error(
        "writes or transactions prevented a snapshot until the timeout; retry, read the range without one, or use a \
         gateway near the nodes, because a distant reader cannot pause writes"
    )]
    Contended,
    /// The cluster has nodes of a release without snapshots.
    #[error("snapshots are unavailable until all nodes run a release that supports them")]
    Unsupported,
    /// A request was rejected, or got no reply in time.
    #[error("the range could not be read: {reason}")]
    Failed {
        /// The cause of the failure.
        reason: Reason,
    },
}

impl From<WatchFailure> for RangeError {
    fn from(failure: WatchFailure) -> Self {
        match failure {
            WatchFailure::Invalid(WatchError::TooLarge) => Self::TooManyGroups,
            WatchFailure::Invalid(WatchError::Range | WatchError::Cursor) => Self::Invalid,
            WatchFailure::Unsupported => Self::Unsupported,
            WatchFailure::TooMany { .. } => Self::Failed { reason: Reason::overloaded(Limiter::Watches) },
            WatchFailure::Rejected { reason } => Self::Failed { reason },
        }
    }
}

impl Client {
    /// Reads all keys of a range as of one moment during the call. Concurrent calls for one range share their requests.
    /// `timeout` defaults to [`ClientConfig::timeout`](crate::ClientConfig::timeout).
    pub async fn snapshot(
        &self,
        scan: &Scan,
        keys_only: bool,
        timeout: Option<Duration>,
    ) -> Result<Arc<Snapshot>, RangeError> {
        self.read_range(spec(scan, keys_only)?, true, timeout).await
    }

    /// Returns an index without reading any keys. Every change that a *later* linearizable read of the range misses has
    /// a higher version. Unlike a snapshot, the index is available for a range of any size and write rate.
    pub async fn range_index(&self, scan: &Scan, timeout: Option<Duration>) -> Result<Version, RangeError> {
        Ok(self.read_range(spec(scan, true)?, false, timeout).await?.index)
    }

    /// Waits for a write or delete in the range after `index`. Returns false if none has been seen within `wait`.
    ///
    /// The result is also true if the nodes cannot tell, because the index is too old or lies in the future. A change
    /// that was acknowledged before the call is always reported. That check can outlast a short `wait`, up to
    /// [`ClientConfig::timeout`](crate::ClientConfig::timeout).
    pub async fn range_changed(&self, scan: &Scan, index: Version, wait: Duration) -> Result<bool, RangeError> {
        let _permit = self.shared.waiting.admit().ok_or_else(|| self.shared.shed_range())?;
        self.shared.awaited_range(spec(scan, true)?)?.wait(index, wait).await
    }

    /// Takes a snapshot as soon as [`Self::range_changed`] is true. After `None`, `index` is still valid.
    pub async fn snapshot_when(
        &self,
        scan: &Scan,
        keys_only: bool,
        index: Version,
        wait: Duration,
    ) -> Result<Option<Arc<Snapshot>>, RangeError> {
        if !self.range_changed(scan, index, wait).await? {
            return Ok(None);
        }
        self.snapshot(scan, keys_only, None).await.map(Some)
    }
}

impl Shared {
    fn shed_range(&self) -> RangeError {
        self.metrics.shed.add();
        RangeError::Failed { reason: Reason::overloaded(Limiter::Snapshots) }
    }
}

fn spec(scan: &Scan, keys_only: bool) -> Result<WatchSpec, RangeError> {
    WatchSpec::new(scan.clone(), keys_only).map_err(|_| RangeError::Invalid)
}
