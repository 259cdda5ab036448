//! The subcommands of `scatter-bench`.

use std::net::SocketAddr;

use clap::{Parser, Subcommand};

use crate::options::{CompareOptions, FullOptions, GroupsOptions, LoadOptions, ScansOptions, SecurityOptions};

/// Benchmarks Scatter against etcd.
#[derive(Parser, Debug)]
#[command(name = "scatter-bench")]
pub struct Options {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Run one load against servers that are already running.
    Load(LoadOptions),
    /// Start the systems and compare them in interleaved rounds.
    Compare(CompareOptions),
    /// Compare with etcd over TLS and with tokens, through a gateway to eight groups.
    Deployed(crate::deployed::DeployedOptions),
    /// Measure the last release and this one in turns, and fail if a rate has fallen by more than 10 %.
    Release(crate::release::ReleaseOptions),
    /// Measure the cost of groups, splits, merges and the replacement of a dead member.
    Groups(GroupsOptions),
    /// Compare scan pages with etcd, and measure the effect of one long scan on other requests.
    Scans(ScansOptions),
    /// Compare Scatter and etcd with millions of keys.
    Full(FullOptions),
    /// Measure the cost of TLS and authentication.
    Security(SecurityOptions),
    /// Add nodes under a CPU quota to a saturated cluster, and measure how its throughput grows. Needs root.
    Scale(crate::scale::ScaleOptions),
    /// Emulate large hosts with a small CPU quota for each thread of a node. Needs root.
    Threads(crate::threads::ThreadsOptions),
    /// Measure the latency of a small steady client beside noisy neighbours.
    Neighbours(crate::neighbours::NeighbourOptions),
    /// Measure how soon a storage quota stops and readmits a team, and the CPU time that many quotas cost.
    Quotas(crate::quotas::QuotaOptions),
    /// Measure a cold store on slow disks, a cluster with a degraded node, and a work queue.
    Field(crate::field::FieldOptions),
    /// Compare transactions, batches and counters with etcd.
    Transactions(crate::transactions::TransactionOptions),
    /// Measure cuts, backups and restores, beside etcd's snapshots.
    Backup(crate::backup::BackupOptions),
    /// Measure the cost of a continuous backup, and the age of its restore points.
    Follow(crate::backup::follow::FollowOptions),
    /// Measure snapshots of eight groups under constant writes, with network delay. Needs root.
    Snapshots(crate::scans::snapshots::SnapshotOptions),
    /// Measure writes, features and copies across distant sites and thin links, with TLS and tokens. Needs root.
    Sites(crate::sites::SitesOptions),
    /// Compare watches, sessions and locks with etcd.
    Coordination(crate::coordination::CoordinationOptions),
    /// Compare Scatter's Consul API with Consul.
    Consul(crate::consul::ConsulOptions),
    /// Send a fixed rate of posts and fetches to a running Chirp or Scatter.
    Chirp(crate::chirp::ChirpOptions),
    /// Reproduce an experiment of the Scatter paper. Needs root.
    Paper(crate::paper::PaperOptions),
    /// Run the mixed load on which scripts/pgo.sh trains the programs of a release.
    Train(crate::train::TrainOptions),
    /// Check that results may be written to the page of --write, and print the conditions of a run as CSV.
    Conditions {
        /// Paths of the binaries and the data.
        #[command(flatten)]
        paths: crate::options::PathOptions,
        /// Output options.
        #[command(flatten)]
        tables: crate::options::TableOptions,
    },
    /// Serve an in-memory map over HTTP, for tests of the load generator.
    Floor {
        /// Address to listen on.
        #[arg(long, default_value = "127.0.0.1:7200")]
        listen: SocketAddr,
    },
}
