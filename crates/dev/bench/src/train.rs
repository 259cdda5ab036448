//! `scatter-bench train`: the load from which `scripts/pgo.sh` derives the profile of a release.
//!
//! The compiler optimises code that this load never runs for size rather than speed. A path whose speed matters
//! therefore needs a phase here.

mod mixed;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use serde_json::json;

use crate::cluster::{Cluster, Programs, System};
use crate::error::BoxError;
use crate::groups::setup::{node_ids, operator, plan};
use crate::load::{self, Length, LoadError, LoadHandle, Plan, Target};
use crate::options::{PathOptions, parse_duration};
use crate::workload::Workload;
use crate::{deployed, interrupt};

/// Sizes of the nodes' Tokio runtimes. Small and large hosts serve clients on different paths.
const WORKERS: [usize; 2] = [2, 4];
/// The share of the duration that each of [`WORKERS`] gets. A cluster with one group and no TLS gets the rest.
const DEPLOYED_SHARE: f64 = 0.42;
const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 256;
const FILL_CONNECTIONS: usize = 64;
const MAX_CONNECT_TIME: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A phase with more failures would make the profile favour the handling of errors.
const MAX_FAILED_PERCENT: u64 = 10;

/// The servers that receive a phase's requests.
#[derive(Clone, Copy, Debug)]
enum Entry {
    Gateway,
    Nodes,
}

#[derive(Clone, Copy, Debug)]
enum Requests {
    /// PUTs and GETs of small values.
    Simple { connections: usize, put_percent: u8 },
    /// The requests of [`mixed`].
    Mixed,
}

/// The phases of each cluster, with their percentages of its time.
const PHASES: [(u32, Entry, Requests); 10] = [
    (17, Entry::Gateway, Requests::Simple { connections: 64, put_percent: 100 }),
    (12, Entry::Gateway, Requests::Simple { connections: 64, put_percent: 0 }),
    (15, Entry::Gateway, Requests::Simple { connections: 512, put_percent: 100 }),
    (12, Entry::Gateway, Requests::Simple { connections: 512, put_percent: 0 }),
    (7, Entry::Gateway, Requests::Simple { connections: 64, put_percent: 30 }),
    (4, Entry::Gateway, Requests::Simple { connections: 1, put_percent: 50 }),
    (9, Entry::Nodes, Requests::Simple { connections: 64, put_percent: 100 }),
    (7, Entry::Nodes, Requests::Simple { connections: 64, put_percent: 0 }),
    (12, Entry::Gateway, Requests::Mixed),
    (5, Entry::Nodes, Requests::Mixed),
];

/// The options of `train`.
#[derive(clap::Args, Debug)]
pub struct TrainOptions {
    /// Duration of the load, without the starts and stops of the servers.
    #[arg(long, default_value = "60s", value_parser = parse_duration)]
    duration: Duration,
    /// Paths of the binaries and the data.
    #[command(flatten)]
    pub paths: PathOptions,
}

/// The requests or rounds of one phase.
#[derive(Default, Debug)]
struct Outcome {
    succeeded: u64,
    failed: u64,
    errors: String,
}

impl Outcome {
    fn is_representative(&self) -> bool {
        self.succeeded > 0 && self.failed * 100 <= (self.succeeded + self.failed) * MAX_FAILED_PERCENT
    }
}

/// Runs the load. Every node and gateway exits normally, because a killed process writes no profile.
pub fn run(options: &TrainOptions, programs: &Programs, dir: &Path) -> Result<(), BoxError> {
    eprintln!("starting the deployed cluster");
    let mut cluster = deployed::start_alone(programs, dir)?;
    fill(&cluster)?;
    for workers in WORKERS {
        eprintln!("restarting the nodes with {workers} workers");
        restart_nodes(&mut cluster, workers)?;
        run_phases(&cluster, options.duration.mul_f64(DEPLOYED_SHARE))?;
    }
    stop(cluster)?;

    eprintln!("starting a cluster with one group and no TLS");
    let cluster = Cluster::start(System::Scatter, programs, &dir.join("plain"))?;
    fill(&cluster)?;
    run_phases(&cluster, options.duration.mul_f64(1.0 - DEPLOYED_SHARE * WORKERS.len() as f64))?;
    stop(cluster)
}

/// Restarts one node at a time, and then spreads the leaders again.
fn restart_nodes(cluster: &mut Cluster, workers: usize) -> Result<(), BoxError> {
    let (admin, nodes) = (operator(cluster)?, node_ids(cluster)?);
    let count = admin.groups()?.len();
    for index in 0..nodes.len() {
        let node = &mut cluster.nodes[index];
        node.terminate();
        node.set_env("TOKIO_WORKER_THREADS", &workers.to_string());
        node.launch()?;
        cluster.wait_ready()?;
    }
    for (group, node) in admin.wait_stable(count)?.iter().zip(nodes.iter().cycle()) {
        if group.leader != *node {
            admin.run_with_retries(group, "transfer-leader", &json!({ "to": node }))?;
        }
    }
    Ok(())
}

fn stop(mut cluster: Cluster) -> Result<(), BoxError> {
    for server in cluster.gateway.iter_mut().chain(&mut cluster.nodes) {
        let status = server.terminate();
        if status.code().is_none() {
            return Err(server.report(&format!("ended with {status}")).into());
        }
    }
    Ok(())
}

fn endpoints(cluster: &Cluster, entry: Entry) -> Vec<SocketAddr> {
    match entry {
        Entry::Gateway => cluster.gateway.iter().map(|gateway| gateway.http).collect(),
        Entry::Nodes => cluster.endpoints(),
    }
}

fn fill(cluster: &Cluster) -> Result<(), BoxError> {
    let outcome = finish(start(cluster, Entry::Gateway, FILL_CONNECTIONS, 100, Length::EachOnce)?)?;
    interrupt::check()?;
    if outcome.succeeded < KEYS { Err(format!("not all {KEYS} keys were written: {outcome:?}").into()) } else { Ok(()) }
}

fn run_phases(cluster: &Cluster, total: Duration) -> Result<(), BoxError> {
    for (percent, entry, requests) in PHASES {
        let duration = total * percent / 100;
        let outcome = match requests {
            Requests::Simple { connections, put_percent } => {
                let length = Length::Timed { warm_up: Duration::ZERO, duration: MAX_CONNECT_TIME + duration };
                let running = start(cluster, entry, connections, put_percent, length)?;
                // In a debug build of this program, the TLS handshakes could otherwise fill the whole phase.
                while running.progress() + running.failed() < connections as u64 && !running.is_finished() {
                    interrupt::sleep(POLL_INTERVAL)?;
                }
                interrupt::sleep(duration)?;
                running.cancel();
                finish(running)?
            }
            Requests::Mixed => mixed::run(&endpoints(cluster, entry), &cluster.user, duration)?,
        };
        interrupt::check()?;
        let Outcome { succeeded, failed, errors } = &outcome;
        let text = format!("{entry:?}, {requests:?}: {succeeded} succeeded, {failed} failed {errors}");
        if !outcome.is_representative() {
            return Err(text.into());
        }
        eprintln!("{}", text.trim_end());
    }
    Ok(())
}

fn start(
    cluster: &Cluster,
    entry: Entry,
    connections: usize,
    put_percent: u8,
    length: Length,
) -> Result<LoadHandle, LoadError> {
    let target = Target::SecureHttp(endpoints(cluster, entry), cluster.user.clone());
    let workload = Workload { keys: KEYS, value_bytes: VALUE_BYTES, put_percent };
    load::start(Plan { target, ..plan(Vec::new(), connections, workload, length) })
}

fn finish(running: LoadHandle) -> Result<Outcome, LoadError> {
    let summary = running.finish()?.summary(Duration::from_secs(1));
    let (succeeded, failed) = (summary.operations(), summary.failures());
    Ok(Outcome { succeeded, failed, errors: Vec::from_iter(summary.errors.into_keys()).join(", ") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_phase_needs_successes_and_few_failures() {
        let accepts = |succeeded, failed| Outcome { succeeded, failed, ..Outcome::default() }.is_representative();
        assert!(accepts(1, 0) && accepts(90, 10));
        assert!(!accepts(0, 0) && !accepts(89, 11));
    }
}
