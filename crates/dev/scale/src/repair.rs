//! Models the permanent failure of a tenth of the nodes, and measures the time until all groups have their target size
//! again.
//!
//! Every leader runs the shipped policies. All leaders see the same hints about other nodes, which are up to
//! [`HINT_TICKS`] old. The model assumes:
//!
//! - A failure is detected after [`DETECTION`].
//! - A group elects a new leader within one tick.
//! - A node at its limit of incoming replicas rejects further replicas.
//! - The incoming replicas of a node share its catch-up bandwidth.
//!
//! The initial placement is random, so the policies get time to balance it before the failure.

use crate::distribution::Distribution;
use crate::world::{GROUP_BYTES, Shape, below, configuration, draw_members, hint, index, ring};
use scatter_core::group::Descriptor;
use scatter_core::policy::{
    Action, Budget, Busy, Cost, Damping, GroupFacts, GroupLoad, Health, Neighbour, NodeHint, Nodes, Outcome, Reason,
    Replication, RoundTrips, Settings, Situation, decide, incoming_limit,
};
use scatter_core::rng::Rng;
use scatter_core::time::Instant;
use scatter_core::types::NodeId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const TICK: Duration = Duration::from_secs(1);
/// Time from a node's failure until all other nodes consider it dead.
pub(crate) const DETECTION: Duration = Duration::from_secs(5);
/// Interval at which a node gossips its load, in ticks. The nodes' reports are spread over the interval.
pub(crate) const HINT_TICKS: u64 = 60;
/// Interval at which a leader runs the policies for each group.
pub(crate) const DECIDE_TICKS: u64 = 5;
/// Catch-up bandwidth of a node.
pub(crate) const CATCH_UP_BYTES_PER_SECOND: u64 = 100 << 20;
/// Duration of a membership change, excluding the data transfer.
const CHANGE_DURATION: Duration = Duration::from_secs(1);
/// Time for balancing the initial placement.
pub(crate) const WARM_UP: Duration = Duration::from_secs(900);
/// Time for which the model continues after the repair, to show whether replicas keep moving.
pub(crate) const AFTERMATH: Duration = Duration::from_secs(300);
/// Time limit for the repair.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(1800);

/// Predicted and observed share of the groups of one size that lose their majority.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MajorityLoss {
    pub(crate) size: usize,
    pub(crate) expected: f64,
    pub(crate) found: f64,
}

/// Results of the repair model.
#[derive(Clone, Debug)]
pub(crate) struct Repair {
    pub(crate) failed: usize,
    pub(crate) without_majority: usize,
    pub(crate) under_replicated: usize,
    pub(crate) replicas_rebuilt: usize,
    /// The number of under-replicated groups over time, as `(seconds since the failure, groups)`.
    pub(crate) curve: Vec<(f64, usize)>,
    /// Times at which 50 %, 99 % and all of the under-replicated groups were repaired.
    pub(crate) p50_seconds: f64,
    pub(crate) p99_seconds: f64,
    pub(crate) all_seconds: Option<f64>,
    /// Operations started before the failure, during the repair and after the repair.
    pub(crate) operations: [OperationCounts; 3],
    /// Operations that the receiving node rejected, before, during and after the repair.
    pub(crate) rejected: [usize; 3],
    pub(crate) initial_placement: (Distribution, Distribution),
    pub(crate) zones_shared: usize,
    pub(crate) replicas: Distribution,
    pub(crate) leaders: Distribution,
    pub(crate) losses: Vec<MajorityLoss>,
}

/// Number of started operations, by the policy's reason.
pub(crate) type OperationCounts = BTreeMap<&'static str, usize>;

struct Group {
    descriptor: Descriptor,
    leader: usize,
    memory: Damping,
    in_progress: Option<(Instant, Action)>,
}

struct Cluster {
    shape: Shape,
    settings: Settings,
    groups: Vec<Group>,
    /// True for each node that will fail.
    will_fail: Vec<bool>,
    failed: Vec<bool>,
    replicas: Vec<u32>,
    leaders: Vec<u32>,
    hints: Vec<NodeHint>,
    budgets: Vec<Budget>,
    incoming: Vec<u32>,
    died: Option<Instant>,
    now: Instant,
    nodes: Nodes,
    rng: Rng,
    rejected: usize,
    rebuilt: usize,
}

pub(crate) fn run(shape: &Shape) -> Repair {
    let mut cluster = Cluster::new(shape);
    let mut operations = [OperationCounts::new(), OperationCounts::new(), OperationCounts::new()];
    for _ in 0..WARM_UP.as_secs() {
        cluster.tick(&mut operations[0]);
    }
    let initial_placement = (cluster.counts(&cluster.replicas), cluster.counts(&cluster.leaders));
    let rejected_before = std::mem::take(&mut cluster.rejected);
    cluster.rebuilt = 0;
    cluster.failed = cluster.will_fail.clone();
    let died = cluster.now;
    cluster.died = Some(died);
    let groups = cluster.groups.len();
    let without_majority = (0..groups).filter(|group| !cluster.has_majority(*group)).count();
    let under_replicated = |cluster: &Cluster| (0..groups).filter(|group| cluster.is_under_replicated(*group)).count();
    let mut curve = vec![(0.0, under_replicated(&cluster))];
    let mut all_seconds = None;
    while cluster.now.since(died) < REPAIR_TIMEOUT {
        cluster.tick(&mut operations[1]);
        let (elapsed, left) = (cluster.now.since(died).as_secs_f64(), under_replicated(&cluster));
        curve.push((elapsed, left));
        if left == 0 {
            all_seconds = Some(elapsed);
            break;
        }
    }
    let (rejected, rebuilt) = (std::mem::take(&mut cluster.rejected), cluster.rebuilt);
    for _ in 0..AFTERMATH.as_secs() {
        cluster.tick(&mut operations[2]);
    }
    let reached = |share: f64| {
        let goal = curve[0].1 as f64 * share;
        curve.iter().find(|(_, left)| *left as f64 <= goal).map_or(REPAIR_TIMEOUT.as_secs_f64(), |(at, _)| *at)
    };
    Repair {
        failed: cluster.failed.iter().filter(|failed| **failed).count(),
        without_majority,
        under_replicated: curve[0].1,
        replicas_rebuilt: rebuilt,
        p50_seconds: reached(0.5),
        p99_seconds: reached(0.01),
        all_seconds,
        operations,
        rejected: [rejected_before, rejected, cluster.rejected],
        initial_placement,
        zones_shared: cluster.zones_shared(),
        replicas: cluster.counts(&cluster.replicas),
        leaders: cluster.counts(&cluster.leaders),
        losses: losses(shape),
        curve,
    }
}

impl Cluster {
    fn new(shape: &Shape) -> Self {
        let groups: Vec<Group> = ring(shape, shape.groups, shape.size)
            .into_iter()
            .map(|descriptor| Group {
                leader: descriptor.leader.map_or(0, |leader| index(leader.0)),
                descriptor: Arc::unwrap_or_clone(descriptor),
                memory: Damping::default(),
                in_progress: None,
            })
            .collect();
        let (mut replicas, mut leaders) = (vec![0_u32; shape.nodes], vec![0_u32; shape.nodes]);
        for group in &groups {
            leaders[group.leader] += 1;
            for member in &group.descriptor.configuration.members {
                replicas[index(member.node.0)] += 1;
            }
        }
        Self {
            shape: shape.clone(),
            settings: Settings { target_size: shape.size, ..Settings::default() },
            groups,
            will_fail: will_fail(shape),
            failed: vec![false; shape.nodes],
            hints: (0..shape.nodes).map(|node| hint(shape, node, replicas[node], leaders[node])).collect(),
            replicas,
            leaders,
            budgets: vec![Budget::default(); shape.nodes],
            incoming: vec![0; shape.nodes],
            died: None,
            now: Instant(0).after(Duration::from_secs(100_000)),
            nodes: Nodes::default(),
            rng: Rng::new(shape.seed ^ 4),
            rejected: 0,
            rebuilt: 0,
        }
    }

    fn has_majority(&self, group: usize) -> bool {
        let members = &self.groups[group].descriptor.configuration.members;
        let alive = members.iter().filter(|member| !self.failed[index(member.node.0)]).count();
        alive > members.len() / 2
    }

    /// Returns true if the group has a majority, but has a dead member or too few members.
    fn is_under_replicated(&self, group: usize) -> bool {
        let members = &self.groups[group].descriptor.configuration.members;
        let alive = members.iter().filter(|member| !self.failed[index(member.node.0)]).count();
        alive > members.len() / 2 && (alive < members.len() || alive < self.settings.target_size)
    }

    /// Summarises a per-node count over the live nodes.
    fn counts(&self, counted: &[u32]) -> Distribution {
        let living = counted.iter().zip(&self.failed).filter(|(_, failed)| !**failed);
        Distribution::of(living.map(|(count, _)| *count as usize).collect())
    }

    fn zones_shared(&self) -> usize {
        let zone = |node: NodeId| index(node.0) % self.shape.zones;
        let shares = |group: &&Group| {
            let mut zones: Vec<_> =
                group.descriptor.configuration.members.iter().map(|member| zone(member.node)).collect();
            zones.sort_unstable();
            zones.windows(2).any(|pair| pair[0] == pair[1])
        };
        self.groups.iter().filter(shares).count()
    }

    /// Returns a node's up-to-date hint about itself.
    fn own_hint(&self, node: usize) -> NodeHint {
        let mut own = self.hints[node].clone();
        (own.replicas, own.incoming) = (self.replicas[node], self.incoming[node]);
        own.bytes = u64::from(own.replicas) * GROUP_BYTES;
        (own.leaders, own.reported_at) = (self.leaders[node], self.now);
        own
    }

    /// Refreshes the hints that are due, and marks failed nodes as dead after the detection delay.
    fn gossip(&mut self) {
        let tick = self.now.since(Instant(0)).as_secs();
        let known = self.died.filter(|died| self.now.since(*died) >= DETECTION);
        for node in 0..self.shape.nodes {
            if self.failed[node] {
                if let Some(died) = known {
                    self.hints[node].health = Health::Dead { since: died.after(DETECTION) };
                }
            } else if (node as u64 + tick).is_multiple_of(HINT_TICKS) {
                self.hints[node] = self.own_hint(node);
            }
        }
        self.nodes = Nodes::new(self.hints.clone());
    }

    fn tick(&mut self, operations: &mut OperationCounts) {
        self.now = self.now.after(TICK);
        for group in 0..self.groups.len() {
            self.finish(group);
            if self.failed[self.groups[group].leader] && self.has_majority(group) {
                self.elect(group);
            }
        }
        self.gossip();
        let tick = self.now.since(Instant(0)).as_secs();
        for group in 0..self.groups.len() {
            let turn = (group as u64 + tick).is_multiple_of(DECIDE_TICKS);
            if turn && !self.failed[self.groups[group].leader] && self.has_majority(group) {
                self.decide(group, operations);
            }
        }
    }

    fn lead(&mut self, group: usize, leader: usize) {
        let group = &mut self.groups[group];
        self.leaders[group.leader] -= 1;
        self.leaders[leader] += 1;
        group.leader = leader;
        group.memory = Damping::default();
    }

    fn elect(&mut self, group: usize) {
        let members = &self.groups[group].descriptor.configuration.members;
        let alive: Vec<usize> =
            members.iter().map(|member| index(member.node.0)).filter(|node| !self.failed[*node]).collect();
        let leader = alive[below(&mut self.rng, alive.len())];
        self.lead(group, leader);
    }

    fn decide(&mut self, group: usize, operations: &mut OperationCounts) {
        let count = self.groups.len();
        let load = GroupLoad { keys: 100_000, bytes: GROUP_BYTES, operations_per_second: 1000 };
        let neighbour = |index: usize| {
            let descriptor = &self.groups[index % count].descriptor;
            let members = &descriptor.configuration.members;
            Neighbour { group: descriptor.group, members, load: Some(load), led_here: true }
        };
        let of = &self.groups[group];
        let facts = GroupFacts {
            session_permille: 0,
            idempotency_records: 0,
            descriptor: &of.descriptor,
            load,
            work_permille: 0,
            busy: of.in_progress.as_ref().map(|_| Busy::ChangingMembers),
            replication: &Replication::default(),
            lagging: &[],
            predecessor: neighbour(group + count - 1),
            successor: neighbour(group + 1),
            round_trips: &RoundTrips::default(),
        };
        let mut memory = of.memory.clone();
        let (leader, budget) = (of.leader, &self.budgets[of.leader]);
        let situation = Situation {
            group: &facts,
            own: &self.own_hint(leader),
            nodes: &self.nodes,
            settings: &self.settings,
            budget,
            now: self.now,
        };
        let first = decide(&situation, &mut memory, &mut self.rng).into_iter().next();
        let first = first.map(|proposal| (Cost::of(&situation, &proposal), proposal));
        self.groups[group].memory = memory;
        let Some((cost, proposal)) = first.filter(|(_, proposal)| proposal.action.is_actionable()) else { return };
        *operations.entry(proposal.reason.name()).or_default() += 1;
        self.budgets[leader].take(&self.settings, self.now, cost);
        let needed = matches!(proposal.reason, Reason::MemberLost { .. } | Reason::BelowTarget { .. });
        self.begin(group, proposal.action, needed, cost);
    }

    fn begin(&mut self, group: usize, action: Action, needed: bool, cost: Cost) {
        self.groups[group].memory.started();
        let takes = match &action {
            Action::ChangeMembers { add, .. } => {
                let full = |(node, _): &(NodeId, String)| {
                    let node = index(node.0);
                    self.failed[node] || self.incoming[node] >= incoming_limit(&self.settings, needed)
                };
                if add.iter().any(full) {
                    self.rejected += 1;
                    self.budgets[self.groups[group].leader].refund(&self.settings, cost);
                    self.groups[group].memory.ended(Outcome::Rejected, &self.settings, self.now, &mut self.rng);
                    return;
                }
                let mut longest = Duration::ZERO;
                for (node, _) in add {
                    let node = index(node.0);
                    self.incoming[node] += 1;
                    self.replicas[node] += 1;
                    let bytes = GROUP_BYTES * u64::from(self.incoming[node]);
                    longest = longest.max(Duration::from_secs_f64(bytes as f64 / CATCH_UP_BYTES_PER_SECOND as f64));
                }
                CHANGE_DURATION + longest
            }
            Action::TransferLeader { .. } => Duration::ZERO,
            Action::Demote { .. }
            | Action::Split { .. }
            | Action::Merge { .. }
            | Action::Repartition { .. }
            | Action::Nothing => CHANGE_DURATION,
        };
        self.own_departure(group, &action, true);
        self.groups[group].in_progress = Some((self.now.after(takes), action));
    }

    /// Adjusts the replica count of the leader's node if `action` removes the leader's own replica. The count excludes
    /// that replica while the removal is in progress. Pass `true` for `goes` when the removal starts, and `false` when
    /// it ends.
    fn own_departure(&mut self, group: usize, action: &Action, goes: bool) {
        let leader = self.groups[group].leader;
        if let Action::ChangeMembers { remove, .. } = action
            && remove.contains(&NodeId(leader as u64))
        {
            if goes { self.replicas[leader] -= 1 } else { self.replicas[leader] += 1 }
        }
    }

    fn finish(&mut self, group: usize) {
        let due = |(at, _): &(Instant, Action)| *at <= self.now;
        if !self.groups[group].in_progress.as_ref().is_some_and(due) {
            return;
        }
        let Some((_, action)) = self.groups[group].in_progress.take() else { return };
        self.own_departure(group, &action, false);
        let succeeded = match action {
            Action::ChangeMembers { add, remove } => self.change(group, &add, &remove),
            Action::TransferLeader { to } => {
                let alive = !self.failed[index(to.0)];
                if alive {
                    self.lead(group, index(to.0));
                }
                alive
            }
            // The modelled load never triggers these actions.
            Action::Demote { .. }
            | Action::Split { .. }
            | Action::Merge { .. }
            | Action::Repartition { .. }
            | Action::Nothing => false,
        };
        let outcome = if succeeded { Outcome::Done } else { Outcome::Failed };
        self.groups[group].memory.ended(outcome, &self.settings, self.now, &mut self.rng);
    }

    fn change(&mut self, group: usize, add: &[(NodeId, String)], remove: &[NodeId]) -> bool {
        for (node, _) in add {
            self.incoming[index(node.0)] -= 1;
        }
        if add.iter().any(|(node, _)| self.failed[index(node.0)]) {
            add.iter().for_each(|(node, _)| self.replicas[index(node.0)] -= 1);
            return false;
        }
        remove.iter().for_each(|node| self.replicas[index(node.0)] -= 1);
        self.rebuilt += add.len();
        let of = &mut self.groups[group];
        let staying = of.descriptor.configuration.members.iter().map(|member| member.node);
        let members = staying.filter(|node| !remove.contains(node)).chain(add.iter().map(|(node, _)| *node));
        let members: Vec<usize> = members.map(|node| index(node.0)).collect();
        let version = of.descriptor.configuration.version.next();
        of.descriptor.configuration = configuration(&members);
        of.descriptor.configuration.version = version;
        if !members.contains(&of.leader) {
            self.elect(group);
        }
        true
    }
}

/// Chooses a random tenth of the nodes to fail.
fn will_fail(shape: &Shape) -> Vec<bool> {
    let mut rng = Rng::new(shape.seed ^ 5);
    let mut failed = vec![false; shape.nodes];
    let mut left = shape.nodes / 10;
    while left > 0 {
        let node = below(&mut rng, shape.nodes);
        if !std::mem::replace(&mut failed[node], true) {
            left -= 1;
        }
    }
    failed
}

/// Compares the predicted and the observed share of groups that lose their majority, for several group sizes. The
/// prediction uses the policies' formula, and the observation uses randomly placed groups.
fn losses(shape: &Shape) -> Vec<MajorityLoss> {
    let failed = will_fail(shape);
    let lifetime = Duration::from_secs(1_000_000);
    // `window` is the time in which a tenth of the nodes fail, given that half fail within the median lifetime.
    let window = lifetime.mul_f64(-(0.9_f64.log2()));
    [3, 5, 7]
        .into_iter()
        .filter(|size| *size <= shape.zones)
        .map(|size| {
            let mut rng = Rng::new(shape.seed ^ 6);
            let lost = (0..shape.groups)
                .filter(|_| {
                    let members = draw_members(shape, size, &mut rng);
                    members.iter().filter(|node| !failed[**node]).count() <= size / 2
                })
                .count();
            let expected = scatter_core::policy::loss::loss_probability(size, lifetime, window);
            MajorityLoss { size, expected, found: lost as f64 / shape.groups as f64 }
        })
        .collect()
}
