//! `scatterctl backup undo`: compares the keys at two restore points, and writes the earlier state conditionally.

use super::arguments::Undo;
use super::data_file::Selection;
use super::follow::segment_path;
use super::moment::{CLOCK_TOLERANCE, Moment, When};
use super::replay::{BATCH_BYTES, RestorePoint};
use super::sorter::{Reader, Row, Run};
use super::store::Store;
use super::timeline::{Side, Timeline};
use super::{error, prefix_bytes, temporary_error, unwritten};
use crate::data::set_bytes;
use crate::error::{Exit, Failure};
use crate::escape;
use crate::keys::{Pacer, bulk_exit_code, key_count, printable, progress};
use crate::output::{Output, print_stderr};
use crate::remote::{Remote, any_key_path};
use crate::response::{self, HttpResponse};
use crate::server::Effect;
use crate::watch::Connection;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use percent_encoding::percent_decode;
use reqwest::header::{IF_MATCH, IF_NONE_MATCH};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use std::cell::Cell;
use std::io;
use std::time::Duration;

/// The number of keys that are read and written at once.
const MAX_CONCURRENT_KEYS: usize = 32;
/// The command waits until this long after `--to` for a restore point that follows it.
const MAX_WAIT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Restore,
    Delete,
    /// The key has changed after the period, or belongs to a session.
    Skip,
    /// The key already has its earlier state.
    None,
}

impl Action {
    const fn name(self) -> &'static str {
        match self {
            Self::Restore => "restore",
            Self::Delete => "delete",
            Self::Skip => "skip",
            Self::None => "none",
        }
    }
}

pub(super) async fn undo(remote: &Remote, output: &Output, options: Undo) -> Result<(), Failure> {
    let [(from, before), (to, after)] = prepare(remote, &options).await.map_err(unwritten)?;
    let audit_note = Cell::new(Some(format!("undo from {} to {}", from.utc(), to.utc())));
    let job = Job { pacer: Pacer::persistent(remote), output, dry_run: options.dry_run, audit_note };
    let [restored, deleted, skipped, unchanged] =
        job.run(&before, &after).await.map_err(|Failure { exit, text, .. }| {
            let exit = if options.dry_run { exit } else { bulk_exit_code(exit) };
            Failure::new(exit, format!("{text}; to continue, repeat the command with --from {from} --to {to}"))
        })?;
    let document = json!({
        "from": from.utc(), "to": to.utc(), "dry_run": options.dry_run,
        "restored": restored, "deleted": deleted, "skipped": skipped, "unchanged": unchanged,
    });
    let (restore, delete) = if options.dry_run { ("would restore", "delete") } else { ("restored", "deleted") };
    let counts = format!("{restore} {} and {delete} {}", key_count(restored), key_count(deleted));
    job.print(&document, &format!("{counts} that changed between {from} and {to}"))?;
    if skipped == 0 {
        return Ok(());
    }
    let text = format!("skipped {} with a later change or a session", key_count(skipped));
    Err(Failure::new(Exit::ConditionFailed, text))
}

/// Returns the times and the selected keys of both restore points.
async fn prepare(remote: &Remote, options: &Undo) -> Result<[(Moment, Run); 2], Failure> {
    let select = |prefix| prefix_bytes(prefix).map(|from| Selection { to: from.clone(), from });
    let selections = options.prefix.iter().map(Some).chain(options.prefix.is_empty().then_some(None)).map(select);
    let selections = selections.collect::<Result<Vec<_>, _>>()?;
    if options.from >= options.to {
        return Err(Failure::new(Exit::Usage, "--from must be earlier than --to"));
    }
    let source = Store::open(&options.source)?;
    let from = RestorePoint::open(Timeline::read(&source).await?.choose(options.from, Side::Before)?).await?;
    check_cluster(remote, &from).await?;
    let to = end_point(&source, options.to).await?;
    check_cluster(remote, &to).await?;
    if from.point.version > to.point.version {
        return Err(error(format!("the state at {} is newer than that at {}; check the clocks", from.time, to.time)));
    }
    Ok([(from.time, from.replay(&selections).await?), (to.time, to.replay(&selections).await?)])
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

/// Returns the next keys that differ, each with its earlier and its later row.
fn differences(before: &mut Reader<'_>, after: &mut Reader<'_>) -> io::Result<Vec<(Row, Row)>> {
    let (mut pairs, mut bytes) = (Vec::new(), 0);
    while bytes < BATCH_BYTES {
        let Some(position) = before.head.iter().chain(&after.head).map(|row| &row.position).min().cloned() else {
            break;
        };
        let take = |reader: &mut Reader<'_>| -> io::Result<Row> {
            let row =
                if reader.head.as_ref().is_some_and(|row| row.position == position) { reader.pop()? } else { None };
            Ok(row.unwrap_or_else(|| Row { position: position.clone(), ..Row::default() }))
        };
        let (old, new) = (take(before)?, take(after)?);
        if needs_undo(&old, &new) {
            bytes += old.size() + new.size();
            pairs.push((old, new));
        }
    }
    Ok(pairs)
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

struct Job<'a> {
    pacer: Pacer<'a>,
    output: &'a Output,
    dry_run: bool,
    /// The description of the job, until the first write takes it to the server's audit log.
    audit_note: Cell<Option<String>>,
}

impl Job<'_> {
    /// Returns the number of keys for each [`Action`].
    async fn run(&self, before: &Run, after: &Run) -> Result<[u64; 4], Failure> {
        let (mut before, mut after) =
            (before.reader().map_err(temporary_error)?, after.reader().map_err(temporary_error)?);
        let (mut counts, bar) = ([0; 4], progress("undoing", None));
        loop {
            let pairs = differences(&mut before, &mut after).map_err(temporary_error)?;
            if pairs.is_empty() {
                return Ok(counts);
            }
            let mut actions =
                stream::iter(&pairs).map(|(old, new)| self.revert(old, new)).buffered(MAX_CONCURRENT_KEYS);
            for (old, _) in &pairs {
                let key = printable(old.key());
                let action =
                    actions.try_next().await.map_err(|it| Failure::new(it.exit, format!("key {key}: {}", it.text)))?;
                let action = action.unwrap_or(Action::None);
                counts[action as usize] += 1;
                bar.inc(1);
                if action == Action::Skip || (self.dry_run && action != Action::None) {
                    let mut document = json!({ "action": action.name() });
                    set_bytes(&mut document, "key", old.key());
                    bar.suspend(|| self.print(&document, &format!("{:<7} {key}", action.name())))?;
                }
            }
        }
    }

    async fn revert(&self, old: &Row, new: &Row) -> Result<Action, Failure> {
        let (remote, key) = (self.pacer.remote, old.key());
        let current = match self.pacer.send(|| remote.data_of(Method::GET, key), Effect::Read).await {
            Err(failure) if failure.exit == Exit::NotFound => None,
            result => Some(result?),
        };
        let Moment(now_ms) = Moment::now();
        let value = old.value.as_ref().filter(|_| old.exists_at(now_ms));
        let (condition, expected) = match current {
            None if value.is_none() => return Ok(Action::None),
            None if !new.exists_at(now_ms) => (IF_NONE_MATCH, "*".to_owned()),
            Some(current) if current.headers.contains_key("scatter-session") => return Ok(Action::Skip),
            Some(current) if response::version(&current.headers) == Some(new.version) => {
                (IF_MATCH, format!("\"{}\"", new.version))
            }
            Some(current) if has_content(&current, old) => return Ok(Action::None),
            _ => return Ok(Action::Skip),
        };
        let action = if value.is_some() { Action::Restore } else { Action::Delete };
        if self.dry_run {
            return Ok(action);
        }
        let (idempotency_key, note) = (format!("\"{:032x}\"", rand::random::<u128>()), self.audit_note.take());
        let ttl = old.ttl_at(now_ms).map(|ttl_ms| ("ttl", format!("{ttl_ms}ms")));
        let meta = Some(&old.meta[..]).filter(|meta| !meta.is_empty());
        let request = || {
            let request = match value {
                Some(value) => remote.put(any_key_path(key), meta).query(ttl.as_slice()).body(value.clone()),
                None => remote.data_of(Method::DELETE, key),
            };
            let request = request.header(&condition, &expected).header("Idempotency-Key", &idempotency_key);
            note.iter().fold(request, |request, note| request.header("Scatter-Audit", note))
        };
        match self.pacer.send(request, Effect::Write).await {
            Err(failure) if matches!(failure.exit, Exit::ConditionFailed | Exit::NotFound) => Ok(Action::Skip),
            result => result.map(|_| action),
        }
    }

    /// Prints one line of JSON or text.
    fn print(&self, document: &Value, text: &str) -> Result<(), Failure> {
        if self.output.is_json() {
            return self.output.raw(escape::json(&format!("{document}\n")).as_bytes());
        }
        self.output.line(text)
    }
}

fn has_content(current: &HttpResponse, row: &Row) -> bool {
    let meta = current.headers.get("scatter-meta").map(|meta| meta.as_bytes()).unwrap_or_default();
    row.value.as_deref() == Some(&current.body[..]) && percent_decode(meta).eq(row.meta.iter().copied())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortened_ttls_are_undone_but_renewals_and_punctual_expiries_are_not() {
        let old = Row { version: 1, value: Some(vec![1]), ttl_ms: Some(900_000), ..Row::default() };
        let put = |ttl_ms| Row { version: 2, received_ms: 5000, ttl_ms: Some(ttl_ms), ..old.clone() };
        let expiry = |received_ms| Row { version: 3, received_ms, is_expiry: true, ..Row::default() };
        let results = [put(1000), expiry(6000), put(900_000), expiry(899_000)].map(|new| needs_undo(&old, &new));
        assert_eq!(results, [true, true, false, false]);
    }
}
