//! The release of a Consul lock on full disks, which the last release treats as an ordinary write.

use crate::{CURRENT, RELEASED, replace_node};
use scatter_e2e::cluster::{Cluster, NO_POLICIES, put_with_retries, text};
use scatter_e2e::http::{self, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::{ports, small_disk, wait};

#[test]
fn a_lock_is_released_on_full_disks_only_after_the_upgrade() {
    let name = "full_disk::a_lock_is_released_on_full_disks_only_after_the_upgrade";
    let Some(disk) = small_disk::enter(name, small_disk::SHARED_MEBIBYTES) else { return };
    let mut cluster = Cluster::prepare(3, &NO_POLICIES);
    small_disk::share(&disk, &mut cluster);
    let port = ports::reserve().expect("a port");
    cluster.nodes[0].set("consul.listen", &port.address.to_string());
    cluster.nodes[2].set_executable(RELEASED("scatter-node"));
    cluster.start_all();
    let operator = Operator { admin: cluster.start_admin() };
    let put = |path: &str| Request::new("PUT", &format!("/v1/{path}")).call(port.address).expect("a reply");
    wait::until_true("Consul keys can be written", || put("kv/ready").status == 200);
    let session = text(&put("session/create").json()["ID"]);
    assert_eq!(put(&format!("kv/lock?acquire={session}")).text(), "true");
    put_with_retries(cluster.nodes[0].http, "waste", b"1");
    small_disk::make_low(&disk, &cluster);
    let transfer = format!(r#"{{"to":"{}"}}"#, cluster.nodes[0].id());
    wait::until_true("a new node leads", || {
        let _ = operator.try_operation(&cluster.group().0, "transfer-leader", &transfer);
        cluster.leader() == 0
    });

    // The old node would refuse the entry, and could then accept no later delete.
    let release = format!("kv/lock?release={session}");
    let refused = put(&release);
    assert!(refused.status == 500 && refused.text().contains("disk"), "{}", refused.text());
    assert_eq!(http::delete(cluster.nodes[0].http, "waste").expect("a reply").status, 204);
    let applied = |index: usize| cluster.nodes[index].status()["replicas"][0]["applied"].as_u64();
    let goal = applied(cluster.leader());
    wait::until_true("the old node has the delete", || applied(2) >= goal);

    replace_node(&mut cluster.nodes[2], CURRENT);
    wait::until_true("the lock is released", || put(&release).text() == "true");
    assert_eq!(put("kv/new").status, 500);
}
