//! The lifecycle of a host's process: start, crash and disk wipe.

use crate::host::Process;
use crate::invariants::snapshot_queue::SnapshotRequests;
use crate::invariants::{CheckResult, require};
use crate::plan::SECOND;
use crate::policies::Policies;
use crate::txn::TxnService;
use crate::world::{Event, World};
use scatter_core::applier::Applier;
use scatter_core::entry::DiskSpace;
use scatter_core::node::{Boot, Node, RecoverError};
use scatter_core::readiness::CatchUpTracker;
use scatter_core::serving::Services;
use scatter_core::types::{GroupId, NodeId, Slot};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

impl World {
    /// Starts a host's process from the contents of its disk.
    ///
    /// # Errors
    /// Recovery fails, or the recovered state violates an invariant.
    pub fn start(&mut self, host: usize) -> CheckResult {
        if self.hosts[host].process.is_some() || self.is_powered_off(host) {
            return Ok(());
        }
        self.hosts[host].begin_replay();
        let (fresh_id, nonce, seed) = (NodeId(self.random.next()), self.random.next(), self.random.next());
        let reading = self.random.below(1 << 52);
        let rate = self.draw_rate();
        let now = self.now;
        let wall = self.hosts[host].clock.wall_offset_micros();
        // The boot clock has an arbitrary reading after a reboot.
        self.hosts[host].clock = crate::clock::Clock::new(now, reading, rate, wall);
        let rules = self.plan.policies.is_some().then(|| self.random.next());
        let boot = Boot { fresh_id, nonce, seed, origin: self.origin(host) };
        let store = self.hosts[host].disk.store.clone();
        let timeout = self.plan.config.snapshot_timeout;
        let replicas = self.hosts[host].disk.log.replicas.keys().copied().collect();
        let mut applier = match Applier::open(store, self.limits.clone(), &replicas, nonce >> 16, timeout) {
            Ok(applier) => applier,
            Err(error) => return require(21, false, || format!("host {host}: {error}")),
        };
        let reports = applier.reports();
        let flushed: BTreeMap<GroupId, Slot> = applier.applied_slots().into_iter().collect();
        if let Some(record) = &self.hosts[host].disk.log.node {
            self.observer.on_start(host, record.node);
        }
        for machine in flushed.keys().filter_map(|group| applier.machine(*group)) {
            self.observer.check_machine(host, machine.state(), machine.fingerprint(), now)?;
        }
        self.observer.check_ring_coverage()?;
        let mut recovered = self.hosts[host].disk.log.recovered();
        recovered.leave_out_applied(&reports);
        let mut budget = self.plan.config.log_memory_bytes;
        for replica in recovered.replicas.iter_mut().filter(|_| self.plan.has_damage) {
            if let Some(applied) = flushed.get(&replica.replica.group) {
                let entries = std::mem::take(&mut replica.entries);
                replica.load_entries(entries, *applied, &mut budget);
            }
        }
        applier.prepare_replay(&recovered.replicas);
        let clocks = self.hosts[host].clock.now(now);
        let (mut node, effects) = match Node::recover(self.config(host), boot, recovered, reports, clocks) {
            Ok(started) => started,
            Err(RecoverError::GivenUp(_)) => {
                self.wipe(host);
                return self.start(host);
            }
            Err(RecoverError::TooNew { group, level, .. }) => return self.fail_too_old(host, group, level),
            Err(error) => return require(21, false, || format!("host {host} does not start: {error}")),
        };
        node.load_lineage(self.hosts[host].disk.lineage.clone(), self.hosts[host].disk.log.position);
        node.seek_far_links(self.plan.far_links);
        self.check_recovered(host, &flushed, &effects)?;
        self.note_stores_ahead(host, node.id(), &flushed);
        let stalled_on_start_until = self.stalled_on_start_until(host);
        let target = &mut self.hosts[host];
        let known = target.disk.log.replicas.iter();
        target.live = known.map(|(group, replica)| (*group, replica.hard.decided)).collect();
        target.epoch += 1;
        target.paused_until = 0;
        let epoch = target.epoch;
        let policies = rules.map(|seed| Policies::new(seed, clocks.instant));
        let (id, boot) = (node.id(), node.record().boot);
        self.observer.on_start(host, id);
        target.process = Some(Process {
            catching_up: CatchUpTracker::new(node.groups()),
            services: Services::new(&mut applier, self.plan.watch_limits(), clocks.instant),
            txn: TxnService::default(),
            detections: Default::default(),
            measurements: Default::default(),
            admission: Default::default(),
            node,
            applier,
            served: BTreeMap::new(),
            freshness: BTreeMap::new(),
            read_gates: BTreeMap::new(),
            attached: BTreeSet::new(),
            inbox: VecDeque::new(),
            loop_scheduled: false,
            loop_stalled_until: 0,
            work: VecDeque::new(),
            work_scheduled: false,
            work_stalled_until: stalled_on_start_until,
            disk_space: DiskSpace::Enough,
            timer: None,
            idle_ticks: 0,
            requests: BTreeMap::new(),
            next_request: 1,
            readers: BTreeMap::new(),
            scans: Default::default(),
            next_reader: 1,
            snapshot_requests: SnapshotRequests::default(),
            proposed: BTreeMap::new(),
            ledger_versions: BTreeMap::new(),
            connections: BTreeMap::new(),
            address_book: BTreeMap::new(),
            gossip: None,
            gossip_timer: None,
            policies,
        });
        target.flushed = flushed;
        self.directory.insert(id, host);
        self.report_round_trips(host);
        self.nemesis.started(id, boot, nonce);
        self.note([2, host as u64, id.0], || format!("host {host} starts as node {id}, boot {boot}"));
        let flush_at = now + self.random.below(self.plan.speed.flush_interval);
        self.at(flush_at, Event::FlushBegin(host, epoch));
        let first = now + self.random.below(SECOND);
        self.at(first, Event::Neighbours(host, epoch));
        if rules.is_some() {
            self.at(now, Event::Gossip(host, epoch));
            let first = now + self.random.below(SECOND);
            self.at(first, Event::Policies(host, epoch));
        }
        let disk_space = self.hosts[host].disk_space;
        self.execute(host, effects)?;
        self.review_quarantines(host)?;
        self.start_txn_service(host)?;
        if disk_space < DiskSpace::Enough { self.report_disk_space(host, disk_space) } else { Ok(()) }
    }

    /// Crashes a host's process. A random prefix of the writes in progress survives.
    pub fn crash(&mut self, host: usize) {
        let unflushed = self.hosts[host].disk.store.unflushed();
        let kept_writes = if self.is_flush_suppressed(host) { 0 } else { self.random.index(unflushed + 1) };
        let kept_batches = self.random.index(self.hosts[host].disk.syncing.len() + 1);
        let target = &mut self.hosts[host];
        target.note_reached();
        if target.process.take().is_none() {
            return;
        }
        self.observer.on_crash(host);
        target.epoch += 1;
        target.paused_until = 0;
        target.disk_hangs_until = 0;
        let survived = target.disk.crash(kept_batches, kept_writes);
        for (_, writes) in &survived {
            self.observer.on_durable(&self.hosts[host].disk.log, writes);
        }
        self.note([3, host as u64, survived.len() as u64], || {
            format!("host {host} crashes; {kept_batches} batches and {kept_writes} of {unflushed} store writes survive")
        });
    }

    /// Replaces a host's disk with an empty one. The host restarts as a new node.
    pub fn wipe(&mut self, host: usize) {
        self.crash(host);
        if let Some(node) = self.hosts[host].node_id() {
            self.observer.mark_disk_lost(node);
            self.nemesis.replaced.push((host, node));
        }
        self.hosts[host].disk = crate::disk::Disk::default();
        // The replacement host may run a different release.
        self.hosts[host].config.feature_level = self.any_release();
        self.hosts[host].flushed.clear();
        self.hosts[host].copy = None;
        self.note([4, host as u64, 0], || format!("host {host} is wiped"));
    }
}
