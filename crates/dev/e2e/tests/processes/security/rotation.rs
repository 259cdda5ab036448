//! Certificate rotation and changes of the TLS and auth modes under load, without failed requests.

use super::{admin, gateway, reload};
use scatter_e2e::cluster::{Cluster, Member, get_with_retries, put_with_retries};
use scatter_e2e::http::{self, Credentials};
use scatter_e2e::secure::{CLUSTER, Security};
use scatter_e2e::workload::Workload;
use scatter_e2e::{programs, wait};
use scatter_tls::issue::LOCAL_HOSTS;

#[test]
fn leaf_and_root_certificates_rotate_under_load() {
    let (mut cluster, security) = Cluster::prepare_secure(3);
    let next = Security::create(&cluster.dir().join("next"));
    cluster.start_all();
    let addresses = [cluster.addresses(), vec![gateway(&mut cluster).http]].concat();
    let workload = Workload::start_with_long_timeout(4, &addresses);
    workload.wait_progress(20);
    reload(&mut cluster, || {
        security.authority.sign_programs(CLUSTER, &LOCAL_HOSTS.map(str::to_owned)).expect("new certificates")
    });
    workload.wait_progress(20);
    reload(&mut cluster, || {
        security.write("authority.pem", &(security.read("authority.pem") + &next.read("authority.pem")))
    });
    security.call_as_operator(&mut cluster);
    workload.wait_progress(20);
    let install = |name: &str| security.write(name, &next.read(name));
    reload(&mut cluster, || {
        ["node.key", "node.pem", "gateway.key", "gateway.pem", "admin.key", "admin.pem"].into_iter().for_each(install)
    });
    workload.wait_progress(20);
    // Connections that were verified with the old root certificate are closed and re-established.
    reload(&mut cluster, || install("authority.pem"));
    assert!(
        cluster.nodes[0]
            .output()
            .lines()
            .rfind(|line| line.contains("cut_off"))
            .is_some_and(|line| !line.contains("\"cut_off\":0"))
    );
    security.call_as_operator(&mut cluster);
    workload.wait_progress(50);
    assert_eq!(workload.recorder.failed(), 0);
    workload.finish(&addresses);
}

fn restart(member: &mut Member) {
    assert!(member.terminate().success());
    member.start();
    member.wait_ready();
}

/// If `SCATTER_RELEASED` names a directory with the last release's executables, one node runs that release at the start
/// and the end of the test.
#[test]
fn rolling_restarts_enable_and_disable_security() {
    let mut cluster = Cluster::prepare(3, &[]);
    let security = Security::create(&cluster.dir().join("security"));
    cluster.prepare_gateway();
    cluster.prepare_admin();
    let released = std::env::var_os("SCATTER_RELEASED").map(|dir| std::path::Path::new(&dir).join("scatter-node"));
    if released.is_some() {
        // The last release can return only while its feature level is held.
        cluster.nodes[0].set("cluster.max_feature_level", "9");
    }
    cluster.nodes[2].set_executable(released.clone().unwrap_or_else(|| programs::path("scatter-node")));
    cluster.start_all();
    let steps = [("allow", "observe"), ("require", "on"), ("allow", "observe"), ("off", "off")];
    let plain = Credentials { tls: None, ..security.operator() };
    let mut workload = Workload::start_with_long_timeout(3, &cluster.addresses());
    for (step, (tls, auth)) in steps.into_iter().enumerate() {
        for index in 0..5 {
            // Route requests away from the restarting server, as a load balancer would.
            let targets = [if index == 3 { cluster.nodes[0].http } else { gateway(&mut cluster).http }];
            workload.switch_to(&targets);
            workload.wait_progress(5);
            let member = cluster.members().nth(index).expect("five servers");
            security.configure(member, &[("tls.peers", tls), ("tls.http", tls), ("auth.mode", auth)]);
            if index == 2 {
                member.set_executable(
                    released.clone().filter(|_| tls == "off").unwrap_or_else(|| programs::path("scatter-node")),
                );
            }
            if tls == "off" {
                member.unset(&["tls.", "auth."]);
                member.turn_security_off();
            }
            http::set_default_credentials(member.http, if tls == "off" { plain.clone() } else { security.operator() });
            restart(member);
            workload.wait_progress(5);
            assert_eq!(workload.recorder.failed(), 0, "{tls}, program {index}");
        }
        if step == 0 {
            let count = |node: &Member| http::metric(node.http, "scatter_plain_connections{port=\"peer\"}");
            wait::until_true("all peer connections use TLS", || {
                cluster.nodes.iter().all(|node| count(node) == Some(0))
            });
            assert_eq!(
                super::send(&Credentials::default(), admin(&mut cluster).http, "GET", "/v1/ring").status,
                200,
                "observe mode must not reject requests"
            );
        }
    }
    workload.finish(&cluster.addresses());
}

#[test]
fn large_snapshot_transfers_over_tls() {
    let (mut cluster, security) = Cluster::prepare_secure(1);
    cluster.start_all();
    let (data, value) = (gateway(&mut cluster).http, Vec::from_iter((0..1_u32 << 20).map(|at| (at % 251) as u8)));
    (0..24).for_each(|number| drop(put_with_retries(data, &format!("large-{number}"), &value)));
    let new_node = cluster.push_node(&[]);
    security.configure(&mut cluster.nodes[new_node], &scatter_e2e::secure::ENFORCED);
    security.call_as_operator(&mut cluster);
    cluster.nodes[new_node].start();
    let new_node = &cluster.nodes[new_node];
    wait::until_true("the new node has all keys", || new_node.status()["replicas"][0]["keys"] == 24);
    assert_eq!(get_with_retries(new_node.http, "large-23?consistency=any"), Some(value));
}
