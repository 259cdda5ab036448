//! Plans how to divide a leader's groups so that the load of the nodes becomes even.
//!
//! A plan assigns *subranges* of the groups led here to other nodes. A subrange is a group's whole range if that group
//! has the right amount of load. Otherwise it is a part of the range, which is split off first. (Identifiers in the
//! policies call a subrange `piece`; it is unrelated to a tablet piece.) There are two kinds of plan:
//!
//! 1. **Replicas.** Members above the cluster's mean utilization are replaced by nodes below it. If all members are
//!    above it, a subrange moves to an entirely different set of nodes. Member sets thus stay disjoint, which keeps
//!    batches large.
//! 2. **Leadership.** If no replica needs to move, less busy voters take over the leadership of subranges.
//!
//! A node's *excess* is its work above an even distribution, and its *headroom* is the work that it lacks. Leaders do
//! not coordinate. Each leader moves only the share of a node's excess that its own groups cause, and fills only a
//! matching share of the headroom. All leaders can therefore plan at once from the same hints without moving too much.

use super::capacity::Estimate;
use super::nodes::{BUSY_PERMILLE, NodeHint, Nodes, random_below};
use super::placement::{Placement, has_capacity};
use super::proximity::would_undo;
use super::sampler::{Pieces, Sampler};
use super::spread::would_fill;
use super::traffic::GroupWork;
use super::{Action, Reason, Settings};
use crate::ring::KeyRange;
use crate::rng::Rng;
use crate::types::{GroupId, NodeId};
use scatter_protocol::placement::Candidate;
use std::collections::BTreeMap;

/// Replicas move only from a node whose utilization exceeds the cluster's mean by this factor.
const OVERLOAD_FACTOR: f64 = 1.1;

/// A move that replaces an overloaded member can also replace other members of the group. The utilization of those
/// members must exceed the mean by this factor, which is lower than `OVERLOAD_FACTOR`.
const COMPANION_OVERLOAD_FACTOR: f64 = 1.02;

/// One move can replace several members, starting with the member that has the most excess work. Each further member
/// must have at least this fraction of that excess. Likewise, each further replacement node must have at least this
/// fraction of the first replacement node's headroom. Nodes below these limits are left out, because they would limit
/// how much load the whole move can carry.
const MIN_PAIR_SHARE: f64 = 0.33;

/// The minimum work of a subrange that is split off, as a fraction of the node's work. This bounds the number of
/// groups.
const MIN_PIECE: f64 = 0.05;

/// A group is split only for a node that has at most this percentage of the relieved node's load, or that takes a
/// replica and has [less work](MAX_TARGET_WORK). The split multiplies the entries that every voter logs and applies,
/// which would use up a smaller headroom.
const MAX_SHARING_LOAD_PERCENT: u64 = 60;

/// A node has clearly less work than another if it has at most this fraction of the other's work per core.
const MAX_TARGET_WORK: f64 = 0.75;

/// The maximum number of member sets (sets of nodes that host a group together) to which one plan moves load.
const MAX_TARGET_SETS: usize = 4;

/// A group that this node leads and may move or split.
#[derive(Clone, Debug)]
pub(super) struct Movable {
    pub(super) group: GroupId,
    pub(super) range: KeyRange,
    /// All members of the group. A group is movable only if every member is a voter whose node is alive, is not
    /// draining, and reports its usage.
    pub(super) voters: Vec<NodeId>,
    /// The other voters that could lead without clearly higher latency, as far as the leader zone allows.
    pub(super) near: Vec<NodeId>,
    pub(super) work: GroupWork,
    pub(super) bytes: u64,
}

/// One planned move: a key range, and the action that moves its load. If the range is only part of a group, it is first
/// split off as a separate group.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Assignment {
    pub(super) range: KeyRange,
    /// The voters that the plan assumed.
    pub(super) voters: Vec<NodeId>,
    pub(super) action: Action,
    pub(super) reason: Reason,
    pub(super) splits: bool,
    /// True if the move takes work from a busy node and will clearly help. Such a move starts after a shorter damping
    /// time.
    pub(super) urgent: bool,
}

/// The inputs of a plan.
pub(super) struct Planner<'a> {
    pub(super) own: NodeId,
    pub(super) settings: &'a Settings,
    pub(super) hints: &'a Nodes,
    pub(super) nodes: &'a BTreeMap<NodeId, Estimate<'a>>,
    /// The movable groups, with the most work first.
    pub(super) groups: &'a [Movable],
    pub(super) sample: &'a dyn Fn(GroupId) -> Sampler,
    /// The factor by which an imbalance must exceed the usual thresholds; at least 1.
    pub(super) margin: f64,
    /// The maximum number of assignments.
    pub(super) limit: usize,
}

/// The result of planning.
#[derive(Default, Debug)]
pub(super) struct Plan {
    pub(super) assignments: Vec<Assignment>,
    /// A group that should be split, but whose sampled requests show no split point that would divide the load as
    /// needed.
    pub(super) indivisible: Option<GroupId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Replicas,
    Leadership,
}

/// The work that this leader may still move off or onto each node.
#[derive(Default, Debug)]
struct Quotas {
    excess: BTreeMap<NodeId, f64>,
    headroom: BTreeMap<NodeId, f64>,
    /// The work that each node can take from all leaders together. `headroom` is this leader's share of it.
    total_headroom: BTreeMap<NodeId, f64>,
}

/// A possible destination for a subrange of one group.
struct Route<'a> {
    /// Pairs of nodes, in which the first node passes work to the second.
    pairs: Vec<(&'a Estimate<'a>, &'a Estimate<'a>)>,
    /// The work that the first node of each pair would pass to the second node if the whole group moved.
    cost: f64,
    excess: f64,
    headroom: f64,
    /// True if the route takes work from a busy node. A group is split only for such a route.
    busy: bool,
    urgent: bool,
}

impl Route<'_> {
    /// Returns the fraction of the group's work that must move to even out the load of the nodes in `pairs`.
    fn wanted(&self) -> f64 {
        self.excess.min(self.headroom) / self.cost
    }

    /// Returns true if every target has clearly less work than the node that it relieves.
    fn evens_out_work(&self) -> bool {
        self.pairs.iter().all(|(from, to)| work_per_core([*to]) <= MAX_TARGET_WORK * work_per_core([*from]))
    }

    /// Returns true if the whole group can move without reversing the imbalance.
    fn fits_whole(&self) -> bool {
        self.cost <= (0.6 * (self.excess + self.headroom)).min(1.6 * self.headroom)
    }
}

impl<'a> Planner<'a> {
    pub(super) fn plan(&self, rng: &mut Rng) -> Plan {
        let switches = self.settings.switches;
        let mut plan = Plan::default();
        if switches.migrate && !self.settings.one_group_per_node() {
            self.fill(Kind::Replicas, self.replica_quotas(rng), &mut plan);
        }
        if switches.leaders && plan.assignments.is_empty() {
            self.fill(Kind::Leadership, self.leadership_quotas(), &mut plan);
        }
        plan
    }

    fn cost(kind: Kind, group: &Movable) -> f64 {
        let GroupWork { follower, leadership, .. } = group.work;
        match kind {
            Kind::Replicas => follower as f64 + leadership as f64 / group.voters.len() as f64,
            Kind::Leadership => leadership as f64,
        }
    }

    fn replica_quotas(&self, rng: &mut Rng) -> Quotas {
        let mut own_work: BTreeMap<NodeId, f64> = BTreeMap::new();
        for group in self.groups {
            for node in &group.voters {
                *own_work.entry(*node).or_default() += Self::cost(Kind::Replicas, group);
            }
        }
        let placed = |estimate: &Estimate<'_>| estimate.placed_work;
        // Ignore an underused node that is already a member of every movable group, because no replica of these groups
        // can move to it.
        let mean = level(self.nodes.values(), placed);
        let hosts_all = |node: NodeId| self.groups.iter().all(|group| group.voters.contains(&node));
        let counted = || self.nodes.values().filter(|node| node.fill() > mean || !hosts_all(node.hint.node));
        let cluster_level = level(counted(), placed);
        let fullest = own_work.keys().map(|node| self.nodes[node].fill()).fold(0.0, f64::max);
        let limit = cluster_level.min(fullest / OVERLOAD_FACTOR / OVERLOAD_FACTOR);
        let targets = self.targets(counted().filter(|to| to.fill() < limit), rng);
        // Aim for the mean utilization of the nodes in this plan, if that is above the cluster's mean. One plan moves
        // load to only a few member sets, so in a large cluster it cannot reach the cluster's mean.
        let sources = own_work.keys().map(|node| &self.nodes[node]).filter(|source| source.fill() > cluster_level);
        let level = cluster_level.max(level(sources.chain(targets.iter().copied()), placed));
        // If too few nodes can take load to replace all members of a group, members are replaced individually. This
        // leader then moves all the excess work of its own node. It moves no work off nodes that lead other groups,
        // because those nodes shed their own excess. This needs fewer splits than if every leader moved a share of
        // every node's excess.
        let replaces_sets = targets.len() >= self.settings.target_size;
        let excess = own_work.iter().filter_map(|(node, work)| {
            let source = &self.nodes[node];
            let work = match *node == self.own {
                _ if replaces_sets => *work,
                true => source.placed_work,
                false if source.usage.leadership_work == 0 => *work,
                false => return None,
            };
            (source.fill() > level * COMPANION_OVERLOAD_FACTOR).then(|| (*node, work * (1.0 - level / source.fill())))
        });
        let excess: BTreeMap<NodeId, f64> = excess.collect();
        if !excess.keys().any(|node| self.nodes[node].fill() > level * (1.0 + (OVERLOAD_FACTOR - 1.0) * self.margin)) {
            return Quotas::default();
        }
        let headroom = targets.iter().map(|to| (to.hint.node, level * to.capacity - to.placed_work));
        Quotas::new(excess, headroom.collect())
    }

    /// Chooses the nodes to which this plan may move replicas.
    fn targets(&self, emptier: impl Iterator<Item = &'a Estimate<'a>>, rng: &mut Rng) -> Vec<&'a Estimate<'a>> {
        let mut targets: Vec<&Estimate<'_>> =
            emptier.filter(|to| !to.hint.degraded && has_capacity(self.settings, to.hint, 0)).collect();
        let size = self.settings.target_size;
        if targets.len() > MAX_TARGET_SETS * size {
            // Take a random slice of the sorted nodes, starting at a multiple of the group size. Different leaders then
            // choose different slices, but agree on which nodes host a group together.
            targets.sort_by_key(|to| rank(to));
            let first = random_below(rng, targets.len().div_ceil(size) - MAX_TARGET_SETS + 1) * size;
            targets = targets.into_iter().skip(first).take(MAX_TARGET_SETS * size).collect();
        }
        targets
    }

    fn leadership_quotas(&self) -> Quotas {
        let near = self.groups.iter().flat_map(|group| &group.near).chain([&self.own]);
        let sharing: BTreeMap<NodeId, &Estimate<'_>> =
            near.filter_map(|node| Some((*node, self.nodes.get(node)?))).collect();
        let level = level(sharing.values().copied(), Estimate::work);
        let above = |estimate: &Estimate<'_>| estimate.work() - level * estimate.capacity;
        let Some(own) = sharing.get(&self.own).filter(|own| above(own) > 0.0) else { return Quotas::default() };
        let headroom = sharing.iter().map(|(node, estimate)| (*node, -above(estimate)));
        Quotas::new(BTreeMap::from([(self.own, above(own))]), headroom.collect())
    }

    /// Adds moves to `plan` until `quotas` allows no more work to be moved, or the plan reaches its size limit.
    fn fill(&self, kind: Kind, mut quotas: Quotas, plan: &mut Plan) {
        let min_piece = self.margin * MIN_PIECE * self.nodes.get(&self.own).map_or(0.0, Estimate::work);
        let mut open: Vec<(&Movable, Option<Pieces>)> = self.groups.iter().map(|group| (group, None)).collect();
        while plan.assignments.len() < self.limit {
            let routes: Vec<(usize, Route<'_>)> = (0..open.len())
                .filter_map(|index| Some((index, self.route(kind, open[index].0, &quotas, min_piece)?)))
                .collect();
            let whole = routes.iter().find(|(index, route)| open[*index].1.is_none() && route.fits_whole());
            let cut = routes.iter().find(|(index, route)| {
                let is_large = route.excess.min(route.headroom) >= min_piece;
                is_large && route.wanted() < 1.0 && route.busy && self.may_split(kind, open[*index].0, route)
            });
            // Prefer moving a whole group to splitting one, unless the whole group has less than a third of the work
            // that should move.
            let whole = whole.filter(|(_, route)| cut.is_none() || route.wanted() <= 3.0);
            let Some((index, route)) = whole.or(cut) else { return };
            let (group, pieces) = &mut open[*index];
            let group = *group;
            let piece = if whole.is_some() {
                open.remove(*index);
                (group.range.clone(), 1.0)
            } else {
                let pieces = pieces.get_or_insert_with(|| (self.sample)(group.group).pieces(&group.range));
                let Some(piece) = pieces.take(route.wanted(), min_piece / route.cost / 2.0) else {
                    plan.indivisible = plan.indivisible.or(Some(group.group));
                    open.remove(*index);
                    continue;
                };
                piece
            };
            quotas.spend(route, piece.1 * route.cost);
            let mut planned = assignment(kind, group, route, piece.0);
            planned.urgent &= !planned.splits || self.may_split_at_once(kind, route);
            plan.assignments.push(planned);
        }
    }

    /// Returns true if a split may be urgent.
    ///
    /// A split that only spreads leadership may not, because it permanently makes write batches smaller, and follower
    /// reads may relieve the leader without it. Any other split needs an excess of work, and not only of load, because
    /// a node is slower for a while after it has received a replica.
    fn may_split_at_once(&self, kind: Kind, route: &Route<'_>) -> bool {
        let limit = OVERLOAD_FACTOR * work_per_core(self.nodes.values());
        let has_excess = route.pairs.iter().any(|(from, _)| work_per_core([*from]) > limit);
        kind == Kind::Replicas && has_excess && route.evens_out_work()
    }

    fn may_split(&self, kind: Kind, group: &Movable, route: &Route<'_>) -> bool {
        let Settings { switches, max_replicas_per_node, .. } = *self.settings;
        let has_capacity = group.voters.iter().all(|node| self.nodes[node].hint.replicas < max_replicas_per_node);
        let has_headroom = route.pairs.iter().all(|(from, to)| is_worth_sharing(from.hint, to.hint));
        let helps = match kind {
            Kind::Replicas => has_headroom || route.evens_out_work(),
            Kind::Leadership => has_headroom && switches.share,
        };
        switches.split && helps && has_capacity
    }

    fn route(&self, kind: Kind, group: &Movable, quotas: &Quotas, min_piece: f64) -> Option<Route<'a>> {
        let cost = Self::cost(kind, group);
        let pairs = match kind {
            Kind::Replicas => self.replacements(group, quotas),
            Kind::Leadership => {
                let able = group.near.iter().filter_map(|node| Some((node, quotas.headroom.get(node)?)));
                let (to, _) = able.max_by(|one, other| one.1.total_cmp(other.1))?;
                vec![(self.nodes.get(&self.own)?, self.nodes.get(to)?)]
            }
        };
        if pairs.is_empty() || cost <= 0.0 {
            return None;
        }
        let mean = |values: &[f64]| values.iter().sum::<f64>() / values.len() as f64;
        let excess: Vec<f64> =
            pairs.iter().map(|(from, _)| quotas.excess.get(&from.hint.node).copied()).collect::<Option<_>>()?;
        let headroom: Vec<f64> = pairs.iter().map(|(_, to)| quotas.headroom_on(to.hint.node, min_piece)).collect();
        // Use the mean headroom of the target nodes, which evens out measurement noise. Cap it slightly above the
        // smallest headroom, so that a small node is not overloaded.
        let headroom = headroom.iter().map(|headroom| headroom * OVERLOAD_FACTOR).fold(mean(&headroom), f64::min);

        let gap = (self.margin * f64::from(self.settings.load_gap_permille.max(1))) as u32;
        let from_load = match kind {
            Kind::Replicas => pairs.iter().map(|(from, _)| from.hint.load_permille).max()?,
            Kind::Leadership => pairs[0].0.hint.load_permille,
        };
        let measured_gap = from_load.saturating_sub(pairs.iter().map(|(_, to)| to.hint.load_permille).max()?);
        let busy = from_load >= BUSY_PERMILLE;
        // Measured load cannot exceed 100 %, so it understates the difference between a saturated node and other nodes.
        // A measured difference of a quarter of `gap` is therefore enough if the utilizations estimated from request
        // rates differ by at least `gap`.
        let hidden = kind == Kind::Replicas
            && busy
            && measured_gap >= gap / 4
            && pairs.iter().all(|(from, to)| (from.fill() - to.fill()) * 1000.0 >= f64::from(gap));
        // A move is urgent only if the nodes' loads differ by 1.5 times the usual threshold. An urgent move starts
        // after a very short damping time, and noise alone could keep a borderline difference above the usual threshold
        // for that long.
        let urgent = busy && measured_gap >= gap.saturating_mul(3) / 2;
        (measured_gap >= gap || hidden).then(|| Route { pairs, cost, excess: mean(&excess), headroom, busy, urgent })
    }

    /// Pairs each member that has excess work with a replacement node. A member is left out if no replacement would
    /// preserve the spread over zones and hosts. Only the relief of a busy node may override the proximity policy
    /// and the leader zone.
    fn replacements(&self, group: &Movable, quotas: &Quotas) -> Vec<(&'a Estimate<'a>, &'a Estimate<'a>)> {
        let mut members: Vec<&NodeHint> = group.voters.iter().map(|node| self.nodes[node].hint).collect();
        let mut leaving: Vec<(NodeId, f64)> =
            group.voters.iter().filter_map(|node| Some((*node, *quotas.excess.get(node)?))).collect();
        leaving.sort_by(|one, other| other.1.total_cmp(&one.1));
        let most = leaving.first().map_or(0.0, |(_, excess)| *excess);
        leaving.retain(|(_, excess)| *excess >= MIN_PAIR_SHARE * most);
        let mut pairs: Vec<(&Estimate<'_>, &Estimate<'_>)> = Vec::new();
        for (node, _) in leaving {
            let from = &self.nodes[&node];
            let others = members.iter().copied().filter(|member| member.node != node).collect();
            let place = Placement { replaces: Some(from.hint), ..Placement::beside(others) };
            let request = place.request(self.settings, self.hints, group.bytes);
            let fits = |to: &&Estimate<'_>| {
                let is_new = !group.voters.contains(&to.hint.node) && !members.contains(&to.hint);
                // The balancer waits for a busy node when it carries out the plan.
                let is_admitted = request.admits(&Candidate { incoming: 0, ..to.hint.candidate() });
                is_new && is_admitted && !would_fill(self.settings, from.hint, to.hint, group.bytes)
            };
            let stays_near = |to: &&Estimate<'_>| {
                from.hint.load_permille >= BUSY_PERMILLE
                    || !would_undo(self.settings, self.hints, &place.others, from.hint, to.hint)
            };
            let new_partners = |to: &Estimate<'_>| {
                pairs.iter().filter(|(_, chosen)| to.partners.binary_search(&chosen.hint.node).is_err()).count()
            };
            let least = pairs.first().map_or(0.0, |(_, first)| MIN_PAIR_SHARE * quotas.headroom[&first.hint.node]);
            let with_headroom = quotas.headroom.iter().filter(|(_, headroom)| **headroom >= least);
            let candidates = with_headroom.map(|(node, _)| &self.nodes[node]).filter(fits).filter(stays_near);
            let Some(to) = candidates.min_by_key(|to| (new_partners(to), rank(to))) else { continue };
            members = place.others;
            members.push(to.hint);
            pairs.push((from, to));
        }
        pairs
    }
}

/// Returns true if splitting a group, so that `voter` leads a part of it, is expected to raise the throughput.
pub(super) fn is_worth_sharing(leader: &NodeHint, voter: &NodeHint) -> bool {
    u64::from(voter.load_permille) * 100 <= u64::from(leader.load_permille) * MAX_SHARING_LOAD_PERCENT
}

/// Returns a sort key that orders nodes by utilization in steps of 10 %, then by ID. The coarse steps hide noise, so
/// that all leaders put idle nodes in the same order.
fn rank(estimate: &Estimate<'_>) -> (u64, NodeId) {
    ((estimate.fill() * 10.0) as u64, estimate.hint.node)
}

/// Returns the placed work of `nodes` for each core that they have.
fn work_per_core<'a, 'b: 'a>(nodes: impl IntoIterator<Item = &'a Estimate<'b>>) -> f64 {
    let (work, millicores) = nodes
        .into_iter()
        .fold((0.0, 0.0), |sum, node| (sum.0 + node.placed_work, sum.1 + f64::from(node.usage.cpu_millicores.max(1))));
    1000.0 * work / millicores
}

/// Returns the utilization at which `nodes` would run if their work were spread evenly.
fn level<'a>(nodes: impl Iterator<Item = &'a Estimate<'a>>, work: impl Fn(&Estimate<'a>) -> f64) -> f64 {
    let (work, capacity) = nodes.fold((0.0, 0.0), |sum, node| (sum.0 + work(node), sum.1 + node.capacity));
    if capacity > 0.0 { work / capacity } else { 0.0 }
}

impl Quotas {
    /// Creates the quotas. This leader may fill the same fraction of every node's headroom. That fraction is the excess
    /// work that this leader must move, divided by the total headroom of all nodes.
    fn new(excess: BTreeMap<NodeId, f64>, mut total_headroom: BTreeMap<NodeId, f64>) -> Self {
        total_headroom.retain(|_, headroom| *headroom > 0.0);
        let share = (excess.values().sum::<f64>() / total_headroom.values().sum::<f64>()).min(1.0);
        let headroom = total_headroom.iter().map(|(node, headroom)| (*node, headroom * share)).collect();
        Self { excess, headroom, total_headroom }
    }

    /// Returns this leader's quota for `node`: the work that it may move onto that node. A quota below `min_piece` is
    /// raised to `min_piece`, as far as the node's total headroom allows.
    fn headroom_on(&self, node: NodeId, min_piece: f64) -> f64 {
        self.headroom[&node].max(self.total_headroom[&node].min(min_piece))
    }

    /// Subtracts `work` from the quotas of all nodes in `route`. A node whose quota is nearly used up is left out of
    /// further assignments.
    fn spend(&mut self, route: &Route<'_>, work: f64) {
        let spend = |quotas: &mut BTreeMap<NodeId, f64>, node: NodeId| {
            if let Some(left) = quotas.remove(&node).map(|quota| quota - work).filter(|left| *left > work / 4.0) {
                quotas.insert(node, left);
            }
        };
        for (from, to) in &route.pairs {
            spend(&mut self.excess, from.hint.node);
            spend(&mut self.headroom, to.hint.node);
        }
    }
}

fn assignment(kind: Kind, group: &Movable, route: &Route<'_>, range: KeyRange) -> Assignment {
    let (from, to) = (route.pairs[0].0.hint, route.pairs[0].1.hint);
    let (from_permille, to_permille) = (from.load_permille, to.load_permille);
    let splits = range != group.range;
    let (action, reason) = match kind {
        Kind::Replicas => {
            let add = route.pairs.iter().map(|(_, to)| (to.hint.node, to.hint.address.clone())).collect();
            let remove = route.pairs.iter().map(|(from, _)| from.hint.node).collect();
            let reason = Reason::Busier { from: from.node, from_permille, to: to.node, to_permille };
            (Action::ChangeMembers { add, remove }, reason)
        }
        Kind::Leadership => {
            let (here_permille, there_permille) = (from_permille, to_permille);
            let reason = match splits {
                true => Reason::Share { here_permille, there_permille },
                false => Reason::BusierLeader { here_permille, there_permille },
            };
            (Action::TransferLeader { to: to.node }, reason)
        }
    };
    Assignment { range, voters: group.voters.clone(), action, reason, splits, urgent: route.urgent }
}
