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
//! timeline      records availability, latency and cluster size over time
//! report, plot  decide whether the run passed, and render the results
//! external      runs only the clients and the checker, against an external cluster
//! ```

mod books;
mod client;
mod events;
mod fleet;
mod interrupt;
mod judge;
mod lifetime;
mod member_reads;
mod missing;
mod options;
mod orders;
mod plot;
mod report;
mod ring;
mod timeline;

use books::Books;
use clap::Parser;
use client::{Client, Shared};
use events::Events;
use fleet::Fleet;
use options::{Command, Mode, Options, Replace};
use orders::Orders;
use report::Findings;
use scatter_figure::document::WriteError;
use scatter_sim::random::Random;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use timeline::Timeline;

const PROGRAMS: [&str; 3] = ["scatter-node", "scatter-gateway", "scatter-admin"];
const TICK: Duration = Duration::from_millis(50);
const SAMPLE: Duration = Duration::from_secs(1);
/// Number of samples between two progress lines.
const SHOWN: u64 = 10;

/// A failure to start the run or to write its report.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{0}")]
    Options(&'static str),
    #[error("{} does not exist; build it with `make churn`, or set --programs", .0.display())]
    Program(PathBuf),
    #[error("{}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error("the documentation was not written: {0}")]
    Documentation(#[from] WriteError),
}

fn main() -> ExitCode {
    let command = Command::parse();
    let outcome = match &command.judge {
        Some(Mode::Judge(options)) => Ok(judge::run(options)),
        None => {
            interrupt::listen();
            run(&command.options)
        }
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
    if let Some(problem) = options.problem() {
        return Err(Error::Options(problem));
    }
    scatter_e2e::programs::take_from(programs(options)?);
    let at = |path: &Path| {
        let path = path.to_owned();
        move |error| Error::Io { path, error }
    };
    std::fs::create_dir_all(&options.out).map_err(at(&options.out))?;
    let path = options.out.join("events.log");
    let events = Events::create(&path).map_err(at(&path))?;
    let mut random = Random::new(options.seed);
    let mut fleet = Fleet::start(options, &events, random.fork());
    events.show(&format!(
        "{} nodes are ready; their data and logs: {}",
        options.nodes,
        fleet.cluster.folder().display()
    ));
    if options.member_reads && options.group_size > 1 {
        events.show("waiting until followers serve reads");
        member_reads::wait_until_served(&fleet.cluster);
    }
    let findings = churn(options, &events, &mut fleet, &mut random);
    let failures = findings.failures();
    fleet.cluster.keep_folder(options.keep || !failures.is_empty());

    let write = |name: &str, text: String| {
        let path = options.out.join(name);
        std::fs::write(&path, text).map_err(at(&path))
    };
    write("churn.json", format!("{:#}\n", report::json(options, &findings)))?;
    let figure = plot::draw(&findings.figures);
    write("churn.svg", figure.clone())?;
    let mut text = report::table(options, &findings);
    for detail in findings.details() {
        text.push_str(&format!("\n{detail}\n"));
    }
    text.push_str(&format!("\nreport, plot and event log: {}\n", options.out.display()));
    for failure in &failures {
        text.push_str(&format!("FAILED: {failure}\n"));
    }
    if !failures.is_empty() {
        text.push_str(&format!("data and logs of the processes: {}\n", fleet.cluster.folder().display()));
    }
    // Ignore a closed stdout, because the results are also in the output files.
    let _ = write!(io::stdout(), "{text}");
    // An interrupted run does not match the command that the documentation would show.
    if options.write && failures.is_empty() && !interrupt::requested() {
        report::SECTION.write(&options.docs, &report::section(options, &findings), &figure)?;
    }
    Ok(failures.is_empty())
}

/// Returns the directory with Scatter's binaries.
fn programs(options: &Options) -> Result<PathBuf, Error> {
    let own = || std::env::current_exe().ok()?.parent().map(Path::to_owned);
    let folder = options.programs.clone().or_else(own).unwrap_or_default();
    match PROGRAMS.iter().map(|name| folder.join(name)).find(|path| !path.is_file()) {
        Some(missing) => Err(Error::Program(missing)),
        None => Ok(folder),
    }
}

/// Prepares the ring, runs the clients, kills and admin operations, and collects the results.
fn churn(options: &Options, events: &Events, fleet: &mut Fleet<'_>, random: &mut Random) -> Findings {
    let orders = Orders::new(fleet.operator(), options, events);
    orders.prepare();
    let shared = Shared {
        books: Books::new(options.keys, options.turns_per_key, options.kept_keys),
        timeline: Timeline::new(options.duration),
        stop: AtomicBool::new(false),
        gateways: vec![fleet.gateway()],
        prefix: "churn".to_owned(),
        timeout: None,
        value_bytes: options.value_bytes,
        pace: options.pace,
        odd: Mutex::default(),
    };
    // Repairs use a separate instance, because they continue after the random operations stop.
    let repairs = Orders::new(fleet.operator(), options, events);
    let (seconds, rest) = std::thread::scope(|scope| {
        // Stop the scoped threads even if this thread panics. Otherwise the scope would never end.
        let _stop = Stop { shared: &shared, orders: [&orders, &repairs] };
        for number in 0..options.clients {
            let (shared, random) = (&shared, random.fork());
            scope.spawn(move || Client::new(number, shared, random).run());
        }
        if options.replace == Replace::ByHand {
            scope.spawn(|| repairs.replace_the_dead());
        }
        if !options.order_every.is_zero() {
            let (orders, timeline, random) = (&orders, &shared.timeline, random.fork());
            scope.spawn(move || orders.disturb(random, timeline));
        }
        events.show("starting the clients and the churn");
        let seconds = come_and_go(options, events, fleet, &shared);
        shared.stop.store(true, Ordering::Relaxed);
        orders.stop();
        events.show("the churn is over");
        (seconds, come_to_rest(options, events, fleet, &shared.timeline))
    });
    events.show("reading every key once more");
    let unread = client::read_everything(&shared, options.patience, || fleet.notice_ends());
    fleet.notice_ends();
    let mut tally = orders.tally();
    tally.extend(repairs.tally());
    Findings {
        figures: shared.timeline.finish(),
        seconds,
        nodes: fleet.counts.clone(),
        orders: tally,
        judged: shared.books.judged(),
        odd: shared.odd.into_inner().unwrap_or_else(PoisonError::into_inner),
        rest,
        unread,
        member_reads: member_reads::served(fleet.gateway()),
    }
}

/// A guard that stops the clients and the admin operations on drop.
struct Stop<'a> {
    shared: &'a Shared,
    orders: [&'a Orders<'a>; 2],
}

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.orders.iter().for_each(|orders| orders.stop());
    }
}

/// Kills and starts nodes for the configured duration. Returns the elapsed seconds.
fn come_and_go(options: &Options, events: &Events, fleet: &mut Fleet<'_>, shared: &Shared) -> f64 {
    let began = Instant::now();
    let (mut next, mut samples) = (began, 0_u64);
    fleet.let_die();
    while began.elapsed() < options.duration && !interrupt::requested() {
        fleet.tick(&shared.timeline);
        if Instant::now() >= next {
            next += SAMPLE;
            samples += 1;
            shared.timeline.sample(fleet.len(), fleet.look().map(|ring| ring.groups.len()));
            if samples.is_multiple_of(SHOWN) {
                events.show(&progress(fleet, shared));
            }
        }
        std::thread::sleep(TICK);
    }
    began.elapsed().as_secs_f64()
}

fn progress(fleet: &Fleet<'_>, shared: &Shared) -> String {
    let judged = shared.books.judged();
    format!(
        "{:.0} s: {} nodes, {} killed, {:.1} % recently answered, {} histories checked, {} violations",
        shared.timeline.seconds(),
        fleet.len(),
        fleet.counts.kills,
        shared.timeline.lately(SHOWN as usize),
        judged.keys,
        judged.violated
    )
}

/// Waits until the ring is stable. Returns the elapsed seconds, or the remaining problem after a timeout.
fn come_to_rest(options: &Options, events: &Events, fleet: &mut Fleet<'_>, timeline: &Timeline) -> Result<f64, String> {
    let began = Instant::now();
    fleet.let_live();
    loop {
        fleet.tick(timeline);
        let unrest = match fleet.look() {
            _ if !fleet.is_complete() => Some("a node is not ready".to_owned()),
            None => Some("the admin server does not return the ring".to_owned()),
            Some(ring) => ring.unrest(&events.alive(), options.group_size),
        };
        let seconds = began.elapsed().as_secs_f64();
        match unrest {
            None => {
                events.show(&format!("the ring is stable after {seconds:.1} s"));
                return Ok(seconds);
            }
            Some(unrest) if began.elapsed() > options.patience => {
                events.show(&format!("the ring did not become stable: {unrest}"));
                return Err(unrest);
            }
            Some(_) => std::thread::sleep(SAMPLE),
        }
    }
}
