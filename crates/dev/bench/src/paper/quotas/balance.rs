//! Figure 15: the distribution of load over the nodes under Chirp's skew.

use scatter_figure::chart::{Chart, Series};
use serde_json::json;

use super::rig::{Load, REQUESTS_PER_NODE, Rig, failed_cell, library, rate_cell, ratio_cell};
use super::traces::Traces;
use crate::cluster::{Cluster, NODES, Setup};
use crate::error::BoxError;
use crate::groups::setup::{node_ids, operator, policies_off};
use crate::paper::{Context, Findings};
use crate::probe;
use crate::scale::analysis::utilization;
use crate::scale::results::Stage;
use crate::table::{Table, spread};
use crate::workload::Trace;

/// Seconds of load before the measurement, without and with the policies.
const SETTLE_FIXED: u64 = 3;
const SETTLE_POLICIES: u64 = 35;
/// Seconds over which the load is measured.
const WINDOW: u64 = 20;
const MEASURES: [&str; 2] = ["requests", "CPU time"];

struct Outcome {
    stage: Stage,
    /// Each node's load over the mean, for each of the [`MEASURES`].
    loads: [Vec<f64>; 2],
}

pub(in crate::paper) fn balance(context: Context<'_>) -> Result<Findings, BoxError> {
    let rig = Rig::new(context)?;
    let [nodes] = rig.node_counts(&[12])[..] else { return Err("balance takes one number in --nodes".into()) };
    let trace = Traces::new(rig.users()).steady;
    let mut charts = MEASURES.map(|measure| Chart::new("nodes, cumulative %", format!("{measure} over the mean"), []));
    let mut table =
        Table::new(&["placement", "requests over the mean", "CPU time over the mean", "groups", "ops/s", "failed"]);
    table.row(["the paper", "about 0.75 to 1.5", "–", "–", "–", "–"].map(String::from));
    for (name, label, policies) in [("even", "even key ranges, policies off", false), ("policies", "policies on", true)]
    {
        let outcome = measure(&rig, name, nodes, policies, &trace);
        let Some(Outcome { stage, loads }) = rig.tolerate(name, outcome)? else { continue };
        let [requests, cpu] = loads.each_ref().map(|loads| {
            let (min, max) = spread(loads.iter().copied()).map(|spread| (spread.min, spread.max)).unzip();
            format!("{} to {}", ratio_cell(min), ratio_cell(max))
        });
        table.row([
            label.to_owned(),
            requests,
            cpu,
            stage.groups().to_string(),
            rate_cell(&stage),
            failed_cell(&[&stage]),
        ]);
        for (chart, loads) in charts.iter_mut().zip(loads) {
            chart.series.push(Series::distribution(label, loads));
        }
    }
    Ok(Findings { text: table.text(), charts: charts.into() })
}

fn measure(rig: &Rig<'_>, name: &str, nodes: usize, policies: bool, trace: &Trace) -> Result<Outcome, BoxError> {
    let settings = policies_off().chain(["policy.share=false".to_owned()]).collect();
    let setup = if policies { Setup::default() } else { Setup { settings, admin: true, ..Setup::default() } };
    let mut fleet = rig.scatter(name, nodes, NODES, setup)?;
    if !policies {
        place_evenly(&fleet.clusters[0])?;
        // The admin server's polls would count as requests.
        fleet.clusters[0].admin = None;
    }
    rig.throttle(&fleet.clusters)?;
    let target = &library(&fleet, 1);
    let load = || Load { target, trace, requests: nodes * REQUESTS_PER_NODE };
    let settle = if policies { SETTLE_POLICIES } else { SETTLE_FIXED };
    let settling = rig.measure(name, &mut fleet.clusters, load(), (0, settle))?;
    let before = requests(&fleet.clusters[0])?;
    let mut stage = rig.measure(name, &mut fleet.clusters, load(), (0, WINDOW))?;
    let received = requests(&fleet.clusters[0])?.iter().zip(before).map(|(after, before)| after - before).collect();
    if let Some(problem) = stage.problem().filter(|_| !rig.context.options.smoke) {
        return Err(format!("the measurement is invalid: {problem}").into());
    }
    stage.samples.splice(..0, settling.samples);
    Ok(Outcome { loads: [received, utilization(stage.end(), &stage.quotas)].map(over_mean), stage })
}

/// Makes each node the leader of an equal key range, which the next two nodes replicate.
fn place_evenly(cluster: &Cluster) -> Result<(), BoxError> {
    let (admin, nodes) = (operator(cluster)?, node_ids(cluster)?);
    admin.split_evenly(nodes.len(), &nodes[..1])?;
    for (index, group) in admin.wait_stable(nodes.len())?.iter().enumerate() {
        let wanted = Vec::from_iter(nodes.iter().cycle().skip(index).take(NODES));
        let add = Vec::from_iter(wanted.iter().filter(|node| !group.members.contains(node)));
        let remove = Vec::from_iter(group.members.iter().filter(|node| !wanted.contains(node)));
        if !add.is_empty() {
            admin.run_with_retries(group, "members", &json!({ "add": add, "remove": remove }))?;
        }
    }
    for (group, node) in admin.wait_stable(nodes.len())?.iter().zip(&nodes) {
        if group.leader != *node {
            admin.run_with_retries(group, "transfer-leader", &json!({ "to": node }))?;
        }
    }
    Ok(())
}

/// Returns the number of client requests that each node has received.
fn requests(cluster: &Cluster) -> Result<Vec<f64>, BoxError> {
    cluster.endpoints().into_iter().map(|node| probe::metric(node, "scatter_native_requests_total")).collect()
}

fn over_mean(loads: Vec<f64>) -> Vec<f64> {
    let mean = loads.iter().sum::<f64>() / loads.len() as f64;
    loads.into_iter().map(|load| load / mean).collect()
}
