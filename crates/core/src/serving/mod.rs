//! Serves client requests from a node's replicas. Nothing in this module is replicated.

mod lock_queues;
mod orphans;
mod reaper;
mod resolver;
mod session_list;
mod wait_queues;
mod watch_server;

pub use lock_queues::{LockQueues, MAX_LOCK_WAITER_BYTES, MAX_LOCK_WAITERS, Wake};
pub use reaper::SessionBacklog;
pub use resolver::{Backlog, Resolver};
pub use session_list::list_sessions;
pub use wait_queues::{MAX_WAITERS, WaitError, WaitQueues};
pub(crate) use watch_server::MAX_EXAMINED;
pub use watch_server::{Fetch, Listing, MAX_PARKED_BYTES, PollError, Served, WatchServer};
