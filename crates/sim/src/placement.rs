//! The zones, machines and disks of the simulated hosts, and the invariants of placement.
//!
//! A simulated host runs one node. The failure domain that the policies call a host is therefore a *machine* here.

use crate::invariants::{CheckResult, require, voters};
use crate::policies::PolicyPlan;
use crate::random::Random;
use crate::world::World;
use scatter_core::policy::{Action, Health, HostId, NodeHint, Proposal, Reason, Settings};
use scatter_core::types::{GroupId, NodeId};
use scatter_protocol::placement::{Location, weakened};

/// The size of a disk that no run fills.
const LARGE_DISK_BYTES: u64 = 1 << 40;

/// The differences between the hosts of a run, apart from their zones.
#[derive(Clone, Debug)]
pub struct Topology {
    /// The number of machines. It is a multiple of the number of zones, so that each machine lies in one zone.
    pub machines: usize,
    /// The size of each host's disk during the fault phase.
    pub disk_bytes: Vec<u64>,
    /// A host whose target size is lower than that of the others.
    pub misconfigured: Option<usize>,
}

impl Topology {
    /// Returns a topology in which each host has its own machine and a large disk.
    pub(crate) fn uniform(hosts: usize) -> Self {
        Self { machines: hosts, disk_bytes: vec![LARGE_DISK_BYTES; hosts], misconfigured: None }
    }

    pub(crate) fn draw(random: &mut Random, hosts: usize, zones: usize, data_bytes: u64) -> Self {
        let machines = if zones == 0 { 2 + random.index(hosts - 1) } else { zones * (1 + random.index(2)) };
        let disk =
            |_| if random.permille(400) { random.spread(data_bytes / 2, data_bytes * 8) } else { LARGE_DISK_BYTES };
        let disk_bytes = (0..hosts).map(disk).collect();
        Self { machines, disk_bytes, misconfigured: random.permille(300).then(|| random.index(hosts)) }
    }
}

impl PolicyPlan {
    /// Returns a host's own settings.
    pub(crate) fn settings_of(&self, host: usize) -> Settings {
        let mut settings = self.settings.clone();
        if self.topology.as_ref().is_some_and(|topology| topology.misconfigured == Some(host)) {
            settings.target_size -= 2;
            settings.min_size = settings.target_size;
        }
        settings
    }

    /// Returns the machine of a host, as gossip reports it.
    pub(crate) fn machine(&self, host: usize) -> Option<HostId> {
        self.topology.as_ref().map(|topology| HostId((host % topology.machines) as u64))
    }

    /// Counts the pairs of `hosts` that share a zone, and those that share a machine. A host appears twice if its
    /// nodes from before and after a wipe both vote.
    fn crowding(&self, hosts: &[usize]) -> [usize; 2] {
        [self.zones, self.topology.as_ref().map_or(0, |topology| topology.machines)].map(|domains| {
            let pairs =
                hosts.iter().enumerate().flat_map(|(at, one)| hosts[..at].iter().map(move |other| (one, other)));
            pairs.filter(|(one, other)| domains > 0 && *one % domains == *other % domains).count()
        })
    }
}

/// A leader's gossip about the nodes of a membership change. Nodes that it does not know are left out.
struct KnownChange<'a> {
    before: Vec<&'a NodeHint>,
    /// The voters that stay, followed by the new ones in the order of their choice.
    after: Vec<&'a NodeHint>,
    /// The last of the removed voters.
    replaced: Option<&'a NodeHint>,
    /// The other nodes that could vote.
    spare: Vec<&'a NodeHint>,
}

fn location(hint: &NodeHint) -> Location<'_> {
    Location { zone: &hint.zone, host: hint.host }
}

impl<'a> KnownChange<'a> {
    fn new(hints: &'a [NodeHint], before: &[NodeId], after: &[NodeId], remove: &[NodeId]) -> Self {
        let known = |nodes: &[NodeId]| {
            Vec::from_iter(nodes.iter().filter_map(|node| hints.iter().find(|hint| hint.node == *node)))
        };
        let is_spare = |hint: &&NodeHint| hint.usable() && !before.contains(&hint.node) && !after.contains(&hint.node);
        let spare = hints.iter().filter(is_spare).collect();
        Self { before: known(before), after: known(after), replaced: known(remove).pop(), spare }
    }

    /// Returns true if the group would depend more on one zone or machine.
    fn weakens(&self) -> bool {
        let locations = |voters: &[&'a NodeHint]| Vec::from_iter(voters.iter().copied().map(location));
        weakened(&locations(&self.before), &locations(&self.after)).is_some()
    }

    /// Returns true if `other` is placed better than the last new voter. Only the last choice is made with knowledge
    /// of all other voters.
    fn prefers(&self, other: &NodeHint) -> bool {
        self.after.split_last().is_some_and(|(chosen, others)| {
            let crowding = |hint| location(hint).crowding(others.iter().copied().map(location));
            crowding(other) < crowding(chosen)
        })
    }

    fn overlooks_better_node(&self) -> bool {
        self.spare.iter().any(|spare| self.prefers(spare))
    }

    /// Returns true if a drain worsens the spread without need. A failing voter cannot wait for a better node.
    fn drains_carelessly(&self) -> bool {
        self.replaced.is_some_and(|from| !from.degraded && self.prefers(from)) && self.overlooks_better_node()
    }

    /// Returns true if a group of `size` voters tolerates a failure, but grows into one zone or machine without need.
    fn grows_carelessly(&self, size: usize) -> bool {
        let live = self.before.iter().filter(|hint| hint.health == Health::Alive && !hint.stopping).count();
        live > size / 2 + 1 && self.weakens() && self.overlooks_better_node()
    }
}

impl World {
    fn placement_rules(&self) -> Option<(&PolicyPlan, &Topology)> {
        self.plan.policies.as_ref().and_then(|rules| Some((rules, rules.topology.as_ref()?)))
    }

    /// Returns the free bytes of a host's disk, and its used share in thousandths. Healing enlarges all disks.
    pub(crate) fn disk_usage(&self, host: usize) -> (u64, u32) {
        let (Some((_, topology)), Some(process), false) =
            (self.placement_rules(), &self.hosts[host].process, self.nemesis.stopped)
        else {
            return (LARGE_DISK_BYTES, 0);
        };
        let size = topology.disk_bytes[host];
        let states = process.node.groups().filter_map(|group| process.applier.state(group));
        let used = states.map(|state| state.estimated_bytes()).sum::<u64>().min(size);
        (size - used, (used * 1000 / size) as u32)
    }

    /// Tells a host's core how much space incoming snapshots may use.
    pub(crate) fn report_spare_bytes(&mut self, host: usize) {
        let spare = self.placement_rules().map(|_| self.disk_usage(host).0);
        self.hosts[host].process.iter_mut().for_each(|process| process.node.note_spare_bytes(spare));
    }

    pub(crate) fn hosts_of(&self, nodes: &[NodeId]) -> Vec<usize> {
        nodes.iter().filter_map(|node| self.directory.get(node).copied()).collect()
    }

    /// I140: a policy shrinks a group below the target size only by removing voters that its leader knows to be dead.
    /// No optional move worsens the spread over zones and machines, and other changes do so only if they must.
    pub(crate) fn check_placement(&self, host: usize, group: GroupId, proposal: &Proposal) -> CheckResult {
        let state = self.hosts[host].process.as_ref().and_then(|process| process.applier.state(group));
        let (Some((rules, _)), Some(state), Action::ChangeMembers { add, remove }) =
            (self.placement_rules(), state, &proposal.action)
        else {
            return Ok(());
        };
        let (hints, before) = (self.hints_at(host), voters(&state.configuration));
        let staying = before.iter().copied().filter(|node| !remove.contains(node));
        let after: Vec<NodeId> = staying.chain(add.iter().map(|(node, _)| *node)).collect();
        let change = KnownChange::new(&hints, &before, &after, remove);
        let mut removed = change.before.iter().filter(|hint| remove.contains(&hint.node));
        let replaces_dead = matches!(proposal.reason, Reason::MemberLost { .. } | Reason::MemberSuperseded { .. });
        let may_shrink = replaces_dead && removed.all(|hint| matches!(hint.health, Health::Dead { .. }));
        let least = if may_shrink { rules.settings.min_size } else { rules.settings.target_size };
        // A leader cannot consider the machine of a voter that died before gossip had reported it.
        let counts = |node: &NodeId| match hints.iter().find(|hint| hint.node == *node) {
            Some(hint) => hint.host.is_some() || !matches!(hint.health, Health::Dead { .. }),
            None => !self.observer.has_lost_disk(*node),
        };
        let [from, to] = [&before, &after]
            .map(|nodes| rules.crowding(&self.hosts_of(&Vec::from_iter(nodes.iter().copied().filter(counts)))));
        let (before, after) = (self.hosts_of(&before), self.hosts_of(&after));
        let is_shrunken = rules.settings.demotes && state.configuration.members.len() > before.len();
        let keeps_spread = match proposal.reason {
            Reason::MemberReturned { .. } => !change.weakens(),
            Reason::Draining { .. } => add.is_empty() || !change.drains_carelessly(),
            Reason::BelowTarget { .. } => is_shrunken || !change.grows_carelessly(before.len()),
            _ => replaces_dead || to <= from,
        };
        require(140, after.len() >= least.min(before.len()) && keeps_spread, || {
            format!("host {host} moves {group} from {before:?} to {after:?}, crowding {from:?} to {to:?}: {proposal:?}")
        })
    }

    /// I137: returns true if no move of one voter would improve a group's spread over zones and machines.
    pub(crate) fn is_spread(&self) -> bool {
        let Some((rules, _)) = self.placement_rules() else { return true };
        self.groups().into_iter().filter_map(|group| self.observer.configuration(group)).all(|configuration| {
            let hosts = self.hosts_of(&voters(configuration));
            let improves = |spare: usize, index: usize| {
                rules.crowding(&[&hosts[..index], &[spare], &hosts[index + 1..]].concat()) < rules.crowding(&hosts)
            };
            let mut spare = (0..self.hosts.len()).filter(|it| !hosts.contains(it) && self.candidate(*it).is_some());
            !spare.any(|spare| (0..hosts.len()).any(|index| improves(spare, index)))
        })
    }
}
