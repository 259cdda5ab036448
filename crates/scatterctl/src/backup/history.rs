//! `scatterctl backup history`: the versions of one key in a continuous backup, newest first.

use super::arguments::History;
use super::moment::{Moment, When};
use super::replay::RestorePoint;
use super::sorter::Row;
use super::store::Store;
use super::temporary_error;
use super::timeline::{Coverage, Timeline};
use crate::error::{Exit, Failure};
use crate::escape;
use crate::keys::printable;
use crate::output::{Output, print_stderr};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use indicatif::HumanBytes;
use scatter_client::Key;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::os::unix::fs::FileExt as _;

/// The table shows this many bytes of a value.
const PREVIEW_BYTES: usize = 60;

/// One version of the key.
struct Entry {
    time: Moment,
    /// `put`, `delete` or `expire`.
    action: &'static str,
    /// The offset and length of the value in [`Versions::values`].
    value: Option<(u64, usize)>,
    meta: Vec<u8>,
    has_session: bool,
}

/// The newest versions that have been read so far.
struct Versions {
    entries: BTreeMap<u64, Entry>,
    /// A temporary file, so that large values take no memory.
    values: File,
    limit: usize,
    /// True if older versions exist beyond the limit.
    has_more: bool,
}

impl Versions {
    fn new(limit: usize) -> io::Result<Self> {
        Ok(Self { entries: BTreeMap::new(), values: tempfile::tempfile()?, limit, has_more: false })
    }

    fn add(&mut self, row: Row) -> io::Result<()> {
        let time = time_of(&row);
        // Chains overlap, and a full backup repeats a key's last change.
        if let Some(known) = self.entries.get_mut(&row.version) {
            known.time = known.time.min(time);
            return Ok(());
        }
        if self.entries.len() == self.limit {
            self.has_more = true;
            let Some(oldest) = self.entries.first_entry().filter(|it| *it.key() < row.version) else { return Ok(()) };
            oldest.remove();
        }
        let action = match &row.value {
            None if row.is_expiry => "expire",
            None if !row.has_session => "delete",
            Some(_) | None => "put",
        };
        let offset = self.values.stream_position()?;
        self.values.write_all(row.value.as_deref().unwrap_or_default())?;
        let value = row.value.map(|value| (offset, value.len()));
        self.entries.insert(row.version, Entry { time, action, value, meta: row.meta, has_session: row.has_session });
        Ok(())
    }

    /// Returns up to `max_bytes` of an entry's value.
    fn value(&self, entry: &Entry, max_bytes: usize) -> Result<Option<Vec<u8>>, Failure> {
        let Some((offset, length)) = entry.value else { return Ok(None) };
        let mut value = vec![0; length.min(max_bytes)];
        self.values.read_exact_at(&mut value, offset).map_err(temporary_error)?;
        Ok(Some(value))
    }
}

/// A version follows its leader's clock but can run ahead, and a change can reach the follower late. The earlier of the
/// two times is therefore the better one.
fn time_of(row: &Row) -> Moment {
    Moment((row.version / 1000).min(row.received_ms))
}

pub(super) async fn history(output: &Output, options: History) -> Result<(), Failure> {
    let key = Key::new(options.key.into_encoded_bytes()).map_err(|why| Failure::new(Exit::Usage, why.to_string()))?;
    let timeline = Timeline::read(&Store::open(&options.source)?).await?;
    timeline.warn_of_damage();
    let latest = timeline.last().unwrap_or_else(Moment::now);
    let from = options.from.map_or(Moment(0), |from| from.or(latest));
    let to = options.to.unwrap_or(When::Latest).or(Moment(u64::MAX));
    if from > to {
        return Err(Failure::new(Exit::Usage, "--from is later than --to"));
    }
    let mut versions = Versions::new(options.limit.into()).map_err(temporary_error)?;
    let mut covered: Option<(Moment, Moment)> = None;
    let (Coverage { chains, gaps }, mut searched_from) = (timeline.coverage(from, to)?, from);
    for (chain, first, last) in chains {
        covered = Some(covered.map_or((first, last), |(start, end)| (start.min(first), end)));
        let visit = |row: Row| {
            // No earlier change of this chain can have the wanted version. An older chain can, if the write was lost.
            let is_passed = options.version.is_some_and(|wanted| row.version <= wanted);
            if options.version.is_none_or(|wanted| row.version == wanted) && (from..=to).contains(&time_of(&row)) {
                versions.add(row).map_err(temporary_error)?;
            }
            Ok(is_passed || versions.has_more)
        };
        RestorePoint::open((chain, last)).await?.read_key_backwards(&key, from, visit).await?;
        if versions.has_more || (options.version.is_some() && !versions.entries.is_empty()) {
            searched_from = first;
            break;
        }
    }
    for (start, end) in gaps.into_iter().filter(|(_, end)| searched_from < *end) {
        print_stderr(&format!("warning: the backup has a gap from {start} to {end}, which may hide changes"));
    }
    let period = covered.map(|(start, end)| format!("from {} to {}", start.max(from), end.min(to))).unwrap_or_default();
    if versions.entries.is_empty() {
        let what = options.version.map_or_else(|| "no version".to_owned(), |version| format!("no version {version}"));
        return Err(Failure::new(
            Exit::NotFound,
            format!("the backup has {what} of `{}` {period}", printable(key.bytes())),
        ));
    }
    if output.is_json() {
        print_json(output, &versions)?;
    } else if options.version.is_some() {
        return print_value(output, &versions);
    } else {
        print_table(output, &versions)?;
    }
    if versions.has_more {
        print_stderr("there are earlier versions; raise --limit, or pass --to");
    }
    Ok(())
}

fn print_json(output: &Output, versions: &Versions) -> Result<(), Failure> {
    for (version, entry) in versions.entries.iter().rev() {
        let mut line = json!({ "version": version, "time": entry.time.utc(), "action": entry.action });
        if let Some(value) = versions.value(entry, usize::MAX)? {
            line["bytes"] = value.len().into();
            set_bytes(&mut line, "value", &value);
        }
        if !entry.meta.is_empty() {
            set_bytes(&mut line, "meta", &entry.meta);
        }
        if entry.has_session {
            line["has_session"] = true.into();
        }
        if !output.write_if_open(escape::json(&format!("{line}\n")).as_bytes())? {
            break;
        }
    }
    Ok(())
}

fn set_bytes(object: &mut Value, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(_) => object[format!("{name}_base64")] = STANDARD.encode(bytes).into(),
    }
}

/// Prints the value of the only entry.
fn print_value(output: &Output, versions: &Versions) -> Result<(), Failure> {
    versions.entries.iter().try_for_each(|(version, entry)| {
        let why = if entry.has_session { "its key was bound to a session" } else { "it deleted the key" };
        let absent = || Failure::new(Exit::NotFound, format!("the backup has no value for version {version}: {why}"));
        output.value(&versions.value(entry, usize::MAX)?.ok_or_else(absent)?)
    })
}

fn print_table(output: &Output, versions: &Versions) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for (version, entry) in versions.entries.iter().rev() {
        let length = entry.value.map(|(_, length)| length);
        let value = match versions.value(entry, PREVIEW_BYTES)? {
            Some(start) if length > Some(PREVIEW_BYTES) => format!("{}...", printable(&start)),
            Some(value) => printable(&value),
            None if entry.has_session => "(bound to a session)".to_owned(),
            None => "-".to_owned(),
        };
        let size = length.map_or_else(|| "-".to_owned(), |length| HumanBytes(length as u64).to_string());
        rows.push(vec![version.to_string(), entry.time.to_string(), entry.action.to_owned(), size, value]);
    }
    output.table(&["version", "time", "action", "size", "value"], &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_versions_are_kept_in_any_order_of_arrival() {
        let mut versions = Versions::new(2).unwrap();
        for (version, has_more) in [(5, false), (3, false), (5, false), (1, true), (9, true), (4, true)] {
            versions.add(Row { version, value: Some(vec![version as u8; 3]), ..Row::default() }).unwrap();
            assert_eq!(versions.has_more, has_more, "{version}");
        }
        let values = versions.entries.values().map(|entry| versions.value(entry, 2).unwrap().unwrap());
        assert_eq!(Vec::from_iter(values), [[5, 5], [9, 9]]);
    }

    #[test]
    fn neither_a_late_arrival_nor_a_raised_version_delays_the_time() {
        for (version, received_ms) in [(7_000_500, 9000), (90_000_000, 7000)] {
            assert_eq!(time_of(&Row { version, received_ms, ..Row::default() }), Moment(7000));
        }
    }
}
