//! Tests of the admin server's HTTP API against fake nodes.

#[path = "../../client/tests/fake/mod.rs"]
mod fake;

use fake::{Cluster, Neighbour};
use reqwest::{Client, StatusCode};
use scatter_admin::{AdminProgramSettings, PROGRAM};
use scatter_core::types::NodeId;
use scatter_service::configuration::{Loaded, load};
use scatter_service::{Process, Shutdown};
use scatter_wire::{AdminRequest, Boundary, NewMember, NodeState, Refusal, Side};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::sync::Arc;

const GROUP: &str = "0000000000000abc";

struct Admin {
    cluster: Arc<Cluster>,
    http: Client,
    base: String,
    shutdown: Shutdown,
}

impl Admin {
    async fn start() -> Self {
        Self::start_with("admin.keep_ms=0").await
    }

    async fn start_with(setting: &str) -> Self {
        let cluster = Cluster::start(3).await;
        let listen = format!("{}:8081", cluster.host);
        let seed = cluster.address(1);
        let arguments = ["scatter-admin", "--listen", &listen, "--seeds", &seed, "--cluster", "fake", "--set", setting];
        let loaded = load::<AdminProgramSettings>(&PROGRAM, arguments.map(OsString::from), []);
        let Ok(Loaded::Run(settings)) = loaded else { panic!("invalid arguments") };
        let process = Process { program: PROGRAM, shutdown: Shutdown::new() };
        let shutdown = process.shutdown.clone();
        tokio::spawn(async move { scatter_admin::run(*settings, process).await.expect("the server runs") });
        let tls = scatter_tls::client::without_roots();
        let http = Client::builder().use_preconfigured_tls(tls).no_proxy().build().expect("a client");
        let admin = Self { cluster, http, base: format!("http://{listen}"), shutdown };
        while admin.http.get(format!("{}/livez", admin.base)).send().await.is_err() {
            tokio::task::yield_now().await;
        }
        admin
    }

    async fn get(&self, path: &str) -> (StatusCode, Value) {
        let response = self.http.get(format!("{}{path}", self.base)).send().await.expect("a reply");
        (response.status(), response.json().await.expect("JSON"))
    }

    /// Returns the membership changes that the cluster received, excluding dry runs.
    fn changes(&self) -> Vec<AdminRequest> {
        let is_change = |order: &AdminRequest| matches!(order, AdminRequest::ChangeMembers { dry_run: false, .. });
        self.cluster.group.lock().orders.iter().filter(|order| is_change(order)).cloned().collect()
    }

    async fn post(&self, path: &str, body: impl Into<String>) -> (StatusCode, Value) {
        let request = self.http.post(format!("{}{path}", self.base)).body(body.into());
        let response = request.send().await.expect("a reply");
        (response.status(), response.json().await.expect("JSON"))
    }
}

fn id(number: u64) -> String {
    format!("{number:016x}")
}

#[tokio::test]
async fn shows_ring_group_nodes_and_look_ups() {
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
async fn tells_what_is_wrong() {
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
async fn changes_members_by_hand() {
    let admin = Admin::start().await;
    let address = admin.cluster.run_node(NodeId(4), &format!("{}:0", admin.cluster.host)).await;
    let path = format!("/v1/groups/{GROUP}/members");
    // The cluster does not know node 4 yet.
    assert_eq!(admin.post(&path, r#"{"add":["4"]}"#).await.0, StatusCode::NOT_FOUND);
    admin.cluster.introduce(4, &address);
    let (status, plan) = admin.post(&format!("{path}?dry_run=true"), r#"{"add":["4"],"remove":["2"]}"#).await;
    assert_eq!(status, StatusCode::OK, "{plan}");
    assert_eq!(plan["members"], json!([id(1), id(3), id(4)]));
    assert!(admin.changes().is_empty(), "a dry run changes nothing");
    let (status, done) = admin.post(&path, r#"{"add":["4"],"remove":["2"]}"#).await;
    assert_eq!((status, &done["result"]), (StatusCode::OK, &json!({ "done": true })));
    let ordered = admin.changes();
    let [AdminRequest::ChangeMembers { add, remove, version, dry_run: false, .. }] = &ordered[..] else {
        panic!("expected one request, got {ordered:?}")
    };
    assert_eq!(add, &[NewMember { node: NodeId(4), address }]);
    assert_eq!(remove, &[NodeId(2)]);
    let shown = admin.get("/v1/ring").await.1["groups"][0]["epoch"]["configuration"].as_u64().unwrap();
    assert_eq!(version.map(|version| version.0), Some(shown), "the change is conditional on the polled version");
    let body = json!({ "remove": ["1"], "configuration_version": shown + 1 }).to_string();
    let (status, problem) = admin.post(&path, body).await;
    assert_eq!(status, StatusCode::CONFLICT, "{problem}");
    assert!(problem["detail"].as_str().unwrap().contains(&format!("version {shown}, not {}", shown + 1)), "{problem}");
}

#[tokio::test]
async fn a_learner_left_over_is_removed_or_made_a_member_by_hand() {
    let admin = Admin::start().await;
    admin.cluster.only_learns(NodeId(3));
    let path = format!("/v1/groups/{GROUP}/members");
    let (status, plan) = admin.post(&format!("{path}?dry_run=true"), r#"{"remove":["3"]}"#).await;
    assert_eq!((status, &plan["members"]), (StatusCode::OK, &json!([id(1), id(2)])), "{plan}");
    assert_eq!(admin.post(&path, r#"{"remove":["3"]}"#).await.0, StatusCode::OK);
    let ordered = admin.changes();
    let [AdminRequest::ChangeMembers { add, remove, dry_run: false, .. }] = &ordered[..] else {
        panic!("expected one request, got {ordered:?}")
    };
    assert_eq!((add.len(), &remove[..]), (0, &[NodeId(3)][..]));
    let (status, plan) = admin.post(&format!("{path}?dry_run=true"), r#"{"add":["3"]}"#).await;
    assert_eq!((status, &plan["members"]), (StatusCode::OK, &json!([id(1), id(2), id(3)])), "{plan}");
}

#[tokio::test]
async fn a_group_is_not_made_smaller_than_the_policies_would_make_it() {
    let admin = Admin::start().await;
    let path = format!("/v1/groups/{GROUP}/members");
    let address = admin.cluster.run_node(NodeId(4), &format!("{}:0", admin.cluster.host)).await;
    admin.cluster.introduce(4, &address);
    let refused = async |body| {
        for path in [format!("{path}?dry_run=true"), path.clone()] {
            let (status, problem) = admin.post(&path, body).await;
            assert_eq!((status, &problem["type"]), (StatusCode::CONFLICT, &urn("conflict")), "{body}: {problem}");
            assert_eq!(problem["retryable"], false, "{problem}");
            assert!(problem["detail"].as_str().is_some_and(|text| text.contains("min_size")), "{problem}");
        }
    };
    refused(r#"{"remove":["2"]}"#).await;
    refused(r#"{"remove":["2","3"],"add":["4"]}"#).await;
    assert_eq!(
        admin.post(&path, r#"{"remove":["2"],"add":["4"]}"#).await.0,
        StatusCode::OK,
        "a swap keeps the group's size"
    );

    // A dead voter may always be removed. A suspect voter may not, nor may a live voter together with a dead voter.
    admin.cluster.kill(3).await;
    admin.cluster.set_state(3, NodeState::Suspect);
    refused(r#"{"remove":["3"]}"#).await;
    admin.cluster.set_state(3, NodeState::Dead);
    refused(r#"{"remove":["2","3"]}"#).await;
    assert_eq!(admin.post(&path, r#"{"remove":["3"]}"#).await.0, StatusCode::OK);

    // A group that is already too small may swap a member, but may not shrink further.
    admin.cluster.only_learns(NodeId(3));
    refused(r#"{"remove":["2"]}"#).await;
    assert_eq!(admin.post(&path, r#"{"remove":["2"],"add":["4"]}"#).await.0, StatusCode::OK);
}

#[tokio::test]
async fn transfers_leadership() {
    let admin = Admin::start().await;
    let path = format!("/v1/groups/{GROUP}/transfer-leader");
    let (status, plan) = admin.post(&format!("{path}?dry_run=true"), "").await;
    assert_eq!((status, &plan["to"]), (StatusCode::OK, &json!(id(2))), "the plan names the transferee: {plan}");
    assert_eq!(admin.post(&path, r#"{"to":"3"}"#).await.0, StatusCode::OK);
    assert_eq!(admin.post(&path, "").await.0, StatusCode::OK);
    let ordered = admin.cluster.group.lock().orders.clone();
    let to: Vec<_> = ordered
        .iter()
        .map(|order| match order {
            AdminRequest::TransferLeader { to, dry_run, .. } => (*to, *dry_run),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(to, [(None, true), (Some(NodeId(3)), false), (None, false)]);
}

#[tokio::test]
async fn reshapes_the_ring_and_keeps_what_was_done() {
    let admin = Admin::start().await;
    *admin.cluster.neighbour.lock() = Some(Neighbour { held_for: 0, all_vote: false });
    let split = format!("/v1/groups/{GROUP}/split");
    let (status, plan) = admin.post(&format!("{split}?dry_run=true"), "").await;
    assert_eq!((status, &plan["dry_run"]), (StatusCode::OK, &json!(true)), "{plan}");
    assert_eq!(admin.get("/v1/operations").await.1, json!({ "operations": [] }), "dry runs are not recorded");
    assert_eq!(admin.post(&split, r#"{"key":"users/42"}"#).await.0, StatusCode::OK);
    assert_eq!(admin.post(&format!("/v1/groups/{GROUP}/merge"), "{}").await.0, StatusCode::OK);
    let ordered = admin.cluster.group.lock().orders.clone();
    let (group, range_version) = (scatter_core::types::GroupId(0xabc), Some(scatter_core::types::RangeVersion(2)));
    let at = Boundary::of(&scatter_client::Key::new("users/42").expect("a key"));
    let expected = [
        AdminRequest::Split { group, at: None, range_version, dry_run: true },
        AdminRequest::Split { group, at: Some(at), range_version, dry_run: false },
        AdminRequest::TakeOver { group, from: Side::Successor, boundary: None, range_version, dry_run: false },
    ];
    assert_eq!(ordered, expected, "each request carries the polled range version");
    let (_, done) = admin.get("/v1/operations").await;
    let list = done["operations"].as_array().expect("a list");
    let kinds: Vec<_> = list.iter().map(|entry| (&entry["kind"], &entry["state"])).collect();
    assert_eq!(kinds, [(&json!("merge"), &json!("done")), (&json!("split"), &json!("done"))], "the newest first");
}

#[tokio::test]
async fn a_takeover_is_done_when_who_loses_can_be_given_the_next_order() {
    let admin = Admin::start().await;
    *admin.cluster.neighbour.lock() = Some(Neighbour { held_for: 20, all_vote: false });
    let (status, done) = admin.post(&format!("/v1/groups/{GROUP}/repartition"), r#"{"boundary":"f8"}"#).await;
    assert_eq!((status, &done["loser"]), (StatusCode::OK, &json!("0000000000000abd")), "{done}");
    let (status, done) = admin.post("/v1/groups/abd/split", r#"{"at":"fc"}"#).await;
    assert_eq!(status, StatusCode::OK, "{done}");
}

#[tokio::test]
async fn what_stays_wrong_is_not_worth_another_try() {
    let admin = Admin::start().await;
    let refused = async |path: &str, body: &'static str| {
        for query in ["", "?dry_run=true"] {
            let (status, problem) = admin.post(&format!("{path}{query}"), body).await;
            assert_eq!(status, StatusCode::CONFLICT, "{path} {body}: {problem}");
            assert_eq!(
                (&problem["retryable"], &problem["outcome"]),
                (&json!(false), &json!("not_applied")),
                "{problem}"
            );
        }
    };
    let (split, merge) = (format!("/v1/groups/{GROUP}/split"), format!("/v1/groups/{GROUP}/merge"));
    let repartition = format!("/v1/groups/{GROUP}/repartition");
    // The group owns the whole ring.
    refused(&split, r#"{"at":""}"#).await;
    refused(&merge, "").await;
    refused(&repartition, r#"{"boundary":"80"}"#).await;
    *admin.cluster.neighbour.lock() = Some(Neighbour { held_for: 0, all_vote: false });
    refused(&split, r#"{"at":"f8"}"#).await;
    refused(&repartition, r#"{"boundary":""}"#).await;
    // The transfer would reduce the neighbour's data from three voters to two.
    admin.cluster.only_learns(NodeId(3));
    *admin.cluster.neighbour.lock() = Some(Neighbour { held_for: 0, all_vote: true });
    for (path, body) in [(&merge, "{}"), (&repartition, r#"{"boundary":"f8"}"#)] {
        let (status, problem) = admin.post(path, body).await;
        assert_eq!(status, StatusCode::CONFLICT, "{problem}");
        assert!(problem["detail"].as_str().is_some_and(|text| text.contains("min_size")), "{problem}");
    }
    *admin.cluster.neighbour.lock() = Some(Neighbour { held_for: 0, all_vote: false });
    // The request expects a different range version of the neighbour.
    refused(&merge, r#"{"loser":"0000000000000abd","loser_version":77}"#).await;
    assert!(admin.cluster.group.lock().orders.is_empty());

    admin.cluster.kill(3).await;
    admin.cluster.set_state(3, NodeState::Dead);
    for what in ["drain", "undrain"] {
        refused(&format!("/v1/nodes/{}/{what}", id(3)), "").await;
    }

    // The group is merged away before the split request reaches it.
    admin.cluster.group.lock().heir = Some(scatter_core::types::GroupId(0xdef));
    let (status, problem) = admin.post(&split, r#"{"at":"80"}"#).await;
    assert_eq!((status, &problem["retryable"]), (StatusCode::CONFLICT, &json!(false)), "{problem}");
    assert!(problem["detail"].as_str().is_some_and(|text| text.contains("0000000000000def")), "{problem}");
}

#[tokio::test]
async fn a_dry_run_that_is_not_answered_has_changed_nothing() {
    let admin = Admin::start().await;
    admin.cluster.group.lock().refusals.extend([Refusal::Unknown, Refusal::Unknown]);
    let path = format!("/v1/groups/{GROUP}/split?dry_run=true");
    let (status, plan) = admin.post(&path, "").await;
    assert_eq!(status, StatusCode::OK, "the dry run is retried: {plan}");
    admin.cluster.group.lock().refusals.push_back(Refusal::Conflict { text: "no".into() });
    let (_, problem) = admin.post(&path, "").await;
    assert!(problem["detail"].as_str().is_some_and(|text| text.contains("nothing was changed")), "{problem}");
}

#[tokio::test]
async fn bad_requests_are_refused() {
    let admin = Admin::start().await;
    let members = format!("/v1/groups/{GROUP}/members");
    for (path, body, expected) in [
        (members.clone(), "{}", 400),
        (members.clone(), "[1]", 400),
        (members.clone(), "not json", 400),
        (members.clone(), r#"{"add":["x"]}"#, 400),
        (members.clone(), r#"{"adds":["1"]}"#, 400),
        (members.clone(), r#"{"add":["1"]}"#, 409),
        (members.clone(), r#"{"remove":["9"]}"#, 409),
        (members.clone(), r#"{"remove":["1","2","3"]}"#, 409),
        (members.clone(), r#"{"add":["9"],"remove":["9"]}"#, 400),
        (members.clone(), r#"{"add":["9","9"],"remove":["1"]}"#, 400),
        (members.clone(), r#"{"remove":["2","02"]}"#, 400),
        (format!("{members}?dry_run=maybe"), r#"{"remove":["1"]}"#, 400),
        (format!("{members}?dry=true"), r#"{"remove":["1"]}"#, 400),
        ("/v1/groups/zz/members".into(), r#"{"remove":["1"]}"#, 400),
        ("/v1/groups/77/members".into(), r#"{"remove":["1"]}"#, 404),
        ("/v1/groups/77/transfer-leader".into(), "", 404),
        (format!("/v1/groups/{GROUP}/transfer-leader"), r#"{"to":"9"}"#, 409),
        (format!("/v1/groups/{GROUP}/split"), r#"{"at":"0"}"#, 400),
        (format!("/v1/groups/{GROUP}/split"), r#"{"at":"+1"}"#, 400),
        (format!("/v1/groups/{GROUP}/split"), r#"{"at":"00","key":"a"}"#, 400),
        (format!("/v1/groups/{GROUP}/split"), r#"{"key":""}"#, 400),
        (format!("/v1/groups/{GROUP}/split"), r#"{"range_version":2}"#, 409),
        (format!("/v1/groups/{GROUP}/merge"), r#"{"side":"up"}"#, 400),
        (format!("/v1/groups/{GROUP}/repartition"), "{}", 400),
        (format!("/v1/groups/{GROUP}/repartition"), r#"{"boundary":"80"}"#, 409),
        ("/v1/groups/77/split".into(), "", 404),
        ("/v1/groups/77/merge".into(), "", 404),
    ] {
        let (status, problem) = admin.post(&path, body).await;
        assert_eq!(status.as_u16(), expected, "{path} {body}: {problem}");
        let kind = match expected {
            400 => "malformed",
            404 => "not-found",
            _ => "conflict",
        };
        assert_eq!(problem["type"], urn(kind), "{path} {body}: {problem}");
    }
    for (path, expected) in [
        ("/v1/lookup", 400),
        ("/v1/lookup?key=", 400),
        ("/v1/lookup?key=%zz", 400),
        ("/v1/lookup?key=a&key=b", 400),
        ("/v1/ring?x=1", 400),
        ("/v1/groups/+1", 400),
        ("/v1/groups/00000000000000001", 400),
        ("/v1/groups/77", 404),
        ("/v1/nothing", 404),
    ] {
        assert_eq!(admin.get(path).await.0.as_u16(), expected, "{path}");
    }
    assert!(admin.cluster.group.lock().orders.is_empty());
}

fn urn(name: &str) -> Value {
    json!(format!("urn:scatter:problem:{name}"))
}

#[tokio::test]
async fn a_node_is_drained_only_if_others_can_hold_what_it_holds() {
    let admin = Admin::start().await;
    let path = format!("/v1/nodes/{}/drain", id(2));
    for path in [path.clone(), format!("{path}?dry_run=true")] {
        let (status, problem) = admin.post(&path, "").await;
        assert_eq!((status, &problem["type"]), (StatusCode::CONFLICT, &urn("conflict")), "{problem}");
        assert!(problem["detail"].as_str().is_some_and(|text| text.contains(GROUP)), "group ID missing: {problem}");
    }
    let address = admin.cluster.run_node(NodeId(4), &format!("{}:0", admin.cluster.host)).await;
    admin.cluster.introduce(4, &address);
    let (status, plan) = admin.post(&format!("{path}?dry_run=true"), "").await;
    assert_eq!((status, &plan["groups"]), (StatusCode::OK, &json!([GROUP])), "{plan}");
    assert!(admin.cluster.group.lock().orders.is_empty(), "a dry run changes nothing");

    assert_eq!(admin.post(&path, "{}").await.0, StatusCode::OK);
    let state = |nodes: &Value| nodes["nodes"][1]["state"].clone();
    assert_eq!(state(&admin.get("/v1/nodes").await.1), "draining");
    // A second drain would leave two nodes for three replicas.
    let (status, problem) = admin.post(&format!("/v1/nodes/{}/drain", id(3)), "").await;
    assert_eq!((status, &problem["type"]), (StatusCode::CONFLICT, &urn("conflict")), "{problem}");
    // A draining node must not become leader.
    let transfer = format!("/v1/groups/{GROUP}/transfer-leader");
    assert_eq!(admin.post(&transfer, r#"{"to":"2"}"#).await.0, StatusCode::CONFLICT);

    assert_eq!(admin.post(&path.replace("drain", "undrain"), "").await.0, StatusCode::OK);
    assert_eq!(state(&admin.get("/v1/nodes").await.1), "alive");
    assert_eq!(
        admin.cluster.group.lock().orders,
        [AdminRequest::Drain { on: true }, AdminRequest::Drain { on: false }]
    );
    let (_, done) = admin.get("/v1/operations").await;
    let list = done["operations"].as_array().expect("a list");
    let shown: Vec<_> = list.iter().map(|entry| (&entry["kind"], &entry["state"])).collect();
    assert_eq!(shown, [(&json!("undrain"), &json!("done")), (&json!("drain"), &json!("done"))]);
}

#[tokio::test]
async fn a_drain_until_restart_is_not_for_nodes_that_would_keep_it() {
    let admin = Admin::start().await;
    let address = admin.cluster.run_node(NodeId(4), &format!("{}:0", admin.cluster.host)).await;
    admin.cluster.introduce(4, &address);
    let (path, body) = (format!("/v1/nodes/{}/drain", id(2)), r#"{"until_restart":true}"#);
    for path in [format!("{path}?dry_run=true"), path.clone()] {
        let (status, problem) = admin.post(&path, body).await;
        assert_eq!((status, &problem["retryable"]), (StatusCode::CONFLICT, &json!(false)), "{problem}");
        assert!(problem["detail"].as_str().is_some_and(|text| text.contains("earlier release")), "{problem}");
    }
    assert!(admin.cluster.group.lock().orders.is_empty());
    admin.cluster.told.lock().insert(NodeId(2), r#","version":"9.1.0""#.to_owned());
    let (status, done) = admin.post(&path, body).await;
    assert_eq!((status, &done["until_restart"]), (StatusCode::OK, &json!(true)), "{done}");
    assert_eq!(admin.cluster.group.lock().orders, [AdminRequest::DrainUntilRestart]);
}

#[tokio::test]
async fn only_who_is_dead_or_empty_is_removed() {
    let admin = Admin::start().await;
    let address = admin.cluster.run_node(NodeId(4), &format!("{}:0", admin.cluster.host)).await;
    admin.cluster.introduce(4, &address);
    let path = format!("/v1/nodes/{}/remove", id(2));
    let (status, problem) = admin.post(&path, "").await;
    assert_eq!((status, &problem["type"]), (StatusCode::CONFLICT, &urn("conflict")), "{problem}");
    assert_eq!(admin.post(&format!("/v1/nodes/{}/remove", id(4)), "").await.0, StatusCode::OK, "an empty node");

    admin.cluster.kill(2).await;
    // Until gossip declares the node dead, the node may be unreachable only from the admin server.
    for state in [NodeState::Alive, NodeState::Suspect] {
        admin.cluster.set_state(2, state);
        let (status, problem) = admin.post(&path, "").await;
        assert_eq!((status, &problem["retryable"]), (StatusCode::CONFLICT, &json!(true)), "{problem}");
    }
    admin.cluster.set_state(2, NodeState::Dead);
    let change = json!([{ "group": GROUP, "replaced_by": id(4) }]);
    let (status, plan) = admin.post(&format!("{path}?dry_run=true"), "").await;
    assert_eq!((status, &plan["changes"]), (StatusCode::OK, &change), "{plan}");
    assert!(admin.cluster.group.lock().orders.is_empty(), "a dry run changes nothing");
    for (path, body) in [
        (format!("/v1/nodes/{}/drain", id(2)), ""),
        (format!("/v1/nodes/{}/undrain", id(2)), ""),
        (format!("/v1/groups/{GROUP}/transfer-leader"), r#"{"to":"2"}"#),
    ] {
        let (status, problem) = admin.post(&path, body).await;
        assert_eq!((status, &problem["type"]), (StatusCode::CONFLICT, &urn("conflict")), "{path}: {problem}");
        assert!(problem["detail"].as_str().is_some_and(|text| text.contains("dead")), "{problem}");
    }
    assert_eq!(admin.post(&path, "").await.0, StatusCode::OK);
    let ordered = admin.changes();
    let [AdminRequest::ChangeMembers { add, remove, dry_run: false, .. }] = &ordered[..] else {
        panic!("expected one request, got {ordered:?}")
    };
    assert_eq!((add, remove), (&vec![NewMember { node: NodeId(4), address }], &vec![NodeId(2)]));
}

#[tokio::test]
async fn who_is_dead_silent_or_to_be_emptied_is_not_added() {
    let admin = Admin::start().await;
    let members = format!("/v1/groups/{GROUP}/members");
    let address = admin.cluster.run_node(NodeId(4), &format!("{}:0", admin.cluster.host)).await;
    admin.cluster.introduce(4, &address);
    for state in [NodeState::Draining, NodeState::Drained] {
        admin.cluster.set_state(4, state);
        let (status, problem) = admin.post(&members, r#"{"add":["4"]}"#).await;
        assert_eq!((status, &problem["type"]), (StatusCode::CONFLICT, &urn("conflict")), "{problem}");
    }
    admin.cluster.kill(4).await;
    for state in [NodeState::Alive, NodeState::Suspect, NodeState::Dead] {
        admin.cluster.set_state(4, state);
        for query in ["", "?dry_run=true"] {
            let (status, problem) = admin.post(&format!("{members}{query}"), r#"{"add":["4"]}"#).await;
            assert_eq!((status, &problem["type"]), (StatusCode::CONFLICT, &urn("conflict")), "{problem}");
        }
    }
    assert!(admin.cluster.group.lock().orders.is_empty());
}

#[tokio::test]
async fn orders_about_nodes_that_make_no_sense_are_refused() {
    let admin = Admin::start().await;
    for what in ["drain", "undrain", "remove"] {
        for (path, body, expected) in [
            ("/v1/nodes/77".to_owned(), "", (404, "not-found")),
            ("/v1/nodes/zz".to_owned(), "", (400, "malformed")),
            ("/v1/nodes/+1".to_owned(), "", (400, "malformed")),
            ("/v1/nodes/00000000000000001".to_owned(), "", (400, "malformed")),
            (format!("/v1/nodes/{}", id(1)), "[1]", (400, "malformed")),
            (format!("/v1/nodes/{}", id(1)), "no json", (400, "malformed")),
            (format!("/v1/nodes/{}", id(1)), r#"{"force":true}"#, (400, "malformed")),
        ] {
            let (status, problem) = admin.post(&format!("{path}/{what}"), body).await;
            assert_eq!((status.as_u16(), &problem["type"]), (expected.0, &urn(expected.1)), "{what} {path}: {problem}");
        }
        for query in ["dry_run=maybe", "dry=true", "dry_run=true&dry_run=true"] {
            let (status, problem) = admin.post(&format!("/v1/nodes/{}/{what}?{query}", id(1)), "").await;
            assert_eq!((status.as_u16(), &problem["type"]), (400, &urn("malformed")), "{what} {query}: {problem}");
        }
    }
    assert!(admin.cluster.group.lock().orders.is_empty());
}

#[tokio::test]
async fn orders_from_other_sites_pages_are_refused() {
    let admin = Admin::start().await;
    let own = admin.base.as_str();
    // Browsers omit `Sec-Fetch-Site` over plain HTTP, so the server falls back to `Origin`.
    for (headers, is_taken) in [
        (&[("Sec-Fetch-Site", "cross-site")][..], false),
        (&[("Sec-Fetch-Site", "same-site")], false),
        (&[("Sec-Fetch-Site", "same-origin"), ("Origin", "http://other.example")], true),
        (&[("Origin", "http://other.example")], false),
        (&[("Origin", "null")], false),
        (&[("Origin", own)], true),
        (&[("Origin", "https://admin.example"), ("X-Forwarded-Host", "admin.example")], true),
    ] {
        let mut request = admin.http.post(format!("{own}/v1/groups/{GROUP}/transfer-leader?dry_run=true"));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let status = request.send().await.expect("a reply").status();
        assert_eq!(status, if is_taken { StatusCode::OK } else { StatusCode::FORBIDDEN }, "{headers:?}");
    }
}

#[tokio::test]
async fn a_body_is_an_object() {
    let admin = Admin::start().await;
    for (path, body) in [
        (format!("/v1/groups/{GROUP}/split"), "[]"),
        (format!("/v1/groups/{GROUP}/merge"), r#"["predecessor"]"#),
        (format!("/v1/groups/{GROUP}/members"), r#" [["4"],[]]"#),
        ("/v1/recover".to_owned(), r#"["1",[],true]"#),
        (format!("/v1/groups/{GROUP}/split"), "null"),
    ] {
        let (status, problem) = admin.post(&path, body).await;
        assert_eq!((status, &problem["type"]), (StatusCode::BAD_REQUEST, &urn("malformed")), "{path}: {problem}");
    }
    assert!(admin.cluster.group.lock().orders.is_empty());
}

#[tokio::test]
async fn orders_to_a_group_without_a_majority_are_refused_at_once() {
    let admin = Admin::start().await;
    // The only remaining node is a follower, so the group has no leader.
    for node in [1, 3] {
        admin.cluster.kill(node).await;
    }
    for (what, body) in
        [("split", ""), ("merge", ""), ("members", r#"{"remove":["3"]}"#), ("transfer-leader", r#"{"to":"2"}"#)]
    {
        let (status, problem) = admin.post(&format!("/v1/groups/{GROUP}/{what}"), body).await;
        assert_eq!((status, &problem["type"]), (StatusCode::SERVICE_UNAVAILABLE, &urn("unavailable")), "{problem}");
        assert_eq!(problem["title"], "The request cannot be served at the moment", "the title must not mention a key");
        assert_eq!(problem["outcome"], "not_applied", "{problem}");
        assert!(problem["detail"].as_str().is_some_and(|text| text.contains("1 of 3 voters")), "{problem}");
    }
}

#[tokio::test]
async fn the_page_is_one_document_under_a_strict_policy() {
    let admin = Admin::start().await;
    let mut nonces = Vec::new();
    for _ in 0..2 {
        let response = admin.http.get(&admin.base).send().await.expect("a reply");
        assert_eq!(response.status(), StatusCode::OK);
        let header = |name: &str| response.headers()[name].to_str().expect("text").to_owned();
        assert_eq!(header("content-type"), "text/html; charset=utf-8");
        assert_eq!(header("x-content-type-options"), "nosniff");
        assert_eq!(header("x-frame-options"), "DENY");
        let policy = header("content-security-policy");
        assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
        let nonce =
            policy.split("'nonce-").nth(1).and_then(|rest| rest.split('\'').next()).expect("a nonce").to_owned();
        let page = response.text().await.expect("text");
        assert_eq!(page.matches(&format!("nonce=\"{nonce}\"")).count(), 2);
        assert!(!page.contains("@NONCE@") && !page.contains(".js@") && !page.contains(".css@"), "a part is missing");
        assert!(page.len() <= 100 * 1024, "the page has {} bytes", page.len());
        // `url(#id)` refers to an element within the page.
        let reaching = page.replace("url(#", "");
        for outside in ["src=\"http", "href=\"http", "@import", "url("] {
            assert!(!reaching.contains(outside), "the page loads an external resource: {outside}");
        }
        nonces.push(nonce);
    }
    assert_ne!(nonces[0], nonces[1]);
    let json = admin.http.get(format!("{}/v1/ring", admin.base)).send().await.expect("a reply");
    assert_eq!(json.headers()["x-content-type-options"], "nosniff");
    assert_eq!(json.headers()["cache-control"], "no-store");
}

#[tokio::test]
async fn the_document_has_every_path_that_is_served() {
    let admin = Admin::start().await;
    let (_, document) = admin.get("/openapi.json").await;
    let paths = document["paths"].as_object().expect("paths");
    for path in [
        "/",
        "/v1/ring",
        "/v1/nodes",
        "/v1/health",
        "/v1/lookup",
        "/v1/groups/{id}",
        "/v1/groups/{id}/members",
        "/v1/groups/{id}/transfer-leader",
        "/v1/groups/{id}/split",
        "/v1/groups/{id}/merge",
        "/v1/groups/{id}/repartition",
        "/v1/nodes/{id}/drain",
        "/v1/nodes/{id}/undrain",
        "/v1/nodes/{id}/remove",
        "/v1/operations",
        "/v1/events",
        "/livez",
        "/readyz",
        "/metrics",
        "/version",
    ] {
        assert!(paths.contains_key(path), "{path} is missing");
        let real = path.replace("{id}", GROUP);
        let status = admin.http.get(format!("{}{real}", admin.base)).send().await.expect("a reply").status();
        assert_ne!(status, StatusCode::NOT_FOUND, "{path} is documented and not served");
    }
}

#[tokio::test]
async fn problems_are_counted_while_nobody_looks() {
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
    let looked = value("scatter_ring_look_timestamp_seconds").await;
    assert!(looked > 1_700_000_000.0, "{looked}");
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
    assert!(value("scatter_ring_look_timestamp_seconds").await > looked, "the poll timestamp advances");
}

#[tokio::test]
async fn nodes_tell_of_their_release_their_disk_and_their_clock() {
    let admin = Admin::start().await;
    let told = r#","version":"9.1.0","at_ms":5,"disk":{"bytes":100,"available_bytes":7},"disk_full":true"#;
    admin.cluster.told.lock().insert(NodeId(2), told.to_owned());
    let (status, health) = admin.get("/v1/health").await;
    assert_eq!((status, &health["version"]), (StatusCode::OK, &json!(env!("CARGO_PKG_VERSION"))), "{health}");
    let nodes = health["nodes"].as_array().expect("a list");
    assert_eq!(nodes.len(), 3);
    // Node 1 simulates an older release that omits most fields.
    let silent = json!({
        "id": id(1), "version": null, "disk": null, "disk_full": null, "clock": null, "min_size": 3, "problem": null,
        "unready": null,
    });
    assert_eq!(nodes[0], silent);
    let node = &nodes[1];
    assert_eq!((&node["id"], &node["version"], &node["disk_full"]), (&json!(id(2)), &json!("9.1.0"), &json!(true)));
    assert_eq!(node["disk"], json!({ "bytes": 100, "available_bytes": 7 }));
    assert!(node["clock"]["ahead_ms"].as_i64().is_some_and(|ahead| ahead < -1_000_000_000), "{node}");
}

#[tokio::test]
async fn many_pages_share_one_question_for_the_health_of_nodes() {
    let admin = Admin::start_with("admin.keep_ms=60000").await;
    let first = admin.get("/v1/health").await;
    admin.cluster.told.lock().insert(NodeId(1), r#","disk_full":true"#.to_owned());
    assert_eq!(admin.get("/v1/health").await, first);
}

fn saturated() -> Value {
    json!({
        "permille": 1130, "resource": "cpu", "cpu_permille": 1130, "disk_time_permille": 120,
        "disk_space_permille": 300, "cpu_millicores": 100, "saturated": true,
        "blocked": { "reason": "of_a_later_release", "text": "one key takes most operations" },
    })
}

#[tokio::test]
async fn shows_the_load_of_nodes_and_replicas_and_does_not_count_it_as_a_problem() {
    let admin = Admin::start().await;
    let hot_spot = json!({ "kind": "key", "share_permille": 950 });
    let replicas = json!([{ "group": GROUP, "load_permille": 410, "hot_spot": hot_spot }]);
    admin.cluster.told.lock().insert(NodeId(1), format!(r#","load":{},"replicas":{replicas}"#, saturated()));
    // Node 2 runs a release that reports no load. The load of node 3 is malformed, but the rest of its status must be
    // used.
    admin.cluster.told.lock().insert(NodeId(3), r#","load":{"permille":"high"},"disk_full":true"#.to_owned());
    let (_, nodes) = admin.get("/v1/nodes").await;
    assert_eq!(nodes["nodes"][0]["load"], saturated());
    let replica = &nodes["nodes"][0]["replicas"][0];
    assert_eq!((&replica["load_permille"], &replica["hot_spot"]), (&json!(410), &hot_spot));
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
async fn a_mended_problem_of_security_is_gone_from_the_next_picture() {
    let admin = Admin::start_with("admin.keep_ms=60000").await;
    let tell = |problems: &str| admin.cluster.told.lock().insert(NodeId(1), format!(r#","security":[{problems}]"#));
    let is_shown_after_an_order = async |to: u64| {
        let order = admin.post(&format!("/v1/groups/{GROUP}/transfer-leader"), format!(r#"{{"to":"{to}"}}"#)).await;
        assert!(order.0.is_success(), "{order:?}");
        admin.get("/v1/ring").await.1["problems"].to_string().contains("is exposed")
    };
    tell(r#"{"kind":"unprotected","text":"a port is exposed"}"#);
    assert!(is_shown_after_an_order(2).await);
    tell("");
    assert!(!is_shown_after_an_order(3).await);
}

#[tokio::test]
async fn what_policies_decide_is_in_the_history_with_its_reason() {
    let admin = Admin::start().await;
    let decision = |outcome: &str| {
        format!(
            r#"[{{"group":"{GROUP}","at_ms":5,"action":"change_members","detail":{{"add":["4"],"remove":["2"]}},
                "reason":"draining","text":"node 2 is draining","outcome":{outcome}}}]"#
        )
    };
    for (outcome, state, reason) in [
        ("null", "running", "node 2 is draining"),
        (r#""done""#, "done", "node 2 is draining"),
        (r#""too many transfers""#, "refused", "node 2 is draining; failed: too many transfers"),
    ] {
        admin.cluster.decisions.lock().insert(NodeId(1), decision(outcome));
        let (_, operations) = admin.get("/v1/operations").await;
        let list = operations["operations"].as_array().expect("a list");
        assert_eq!(list.len(), 1, "a repeated report updates the existing entry: {operations}");
        let entry = &list[0];
        let shown = (&entry["kind"], &entry["by"], &entry["state"], &entry["group"], &entry["reason"]);
        let expected = (&json!("members"), &json!("policy"), &json!(state), &json!(GROUP), &json!(reason));
        assert_eq!(shown, expected);
        assert_eq!(entry["detail"]["action"]["remove"], json!(["2"]));
    }
    // A malformed decision must not fail the request.
    admin.cluster.decisions.lock().insert(NodeId(2), r#"[{"group":7}]"#.into());
    assert_eq!(admin.get("/v1/operations").await.0, StatusCode::OK);
    // Admin operations are attributed to the operator.
    assert_eq!(admin.post(&format!("/v1/groups/{GROUP}/split"), r#"{"key":"a"}"#).await.0, StatusCode::OK);
    assert_eq!(admin.get("/v1/operations").await.1["operations"][0]["by"], "operator");
}

/// An open event stream with a buffer of unparsed text.
struct Listening {
    response: reqwest::Response,
    text: String,
}

impl Listening {
    /// Reads up to the next event of the given kind. Returns that event's ID and data.
    async fn until(&mut self, kind: &str) -> (u64, Value) {
        loop {
            while let Some(end) = self.text.find("\n\n") {
                let event: String = self.text.drain(..end + 2).collect();
                let field = |name: &str| event.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
                if field("event:") == Some(kind) {
                    let id = field("id:").and_then(|id| id.parse().ok()).expect("an id");
                    return (id, serde_json::from_str(field("data:").expect("data")).expect("JSON"));
                }
            }
            let chunk = self.response.chunk().await.expect("a chunk").expect("the stream stays open");
            self.text.push_str(std::str::from_utf8(&chunk).expect("text"));
        }
    }
}

#[tokio::test]
async fn events_tell_what_changes_and_are_told_again_to_those_who_come_back() {
    let admin = Admin::start().await;
    let listen = |last: Option<u64>| {
        let request = admin.http.get(format!("{}/v1/events", admin.base));
        match last {
            Some(id) => request.header("Last-Event-ID", id).send(),
            None => request.send(),
        }
    };
    let begun = |response| Listening { response, text: String::new() };
    let mut events = begun(listen(None).await.expect("a reply"));
    assert_eq!(events.response.headers()["content-type"], "text/event-stream");
    assert_eq!(events.response.headers()["x-accel-buffering"], "no");
    admin.cluster.elect(2);
    let (first, event) = events.until("leader_changed").await;
    assert_eq!((&event["group"], &event["from"], &event["to"]), (&json!(GROUP), &json!(id(1)), &json!(id(2))));
    admin.cluster.set_state(3, NodeState::Draining);
    let (second, event) = events.until("node_state_changed").await;
    assert_eq!((&event["node"], &event["to"]), (&json!(id(3)), &json!("draining")));
    assert!(second > first);
    admin.cluster.depose();
    let (_, event) = events.until("problem_began").await;
    assert_eq!((&event["problem"], &event["group"]), (&json!("no_leader"), &json!(GROUP)));
    admin.cluster.elect(1);
    let (_, event) = events.until("problem_ended").await;
    assert_eq!(event["problem"], "no_leader");
    assert_eq!(admin.post(&format!("/v1/groups/{GROUP}/split"), r#"{"key":"a"}"#).await.0, StatusCode::OK);
    let (_, event) = events.until("operation_ended").await;
    assert_eq!((&event["kind"], &event["by"], &event["state"]), (&json!("split"), &json!("operator"), &json!("done")));
    drop(events);

    let mut again = begun(listen(Some(first)).await.expect("a reply"));
    assert_eq!(again.until("node_state_changed").await.0, second);
    let mut strange = begun(listen(Some(7)).await.expect("a reply"));
    let (reset, _) = strange.until("reset").await;
    assert!(reset > second);
    let bad = admin.http.get(format!("{}/v1/events", admin.base)).header("Last-Event-ID", "x").send().await;
    assert_eq!(bad.expect("a reply").status(), StatusCode::BAD_REQUEST);

    // The number of streams is limited, and closing a stream frees its permit.
    let mut listeners = Vec::new();
    let refused = loop {
        let reply = listen(None).await.expect("a reply");
        if reply.status() != StatusCode::OK {
            break reply;
        }
        listeners.push(reply);
        assert!(listeners.len() <= 64, "the stream limit is not enforced");
    };
    assert_eq!(refused.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert!(refused.headers().contains_key("retry-after"));
    // A browser must get an empty stream, because `EventSource` does not reconnect after an error.
    let browser = admin.http.get(format!("{}/v1/events", admin.base)).header("Accept", "text/event-stream");
    let later = browser.send().await.expect("a reply");
    assert_eq!(
        (later.status(), &later.headers()["content-type"]),
        (StatusCode::OK, &"text/event-stream".parse().expect("a value"))
    );
    assert!(later.text().await.expect("the stream ends").contains("\nretry: 5000\n\n"));
    drop(listeners);
    while listen(None).await.expect("a reply").status() != StatusCode::OK {
        tokio::task::yield_now().await;
    }

    admin.shutdown.request();
    let rest = strange.response.text().await.expect("the stream ends");
    assert!(rest.contains("event: closed\ndata: {\"type\":\"urn:scatter:problem:not-ready\""), "{rest}");
}
