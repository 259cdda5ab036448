//! Long process pauses (SIGSTOP), with running or frozen clocks.

use scatter_e2e::clocks::{Clocks, Shim};
use scatter_e2e::cluster::Cluster;
use scatter_e2e::workload::{Recorder, Workload};
use scatter_e2e::{http, wait};
use std::time::Duration;

const PROGRESS: u64 = 40;
/// Number of times that the current leader is paused.
const ROUNDS: usize = 3;
/// Client ID for the requests that the test sends itself.
const READER: u32 = 1000;

/// Repeatedly pauses the leader under load, and reads from it as soon as it resumes. If `clocks` is given, the leader's
/// clocks are frozen during the pause.
fn pause_leaders(cluster: &mut Cluster, mut clocks: Option<Vec<Clocks>>) {
    let addresses = cluster.addresses();
    let workload = Workload::start(4, &addresses);
    workload.wait_progress(PROGRESS);
    for _ in 0..ROUNDS {
        let paused = cluster.leader();
        let process = cluster.nodes[paused].process();
        clocks.as_mut().map_or_else(|| process.pause(), |clocks| clocks[paused].pause(process));
        let next = cluster.leader_without(&[paused]);
        assert_ne!(next, paused);
        // The workload's clients block on the paused node, so the test itself writes and reads through the other nodes.
        let others: Vec<_> = (0..3).filter(|index| *index != paused).map(|index| addresses[index]).collect();
        let elsewhere = Recorder::shared_keys().map(|key| {
            let to = others[key as usize % 2];
            wait::until_true("a write succeeds on another node", || workload.recorder.put(READER, to, key));
            wait::until_true("a read succeeds on another node", || workload.recorder.get(READER, others[0], key));
            // The kernel queues this request during the pause. The node handles it right after resuming, while it still
            // considers itself the leader.
            workload.recorder.send_get(READER, addresses[paused], key)
        });
        let waiting: Vec<_> = elsewhere.flatten().collect();
        assert_eq!(waiting.len(), Recorder::shared_keys().count(), "a paused process still gets connections");
        let process = cluster.nodes[paused].process();
        clocks.as_mut().map_or_else(|| process.resume(), |clocks| clocks[paused].resume(process));
        if let Some(clocks) = &clocks {
            // When this probe returns, the node has answered all earlier requests that it can serve without its peers.
            wait::until_true("the node is running", || http::get(addresses[paused], "/livez").is_ok());
            clocks[paused].unblock_peers();
        }
        for key in Recorder::shared_keys() {
            workload.recorder.get(READER + 1, addresses[paused], key);
        }
        for read in waiting {
            workload.recorder.finish_get(read);
        }
        workload.wait_progress(PROGRESS);
    }
    workload.finish(&addresses);
}

#[test]
fn paused_lease_holder_serves_no_stale_reads() {
    let mut cluster = Cluster::start_with(3, &[("consensus.read_mode", "lease")]);
    pause_leaders(&mut cluster, None);
}

/// Models a paused or migrated VM. No time passes for the leader, so a lease would still appear valid.
#[test]
fn leader_with_frozen_clocks_serves_no_stale_reads() {
    let mut cluster = Cluster::prepare(3, &[]);
    let Some(shim) = Shim::build(cluster.dir(), "frozen clocks") else { return };
    // Each node gets a different clock offset. This is safe because nodes never compare clocks.
    let hours = [1, 2, 3].map(|hours| Duration::from_secs(hours * 3600));
    let clocks = cluster.nodes.iter_mut().zip(hours).map(|(node, ahead)| shim.control_clocks(node, ahead)).collect();
    cluster.start_nodes();
    cluster.wait_ready();
    let addresses = cluster.addresses();
    let hour = |index: usize| {
        let reply = http::get(addresses[index], "/v1/status").expect("a reply");
        reply.header("date").map(|date| date[..19].to_owned())
    };
    assert_ne!(hour(0), hour(1), "the clock shim has no effect");
    pause_leaders(&mut cluster, Some(clocks));
}

#[test]
fn paused_follower_catches_up() {
    let mut cluster = Cluster::start(3);
    let addresses = cluster.addresses();
    let leader = cluster.leader();
    let paused = (leader + 1) % 3;
    let busy: Vec<_> = (0..3).filter(|index| *index != paused).map(|index| addresses[index]).collect();
    let workload = Workload::start(3, &busy);
    workload.wait_progress(PROGRESS);
    cluster.nodes[paused].process().pause();
    workload.wait_progress(3 * PROGRESS);
    let applied = |cluster: &Cluster, index: usize| {
        cluster.nodes[index].try_status().and_then(|status| status["replicas"][0]["applied"].as_u64())
    };
    let missed = applied(&cluster, cluster.leader_without(&[paused]));
    assert!(missed.is_some());
    cluster.nodes[paused].process().resume();
    wait::until_true("the follower catches up", || applied(&cluster, paused) >= missed);
    // With another node down, a majority needs the resumed follower.
    let other = (paused + 1) % 3;
    cluster.nodes[other].kill();
    wait::until_true("a write succeeds with the follower's vote", || {
        workload.recorder.put(READER, addresses[paused], 0)
    });
    cluster.nodes[other].start();
    cluster.nodes[other].wait_ready();
    workload.finish(&addresses);
    assert_eq!(cluster.nodes[paused].output().matches("panicked").count(), 0);
}
