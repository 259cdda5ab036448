//! Chooses and deletes the backups and chains that `--keep` and `--keep-for` no longer keep.

use super::catalog::{self, Entry, MARKER};
use super::chain::Chain;
use super::manifest::{self, Defect, Summary};
use super::moment::Moment;
use super::store::Store;
use crate::error::Failure;
use crate::output::print_stderr;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use std::time::Duration;

/// An incomplete backup with the marker counts as abandoned once none of its files has been written for this long.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);
/// The time between two restore points counts towards `--keep-for` up to `--every` plus this much. An outage or a jump
/// of the clock therefore cannot expire the whole history.
const MAX_COUNTED_DELAY: Duration = Duration::from_secs(3600);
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
            is_older && entry.defect.is_none() && old.origin().matches(new.origin()) && (new.keys > 0 || old.keys == 0)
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

/// Deletes the chains that are not needed to go back by `keep_for` from the last restore point of `current`.
pub(super) async fn delete_chains(chains: &[Chain], current: &Chain, keep_for: Duration, every: Duration) {
    for chain in expired_chains(chains, current, keep_for, every) {
        match mark_and_delete(&chain).await {
            Ok(()) => print_stderr(&format!("deleted {chain}")),
            Err(Failure { text, .. }) => print_stderr(&format!("warning: cannot apply --keep-for: {text}")),
        }
    }
}

fn expired_chains(chains: &[Chain], current: &Chain, keep_for: Duration, every: Duration) -> Vec<Store> {
    let Some((now, origin)) = current.intact_until.zip(current.origin()) else { return Vec::new() };
    let own = chains.iter().filter(|chain| chain.is_of(origin));
    let mut times: Vec<_> = own.clone().flat_map(|chain| &chain.times).copied().filter(|time| *time <= now).collect();
    times.sort_unstable();
    let mut age = Duration::ZERO;
    let newest_old = times.windows(2).rev().find_map(|pair| {
        age += pair[1].since(pair[0]).min(every.saturating_add(MAX_COUNTED_DELAY));
        (age > keep_for).then_some(pair[0])
    });
    let is_old = |time: Option<Moment>| time.is_some() && time <= newest_old;
    // The last intact chain that began before the period stays, even if a gap follows it.
    let intact = own.filter(|chain| chain.defect.is_none());
    let oldest_needed = intact.map(Chain::first).filter(|first| is_old(*first)).max().flatten();
    let is_expired = |chain: &&Chain| match chain.defect {
        Some(Defect::NoRestorePoint) if !chain.is_foreign_to(current) => {
            chain.last_progress.and_then(|time| time.elapsed().ok()) > Some(ABANDONED_AFTER)
        }
        _ => chain.is_of(origin) && is_old(chain.last()) && chain.first() < oldest_needed,
    };
    chains.iter().filter(is_expired).map(|chain| chain.store.clone()).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_of_the_clock_expires_nothing() {
        let chains = [Chain::example("a", &[10, 20]), Chain::example("a", &[20, 30, 30_000_000])];
        let day = Duration::from_secs(86_400);
        assert!(expired_chains(&chains, &chains[1], day, Duration::from_secs(10)).is_empty());
        assert_eq!(expired_chains(&chains, &chains[1], day, day).len(), 1);
    }

    #[test]
    fn retention_keeps_the_period_running_chains_and_other_clusters() {
        let chains = [
            Chain::example("lost", &[1, 2]),
            Chain::example("a", &[5, 99]),
            Chain::example("a", &[10, 21]),
            Chain::example("a", &[20, 30]),
            Chain { defect: Some(Defect::damaged("file", "missing")), ..Chain::example("a", &[40, 45]) },
            Chain::example("a", &[90, 100]),
        ];
        for (seconds, expected) in [(79, &[][..]), (78, &["a10"]), (50, &["a10"]), (5, &["a10", "a20", "a40"])] {
            let expired = expired_chains(&chains, &chains[5], Duration::from_secs(seconds), Duration::ZERO);
            assert_eq!(expired.iter().map(Store::name).collect::<Vec<_>>(), expected, "{seconds}");
        }
    }
}
