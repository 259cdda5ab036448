//! Finds the chains of a target. A chain is a directory with a full backup and the change files that follow it.

use super::catalog::{self, MARKER};
use super::change_file::{self, Name};
use super::manifest::{self, Defect};
use super::moment::Moment;
use super::origin::Origin;
use super::store::{Listing, Store};
use crate::error::Failure;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

/// The prefix hides chains from `backup create --keep`, also from that of earlier releases.
const PREFIX: &str = "chain-";

pub(super) fn new_name() -> String {
    format!("{PREFIX}{}", catalog::new_name())
}

pub(super) fn is_name(name: &str) -> bool {
    name.strip_prefix(PREFIX).is_some_and(catalog::is_name)
}

/// The change files of a chain by number and checksum. Followers that continue from the same file form branches.
pub(super) struct Files(BTreeMap<(u32, u64), Name>);

impl Files {
    pub(super) fn new(listing: &Listing) -> Self {
        let names = listing.files.keys().filter_map(|name| Name::parse(name));
        Self(names.map(|name| ((name.number, name.checksum), name)).collect())
    }

    pub(super) fn names(&self) -> impl Iterator<Item = Name> {
        self.0.values().copied()
    }

    /// Returns `last` and all its predecessors.
    pub(super) fn path_to(&self, mut last: Name) -> Result<Vec<Name>, Defect> {
        let mut path = vec![last];
        while last.number > 1 {
            last = *self.0.get(&(last.number - 1, last.previous)).ok_or_else(|| missing(&last.predecessor()))?;
            path.push(last);
        }
        Ok(path)
    }

    /// Returns the time of the last restore point that has all its files, and the first missing file.
    fn check(&self) -> (Option<Moment>, Option<Defect>) {
        let (mut reached, mut until, mut defect) = (BTreeSet::from([(0, 0)]), None, None);
        for name in self.names() {
            if reached.contains(&(name.number - 1, name.previous)) {
                reached.insert((name.number, name.checksum));
                until = until.max(name.time);
            } else {
                defect.get_or_insert_with(|| missing(&name.predecessor()));
            }
        }
        (until, defect)
    }
}

fn missing(file: &str) -> Defect {
    Defect::damaged(file, "the file is missing")
}

/// A chain, as far as its manifest and the names of its files describe it.
pub(super) struct Chain {
    pub(super) store: Store,
    /// The ID and name of the cluster, from the manifest or else from the last restore point.
    pub(super) cluster: Option<(String, Option<String>)>,
    /// The times of all restore points in ascending order, including those that a defect affects.
    pub(super) times: Vec<Moment>,
    /// The time of the last restore point that no defect affects.
    pub(super) intact_until: Option<Moment>,
    pub(super) defect: Option<Defect>,
    pub(super) bytes: u64,
    /// The time of the last write to any of its files, if it has the marker.
    pub(super) last_progress: Option<SystemTime>,
}

impl Chain {
    /// Returns `source` if it is a chain, and otherwise the chains in it, ordered by name.
    pub(super) async fn find_all(source: &Store) -> Result<Vec<Self>, Failure> {
        let listing = source.list().await?;
        let mut chains = Vec::new();
        for name in listing.directories.iter().filter(|name| is_name(name)) {
            let unreadable =
                |it: Failure| Self { defect: Some(Defect::Unreadable(it.text)), ..Self::empty(source.child(name)) };
            let chain = Self::examine(source.child(name)).await.unwrap_or_else(unreadable);
            // A versioned bucket may still list the directory of a deleted chain.
            if chain.bytes > 0 || chain.last_progress.is_some() || !chain.is_incomplete() {
                chains.push(chain);
            }
        }
        if chains.is_empty() && listing.files.keys().any(|name| Name::parse(name).is_some()) {
            chains.push(Self::examine(source.clone()).await?);
        }
        Ok(chains)
    }

    const fn empty(store: Store) -> Self {
        Self {
            store,
            cluster: None,
            times: Vec::new(),
            intact_until: None,
            defect: None,
            bytes: 0,
            last_progress: None,
        }
    }

    pub(super) async fn examine(store: Store) -> Result<Self, Failure> {
        let mut listing = store.list().await?;
        if let Some(last) = Files::new(&listing).names().last().filter(|_| matches!(store, Store::Folder(_))) {
            // A directory can show a file that was written during the listing, and omit an earlier one.
            listing = store.list().await?;
            listing.files.retain(|name, _| Name::parse(name).is_none_or(|name| name.number <= last.number));
        }
        let (files, has_marker) = (Files::new(&listing), listing.files.contains_key(MARKER));
        let mut times: Vec<_> = files.names().filter_map(|name| name.time).collect();
        times.sort_unstable();
        let (base_defect, mut cluster) = match catalog::read_manifest(&store, &listing).await {
            Ok(manifest) => {
                (manifest.check_sizes(&listing).err(), Some((manifest.summary.cluster, manifest.summary.cluster_name)))
            }
            Err(Defect::Incomplete) if !has_marker => (Some(missing(manifest::NAME)), None),
            Err(defect) => (Some(defect), None),
        };
        // A lifecycle rule removes the manifest long before the last change file.
        if cluster.is_none()
            && matches!(base_defect, Some(Defect::Damaged { .. } | Defect::Unreadable(_)))
            && let Some(last) = files.names().filter(|name| name.time.is_some()).last()
            && let Ok(point) = change_file::read_point(&store, last).await
        {
            cluster = Some((point.base.cluster, point.base.cluster_name));
        }
        let (intact_until, defect) = match base_defect {
            Some(Defect::Incomplete) => {
                times.clear();
                (None, Some(Defect::NoRestorePoint))
            }
            None if times.is_empty() && !has_marker => (None, Some(missing("*.changes.zst"))),
            _ if times.is_empty() => (None, Some(Defect::NoRestorePoint)),
            Some(defect) => (None, Some(defect)),
            None => files.check(),
        };
        let bytes = listing.files.values().map(|file| file.bytes).sum();
        let last_progress = listing.files.values().map(|file| file.modified).max().filter(|_| has_marker);
        Ok(Self { store, cluster, times, intact_until, defect, bytes, last_progress })
    }

    pub(super) fn origin(&self) -> Option<Origin<'_>> {
        self.cluster.as_ref().map(|(id, name)| Origin { id, name: name.as_deref() })
    }

    pub(super) fn is_of(&self, origin: Origin<'_>) -> bool {
        self.origin().is_some_and(|own| own.matches(origin))
    }

    /// Returns true if the chains are known to come from different clusters.
    pub(super) fn is_foreign_to(&self, other: &Self) -> bool {
        self.origin().zip(other.origin()).is_some_and(|(ours, theirs)| !ours.matches(theirs))
    }

    pub(super) const fn is_incomplete(&self) -> bool {
        matches!(self.defect, Some(Defect::NoRestorePoint))
    }

    pub(super) fn first(&self) -> Option<Moment> {
        self.times.first().copied()
    }

    pub(super) fn last(&self) -> Option<Moment> {
        self.times.last().copied()
    }

    /// Returns the median time between restore points.
    pub(super) fn usual_interval(&self) -> Duration {
        let mut intervals: Vec<_> = self.times.windows(2).map(|pair| pair[1].since(pair[0])).collect();
        intervals.sort_unstable();
        intervals.get(intervals.len().saturating_sub(1) / 2).copied().unwrap_or_default()
    }

    /// Returns the period that can be restored.
    pub(super) fn period(&self) -> Option<(Moment, Moment)> {
        self.first().zip(self.intact_until)
    }

    pub(super) fn check(&self) -> Result<(), Failure> {
        self.defect.as_ref().map_or(Ok(()), |defect| Err(defect.failure(&self.store)))
    }

    /// Returns an intact chain with restore points at these seconds.
    #[cfg(test)]
    pub(super) fn example(cluster: &str, seconds: &[u64]) -> Self {
        let times: Vec<_> = seconds.iter().map(|second| Moment(second * 1000)).collect();
        let (store, intact_until) = (Store::Folder(format!("{cluster}{}", seconds[0]).into()), times.last().copied());
        Self { cluster: Some((cluster.into(), None)), times, intact_until, ..Self::empty(store) }
    }
}
