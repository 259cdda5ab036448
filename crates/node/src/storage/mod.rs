//! The node's persistent storage.
//!
//! [`log`] is the consensus log. The thread in [`fsync`] makes its writes durable before the node acknowledges them.
//! [`rocks`] is the data store, whose unflushed writes are replayed from the log after a crash.

mod bad_pages;
pub mod descriptors;
pub(crate) mod directories;
pub mod file_system;
pub mod fsync;
pub mod log;
pub mod read_probe;
pub mod rocks;
