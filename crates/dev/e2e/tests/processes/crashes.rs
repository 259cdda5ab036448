//! Processes that are killed while clients write.

use scatter_e2e::cluster::Cluster;
use scatter_e2e::workload::Workload;

/// The workload counts as making progress once this many more writes, and as many reads, have succeeded.
const PROGRESS: u64 = 40;

#[test]
fn no_acknowledged_write_is_lost_to_kill_9() {
    let mut cluster = Cluster::start(3);
    let mut addresses = cluster.addresses();
    addresses.push(cluster.start_gateway());
    let workload = Workload::start(5, &addresses);
    workload.wait_progress(PROGRESS);
    for victim in &mut cluster.nodes[..3] {
        victim.kill();
        workload.wait_progress(PROGRESS);
        victim.start();
        victim.wait_ready();
        workload.wait_progress(PROGRESS);
    }
    let leader = cluster.leader();
    cluster.nodes[leader].restart();
    workload.wait_progress(PROGRESS);
    for node in &mut cluster.nodes {
        node.kill();
    }
    cluster.start_nodes();
    cluster.wait_ready();
    workload.wait_progress(PROGRESS);
    workload.finish(&addresses);
}

#[test]
fn gateway_crash_loses_no_writes() {
    let mut cluster = Cluster::start(3);
    let gateway = cluster.start_gateway();
    let workload = Workload::start(3, &[gateway]);
    for _ in 0..2 {
        workload.wait_progress(PROGRESS);
        let gateway = cluster.gateway.as_mut().expect("the server was started");
        gateway.restart();
        gateway.wait_ready();
    }
    workload.wait_progress(PROGRESS);
    workload.finish(&[gateway]);
}
