//! One Scatter node: the shell around `scatter-core`.
//!
//! * [`driver`]: the loop that steps the core, [`pace`]: when it writes; [`transport`]: peers and clients on its thread.
//! * [`storage`]: the consensus log and the data store; [`apply`]: the thread that applies what is decided.
//! * [`hearsay`]: what nodes tell each other by gossip; [`organiser`]: what groups do by themselves.
//! * [`serving`]: what other threads see; [`service`]: requests of clients; [`backend`]: requests over HTTP.
//! * [`reach`]: where others reach the node; [`memory`]: how it shares out its memory; [`disk_reads`]: who waits for the disk.
//! * [`metrics`]: counters for dashboards; [`resources`]: the measured load; [`priority`]: which threads let others go
//!   first.

mod absence_file;
pub mod apply;
pub mod backend;
pub mod boot;
pub mod clock;
mod courier;
pub mod disk_reads;
pub mod driver;
pub mod events;
pub mod follow;
pub mod gate;
pub mod hearsay;
mod machine;
pub mod memory;
pub mod metrics;
pub mod orders;
pub mod organiser;
pub mod pace;
pub mod priority;
pub mod reach;
pub mod resources;
pub mod service;
pub mod serving;
pub mod settings;
pub mod status;
pub mod storage;
pub mod transport;
