//! The routes and spellings that Consul's clients use by default.

use super::{index, node, op, txn};
use serde_json::json;
use std::io::{Read as _, Write as _};
use std::time::{Duration, Instant};

#[test]
fn catalog_has_one_node_and_no_services() {
    let (_cluster, consul) = node(&[]);
    let agent = consul.ok("GET agent/self?token=unused", "");
    assert_eq!(agent["Member"], json!({ "Name": "scatter", "Addr": "127.0.0.1" }));
    assert_eq!(consul.ok("GET /status//peers", ""), json!([agent["Stats"]["consul"]["leader_addr"]]));
    assert_eq!(consul.ok("PUT catalog/register", r#"{"node":"scatter","address":"127.0.0.1"}"#), true);
    let (known, begun) = (index(&consul.expect(200, "GET catalog/services", "")), Instant::now());
    assert_eq!(consul.ok(&format!("GET catalog/services?index={known}&wait=300ms"), ""), json!({}));
    assert!(begun.elapsed() >= Duration::from_millis(300));
}

#[test]
fn redundant_segments_are_dropped_unless_stored_keys_have_them() {
    let (_cluster, consul) = node(&[]);
    consul.ok("PUT kv/app//port", "");
    for path in ["app/port", "/app/port", "app/.///port", "app%2F%2Fport", "app//?recurse"] {
        assert_eq!(consul.row(path)["Key"], "app/port", "{path}");
    }
    consul.expect(404, "GET kv/app/../ready", "");

    consul.ok("PUT txn", &txn(["/", "app//old", "app/old"].map(|key| op("set", key))));
    consul.ok("PUT kv/app//new", "");
    assert_eq!(consul.ok(&format!("PUT kv/app//old?acquire={}", consul.session("")), ""), true);
    for (path, key) in [("/", "/"), ("app//old", "app//old"), ("app//port", "app/port")] {
        assert_eq!(consul.row(path)["Key"], key);
    }
    assert_eq!(consul.ok("GET kv/app//?keys", ""), json!(["app//new", "app//old"]));
    consul.ok("DELETE kv/app//?recurse", "");
    consul.expect(400, "DELETE kv/app//?recurse", "");
    consul.ok("DELETE kv/app//p?recurse", "");
    assert_eq!(consul.ok("GET kv/app?keys", ""), json!(["app/old"]));
}

#[test]
fn contenders_cannot_win_different_spellings_of_a_key() {
    let (_cluster, consul) = node(&[]);
    let acquire = || format!("acquire={}", consul.session(""));
    for [slow, fast] in [[acquire(), acquire()], ["cas=0"; 2].map(String::from)] {
        consul.ok("PUT txn", &txn([op("set", "a//lock"), op("delete", "a/lock")]));
        let mut socket = std::net::TcpStream::connect(consul.0.address).expect("a connection");
        let headers = "Host: a\r\nConnection: close\r\nExpect: 100-continue\r\nContent-Length: 1";
        write!(socket, "PUT /v1/kv/a//lock?{slow} HTTP/1.1\r\n{headers}\r\n\r\n").expect("an open connection");
        // The server asks for the body after it has chosen the literal spelling.
        socket.read_exact(&mut [0]).expect("an interim reply");
        consul.ok("DELETE kv/a//lock", "");
        assert_eq!(consul.ok(&format!("PUT kv/a//lock?{fast}"), ""), true);
        socket.write_all(b"v").expect("an open connection");
        let reply = std::io::read_to_string(socket).expect("a reply");
        assert!(reply.ends_with("false"), "{reply}");
    }

    // The literal key appears while the clean one is locked. The lock and its delay still apply to the path.
    let holder = consul.ok("PUT session/create", r#"{"TTL":"1h","LockDelay":"60s"}"#);
    let holder = holder["ID"].as_str().expect("an ID");
    assert_eq!(consul.ok(&format!("PUT kv/b//lock?acquire={holder}"), ""), true);
    consul.ok("PUT txn", &txn([op("set", "b//lock")]));
    let contender = format!("PUT kv/b//lock?{}", acquire());
    assert_eq!(consul.ok(&contender, ""), false);
    consul.ok(&format!("PUT session/destroy/{holder}"), "");
    assert_eq!(consul.ok(&contender, ""), false);
}
