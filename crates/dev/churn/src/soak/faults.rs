//! Injects one fault at a time, and only while every group can survive it.

use super::context::Context;
use super::overload;
use crate::client::Shared;
use crate::fleet::Fleet;
use crate::options::Options;
use crate::{SAMPLE, interrupt};
use scatter_sim::random::Random;
use scatter_testbed::http::Request;
use scatter_testbed::member::Member;
use scatter_testbed::ring::{Group, Ring};
use std::io;
use std::time::{Duration, Instant};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    Overload,
    SlowDisk,
    Pause,
    Restart,
    Replace,
}

/// The faults in their order, each with its row of the report.
pub(super) const KINDS: [(Fault, &str); 5] = [
    (Fault::Overload, "bursts of overload"),
    (Fault::SlowDisk, "disks slowed"),
    (Fault::Pause, "nodes paused"),
    (Fault::Restart, "nodes restarted"),
    (Fault::Replace, "nodes replaced"),
];
/// The delay of every fsync outside a fault.
const NORMAL_FSYNC: Duration = Duration::from_millis(1);
/// The range of the delays in a fault. A node treats the longest delays as a stalled disk.
const SLOW_FSYNC_MS: (u64, u64) = (10, 1_500);
const MAX_READ_DELAY: Duration = Duration::from_millis(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Injects faults for the duration of the run, and beyond it until each kind has occurred.
pub(super) fn run(
    context: &Context<'_>,
    options: &Options,
    interval: Duration,
    fleet: &mut Fleet<'_>,
    shared: &Shared,
    mut random: Random,
) {
    let began = Instant::now();
    let (mut due, mut injected, mut has_stalled) = (began + interval / 2, 0, false);
    while (began.elapsed() < options.duration || (injected < KINDS.len() && !has_stalled)) && !interrupt::requested() {
        std::thread::sleep(SAMPLE.min(interval / 4));
        fleet.maintain(&shared.timeline);
        if let Err(error) = fleet.cluster.nodes.iter().try_for_each(|node| delay_disk(node, NORMAL_FSYNC)) {
            context.events.log(&format!("a disk was not delayed: {error}"));
        }
        let (ring, now) = (fleet.observe(), Instant::now());
        shared.timeline.sample(fleet.len(), ring.as_ref().map(|ring| ring.groups.len()));
        if now > due + options.patience {
            context.violation(format!("the cluster has not recovered for {:?}: {ring:?}", options.patience));
            (due, has_stalled) = (now, true);
        }
        if now < due || !ring.is_some_and(|ring| has_recovered(context, options, fleet, &ring)) {
            continue;
        }
        let (fault, row) = KINDS[injected % KINDS.len()];
        match inject(context, fault, interval / 2, fleet, shared, &mut random) {
            Ok(()) => {
                context.count(row);
                (due, injected) = (now + interval, injected + 1);
            }
            Err(error) => context.events.log(&format!("{fault:?} failed: {error}")),
        }
        if fault == Fault::Replace {
            context.events.show(&crate::progress(fleet, shared));
        }
    }
}

fn has_recovered(context: &Context<'_>, options: &Options, fleet: &Fleet<'_>, ring: &Ring) -> bool {
    let alive = context.events.alive();
    let is_whole = |group: &Group| {
        group.voters.len() >= options.group_size && group.voters.iter().all(|voter| alive.contains(voter))
    };
    let probe = Request { timeout: PROBE_TIMEOUT, ..Request::new("GET", "/readyz") };
    let is_ready = |node: &Member| probe.call(node.http).is_ok_and(|reply| reply.status == 200);
    fleet.is_complete()
        && ring.is_complete()
        && ring.groups.iter().all(is_whole)
        && fleet.cluster.nodes.iter().all(is_ready)
}

/// Injects a fault into a random node or the whole cluster, and returns when the fault is over.
fn inject(
    context: &Context<'_>,
    fault: Fault,
    max_length: Duration,
    fleet: &mut Fleet<'_>,
    shared: &Shared,
    random: &mut Random,
) -> io::Result<()> {
    // A slow disk is the only fault that singles out the surviving node.
    let first = usize::from(fault != Fault::SlowDisk);
    let index = first + random.index(fleet.len() - first);
    let node = &mut fleet.cluster.nodes[index];
    let length = max_length * random.between(1, 100) as u32 / 100;
    let wait = |node: &Member, state: &str| {
        context.events.log(&format!("{} {state} for {length:.1?}", node.name));
        std::thread::sleep(length);
    };
    match fault {
        Fault::Overload => {
            let nodes = &fleet.cluster.nodes;
            nodes.iter().try_for_each(|node| delay_disk(node, overload::FSYNC))?;
            overload::burst(context, nodes, max_length);
            nodes.iter().try_for_each(|node| delay_disk(node, NORMAL_FSYNC))
        }
        Fault::SlowDisk => {
            let delay = Duration::from_millis(random.spread(SLOW_FSYNC_MS.0, SLOW_FSYNC_MS.1));
            delay_disk(node, delay)?;
            wait(node, &format!("has fsyncs of {delay:?}"));
            delay_disk(node, NORMAL_FSYNC)
        }
        Fault::Pause => {
            node.process().signal(libc::SIGSTOP)?;
            wait(node, "is paused");
            node.process().signal(libc::SIGCONT)
        }
        Fault::Restart => {
            node.process().kill()?;
            wait(node, "is down");
            node.launch()
        }
        Fault::Replace if fleet.replace(index, &shared.timeline) => Ok(()),
        Fault::Replace => Err(io::Error::other("the kill is unsafe")),
    }
}

fn delay_disk(node: &Member, fsync: Duration) -> io::Result<()> {
    let disk = node.disk().map_err(io::Error::other)?;
    disk.delay_fsyncs(fsync)?;
    disk.delay_reads((fsync / 20).min(MAX_READ_DELAY))
}
