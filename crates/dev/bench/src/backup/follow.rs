//! `scatter-bench follow`: measures what a continuous backup costs, and how old its last restore point gets.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use scatter_figure::with_commas;
use scatter_testbed::process::Process;

use super::{data, gateway, latency, scatterctl, start_filled};
use crate::cluster::{Cluster, Programs};
use crate::error::BoxError;
use crate::groups::setup::plan;
use crate::host::Provenance;
use crate::load::{self, Length};
use crate::options::{PathOptions, TableOptions, parse_duration};
use crate::table::Table;
use crate::workload::{MAX_KEYS, Workload};
use crate::{interrupt, probe, process, steady};

const SECTION: &str = "follow";
const CONNECTIONS: usize = 64;
const WARM_UP: Duration = Duration::from_secs(1);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const FIRST_POINT_TIMEOUT: Duration = Duration::from_secs(300);

/// The options of `follow`.
#[derive(Args, Debug)]
#[command(args_override_self = true)]
pub struct FollowOptions {
    /// Number of keys in the full backup.
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u64).range(1..=MAX_KEYS))]
    keys: u64,
    /// Number of groups.
    #[arg(long, default_value_t = 32, value_parser = value_parser!(u16).range(1..))]
    groups: u16,
    /// Writes per second of the steady client.
    #[arg(long, default_value_t = 5_000, value_parser = value_parser!(u32).range(1..=100_000))]
    writes: u32,
    /// The follower's --every. A run at the peak rate lasts one such interval, and the steady run lasts two.
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    every: Duration,
    /// Number of rounds at the peak rate.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Number of marks for which the pause of writes is measured.
    #[arg(long, default_value_t = 20)]
    marks: u16,
    /// Paths of the binaries and the data.
    #[command(flatten)]
    pub paths: PathOptions,
    #[command(flatten)]
    tables: TableOptions,
}

/// Measures a cluster with a follower and one without, and publishes the results.
pub fn run(options: &FollowOptions, programs: &Programs, dir: &Path) -> Result<(), BoxError> {
    let FollowOptions { keys, groups, writes, every, .. } = *options;
    let summary = format!("{keys} keys in {groups} groups, {writes} steady writes/s, a restore point every {every:?}.");
    let facts = Provenance::gather(&options.tables, programs, summary, None, dir)?;
    rlimit::increase_nofile_limit(u64::MAX)?;
    // The baseline has its own cluster, because nodes keep recording changes after a follower has stopped.
    let alone = start_filled(groups, programs, &dir.join("alone"), keys)?;
    let followed = start_filled(groups, programs, &dir.join("followed"), keys)?;
    let gateways = [gateway(&alone)?, gateway(&followed)?];
    let mut follower = Follower::start(every, programs, &followed, dir)?;
    let mut table = Table::new(&[
        "load",
        "PUT/s without a follower",
        "with a follower",
        "ratio",
        "failed writes",
        "highest age of the last restore point, s",
        "follower's peak memory, MiB",
    ]);

    let client = steady::Load { rate: writes, has_reads: false, keys, pair: data::pair };
    let begun = Instant::now();
    let (requests, [age, mib]) = steady::beside(client, gateways[1], || follower.observe(every * 2))?;
    let rate = with_commas(requests.succeeded as f64 / begun.elapsed().as_secs_f64());
    table.row(["steady".into(), "–".into(), rate, "–".into(), requests.failed.to_string(), age, mib]);
    let marks = latency::during_pauses("mark", options.marks, client, gateways[0])?;

    for round in 1..=options.rounds {
        let mut runs = [Peak::default(), Peak::default()];
        for index in [round % 2, 1 - round % 2] {
            runs[index] = peak(options, gateways[index], &mut follower)?;
        }
        let [baseline, Peak { rate, failed, follower: [age, mib] }] = runs;
        let (ratio, failed) = (format!("{:.2}", rate / baseline.rate), (baseline.failed + failed).to_string());
        let [without, with] = [baseline.rate, rate].map(with_commas);
        eprintln!("round {round}: {without} PUT/s without a follower, {with} with one");
        table.row([format!("peak, round {round}"), without, with, ratio, failed, age, mib]);
    }
    let log = follower.process.output();
    eprint!("{log}");
    let (facts, table, gaps) = (facts.markdown(), table.text(), log.matches(" has ended: ").count());
    let text = format!("{facts}\n### Writes beside a follower\n\n{table}\nGaps in the backup: {gaps}.\n{marks}");
    options.tables.publish(SECTION, &text)
}

/// The results of one run at the peak rate.
#[derive(Default)]
struct Peak {
    rate: f64,
    failed: u64,
    follower: [String; 2],
}

fn peak(options: &FollowOptions, gateway: SocketAddr, follower: &mut Follower) -> Result<Peak, BoxError> {
    // A follower that is still catching up would slow the baseline down.
    process::wait_idle(&[follower.process.pid()], options.every)?;
    let workload = Workload { keys: options.keys, value_bytes: data::VALUE_BYTES, put_percent: 100 };
    let length = Length::Timed { warm_up: WARM_UP, duration: options.every };
    let running = load::start(plan(vec![gateway], CONNECTIONS, workload, length))?;
    let follower = follower.observe(WARM_UP + options.every)?;
    let tally = running.finish()?;
    Ok(Peak { rate: tally.operations() as f64 / options.every.as_secs_f64(), failed: tally.failures(), follower })
}

/// A running `scatterctl backup follow`.
struct Follower {
    process: Process,
    /// A node of the cluster, which learns of each stored restore point.
    node: SocketAddr,
}

impl Follower {
    /// Starts the follower, and waits for its first restore point.
    fn start(every: Duration, programs: &Programs, cluster: &Cluster, dir: &Path) -> Result<Self, BoxError> {
        let words = format!("backup follow --every {}ms", every.as_millis());
        let command = scatterctl(programs, gateway(cluster)?, &words, &dir.join("backups"));
        let process = Process::spawn("follower", command, &dir.join("follower.log"), None)?;
        let (mut follower, begun) = (Self { process, node: cluster.nodes[0].http }, Instant::now());
        while follower.age_ms()?.is_none() {
            if begun.elapsed() > FIRST_POINT_TIMEOUT {
                return Err(format!("there is no restore point:\n{}", follower.process.log_tail()).into());
            }
            interrupt::sleep(SAMPLE_INTERVAL)?;
        }
        Ok(follower)
    }

    /// Returns the age of the last restore point. Fails if the follower has exited.
    fn age_ms(&mut self) -> Result<Option<u64>, BoxError> {
        if let Some(status) = self.process.exit_status() {
            return Err(format!("the follower has exited ({status}):\n{}", self.process.log_tail()).into());
        }
        let status = probe::status(self.node)?;
        let times = status["at_ms"].as_u64().zip(status["last_restore_point"]["time_ms"].as_u64());
        Ok(times.map(|(now, point)| now.saturating_sub(point)))
    }

    /// Takes samples for `span`. Returns the cells for the highest age and the peak memory.
    fn observe(&mut self, span: Duration) -> Result<[String; 2], BoxError> {
        let (begun, mut age_ms, mut bytes) = (Instant::now(), 0_u64, 0_u64);
        while begun.elapsed() < span {
            age_ms = age_ms.max(self.age_ms()?.ok_or("the node no longer reports a restore point")?);
            bytes = bytes.max(process::memory(self.process.pid())?.anonymous);
            interrupt::sleep(SAMPLE_INTERVAL)?;
        }
        Ok([format!("{:.1}", age_ms as f64 / 1e3), (bytes >> 20).to_string()])
    }
}
