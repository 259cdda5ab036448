//! A deterministic simulation of a gossip cluster with lossy links, partitions, crashes, restarts and process pauses.

#![allow(dead_code, unreachable_pub, reason = "several programs share this module, each using a part of it")]

use bytes::Bytes;
use scatter_core::group::{Configuration, Descriptor, Member, Role};
use scatter_core::ring::{KeyRange, Position};
use scatter_core::rng::Rng;
use scatter_core::time::Instant;
use scatter_core::types::{Ballot, ConfigurationVersion, GroupId, Incarnation, NodeId, RangeVersion};
use scatter_gossip::{Event, Gossip, Identity, Load, Profile, Settings, State};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

/// The behaviour of the simulated network.
#[derive(Clone, Copy, Debug)]
pub struct Links {
    /// Lost datagrams per thousand.
    pub lost: u64,
    /// Duplicated datagrams per thousand.
    pub duplicated: u64,
    /// The minimum latency.
    pub min_latency: Duration,
    /// The maximum latency. Latencies are random, so datagrams can be reordered.
    pub max_latency: Duration,
}

impl Default for Links {
    fn default() -> Self {
        Self { lost: 0, duplicated: 0, min_latency: Duration::from_millis(1), max_latency: Duration::from_millis(20) }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SimEvent {
    Tick(usize),
    Deliver { to: usize, from: usize, bytes: Bytes },
}

pub struct SimNode {
    pub id: NodeId,
    pub boot: u64,
    pub address: String,
    pub gossip: Option<Gossip>,
    /// The node's side of a network partition. Datagrams between different sides are dropped.
    pub side: u8,
    /// The time until which the process is paused. Incoming datagrams are queued until then.
    stopped_until: u64,
    armed: u64,
    /// The number of `Down` events that this node emitted for running nodes.
    pub false_positives: usize,
}

pub struct World {
    pub now: u64,
    pub nodes: Vec<SimNode>,
    index_of: BTreeMap<NodeId, usize>,
    pub links: Links,
    pub settings: Settings,
    queue: BinaryHeap<Reverse<(u64, u64, SimEvent)>>,
    sequence: u64,
    rng: Rng,
    trace: DefaultHasher,
    /// All datagrams sent, if recording is enabled.
    pub record: Option<Vec<Bytes>>,
    /// True if `Down` events for running nodes are counted.
    pub count_false_positives: bool,
}

pub const MILLIS: u64 = 1_000_000;
pub const SECONDS: u64 = 1_000 * MILLIS;

impl World {
    /// Starts `count` nodes that each know only the address of the first node.
    pub fn new(count: usize, settings: Settings, seed: u64) -> Self {
        let mut world = Self {
            now: SECONDS,
            nodes: Vec::new(),
            index_of: BTreeMap::new(),
            links: Links::default(),
            settings,
            queue: BinaryHeap::new(),
            sequence: 0,
            rng: Rng::new(seed),
            trace: DefaultHasher::new(),
            record: None,
            count_false_positives: false,
        };
        for _ in 0..count {
            world.add();
        }
        world
    }

    /// Adds and starts a new node. Returns the node's index.
    pub fn add(&mut self) -> usize {
        let index = self.nodes.len();
        self.nodes.push(SimNode {
            id: NodeId(self.rng.next()),
            boot: 0,
            address: format!("10.0.{}.{}:7000", index / 256, index % 256),
            gossip: None,
            side: 0,
            stopped_until: 0,
            armed: u64::MAX,
            false_positives: 0,
        });
        self.index_of.insert(self.nodes[index].id, index);
        self.start(index);
        index
    }

    pub fn crash(&mut self, index: usize) {
        self.nodes[index].gossip = None;
    }

    /// Starts or restarts a node. The first reachable running node serves as the seed node.
    pub fn start(&mut self, index: usize) {
        let seed = self.rng.next();
        let sim_node = &mut self.nodes[index];
        sim_node.boot += 1;
        let identity = Identity::new(sim_node.id, sim_node.boot, &sim_node.address);
        let profile = Profile {
            http_address: format!("10.0.{}.{}:8000", index / 256, index % 256),
            zone: format!("zone-{}", index % 3),
            ..Profile::default()
        };
        let now = Instant(self.now);
        sim_node.gossip = Some(Gossip::new(identity, profile, self.settings.clone(), seed, now).unwrap());
        let side = self.nodes[index].side;
        let is_alive =
            |other: &&SimNode| other.id != self.nodes[index].id && other.gossip.is_some() && other.side == side;
        let seed = self.nodes.iter().find(is_alive).map(|seed| (seed.id, seed.address.clone()));
        self.call(index, |gossip, now| {
            gossip.set_load(now, Load { replicas: 1, ..Load::default() });
            if let Some((node, address)) = &seed {
                gossip.meet(now, *node, address);
            }
        });
    }

    /// Pauses a node for `span`, as SIGSTOP does.
    pub fn stop(&mut self, index: usize, span: Duration) {
        self.nodes[index].stopped_until = Instant(self.now).after(span).0;
    }

    /// Runs `call` on a node's engine, then sends the engine's datagrams and schedules its next tick.
    pub fn call<T>(&mut self, index: usize, call: impl FnOnce(&mut Gossip, Instant) -> T) -> Option<T> {
        let gossip = self.nodes[index].gossip.as_mut()?;
        let result = call(gossip, Instant(self.now));
        let sent: Vec<_> = gossip.outgoing().collect();
        let events: Vec<_> = gossip.events().collect();
        let deadline = gossip.next_deadline().map_or(u64::MAX, |at| at.0.max(self.now));
        if self.count_false_positives {
            let dead = events.iter().filter_map(|event| match event {
                Event::Down { node } => Some(*node),
                Event::Up { .. } | Event::Suspect { .. } | Event::Forgotten { .. } | Event::Profile { .. } => None,
            });
            let wrong =
                dead.filter(|node| self.nodes.iter().any(|sim_node| sim_node.id == *node && sim_node.gossip.is_some()));
            self.nodes[index].false_positives += wrong.count();
        }
        if deadline < self.nodes[index].armed {
            self.nodes[index].armed = deadline;
            self.push(deadline, SimEvent::Tick(index));
        }
        for out in sent {
            assert!(out.bytes.len() <= self.settings.datagram_bytes);
            self.post(index, out.to, &out.address, out.bytes);
        }
        Some(result)
    }

    fn post(&mut self, from: usize, to: NodeId, address: &str, bytes: Bytes) {
        (self.now, from, to.0, &bytes[..]).hash(&mut self.trace);
        self.record.iter_mut().for_each(|record| record.push(bytes.clone()));
        // Drop the datagram if the destination node is not at this address.
        let Some(to) = self.index_of.get(&to).copied().filter(|to| self.nodes[*to].address == address) else { return };
        if self.nodes[from].side != self.nodes[to].side || self.rng.next() % 1000 < self.links.lost {
            return;
        }
        let copies = if self.rng.next() % 1000 < self.links.duplicated { 2 } else { 1 };
        for _ in 0..copies {
            let at =
                Instant(self.now).after(self.rng.duration_between(self.links.min_latency, self.links.max_latency)).0;
            self.push(at, SimEvent::Deliver { to, from, bytes: bytes.clone() });
        }
    }

    fn push(&mut self, at: u64, event: SimEvent) {
        self.sequence += 1;
        self.queue.push(Reverse((at, self.sequence, event)));
    }

    /// Advances the simulation by `span`.
    pub fn run(&mut self, span: Duration) {
        let end = Instant(self.now).after(span).0;
        while let Some(Reverse((at, _, _))) = self.queue.peek()
            && *at <= end
        {
            let Some(Reverse((at, _, event))) = self.queue.pop() else { break };
            self.now = at;
            let index = match &event {
                SimEvent::Tick(index) => *index,
                SimEvent::Deliver { to, .. } => *to,
            };
            if self.nodes[index].stopped_until > at {
                let later = self.nodes[index].stopped_until;
                if matches!(event, SimEvent::Tick(_)) {
                    self.nodes[index].armed = later;
                }
                self.push(later, event);
                continue;
            }
            match event {
                SimEvent::Tick(index) if self.nodes[index].armed == at => {
                    self.nodes[index].armed = u64::MAX;
                    self.call(index, |gossip, now| gossip.tick(now));
                }
                // A rescheduled tick has replaced this tick.
                SimEvent::Tick(_) => {}
                SimEvent::Deliver { to, from, bytes } => {
                    let from = self.nodes[from].id;
                    self.call(to, |gossip, now| gossip.handle(now, from, bytes).expect("the datagram is valid"));
                }
            }
        }
        self.now = end;
    }

    /// Runs until `done` returns true. Returns the elapsed time, or `None` on timeout.
    pub fn run_until(&mut self, timeout: Duration, done: impl Fn(&Self) -> bool) -> Option<Duration> {
        let begin = self.now;
        while Instant(self.now).since(Instant(begin)) < timeout {
            if done(self) {
                return Some(Instant(self.now).since(Instant(begin)));
            }
            self.run(Duration::from_millis(100));
        }
        done(self).then_some(timeout)
    }

    pub fn running(&self) -> impl Iterator<Item = (&SimNode, &Gossip)> {
        self.nodes.iter().filter_map(|sim_node| sim_node.gossip.as_ref().map(|gossip| (sim_node, gossip)))
    }

    /// True if every running node considers all running nodes alive, and no others. It must also know the current boot
    /// counter and a profile of each running node.
    pub fn has_converged(&self) -> bool {
        self.running().all(|(_, gossip)| self.sees_all(gossip))
    }

    pub fn sees_all(&self, gossip: &Gossip) -> bool {
        let alive = gossip.nodes().filter(|node| node.state() == State::Alive).count();
        alive == self.running().count() && self.running().all(|(sim_node, _)| sees(gossip, sim_node))
    }

    /// True if all running nodes see node `index` in `state`.
    pub fn all_see(&self, index: usize, state: State) -> bool {
        let id = self.nodes[index].id;
        self.running().all(|(_, gossip)| gossip.node(id).is_some_and(|node| node.state() == state))
    }

    /// True if every running node records `state` for all nodes on the other side of the network partition.
    pub fn all_see_on_other_side(&self, state: State) -> bool {
        self.running().all(|(sim_node, gossip)| {
            let others = self.nodes.iter().filter(|other| other.side != sim_node.side);
            others.into_iter().all(|other| gossip.node(other.id).is_some_and(|node| node.state() == state))
        })
    }

    /// True if all running nodes have this version of the descriptor.
    pub fn all_know(&self, descriptor: &Descriptor) -> bool {
        self.running()
            .all(|(_, gossip)| gossip.descriptor(descriptor.group).is_some_and(|known| **known == *descriptor))
    }

    /// Returns the total number of bytes sent by the running nodes.
    pub fn sent_bytes(&self) -> u64 {
        self.running().map(|(_, gossip)| gossip.counters().sent_bytes).sum()
    }

    /// Returns the total number of datagrams sent by the running nodes.
    pub fn sent(&self) -> u64 {
        self.running().map(|(_, gossip)| gossip.counters().sent).sum()
    }

    /// Returns a hash of all datagrams sent so far.
    pub fn trace(&self) -> u64 {
        self.trace.finish()
    }

    /// Returns the descriptor of group `index` in a ring of `count` groups with equal ranges.
    pub fn descriptor(&self, index: usize, count: usize) -> Descriptor {
        let position = |index: usize| {
            if index.is_multiple_of(count) {
                return Position::first();
            }
            let share = u128::from(u64::MAX) * index as u128 / count as u128;
            Position(Bytes::copy_from_slice(&(share as u64).to_be_bytes()))
        };
        let mut members: Vec<Member> = (0..3.min(self.nodes.len()))
            .map(|offset| {
                let sim_node = &self.nodes[(index + offset) % self.nodes.len()];
                Member {
                    node: sim_node.id,
                    incarnation: Incarnation(1),
                    role: Role::Voter,
                    address: sim_node.address.clone(),
                }
            })
            .collect();
        members.sort_by_key(|member| member.node);
        let leader = members[0].node;
        Descriptor {
            group: GroupId(Rng::new(index as u64).next()),
            configuration: Configuration { version: ConfigurationVersion(1), members },
            range_version: RangeVersion(1),
            range: KeyRange { start: position(index), end: position(index + 1) },
            leader: Some(leader),
            ballot: Ballot { round: 1, node: leader, incarnation: Incarnation(1) },
        }
    }
}

fn sees(gossip: &Gossip, sim_node: &SimNode) -> bool {
    gossip.node(sim_node.id).is_some_and(|node| {
        node.state() == State::Alive
            && node.identity().boot == sim_node.boot
            && node.profile().is_some_and(|profile| !profile.zone.is_empty())
    })
}
