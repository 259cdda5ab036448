//! `scatter-churn`: tests a cluster of real processes for linearizability and availability under churn.
//!
//! Clients use the gateway while nodes are killed with SIGKILL and replaced by nodes with empty disks. Random admin
//! operations split and merge groups, move boundaries, swap members and transfer leadership. The simulator's checker
//! verifies the client histories continuously. After the churn, the ring must become stable, and every key is read once
//! more.
//!
//! ```text
//! fleet         kills and starts nodes
//! member_reads  assigns zones, so that followers serve reads
//! dead_voters   measures the time until dead voters are replaced
//! admin_ops     runs admin operations
//! client        sends reads, writes, deletes and conditional writes
//! histories     records and checks the history of each key
//! txn           runs and checks bank transfers and list appends
//! coordination  runs and checks watchers and lock holders
//! timeline      records availability, latency and cluster size over time
//! report, plot  decide whether the run passed, and render the results
//! external      runs only the clients and the checker, against an external cluster
//! paper         runs the paper's churn experiment across three sites
//! soak          adds workloads and faults, and checks that the use of resources levels off
//! ```

mod admin_ops;
mod client;
mod coordination;
mod dead_voters;
mod events;
mod external;
mod fleet;
mod histories;
mod interrupt;
mod lifetime;
mod member_reads;
mod options;
mod paper;
mod plot;
mod report;
mod scatterctl;
mod soak;
mod timeline;
mod txn;

use admin_ops::AdminOps;
use clap::Parser;
use client::{Client, Shared};
use coordination::Coordination;
use events::Events;
use fleet::Fleet;
use options::{Command, Mode, Options, Replace};
use report::Results;
use scatter_figure::document::WriteError;
use scatter_sim::random::Random;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use timeline::Timeline;
use txn::Transactions;

const SERVERS: [&str; 3] = ["scatter-node", "scatter-gateway", "scatter-admin"];
const TICK: Duration = Duration::from_millis(50);
const SAMPLE: Duration = Duration::from_secs(1);
/// Number of samples between two progress lines.
const SAMPLES_PER_PROGRESS_LINE: u64 = 10;

/// A failure to start the run or to write its report.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{0}")]
    Options(&'static str),
    #[error("the cluster was not set up: {0}")]
    Setup(String),
    #[error("{} does not exist; build it with `make churn`, or set --programs", .0.display())]
    Program(PathBuf),
    #[error("{}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error("the documentation was not written: {0}")]
    Documentation(#[from] WriteError),
    #[error("{0}")]
    Publication(#[from] scatter_figure::publication::Refusal),
}

/// Returns a function that adds `path` to an I/O error.
fn at(path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::Io { path: path.to_owned(), error }
}

fn main() -> ExitCode {
    let command = Command::parse();
    let outcome = match &command.mode {
        Some(Mode::Judge(options)) => Ok(external::run(options)),
        Some(Mode::Paper(options)) => paper::run(options),
        Some(Mode::Soak(options)) => soak::run(options),
        None => run(&command.options),
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            // Ignore a closed stderr.
            let _ = writeln!(io::stderr(), "churn: {error}");
            ExitCode::from(2)
        }
    }
}

/// Runs the churn and writes the reports. Returns true if the run passed.
fn run(options: &Options) -> Result<bool, Error> {
    let events = prepare(options)?;
    let mut random = Random::new(options.seed);
    let mut fleet = Fleet::start(options, &events, random.fork());
    let results = churn(options, &events, &mut fleet, &mut random, |fleet, workloads| {
        run_churn(options, &events, fleet, workloads.shared);
    });
    let path = options.out.join("churn.json");
    let written = std::fs::write(&path, format!("{:#}\n", report::json(options, &results))).map_err(at(&path));
    let passed = conclude(options, &mut fleet, &results, report::table(options, &results), &results.failures());
    written.and(passed)
}

/// Checks the options and the programs, and creates the event log.
fn prepare(options: &Options) -> Result<Events, Error> {
    if let Some(problem) = options.problem() {
        return Err(Error::Options(problem));
    }
    interrupt::listen();
    scatter_testbed::programs::set_dir(programs(options.programs.clone(), &["scatterctl"])?);
    std::fs::create_dir_all(&options.out).map_err(at(&options.out))?;
    let path = options.out.join("events.log");
    Events::create(&path).map_err(at(&path))
}

/// Prints and saves a report that starts with `text`, and saves the plot. Returns true if the run passed.
fn conclude(
    options: &Options,
    fleet: &mut Fleet<'_>,
    results: &Results,
    mut text: String,
    failures: &[String],
) -> Result<bool, Error> {
    fleet.cluster.keep_dir(options.keep || !failures.is_empty());
    for detail in results.details() {
        text.push_str(&format!("\n{detail}\n"));
    }
    text.push_str(&format!("\nreport, plot and event log: {}\n", options.out.display()));
    for failure in failures {
        text.push_str(&format!("FAILED: {failure}\n"));
    }
    if !failures.is_empty() {
        text.push_str(&format!("data and logs of the processes: {}\n", fleet.cluster.dir().display()));
    }
    // Ignore a closed stdout, because the results are also in the output files.
    let _ = write!(io::stdout(), "{text}");
    for (name, content) in [("report.txt", text), ("churn.svg", plot::draw(&results.stats))] {
        let path = options.out.join(name);
        std::fs::write(&path, content).map_err(at(&path))?;
    }
    Ok(failures.is_empty())
}

/// Returns the directory with Scatter's servers and with `tools`.
fn programs(chosen: Option<PathBuf>, tools: &[&str]) -> Result<PathBuf, Error> {
    let folder = scatter_testbed::programs::dir_or_own(chosen.as_deref());
    match SERVERS.iter().chain(tools).map(|name| folder.join(name)).find(|path| !path.is_file()) {
        Some(missing) => Err(Error::Program(missing)),
        None => Ok(folder),
    }
}

/// The running workloads.
struct Workloads<'a> {
    shared: &'a Shared,
    transactions: Option<&'a Transactions<'a>>,
    coordination: &'a Coordination<'a>,
}

impl Workloads<'_> {
    /// Describes the first violations and unexpected replies of each workload so far.
    fn violations(&self) -> Vec<String> {
        let unexpected = txn::lock(&self.shared.unexpected).clone();
        let transactions = self.transactions.map(Transactions::violations).unwrap_or_default();
        [self.shared.histories.checks().violations, unexpected, transactions, self.coordination.violations()].concat()
    }
}

/// Prepares the ring, runs the workloads and admin operations until `faults` returns, and collects the results.
fn churn(
    options: &Options,
    events: &Events,
    fleet: &mut Fleet<'_>,
    random: &mut Random,
    faults: impl FnOnce(&mut Fleet<'_>, &Workloads<'_>),
) -> Results {
    events.show(&format!("{} nodes are ready; their data and logs: {}", options.nodes, fleet.cluster.dir().display()));
    if options.member_reads && options.group_size > 1 {
        events.show("waiting until followers serve reads");
        member_reads::wait_until_served(&fleet.cluster);
    }
    // Wait for transactions before the ring is split, so that the new groups inherit the feature level.
    let transactions = (options.txn_clients > 0).then(|| {
        events.show("waiting until the cluster accepts transactions");
        Transactions::prepare(options, fleet.gateway())
    });
    let coordination = Coordination::prepare(options, fleet.gateway(), fleet.cluster.dir());
    let pinned = fleet.cluster.nodes.first().filter(|_| options.pin_first_node);
    let mut admin_ops = AdminOps::new(fleet.operator(), options, events);
    admin_ops.pinned = pinned.map(|node| node.id());
    if !options.is_deployed {
        admin_ops.prepare();
    }
    let shared = Shared::new(options, [fleet.gateway()].into_iter().chain(pinned.map(|node| node.http)).collect());
    // The replacement of dead members uses a separate `AdminOps`, because it continues after the random operations
    // stop.
    let repairs = AdminOps::new(fleet.operator(), options, events);
    let (seconds, stable_after) = std::thread::scope(|scope| {
        // Stop the scoped threads even if this thread panics. Otherwise the scope would never end.
        let _stop = Stop { shared: &shared, admin_ops: &[&admin_ops, &repairs] };
        for number in 0..options.clients {
            let (shared, random) = (&shared, random.fork());
            scope.spawn(move || Client::new(number, shared, random).run());
        }
        if let Some(transactions) = &transactions {
            for _ in 0..options.txn_clients {
                let (stop, random) = (&shared.stop, random.fork());
                scope.spawn(move || transactions.run_client(random, stop));
            }
            if options.cuts {
                scope.spawn(|| transactions.audit_cuts(&shared.stop));
            }
        }
        coordination.spawn(scope, random, &shared.stop);
        if options.replace == Replace::ByHand {
            scope.spawn(|| repairs.replace_dead_members());
        }
        if !options.order_every.is_zero() {
            let (admin_ops, timeline, random) = (&admin_ops, &shared.timeline, random.fork());
            scope.spawn(move || admin_ops.run_random(random, timeline));
        }
        events.show("starting the clients and the churn");
        faults(fleet, &Workloads { shared: &shared, transactions: transactions.as_ref(), coordination: &coordination });
        let seconds = shared.timeline.seconds();
        shared.stop.store(true, Ordering::Relaxed);
        admin_ops.stop();
        events.show("the churn is over");
        (seconds, wait_until_stable(options, events, fleet, &shared.timeline))
    });
    events.show("reading every key once more");
    let unread = client::read_everything(&shared, options.patience, || fleet.detect_exits());
    let nodes: Vec<_> = fleet.cluster.nodes.iter().map(|node| node.http).collect();
    let coordination = coordination.finish();
    let transactions = transactions.map(|transactions| transactions.finish(&nodes));
    fleet.detect_exits();
    let mut tally = admin_ops.tally();
    tally.extend(repairs.tally());
    Results {
        stats: shared.timeline.finish(),
        seconds,
        nodes: fleet.counts.clone(),
        admin_ops: tally,
        checks: shared.histories.checks(),
        unexpected: shared.unexpected.into_inner().unwrap_or_else(PoisonError::into_inner),
        stable_after,
        unread,
        transactions,
        coordination,
        member_reads: member_reads::served(fleet.gateway()),
    }
}

/// A guard that stops the clients and the admin operations on drop.
struct Stop<'a> {
    shared: &'a Shared,
    admin_ops: &'a [&'a AdminOps<'a>],
}

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.admin_ops.iter().for_each(|admin_ops| admin_ops.stop());
    }
}

/// Kills and starts nodes for the configured duration.
fn run_churn(options: &Options, events: &Events, fleet: &mut Fleet<'_>, shared: &Shared) {
    let began = Instant::now();
    let (mut next, mut samples) = (began, 0_u64);
    fleet.schedule_kills();
    while began.elapsed() < options.duration && !interrupt::requested() {
        fleet.tick(&shared.timeline);
        if Instant::now() >= next {
            next += SAMPLE;
            samples += 1;
            shared.timeline.sample(fleet.len(), fleet.observe().map(|ring| ring.groups.len()));
            if samples.is_multiple_of(SAMPLES_PER_PROGRESS_LINE) {
                events.show(&progress(fleet, shared));
            }
        }
        std::thread::sleep(TICK);
    }
}

fn progress(fleet: &Fleet<'_>, shared: &Shared) -> String {
    let checks = shared.histories.checks();
    format!(
        "{:.0} s: {} nodes, {} killed, {:.1} % recently answered, {} histories checked, {} violations",
        shared.timeline.seconds(),
        fleet.len(),
        fleet.counts.kills,
        shared.timeline.recent_percent(SAMPLES_PER_PROGRESS_LINE as usize),
        checks.keys,
        checks.violated
    )
}

/// Waits until the ring is stable. Returns the elapsed seconds, or the remaining problem after a timeout.
fn wait_until_stable(
    options: &Options,
    events: &Events,
    fleet: &mut Fleet<'_>,
    timeline: &Timeline,
) -> Result<f64, String> {
    let began = Instant::now();
    loop {
        // Cancel the scheduled kills in every iteration, because `tick` schedules a kill for each node that it starts.
        fleet.cancel_kills();
        fleet.tick(timeline);
        let instability = match fleet.observe() {
            _ if !fleet.is_complete() => Some("a node is not ready".to_owned()),
            None => Some("the admin server does not return the ring".to_owned()),
            Some(ring) => ring.instability(&events.alive(), options.group_size),
        };
        let seconds = began.elapsed().as_secs_f64();
        match instability {
            None => {
                events.show(&format!("the ring is stable after {seconds:.1} s"));
                return Ok(seconds);
            }
            Some(instability) if began.elapsed() > options.patience => {
                events.show(&format!("the ring did not become stable: {instability}"));
                return Err(instability);
            }
            Some(_) => std::thread::sleep(SAMPLE),
        }
    }
}
