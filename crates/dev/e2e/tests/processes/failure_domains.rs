//! Placement spreads voters over hosts, and `doctor` warns of a majority on one host.

use scatter_e2e::cluster::Cluster;
use scatter_e2e::operator::Operator;
use scatter_e2e::wait;

#[test]
fn a_voter_leaves_a_shared_host_once_a_third_host_exists() {
    let settings = [("policy.damping_ms", "200"), ("policy.cool_down_ms", "200"), ("policy.migrate", "false")];
    let mut cluster = Cluster::prepare(3, &settings);
    for (node, host) in cluster.nodes.iter_mut().zip(["host-x", "host-x", "host-y"]) {
        node.set_env("SCATTER_HOST_NAME", host);
    }
    cluster.start_nodes();
    cluster.wait_ready();
    let operator = Operator { admin: cluster.start_admin() };
    let stdout = |command| String::from_utf8_lossy(&operator.scatterctl(&[command]).stdout).into_owned();
    wait::until_true("doctor warns, but succeeds", || {
        let run = operator.scatterctl(&["doctor"]);
        String::from_utf8_lossy(&run.stdout).contains("majority if host host-x fails") && run.status.success()
    });
    wait::until_true("the hosts are listed", || stdout("nodes").matches("host-").count() == 3);

    let added = ["host-y", "host-z"].map(|host| {
        let index = cluster.push_node(&settings);
        cluster.nodes[index].set_env("SCATTER_HOST_NAME", "overridden");
        cluster.nodes[index].set("node.host", host);
        cluster.nodes[index].start();
        cluster.nodes[index].wait_ready();
        cluster.nodes[index].id()
    });
    wait::until_true("the third host has a voter", || cluster.group().1.contains(&added[1]));
    wait::until_true("doctor is content", || stdout("doctor").starts_with("nothing is wrong"));
}
