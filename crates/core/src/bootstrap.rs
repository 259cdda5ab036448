//! Birth: how founders become a cluster exactly once, and how everybody else finds the one that exists.
//!
//! ```text
//! A (smallest id)             B                         C
//!   | who are you? --------->  | ---- who are you? ---->  |     every founder and seed must answer: no cluster
//!   | [binds itself, sync]     |                          |
//!   | Bind(x) ---------------> | [binds itself, sync]     |
//!   | Bind(x) ------------------------------------------> |     [binds itself, sync]
//!   | <------------- Bound(x)  |                          |
//!   | <---------------------------------------- Bound(x)  |
//!   | all founders are bound: slot 1 of the first group is decided; every bound founder learns it the same way
//! ```
//!
//! A binding names exact node ids and is for life; the first one a founder makes wins. So two lists of founders, or a
//! founder that lost its disk, can never make a second ring: some founder stays bound to the first, or answers that there is
//! a cluster already. Slot 1 is a function of the binding ([`crate::group::GroupState::genesis`]).

use crate::durable::{Binding, Write};
use crate::effects::{Effects, MachineOrder, Outgoing};
use crate::group::{Configuration, GroupState, Member, Role as MemberRole};
use crate::message::PeerMessage;
use crate::node::{AfterSync, Node};
use crate::paxos::quorum::majority_of;
use crate::planted::{Bug, OrBug};
use crate::replica::{Replica, Role};
use crate::time::{Instant, LogTime, Now};
use crate::types::{ClusterId, ConfigurationVersion, GroupId, Incarnation, NodeId, ReplicaName, Slot};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How often founders and seeds are asked again before birth.
const PATIENCE: Duration = Duration::from_millis(200);

/// For how long an answer counts before birth: whoever lives has answered again by then.
const FRESH: Duration = PATIENCE.saturating_mul(10);

/// How often they are asked who lives there while a group misses its leader or a member: nodes may have moved to other
/// addresses. Asking also tells them where this node is.
const SEARCH: Duration = Duration::from_secs(1);

/// What a node is told about the beginning of its cluster.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// The peer address under which others know this node.
    pub address: String,
    /// The founders' peer addresses, this node's own among them if it is one.
    pub founders: Vec<String>,
    /// Peer addresses of nodes that may know the cluster.
    pub seeds: Vec<String>,
}

/// Who lives at an address of the founders or seeds, and belongs to no cluster.
#[derive(Clone, Copy, Debug)]
struct Answer {
    node: NodeId,
    /// When this node answered there first, and last.
    first: Instant,
    last: Instant,
}

/// The state of birth, until the node belongs to a cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Birth {
    pub(crate) origin: Origin,
    answered: BTreeMap<String, Answer>,
    /// When each founder said last that it is bound to the own binding.
    bound: BTreeMap<NodeId, Instant>,
    /// The own binding is on disk: others may be told.
    pub(crate) is_bound_on_disk: bool,
    dial_at: Instant,
    /// One of the founders and seeds has answered since the start, and so knows where this node is, and this node whom to gossip
    /// with: a node without replicas has nobody else to hear of it.
    announced: bool,
    /// Somebody has answered since the start.
    heard: bool,
    /// Why birth cannot go on, for a person.
    problem: Option<String>,
    /// The same, while another node answers in the place of a founder that the own binding names.
    replaced: Option<String>,
}

impl Birth {
    pub(crate) fn new(origin: Origin) -> Self {
        Self { origin, ..Self::default() }
    }

    fn others(&self) -> BTreeSet<String> {
        let all = self.origin.founders.iter().chain(&self.origin.seeds);
        all.filter(|address| **address != self.origin.address).cloned().collect()
    }

    /// Why no cluster comes to be, for a person.
    pub(crate) fn problem(&self) -> Option<&str> {
        self.problem.as_deref().or(self.replaced.as_deref())
    }

    fn note_answer(&mut self, address: String, node: NodeId, now: Instant) {
        let answer = self.answered.entry(address).or_insert(Answer { node, first: now, last: now });
        if answer.node != node {
            *answer = Answer { node, first: now, last: now };
        }
        answer.last = now;
    }

    /// Who answers at an address, unless that is too long ago.
    fn living(&self, address: &str, now: Instant) -> Option<Answer> {
        self.answered.get(address).copied().filter(|answer| now.since(answer.last) < FRESH)
    }

    /// Who answers at each address of the others, if everybody does. Whoever answered a round of questions before the last of them was
    /// found, and not since, may be gone: nothing could come of a binding with it.
    fn all_living(&self, now: Instant) -> Option<Vec<(NodeId, String)>> {
        let others = self.others().into_iter();
        let all = others.map(|address| Some((self.living(&address, now)?, address))).collect::<Option<Vec<_>>>()?;
        let complete = all.iter().map(|(answer, _)| answer.first).max().unwrap_or_default();
        let since = |answer: &Answer| answer.last.after(PATIENCE / 2) >= complete;
        all.iter()
            .all(|(answer, _)| since(answer))
            .then(|| all.into_iter().map(|(answer, at)| (answer.node, at)).collect())
    }
}

impl Node {
    /// Founders and seeds that a founder waits for, before it binds itself and until the cluster is born: nobody answers there.
    #[must_use]
    pub fn birth_awaits(&self) -> Vec<String> {
        let origin = &self.birth.origin;
        if self.record.cluster.is_some() || !origin.founders.contains(&origin.address) {
            return Vec::new();
        }
        let now = self.now.instant;
        self.birth.others().into_iter().filter(|address| self.birth.living(address, now).is_none()).collect()
    }

    /// Says where others reach this node, if that was found out after its disk was read. To be called before the first step.
    pub fn is_reached_at(&mut self, address: String) {
        self.birth.origin.address = address;
    }

    /// Whether this node was given founders of which it is none, and belongs to no cluster: it founds nothing, and if it should
    /// have, nobody does.
    #[must_use]
    pub fn is_left_out(&self) -> bool {
        let (origin, record) = (&self.birth.origin, &self.record);
        let is_named = origin.founders.is_empty() || origin.founders.contains(&origin.address);
        !is_named && record.cluster.is_none() && record.binding.is_none()
    }

    /// The seeds of which a node that founds nothing needs one: nobody answered at any of them yet. Without one it belongs to no
    /// cluster, or, started again without replicas, finds nobody of its cluster.
    #[must_use]
    pub fn seeds_awaited(&self) -> Vec<String> {
        let founds = self.birth.origin.founders.contains(&self.birth.origin.address);
        let alone = match self.record.cluster {
            None => !founds,
            Some(_) => self.replicas.is_empty(),
        };
        if alone && !self.birth.heard { self.birth.others().into_iter().collect() } else { Vec::new() }
    }
}

/// Where a binding's founders live.
fn addresses(binding: &Binding) -> BTreeSet<&String> {
    binding.founders.iter().map(|(_, address)| address).collect()
}

/// What is told, and advised, where another node lives than a binding names.
fn replaced(address: &str) -> String {
    format!(
        "the founder at {address} has lost its disk, or another node lives there now, so the cluster that founders are bound to \
         cannot be born; unless one of them belongs to a cluster, nothing was stored yet: stop all founders, remove their data \
         directories and start them again"
    )
}

impl Node {
    /// When founders and seeds are asked next; `None` while there is nothing to ask.
    pub(crate) fn birth_deadline(&self) -> Option<Instant> {
        (self.record.cluster.is_none() || self.misses_somebody()).then_some(self.birth.dial_at)
    }

    /// Whether nobody has heard of this boot yet, a group here has no leader, one led here a member that is silent, or a
    /// newcomer here, who hears its leader and nobody else's address, waits for its first snapshot. A removed replica that has
    /// waited for long may know nobody any more who lives.
    fn misses_somebody(&self) -> bool {
        !self.birth.announced || !self.index.lonely.is_empty()
    }

    /// Whether a replica misses somebody, as of its last step.
    pub(crate) fn is_lonely(&self, replica: &Replica) -> bool {
        let silent = |since: Instant| self.now.instant.since(since) > SEARCH;
        match &replica.role {
            Role::Leader(leader) => leader.peers.values().any(|peer| silent(peer.answered_at)),
            Role::Follower(follower) => follower.leader.is_none() || replica.state.report.is_none(),
            Role::Candidate(_) => true,
            Role::Retired(retired) => silent(retired.since),
            Role::Merged(_) => false,
        }
    }

    pub(crate) fn tick_birth(&mut self, now: Now, effects: &mut Effects) {
        let born = self.record.cluster.is_some();
        if now.instant < self.birth.dial_at || born && !self.misses_somebody() {
            return;
        }
        let others = self.birth.others();
        self.birth.announced |= others.is_empty();
        self.birth.dial_at = now.instant.after(if born { SEARCH } else { PATIENCE });
        effects.dials.extend(others);
        if born {
            // Those at the addresses may all have gone, or never have been near the groups here.
            effects.seeks = true.or_bug(Bug::SeedsAskedAlone, || false);
            return;
        }
        if self.birth.is_bound_on_disk.or_bug(Bug::BoundBeforeSync, || self.record.binding.is_some()) {
            self.send_bind(effects);
        } else {
            self.consider_binding(now, effects);
        }
        self.consider_birth(effects);
    }

    /// Somebody lives at an address of the founders or seeds.
    pub(crate) fn on_answered(
        &mut self,
        address: String,
        node: NodeId,
        cluster: Option<ClusterId>,
        now: Now,
        effects: &mut Effects,
    ) {
        if node == self.record.node {
            return;
        }
        self.birth.heard = true;
        if self.record.cluster.is_some() {
            if cluster == self.record.cluster {
                self.birth.announced = true;
                self.ask_about_groups(node, now, effects);
            }
            return;
        }
        if let Some(cluster) = cluster {
            match &self.record.binding {
                // Some founder saw all of them bound, so all of them are.
                Some(binding) if binding.cluster == cluster => self.be_born(effects),
                Some(binding) => {
                    let ours = addresses(binding);
                    self.birth.problem = Some(format!(
                        "this founder is bound to found a cluster with {ours:?}, which is not born, and {address} belongs \
                         to another; to join that one, start this node on an empty data directory"
                    ));
                }
                None => {
                    self.birth.problem = None;
                    self.record.cluster = Some(cluster);
                    self.write_record(effects);
                }
            }
            return;
        }
        if self.birth.others().contains(&address) {
            self.birth.note_answer(address, node, now.instant);
        }
        self.birth.replaced = self.replaced_founder().map(replaced);
        self.consider_binding(now, effects);
    }

    /// Where another node answers than the own binding names.
    fn replaced_founder(&self) -> Option<&str> {
        let mut founders = self.record.binding.as_ref()?.founders.iter();
        let is_other = |(node, address): &&(NodeId, String)| {
            *node != self.record.node && self.birth.answered.get(address).is_some_and(|answer| answer.node != *node)
        };
        founders.find(is_other).map(|(_, address)| address.as_str())
    }

    /// Replicas that have nothing yet, hear nothing of a leader or were removed ask somebody who was found as well: whom they know may be
    /// lost, and this one may be a member that they do not know, or know that their group is gone.
    fn ask_about_groups(&mut self, node: NodeId, now: Now, effects: &mut Effects) {
        let seeks = |replica: &Replica| match &replica.role {
            Role::Candidate(_) | Role::Retired(_) => true,
            // A learner never stands, and one that was removed would wait for ever.
            Role::Follower(_) => replica.state.configuration.is_none() || !replica.state.votes(),
            // Those whom a set needs that it found may be gone, after others took their places.
            Role::Leader(leader) => leader.awaits_adopted_configuration().or_bug(Bug::AdoptedAsksNobody, || false),
            Role::Merged(_) => replica.state.configuration.is_none(),
        };
        let asks = |group: &GroupId| self.replicas.get(group).is_some_and(|replica| seeks(replica));
        let asking: Vec<GroupId> = self.index.lonely.iter().copied().filter(asks).collect();
        for group in asking {
            self.with(now, group, effects, |replica, cx| {
                let name = ReplicaName { group, node, incarnation: Incarnation(1) };
                replica.state.ask_membership_of(name, cx);
            });
        }
    }

    /// The founder with the smallest id proposes, while everybody answers that there is no cluster.
    fn consider_binding(&mut self, now: Now, effects: &mut Effects) {
        let origin = &self.birth.origin;
        if self.record.binding.is_some() || !origin.founders.contains(&origin.address) {
            return;
        }
        let Some(mut founders) = self.birth.all_living(now.instant) else { return };
        founders.retain(|(_, address)| origin.founders.contains(address));
        founders.push((self.record.node, origin.address.clone()));
        founders.sort();
        if founders.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            self.birth.problem = Some("two founder addresses lead to one node".to_owned());
            return;
        }
        if founders.first().is_none_or(|(least, _)| *least != self.record.node) {
            return;
        }
        let cluster = ClusterId(u128::from(self.rng.next()) << 64 | u128::from(self.rng.next()));
        let group = GroupId(self.rng.next());
        self.bind_to(Binding { cluster, group, founders, log_time: LogTime(now.wall.0) }, effects);
        self.after_sync.push_back((self.next_write, AfterSync::Bind));
    }

    fn bind_to(&mut self, binding: Binding, effects: &mut Effects) {
        self.record.binding = Some(binding);
        self.write_record(effects);
    }

    /// Asks every other founder to bind itself too. The own binding is on disk.
    pub(crate) fn send_bind(&mut self, effects: &mut Effects) {
        let Some(binding) = self.record.binding.clone() else { return };
        self.birth.bound.insert(self.record.node, self.now.instant);
        for (node, address) in &binding.founders {
            if *node != self.record.node {
                effects.messages.push(Outgoing {
                    to: *node,
                    address: Some(address.clone()),
                    bulk: false,
                    message: PeerMessage::Bind { binding: binding.clone() },
                });
            }
        }
        self.consider_birth(effects);
    }

    pub(crate) fn on_bind(&mut self, from: NodeId, binding: Binding, effects: &mut Effects) {
        let named = |node: NodeId| binding.founders.iter().any(|(founder, _)| *founder == node);
        if !named(self.record.node) || !named(from) {
            return;
        }
        if self.record.binding.is_none().or_bug(Bug::FounderRebinds, || true) && self.record.cluster.is_none() {
            let theirs = addresses(&binding);
            let ours: BTreeSet<&String> = self.birth.origin.founders.iter().collect();
            if (theirs != ours).or_bug(Bug::FounderRebinds, || false) {
                self.birth.problem = Some(format!("node {from} was given another list of founders: {theirs:?}"));
                return;
            }
            self.bind_to(binding.clone(), effects);
        }
        if self.record.binding == Some(binding) {
            // Nobody asks before its own disk holds the binding.
            self.birth.bound.insert(from, self.now.instant);
        }
        self.after_sync.push_back((self.next_write, AfterSync::Bound(from)));
        self.force_write(effects);
    }

    pub(crate) fn send_bound(&mut self, to: NodeId, effects: &mut Effects) {
        let Some(binding) = self.record.binding.clone() else { return };
        let address = binding.founders.iter().find(|(node, _)| *node == to).map(|(_, address)| address.clone());
        effects.messages.push(Outgoing { to, address, bulk: false, message: PeerMessage::Bound { binding } });
    }

    pub(crate) fn on_bound(&mut self, from: NodeId, binding: &Binding, effects: &mut Effects) {
        let Some(own) = &self.record.binding else { return };
        if own != binding {
            // That a cluster was born elsewhere says more, and stays.
            let theirs = addresses(binding);
            let other = own.founders.iter().find(|founder| !binding.founders.contains(founder));
            self.birth.problem.get_or_insert_with(|| match other {
                Some((_, address)) if theirs == addresses(own) => replaced(address),
                _ => format!(
                    "founder {from} has bound itself with {theirs:?} instead; at most one of the two can be born"
                ),
            });
            return;
        }
        self.birth.bound.insert(from, self.now.instant);
        self.consider_birth(effects);
    }

    /// Slot 1 may be decided once all founders are bound. Most of them must still live: without a majority the cluster would be of no use from its
    /// first day, and keep them from founding another.
    fn consider_birth(&mut self, effects: &mut Effects) {
        let Some(binding) = &self.record.binding else { return };
        let (now, founders) = (self.now.instant, binding.founders.len());
        let said: Vec<Instant> =
            binding.founders.iter().filter_map(|(node, _)| self.birth.bound.get(node).copied()).collect();
        let living = said.iter().filter(|at| now.since(**at) < FRESH).count();
        let all = founders.or_bug(Bug::BornBeforeAllBound, || majority_of(founders));
        if self.record.cluster.is_none() && said.len() >= all && living >= majority_of(founders) {
            self.be_born(effects);
        }
    }

    fn be_born(&mut self, effects: &mut Effects) {
        let Some(binding) = self.record.binding.clone() else { return };
        self.record.cluster = Some(binding.cluster);
        self.write_record(effects);
        (self.birth.problem, self.birth.replaced) = (None, None);
        let replica = ReplicaName { group: binding.group, node: self.record.node, incarnation: Incarnation(1) };
        effects.writes.push(Write::Create { replica, after: Slot(1), inviter: None });
        self.create_genesis(replica, effects);
    }

    /// Makes the first group's replica and its machine, if they are not there.
    pub(crate) fn create_genesis(&mut self, name: ReplicaName, effects: &mut Effects) {
        let Some(binding) = &self.record.binding else { return };
        let members = binding
            .founders
            .iter()
            .map(|(node, address)| Member {
                node: *node,
                incarnation: Incarnation(1),
                role: MemberRole::Voter,
                address: address.clone(),
            })
            .collect();
        let configuration = Configuration { version: ConfigurationVersion(1), members };
        let state = GroupState::genesis(binding.cluster, binding.group, configuration, binding.log_time);
        effects.orders.push(MachineOrder::Create { replica: name, state: Box::new(state) });
        let now = self.now;
        let mut cx = self.context(now, effects);
        let mut replica = Replica::blank(name, Slot(1), &mut cx);
        replica.state.on_disk = true;
        self.replicas.entry(name.group).or_insert_with(|| Box::new(replica));
    }
}
