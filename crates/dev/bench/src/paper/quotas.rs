//! The experiments in which a CPU quota makes every node a small host.

mod balance;
mod primaries;
mod rig;
mod scaling;
mod traces;
mod zookeeper;

use std::path::PathBuf;

use clap::{Args, value_parser};

pub(super) use balance::balance;
pub(super) use primaries::primaries;
pub(super) use scaling::scaling;

/// The options of the experiments under CPU quotas.
#[derive(Args, Debug)]
#[command(next_help_heading = "Options of primaries, balance and scaling")]
pub(super) struct QuotaOptions {
    /// Each node's CPU quota, in percent of a core.
    #[arg(long, default_value_t = 7, value_parser = value_parser!(u32).range(2..=100))]
    quota: u32,
    /// The systems that `scaling` measures.
    #[arg(long, value_delimiter = ',', default_values = ["scatter", "zookeeper", "etcd"])]
    systems: Vec<scaling::System>,
    /// The number of times that `scaling` measures each case.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(1..))]
    runs: u8,
    /// The numbers of nodes [default: 3,15 for primaries; 12 for balance; 5,10,15 for scaling].
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u8).range(3..=60))]
    nodes: Vec<u8>,
    /// Path of ZooKeeper's jar, which `java` from the PATH runs.
    #[arg(long, value_name = "JAR", default_value = "/usr/share/java/zookeeper.jar")]
    zookeeper: PathBuf,
    /// An additional node setting; may be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Copy the logs of Scatter and etcd into this directory.
    #[arg(long, value_name = "DIR")]
    keep_logs: Option<PathBuf>,
}
