//! Cuts, version floors and the record of the last backup, over REST.

use crate::transactions::{KEYS, SHORT_TIMEOUT, ThreeGroups};
use scatter_core::txn::{MAX_INTENT_TIMEOUT, TxnOutcome};
use scatter_e2e::cluster::{Cluster, Member, NO_POLICIES, put_with_retries, text};
use scatter_e2e::cuts::{Cut, Rows, expect_status};
use scatter_e2e::http::{self, Reply, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::process::Process;
use scatter_e2e::{programs, wait};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

pub(crate) const OPEN_CUTS: &str = "scatter_cuts_open";
const FREQUENT_FLUSHES: (&str, &str) = ("storage.flush_interval_ms", "100");

/// A day in microseconds, the unit of versions.
pub(crate) const DAY: u64 = 24 * 3600 * 1_000_000;

/// Writes a key and returns its version.
pub(crate) fn write(server: SocketAddr, key: &str, value: &str) -> u64 {
    put_with_retries(server, key, value.as_bytes()).version().expect("a version")
}

fn values(cut: &Cut, server: SocketAddr) -> Vec<String> {
    cut.rows(server).into_values().map(|(_, value)| value).collect()
}

fn assert_lost(cut: &Cut, server: SocketAddr) {
    let problem = expect_status(410, server, "GET", &cut.page_path()).json();
    assert!(text(&problem["type"]).ends_with("cut-lost"), "{problem}");
}

fn call_with_short_timeout(server: SocketAddr, method: &str, path: &str) -> Reply {
    Request::new(method, path).with_headers(&[SHORT_TIMEOUT]).call(server).expect("a reply")
}

/// Waits until the nodes have flushed all entries that they have applied.
fn wait_for_flush(nodes: &[Member]) {
    let is_flushed = |replica: &Value| replica["flushed"].as_u64() >= replica["applied"].as_u64();
    for node in nodes {
        wait::until_true("a flush", || node.status()["replicas"].as_array().expect("replicas").iter().all(is_flushed));
    }
}

#[test]
fn contents_survive_writes_reshaping_and_failures_between_pages() {
    let settings = [&NO_POLICIES[..], &[FREQUENT_FLUSHES, ("policy.min_size", "1")]].concat();
    let mut cluster = Cluster::start_with(3, &settings);
    let (gateway, operator) = (cluster.start_gateway(), Operator { admin: cluster.start_admin() });
    let (lower, old_nodes) = cluster.group();
    let upper = text(&operator.run_operation(&lower, "split", r#"{"at":"80"}"#)["child"]);
    let row = |number: usize| {
        let value = format!("{number:04}").repeat(if number.is_multiple_of(10) { 250_000 } else { number });
        let key = format!("key-{number}");
        (key.clone(), (write(gateway, &key, &value), value))
    };
    let expected: Rows = (0..40).map(row).collect();
    wait_for_flush(&cluster.nodes);

    let unread = Cut::take(gateway, "1h");
    let mut cut = unread.clone();
    let mut read_on = |server| assert_eq!(cut.read_pages(server, 1), 2, "both parts have more pages");
    read_on(gateway);

    for (index, key) in expected.keys().enumerate() {
        match index % 3 {
            0 => wait::until_true("a delete", || http::delete(gateway, key).is_ok_and(|reply| reply.status < 500)),
            1 => _ = write(gateway, key, "overwritten"),
            _ => _ = write(gateway, &format!("{key}-new"), "created"),
        }
    }
    wait_for_flush(&cluster.nodes);
    read_on(cluster.nodes[0].http);

    for (group, operation, body, groups) in [
        (&upper, "split", r#"{"at":"c0"}"#, 3),
        (&upper, "transfer-leader", "", 3),
        (&lower, "merge", "", 2),
        (&lower, "merge", "", 1),
    ] {
        operator.run_operation(group, operation, body);
        let _ = operator.settled_with(groups);
        read_on(cluster.nodes[groups - 1].http);
    }

    // Any member may be the one that the gateway asks first.
    for node in &mut cluster.nodes {
        node.process().pause();
        read_on(gateway);
        node.process().resume();
    }

    // The group leaves all nodes that have the views, and those nodes delete their replicas.
    let new = cluster.push_node(&settings);
    cluster.nodes[new].start();
    let id = cluster.nodes[new].id();
    old_nodes.iter().chain([&id]).for_each(|node| operator.wait_node_state(node, "alive"));
    operator.run_operation(&lower, "members", &json!({"add": [id], "remove": old_nodes}).to_string());
    for node in &cluster.nodes[..new] {
        wait::until_true("the replica is removed", || node.status()["replicas"] == json!([]));
    }
    expect_status(204, gateway, "PUT", &unread.path());
    read_on(cluster.nodes[new].http);

    // A new gateway has never seen the old members in a route.
    cluster.nodes[..2].iter_mut().for_each(Member::kill);
    let gateway = cluster.start_gateway();
    assert!(cut.rows(gateway) == expected, "the pages differ from the data at the time of the cut");
    assert!(unread.rows(gateway) == expected, "a second reader gets different data");
}

#[test]
fn transaction_that_commits_after_the_cut_is_not_in_it() {
    let ring = ThreeGroups::start(1);
    let commit = ring.prepare(MAX_INTENT_TIMEOUT);
    let before = Cut::take(ring.gateway, "1h");
    assert!(matches!(ring.send(&commit), TxnOutcome::Decided { .. }));
    let after = Cut::take(ring.gateway, "1h");
    ring.wait_until_no_records_remain();
    assert_eq!(values(&before, ring.gateway), ["100"; 3]);
    assert_eq!(values(&after, ring.gateway), ["new", "100", "new"]);
}

#[test]
fn third_cut_is_rejected_until_one_is_freed() {
    let ring = ThreeGroups::start(3);
    let [first, second] = [ring.gateway, ring.cluster.nodes[0].http].map(|server| Cut::take(server, "1h"));
    ring.wait_for_gauge(OPEN_CUTS, 2 * 3);
    let problem = expect_status(429, ring.gateway, "POST", "/v1/cuts").text();
    assert!(["too-many-cuts", &first.id, &second.id].iter().all(|word| problem.contains(word)), "{problem}");
    expect_status(400, ring.gateway, "GET", &first.page_path().replace(&first.id, &second.id));

    for server in ring.cluster.addresses() {
        expect_status(204, server, "DELETE", &first.path());
    }
    ring.wait_for_gauge(OPEN_CUTS, 3);
    assert_lost(&first, ring.gateway);
    write(ring.gateway, KEYS[1], "new");
    assert_eq!(values(&Cut::take(ring.gateway, "1h"), ring.gateway), ["100", "new", "100"]);
    assert_eq!(values(&second, ring.gateway), ["100"; 3]);
}

#[test]
fn cut_expires_after_its_latest_ttl() {
    let ring = ThreeGroups::start(1);
    let renew = |cut: &Cut, ttl: &str| {
        Request::new("PUT", &format!("{}?ttl={ttl}", cut.path())).call(ring.gateway).expect("a reply").status
    };
    // On a busy host, a cut can expire before its renewal arrives.
    let renewed = wait::until("a cut is renewed in time", || {
        let cut = Cut::take(ring.gateway, "2s");
        (renew(&cut, "1h") == 204 && http::get(ring.gateway, &cut.page_path()).expect("a reply").status == 200)
            .then_some(cut)
    });
    let later = Cut::take(ring.gateway, "2s");
    wait::until_true("the later cut expires", || {
        http::get(ring.gateway, &later.page_path()).expect("a reply").status == 410
    });
    wait::until_true("a renewal reports the loss", || renew(&later, "1h") == 410);
    assert_lost(&later, ring.gateway);
    assert_eq!(values(&renewed, ring.gateway), ["100"; 3]);

    wait::until_true("the TTL is shortened", || renew(&renewed, "1s") != 503);
    ring.wait_for_gauge(OPEN_CUTS, 0);
    assert_lost(&renewed, ring.gateway);
}

#[test]
fn cut_is_unavailable_while_its_node_is_down_and_lost_after_the_restart() {
    let mut cluster = Cluster::start_with(1, &[FREQUENT_FLUSHES]);
    let gateway = cluster.start_gateway();
    let cut = Cut::take(gateway, "1h");
    // Without a flush, the node would pin the view again when it replays its log.
    write(gateway, "later", "");
    wait_for_flush(&cluster.nodes);
    assert!(cluster.nodes[0].terminate().success());
    let reply = call_with_short_timeout(gateway, "GET", &cut.page_path());
    assert!(reply.status == 503 && reply.json()["retryable"] == true, "{}", reply.text());
    cluster.nodes[0].start();
    assert_lost(&cut, gateway);
}

/// Restarts a node so that it loses its views. Without the flush, it would pin them again when it replays its log.
fn restart_without_views(node: &mut Member) {
    write(node.http, "restart", "");
    wait_for_flush(std::slice::from_ref(node));
    assert!(node.terminate().success());
    node.start();
    node.wait_ready();
}

#[test]
fn renewal_succeeds_while_only_a_follower_has_the_cut() {
    let mut cluster = Cluster::start_with(2, &[&NO_POLICIES[..], &[FREQUENT_FLUSHES]].concat());
    let (gateway, operator) = (cluster.start_gateway(), Operator { admin: cluster.start_admin() });
    let cut = Cut::take(gateway, "1h");
    restart_without_views(&mut cluster.nodes[0]);
    for _ in 0..2 {
        operator.run_operation(&cluster.group().0, "transfer-leader", "");
        expect_status(204, gateway, "PUT", &cut.path());
    }
}

#[test]
fn backup_completes_despite_three_rollouts() {
    let mut cluster = Cluster::start_with(3, &[FREQUENT_FLUSHES]);
    let (address, target) = (cluster.start_gateway(), cluster.dir().join("backups"));
    for key in ["a", "b", "c", "restart"] {
        write(address, key, &key[..1].repeat(700_000));
    }
    let restarts = |backup: &Process| backup.output().matches("starting again").count();
    // On a busy host, a backup can finish before the test has paused it. The test then tries a slower one.
    let has_lost_three_cuts = ["700000", "200000", "70000"].into_iter().any(|rate| {
        let mut command = Command::new(programs::path("scatterctl"));
        command.args(["backup", "create", "--rate", rate, "--gateway", &address.to_string()]).arg(&target);
        let mut backup = Process::start("scatterctl", command, &cluster.dir().join(format!("backup-{rate}.log")));
        for rollout in 0..3 {
            let is_running = wait::until("the backup has a new cut", || {
                let has_cut = restarts(&backup) >= rollout
                    && cluster.nodes.iter().all(|node| http::metric(node.http, OPEN_CUTS) > Some(0));
                if backup.exit_status().is_some() { Some(false) } else { has_cut.then_some(true) }
            });
            if !is_running {
                break;
            }
            backup.pause();
            cluster.nodes.iter_mut().for_each(restart_without_views);
            let gateway = cluster.gateway.as_mut().expect("a gateway");
            assert!(gateway.terminate().success());
            backup.resume();
            gateway.start();
        }
        assert!(backup.wait().success() && backup.output().contains(": 4 keys"), "{}", backup.output());
        restarts(&backup) >= 3
    });
    assert!(has_lost_three_cuts);
}

#[test]
fn group_without_a_majority_is_named_and_other_groups_accept_writes() {
    let mut ring = ThreeGroups::start_on_separate_nodes();
    let survivor = json!({"add": [ring.cluster.nodes[0].id()]}).to_string();
    ring.operator.run_operation(&ring.groups[1], "members", &survivor);
    ring.cluster.nodes[1].kill();
    wait::until_true("the rejection names the group", || {
        let reply = call_with_short_timeout(ring.gateway, "POST", "/v1/cuts?hold=2s");
        let (problem, group) = (reply.json(), ring.groups[1].as_str());
        assert_eq!(reply.status, 503, "{problem}");
        problem["group"] == group && text(&problem["detail"]).contains(group)
    });
    ring.wait_for_gauge(OPEN_CUTS, 0);

    // The log of a healthy group gets one `Probe` and the write. A pause would add a `Hold` and a `Free`.
    let applied = || ring.cluster.nodes[2].status()["replicas"][0]["applied"].as_u64().expect("a slot");
    wait::until_true("a healthy group accepts a write and is not paused", || {
        let before = applied();
        let cut = Request::new("POST", "/v1/cuts").with_headers(&[SHORT_TIMEOUT]).send(ring.gateway).expect("sent");
        write(ring.gateway, KEYS[2], "new");
        assert_eq!(cut.reply().expect("a reply").status, 503);
        applied() == before + 2
    });
    ring.cluster.nodes[1].start();
    assert_eq!(values(&Cut::take(ring.gateway, "1h"), ring.gateway), ["100", "100", "new"]);
}

#[test]
fn version_floor_survives_restarts_splits_and_merges() {
    let ThreeGroups { mut cluster, gateway, operator, groups } = ThreeGroups::start(3);
    let set_floor = |status, above: u64| {
        expect_status(status, gateway, "POST", &format!("/v1/version-floor?above={above}"));
    };
    let mut floor = write(gateway, KEYS[0], "");
    set_floor(400, floor + 400 * DAY);
    assert!(write(gateway, KEYS[0], "") < floor + DAY);

    // No write separates a floor from the change, so no stored version can carry the floor across it.
    let mut check = |name: &str, change: &mut dyn FnMut()| {
        floor += DAY;
        set_floor(204, floor);
        change();
        for key in KEYS {
            assert!(write(gateway, &format!("{key}/{floor}"), "") > floor, "{key} after a {name}");
        }
    };
    check("lower floor", &mut || set_floor(204, 1));
    check("merge", &mut || _ = operator.run_operation(&groups[0], "merge", ""));
    check("split", &mut || _ = operator.run_operation(&groups[0], "split", r#"{"key":"k/1"}"#));
    check("crash", &mut || {
        cluster.nodes.iter_mut().for_each(Member::kill);
        cluster.start_nodes();
    });
    check("clean restart", &mut || {
        cluster.wait_ready();
        cluster.nodes.iter_mut().for_each(|node| assert!(node.terminate().success()));
        cluster.start_nodes();
    });
    assert!(Cut::take(gateway, "1h").version > floor);
}

#[test]
fn last_backup_survives_a_restart() {
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).expect("a time after 1970").as_secs();
    let mut cluster = Cluster::start_with(2, &[FREQUENT_FLUSHES]);
    let gateway = cluster.start_gateway();
    let metrics = |node: &Member| {
        ["success_timestamp_seconds", "keys", "bytes"]
            .map(|name| http::metric(node.http, &format!("scatter_backup_last_{name}")))
    };
    assert_eq!((metrics(&cluster.nodes[0]), &cluster.nodes[0].status()["last_backup"]), ([Some(0); 3], &Value::Null));

    // The time must come from the clock, even if versions are ahead of it.
    expect_status(204, gateway, "POST", &format!("/v1/version-floor?above={}", write(gateway, "a", "") + DAY));
    let began = now();
    expect_status(204, gateway, "PUT", "/v1/last-backup?age=1h&keys=12&bytes=345");
    let time = wait::until("the record", || cluster.nodes[0].status()["last_backup"]["time_ms"].as_u64()) / 1000;
    assert!((began - 1..=now()).contains(&(time + 3600)), "{time} is not an hour before {began}");
    let wait_for_metrics =
        |node: &Member| wait::until_true("the metrics show the backup", || metrics(node) == [time, 12, 345].map(Some));
    cluster.nodes.iter().for_each(wait_for_metrics);

    // After a flush, the nodes do not replay the record's log entry.
    write(gateway, "a", "");
    wait_for_flush(&cluster.nodes);
    cluster.nodes.iter_mut().for_each(Member::kill);
    cluster.start_nodes();
    cluster.nodes.iter().for_each(wait_for_metrics);
}

#[test]
fn overdue_restore_point_is_reported_until_following_ends() {
    let mut cluster = Cluster::start_with(1, &[FREQUENT_FLUSHES]);
    let gateway = cluster.start_gateway();
    expect_status(204, gateway, "PUT", "/v1/last-restore-point?age=1h&every=10s");
    let saved = cluster.nodes[0].data.join("last-restore-point");
    wait::until_true("the record is saved", || saved.exists());
    write(gateway, "a", "");
    wait_for_flush(&cluster.nodes);
    cluster.nodes[0].kill();
    cluster.start_nodes();

    let operator = Operator { admin: cluster.start_admin() };
    let doctor = || String::from_utf8_lossy(&operator.scatterctl(&["doctor"]).stdout).into_owned();
    let metrics = || {
        ["restore_point", "restore_point_due", "unfollow"]
            .map(|name| http::metric(cluster.nodes[0].http, &format!("scatter_backup_{name}_timestamp_seconds")))
    };
    wait::until_true("doctor warns", || {
        let report = doctor();
        report.contains("backup unfollow") && report.contains("Last restore point: ")
    });
    let time = cluster.nodes[0].status()["last_restore_point"]["time_ms"].as_u64().expect("a time") / 1000;
    wait::until_true("the metrics show the record", || metrics() == [time, time + 310, 0].map(Some));

    expect_status(204, gateway, "DELETE", "/v1/last-restore-point");
    wait::until_true("the metrics show the end", || matches!(metrics(), [Some(0), Some(0), Some(end)] if end > time));
    wait::until_true("doctor is silent", || {
        let report = doctor();
        report.contains("Cluster ID") && !report.contains("restore point")
    });
}
