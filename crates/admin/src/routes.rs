//! The route table and the handlers of the read-only JSON routes.

use crate::history::Entry;
use crate::operations::{membership, node, recover, replica_check, reshape};
use crate::request::{group_id, parameters};
use crate::response::{json_response, malformed, unknown_group};
use crate::state::Admin;
use crate::{events, health, page, teams, traffic};
use axum::Extension;
use axum::extract::{Path, RawQuery, State};
use axum::response::Response;
use axum::routing::{get, post};
use scatter_auth::{AdminOperation, Caller, Permission};
use scatter_client::Key;
use scatter_protocol::types::NodeId;
use scatter_service::Problem;
use scatter_service::http::Routes;
use scatter_status::Health;
use scatter_status::admin::History;
use std::sync::Arc;
use tokio::time::Instant;

/// Returns the routes, each with its required permission.
pub fn routes(admin: Arc<Admin>) -> Routes {
    Routes::default()
        .route("/", Permission::Public, get(page::page))
        .route("/v1/ring", Permission::Status, get(ring))
        .route("/v1/nodes", Permission::Status, get(nodes))
        .route("/v1/health", Permission::Status, get(health))
        .route("/v1/teams", Permission::Status, get(teams::teams))
        .route("/v1/partitions", Permission::Status, get(teams::partitions))
        .route("/v1/traffic", Permission::Status, get(traffic::traffic))
        .route("/v1/lookup", Permission::Status, get(lookup))
        // These two routes are `Public` because their handlers check that the user may read the requested keys.
        .route("/v1/keys", Permission::Public, get(keys))
        .route("/v1/watch", Permission::Public, get(watch))
        .route("/v1/groups/{id}", Permission::Status, get(group))
        .route("/v1/operations", Permission::Status, get(operations))
        .route("/v1/events", Permission::Status, get(events::events))
        .route("/v1/groups/{id}/split", Permission::AdminOperation(AdminOperation::Split), post(reshape::split))
        .route("/v1/groups/{id}/merge", Permission::AdminOperation(AdminOperation::Merge), post(reshape::merge))
        .route(
            "/v1/groups/{id}/repartition",
            Permission::AdminOperation(AdminOperation::Repartition),
            post(reshape::repartition),
        )
        .route(
            "/v1/groups/{id}/members",
            Permission::AdminOperation(AdminOperation::Members),
            post(membership::members),
        )
        .route(
            "/v1/groups/{id}/transfer-leader",
            Permission::AdminOperation(AdminOperation::TransferLeader),
            post(membership::transfer_leader),
        )
        .route("/v1/groups/{id}/check", Permission::AdminOperation(AdminOperation::Check), post(replica_check::start))
        .route("/v1/groups/{id}/digests", Permission::Status, get(replica_check::progress))
        .route("/v1/nodes/{id}/drain", Permission::AdminOperation(AdminOperation::Drain), post(node::drain))
        .route("/v1/nodes/{id}/undrain", Permission::AdminOperation(AdminOperation::Undrain), post(node::undrain))
        .route("/v1/nodes/{id}/remove", Permission::AdminOperation(AdminOperation::Remove), post(node::remove))
        .route("/v1/recover", Permission::AdminOperation(AdminOperation::Recover), post(recover::recover))
        .with_state(admin)
}

/// Lists a page of keys, in the same format as a gateway.
async fn keys(
    State(admin): State<Arc<Admin>>,
    RawQuery(query): RawQuery,
    Extension(caller): Extension<Caller>,
    headers: http::HeaderMap,
) -> Result<Response, Problem> {
    Ok(admin.scans.respond(query.as_deref(), &headers, caller).await?.map(axum::body::Body::new))
}

/// Streams the changes of keys, in the same format as a gateway.
async fn watch(
    State(admin): State<Arc<Admin>>,
    Extension(caller): Extension<Caller>,
    request: http::request::Parts,
) -> Response {
    admin.watches.respond(&request, caller).await.map(axum::body::Body::new)
}

async fn ring(State(admin): State<Arc<Admin>>, RawQuery(query): RawQuery) -> Result<Response, Problem> {
    parameters(query.as_deref(), &[])?;
    Ok(json_response(admin.view().await.ring()))
}

async fn nodes(State(admin): State<Arc<Admin>>, RawQuery(query): RawQuery) -> Result<Response, Problem> {
    parameters(query.as_deref(), &[])?;
    Ok(json_response(&admin.view().await.nodes()))
}

async fn operations(State(admin): State<Arc<Admin>>, RawQuery(query): RawQuery) -> Result<Response, Problem> {
    parameters(query.as_deref(), &[])?;
    // Update the history with the current policy decisions and pending group operations.
    admin.poll_policies().await;
    admin.view().await;
    let operations = admin.history().entries().into_iter().map(Entry::describe).collect();
    Ok(json_response(&History { operations }))
}

async fn lookup(State(admin): State<Arc<Admin>>, RawQuery(query): RawQuery) -> Result<Response, Problem> {
    let mut parameters = parameters(query.as_deref(), &["key"])?;
    let (_, key) = parameters.pop().ok_or_else(|| malformed("the parameter `key` is missing"))?;
    let key = Key::new(key).map_err(|error| malformed(error.to_string()))?;
    Ok(json_response(&admin.view().await.lookup(&key)))
}

async fn group(
    State(admin): State<Arc<Admin>>,
    Path(id): Path<String>,
    Extension(caller): Extension<Caller>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    parameters(query.as_deref(), &[])?;
    let group = group_id(&id)?;
    let mut detail = admin.view().await.group_detail(group).ok_or_else(|| unknown_group(group))?;
    if let Some(hot) = &mut detail.hot {
        let may_read = |name: &str| caller.may(Permission::Read(name.as_bytes()));
        hot.keys.retain(|key| may_read(&key.name));
        hot.contended.retain(|key| may_read(&key.name));
    }
    Ok(json_response(&detail))
}

async fn health(State(admin): State<Arc<Admin>>, RawQuery(query): RawQuery) -> Result<Response, Problem> {
    parameters(query.as_deref(), &[])?;
    let mut last = admin.health.lock().await;
    if let Some((_, health)) = last.as_ref().filter(|(at, _)| at.elapsed() < admin.cache_ttl) {
        return Ok(json_response(health));
    }
    let nodes: Vec<NodeId> = admin.view().await.reachable().collect();
    let (health, reports) = tokio::join!(health::poll(&admin.client, nodes, admin.poll_timeout), admin.all_reports());
    let auth_files = reports.iter().filter(|_| admin.guard.auth().file().is_some()).map(health::auth_file).collect();
    let health = Health { auth_files, audit_losses: reports.iter().filter_map(health::audit_loss).collect(), ..health };
    let (_, health) = last.insert((Instant::now(), health));
    Ok(json_response(health))
}
