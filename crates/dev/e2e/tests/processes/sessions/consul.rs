//! The places in which the Consul port keeps the description of a session.

use crate::consul::Consul;
use crate::scans::split_at;
use crate::waiting::reply;
use scatter_e2e::cluster::{Cluster, NO_POLICIES, get_with_retries, text};
use scatter_e2e::http::{self, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::sessions::Session;
use scatter_e2e::wait;
use serde_json::{Value, json};

fn start() -> (Cluster, Consul) {
    let mut cluster = Cluster::prepare(1, &NO_POLICIES);
    let consul = Consul::on(&mut cluster.nodes[0]);
    cluster.start_all();
    consul.wait_writable();
    (cluster, consul)
}

#[test]
fn locks_work_while_the_group_of_the_copies_is_down() {
    let (mut cluster, consul) = start();
    let operator = Operator { admin: cluster.start_admin() };
    split_at(operator, "consul-sessions/");
    split_at(operator, "consul-sessions/~");
    let copies = text(&http::get(operator.admin, "/v1/lookup?key=consul-sessions/0").expect("a reply").json()["group"]);
    let other = cluster.push_node(&NO_POLICIES);
    cluster.nodes[other].start();
    let (old, new) = (cluster.nodes[0].id(), cluster.nodes[other].id());
    operator.wait_node_state(&new, "alive");
    operator.run_operation(&copies, "members", &json!({ "add": [new], "remove": [old] }).to_string());
    let before = consul.session(r#","Name":"n""#);
    cluster.nodes[other].kill();

    let during = text(&consul.ok("PUT session/create", r#"{"Name":"n"}"#)["ID"]);
    for id in [&before, &during] {
        assert_eq!(consul.ok(&format!("PUT session/renew/{id}"), "")[0]["Name"], "n");
        for verb in ["acquire", "release", "acquire"] {
            assert_eq!(consul.ok(&format!("PUT kv/lock?{verb}={id}"), ""), true);
        }
        assert_eq!(consul.ok("DELETE kv/lock", ""), true);
    }
    let info = consul.ok(&format!("GET session/info/{during}?index=0"), "")[0].take();
    assert_eq!(info["TTL"], "");

    cluster.nodes[other].start();
    let list = || Some(reply(consul.send("GET session/list", ""))).filter(|reply| reply.status == 200);
    let listed: Vec<Value> = serde_json::from_value(wait::until("a listing", list).json()).expect("an array");
    assert!(listed.len() == 2 && listed.contains(&info), "{listed:?}");
    consul.ok(&format!("GET session/info/{during}?index=1&wait=1ms"), "");
    let copy = format!("consul-sessions/{}", during.replace('-', ""));
    assert!(get_with_retries(cluster.nodes[0].http, &copy).is_some());
}

#[test]
fn session_without_a_note_is_described_by_its_copy() {
    let (cluster, consul) = start();
    let (server, name) = (cluster.nodes[0].http, "n".repeat(600));
    let copy = json!({ "owner": [], "name": name, "ttl": "10m", "deletes": false, "lock_delay_ns": 0 }).to_string();
    // These are the steps of a gateway of release 0.2.0.
    let hex = Session::create(server, "20m").id;
    let path = format!("/v1/kv/consul-sessions/{hex}?session={hex}");
    assert_eq!(Request::new("PUT", &path).with_body(copy.as_bytes()).call(server).expect("a reply").status, 201);
    let old = [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-");
    for id in [old, consul.session(&format!(r#","Name":"{name}","LockDelay":0"#))] {
        assert_eq!(consul.ok(&format!("PUT session/renew/{id}"), "")[0]["Name"], name);
        assert_eq!(consul.ok(&format!("PUT kv/{id}?acquire={id}"), ""), true);
        let stored = get_with_retries(server, &format!("consul-sessions/{}", id.replace('-', "")));
        assert_eq!(stored.as_deref(), Some(copy.as_bytes()));
    }
}
