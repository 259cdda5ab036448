//! `scatter-bench sites`: measures a cluster with default timeouts, TLS and tokens across distant sites and thin links.

mod distance;
mod rig;
mod thin_links;

use std::path::Path;
use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};
use scatter_testbed::sites::Link;

use crate::cluster::Programs;
use crate::error::BoxError;
use crate::host::Provenance;
use crate::interrupt;
use crate::options::{PathOptions, TableOptions, parse_duration};
use crate::table::Table;
use rig::Rig;

const SECTION: &str = "sites";
const SMOKE_DURATION: Duration = Duration::from_secs(3);

/// The options of `sites`.
#[derive(Args, Debug)]
#[command(args_override_self = true)]
pub struct SitesOptions {
    /// Comma-separated parts to run.
    #[arg(long, value_delimiter = ',', default_value = "distance,values,copy")]
    parts: Vec<Part>,
    /// Round trip between the sites in the part `distance`.
    #[arg(long, default_value = "300ms", value_parser = parse_duration)]
    round_trip: Duration,
    /// Percentage of packets that each direction loses in the part `distance`.
    #[arg(long, default_value_t = 0.5)]
    loss_percent: f64,
    /// Duration of the small writes in the part `distance`.
    #[arg(long, default_value = "10m", value_parser = parse_duration)]
    duration: Duration,
    /// Comma-separated rates of the links in the parts `values` and `copy`, in Mbit/s.
    #[arg(long, value_delimiter = ',', default_value = "10,100", value_parser = value_parser!(u32).range(1..=1000))]
    mbit: Vec<u32>,
    /// Round trip between the sites in the parts `values` and `copy`.
    #[arg(long, default_value = "20ms", value_parser = parse_duration)]
    thin_round_trip: Duration,
    /// Run a tiny version, which only shows that the benchmark works.
    #[arg(long, conflicts_with_all = ["duration", "write"])]
    smoke: bool,
    /// Paths of the binaries and the data.
    #[command(flatten)]
    pub paths: PathOptions,
    #[command(flatten)]
    tables: TableOptions,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Part {
    /// Small writes and every feature from every site, across a long distance with packet loss.
    Distance,
    /// Lone writes of large values on thin links.
    Values,
    /// The copy of a replica over a thin link, beside small writes.
    Copy,
}

/// Runs the parts, and publishes their results. If a case fails, this publishes the others and then fails.
pub fn run(options: &SitesOptions, programs: &Programs, dir: &Path) -> Result<(), BoxError> {
    let SitesOptions { round_trip, loss_percent, thin_round_trip, smoke, .. } = *options;
    let duration = if smoke { SMOKE_DURATION } else { options.duration };
    let summary = format!(
        "small writes for {duration:?} at {round_trip:?} with {loss_percent} % loss; thin links at {thin_round_trip:?}."
    );
    let facts = Provenance::gather(&options.tables, programs, summary, None, dir)?;
    let (mut writes, mut features) = (Table::new(&distance::WRITES), Table::new(&distance::FEATURES));
    let (mut values, mut copies) = (Table::new(&thin_links::VALUES), Table::new(&thin_links::COPIES));
    let mut failures = String::new();
    let mut case = |part: Part, link: Link, measure: &mut dyn FnMut(&mut Rig<'_>) -> Result<(), BoxError>| {
        if options.parts.contains(&part) && !interrupt::requested() {
            let rate = link.mbit.map(|mbit| format!(" at {mbit} Mbit/s")).unwrap_or_default();
            eprintln!("measuring: {part:?}{rate}");
            if let Err(error) = Rig::with(link, programs, dir, measure) {
                eprintln!("{error}");
                failures += &format!("\nFAILED: {part:?}{rate}: {}\n", error.to_string().lines().next().unwrap_or(""));
            }
        }
    };
    case(Part::Distance, Link { loss_percent, ..Link::new(round_trip) }, &mut |rig| {
        distance::write(rig, duration, &mut writes)?;
        distance::use_features(rig, &mut features)
    });
    for &mbit in &options.mbit {
        let link = Link { mbit: Some(mbit), ..Link::new(thin_round_trip) };
        case(Part::Values, link, &mut |rig| thin_links::write_values(rig, smoke, &mut values));
        case(Part::Copy, link, &mut |rig| thin_links::copy_replica(rig, smoke, &mut copies));
    }
    interrupt::check()?;

    let mut text = facts.markdown();
    for (title, table) in [
        ("Small writes across a long distance", writes),
        ("Features by site, ms", features),
        ("Large values on thin links", values),
        ("The copy of a replica beside small writes", copies),
    ] {
        let table = table.text_unless_empty();
        if !table.is_empty() {
            text += &format!("\n### {title}\n\n{table}");
        }
    }
    options.tables.publish(SECTION, &(text + &failures))?;
    if failures.is_empty() { Ok(()) } else { Err("some cases have failed".into()) }
}
