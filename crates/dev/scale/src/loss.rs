//! `scatter-scale loss`: Figure 7 of the paper, the chance that a group loses its majority within one repair.

mod report;
mod trials;

use clap::{Args, value_parser};
use scatter_figure::document::Section;
use scatter_figure::{chart, publication};
use std::error::Error;
use std::io::Write;
use std::path::PathBuf;

const SECTION: Section<'_> = Section { name: "paper-loss" };
const TRIALS: u32 = 3_000_000;
const SMOKE_TRIALS: u32 = 100_000;
const MAX_REPAIR_SECONDS: f64 = 86_400.0;

/// The options of `loss`.
#[derive(Args)]
#[command(args_override_self = true)]
pub(crate) struct Options {
    /// Assumed time from a death to a full group.
    #[arg(long, value_name = "S", default_value_t = 5.0, value_parser = parse_seconds)]
    repair_seconds: f64,
    /// Read measured repair times instead: seconds, one per line.
    #[arg(long, value_name = "FILE", conflicts_with = "repair_seconds")]
    repair_times: Option<PathBuf>,
    /// Multiply the number of trials.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u32).range(1..=100))]
    stretch: u32,
    /// Run a tiny version, which fails if the trials contradict the formula.
    #[arg(long)]
    smoke: bool,
    /// Also write the results to their section of this Markdown file, and the plot to ../figures.
    #[arg(long, value_name = "FILE")]
    write: Option<PathBuf>,
}

/// Runs the experiment, and publishes its results.
pub(crate) fn run(options: &Options) -> Result<(), Box<dyn Error>> {
    publication::check(options.write.as_deref(), &[])?;
    let (repairs, origin) = match &options.repair_times {
        Some(path) => {
            let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
            let times = text.and_then(|text| parse_lines(&text));
            let times = times.map_err(|error| format!("{}: {error}", path.display()))?;
            let origin = report::describe_measured(&times);
            (times, origin)
        }
        None => (vec![options.repair_seconds], format!("{} s, assumed", options.repair_seconds)),
    };
    let results = trials::run(&repairs, if options.smoke { SMOKE_TRIALS } else { TRIALS * options.stretch });
    let text = report::tables(&results, &origin);
    std::io::stdout().write_all(text.as_bytes())?;
    if let Some(document) = &options.write {
        SECTION.write_text(document, &text).map_err(|error| format!("{}: {error}", document.display()))?;
        SECTION.write_figure(document, &chart::render(&report::charts(&results)))?;
    }
    if options.smoke && results.worst_factor().is_some_and(|factor| factor > trials::MAX_FACTOR) {
        return Err("the exponential trials contradict the formula".into());
    }
    Ok(())
}

fn parse_seconds(text: &str) -> Result<f64, String> {
    let seconds = text.trim().parse().ok().filter(|seconds| (0.0..=MAX_REPAIR_SECONDS).contains(seconds));
    seconds.ok_or_else(|| format!("`{text}` is not a number of seconds from 0 to {MAX_REPAIR_SECONDS}"))
}

fn parse_lines(text: &str) -> Result<Vec<f64>, String> {
    let lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty());
    let times = lines.map(|(number, line)| parse_seconds(line).map_err(|error| format!("line {number}: {error}")));
    let times: Vec<f64> = times.collect::<Result<_, _>>()?;
    if times.is_empty() { Err("the file lists no repair time".to_owned()) } else { Ok(times) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_repair_times_are_reported_with_their_line() {
        assert_eq!(parse_lines("2.5\n\n 4 \n"), Ok(vec![2.5, 4.0]));
        assert!(parse_lines("\n").is_err());
        for bad in ["-1", "NaN", "inf", "1e99", "3 s"] {
            assert!(parse_lines(&format!("1\n\n{bad}")).is_err_and(|error| error.starts_with("line 3:")), "{bad}");
        }
    }
}
