//! Reports servers that use different auth files. A revoked token still works at a server with an old file.

use super::{Findings, MAX_LISTED};
use crate::connections::Connections;
use crate::output::text_cell;
use scatter_status::{AuthFile, Health};
use std::collections::BTreeMap;

pub(super) const KIND: &str = "auth_files_differ";

/// A difference is only a warning for this long after a change. Kubernetes takes two minutes to update a file.
const GRACE_MS: u64 = 180_000;

/// Returns the auth files of the user's gateways. Not every gateway reports to the nodes.
pub(super) async fn of_gateways(connections: &Connections, health: &Health) -> Vec<AuthFile> {
    if health.auth_files.is_empty() {
        return Vec::new();
    }
    let gateways = connections.each_gateway().unwrap_or_default();
    let files = futures::future::join_all(gateways.iter().map(|remote| async {
        let user = remote.current_user().await.ok()?;
        let since = user.file.as_ref().and_then(|file| humantime::parse_rfc3339(&file.since).ok());
        let age_ms = since.map(|since| since.elapsed().unwrap_or_default().as_millis() as u64);
        let sha256 = user.file.as_ref().map(|file| file.sha256.clone());
        Some(AuthFile { server: remote.url().to_owned(), sha256, age_ms })
    }));
    files.await.into_iter().flatten().collect()
}

/// Adds one line for each file, the most recent first, unless all servers have the same one.
pub(super) fn check(health: &Health, gateways: &[AuthFile], findings: &mut Findings, notes: &mut Findings) {
    // A restart loads the same file again, so a file is as old as its oldest copy.
    let mut files = BTreeMap::<Option<&str>, (Option<u64>, Vec<String>)>::new();
    for report in health.auth_files.iter().chain(gateways) {
        let (age_ms, servers) = files.entry(report.sha256.as_deref()).or_default();
        *age_ms = report.age_ms.max(*age_ms);
        servers.push(text_cell(&report.server));
    }
    if files.len() < 2 {
        return;
    }
    let mut files = Vec::from_iter(files);
    files.sort_by_key(|(hash, (age_ms, _))| (hash.is_none(), *age_ms));
    let is_spreading = files[0].1.0.is_some_and(|age_ms| age_ms < GRACE_MS);
    let target = if is_spreading { notes } else { findings };
    for (hash, (age_ms, servers)) in files {
        let age = super::restore_points::span(age_ms.unwrap_or(0));
        let file = hash.map_or_else(|| "no auth file".to_owned(), |it| format!("auth file {it:.12}, loaded {age} ago"));
        let unlisted = servers.len().saturating_sub(MAX_LISTED);
        let rest = if unlisted == 0 { String::new() } else { format!(" and {unlisted} more") };
        target.add(KIND, format!("{file}: {}{rest}", servers[..servers.len() - unlisted].join(", ")), None, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::filled;
    use serde_json::{Value, json};

    #[test]
    fn a_difference_becomes_a_problem_once_the_new_file_had_time_to_spread() {
        let file =
            |server: &str, hash: &str, age_ms: u64| json!({ "server": server, "sha256": hash, "age_ms": age_ms });
        let run = |new_ms: u64, gateway: Value| {
            let health =
                json!({ "auth_files": [file("node 1", "new", new_ms), file("node 2", "new", 5)], "nodes": [] });
            let (mut findings, mut notes) = (Findings::default(), Findings::default());
            check(&filled(health), &[serde_json::from_value(gateway).unwrap()], &mut findings, &mut notes);
            [findings, notes].map(|all| Vec::from_iter(all.0.into_values().flat_map(|it| it.what)))
        };
        assert_eq!(run(GRACE_MS, file("gateway", "new", 1)).concat(), [""; 0]);
        let lines = ["auth file new, loaded 3m ago: node 1, node 2", "auth file old, loaded 1h ago: gateway"];
        assert_eq!(run(GRACE_MS, file("gateway", "old", 3_600_000))[0], lines);
        assert_eq!(run(GRACE_MS - 1, file("gateway", "old", 3_600_000)).map(|all| all.len()), [0, 2]);
        assert_eq!(run(GRACE_MS, json!({ "server": "gateway" }))[0][1], "no auth file: gateway");
    }
}
