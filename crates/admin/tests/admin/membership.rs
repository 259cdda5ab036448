//! Tests of membership changes and leadership transfers.

use crate::harness::{Admin, GROUP, id, urn};
use reqwest::StatusCode;
use scatter_protocol::types::NodeId;
use scatter_wire::{AdminRequest, NewMember, NodeState};
use serde_json::json;

#[tokio::test]
async fn changes_members() {
    let admin = Admin::start().await;
    let address = admin.cluster.run_node(NodeId(4), &format!("{}:0", admin.cluster.host)).await;
    let path = format!("/v1/groups/{GROUP}/members");
    // The cluster does not know node 4 yet.
    assert_eq!(admin.post(&path, r#"{"add":["4"]}"#).await.0, StatusCode::NOT_FOUND);
    admin.cluster.add_non_member(4, &address);
    let (status, plan) = admin.post(&format!("{path}?dry_run=true"), r#"{"add":["4"],"remove":["2"]}"#).await;
    assert_eq!(status, StatusCode::OK, "{plan}");
    assert_eq!(plan["members"], json!([id(1), id(3), id(4)]));
    assert!(admin.changes().is_empty(), "a dry run changes nothing");
    let (status, done) = admin.post(&path, r#"{"add":["4"],"remove":["2"]}"#).await;
    assert_eq!((status, &done["result"]), (StatusCode::OK, &json!({ "done": true })));
    let requests = admin.changes();
    let [AdminRequest::ChangeMembers { add, remove, version, dry_run: false, .. }] = &requests[..] else {
        panic!("expected one request, got {requests:?}")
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
async fn leftover_learner_can_be_removed_or_promoted() {
    let admin = Admin::start().await;
    admin.cluster.demote_to_learner(NodeId(3));
    let path = format!("/v1/groups/{GROUP}/members");
    let (status, plan) = admin.post(&format!("{path}?dry_run=true"), r#"{"remove":["3"]}"#).await;
    assert_eq!((status, &plan["members"]), (StatusCode::OK, &json!([id(1), id(2)])), "{plan}");
    assert_eq!(admin.post(&path, r#"{"remove":["3"]}"#).await.0, StatusCode::OK);
    let requests = admin.changes();
    let [AdminRequest::ChangeMembers { add, remove, dry_run: false, .. }] = &requests[..] else {
        panic!("expected one request, got {requests:?}")
    };
    assert_eq!((add.len(), &remove[..]), (0, &[NodeId(3)][..]));
    let (status, plan) = admin.post(&format!("{path}?dry_run=true"), r#"{"add":["3"]}"#).await;
    assert_eq!((status, &plan["members"]), (StatusCode::OK, &json!([id(1), id(2), id(3)])), "{plan}");
}

#[tokio::test]
async fn membership_change_respects_min_size() {
    let admin = Admin::start().await;
    let path = format!("/v1/groups/{GROUP}/members");
    let address = admin.cluster.run_node(NodeId(4), &format!("{}:0", admin.cluster.host)).await;
    admin.cluster.add_non_member(4, &address);
    let rejected = async |body| {
        for path in [format!("{path}?dry_run=true"), path.clone()] {
            let (status, problem) = admin.post(&path, body).await;
            assert_eq!((status, &problem["type"]), (StatusCode::CONFLICT, &urn("conflict")), "{body}: {problem}");
            assert_eq!(problem["retryable"], false, "{problem}");
            assert!(problem["detail"].as_str().is_some_and(|text| text.contains("min_size")), "{problem}");
        }
    };
    rejected(r#"{"remove":["2"]}"#).await;
    rejected(r#"{"remove":["2","3"],"add":["4"]}"#).await;
    assert_eq!(
        admin.post(&path, r#"{"remove":["2"],"add":["4"]}"#).await.0,
        StatusCode::OK,
        "a swap keeps the group's size"
    );

    // A dead voter may always be removed. Removing a suspect voter is rejected, and so is removing a live voter
    // together with a dead voter.
    admin.cluster.kill(3).await;
    admin.cluster.set_state(3, NodeState::Suspect);
    rejected(r#"{"remove":["3"]}"#).await;
    admin.cluster.set_state(3, NodeState::Dead);
    rejected(r#"{"remove":["2","3"]}"#).await;
    assert_eq!(admin.post(&path, r#"{"remove":["3"]}"#).await.0, StatusCode::OK);

    // A group that is already too small may swap a member, but may not shrink further.
    admin.cluster.demote_to_learner(NodeId(3));
    rejected(r#"{"remove":["2"]}"#).await;
    assert_eq!(admin.post(&path, r#"{"remove":["2"],"add":["4"]}"#).await.0, StatusCode::OK);
}

#[tokio::test]
async fn rejects_adding_dead_unreachable_or_draining_node() {
    let admin = Admin::start().await;
    let members = format!("/v1/groups/{GROUP}/members");
    let address = admin.cluster.run_node(NodeId(4), &format!("{}:0", admin.cluster.host)).await;
    admin.cluster.add_non_member(4, &address);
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
    assert!(admin.cluster.group.lock().admin_requests.is_empty());
}

#[tokio::test]
async fn transfers_leadership() {
    let admin = Admin::start().await;
    let path = format!("/v1/groups/{GROUP}/transfer-leader");
    let (status, plan) = admin.post(&format!("{path}?dry_run=true"), "").await;
    assert_eq!((status, &plan["to"]), (StatusCode::OK, &json!(id(2))), "the plan names the transferee: {plan}");
    assert_eq!(admin.post(&path, r#"{"to":"3"}"#).await.0, StatusCode::OK);
    assert_eq!(admin.post(&path, "").await.0, StatusCode::OK);
    let requests = admin.cluster.group.lock().admin_requests.clone();
    let to: Vec<_> = requests
        .iter()
        .map(|request| match request {
            AdminRequest::TransferLeader { to, dry_run, .. } => (*to, *dry_run),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(to, [(None, true), (Some(NodeId(3)), false), (None, false)]);
}
