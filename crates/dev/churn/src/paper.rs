//! `scatter-churn paper`: figures 13 and 14 of the Scatter paper, and the time that a repair takes.

mod case;
mod chirp;
mod report;

use crate::events::Events;
use crate::lifetime::Lifetimes;
use crate::options::Options;
use crate::{Error, at};
use clap::{Args, Parser, value_parser};
use scatter_figure::chart;
use scatter_figure::document::Section;
use scatter_testbed::sites::{PAPER_ROUND_TRIPS, Sites};
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::time::Duration;

const SECTION: Section<'_> = Section { name: "paper-churn" };
const LIFETIMES: [Lifetimes; 2] = [Lifetimes::Exponential, Lifetimes::Pareto];
const CASE_DURATION: Duration = Duration::from_secs(75);
/// With these settings, a group acts on a death after about 2 s, as in the paper.
const NODE_SETTINGS: [(&str, &str); 3] =
    [("gossip.probe_period_ms", "300"), ("gossip.suspect_for_ms", "300"), ("policy.merge", "false")];
const REPLACE_DEAD_AFTER: Duration = Duration::from_secs(1);

/// The options of `paper`.
#[derive(Debug, Args)]
#[command(args_override_self = true)]
pub(crate) struct PaperOptions {
    /// Directory with Scatter's binaries [default: the directory of this program].
    #[arg(long)]
    programs: Option<PathBuf>,
    /// Output directory for the plot, the event logs and repair-times.txt.
    #[arg(long, default_value = "target/churn")]
    out: PathBuf,
    /// Median lifetimes in seconds. Each runs with exponential and with Pareto lifetimes.
    #[arg(long, default_value = "30,100,300", value_delimiter = ',', value_parser = value_parser!(u32).range(1..))]
    medians: Vec<u32>,
    /// Multiply the duration of each run.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=100))]
    stretch: u32,
    /// Random seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run a tiny version, which only shows that the experiment works.
    #[arg(long)]
    smoke: bool,
    /// Keep the data and logs of the processes even if a run passes.
    #[arg(long)]
    keep: bool,
    /// Also write the results to their section of this Markdown file, and the plot to ../figures.
    #[arg(long, value_name = "FILE")]
    write: Option<PathBuf>,
}

impl PaperOptions {
    fn cases(&self) -> Vec<Options> {
        let case = |lifetimes, median: u32| Options {
            duration: CASE_DURATION * self.stretch,
            median_lifetime: Duration::from_secs(median.into()),
            lifetimes,
            absence: Duration::ZERO,
            nodes: 24,
            group_size: 9,
            groups: 3,
            clients: 6,
            keys: 12,
            pace: Duration::from_millis(100),
            seed: self.seed,
            replace_dead_after: REPLACE_DEAD_AFTER,
            mercy: false,
            // The sites provide the zones.
            member_reads: false,
            node_set: NODE_SETTINGS.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
            patience: Duration::from_secs(60),
            keep: self.keep,
            ..Options::parse_from(["scatter-churn"])
        };
        if self.smoke {
            let duration = Duration::from_secs(5);
            return vec![Options { duration, nodes: 6, group_size: 5, groups: 1, ..case(Lifetimes::Pareto, 15) }];
        }
        self.medians.iter().flat_map(|median| LIFETIMES.map(|lifetimes| case(lifetimes, *median))).collect()
    }
}

/// Runs all cases and publishes their results. Returns true if every case finished without a wrong answer.
pub(crate) fn run(options: &PaperOptions) -> Result<bool, Error> {
    scatter_e2e::programs::set_dir(crate::programs(options.programs.clone(), &[])?);
    std::fs::create_dir_all(&options.out).map_err(at(&options.out))?;
    let mut random = scatter_sim::random::Random::new(options.seed);
    let (mut results, mut failures) = (Vec::new(), String::new());
    for case in options.cases() {
        let name = format!("{}-{}", case.lifetimes.name(), case.median_lifetime.as_secs());
        let path = options.out.join(format!("events-{name}.log"));
        let events = Events::create(&path).map_err(at(&path))?;
        events.show(&format!("starting {name}"));
        let run = |sites: &Sites| catch_unwind(AssertUnwindSafe(|| case::run(&case, &events, sites, random.fork())));
        let errors = match Sites::with(PAPER_ROUND_TRIPS, run) {
            Ok(Ok((result, errors))) => {
                results.push(result);
                errors
            }
            Ok(Err(_)) => vec!["the run did not finish".to_owned()],
            Err(error) => vec![error.to_string()],
        };
        failures.extend(errors.iter().map(|error| format!("\nFAILED: {name}: {error}\n")));
    }
    let (text, figure) = (report::tables(&results) + &failures, chart::render(&report::charts(&results)));
    // Ignore a closed stdout.
    let _ = write!(io::stdout(), "{text}");
    let repairs = results.iter().flat_map(|result| &result.repairs).map(|seconds| format!("{seconds:.2}\n"));
    for (name, content) in [("repair-times.txt", &repairs.collect()), ("paper-churn.svg", &figure)] {
        let path = options.out.join(name);
        std::fs::write(&path, content).map_err(at(&path))?;
    }
    if let Some(document) = options.write.as_ref().filter(|_| !results.is_empty()) {
        SECTION.write_text(document, &text)?;
        SECTION.write_figure(document, &figure).map_err(at(document))?;
    }
    Ok(failures.is_empty())
}
