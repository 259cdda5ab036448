//! `scatterctl dev --groups` and `--split-at`: divides the ring before the cluster is reported as ready.
//!
//! Positions are handled in the admin API's hexadecimal form, which sorts like the positions themselves.

use super::cluster_dir::ClusterDir;
use super::{POLL_INTERVAL, READY_TIMEOUT};
use crate::admin_api::{execute, get, group_path};
use crate::arguments::MAX_GROUPS;
use crate::error::{Exit, Failure};
use crate::remote::Remote;
use scatter_client::Key;
use scatter_status::admin::Ring;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use tokio::time::Instant;

/// The file whose presence keeps the policies from removing boundaries, also in runs without the options.
const KEEP_FILE: &str = "keep-boundaries";

/// The policies that remove or move boundaries, each with the environment variable that overrides its setting.
const POLICIES: [(&str, &str); 2] =
    [("policy.merge", "SCATTER_POLICY__MERGE"), ("policy.repartition", "SCATTER_POLICY__REPARTITION")];

/// Returns the positions that divide the ring into `groups` equal parts, and the positions of `keys`.
pub(super) fn boundaries(groups: u16, keys: &[OsString]) -> Result<BTreeSet<String>, Failure> {
    let even = (1..groups).map(|part| format!("{:016x}", (u128::from(part) << 64) / u128::from(groups)));
    let mut all: BTreeSet<String> = even.collect();
    for key in keys {
        let key = Key::new(key.as_bytes().to_vec()).map_err(|error| Failure::new(Exit::Usage, error.to_string()))?;
        all.insert(key.position().to_string());
    }
    if all.len() >= usize::from(MAX_GROUPS) {
        return Err(Failure::new(Exit::Usage, format!("a local cluster starts with at most {MAX_GROUPS} groups")));
    }
    Ok(all)
}

/// Makes all nodes that start from now on keep the ring's boundaries.
pub(super) fn keep_boundaries(dir: &ClusterDir) -> std::io::Result<()> {
    std::fs::write(dir.path(KEEP_FILE), "")
}

/// Returns the settings with which a node keeps the boundaries, if a run on this directory has asked for any.
pub(super) fn settings(dir: &ClusterDir) -> Vec<(&'static str, OsString)> {
    let is_kept = dir.path(KEEP_FILE).exists();
    let unset = POLICIES.into_iter().filter(|(_, variable)| is_kept && std::env::var_os(variable).is_none());
    unset.map(|(setting, _)| (setting, "false".into())).collect()
}

/// Creates the boundaries that the ring lacks, and returns when the admin server lists them all.
pub(super) async fn split(admin: &Remote, boundaries: &BTreeSet<String>) -> Result<(), Failure> {
    for at in boundaries {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            // A new group refuses to split until it has a leader, and the admin server's view can lag.
            let failure = match split_unless_listed(admin, at).await {
                Ok(true) => break,
                Ok(false) if Instant::now() < deadline => continue,
                Ok(false) => Failure::new(Exit::Error, "the admin server does not list the new group"),
                Err(failure) => failure,
            };
            if matches!(failure.exit, Exit::Usage | Exit::Denied) || Instant::now() >= deadline {
                return Err(Failure::new(Exit::Error, format!("cannot split the ring at {at}: {}", failure.text)));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Returns true if a group starts at `at`. Otherwise splits the group that owns this position.
async fn split_unless_listed(admin: &Remote, at: &str) -> Result<bool, Failure> {
    let Ring { groups, .. } = get(admin, "/v1/ring").await?;
    // The owner has the last start up to `at`. Without such a start, its range wraps around the end of the ring.
    let owner = groups.iter().max_by_key(|&group| (group.range.start.as_str() <= at, group.range.start.as_str()));
    let owner = owner.ok_or_else(|| Failure::new(Exit::Unavailable, "the admin server lists no group"))?;
    if owner.range.start == at {
        return Ok(true);
    }
    let request = admin.post(&group_path(&owner.id, "split"), &json!({ "at": at }));
    execute::<Value>(admin, request).await.map(|_| false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_divide_the_ring_evenly_and_each_key_adds_a_boundary() {
        assert!(boundaries(1, &[]).unwrap().is_empty());
        let quarters = ["4000000000000000", "8000000000000000", "c000000000000000"].map(str::to_owned);
        assert_eq!(boundaries(4, &[]).unwrap(), BTreeSet::from(quarters));
        let with_key = boundaries(4, &["a/m".into(), "a/m".into()]).unwrap();
        assert_eq!(with_key.len(), 4);
        assert!(with_key.contains(&Key::new("a/m").unwrap().position().to_string()));
    }

    #[test]
    fn an_empty_key_and_too_many_groups_are_refused() {
        assert_eq!(boundaries(1, &[OsString::new()]).unwrap_err().exit, Exit::Usage);
        assert!(boundaries(MAX_GROUPS, &[]).is_ok());
        assert_eq!(boundaries(MAX_GROUPS, &["a".into()]).unwrap_err().exit, Exit::Usage);
    }
}
