//! Tests of the speed and the economy with which runners even out many idle groups, given gossip that is seconds old.

use super::fixture::{descriptor, hint, member};
use crate::group::Links;
use crate::policy::{
    Command, Host, LedGroup, NodeHint, Outcome, POLL_INTERVAL, RoundTrips, Runner, Sampler, Settings, Surplus,
};
use crate::ring::Position;
use crate::rng::Rng;
use crate::time::Instant;
use crate::types::{GroupId, LinksVersion, NodeId};
use std::collections::VecDeque;
use std::time::Duration;

/// The age of all hints, counted in polls.
const HINT_AGE: usize = 6;

const SMALL: u64 = 4 << 10;
const LARGE: u64 = 2 << 30;

/// The members of each group, with the leader first.
type Layout = Vec<[u64; 3]>;

struct View<'a> {
    node: u64,
    groups: &'a Layout,
    bytes: u64,
}

impl Host for View<'_> {
    fn id(&self) -> NodeId {
        NodeId(self.node)
    }

    fn led(&self) -> Vec<GroupId> {
        (0..).zip(self.groups).filter(|(_, members)| members[0] == self.node).map(|(id, _)| GroupId(id)).collect()
    }

    fn group(&self, id: GroupId) -> Option<LedGroup> {
        let descriptor = descriptor(id.0, self.groups[id.0 as usize].map(member).into());
        let links = Links { version: LinksVersion(1), predecessor: descriptor.link(), successor: descriptor.link() };
        let (session_permille, busy, replication, neighbour_loads) = Default::default();
        Some(LedGroup {
            descriptor,
            links,
            keys: 16,
            bytes: self.bytes,
            session_permille,
            idempotency_records: 0,
            busy,
            replication,
            lagging: Vec::new(),
            neighbour_loads,
        })
    }

    fn owner(&self, _: &Position) -> Option<GroupId> {
        None
    }

    fn sample(&self, _: GroupId) -> Sampler {
        Sampler::default()
    }

    fn member_sets(&self) -> Vec<Vec<NodeId>> {
        Vec::new()
    }
}

#[derive(Default)]
struct Cluster {
    runners: Vec<Runner>,
    groups: Layout,
    bytes: u64,
    has_zones: bool,
    draining: Option<u64>,
    rejects_all: bool,
    hints: VecDeque<Vec<NodeHint>>,
    now: Instant,
    copies: usize,
    transfers: usize,
}

impl Cluster {
    /// Creates a cluster whose groups are all on the first three nodes, and led by the first.
    fn new(nodes: u64, groups: usize, bytes: u64) -> Self {
        let mut cluster = Self { groups: vec![[0, 1, 2]; groups], bytes, ..Self::default() };
        (0..nodes).for_each(|_| cluster.join(Duration::from_secs(5)));
        cluster
    }

    fn join(&mut self, interval: Duration) {
        self.runners.push(Runner::new(Settings::default(), interval, self.runners.len() as u64));
    }

    fn hints(&self) -> Vec<NodeHint> {
        let of = |node: u64| {
            let replicas = self.groups.iter().filter(|members| members.contains(&node)).count() as u32;
            NodeHint {
                zone: if self.has_zones { (node % 3).to_string() } else { String::new() },
                replicas,
                bytes: u64::from(replicas) * self.bytes,
                leaders: self.groups.iter().filter(|members| members[0] == node).count() as u32,
                draining: self.draining == Some(node),
                reported_at: self.now,
                ..hint(node)
            }
        };
        (0..self.runners.len() as u64).map(of).collect()
    }

    fn run(&mut self, seconds: u64) {
        let end = self.now.after(Duration::from_secs(seconds));
        while self.now < end {
            self.now = self.now.after(POLL_INTERVAL);
            self.hints.push_front(self.hints());
            self.hints.truncate(HINT_AGE);
            (0..self.runners.len()).for_each(|node| self.poll(node));
        }
    }

    fn poll(&mut self, node: usize) {
        let view = View { node: node as u64, groups: &self.groups, bytes: self.bytes };
        let (runner, hints) = (&mut self.runners[node], self.hints.back().unwrap().clone());
        for decision in runner.poll(self.now, &view, hints, &RoundTrips::default()) {
            let (members, mut outcome) = (&mut self.groups[decision.group.0 as usize], Outcome::Done);
            let index = |members: &[u64], node: NodeId| members.iter().position(|member| *member == node.0).unwrap();
            match decision.command {
                Some(Command::TransferLeader { to }) => {
                    let to = index(members, to);
                    members.swap(0, to);
                    self.transfers += 1;
                }
                Some(Command::ChangeMembers { .. }) if self.rejects_all => outcome = Outcome::Rejected,
                Some(Command::ChangeMembers { add, remove, .. }) => {
                    for ((to, _), from) in add.into_iter().zip(remove) {
                        assert!(!members.contains(&to.0));
                        members[index(members, from)] = to.0;
                        self.copies += 1;
                    }
                    assert!(!self.has_zones || (0..3).all(|zone| members.iter().any(|node| node % 3 == zone)));
                    if members[0] != node as u64 {
                        members.rotate_left(Rng::new(self.copies as u64).next() as usize % 3);
                    }
                }
                Some(other) => panic!("{other:?}"),
                None => continue,
            }
            runner.ended(self.now, decision.group, outcome);
        }
    }

    /// Asserts that every node is within 30 % of the mean.
    #[track_caller]
    fn assert_even(&self, of: fn(&NodeHint) -> u32) {
        let counts: Vec<u32> = self.hints().iter().map(of).collect();
        let mean = f64::from(counts.iter().sum::<u32>()) / counts.len() as f64;
        assert!(counts.iter().all(|count| (f64::from(*count) - mean).abs() <= 0.3 * mean), "{counts:?}");
    }

    #[track_caller]
    fn assert_calm(&mut self) {
        let before = (self.copies, self.transfers);
        self.run(120);
        assert_eq!((self.copies, self.transfers), before);
        assert!(self.runners.iter().all(|runner| runner.balancing().is_none()));
    }
}

#[test]
fn leaderships_spread_within_a_minute_and_move_about_once() {
    for interval in [Duration::from_secs(5), POLL_INTERVAL] {
        let mut cluster = Cluster::new(0, 2048, LARGE);
        (0..3).for_each(|_| cluster.join(interval));
        cluster.run(40);
        cluster.assert_even(|hint| hint.leaders);
        cluster.run(165);
        cluster.assert_calm();
        assert!(cluster.transfers < 1550, "{} transfers instead of 1365", cluster.transfers);
    }
}

#[test]
fn a_draining_node_gives_up_its_leaderships_quickly() {
    let mut cluster = Cluster { draining: Some(0), ..Cluster::new(3, 512, LARGE) };
    cluster.run(20);
    assert_eq!(cluster.hints()[0].leaders, 0);
}

#[test]
fn small_replicas_spread_quickly_and_move_about_once() {
    for has_zones in [false, true] {
        let mut cluster = Cluster { has_zones, ..Cluster::new(18, 256, SMALL) };
        cluster.run(180);
        cluster.assert_even(|hint| hint.replicas);
        cluster.run(420);
        cluster.assert_even(|hint| hint.leaders);
        cluster.assert_calm();
        assert!(cluster.copies < 720, "{} copies instead of 640", cluster.copies);

        cluster.copies = 0;
        cluster.join(Duration::from_secs(5));
        cluster.run(300);
        cluster.assert_even(|hint| hint.replicas);
        assert!(cluster.copies < 70, "{} copies instead of 40", cluster.copies);
    }
}

#[test]
fn large_replicas_are_paced_by_their_bytes_and_delay_no_leadership() {
    let mut cluster = Cluster::new(6, 96, LARGE);
    cluster.run(300);
    // Each of three nodes may send 512 MiB in 10 s.
    let sent: Vec<u32> = cluster.hints()[..3].iter().map(|hint| 96 - hint.replicas).collect();
    assert!(sent.iter().all(|sent| (5..=7).contains(sent)), "{sent:?}");
    let left = 144 - u64::from(sent.iter().sum::<u32>());
    assert!(cluster.hints()[0].leaders < 40);
    let Surplus { replicas, bytes, .. } = cluster.runners[0].balancing().unwrap();
    assert!(replicas.abs_diff(left) <= 3 && bytes == replicas * LARGE, "{replicas}, {bytes}");
}

#[test]
fn a_rejected_copy_is_not_charged_for_its_bytes() {
    let mut cluster = Cluster { rejects_all: true, ..Cluster::new(6, 96, LARGE) };
    cluster.run(45);
    cluster.rejects_all = false;
    cluster.run(10);
    assert_eq!(cluster.copies, 3, "the leaderships have spread, and each of the three nodes starts one copy");
}
