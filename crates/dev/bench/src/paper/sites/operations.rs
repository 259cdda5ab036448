//! Figure 12 and table 2: the duration of a join, a removal, a split and a merge.

use std::time::{Duration, Instant};

use scatter_client::{AdminError, Client, GroupId, MembersOptions, NewMember, NodeId, Position, ReshapeOptions, Side};
use scatter_figure::chart::{Chart, Series};

use super::cases::{gain, mean, median, millis, number, salvage};
use super::deployment::{Blueprint, Deployment, FAST_POLICIES, SITES};
use super::requests::jitter;
use crate::client_load::connect;
use crate::cluster::NODES;
use crate::error::BoxError;
use crate::groups::setup::{node_ids, operator};
use crate::interrupt;
use crate::operator::Group;
use crate::paper::{Context, Findings};
use crate::table::Table;

const OPERATIONS: [&str; 4] = ["join", "removal", "split", "merge"];
const GROUPS: usize = 6;
/// The number of times that each group runs each operation. The joining node comes from each site equally often.
const CYCLES: u32 = 6;
/// The least pause before an operation, so that its time does not include the clean-up of the previous one.
const PAUSE: Duration = Duration::from_millis(300);
/// The time limit of an operation, including retries.
const TIMEOUT: Duration = Duration::from_secs(60);
/// An election leaves an operation's outcome unknown, so a smoke test must outlast long stalls of a busy host.
const SMOKE_ELECTIONS: [&str; 2] = ["consensus.election_min_ms=5000", "consensus.election_max_ms=7000"];

struct Case {
    name: &'static str,
    is_local: bool,
    latency_policy: bool,
    /// The paper's times, from the fastest operation to the slowest.
    paper: &'static str,
}

const CASES: [Case; 3] = [
    Case { name: "on loopback", is_local: true, latency_policy: false, paper: "2 to 5" },
    Case { name: "across sites", is_local: false, latency_policy: false, paper: "91 to 308" },
    Case { name: "with near leaders", is_local: false, latency_policy: true, paper: "56 to 201" },
];

/// The times of one group, in the order of [`OPERATIONS`].
type Times = [Vec<f64>; 4];

pub(in crate::paper) fn run(context: Context<'_>) -> Result<Findings, BoxError> {
    let cases = CASES.map(|Case { name, is_local, latency_policy, .. }| {
        let mut blueprint = Blueprint { is_local, spare: SITES.len(), ..Blueprint::default() };
        let own = [format!("policy.latency={latency_policy}"), format!("policy.max_incoming_per_node={GROUPS}")];
        blueprint.settings.extend(FAST_POLICIES.map(String::from).into_iter().chain(own));
        if context.options.smoke {
            blueprint.settings.extend(SMOKE_ELECTIONS.map(String::from));
        }
        blueprint.run(context, name, |deployment| measure(context, deployment))
    });
    let outcomes = salvage(context, cases)?;
    let charts = CASES.iter().zip(&outcomes).map(|(case, groups)| {
        let series = (0..).zip(OPERATIONS).map(|(index, name)| Series::distribution(name, pooled(groups, index)));
        Chart::new(format!("% of operations, {}", case.name), "duration, ms", series)
    });
    Ok(Findings { text: table(&outcomes), charts: charts.collect() })
}

/// Returns the times of the groups in ring order.
fn measure(context: Context<'_>, deployment: &mut Deployment<'_>) -> Result<Vec<Times>, BoxError> {
    deployment.expand(GROUPS)?;
    let (groups, _) = deployment.settle(context)?;
    let ids = node_ids(&deployment.cluster)?;
    let spare = ids[NODES..].iter().map(|id| id.parse()).collect::<Result<Vec<NodeId>, _>>()?;
    let times = tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let client = connect(&deployment.cluster.seeds, TIMEOUT).await?;
        client.survey(TIMEOUT).await;
        futures::future::try_join_all(groups.iter().map(|group| cycle(context, &client, group, &spare))).await
    })?;
    // The admin server's cached view may predate the last operations.
    let ended = Instant::now();
    loop {
        let after = operator(&deployment.cluster)?.wait_stable(GROUPS)?;
        if groups.iter().zip(&after).all(|(old, new)| old.span == new.span && old.members == new.members) {
            return Ok(times);
        }
        if ended.elapsed() > TIMEOUT {
            return Err(format!("the operations have changed the groups from {groups:?} to {after:?}").into());
        }
        interrupt::sleep(PAUSE)?;
    }
}

/// Repeatedly adds a spare node to `group`, removes that node, splits the group and merges the halves.
async fn cycle(context: Context<'_>, client: &Client, group: &Group, spare: &[NodeId]) -> Result<Times, BoxError> {
    let id: GroupId = group.id.parse()?;
    // A boundary must not end in a zero byte.
    let middle = Position((u128::midpoint(group.span.0, group.span.1) as u64 | 1).to_be_bytes().to_vec().into());
    let (members, reshape) = (MembersOptions::default(), ReshapeOptions::default());
    let [mut joins, mut removals, mut splits, mut merges] = Times::default();
    for &node in spare.iter().cycle().take(context.samples(CYCLES) as usize) {
        let new = NewMember { node, address: client.address(node).ok_or("a spare node has no address")? };
        joins.push(time(async || client.change_members(id, vec![new.clone()], Vec::new(), members).await).await?);
        removals.push(time(async || client.change_members(id, Vec::new(), vec![node], members).await).await?);
        splits.push(time(async || client.split(id, Some(middle.clone()), reshape).await).await?);
        merges.push(time(async || client.merge(id, Side::Successor, reshape).await).await?);
    }
    Ok([joins, removals, splits, merges])
}

/// Returns the time of an operation, including any attempts that a busy group rejects.
async fn time(operation: impl AsyncFn() -> Result<String, AdminError>) -> Result<f64, BoxError> {
    tokio::time::sleep(PAUSE + jitter()).await;
    let begun = Instant::now();
    loop {
        interrupt::check()?;
        match operation().await {
            Ok(_) => return Ok(millis(begun.elapsed())),
            Err(AdminError::Refused { .. }) if begun.elapsed() < TIMEOUT => tokio::time::sleep(jitter()).await,
            Err(error) => return Err(error.into()),
        }
    }
}

fn pooled<'a>(groups: impl IntoIterator<Item = &'a Times>, operation: usize) -> Vec<f64> {
    groups.into_iter().flat_map(|times| times[operation].iter().copied()).collect()
}

fn table(outcomes: &[Vec<Times>]) -> String {
    let mut table = Table::new(&[&["measurement", "the paper"][..], &OPERATIONS].concat());
    let mut row = |name: &str, paper: &str, cell: &dyn Fn(usize) -> String| {
        table.row([name.to_owned(), paper.to_owned(), cell(0), cell(1), cell(2), cell(3)]);
    };
    for (case, groups) in CASES.iter().zip(outcomes) {
        row(&format!("median (mean) {}, ms", case.name), case.paper, &|operation| {
            let times = pooled(groups, operation);
            format!("{} ({})", number(median(&times)), number(mean(&times)))
        });
    }
    // The last groups of the ring start with their leaders at the remote site c.
    for (name, skipped) in [("all groups", 0), ("groups first led from c", GROUPS - GROUPS / SITES.len())] {
        row(&format!("gain of the mean, {name}, %"), "", &|operation| {
            let [far, near] = [1, 2].map(|case| mean(&pooled(outcomes[case].iter().skip(skipped), operation)));
            number(gain(far, near))
        });
    }
    table.text()
}
