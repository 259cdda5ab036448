//! The simulated I/O layer of a node: runs the event loop and executes the core's effects.
//!
//! The driver follows the same contract as the real node. It steps a burst of inputs, flushes the core once, and then
//! executes the effects. It writes batches to the log in order and reports `Synced` once they are durable.

use crate::history::Time;
use crate::host::{PendingRequest, Process, Work};
use crate::invariants::snapshot_queue::SnapshotRequests;
use crate::invariants::{CheckResult, Observer, holds, require};
use crate::plan::{MICROSECOND, MILLISECOND, SECOND};
use crate::policies::Policies;
use crate::scan_clients::ScanReply;
use crate::world::{Event, World};
use scatter_core::applier::{Answered, AppliedEntry, Done, Stage};
use scatter_core::command::Outcome;
use scatter_core::durable::Write;
use scatter_core::effects::{Apply, Effects, LogRead, MachineOrder, Reply};
use scatter_core::entry::{EntryKind, Room};
use scatter_core::group::GroupState;
use scatter_core::input::Input;
use scatter_core::message::{Message, PeerMessage};
use scatter_core::node::{Boot, Node, RecoverError, ReplicaStatus};
use scatter_core::readiness::CatchingUp;
use scatter_core::store::StoreError;
use scatter_core::types::{Ballot, ConfigurationVersion, GroupId, NodeId, RequestId, Slot};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The number of consecutive ticks that may leave a deadline expired before the run fails as a busy loop.
const MAX_IDLE_TICKS: u32 = 200;
/// The delay before a suppressed flush is retried.
const FLUSH_RETRY_DELAY: Time = 50 * MILLISECOND;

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
        let timeout = self.plan.config.snapshot_patience;
        let replicas = self.hosts[host].disk.log.replicas.keys().copied().collect();
        let applier = match Stage::open(store, self.limits.clone(), &replicas, nonce >> 16, timeout) {
            Ok(applier) => applier,
            Err(error) => return require(21, false, || format!("host {host}: {error}")),
        };
        let reports = applier.reports();
        let flushed: BTreeMap<GroupId, Slot> = applier.marks().into_iter().collect();
        if let Some(record) = &self.hosts[host].disk.log.node {
            self.observer.on_start(host, record.node);
        }
        for machine in flushed.keys().filter_map(|group| applier.machine(*group)) {
            self.observer.check_machine(host, machine.state(), machine.fingerprint(), now)?;
        }
        self.observer.check_ring_coverage()?;
        let mut recovered = self.hosts[host].disk.log.recovered();
        recovered.leave_out_applied(&reports);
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
        node.seek_far_links(self.plan.far_links);
        self.check_recovered(host, &flushed, &effects)?;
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
            catching_up: CatchingUp::new(node.groups()),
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
            room: Room::Enough,
            timer: None,
            idle_ticks: 0,
            requests: BTreeMap::new(),
            next_request: 1,
            readers: BTreeMap::new(),
            scans: Default::default(),
            next_reader: 1,
            snapshot_requests: SnapshotRequests::default(),
            proposed: BTreeMap::new(),
            connections: BTreeMap::new(),
            address_book: BTreeMap::new(),
            gossip: None,
            gossip_timer: None,
            policies,
        });
        target.flushed = flushed;
        self.directory.insert(id, host);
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
        let room = self.hosts[host].room;
        self.execute(host, effects)?;
        if room < Room::Enough { self.report_disk_space(host, room) } else { Ok(()) }
    }

    /// Reports a change in free disk space to a host's event loop.
    pub(crate) fn report_disk_space(&mut self, host: usize, room: Room) -> CheckResult {
        self.input(host, Input::Room { room })?;
        self.input(host, Input::Short { short: room < Room::Enough })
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

    /// Queues an input for a host's event loop, which runs immediately or after a short delay.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn input(&mut self, host: usize, input: Input) -> CheckResult {
        if let (Some(counts), Input::Counted { .. }) = (&mut self.nemesis.counts, &input) {
            counts.push((host, input));
            return Ok(());
        }
        let epoch = self.hosts[host].epoch;
        self.note_aligned(&input);
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        process.inbox.push_back(input);
        if process.loop_scheduled {
            return Ok(());
        }
        let stalled = process.loop_stalled_until.max(self.hosts[host].clock.frozen_until(self.now));
        if stalled <= self.now && !self.hosts[host].busy && self.random.permille(700) {
            return self.run_loop(host);
        }
        // Delay the event loop so that inputs accumulate into a burst.
        if let Some(process) = &mut self.hosts[host].process {
            process.loop_scheduled = true;
        }
        let at = (self.now + self.random.below(200 * MICROSECOND)).max(stalled);
        self.at(at, Event::Loop(host, epoch));
        Ok(())
    }

    /// Runs one event loop iteration over all queued inputs.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn run_loop(&mut self, host: usize) -> CheckResult {
        let clocks = self.hosts[host].clock.now(self.now);
        let keeps_text = self.trace.keeps_text();
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        if process.loop_stalled_until > self.now {
            let (at, epoch) = (process.loop_stalled_until, self.hosts[host].epoch);
            self.at(at, Event::Loop(host, epoch));
            return Ok(());
        }
        process.loop_scheduled = false;
        let mut effects = Effects::default();
        let inputs: Vec<Input> = process.inbox.drain(..).collect();
        let heard = inputs.iter().filter_map(|input| if let Input::Room { room } = input { Some(*room) } else { None });
        let before = process.room;
        process.room = heard.last().unwrap_or(before);
        let fills = process.room == Room::Reserve && before > Room::Reserve;
        let lines: Vec<String> =
            if keeps_text { inputs.iter().map(|input| format!("{input:?}")).collect() } else { vec![] };
        let installed = |input: &Input| if let Input::Installed { group, .. } = input { Some(*group) } else { None };
        let installed: Vec<GroupId> = inputs.iter().filter_map(installed).collect();
        let (kinds, count) = inputs
            .iter()
            .fold((0_u64, 0), |(sum, count), input| (sum.wrapping_mul(31).wrapping_add(kind_of(input)), count + 1));
        for input in inputs {
            let pending = prepared(&input);
            let had_not =
                |(group, ballot, _): &_| process.node.leadership(*group).is_some_and(|(_, had)| had < *ballot);
            let pending = pending.filter(had_not);
            let knew = pending.and_then(|(group, ..)| configuration_of(&process.node, group));
            let overtaken = overtaken_by(&process.node, &input);
            process.step(clocks, input, &mut effects);
            if let Some((group, ballot)) = overtaken {
                let leads =
                    status_of(&process.node, group).is_some_and(|it| it.role == "leader" && it.ballot == ballot);
                require(58, !leads, || format!("host {host} still leads group {group} after a newer snapshot"))?;
            }
            if let (Some((group, ballot, version)), Some(knew)) = (pending, knew) {
                let promised = process.node.leadership(group).is_some_and(|(_, promised)| promised == ballot);
                require(29, !promised || knew <= version, || {
                    format!("host {host} knows configuration {knew} but promises to a candidate with {version}")
                })?;
            }
        }
        process.node.flush(clocks, &mut effects);
        self.note([5, (host as u64) << 32 | count, kinds], || {
            format!("host {host} handles {}", lines.join("\n    and "))
        });
        if fills {
            self.check_queued_writes(host, &effects)?;
        }
        self.check_retention(host, &effects.writes, &installed)?;
        self.execute(host, effects)?;
        self.check_replay(host)
    }

    /// Flushes the core and executes effects that arose outside the event loop, such as in a handshake.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn flush_and_execute(&mut self, host: usize, mut effects: Effects) -> CheckResult {
        let clocks = self.hosts[host].clock.now(self.now);
        if let Some(process) = &mut self.hosts[host].process {
            process.node.flush(clocks, &mut effects);
        }
        self.execute(host, effects)
    }

    /// Checks and executes the core's effects.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn execute(&mut self, host: usize, effects: Effects) -> CheckResult {
        // Inputs caused by these effects must wait for the next event loop iteration.
        let busy = std::mem::replace(&mut self.hosts[host].busy, true);
        let checked = self.execute_effects(host, effects);
        self.hosts[host].busy = busy;
        checked
    }

    fn execute_effects(&mut self, host: usize, effects: Effects) -> CheckResult {
        let Effects {
            writes,
            write,
            presses,
            messages,
            replies,
            applies,
            orders,
            log_reads,
            dials,
            seeks,
            give_up,
            too_new,
        } = effects;
        let accepts = |write: &&Write| matches!(write, Write::Accept { .. });
        let accepts: Vec<Write> = writes.iter().filter(accepts).cloned().collect();
        if let Some(id) = write {
            self.check_live(host, &writes)?;
            self.check_disk_space(host, &writes, presses)?;
            self.check_truncations(host, &writes)?;
            self.check_clusters(host, &writes)?;
            let digest = writes.len() as u64;
            self.note([6, id.0, digest], || format!("host {host} writes {id}: {writes:?}"));
            self.watch_proposals(host, &writes);
            self.hosts[host].disk.waiting.push_back((id, writes));
            self.begin_sync(host);
        } else {
            require(4, writes.is_empty(), || format!("host {host} has writes without a write ID"))?;
        }
        self.attach_read_gates(host);
        for outgoing in messages {
            if let PeerMessage::Replica { envelope } = &outgoing.message {
                let flushed = self.hosts[host].flushed.get(&envelope.from.group).copied();
                self.observer.check_message(&self.hosts[host].disk.log, flushed.unwrap_or_default(), envelope)?;
                self.check_floor(host, envelope)?;
                self.check_elected(host, envelope)?;
                self.check_reported_splits(host, envelope)?;
                self.check_ticket(host, envelope)?;
            }
            self.check_read_message(host, &outgoing)?;
            if let PeerMessage::Beaten { lease_nanos, .. } = &outgoing.message {
                Observer::check_lease_grant(&self.hosts[host].disk.log, *lease_nanos)?;
            }
            self.note([7, host as u64, outgoing.to.0], || format!("host {host} sends {:?}", outgoing.message));
            self.send_peer(host, outgoing);
        }
        for apply in applies {
            for (slot, entry) in &apply.entries {
                self.observer.on_decided(host, apply.group, *slot, entry)?;
            }
            self.recheck_acknowledged(apply.group)?;
            self.queue_work(host, Work::Apply(apply));
        }
        self.check_proposals(host, &accepts)?;
        self.check_configuration_slot(host, &accepts)?;
        self.check_advances(host, &accepts)?;
        self.check_commits(&accepts)?;
        for order in orders {
            self.check_created(host, &order)?;
            self.queue_work(host, Work::Command(order));
        }
        for (request, reply) in replies {
            self.note([8, host as u64, request.0], || format!("host {host} answers {request}: {reply:?}"));
            self.on_reply(host, request, reply)?;
        }
        for read in log_reads {
            let replica = self.hosts[host].disk.log.replicas.get(&read.group);
            let marked = replica.map(|replica| replica.hard.decided).unwrap_or_default();
            require(30, read.last <= marked, || {
                format!(
                    "host {host} reads slot {} of group {}, past durable decided slot {marked}",
                    read.last, read.group
                )
            })?;
            let at = self.now + self.sync_time(host) / 2;
            let epoch = self.hosts[host].epoch;
            self.at(at, Event::LogRead(host, epoch, read));
        }
        for address in dials {
            self.dial(host, address);
        }
        if seeks {
            self.dial_random_member(host);
        }
        if let Some((group, level)) = too_new {
            return self.fail_too_old(host, group, level);
        }
        if give_up {
            self.note([9, host as u64, 0], || format!("host {host} has given up its node ID"));
            // The process exits after persisting that it gave up its ID. The host then restarts empty, as a new node.
            let epoch = self.hosts[host].epoch;
            self.at(self.now + SECOND, Event::GaveUp(host, epoch));
        }
        self.check_leases(host)?;
        self.check_freshness(host)?;
        self.arm_timer(host);
        Ok(())
    }

    /// I64: a snapshot is stored only after its replica is durably recorded in the log. A group's initial members are
    /// exempt, because a restart creates them again.
    fn check_created(&self, host: usize, order: &MachineOrder) -> CheckResult {
        let MachineOrder::StoreSnapshot { replica, .. } = order else { return Ok(()) };
        let is_known =
            self.hosts[host].disk.log.replicas.get(&replica.group).is_some_and(|log| log.replica == *replica);
        require(64, is_known || replica.incarnation.0 == 1, || {
            format!("host {host} stores a snapshot for {replica:?}, which is not in its log")
        })
    }

    /// Schedules the next tick, unless a tick is already scheduled for that time or earlier.
    fn arm_timer(&mut self, host: usize) {
        let now = self.now;
        let target = &mut self.hosts[host];
        let Some(process) = &mut target.process else { return };
        let Some(deadline) = process.node.deadline() else { return };
        let at = target.clock.when(deadline, now);
        if process.timer.is_none_or(|timer| at < timer) {
            process.timer = Some(at);
            let epoch = target.epoch;
            self.at(at, Event::Timer(host, epoch));
        }
    }

    /// Handles a timer event: sends a tick to the core if its deadline has passed.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn on_timer(&mut self, host: usize) -> CheckResult {
        let now = self.now;
        let target = &mut self.hosts[host];
        let clock = target.clock.instant(now);
        let Some(process) = &mut target.process else { return Ok(()) };
        if process.timer.is_none_or(|timer| timer > now) {
            return Ok(());
        }
        process.timer = None;
        let due = process.node.deadline().is_some_and(|deadline| deadline <= clock);
        if !due {
            process.idle_ticks = 0;
            self.arm_timer(host);
            return Ok(());
        }
        // Delay the next check. If the tick left the deadline unchanged, virtual time would otherwise never advance.
        process.timer = Some(now + 100 * MICROSECOND);
        let told = process.inbox.iter().any(|input| matches!(input, Input::Tick));
        process.idle_ticks += u32::from(!told);
        if process.idle_ticks > MAX_IDLE_TICKS {
            return Err(self.stuck(format!("host {host} is in a busy loop: ticks do not advance its deadline")));
        }
        let epoch = target.epoch;
        self.at(now + 100 * MICROSECOND, Event::Timer(host, epoch));
        if told { Ok(()) } else { self.input(host, Input::Tick) }
    }

    fn sync_time(&mut self, host: usize) -> Time {
        let speed = self.plan.speed;
        (speed.min_fsync + self.random.below(speed.fsync_jitter + 1)) * self.hosts[host].disk_slowness
    }

    fn begin_sync(&mut self, host: usize) {
        if self.hosts[host].disk.begin_sync() > 0 {
            let at = (self.now + self.sync_time(host)).max(self.hosts[host].disk_hangs_until);
            let epoch = self.hosts[host].epoch;
            self.at(at, Event::SyncEnd(host, epoch));
        }
    }

    /// Completes an fsync, starts the next one, and reports the durable writes to the event loop.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn sync_end(&mut self, host: usize) -> CheckResult {
        let (hangs, epoch) = (self.hosts[host].disk_hangs_until, self.hosts[host].epoch);
        if hangs > self.now {
            self.at(hangs, Event::SyncEnd(host, epoch));
            return Ok(());
        }
        if std::mem::take(&mut self.hosts[host].sync_fails) {
            // The disk's contents are unknown after a failed fsync, so the process exits.
            self.crash(host);
            let at = self.now + self.random.below(2 * SECOND);
            self.at(at, Event::Action(crate::nemesis::Action::Start(host)));
            return Ok(());
        }
        let done = self.hosts[host].disk.end_sync();
        for (_, writes) in &done {
            self.observer.on_durable(&self.hosts[host].disk.log, writes);
            self.observer.on_bindings(writes)?;
            self.watch_synced(host, writes);
        }
        self.begin_sync(host);
        match done.last() {
            Some((write, _)) => self.input(host, Input::Synced { write: *write }),
            None => Ok(()),
        }
    }

    /// Queues work for a host's applier.
    pub fn queue_work(&mut self, host: usize, work: Work) {
        let spread = self.plan.speed.apply_jitter;
        let wait = self.random.below(spread + 1);
        let now = self.now;
        let target = &mut self.hosts[host];
        let Some(process) = &mut target.process else { return };
        match work {
            // Readers may run before the publication, but other applier work may not.
            Work::Publish(..) => process.work.push_front(work),
            _ => process.work.push_back(work),
        }
        if !process.work_scheduled {
            process.work_scheduled = true;
            let at = (now + wait).max(process.work_stalled_until);
            let epoch = target.epoch;
            self.at(at, Event::Work(host, epoch));
        }
    }

    /// Runs the next work item of a host's applier.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn run_applier(&mut self, host: usize) -> CheckResult {
        let spread = self.plan.speed.apply_jitter;
        let wait = self.random.below(spread + 1);
        let now = self.now;
        let epoch = self.hosts[host].epoch;
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        if process.work_stalled_until > now {
            let at = process.work_stalled_until;
            self.at(at, Event::Work(host, epoch));
            return Ok(());
        }
        let work = process.work.pop_front();
        process.work_scheduled = !process.work.is_empty();
        if process.work_scheduled {
            self.at(now + wait, Event::Work(host, epoch));
        }
        let Some(work) = work else { return Ok(()) };
        match work {
            Work::Apply(apply) => self.apply(host, apply),
            Work::Command(order) => self.run_command(host, order),
            Work::Attach(group, gate) => {
                let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
                process.applier.attach(group, gate.clone());
                process.read_gates.insert(group, gate);
                process.publish();
                Ok(())
            }
            Work::Read(reader) => self.read_in_applier(host, reader),
            Work::Wait(work) => self.wait_in_applier(host, work),
            Work::Publish(groups, inputs) => {
                let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
                process.publish();
                groups.iter().for_each(|group| process.applier.published(*group));
                inputs.into_iter().try_for_each(|input| self.input(host, input))
            }
        }
    }

    /// Makes a few of the next store calls fail, if that fault is pending on the host.
    fn arm_store_errors(&mut self, host: usize) {
        if std::mem::take(&mut self.hosts[host].calls_fail) {
            let (good, bad) = (self.random.below(16), 1 + self.random.below(4));
            self.hosts[host].disk.store.fail(good, bad);
        }
    }

    fn apply(&mut self, host: usize, apply: Apply) -> CheckResult {
        if apply.entries.iter().any(|(_, entry)| entry.kind.moves_positions()) {
            self.arm_store_errors(host);
        }
        let store = self.hosts[host].disk.store.clone();
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let done = store.in_applier(|| process.applier.apply(&apply));
        match done {
            Ok(done) => self.on_work_done(host, done),
            Err(error) => self.retry_work(host, Work::Apply(apply), &error),
        }
    }

    fn run_command(&mut self, host: usize, order: MachineOrder) -> CheckResult {
        let group = order.group();
        if matches!(
            order,
            MachineOrder::StoreSnapshot { .. } | MachineOrder::Destroy { .. } | MachineOrder::Create { .. }
        ) {
            self.arm_store_errors(host);
        }
        let clock = self.hosts[host].clock.instant(self.now);
        let store = self.hosts[host].disk.store.clone();
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let done = match store.in_applier(|| process.applier.order(&order, clock)) {
            Ok(done) => done,
            Err(error) => {
                let given_up = match &order {
                    // A real node retries for a while before it abandons the chunk.
                    MachineOrder::StoreSnapshot { replica, snapshot, .. } if self.random.below(4) == 0 => {
                        store.in_applier(|| process.applier.give_up_piece(replica.group, *snapshot))
                    }
                    _ => None,
                };
                match given_up {
                    Some(done) => done,
                    None => return self.retry_work(host, Work::Command(order), &error),
                }
            }
        };
        if let MachineOrder::ReadSnapshot { snapshot, .. } = order
            && process.applier.machine(group).is_some()
        {
            match self.nemesis.stopped {
                true => process.snapshot_requests.on_done(snapshot, &done, self.now)?,
                false => process.snapshot_requests.on_done_under_faults(&done),
            }
        }
        if matches!(order, MachineOrder::Destroy { .. }) && process.applier.machine(group).is_none() {
            self.hosts[host].flushed.remove(&group);
        }
        self.on_work_done(host, done)
    }

    /// Requeues work after a store error. As in a real node, all other work waits until the retry succeeds.
    fn retry_work(&mut self, host: usize, work: Work, error: &StoreError) -> CheckResult {
        require(21, *error == StoreError::NoSpace, || format!("host {host} cannot complete {work:?}: {error}"))?;
        let wait = self.random.spread(10 * MICROSECOND, 50 * MILLISECOND);
        let epoch = self.hosts[host].epoch;
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        process.work.push_front(work);
        if !std::mem::replace(&mut process.work_scheduled, true) {
            self.at(self.now + wait, Event::Work(host, epoch));
        }
        Ok(())
    }

    /// Checks the applier's results, replies to clients, and reports the results to the event loop.
    fn on_work_done(&mut self, host: usize, done: Done) -> CheckResult {
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let mut states = Vec::new();
        for group in done.inputs.iter().filter_map(reported) {
            let Some(machine) = process.applier.machine(group) else { continue };
            states.push((machine.state().clone(), machine.fingerprint()));
        }
        for (state, fingerprint) in &states {
            self.note([10, host as u64, *fingerprint], || {
                let GroupState { group, applied, stamp, forgotten, log_time, keys, bytes, .. } = state;
                let numbers =
                    format!("revision {stamp}, evicted {forgotten}, time {}, {keys} keys, {bytes} bytes", log_time.0);
                format!("host {host} applied {group} through {applied}: {numbers}")
            });
            self.observer.check_machine(host, state, *fingerprint, self.now)?;
        }
        for input in &done.inputs {
            if let Input::Installed { group, report } = input {
                self.hosts[host].flushed.insert(*group, report.applied);
            }
        }
        self.observer.check_ring_coverage()?;
        self.watch_applied(host, &done);
        self.watch_machines(host, &done)?;
        self.notify_waiters(host, &done)?;
        let takes_over =
            |applied: &AppliedEntry| applied.entry.kind == EntryKind::Decide && self.leads(host, applied.group);
        if !self.late_writes.is_empty() && done.results.iter().any(takes_over) {
            self.deliver_late_writes(host);
        }
        for applied in &done.results {
            let AppliedEntry { group, slot, entry, outcomes } = applied;
            if self.observer.on_applied(*group, *slot, entry, outcomes)? {
                self.applied_puts.extend(crate::workload::puts_of(entry, outcomes));
            }
        }
        for Answered { request, group, slot, outcome } in done.outcomes {
            self.on_write_applied(host, group, slot, request, outcome.unwrap_or(Outcome::Unknown))?;
        }
        if done.moved.is_empty() {
            return done.inputs.into_iter().try_for_each(|input| self.input(host, input));
        }
        self.queue_work(host, Work::Publish(done.moved, done.inputs));
        Ok(())
    }

    /// Sends the read gates of new replicas to the applier, ahead of their first entries.
    fn attach_read_gates(&mut self, host: usize) {
        let Some(process) = &mut self.hosts[host].process else { return };
        let groups: BTreeSet<GroupId> = process.node.groups().collect();
        let new: Vec<Work> = groups
            .difference(&process.attached)
            .filter_map(|group| Some(Work::Attach(*group, process.node.read_gate(*group)?)))
            .collect();
        process.attached = groups;
        new.into_iter().for_each(|work| self.queue_work(host, work));
    }

    /// Completes a read of old entries from a host's log.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn log_read(&mut self, host: usize, read: LogRead) -> CheckResult {
        let LogRead { group, to, first, last, bytes } = read;
        let entries = self.hosts[host].disk.log.read(group, first, last, bytes);
        for (slot, entry) in (first.0..).zip(&entries) {
            self.observer.check_log_entry(host, group, Slot(slot), entry)?;
        }
        self.input(host, Input::LogRead { group, to, first, entries })
    }

    /// Starts a flush of a host's data store.
    ///
    /// # Errors
    /// Never fails.
    pub fn flush_begin(&mut self, host: usize) -> CheckResult {
        let epoch = self.hosts[host].epoch;
        let mark = self.hosts[host].disk.store.written();
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        if self.is_flush_suppressed(host) {
            self.at(self.now + FLUSH_RETRY_DELAY, Event::FlushBegin(host, epoch));
            return Ok(());
        }
        let slots = process.applier.marks();
        let took = self.random.spread(MILLISECOND, 300 * MILLISECOND);
        self.at(self.now + took, Event::FlushEnd(host, epoch, mark, slots));
        Ok(())
    }

    /// Completes a flush of a host's data store and schedules the next one.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn flush_end(&mut self, host: usize, mark: u64, slots: Vec<(GroupId, Slot)>) -> CheckResult {
        let epoch = self.hosts[host].epoch;
        if let Err(error) = self.hosts[host].disk.store.flush_through(mark) {
            return require(21, false, || format!("host {host} cannot flush: {error}"));
        }
        let next = self.now + self.plan.speed.flush_interval / 2 + self.random.below(self.plan.speed.flush_interval);
        self.at(next, Event::FlushBegin(host, epoch));
        for (group, slot) in slots {
            let Some(process) = &self.hosts[host].process else { return Ok(()) };
            if process.applier.machine(group).is_some() {
                let flushed = self.hosts[host].flushed.entry(group).or_default();
                *flushed = (*flushed).max(slot);
                self.input(host, Input::Flushed { group, slot })?;
            }
        }
        Ok(())
    }

    /// Checks I9 again for the newest acknowledged slot of a group.
    fn recheck_acknowledged(&mut self, group: GroupId) -> CheckResult {
        self.acknowledged(group, Slot(0))
    }

    /// Records that a write at `slot` was acknowledged to a client.
    ///
    /// # Errors
    /// I9: the write is not durable on a majority of the voters.
    pub fn acknowledged(&mut self, group: GroupId, slot: Slot) -> CheckResult {
        let hosts = &self.hosts;
        let on_disk = |name: scatter_core::types::ReplicaName, slot: Slot| {
            hosts.iter().any(|host| {
                host.disk.log.node.as_ref().is_some_and(|record| record.node == name.node)
                    && holds(&host.disk.log, host.flushed.get(&name.group).copied().unwrap_or_default(), name, slot)
            })
        };
        self.observer.on_acknowledged(group, slot, self.now, &on_disk)
    }

    /// Handles a reply that comes directly from the event loop, without passing through the state machine.
    fn on_reply(&mut self, host: usize, request: RequestId, reply: Reply) -> CheckResult {
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let Some(pending) = process.requests.remove(&request) else { return Ok(()) };
        self.check_read_allowed(host, &pending, &reply)?;
        match pending {
            PendingRequest::Probe { .. } | PendingRequest::ProbedWrite => Ok(()),
            PendingRequest::Write { worker, attempt, .. } => self.reject_write(host, worker, attempt, reply),
            PendingRequest::Read { reader, .. } => self.read_answered(host, reader, reply),
            PendingRequest::Page { page, .. } => {
                self.page_answered(host, page, &reply);
                Ok(())
            }
            PendingRequest::Lock(reply_to) => {
                self.reply_to_scan_client(host, reply_to, ScanReply::Refused);
                Ok(())
            }
            PendingRequest::Admin => {
                self.note([12, host as u64, 0], || format!("host {host}: admin reply {reply:?}"));
                Ok(())
            }
            PendingRequest::TransferLeader { group, to, since } => {
                self.note([12, host as u64, group.0], || {
                    format!("host {host}: make {to} leader of {group}: {reply:?}")
                });
                require(49, reply != Reply::Done || self.observer.has_led(group, to, since), || {
                    format!("the leadership transfer to {to} in group {group} was reported as done too early")
                })
            }
            PendingRequest::Split { group, at } => {
                let is_split = self.observer.newest(group).is_some_and(|state| state.range.end == at);
                require(50, !(is_split && matches!(reply, Reply::Refused(_))), || {
                    format!("host {host} has split group {group} but replies {reply:?}")
                })
            }
            PendingRequest::Outdated => {
                self.note([12, host as u64, 1], || format!("host {host}: reply to outdated request: {reply:?}"));
                require(50, !matches!(reply, Reply::Done | Reply::Born { .. }), || {
                    format!("host {host} executed a request with an outdated range version: {reply:?}")
                })
            }
            PendingRequest::Members { group, since, added, removed } => {
                self.note([12, host as u64, group.0], || format!("host {host}: members of {group}: {reply:?}"));
                if reply == Reply::Done {
                    self.on_members_changed(group, since, &added, &removed);
                }
                Ok(())
            }
            PendingRequest::Policy { group, change } => {
                self.policy_answered(host, group, change, &reply);
                Ok(())
            }
        }
    }
}

/// Returns the group whose state machine `input` reports on.
fn reported(input: &Input) -> Option<GroupId> {
    match input {
        Input::Applied { group, .. } | Input::Installed { group, .. } => Some(*group),
        Input::Born { child, .. } => Some(child.group),
        _ => None,
    }
}

/// Returns a stable number for the kind of `input`, for the trace digest.
fn kind_of(input: &Input) -> u64 {
    match input {
        Input::Tick => 1,
        Input::Message { .. } => 2,
        Input::Synced { .. } => 3,
        Input::Room { .. } => 4,
        Input::Short { .. } => 26,
        Input::Congested { .. } => 27,
        Input::Propose { .. } => 5,
        Input::Read { .. } => 6,
        Input::MemberRead { .. } => 28,
        Input::Applied { .. } => 7,
        Input::Installed { .. } => 8,
        Input::Flushed { .. } => 9,
        Input::Expired { .. } => 10,
        Input::SnapshotRead { .. } => 11,
        Input::SnapshotStored { .. } => 12,
        Input::LogRead { .. } => 13,
        Input::ChangeMembers { .. } => 14,
        Input::HandOver { .. } => 15,
        Input::Answered { .. } => 16,
        Input::RolledBack { .. } => 17,
        Input::Stalled { .. } => 18,
        Input::Born { .. } => 19,
        Input::Merged { .. } => 20,
        Input::Reshape { .. } => 21,
        Input::Counted { .. } => 22,
        Input::Recover { .. } => 23,
        Input::Condemn { .. } => 24,
        Input::Found { .. } => 25,
    }
}

/// Returns the group, the ballot and the candidate's configuration version if `input` is a Prepare.
fn prepared(input: &Input) -> Option<(GroupId, Ballot, ConfigurationVersion)> {
    match input {
        Input::Message { message: PeerMessage::Replica { envelope }, .. } => match envelope.message {
            Message::Prepare { ballot, configuration, .. } => Some((envelope.to.group, ballot, configuration)),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the version of the newest configuration that `node` knows to be decided.
fn configuration_of(node: &Node, group: GroupId) -> Option<ConfigurationVersion> {
    status_of(node, group)?.configuration.map(|configuration| configuration.version)
}

/// Returns the group and ballot if `node` is the leader and `input` installs a snapshot beyond its decided slot.
fn overtaken_by(node: &Node, input: &Input) -> Option<(GroupId, Ballot)> {
    let Input::Installed { group, report } = input else { return None };
    let status = status_of(node, *group)?;
    (status.role == "leader" && report.applied > status.decided).then_some((*group, status.ballot))
}

pub(crate) fn status_of(node: &Node, group: GroupId) -> Option<ReplicaStatus> {
    node.status(scatter_core::time::Now::default()).into_iter().find(|status| status.replica.group == group)
}
