//! Reports broken network links between running servers.

use super::Findings;
use crate::admin_api::list;
use crate::connections::Connections;
use crate::output::cell;
use crate::response::Problem;
use crate::server::Server;
use serde_json::Value;

/// Adds the broken links of the admin server and the nodes in `/v1/health`. A node that is missing there is
/// unreachable, which has a finding of its own.
pub(super) fn check(health: &Value, findings: &mut Findings) {
    let nodes = list(health, "nodes");
    let reports = nodes.iter().map(|node| (format!("node {}", cell(&node["id"])), node));
    for (from, report) in reports.chain([("the admin server".to_owned(), health)]) {
        for link in list(report, "broken_links").iter().filter(|link| nodes.iter().any(|it| it["id"] == link["node"])) {
            let (to, text) = (cell(&link["node"]), cell(&link["text"]));
            findings.add(
                "broken_link",
                format!("the link from {from} to node {to} is broken: {text}"),
                None,
                Some(&to),
            );
        }
    }
}

/// Adds the reason why the user's gateway is not ready. The cluster cannot know, because it does not know its gateways.
pub(super) async fn check_gateway(connections: &Connections, findings: &mut Findings) {
    // A problem of the cluster would only be reported twice.
    if ["no_ring", "no_majority", "no_leader", "not_ready"].iter().any(|kind| findings.0.contains_key(*kind)) {
        return;
    }
    if connections.named_servers().contains(&Server::Gateway)
        && let Ok(remote) = connections.gateway()
        && let Ok(response) = remote.get("/readyz").send().await
        && let Ok(body) = response.bytes().await
        && let Some(problem) = Problem::read(&body).filter(|problem| problem.status == 503)
    {
        findings.add("gateway_not_ready", format!("the gateway is not ready: {}", problem.detail), None, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn names_both_ends_and_skips_stopped_nodes() {
        let links = json!([{ "node": "2", "text": "silent" }, { "node": "3", "text": "refused" }]);
        let health = json!({ "broken_links": links, "nodes": [{ "id": "1", "broken_links": links }, { "id": "2" }] });
        let mut findings = Findings::default();
        check(&health, &mut findings);
        let expected =
            ["node 1", "the admin server"].map(|it| format!("the link from {it} to node 2 is broken: silent"));
        assert_eq!(findings.0["broken_link"].what, expected);
    }
}
