//! Tests of the routes and metrics that report the state of the cluster.

use crate::harness::{Admin, GROUP, id};
use reqwest::StatusCode;
use scatter_protocol::types::NodeId;
use serde_json::{Value, json};

#[tokio::test]
async fn serves_ring_group_nodes_and_lookup() {
    let admin = Admin::start().await;
    let (status, ring) = admin.get("/v1/ring").await;
    assert_eq!(status, StatusCode::OK);
    assert_eq!(ring["cluster"], "fake");
    assert_eq!(ring["problems"], json!([]));
    let group = &ring["groups"][0];
    assert_eq!((&group["id"], &group["leader"]), (&json!(GROUP), &json!(id(1))));
    assert_eq!(group["epoch"], json!({ "configuration": 1, "range": 1 }));
    assert_eq!(group["range"], json!({ "start": "", "end": "" }));
    assert_eq!((&group["keys"], &group["bytes"]), (&json!(3), &json!(33)));
    assert_eq!(group["members"][1]["role"], "follower");

    let (_, detail) = admin.get("/v1/groups/abc").await;
    assert_eq!(detail["id"], GROUP);
    assert_eq!(detail["replicas"].as_array().map(Vec::len), Some(3));
    let (_, nodes) = admin.get("/v1/nodes").await;
    assert_eq!(nodes["nodes"].as_array().map(Vec::len), Some(3));
    assert_eq!(nodes["nodes"][0]["state"], "alive");
    let (_, found) = admin.get("/v1/lookup?key=users%2F42").await;
    assert_eq!((&found["partition"], &found["group"]), (&json!("users"), &json!(GROUP)));
}

#[tokio::test]
async fn reports_problems() {
    let admin = Admin::start().await;
    admin.cluster.kill(1).await;
    admin.cluster.depose();
    let (_, ring) = admin.get("/v1/ring").await;
    let kinds: Vec<_> = ring["problems"].as_array().expect("a list").iter().map(|problem| &problem["kind"]).collect();
    for kind in ["under_replicated", "no_leader", "unreachable"] {
        assert!(kinds.contains(&&json!(kind)), "{kind} is missing in {ring}");
    }
    let unreachable = kinds.iter().filter(|kind| **kind == &json!("unreachable")).count();
    assert_eq!(unreachable, 1, "the node that is unreachable is also the seed: {ring}");
    assert_eq!(ring["groups"][0]["leader"], Value::Null);
    assert!(ring["problems"][0]["since_ms"].as_u64().is_some_and(|since| since > 0), "{ring}");
}

#[tokio::test]
async fn metrics_update_without_api_requests() {
    let admin = Admin::start().await;
    let value = async |series: &str| {
        let shown = admin.http.get(format!("{}/metrics", admin.base)).send().await.expect("a reply");
        let shown = shown.text().await.expect("text");
        let found = shown.lines().find_map(|line| line.strip_prefix(series)?.trim().parse::<f64>().ok());
        found.unwrap_or_else(|| panic!("{series} is missing in:\n{shown}"))
    };
    while value("scatter_ring_groups").await == 0.0 {
        tokio::task::yield_now().await;
    }
    let polled_at = value("scatter_ring_look_timestamp_seconds").await;
    assert!(polled_at > 1_700_000_000.0, "{polled_at}");
    assert_eq!(value(r#"scatter_ring_nodes{state="alive"}"#).await, 3.0);
    assert_eq!(value(r#"scatter_ring_nodes{state="dead"}"#).await, 0.0);
    for kind in scatter_admin::PROBLEM_KINDS {
        assert_eq!(
            value(&format!(r#"scatter_problems{{kind="{kind}"}}"#)).await,
            0.0,
            "every kind is exported from the start"
        );
    }
    admin.cluster.kill(3).await;
    // Wait for the next background poll.
    while value(r#"scatter_problems{kind="unreachable"}"#).await != 1.0 {
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    assert_eq!(value(r#"scatter_problems{kind="under_replicated"}"#).await, 1.0);
    assert_eq!(value("scatter_ring_missing_copies").await, 1.0);
    assert!(value("scatter_ring_look_timestamp_seconds").await > polled_at, "the poll timestamp advances");
}

#[tokio::test]
async fn health_reports_version_disk_and_clock() {
    let admin = Admin::start().await;
    let fields = r#","version":"9.1.0","at_ms":5,"disk":{"bytes":100,"available_bytes":7},"disk_full":true,
        "up_ms":12"#;
    admin.cluster.extra_status.lock().insert(NodeId(2), fields.to_owned());
    admin.cluster.extra_status.lock().insert(NodeId(1), "not JSON".to_owned());
    let (status, health) = admin.get("/v1/health").await;
    assert_eq!((status, &health["version"]), (StatusCode::OK, &json!(env!("CARGO_PKG_VERSION"))), "{health}");
    let nodes = health["nodes"].as_array().expect("a list");
    assert_eq!(nodes.len(), 3);
    let silent = json!({
        "id": id(1), "version": null, "disk": null, "disk_full": null, "clock": null, "min_size": null, "problem": null,
        "unready": "it did not report its status", "short_timeouts": null,
        "lifetimes": null, "failed_checks": [], "commit": null,
        "sole_founder": null, "overdue_checks": [], "held_level": null, "feature_level": null,
        "disk_findings": [], "broken_links": [], "lost_seeds": [],
    });
    assert_eq!(nodes[0], silent);
    let node = &nodes[1];
    assert_eq!((&node["id"], &node["version"], &node["disk_full"]), (&json!(id(2)), &json!("9.1.0"), &json!(true)));
    assert_eq!(node["up_ms"], 12);
    assert_eq!(node["disk"], json!({ "bytes": 100, "available_bytes": 7 }));
    assert!(node["clock"]["ahead_ms"].as_i64().is_some_and(|ahead| ahead < -1_000_000_000), "{node}");
}

#[tokio::test]
async fn health_passes_on_the_fields_and_kinds_of_a_later_release() {
    let admin = Admin::start().await;
    let check = json!({ "group": GROUP, "result": "disputed", "slot": u64::MAX, "later": [1] });
    let link = json!([{ "node": "2", "text": "refused", "later": true }]);
    let fields = json!({
        "disk_findings": [{ "kind": "later", "node": "2", "text": "new", "later": u64::MAX }],
        "broken_links": link,
        "broken_forwarding": link,
        "elections": [{ "group": GROUP, "ballots": 2, "won": 1, "first_ago_ms": 9, "last_ago_ms": 1, "later": null }],
        "leaderless": [{ "group": GROUP, "for_ms": 5000, "later": {} }],
        "lifetimes": {
            "nodes": 2, "node_seconds": 7.5, "departures": 0, "wait_seconds": 2.0, "copy_seconds": 1.0, "later": 0.5,
        },
    });
    let fields = fields.as_object().expect("an object");
    let copied: String = fields.iter().map(|(name, value)| format!(r#","{name}":{value}"#)).collect();
    let replicas = json!([{ "group": GROUP, "role": "later", "check": check, "later": 1 }]);
    admin.cluster.extra_status.lock().insert(NodeId(1), format!(r#"{copied},"replicas":{replicas},"later":1"#));
    let node = &admin.get("/v1/health").await.1["nodes"][0];
    for (name, value) in fields {
        assert_eq!(&node[name], value);
    }
    assert_eq!(node["failed_checks"], json!([check]));
    assert_eq!(admin.get(&format!("/v1/groups/{GROUP}/digests")).await.1["check"], check);
}

#[tokio::test]
async fn nodes_omit_the_balancing_that_a_status_has_as_null() {
    let admin = Admin::start().await;
    let mut load = saturated();
    (load["balancing"], load["blocked"]) = (Value::Null, Value::Null);
    admin.cluster.extra_status.lock().insert(NodeId(1), format!(r#","load":{load}"#));
    let shown = &admin.get("/v1/nodes").await.1["nodes"][0]["load"];
    assert_eq!((shown.get("balancing"), shown.get("blocked")), (None, Some(&Value::Null)));
}

#[tokio::test]
async fn each_reachable_stalled_node_is_one_problem() {
    let admin = Admin::start().await;
    let seen = json!([2, 3, 9].map(|node| json!({ "node": id(node), "group": "a", "text": "behind" })));
    for (node, stalls) in [(1, seen), (2, json!([{ "node": id(2), "text": "frozen" }]))] {
        admin.cluster.extra_status.lock().insert(NodeId(node), format!(r#","stalls":{stalls}"#));
    }
    let (_, ring) = admin.get("/v1/ring").await;
    let stalled = ring["problems"].as_array().expect("a list").iter().filter(|problem| problem["kind"] == "stalled");
    let found = Vec::from_iter(stalled.map(|problem| [&problem["node"], &problem["text"]]));
    assert_eq!(json!(found), json!([[id(2), "frozen"], [id(3), "behind"]]));
}

#[tokio::test]
async fn nodes_have_the_version_and_commit_that_they_report() {
    let admin = Admin::start().await;
    admin.cluster.extra_status.lock().insert(NodeId(1), "not JSON".to_owned());
    admin.cluster.extra_status.lock().insert(NodeId(3), r#","version":"9.1.0","commit":"0123abcd""#.to_owned());
    for path in ["/v1/nodes", "/v1/health"] {
        let (_, reply) = admin.get(path).await;
        let releases = [0, 1, 2].map(|node| ["version", "commit"].map(|field| reply["nodes"][node][field].clone()));
        assert_eq!(json!(releases), json!([[null, null], ["0.5.0", "a"], ["9.1.0", "0123abcd"]]), "{path}");
    }
}

#[tokio::test]
async fn health_reports_the_newest_backup_of_any_node() {
    let admin = Admin::start().await;
    assert_eq!(admin.get("/v1/health").await.1.get("last_backup"), Some(&Value::Null));
    let backup = |time_ms: u64| json!({ "time_ms": time_ms, "keys": 100 - time_ms, "bytes": 9 });
    for (node, time_ms) in [(1, 5), (2, 7), (3, 6)] {
        admin.cluster.extra_status.lock().insert(NodeId(node), format!(r#","last_backup":{}"#, backup(time_ms)));
    }
    assert_eq!(admin.get("/v1/health").await.1["last_backup"], backup(7));
}

#[tokio::test]
async fn health_reports_the_newest_restore_point_unless_following_ended_later() {
    let point = |time_ms: u64| json!({ "time_ms": time_ms, "due_ms": 99 });
    for (end_ms, expected) in [(6, point(7)), (8, Value::Null)] {
        let admin = Admin::start().await;
        for (node, record) in [(1, point(5)), (2, point(7)), (3, json!({ "time_ms": end_ms, "due_ms": null }))] {
            admin.cluster.extra_status.lock().insert(NodeId(node), format!(r#","last_restore_point":{record}"#));
        }
        assert_eq!(admin.get("/v1/health").await.1.get("last_restore_point"), Some(&expected));
    }
}

#[tokio::test]
async fn health_report_is_cached() {
    let admin = Admin::start_with("admin.keep_ms=60000").await;
    let first = admin.get("/v1/health").await;
    admin.cluster.extra_status.lock().insert(NodeId(1), r#","disk_full":true"#.to_owned());
    assert_eq!(admin.get("/v1/health").await, first);
}

fn saturated() -> Value {
    json!({
        "permille": 1130, "resource": "cpu", "cpu_permille": 1130, "disk_time_permille": 120,
        "disk_space_permille": 300, "cpu_millicores": 100, "saturated": true,
        "shed_per_second": 120,
        "balancing": { "replicas": 602, "bytes": 0, "leaderships": 12 },
        "blocked": { "reason": "of_a_later_release", "text": "one key takes most operations" },
    })
}

#[tokio::test]
async fn shows_the_load_of_nodes_and_replicas_and_does_not_count_it_as_a_problem() {
    let admin = Admin::start().await;
    let hot_spot = json!({ "kind": "key", "share_permille": 950 });
    let name = json!([{ "name": "a/b", "read_permille": 0, "write_permille": 950 }]);
    let contended = json!([{ "name": "a/c", "false_conditions": 7, "lock_waits": 2 }]);
    let hot = json!({ "partitions": [], "keys": name, "contended": contended });
    let copy = json!({ "copied_bytes": 1, "total_bytes": 2 });
    let replicas = json!([{ "group": GROUP, "load_permille": 410, "hot_spot": hot_spot, "hot": hot, "copy": copy }]);
    admin.cluster.extra_status.lock().insert(NodeId(1), format!(r#","load":{},"replicas":{replicas}"#, saturated()));
    // Node 2 reports no load. The load of node 3 is malformed, but the rest of its status must be
    // used.
    admin.cluster.extra_status.lock().insert(NodeId(3), r#","load":{"permille":"high"},"disk_full":true"#.to_owned());
    let (_, nodes) = admin.get("/v1/nodes").await;
    assert_eq!(nodes["nodes"][0]["load"], saturated());
    let replica = &nodes["nodes"][0]["replicas"][0];
    assert_eq!((&replica["load_permille"], &replica["hot_spot"]), (&json!(410), &hot_spot));
    assert_eq!((&replica["copy"], replica.get("hot")), (&copy, None));
    assert_eq!(admin.get(&format!("/v1/groups/{GROUP}")).await.1["hot"], hot);
    for unknown in [&nodes["nodes"][1], &nodes["nodes"][2]] {
        assert_eq!(unknown.get("load"), Some(&Value::Null));
        assert_eq!(unknown["replicas"][0].get("load_permille"), Some(&Value::Null));
    }
    assert_eq!(admin.get("/v1/health").await.1["nodes"][2]["disk_full"], true);
    assert_eq!(admin.get("/v1/ring").await.1["problems"], json!([]));

    let (_, document) = admin.get("/openapi.json").await;
    let schema = &document["paths"]["/v1/nodes"]["get"]["responses"]["200"]["content"]["application/json"]["schema"];
    let described = &schema["properties"]["nodes"]["items"]["properties"]["load"]["properties"];
    let names = |object: &Value| {
        object.as_object().expect("an object").keys().cloned().collect::<std::collections::BTreeSet<_>>()
    };
    assert_eq!(names(described), names(&saturated()));

    admin.cluster.kill(1).await;
    assert_eq!(admin.get("/v1/nodes").await.1["nodes"][0]["load"], Value::Null, "a stale load must not be shown");
}

#[tokio::test]
async fn shows_a_degraded_node_and_does_not_count_it_as_a_problem() {
    let admin = Admin::start().await;
    let degraded = json!({ "resource": "disk_reads", "latency_ms": 20.5, "peers_latency_ms": 1 });
    admin.cluster.extra_status.lock().insert(NodeId(1), format!(r#","degraded":{degraded}"#));
    // Node 2 is not degraded, and the field of node 3 is malformed.
    admin.cluster.extra_status.lock().insert(NodeId(3), format!(r#","degraded":true,"load":{}"#, saturated()));
    let nodes = &admin.get("/v1/nodes").await.1["nodes"];
    assert_eq!([0, 1, 2].map(|node| nodes[node].get("degraded")), [&degraded, &Value::Null, &Value::Null].map(Some));
    assert_eq!((&nodes[0]["state"], &nodes[2]["load"]), (&json!("alive"), &saturated()));
    assert_eq!(admin.get("/v1/ring").await.1["problems"], json!([]));

    admin.cluster.extra_status.lock().insert(NodeId(1), r#","degraded":null"#.to_owned());
    assert_eq!(admin.get("/v1/nodes").await.1["nodes"][0]["degraded"], Value::Null);
}

#[tokio::test]
async fn fixed_security_problem_disappears_on_next_poll() {
    let admin = Admin::start_with("admin.keep_ms=60000").await;
    let report =
        |problems: &str| admin.cluster.extra_status.lock().insert(NodeId(1), format!(r#","security":[{problems}]"#));
    let is_shown_after_transfer = async |to: u64| {
        let request = admin.post(&format!("/v1/groups/{GROUP}/transfer-leader"), format!(r#"{{"to":"{to}"}}"#)).await;
        assert!(request.0.is_success(), "{request:?}");
        admin.get("/v1/ring").await.1["problems"].to_string().contains("is exposed")
    };
    report(r#"{"kind":"unprotected","text":"a port is exposed"}"#);
    assert!(is_shown_after_transfer(2).await);
    report("");
    assert!(!is_shown_after_transfer(3).await);
}
