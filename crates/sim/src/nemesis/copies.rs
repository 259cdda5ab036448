//! The faults of the `copies` profile: a disk restored from a snapshot, a copy of the whole cluster, and a second
//! cluster.
//!
//! The copy of a cluster is a second world that has run the same seed up to the same moment. Its disks are therefore
//! exact copies, and its nodes run the shipped code. Only handshakes cross between the two worlds: a connection would
//! already be a violation.

use super::Action;
use super::faults::MAX_FAULT_TIME;
use crate::disk::Disk;
use crate::history::Time;
use crate::invariants::{CheckResult, InvariantViolation, require};
use crate::plan::{MILLISECOND, SECOND};
use crate::random::Random;
use crate::world::{Event, World};
use scatter_core::BootstrapConfig;
use scatter_core::effects::Effects;
use scatter_core::lineage::Standing;
use std::collections::BTreeSet;
use std::time::Duration;

const SALT: u64 = 0xc091_e5d1;

/// The time that a new cluster needs to elect its leaders and store its evidence.
const WARM_UP: Time = 4 * SECOND;

/// The interval at which the faults check their invariants, and at which handshakes cross between two worlds.
const STEP: Time = 5 * MILLISECOND;

/// The interval at which a node dials the seeds at whose addresses it knows no live node, as in the node.
const SEED_DIAL_INTERVAL: Time = 400 * MILLISECOND;

/// The time for which a founder listens, as in the node.
const LISTEN_TIME: Duration = Duration::from_secs(2);

impl World {
    /// Injects one of the profile's faults. `begin` starts a new world in the way that this one was started.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub(crate) fn run_copies(&mut self, begin: fn(&mut Self) -> CheckResult) -> CheckResult {
        let mut random = Random::new(self.plan.seed ^ SALT);
        self.warm_up()?;
        match random.below(5) {
            0 | 1 => self.restore_snapshot(&mut random),
            2 => self.found_second_cluster(&mut random),
            _ => {
                let mut copy = Self::new(self.plan.clone(), false);
                begin(&mut copy)?;
                copy.warm_up()?;
                self.run_beside_copy(&mut copy, &mut random)
            }
        }?;
        self.nemesis.is_paused = false;
        if !self.plan.faults.is_empty() {
            self.plan.duration = self.now + WARM_UP;
        }
        Ok(())
    }

    /// Gives the nodes a history, which includes a crash or a partition if the plan has random faults.
    fn warm_up(&mut self) -> CheckResult {
        if !self.plan.faults.is_empty() {
            self.run_until(SECOND)?;
            self.disturb()?;
            self.run_until(self.now + MAX_FAULT_TIME)?;
        }
        self.run_until(self.now + WARM_UP)
    }

    /// Injects one of the plan's random faults, if it has any.
    fn disturb(&mut self) -> CheckResult {
        let fault = (!self.plan.faults.is_empty()).then(|| *self.nemesis.random.pick(&self.plan.faults));
        fault.map_or(Ok(()), |fault| self.inject(fault))
    }

    /// Crashes or isolates a host other than `spared`, if the plan has random faults.
    fn disturb_bystander(&mut self, spared: [usize; 2]) {
        let bystander = (0..self.hosts.len()).find(|host| !spared.contains(host) && !self.plan.faults.is_empty());
        match bystander {
            Some(host) if self.nemesis.random.permille(500) => self.crash_and_start(host),
            Some(host) => self.at(self.now, Event::Action(Action::Isolate(host, self.now + 2 * SECOND))),
            None => {}
        }
    }

    /// Restores a follower's disk from a snapshot that was taken while it ran.
    fn restore_snapshot(&mut self, random: &mut Random) -> CheckResult {
        let Some(group) = self.groups().first().copied() else { return Ok(()) };
        let (Some(host), Some(witness)) = (self.expendable_follower(group), self.leader_of(group)) else {
            return Ok(());
        };
        let Some(node) = self.hosts[host].node_id() else { return Ok(()) };
        let (snapshot, position) = (self.hosts[host].disk.copy(), self.hosts[host].disk.log.position);
        self.run_until(self.now + 2 * SECOND)?;
        let has_written = self.hosts[host].disk.log.position > position;
        // The witness needs a second to store what it has seen.
        self.run_until(self.now + 2 * SECOND)?;
        if !has_written || !self.leads(witness, group) {
            return Ok(());
        }
        self.nemesis.has_slow_probes = true;
        let is_alone = random.permille(500);
        let absent = Vec::from_iter((0..self.hosts.len()).filter(|other| is_alone && ![host, witness].contains(other)));
        absent.iter().for_each(|other| self.power_off(*other));
        self.power_off(host);
        if random.permille(500) {
            self.crash(witness);
            self.start(witness)?;
        }
        // The witness loses its majority, if it is alone, and finishes any restart.
        self.run_until(self.now + 4 * SECOND)?;
        self.hosts[host].disk = Disk::restore(&snapshot);
        self.observer.mark_disk_lost(node);
        self.nemesis.replaced.push((host, node));
        self.disturb_bystander([host, witness]);
        self.power_on(host)?;
        for _ in 0..3 * SECOND / STEP {
            self.run_until(self.now + STEP)?;
            let Some(process) = self.hosts[host].process.as_ref().filter(|it| it.node.id() == node) else { break };
            require(131, !process.node.is_active(), || format!("host {host} votes with a rolled-back disk"))?;
            require(132, !is_alone || !process.node.record().given_up, || {
                format!("host {host} gives up its data, although its groups have no majority without it")
            })?;
        }
        absent.into_iter().try_for_each(|other| self.power_on(other))
    }

    /// Starts a member on an empty disk, with the settings of a cluster's first node. I18 forbids a second cluster.
    fn found_second_cluster(&mut self, random: &mut Random) -> CheckResult {
        let group = self.groups().first().copied();
        let Some(host) = group.and_then(|group| self.expendable_follower(group)) else { return Ok(()) };
        self.wipe(host);
        self.run_until(self.now + random.below(3 * SECOND))?;
        let address = self.hosts[host].address.clone();
        let (founders, listen_for) = (vec![address.clone()], LISTEN_TIME);
        self.nemesis.origins.insert(host, BootstrapConfig { address, founders, listen_for, ..Default::default() });
        self.start(host)?;
        self.run_until(self.now + 6 * SECOND)?;
        let cluster = self.hosts[host].process.as_ref().and_then(|process| process.node.cluster());
        require(18, cluster.is_none(), || format!("host {host} founds a second cluster"))?;
        // The operator adds the missing seeds.
        self.nemesis.origins.clear();
        self.crash(host);
        self.start(host)
    }

    /// Starts `copy` at new addresses, and restarts the nodes of both worlds.
    fn run_beside_copy(&mut self, copy: &mut Self, random: &mut Random) -> CheckResult {
        let hosts = 0..self.hosts.len();
        let keeps_seeds = random.permille(600);
        copy.relocate(keeps_seeds, random);
        (self.nemesis.has_slow_probes, self.nemesis.strays) = (true, Some(BTreeSet::new()));
        // A copy that has the original's seeds is indistinguishable from its node after a move, if that node alone is
        // stopped.
        let are_all_stopped = random.permille(500);
        let is_stopped = |_: &usize| if keeps_seeds { are_all_stopped } else { random.permille(500) };
        let stopped = Vec::from_iter(hosts.clone().filter(is_stopped));
        stopped.iter().for_each(|host| self.power_off(*host));
        hosts.clone().try_for_each(|host| copy.start(host))?;
        self.run_both(copy, keeps_seeds, 3 * SECOND)?;
        // Gossip connects all pairs of nodes, but not every run has gossip.
        for (host, other) in hosts.clone().flat_map(|host| hosts.clone().map(move |other| (host, other))) {
            copy.on_probe(host, &copy.hosts[other].address.clone())?;
        }
        self.run_both(copy, keeps_seeds, 2 * SECOND)?;
        stopped.into_iter().try_for_each(|host| self.power_on(host))?;
        for _ in 0..6 {
            self.run_both(copy, keeps_seeds, random.below(2 * SECOND))?;
            let (world, host) = (if random.permille(500) { &mut *self } else { &mut *copy }, random.index(hosts.end));
            world.crash(host);
            world.start(host)?;
            if !keeps_seeds {
                world.disturb()?;
            }
        }
        self.run_both(copy, keeps_seeds, 2 * SECOND)?;
        self.nemesis.strays = None;
        if keeps_seeds { Ok(()) } else { crate::run::progress(copy) }
    }

    /// Stops all hosts, and gives them new addresses and seeds.
    fn relocate(&mut self, keeps_seeds: bool, random: &mut Random) {
        let new = Vec::from_iter((0..self.hosts.len()).map(|host| format!("copy-{host}:7000")));
        let old = std::mem::take(&mut self.addresses).into_keys().filter(|_| keeps_seeds);
        let seeds = Vec::from_iter(old.chain(new.clone()));
        for (host, address) in new.into_iter().enumerate() {
            self.crash(host);
            self.addresses.insert(address.clone(), host);
            self.hosts[host].address.clone_from(&address);
            self.hosts[host].home.clone_from(&address);
            self.nemesis.origins.insert(host, BootstrapConfig { address, seeds: seeds.clone(), ..Default::default() });
        }
        (self.nemesis.has_slow_probes, self.nemesis.strays) = (true, Some(BTreeSet::new()));
        self.random = random.fork();
    }

    /// I130: the original's nodes keep their IDs and their votes, and connect to no copy.
    fn run_both(&mut self, copy: &mut Self, may_meet: bool, span: Time) -> CheckResult {
        for step in 0..span / STEP {
            self.run_until(self.now + STEP)?;
            copy.run_until(copy.now + STEP)?;
            if may_meet && step.is_multiple_of(SEED_DIAL_INTERVAL / STEP) {
                for host in Vec::from_iter((0..copy.hosts.len()).filter(|host| copy.is_active(*host))) {
                    self.addresses.keys().for_each(|seed| _ = copy.is_stray(host, seed, None));
                }
            }
            let handshakes = copy.dial_into(self)? + self.dial_into(copy)?;
            require(130, may_meet || handshakes == 0, || "a copy with new seeds dials its original".to_owned())?;
            for (host, node) in self.hosts.iter().enumerate().filter_map(|(at, it)| Some((at, it.process.as_ref()?))) {
                let standing = node.node.standing();
                let is_harmed = matches!(standing, Standing::Held { .. }) || node.node.record().given_up;
                require(130, !is_harmed, || format!("a copy makes host {host} stop: {standing:?}"))?;
            }
        }
        Ok(())
    }

    /// Performs the handshakes that this world's nodes have attempted with `other`, and returns their number.
    fn dial_into(&mut self, other: &mut Self) -> Result<usize, InvariantViolation> {
        let strays = self.nemesis.strays.replace(BTreeSet::new()).unwrap_or_default();
        for (host, address, to) in &strays {
            // A copy that has given up its ID is a new node, which may join the original.
            let hello = self.hello_of(*host, *to).filter(|hello| other.directory.contains_key(&hello.from));
            let (mut ours, mut theirs) = (Effects::default(), Effects::default());
            if let (Some(hello), Some(target)) = (hello, other.addresses.get(address).copied())
                && let Some((verdict, reply)) = other.receive_hello(target, &hello, &mut theirs)
            {
                other.flush_and_execute(target, theirs)?;
                if verdict.is_ok() {
                    // A node uses the address from an accepted probe for its next connection.
                    other.is_stray(target, &hello.address, Some(hello.from));
                }
                let is_connected = self.receive_reply(*host, verdict, reply.as_ref(), &mut ours);
                require(130, !is_connected, || format!("a copy and an original connect: {hello:?}, {reply:?}"))?;
            }
            if let Some(process) = &mut self.hosts[*host].process {
                process.node.on_dial_ended(address);
                self.flush_and_execute(*host, ours)?;
            }
        }
        Ok(strays.len())
    }
}
