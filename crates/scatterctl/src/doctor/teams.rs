//! Names the prefixes that fill the disks, and those that are at or near their quota.

use super::Findings;
use crate::admin_api::{list, query};
use crate::error::Exit;
use crate::output::cell;
use crate::remote::Remote;
use crate::usage::{growth, size};
use serde_json::Value;
use std::cmp::Reverse;

pub(super) const FULL_KIND: &str = "quota_exceeded";
pub(super) const NEAR_KIND: &str = "quota_near";
const LARGEST_KIND: &str = "largest_prefixes";

/// The use of a quota from which a prefix is named, in thousandths. The alert has the same threshold.
const NEAR_PERMILLE: u64 = 800;

/// The number of prefixes in each ranking.
const RANKED: usize = 3;

/// One team's excess is no problem of the cluster, so these are notes. An earlier admin server knows no quotas.
pub(super) async fn check_quotas(admin: &Remote, notes: &mut Findings) {
    let Ok(teams) = query(admin, admin.get("/v1/teams"), "teams").await else { return };
    for team in list(&teams, "teams") {
        let Some(permille) = team["used_permille"].as_u64().filter(|used| *used >= NEAR_PERMILLE) else { continue };
        let limit = &team["limit"];
        let bytes = limit["bytes"].is_u64().then(|| format!("{} of {}", size(&team["bytes"]), size(&limit["bytes"])));
        let keys = limit["keys"].is_u64().then(|| format!("{} of {} keys", team["keys"], limit["keys"]));
        let usage = Vec::from_iter(bytes.into_iter().chain(keys)).join(", ");
        let text = format!("the prefix {} uses {} % of its quota: {usage}", cell(&team["team"]), permille / 10);
        notes.add(if permille >= 1000 { FULL_KIND } else { NEAR_KIND }, text, None, None);
    }
}

/// Makes the nodes count their partitions, so it is meant only for a cluster that is short of space.
pub(super) async fn name_largest(admin: &Remote, notes: &mut Findings) {
    let reply = match query(admin, admin.get("/v1/partitions"), "partitions").await {
        Ok(reply) => reply,
        Err(failure) if failure.exit == Exit::Unavailable => {
            return notes.add(
                LARGEST_KIND,
                format!("the largest prefixes are not known: {}", failure.text),
                None,
                None,
            );
        }
        Err(_) => return,
    };
    let mut rank = |title: &str, field: &str, format: fn(&Value) -> String| {
        let mut rows = Vec::from_iter(list(&reply, "partitions").iter().filter(|row| row[field].as_i64() > Some(0)));
        rows.sort_by_key(|row| Reverse(row[field].as_i64()));
        let name = |row: &&Value| format!("{}/ ({})", cell(&row["partition"]), format(&row[field]));
        if !rows.is_empty() {
            let names = Vec::from_iter(rows.iter().take(RANKED).map(name)).join(", ");
            notes.add(LARGEST_KIND, format!("the {title} prefixes: {names}"), None, None);
        }
    };
    rank("largest", "bytes", size);
    rank("fastest-growing", "bytes_per_second", growth);
}
