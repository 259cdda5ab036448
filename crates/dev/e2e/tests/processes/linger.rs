//! `http.linger_ms`: a server keeps serving after SIGTERM, because clients learn of the shutdown late.

use scatter_e2e::cluster::{Cluster, Member, get_with_retries, put_with_retries};
use scatter_e2e::http::{self, Connection, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::wait;

/// A linger period longer than any test.
const LONG_LINGER: [(&str, &str); 1] = [("http.linger_ms", "600000")];

/// Sends SIGTERM and checks that the server becomes unready but still serves requests.
fn expect_serving_after_sigterm(member: &mut Member, key: &str) {
    let mut keep_alive = Connection::new(member.http);
    let read = keep_alive.call(Request::new("GET", "/v1/kv/before")).expect("a reply");
    assert_eq!((read.status, read.header("connection")), (200, None), "{}", read.text());
    member.process().terminate();
    wait::until_true("the server becomes unready", || {
        let ready = http::get(member.http, "/readyz").expect("the server still accepts connections");
        ready.status == 503 && ready.text().contains("shutting down")
    });
    let path = format!("/v1/kv/{key}");
    for (connection, method, status) in [
        (&mut keep_alive, "PUT", 201),
        (&mut Connection::new(member.http), "GET", 200),
        (&mut Connection::new(member.http), "DELETE", 204),
    ] {
        let reply = connection.call(Request::new(method, &path)).expect("a reply");
        assert_eq!((reply.status, reply.header("connection")), (status, Some("close")), "{method}: {}", reply.text());
    }
    assert_eq!(http::get(member.http, "/livez").expect("a reply").status, 200);
    assert!(member.process().exit_status().is_none(), "{}", member.output());
    // A second SIGTERM forces an immediate exit.
    member.process().terminate();
    assert_eq!(member.wait().code(), Some(1));
}

#[test]
fn servers_keep_serving_during_linger_period() {
    let mut cluster = Cluster::start_with(3, &LONG_LINGER);
    put_with_retries(cluster.nodes[0].http, "before", b"1");
    let gateway = cluster.prepare_gateway();
    gateway.set("http.linger_ms", "600000");
    gateway.start();
    gateway.wait_ready();
    expect_serving_after_sigterm(gateway, "by-gateway");

    let leader = cluster.leader();
    expect_serving_after_sigterm(&mut cluster.nodes[leader], "by-node");
    let other = cluster.leader_without(&[leader]);
    assert_eq!(get_with_retries(cluster.nodes[other].http, "before").as_deref(), Some(&b"1"[..]));

    // Without a second signal, the server exits cleanly when the linger period ends.
    let node = &mut cluster.nodes[leader];
    node.set("http.linger_ms", "100");
    node.start();
    node.wait_ready();
    assert_eq!(node.terminate().code(), Some(0), "{}", node.output());
}

#[test]
fn no_other_node_is_ok_to_stop_from_sigterm_until_the_restart() {
    let mut cluster = Cluster::start_with(3, &LONG_LINGER);
    let operator = Operator { admin: cluster.start_admin_with(&[("admin.keep_ms", "0")]) };
    let [first, second] = [0, 1].map(|index| cluster.nodes[index].id());
    let expect_ok = |node: &str| {
        let run = operator.scatterctl(&["ok-to-stop", node, "--wait", "--timeout", "1m"]);
        assert!(run.status.success(), "{run:?}");
    };
    cluster.nodes[0].process().terminate();
    wait::until_true("the lingering node does not count", || {
        let run = operator.scatterctl(&["ok-to-stop", &second]);
        run.status.code() == Some(4) && String::from_utf8_lossy(&run.stdout).contains("shutting down")
    });
    cluster.nodes[0].kill();
    assert!(!operator.scatterctl(&["ok-to-stop", "--any"]).status.success());
    expect_ok(&first);
    cluster.nodes[0].start();
    expect_ok(&second);
}
