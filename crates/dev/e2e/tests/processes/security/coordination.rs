//! The permissions of watches and sessions, over TLS.

use super::peer_port::add_edge;
use super::{add_user, gateway, reload, send};
use scatter_e2e::cluster::{Cluster, put_with_retries};
use scatter_e2e::http::{self, Request};
use scatter_e2e::sessions::Session;
use scatter_e2e::wait;
use scatter_e2e::watches::Watch;
use serde_json::json;

#[test]
fn watches_of_a_user_are_limited_and_end_with_their_permission() {
    let (mut cluster, security) = Cluster::prepare_secure(1);
    let user = add_user(&security, "watcher", "read = [\"kept/\", \"withdrawn/\"]", "");
    for server in cluster.nodes.iter_mut().chain(&mut cluster.gateway) {
        server.set("api.maximum_watchers_per_user", "2");
    }
    cluster.start_all();
    let servers = [cluster.nodes[0].http, gateway(&mut cluster).http];
    let watches = servers.map(|server| {
        for query in ["key=private/1", "prefix=private/", "segment=1/2"] {
            assert_eq!(send(&user, server, "GET", &format!("/v1/watch?{query}")).status, 403, "{query}");
        }
        ["/v1/watch?prefix=kept/", "/v1/watch?prefix=withdrawn/"].map(|path| {
            let mut watch = Watch::open(server, Request::new("GET", path).with_credentials(&user));
            watch.read_until("live");
            watch
        })
    });
    for reply in servers.map(|server| send(&user, server, "GET", "/v1/watch?key=kept/1")) {
        assert!(reply.status == 429 && reply.text().contains("maximum_watchers_per_user"), "{}", reply.text());
    }
    reload(&mut cluster, || security.write("auth.toml", &security.read("auth.toml").replace(", \"withdrawn/\"", "")));
    let value = "v".repeat(200_000);
    for key in ["withdrawn/1", "kept/1"] {
        put_with_retries(servers[0], key, value.as_bytes());
    }
    for [mut kept, mut withdrawn] in watches {
        assert_eq!(withdrawn.read_to_end().expect("a reason")["status"], 403);
        assert!(withdrawn.history.is_empty());
        kept.read_change("kept/1", &value);
    }
}

#[test]
fn waiting_poll_returns_no_change_after_its_certificate_loses_the_permission() {
    let (mut cluster, security) = Cluster::prepare_secure(1);
    add_edge(&security, "gateway");
    cluster.start_all();
    let (node, mut watch) = (cluster.nodes[0].http, Watch::live(gateway(&mut cluster).http, "prefix=public/"));
    wait::until_true("the poll waits", || http::metric(node, "scatter_watch_polls") > Some(0));
    reload(&mut cluster, || security.write("auth.toml", &security.read("auth.toml").replace("public/", "other/")));
    put_with_retries(node, "public/1", b"secret");
    assert_eq!(watch.read_to_end().expect("a reason")["status"], 403);
    assert!(watch.history.is_empty());
}

#[test]
fn session_is_hidden_from_other_users() {
    let (mut cluster, security) = Cluster::prepare_secure(1);
    let reader = add_user(&security, "observer", "read = [\"*\"]", "");
    let other = add_user(&security, "other", "write = [\"*\"]", "");
    cluster.start_all();
    for server in [cluster.nodes[0].http, gateway(&mut cluster).http] {
        let session = Session::create(server, "10m");
        session.put("bound");
        assert_eq!(send(&reader, server, "POST", "/v1/sessions?ttl=10m").status, 403);
        let (own, put) = (format!("/v1/sessions/{}", session.id), format!("/v1/kv/k?session={}", session.id));
        for (method, path) in [("GET", &own), ("PUT", &own), ("PUT", &put)] {
            assert_eq!(send(&other, server, method, path).status, 404, "{method} {path}");
        }
        assert_eq!(send(&other, server, "GET", "/v1/sessions").json()["sessions"], json!([]));
        send(&other, server, "DELETE", &own);
        session.expect_status(200, "PUT");
        session.expect_status(204, "DELETE");
    }
}
