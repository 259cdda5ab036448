//! `scatterctl backup list` and `scatterctl backup verify`. Neither needs a cluster.

use super::catalog::{self, Entry, Source};
use super::data_file::{self, Selection};
use super::error;
use super::manifest::{Defect, Summary};
use super::store::Store;
use crate::error::Failure;
use crate::keys::{key_count, progress};
use crate::output::{Output, cell, print_stderr};
use futures::TryStreamExt as _;
use indicatif::HumanBytes;
use serde_json::{Value, json};

/// Returns the JSON fields that all commands print for a backup.
pub(super) fn document(backup: &Store, summary: Option<&Summary>) -> Value {
    let mut document = json!(summary);
    document["name"] = backup.name().into();
    document["location"] = backup.to_string().into();
    document
}

pub(super) fn describe(summary: &Summary) -> String {
    format!("{} ({}) as of {}", key_count(summary.keys), HumanBytes(summary.bytes), String::from(summary.time))
}

pub(super) async fn list(output: &Output, target: &Store) -> Result<(), Failure> {
    if let Store::Folder(dir) = target {
        dir.metadata().map_err(|why| error(format!("cannot list {target}: {why}")))?;
    }
    let entry_document = |Entry { store, summary, defect, .. }: &Entry| {
        let mut document = document(store, summary.as_ref());
        document["state"] = defect.as_ref().map_or("complete", Defect::state).into();
        document["problem"] = defect.as_ref().map(|defect| defect.failure(store).text).into();
        document
    };
    let backups: Vec<_> = catalog::entries(target).await?.iter().map(entry_document).collect();
    if output.is_json() {
        return output.json(&json!({ "backups": backups }));
    }
    if backups.is_empty() {
        print_stderr(&format!("{target} has no backups"));
        return Ok(());
    }
    let row = |backup: &Value| {
        let size = backup["bytes"].as_u64().map(|bytes| HumanBytes(bytes).to_string()).into();
        [&backup["name"], &backup["state"], &backup["time"], &backup["keys"], &size, &backup["cluster"]]
            .map(cell)
            .into()
    };
    output
        .table(&["name", "state", "time", "keys", "size", "cluster"], &backups.iter().map(row).collect::<Vec<_>>())?;
    backups.iter().filter_map(|backup| backup["problem"].as_str()).for_each(print_stderr);
    Ok(())
}

pub(super) async fn verify(output: &Output, source: Store) -> Result<(), Failure> {
    let Source { store, manifest, doubt } = Source::find(source).await?;
    if let Some(doubt) = doubt {
        print_stderr(&format!("warning: {doubt}"));
    }
    manifest.check_sizes(&store.list().await?).map_err(|defect| defect.failure(&store))?;
    let (bar, everything) = (progress("verifying", Some(manifest.summary.keys)), Selection::default());
    let mut files = data_file::read_all(&store, &manifest.files, &everything);
    while let Some(rows) = files.try_next().await? {
        bar.inc(rows.len() as u64);
    }
    drop(bar);
    let message = format!("verified {store}: {}", describe(&manifest.summary));
    output.show(&document(&store, Some(&manifest.summary)), &message)
}
