//! Watches.
//!
//! The clients drive the shipped `Watcher`, `SharedFeed` and `Holdback`, and each node runs the shipped `WatchServer`.
//! Every event is checked against the oracle's journal, which comes from the outcomes of commands and not from the
//! feeds.

mod backfills;
mod clients;
mod mirror;
mod scenarios;
mod serving;
mod whole;

pub(super) use clients::{Watches, failed};
