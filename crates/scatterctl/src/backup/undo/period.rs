//! Finds the restore points around the period, and checks that they belong to the cluster.

use super::edge::Edge;
use crate::backup::arguments::Undo;
use crate::backup::chain::Chain;
use crate::backup::data_file::Selection;
use crate::backup::error;
use crate::backup::follow::segment_path;
use crate::backup::moment::{Moment, When};
use crate::backup::replay::RestorePoint;
use crate::backup::store::Store;
use crate::backup::timeline::{Side, Timeline};
use crate::error::Failure;
use crate::output::print_stderr;
use crate::remote::Remote;
use crate::watch::Connection;
use reqwest::StatusCode;
use std::time::Duration;

/// The command waits until this long after `--to` for a restore point that follows it.
const MAX_WAIT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn edges(
    remote: &Remote,
    source: &Store,
    options: &Undo,
    selections: &[Selection],
) -> Result<[Edge; 2], Failure> {
    let (timeline, start) = (Timeline::read(source).await?, options.from.when);
    timeline.check_names(start)?;
    let before = RestorePoint::open(timeline.choose(start, Side::Before)?).await?;
    check_cluster(remote, &before).await?;
    let after = end_point(source, options.to.when).await?;
    check_cluster(remote, &after).await?;
    let (from, to) = (start.or(before.time), options.to.when.or(after.time));
    if options.to.when == When::Latest {
        let age = Moment::now().since(to).as_secs();
        print_stderr(&format!("warning: the last restore point, {to}, is {age} s old; any later bad writes remain"));
    }
    if before.time < from {
        print_stderr(&format!("the last restore point before --from is {}", before.time));
    }
    let from = Edge::locate(from, advance(before, from).await?, selections).await?;
    let to = Edge::locate(to, after, selections).await?;
    if from.time > to.time || from.earliest > to.latest {
        return Err(error(format!(
            "the state at {} is newer than that at {}; check the times and clocks",
            from.time, to.time
        )));
    }
    Ok([from, to])
}

/// Moves along the chain to the restore point with exactly this time, or else the first with all writes before it.
async fn advance(mut point: RestorePoint, time: Moment) -> Result<RestorePoint, Failure> {
    if point.time == time {
        return Ok(point);
    }
    let chain = Chain::examine(point.chain.clone()).await?;
    for later in chain.times.iter().filter(|later| **later > time && Some(**later) <= chain.intact_until) {
        point = RestorePoint::open((chain.store.clone(), *later)).await?;
        if point.point.requested_ms > time.0 {
            break;
        }
    }
    if point.time < time {
        return Err(error(format!("{time} is after the last restore point of {}, {}", chain.store, point.time)));
    }
    Ok(point)
}

/// Returns the restore point with exactly this time, or else the first one that has all writes before it.
async fn end_point(source: &Store, end: When) -> Result<RestorePoint, Failure> {
    let mut earliest = end;
    loop {
        let found = RestorePoint::open(wait_for(source, earliest).await?.choose(earliest, Side::After)?).await?;
        // A mark that was in progress at that time can precede the last writes.
        if !matches!(end, When::At(end) if found.point.requested_ms <= end.0 && end < found.time) {
            return Ok(found);
        }
        earliest = When::At(Moment(found.time.0 + 1));
    }
}

/// Reads the timeline. If `end` is recent, waits until the timeline reaches it.
async fn wait_for(source: &Store, end: When) -> Result<Timeline, Failure> {
    let mut notice = Some("waiting for the next restore point");
    loop {
        let (timeline, now) = (Timeline::read(source).await?, Moment::now());
        let When::At(end) = end else { return Ok(timeline) };
        if timeline.last().is_none_or(|last| last >= end) || now.since(end).max(end.since(now)) > MAX_WAIT {
            return Ok(timeline);
        }
        notice.take().into_iter().for_each(print_stderr);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Versions have no meaning in another cluster. Only the cluster that has issued a cursor accepts it.
async fn check_cluster(remote: &Remote, RestorePoint { point, chain, .. }: &RestorePoint) -> Result<(), Failure> {
    let path = segment_path(0, point.cursors.len());
    let first_event = async { Connection::open(remote, &path, Some(point.cursors[0].as_str())).await?.next().await };
    match first_event.await {
        // The gateway has accepted the cursor before it counts the segment's groups.
        Err(failure) if failure.is_too_large() => Ok(()),
        Err(failure) if failure.status == Some(StatusCode::BAD_REQUEST) => {
            Err(error(format!("{chain} is of another cluster than {}; use `scatterctl restore --at`", remote.url())))
        }
        result => result.map(drop),
    }
}
