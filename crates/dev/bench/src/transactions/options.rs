//! The options and cases of `scatter-bench transactions`.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, ValueEnum};

use crate::cluster::System;
use crate::options::{PathOptions, TableOptions, parse_duration};
use crate::report::Route;

pub(super) const CONNECTIONS: usize = 64;
pub(super) const VALUE_BYTES: usize = 256;
pub(super) const BATCH_KEYS: usize = 100;
/// Request timeout. It exceeds the servers' own timeouts, so that their errors reach the clients.
pub(super) const DEADLINE: Duration = Duration::from_secs(30);

/// The options of `transactions`.
#[derive(Args, Debug)]
#[command(args_override_self = true)]
pub struct TransactionOptions {
    /// Cases to measure [default: all].
    #[arg(long, value_delimiter = ',', value_name = "CASE")]
    pub(super) only: Vec<Case>,
    /// Systems to measure.
    #[arg(long, value_delimiter = ',', default_values = ["etcd", "scatter"])]
    #[arg(value_parser = PossibleValuesParser::new(["etcd", "scatter"]).try_map(|name| System::from_str(&name, false)))]
    pub(super) systems: Vec<System>,
    /// Entry points of the requests.
    #[arg(long, value_delimiter = ',', default_values = ["leader", "all", "gateway"])]
    pub(super) routes: Vec<Route>,
    /// Number of times that each case is measured.
    #[arg(long, default_value_t = 3)]
    pub(super) rounds: u16,
    /// Measured duration of each run; doubled for batch puts and tripled for transfers.
    #[arg(long, default_value = "1s", value_parser = parse_duration)]
    pub(super) duration: Duration,
    /// Duration of the unmeasured load before each run.
    #[arg(long, default_value = "300ms", value_parser = parse_duration)]
    pub(super) warm_up: Duration,
    /// Paths of the binaries and the data.
    #[command(flatten)]
    pub paths: PathOptions,
    /// Output options.
    #[command(flatten)]
    pub tables: TableOptions,
}

impl TransactionOptions {
    /// Returns the path of etcd if it is measured.
    pub fn peer(&self) -> Option<&Path> {
        self.systems.contains(&System::Etcd).then_some(&self.paths.etcd)
    }

    /// Describes the load in one sentence.
    pub fn describe(&self) -> String {
        let Self { rounds, duration, warm_up, .. } = self;
        format!(
            "closed loop, {CONNECTIONS} connections, {VALUE_BYTES}-byte values, {rounds} rounds of {duration:?} after \
             {warm_up:?} of warm-up."
        )
    }
}

/// A kind of load.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub(super) enum Case {
    /// Conditional writes of two keys in one group.
    OneGroup,
    /// Conditional writes of two keys in different groups.
    TwoGroups,
    /// Conditional writes of two keys in different groups, on one connection.
    LoneTwoGroups,
    /// Plain PUTs on one connection.
    LonePut,
    /// Additions to one counter.
    Counter,
    /// Transfers among ten accounts in four groups.
    Transfers,
    /// Reads of 100 keys in one group.
    BatchGet,
    /// Writes of 100 keys in one group.
    BatchPut,
}

impl Case {
    pub(super) fn connections(self) -> usize {
        if matches!(self, Self::LonePut | Self::LoneTwoGroups) { 1 } else { CONNECTIONS }
    }

    /// Returns true if all clients write the same keys.
    pub(super) fn is_contended(self) -> bool {
        matches!(self, Self::Counter | Self::Transfers)
    }

    /// Returns the number of operations that one request counts as.
    pub(super) fn weight(self) -> f64 {
        if matches!(self, Self::BatchGet | Self::BatchPut) { BATCH_KEYS as f64 } else { 1.0 }
    }

    /// Returns the factor of the run's duration. Slow requests need longer runs for enough replies per client.
    pub(super) fn duration_factor(self) -> u32 {
        match self {
            Self::Transfers => 3,
            Self::BatchPut => 2,
            _ => 1,
        }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}
