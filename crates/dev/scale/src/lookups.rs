//! Counts the nodes that a client contacts until it reaches the leader of the group that owns a position.
//!
//! The client drives the core's [`Search`] and the nodes reply with [`best_hints`], as the shipped programs do. The
//! routes of a modelled node are only the far links of the groups that it leads. A real node also has routes from
//! gossip, which shorten a lookup further.

use crate::distribution::Distribution;
use crate::world::{Shape, below, index, led, position, ring};
use scatter_core::group::Descriptor;
use scatter_core::ring::routing::{FarLinks, HINTS_PER_SIDE, RoutingTable, Search, around, best_hints, closeness};
pub(crate) use scatter_core::ring::routing::{MAX_CLIENT_ROUTES as TABLE, MAX_HINTS as HINTS};
use scatter_core::ring::{KeyRange, Position};
use scatter_core::rng::Rng;
use scatter_core::types::{Ballot, GroupId, NodeId, RangeVersion};
use std::borrow::Cow;
use std::sync::Arc;

const LOOKUPS: usize = 20_000;
/// Warm-up lookups per group of the ring.
const WARM_LOOKUPS: usize = 10;

/// Lookup results for one ring size.
#[derive(Clone, Debug)]
pub(crate) struct Ring {
    pub(crate) groups: usize,
    /// The number of probe rounds until every group knew all its far links (routes to distant groups). Each group sends
    /// one probe per round.
    pub(crate) rounds: usize,
    pub(crate) links_per_group: f64,
    /// Hops from a client that knows a single group.
    pub(crate) new_client: Distribution,
    /// Hops per lookup from a node that knows the far links (routes to distant groups) of the groups that it leads.
    pub(crate) node: Distribution,
    /// Hops per lookup from a node with stale routes: one group in ten has split, and no far link has been refreshed
    /// yet.
    pub(crate) stale: Distribution,
}

/// Lookup results with a routing cache of bounded size.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CacheResult {
    pub(crate) name: &'static str,
    pub(crate) hit_permille: f64,
    pub(crate) hops: Distribution,
}

/// All lookup results.
#[derive(Clone, Debug)]
pub(crate) struct Lookups {
    pub(crate) rings: Vec<Ring>,
    pub(crate) cached: Vec<CacheResult>,
}

pub(crate) fn run(shape: &Shape, largest: usize) -> Lookups {
    let mut sizes = vec![100, 1000, 10_000, shape.groups, largest.max(shape.groups)];
    sizes.retain(|size| *size <= largest.max(shape.groups));
    sizes.sort_unstable();
    sizes.dedup();
    let rings = sizes.iter().map(|groups| one_ring(shape, *groups)).collect();
    Lookups { rings, cached: cached(shape) }
}

fn successors(groups: &[Arc<Descriptor>], links: &mut [FarLinks]) {
    for (i, links) in links.iter_mut().enumerate() {
        links.set_successor(&groups[i].range, Arc::clone(&groups[(i + 1) % groups.len()]));
    }
}

/// Builds each group's far links (routes to distant groups). Each leader sends one probe per round, until no leader
/// learns a new link.
fn fill(groups: &[Arc<Descriptor>]) -> (Vec<FarLinks>, usize) {
    let mut links = vec![FarLinks::default(); groups.len()];
    successors(groups, &mut links);
    let (mut rounds, mut known) = (0, 0);
    loop {
        let answers: Vec<_> = links
            .iter_mut()
            .map(FarLinks::next_query)
            .collect::<Vec<_>>()
            .into_iter()
            .map(|question| {
                let question = question?;
                let asked = &links[index(question.target.group.0)];
                Some((question.level, asked.level(question.level).cloned()))
            })
            .collect();
        for (i, answer) in answers.into_iter().enumerate() {
            if let Some((level, link)) = answer {
                links[i].on_reply(groups[i].group, &groups[i].range, level, link);
            }
        }
        let total: usize = links.iter().map(|links| links.links().count()).sum();
        if total == known {
            return (links, rounds);
        }
        known = total;
        rounds += 1;
    }
}

/// The state that the nodes of a ring need to answer lookups.
struct Cluster<'a> {
    /// The current descriptors and far links, indexed by group ID.
    groups: &'a [Arc<Descriptor>],
    links: &'a [FarLinks],
    /// The groups in ring order.
    order: Vec<usize>,
    /// For each node, the groups that the node hosts, as ascending indices into `order`.
    hosted: Vec<Vec<usize>>,
    /// For each node, the groups that it leads.
    led: Vec<Vec<usize>>,
}

impl<'a> Cluster<'a> {
    fn new(shape: &Shape, groups: &'a [Arc<Descriptor>], links: &'a [FarLinks]) -> Self {
        let mut order: Vec<usize> = (0..groups.len()).collect();
        order.sort_by_key(|group| &groups[*group].range.start);
        let mut hosted = vec![Vec::new(); shape.nodes];
        for (place, group) in order.iter().enumerate() {
            for member in &groups[*group].configuration.members {
                hosted[index(member.node.0)].push(place);
            }
        }
        Self { groups, links, order, hosted, led: led(shape, groups) }
    }

    /// Returns the group at an index in ring order. The index wraps around.
    fn at(&self, place: usize) -> &'a Descriptor {
        &self.groups[self.order[place % self.order.len()]]
    }

    fn owner(&self, goal: &Position) -> &'a Descriptor {
        let after = self.order.partition_point(|group| self.groups[*group].range.start <= *goal);
        self.at(after + self.order.len() - 1)
    }

    /// Adds the hints that `node` returns for `goal` to a client's routing table.
    fn answer(&self, node: NodeId, goal: &Position, table: &mut RoutingTable) {
        // A group's replicated state describes its neighbours, but does not say which nodes lead them.
        let link = |place| Cow::Owned(Descriptor { leader: None, ballot: Ballot::ZERO, ..self.at(place).clone() });
        let near = around(&self.hosted[index(node.0)], goal, |place| self.at(*place).range.start.clone());
        let hosted = near
            .into_iter()
            .flat_map(|place| [Cow::Borrowed(self.at(*place)), link(place + self.order.len() - 1), link(place + 1)]);
        // Select the far links closest to `goal` on demand. Keeping a routing table for every node would need too much
        // memory.
        let mut routes: Vec<&Descriptor> = Vec::with_capacity(HINTS_PER_SIDE + 1);
        for far in self.led[index(node.0)].iter().flat_map(|group| self.links[*group].links()) {
            let rank = closeness(goal, &far.range.start);
            let place = routes.partition_point(|route| closeness(goal, &route.range.start) > rank);
            if routes.get(place).is_none_or(|route| route.group != far.group) {
                routes.insert(place, far);
                routes.truncate(HINTS_PER_SIDE);
            }
        }
        for hint in best_hints(goal, hosted, routes.into_iter().map(Cow::Borrowed)) {
            table.learn(&hint);
        }
    }

    /// Counts the nodes that a client with the routing table `table` contacts to look up `goal`. The count includes the
    /// last node, which leads the group that owns `goal`.
    fn hops(&self, table: &mut RoutingTable, goal: &Position) -> usize {
        let (owner, mut hops) = (self.owner(goal), 0);
        // A client starts a new search when the current search reaches its limits. Each search advances by at least one
        // group.
        for _ in 0..self.groups.len() {
            let mut search = Search::new(goal.clone());
            while let Some(node) = search.next_node(table.closest_before(goal).map(Arc::as_ref)) {
                hops += 1;
                if Some(node) == owner.leader {
                    table.learn(owner);
                    return hops;
                }
                self.answer(node, goal, table);
            }
        }
        unreachable!("every group here knows its successor, so a search ends at the owner")
    }

    /// Measures lookups that start at a node which leads some group. The starting node does not count as a hop.
    fn hops_from_nodes(&self, rng: &mut Rng) -> Distribution {
        let leaders: Vec<usize> = (0..self.led.len()).filter(|node| !self.led[*node].is_empty()).collect();
        let hops = (0..LOOKUPS).map(|_| {
            let (node, goal) = (NodeId(leaders[below(rng, leaders.len())] as u64), position(rng.next()));
            if self.owner(&goal).leader == Some(node) {
                return 0;
            }
            let mut table = RoutingTable::new(TABLE);
            self.answer(node, &goal, &mut table);
            self.hops(&mut table, &goal)
        });
        Distribution::of(hops.collect())
    }
}

fn one_ring(shape: &Shape, count: usize) -> Ring {
    let groups = ring(shape, count, shape.size.min(3));
    let (mut links, rounds) = fill(&groups);
    let mut rng = Rng::new(shape.seed ^ 1);
    let links_per_group = links.iter().map(|links| links.links().count()).sum::<usize>() as f64 / groups.len() as f64;
    let cluster = Cluster::new(shape, &groups, &links);
    let new_client = (0..LOOKUPS).map(|_| {
        let mut table = RoutingTable::new(TABLE);
        table.learn(&groups[below(&mut rng, groups.len())]);
        cluster.hops(&mut table, &position(rng.next()))
    });
    let new_client = Distribution::of(new_client.collect());
    let node = cluster.hops_from_nodes(&mut rng);
    let split = split_some(&groups, &mut links);
    let stale = Cluster::new(shape, &split, &links).hops_from_nodes(&mut rng);
    Ring { groups: groups.len(), rounds, links_per_group, new_client, node, stale }
}

/// Splits one group in ten at the middle of its range, and updates only the links from groups to their successors. The
/// new groups are appended to the list, so that each group's ID still equals its index.
fn split_some(groups: &[Arc<Descriptor>], links: &mut Vec<FarLinks>) -> Vec<Arc<Descriptor>> {
    let mut truth = groups.to_vec();
    for i in (0..groups.len()).step_by(10) {
        let Some(middle) = middle(&groups[i].range) else { continue };
        let child = GroupId(truth.len() as u64);
        let changed =
            |group, range| Descriptor { group, range, range_version: RangeVersion(2), ..Descriptor::clone(&groups[i]) };
        let KeyRange { start, end } = groups[i].range.clone();
        let upper = Arc::new(changed(child, KeyRange { start: middle.clone(), end }));
        let lower = Arc::new(changed(groups[i].group, KeyRange { start, end: middle }));
        let mut of_child = FarLinks::default();
        of_child.set_successor(&upper.range, Arc::clone(&groups[(i + 1) % groups.len()]));
        links[i].set_successor(&lower.range, Arc::clone(&upper));
        links.push(of_child);
        truth[i] = lower;
        truth.push(upper);
    }
    truth
}

fn middle(range: &KeyRange) -> Option<Position> {
    let value = |position: &Position| position.0.as_ref().try_into().map(u64::from_be_bytes).ok();
    let (start, end) = (value(&range.start)?, value(&range.end)?);
    let middle = start.wrapping_add(end.wrapping_sub(start) / 2);
    (middle != start).then(|| position(middle))
}

/// Measures the lookups of a gateway whose routing cache has a bounded size.
///
/// The real gateway's cache evicts at random, whereas this model evicts the oldest entry. Both policies have the same
/// hit rate if requests are statistically independent.
fn cached(shape: &Shape) -> Vec<CacheResult> {
    let groups = ring(shape, shape.groups, shape.size.min(3));
    let (links, _) = fill(&groups);
    let cluster = Cluster::new(shape, &groups, &links);
    let mut rng = Rng::new(shape.seed ^ 2);
    let mut full = RoutingTable::new(TABLE);
    for i in shuffled(groups.len(), &mut rng).into_iter().take(TABLE) {
        full.learn(&groups[i]);
    }
    let zipf = Zipf::new(groups.len(), shape.seed);
    let uniform = |rng: &mut Rng| position(rng.next());
    let skewed = |rng: &mut Rng| groups[zipf.draw(rng)].range.start.clone();
    let mut cold = |name, draw: &dyn Fn(&mut Rng) -> Position| {
        measure_cache(name, &cluster, &mut full.clone(), LOOKUPS, &mut rng, draw)
    };
    let mut found = vec![cold("prefilled with random groups", &uniform)];
    let mut warm = |name, draw: &dyn Fn(&mut Rng) -> Position| {
        let mut table = RoutingTable::new(TABLE);
        table.learn(&groups[0]);
        measure_cache(name, &cluster, &mut table, WARM_LOOKUPS * groups.len(), &mut rng, draw);
        measure_cache(name, &cluster, &mut table, LOOKUPS, &mut rng, draw)
    };
    found.push(warm("warm, uniform keys", &uniform));
    found.push(warm("warm, Zipf keys", &skewed));
    found
}

fn measure_cache(
    name: &'static str,
    cluster: &Cluster<'_>,
    table: &mut RoutingTable,
    lookups: usize,
    rng: &mut Rng,
    draw: &dyn Fn(&mut Rng) -> Position,
) -> CacheResult {
    let (mut hits, mut hops) = (0, Vec::with_capacity(lookups));
    for _ in 0..lookups {
        let goal = draw(rng);
        hits += usize::from(table.owner(&goal).is_some());
        hops.push(cluster.hops(table, &goal));
    }
    CacheResult { name, hit_permille: hits as f64 * 1000.0 / lookups as f64, hops: Distribution::of(hops) }
}

fn shuffled(count: usize, rng: &mut Rng) -> Vec<usize> {
    let mut all: Vec<usize> = (0..count).collect();
    for i in (1..count).rev() {
        all.swap(i, below(rng, i + 1));
    }
    all
}

/// Draws the group of rank `r` with a probability proportional to `1 / r`. Ranks are assigned at random.
struct Zipf {
    sums: Vec<f64>,
    groups: Vec<usize>,
}

impl Zipf {
    fn new(count: usize, seed: u64) -> Self {
        let mut sum = 0.0;
        let sums = (1..=count)
            .map(|rank| {
                sum += 1.0 / rank as f64;
                sum
            })
            .collect();
        Self { sums, groups: shuffled(count, &mut Rng::new(seed ^ 3)) }
    }

    fn draw(&self, rng: &mut Rng) -> usize {
        let total = self.sums.last().copied().unwrap_or(0.0);
        let wanted = rng.next() as f64 / u64::MAX as f64 * total;
        self.groups[self.sums.partition_point(|sum| *sum < wanted).min(self.groups.len() - 1)]
    }
}
