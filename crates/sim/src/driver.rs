//! The simulated I/O layer of a node: runs the event loop and executes the core's effects.
//!
//! The driver follows the same contract as the real node. It passes a burst of inputs to the core, flushes the core
//! once, and then executes the effects. It writes batches to the log in order and reports `Synced` once they are
//! durable.

mod applier;
mod process;
mod replies;
mod storage;

use crate::host::Work;
use crate::invariants::{CheckResult, Observer, require};
use crate::plan::{MICROSECOND, SECOND};
use crate::world::{Event, World};
use scatter_core::durable::Write;
use scatter_core::effects::{Effects, Reply};
use scatter_core::entry::DiskSpace;
use scatter_core::input::Input;
use scatter_core::message::{Message, PeerMessage};
use scatter_core::node::{Node, ReplicaStatus};
use scatter_core::types::{Ballot, ConfigurationVersion, GroupId};

/// The maximum number of consecutive ticks that may leave the core's next deadline in the past. If a node exceeds this
/// limit, the run fails and reports a busy loop.
const MAX_IDLE_TICKS: u32 = 200;

impl World {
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
        if matches!(input, Input::SnapshotStored { .. } | Input::Installed { .. }) {
            self.report_spare_bytes(host);
        }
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
        self.report_traffic(host);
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
        if self.damage.is_active {
            process.note_detections(&inputs, self.now);
        }
        let space_reports = inputs
            .iter()
            .filter_map(|input| if let Input::DiskSpace { disk_space } = input { Some(*disk_space) } else { None });
        let before = process.disk_space;
        process.disk_space = space_reports.last().unwrap_or(before);
        if process.disk_space < before {
            process.drop_cuts()?;
        }
        let fills = process.disk_space == DiskSpace::Reserve && before > DiskSpace::Reserve;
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
        self.finish_starting(host, &mut effects)?;
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        process.node.flush(clocks, &mut effects);
        self.note([5, (host as u64) << 32 | count, kinds], || {
            format!("host {host} handles {}", lines.join("\n    and "))
        });
        if fills {
            self.check_queued_writes(host, &effects)?;
        }
        self.check_retention(host, &effects.writes, &installed)?;
        self.execute(host, effects)?;
        self.note_damaged_logs(host);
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
            uses_reserve,
            messages,
            replies,
            applies,
            tasks,
            log_reads,
            dials,
            discover_peers,
            give_up,
            too_new,
        } = effects;
        let accepts = |write: &&Write| matches!(write, Write::Accept { .. });
        let accepts: Vec<Write> = writes.iter().filter(accepts).cloned().collect();
        if let Some(id) = write {
            self.check_live(host, &writes)?;
            self.check_disk_space(host, &writes, uses_reserve)?;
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
            if let PeerMessage::NodeHeartbeatAck { lease_nanos, .. } = &outgoing.message {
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
        for apply in self.hosts[host].process.iter().flat_map(|process| process.node.withheld_applies()) {
            for (slot, entry) in &apply.entries {
                self.observer.on_decided(host, apply.group, *slot, entry)?;
            }
        }
        self.check_proposals(host, &accepts)?;
        self.check_configuration_slot(host, &accepts)?;
        self.check_advances(host, &accepts)?;
        self.check_commits(&accepts)?;
        for order in tasks {
            self.check_created(host, &order)?;
            self.queue_work(host, Work::Command(order));
        }
        for (request, reply) in replies {
            self.note([8, host as u64, request.0], || format!("host {host} answers {request}: {reply:?}"));
            self.hosts[host].delays.reads += u64::from(matches!(reply, Reply::ReadNow { .. }));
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
        if discover_peers {
            self.dial_random_member(host);
        }
        if let Some((group, level)) = too_new {
            return self.fail_too_old(host, group, level);
        }
        if give_up {
            self.note([9, host as u64, 0], || format!("host {host} has given up its node ID"));
            // The node has abandoned its node ID, and its process exits once that decision is on disk. The host then
            // restarts with an empty disk, as a new node.
            let epoch = self.hosts[host].epoch;
            self.at(self.now + SECOND, Event::GaveUp(host, epoch));
        }
        self.store_lineage(host);
        self.check_leases(host)?;
        self.check_freshness(host)?;
        self.arm_timer(host);
        Ok(())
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
        // Schedule the next timer event 100 µs from now. Without this delay, a tick that leaves the core's deadline in
        // the past would be repeated at the same instant forever.
        process.timer = Some(now + 100 * MICROSECOND);
        let has_tick = process.inbox.iter().any(|input| matches!(input, Input::Tick));
        process.idle_ticks += u32::from(!has_tick);
        if process.idle_ticks > MAX_IDLE_TICKS {
            return Err(self.stuck(format!("host {host} is in a busy loop: ticks do not advance its deadline")));
        }
        let epoch = target.epoch;
        self.at(now + 100 * MICROSECOND, Event::Timer(host, epoch));
        if has_tick { Ok(()) } else { self.input(host, Input::Tick) }
    }
}

/// Returns a stable number for the kind of `input`, for the trace digest.
fn kind_of(input: &Input) -> u64 {
    match input {
        Input::Tick => 1,
        Input::Message { .. } => 2,
        Input::Synced { .. } => 3,
        Input::DiskSpace { .. } => 4,
        Input::LowDiskSpace { .. } => 26,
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
        Input::TransferLeader { .. } => 15,
        Input::Discovered { .. } => 16,
        Input::Stalled { .. } => 18,
        Input::ChildCreated { .. } => 19,
        Input::Merged { .. } => 20,
        Input::Reshape { .. } => 21,
        Input::Counted { .. } => 22,
        Input::Recover { .. } => 23,
        Input::Fence { .. } => 24,
        Input::RoutingHints { .. } => 25,
        Input::PeerDown { .. } => 29,
        Input::Withdraw { .. } => 30,
        Input::Quarantined { .. } => 40,
        Input::Demote { .. } => 41,
        Input::InterruptChange { .. } => 42,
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

/// Returns the group and ballot if `node` leads the group and `input` reports the installation of a snapshot that is
/// ahead of the node's last decided slot.
fn overtaken_by(node: &Node, input: &Input) -> Option<(GroupId, Ballot)> {
    let Input::Installed { group, report } = input else { return None };
    let status = status_of(node, *group)?;
    (status.role == "leader" && report.applied > status.decided).then_some((*group, status.ballot))
}

pub(crate) fn status_of(node: &Node, group: GroupId) -> Option<ReplicaStatus> {
    node.status(scatter_core::time::Now::default()).into_iter().find(|status| status.replica.group == group)
}
