//! Tokens, roles and per-user limits on the Consul port, over TLS.

use super::{add_user, gateway, reload};
use crate::consul::{Consul, op, txn};
use crate::waiting::{reply, wait_for_waiters};
use scatter_e2e::cluster::Cluster;
use scatter_e2e::http::{self, Credentials};
use serde_json::json;

#[test]
fn consul_port_enforces_roles_owners_and_rates() {
    let (mut cluster, security) = Cluster::prepare_secure(1);
    let locker = add_user(&security, "locker", "read = [\"consul/lock\"]\nwrite = [\"consul/lock\"]", "");
    let blind = add_user(&security, "blind", "write = [\"consul/\"]", "");
    let slow = add_user(&security, "slow", "write = [\"consul/\"]", "requests_per_second = 2");
    let (consul, native) = (Consul::on(gateway(&mut cluster)), gateway(&mut cluster).http);
    cluster.start_all();
    let act_as = |user: &Credentials| {
        let header = user.header.as_ref().map(|header| header.replace("Authorization: Bearer", "X-Consul-Token:"));
        http::set_default_credentials(consul.0.address, Credentials { header, ..user.clone() });
    };
    assert!(consul.expect(400, "GET kv/lock", "").text().contains("HTTPS"));
    for header in [None, Some("X-Consul-Token: wrong".to_owned())] {
        act_as(&Credentials { header, ..security.operator() });
        consul.expect(403, "GET kv/lock", "");
    }
    http::set_default_credentials(consul.0.address, security.operator());
    consul.wait_writable();

    act_as(&locker);
    consul.expect(404, "GET kv/lock", "");
    let id = consul.session("");
    assert_eq!(consul.ok(&format!("PUT kv/lock?acquire={id}"), "v"), true);
    assert_eq!(consul.ok("GET session/list", "")[0]["ID"], id);
    for request in ["GET kv/ready", "PUT kv/x", "DELETE kv/ready", "GET kv/lock?keys", "DELETE kv/lock?recurse"] {
        consul.expect(403, request, "");
    }
    consul.expect(403, "PUT txn", &txn([op("delete", "lock"), op("check-not-exists", "x")]));
    let before = consul.row("lock");

    act_as(&blind);
    for request in
        ["PUT kv/lock?release=", "PUT kv/x?acquire=", "PUT session/renew/", "PUT session/destroy/", "GET session/info/"]
    {
        consul.expect(403, &format!("{request}{id}"), "");
    }
    gateway(&mut cluster).wait_for_log("the session belongs to another user");
    assert_eq!(consul.ok("GET session/list", ""), json!([]));
    consul.expect(403, "PUT txn", &txn([op("get", "lock")]));
    let after = consul.ok("PUT txn", &txn([op("set", "lock")]))["Results"][0]["KV"].take();
    assert!(after["Session"] == id && after["ModifyIndex"] != before["ModifyIndex"], "{after}");

    consul.ok("DELETE kv/lock", "");
    assert_eq!(consul.ok(&format!("PUT kv/lock?acquire={}", consul.session("")), ""), true);

    act_as(&slow);
    let id = consul.session("");
    consul.ok("PUT txn", &txn(vec![op("set", "x"); 128]));
    consul.expect(429, "PUT kv/x", "");
    assert_eq!(super::send(&slow, native, "PUT", "/v1/kv/consul/x").status, 429);
    consul.ok(&format!("PUT session/renew/{id}"), "");

    act_as(&locker);
    let blocked = consul.send(&format!("GET kv/lock?index={}", consul.row("lock")["ModifyIndex"]), "");
    wait_for_waiters(&cluster, 1);
    reload(&mut cluster, || security.write("auth.toml", &security.read("auth.toml").replace("consul/lock", "other")));
    assert_eq!(reply(blocked).status, 403);
}

#[test]
fn token_in_the_url_has_the_roles_and_rate_of_its_user() {
    let (mut cluster, security) = Cluster::prepare_secure(1);
    let role = "read = [\"consul/app/\"]\nwrite = [\"consul/app/\"]";
    let header = add_user(&security, "spring", role, "requests_per_second = 50").header.expect("a header");
    let token = header.rsplit(' ').next().expect("a token");
    let consul = Consul::on(gateway(&mut cluster));
    cluster.start_all();
    let expect = |status, request: &str| {
        let text = consul.expect(status, &format!("{request}token={token}"), "").text();
        assert!(!text.contains(token), "{text}");
        text
    };
    assert!(expect(400, "GET kv/app/0?").contains("HTTPS"));
    gateway(&mut cluster).wait_for_log("spring (exposed)");
    http::set_default_credentials(consul.0.address, security.operator());
    consul.wait_writable();
    consul.ok("PUT txn", &txn((0..128).map(|number| op("set", &format!("app/{number}")))));
    consul.ok("PUT txn", &txn([op("set", "/app/secret"), op("set", "app/z")]));
    expect(403, "GET kv/app/0?");

    http::set_default_credentials(consul.0.address, Credentials { header: None, ..security.operator() });
    consul.expect(403, "GET kv/app/0?token=wrong", "");
    assert_eq!(expect(200, "GET kv//app/0?raw&index=1&"), "v");
    expect(404, "GET kv//app/secret?");
    expect(403, "GET kv//ready?");
    expect(400, "GET kv/app/0?index=x&");
    // The first page exceeds the rate limit, so the second has to wait.
    expect(200, "DELETE kv/app/?recurse&");
    http::set_default_credentials(consul.0.address, security.operator());
    consul.expect(404, "GET kv/app/?keys", "");
    assert!(gateway(&mut cluster).terminate().success());
    assert!(!gateway(&mut cluster).output().contains(token));
}
