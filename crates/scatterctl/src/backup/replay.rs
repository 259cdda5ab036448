//! Reads and checks the files of a chain, and computes the keys at a restore point.

use super::chain::Files;
use super::change_file::{self, Name, Point};
use super::data_file::{self, MAX_BYTES, Selection};
use super::manifest::{self, Defect, FileEntry, Manifest, Summary, Time};
use super::moment::{CLOCK_TOLERANCE, Moment};
use super::sorter::{MAX_BUFFER_BYTES, Row, Run, Sorter};
use super::store::Store;
use super::{catalog, error, joined, temporary_error};
use crate::error::Failure;
use crate::keys::{Write, progress};
use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use scatter_client::Key;
use scatter_protocol::chain::Period;
use scatter_protocol::types::Version;

/// The number of compressed files that are fetched ahead.
const MAX_CONCURRENT_FETCHES: usize = 6;
/// A search for the latest changes of a key can stop after each run of this many files.
const FILES_PER_STEP: usize = 32;
/// A batch of writes ends at this size. Checkpoints count batches.
pub(super) const BATCH_BYTES: usize = 8 << 20;

pub(super) struct RestorePoint {
    pub(super) chain: Store,
    pub(super) time: Moment,
    /// The file that completes the restore point.
    pub(super) file: Name,
    pub(super) point: Point,
    manifest: Manifest,
    files: Files,
}

impl RestorePoint {
    pub(super) async fn open((chain, time): (Store, Moment)) -> Result<Self, Failure> {
        let listing = chain.list().await?;
        let (files, absent) = (Files::new(&listing), || error(format!("{chain} has no restore point at {time}")));
        let file = files.names().find(|name| name.time == Some(time)).ok_or_else(absent)?;
        let point = change_file::read_point(&chain, file).await?;
        let manifest = catalog::read_manifest(&chain, &listing).await.map_err(|defect| defect.failure(&chain))?;
        if point.base.cluster != manifest.summary.cluster || point.base.version != manifest.summary.version {
            return Err(Defect::damaged(manifest::NAME, "it belongs to another chain").failure(&chain));
        }
        Ok(Self { chain, time, file, point, manifest, files })
    }

    /// Returns the summary of the full backup, with the version and time of the restore point.
    pub(super) fn summary(&self) -> Summary {
        Summary { version: self.point.version, time: Time(self.time.system_time()), ..self.manifest.summary.clone() }
    }

    /// Checks every file of the chain, including those of other branches and later restore points.
    pub(super) async fn verify_chain(&self) -> Result<(), Failure> {
        let everything = [Selection::default()];
        self.read_base(&everything, |_| Ok(())).await?;
        self.read_changes(&Vec::from_iter(self.files.names()), (0, 0), &everything, |_| Ok(())).await
    }

    /// Returns the last row of each key that any of the selections matches. All files are checked on the way.
    pub(super) async fn replay(&self, selections: &[Selection]) -> Result<Run, Failure> {
        self.replay_through(self.point.version, selections).await
    }

    /// Like [`Self::replay`], but ends at a version between the full backup and the restore point.
    pub(super) async fn replay_through(&self, version: u64, selections: &[Selection]) -> Result<Run, Failure> {
        let (path, mut sorter) = (self.path()?, Sorter::new(MAX_BUFFER_BYTES));
        let mut push = |row| sorter.push(row).map_err(temporary_error);
        self.read_base(selections, &mut push).await?;
        self.read_changes(&path, (self.point.base.version, version), selections, push).await?;
        sorter.finish().map_err(temporary_error)
    }

    /// Visits the changes since the last restore point up to `time`, or else since the full backup. Returns the
    /// version and time of that start.
    pub(super) async fn changes_since(
        &self,
        time: Moment,
        selections: &[Selection],
        visit: impl FnMut(Row) -> Result<(), Failure>,
    ) -> Result<(u64, Moment), Failure> {
        let (path, base) = (self.path()?, &self.point.base);
        let mut earlier =
            path.iter().enumerate().filter_map(|(at, name)| Some((at, name.time.filter(|it| *it <= time)?)));
        let (version, start) = match earlier.next() {
            Some((at, start)) => (change_file::read_point(&self.chain, path[at]).await?.version, start),
            None => (base.version, Moment(base.received_ms)),
        };
        // The files up to the restore point before the start were complete when the start's mark was taken.
        let files = &path[..earlier.next().map_or(path.len(), |(at, _)| at)];
        self.read_changes(files, (version, self.point.version), selections, visit).await?;
        Ok((version, start))
    }

    /// Visits the rows of one key, from the newest files to the full backup, and omits the files that were complete
    /// before `since`. Stops soon after `visit` has returned true. The visited rows always include all versions above
    /// the lowest of them.
    pub(super) async fn read_key_backwards(
        &self,
        key: &Key,
        since: Moment,
        mut visit: impl FnMut(Row) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let (selections, mut path) = ([Selection { from: key.bytes().to_vec(), to: Vec::new() }], self.path()?);
        let earlier = first_complete_before(&path, since);
        path.truncate(earlier.unwrap_or(path.len()));
        let is_done = std::cell::Cell::new(false);
        let mut visit = |row: Row| {
            if row.key() == &key.bytes()[..] && visit(row)? {
                is_done.set(true);
            }
            Ok(())
        };
        for files in path.chunks(FILES_PER_STEP) {
            self.read_changes(files, (0, u64::MAX), &selections, &mut visit).await?;
            if is_done.get() {
                return Ok(());
            }
        }
        if earlier.is_none() {
            let position = key.position().to_string();
            let files = self.manifest.files.iter().filter(|file| file.first <= position && position <= file.last);
            self.read_data(files, &selections, &mut visit).await?;
        }
        Ok(())
    }

    /// Returns the restore point's change files, newest first.
    fn path(&self) -> Result<Vec<Name>, Failure> {
        self.files.path_to(self.file).map_err(|defect| defect.failure(&self.chain))
    }

    async fn read_base(
        &self,
        selections: &[Selection],
        visit: impl FnMut(Row) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let files = self.manifest.files.iter().filter(|file| selections.iter().any(|it| it.may_match(file)));
        self.read_data(files, selections, visit).await
    }

    async fn read_data(
        &self,
        files: impl Iterator<Item = &FileEntry> + Clone,
        selections: &[Selection],
        mut visit: impl FnMut(Row) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (chain, bar) = (&self.chain, progress("reading", None));
        let mut contents = fetch(chain, files.clone().map(|file| file.name.clone()));
        for file in files {
            let frames = contents.try_next().await?.unwrap_or_default();
            let rows = data_file::decode(frames, file, |line, _| line.into_row(self.point.base.received_ms));
            let rows = rows.map_err(|why| Defect::damaged(&file.name, why).failure(chain))?;
            bar.inc(rows.len() as u64);
            rows.into_iter().filter(|row| is_selected(row, selections)).try_for_each(&mut visit)?;
        }
        Ok(())
    }

    async fn read_changes(
        &self,
        files: &[Name],
        (after, through): (u64, u64),
        selections: &[Selection],
        mut visit: impl FnMut(Row) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (chain, bar) = (&self.chain, progress("reading", None));
        // Groups deliver independently, so any file can hold changes from both sides of a mark.
        let period = Period { after: Version(after), through: Version(through) };
        let is_wanted = |row: &Row| period.contains(Version(row.version)) && is_selected(row, selections);
        let mut contents = fetch(chain, files.iter().map(Name::to_string));
        for name in files {
            let (_, rows) = change_file::decode(chain, *name, &contents.try_next().await?.unwrap_or_default())?;
            bar.inc(rows.len() as u64);
            rows.into_iter().filter(is_wanted).try_for_each(&mut visit)?;
        }
        Ok(())
    }
}

fn is_selected(row: &Row, selections: &[Selection]) -> bool {
    selections.iter().any(|selection| row.key().starts_with(&selection.from))
}

fn fetch(chain: &Store, names: impl Iterator<Item = String>) -> impl Stream<Item = Result<Bytes, Failure>> + Unpin {
    let start = move |name: String| {
        let chain = chain.clone();
        joined(tokio::spawn(async move { chain.get(&name, MAX_BYTES).await }))
    };
    stream::iter(names).map(start).buffered(MAX_CONCURRENT_FETCHES)
}

/// Returns the writes that create the keys of `run` with the TTLs that they had at `time`.
pub(super) fn batches(
    run: &Run,
    time: Moment,
    selection: &Selection,
) -> Result<impl Iterator<Item = Result<Vec<Write>, Failure>>, Failure> {
    let mut reader = run.reader().map_err(temporary_error)?;
    let mut next = move || -> Result<Option<Vec<Write>>, Failure> {
        let (mut writes, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES
            && let Some(row) = reader.pop().map_err(temporary_error)?
        {
            if row.exists_at(time.0) {
                bytes += row.size();
                let key = Key::new(row.key().to_vec()).map_err(|why| error(why.to_string()))?;
                writes.push(Write {
                    key,
                    ttl_ms: row.ttl_at(time.0),
                    value: row.value.map(Bytes::from),
                    meta: row.meta,
                });
            }
        }
        Ok(Some(selection.apply(writes).map_err(error)?).filter(|writes| !writes.is_empty()))
    };
    Ok(std::iter::from_fn(move || next().transpose()))
}

/// Returns the index of the newest file that is certain to have been complete before `since`.
///
/// A restore point's files can hold changes that arrived after its time, so only the next restore point proves that
/// they were complete. The margin of [`CLOCK_TOLERANCE`] covers a backward step of the follower's clock.
fn first_complete_before(newest_first: &[Name], since: Moment) -> Option<usize> {
    let is_earlier_point = |at: &usize| newest_first[*at].time.is_some_and(|time| since.since(time) > CLOCK_TOLERANCE);
    (0..newest_first.len()).filter(is_earlier_point).nth(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_the_last_earlier_restore_point_are_still_read() {
        let path = [Some(30), Some(20), None, Some(10)].map(|ms| Name { time: ms.map(Moment), ..Name::default() });
        let found = [60_031, 60_021, 60_020].map(|since| first_complete_before(&path, Moment(since)));
        assert_eq!(found, [Some(1), Some(3), None]);
    }
}
