//! Metadata, lock holders, kept keys and snapshots, over REST and through the client library.

use crate::txn_client::{connect, keys, three_groups};
use crate::waiting::{reply, wait_for_waiters};
use scatter_client::ReadOptions;
use scatter_client::session::OnEnd;
use scatter_client::txn::{If, Op, Put, Txn};
use scatter_e2e::cluster::Cluster;
use scatter_e2e::cuts::{Cut, expect_status};
use scatter_e2e::http::{PendingReply, Request};
use scatter_e2e::sessions::Session;
use scatter_e2e::wait;
use scatter_e2e::watches::Watch;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;

fn send(server: SocketAddr, method: &str, path: &str, headers: &[&str]) -> PendingReply {
    let request = Request { timeout: wait::TIMEOUT, ..Request::new(method, path) };
    request.with_headers(headers).send(server).expect("a connection")
}

fn transact(server: SocketAddr, body: &Value) -> Value {
    Request::new("POST", "/v1/txn").with_body(body.to_string().as_bytes()).call(server).expect("a reply").json()
}

fn attributes(row: &Value) -> Value {
    json!([row["meta"], row["session"], row["created"]])
}

#[test]
fn every_read_shows_the_attributes_of_a_kept_key() {
    let mut cluster = Cluster::start(1);
    let (node, gateway) = (cluster.nodes[0].http, cluster.start_gateway());
    let session = Session::create(gateway, "10m");
    let created =
        expect_status(201, gateway, "PUT", &format!("/v1/kv/k/1?session={}&on_end=keep", session.id)).version();
    let mut watch = Watch::live(gateway, "prefix=k/");
    let mut check = |holder: Option<&str>| {
        let expected = json!(["m", holder, created]);
        let row = watch.read_until("changes")["changes"][0].clone();
        assert_eq!(attributes(&row), expected);
        assert_eq!(row["on_end"].as_str(), holder.map(|_| "keep"));
        for server in [node, gateway] {
            for (method, query) in [("GET", ""), ("HEAD", ""), ("GET", "?wait=1m")] {
                let read = reply(send(server, method, &format!("/v1/kv/k/1{query}"), &["If-Match: *"]));
                let created = read.header("scatter-created").and_then(|text| text.parse::<u64>().ok());
                assert_eq!(json!([read.header("scatter-meta"), read.header("scatter-session"), created]), expected);
            }
            for query in ["", "&keys_only", "&snapshot"] {
                let page = expect_status(200, server, "GET", &format!("/v1/kv?prefix=k/{query}")).json();
                assert_eq!(attributes(&page["keys"][0]), expected, "{query}");
            }
            let get = json!({ "if": [{ "key": "k/1", "meta": "m" }], "then": [{ "op": "get", "key": "k/1" }] });
            assert_eq!(attributes(&transact(server, &get)["results"][0]), expected);
        }
        let page = expect_status(200, gateway, "GET", &Cut::take(gateway, "1h").page_path()).json();
        assert_eq!(attributes(&page["keys"][0]), json!(["m", null, created]));
    };
    expect_status(200, node, "PUT", "/v1/kv/k/1?session=retain&meta=m");
    check(Some(&session.id));
    session.expect_status(204, "DELETE");
    check(None);
}

#[test]
fn options_do_not_change_the_scope_of_an_idempotency_key() {
    let cluster = Cluster::start(1);
    let node = cluster.nodes[0].http;
    let bound = format!("?session={}", Session::create(node, "10m").id);
    for (number, options) in ["?meta=m", &bound, "?session=retain"].into_iter().enumerate() {
        for (key, first, second) in [("a", "", options), ("b", options, "")] {
            let put =
                |query| reply(send(node, "PUT", &format!("/v1/kv/{key}{number}{query}"), &["Idempotency-Key: 1"]));
            assert_eq!([first, second, first].map(|query| put(query).status), [201, 422, 201], "{first}, {second}");
        }
    }
    let metric = |name| scatter_e2e::http::metric(node, name);
    wait::until_true("six records", || metric("scatter_largest_group_idempotency_records") == Some(6));
    assert_eq!(metric("scatter_idempotency_horizon_seconds"), Some(86_400));
}

#[test]
fn waiting_puts_keep_their_options() {
    let cluster = Cluster::start(1);
    let node = cluster.nodes[0].http;
    let [first, second] = [(); 2].map(|()| Session::create(node, "10m"));
    let lock =
        |query: &str, once| send(node, "PUT", &format!("/v1/kv/lock?wait=5m&{query}"), &["If-None-Match: *", once]);
    let row = || expect_status(200, node, "GET", "/v1/kv?prefix=lock").json()["keys"][0].take();
    first.put("lock");
    assert_eq!(row()["session"], first.id);
    let delayed = lock(&format!("session={}&on_end=1h", second.id), "Idempotency-Key: 1");
    wait_for_waiters(&cluster, 1);
    let unbound = lock("meta=m&ttl=2h", "Idempotency-Key: 2");
    wait_for_waiters(&cluster, 2);
    first.expect_status(204, "DELETE");
    assert_eq!(reply(delayed).status, 201);
    second.expect_status(204, "DELETE");
    assert!(row()["session"].is_null() && row()["ttl_ms"].is_u64(), "{}", row());
    expect_status(204, node, "DELETE", "/v1/kv/lock");
    let written = reply(unbound);
    assert!(written.status == 201 && row()["meta"] == "m" && row()["ttl_ms"].is_u64(), "{}", row());
    assert_eq!(reply(lock("meta=m&ttl=2h", "Idempotency-Key: 2")).version(), written.version());
    assert_eq!(reply(lock("meta=other&ttl=2h", "Idempotency-Key: 2")).status, 422);
}

#[test]
fn long_polls_follow_a_prefix_across_groups_and_servers() {
    let mut cluster = three_groups();
    let servers = [cluster.nodes[0].http, cluster.start_gateway()];
    let mut last = expect_status(200, servers[0], "GET", "/v1/kv?prefix=k/&snapshot");
    let poll = |server, index: Option<u64>, wait| {
        let known = format!("If-None-Match: \"{}\"", index.expect("an index"));
        send(server, "GET", &format!("/v1/kv?prefix=k/&wait={wait}"), &[&known])
    };
    for (status, method, key, count) in
        [(201, "PUT", 2, 1), (201, "PUT", 0, 2), (201, "PUT", 1, 3), (204, "DELETE", 2, 2)]
    {
        let (server, before) = (servers[count % 2], last.version());
        let pending = poll(server, before, "5m");
        expect_status(status, servers[0], method, &format!("/v1/kv/k/{key}"));
        last = reply(pending);
        // A long poll may return without a change.
        while last.json()["keys"].as_array().expect("rows").len() != count {
            last = reply(poll(server, last.version(), "5m"));
        }
        assert!(last.version() > before);
    }
    wait::until_true("a long poll ignores another prefix", || {
        expect_status(200, servers[0], "PUT", "/v1/kv/probe");
        last = reply(poll(servers[1], last.version(), "100ms"));
        last.status == 304
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn library_writes_and_reads_attributes() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = three_groups();
    let (client, [lock, kept, timed], hour) = (connect(&cluster).await, keys(), Duration::from_secs(3600));
    let session = client.session(hour).await?;
    let held = session.with_on_end(OnEnd::Expire { ttl_ms: 3_600_000 }).with_meta("old").lock(&lock, "me").await?;
    let (_, read) = client.get_with_attributes(&lock, ReadOptions::default()).await?;
    assert_eq!((read.session(), read.meta()), (Some(session.id()), &b"old"[..]));
    let puts = [
        Put::new(&lock, "").retain_session(),
        Put::new(&kept, "").bind(session.id(), OnEnd::Keep),
        Put::new(&timed, "").ttl(hour),
    ];
    let txn = Txn::new().when([If::meta(&lock, "old")]).then(puts.map(|put| Op::from(put.meta("new"))));
    assert!(client.commit(txn.clone()).await?.succeeded() && !client.commit(txn).await?.succeeded());
    session.end().await?;
    let entries = Vec::from_iter(client.get_many(&keys()).await?.into_iter().flatten());
    assert_eq!(Vec::from_iter(entries.iter().map(|entry| entry.ttl.is_some())), [true, false, true]);
    assert!(entries.iter().all(|entry| entry.attributes.meta() == b"new" && entry.attributes.session().is_none()));
    assert_eq!(entries[0].attributes.created(), Some(held.token()));
    Ok(())
}
