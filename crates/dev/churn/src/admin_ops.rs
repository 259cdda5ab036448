//! Runs admin operations: the initial splits and placement, random changes during the churn, and manual replacement of
//! dead members.

use crate::events::Events;
use crate::interrupt;
use crate::lifetime;
use crate::options::Options;
use crate::timeline::{Mark, Timeline};
use scatter_sim::random::Random;
use scatter_testbed::http::Reply;
use scatter_testbed::operator::Operator;
use scatter_testbed::ring::{Group, RING_SIZE, Ring, position};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Timeout of a `/v1/ring` request.
const RING_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval for checking for dead members and for the stop flag.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Age at which a learner counts as left over from a failed membership change.
const LEARNER_TIMEOUT: Duration = Duration::from_secs(15);
/// Time limit for setting up the initial ring.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Counts of admin operations, by kind and outcome.
pub(crate) type Tally = BTreeMap<(&'static str, &'static str), u64>;

/// Sends admin operations and counts their outcomes.
#[derive(Debug)]
pub(crate) struct AdminOps<'a> {
    /// The ID of a node that is kept in every group.
    pub pinned: Option<String>,
    operator: Operator,
    options: &'a Options,
    events: &'a Events,
    tally: Mutex<Tally>,
    stop: AtomicBool,
}

/// The time at which a condition, such as being a learner, became true for each group member. The key is the group ID
/// and the node ID.
#[derive(Default)]
struct ConditionTimes(BTreeMap<(String, String), Instant>);

impl ConditionTimes {
    /// Records that the condition now holds for exactly `members`.
    fn observe(&mut self, members: impl Iterator<Item = (String, String)>) {
        let before = std::mem::take(&mut self.0);
        let since = |member| (before.get(&member).copied().unwrap_or_else(Instant::now), member);
        self.0 = members.map(since).map(|(since, member)| (member, since)).collect();
    }

    /// Returns true if the condition has held for the member for at least `time`.
    fn has_held_for(&self, group: &Group, node: &str, time: Duration) -> bool {
        self.0.get(&(group.id.clone(), node.to_owned())).is_some_and(|since| since.elapsed() >= time)
    }
}

/// Classifies the reply to an admin operation.
fn outcome(reply: &Reply) -> &'static str {
    match reply.status {
        200 => "done",
        _ if reply.json()["outcome"] == "unknown" => "unknown",
        404 | 409 => "refused",
        503 | 504 => "unavailable",
        _ => "odd",
    }
}

impl<'a> AdminOps<'a> {
    pub(crate) const fn new(operator: Operator, options: &'a Options, events: &'a Events) -> Self {
        Self { pinned: None, operator, options, events, tally: Mutex::new(Tally::new()), stop: AtomicBool::new(false) }
    }

    /// Returns the counts of all operations so far.
    pub(crate) fn tally(&self) -> Tally {
        self.tally.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Stops sending operations.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn is_pinned(&self, node: &str) -> bool {
        self.pinned.as_deref() == Some(node)
    }

    fn ring(&self) -> Option<Ring> {
        self.operator.try_ring(RING_TIMEOUT).ok()
    }

    /// Runs one admin operation. Returns true if it succeeded.
    fn run(&self, kind: &'static str, path: &str, group: &Group, body: &str) -> bool {
        let began = Instant::now();
        let (outcome, detail) = match self.operator.send_operation(&group.id, path, body) {
            Ok(reply) => (outcome(&reply), format!("{} {}", reply.status, reply.text())),
            Err(failed) => ("unheard", format!("{failed:?}")),
        };
        *self.tally.lock().unwrap_or_else(PoisonError::into_inner).entry((kind, outcome)).or_default() += 1;
        let detail = if outcome == "done" { String::new() } else { format!(": {detail}") };
        let took = began.elapsed().as_secs_f64();
        self.events.log(&format!("{kind} of {} with {body}: {outcome} after {took:.1} s{detail}", group.id));
        outcome == "done"
    }

    /// Splits the ring into `--groups` groups, and spreads their members over all nodes.
    ///
    /// # Panics
    /// If the setup does not finish in time.
    pub(crate) fn prepare(&self) {
        let began = Instant::now();
        let wanted = self.options.groups;
        for part in 1..wanted {
            let at = RING_SIZE * part as u128 / wanted as u128;
            let mut is_done = false;
            while !is_done && !interrupt::requested() {
                assert!(began.elapsed() < SETUP_TIMEOUT, "the ring was not split into {wanted} groups in time");
                is_done = self.ring().filter(Ring::is_complete).is_some_and(|ring| {
                    let Some(group) = ring.groups.iter().rev().find(|group| group.span.0 <= at) else { return false };
                    let body = json!({ "at": position(at) }).to_string();
                    group.span.0 == at || self.run("first split", "split", group, &body)
                });
            }
        }
        for number in 0..wanted {
            let mut is_done = false;
            while !is_done && !interrupt::requested() {
                assert!(began.elapsed() < SETUP_TIMEOUT, "the members were not spread in time");
                is_done = self.ring().is_some_and(|ring| self.spread(&ring, number));
            }
        }
    }

    /// Changes either the members or the leader of group `number`, to spread replicas and leaders evenly over the
    /// nodes. Returns true if the group needs no change.
    fn spread(&self, ring: &Ring, number: usize) -> bool {
        let Some(group) = ring.groups.get(number) else { return false };
        let nodes: Vec<String> = self.events.alive().into_iter().filter(|node| !self.is_pinned(node)).collect();
        let size = self.options.group_size;
        let free = size - usize::from(self.pinned.is_some());
        let others = (0..free).map(|step| &nodes[(number * free + step) % nodes.len()]);
        let wanted: Vec<&String> = self.pinned.iter().chain(others).collect();
        let add: Vec<&&String> = wanted.iter().filter(|node| !group.voters.contains(node)).collect();
        let remove: Vec<&String> = group.members.iter().filter(|member| !wanted.contains(member)).collect();
        let leader = wanted[number % size];
        if !add.is_empty() {
            let body = json!({ "add": add, "remove": remove }).to_string();
            self.run("first spread", "members", group, &body);
        } else if group.leader != *leader {
            self.run("first spread", "transfer-leader", group, &json!({ "to": leader }).to_string());
        } else {
            return true;
        }
        false
    }

    /// Replaces dead members and removes leftover learners, until stopped.
    pub(crate) fn replace_dead_members(&self) {
        let mut missed = ConditionTimes::default();
        let mut learning = ConditionTimes::default();
        while !self.stopped() {
            std::thread::sleep(POLL_INTERVAL);
            let Some(ring) = self.ring() else { continue };
            let alive = self.events.alive();
            let members =
                |group: &Group| group.members.iter().map(|node| (group.id.clone(), node.clone())).collect::<Vec<_>>();
            let learners =
                |group: &Group| group.learners.iter().map(|node| (group.id.clone(), node.clone())).collect::<Vec<_>>();
            missed.observe(ring.groups.iter().flat_map(members).filter(|(_, node)| !alive.contains(node)));
            learning.observe(ring.groups.iter().flat_map(learners));
            // Repair the groups in parallel, so that a group with a pending operation does not delay the others.
            std::thread::scope(|scope| {
                for group in &ring.groups {
                    let is_due = |node: &&String| {
                        missed.has_held_for(group, node, self.options.replace_dead_after)
                            || learning.has_held_for(group, node, LEARNER_TIMEOUT)
                    };
                    let remove: Vec<&String> = group.members.iter().filter(is_due).collect();
                    let stays = |node: &&String| alive.contains(*node) && !remove.contains(node);
                    let needed = self.options.group_size.saturating_sub(group.members.iter().filter(stays).count());
                    let add: Vec<String> = ring.candidates(group, &alive).into_iter().take(needed).collect();
                    if remove.is_empty() || add.len() < needed {
                        continue;
                    }
                    let body = json!({ "add": add, "remove": remove }).to_string();
                    scope.spawn(move || self.run("replace", "members", group, &body));
                }
            });
        }
    }

    /// Runs random admin operations at random intervals, until stopped.
    pub(crate) fn run_random(&self, mut random: Random, timeline: &Timeline) {
        while !self.stopped() {
            let next = Instant::now() + lifetime::wait(self.options.order_every, &mut random);
            while Instant::now() < next {
                if self.stopped() {
                    return;
                }
                std::thread::sleep(POLL_INTERVAL.min(next.saturating_duration_since(Instant::now())));
            }
            if let Some(ring) = self.ring().filter(|ring| !ring.groups.is_empty())
                && self.run_one_random(&ring, &mut random)
            {
                timeline.mark(Mark::AdminOp);
            }
        }
    }

    /// Runs one random admin operation. Returns true if it succeeded.
    fn run_one_random(&self, ring: &Ring, random: &mut Random) -> bool {
        let groups = &ring.groups;
        // A policy can remove the pinned node, for example when it shrinks a group after a failed swap.
        if let Some(pinned) = self.pinned.as_ref().filter(|pinned| self.events.alive().contains(*pinned))
            && let Some(group) = groups.iter().find(|group| !group.has(pinned))
        {
            let leaves = group.voters.iter().find(|voter| **voter != group.leader);
            let body = json!({ "add": [pinned], "remove": leaves.as_slice() }).to_string();
            return self.run("pin", "members", group, &body);
        }
        let group = random.pick(groups);
        let (from, to) = group.span;
        let count = groups.len();
        let (min, max) = (self.options.groups.div_ceil(2), self.options.groups * 2);
        match random.below(6) {
            0 | 1 if count < max && (count <= min || random.permille(500)) => {
                let middle = from + (to - from) / 2;
                // In half of the cases, the group chooses the split point.
                let body = if random.permille(500) { json!({}) } else { json!({ "at": position(middle) }) };
                self.run("split", "split", group, &body.to_string())
            }
            0 | 1 if count > min => {
                let side = if random.permille(500) { "successor" } else { "predecessor" };
                self.run("merge", "merge", group, &json!({ "side": side }).to_string())
            }
            2 => {
                let Some(next) = groups.iter().find(|next| next.span.0 == to % RING_SIZE && next.id != group.id) else {
                    return false;
                };
                let next = next.span;
                let (low, high) = (from + (to - from) / 2, to + (next.1 - next.0) / 2);
                let boundary = low + u128::from(random.below(u64::try_from(high - low).unwrap_or(u64::MAX)));
                self.run("repartition", "repartition", group, &json!({ "boundary": position(boundary) }).to_string())
            }
            3 | 4 => {
                let alive = self.events.alive();
                let mut movable = group.members.iter().filter(|member| !self.is_pinned(member));
                let leaves = movable.find(|member| alive.contains(*member) && random.permille(400));
                let comes = ring.candidates(group, &alive).into_iter().next();
                let (Some(leaves), Some(comes)) = (leaves, comes) else { return false };
                self.run("swap", "members", group, &json!({ "add": [comes], "remove": [leaves] }).to_string())
            }
            _ => self.run("transfer-leader", "transfer-leader", group, ""),
        }
    }
}
