//! The write rate of one group before and after one of its three nodes becomes slow.

use std::path::Path;
use std::time::{Duration, Instant};

use clap::ValueEnum;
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
    let after = format!("PUT/s after {:?}", options.after);
    let mut table = Table::new(&["node", "fault", "PUT/s before", &after, "ratio", "failed", "leads at the end"]);
    let all_cores = 100 * u32::try_from(std::thread::available_parallelism()?.get())?;
    for &role in &options.roles {
        for &fault in &options.faults {
            let setup = Setup { quota: (fault == Fault::Cpu).then_some(all_cores), ..Setup::default() };
            let row = Network::run(|network| {
                let mut rig = Rig::start(options, setup, programs, dir)?;
                rig.restart()?;
                row(options, &rig, network, role, fault)
            })??;
            eprintln!("{}", row.join(", "));
            table.row(row);
        }
    }
    Ok(table)
}

fn row(
    options: &FieldOptions,
    rig: &Rig,
    network: &Network,
    role: Role,
    fault: Fault,
) -> Result<[String; 7], BoxError> {
    let workload = Workload { keys: options.keys, value_bytes: VALUE_BYTES, put_percent: 100 };
    let length = Length::Timed { warm_up: WARM_UP, duration: MAX_LOAD_DURATION };
    let load = load::start(plan(vec![rig.gateway], CONNECTIONS, workload, length))?;
    let rate = || {
        let (begun, before) = (Instant::now(), load.progress());
        interrupt::sleep(options.duration).map(|()| (load.progress() - before) as f64 / begun.elapsed().as_secs_f64())
    };
    interrupt::sleep(WARM_UP)?;
    let cpu_before = rig.cluster.pids(false).into_iter().map(process::cpu_time).collect::<Result<Vec<_>, _>>()?;
    let before = rate()?;
    let index = (rig.cluster.leader()? + usize::from(role == Role::Follower)) % NODES;
    let node = &rig.cluster.nodes[index];
    let (title, injected) = match fault {
        Fault::Reads => ("20 ms per disk read", node.disk()?.delay_reads(Duration::from_millis(20))),
        Fault::Fsync => ("300 ms per fsync", node.disk()?.delay_fsyncs(Duration::from_millis(300))),
        Fault::Loss => ("5% packet loss", network.drop_packets(rig.cluster.seeds[index].port(), 5)),
        Fault::Cpu => {
            let cores = (process::cpu_time(node.pid())? - cpu_before[index]).div_duration_f64(options.duration);
            let percent = (cores * 100.0 / 5.0).ceil() as u32;
            ("a fifth of its CPU time", node.quota().ok_or("the node has no quota")?.set(percent))
        }
    };
    injected?;
    interrupt::sleep(options.after)?;
    let after = rate()?;
    let status = probe::status(node.http)?;
    let leads = status["replicas"].as_array().into_iter().flatten().any(|replica| replica["role"] == "leader");
    load.cancel();
    Ok([
        format!("{role:?}").to_lowercase(),
        title.to_owned(),
        format!("{before:.0}"),
        format!("{after:.0}"),
        format!("{:.2}", after / before),
        load.finish()?.failures().to_string(),
        if leads { "yes" } else { "no" }.to_owned(),
    ])
}
