//! Watches over server-sent events, while groups, leaders and gateways change.

mod limits;
mod rollouts;

use crate::scans::{fill, split_at};
use scatter_e2e::cluster::{Cluster, NO_POLICIES, put_with_retries};
use scatter_e2e::cuts::{Cut, expect_status};
use scatter_e2e::http::{self, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::wait;
use scatter_e2e::watches::Watch;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::mpsc::{TryRecvError, channel};

const KEYS: [&str; 4] = ["k/0", "k/1", "k/2", "k/3"];

/// Writes a key exactly once, even if the first attempts have an unknown outcome.
fn put_once(server: SocketAddr, key: &str, value: &str) {
    let (path, once) = (format!("/v1/kv/{key}"), format!("Idempotency-Key: {key}-{value:.16}"));
    wait::until_true(&format!("a write of {key}"), || {
        let reply = Request::new("PUT", &path).with_headers(&[&once]).with_body(value.as_bytes()).call(server);
        reply.is_ok_and(|reply| reply.status < 300)
    });
}

/// Calls `write` repeatedly while `action` runs, and once more afterwards.
fn write_during(mut write: impl FnMut() + Send, action: impl FnOnce()) {
    std::thread::scope(|scope| {
        let (_running, ended) = channel::<()>();
        scope.spawn(move || {
            while ended.try_recv() == Err(TryRecvError::Empty) {
                write();
            }
            write();
        });
        action();
    });
}

#[test]
fn changes_arrive_once_and_in_order_through_reshaping_failover_and_restarts() {
    let mut cluster = Cluster::start_with(3, &NO_POLICIES);
    let (gateway, operator) = (cluster.start_gateway(), Operator { admin: cluster.start_admin() });
    let (mut watch, mut values) = (Watch::live(gateway, "prefix=k/"), Vec::new());
    let mut check = |step: &str, action: &mut dyn FnMut()| {
        let write = || {
            let value = values.len().to_string();
            KEYS.iter().for_each(|key| put_once(gateway, key, &value));
            values.push(value);
        };
        write_during(write, action);
        for key in KEYS {
            watch.read_change(key, values.last().expect("a value"));
            assert_eq!((watch.resets, &watch.history[key]), (0, &values), "{key} after the {step}");
        }
    };
    let wait_for_histories = |cluster: &Cluster| {
        for node in &cluster.nodes {
            wait::until_true("the node records changes", || {
                http::metric(node.http, "scatter_watch_history_bytes") > Some(0)
            });
        }
    };
    check("start", &mut || wait_for_histories(&cluster));
    check("splits", &mut || ["k/1", "k/3"].into_iter().for_each(|key| split_at(operator, key)));
    check("merge", &mut || {
        operator.run_operation(&operator.settled()[0].id, "merge", "");
        let _ = operator.settled_with(2);
    });
    let leader = cluster.leader();
    check("leader's crash", &mut || cluster.nodes[leader].kill());
    for node in (leader..leader + 3).map(|node| node % 3) {
        check("restart of a node", &mut || {
            assert!(node == leader || cluster.nodes[node].terminate().success());
            cluster.nodes[node].start();
            cluster.wait_ready();
            wait_for_histories(&cluster);
        });
    }
}

#[test]
fn whole_watch_shows_no_part_of_a_transaction_over_two_groups() {
    let mut cluster = Cluster::start_with(1, &NO_POLICIES);
    let (node, operator) = (cluster.nodes[0].http, Operator { admin: cluster.start_admin() });
    split_at(operator, "k/1");
    let body = r#"{"then": [{"op": "add", "key": "k/0", "by": 1}, {"op": "add", "key": "k/2", "by": 1}]}"#;
    let add = || drop(Request::new("POST", "/v1/txn").with_body(body.as_bytes()).call(node));
    write_during(add, || {
        let mut watch = Watch::live(node, "prefix=k/&from=state&whole");
        for _ in 0..20 {
            assert_eq!(watch.rows.get("k/0"), watch.rows.get("k/2"));
            watch.read_until("whole");
        }
    });
}

#[test]
fn watch_resumes_at_another_server_after_its_gateway_stops_or_crashes() {
    let mut cluster = Cluster::start(1);
    let node = cluster.nodes[0].http;
    for (key, is_graceful) in [("stopped", true), ("killed", false)] {
        let mut watch = Watch::live(cluster.start_gateway(), &format!("key={key}"));
        put_once(node, key, "before");
        watch.read_change(key, "before");
        let mut gateway = cluster.gateway.take().expect("a gateway");
        if is_graceful {
            assert!(gateway.terminate().success())
        } else {
            gateway.kill()
        }
        assert_eq!(watch.read_to_end().map(|problem| problem["status"].clone()), is_graceful.then(|| 503.into()));
        put_once(node, key, "missed");
        expect_status(204, node, "DELETE", &format!("/v1/kv/{key}"));
        watch.resume(node);
        assert_eq!(watch.history[key], ["before", "missed", "request"]);
        put_with_retries(node, &format!("{key}?ttl=1s"), b"brief");
        watch.read_change(key, "expired");
        assert_eq!(watch.history[key][3..], ["brief", "expired"]);
    }
}

#[test]
fn listings_and_missed_changes_report_the_remaining_ttl() {
    let cluster = Cluster::start(1);
    let node = cluster.nodes[0].http;
    let cursor = Watch::live(node, "prefix=k/").cursor;
    put_with_retries(node, "k/0?ttl=1h", b"value");
    let scanned = wait::until("a scan reports that time has passed", || {
        let page = Request::new("GET", "/v1/kv?prefix=k/").call(node).ok()?.json();
        page["keys"][0]["ttl_ms"].as_u64().filter(|ttl_ms| *ttl_ms < 3_599_000)
    });
    for start in ["from=state".to_owned(), format!("cursor={cursor}")] {
        let mut watch = Watch::open(node, Request::new("GET", &format!("/v1/watch?prefix=k/&{start}")));
        let ttl_ms = watch.read_until("changes")["changes"][0]["ttl_ms"].as_u64().expect("a TTL");
        assert!((3_000_000..3_599_900).contains(&ttl_ms), "{ttl_ms} ms with {start}, after {scanned} ms in a scan");
    }
}

#[test]
fn lost_history_causes_a_reset_with_the_current_state() {
    let cluster = Cluster::start_with(1, &[("watch.history_bytes", "1048576")]);
    let node = cluster.nodes[0].http;
    put_once(node, "k/old", "1");
    let mut watch = Watch::live(node, "prefix=k/&from=state");
    expect_status(204, node, "DELETE", "/v1/kv/k/old");
    put_with_retries(node, "k/new", &vec![b'v'; 1 << 20]);
    put_once(node, "k/new", "2");
    watch.resume(node);
    assert_eq!((watch.resets, watch.rows), (2, Cut::take(node, "1h").rows(node)));
}

#[test]
fn segments_divide_all_changes_between_them() {
    let mut cluster = Cluster::start_with(1, &NO_POLICIES);
    let (node, operator) = (cluster.nodes[0].http, Operator { admin: cluster.start_admin() });
    operator.run_operation(&cluster.group().0, "split", r#"{"at":"70"}"#);
    let watches = [0, 1, 2].map(|index| Watch::live(node, &format!("segment={index}/3")));
    (0..40).for_each(|number| put_once(node, &format!("key-{number}"), "value"));
    let mut rows = BTreeMap::new();
    for mut watch in watches {
        watch.resume(node);
        assert!(watch.resets == 0 && !watch.rows.is_empty());
        assert!(watch.rows.into_iter().all(|(key, row)| rows.insert(key, row).is_none()), "the segments overlap");
    }
    assert_eq!(rows, Cut::take(node, "1h").rows(node));
}

#[test]
fn listing_of_many_pages_under_writes_ends_in_the_stored_state() {
    let mut cluster = Cluster::start_with(1, &NO_POLICIES);
    let (gateway, operator) = (cluster.start_gateway(), Operator { admin: cluster.start_admin() });
    let keys = fill(gateway, "k", 200, &[b'v'; 32 << 10]);
    put_with_retries(gateway, "k/large", &vec![b'v'; 1 << 20]);
    split_at(operator, &keys[100]);
    let (mut watches, mut round) = (Vec::new(), 0);
    let write = || {
        round += 1;
        put_once(gateway, &keys[round % 20 * 10], &round.to_string());
        http::delete(gateway, &keys[round * 7 % 20 * 10]).expect("a reply");
    };
    write_during(write, || watches.extend((0..2).map(|_| Watch::live(gateway, "prefix=k/&from=state"))));
    let last_of_each_group = [&keys[0], &keys[199]];
    last_of_each_group.iter().for_each(|key| put_once(gateway, key, "last"));
    let stored = Cut::take(gateway, "1h").rows(gateway);
    for mut watch in watches {
        last_of_each_group.iter().for_each(|key| watch.read_change(key, "last"));
        assert!(watch.resets == 1 && watch.rows == stored, "{} resets, keys {:?}", watch.resets, watch.rows.keys());
    }
}

#[test]
fn damaged_and_foreign_cursors_are_rejected() {
    let clusters = [Cluster::start(1), Cluster::start(1)];
    let [node, foreign_node] = clusters.each_ref().map(|cluster| cluster.nodes[0].http);
    let own = Watch::live(node, "prefix=k/").cursor;
    let damage =
        |at: usize| format!("{}{}{}", &own[..at], if own[at..].starts_with('A') { 'B' } else { 'A' }, &own[at + 1..]);
    let others = [
        Watch::live(node, "prefix=j/").cursor,
        Watch::live(foreign_node, "prefix=k/").cursor,
        own[..own.len() / 2].to_owned(),
        "!".to_owned(),
    ];
    for cursor in (0..own.len() - 1).map(damage).chain(others) {
        let path = format!("/v1/watch?prefix=k/&cursor={cursor}");
        let head = Request::new("GET", &path).send(node).expect("sent").read_until("\r\n");
        assert!(head.starts_with("HTTP/1.1 400"), "{cursor}: {head}");
    }
    assert_eq!(Watch::live(node, &format!("prefix=k/&cursor={own}")).resets, 0);
}
