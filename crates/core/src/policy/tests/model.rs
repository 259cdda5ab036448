//! A model cluster without Paxos, in which nodes fail and join, and operations take time and may fail. The model checks
//! each policy proposal against the true state, applies it, and updates the hints one tick later.

use super::fixture::{descriptor, hint, member};
use crate::policy::{
    Action, Budget, Busy, Cost, Damping, GroupFacts, GroupLoad, Health, HostId, Neighbour, NodeHint, Nodes, Outcome,
    Proposal, Replication, RoundTrips, Settings, Side, Situation, decide,
};
use crate::rng::Rng;
use crate::time::Instant;
use crate::types::{GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(super) const TICK: Duration = Duration::from_secs(5);
/// The duration of an operation.
const OPERATION: Duration = Duration::from_secs(20);
/// Operations per second that make a node fully busy.
const CAPACITY: u64 = 100_000;

#[derive(Clone, Default, Debug)]
pub(super) struct Node {
    pub(super) zone: String,
    pub(super) host: Option<HostId>,
    pub(super) dead_since: Option<Instant>,
    pub(super) draining: bool,
    pub(super) since: Instant,
    pub(super) budget: Budget,
}

impl Node {
    pub(super) fn is_usable(&self) -> bool {
        self.dead_since.is_none() && !self.draining
    }
}

#[derive(Clone, Debug)]
pub(super) struct Group {
    pub(super) id: u64,
    pub(super) members: BTreeSet<NodeId>,
    pub(super) leader: NodeId,
    pub(super) load: GroupLoad,
    memory: Damping,
    running: Option<(Instant, Action)>,
    /// The time until which the group takes part in a neighbour's operation.
    pending_until: Instant,
}

#[derive(Clone, Debug)]
pub(super) struct Model {
    pub(super) nodes: BTreeMap<NodeId, Node>,
    /// The groups in ring order.
    pub(super) ring: Vec<Group>,
    pub(super) settings: Settings,
    pub(super) now: Instant,
    pub(super) history: Vec<(Instant, u64, Action, &'static str)>,
    /// The round trip between two zones, if the nodes measure it.
    pub(super) round_trip: Option<fn(&str, &str) -> Duration>,
    rng: Rng,
    next_group: u64,
}

impl Model {
    pub(super) fn new(zones: &[String], settings: Settings, seed: u64) -> Self {
        settings.check().unwrap();
        let mut model = Self {
            nodes: BTreeMap::new(),
            ring: Vec::new(),
            settings,
            now: Instant(0).after(Duration::from_secs(10_000)),
            history: Vec::new(),
            round_trip: None,
            rng: Rng::new(seed),
            next_group: 1,
        };
        for zone in zones {
            model.join(zone);
        }
        model
    }

    pub(super) fn join(&mut self, zone: &str) {
        let node = NodeId(self.nodes.len() as u64 + 1);
        self.nodes.insert(node, Node { zone: zone.to_owned(), since: self.now, ..Node::default() });
    }

    pub(super) fn add_group(&mut self, members: impl IntoIterator<Item = NodeId>, load: GroupLoad) {
        let members: BTreeSet<_> = members.into_iter().collect();
        let group = Group {
            id: self.next_group,
            leader: *members.first().unwrap(),
            members,
            load,
            memory: Damping::default(),
            running: None,
            pending_until: Instant(0),
        };
        self.next_group += 1;
        self.ring.push(group);
    }

    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.dead_since.is_none())
    }

    pub(super) fn has_majority(&self, group: &Group) -> bool {
        group.members.iter().filter(|node| self.is_alive(**node)).count() > group.members.len() / 2
    }

    pub(super) fn replicas(&self, node: NodeId) -> u32 {
        self.ring.iter().filter(|group| group.members.contains(&node)).count() as u32
    }

    pub(super) fn leaders(&self, node: NodeId) -> u32 {
        self.ring.iter().filter(|group| group.leader == node).count() as u32
    }

    pub(super) fn hints(&self) -> Vec<NodeHint> {
        let hint_of = |(id, node): (&NodeId, &Node)| {
            let comes = |group: &&Group| match &group.running {
                Some((_, Action::ChangeMembers { add, .. })) => add.iter().any(|(node, _)| node == id),
                _ => false,
            };
            let incoming = self.ring.iter().filter(comes).count() as u32;
            let goes = |group: &&Group| match &group.running {
                Some((_, Action::ChangeMembers { remove, .. })) => group.leader == *id && remove.contains(id),
                _ => false,
            };
            let outgoing = self.ring.iter().filter(goes).count() as u32;
            let led = self.ring.iter().filter(|group| group.leader == *id);
            let operations: u64 = led.map(|group| group.load.operations_per_second).sum();
            let bytes = |counts: &dyn Fn(&Group) -> bool| -> u64 {
                self.ring.iter().filter(|group| counts(group)).map(|group| group.load.bytes).sum()
            };
            let measure = |to: &Node| Some((to.zone.clone(), self.round_trip?(&node.zone, &to.zone)));
            NodeHint {
                round_trips: self.nodes.values().filter_map(measure).collect(),
                zone: node.zone.clone(),
                host: node.host,
                health: node.dead_since.map_or(Health::Alive, |since| Health::Dead { since }),
                age: self.now.since(node.since),
                load_permille: (operations * 1000 / CAPACITY).min(1000) as u32,
                operations_per_second: operations,
                bytes: bytes(&|group| group.members.contains(id) && !goes(&group) || comes(&group)),
                replicas: self.replicas(*id) + incoming - outgoing,
                incoming,
                leaders: self.leaders(*id),
                draining: node.draining,
                reported_at: self.now,
                ..hint(id.0)
            }
        };
        self.nodes.iter().map(hint_of).collect()
    }

    /// Advances one tick: finishes due operations, replaces dead leaders, and runs the policies for every group.
    pub(super) fn tick(&mut self) {
        self.now = self.now.after(TICK);
        for id in self.ring.iter().map(|group| group.id).collect::<Vec<_>>() {
            self.finish(id);
        }
        for index in 0..self.ring.len() {
            let group = &self.ring[index];
            if self.has_majority(group) && !self.is_alive(group.leader) {
                let leader = *group.members.iter().find(|node| self.is_alive(**node)).unwrap();
                let group = &mut self.ring[index];
                group.leader = leader;
                group.memory = Damping::default();
            }
        }
        let nodes = Nodes::new(self.hints());
        let mut seen: BTreeMap<NodeId, Nodes> = BTreeMap::new();
        let mut ids: Vec<_> = self.ring.iter().map(|group| (self.rng.next(), group.id)).collect();
        ids.sort_unstable();
        for (_, id) in ids {
            let Some(index) = self.index(id) else { continue };
            let leader = self.ring[index].leader;
            if self.is_alive(leader) && self.has_majority(&self.ring[index]) {
                let seen = seen.entry(leader).or_insert_with(|| nodes.clone());
                if let Some(order) = self.decide(index, seen) {
                    seen.anticipate(leader, &order, self.ring[index].load.bytes);
                }
            }
        }
    }

    fn index(&self, id: u64) -> Option<usize> {
        self.ring.iter().position(|group| group.id == id)
    }

    fn beside(&self, index: usize, side: Side) -> usize {
        let count = self.ring.len();
        match side {
            Side::Predecessor => (index + count - 1) % count,
            Side::Successor => (index + 1) % count,
        }
    }

    fn busy(&self, group: &Group) -> Option<Busy> {
        if self.now < group.pending_until {
            return Some(Busy::PendingOperation);
        }
        group.running.as_ref().map(|_| Busy::ChangingMembers)
    }

    fn decide(&mut self, index: usize, nodes: &Nodes) -> Option<Action> {
        let members = |index: usize| -> Vec<_> { self.ring[index].members.iter().map(|node| member(node.0)).collect() };
        let (before, after) = (self.beside(index, Side::Predecessor), self.beside(index, Side::Successor));
        let (before_members, after_members) = (members(before), members(after));
        let neighbour = |index: usize, members| {
            let group = &self.ring[index];
            Neighbour { group: GroupId(group.id), members, load: Some(group.load), led_here: true }
        };
        let group = &self.ring[index];
        let facts = GroupFacts {
            replication: &Replication::default(),
            lagging: &[],
            session_permille: 0,
            idempotency_records: 0,
            descriptor: &descriptor(group.id, members(index)),
            load: group.load,
            work_permille: 0,
            busy: self.busy(group),
            predecessor: neighbour(before, &before_members),
            successor: neighbour(after, &after_members),
            round_trips: &RoundTrips::default(),
        };
        let mut memory = group.memory.clone();
        let budget = &self.nodes[&group.leader].budget;
        let own = nodes.get(group.leader).unwrap();
        let situation = Situation { group: &facts, own, nodes, settings: &self.settings, budget, now: self.now };
        let proposals = decide(&situation, &mut memory, &mut self.rng);
        for proposal in &proposals {
            self.check(index, facts.busy, nodes, proposal);
        }
        let first = proposals.into_iter().next().filter(|proposal| proposal.action.is_actionable());
        let cost = first.as_ref().map(|proposal| Cost::of(&situation, proposal));
        let (now, settings) = (self.now, self.settings.clone());
        let group = &mut self.ring[index];
        group.memory = memory;
        let Proposal { action, reason } = first?;
        group.memory.started();
        if let Some(node) = self.nodes.get_mut(&group.leader) {
            node.budget.take(&settings, now, cost?);
        }
        self.history.push((now, group.id, action.clone(), reason.name()));
        self.begin(index, action.clone());
        Some(action)
    }

    /// Asserts that a proposal is valid.
    fn check(&self, index: usize, busy: Option<Busy>, nodes: &Nodes, proposal: &Proposal) {
        assert!(busy.is_none(), "a busy group proposes {proposal:?}");
        assert!(!proposal.reason.to_string().is_empty());
        let group = &self.ring[index];
        match &proposal.action {
            Action::ChangeMembers { add, remove } => {
                let named: BTreeSet<_> = add.iter().map(|(node, _)| node).chain(remove).collect();
                assert_eq!(named.len(), add.len() + remove.len(), "duplicate node: {proposal:?}");
                assert!(!named.is_empty());
                assert!(remove.iter().all(|node| group.members.contains(node)), "not a member: {proposal:?}");
                let left = group.members.len() + add.len() - remove.len();
                assert!(left >= self.settings.min_size.min(group.members.len()), "too small: {proposal:?}");
                for (node, _) in add {
                    assert!(!group.members.contains(node), "a member already: {proposal:?}");
                    let hint = nodes.get(*node).unwrap();
                    assert!(hint.usable(), "dead or draining: {proposal:?}");
                    // With one group per node, a group that has too few members may borrow a member of another group.
                    let staying = group.members.iter().filter(|node| !remove.contains(node)).count();
                    let borrows = self.settings.one_group_per_node() && staying < self.settings.min_size;
                    let max = self.settings.max_replicas_per_node + u32::from(borrows);
                    assert!(hint.replicas < max, "full: {proposal:?}");
                    assert!(hint.incoming < self.settings.max_incoming_per_node, "too many incoming: {proposal:?}");
                }
                let staying = group.members.iter().filter(|node| !remove.contains(node));
                let alive = staying.filter(|node| self.is_alive(**node)).count() + add.len();
                assert!(alive > left / 2, "no majority: {proposal:?}");
            }
            Action::TransferLeader { to } => {
                assert!(group.members.contains(to) && *to != group.leader, "{proposal:?}");
                assert!(self.nodes[to].is_usable(), "{proposal:?}");
            }
            Action::Split { .. } => assert!(group.load.keys > 1),
            Action::Merge { successor } => {
                assert!(self.ring.len() > 1);
                assert_eq!(successor.0, self.ring[self.beside(index, Side::Successor)].id);
            }
            Action::Repartition { take_permille, .. } => assert!((1..1000).contains(take_permille)),
            Action::Demote { .. } => panic!("demotions are off"),
            Action::Nothing => {}
        }
    }

    fn begin(&mut self, index: usize, action: Action) {
        // A leadership transfer is instantaneous in the model.
        let takes = if matches!(action, Action::TransferLeader { .. }) { Duration::ZERO } else { OPERATION };
        let until = self.now.after(takes);
        if let Some(side) = other_side(&action) {
            let other = self.beside(index, side);
            let locked = self.busy(&self.ring[other]).is_some() || !self.has_majority(&self.ring[other]);
            if locked {
                let (now, settings) = (self.now, self.settings.clone());
                self.ring[index].memory.ended(Outcome::Failed, &settings, now, &mut self.rng);
                return;
            }
            self.ring[other].pending_until = until;
        }
        self.ring[index].running = Some((until, action));
    }

    fn finish(&mut self, id: u64) {
        let Some(index) = self.index(id) else { return };
        if !self.has_majority(&self.ring[index]) {
            // A group without a majority cannot finish its operation.
            self.ring[index].running = None;
            return;
        }
        let Some((until, action)) = self.ring[index].running.clone() else { return };
        if self.now < until {
            return;
        }
        self.ring[index].running = None;
        let succeeded = self.carry_out(index, action);
        let (now, settings) = (self.now, self.settings.clone());
        if let Some(index) = self.index(id) {
            let outcome = if succeeded { Outcome::Done } else { Outcome::Failed };
            self.ring[index].memory.ended(outcome, &settings, now, &mut self.rng);
        }
    }

    fn carry_out(&mut self, index: usize, action: Action) -> bool {
        match action {
            Action::ChangeMembers { add, remove } => {
                if !add.iter().all(|(node, _)| self.is_alive(*node)) {
                    return false;
                }
                let group = &mut self.ring[index];
                group.members.extend(add.iter().map(|(node, _)| *node));
                group.members.retain(|node| !remove.contains(node));
                if remove.contains(&group.leader) {
                    let group = &self.ring[index];
                    let new_leader = group.members.iter().copied().find(|node| self.is_alive(*node)).unwrap();
                    self.lead(index, new_leader);
                }
            }
            Action::TransferLeader { to } => {
                if !self.is_alive(to) {
                    return false;
                }
                self.lead(index, to);
            }
            Action::Split { .. } => {
                let group = &mut self.ring[index];
                group.load = halved(group.load);
                let twin = Group { id: self.next_group, memory: Damping::default(), ..group.clone() };
                self.next_group += 1;
                self.ring.insert(index + 1, twin);
            }
            Action::Merge { .. } => {
                let other = self.beside(index, Side::Successor);
                let gone = self.ring[other].load;
                let load = &mut self.ring[index].load;
                load.keys += gone.keys;
                load.bytes += gone.bytes;
                load.operations_per_second += gone.operations_per_second;
                self.ring.remove(other);
            }
            Action::Repartition { toward, take_permille, .. } => {
                let other = self.beside(index, toward);
                let part = |value: &mut u64| {
                    let taken = *value * u64::from(take_permille) / 1000;
                    *value -= taken;
                    taken
                };
                let theirs = &mut self.ring[other].load;
                let (bytes, operations) = (part(&mut theirs.bytes), part(&mut theirs.operations_per_second));
                let mine = &mut self.ring[index].load;
                mine.bytes += bytes;
                mine.operations_per_second += operations;
            }
            Action::Demote { .. } => panic!("demotions are off"),
            Action::Nothing => {}
        }
        true
    }

    fn lead(&mut self, index: usize, leader: NodeId) {
        self.ring[index].leader = leader;
        self.ring[index].memory = Damping::default();
    }

    /// Ticks until no operation has run for `quiet`. Returns false if that does not happen within `timeout`.
    pub(super) fn settle(&mut self, quiet: Duration, timeout: Duration) -> bool {
        let end = self.now.after(timeout);
        let mut calm_since = self.now;
        while self.now < end {
            let ordered = self.history.len();
            self.tick();
            let running = |group: &Group| group.running.is_some() && self.has_majority(group);
            if self.history.len() > ordered || self.ring.iter().any(running) {
                calm_since = self.now;
            }
            if self.now.since(calm_since) >= quiet {
                return true;
            }
        }
        false
    }
}

fn other_side(action: &Action) -> Option<Side> {
    match action {
        Action::Merge { .. } => Some(Side::Successor),
        Action::Repartition { toward, .. } => Some(*toward),
        Action::ChangeMembers { .. }
        | Action::Demote { .. }
        | Action::TransferLeader { .. }
        | Action::Split { .. }
        | Action::Nothing => None,
    }
}

fn halved(load: GroupLoad) -> GroupLoad {
    GroupLoad { keys: load.keys / 2, bytes: load.bytes / 2, operations_per_second: load.operations_per_second / 2 }
}
