//! The options of `scatter-bench coordination`.

use std::num::{NonZeroU16, NonZeroU32, NonZeroUsize};
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, ValueEnum};

use super::changes::VALUE_BYTES;
use crate::cluster::System;
use crate::options::{PathOptions, TableOptions, parse_duration};

/// The options of `coordination`.
#[derive(Args, Debug)]
#[command(args_override_self = true)]
pub struct CoordinationOptions {
    /// Parts to measure [default: all].
    #[arg(long, value_delimiter = ',', value_name = "PART")]
    pub(super) only: Vec<Part>,
    /// Systems to measure.
    #[arg(long, value_delimiter = ',', default_values = ["etcd", "scatter"])]
    #[arg(value_parser = PossibleValuesParser::new(["etcd", "scatter"]).try_map(|name| System::from_str(&name, false)))]
    pub(super) systems: Vec<System>,
    /// Number of rounds of latency, events and locks.
    #[arg(long, default_value = "3")]
    pub(super) rounds: NonZeroUsize,
    /// Measured duration of a round of events or locks.
    #[arg(long, default_value = "2s", value_parser = parse_duration)]
    pub(super) duration: Duration,
    /// Number of measured changes in a trial of latency or fan-out.
    #[arg(long, default_value = "100")]
    pub(super) changes: NonZeroUsize,
    /// Numbers of watchers in fan-out.
    #[arg(long, value_delimiter = ',', default_values = ["10000"], value_name = "WATCHERS")]
    pub(super) fan_out: Vec<NonZeroUsize>,
    /// Number of watchers in events.
    #[arg(long, default_value = "100")]
    pub(super) watchers: NonZeroU16,
    /// Number of writers in events.
    #[arg(long, default_value = "64")]
    pub(super) writers: NonZeroU16,
    /// Number of sessions that are kept alive.
    #[arg(long, default_value = "10000")]
    pub(super) sessions: NonZeroU32,
    /// TTL of the sessions that are kept alive.
    #[arg(long, default_value = "15s", value_parser = parse_ttl)]
    pub(super) session_ttl: Duration,
    /// TTL of the dead holders' sessions in expiry.
    #[arg(long, default_value = "20s", value_parser = parse_ttl)]
    pub(super) expiry_ttl: Duration,
    /// Number of clients that compete for the lock.
    #[arg(long, default_value = "100")]
    pub(super) waiters: NonZeroU16,
    /// Paths of the binaries and the data.
    #[command(flatten)]
    pub paths: PathOptions,
    #[command(flatten)]
    pub(super) tables: TableOptions,
}

impl CoordinationOptions {
    pub(super) fn selects(&self, part: Part) -> bool {
        self.only.is_empty() || self.only.contains(&part)
    }

    /// Describes the load in one sentence.
    pub(super) fn describe(&self) -> String {
        let Self { changes, rounds, duration, .. } = self;
        format!("{VALUE_BYTES}-byte values, {changes} changes per latency, {rounds} rounds of {duration:?} per rate.")
    }
}

/// Parses a TTL that both systems grant unchanged.
fn parse_ttl(text: &str) -> Result<Duration, String> {
    let ttl = Some(parse_duration(text)?).filter(|ttl| ttl.as_secs() >= 2 && ttl.subsec_nanos() == 0);
    ttl.ok_or_else(|| "expected a whole number of seconds, at least 2s".to_owned())
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Part {
    /// The time until one watcher has a change.
    Latency,
    /// The time until the last of many watchers has a change, and their memory.
    FanOut,
    /// Events per second.
    Events,
    /// The CPU cost of keep-alives, and the sessions lost in restarts.
    Sessions,
    /// The time until a dead holder's key is gone, during a rolling restart.
    Expiry,
    /// Hand-overs of one lock per second.
    Locks,
}
