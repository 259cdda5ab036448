//! Reads and checks the files of a chain, and computes the keys at a restore point.

use super::chain::Files;
use super::change_file::{self, Name, Point};
use super::data_file::{self, MAX_BYTES, Selection};
use super::manifest::{self, Defect, Manifest, Summary, Time};
use super::moment::Moment;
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
        let (point, _) = change_file::decode(&chain, file, &chain.get(&file.to_string(), MAX_BYTES).await?)?;
        let point = point.filter(|point| !point.cursors.is_empty()).ok_or_else(absent)?;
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
        self.read(&[Selection::default()], self.files.names().collect(), |_| Ok(())).await
    }

    /// Returns the last row of each key that any of the selections matches. All files are checked on the way.
    pub(super) async fn replay(&self, selections: &[Selection]) -> Result<Run, Failure> {
        let path = self.files.path_to(self.file).map_err(|defect| defect.failure(&self.chain))?;
        let mut sorter = Sorter::new(MAX_BUFFER_BYTES);
        self.read(selections, path, |row| sorter.push(row).map_err(temporary_error)).await?;
        sorter.finish().map_err(temporary_error)
    }

    async fn read(
        &self,
        selections: &[Selection],
        changes: Vec<Name>,
        mut visit: impl FnMut(Row) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (chain, base, bar) = (&self.chain, &self.point.base, progress("reading", None));
        let mut visit_all = |rows: Vec<Row>| {
            bar.inc(rows.len() as u64);
            let is_selected = |row: &Row| selections.iter().any(|selection| row.key().starts_with(&selection.from));
            rows.into_iter().filter(is_selected).try_for_each(&mut visit)
        };
        let files = self.manifest.files.iter().filter(|file| selections.iter().any(|it| it.may_match(file)));
        let mut contents = fetch(chain, files.clone().map(|file| file.name.clone()));
        for file in files {
            let frames = contents.try_next().await?.unwrap_or_default();
            let rows = data_file::decode(frames, file, |line, _| line.into_row(base.received_ms));
            visit_all(rows.map_err(|why| Defect::damaged(&file.name, why).failure(chain))?)?;
        }
        // Groups deliver independently, so any file can hold changes from both sides of a mark.
        let period = Period { after: Version(base.version), through: Version(self.point.version) };
        let mut contents = fetch(chain, changes.iter().map(Name::to_string));
        for name in &changes {
            let (_, mut rows) = change_file::decode(chain, *name, &contents.try_next().await?.unwrap_or_default())?;
            rows.retain(|row| period.contains(Version(row.version)));
            visit_all(rows)?;
        }
        Ok(())
    }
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
