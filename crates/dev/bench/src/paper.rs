//! `scatter-bench paper`: the experiments of docs/reference/evaluation.md that need neither churn nor a model.

mod quotas;
pub(crate) mod sites;

use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};
use scatter_figure::chart::{self, Chart};
use scatter_figure::document::Section;
use scatter_figure::publication;

use crate::cluster::Programs;
use crate::error::BoxError;
use crate::options::PathOptions;

/// The options of `paper`.
#[derive(Args, Debug)]
#[command(args_override_self = true)]
pub struct PaperOptions {
    /// The experiment.
    part: Part,
    /// Multiply the measured durations and the numbers of samples.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=100))]
    stretch: u32,
    /// Run a tiny version, which only shows that the experiment works.
    #[arg(long)]
    smoke: bool,
    /// Also write the results to their section of this Markdown file, tables to ../data and the plot to ../figures.
    #[arg(long, value_name = "FILE")]
    write: Option<PathBuf>,
    /// Paths of the binaries and the data.
    #[command(flatten)]
    pub paths: PathOptions,
    #[command(flatten)]
    quotas: quotas::QuotaOptions,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    /// Figure 9: the latency of reads and writes, by group size and by site.
    Rounds,
    /// Figure 10: the latency of writes with and without placement by latency.
    Placement,
    /// Figure 11: the throughput of one group, by size.
    Primaries,
    /// Figure 12: the duration of group operations.
    Operations,
    /// Figure 15: the distribution of load under Chirp's skew.
    Balance,
    /// Figure 16: throughput over nodes, beside ZooKeeper and etcd.
    Scaling,
    /// Follower reads across sites: their traffic, and the effect of a stopped follower.
    ZoneReads,
}

/// The inputs of an experiment.
#[derive(Clone, Copy)]
struct Context<'a> {
    options: &'a PaperOptions,
    programs: &'a Programs,
    /// The directory for data and logs.
    dir: &'a Path,
    failures: &'a mpsc::Sender<String>,
}

impl Context<'_> {
    /// Records that a case has failed. The experiment publishes the other cases, and then fails.
    fn record_failure(&self, error: &str) {
        eprintln!("{error}");
        // The receiver outlives the context.
        let _ = self.failures.send(format!("\nFAILED: {}\n", error.lines().next().unwrap_or_default()));
    }

    /// Returns the length of a measurement that normally takes `seconds`.
    fn duration(&self, seconds: u64) -> Duration {
        if self.options.smoke { Duration::from_secs(1) } else { Duration::from_secs(seconds) * self.options.stretch }
    }

    /// Returns the size of a sample that normally has `count` values.
    const fn samples(&self, count: u32) -> u32 {
        if self.options.smoke { 2 } else { count * self.options.stretch }
    }
}

/// The results of an experiment.
struct Findings {
    /// Markdown tables.
    text: String,
    charts: Vec<Chart>,
}

/// Runs one experiment, and publishes its results.
pub fn run(options: &PaperOptions, programs: &Programs, dir: &Path) -> Result<(), BoxError> {
    publication::check(options.write.as_deref(), &programs.measured())?;
    let (sender, failures) = mpsc::channel();
    let context = Context { options, programs, dir, failures: &sender };
    let (name, Findings { text, charts }) = match options.part {
        Part::Rounds => ("paper-rounds", sites::rounds(context)?),
        Part::Placement => ("paper-placement", sites::placement(context)?),
        Part::Primaries => ("paper-primaries", quotas::primaries(context)?),
        Part::Operations => ("paper-operations", sites::operations(context)?),
        Part::Balance => ("paper-balance", quotas::balance(context)?),
        Part::Scaling => ("paper-scaling", quotas::scaling(context)?),
        Part::ZoneReads => ("paper-zone-reads", sites::zone_reads(context)?),
    };
    let failures: String = failures.try_iter().collect();
    let text = text + &failures;
    std::io::Write::write_all(&mut std::io::stdout(), text.as_bytes())?;
    if let Some(document) = &options.write {
        Section { name }.write_text(document, &text)?;
        if !charts.is_empty() {
            Section { name }.write_figure(document, &chart::render(&charts))?;
        }
    }
    if failures.is_empty() { Ok(()) } else { Err("some cases have failed".into()) }
}
