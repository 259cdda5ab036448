//! Serves client requests from a node's replicas. Nothing in this module is replicated.
//!
//! The node and the simulator drive the same two types. [`ReplicaRead`] takes the steps of a read on any thread.
//! [`Services`] runs on the applier's thread, and owns the requests that wait and the leader's background work.

mod lock_queues;
mod orphans;
mod read;
mod reaper;
mod resolver;
mod services;
mod session_list;
mod usage;
mod wait_queues;
mod watch_server;

pub use lock_queues::{LockQueues, MAX_LOCK_WAITER_BYTES, MAX_LOCK_WAITERS, Wake};
pub use read::{ReadBasis, ReadContext, ReadRejection, ReplicaLookup, ReplicaRead};
pub use reaper::SessionBacklog;
pub use resolver::{Backlog, Resolver};
pub use services::Services;
pub use session_list::list_sessions;
pub use usage::{MAX_REPORT_TALLIES, PrefixCount, UsageMeter, UsageRefusal};
pub use wait_queues::{MAX_WAITERS, WaitError, WaitQueues};
pub(crate) use watch_server::MAX_EXAMINED;
pub use watch_server::{Fetch, Listing, MAX_PARKED_BYTES, PollError, Served, WatchServer};
