//! `scatterctl check`: compares the replicas of groups, one group at a time.

use crate::admin_api::{get, group_path, list, query};
use crate::error::{Exit, Failure};
use crate::output::{Output, cell, counted, text_cell};
use crate::remote::Remote;
use scatter_status::Check as Comparison;
use serde::{Deserialize, Serialize};
use serde_json::json;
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

/// The result for one group.
#[derive(Serialize)]
struct Outcome {
    #[serde(flatten)]
    check: Comparison,
    /// The reason why the group could not be checked.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// The reply of `/v1/groups/{id}/digests`.
#[derive(Deserialize)]
struct Progress {
    check: Option<Comparison>,
    reading: Vec<String>,
}

pub(crate) async fn check(remote: &Remote, output: &Output, Check { mut groups }: Check) -> Result<(), Failure> {
    let (is_named, mut checks) = (!groups.is_empty(), Vec::<Outcome>::new());
    let ring =
        async || Ok::<_, Failure>(list(&query(remote, remote.get("/v1/ring"), "groups").await?, "groups").to_vec());
    if !is_named {
        groups = ring().await?.iter().map(|group| cell(&group["id"])).collect();
    }
    while !groups.is_empty() {
        for group in groups {
            let outcome = match check_group(remote, &group).await {
                Ok(check) => Outcome { check, error: None },
                Err(failure) if is_named || failure.exit == Exit::Denied => return Err(failure),
                Err(failure) => {
                    Outcome { check: Comparison::without_details(&group, "incomplete"), error: Some(failure.text) }
                }
            };
            if !output.is_json() {
                output.line(&match &outcome.error {
                    Some(error) => format!("group {}: not checked: {}", text_cell(&group), text_cell(error)),
                    None => describe(&outcome.check),
                })?;
            }
            checks.push(outcome);
        }
        // Splits can have created further groups.
        let all = if is_named { Vec::new() } else { ring().await? };
        let checked = BTreeSet::from_iter(checks.iter().map(|it| text_cell(&it.check.group)));
        groups = all.iter().map(|group| cell(&group["id"])).filter(|group| !checked.contains(group)).collect();
    }
    if output.is_json() {
        output.json(&json!({ "checks": checks }))?;
    }
    let count = |result: &str| checks.iter().filter(|it| it.check.result == result).count();
    match (count("diverged") + count("disputed"), checks.len() - count("agreed"), checks.len()) {
        (_, _, 0) => Err(Failure::new(Exit::Unavailable, "no group is reachable")),
        (0, 0, _) => Ok(()),
        (0, open, all) => {
            Err(Failure::new(Exit::Unavailable, format!("{open} of {} did not finish", counted(all, "check"))))
        }
        (bad, _, all) => {
            Err(Failure::new(Exit::Error, format!("replicas differ in {bad} of {}", counted(all, "group"))))
        }
    }
}

async fn check_group(remote: &Remote, group: &str) -> Result<Comparison, Failure> {
    let path = group_path(group, "check");
    let slot = query(remote, remote.post(&path, &json!({})), "slot").await?["slot"].as_u64();
    let (begun, mut last_active) = (Instant::now(), Instant::now());
    loop {
        tokio::time::sleep((begun.elapsed() / 10).clamp(MIN_PAUSE, MAX_PAUSE)).await;
        let Progress { check, reading } = get(remote, &group_path(group, "digests"), "reading").await?;
        if !reading.is_empty() {
            last_active = Instant::now();
        }
        let is_over = last_active.elapsed() > REPORT_TIMEOUT;
        if let Some(check) = check.filter(|check| check.slot >= slot && (is_over || unreported(check).is_empty())) {
            return Ok(check);
        } else if is_over {
            return Err(Failure::new(Exit::Unavailable, "no reachable member knows of the check"));
        }
    }
}

fn unreported(check: &Comparison) -> Vec<String> {
    let digests = check.digests.iter().flatten();
    digests.filter(|(_, digest)| digest.is_none()).map(|(node, _)| text_cell(node)).collect()
}

/// Describes the result of a check in one line.
pub(crate) fn describe(check: &Comparison) -> String {
    let slot = cell(&json!(check.slot));
    let diverged = Vec::from_iter(check.diverged.iter().flatten().map(|node| text_cell(node))).join(", ");
    let text = match check.result.as_str() {
        "agreed" => format!("all replicas agree at slot {slot}"),
        "diverged" => format!("node {diverged} differed from the majority at slot {slot}"),
        "quarantined" => "a replica failed an earlier check, and has not been rebuilt yet".to_owned(),
        "damaged" => "a replica has a damaged block, and has not been rebuilt yet".to_owned(),
        "disputed" => format!("replicas differ at slot {slot}, and no majority agrees"),
        _ => format!("incomplete: no digest from node {}", unreported(check).join(", ")),
    };
    format!("group {}: {text}", text_cell(&check.group))
}
