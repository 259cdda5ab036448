//! Scatter's client library. The client routes each request to the group that owns its key, over one connection per
//! node. Failed attempts are retried until the timeout, and every write is applied at most once.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use scatter_client::{Client, ClientConfig, Key, ReadOptions, WriteOptions};
//!
//! let config = ClientConfig { seeds: vec!["127.0.0.1:7001".into()], ..ClientConfig::default() };
//! let client = Client::connect(config).await?;
//! let key = Key::new("users/42")?;
//! let written = client.put(key.clone(), "Ada".into(), WriteOptions::default()).await?;
//! let read = client.get(&key, ReadOptions::default()).await?;
//! assert!(read.found.is_some_and(|found| found.version >= written.version));
//! # Ok(())
//! # }
//! ```
//!
//! [`Client::scan`] lists keys. [`Client::get_when`] and [`Client::put_when`] long-poll for a condition on a key.
//! [`Client::snapshot`] reads a range at one moment, and [`Client::range_changed`] long-polls for its next change.
//! [`txn::Put`] writes metadata, and [`Client::get_with_attributes`] reads it and the holder of a lock.
//!
//! The [`txn`] module has transactions, counters and batches over any keys. The [`watch`] module has streams of changes
//! and local mirrors, and the [`session`] module has sessions, locks and leader elections.
//! [`Client::usage`] measures a prefix.
//!
//! Any voter of a group can serve a linearizable read. The client reads from the leader by default, spreads the reads
//! of a hot group over all voters, and prefers its own zone after [`Client::set_zone`].
//!
//! Write errors distinguish two cases. [`WriteError::NotApplied`] means that every attempt was definitely rejected.
//! [`WriteError::Unknown`] means that an attempt may have been applied, or may be applied later.
//!
//! The library enables the `aws_lc_rs` feature of rustls. A program that also enables `ring` must install a default
//! crypto provider itself.
//!
//! # Internals
//!
//! * [`cache`] holds the known groups and their leaders.
//! * `cluster_choice` keeps the client with one cluster.
//! * `retry` runs the retry loop of each request, and `work` defines the types of request.
//! * `search` finds a group's leader when a reply is late, and `walk` finds the owner of an uncached position.
//! * `lanes` deduplicates retries, and [`attempts`] decides whether a failed write may have been applied.
//! * `fair_semaphore` and `throttle` shed load.

mod admin;
pub mod cache;
mod client;
mod cluster_choice;
mod config;
mod cuts;
mod error;
mod fair_semaphore;
mod folders;
mod lanes;
mod limits;
mod links;
mod metrics;
mod nodes;
pub mod range;
mod read_router;
mod read_routing;
mod requests;
pub mod reshape;
mod retry;
mod scan;
mod search;
pub mod session;
mod shared;
mod shared_reads;
mod survey;
mod throttle;
mod trace;
pub mod txn;
pub mod usage;
mod wait;
mod walk;
pub mod watch;
mod work;
mod write_windows;

pub use client::Client;
pub use config::ClientConfig;
pub use cuts::CutError;
pub use error::{AdminError, ReadError, Reason, StartError, WriteError};
pub use folders::FolderPage;
pub use limits::MAX_WAITING;
pub use links::BrokenLink;
pub use metrics::{ClientMetrics, MOST_HOPS};
pub use requests::{BatchWritten, Deleted, ReadOptions, ReadReply, Served, WriteOptions, WriteReply, Written};
pub use reshape::{MembersOptions, ReshapeOptions};
pub use scan::{PageReply, ScanInterrupted, ScanOptions};
pub use scatter_protocol::admission::Limiter;
#[doc(inline)]
pub use scatter_protocol::attempts;
pub use scatter_protocol::attributes::{Attributes, MAX_META_BYTES};
pub use scatter_protocol::command::{Condition, Found, Idempotency, Operation, Outcome, Write};
pub use scatter_protocol::ops::{Claim, RecoveryOrder};
pub use scatter_protocol::ring::{Key, Position};
pub use scatter_protocol::scan::{MAX_PAGE_ROWS, Row, Rows, Scan, ScanError};
pub use scatter_protocol::types::{ClusterId, GroupId, NodeId, RangeVersion, Version};
pub use scatter_tls::{Mode as TlsMode, Tls, TlsSettings};
pub use scatter_wire::{
    Boundary, ConnectionMetrics, Consistency, Description, Epoch, NewMember, NodeInfo, ReadPath, Side, SpanContext,
    Times, TraceId,
};
pub use survey::Survey;
pub use trace::{Attempt, Trace};
