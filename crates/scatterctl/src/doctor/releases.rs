//! Warns if the servers run different versions or commits, or if a node holds the feature level.
//!
//! The warning does not change the exit code, because rolling upgrades wait for `doctor` to succeed after each node.

use super::{Findings, MAX_LISTED};
use crate::admin_api::query;
use crate::connections::Connections;
use crate::output::text_cell;
use crate::server::Server;
use scatter_status::{Health, NodeHealth};
use serde_json::Value;
use std::collections::BTreeMap;

pub(super) const KIND: &str = "mixed_releases";
pub(super) const HELD_KIND: &str = "held_level";

/// Returns `/version` of the user's gateway, if it replies. Gateways do not report their release to the cluster.
pub(super) async fn gateway_version(connections: &Connections) -> Option<Value> {
    if !connections.named_servers().contains(&Server::Gateway) {
        return None;
    }
    let remote = connections.gateway().ok()?;
    let reply = query(&remote, remote.get("/version"), "version").await.ok()?;
    // `--gateway` may name a node.
    (reply["name"] == "scatter-gateway").then_some(reply)
}

/// Adds one line for each release, unless the gateway and all servers in `/v1/health` run the same one.
pub(super) fn check(health: &Health, gateway: Option<&Value>, notes: &mut Findings) {
    let mut releases: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut add = |name: &str, version, commit| releases.entry(release(version, commit)).or_default().push(name.into());
    if health.version.is_some() {
        add("the admin server", health.version.as_deref(), health.commit.as_deref());
    }
    if let Some(gateway) = gateway {
        add("the gateway", gateway["version"].as_str(), gateway["commit"].as_str());
    }
    // Every release reports `min_size`, so a node with neither field has not replied.
    for node in health.nodes.iter().filter(|node| node.version.is_some() || node.min_size.is_some()) {
        add(&format!("node {}", text_cell(&node.id)), node.version.as_deref(), node.commit.as_deref());
    }
    if releases.len() == 1 {
        return;
    }
    for (release, mut servers) in releases {
        let unlisted = servers.len().saturating_sub(MAX_LISTED);
        servers.truncate(MAX_LISTED);
        let rest = if unlisted == 0 { String::new() } else { format!(" and {unlisted} more") };
        notes.add(KIND, format!("{release}: {}{rest}", servers.join(", ")), None, None);
    }
}

/// Adds a note for each node in `/v1/health` that holds the feature level.
pub(super) fn check_held_level(nodes: &[NodeHealth], notes: &mut Findings) {
    let reached = nodes.iter().filter_map(|node| node.feature_level).max().unwrap_or(0);
    for node in nodes {
        let (id, Some(held)) = (text_cell(&node.id), node.held_level) else { continue };
        let late = if reached > held { format!(", but a group already has level {reached}") } else { String::new() };
        notes.add(HELD_KIND, format!("node {id} holds the feature level at {held}{late}"), None, Some(&id));
    }
}

fn release(version: Option<&str>, commit: Option<&str>) -> String {
    match (version.map(text_cell), commit.map(text_cell)) {
        (None, _) => "an early release that reports no version".to_owned(),
        (Some(version), None) => format!("release {version}"),
        (Some(version), Some(commit)) => format!("release {version} ({commit})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::parsed;
    use serde_json::json;

    fn lines(health: &Value, gateway: Option<&Value>) -> Vec<String> {
        let mut notes = Findings::default();
        check(&parsed(health.clone()), gateway, &mut notes);
        notes.0.into_values().flat_map(|note| note.what).collect()
    }

    fn health(nodes: usize) -> Value {
        let nodes =
            Vec::from_iter((1..=nodes).map(|id| json!({ "id": id.to_string(), "version": "2", "commit": "a" })));
        json!({ "version": "2", "commit": "a", "nodes": nodes })
    }

    #[test]
    fn one_release_is_no_mix() {
        let gateway = json!({ "version": "2", "commit": "a" });
        assert!(lines(&health(3), Some(&gateway)).is_empty());
        assert!(
            lines(&json!({ "nodes": [] }), Some(&gateway)).is_empty(),
            "an admin server without a report does not count"
        );
        let mut health = health(3);
        health["nodes"][0] = json!({ "id": "1", "version": null, "min_size": null });
        assert!(lines(&health, None).is_empty(), "a node that has not replied does not count");
    }

    #[test]
    fn servers_are_grouped_by_version_and_commit() {
        let mut health = health(4);
        health["nodes"][0] = json!({ "id": "1", "version": null, "min_size": 3 });
        health["nodes"][1] = json!({ "id": "2", "version": "1" });
        health["nodes"][2]["commit"] = "b".into();
        let expected = [
            "an early release that reports no version: node 1",
            "release 1: node 2",
            "release 2 (a): the admin server, node 4",
            "release 2 (b): node 3",
        ];
        assert_eq!(lines(&health, None), expected);
    }

    #[test]
    fn long_lists_are_shortened() {
        let expected =
            ["release 1: the gateway", "release 2 (a): the admin server, node 1, node 2, node 3, node 4 and 96 more"];
        assert_eq!(lines(&health(100), Some(&json!({ "version": "1" }))), expected);
    }
}
