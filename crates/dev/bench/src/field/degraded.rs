//! The write rate of one group before, while and after one of its three nodes becomes slow.

use std::path::Path;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use scatter_figure::with_commas;
use scatter_testbed::loss::Network;

use super::rig::Rig;
use super::{FieldOptions, VALUE_BYTES};
use crate::cluster::{NODES, Programs, Setup};
use crate::error::BoxError;
use crate::groups::setup::plan;
use crate::load::{self, Length};
use crate::table::Table;
use crate::workload::Workload;
use crate::{interrupt, probe, process};

const CONNECTIONS: usize = 16;
const WARM_UP: Duration = Duration::from_secs(1);
const SAMPLE: Duration = Duration::from_secs(1);
/// The load is cancelled before this limit, so that the requests that are still in flight can count as failed.
const MAX_LOAD_DURATION: Duration = Duration::from_secs(7 * 86_400);

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Role {
    Leader,
    Follower,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Fault {
    Reads,
    Fsync,
    Loss,
    Cpu,
}

pub(super) fn measure(options: &FieldOptions, programs: &Programs, dir: &Path) -> Result<Table, BoxError> {
    let after = format!("PUT/s after {} s", options.after.as_secs_f64());
    let mut table =
        Table::new(&["node", "fault", "PUT/s before", "slowest second", &after, "ratio", "new leader after", "failed"]);
    let all_cores = 100 * u32::try_from(std::thread::available_parallelism()?.get())?;
    let setup = Setup { settings: vec!["policy.split=false".to_owned()], quota: Some(all_cores), ..Setup::default() };
    Network::run(|network| -> Result<(), BoxError> {
        let mut rig = Rig::start(options, setup, programs, dir)?;
        for &role in &options.roles {
            for &fault in &options.faults {
                // The restart also ends the probation of the previous case's node.
                rig.restart()?;
                let row = row(options, &rig, network, role, fault)?;
                eprintln!("{}", row.join(", "));
                table.row(row);
                if fault == Fault::Loss {
                    network.stop_dropping()?;
                }
                for node in &rig.cluster.nodes {
                    node.disk()?.delay_reads(Duration::ZERO)?;
                    node.disk()?.delay_fsyncs(Duration::ZERO)?;
                    node.quota().ok_or("the node has no quota")?.set(all_cores)?;
                }
            }
        }
        Ok(())
    })??;
    Ok(table)
}

/// Returns true if a node other than `old` leads. The old leader is not asked, because it may reply slowly.
fn has_new_leader(rig: &Rig, old: usize) -> bool {
    let mut others = (1..NODES).filter_map(|offset| probe::status(rig.cluster.nodes[(old + offset) % NODES].http).ok());
    others.any(|status| status["replicas"][0]["role"] == "leader")
}

fn row(
    options: &FieldOptions,
    rig: &Rig,
    network: &Network,
    role: Role,
    fault: Fault,
) -> Result<[String; 8], BoxError> {
    let workload = Workload { keys: options.keys, value_bytes: VALUE_BYTES, put_percent: 100 };
    let length = Length::Timed { warm_up: WARM_UP, duration: MAX_LOAD_DURATION };
    let load = load::start(plan(vec![rig.gateway], CONNECTIONS, workload, length))?;
    let rate = |span: Duration| {
        let (begun, before) = (Instant::now(), load.progress());
        interrupt::sleep(span).map(|()| (load.progress() - before) as f64 / begun.elapsed().as_secs_f64())
    };
    interrupt::sleep(WARM_UP)?;
    let cpu_before = rig.cluster.pids(false).into_iter().map(process::cpu_time).collect::<Result<Vec<_>, _>>()?;
    let before = rate(options.duration)?;
    let leader = rig.cluster.leader()?;
    let index = (leader + usize::from(role == Role::Follower)) % NODES;
    let node = &rig.cluster.nodes[index];
    let (title, injected) = match fault {
        Fault::Reads => ("20 ms per disk read", node.disk()?.delay_reads(Duration::from_millis(20))),
        Fault::Fsync => ("300 ms per fsync", node.disk()?.delay_fsyncs(Duration::from_millis(300))),
        Fault::Loss => ("5 % packet loss", network.drop_packets(rig.cluster.seeds[index].port(), 5)),
        Fault::Cpu => {
            let cores = (process::cpu_time(node.pid())? - cpu_before[index]).div_duration_f64(options.duration);
            let percent = (cores * 100.0 / 5.0).ceil() as u32;
            ("a fifth of its CPU time", node.quota().ok_or("the node has no quota")?.set(percent))
        }
    };
    injected?;
    let (begun, mut samples, mut replaced) = (Instant::now(), Vec::new(), None);
    while begun.elapsed() < options.after {
        samples.push(rate(SAMPLE)?);
        if replaced.is_none() && has_new_leader(rig, leader) {
            replaced = Some(format!("{} s", begun.elapsed().as_secs()));
        }
    }
    let after = rate(options.duration)?;
    load.cancel();
    Ok([
        format!("{role:?}").to_lowercase(),
        title.to_owned(),
        with_commas(before),
        with_commas(samples.into_iter().fold(after, f64::min)),
        with_commas(after),
        format!("{:.2}", after / before),
        replaced.unwrap_or_else(|| "–".to_owned()),
        load.finish()?.failures().to_string(),
    ])
}
