//! Nodes measure their load, and busy nodes move load to new ones without an operator.

use scatter_e2e::cluster::{Cluster, get_with_retries, put_with_retries};
use scatter_e2e::operator::Operator;
use scatter_e2e::workload::Workload;
use scatter_e2e::{http, wait};

#[test]
fn a_node_measures_its_load_against_its_cpu_limit() {
    // Set each node's CPU capacity to a thousandth of a core, so that any work makes the node report saturation.
    let cluster = Cluster::start_with(3, &[("node.cpu_millicores", "1")]);
    let (leader, address) = (&cluster.nodes[cluster.leader()], cluster.addresses()[cluster.leader()]);
    let status = wait::until("the leader reports saturation and the hot key", || {
        for _ in 0..20 {
            put_with_retries(address, "hot", b"value");
        }
        Some(leader.status()).filter(|it| it["load"]["saturated"] == true && !it["replicas"][0]["hot_spot"].is_null())
    });
    assert_eq!((&status["load"]["resource"], &status["load"]["cpu_millicores"]), (&"cpu".into(), &1.into()));
    assert_eq!(status["replicas"][0]["hot_spot"]["kind"], "key", "{status:#}");
    assert_eq!(http::metric(address, "scatter_node_saturated"), Some(1));
    wait::until_true("the group has a share of the load on every node", || {
        put_with_retries(address, "hot", b"value");
        cluster.nodes.iter().all(|node| node.status()["replicas"][0]["load_permille"].as_u64() > Some(0))
    });
}

#[test]
fn a_busy_cluster_spreads_to_new_nodes_and_keeps_every_write() {
    // This low limit on operations makes the leader count as busy regardless of the host's speed.
    let settings = [("policy.node_operations_per_second", "5")];
    let mut cluster = Cluster::start_with(3, &settings);
    let operator = Operator { admin: cluster.start_admin() };
    let gateway = cluster.start_gateway();
    let workload = Workload::start(1, &[gateway]);
    for _ in 0..3 {
        let index = cluster.push_node(&settings);
        cluster.nodes[index].start();
    }
    let added: Vec<String> = cluster.nodes[3..].iter().map(|node| node.id()).collect();
    let mut written = 0;
    wait::until_true("the ring has split, and a new node votes", || {
        for _ in 0..20 {
            put_with_retries(gateway, &format!("p{written}/k"), written.to_string().as_bytes());
            written += 1;
        }
        let voters = operator.voters();
        voters.len() > 1 && voters.iter().flatten().any(|voter| added.contains(voter))
    });
    for key in 0..written {
        assert_eq!(get_with_retries(gateway, &format!("p{key}/k")), Some(key.to_string().into_bytes()));
    }
    workload.finish(&[gateway]);
}
