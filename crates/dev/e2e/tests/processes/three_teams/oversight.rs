//! Checks the permissions of the teams, and the reports and commands of the operator.

use super::quotas::lead_all;
use super::rig::{COPY, Rig, SEARCH_BYTES, SHOP_USER, list};
use scatter_e2e::cluster::text;
use scatter_e2e::process::Process;
use scatter_e2e::wait;
use serde_json::{Value, json};

/// Each team's user and prefix.
const TEAMS: [(&str, &str); 3] = [("config", "config/"), ("shop", "ns-shop/"), ("search", "search/")];

pub(super) fn teams_use_and_measure_only_their_own_keys(rig: &Rig) {
    let limits = [(Some(100), None), (None, Some(1 << 30)), (None, Some(SEARCH_BYTES))];
    let mut expected = Vec::new();
    for (((name, prefix), server), (keys, bytes)) in TEAMS.into_iter().zip(rig.servers).zip(limits) {
        let (team, key) = (rig.user(name), format!("{prefix}setting"));
        team.expect(201, server, &format!("PUT kv/{key}"), "1");
        let usage = json!({
            "prefix": prefix, "keys": 1, "bytes": key.len() + 1, "exact": true,
            "limit": { "keys": keys, "bytes": bytes }, "exceeded": false,
        });
        wait::until_true(&format!("the usage is {usage}"), || {
            team.send(server, &format!("GET usage?prefix={prefix}"), &[], "").json() == usage
        });
        expected.push(usage);
        for other in ["config/", "ns-shop/", "search/", "consul/"].into_iter().filter(|other| *other != prefix) {
            for line in [format!("GET kv/{other}a"), format!("PUT kv/{other}a"), format!("GET usage?prefix={other}")] {
                team.expect(403, server, &line, "");
            }
        }
        team.expect(403, server, "GET usage", "");
    }
    for key in ["consul/a", "ns-shop/setting"] {
        rig.user("consul").expect(403, rig.gateways[0], &format!("PUT kv/{key}"), "");
    }
    assert!(rig.scatterctl(0, "shop", "usage").contains("\nns-shop/ "));
    wait::until_true("the operator sees every team", || {
        let report = rig.user("operator").send(rig.gateways[0], "GET usage", &[], "").json();
        let has = |usage: &Value| list(&report["quotas"]).contains(usage);
        expected.iter().all(has) && list(&report["partitions"]).len() == TEAMS.len()
    });
}

pub(super) fn the_operator_ends_leaked_sessions(rig: &Rig) {
    let (shop, config, gateway) = (rig.user("shop"), rig.user("config"), rig.gateways[1]);
    let [holder, _, _, other] = [&shop, &shop, &shop, &config]
        .map(|team| text(&team.expect(201, gateway, "POST sessions?ttl=1h", "").json()["id"]));
    shop.expect(201, gateway, &format!("PUT kv/ns-shop/lock?session={holder}"), "");
    config.expect(403, gateway, "GET sessions?all", "");
    config.expect(404, gateway, &format!("DELETE sessions/{holder}"), "");

    let summary = rig.documents("sessions --summary").remove(0);
    let counts = list(&summary["users"]).iter().map(|it| json!([it["user"], it["sessions"], it["unbound"]]));
    assert_eq!(Value::from_iter(counts), json!([[SHOP_USER, 3, 2], ["config", 1, 1]]));
    let shown = rig.scatterctl(0, "operator", "sessions holder ns-shop/lock");
    assert!(shown.contains(&holder) && shown.contains(SHOP_USER), "{shown}");

    let end = format!("sessions end --user {SHOP_USER} --yes");
    assert_eq!(rig.documents(&format!("{end} --unbound")), [json!({ "ended": 2 })]);
    shop.expect(200, gateway, "GET kv/ns-shop/lock", "");
    assert_eq!(rig.documents(&end), [json!({ "ended": 1 })]);
    shop.expect(404, gateway, "GET kv/ns-shop/lock", "");
    config.expect(200, gateway, &format!("PUT sessions/{other}"), "");
    wait::until_true("the ends are audited", || {
        audit_records(rig, "session_delete_ended").iter().filter(|it| it["caller"] == "operator").count() == 3
    });
}

/// Returns the audit records of one kind from the logs of both gateways and the first node.
fn audit_records(rig: &Rig, event: &str) -> Vec<Value> {
    let servers = rig.cluster.gateway.iter().chain([&rig.second_gateway, &rig.cluster.nodes[0]]);
    let logs = String::from_iter(servers.map(|server| server.output() + "\n"));
    assert!(!logs.contains("secret-"), "a log has a value");
    let records = logs.lines().filter_map(|line| serde_json::from_str::<Value>(line.split_once(" audit: ")?.1).ok());
    records.filter(|record| record["event"] == event).collect()
}

pub(super) fn audit_and_history_explain_each_change(rig: &Rig) {
    let log = rig.cluster.dir().join("follower.log");
    let follower = Process::start("follower", rig.command("operator", "backup follow chains --every 1s"), &log);
    wait::until_true("the backup has started", || follower.output().contains("first restore point"));
    rig.user("config").expect(201, rig.servers[0], "PUT kv/config/limit", "secret-1");
    rig.user("operator").expect(200, rig.servers[1], "PUT kv/config/limit", "secret-2");
    rig.user("config").expect(204, rig.servers[2], "DELETE kv/config/limit", "");

    let versions = wait::until("the backup has three versions", || {
        Some(rig.documents("backup history chains config/limit")).filter(|versions| versions.len() == 3)
    });
    let records = wait::until("the logs have three writes", || {
        let mut records = audit_records(rig, "write");
        assert!(records.iter().all(|record| text(&record["keys"][0]).starts_with("config/")), "{records:?}");
        records.retain(|record| record["keys"] == json!(["config/limit"]));
        Some(records).filter(|records| records.len() == 3)
    });
    let explain = |version: &Value| {
        let record = records.iter().find(|record| record["version"] == version["version"]).expect("an audit record");
        json!([record["caller"], record["operation"], record["outcome"], version["value"]])
    };
    let expected = json!([
        ["config", "delete", "applied", null],
        ["operator", "put", "applied", "secret-2"],
        ["config", "put", "applied", "secret-1"],
    ]);
    assert_eq!(Value::from_iter(versions.iter().map(explain)), expected);
}

pub(super) fn only_readers_see_a_hot_key(rig: &Rig) {
    let leader = rig.cluster.nodes[0].id();
    let load = rig.command("shop", "bench -c 32 -d 10m -k 1 -r 100 --prefix ns-shop/favourite");
    let _load = Process::start("load", load, &rig.cluster.dir().join("load.log"));
    let wait_for_hot = |user: &str| {
        wait::until(&format!("{user} sees the hot partition"), || {
            lead_all(rig, 2, &leader);
            rig.admin.groups().iter().find_map(|group| {
                let reply = rig.user(user).send(rig.admin.admin, &format!("GET groups/{}", group.id), &[], "");
                (reply.json()["hot"]["partitions"][0]["name"] == "ns-shop").then_some(reply)
            })
        })
    };
    let shown = wait_for_hot("operator").json();
    assert!(text(&shown["hot"]["keys"][0]["name"]).starts_with("ns-shop/favourite"), "{shown}");
    let shown = wait_for_hot("viewer").text();
    assert!(!shown.contains("favourite"), "{shown}");
}

pub(super) fn doctor_finds_the_gateway_that_missed_a_revocation(rig: &mut Rig) {
    let (search, [current, stale]) = (rig.user("search"), rig.gateways);
    let file = rig.security.read("auth.toml");
    let (before, rest) = file.split_once("[who.search]").expect("the team's entry");
    let revoked = format!("{before}{}", rest.split_once("\n\n").expect("the end of the entry").1);
    rig.security.write("auth.toml", &revoked);
    rig.cluster.send_sighup();
    search.wait_for(401, current, "GET kv/search/setting", "");
    search.expect(200, stale, "GET kv/search/setting", "");

    // Each line lists the servers that have one file.
    let is_apart = |rig: &Rig| {
        let has = |line: &str, gateway| line.contains(&format!("gateway {gateway} "));
        let has_admin = |line: &str| line.contains("admin");
        rig.doctor("auth_files_differ").iter().any(|line| has(line, stale) && !has(line, current) && !has_admin(line))
    };
    wait::until_true("doctor names the gateway", || is_apart(rig));
    rig.security.write(COPY, &revoked);
    rig.second_gateway.process().signal(libc::SIGHUP).expect("a running process");
    search.wait_for(401, stale, "GET kv/search/setting", "");
    wait::until_true("doctor no longer singles the gateway out", || !is_apart(rig));
    rig.user("config").expect(200, stale, "GET kv/config/setting", "");
}
