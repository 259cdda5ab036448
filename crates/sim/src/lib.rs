//! Deterministic simulation testing for Scatter: runs the real core on a simulated network, disks and clocks.
//!
//! A seed determines a [`plan::Plan`], and [`run::run`] executes the plan in a [`world::World`]. The [`nemesis`]
//! injects faults while the [`workload`] reads and writes. After the faults end, a run may play one of the scripted
//! [`scenarios`]. The [`invariants`] are checked throughout, and [`linearizability`] is checked at the end.
//! Some runs add the clients and checks of [`txn`], which also cover cuts, watches and sessions.

pub mod checks;
pub mod churn;
pub mod clock;
pub mod damage;
pub mod degraded;
pub mod disk;
pub mod driver;
pub mod gossip;
mod handshakes;
pub mod history;
pub mod host;
pub mod invariants;
pub mod linearizability;
pub mod member_reads;
pub mod nemesis;
pub mod network;
pub mod overload;
pub mod placement;
pub mod plan;
pub mod policies;
pub mod random;
pub mod releases;
pub mod ring;
pub mod run;
pub mod scan_clients;
pub mod scenarios;
pub mod service;
pub mod store;
pub mod trace;
pub mod transport;
pub mod txn;
pub mod workload;
pub mod world;
