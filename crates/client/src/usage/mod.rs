//! The size of a prefix, and the largest partitions of the cluster. Neither request returns keys or values.
//!
//! ```no_run
//! # async fn example(client: scatter_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let usage = client.usage(b"search/", None).await?;
//! println!("{} keys, {} bytes", usage.keys, usage.bytes);
//! # Ok(())
//! # }
//! ```

mod calls;
mod coverage;

use crate::client::Client;
use crate::error::{ReadError, Reason};
use crate::limits::backoff;
use bytes::Bytes;
use scatter_protocol::ring::{KeyRange, Position};
pub use scatter_protocol::usage::PartitionUsage;
use scatter_protocol::usage::{
    GroupPartitions, GroupUsage, MAX_LISTED, MAX_NAME_BYTES, PartitionQuery, Prefix, Purpose, RecordQuery, Totals,
    UsageQuery, sum, top,
};
use scatter_wire::{ClientBody, ReplyBody};
use std::time::Duration;
use tokio::time::Instant;

/// The size of a prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Usage {
    /// The number of keys.
    pub keys: u64,
    /// The size of the keys, values and metadata in bytes, for one replica and without compression.
    pub bytes: u64,
    /// False while a group is recounting its share after a split or merge.
    pub is_exact: bool,
}

/// The reason why a measurement failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UsageError {
    /// An argument is invalid.
    #[error("{message}")]
    #[non_exhaustive]
    Invalid {
        /// The rule that the argument breaks.
        message: String,
    },
    /// The timeout passed during the first count of a group's data. The count continues, so a retry can succeed.
    #[error("a node is still counting; try again later")]
    #[non_exhaustive]
    Counting,
    /// A group did not answer.
    #[error("{reason}")]
    #[non_exhaustive]
    Failed {
        /// The cause, according to the last attempt.
        reason: Reason,
    },
}

impl From<ReadError> for UsageError {
    fn from(ReadError { reason }: ReadError) -> Self {
        Self::Failed { reason }
    }
}

impl Client {
    /// Measures the keys that begin with `prefix`, which must end with a slash and may have up to 32 slashes. Each
    /// group's share includes the writes that were acknowledged 250 ms before the call.
    ///
    /// The first call makes up to two groups count their share. They then keep it current, so later calls are cheap.
    pub async fn usage(&self, prefix: &[u8], timeout: Option<Duration>) -> Result<Usage, UsageError> {
        let _permit = self.admit_read()?;
        self.measure(prefix, Purpose::Report, timeout).await
    }

    /// Like [`Self::usage`], for a server that measures a configured prefix repeatedly. All voters keep the counts, and
    /// overload does not shed the call, so the caller must limit its concurrency. Nodes treat the call like
    /// [`Self::usage`] unless the certificate has `status`, or permission to read all keys.
    pub async fn usage_for_quota(&self, prefix: &[u8], timeout: Option<Duration>) -> Result<Usage, UsageError> {
        self.measure(prefix, Purpose::Quota, timeout).await
    }

    async fn measure(&self, prefix: &[u8], purpose: Purpose, timeout: Option<Duration>) -> Result<Usage, UsageError> {
        let prefix = Prefix::new(prefix).map_err(|error| UsageError::Invalid { message: error.to_string() })?;
        let deadline = self.deadline(timeout);
        let ask = |at| self.share_of_prefix(UsageQuery { prefix: prefix.clone(), at, purpose }, deadline);
        let (Totals { keys, bytes }, is_exact) = sum(&self.ask_all(&prefix.span(), deadline, ask).await?);
        Ok(Usage { keys, bytes, is_exact })
    }

    async fn share_of_prefix(
        &self,
        query: UsageQuery,
        deadline: Instant,
    ) -> Result<(KeyRange, GroupUsage), UsageError> {
        let mut polls = 0;
        loop {
            let body = ClientBody::Usage { query: Box::new(query.clone()) };
            let ReplyBody::Usage { usage } = self.ask_leader_at(&query.at, body, deadline).await? else {
                return Err(calls::unexpected());
            };
            if usage.needs_standby {
                self.prepare_standbys(&query);
            }
            if usage.is_known() {
                return Ok((usage.range.clone(), *usage));
            }
            pause(&mut polls, deadline).await?;
        }
    }

    /// Returns the `limit` largest and the `limit` fastest-growing partitions in one list, the largest first. `limit`
    /// is 1 to 2,000. Only partitions whose names begin with `starts_with` are considered, and only keys with a
    /// slash.
    ///
    /// The numbers are approximate. Nodes reuse a count for at least a second, and an expensive one for up to five
    /// minutes. The certificate needs `status`, or permission to read all keys.
    pub async fn largest_partitions(
        &self,
        starts_with: &[u8],
        limit: u32,
        timeout: Option<Duration>,
    ) -> Result<Vec<PartitionUsage>, UsageError> {
        if starts_with.len() > MAX_NAME_BYTES {
            let message = format!("the start of a name may have at most {MAX_NAME_BYTES} bytes");
            return Err(UsageError::Invalid { message });
        }
        let _permit = self.admit_read()?;
        let (starts_with, limit) = (Bytes::copy_from_slice(starts_with), limit.clamp(1, MAX_LISTED));
        let deadline = self.deadline(timeout);
        let ask =
            |at| self.partitions_of_group(PartitionQuery { at, starts_with: starts_with.clone(), limit }, deadline);
        Ok(top(self.ask_all(&KeyRange::whole(), deadline, ask).await?.concat(), limit))
    }

    async fn partitions_of_group(
        &self,
        query: PartitionQuery,
        deadline: Instant,
    ) -> Result<(KeyRange, Vec<PartitionUsage>), UsageError> {
        let mut polls = 0;
        loop {
            let body = ClientBody::Partitions { query: Box::new(query.clone()) };
            let ReplyBody::Partitions { partitions } = self.ask_leader_at(&query.at, body, deadline).await? else {
                return Err(calls::unexpected());
            };
            if let GroupPartitions { range, partitions: Some(partitions) } = *partitions {
                return Ok((range, partitions));
            }
            pause(&mut polls, deadline).await?;
        }
    }

    /// Returns true if a retry of a write would get a recorded outcome, instead of being executed. The read is
    /// linearizable. This method is for gateways, and is not part of the stable interface.
    #[doc(hidden)]
    pub async fn is_recorded(&self, query: RecordQuery, timeout: Option<Duration>) -> Result<bool, UsageError> {
        let _permit = self.admit_read()?;
        let deadline = self.deadline(timeout);
        let mut reply = self.find_record(Box::new(query), deadline).await?;
        // Two reads are still linearizable: an outcome that the second misses was also absent at the first.
        if let ReplyBody::RecordMoved { query } = reply {
            reply = self.find_record(query, deadline).await?;
        }
        match reply {
            ReplyBody::Recorded { is_recorded } => Ok(is_recorded),
            _ => Err(calls::unexpected()),
        }
    }

    async fn find_record(&self, query: Box<RecordQuery>, deadline: Instant) -> Result<ReplyBody, UsageError> {
        let at: Position = query.key.position();
        self.ask_leader_at(&at, ClientBody::FindRecord { query }, deadline).await
    }
}

/// Waits before a group is asked again. Fails if the next attempt would have little time left.
async fn pause(polls: &mut u32, deadline: Instant) -> Result<(), UsageError> {
    let delay = backoff(*polls);
    if Instant::now() + 2 * delay >= deadline {
        return Err(UsageError::Counting);
    }
    *polls += 1;
    tokio::time::sleep(delay).await;
    Ok(())
}
