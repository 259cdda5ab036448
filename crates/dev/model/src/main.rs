//! The `scatter-model` command: checks the scenarios, or checks that planted bugs are detected.

use clap::{Parser, Subcommand, ValueEnum};
use scatter_model::check::{Counterexample, Report};
use scatter_model::mistake::Mistake;
use scatter_model::scenario::{SCENARIOS, Scenario};
use scatter_model::{locking, marks, txn, votes};
use std::fmt::Debug;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Instant;

/// Exhaustively checks small models of Scatter's merge, repartition, transaction, cut and rollback protocols.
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
    /// Check only the scenarios of range conditions and moved anchors.
    Locking {
        /// Enable this bug instead, and print a shortest counterexample.
        #[arg(long)]
        mistake: Option<locking::Mistake>,
    },
    /// Check only the scenarios of history marks.
    Marks {
        /// Enable this bug instead, and print a shortest counterexample.
        #[arg(long)]
        mistake: Option<marks::Mistake>,
    },
    /// Check only the scenarios of the vote ledger.
    Votes {
        /// Enable this bug instead, and print a shortest counterexample.
        #[arg(long)]
        mistake: Option<votes::Mistake>,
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
    let rollbacks = [marks::SMALL, marks::LARGE].concat();
    let ledgers = [votes::SMALL, votes::LARGE].concat();
    let result = match arguments.command {
        Some(Command::Planted { mistake: Some(mistake) }) => show(mistake, threads),
        Some(Command::Planted { mistake: None }) => planted(threads),
        Some(Command::Run { scenario: Some(scenario) }) => explore(&[scenario], &[], &[], &[], &[], threads),
        Some(Command::Run { scenario: None }) | None => {
            let scenarios: Vec<Scenario> = SCENARIOS.iter().filter(|scenario| !scenario.demotes).copied().collect();
            explore(&scenarios, &transactions, locking::SCENARIOS, &rollbacks, &ledgers, threads)
        }
        Some(Command::Txn { mistake: None, cuts }) => {
            transactions.retain(|scenario| scenario.has_cut || !cuts);
            explore(&[], &transactions, &[], &[], &[], threads)
        }
        Some(Command::Txn { mistake: Some(mistake), .. }) => {
            let report = mistake.search();
            write_steps(&mut io::stdout(), &report.path, report.violation)
                .map(|()| report.violation == Some(mistake.planted().1))
        }
        Some(Command::Locking { mistake: None }) => explore(&[], &[], locking::SCENARIOS, &[], &[], threads),
        Some(Command::Locking { mistake: Some(mistake) }) => {
            let report = mistake.search();
            write_steps(&mut io::stdout(), &report.path, report.violation)
                .map(|()| report.violation == Some(mistake.planted().1))
        }
        Some(Command::Marks { mistake: None }) => explore(&[], &[], &[], &rollbacks, &[], threads),
        Some(Command::Marks { mistake: Some(mistake) }) => {
            let report = mistake.search();
            write_steps(&mut io::stdout(), &report.path, report.violation)
                .map(|()| report.violation == Some(mistake.planted().1))
        }
        Some(Command::Votes { mistake: None }) => explore(&[], &[], &[], &[], &ledgers, threads),
        Some(Command::Votes { mistake: Some(mistake) }) => {
            let report = mistake.search();
            write_steps(&mut io::stdout(), &report.path, report.violation)
                .map(|()| report.violation == Some(mistake.planted().1))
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
fn explore(
    scenarios: &[Scenario],
    transactions: &[txn::Scenario],
    locks: &[locking::Scenario],
    rollbacks: &[marks::Scenario],
    ledgers: &[votes::Scenario],
    threads: usize,
) -> io::Result<bool> {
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
        all_states += report.states;
        all_steps += report.steps;
        good &= write_txn_report(&mut out, scenario.name, began, &report)?;
    }
    for scenario in locks {
        let (began, report) = (Instant::now(), scenario.explore(threads));
        all_states += report.states;
        all_steps += report.steps;
        good &= write_txn_report(&mut out, scenario.name, began, &report)?;
    }
    for scenario in rollbacks {
        let (began, report) = (Instant::now(), scenario.explore(threads));
        all_states += report.states;
        all_steps += report.steps;
        good &= write_report(&mut out, scenario.name, began, &report)?;
    }
    for scenario in ledgers {
        let (began, report) = (Instant::now(), scenario.explore(threads));
        all_states += report.states;
        all_steps += report.steps;
        good &= write_report(&mut out, scenario.name, began, &report)?;
    }
    writeln!(out, "{:<28} {all_states:>11} {all_steps:>11} {:>8.1}", "all", began.elapsed().as_secs_f64())?;
    writeln!(out, "model: {}", if good { "every invariant holds in every state" } else { "FAILED" })?;
    Ok(good)
}

/// Prints the result of a scenario of either model of transactions. Returns true if it has passed.
fn write_txn_report(
    out: &mut impl Write,
    name: &str,
    began: Instant,
    report: &txn::Report<impl Debug, impl Debug>,
) -> io::Result<bool> {
    let txn::Report { states, steps, .. } = report;
    writeln!(out, "{name:<28} {states:>11} {steps:>11} {:>8.1}", began.elapsed().as_secs_f64())?;
    for unseen in &report.unseen {
        writeln!(out, "    the expected witness {unseen:?} was never reached")?;
    }
    write_steps(out, &report.path, report.violation.as_ref())?;
    Ok(report.violation.is_none() && report.unseen.is_empty())
}

/// Prints the result of a scenario of history marks or of the vote ledger. Returns true if it has passed.
fn write_report(
    out: &mut impl Write,
    name: &str,
    began: Instant,
    report: &marks::Report<impl Debug>,
) -> io::Result<bool> {
    let marks::Report { states, steps, .. } = report;
    writeln!(out, "{name:<28} {states:>11} {steps:>11} {:>8.1}", began.elapsed().as_secs_f64())?;
    if report.is_vacuous {
        writeln!(out, "    the histories never diverged, or only without new writes")?;
    }
    write_steps(out, &report.path, report.violation.as_ref())?;
    Ok(report.violation.is_none() && !report.is_vacuous)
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
        let txn::Report { violation, path, .. } = mistake.search();
        good &= write_verdict(&mut out, &format!("txn {mistake:?}"), violation, mistake.planted().1, path.len())?;
    }
    for mistake in locking::Mistake::value_variants() {
        let txn::Report { violation, path, .. } = mistake.search();
        good &= write_verdict(&mut out, &format!("locking {mistake:?}"), violation, mistake.planted().1, path.len())?;
    }
    for mistake in marks::Mistake::value_variants() {
        let marks::Report { violation, path, .. } = mistake.search();
        good &= write_verdict(&mut out, &format!("marks {mistake:?}"), violation, mistake.planted().1, path.len())?;
    }
    for mistake in votes::Mistake::value_variants() {
        let marks::Report { violation, path, .. } = mistake.search();
        good &= write_verdict(&mut out, &format!("votes {mistake:?}"), violation, mistake.planted().1, path.len())?;
    }
    Ok(good)
}

/// Prints what the search for a planted bug has found. Returns true if that is the expected violation.
fn write_verdict<V: Copy + PartialEq + Debug>(
    out: &mut impl Write,
    name: &str,
    found: Option<V>,
    expected: V,
    steps: usize,
) -> io::Result<bool> {
    if found == Some(expected) {
        writeln!(out, "{name:<30} {expected:?} after {steps} steps").map(|()| true)
    } else {
        writeln!(out, "{name:<30} {found:?}, but {expected:?} was expected").map(|()| false)
    }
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

fn write_steps(out: &mut impl Write, path: &[String], violation: Option<impl Debug>) -> io::Result<()> {
    path.iter().zip(1..).try_for_each(|(step, number)| writeln!(out, "{number:>3}. {step}"))?;
    violation.map_or(Ok(()), |violation| writeln!(out, "{violation:?}"))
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
