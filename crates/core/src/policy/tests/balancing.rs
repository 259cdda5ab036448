//! Load balancing tests on a model cluster under closed-loop load: the rate rises until one node is saturated.
//!
//! The model reproduces the difficulties of real nodes. Measured load is noisy and not proportional to work, hints are
//! seconds old, moves take time, and a removed leader picks its successor at random.

use super::fixture::{descriptor, hint, member};
use super::proximity::round_trip;
use crate::group::{Link, Links, Member, Role};
use crate::policy::capacity::{estimate, is_less_busy, unreported_work};
use crate::policy::plan::Movable;
use crate::policy::traffic::GroupWork;
use crate::policy::{
    Blocked, Boundary, Busy, Command, GroupLoad, Health, Host, LedGroup, NodeHint, Nodes, Outcome, POLL_INTERVAL,
    Reason, ReplicaCounters, RoundTrips, Runner, SAMPLES, Sampler, Settings, Traffic, Usage,
};
use crate::ring::{Key, KeyRange, Position};
use crate::rng::Rng;
use crate::time::Instant;
use crate::types::{GroupId, LinksVersion, NodeId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Simulated CPU microseconds per follower write, leader write and read. The ratios differ from the weights that the
/// policies assume.
const FOLLOWER_WRITE: f64 = 10.0;
const LEADER_WRITE: f64 = 12.0;
const READ: f64 = 5.0;

/// The maximum age of a node's gossiped view of the other nodes, counted in calls to `Runner::poll`.
const HINT_AGE: usize = 5;

struct Node {
    runner: Runner,
    millicores: u32,
    /// A multiplier for the CPU cost of each request on this node.
    slowness: f64,
    zone: String,
    round_trips: Vec<(String, Duration)>,
    is_old_release: bool,
    /// True if the node still reports the work of a time with a third of the load.
    lags: bool,
    health: Health,
    load: f64,
    totals: BTreeMap<GroupId, [f64; 3]>,
    hints: VecDeque<NodeHint>,
}

struct Group {
    id: GroupId,
    range: KeyRange,
    members: BTreeSet<NodeId>,
    learners: Vec<NodeId>,
    leader: NodeId,
    running: Option<(Instant, Command)>,
}

struct Cluster {
    nodes: BTreeMap<NodeId, Node>,
    groups: Vec<Group>,
    /// The ring positions that clients access. Each entry is requested equally often.
    requests: Vec<Position>,
    writes: f64,
    leader_write: f64,
    /// Models batching: a lightly loaded node forms smaller batches, so each request causes more load.
    load_exponent: f64,
    /// The maximum request rate of the clients.
    demand: f64,
    rate: f64,
    settings: Settings,
    now: Instant,
    moves: Vec<Instant>,
    rng: Rng,
}

struct View<'a> {
    node: NodeId,
    groups: &'a [Group],
    requests: &'a [Position],
    loads: &'a [GroupLoad],
    seed: u64,
}

fn link(group: &Group) -> Link {
    let learners = group.learners.iter().map(|node| Member { role: Role::Learner, ..member(node.0) });
    let members = group.members.iter().map(|node| member(node.0)).chain(learners).collect();
    Link { range: group.range.clone(), ..descriptor(group.id.0, members).link() }
}

impl Host for View<'_> {
    fn id(&self) -> NodeId {
        self.node
    }

    fn led(&self) -> Vec<GroupId> {
        self.groups.iter().filter(|group| group.leader == self.node).map(|group| group.id).collect()
    }

    fn group(&self, id: GroupId) -> Option<LedGroup> {
        let index = self.groups.iter().position(|group| group.id == id && group.leader == self.node)?;
        let count = self.groups.len();
        let (group, before, after) = (&self.groups[index], (index + count - 1) % count, (index + 1) % count);
        let (predecessor, successor) = (link(&self.groups[before]), link(&self.groups[after]));
        Some(LedGroup {
            descriptor: link(group).descriptor(),
            links: Links { version: LinksVersion(1), predecessor, successor },
            keys: 1000,
            bytes: 1 << 20,
            busy: group.running.as_ref().map(|_| Busy::ChangingMembers),
            session_permille: 0,
            neighbour_loads: [Some(self.loads[before]), Some(self.loads[after])],
        })
    }

    fn owner(&self, position: &Position) -> Option<GroupId> {
        self.groups.iter().find(|group| group.range.contains(position)).map(|group| group.id)
    }

    fn sample(&self, id: GroupId) -> Sampler {
        let range = &self.groups.iter().find(|group| group.id == id).unwrap().range;
        let inside: Vec<&Position> = self.requests.iter().filter(|position| range.contains(position)).collect();
        let (mut sampler, mut rng) = (Sampler::default(), Rng::new(self.seed));
        for _ in 0..SAMPLES.min(inside.len() * SAMPLES) {
            sampler.record(inside[rng.next() as usize % inside.len()], &mut rng);
        }
        sampler
    }

    fn member_sets(&self) -> Vec<Vec<NodeId>> {
        self.groups.iter().map(|group| group.members.iter().copied().collect()).collect()
    }
}

fn requests(key: impl Fn(u32) -> u32) -> Vec<Position> {
    let mut positions: Vec<_> = (0..2000).map(|i| Key::new(format!("p{}/k", key(i))).unwrap().position()).collect();
    positions.sort();
    positions
}

impl Cluster {
    /// Creates a cluster of three equal nodes with one group, saturated by writes to many keys.
    fn new(seed: u64) -> Self {
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            groups: Vec::new(),
            requests: requests(|i| i),
            writes: 1.0,
            leader_write: LEADER_WRITE,
            load_exponent: 0.7,
            demand: f64::MAX,
            rate: 0.0,
            settings: Settings::default(),
            now: Instant(0).after(Duration::from_secs(1000)),
            moves: Vec::new(),
            rng: Rng::new(seed),
        };
        cluster.grow_to(3);
        let members: BTreeSet<NodeId> = cluster.nodes.keys().copied().collect();
        cluster.groups.push(Group {
            id: GroupId(1),
            range: KeyRange::whole(),
            members,
            learners: Vec::new(),
            leader: NodeId(1),
            running: None,
        });
        cluster
    }

    fn grow_to(&mut self, count: u64) {
        for id in self.nodes.len() as u64 + 1..=count {
            let node = Node {
                runner: Runner::new(self.settings.clone(), Duration::from_secs(5), self.rng.next()),
                millicores: 100,
                slowness: 1.0,
                zone: String::new(),
                round_trips: Vec::new(),
                is_old_release: false,
                lags: false,
                health: Health::Alive,
                load: 0.0,
                totals: BTreeMap::new(),
                hints: VecDeque::new(),
            };
            self.nodes.insert(NodeId(id), node);
        }
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&NodeId(id)).unwrap()
    }

    fn share(&self, group: &Group) -> f64 {
        let before = |at: &Position| self.requests.partition_point(|position| position < at);
        let end = if group.range.end == Position::first() { self.requests.len() } else { before(&group.range.end) };
        (end - before(&group.range.start)) as f64 / self.requests.len() as f64
    }

    /// Returns the writes, reads and follower reads that one replica counts, on average, for each request to the
    /// cluster.
    fn traffic(&self, group: &Group, node: NodeId) -> [f64; 3] {
        let (writes, reads) = (self.share(group) * self.writes, self.share(group) * (1.0 - self.writes));
        let own = reads / group.members.len() as f64;
        match (self.nodes[&group.leader].runner.is_read_hot(group.id), node == group.leader) {
            (true, leads) => [writes, own, if leads { reads - own } else { 0.0 }],
            (false, leads) => [writes, if leads { reads } else { 0.0 }, 0.0],
        }
    }

    /// Returns the fraction of a node's CPU that is used if the cluster receives one request per second.
    fn cost(&self, id: NodeId) -> f64 {
        let micros = self.groups.iter().filter(|group| group.members.contains(&id)).map(|group| {
            let [writes, reads, _] = self.traffic(group, id);
            writes * if group.leader == id { self.leader_write } else { FOLLOWER_WRITE } + reads * READ
        });
        micros.sum::<f64>() * self.nodes[&id].slowness / (f64::from(self.nodes[&id].millicores) * 1000.0)
    }

    /// Returns the throughput as a fraction of the throughput under perfectly even load.
    fn efficiency(&self) -> f64 {
        let speed: f64 = self.nodes.values().map(|node| f64::from(node.millicores) * 1000.0 / node.slowness).sum();
        let micros = self.writes * (self.leader_write + 2.0 * FOLLOWER_WRITE) + (1.0 - self.writes) * READ;
        self.rate / (speed / micros)
    }

    fn noise(&mut self, max: f64) -> f64 {
        1.0 + max * ((self.rng.next() % 2001) as f64 / 1000.0 - 1.0)
    }

    fn serve(&mut self) {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        self.rate = (1.0 / ids.iter().map(|id| self.cost(*id)).fold(0.0, f64::max)).min(self.demand);
        let served = self.rate * self.noise(0.15) * POLL_INTERVAL.as_secs_f64();
        for id in ids {
            let load = ((self.cost(id) * self.rate).powf(self.load_exponent) * self.noise(0.08) + 0.02).min(1.0);
            let hosted = self.groups.iter().filter(|group| group.members.contains(&id));
            let hosted: Vec<_> = hosted.map(|group| (group, self.traffic(group, id))).collect();
            let node = self.nodes.get_mut(&id).unwrap();
            node.load = node.load * 0.7 + load * 0.3;
            let counters = hosted.iter().map(|(group, traffic)| {
                let totals = node.totals.entry(group.id).or_default();
                totals.iter_mut().zip(traffic).for_each(|(total, part)| *total += part * served);
                let [writes, reads, member_reads] = totals.map(|total| total as u64);
                let total = Traffic { writes, write_bytes: writes * 300, reads, rows: 0, member_reads };
                ReplicaCounters { group: group.id, leads: group.leader == id, voters: 3, total }
            });
            node.runner.meter.update(self.now, counters.collect::<Vec<_>>().into_iter());
            let load_permille = (node.load * 1000.0) as u32;
            let measured = Usage { load_permille, cpu_millicores: node.millicores, ..Usage::default() };
            let mut usage = node.runner.usage(self.now, measured);
            usage.work /= if node.lags { 3 } else { 1 };
            let adds = |group: &&Group| match &group.running {
                Some((_, Command::ChangeMembers { add, .. })) => add.iter().any(|(node, _)| *node == id),
                _ => false,
            };
            node.hints.push_front(NodeHint {
                health: node.health,
                zone: node.zone.clone(),
                round_trips: node.round_trips.clone(),
                load_permille: if node.is_old_release { 50 } else { load_permille },
                usage: (!node.is_old_release).then_some(usage),
                operations_per_second: hosted.iter().map(|(group, _)| node.runner.meter.answered(group.id)).sum(),
                bytes: (hosted.len() as u64) << 20,
                replicas: hosted.len() as u32,
                incoming: self.groups.iter().filter(adds).count() as u32,
                leaders: hosted.iter().filter(|(group, _)| group.leader == id).count() as u32,
                reported_at: self.now,
                ..hint(id.0)
            });
            node.hints.truncate(HINT_AGE);
        }
    }

    fn poll(&mut self, id: NodeId) {
        let mut hints = Vec::new();
        for (other, node) in &self.nodes {
            let age = if *other == id { 0 } else { self.rng.next() as usize % HINT_AGE };
            hints.push(node.hints[age.min(node.hints.len() - 1)].clone());
        }
        let load = |group: &Group| self.nodes[&group.leader].runner.load(group.id, 1000, 1 << 20);
        let loads: Vec<GroupLoad> = self.groups.iter().map(load).collect();
        let (groups, requests, seed) = (&self.groups, &self.requests, self.rng.next());
        let view = View { node: id, groups, requests, loads: &loads, seed };
        let runner = &mut self.nodes.get_mut(&id).unwrap().runner;
        for decision in runner.poll(self.now, &view, hints, &RoundTrips::default()) {
            let Some(command) = decision.command else { continue };
            let copies = matches!(command, Command::ChangeMembers { .. } | Command::Merge);
            let takes = if copies {
                self.rng.duration_between(Duration::from_secs(1), Duration::from_secs(4))
            } else {
                Duration::ZERO
            };
            let group = self.groups.iter_mut().find(|group| group.id == decision.group).unwrap();
            assert!(group.running.replace((self.now.after(takes), command)).is_none());
            self.moves.push(self.now);
        }
    }

    fn finish(&mut self, index: usize) {
        let next = (index + 1) % self.groups.len();
        let may_merge = next > index && self.groups[next].running.is_none();
        let Some((_, command)) = self.groups[index].running.take_if(|(until, _)| *until <= self.now) else { return };
        let group = &mut self.groups[index];
        let (id, leader, mut outcome) = (group.id, group.leader, Outcome::Done);
        match command {
            Command::ChangeMembers { add, remove, .. } => {
                assert!(remove.iter().all(|node| group.members.remove(node) || group.learners.contains(node)));
                assert!(add.iter().all(|(node, _)| group.members.insert(*node)));
                assert_eq!(group.members.len(), 3);
                group.learners.clear();
                if remove.contains(&leader) {
                    group.leader = *group.members.iter().nth(self.rng.next() as usize % 3).unwrap();
                }
            }
            Command::TransferLeader { to } => {
                assert!(group.members.contains(&to));
                group.leader = to;
            }
            Command::Cut { boundary: Boundary::At(at), from: None, .. } => {
                assert!(group.range.contains(&at) && at != group.range.start);
                let range = KeyRange { start: at.clone(), end: std::mem::replace(&mut group.range.end, at) };
                let (id, members, learners) = (GroupId(self.rng.next()), group.members.clone(), Vec::new());
                self.groups.insert(index + 1, Group { id, range, members, learners, leader, running: None });
            }
            Command::Merge if may_merge => self.groups[index].range.end = self.groups.remove(next).range.end,
            Command::Merge | Command::Cut { .. } => outcome = Outcome::Failed,
        }
        self.nodes.get_mut(&leader).unwrap().runner.ended(self.now, id, outcome);
    }

    fn run(&mut self, seconds: u64) {
        let end = self.now.after(Duration::from_secs(seconds));
        while self.now < end {
            self.now = self.now.after(POLL_INTERVAL);
            (0..self.groups.len()).rev().for_each(|index| self.finish(index));
            self.serve();
            self.nodes.keys().copied().collect::<Vec<_>>().into_iter().for_each(|id| self.poll(id));
        }
    }

    /// Runs for five minutes, in which nothing may move.
    #[track_caller]
    fn assert_calm(&mut self) {
        let moves = self.moves.len();
        self.run(300);
        assert_eq!(self.moves.len(), moves, "{}", self.describe());
    }

    #[track_caller]
    fn assert_efficiency(&self, least: f64) {
        assert!(self.efficiency() >= least, "{}", self.describe());
    }

    fn member_sets(&self) -> BTreeSet<&BTreeSet<NodeId>> {
        self.groups.iter().map(|group| &group.members).collect()
    }

    fn describe(&self) -> String {
        let groups = self.groups.iter().map(|group| {
            let members: Vec<u64> = group.members.iter().map(|node| node.0).collect();
            format!("{:.2} on {members:?} led by {}", self.share(group), group.leader.0)
        });
        let loads: Vec<u32> = self.nodes.values().map(|node| (node.load * 100.0) as u32).collect();
        let last = self.moves.last().map(|at| self.now.since(*at));
        let (efficiency, groups) = (self.efficiency(), groups.collect::<Vec<_>>());
        format!(
            "efficiency {efficiency:.2}, loads {loads:?}, {} moves, the last {last:?} ago: {groups:?}",
            self.moves.len()
        )
    }
}

const SEEDS: std::ops::Range<u64> = 0..8;

#[test]
fn new_nodes_take_an_even_part_in_disjoint_member_sets() {
    for (seed, count) in SEEDS.flat_map(|seed| [(seed, 6), (seed, 9), (seed, 12)]) {
        let mut cluster = Cluster::new(seed);
        // With an odd seed, each write costs the leader more CPU, so the first three nodes start to split the group
        // before the new nodes join.
        cluster.leader_write = if seed % 2 == 0 { LEADER_WRITE } else { 30.0 };
        cluster.run(60);
        cluster.grow_to(count);
        cluster.run(30);
        assert!(cluster.nodes.values().all(|node| node.load > 0.4), "{}", cluster.describe());
        cluster.run(90);
        cluster.assert_efficiency(0.75);
        assert_eq!(cluster.member_sets().len() as u64, count / 3, "{}", cluster.describe());
        assert!(cluster.groups.len() as u64 <= count + 3, "{}", cluster.describe());
        cluster.assert_calm();
    }
}

/// Adds six nodes to three, and returns when the plan has started its first split.
fn growing(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed);
    cluster.run(10);
    cluster.grow_to(9);
    while cluster.moves.is_empty() {
        cluster.run(1);
    }
    cluster
}

#[test]
fn a_plan_outlasts_a_brief_suspicion() {
    for seed in SEEDS {
        let mut cluster = growing(seed);
        cluster.node(2).health = Health::Suspect;
        cluster.node(2).hints.clear();
        cluster.run(1);
        cluster.node(2).health = Health::Alive;
        cluster.run(9);
        assert_eq!((cluster.groups.len(), cluster.member_sets().len()), (3, 3), "{}", cluster.describe());
    }
}

#[test]
fn a_failed_move_is_retried_with_its_learners() {
    for seed in SEEDS {
        let mut cluster = growing(seed);
        cluster.run(1);
        let copies = |group: &&mut Group| matches!(group.running, Some((_, Command::ChangeMembers { .. })));
        let group = cluster.groups.iter_mut().find(copies).unwrap();
        let Some((_, Command::ChangeMembers { add, .. })) = group.running.take() else { unreachable!() };
        group.learners = add.into_iter().map(|(node, _)| node).collect();
        let (now, group) = (cluster.now, group.id);
        cluster.node(1).runner.ended(now, group, Outcome::Failed);
        cluster.run(9);
        assert_eq!((cluster.groups.len(), cluster.member_sets().len()), (3, 3), "{}", cluster.describe());
    }
}

#[test]
fn the_plan_of_a_deposed_leader_does_not_delay_its_successor() {
    for seed in SEEDS {
        let mut cluster = growing(seed);
        for group in &mut cluster.groups {
            (group.leader, group.running) = (NodeId(2), None);
            cluster.nodes.get_mut(&NodeId(1)).unwrap().runner.ended(cluster.now, group.id, Outcome::Failed);
        }
        cluster.run(28);
        assert_eq!(cluster.member_sets().len(), 3, "{}", cluster.describe());
    }
}

#[test]
fn new_leaders_finish_the_moves_of_a_deposed_one() {
    for seed in SEEDS {
        let mut cluster = growing(seed);
        cluster.run(1);
        for (index, group) in cluster.groups.iter_mut().enumerate() {
            if let Some((_, Command::ChangeMembers { add, .. })) = group.running.take() {
                (group.leader, group.learners) = (NodeId(2 + index as u64 % 2), add.iter().map(|new| new.0).collect());
                cluster.nodes.get_mut(&NodeId(1)).unwrap().runner.ended(cluster.now, group.id, Outcome::Failed);
            }
        }
        cluster.run(60);
        assert_eq!((cluster.groups.len(), cluster.member_sets().len()), (3, 3), "{}", cluster.describe());
    }
}

#[test]
fn any_number_of_nodes_is_used_however_they_arrive() {
    for seed in SEEDS.take(3) {
        for steps in [&[4][..], &[5], &[7], &[11], &[6, 9, 12], &[4, 5, 6, 7, 8, 9], &[21]] {
            let mut cluster = Cluster::new(seed);
            for count in steps {
                cluster.run(45);
                cluster.grow_to(*count);
            }
            cluster.run(400);
            cluster.assert_efficiency(0.68);
            assert!(cluster.groups.len() <= 3 * cluster.nodes.len(), "{}", cluster.describe());
            cluster.assert_calm();
        }
    }
}

#[test]
fn old_reports_of_the_followers_do_not_shrink_the_first_plan() {
    for seed in SEEDS {
        let mut cluster = Cluster::new(seed);
        (cluster.node(2).lags, cluster.node(3).lags) = (true, true);
        cluster.grow_to(12);
        cluster.run(18);
        assert!(cluster.groups.iter().all(|group| cluster.share(group) < 0.33), "{}", cluster.describe());
    }
}

#[test]
fn uneven_follower_reads_are_not_taken_for_unreported_work() {
    let (voters, work) = ([1, 2, 3].map(NodeId).to_vec(), GroupWork { follower: 50, min_follower: 50, leadership: 0 });
    let led = [Movable { group: GroupId(1), range: KeyRange::whole(), voters, near: Vec::new(), work, bytes: 0 }];
    for (reports, expected) in [([2, 98, 2], [0, 0, 0]), ([50, 20, 30], [0, 30, 20]), ([2, 74, 2], [0, 0, 24])] {
        let report = |(node, work)| NodeHint { usage: Some(Usage { work, ..Usage::default() }), ..hint(node) };
        let found = unreported_work(&Nodes::new((1..).zip(reports).map(report).collect()), NodeId(1), &led);
        assert_eq!([1, 2, 3].map(|node| found.get(&NodeId(node)).map_or(0, |work| *work as u64)), expected);
    }
}

#[test]
fn scans_at_the_leader_are_not_taken_for_unreported_work() {
    let work = Traffic { reads: 70, rows: 7000, member_reads: 4000, ..Traffic::default() }.group_work(3);
    let voters = [1, 2, 3].map(NodeId).to_vec();
    let led = [Movable { group: GroupId(1), range: KeyRange::whole(), voters, near: Vec::new(), work, bytes: 0 }];
    let gets = Traffic { reads: 2000, ..Traffic::default() }.read_work();
    let report = |node| NodeHint { usage: Some(Usage { work: gets, ..Usage::default() }), ..hint(node) };
    assert_eq!(unreported_work(&Nodes::new((1..=3).map(report).collect()), NodeId(1), &led), BTreeMap::new());
}

#[test]
fn unreported_work_does_not_raise_the_capacity_of_a_slow_node() {
    let usage = Some(Usage { work: 30, cpu_millicores: 1000, ..Usage::default() });
    let report = |(node, load_permille)| NodeHint { usage, load_permille, ..hint(node) };
    let nodes = Nodes::new((1..).zip([300, 300, 600]).map(report).collect());
    let slow = |unreported| {
        let found = &estimate(&nodes, 1.0, &[], &BTreeMap::from([(NodeId(3), unreported)]))[&NodeId(3)];
        (found.usage.work, found.capacity as u64)
    };
    assert_eq!([slow(0.0), slow(60.0)], [(30, 57), (90, 57)]);
}

#[test]
fn voters_share_a_group_only_if_leading_it_costs_much() {
    for (leader_write, groups) in [(LEADER_WRITE, 1), (30.0, 3)] {
        let mut cluster = Cluster::new(1);
        cluster.leader_write = leader_write;
        cluster.run(45);
        let leaders: BTreeSet<NodeId> = cluster.groups.iter().map(|group| group.leader).collect();
        assert_eq!((cluster.groups.len(), leaders.len()), (groups, groups));
        cluster.assert_efficiency(0.85);
        cluster.assert_calm();
    }
}

#[test]
fn group_is_not_split_for_followers_with_two_thirds_of_the_leaders_load() {
    let mut cluster = Cluster::new(1);
    cluster.leader_write = 20.0;
    cluster.run(120);
    assert_eq!(cluster.groups.len(), 1);
}

#[test]
fn hot_reads_are_spread_over_the_voters_without_a_split() {
    let mut cluster = Cluster::new(1);
    cluster.writes = 0.0;
    cluster.nodes.values_mut().for_each(|node| node.runner.settings.split_operations_per_second = u64::MAX);
    cluster.run(10);
    cluster.assert_efficiency(0.99);
    cluster.assert_calm();
    assert_eq!(cluster.groups.len(), 1);
    cluster.demand = 100.0;
    cluster.run(20);
    assert!(!cluster.node(1).runner.is_read_hot(GroupId(1)));
}

#[test]
fn reads_are_spread_although_small_batches_keep_the_followers_busy() {
    for seed in SEEDS {
        let mut cluster = Cluster::new(seed);
        (cluster.writes, cluster.load_exponent) = (0.1, 0.1);
        cluster.nodes.values_mut().for_each(|node| node.load = 0.9);
        cluster.run(10);
        cluster.assert_efficiency(0.9);
    }
}

#[test]
fn little_work_does_not_make_a_saturated_or_small_node_less_busy() {
    let usage =
        |(load_permille, work, cpu_millicores)| Usage { load_permille, work, cpu_millicores, ..Usage::default() };
    let others = [(900, 50, 100), (750, 100, 100), (990, 50, 100), (900, 50, 50)].map(usage);
    assert_eq!(others.map(|other| is_less_busy(other, usage((1000, 100, 100)), 250)), [true, true, false, false]);
}

#[test]
fn load_on_one_key_splits_nothing_and_is_reported() {
    for writes in [0.0, 1.0] {
        let mut cluster = Cluster::new(2);
        (cluster.requests, cluster.writes) = (requests(|_| 7), writes);
        cluster.grow_to(9);
        cluster.assert_calm();
        assert_eq!(cluster.node(1).runner.blocked(), Some(Blocked::HotKey(GroupId(1))));
    }
}

#[test]
fn other_keys_leave_the_nodes_of_a_hot_key() {
    for seed in SEEDS {
        let mut cluster = Cluster::new(seed);
        cluster.requests = requests(|i| i.min(1000));
        cluster.run(5);
        let before = cluster.rate;
        cluster.grow_to(9);
        cluster.run(400);
        assert!(cluster.rate > 1.7 * before, "{}", cluster.describe());
        cluster.assert_calm();
    }
}

#[test]
fn unequal_nodes_get_unequal_parts() {
    for (seed, millicores) in SEEDS.flat_map(|seed| [(seed, 40), (seed, 250)]) {
        let mut cluster = Cluster::new(seed);
        cluster.grow_to(6);
        // Half of the runs change the node's CPU limit only after the cluster has settled.
        cluster.run(seed % 2 * 200);
        cluster.node(seed % 6 + 1).millicores = millicores;
        cluster.run(600);
        cluster.assert_efficiency(0.65);
        cluster.assert_calm();
    }
}

#[test]
fn a_cluster_with_a_slow_node_grows_and_ends_calm() {
    for seed in SEEDS {
        let mut cluster = Cluster::new(seed);
        cluster.node(seed % 3 + 1).slowness = 2.0;
        cluster.run(2);
        let before = cluster.rate;
        cluster.grow_to(6);
        cluster.run(600);
        assert!(cluster.rate > 1.8 * before, "{}", cluster.describe());
        cluster.assert_calm();
    }
}

#[test]
fn one_leader_sends_a_node_one_replica_at_a_time() {
    let mut cluster = Cluster::new(1);
    cluster.grow_to(4);
    for _ in 0..60 {
        cluster.run(1);
        let copies = |group: &&Group| matches!(group.running, Some((_, Command::ChangeMembers { .. })));
        assert!(cluster.groups.iter().filter(copies).count() <= 1, "{}", cluster.describe());
    }
    assert!(cluster.groups.iter().filter(|group| group.members.contains(&NodeId(4))).count() > 1);
}

#[test]
fn every_member_set_keeps_three_zones() {
    for seed in SEEDS {
        let mut cluster = Cluster::new(seed);
        cluster.grow_to(9);
        for (id, zone) in (1..).zip(["a", "b", "c", "a", "a", "b", "b", "c", "c"]) {
            cluster.node(id).zone = zone.to_owned();
        }
        for _ in 0..120 {
            cluster.run(1);
            for members in cluster.member_sets() {
                assert_eq!(members.iter().map(|node| &cluster.nodes[node].zone).collect::<BTreeSet<_>>().len(), 3);
            }
        }
        cluster.assert_efficiency(0.75);
    }
}

#[test]
fn a_near_majority_is_given_up_only_to_relieve_busy_nodes() {
    let zones = ["a1", "a2", "b1", "c1", "d1", "e1"];
    let mut cluster = Cluster::new(1);
    cluster.grow_to(6);
    for (node, zone) in cluster.nodes.values_mut().zip(zones) {
        (node.zone, node.runner.settings.switches.proximity) = (zone.to_owned(), true);
        node.runner.settings.switches.merge = false;
        node.round_trips = zones.map(|other| (other.to_owned(), round_trip(zone, other))).into();
    }
    let near = BTreeSet::from([NodeId(1), NodeId(2)]);
    for (demand, all_near) in [(f64::MAX, false), (2500.0, true)] {
        cluster.demand = demand;
        cluster.run(600);
        cluster.assert_calm();
        assert_eq!(
            cluster.groups.iter().all(|group| near.is_subset(&group.members)),
            all_near,
            "{}",
            cluster.describe()
        );
    }
}

#[test]
fn nothing_splits_unless_a_node_is_busy() {
    let mut cluster = Cluster::new(3);
    cluster.demand = 3500.0;
    cluster.grow_to(9);
    cluster.assert_calm();
    assert!(cluster.node(1).load > 0.5, "{}", cluster.describe());
}

#[test]
fn groups_merge_again_when_the_load_has_gone() {
    let mut cluster = Cluster::new(4);
    cluster.grow_to(9);
    cluster.run(120);
    assert!(cluster.groups.len() >= 3);
    cluster.demand = 20.0;
    cluster.run(4 * 3600);
    assert_eq!(cluster.groups.len(), 1, "{}", cluster.describe());
}

#[test]
fn a_busy_node_says_why_it_keeps_its_load() {
    let blocked = |count, change: fn(&mut Cluster)| {
        let mut cluster = Cluster::new(5);
        cluster.grow_to(count);
        change(&mut cluster);
        cluster.run(120);
        cluster.assert_calm();
        cluster.node(1).runner.blocked()
    };
    assert_eq!(blocked(3, |_| ()), Some(Blocked::NoIdleNode));
    assert_eq!(blocked(6, |cluster| cluster.node(2).is_old_release = true), Some(Blocked::OldRelease));
    assert_eq!(blocked(6, |cluster| cluster.node(1).runner.settings.switches.split = false), Some(Blocked::PolicyOff));
}

#[test]
fn failing_repairs_and_failing_evictions_do_not_starve_each_other() {
    let (cluster, loads) = (Cluster::new(1), [GroupLoad { keys: 1, bytes: 1, operations_per_second: 0 }]);
    let host = View { node: NodeId(1), groups: &cluster.groups, requests: &cluster.requests, loads: &loads, seed: 1 };
    let mut runner = Runner::new(Settings::default(), Duration::from_secs(5), 1);
    let (mut evictions, mut repairs) = (Vec::new(), Vec::new());
    for second in 0..600 {
        let now = cluster.now.after(Duration::from_secs(second));
        let node =
            |id| NodeHint { degraded: id == 1 && second >= 100, draining: id == 3, reported_at: now, ..hint(id) };
        let decisions = runner.poll(now, &host, (1..=4).map(node).collect(), &RoundTrips::default());
        for decision in decisions.iter().filter(|decision| decision.command.is_some()) {
            let is_eviction = matches!(decision.proposal.reason, Reason::LeaderDegraded { .. });
            if is_eviction { &mut evictions } else { &mut repairs }.push(second);
            runner.ended(now, decision.group, Outcome::Failed);
        }
    }
    assert!(evictions.first() == Some(&100) && (3..8).contains(&evictions.len()), "{evictions:?}");
    assert!(evictions.windows(2).all(|pair| repairs.iter().any(|at| (pair[0]..pair[1]).contains(at))), "{repairs:?}");
}
