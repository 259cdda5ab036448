//! The zones, machines and disks of the simulated hosts, and the invariants of placement.
//!
//! A simulated host runs one node. The failure domain that the policies call a host is therefore a *machine* here.

use crate::invariants::{CheckResult, require, voters};
use crate::policies::PolicyPlan;
use crate::random::Random;
use crate::world::World;
use scatter_core::policy::{Action, HostId, Proposal, Reason, Settings};
use scatter_core::types::{GroupId, NodeId};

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

    /// I140: a policy shrinks a group below the target size only by removing dead voters. No optional move worsens the
    /// spread over zones and machines.
    pub(crate) fn check_placement(&self, host: usize, group: GroupId, proposal: &Proposal) -> CheckResult {
        let state = self.hosts[host].process.as_ref().and_then(|process| process.applier.state(group));
        let (Some((rules, _)), Some(state), Action::ChangeMembers { add, remove }) =
            (self.placement_rules(), state, &proposal.action)
        else {
            return Ok(());
        };
        let before = voters(&state.configuration);
        let staying = before.iter().copied().filter(|node| !remove.contains(node));
        let after: Vec<NodeId> = staying.chain(add.iter().map(|(node, _)| *node)).collect();
        let (before, after) = (self.hosts_of(&before), self.hosts_of(&after));
        let replaces_dead = matches!(proposal.reason, Reason::MemberLost { .. } | Reason::MemberSuperseded { .. });
        let is_repair = replaces_dead
            || matches!(
                proposal.reason,
                Reason::BelowTarget { .. } | Reason::Draining { .. } | Reason::MemberReturned { .. }
            );
        let least = if replaces_dead { rules.settings.min_size } else { rules.settings.target_size };
        let keeps_spread = is_repair || rules.crowding(&after) <= rules.crowding(&before);
        require(140, after.len() >= least.min(before.len()) && keeps_spread, || {
            let (from, to) = (rules.crowding(&before), rules.crowding(&after));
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
