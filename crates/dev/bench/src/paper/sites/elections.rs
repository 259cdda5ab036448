//! Counts the elections of a healthy wide-area cluster with default timeouts, and then kills a leader.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::cases::number;
use super::deployment::{Blueprint, Deployment, SITES};
use super::requests::{during, fill, slowest, traffic};
use crate::client_load::connect;
use crate::cluster::Cluster;
use crate::error::BoxError;
use crate::interrupt;
use crate::load::{self, Length, Plan};
use crate::measure::Tally;
use crate::paper::{Context, Findings};
use crate::table::Table;

const ROUND_TRIP_MS: u64 = 80;
const GROUPS: usize = 6;
/// The number of periods of load. An equally long idle period follows each.
const PERIODS: usize = 3;
const PERIOD_SECONDS: u64 = 30;
/// The number of concurrent writes during the failover. They are enough to reach every group.
const FAILOVER_WRITES: usize = 48;
const SURVEY_TIMEOUT: Duration = Duration::from_secs(30);

pub(in crate::paper) fn run(context: Context<'_>) -> Result<Findings, BoxError> {
    // The groups are almost empty, so they would be merged.
    let settings = vec!["policy.merge=false".to_owned()];
    let blueprint = Blueprint { round_trips: [ROUND_TRIP_MS; 3], settings, ..Blueprint::default() };
    let text = blueprint.run(context, "elections", |deployment| measure(context, deployment))?;
    Ok(Findings { text, charts: Vec::new() })
}

fn measure(context: Context<'_>, deployment: &mut Deployment<'_>) -> Result<String, BoxError> {
    deployment.expand(GROUPS)?;
    let cluster = &mut deployment.cluster;
    let endpoints = cluster.endpoints();
    let mut table = Table::new(&["phase", "elections", "failed requests", "slowest request, ms"]);
    let mut row = |phase: String, elections: u64, tallies: &[Tally]| {
        let [failed, served] = [Tally::failures, Tally::operations].map(|count| tallies.iter().map(count).sum::<u64>());
        let longest = number(tallies.iter().map(slowest).fold(f64::NAN, f64::max));
        table.row([phase, elections.to_string(), format!("{failed} of {}", failed + served), longest]);
    };

    let period = context.duration(PERIOD_SECONDS);
    let light = |endpoint| traffic(endpoint, 2, 50, period);
    fill(&light(endpoints[0]))?;
    let (at_start, begun, mut tallies) = (ballot_rounds(cluster)?, Instant::now(), Vec::new());
    for endpoint in endpoints.iter().cycle().take(if context.options.smoke { 1 } else { PERIODS }) {
        tallies.push(during(light(*endpoint), || Ok(interrupt::sleep(period)?))?);
        interrupt::sleep(period)?;
    }
    let before_kill = ballot_rounds(cluster)?;
    let needless = before_kill.saturating_sub(at_start);
    let phase = format!("{GROUPS} groups, {} s without a fault", begun.elapsed().as_secs());
    row(phase, needless, &tallies);

    let victim = cluster.leader()?;
    let survivor = endpoints[(victim + 1) % SITES.len()];
    let mut writes = Plan { connections: FAILOVER_WRITES, length: Length::EachOnce, ..light(survivor) };
    writes.workload.keys = FAILOVER_WRITES as u64;
    cluster.nodes[victim].process().kill()?;
    let tally = load::start(writes)?.finish()?;
    let needed = ballot_rounds(cluster)?.saturating_sub(before_kill);
    if needed == 0 {
        return Err("no election was counted after a leader was killed".into());
    }
    row("failover after a node is killed".to_owned(), needed, &[tally]);
    Ok(table.text())
}

/// Returns the sum of each group's highest ballot round. Every election raises that sum, even if it fails, confirms the
/// old leader or results from a leadership transfer.
fn ballot_rounds(cluster: &Cluster) -> Result<u64, BoxError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let client = runtime.block_on(connect(&cluster.seeds, SURVEY_TIMEOUT))?;
    let survey = runtime.block_on(client.survey(SURVEY_TIMEOUT));
    let mut rounds = BTreeMap::new();
    for replica in survey.descriptions.values().flat_map(|description| &description.node.replicas) {
        let highest = rounds.entry(replica.group).or_default();
        *highest = replica.ballot.round.max(*highest);
    }
    if rounds.len() != GROUPS {
        return Err(format!("the nodes report {} groups instead of {GROUPS}", rounds.len()).into());
    }
    Ok(rounds.values().sum())
}
