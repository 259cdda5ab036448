//! Measures the failover gap: the time without a successful write after the leader fails.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, System};
use crate::error::BoxError;
use crate::interrupt;
use crate::load::{self, Length, LoadHandle, Plan, Target};
use crate::measure::longest_gap;
use crate::workload::Workload;

/// Number of concurrent writers.
pub const WRITERS: usize = 16;
/// Request timeout, after which a writer switches to the next node.
pub const WRITER_DEADLINE: Duration = Duration::from_millis(100);
/// Duration of the load before the failure.
const BEFORE: Duration = Duration::from_millis(500);
/// Duration of the load after writes have resumed, so that a second outage is noticed.
const RESUMED: Duration = Duration::from_secs(1);
/// The longest duration of the load after the failure.
const AFTER: Duration = Duration::from_secs(6);
/// Pause before each failover, so that the cluster has recovered from the previous one.
const RECOVERY_PAUSE: Duration = Duration::from_secs(1);

/// A kind of leader failure.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum LeaderFault {
    /// SIGKILL: the leader's connections close immediately.
    Kill,
    /// SIGSTOP: the leader stops responding, like a failed host.
    Stop,
}

/// Result of one failover.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Failover {
    /// The measured system.
    pub system: System,
    /// The kind of failure.
    pub loss: LeaderFault,
    /// The longest time without a successful write, in seconds.
    pub seconds: f64,
    /// True if writes had resumed by the end of the measurement.
    pub resumed: bool,
}

/// Measures `count` failovers, and restores the failed node after each.
pub fn trials(cluster: &mut Cluster, loss: LeaderFault, count: usize) -> Result<Vec<Failover>, BoxError> {
    let mut trials = Vec::new();
    for number in 1..=count {
        let trial = trial(cluster, loss)?;
        eprintln!(
            "[{number}/{count}] {}, leader lost by {loss:?}: {:.2} s without a write",
            trial.system, trial.seconds
        );
        trials.push(trial);
    }
    Ok(trials)
}

fn trial(cluster: &mut Cluster, loss: LeaderFault) -> Result<Failover, BoxError> {
    interrupt::sleep(RECOVERY_PAUSE)?;
    let leader = cluster.leader()?;
    let running = load::start(plan(cluster))?;
    interrupt::sleep(BEFORE)?;
    let event = Instant::now();
    match loss {
        LeaderFault::Kill => cluster.nodes[leader].process().kill()?,
        LeaderFault::Stop => cluster.nodes[leader].process_ref().signal(libc::SIGSTOP)?,
    }
    let end = wait_for_writes(&running)?;
    running.cancel();
    let tally = running.finish()?;
    match loss {
        LeaderFault::Kill => cluster.nodes[leader].launch()?,
        LeaderFault::Stop => cluster.nodes[leader].process_ref().signal(libc::SIGCONT)?,
    }
    interrupt::check()?;
    cluster.wait_ready()?;
    let timings = tally.timings();
    let resumed = timings.last().is_some_and(|last| end.duration_since(last.done) < Duration::from_secs(1));
    let seconds = longest_gap(timings, event, end).as_secs_f64();
    Ok(Failover { system: cluster.system, loss, seconds, resumed })
}

/// Waits until writes have succeeded throughout [`RESUMED`], or until the load ends. Returns that time.
fn wait_for_writes(running: &LoadHandle) -> Result<Instant, BoxError> {
    let mut stalled = Instant::now();
    while stalled.elapsed() < RESUMED && !running.is_finished() {
        let written = running.progress();
        interrupt::sleep(WRITER_DEADLINE)?;
        if running.progress() == written {
            stalled = Instant::now();
        }
    }
    Ok(Instant::now().min(running.window().until))
}

fn plan(cluster: &Cluster) -> Plan {
    let endpoints = cluster.endpoints();
    Plan {
        target: match cluster.system {
            System::Etcd => Target::Etcd { endpoints, channels: 1 },
            System::Scatter | System::ScatterLease | System::Floor => Target::Http(endpoints),
        },
        connections: WRITERS,
        threads: 1,
        workload: Workload { keys: 10_000, value_bytes: 256, put_percent: 100 },
        length: Length::Timed { warm_up: Duration::ZERO, duration: BEFORE + AFTER },
        deadline: WRITER_DEADLINE,
        keep_timings: true,
        key_set: None,
    }
}
