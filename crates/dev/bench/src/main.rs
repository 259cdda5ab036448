//! Entry point of `scatter-bench`: runs a subcommand and publishes its results.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{CommandFactory as _, FromArgMatches as _};
use scatter_bench::cli::{Command, Options};
use scatter_bench::cluster::Programs;
use scatter_bench::error::BoxError;
use scatter_bench::load::{Length, LoadHandle, Target};
use scatter_bench::measure::Summary;
use scatter_bench::options::{CompareOptions, FullOptions, GroupsOptions, LoadOptions, ScansOptions, SecurityOptions};
use scatter_bench::report::Report;
use scatter_bench::workload::{Values, key_text};
use scatter_bench::{
    backup, batches, chirp, compare, consul, coordination, deployed, field, floor, full, groups, host, interrupt, load,
    neighbours, options, paper, process, quotas, release, scale, scans, security, sites, threads, train, transactions,
};

fn main() -> ExitCode {
    let version = format!("{} ({})", env!("CARGO_PKG_VERSION"), option_env!("SCATTER_COMMIT").unwrap_or("unknown"));
    let matches = Options::command().version(&*version.leak()).get_matches();
    let outcome = match Options::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()).command {
        Command::Load(options) => run_load(&options),
        Command::Compare(options) => run_compare(&options),
        Command::Deployed(options) => run_deployed(&options),
        Command::Release(options) => run_release(&options),
        Command::Groups(options) => run_groups(&options),
        Command::Scans(options) => run_scans(&options),
        Command::Full(options) => run_full(&options),
        Command::Security(options) => run_security(&options),
        Command::Scale(options) => run_scale(&options),
        Command::Threads(options) => run_threads(&options),
        Command::Neighbours(options) => run_neighbours(&options),
        Command::Quotas(options) => run_quotas(&options),
        Command::Field(options) => run_field(&options),
        Command::Transactions(options) => run_transactions(&options),
        Command::Backup(options) => run_backup(&options),
        Command::Follow(options) => run_follow(&options),
        Command::Snapshots(options) => run_snapshots(&options),
        Command::Sites(options) => run_sites(&options),
        Command::Coordination(options) => run_coordination(&options),
        Command::Consul(options) => run_consul(&options),
        Command::Chirp(options) => chirp::run(&options),
        Command::Paper(options) => run_paper(&options),
        Command::Train(options) => run_train(&options),
        Command::Conditions { paths, tables } => print_conditions(&paths, &tables),
        Command::Floor { listen } => floor::serve(listen).map_err(Into::into),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("scatter-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run_load(options: &LoadOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let plan = options.plan()?;
    if options.fill_first {
        let Target::Http(nodes) = &plan.target else {
            return Err("--fill-first needs the http:// URL of a Scatter node".into());
        };
        let pair = |number| (key_text(number), Values::Binary.value(options.value_bytes));
        batches::fill(nodes[0], options.keys, pair)?;
    }
    let timed = match plan.length {
        Length::Timed { duration, .. } => Some(duration),
        Length::EachOnce => None,
    };
    let own = std::process::id();
    let started = Instant::now();
    let running = load::start(plan)?;
    let from = running.window().from;
    show_progress(&running, |now| now >= from)?;
    let before = (process::cpu_time_of(&options.pid)?, process::cpu_time(own)?);
    let until = timed.map_or(running.window().until, |duration| from + duration);
    show_progress(&running, |now| now >= until)?;
    let after = (process::cpu_time_of(&options.pid)?, process::cpu_time(own)?);
    let summary = running.finish()?.summary(timed.unwrap_or_else(|| started.elapsed()));
    let each = |used: Duration| used.as_secs_f64() * 1e6 / summary.operations().max(1) as f64;
    let server = (!options.pid.is_empty()).then(|| each(after.0.saturating_sub(before.0)));
    print_load(&summary, server, each(after.1.saturating_sub(before.1)), options.json)?;
    interrupt::check()?;
    if summary.operations() == 0 { Err("no operation succeeded".into()) } else { Ok(()) }
}

/// Prints progress to stderr every second, until `is_done` returns true or the run ends.
fn show_progress(running: &LoadHandle, is_done: impl Fn(Instant) -> bool) -> Result<(), interrupt::Interrupted> {
    let (mut reported, mut at) = (running.progress(), Instant::now());
    while !is_done(Instant::now()) && !running.is_finished() {
        std::thread::sleep(Duration::from_millis(5));
        let span = at.elapsed();
        if span >= Duration::from_secs(1) {
            let total = running.progress();
            let phase = if Instant::now() < running.window().from { "warm-up" } else { "measuring" };
            let rate = (total - reported) as f64 / span.as_secs_f64();
            eprintln!("{phase}: {total} operations, {rate:.0}/s, {} failures", running.failed());
            (reported, at) = (total, Instant::now());
        }
        if interrupt::requested() {
            break;
        }
    }
    Ok(())
}

fn print_load(summary: &Summary, server: Option<f64>, generator: f64, json: bool) -> Result<(), BoxError> {
    let mut out = std::io::stdout().lock();
    if json {
        let value = serde_json::json!({
            "summary": summary, "server_cpu_us": server, "generator_cpu_us": generator,
        });
        writeln!(out, "{}", serde_json::to_string_pretty(&value)?)?;
        return Ok(());
    }
    for (name, latency) in [("PUT", &summary.put), ("GET", &summary.get)] {
        let Some(latency) = latency else { continue };
        writeln!(
            out,
            "{name}: {:.0} ops/s, p50 {:.0} µs, p90 {:.0} µs, p99 {:.0} µs, p99.9 {:.0} µs, max {:.0} µs \
             ({} operations)",
            latency.operations_per_second,
            latency.p50_us,
            latency.p90_us,
            latency.p99_us,
            latency.p999_us,
            latency.max_us,
            latency.operations
        )?;
    }
    if let Some(server) = server {
        writeln!(out, "server CPU: {server:.1} µs per operation")?;
    }
    writeln!(out, "generator CPU: {generator:.1} µs per operation")?;
    writeln!(out, "failures: {} {:?}", summary.failures(), summary.errors)?;
    Ok(())
}

fn programs(etcd: &Path, scatter: Option<&Path>) -> Result<Programs, BoxError> {
    let bench = std::env::current_exe()?;
    let beside = bench.parent().ok_or("the executable has no parent directory")?.to_owned();
    Ok(Programs { etcd: etcd.to_owned(), scatter: scatter.map_or(beside, Path::to_owned), bench })
}

/// Creates a temporary directory for data and logs. By default, the directory is created next to this program, because
/// `/tmp` might be an in-memory file system.
fn work_dir(programs: &Programs, wanted: Option<&Path>) -> Result<tempfile::TempDir, BoxError> {
    let beside = programs.bench.parent().ok_or("the executable has no parent directory")?;
    let parent = wanted.unwrap_or(beside);
    Ok(tempfile::Builder::new().prefix("bench-data-").tempdir_in(parent)?)
}

fn prepare(paths: &options::PathOptions) -> Result<(Programs, tempfile::TempDir), BoxError> {
    let programs = programs(&paths.etcd, paths.binaries.as_deref())?;
    let dir = work_dir(&programs, paths.work.as_deref())?;
    Ok((programs, dir))
}

fn print_conditions(paths: &options::PathOptions, tables: &options::TableOptions) -> Result<(), BoxError> {
    let (programs, dir) = prepare(paths)?;
    let facts = host::Provenance::gather(tables, &programs, String::new(), Some(&programs.etcd), dir.path())?;
    Ok(writeln!(std::io::stdout(), "{}", facts.csv())?)
}

fn run_compare(options: &CompareOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let settings = options.settings()?;
    let (programs, dir) = prepare(&options.paths)?;
    let facts = host::Provenance::gather(
        &options.tables,
        &programs,
        options::describe(&settings),
        Some(&programs.etcd),
        dir.path(),
    )?;
    let findings = compare::compare(&settings, &programs, dir.path())?;
    let report = Report { facts, runs: findings.runs, memory: findings.memory, gaps: findings.gaps };
    if let Some(path) = &options.json {
        serde_json::to_writer_pretty(File::create(path)?, &report)?;
    }
    options.tables.publish(compare::SECTION, &report.markdown())
}

fn run_deployed(options: &deployed::DeployedOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let (programs, dir) = prepare(&options.paths)?;
    deployed::run(options, &programs, dir.path())
}

fn run_release(options: &release::ReleaseOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let (programs, dir) = prepare(&options.paths)?;
    release::run(options, &programs, dir.path())
}

fn run_groups(options: &GroupsOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let settings = options.settings()?;
    let programs = programs(Path::new("etcd"), options.binaries.as_deref())?;
    let dir = work_dir(&programs, options.work.as_deref())?;
    let load = "closed loop, 256-byte values, through one gateway to three nodes.".to_owned();
    let facts = host::Provenance::gather(&options.tables, &programs, load, None, dir.path())?;
    let findings = groups::measure(&settings, &programs, dir.path())?;
    let report = groups::report::Report { facts, findings };
    if let Some(path) = &options.json {
        serde_json::to_writer_pretty(File::create(path)?, &report)?;
    }
    report.parts().iter().try_for_each(|(part, text)| options.tables.publish(part, text))
}

fn run_security(options: &SecurityOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let programs = programs("etcd".as_ref(), None)?;
    let dir = work_dir(&programs, None)?;
    let load = format!(
        "closed loop, 64 connections, values of 256 bytes, {} rounds of {:?}.",
        options.rounds, options.duration
    );
    let mut text = host::Provenance::gather(&options.tables, &programs, load, None, dir.path())?.markdown();
    let measured = security::measure(&programs, dir.path(), options.rounds, options.duration);
    text += &measured?;
    options.tables.publish(security::SECTION, &text)
}

fn run_neighbours(options: &neighbours::NeighbourOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let programs = programs("etcd".as_ref(), options.binaries.as_deref())?;
    let dir = work_dir(&programs, None)?;
    let load = format!("{:?} without the neighbour, then equally long with it.", options.duration);
    let facts = host::Provenance::gather(&options.tables, &programs, load, None, dir.path())?;
    let table = neighbours::measure(options, &programs, dir.path())?;
    options.tables.publish(neighbours::SECTION, &(facts.markdown() + &table))
}

fn run_quotas(options: &quotas::QuotaOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let (programs, dir) = prepare(&options.paths)?;
    quotas::run(options, &programs, dir.path())
}

fn run_field(options: &field::FieldOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let programs = programs("etcd".as_ref(), options.binaries.as_deref())?;
    field::run(options, &programs, work_dir(&programs, None)?.path())
}

fn run_transactions(options: &transactions::TransactionOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let (programs, dir) = prepare(&options.paths)?;
    let facts = host::Provenance::gather(&options.tables, &programs, options.describe(), options.peer(), dir.path())?;
    let tables = transactions::measure(options, &programs, dir.path())?;
    options.tables.publish(transactions::SECTION, &(facts.markdown() + &tables))
}

fn run_backup(options: &backup::BackupOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let (programs, dir) = prepare(&options.paths)?;
    let facts = host::Provenance::gather(&options.tables, &programs, options.describe(), options.peer(), dir.path())?;
    let tables = backup::measure(options, &programs, dir.path())?;
    options.tables.publish(backup::SECTION, &(facts.markdown() + &tables))
}

fn run_follow(options: &backup::follow::FollowOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let (programs, dir) = prepare(&options.paths)?;
    backup::follow::run(options, &programs, dir.path())
}

fn run_snapshots(options: &scans::snapshots::SnapshotOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let (programs, dir) = prepare(&options.paths)?;
    scans::snapshots::run(options, &programs, dir.path())
}

fn run_sites(options: &sites::SitesOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let (programs, dir) = prepare(&options.paths)?;
    sites::run(options, &programs, dir.path())
}

fn run_coordination(options: &coordination::CoordinationOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let (programs, dir) = prepare(&options.paths)?;
    coordination::run(options, &programs, dir.path())
}

fn run_consul(options: &consul::ConsulOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let programs = programs("etcd".as_ref(), options.binaries.as_deref())?;
    consul::run(options, &programs, work_dir(&programs, None)?.path())
}

fn run_paper(options: &paper::PaperOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let (programs, dir) = prepare(&options.paths)?;
    paper::run(options, &programs, dir.path())
}

fn run_train(options: &train::TrainOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let (programs, dir) = prepare(&options.paths)?;
    train::run(options, &programs, dir.path())
}

fn run_scale(options: &scale::ScaleOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let (programs, dir) = prepare(&options.paths)?;
    scale::run(options, &programs, dir.path())
}

fn run_threads(options: &threads::ThreadsOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let (programs, dir) = prepare(&options.paths)?;
    threads::run(options, &programs, dir.path())
}

fn run_scans(options: &ScansOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let programs = programs(&options.etcd, None)?;
    let dir = work_dir(&programs, None)?;
    let ScansOptions { connections, rounds, duration, .. } = options;
    let load = format!("closed loop, {connections} connections and {rounds} rounds of {duration:?} for the pages.");
    let mut text =
        host::Provenance::gather(&options.tables, &programs, load, Some(&options.etcd), dir.path())?.markdown();
    if options.rounds > 0 {
        text += "\n### Pages\n\n";
        text += &scans::pages::measure(options, &programs, dir.path())?;
    }
    if options.keys > 0 {
        text += "\n### One long scan\n\n";
        text += &scans::long::measure(&programs, dir.path(), options.keys)?;
    }
    options.tables.publish(scans::SECTION, &text)
}

fn run_full(options: &FullOptions) -> Result<(), BoxError> {
    interrupt::listen()?;
    let programs = programs(&options.etcd, None)?;
    let dir = work_dir(&programs, None)?;
    let FullOptions { keys, value_bytes, rounds, duration, .. } = options;
    let load = format!(
        "closed loop, 64 connections, {keys} keys, {value_bytes}-byte values, {rounds} rounds of {duration:?}."
    );
    let mut text =
        host::Provenance::gather(&options.tables, &programs, load, Some(&options.etcd), dir.path())?.markdown();
    text += &full::measure(options, &programs, dir.path())?;
    options.tables.publish(full::SECTION, &text)
}
