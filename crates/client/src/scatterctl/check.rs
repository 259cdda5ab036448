//! `scatterctl check`: compares the replicas of groups, one group at a time.

use crate::admin_api::{group_path, list, query};
use crate::error::{Exit, Failure};
use crate::output::{Output, cell};
use crate::remote::Remote;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The pause between two polls grows with the check's duration, within this range.
const MIN_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// The command stops waiting for missing reports once no member has computed a digest for this long.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
pub(crate) struct Check {
    /// The IDs of the groups [default: all groups]
    #[arg(value_name = "GROUP")]
    groups: Vec<String>,
}

pub(crate) async fn check(remote: &Remote, output: &Output, Check { mut groups }: Check) -> Result<(), Failure> {
    let (is_named, mut checks) = (!groups.is_empty(), Vec::<Value>::new());
    let ring =
        async || Ok::<_, Failure>(list(&query(remote, remote.get("/v1/ring"), "groups").await?, "groups").to_vec());
    if !is_named {
        groups = ring().await?.iter().map(|group| cell(&group["id"])).collect();
    }
    while !groups.is_empty() {
        for group in groups {
            let check = match check_group(remote, &group).await {
                Ok(check) => check,
                Err(failure) if is_named || failure.exit == Exit::Denied => return Err(failure),
                Err(failure) => json!({ "group": group, "result": "incomplete", "error": failure.text }),
            };
            if !output.is_json() {
                output.line(&describe(&check))?;
            }
            checks.push(check);
        }
        // Splits can have created further groups.
        let all = if is_named { Vec::new() } else { ring().await? };
        let checked = BTreeSet::from_iter(checks.iter().map(|check| cell(&check["group"])));
        groups = all.iter().map(|group| cell(&group["id"])).filter(|group| !checked.contains(group)).collect();
    }
    if output.is_json() {
        output.json(&json!({ "checks": checks }))?;
    }
    let count = |result: &str| checks.iter().filter(|check| check["result"] == result).count();
    match (count("diverged") + count("disputed"), checks.len() - count("agreed"), checks.len()) {
        (_, _, 0) => Err(Failure::new(Exit::Unavailable, "no group is reachable")),
        (0, 0, _) => Ok(()),
        (0, open, all) => Err(Failure::new(Exit::Unavailable, format!("{open} of {all} checks are incomplete"))),
        (bad, _, all) => Err(Failure::new(Exit::Error, format!("replicas differ in {bad} of {all} groups"))),
    }
}

async fn check_group(remote: &Remote, group: &str) -> Result<Value, Failure> {
    let path = group_path(group, "check");
    let slot = query(remote, remote.post(&path, &json!({})), "slot").await?["slot"].as_u64();
    let (begun, mut last_active) = (Instant::now(), Instant::now());
    loop {
        tokio::time::sleep((begun.elapsed() / 10).clamp(MIN_PAUSE, MAX_PAUSE)).await;
        let progress = query(remote, remote.get(&group_path(group, "digests")), "reading").await?;
        if !list(&progress, "reading").is_empty() {
            last_active = Instant::now();
        }
        let (check, is_over) = (&progress["check"], last_active.elapsed() > REPORT_TIMEOUT);
        if check["slot"].as_u64() >= slot && (is_over || unreported(check).is_empty()) {
            return Ok(check.clone());
        } else if is_over {
            return Err(Failure::new(Exit::Unavailable, "no reachable member knows of the check"));
        }
    }
}

fn unreported(check: &Value) -> Vec<String> {
    let digests = check["digests"].as_object().into_iter().flatten();
    digests.filter(|(_, digest)| digest.is_null()).map(|(node, _)| cell(&node.as_str().into())).collect()
}

/// Describes the result of a check in one line.
pub(crate) fn describe(check: &Value) -> String {
    let slot = cell(&check["slot"]);
    let diverged = Vec::from_iter(list(check, "diverged").iter().map(cell)).join(", ");
    let text = match check["result"].as_str() {
        Some("agreed") => format!("all replicas agree at slot {slot}"),
        Some("diverged") => format!("node {diverged} differed from the majority at slot {slot}"),
        Some("quarantined") => "a replica failed an earlier check, and has not been rebuilt yet".to_owned(),
        Some("damaged") => "a replica has a damaged block, and has not been rebuilt yet".to_owned(),
        Some("disputed") => format!("replicas differ at slot {slot}, and no majority agrees"),
        _ if check["error"].is_string() => format!("not checked: {}", cell(&check["error"])),
        _ => format!("incomplete: no digest from node {}", unreported(check).join(", ")),
    };
    format!("group {}: {text}", cell(&check["group"]))
}
