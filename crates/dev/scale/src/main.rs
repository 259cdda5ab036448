//! `scatter-scale`: a deterministic model of routing and policies on a large ring.
//!
//! One process models 100,000 groups or more in virtual time, without Paxos or a network. All decisions come from the
//! shipped code in [`scatter_core::ring::routing`] and [`scatter_core::policy`].
//!
//! ```text
//! world      nodes, zones and groups with random placement
//! lookups    hops per lookup with cold caches, warm caches and stale links
//! traffic    background messages and bytes per node and second
//! memory     memory per node for routing and policies
//! repair     time to restore all groups after a tenth of the nodes fail
//! report     Markdown tables for the documentation
//! loss       a subcommand: the chance of losing a majority, by group size
//! ```

mod allocator;
mod distribution;
mod lookups;
mod loss;
mod memory;
mod plot;
mod repair;
mod report;
#[cfg(test)]
mod tests;
mod traffic;
mod world;

use clap::{Parser, Subcommand};
use scatter_figure::publication;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use world::Shape;

/// Models routing and policies on a large ring. Equal seeds give equal results.
#[derive(Parser)]
#[command(version, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Number of groups.
    #[arg(long, default_value_t = 100_000)]
    groups: usize,
    /// Number of nodes.
    #[arg(long, default_value_t = 10_000)]
    nodes: usize,
    /// Number of zones.
    #[arg(long, default_value_t = 10)]
    zones: usize,
    /// Members per group.
    #[arg(long, default_value_t = 5)]
    size: usize,
    /// Random seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of groups in the largest ring on which lookups are measured.
    #[arg(long, default_value_t = 1_000_000)]
    largest: usize,
    /// Write tables and plot into the documentation.
    #[arg(long)]
    write: bool,
    /// Directory of the documentation.
    #[arg(long, default_value = "docs")]
    docs: PathBuf,
}

#[derive(Subcommand)]
enum Command {
    /// Figure 7 of the paper: the chance that a group loses its majority within one repair.
    Loss(loss::Options),
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(Command::Loss(options)) = &arguments.command {
        return loss::run(options).map_or_else(|error| failed(&*error), |()| ExitCode::SUCCESS);
    }
    let shape = Shape {
        groups: arguments.groups,
        nodes: arguments.nodes,
        zones: arguments.zones,
        size: arguments.size,
        seed: arguments.seed,
    };
    if let Err(error) = shape.check() {
        return failed(&error);
    }
    let commit = match publication::check(arguments.write.then_some(arguments.docs.as_path()), &[]) {
        Ok(commit) => commit,
        Err(refusal) => return failed(&refusal),
    };
    progress("traffic and memory");
    let traffic = traffic::run(&shape);
    // Measure memory before other threads start, because the allocator's count is process-wide.
    let memory = memory::run(&shape);
    progress("lookups and repair");
    let (lookups, repair) = std::thread::scope(|scope| {
        let lookups = scope.spawn(|| lookups::run(&shape, arguments.largest));
        let repair = repair::run(&shape);
        (lookups.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), repair)
    });
    for ring in &lookups.rings {
        progress(&format!("{} groups: far links complete after {} rounds", ring.groups, ring.rounds));
    }
    let results = report::Results { shape, largest: arguments.largest, lookups, traffic, memory, repair };
    let section = report::section(&results);
    if writeln!(std::io::stdout(), "{section}").is_err() {
        return ExitCode::FAILURE;
    }
    if arguments.write {
        let section = format!("- Commit: {commit}.\n{section}");
        let plot = plot::draw(&results);
        if let Err(error) = report::SECTION.write(&arguments.docs, &section, &plot) {
            return failed(&error);
        }
    }
    ExitCode::SUCCESS
}

/// Prints a progress line to stderr.
fn progress(what: &str) {
    // A closed stderr is harmless, because the results go to stdout.
    let _ = writeln!(std::io::stderr(), "scale: {what}");
}

fn failed(error: &dyn std::error::Error) -> ExitCode {
    progress(&error.to_string());
    ExitCode::FAILURE
}
