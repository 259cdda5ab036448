//! Figure 10: the latency of writes after the policies have placed replicas and leaders.

use std::net::SocketAddr;
use std::time::Duration;

use scatter_core::ring::Key;
use scatter_figure::chart::{Chart, Series};

use super::cases::{at_once, gain, mean, median, number, salvage};
use super::deployment::{Blueprint, Deployment, FAST_POLICIES, SITES, SLOW_ELECTIONS};
use super::requests::{Pair, VALUE_BYTES, jitter};
use crate::cluster::NODES;
use crate::error::BoxError;
use crate::groups::setup::node_ids;
use crate::interrupt;
use crate::operator::Group;
use crate::paper::{Context, Findings};
use crate::table::Table;
use crate::workload::{MAX_KEYS, key_text};

/// The number of nodes, and of groups.
const SIZE: usize = 12;
const SMOKE_SIZE: usize = 4;
/// Writes to each group from each site.
const WRITES: u32 = 5;
/// The least pause between the writes to a group. It keeps the host mostly idle.
const PAUSE: Duration = Duration::from_millis(300);
/// The name and the setting of each case.
const CASES: [(&str, &str); 2] =
    [("no latency policy", "policy.latency=false"), ("near leaders and replicas", "policy.proximity=true")];
/// The paper's medians without and with its policy.
const PAPER: (f64, f64) = (124.0, 68.0);
const CLIENTS: [&str; 2] = ["at the leader's site", "at all sites"];

#[derive(Default)]
struct Outcome {
    /// The times of writes, in the order of [`CLIENTS`].
    times: [Vec<f64>; 2],
    /// The number of replicas on each node.
    replicas: Vec<usize>,
    /// The number of groups that have a majority at their leader's site.
    local_majorities: usize,
    settled: Option<Duration>,
}

pub(in crate::paper) fn run(context: Context<'_>) -> Result<Findings, BoxError> {
    let size = if context.options.smoke { SMOKE_SIZE } else { SIZE };
    let cases = CASES.map(|(name, setting)| {
        let settings = [setting, "policy.merge=false"].into_iter().chain(FAST_POLICIES).chain(SLOW_ELECTIONS);
        let settings = settings.map(String::from).collect();
        let blueprint = Blueprint { spare: size - NODES, zones_per_site: 2, settings, ..Blueprint::default() };
        blueprint.run(context, name, |deployment| {
            deployment.expand(size)?;
            measure(context, deployment)
        })
    });
    let outcomes = salvage(context, cases)?;
    let charts = CLIENTS.iter().enumerate().map(|(index, clients)| {
        let series = CASES.iter().zip(&outcomes);
        let series = series.map(|(case, outcome)| Series::distribution(case.0, outcome.times[index].clone()));
        Chart::new(format!("% of writes, clients {clients}"), "latency, ms", series)
    });
    let text = format!("### Latency\n\n{}\n### Layout\n\n{}", latency_table(&outcomes), layout_table(&outcomes, size));
    Ok(Findings { text, charts: charts.collect() })
}

fn measure(context: Context<'_>, deployment: &Deployment<'_>) -> Result<Outcome, BoxError> {
    let (groups, settled) = deployment.settle(context)?;
    let (ids, endpoints) = (node_ids(&deployment.cluster)?, deployment.cluster.endpoints());
    let site_of = |node: &String| ids.iter().position(|id| id == node).map(|index| index % SITES.len());
    let replicas = ids.iter().map(|id| groups.iter().filter(|group| group.members.contains(id)).count()).collect();
    let mut outcome = Outcome { replicas, settled, ..Outcome::default() };
    for (group, times) in groups.iter().zip(at_once(&groups, |group| write(context, group, &endpoints))) {
        let (times, home) = (times?, site_of(&group.leader).ok_or("a group has an unknown leader")?);
        outcome.times[0].extend(&times[home]);
        outcome.times[1].extend(times.concat());
        let near = group.members.iter().filter(|member| site_of(member) == Some(home)).count();
        outcome.local_majorities += usize::from(near * 2 > group.members.len());
    }
    Ok(outcome)
}

/// Writes to `group` through the first node of each site in turn. Returns the times by site.
fn write(context: Context<'_>, group: &Group, endpoints: &[SocketAddr]) -> Result<[Vec<f64>; 3], BoxError> {
    let key = (0..MAX_KEYS).map(key_text).find(|key| owns(group, key)).ok_or("a group has no key")?;
    let mut times = SITES.map(|_| Vec::new());
    for (times, endpoint) in times.iter_mut().zip(endpoints) {
        let pair = Pair::new(&key, VALUE_BYTES);
        // The first write finds the leader and connects to it.
        pair.put(*endpoint)?;
        for _ in 0..context.samples(WRITES) {
            interrupt::sleep(PAUSE + jitter())?;
            times.push(pair.put(*endpoint)?);
        }
        pair.get(*endpoint)?;
    }
    Ok(times)
}

fn owns(group: &Group, key: &str) -> bool {
    let hash = Key::new(key.to_owned()).ok().and_then(|key| key.position().0.first_chunk().copied());
    hash.is_some_and(|hash| (group.span.0..group.span.1).contains(&u64::from_be_bytes(hash).into()))
}

fn latency_table(outcomes: &[Outcome]) -> String {
    let [first, second] = CASES.map(|case| case.0);
    let mut table = Table::new(&["write, ms", first, second, "gain, %"]);
    let (before, after, quoted) = (PAPER.0.to_string(), PAPER.1.to_string(), number(gain(PAPER.0, PAPER.1)));
    table.row(["the paper's median".to_owned(), before, after, quoted]);
    for (name, statistic) in [("median", median as fn(&[f64]) -> f64), ("mean", mean)] {
        for (index, clients) in CLIENTS.iter().enumerate() {
            let [first, second] = std::array::from_fn(|case| statistic(&outcomes[case].times[index]));
            table.row([
                format!("{name}, clients {clients}"),
                number(first),
                number(second),
                number(gain(first, second)),
            ]);
        }
    }
    table.text()
}

fn layout_table(outcomes: &[Outcome], groups: usize) -> String {
    let mut table = Table::new(&["layout", "majority at the leader's site", "replicas per node", "last move after"]);
    for ((name, _), outcome) in CASES.into_iter().zip(outcomes) {
        let Some((least, most)) = outcome.replicas.iter().min().zip(outcome.replicas.iter().max()) else { continue };
        table.row([
            name.to_owned(),
            format!("{} of {groups} groups", outcome.local_majorities),
            format!("{least} to {most}"),
            outcome.settled.map_or_else(|| "still moving".to_owned(), |time| format!("{} s", time.as_secs())),
        ]);
    }
    table.text()
}
