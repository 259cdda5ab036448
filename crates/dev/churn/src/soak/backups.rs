//! Takes backups with `scatterctl`, and checks their files, their accounts and the deletion of older backups.

use super::base_data::VALUE_BYTES;
use super::context::{Context, every};
use crate::Workloads;
use crate::scatterctl::Scatterctl;
use serde_json::Value;
use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

pub(super) const VERIFIED: &str = "backups verified";
/// This period differs from that of the faults, so that backups meet every kind of fault.
const PERIOD: Duration = Duration::from_secs(137);
const MAX_BACKUPS: usize = 2;
const TARGET: &str = "backups";

/// Keeps the backups in `dir`. Each must have `base_keys` keys of the base data.
pub(super) fn run(context: &Context<'_>, workloads: &Workloads<'_>, dir: &Path, base_keys: usize) {
    every(PERIOD, workloads.shared, |_| match back_up(context, dir, base_keys) {
        Ok(rows) => {
            workloads.transactions.iter().for_each(|transactions| transactions.audit_backup(&rows));
            context.events.log("a backup is verified");
            context.count(VERIFIED);
        }
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
            context.events.show("a backup failed because the cluster was unavailable");
            context.count("backups unavailable");
        }
        Err(error) => context.violation(format!("a backup failed: {error}")),
    });
}

/// Creates and verifies a backup. Returns its rows without the base data.
fn back_up(context: &Context<'_>, dir: &Path, base_keys: usize) -> io::Result<Vec<Value>> {
    let gateway = context.gateway();
    let created = Scatterctl::json(gateway, dir, &["backup", "create", TARGET, "--keep", &MAX_BACKUPS.to_string()])?;
    let backup = format!("{TARGET}/{}", created["name"].as_str().unwrap_or_default());
    Scatterctl::json(gateway, dir, &["backup", "verify", &backup])?;
    let (mut rows, mut large_rows) = (Vec::new(), 0);
    for entry in std::fs::read_dir(dir.join(&backup))? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "zst") {
            let output = Command::new("zstd").arg("-dc").arg(&path).output()?;
            if !output.status.success() {
                return Err(io::Error::other(String::from_utf8_lossy(&output.stderr)));
            }
            for line in std::str::from_utf8(&output.stdout).map_err(io::Error::other)?.lines() {
                if line.len() > VALUE_BYTES {
                    large_rows += 1;
                } else {
                    rows.push(serde_json::from_str(line)?);
                }
            }
        }
    }
    if large_rows != base_keys {
        return Err(io::Error::other(format!("{backup} has {large_rows} of {base_keys} base values")));
    }
    match std::fs::read_dir(dir.join(TARGET))?.count() {
        ..=MAX_BACKUPS => Ok(rows),
        count => Err(io::Error::other(format!("{count} backups remain"))),
    }
}
