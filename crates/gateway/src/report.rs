//! Leaves the gateway's report with a node, where the admin server finds it. A cluster has no list of its gateways.

use scatter_api::ApiMetrics;
use scatter_client::{AdminError, Client, Reason};
use scatter_protocol::types::NodeId;
use scatter_service::security::{ServerReport, host_name};
use scatter_service::{Address, SecurityContext};
use std::collections::BTreeSet;
use std::time::Duration;

/// The time between two reports. A node forgets a report after three such intervals.
const INTERVAL: Duration = Duration::from_secs(5);

/// The pause after a node has refused the gateway's certificate. Each refusal is audited.
const FORBIDDEN_INTERVAL: Duration = Duration::from_secs(3600);

const TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Reports to one node for as long as that works, and then to the next.
pub(crate) async fn keep_reporting(client: Client, guard: SecurityContext, metrics: ApiMetrics, listen: Address) {
    let name = format!("gateway {listen} on {}", host_name());
    // The process ID spreads the gateways over the nodes.
    let mut turn = std::process::id() as usize;
    loop {
        let nodes = voters(&client);
        let mut pause = RETRY_INTERVAL;
        if let Some(node) = nodes.iter().nth(turn % nodes.len().max(1)) {
            let report = ServerReport { totals: Some(metrics.totals()), ..guard.report(name.clone()) };
            let report = report.into_line(Client::MAX_REPORT_BYTES);
            match client.leave_report(*node, name.clone(), report, TIMEOUT).await {
                Ok(()) => pause = INTERVAL,
                Err(AdminError::Refused { reason: Reason::Forbidden(_) }) => pause = FORBIDDEN_INTERVAL,
                Err(_) => turn += 1,
            }
        }
        tokio::time::sleep(pause).await;
    }
}

fn voters(client: &Client) -> BTreeSet<NodeId> {
    let ring = client.ring();
    ring.routes().iter().flat_map(|route| route.configuration.voters()).map(|voter| voter.node).collect()
}
