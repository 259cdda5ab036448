//! The parts of `scatter-bench`.
//!
//! A load is described by a [`load::Plan`] and carried out by [`http_load`] (Scatter, the floor) or [`etcd`]; both draw
//! operations from a [`workload::Chooser`] and count into a [`measure::Tally`]. [`compare`] starts the systems through
//! [`cluster`] and [`process`], measures them in interleaved rounds, and [`report`] tells what came out. [`groups`] does the
//! same for what groups cost and how they move, which it orders through an [`operator`], [`scans`] for listing keys, and [`full`] for large stores.
//! [`scale`] measures how throughput grows with nodes that each run under a CPU [`quota`].

pub mod batches;
pub mod client_load;
pub mod cluster;
pub mod compare;
pub mod etcd;
pub mod floor;
pub mod full;
pub mod gap;
pub mod groups;
pub mod http_load;
pub mod interrupt;
pub mod load;
pub mod machine;
pub mod measure;
pub mod neighbours;
pub mod operator;
pub mod options;
pub mod probe;
pub mod process;
pub mod processors;
pub mod quota;
pub mod report;
pub mod response;
pub mod scale;
pub mod scans;
pub mod security;
pub mod socket;
pub mod workload;
