//! `scatter-bench field`: measures a cold store on slow disks, a degraded node, a queue, replica checks and overload.

mod checks;
mod clients;
mod cold;
mod degraded;
mod overload;
mod queue;
mod rig;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};

use crate::cluster::Programs;
use crate::error::BoxError;
use crate::host::Provenance;
use crate::options::{TableOptions, parse_duration};
use crate::workload::MAX_KEYS;

const VALUE_BYTES: usize = 256;

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    /// Requests for uncached keys, while disk reads and fsyncs are delayed by up to 1 ms.
    Cold,
    /// Writes while one node has slow reads, slow fsyncs, packet loss or little CPU time.
    Degraded,
    /// Scans for the first job of a queue, while deleted jobs leave tombstones. Only printed.
    Queue,
    /// The latency of a steady client during a replica check. Only printed.
    Checks,
    /// The rate of nodes with a small CPU quota, at saturation and with ten times the clients.
    Overload,
}

/// The options of `field`.
#[derive(Args, Debug)]
#[command(args_override_self = true)]
pub struct FieldOptions {
    /// Parts to run. `degraded` and `overload` need root.
    #[arg(long, value_delimiter = ',', default_value = "overload,cold,degraded")]
    parts: Vec<Part>,
    /// Number of values in `cold`, `degraded` and `checks`. The cache has a tenth of their size.
    #[arg(long, default_value_t = 400_000, value_parser = value_parser!(u64).range(1_000..=MAX_KEYS))]
    keys: u64,
    /// Duration over which each rate of `cold`, `degraded` and `checks` is measured.
    #[arg(long, default_value = "5s", value_parser = parse_duration)]
    duration: Duration,
    /// Loads of `cold`.
    #[arg(long, value_delimiter = ',', default_value = "get,batch-get,put,transaction")]
    loads: Vec<cold::Load>,
    /// Loads of `overload`.
    #[arg(long, value_delimiter = ',', default_value = "put,get,transfer")]
    overloads: Vec<overload::Load>,
    /// Duration over which each rate of `overload` is measured. The default covers one flush.
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    window: Duration,
    /// Each node's CPU quota in `overload`, in percent of a core.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(2..=100))]
    quota: u32,
    /// Roles of the degraded node when its fault starts.
    #[arg(long, value_delimiter = ',', default_value = "leader")]
    roles: Vec<degraded::Role>,
    /// Faults of the degraded node.
    #[arg(long, value_delimiter = ',', default_value = "reads,fsync,loss,cpu")]
    faults: Vec<degraded::Fault>,
    /// Time from the start of a fault until the rate is measured again.
    #[arg(long, default_value = "25s", value_parser = parse_duration)]
    after: Duration,
    /// Length of each interval of `queue`.
    #[arg(long, default_value = "1m", value_parser = parse_duration)]
    interval: Duration,
    /// Number of intervals of `queue`.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..))]
    intervals: u32,
    /// Maximum number of jobs that pass through the queue per second.
    #[arg(long, default_value_t = 5_000, value_parser = value_parser!(u32).range(100..))]
    jobs_per_second: u32,
    /// An additional node setting; may be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Directory with Scatter's binaries [default: the directory of this program].
    #[arg(long)]
    pub binaries: Option<PathBuf>,
    #[command(flatten)]
    tables: TableOptions,
}

impl Part {
    /// Returns the part's section of the benchmarks page and a description of its load, unless it is only printed.
    fn section(self, options: &FieldOptions) -> Option<(&'static str, String)> {
        let FieldOptions { keys, duration, window, quota, .. } = options;
        let stored = format!("closed loop, {keys} values of {VALUE_BYTES} bytes, single runs of {duration:?}.");
        match self {
            Self::Cold => Some(("slow-disks", stored)),
            Self::Degraded => Some(("degraded", stored)),
            Self::Overload => {
                Some(("overload", format!("closed loop, {quota} % of a core per node, single runs of {window:?}.")))
            }
            Self::Queue | Self::Checks => None,
        }
    }
}

/// Measures the chosen parts, and publishes the table of each as soon as that part ends.
pub fn run(options: &FieldOptions, programs: &Programs, dir: &Path) -> Result<(), BoxError> {
    if [options.duration, options.window, options.interval].contains(&Duration::ZERO) {
        return Err("--duration, --window and --interval must not be zero".into());
    }
    rlimit::increase_nofile_limit(u64::MAX)?;
    for part in &options.parts {
        let section = match part.section(options) {
            Some((name, load)) => Some((name, Provenance::gather(&options.tables, programs, load, None, dir)?)),
            None => None,
        };
        let table = match part {
            Part::Checks => checks::measure(options, programs, dir)?,
            Part::Cold => cold::measure(options, programs, dir)?,
            Part::Degraded => degraded::measure(options, programs, dir)?,
            Part::Overload => overload::measure(options, programs, dir)?,
            Part::Queue => queue::measure(options, programs, dir)?,
        };
        writeln!(std::io::stdout(), "### {part:?}\n")?;
        match section {
            Some((name, facts)) => {
                options.tables.publish(name, &format!("{}\n{}\n", facts.markdown(), table.text()))?
            }
            None => writeln!(std::io::stdout(), "{}", table.text())?,
        }
    }
    Ok(())
}
