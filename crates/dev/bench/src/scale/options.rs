//! The command line of `scatter-bench scale`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};

use super::results::{Generator, Part, Work};
use crate::cluster::NODES;
use crate::options::{PathOptions, TableOptions, parse_duration};
use crate::workload::MAX_KEYS;

/// Maximum number of nodes in one run.
const MAX_NODES: usize = 96;
const MIN_PUBLISHED_ROUNDS: u16 = 3;

/// The options of `scale`.
#[derive(Args, Debug)]
#[command(args_override_self = true)]
pub struct ScaleOptions {
    /// The parts to measure.
    #[arg(long, value_delimiter = ',', default_values = ["steps", "control"])]
    pub parts: Vec<Part>,
    /// Number of times that each part is measured. Rates under a quota vary widely, so published results need three.
    #[arg(long, default_value_t = MIN_PUBLISHED_ROUNDS, value_parser = value_parser!(u16).range(1..))]
    pub rounds: u16,
    /// Workloads of the `steps`, `direct`, `control` and `etcd` parts.
    #[arg(long, value_delimiter = ',', default_values = ["put"])]
    pub workloads: Vec<Work>,
    /// Node counts of the `steps` and `control` parts: 3, then increasing multiples of 3.
    #[arg(long, value_delimiter = ',', default_values_t = [3, 6, 9])]
    pub nodes: Vec<usize>,
    /// Final node count of the `direct` part.
    #[arg(long, default_value_t = 9)]
    pub direct_nodes: usize,
    /// Member counts of the `etcd` part.
    #[arg(long, value_delimiter = ',', default_values_t = [3, 9])]
    pub etcd_members: Vec<usize>,
    /// The number of requests in flight, over all clusters of a run.
    #[arg(long, short = 'c', default_value_t = 1_024, value_parser = value_parser!(u16).range(32..=8_192))]
    pub connections: u16,
    /// The number of keys, each in its own partition.
    #[arg(long, default_value_t = 20_000, value_parser = value_parser!(u64).range(100..=MAX_KEYS))]
    pub keys: u64,
    /// Each node's CPU quota, in percent of a core [default: 10; 6 for get, 8 for mix].
    #[arg(long, value_parser = value_parser!(u32).range(2..=100))]
    pub quota: Option<u32>,
    /// Load generator for Scatter.
    #[arg(long, default_value = "client")]
    pub generator: Generator,
    /// The window over which a rate is averaged.
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    pub window: Duration,
    /// The age at which a new cluster is first measured.
    #[arg(long, default_value = "35s", value_parser = parse_duration)]
    pub warm_up: Duration,
    /// The longest duration of a growth step.
    #[arg(long, default_value = "75s", value_parser = parse_duration)]
    pub step: Duration,
    /// A step ends early once rate and layout have been steady for this long.
    #[arg(long, default_value = "20s", value_parser = parse_duration)]
    pub calm: Duration,
    /// Minimum duration of a step in which the layout has not changed yet.
    #[arg(long, default_value = "45s", value_parser = parse_duration)]
    pub first_move: Duration,
    /// Duration of the load after the last step.
    #[arg(long, default_value = "0s", value_parser = parse_duration)]
    pub hold: Duration,
    /// An additional node setting; may be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Copy the servers' logs into this directory, with a subdirectory for each round.
    #[arg(long, value_name = "DIR")]
    pub keep_logs: Option<PathBuf>,
    /// Paths of the binaries and the data.
    #[command(flatten)]
    pub paths: PathOptions,
    /// Output options.
    #[command(flatten)]
    pub tables: TableOptions,
}

impl ScaleOptions {
    /// Validates the options up front, so that an invalid option does not fail the run after minutes of measuring.
    pub(super) fn check(&self) -> Result<(), String> {
        let require = |holds: bool, text: &str| if holds { Ok(()) } else { Err(text.to_owned()) };
        let rising = self.nodes.first() == Some(&NODES) && self.nodes.is_sorted_by(|low, high| low < high);
        require(
            rising && self.nodes.iter().all(|count| count % NODES == 0 && *count <= MAX_NODES),
            &format!("--nodes must be 3, then rising multiples of 3 up to {MAX_NODES}"),
        )?;
        require(
            (NODES + 1..=MAX_NODES).contains(&self.direct_nodes),
            &format!("--direct-nodes must be from 4 to {MAX_NODES}"),
        )?;
        require(
            self.etcd_members.iter().all(|count| (1..=MAX_NODES).contains(count)),
            &format!("--etcd-members must be from 1 to {MAX_NODES}"),
        )?;
        require(
            [self.window, self.calm, self.step].iter().all(|time| time.as_secs() >= 2),
            "--window, --calm and --step must be at least 2s",
        )?;
        require(
            self.tables.document().is_none() || self.rounds >= MIN_PUBLISHED_ROUNDS,
            &format!("published results need --rounds of at least {MIN_PUBLISHED_ROUNDS}"),
        )?;
        require(self.set.iter().all(|setting| setting.contains('=')), "--set takes KEY=VALUE")
    }

    /// Returns `--quota`, or by default the largest CPU quota at which twelve nodes and the load generator fit on two
    /// cores. Much smaller quotas stall a node for longer than the election timeout. The kernel charges CPU time only
    /// at each scheduler tick, so a node overruns its quota and is then paused to make up for the excess.
    pub(super) fn quota_for(&self, work: Work) -> u32 {
        self.quota.unwrap_or(match work {
            Work::Put | Work::HotGet | Work::HotMix => 10,
            Work::Mix => 8,
            Work::Get => 6,
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::cli::{Command, Options};
    use clap::Parser;

    #[test]
    fn bad_options_are_rejected_before_anything_starts() {
        let check =
            |argument: &str| match Options::try_parse_from(["scatter-bench", "scale", argument]).unwrap().command {
                Command::Scale(options) => options.check(),
                other => panic!("{other:?}"),
            };
        assert_eq!(check("--nodes=3,9"), Ok(()));
        for bad in ["--nodes=6,9", "--nodes=3,5", "--nodes=3,9,6", "--direct-nodes=3", "--window=1s", "--set=x"] {
            assert!(check(bad).is_err(), "{bad}");
        }
    }
}
