//! Drives the real policy runner, which splits, merges, rebalances and repairs the groups that a host leads.

use crate::history::Time;
use crate::host::{PendingRequest, Process};
use crate::invariants::{CheckResult, voters};
use crate::placement::Topology;
use crate::plan::{MILLISECOND, Plan, SECOND};
use crate::random::Random;
use crate::world::{Event, World};
use scatter_core::effects::Reply;
use scatter_core::group::{find_split_point, non_negative};
use scatter_core::input::Input;
use scatter_core::ops::admin::{AdminOperation, Side};
use scatter_core::policy::{
    Absences, Boundary, Command, Decision, Host, LedGroup, Outcome, ReplicaCounters, RoundTrips, Runner, Sampler,
    Settings, Switches, Traffic, Usage,
};
use scatter_core::ring::Position;
use scatter_core::rng::Rng;
use scatter_core::store::Store;
use scatter_core::time::Instant;
use scatter_core::types::{GroupId, NodeId};
use scatter_gossip::Load;
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of keys to read when looking for the split point in the middle of a group's data.
const MAX_KEYS: usize = 1_000;

/// The number of work units per operation. A single-core host is saturated when its work reaches this number times
/// [`PolicyPlan::capacity`].
const WORK_PER_OPERATION: u64 = 50;

/// The policy and gossip settings of a plan.
#[derive(Clone, Debug)]
pub struct PolicyPlan {
    /// The policy settings.
    pub settings: Settings,
    /// The gossip settings.
    pub gossip: scatter_gossip::Settings,
    /// The mean interval between polls of the policy runner.
    pub period: Time,
    /// The number of zones, or 0 if hosts have no zone.
    pub zones: usize,
    /// The nominal capacity of a node, in operations per second.
    pub capacity: u64,
    /// True if leaders know the round-trip times to other nodes.
    pub round_trips: bool,
    /// The machines and disks, or `None` if the hosts differ only in their zones.
    pub topology: Option<Topology>,
    /// True if the plain plan has no policies. To save time, splits then respect [`Plan::max_groups`], and gossip stops
    /// with the policies.
    pub is_added: bool,
}

impl PolicyPlan {
    /// Chooses random policy settings. The delays are short enough to elapse within a run, and the thresholds are low
    /// enough for the workload to reach.
    pub(crate) fn draw(random: &mut Random, plan: &Plan) -> Self {
        let span = |random: &mut Random, min, max| Duration::from_millis(random.spread(min, max));
        let target_size = if plan.hosts >= 6 && random.permille(250) { 5 } else { 3 };
        let bytes = plan.data_bytes();
        let workers = (plan.clients * plan.lanes) as u64;
        let operations = workers * SECOND / (plan.think_time / 2 + 30 * MILLISECOND);
        let split_bytes = bytes / random.between(1, 8) + 2;
        let split_operations_per_second = operations / random.between(1, 8) + 2;
        let settings = Settings {
            switches: Switches { latency: random.permille(500), proximity: random.permille(500), ..Switches::ON },
            target_size,
            min_size: target_size - random.index(2),
            max_size: 7,
            replace_dead_after: span(random, 1_000, 6_000),
            shrink_after: Duration::from_secs(6),
            reserved_disk_bytes: 0,
            max_incoming_per_node: random.between(1, 4) as u32,
            split_bytes,
            split_operations_per_second,
            merge_bytes: split_bytes / random.between(2, 4),
            merge_operations_per_second: split_operations_per_second / random.between(2, 4),
            damping: span(random, 200, 2_000),
            merge_damping: span(random, 500, 4_000),
            cool_down: span(random, 200, 3_000),
            retry: span(random, 200, 1_000),
            retry_limit: Duration::from_secs(5),
            operations_per_node: random.between(2, 8) as usize,
            budget_window: span(random, 1_000, 4_000),
            ..Settings::default()
        };
        let forgetful = random.permille(300);
        let gossip = scatter_gossip::Settings {
            probe_period: Duration::from_millis(500),
            probe_timeout: Duration::from_millis(200),
            suspect_for: span(random, 500, 2_000),
            forget_after: Duration::from_secs(if forgetful { 20 } else { 3_600 }),
            exchange_period: Duration::from_millis(500),
            contact_period: Duration::from_secs(2),
            ..scatter_gossip::Settings::default()
        };
        Self {
            settings,
            gossip,
            period: random.spread(200 * MILLISECOND, 2 * SECOND),
            zones: if random.permille(500) { random.between(2, 4) as usize } else { 0 },
            capacity: operations.max(10),
            round_trips: random.permille(500),
            topology: None,
            is_added: false,
        }
    }
}

/// The policy state of a process.
#[derive(Debug)]
pub struct Policies {
    /// The runner, which is created at the first poll. `None` while a poll is using it.
    runner: Option<Runner>,
    rng: Rng,
    /// For each group, the number of requests that this host has received and a sample of their keys' ring positions.
    requests: BTreeMap<GroupId, (Sampler, Traffic)>,
    started: Instant,
}

impl Policies {
    /// Creates the state for a process that has just started.
    #[must_use]
    pub fn new(seed: u64, started: Instant) -> Self {
        Self { runner: None, rng: Rng::new(seed), requests: BTreeMap::new(), started }
    }

    /// Records that `group` received a request for the key at ring position `position`.
    pub fn used(&mut self, group: GroupId, position: &Position) {
        let (sampler, traffic) = self.requests.entry(group).or_default();
        sampler.record(position, &mut self.rng);
        traffic.reads += 1;
    }
}

/// The adapter through which the policy runner reads a simulated process.
struct SimulatedHost<'a> {
    process: &'a Process,
    now: Instant,
}

impl SimulatedHost<'_> {
    fn leads(&self, group: GroupId) -> bool {
        self.process.node.leadership(group).is_some_and(|(leader, _)| leader == Some(self.id()))
    }

    fn requests(&self, group: GroupId) -> Option<&(Sampler, Traffic)> {
        self.process.policies.as_ref()?.requests.get(&group)
    }

    /// Returns the traffic of each replica. A request counts as a read at the host that receives it, and an applied
    /// slot counts as a write at every replica.
    fn counters(&self) -> impl Iterator<Item = ReplicaCounters> {
        self.process.applier.applied_slots().into_iter().filter_map(|(group, applied)| {
            let voters = self.process.applier.state(group)?.configuration.voters().count();
            let member_reads = self.process.node.member_reads(group);
            let total =
                Traffic { writes: applied.0, member_reads, ..self.requests(group).map(|it| it.1).unwrap_or_default() };
            Some(ReplicaCounters { group, leads: self.leads(group), voters, total })
        })
    }
}

impl Host for SimulatedHost<'_> {
    fn id(&self) -> NodeId {
        self.process.node.id()
    }

    fn led(&self) -> Vec<GroupId> {
        self.process.node.groups().filter(|group| self.leads(*group)).collect()
    }

    fn group(&self, group: GroupId) -> Option<LedGroup> {
        let Process { node, applier, .. } = self.process;
        let state = applier.state(group).filter(|_| self.leads(group) && !applier.is_quarantined(group))?;
        Some(LedGroup {
            descriptor: state.descriptor(Some(node.id()), node.leadership(group)?.1),
            links: state.links.clone(),
            keys: state.estimated_keys(),
            bytes: state.estimated_bytes(),
            session_permille: applier.machine(group)?.transactions().sessions().fill_permille(),
            idempotency_records: non_negative(applier.machine(group)?.idempotency_records()),
            replication: node.replication(group),
            lagging: node.lagging(group),
            busy: node.busy(group),
            neighbour_loads: node.neighbour_loads(group, self.now),
        })
    }

    fn owner(&self, position: &Position) -> Option<GroupId> {
        let states = self.process.node.groups().filter_map(|group| self.process.applier.state(group));
        let owners = states.filter(|state| state.range.contains(position));
        owners.max_by_key(|state| state.range_version).map(|state| state.group)
    }

    fn sample(&self, group: GroupId) -> Sampler {
        self.requests(group).map(|(sampler, _)| sampler.clone()).unwrap_or_default()
    }

    fn member_sets(&self) -> Vec<Vec<NodeId>> {
        self.process.gossip.as_ref().map(scatter_gossip::Gossip::member_sets).unwrap_or_default()
    }
}

impl World {
    /// Returns the load and resource usage that a host gossips.
    pub(crate) fn load_of(&self, host: usize) -> (Load, Usage) {
        let target = &self.hosts[host];
        let clock = target.clock.instant(self.now);
        let (Some(process), Some(rules)) = (&target.process, &self.plan.policies) else { return Default::default() };
        let Some(Policies { runner: Some(runner), started, .. }) = &process.policies else { return Default::default() };
        let statuses = process.node.status(target.clock.now(self.now));
        let groups = || statuses.iter().map(|status| status.replica.group);
        let (free_disk_bytes, disk_space_permille) = self.disk_usage(host);
        let load = Load {
            replicas: statuses.len() as u32,
            incoming: process.node.incoming() as u32,
            leaders: statuses.iter().filter(|status| status.role == "leader").count() as u32,
            bytes: groups().filter_map(|group| Some(process.applier.state(group)?.estimated_bytes())).sum(),
            operations_per_second: groups().map(|group| runner.meter.answered(group)).sum(),
            free_disk_bytes,
            uptime_seconds: clock.since(*started).as_secs(),
        };
        // Hosts differ in size. The smallest is saturated by about half of the workload.
        let cores = 1 + host as u64 % 3 / 2;
        let load_permille =
            (runner.meter.work() * 1000 / (rules.capacity * WORK_PER_OPERATION * cores)).min(1000) as u32;
        let measured =
            Usage { load_permille, disk_space_permille, cpu_millicores: cores as u32 * 1000, ..Usage::default() };
        (load, runner.usage(clock, measured))
    }

    /// Polls a host's policy runner and executes its commands.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub(crate) fn poll_policies(&mut self, host: usize) -> CheckResult {
        let Some(mut rules) = self.plan.policies.clone() else { return Ok(()) };
        rules.settings.switches.split &= !rules.is_added || self.groups().len() < self.plan.max_groups;
        let epoch = self.hosts[host].epoch;
        let next = self.now + rules.period / 2 + self.random.below(rules.period);
        self.at(next, Event::Policies(host, epoch));
        self.with_runner(host, &rules, |runner, process, now| {
            runner.meter.update(now, SimulatedHost { process, now }.counters());
            for group in process.node.groups().collect::<Vec<_>>() {
                if let Some(state) = process.applier.state(group) {
                    process.node.note_load(group, runner.load(group, state.estimated_keys(), state.estimated_bytes()));
                }
            }
        });
        self.report_spare_bytes(host);
        self.update_gossip(host);
        if self.policies_stopped || self.is_stopping(host) {
            return Ok(());
        }
        let hints = self.hints_at(host);
        let polled = self.with_runner(host, &rules, |runner, process, now| {
            runner.absences.observe(now, process.node.members(), &hints);
            let others = hints.iter().map(|hint| hint.node).filter(|_| rules.round_trips);
            let round_trips = round_trips(process.node.id(), others);
            (runner.poll(now, &SimulatedHost { process, now }, hints, &round_trips), runner.take_interruptions())
        });
        let (decisions, interruptions) = polled.unwrap_or_default();
        for group in interruptions {
            self.input(host, Input::InterruptChange { group })?;
        }
        for Decision { group, proposal, command } in decisions {
            let text = || format!("host {host}: policy for {group}: {:?}: {}", proposal.action, proposal.reason);
            self.note([29, host as u64, group.0], text);
            if let Some(command) = command {
                self.check_placement(host, group, &proposal)?;
                self.check_demotion_policy(host, group, &proposal)?;
                self.submit_command(host, group, command)?;
            }
        }
        Ok(())
    }

    /// Calls `call` with a host's runner, process and clock reading. Returns `None` if the host is down.
    fn with_runner<T>(
        &mut self,
        host: usize,
        rules: &PolicyPlan,
        call: impl FnOnce(&mut Runner, &mut Process, Instant) -> T,
    ) -> Option<T> {
        let now = self.hosts[host].clock.instant(self.now);
        let target = &mut self.hosts[host];
        let process = target.process.as_mut()?;
        let policies = process.policies.as_mut()?;
        let start = || {
            let mut runner =
                Runner::new(Settings::default(), Duration::from_nanos(rules.period / 2), policies.rng.next());
            runner.absences = Absences::restore(&target.disk.absences);
            runner
        };
        let mut runner = policies.runner.take().unwrap_or_else(start);
        runner.settings = rules.settings_of(host);
        let result = call(&mut runner, process, now);
        target.disk.absences = runner.absences.records(&runner.settings);
        process.policies.as_mut()?.runner = Some(runner);
        Some(result)
    }

    /// Submits a policy's command through the same inputs as an admin operation.
    fn submit_command(&mut self, host: usize, group: GroupId, command: Command) -> CheckResult {
        let (operation, range_version) = match command {
            Command::ChangeMembers { add, remove, version, is_repair } => {
                // A repair keeps any of the leaving voters that return.
                self.record_change(group, &add, &remove, is_repair);
                let Some(request) = self.register_request(host, PendingRequest::Policy { group, change: true }) else {
                    return Ok(());
                };
                let version = Some(version);
                return self.input(host, Input::ChangeMembers { request, group, add, remove, version, is_repair });
            }
            Command::Demote { nodes, version } => {
                // The witnesses of a range transfer keep their votes.
                self.record_change(group, &[], &nodes, true);
                let Some(request) = self.register_request(host, PendingRequest::Policy { group, change: true }) else {
                    return Ok(());
                };
                return self.input(host, Input::Demote { request, group, nodes, version: Some(version) });
            }
            Command::TransferLeader { to } => {
                let Some(request) = self.register_request(host, PendingRequest::Policy { group, change: false }) else {
                    return Ok(());
                };
                return self.input(host, Input::TransferLeader { request, group, to });
            }
            Command::Merge => (AdminOperation::Transfer { from: Side::Successor, boundary: None }, None),
            Command::Cut { boundary, from, range_version } => {
                let Some(at) = self.position_of(host, boundary) else {
                    self.policy_ended(host, group, Outcome::Failed);
                    return Ok(());
                };
                (Command::cut(from, at), Some(range_version))
            }
        };
        let Some(request) = self.register_request(host, PendingRequest::Policy { group, change: false }) else {
            return Ok(());
        };
        self.input(host, Input::Reshape { request, group, operation, range_version, source: None })
    }

    /// Tells the fault model which voters a change can result in. With `may_keep`, any of `remove` may stay.
    fn record_change(&mut self, group: GroupId, add: &[(NodeId, String)], remove: &[NodeId], may_keep: bool) {
        let Some(configuration) = self.observer.configuration(group) else { return };
        let (leaving, mut set): (Vec<_>, Vec<_>) =
            voters(configuration).into_iter().partition(|node| remove.contains(node));
        set.extend(add.iter().map(|(node, _)| *node));
        let mut sets = vec![set];
        for node in leaving.into_iter().filter(|_| may_keep) {
            sets.extend(sets.clone().into_iter().map(|set| [set, vec![node]].concat()));
        }
        for set in sets {
            self.record_requested_voters(group, set);
        }
    }

    fn position_of(&self, host: usize, boundary: Boundary) -> Option<Position> {
        let target = &self.hosts[host];
        let applier = &target.process.as_ref()?.applier;
        match boundary {
            Boundary::At(at) => Some(at),
            Boundary::Middle(group) => find_split_point(
                &target.disk.store.view(),
                applier.tablets(group)?,
                &applier.state(group)?.range,
                MAX_KEYS,
            )
            .ok()?,
        }
    }

    /// Reports the result of a policy's command to the runner.
    pub(crate) fn policy_answered(&mut self, host: usize, group: GroupId, change: bool, reply: &Reply) {
        let outcome = match reply {
            Reply::Done | Reply::GroupCreated { .. } => Outcome::Done,
            // The membership change was rejected, so the policy runner can retry it with a different node.
            Reply::Refused(_) if change => Outcome::Rejected,
            Reply::Refused(_) | Reply::Lost | Reply::ReadNow { .. } => Outcome::Failed,
        };
        self.note([30, host as u64, group.0], || format!("host {host}: policy result for {group}: {reply:?}"));
        self.policy_ended(host, group, outcome);
    }

    fn policy_ended(&mut self, host: usize, group: GroupId, outcome: Outcome) {
        if let Some(rules) = self.plan.policies.clone() {
            self.with_runner(host, &rules, |runner, _, now| runner.ended(now, group, outcome));
        }
    }

    /// Disables all policies except those that keep groups at their target size and spread.
    pub(crate) fn restrict_policies_to_repair(&mut self) {
        if let Some(rules) = &mut self.plan.policies {
            rules.settings.switches = Switches { resilience: true, zones: rules.topology.is_some(), ..Switches::OFF };
        }
    }

    /// Lets the policies start no further operation.
    pub(crate) fn stop_policies(&mut self) {
        self.policies_stopped = true;
        if self.plan.policies.take_if(|rules| rules.is_added).is_some() {
            for process in self.hosts.iter_mut().filter_map(|host| host.process.as_mut()) {
                (process.gossip, process.policies) = (None, None);
                process.node.note_spare_bytes(None);
            }
        }
    }

    /// I36: returns true if every group has its target number of voters, all running. The target is capped at the
    /// number of hosts.
    #[must_use]
    pub fn is_at_size(&self) -> bool {
        let Some(rules) = &self.plan.policies else { return true };
        let target = rules.settings.target_size.min(self.hosts.len());
        let is_running = |node: NodeId| {
            self.directory
                .get(&node)
                .is_some_and(|host| self.hosts[*host].process.as_ref().is_some_and(|process| process.node.id() == node))
        };
        self.groups().iter().filter_map(|group| self.observer.configuration(*group)).all(|configuration| {
            configuration.members.len() == target
                && configuration.voters().count() == target
                && configuration.members.iter().all(|member| is_running(member.node))
        })
    }
}

/// Returns simulated round-trip times from one node to its peers. The values are arbitrary but constant.
fn round_trips(own: NodeId, others: impl Iterator<Item = NodeId>) -> RoundTrips {
    let mut known = RoundTrips::default();
    for other in others {
        known.set_between(own, other, Duration::from_micros((own.0 ^ other.0) % 30_000));
    }
    known
}
