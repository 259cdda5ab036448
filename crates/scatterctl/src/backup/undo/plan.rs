//! Compares the keys at both ends of the period.

use super::edge::Edge;
use super::links::{Changes, Links};
use crate::backup::arguments::Undo;
use crate::backup::chain::Chain;
use crate::backup::change_file::Point;
use crate::backup::data_file::Selection;
use crate::backup::moment::{CLOCK_TOLERANCE, Moment};
use crate::backup::replay::{BATCH_BYTES, RestorePoint};
use crate::backup::sorter::{MAX_BUFFER_BYTES, Reader, Row, Run, Sorter};
use crate::backup::store::Store;
use crate::backup::temporary_error;
use crate::error::Failure;
use std::io;
use std::time::Duration;

/// The time since an older last restore point counts as a gap. If a healthy follower's `--every` is longer than this,
/// the operator must wait for the next restore point, or pass `--include-doubtful`.
const MAX_POINT_AGE: Duration = Duration::from_secs(60);

/// A key that has changed in the period, or may have.
pub(super) struct Difference {
    /// The rows around the period, if it is widened by the changes in doubt.
    pub(super) old: Row,
    pub(super) new: Row,
    pub(super) is_in_doubt: bool,
    /// True if the backup has a write after the period. For a deleted key, the cluster cannot tell that.
    pub(super) has_later_write: bool,
}

pub(super) struct Plan {
    pub(super) from: Moment,
    pub(super) to: Moment,
    pub(super) links: Links,
    /// The reason why the backup may lack writes after the period. Keys that are still absent are then in doubt.
    pub(super) why_incomplete: Option<String>,
    /// The keys at the outer bounds of both edges, those at the inner bounds if they differ, and the later writes.
    runs: [Option<Run>; 5],
}

impl Plan {
    pub(super) async fn new(
        source: &Store,
        [from, to]: [Edge; 2],
        selections: &[Selection],
        options: &Undo,
    ) -> Result<Self, Failure> {
        let inner = async |edge: &Edge, version| {
            if options.include_doubtful || edge.earliest == edge.latest {
                return Ok(None);
            }
            edge.point.replay_through(version, selections).await.map(Some)
        };
        let (later, why_incomplete) = later_writes(source, &to, selections).await?;
        let why_incomplete = why_incomplete.filter(|_| !options.include_doubtful);
        let runs = [
            Some(from.point.replay_through(from.earliest, selections).await?),
            Some(to.point.replay_through(to.latest, selections).await?),
            inner(&from, from.latest).await?,
            inner(&to, to.earliest).await?,
            Some(later),
        ];
        let links = if options.partial { Links::default() } else { link(source, [&from, &to], selections).await? };
        Ok(Self { from: from.time, to: to.time, links, why_incomplete, runs })
    }

    /// Reads from the start. Only one result may be in use.
    pub(super) fn differences(&self) -> io::Result<Differences<'_>> {
        Differences::new(&self.runs)
    }
}

/// Reads the period's changes of all keys, because a transaction can reach beyond the selections.
async fn link(source: &Store, [from, to]: [&Edge; 2], selections: &[Selection]) -> Result<Links, Failure> {
    let mut changes = Changes::new(selections);
    let add = |row: Row| {
        let is_wanted = from.earliest < row.version && row.version <= to.latest && !row.is_expiry;
        if is_wanted { changes.push(row.key(), row.version) } else { Ok(()) }
    };
    let (ends, damage) = read_changes(source, from, Some(to.point.time), &[Selection::default()], add).await?;
    if let Some(Failure { text, .. }) = damage.first() {
        return Ok(Links::unknown(format!("damage that hides which keys changed together ({text})")));
    }
    let (mut reached, mut has_gap) = (&from.point, false);
    // Each gap gets a version that no write has.
    for (nth, end) in (0..).zip(&ends) {
        if reached.time >= end.time.min(to.point.time) {
            continue;
        }
        if is_gap((reached.time, &reached.point), &end.point) {
            has_gap |= read_gap(reached, end, |key| changes.push(key, u64::MAX - nth)).await? > 1;
        }
        reached = end;
    }
    let mut links = changes.link().map_err(temporary_error)?;
    links.has_gap = has_gap;
    Ok(links)
}

/// Returns true if the chain of `after` begins later than the restore point `before`.
fn is_gap((time, before): (Moment, &Point), after: &Point) -> bool {
    after.base.version > before.version || after.base.received_ms > time.0
}

/// Visits and counts the keys that differ between `before` and the full backup of `after`. Any of them may have changed
/// together, because a full backup has no versions of deletes or of overwritten puts.
async fn read_gap(
    before: &RestorePoint,
    after: &RestorePoint,
    mut visit: impl FnMut(&[u8]) -> io::Result<()>,
) -> Result<u64, Failure> {
    let (everything, base, mut count) = ([Selection::default()], &after.point.base, 0);
    let runs = [
        Some(before.replay(&everything).await?),
        Some(after.replay_through(base.version, &everything).await?),
        None,
        None,
        None,
    ];
    let mut differences = Differences::new(&runs).map_err(temporary_error)?;
    while let batch = differences.next_batch().map_err(temporary_error)?
        && !batch.is_empty()
    {
        for Difference { old, new, .. } in batch {
            // An expiry belongs to no transaction.
            if old.exists_at(base.received_ms) || new.value.is_some() {
                visit(old.key()).map_err(temporary_error)?;
                count += 1;
            }
        }
    }
    Ok(count)
}

/// Returns the keys that were written or deleted after the period, without their values, and the reason why some may
/// be missing.
async fn later_writes(source: &Store, end: &Edge, selections: &[Selection]) -> Result<(Run, Option<String>), Failure> {
    let (mut sorter, now) = (Sorter::new(MAX_BUFFER_BYTES), Moment::now());
    let visit = |row: Row| {
        if row.version <= end.latest || row.is_expiry { Ok(()) } else { sorter.push(Row { value: None, ..row }) }
    };
    let (ends, damage) = read_changes(source, end, None, selections, visit).await?;
    let ends = Vec::from_iter(ends.iter().map(|end| (end.time, &end.point)));
    let gap = first_gap((end.point.time, &end.point.point), &ends, now);
    Ok((sorter.finish().map_err(temporary_error)?, damage.into_iter().next().map(|failure| failure.text).or(gap)))
}

/// Describes the first gap between `reached` and `now`. `ends` has the last restore points of the chains in between.
fn first_gap<'a>(mut reached: (Moment, &'a Point), ends: &[(Moment, &'a Point)], now: Moment) -> Option<String> {
    for &(time, end) in ends {
        if time <= reached.0 {
            continue;
        }
        if is_gap(reached, end) {
            return Some(format!("the backup has a gap after {}", reached.0));
        }
        reached = (time, end);
    }
    let advice = "run this within a minute after the next restore point, or pass --include-doubtful";
    (now.since(reached.0) > MAX_POINT_AGE).then(|| format!("the backup ends at {}; {advice}", reached.0))
}

/// Visits at least the changes from `start` to the restore point at `end`, or else to the last one, in all chains of
/// the cluster. Returns the last restore point that was read in each chain, in the order of the chains' starts, and the
/// damage that has hidden changes.
async fn read_changes(
    source: &Store,
    start: &Edge,
    end: Option<Moment>,
    selections: &[Selection],
    mut visit: impl FnMut(Row) -> io::Result<()>,
) -> Result<(Vec<RestorePoint>, Vec<Failure>), Failure> {
    let (origin, mut ends, mut damage) = (start.point.point.base.origin(), Vec::new(), Vec::new());
    for chain in Chain::find_all(source).await?.iter().filter(|chain| chain.cluster.is_none() || chain.is_of(origin)) {
        if end.is_some() && chain.first() > end {
            continue;
        }
        let needed = chain.times.iter().copied().find(|time| end.is_some_and(|end| *time >= end)).or(chain.last());
        if needed > chain.intact_until.max(Some(start.time)) {
            damage.extend(chain.check().err());
        }
        let Some(last) = needed.min(chain.intact_until).filter(|last| *last > start.time) else { continue };
        let mut has_visit_failed = false;
        let visit = |row| visit(row).inspect_err(|_| has_visit_failed = true).map_err(temporary_error);
        let read = async {
            let point = RestorePoint::open((chain.store.clone(), last)).await?;
            point.changes_since(start.time, selections, visit).await?;
            Ok::<_, Failure>(point)
        };
        let result = read.await;
        match result {
            Ok(point) => ends.push(point),
            Err(failure) if has_visit_failed => return Err(failure),
            Err(failure) => damage.push(failure),
        }
    }
    ends.sort_by_key(|end| end.point.base.received_ms);
    Ok((ends, damage))
}

pub(super) struct Differences<'a>(Vec<Option<Reader<'a>>>);

impl<'a> Differences<'a> {
    fn new(runs: &'a [Option<Run>; 5]) -> io::Result<Self> {
        runs.iter().map(|run| run.as_ref().map(Run::reader).transpose()).collect::<io::Result<_>>().map(Self)
    }

    /// Returns an empty batch at the end.
    pub(super) fn next_batch(&mut self) -> io::Result<Vec<Difference>> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES
            && let [Some(old), Some(new), inner_old, inner_new, later] = self.next_key()?
        {
            let olds = [&old, inner_old.as_ref().unwrap_or(&old)];
            let news = [&new, inner_new.as_ref().unwrap_or(&new)];
            if olds.iter().any(|old| news.iter().any(|new| needs_undo(old, new))) {
                let is_in_doubt = [olds, news].iter().any(|[outer, inner]| outer.version != inner.version);
                // The end of a session deletes its keys, which is no decision of a later writer.
                let has_later_write = later.is_some_and(|later| later.version > 0) && !new.has_session;
                bytes += old.size() + new.size();
                batch.push(Difference { old, new, is_in_doubt, has_later_write });
            }
        }
        Ok(batch)
    }

    /// Returns the next key's row in each run, or no rows at the end. An absent key has version 0.
    fn next_key(&mut self) -> io::Result<[Option<Row>; 5]> {
        let mut rows = [const { None }; 5];
        let heads = self.0.iter().flatten().filter_map(|reader| reader.head.as_ref());
        let Some(position) = heads.map(|row| &row.position).min().cloned() else { return Ok(rows) };
        for (row, reader) in rows.iter_mut().zip(&mut self.0) {
            *row = match reader {
                Some(reader) if reader.head.as_ref().is_some_and(|head| head.position == position) => reader.pop()?,
                Some(_) => Some(Row { position: position.clone(), ..Row::default() }),
                None => None,
            };
        }
        Ok(rows)
    }
}

fn needs_undo(old: &Row, new: &Row) -> bool {
    if old.value.is_none() {
        return new.value.is_some() && !new.has_session;
    }
    let end = |row: &Row| Moment(row.received_ms.saturating_add(row.ttl_ms.unwrap_or(0)));
    let is_shortened = old.version != new.version && old.ttl_ms.is_some() && end(old).since(end(new)) > CLOCK_TOLERANCE;
    // A renewed TTL stays, and so does a punctual expiry, whatever this host's clock says.
    let is_same = old.value == new.value && old.meta == new.meta && old.ttl_ms.is_some() == new.ttl_ms.is_some();
    is_shortened || !(is_same || (new.is_expiry && old.ttl_ms.is_some()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::change_file::Base;

    #[test]
    fn later_writes_are_complete_only_if_overlapping_chains_reach_the_present() {
        let chain_from = |received_ms| {
            let base = Base { cluster: String::new(), cluster_name: None, version: 1, received_ms };
            Point { base, version: 1, requested_ms: 0, cursors: Vec::new(), spans: Vec::new(), boots: Vec::new() }
        };
        for (second_start, now, expected) in
            [(20_000, 150_000, None), (20_001, 150_000, Some("has a gap")), (20_000, 150_001, Some("ends at"))]
        {
            let (first, second) = (chain_from(0), chain_from(second_start));
            let ends = [(Moment(20_000), &first), (Moment(90_000), &second)];
            let gap = first_gap((Moment(10_000), &first), &ends, Moment(now));
            assert_eq!(gap.is_some(), expected.is_some(), "{gap:?}");
            assert!(gap.unwrap_or_default().contains(expected.unwrap_or_default()));
        }
    }

    #[test]
    fn shortened_ttls_are_undone_but_renewals_and_punctual_expiries_are_not() {
        let old = Row { version: 1, value: Some(vec![1]), ttl_ms: Some(900_000), ..Row::default() };
        let put = |ttl_ms| Row { version: 2, received_ms: 5000, ttl_ms: Some(ttl_ms), ..old.clone() };
        let expiry = |received_ms| Row { version: 3, received_ms, is_expiry: true, ..Row::default() };
        let results = [put(1000), expiry(6000), put(900_000), expiry(899_000)].map(|new| needs_undo(&old, &new));
        assert_eq!(results, [true, true, false, false]);
    }
}
