//! Names the backups in a target, finds them, and chooses the newest.

use super::manifest::{self, Defect, Manifest, Summary};
use super::store::{Listing, Store};
use super::{change_file, data_file, error, folder};
use crate::error::Failure;
use crate::keys::key_count;
use crate::output::print_stderr;
use futures::{StreamExt as _, stream};
use std::time::SystemTime;
use tokio::sync::Semaphore;

/// An empty file that marks a backup while it is written or deleted. Retention may delete the remains of such a backup.
pub(super) const MARKER: &str = "in-progress";
/// The number of backups that are examined at once.
const MAX_CONCURRENT_BACKUPS: usize = 4;
/// The maximum number of backups that an error lists.
pub(super) const MAX_CANDIDATES: usize = 10;

/// Returns a name such as `20261228T111832.123Z-5be1c0de`. Names sort by time.
pub(super) fn new_name() -> String {
    let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string().replace(['-', ':'], "");
    format!("{time}-{:08x}", rand::random::<u32>())
}

pub(super) fn is_name(name: &str) -> bool {
    let pattern = "99999999T999999.999Z-ffffffff";
    name.len() == pattern.len()
        && name.bytes().zip(pattern.bytes()).all(|(byte, class)| match class {
            b'9' => byte.is_ascii_digit(),
            b'f' => byte.is_ascii_hexdigit(),
            literal => byte == literal,
        })
}

/// Returns true if `backup create` or `backup follow` writes files with this name.
pub(super) fn is_backup_file(name: &str) -> bool {
    let name = name.strip_suffix(folder::TEMPORARY).unwrap_or(name);
    name == manifest::NAME || name == MARKER || data_file::is_name(name) || change_file::Name::parse(name).is_some()
}

/// A backup in a target, as far as its manifest and the sizes of its files describe it.
pub(super) struct Entry {
    pub(super) store: Store,
    pub(super) summary: Option<Summary>,
    pub(super) defect: Option<Defect>,
    /// The time of the last write to any of its files, if it has the marker.
    pub(super) last_progress: Option<SystemTime>,
}

/// Returns the backups in `target`, ordered by name.
pub(super) async fn entries(target: &Store) -> Result<Vec<Entry>, Failure> {
    let names = target.list().await?.directories.into_iter().filter(|name| is_name(name));
    let entries = stream::iter(names).map(|name| examine(target.child(&name))).buffered(MAX_CONCURRENT_BACKUPS);
    Ok(entries.filter_map(std::future::ready).collect().await)
}

/// Returns `None` if the directory has no file of a backup.
async fn examine(store: Store) -> Option<Entry> {
    let listing = match store.list().await {
        Ok(listing) => listing,
        Err(failure) => {
            return Some(Entry {
                store,
                summary: None,
                defect: Some(Defect::Unreadable(failure.text)),
                last_progress: None,
            });
        }
    };
    let modified =
        listing.files.iter().filter(|(name, _)| is_backup_file(name)).map(|(_, file)| file.modified).max()?;
    let (defect, summary) = match read_manifest(&store, &listing).await {
        Ok(manifest) => (manifest.check_sizes(&listing).err(), Some(manifest.summary)),
        Err(defect) => (Some(defect), None),
    };
    Some(Entry { store, summary, defect, last_progress: listing.files.contains_key(MARKER).then_some(modified) })
}

pub(super) async fn read_manifest(backup: &Store, listing: &Listing) -> Result<Manifest, Defect> {
    /// Limits the total size of the manifests that are read at once.
    static BYTES: Semaphore = Semaphore::const_new(manifest::MAX_BYTES as usize);
    let size = listing.files.get(manifest::NAME).ok_or(Defect::Incomplete)?.bytes;
    let _permits = BYTES.acquire_many(size.min(manifest::MAX_BYTES) as u32).await;
    let bytes = backup.get(manifest::NAME, manifest::MAX_BYTES).await;
    Manifest::decode(&bytes.map_err(|failure| Defect::Unreadable(failure.text))?)
}

/// The backup that a `SOURCE` argument refers to.
pub(super) struct Source {
    pub(super) store: Store,
    pub(super) manifest: Manifest,
    /// The reason why the newest backup of a target may not be the one that the user wants.
    pub(super) doubt: Option<String>,
}

impl Source {
    pub(super) async fn find(mut store: Store) -> Result<Self, Failure> {
        let (mut listing, mut doubt) = (store.list().await?, None);
        let has_backups = listing.directories.iter().any(|name| is_name(name));
        if has_backups {
            let entries = entries(&store).await?;
            let newest = newest(&entries).ok_or_else(|| error(format!("{store} has no complete backup")))?;
            (store, doubt) = (newest.store.clone(), doubt_about(newest, &entries));
            listing = store.list().await?;
        } else if !listing.files.keys().any(|name| is_backup_file(name)) {
            return Err(error(format!("{store} has no backups and no {}", manifest::NAME)));
        }
        let manifest = read_manifest(&store, &listing).await.map_err(|defect| defect.failure(&store))?;
        Ok(Self { store, manifest, doubt })
    }
}

/// Returns the newest backup that has a manifest, even if it is damaged.
fn newest(entries: &[Entry]) -> Option<&Entry> {
    let last = entries.iter().rfind(|entry| {
        let is_incomplete = matches!(entry.defect, Some(Defect::Incomplete));
        if is_incomplete {
            print_stderr(&format!("skipping {}: it is incomplete and has no {}", entry.store, manifest::NAME));
        }
        !is_incomplete
    })?;
    let Some(origin) = last.summary.as_ref().map(Summary::origin) else { return Some(last) };
    // Versions order the backups of one cluster correctly even if the clock that named them went back.
    entries
        .iter()
        .max_by_key(|entry| Some(entry.summary.as_ref().filter(|other| other.origin().matches(origin))?.version))
}

/// Detects a scheduled backup of a cluster that was rebuilt or wiped, and not yet fully restored.
fn doubt_about(newest: &Entry, entries: &[Entry]) -> Option<String> {
    let summary = newest.summary.as_ref()?;
    let all = entries.iter().filter_map(|entry| Some((&entry.store, entry.summary.as_ref()?)));
    let (store, other) = all
        .clone()
        .rfind(|(_, other)| !other.origin().matches(summary.origin()) || summary.has_collapsed_from(other))?;
    let reason = if other.origin().matches(summary.origin()) {
        "has less than half the keys of"
    } else {
        "is of another cluster than"
    };
    let candidates = all
        .rev()
        .take(MAX_CANDIDATES)
        .map(|(store, it)| format!("{store} ({}, cluster {})", key_count(it.keys), it.origin()));
    let candidates = candidates.collect::<Vec<_>>().join(", ");
    Some(format!("the newest backup {reason} {store}; the latest candidates are {candidates}"))
}
