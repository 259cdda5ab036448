//! Takes a large cluster through its life cycle: it grows, loses a zone, replaces a node and shrinks.
//!
//! Apart from the first splits and the drains, only the cluster's own policies move groups.

use super::context::Context;
use crate::client::Shared;
use crate::fleet::Fleet;
use crate::interrupt;
use crate::member_reads::ZONES;
use crate::options::Options;
use crate::txn::retry;
use scatter_testbed::http::Request;
use scatter_testbed::ring::{Group, RING_SIZE, Ring, position};
use serde_json::json;
use std::time::{Duration, Instant};

/// The steps in their order, each with its row of the report.
pub(super) const STEPS: [(&str, Step); 4] = [
    ("growths by a node per zone", grow),
    ("zones lost and restarted", lose_zone),
    ("nodes replaced", replace_node),
    ("drains of a node per zone", shrink),
];
/// A poll asks every node about all of its replicas.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The time limit for a failover, and for the start of a replacement or a drain.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(60);
const PARALLEL_SPLITS: usize = 8;

type Step = fn(&mut LifeCycle<'_, '_>) -> Result<(), String>;

pub(super) struct LifeCycle<'a, 'f> {
    pub context: &'a Context<'a>,
    pub options: &'a Options,
    pub fleet: &'a mut Fleet<'f>,
    pub shared: &'a Shared,
    /// The duration of the outage, and of the calm period after each step.
    pub pause: Duration,
}

/// Splits the empty ring, and waits until the policies have moved groups to every node.
pub(super) fn prepare(fleet: &Fleet<'_>, groups: usize, options: &Options) -> Result<(), String> {
    split(fleet, groups, options.patience)?;
    let deadline = Instant::now() + options.patience;
    while let Some(problem) = imbalance(fleet, &fleet.ring().unwrap_or_default(), options.group_size) {
        if Instant::now() > deadline || interrupt::requested() {
            return Err(problem);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Splits the ring into at least `groups` equal ranges.
fn split(fleet: &Fleet<'_>, groups: usize, patience: Duration) -> Result<(), String> {
    let (operator, deadline) = (fleet.operator(), Instant::now() + patience);
    let boundaries = Vec::from_iter((1..groups).map(|part| RING_SIZE * part as u128 / groups as u128));
    while Instant::now() < deadline && !interrupt::requested() {
        let Some(ring) = fleet.ring().filter(Ring::is_complete) else {
            std::thread::sleep(POLL_INTERVAL);
            continue;
        };
        let middle = |group: &Group| {
            let inside = Vec::from_iter(boundaries.iter().filter(|at| group.span.0 < **at && **at < group.span.1));
            Some((group.id.clone(), json!({ "at": position(**inside.get(inside.len() / 2)?) }).to_string()))
        };
        let splits = Vec::from_iter(ring.groups.iter().filter_map(middle));
        if splits.is_empty() {
            return Ok(());
        }
        std::thread::scope(|scope| {
            for share in splits.chunks(splits.len().div_ceil(PARALLEL_SPLITS)) {
                // The next round repeats a split that has failed.
                scope.spawn(|| share.iter().for_each(|(id, body)| drop(operator.send_operation(id, "split", body))));
            }
        });
    }
    Err(format!("the ring was not split into {groups} groups in time"))
}

/// Returns the reason why the ring is not stable, or why a node has less than half of an equal share of the replicas.
fn imbalance(fleet: &Fleet<'_>, ring: &Ring, group_size: usize) -> Option<String> {
    if !fleet.is_complete() {
        return Some("a node is not ready".to_owned());
    }
    let (nodes, all) = (fleet.ids(), ring.groups.len() * group_size);
    let lacking = nodes.iter().find(|node| 2 * replicas(ring, node) * nodes.len() < all);
    let lacking = lacking.map(|node| format!("node {node} has only {} replicas", replicas(ring, node)));
    lacking.or_else(|| ring.instability(&nodes.iter().cloned().collect(), group_size))
}

fn replicas(ring: &Ring, node: &str) -> usize {
    ring.groups.iter().filter(|group| group.has(node)).count()
}

impl LifeCycle<'_, '_> {
    /// Runs the steps until one fails.
    pub(super) fn run(mut self) {
        for (row, step) in STEPS {
            let began = Instant::now();
            if let Err(problem) = step(&mut self).and_then(|()| self.settle()) {
                return self.context.violation(format!("{row}: {problem}"));
            }
            self.context.count(row);
            let progress = crate::progress(self.fleet, self.shared);
            self.context.events.show(&format!("{row}: 1 in {:.0?}; {progress}", began.elapsed()));
            if interrupt::requested() {
                return;
            }
            std::thread::sleep(self.pause);
        }
    }

    fn settle(&mut self) -> Result<(), String> {
        let size = self.options.group_size;
        self.wait(self.options.patience, true, |fleet, ring| imbalance(fleet, ring, size))
    }

    /// Polls the ring until `problem` finds none. If `maintains`, it starts new nodes and reports those that exit.
    fn wait(
        &mut self,
        limit: Duration,
        maintains: bool,
        problem: impl Fn(&Fleet<'_>, &Ring) -> Option<String>,
    ) -> Result<(), String> {
        let deadline = Instant::now() + limit;
        loop {
            if maintains {
                self.fleet.maintain(&self.shared.timeline);
            }
            let ring = self.fleet.observe();
            self.shared.timeline.sample(self.fleet.len(), ring.as_ref().map(|ring| ring.groups.len()));
            let found = ring.map_or(Some("the admin server has no ring".to_owned()), |ring| problem(self.fleet, &ring));
            match found {
                None => return Ok(()),
                Some(problem) if Instant::now() > deadline || interrupt::requested() => return Err(problem),
                Some(_) => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }
}

fn grow(cycle: &mut LifeCycle<'_, '_>) -> Result<(), String> {
    (0..ZONES).for_each(|_| cycle.fleet.add());
    Ok(())
}

/// Kills the last zone, expects every group to serve without it, and starts its nodes again.
fn lose_zone(cycle: &mut LifeCycle<'_, '_>) -> Result<(), String> {
    let (indexes, ids) = (cycle.fleet.nodes_in(ZONES - 1), cycle.fleet.ids());
    let lost = Vec::from_iter(indexes.iter().map(|index| &ids[*index]));
    indexes.iter().for_each(|index| cycle.fleet.cluster.nodes[*index].kill());
    let began = Instant::now();
    let outcome = cycle.wait(OPERATION_TIMEOUT, false, |_, ring| {
        let stopped = ring.groups.iter().find(|group| group.leader.is_empty() || lost.contains(&&group.leader));
        let stopped = stopped.map(|group| format!("group {} has no leader outside the lost zone", group.id));
        stopped.or_else(|| (!ring.is_complete()).then(|| format!("problems: {:?}", ring.problems)))
    });
    cycle.context.add("seconds until all groups had leaders", began.elapsed().as_secs());
    std::thread::sleep(cycle.pause.saturating_sub(began.elapsed()));
    indexes.iter().for_each(|index| cycle.fleet.cluster.nodes[*index].start());
    outcome
}

/// Destroys a founder with its disk.
fn replace_node(cycle: &mut LifeCycle<'_, '_>) -> Result<(), String> {
    let mut kill = || cycle.fleet.replace(1, &cycle.shared.timeline).then_some(()).ok_or("the kill stays unsafe");
    Ok(retry(Instant::now() + OPERATION_TIMEOUT, &mut kill)?)
}

/// Drains the newest node of each zone, and destroys these nodes once they are empty.
fn shrink(cycle: &mut LifeCycle<'_, '_>) -> Result<(), String> {
    let indexes = Vec::from_iter((0..ZONES).filter_map(|zone| cycle.fleet.nodes_in(zone).pop()));
    let (ids, admin) = (cycle.fleet.ids(), cycle.fleet.operator().admin);
    let leaving = Vec::from_iter(indexes.iter().map(|index| &ids[*index]));
    for node in &leaving {
        let path = format!("/v1/nodes/{node}/drain");
        retry(Instant::now() + OPERATION_TIMEOUT, || match Request::new("POST", &path).call(admin) {
            Ok(reply) if (200..300).contains(&reply.status) => Ok(()),
            Ok(reply) => Err(format!("{path} returned {}: {}", reply.status, reply.text())),
            Err(error) => Err(format!("{path} failed: {error:?}")),
        })?;
    }
    cycle.wait(cycle.options.patience, true, |_, ring| {
        let left: usize = leaving.iter().map(|node| replicas(ring, node)).sum();
        (left > 0 || !ring.is_complete()).then(|| format!("the draining nodes still have {left} replicas"))
    })?;
    leaving.iter().for_each(|node| cycle.fleet.retire(node));
    Ok(())
}
