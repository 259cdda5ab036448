//! The data files of a backup: JSON lines in ring order, with one zstd frame for each page of the cut.

use super::manifest::{Defect, FileEntry};
use super::sorter::Row;
use super::store::Store;
use super::{blocking, error, joined, sha256};
use crate::duration::MAX_TTL_MS;
use crate::error::Failure;
use crate::keys::{Write, meta_of, parse_on_end, printable};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use scatter_client::Key;
use scatter_protocol::attributes::OnEnd;
use scatter_protocol::chain::is_backed_up;
use serde::Deserialize;
use std::borrow::Cow;

const SUFFIX: &str = ".jsonl.zst";
/// A file ends with the page that brings its uncompressed size to this value.
pub(super) const TARGET_BYTES: u64 = 8 << 20;
/// The maximum size of a file. It leaves space for the largest value with every byte escaped.
pub(super) const MAX_BYTES: u64 = 128 << 20;
/// The maximum number of keys in a file. Even the shortest lines fill a file with fewer.
pub(super) const MAX_KEYS: u64 = 500_000;
pub(super) const ZSTD_LEVEL: i32 = 1;
/// The number of files that are fetched and decoded at once.
const MAX_CONCURRENT_READS: usize = 3;

pub(super) fn name(part: usize, sequence: usize) -> String {
    format!("{part:05}-{sequence:05}{SUFFIX}")
}

pub(super) fn is_name(name: &str) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let numbers = name.strip_suffix(SUFFIX).and_then(|stem| stem.split_once('-'));
    numbers.is_some_and(|(part, sequence)| is_number(part) && is_number(sequence))
}

/// Returns true if a line has the field `meta` or `meta_base64`. No string can match, because its quotes are escaped.
pub(super) fn has_meta(lines: &[u8]) -> bool {
    std::str::from_utf8(lines).is_ok_and(|lines| lines.contains(r#","meta"#))
}

/// Builds one file in memory.
#[derive(Default)]
pub(super) struct Encoder {
    entry: FileEntry,
    frames: Vec<u8>,
}

impl Encoder {
    /// Appends a page of `keys` lines. Only its first and last line are parsed.
    pub(super) fn push(&mut self, page: &Bytes, keys: u64) -> Result<(), Failure> {
        let position = |line: Option<&[u8]>| {
            let row = serde_json::from_slice::<Line<'_>>(line.unwrap_or_default()).map_err(|why| why.to_string());
            let write = row.and_then(|row| row.into_write(page));
            let write = write.map_err(|why| error(format!("the server returned an invalid row: {why}")))?;
            Ok::<_, Failure>(write.key.position().to_string())
        };
        let lines = || page.split_inclusive(|byte| *byte == b'\n');
        if self.is_empty() {
            self.entry.first = position(lines().next())?;
        }
        self.entry.last = position(lines().next_back())?;
        self.entry.keys += keys;
        self.entry.uncompressed_bytes += page.len() as u64;
        self.frames.extend_from_slice(&zstd::bulk::compress(page, ZSTD_LEVEL)?);
        Ok(())
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.entry.keys == 0
    }

    pub(super) const fn is_full(&self) -> bool {
        self.entry.uncompressed_bytes >= TARGET_BYTES
    }

    pub(super) fn finish(self, name: String) -> (FileEntry, Vec<u8>) {
        (FileEntry { name, bytes: self.frames.len() as u64, sha256: sha256(&self.frames), ..self.entry }, self.frames)
    }
}

/// Selects the keys that start with `from`, and replaces that prefix with `to`. The default keeps all keys unchanged.
#[derive(Clone, Default)]
pub(super) struct Selection {
    pub(super) from: Vec<u8>,
    pub(super) to: Vec<u8>,
}

impl Selection {
    /// Returns false if the file's range excludes all selected keys. Only a prefix with a slash has a range.
    pub(super) fn may_match(&self, file: &FileEntry) -> bool {
        let Some(prefix) = Key::new(self.from.clone()).ok().filter(|_| self.from.contains(&b'/')) else { return true };
        let start = prefix.position().to_string();
        file.last >= start && (file.first < start || file.first.starts_with(&start))
    }

    pub(super) fn apply(&self, mut writes: Vec<Write>) -> Result<Vec<Write>, String> {
        writes.retain(|write| write.key.bytes().starts_with(&self.from));
        if self.from != self.to {
            for Write { key, .. } in &mut writes {
                *key = Key::new([&self.to, &key.bytes()[self.from.len()..]].concat())
                    .map_err(|why| format!("--to-prefix makes the key `{}` invalid: {why}", printable(key.bytes())))?;
            }
        }
        Ok(writes)
    }
}

/// Reads and checks `files`, and yields the selected rows of each in order. Later files are read in the background.
pub(super) fn read_all<'a>(
    backup: &'a Store,
    files: &'a [FileEntry],
    selection: &'a Selection,
) -> impl Stream<Item = Result<Vec<Write>, Failure>> + Unpin + 'a {
    let start = |file: &FileEntry| joined(tokio::spawn(read(backup.clone(), file.clone(), selection.clone())));
    stream::iter(files).map(start).buffered(MAX_CONCURRENT_READS)
}

async fn read(backup: Store, file: FileEntry, selection: Selection) -> Result<Vec<Write>, Failure> {
    let frames = backup.get(&file.name, file.bytes).await?;
    blocking(move || {
        let writes = decode(frames, &file, |line, buffer| line.into_write(buffer))
            .map_err(|why| Defect::damaged(&file.name, why).failure(&backup))?;
        selection.apply(writes).map_err(|why| error(format!("{backup}/{}: {why}", file.name)))
    })
    .await
}

/// Checks a file, and converts each line. `convert` also gets the buffer from which the line borrows.
pub(super) fn decode<T>(
    frames: Bytes,
    file: &FileEntry,
    convert: impl Fn(Line<'_>, &Bytes) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    if sha256(&frames) != file.sha256 {
        return Err("its SHA-256 checksum does not match the manifest".to_owned());
    }
    let buffer = zstd::bulk::decompress(&frames, file.uncompressed_bytes as usize);
    let buffer = Bytes::from(buffer.map_err(|why| why.to_string())?);
    drop(frames);
    let text = std::str::from_utf8(&buffer).map_err(|why| why.to_string())?;
    let mut writes = Vec::new();
    for line in serde_json::Deserializer::from_str(text).into_iter::<Line<'_>>() {
        if writes.len() as u64 == file.keys {
            return Err(format!("it has more than {} keys", file.keys));
        }
        let write = convert(line.map_err(|why| why.to_string())?, &buffer);
        writes.push(write.map_err(|why| format!("line {}: {why}", writes.len() + 1))?);
    }
    if writes.len() as u64 != file.keys {
        return Err(format!("it has {} keys instead of {}", writes.len(), file.keys));
    }
    Ok(writes)
}

/// The fields of a line that a restore uses.
#[derive(Deserialize)]
pub(super) struct Line<'a> {
    #[serde(borrow)]
    key: Option<Text<'a>>,
    key_base64: Option<Text<'a>>,
    value: Option<Text<'a>>,
    value_base64: Option<Text<'a>>,
    meta: Option<String>,
    meta_base64: Option<String>,
    ttl_ms: Option<u64>,
    version: Option<u64>,
    on_end: Option<Text<'a>>,
    /// Only changes have this field.
    deleted: Option<Text<'a>>,
}

/// A string that is copied only if it has escapes. Serde always copies a `Cow` that is directly inside an `Option`.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

fn owned_bytes(name: &str, text: Option<Text<'_>>, base64: Option<Text<'_>>) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(Text(text)), None) => Ok(text.into_owned().into_bytes()),
        (None, Some(Text(text))) => STANDARD.decode(&*text).map_err(|why| why.to_string()),
        _ => Err(format!("expected either `{name}` or `{name}_base64`")),
    }
}

impl Line<'_> {
    /// Converts a key or a change whose TTL counts from `received_ms`.
    pub(super) fn into_row(self, received_ms: u64) -> Result<Row, String> {
        let key = Key::new(owned_bytes("key", self.key, self.key_base64)?).map_err(|why| why.to_string())?;
        let on_end = self.on_end.map(|Text(text)| parse_on_end(&text)).transpose()?;
        let has_value = self.deleted.is_none() && is_backed_up(on_end);
        Ok(Row {
            position: key.position().0.into(),
            version: self.version.ok_or("`version` is missing")?,
            value: if has_value { Some(owned_bytes("value", self.value, self.value_base64)?) } else { None },
            meta: meta_of(&self.meta, &self.meta_base64)?,
            ttl_ms: self.ttl_ms.or(on_end.and_then(OnEnd::ttl_ms)),
            received_ms,
            has_session: on_end.is_some(),
            is_expiry: self.deleted.is_some_and(|Text(cause)| cause == "expired"),
        })
    }

    /// Converts a line that was parsed from `buffer`. The result shares that buffer.
    fn into_write(self, buffer: &Bytes) -> Result<Write, String> {
        let bytes = |name: &str, text: Option<Text<'_>>, base64: Option<Text<'_>>| match (text, base64) {
            (Some(Text(Cow::Borrowed(text))), None) => Ok(buffer.slice_ref(text.as_bytes())),
            (text, base64) => owned_bytes(name, text, base64).map(Bytes::from),
        };
        if self.ttl_ms == Some(0) {
            return Err("`ttl_ms` is 0".to_owned());
        }
        Ok(Write {
            key: Key::new(bytes("key", self.key, self.key_base64)?).map_err(|why| why.to_string())?,
            value: Some(bytes("value", self.value, self.value_base64)?),
            meta: meta_of(&self.meta, &self.meta_base64)?,
            // A key that was written through the peer port can have a longer TTL than the HTTP API accepts.
            ttl_ms: self.ttl_ms.map(|ttl_ms| ttl_ms.min(MAX_TTL_MS)),
        })
    }
}
