//! The permissions and audit events of cuts, version floors and backup records.

use super::{add_user, gateway, send};
use scatter_e2e::cluster::{Cluster, put_with_retries};
use scatter_e2e::cuts::{Cut, expect_status};
use scatter_e2e::wait;
use serde_json::Value;

#[test]
fn backup_routes_need_their_own_permissions_and_are_audited() {
    let (mut cluster, security) = Cluster::prepare_secure(1);
    let users = [
        ("powerful", "read = [\"*\"]\nwrite = [\"*\"]\norders = [\"*\"]\nstatus = true"),
        ("partial", "backup = true\nread = [\"public/\"]"),
        ("restorer", "restore = true"),
        ("archiver", "backup = true\nread = [\"*\"]"),
    ]
    .map(|(name, permissions)| add_user(&security, name, permissions, ""));
    let audit_file = |name: &str| security.path(&format!("{name}.audit"));
    for member in cluster.members() {
        member.set("auth.audit_file", &audit_file(&member.name).display().to_string());
    }
    cluster.start_all();
    for (name, server) in [("node-1", cluster.nodes[0].http), ("gateway", gateway(&mut cluster).http)] {
        put_with_retries(server, "private/1", b"canary");
        let cut = Cut::take(server, "1h");
        for (method, path, expected) in [
            ("POST", "/v1/cuts?hold=2s", [403, 403, 403, 201]),
            ("GET", &cut.page_path(), [403, 403, 403, 200]),
            ("PUT", &format!("{}?ttl=1h", cut.path()), [403, 403, 403, 204]),
            ("DELETE", &cut.path(), [403, 403, 403, 204]),
            ("PUT", "/v1/last-backup?age=1s&keys=1&bytes=1", [403, 204, 403, 204]),
            ("POST", "/v1/version-floor?above=424242", [403, 403, 204, 403]),
        ] {
            let replies = users.each_ref().map(|user| send(user, server, method, path));
            assert_eq!(replies.each_ref().map(|reply| reply.status), expected, "{method} {path} at {name}");
            if let Some(id) = replies[3].json()["id"].as_str() {
                expect_status(204, server, "DELETE", &format!("/v1/cuts/{id}"));
            }
        }
        let read_log = || std::fs::read_to_string(audit_file(name)).expect("an audit log");
        for (user, detail) in
            [("operator", cut.id.as_str()), ("archiver", &cut.id), ("restorer", "424242"), ("powerful", "refused")]
        {
            wait::until_true(&format!("{name} audits {detail} for {user}"), || {
                let is_by_user =
                    |line: &str| serde_json::from_str::<Value>(line).is_ok_and(|event| event["caller"] == user);
                let log = read_log();
                log.lines().filter(|line| line.contains(detail)).any(is_by_user)
            });
        }
        assert!(!read_log().contains("canary"));
    }
}

#[test]
fn user_over_the_bandwidth_limit_can_renew_and_free_a_cut() {
    let (mut cluster, security) = Cluster::prepare_secure(1);
    let user = add_user(&security, "archiver", "backup = true\nread = [\"*\"]", "bytes_per_second = 1");
    cluster.start_all();
    let server = gateway(&mut cluster).http;
    let cut = Cut::take(server, "1h");
    wait::until_true("pages are throttled", || send(&user, server, "GET", &cut.page_path()).status == 429);
    assert_eq!(["PUT", "DELETE"].map(|method| send(&user, server, method, &cut.path()).status), [204; 2]);
}
