//! The Scatter storage node: the I/O layer around `scatter-core`, which implements the protocol without any I/O.
//!
//! # The path of a write
//!
//! 1. [`backend`] (HTTP) or [`transport`] (peer port) passes the request to [`service`], which queues it in the
//!    [`events::Inbox`] once [`admission`] lets it pass.
//! 2. The [`driver`] proposes the command to the core, sends the core's messages and submits its log writes.
//! 3. **The write becomes durable in [`storage::fsync`]**, where the log thread appends all queued batches and calls
//!    fsync once. The driver then gives the core `Input::Synced`. Only then does the core acknowledge the entry.
//! 4. Once a majority has acknowledged the entry, [`apply`] writes it to RocksDB and replies to the client.
//!
//! Reads do not use the log. They start in `service/reads.rs` and wait for ReadIndex confirmation in `driver/reads.rs`.
//!
//! Requests of transactions start in `service/transactions.rs`. Any request that finds a key locked waits in
//! `apply/transactions.rs`, and [`resolver_calls`] sends the commands that release the locks.
//!
//! # Threads
//!
//! | thread | job | module |
//! | --- | --- | --- |
//! | Tokio workers | HTTP requests, the peer port's clients, and reads of cached values | [`client_threads`] |
//! | `consensus` | The event loop, the core, gossip, policies and peers | [`driver`], [`transport`] |
//! | `log` | Appends to the consensus log and fsyncs it | [`storage::fsync`] |
//! | `log-prepare`, `log-remove` | Preallocate and delete log segments | [`storage::log`] |
//! | `apply` | Applies decided entries, installs snapshots and wakes long polls | [`apply`] |
//! | `flush` | Flushes RocksDB, so that the log can be truncated | [`apply`] |
//! | `snapshot` | Reads outgoing snapshots | [`apply`] |
//! | `compact` | Compacts deleted keys while disk space is low | [`apply`] |
//! | `bulk` | Socket I/O for snapshot chunks | [`transport`] |
//! | `load`, `drop` | Ingest SST files, and delete those of dropped ranges | [`storage::rocks`] |
//! | `count` | Recounts a group's keys after a range change | [`apply`] |
//! | `count-quota`, `count-report` | Count a group's share of a prefix | [`apply`] |
//! | `census` | Finds a group's largest partitions | [`service`] |
//! | `prefetch`, `batch-read` | Read the keys of entries and of batch gets in parallel | [`storage::rocks`] |
//! | `read-probe` | Measures the disk's read latency | [`storage::read_probe`] |
//! | `write-probe` | Tests that the disk accepts writes | [`watchdog`] |
//! | `scan` | Reads scan pages | [`service`] |
//! | `report` | Builds the description and the status of a node that knows many groups | [`service`] |
//! | Tokio blocking pool | Reads that miss the caches | [`disk_reads`] |
//!
//! With fewer than four cores, the `consensus` thread also serves the peer port's clients, in [`time_slices`].
//!
//! Threads send [`events`] to the driver and share read-mostly state through [`serving`]. Background threads lower
//! their [`priority`].
//!
//! # Other modules
//!
//! - Startup: [`program`] (the order of steps), [`settings`], [`memory`] (the memory budget), [`boot`] (recovery) and
//!   [`advertise`] (address detection).
//! - Cluster management: [`peer_admission`], [`gossip`], [`policy_runner`] and [`admin_plans`] (checks and dry runs).
//! - Observability: [`status`], [`metrics`], [`request_trace`], [`elections`] and [`resources`] (load measurement).

mod absence_file;
pub mod admin_plans;
pub mod admission;
pub mod advertise;
pub mod apply;
pub mod backend;
mod batcher;
pub mod boot;
pub mod checks;
pub mod client_threads;
pub mod clock;
pub mod disk_reads;
pub mod driver;
pub mod elections;
pub mod events;
pub mod gossip;
mod host_limits;
pub mod huge_pages;
pub mod last_backup;
pub mod lifetimes;
pub mod lineage_file;
pub mod memory;
pub mod metrics;
pub mod peer_admission;
pub mod policy_runner;
pub mod priority;
pub mod program;
pub mod request_trace;
pub mod resolver_calls;
pub mod resources;
mod secured;
pub mod service;
pub mod serving;
pub mod set_aside;
pub mod settings;
mod startup_http;
pub mod status;
pub mod storage;
mod thread_pool;
pub mod time_slices;
pub mod transport;
pub mod watchdog;
