//! Long polls and locks (`?wait=`) across leader changes, and the examples in the docs.

use scatter_e2e::cluster::{Cluster, NO_POLICIES, get_with_retries, put_with_retries};
use scatter_e2e::http::{self, PendingReply, Reply, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::wait;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

const ABSENT: &str = "If-None-Match: *";

/// Sends a request whose `wait` exceeds the test's timeout.
fn send_waiting(to: SocketAddr, method: &str, key: &str, headers: &[&str], body: &[u8]) -> PendingReply {
    let path = format!("/v1/kv/{key}?wait=5m");
    let request = Request { timeout: wait::TIMEOUT, ..Request::new(method, &path) };
    request.with_headers(headers).with_body(body).send(to).expect("sent")
}

pub(crate) fn reply(sent: PendingReply) -> Reply {
    sent.reply().expect("a reply")
}

pub(crate) fn wait_for_waiters(cluster: &Cluster, count: u64) {
    let nodes = cluster.nodes.iter().filter(|node| node.is_running());
    let waiting = || nodes.clone().filter_map(|node| http::metric(node.http, "scatter_key_waiters")).sum::<u64>();
    wait::until_true(&format!("{count} requests are waiting"), || waiting() == count);
}

fn release(at: SocketAddr) {
    wait::until_true("the lock is free", || http::delete(at, "lock").is_ok_and(|reply| reply.status == 204));
}

#[test]
fn long_polls_survive_split_and_failover() {
    let mut cluster = Cluster::start_with(3, &NO_POLICIES);
    let (gateway, operator) = (cluster.start_gateway(), Operator { admin: cluster.start_admin() });
    let known =
        |key| format!("If-None-Match: {}", put_with_retries(gateway, key, b"old").header("etag").expect("an ETag"));
    let (changed_condition, deleted_condition) = (known("k/1"), known("k/3"));
    let (leader, group) = (cluster.leader(), cluster.group().0);
    let polls = [
        send_waiting(gateway, "GET", "k/1", &[&changed_condition], b""),
        send_waiting(cluster.nodes[(leader + 1) % 3].http, "GET", "k/2", &["If-Match: *"], b""),
        send_waiting(gateway, "GET", "k/3", &[&deleted_condition], b""),
    ];
    wait_for_waiters(&cluster, 3);
    operator.run_operation(&group, "split", r#"{"key": "k/2"}"#);
    wait_for_waiters(&cluster, 3);
    cluster.nodes[leader].kill();
    wait_for_waiters(&cluster, 3);
    let unchanged =
        Request::new("GET", "/v1/kv/k/1?wait=50ms").with_headers(&[&changed_condition]).call(gateway).expect("a reply");
    assert_eq!((unchanged.status, unchanged.header("scatter-consistency")), (304, Some("linearizable")));
    ["k/1", "k/2"].iter().for_each(|key| drop(put_with_retries(gateway, key, b"new")));
    wait::until_true("the key is deleted", || http::delete(gateway, "k/3").is_ok_and(|reply| reply.status < 500));
    let [changed, created, gone] = polls.map(reply);
    assert_eq!((changed.text(), created.text(), gone.status), ("new".into(), "new".into(), 404));
    wait_for_waiters(&cluster, 0);
}

#[test]
fn lock_is_fifo_and_skips_disconnected_clients() {
    let mut cluster = Cluster::start(3);
    let gateway = cluster.start_gateway();
    put_with_retries(gateway, "lock", b"first");
    let leader = cluster.leader();
    let decided = |cluster: &Cluster| http::metric(cluster.nodes[leader].http, "scatter_proposals_decided_total");
    let before = decided(&cluster);
    let mut lockers = Vec::new();
    for number in 0..5 {
        let to = if number % 2 == 0 { gateway } else { cluster.nodes[(leader + 1) % 3].http };
        lockers.push((number, send_waiting(to, "PUT", "lock", &[ABSENT], &[number])));
        wait_for_waiters(&cluster, u64::from(number) + 1);
    }
    assert_eq!(decided(&cluster), before, "waiting must not write to the log");
    drop(lockers.remove(1));
    wait_for_waiters(&cluster, 4);
    // By the time this request times out, the last waiter has also received its ticket (its place in the wait queue).
    let late = Request::new("PUT", "/v1/kv/lock?wait=200ms").with_headers(&[ABSENT]).call(gateway).expect("a reply");
    assert!(late.status == 412 && late.is_not_applied(), "{}", late.text());
    cluster.nodes[leader].kill();
    wait_for_waiters(&cluster, 4);
    for (number, locker) in lockers {
        release(gateway);
        assert_eq!(reply(locker).status, 201);
        assert_eq!(get_with_retries(gateway, "lock"), Some(vec![number]));
    }
    wait_for_waiters(&cluster, 0);
    release(gateway);
    assert_eq!(get_with_retries(gateway, "lock"), None);
}

#[test]
fn long_poll_fails_over_from_paused_leader() {
    let mut cluster = Cluster::start(3);
    let gateway = cluster.start_gateway();
    let known = format!("If-None-Match: {}", put_with_retries(gateway, "k", b"old").header("etag").expect("an ETag"));
    let (leader, poll) = (cluster.leader(), send_waiting(gateway, "GET", "k", &[&known], b""));
    wait_for_waiters(&cluster, 1);
    cluster.nodes[leader].process().pause();
    put_with_retries(cluster.nodes[(leader + 1) % 3].http, "k", b"new");
    assert_eq!(reply(poll).text(), "new");
}

#[test]
fn expired_lock_is_acquired_and_retry_is_idempotent() {
    let cluster = Cluster::start(1);
    let node = cluster.nodes[0].http;
    put_with_retries(node, "lock?ttl=1s", b"first");
    let lock = || reply(send_waiting(node, "PUT", "lock", &[ABSENT, "Idempotency-Key: mine"], b"second"));
    let (first, retry) = (lock(), lock());
    assert_eq!((first.status, retry.status, retry.version()), (201, 201, first.version()));
}

#[test]
fn waits_are_limited_and_end_on_shutdown() {
    let mut cluster = Cluster::start(1);
    let gateway = cluster.prepare_gateway();
    gateway.set("api.maximum_waiting_requests", "2");
    gateway.start();
    gateway.wait_ready();
    let gateway = gateway.http;
    put_with_retries(gateway, "lock", b"first");
    for method in ["GET", "PUT"] {
        let unconditional = Request::new(method, "/v1/kv/lock?wait=1s").call(gateway).expect("a reply");
        assert!(unconditional.status == 400 && unconditional.text().contains("If-None-Match"), "{method}");
    }
    let too_long = Request::new("PUT", "/v1/kv/lock?wait=11m").with_headers(&[ABSENT]).call(gateway).expect("a reply");
    assert!(too_long.status == 400 && too_long.text().contains("api.maximum_wait_ms"));
    assert_eq!(reply(send_waiting(gateway, "PUT", "lock", &[ABSENT, "Request-Timeout: 2s"], b"")).status, 412);
    wait_for_waiters(&cluster, 0);
    let waiting = [
        send_waiting(gateway, "PUT", "lock", &[ABSENT], b""),
        send_waiting(gateway, "GET", "none", &["If-Match: *"], b""),
    ];
    wait_for_waiters(&cluster, 2);
    let third = reply(send_waiting(gateway, "GET", "none", &["If-Match: *"], b""));
    assert!(third.status == 503 && third.text().contains("api.maximum_waiting_requests"), "{}", third.text());
    assert_eq!(get_with_retries(gateway, "lock"), Some(b"first".to_vec()));
    assert_eq!(cluster.gateway.as_mut().expect("the server was started").terminate().code(), Some(0));
    let [write, read] = waiting.map(reply);
    assert_eq!((write.status, write.is_not_applied(), read.status), (503, true, 503));
}

/// Runs the first shell script under `heading` in the docs.
fn example(heading: &str, gateway: SocketAddr, cluster: &Cluster) -> Child {
    let pages = concat!(
        include_str!("../../../../../docs/how-to/coordination.md"),
        include_str!("../../../../../docs/reference/http-api.md")
    );
    let (_, section) = pages.split_once(&format!("# {heading}\n")).expect(heading);
    let script = section.split("```").nth(1).and_then(|block| block.strip_prefix("sh\n")).expect("a script");
    let mut shell = Command::new("sh");
    shell.args(["-ec", &script.replace("127.0.0.1:8080", &gateway.to_string())]).env("no_proxy", "*");
    shell.current_dir(cluster.dir()).stdout(Stdio::piped()).spawn().expect("a shell")
}

fn printed(mut child: Child) -> String {
    let status = wait::until("the example exits", || child.try_wait().expect("a child"));
    assert!(status.success(), "{status}");
    String::from_utf8(child.wait_with_output().expect("the script's output").stdout).expect("UTF-8")
}

#[test]
fn documented_examples_work() {
    if Command::new("curl").arg("--version").output().is_err() {
        return scatter_e2e::skip("the examples of the documentation", "curl is not installed");
    }
    let mut cluster = Cluster::start(1);
    let gateway = cluster.start_gateway();
    put_with_retries(gateway, "locks/report", b"another");
    let lock = example("A lock", gateway, &cluster);
    wait_for_waiters(&cluster, 1);
    assert_eq!(http::delete(gateway, "locks/report").expect("a reply").status, 204);
    assert!(printed(lock).starts_with("working under \"1"));
    assert_eq!(get_with_retries(gateway, "locks/report"), None);
    wait_for_waiters(&cluster, 0);

    let answered = || http::get(gateway, "/metrics").expect("metrics").text().contains(r#""wait",status="200"} 1"#);
    let poll = example("A long poll", gateway, &cluster);
    wait_for_waiters(&cluster, 1);
    put_with_retries(gateway, "config/mode", b"slow");
    wait::until_true("the first poll returns", answered);
    put_with_retries(gateway, "config/mode", b"fast");
    assert_eq!(printed(poll), "slow\nfast\n");

    (1..=3).for_each(|nth| drop(put_with_retries(gateway, &format!("users/{nth}"), b"Ada")));
    let listed = printed(example("Scans", gateway, &cluster));
    let lines: Vec<serde_json::Value> = listed.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!((lines.len(), &lines[0]["keys"][1]["key"], &lines[3]["key"]), (4, &"users/2".into(), &"users/3".into()));
    assert!(lines[0]["cursor"].is_string());
}
