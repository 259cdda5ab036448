//! The admin server: a web page and a JSON API for inspecting the cluster and running admin operations.
//!
//! The server stores nothing on disk. It polls all nodes and combines their replies into a [`ClusterView`], from which
//! it serves requests. Admin operations are validated against a fresh view and then sent to the responsible node.

mod cluster_view;
mod event_feed;
mod events;
mod health;
mod history;
mod load;
mod metrics;
mod node_status;
mod openapi;
mod operations;
mod page;
mod quota_poll;
mod reports;
mod request;
mod response;
mod routes;
mod settings;
mod shortfalls;
mod state;
mod status_poll;
mod teams;
mod traffic;

pub use cluster_view::ClusterView;
pub use cluster_view::json::{NODE_STATES, PROBLEM_KINDS};
pub use routes::routes;
pub use settings::{AdminProgramSettings, AdminSettings, ClusterSettings, PROGRAM};
pub use state::Admin;

use scatter_api::openapi_of_service;
use scatter_client::Client;
use scatter_service::http::{CommonHandler, ServerMetrics, add_security_headers, bind, serve};
use scatter_service::{Process, SecurityContext};
use std::sync::Arc;
use std::time::Duration;

/// Runs the admin server until shutdown is requested.
pub async fn run(
    settings: AdminProgramSettings,
    process: Process,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let guard = SecurityContext::start(settings.guarded()).await?;
    let listener = bind(&settings.http.listen, "http.listen").await?.with_security(guard.clone());
    let pin = scatter_service::parse_cluster_id(&settings.cluster.id).map_err(|invalid| invalid.problem)?;
    let client = Client::start_pinned(settings.client_config(), guard.tls().clone(), pin)?;
    let registry = scatter_service::metrics::registry();
    guard.register(&registry)?;
    let server_metrics = ServerMetrics::register(&registry)?;
    let admin = Arc::new(Admin::new(client.clone(), &settings, guard.clone(), process.shutdown.clone()));
    metrics::start(Arc::clone(&admin), &registry)?;
    let routes = routes(admin).map_replies(add_security_headers);
    let openapi = openapi_of_service(&process.program, &openapi::paths());
    // The server is unready until it first learns the ring. It then stays ready during an outage, because the admin
    // page must remain reachable, unless another cluster has taken the place of its own.
    let seeds: Vec<String> = settings.cluster.seeds.iter().map(ToString::to_string).collect();
    let unknown = format!(
        "the ring is not known yet: waiting for a reply from a seed of cluster `{}`: {}",
        settings.cluster.name,
        seeds.join(", ")
    );
    let readiness = Arc::new(move || {
        if let Some(conflict) = client.cluster_conflict() {
            return Err(conflict);
        }
        let known = !client.ring().routes().is_empty();
        if known { Ok(()) } else { Err(client.with_connect_failures(&unknown)) }
    });
    let site =
        CommonHandler::new(&process.program, registry, guard.readiness(readiness), openapi, process.shutdown.clone())
            .with_routes(routes)
            .with_body_idle(Duration::from_millis(settings.http.body_idle_ms));
    scatter_service::notify::ready();
    serve(listener, &settings.http, server_metrics, Arc::new(site), process.shutdown).await;
    Ok(())
}
