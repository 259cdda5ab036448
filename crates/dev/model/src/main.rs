//! The `scatter-model` command: checks the scenarios, or checks that planted bugs are detected.

use clap::{Parser, Subcommand, ValueEnum};
use scatter_model::check::{Counterexample, Report};
use scatter_model::mistake::Mistake;
use scatter_model::scenario::{SCENARIOS, Scenario};
use scatter_model::txn;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Instant;

/// Exhaustively checks small models of Scatter's merge, repartition, transaction and cut protocols.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// The number of threads. Defaults to the number of CPUs.
    #[arg(long, global = true)]
    threads: Option<usize>,
}

#[derive(Subcommand)]
enum Command {
    /// Check the scenarios (the default command), except those with demotions, which are too large to finish.
    Run {
        /// Check only this scenario, which may have demotions.
        #[arg(long, value_parser = named)]
        scenario: Option<Scenario>,
    },
    /// Enable each planted bug in turn and report the invariant that it violates.
    Planted {
        /// Enable only this bug, and print a shortest counterexample.
        #[arg(long)]
        mistake: Option<Mistake>,
    },
    /// Check only the scenarios of transactions and cuts.
    Txn {
        /// Check only the scenarios that take a cut.
        #[arg(long, conflicts_with = "mistake")]
        cuts: bool,
        /// Enable this bug instead, and print a shortest counterexample.
        #[arg(long)]
        mistake: Option<txn::Mistake>,
    },
}

fn named(name: &str) -> Result<Scenario, String> {
    let names = || SCENARIOS.iter().map(|scenario| scenario.name).collect::<Vec<_>>().join(", ");
    Scenario::named(name).ok_or_else(|| format!("valid scenarios: {}", names()))
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let threads = arguments.threads.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let mut transactions = [txn::SMALL, txn::LARGE].concat();
    let result = match arguments.command {
        Some(Command::Planted { mistake: Some(mistake) }) => show(mistake, threads),
        Some(Command::Planted { mistake: None }) => planted(threads),
        Some(Command::Run { scenario: Some(scenario) }) => explore(&[scenario], &[], threads),
        Some(Command::Run { scenario: None }) | None => {
            let scenarios: Vec<Scenario> = SCENARIOS.iter().filter(|scenario| !scenario.demotes).copied().collect();
            explore(&scenarios, &transactions, threads)
        }
        Some(Command::Txn { mistake: None, cuts }) => {
            transactions.retain(|scenario| scenario.has_cut || !cuts);
            explore(&[], &transactions, threads)
        }
        Some(Command::Txn { mistake: Some(mistake), .. }) => {
            let report = mistake.search();
            write_txn_path(&mut io::stdout(), &report).map(|()| report.violation == Some(mistake.planted().1))
        }
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            let _ = writeln!(io::stderr(), "scatter-model: cannot write: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Explores the scenarios. Returns true if all of them pass.
fn explore(scenarios: &[Scenario], transactions: &[txn::Scenario], threads: usize) -> io::Result<bool> {
    let mut out = io::stdout().lock();
    let mut good = true;
    let (mut all_states, mut all_steps, began) = (0, 0, Instant::now());
    writeln!(out, "{:<28} {:>11} {:>11} {:>8}", "scenario", "states", "steps", "seconds")?;
    for scenario in scenarios {
        let report = scenario.with(None).explore(threads);
        let Report { states, steps, time, .. } = &report;
        writeln!(out, "{:<28} {states:>11} {steps:>11} {:>8.1}", scenario.name, time.as_secs_f64())?;
        all_states += states;
        all_steps += steps;
        for unseen in &report.unseen {
            writeln!(out, "    the expected witness {unseen:?} was never reached")?;
        }
        if let Some(found) = &report.counterexample {
            write_path(&mut out, found)?;
        }
        good &= report.passed();
    }
    for scenario in transactions {
        let (began, report) = (Instant::now(), scenario.explore(threads));
        let txn::Report { states, steps, .. } = &report;
        writeln!(out, "{:<28} {states:>11} {steps:>11} {:>8.1}", scenario.name, began.elapsed().as_secs_f64())?;
        all_states += states;
        all_steps += steps;
        for unseen in &report.unseen {
            writeln!(out, "    the expected witness {unseen:?} was never reached")?;
        }
        write_txn_path(&mut out, &report)?;
        good &= report.violation.is_none() && report.unseen.is_empty();
    }
    writeln!(out, "{:<28} {all_states:>11} {all_steps:>11} {:>8.1}", "all", began.elapsed().as_secs_f64())?;
    writeln!(out, "model: {}", if good { "every invariant holds in every state" } else { "FAILED" })?;
    Ok(good)
}

/// Checks every planted bug. Returns true if each bug causes the expected violation, or causes none when none is
/// expected.
fn planted(threads: usize) -> io::Result<bool> {
    let mut out = io::stdout().lock();
    let mut good = true;
    for mistake in Mistake::value_variants() {
        let planted = mistake.planted();
        let report = planted.search(threads);
        let (states, found) = (report.states, report.counterexample);
        let steps = found.as_ref().map_or(0, |found| found.steps.len());
        let violation = found.and_then(|found| found.violation);
        let verdict = match (violation, violation == planted.expected) {
            (Some(violation), true) => format!("{violation:?} after {steps} steps"),
            (None, true) => format!("violates no invariant in {states} states, as expected"),
            (violation, false) => format!("{violation:?}, but {:?} was expected", planted.expected),
        };
        good &= violation == planted.expected;
        writeln!(out, "{:<30} {verdict}", format!("{mistake:?}"))?;
    }
    for mistake in txn::Mistake::value_variants() {
        let (report, (_, expected)) = (mistake.search(), mistake.planted());
        let verdict = match report.violation {
            Some(violation) if violation == expected => format!("{violation:?} after {} steps", report.path.len()),
            violation => format!("{violation:?}, but {expected:?} was expected"),
        };
        good &= report.violation == Some(expected);
        writeln!(out, "{:<30} {verdict}", format!("txn {mistake:?}"))?;
    }
    Ok(good)
}

/// Prints a shortest counterexample for a planted bug. Returns true if the search finds the expected violation, or
/// finds none when none is expected.
fn show(mistake: Mistake, threads: usize) -> io::Result<bool> {
    let planted = mistake.planted();
    let report = planted.search(threads);
    let mut out = io::stdout().lock();
    match &report.counterexample {
        Some(found) => write_path(&mut out, found)?,
        None => writeln!(out, "{mistake:?} violates no invariant in {} states", report.states)?,
    }
    Ok(report.counterexample.and_then(|found| found.violation) == planted.expected)
}

fn write_txn_path(out: &mut impl Write, report: &txn::Report) -> io::Result<()> {
    report.path.iter().zip(1..).try_for_each(|(step, number)| writeln!(out, "{number:>3}. {step}"))?;
    report.violation.map_or(Ok(()), |violation| writeln!(out, "{violation:?}"))
}

fn write_path(out: &mut impl Write, found: &Counterexample) -> io::Result<()> {
    for ((action, state), number) in found.steps.iter().zip(1..) {
        writeln!(out, "{number:>3}. {action:?}\n{state}")?;
    }
    match found.violation {
        Some(violation) => writeln!(out, "{violation:?}: {}", violation.description()),
        None => writeln!(out, "could not replay the counterexample with stable node names"),
    }
}
