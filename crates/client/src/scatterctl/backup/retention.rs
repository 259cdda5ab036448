//! Chooses and deletes the backups that `--keep` no longer keeps.

use super::catalog::{self, Entry, MARKER};
use super::manifest::{self, Defect, Summary};
use super::store::Store;
use crate::error::Failure;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use std::time::Duration;

/// An incomplete backup with the marker counts as abandoned once none of its files has been written for this long.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);
const MAX_CONCURRENT_DELETES: usize = 8;
/// A deletion may need several passes, because the cancelled writes of a failed backup can still create and rename
/// files until their directory is gone.
const MAX_DELETE_PASSES: usize = 10;

/// Returns the backups to delete once the backup `name` is complete.
pub(super) async fn expired(
    target: &Store,
    name: &str,
    new: &Summary,
    keep: Option<u32>,
) -> Result<Vec<Store>, Failure> {
    let Some(keep) = keep else { return Ok(Vec::new()) };
    let entries = catalog::entries(target).await?;
    let is_superseded = |entry: &&Entry| {
        entry.summary.as_ref().is_some_and(|old| {
            // The order is total, so two concurrent runs never delete each other's backups.
            let is_older = (old.version, entry.store.name().as_str()) < (new.version, name);
            is_older && entry.defect.is_none() && old.cluster == new.cluster && (new.keys > 0 || old.keys == 0)
        })
    };
    let mut older: Vec<_> = entries.iter().filter(is_superseded).collect();
    older.sort_by_key(|entry| entry.summary.as_ref().map(|summary| summary.version));
    let previous = older
        .iter()
        .enumerate()
        .filter_map(|(at, entry)| Some((at, entry.summary.as_ref()?)))
        .rfind(|(_, old)| old.keys > 0);
    let before_collapse = previous.filter(|(_, old)| new.has_collapsed_from(old)).map(|(at, _)| at);
    older.truncate(older.len().saturating_sub(keep as usize - 1).min(before_collapse.unwrap_or(usize::MAX)));
    let abandoned = entries.iter().filter(|entry| {
        let idle = entry.last_progress.and_then(|time| time.elapsed().ok());
        matches!(entry.defect, Some(Defect::Incomplete)) && idle > Some(ABANDONED_AFTER)
    });
    Ok(older.into_iter().chain(abandoned).map(|entry| entry.store.clone()).collect())
}

/// Deletes an expired backup. The marker lets a later run finish an interrupted deletion.
pub(super) async fn mark_and_delete(backup: &Store) -> Result<(), Failure> {
    if backup.put(MARKER, Vec::new()).await.is_err() {
        // The target may be full. Deleting the manifest frees space, and the deletion continues in any case.
        backup.delete(manifest::NAME).await?;
        let _ = backup.put(MARKER, Vec::new()).await;
    }
    delete(backup).await
}

/// Deletes a backup, but no foreign files. The manifest goes first, so that a partly deleted backup is incomplete.
pub(super) async fn delete(backup: &Store) -> Result<(), Failure> {
    backup.delete(manifest::NAME).await?;
    for _ in 0..MAX_DELETE_PASSES {
        let listing = backup.list().await?;
        let names = stream::iter(listing.files.keys().filter(|name| *name != MARKER && catalog::is_backup_file(name)));
        names.map(Ok).try_for_each_concurrent(MAX_CONCURRENT_DELETES, |name| backup.delete(name)).await?;
        backup.delete(MARKER).await?;
        if backup.remove_if_empty().await {
            break;
        }
    }
    Ok(())
}
