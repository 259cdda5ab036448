//! The phases of one run: faults under load, healing, liveness checks, convergence and the linearizability check.

use crate::history::Time;
use crate::invariants::{CheckResult, InvariantViolation, require};
use crate::linearizability;
use crate::nemesis::steps::StepFault;
use crate::plan::{MILLISECOND, Plan, Profile, SECOND};
use crate::scenarios::Scenario;
use crate::txn::{CoordinationCounts, CutCounts};
use crate::world::{Event, World};
use scatter_core::group::{Configuration, Role, kv};
use scatter_core::store::Store;
use scatter_core::time::nanos;
use scatter_core::types::{GroupId, Slot};
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The time after healing within which all clients must make progress. Groups that wait for each other while replacing
/// dead members one by one can need 43 s.
const PROGRESS_BOUND: Time = 90 * SECOND;
/// The time within which replicas must converge after the clients stop.
const CONVERGENCE_BOUND: Time = 30 * SECOND;

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The number of writes that admission control refused.
    pub shed_writes: usize,
    /// The seed.
    pub seed: u64,
    /// The fault profile.
    pub profile: Profile,
    /// The number of traced events.
    pub events: u64,
    /// The duration in virtual time.
    pub time: Time,
    /// The number of client operations.
    pub operations: usize,
    /// The number of client operations that received a response.
    pub answered: usize,
    /// The results of the cut clients.
    pub cuts: CutCounts,
    /// The number of replica checks in which all voters have reported the same digest.
    pub agreed_checks: usize,
    /// The number of quarantined replicas that were rebuilt.
    pub rebuilds: usize,
    /// The number of decided configurations that demote voters.
    pub demotions: usize,
    /// True if the run ended early, because undetected damage or a fault left a group without a good copy.
    pub has_excused_loss: bool,
    /// The results of the watch and session clients.
    pub coordination: CoordinationCounts,
    /// The faults that were injected at a step of a group operation.
    pub step_faults: Vec<StepFault>,
    /// A hash of the traced events, for comparing runs.
    pub digest: u64,
    /// The failure message, if the run failed.
    pub failure: Option<String>,
    /// The number of the violated invariant.
    pub invariant: Option<u32>,
    /// The full trace, if it was requested.
    pub text: String,
}

thread_local! {
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Installs a panic hook that saves the message for the report instead of printing it. Call once per process.
pub fn catch_panics() {
    std::panic::set_hook(Box::new(|info| {
        let trace = std::backtrace::Backtrace::force_capture().to_string();
        let ours =
            trace.lines().filter(|line| line.contains("/crates/core/") || line.contains("/crates/protocol/")).take(8);
        let text = ours.fold(info.to_string(), |text, line| format!("{text}\n{line}"));
        PANIC.with_borrow_mut(|panic| *panic = Some(text));
    }));
}

/// Runs one seed.
#[must_use]
pub fn run(seed: u64, profile: Option<Profile>, text: bool) -> Report {
    run_plan(Plan::draw(seed, profile), text)
}

/// Runs one plan.
#[must_use]
pub fn run_plan(plan: Plan, text: bool) -> Report {
    let (seed, profile) = (plan.seed, plan.profile);
    let mut world = World::new(plan, text);
    let result = catch_unwind(AssertUnwindSafe(|| run_phases(&mut world))).unwrap_or_else(|_| {
        let text = PANIC.with_borrow_mut(Option::take).unwrap_or_else(|| "a panic".to_owned());
        Err(InvariantViolation { number: 22, text })
    });
    let result = if world.damage.has_excused_loss { check_history(&world) } else { result };
    let history = &world.workload.history;
    Report {
        seed,
        profile,
        events: world.trace.events(),
        time: world.now,
        operations: history.len() + world.txn.started,
        answered: history.iter().filter(|operation| operation.response().is_some()).count() + world.txn.answered,
        agreed_checks: world.checks.agreed.len(),
        rebuilds: world.damage.rebuilds,
        demotions: world.observer.demotions,
        has_excused_loss: world.damage.has_excused_loss,
        shed_writes: world.workload.shed.unwrap_or_default(),
        cuts: world.txn.cuts.counts,
        coordination: world.txn.counts(),
        step_faults: world.nemesis.step_faults.clone(),
        digest: world.trace.digest(),
        failure: result.as_ref().err().map(ToString::to_string),
        invariant: result.as_ref().err().map(|violation| violation.number),
        text: world.trace.text().to_owned(),
    }
}

fn run_phases(world: &mut World) -> CheckResult {
    world.trace.note(0, [0; 3], || format!("{:?}", world.plan));
    begin(world)?;
    if world.plan.profile == Profile::Degraded {
        world.run_degraded()?;
    }
    if world.plan.profile == Profile::Copies {
        world.run_copies(begin)?;
    }
    let before_rollback = if world.plan.profile == Profile::Rollbacks { world.run_rollbacks(begin)? } else { 0 };
    if let Some(Scenario::Repair(story)) = world.plan.scenario {
        world.run_story(story)?;
    }
    world.network.set_bandwidth(world.plan.bandwidth);
    if world.nemesis.old_level.is_some() {
        world.leave_old_level()?;
    }
    world.run_until(world.plan.duration)?;
    world.heal()?;
    if !world.nemesis.wiped_in_bootstrap.is_empty() {
        // If an initial member lost its disk during bootstrap, the cluster may legitimately never form.
        world.run_until(world.now + 20 * SECOND)?;
        if world.groups().is_empty() || world.never_had_majority() {
            return Ok(());
        }
    }
    world.restrict_policies_to_repair();
    world.check_rebuilds()?;
    world.progress_with_one_down()?;
    progress(world)?;
    resize(world)?;
    world.check_coordination_progress()?;
    world.check_txn_progress()?;
    world.check_cut_progress()?;
    world.disconnect_lock_waiters()?;
    world.run_scenario()?;
    quiesce(world)?;
    world.check_idle_rebuilds()?;
    converge(world)?;
    check_far_links(world)?;
    world.check_reads_answered()?;
    world.discard_lost_operations(before_rollback);
    check_final_state(world)?;
    world.check_final_transactions()?;
    (0..world.hosts.len()).try_for_each(|host| world.check_ready(host))
}

fn begin(world: &mut World) -> CheckResult {
    if !world.plan.bootstrap {
        world.create_initial_groups();
    }
    for host in 0..world.hosts.len() {
        if world.plan.bootstrap && world.random.permille(400) {
            let late = world.random.below(3 * SECOND);
            world.at(late, Event::Action(crate::nemesis::Action::Start(host)));
        } else {
            world.start(host)?;
        }
    }
    for worker in 0..world.workload.workers() {
        let at = world.random.below(300 * MILLISECOND);
        world.at(at, Event::Worker(worker, 0));
    }
    let first = world.random.below(SECOND);
    world.at(first, Event::Nemesis);
    world.schedule_host_failures();
    world.start_scan_clients();
    world.start_txn_clients();
    world.tick_checks()?;
    world.tick_damage()?;
    world.start_cut_clients();
    world.start_range_clients()?;
    world.tick_coordination()
}

/// I20: after healing, every client completes a write in every group, and lost members are replaced.
pub(crate) fn progress(world: &mut World) -> CheckResult {
    world.workload.reset_progress();
    let end = world.now + PROGRESS_BOUND;
    while world.now < end {
        world.run_until(world.now + 500 * MILLISECOND)?;
        let groups = !world.groups().is_empty();
        if groups && world.has_progressed() && world.is_repaired() {
            world.workload.continuous = false;
            return Ok(());
        }
        // Remove the clients' think time once half of `PROGRESS_BOUND` has passed. A slow client might otherwise never
        // pick a key of a small group.
        world.workload.continuous = world.now + PROGRESS_BOUND / 2 > end;
        if world.workload.continuous {
            // Simulated nodes have no backpressure, so a slow applier could answer every request after its timeout.
            world.plan.speed.apply_jitter = world.plan.speed.apply_jitter.min(MILLISECOND);
        }
        if world.plan.policies.is_none() || world.policies_stopped {
            world.repair()?;
        }
    }
    let status = describe(world);
    Err(world.stuck(format!("no progress {PROGRESS_BOUND} ns after healing\n{status}")))
}

/// I36, I137: after healing, the policies give every group its target size and spread, as far as the nodes allow.
fn resize(world: &mut World) -> CheckResult {
    let end = world.now + PROGRESS_BOUND;
    while !world.is_at_size() || !world.is_spread() {
        if world.now >= end {
            let status = describe(world);
            return Err(world.stuck(format!("groups lack their size or spread after {PROGRESS_BOUND} ns\n{status}")));
        }
        world.run_until(world.now + 200 * MILLISECOND)?;
    }
    world.stop_policies();
    Ok(())
}

/// Stops the clients and waits for their operations to end.
fn quiesce(world: &mut World) -> CheckResult {
    world.workload.stopped = true;
    let end = world.now + 2 * world.plan.client_timeout + 5 * SECOND;
    while world.now < end && !world.workload.is_idle() {
        world.run_until(world.now + 100 * MILLISECOND)?;
    }
    Ok(())
}

/// I20: all members of each group reach the same applied slot, and the ring settles.
pub(crate) fn converge(world: &mut World) -> CheckResult {
    let end = world.now + CONVERGENCE_BOUND;
    while world.now < end {
        world.run_until(world.now + 500 * MILLISECOND)?;
        if world.groups().iter().all(|group| equal_slot(world, *group).is_some()) && world.is_settled() {
            return Ok(());
        }
        // Repair again if necessary. A merge that was requested before the last repair may since have added a lost node
        // as a learner, and the policies, which would remove it, have stopped by now.
        if !world.is_repaired() {
            world.repair()?;
        }
    }
    let status = describe(world);
    Err(world.stuck(format!("replicas do not converge\n{status}")))
}

/// I37: every leader's far links (routing shortcuts to distant groups) eventually become correct.
fn check_far_links(world: &mut World) -> CheckResult {
    let end = world.now + world.plan.far_link_timeout();
    let turn = nanos(world.plan.config.probe_interval);
    while let Some(wrong) = world.far_link_error() {
        require(37, world.now < end, || format!("{wrong}\n{}", describe(world)))?;
        world.run_until(world.now + turn)?;
        // Wait for the replicas to converge again, because expiring keys may have added entries in the meantime.
        converge(world)?;
    }
    Ok(())
}

/// Returns the applied slot of a group if it is the same on all members.
fn equal_slot(world: &World, group: GroupId) -> Option<Slot> {
    let configuration = world.observer.configuration(group)?;
    let mut slots = configuration.members.iter().map(|member| {
        let host = &world.hosts[*world.directory.get(&member.node)?];
        let process = host.process.as_ref().filter(|process| process.node.id() == member.node)?;
        process.applier.machine(group).map(|machine| machine.state().applied)
    });
    let first = slots.next()??;
    slots.all(|slot| slot == Some(first)).then_some(first)
}

/// Describes the status of every host and group, for failure reports.
pub(crate) fn describe(world: &World) -> String {
    let mut text = String::new();
    for (index, host) in world.hosts.iter().enumerate() {
        let Some(process) = &host.process else {
            text.push_str(&format!("host {index}: down\n"));
            continue;
        };
        let (record, problem) = (process.node.record(), process.node.bootstrap_problem());
        let (inbox, work) = (process.inbox.len(), process.work.len());
        text.push_str(&format!(
            "host {index}: node {} boot {} cluster {:?} given up {} problem {problem:?} inbox {inbox} work {work}\n",
            record.node, record.boot, record.cluster, record.given_up,
        ));
        for status in process.node.status(host.clock.now(world.now)) {
            let name = status.replica;
            text.push_str(&format!(
                "    {}.{} {} of {:?} in {}, decided {} applied {} flushed {}, {}{}\n",
                name.group,
                name.incarnation,
                status.role,
                status.leader,
                status.ballot,
                status.decided,
                status.applied,
                status.flushed,
                members(status.configuration.as_ref()),
                if process.applier.is_damaged(name.group) { ", damaged" } else { "" },
            ));
        }
    }
    for (index, host) in world.hosts.iter().enumerate() {
        let Some(process) = &host.process else { continue };
        let replicas: Vec<GroupId> = process.node.groups().collect();
        let left = process.applier.applied_slots().into_iter().filter(|(group, _)| !replicas.contains(group));
        left.for_each(|(group, slot)| {
            text.push_str(&format!("host {index}: leftover state machine of {group} at {slot}\n"))
        });
    }
    for group in world.groups_with_stale_links() {
        text.push_str(&format!("group {group} has outdated neighbour links\n"));
    }
    for group in world.groups() {
        text.push_str(&format!(
            "group {group}: {}\n{}\n",
            members(world.observer.configuration(group)),
            world.observer.describe(group)
        ));
    }
    text
}

fn members(configuration: Option<&Configuration>) -> String {
    let Some(configuration) = configuration else { return "no configuration".to_owned() };
    let names = configuration.members.iter().map(|member| {
        let role = if member.role == Role::Voter { "" } else { "?" };
        format!("{}.{}{role}", member.node, member.incarnation)
    });
    format!("configuration {}: {}", configuration.version, names.collect::<Vec<_>>().join(" "))
}

/// Checks that all replicas have the same data, adds a final read of every key, and checks linearizability.
fn check_final_state(world: &mut World) -> CheckResult {
    let groups = world.groups();
    for group in groups {
        let Some(configuration) = world.observer.configuration(group).cloned() else { continue };
        let mut known = None;
        for member in &configuration.members {
            let Some(host) = world.directory.get(&member.node).copied() else { continue };
            let Some(process) = &world.hosts[host].process else { continue };
            let Some(machine) = process.applier.machine(group) else { continue };
            let print = match machine.full_fingerprint() {
                Ok(print) => print,
                Err(error) => return require(21, false, || format!("host {host}: {error}")),
            };
            let first = *known.get_or_insert(print);
            require(7, first == print, || format!("the final data on host {host} diverges in group {group}"))?;
            if first == print && known.is_some() {
                let view = world.hosts[host].disk.store.view();
                let tablets = machine.tablets().clone();
                let range = machine.state().range.clone();
                let keys: Vec<_> = world.workload.all_keys().collect();
                for key in keys {
                    if !range.contains(&crate::workload::key_of(key).position()) {
                        continue;
                    }
                    let found = kv::read(&view, &tablets, &crate::workload::key_of(key));
                    let Ok(found) = found else { continue };
                    let now = world.now;
                    world.workload.final_read(key, found, now);
                }
            }
        }
    }
    check_history(world)
}

/// I19: the clients' history is linearizable.
pub(crate) fn check_history(world: &World) -> CheckResult {
    let history = &world.workload.history;
    let linear = linearizability::check_with_applied(history, &world.applied_puts)
        .and_then(|()| linearizability::check_stale(history, &world.workload.stale));
    require(19, linear.is_ok(), || linear.err().map(|error| error.to_string()).unwrap_or_default())
}
