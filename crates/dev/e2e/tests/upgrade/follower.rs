//! Continuous backup during a rolling upgrade.

use super::{CURRENT, PROGRESS, RELEASED, Upgrade, Version, current_level, scatterctl, try_scatterctl};
use scatter_e2e::cluster::{Cluster, put_with_retries, scan_with_retries};
use scatter_e2e::wait;
use scatter_testbed::process::Process;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

fn follow(version: Version, gateway: SocketAddr, target: &str, log: &Path) -> Process {
    let mut command = Command::new(version("scatterctl"));
    command.args(["backup", "follow", target, "--every=1s", "--gateway", &gateway.to_string()]);
    Process::start("follower", command, log)
}

/// Writes the new key `key`, and waits until the last restore point has it.
fn wait_for_point(gateway: SocketAddr, target: &str, key: &str) {
    put_with_retries(gateway, key, b"value");
    let probe = ["restore", target, "--prefix", key, "--overwrite", "--dry-run"];
    wait::until_true(&format!("a restore point has {key}"), || {
        try_scatterctl(CURRENT, gateway, &probe).status.success()
    });
}

#[test]
fn a_backup_follower_keeps_its_chain_through_an_upgrade() {
    let mut upgrade = Upgrade::start();
    let (gateway, dir) = (upgrade.released_gateway.http, upgrade.cluster.dir().to_owned());
    let target = dir.join("chains").display().to_string();
    let mut follower = follow(RELEASED, gateway, &target, &dir.join("released-follower.log"));
    wait_for_point(gateway, &target, "step/start");

    for node in &mut upgrade.cluster.nodes {
        assert!(node.terminate().success(), "{} did not shut down cleanly", node.name);
        node.set_executable(CURRENT("scatter-node"));
        node.start();
        node.wait_ready();
        upgrade.workload.wait_progress(PROGRESS);
        wait_for_point(gateway, &target, &format!("step/{}", node.name));
    }
    upgrade.check_level_is(current_level());
    upgrade.split_and_merge();
    wait_for_point(gateway, &target, "step/level");

    upgrade.released_gateway.set_executable(CURRENT("scatter-gateway"));
    upgrade.released_gateway.restart();
    upgrade.released_gateway.wait_ready();
    wait_for_point(gateway, &target, "step/gateway");

    follower.kill().expect("the follower ends");
    follower = follow(CURRENT, gateway, &target, &dir.join("current-follower.log"));
    wait_for_point(gateway, &target, "step/follower");
    upgrade.transactions.finish(gateway);
    upgrade.workload.finish(&upgrade.addresses);
    wait_for_point(gateway, &target, "step/end");
    follower.terminate();
    assert!(follower.wait().success(), "{}", follower.log_tail());
    assert_eq!(std::fs::read_dir(&target).expect("the target exists").count(), 1, "the chain broke");

    // A backup omits the keys of sessions, and a restore restarts the TTLs.
    let lasting_keys = |server| {
        let mut keys = scan_with_retries(server);
        keys.retain(|key, _| key != "lock" && !key.starts_with("consul-sessions/") && key != "window");
        keys
    };
    for version in [RELEASED, CURRENT] {
        let mut copy = Cluster::start(1);
        let destination = copy.start_gateway();
        scatterctl(version, destination, &["backup", "verify", &target]);
        scatterctl(version, destination, &["restore", &target, "--at", "latest"]);
        assert_eq!(lasting_keys(destination), lasting_keys(gateway));
    }
}
