//! Invalid security files, expired certificates and unprotected ports.

use super::{admin, gateway, problems};
use scatter_e2e::cluster::{Cluster, put_with_retries};
use scatter_e2e::secure::CLUSTER;
use scatter_e2e::{http, wait};
use scatter_tls::{Program, Validity, issue};
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, SystemTime};

#[test]
fn invalid_file_fails_startup_and_is_reported_on_reload() {
    let (mut cluster, security) = Cluster::prepare_secure(1);
    let bad = [
        ("node.key", security.read("admin.key"), "node.key (`tls.key`): it is not the key of"),
        ("node.pem", security.read("node.pem")[..300].to_owned(), "node.pem, line 1"),
        ("auth.toml", "[who.a]\n\nroles = [\"none\"]".to_owned(), "auth.toml, line 3"),
    ];
    let with = |name: &str, text: &str, check: &mut dyn FnMut()| {
        let good = security.read(name);
        security.write(name, text);
        check();
        security.write(name, &good);
    };
    for (name, text, expected) in &bad {
        with(name, text, &mut || {
            cluster.nodes[0].start();
            assert_eq!(cluster.nodes[0].wait().code(), Some(2));
            assert!(cluster.nodes[0].output().contains(expected), "{}", cluster.nodes[0].output());
        });
    }
    std::fs::set_permissions(security.path("gateway.key"), std::fs::Permissions::from_mode(0o644)).expect("a key");
    cluster.start_all();
    gateway(&mut cluster).wait_for_log("is world-readable");
    assert!(!cluster.nodes[0].output().contains("is world-readable"));
    let admin = admin(&mut cluster).http;
    for (name, text, expected) in &bad {
        with(name, text, &mut || {
            cluster.send_sighup();
            wait::until_true(expected, || {
                problems(admin, "files_not_taken").iter().any(|text| text.contains(expected))
            });
            put_with_retries(cluster.nodes[0].http, "a", b"1");
        });
    }
    // The servers reload the restored files even without SIGHUP.
    wait::until_true("the files are reloaded", || problems(admin, "files_not_taken").is_empty());
}

#[test]
fn server_with_expired_certificate_waits_for_renewal() {
    let (mut cluster, security) = Cluster::prepare_secure(1);
    let (now, day) = (SystemTime::now(), Duration::from_secs(86_400));
    let sign = |program: Program, validity| {
        security
            .authority
            .sign(program.label(), &[program.name(CLUSTER), "127.0.0.1".to_owned()], validity)
            .expect("signed")
    };
    sign(Program::Gateway, Validity { from: now - day * 2, until: now - day });
    sign(Program::Node, Validity { from: now - day * 4, until: now + day });
    cluster.members().for_each(|member| member.start());
    let data = gateway(&mut cluster).http;
    let ready = wait::until("the gateway replies", || {
        http::Request::new("GET", "/readyz").with_credentials(&http::Credentials::default()).call(data).ok()
    });
    assert!(
        ready.status == 503 && ready.text().contains("gateway.pem") && ready.text().contains("clock says"),
        "{}",
        ready.text()
    );
    gateway(&mut cluster).wait_for_log("finds this side's certificate expired");
    sign(Program::Gateway, issue::validity(now, issue::DEFAULT_LIFETIME_DAYS));
    gateway(&mut cluster).process().signal(libc::SIGHUP).expect("a running process");
    put_with_retries(data, "a", b"1");
    admin(&mut cluster).wait_ready();
    assert!(problems(admin(&mut cluster).http, "certificate").concat().contains("last quarter"));
}

#[test]
fn permissive_modes_on_public_ports_are_reported() {
    let (mut cluster, security) = Cluster::prepare_secure(1);
    let node = &mut cluster.nodes[0];
    node.set("http.listen", &format!("0.0.0.0:{}", node.http.port()));
    node.set("peer.listen", &format!("0.0.0.0:{}", node.peer.port()));
    node.set("peer.advertise", &node.peer.to_string());
    security.configure(node, &[("tls.peers", "allow"), ("tls.http", "allow"), ("auth.mode", "observe")]);
    cluster.start_all();
    let admin = admin(&mut cluster).http;
    let problem = wait::until("a problem", || problems(admin, "unprotected").pop());
    for setting in ["tls.peers = ", "tls.http = ", "auth.mode = "] {
        assert!(problem.contains(setting), "{problem}");
        cluster.nodes[0].wait_for_log(setting);
    }
    cluster.nodes[0].kill();
    security.configure(&mut cluster.nodes[0], &scatter_e2e::secure::ENFORCED);
    cluster.nodes[0].start();
    cluster.nodes[0].wait_ready();
    assert_eq!(cluster.nodes[0].status()["security"], serde_json::json!([]));
}
