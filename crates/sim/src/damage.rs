//! Damaged blocks as a fault, and the invariants of their repair.
//!
//! - I121: a repair discards nothing. A quarantined member keeps its replica and its state machine, whose applied slot
//!   never falls while the process runs.
//! - I122: once the faults have ended, every damaged replica is rebuilt, also in an idle group.

mod last_copy;

pub use last_copy::Detections;

use crate::history::Time;
use crate::host::Work;
use crate::invariants::{CheckResult, require, voters};
use crate::plan::{MILLISECOND, Profile, SECOND};
use crate::random::Random;
use crate::world::{Event, World};
use scatter_core::group::StoreSpan;
use scatter_core::input::Input;
use scatter_core::store::{Read, Store, Visit};
use scatter_core::types::{GroupId, NodeId, ReplicaName, Slot};
use std::collections::BTreeMap;

/// The salt of this module's random stream.
const SALT: u64 = 0xbadb_10c5;
/// The time after the last fault within which all replicas must be rebuilt.
const REPAIR_BOUND: Time = 90 * SECOND;
/// An applier that stays busy for this long after damage hears of it through its queue, as in a node.
const MAX_REPORT_DELAY: Time = 2 * SECOND;

/// The state of the fault and of its invariants.
pub struct Damage {
    random: Random,
    /// The quarantined replicas at the last tick, each with its host's epoch and its applied slot.
    quarantined: BTreeMap<(usize, ReplicaName), (u64, Slot)>,
    /// The time of each host's oldest damage of which its applier has not heard.
    unreported: BTreeMap<usize, Time>,
    /// The number of quarantines that a snapshot has ended.
    pub rebuilds: usize,
    /// True from the first damaged block until all replicas are rebuilt after the faults.
    pub(crate) is_active: bool,
    /// The shape of each group when a block was last damaged.
    shapes: BTreeMap<GroupId, last_copy::Shape>,
    /// The slot through which each damaged replica had truncated its log when it detected the damage, or had to
    /// truncate it after a later crash.
    excused_truncations: BTreeMap<(NodeId, GroupId), Slot>,
    /// True if the run has ended with a loss that the nodes could not prevent.
    pub(crate) has_excused_loss: bool,
}

impl Damage {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            random: Random::new(seed ^ SALT),
            quarantined: BTreeMap::new(),
            unreported: BTreeMap::new(),
            rebuilds: 0,
            is_active: false,
            shapes: BTreeMap::new(),
            excused_truncations: BTreeMap::new(),
            has_excused_loss: false,
        }
    }
}

impl World {
    /// Damages blocks during the fault phase. An applier hears of the damage only later, so readers can meet it first.
    pub(crate) fn tick_damage(&mut self) -> CheckResult {
        if !self.plan.has_damage {
            return Ok(());
        }
        let pause = self.damage.random.spread(20 * MILLISECOND, 200 * MILLISECOND);
        self.at(self.now + pause, Event::Damage);
        // Range transfers wait for rebuilds, so frequent damage would suppress them in the other profiles.
        let chance = if self.plan.profile == Profile::Damage { 150 } else { 60 };
        if self.now < self.plan.duration && !self.nemesis.is_paused && self.damage.random.permille(chance) {
            self.damage_block();
        }
        for host in 0..self.hosts.len() {
            let is_between_tasks = self.hosts[host].process.as_ref().is_some_and(|process| process.work.is_empty());
            if is_between_tasks && self.damage.random.permille(500) {
                self.review_quarantines(host)?;
            } else if self.damage.unreported.get(&host).is_some_and(|since| self.now >= since + MAX_REPORT_DELAY) {
                self.damage.unreported.remove(&host);
                self.queue_work(host, Work::Damaged);
            }
        }
        self.check_nothing_is_discarded()?;
        if self.damage.is_active { self.end_after_excused_loss() } else { Ok(()) }
    }

    /// Tells a host's applier about the lost spans of its store.
    pub(crate) fn review_quarantines(&mut self, host: usize) -> CheckResult {
        self.damage.unreported.remove(&host);
        let target = &mut self.hosts[host];
        let Some(process) = target.process.as_mut().filter(|_| target.disk.is_damaged()) else { return Ok(()) };
        let inputs = process.applier.review_quarantines().inputs;
        self.publish_quarantines(host, &inputs)?;
        inputs.into_iter().try_for_each(|input| self.input(host, input))
    }

    /// Stops or resumes serving the replicas whose quarantines have changed, as a node does.
    pub(crate) fn publish_quarantines(&mut self, host: usize, inputs: &[Input]) -> CheckResult {
        // A failed check withdraws views, but causes no input if the replica is already quarantined for its damage.
        self.hosts[host].process.iter_mut().for_each(|process| process.forget_diverged_views());
        for input in inputs {
            let target = &mut self.hosts[host];
            if let (Input::Quarantined { replica, is_quarantined }, Some(process)) = (input, &mut target.process) {
                process.publish();
                if *is_quarantined {
                    process.services.on_deposed(&mut process.applier, replica.group, target.clock.instant(self.now));
                    self.flush_txn_service(host)?;
                }
            }
        }
        Ok(())
    }

    /// Damages the idle groups of the `damage` profile, and checks I122 again.
    pub(crate) fn check_idle_rebuilds(&mut self) -> CheckResult {
        if self.plan.profile == Profile::Damage {
            self.run_until(self.now + SECOND)?;
            (0..self.hosts.len()).for_each(|_| self.damage_block());
        }
        self.check_rebuilds()
    }

    /// Checks I122.
    pub(crate) fn check_rebuilds(&mut self) -> CheckResult {
        let end = self.now + REPAIR_BOUND;
        while self.damage.is_active {
            self.run_until(self.now + SECOND)?;
            let waits = |(host, group): &(usize, GroupId)| self.is_unsound(*host, *group);
            let waiting = self.members().into_iter().find(waits);
            self.damage.is_active = waiting.is_some();
            require(122, waiting.is_none() || self.now < end, || {
                format!("{waiting:x?} is not repaired\n{}", crate::run::describe(self))
            })?;
        }
        Ok(())
    }

    /// Destroys a few adjacent records of a random host, unless that could destroy a group's last good copy.
    fn damage_block(&mut self) {
        let host = self.damage.random.index(self.hosts.len());
        if !self.has_last_good_copy(host) {
            self.damage_records(host);
        }
    }

    /// Destroys a few adjacent records of a host.
    pub(crate) fn damage_records(&mut self, host: usize) {
        let (store, mut keys) = (self.hosts[host].disk.store.clone(), Vec::new());
        // The scan begins after the host's earlier damage, or ends at it.
        let start = store.lost_spans().into_iter().map(|(_, end)| end).max().unwrap_or_else(|| b"T".to_vec());
        let _ = store.scan(&start, b"U", &mut |key, _| {
            keys.push(key.to_vec());
            Visit::Continue
        });
        if keys.is_empty() {
            return;
        }
        let first = self.damage.random.index(keys.len());
        let last = (first + self.damage.random.index(3)).min(keys.len() - 1);
        let span: StoreSpan = (keys[first].clone(), [&keys[last][..], &[0]].concat());
        self.note([60, host as u64, first as u64], || format!("host {host} loses the keys {span:?}"));
        store.lose(span);
        self.damage.unreported.entry(host).or_insert(self.now);
        self.damage.is_active = true;
        self.damage.shapes = self.groups().into_iter().map(|group| (group, self.shape(group))).collect();
    }

    /// Returns true if a group may have no good copy on another host.
    pub(crate) fn has_last_good_copy(&self, host: usize) -> bool {
        !self.groups().into_iter().all(|group| self.has_good_copy_without(group, host))
    }

    /// Returns true if the group has a voter besides `host` that has a current copy and no damaged replica. All other
    /// voters may be damaged.
    fn has_good_copy_without(&self, group: GroupId, host: usize) -> bool {
        let Some(newest) = self.observer.newest(group) else { return false };
        let voters = self.observer.configuration(group).map(voters).unwrap_or_default();
        let hosts = voters
            .into_iter()
            .filter(|node| !self.observer.has_lost_disk(*node))
            .filter_map(|node| self.directory.get(&node).copied());
        let is_sound = |other: &usize| *other != host && self.groups().iter().all(|it| !self.is_unsound(*other, *it));
        let is_current = |other: &usize| {
            let state = self.hosts[*other].process.as_ref().and_then(|process| process.applier.state(group));
            state.is_some_and(|state| state.applied >= newest.applied)
        };
        hosts.filter(is_sound).any(|other| is_current(&other))
    }

    /// Returns true if the host's replica is damaged or quarantined, or if the host is down and has had damage.
    fn is_unsound(&self, host: usize, group: GroupId) -> bool {
        let is_damaged = self.hosts[host].disk.is_damaged();
        let Some(process) = self.hosts[host].process.as_ref().filter(|_| is_damaged) else { return is_damaged };
        let is_unreadable = |machine: &scatter_core::group::StateMachine<_>| {
            let mut reader = machine.state_reader();
            let mut reads =
                std::iter::from_fn(|| reader.report().is_none().then(|| reader.read(usize::MAX, &mut |_, _, _| {})));
            reads.any(|read| read.is_err())
        };
        process.applier.is_quarantined(group)
            || process.applier.is_damaged(group)
            || process.applier.machine(group).is_some_and(is_unreadable)
    }

    fn check_nothing_is_discarded(&mut self) -> CheckResult {
        for ((host, name), (epoch, slot)) in std::mem::take(&mut self.damage.quarantined) {
            let Some(process) = self.hosts[host].process.as_ref().filter(|_| self.hosts[host].epoch == epoch) else {
                continue;
            };
            let is_member = self.groups().contains(&name.group)
                && self.observer.configuration(name.group).is_some_and(|configuration| configuration.has(name));
            let applied = process.applier.state(name.group).map(|state| state.applied);
            let is_kept = applied >= Some(slot) && process.node.groups().any(|group| group == name.group);
            require(121, is_kept || !is_member, || format!("host {host} has discarded {name:?} after slot {slot}"))?;
            self.damage.rebuilds += usize::from(is_member && !process.applier.is_quarantined(name.group));
        }
        for (index, host) in self.hosts.iter().enumerate() {
            let Some(process) = &host.process else { continue };
            for group in process.node.groups().filter(|group| process.applier.is_quarantined(*group)) {
                let Some(machine) = process.applier.machine(group) else { continue };
                self.damage.quarantined.insert((index, machine.name()), (host.epoch, machine.state().applied));
            }
        }
        Ok(())
    }
}
