//! Processes that stand still for long, and do not know it.

use scatter_e2e::clocks::{Clocks, Shim};
use scatter_e2e::cluster::Cluster;
use scatter_e2e::workload::{Recorder, Workload};
use scatter_e2e::{http, wait};
use std::time::Duration;

const ENOUGH: u64 = 40;
/// Rounds, each with another leader.
const ROUNDS: usize = 3;
/// A client of its own for reads straight to the paused node.
const READER: u32 = 1000;

/// Pauses the leader again and again while others write, and asks it the moment it goes on. Clocks that are in the test's hands stand
/// still with it.
fn pause_leaders(cluster: &mut Cluster, mut clocks: Option<Vec<Clocks>>) {
    let addresses = cluster.addresses();
    let workload = Workload::start(4, &addresses);
    workload.wait_progress(ENOUGH);
    for _ in 0..ROUNDS {
        let paused = cluster.leader();
        let process = cluster.nodes[paused].process();
        clocks.as_mut().map_or_else(|| process.pause(), |clocks| clocks[paused].pause(process));
        let next = cluster.leader_without(&[paused]);
        assert_ne!(next, paused);
        // Clients that turn to the paused node wait for it; those who write and read elsewhere are these.
        let others: Vec<_> = (0..3).filter(|index| *index != paused).map(|index| addresses[index]).collect();
        let elsewhere = Recorder::shared_keys().map(|key| {
            let to = others[key as usize % 2];
            wait::until_true("writes go on elsewhere", || workload.recorder.put(READER, to, key));
            wait::until_true("reads go on elsewhere", || workload.recorder.get(READER, others[0], key));
            // The kernel takes the request while the process stands still: it is the first thing that the node sees when it
            // goes on, with what it knew of its group as it was.
            workload.recorder.send_get(READER, addresses[paused], key)
        });
        let waiting: Vec<_> = elsewhere.flatten().collect();
        assert_eq!(waiting.len(), Recorder::shared_keys().count(), "a paused process still gets connections");
        let process = cluster.nodes[paused].process();
        clocks.as_mut().map_or_else(|| process.go_on(), |clocks| clocks[paused].go_on(process));
        if let Some(clocks) = &clocks {
            // Once this is answered, so is whatever came before it and can be answered without a word from others.
            wait::until_true("it goes on", || http::get(addresses[paused], "/livez").is_ok());
            clocks[paused].hear();
        }
        for key in Recorder::shared_keys() {
            workload.recorder.get(READER + 1, addresses[paused], key);
        }
        for read in waiting {
            workload.recorder.finish_get(read);
        }
        workload.wait_progress(ENOUGH);
    }
    workload.finish(&addresses);
}

#[test]
fn a_leader_that_was_paused_serves_nothing_stale_though_it_had_a_lease() {
    let mut cluster = Cluster::start_with(3, &[("consensus.read_mode", "lease")]);
    pause_leaders(&mut cluster, None);
}

/// As a hypervisor pauses a machine, or moves it: to the leader no time has passed. A lease would hold on.
#[test]
fn a_leader_whose_clocks_stood_still_with_it_serves_nothing_stale() {
    let mut cluster = Cluster::prepare(3, &[]);
    let Some(shim) = Shim::build(cluster.folder(), "clocks that stand still") else { return };
    // Each by another hour: nobody compares clocks.
    let hours = [1, 2, 3].map(|hours| Duration::from_secs(hours * 3600));
    let clocks = cluster.nodes.iter_mut().zip(hours).map(|(node, ahead)| shim.take_clocks(node, ahead)).collect();
    cluster.start_nodes();
    cluster.wait_ready();
    let addresses = cluster.addresses();
    let hour = |index: usize| {
        let reply = http::get(addresses[index], "/v1/status").expect("an answer");
        reply.header("date").map(|date| date[..19].to_owned())
    };
    assert_ne!(hour(0), hour(1), "the clocks are not in this test's hands");
    pause_leaders(&mut cluster, Some(clocks));
}

#[test]
fn a_follower_that_was_paused_catches_up() {
    let mut cluster = Cluster::start(3);
    let addresses = cluster.addresses();
    let leader = cluster.leader();
    let paused = (leader + 1) % 3;
    let busy: Vec<_> = (0..3).filter(|index| *index != paused).map(|index| addresses[index]).collect();
    let workload = Workload::start(3, &busy);
    workload.wait_progress(ENOUGH);
    cluster.nodes[paused].process().pause();
    workload.wait_progress(3 * ENOUGH);
    let applied = |cluster: &Cluster, index: usize| {
        cluster.nodes[index].try_status().and_then(|status| status["replicas"][0]["applied"].as_u64())
    };
    let missed = applied(&cluster, cluster.leader_without(&[paused]));
    assert!(missed.is_some());
    cluster.nodes[paused].process().go_on();
    wait::until_true("it applies what it missed", || applied(&cluster, paused) >= missed);
    // With one of the others it is a majority.
    let other = (paused + 1) % 3;
    cluster.nodes[other].kill();
    wait::until_true("writes go on with it", || workload.recorder.put(READER, addresses[paused], 0));
    cluster.nodes[other].start();
    cluster.nodes[other].wait_ready();
    workload.finish(&addresses);
    assert_eq!(cluster.nodes[paused].said().matches("panicked").count(), 0);
}
