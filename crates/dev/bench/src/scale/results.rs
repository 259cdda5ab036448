//! The raw results.

use std::collections::BTreeMap;

use clap::ValueEnum;

pub use super::layout::Moves;

/// An experiment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub enum Part {
    /// One cluster grows through all counts of --nodes.
    Steps,
    /// One cluster grows from 3 nodes to --direct-nodes at once.
    Direct,
    /// Independent three-node clusters that do not split.
    Control,
    /// etcd under the same quota.
    Etcd,
    /// Reads of one key, with 3 and 5 voters.
    Hot,
}

/// The experiments that measure the throughput of a growing cluster.
pub(super) const GROWTH: [Part; 2] = [Part::Steps, Part::Direct];

/// A workload.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub enum Work {
    /// Writes of uniformly chosen keys.
    Put,
    /// Reads of uniformly chosen keys.
    Get,
    /// 90 % reads and 10 % writes, of keys chosen by Zipf's law.
    Mix,
    /// Reads of one key.
    HotGet,
    /// 95 % reads and 5 % writes of one key.
    HotMix,
}

impl Work {
    /// Returns the share of writes.
    pub fn put_percent(self) -> u8 {
        match self {
            Self::Put => 100,
            Self::Get | Self::HotGet => 0,
            Self::Mix => 10,
            Self::HotMix => 5,
        }
    }

    /// Returns the workload's name in tables.
    pub fn title(self) -> &'static str {
        match self {
            Self::Put => "PUT",
            Self::Get => "GET",
            Self::Mix => "Zipf mix",
            Self::HotGet => "GET of one key",
            Self::HotMix => "one key, 5 % writes",
        }
    }
}

/// The load generator for Scatter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub enum Generator {
    /// HTTP through a gateway.
    Gateway,
    /// The client library.
    Client,
}

/// Returns the command-line name of an enum value.
pub(super) fn name(value: impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// The conditions that two runs must share for their rates to be compared.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Load {
    /// The workload.
    pub work: Work,
    /// Requests in flight.
    pub connections: u16,
    /// Each node's CPU quota, in percent of a core.
    pub quota: u32,
    /// The number of keys.
    pub keys: u64,
    /// The load generator that is used for Scatter. etcd always uses gRPC, so an etcd run records the generator of the
    /// Scatter run that it is compared with.
    pub generator: Generator,
    /// Number of client library instances. This applies only if the load is generated through the client library.
    pub clients: usize,
}

/// The parameters that identify a run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Case {
    /// The experiment.
    pub part: Part,
    /// The load.
    pub load: Load,
    /// The node count at the end.
    pub nodes: usize,
}

impl std::fmt::Display for Case {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}-{}-{}-c{}", name(self.part), name(self.load.work), self.nodes, self.load.connections)?;
        if self.load.clients > 1 {
            write!(out, "-{}clients", self.load.clients)?;
        }
        Ok(())
    }
}

/// One sample, about a second long. CPU times are in seconds.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Sample {
    /// Exact duration, in seconds.
    pub span: f64,
    /// Successful operations.
    pub done: u64,
    /// Failed requests.
    pub failed: u64,
    /// The CPU time of each node.
    pub node_cpu: Vec<f64>,
    /// The CPU time of the gateways.
    pub gateway_cpu: f64,
    /// The CPU time of this program.
    pub generator_cpu: f64,
    /// The share of the host's CPU time that was idle.
    pub idle: f64,
    /// The number of groups at the latest poll.
    pub groups: usize,
    /// Layout changes first observed in this sample.
    pub moves: Moves,
}

/// The purpose of a stage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// The cluster has its initial nodes.
    Base,
    /// Nodes have just started.
    Grow,
    /// The load continues, and the groups, their members and their leaders should not change.
    Hold,
}

/// A period of a run with a fixed set of nodes.
#[derive(Clone, PartialEq, Debug)]
pub struct Stage {
    /// Purpose of the stage.
    pub phase: Phase,
    /// Each node's CPU quota, in percent of a core.
    pub quotas: Vec<u32>,
    /// Number of samples over which rates are averaged.
    pub window: usize,
    /// True if the request rate and the layout (groups, members and leaders) were steady at the end of the stage.
    pub settled: bool,
    /// The samples, in time order.
    pub samples: Vec<Sample>,
}

/// The result of reading all acknowledged keys at the end of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadBack {
    /// Keys read.
    pub keys: usize,
    /// Keys that were missing or unreadable, or had a wrong value.
    pub wrong: usize,
}

/// Results of one run.
#[derive(Clone, PartialEq, Debug)]
pub struct Run {
    /// The measured case.
    pub case: Case,
    /// Node settings that are not defaults.
    pub settings: Vec<String>,
    /// The stages, in time order.
    pub stages: Vec<Stage>,
    /// Failed requests by kind.
    pub errors: BTreeMap<String, u64>,
    /// Result of the final read-back, if any.
    pub read_back: Option<ReadBack>,
}

/// All runs.
#[derive(Debug, Default)]
pub struct Results {
    /// The runs.
    pub runs: Vec<Run>,
}

impl Results {
    /// Returns the runs of these parts.
    pub fn of<'a>(&'a self, parts: &'a [Part]) -> impl Iterator<Item = &'a Run> {
        self.runs.iter().filter(|run| parts.contains(&run.case.part))
    }

    /// Returns the runs of a case, one for each round.
    pub fn rounds(&self, case: Case) -> Vec<&Run> {
        self.runs.iter().filter(|run| run.case == case).collect()
    }

    /// Returns the last stage of a case, if the case was run in this round.
    pub fn last_stage(&self, case: Case, round: usize) -> Option<&Stage> {
        self.rounds(case).get(round)?.stages.last()
    }
}
