//! The bulk commands (`scan`, `du`, `export`, `import` and `delete --prefix`) and their shared helpers.

mod bound;
mod checkpoint;
mod delete;
mod export;
mod export_file;
mod framing;
mod import;
mod lines;
mod pacer;
mod scan;
mod usage;
mod writer;

pub(crate) use bound::parse_on_end;
pub(crate) use delete::delete_all;
pub(crate) use export::export;
#[cfg(feature = "fuzz")]
pub(crate) use import::fuzz_import;
pub(crate) use import::import;
pub(crate) use pacer::Pacer;
pub(crate) use scan::scan;
pub(crate) use usage::{Du, du};
pub(crate) use writer::{Existing, Write, Writer, conditional_txn, has_content};

use crate::error::{Exit, Failure};
use crate::escape;
use crate::output::counted;
use crate::remote::encoded;
use crate::response::{self, HttpResponse};
use crate::server::Effect;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use indicatif::{ProgressBar, ProgressStyle};
use reqwest::header::IF_NONE_MATCH;
use reqwest::{Method, StatusCode};
use scatter_client::MAX_PAGE_ROWS;
use scatter_protocol::attributes::MAX_META_BYTES;
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::time::{Duration, Instant};

/// The maximum number of writes in flight.
const MAX_CONCURRENT_WRITES: usize = 64;

/// The maximum length of a parser's error message, which can quote a whole line of input.
const MAX_ERROR_CHARS: usize = 500;

/// The advice for input that `import` cannot read.
const IMPORT_FORMATS: &str = "import reads UTF-8 text, plain or compressed with gzip or zstd: lines such as \
    {\"key\":\"users/1\",\"value\":\"Ada\"}, or the output of `etcdctl get -w json` or `consul kv export`";

/// A key with its value and metadata, in the JSON format of scans and exports.
#[derive(Serialize, Deserialize, Default, Debug)]
pub(crate) struct Row {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    version: Option<u64>,
    modified: Option<String>,
    bytes: Option<u64>,
    ttl_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<String>,
    /// Only the rows of watches and cuts have this field.
    #[serde(skip_serializing)]
    on_end: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    meta: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    meta_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

impl Row {
    pub(crate) fn key(&self) -> Result<Vec<u8>, String> {
        bytes_of("key", &self.key, &self.key_base64)
    }

    pub(crate) fn value(&self) -> Result<Vec<u8>, String> {
        bytes_of("value", &self.value, &self.value_base64)
    }

    /// Appends the row to `out` as JSON.
    fn write(&self, out: &mut Vec<u8>) {
        // Strings and numbers always serialize.
        out.extend_from_slice(escape::json(&serde_json::to_string(self).unwrap_or_default()).as_bytes());
    }
}

fn bytes_of(name: &str, text: &Option<String>, base64: &Option<String>) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.clone().into_bytes()),
        (None, Some(base64)) => STANDARD.decode(base64).map_err(|error| format!("`{name}_base64`: {error}")),
        (None, None) => Err(format!("`{name}` or `{name}_base64` is missing")),
        (Some(_), Some(_)) => Err(format!("`{name}` and `{name}_base64` are mutually exclusive")),
    }
}

/// Decodes a row's metadata, which is empty if both fields are absent.
pub(crate) fn meta_of(text: &Option<String>, base64: &Option<String>) -> Result<Vec<u8>, String> {
    let meta = if text.is_none() && base64.is_none() { Vec::new() } else { bytes_of("meta", text, base64)? };
    if meta.len() > MAX_META_BYTES { Err(format!("the metadata exceeds {MAX_META_BYTES} bytes")) } else { Ok(meta) }
}

#[derive(Deserialize)]
struct Page {
    keys: Vec<Row>,
    cursor: Option<String>,
}

/// Fetches the pages of one scan.
struct Pages<'a> {
    pacer: &'a Pacer<'a>,
    query: String,
    /// The cursor of the next page: empty for the first page, and `None` after the last.
    cursor: Option<String>,
}

impl<'a> Pages<'a> {
    fn new(pacer: &'a Pacer<'a>) -> Self {
        Self { pacer, query: String::new(), cursor: Some(String::new()) }
    }

    /// Adds a query parameter if `value` is set.
    fn with(mut self, name: &str, value: Option<impl AsRef<OsStr>>) -> Self {
        self.query.extend(value.map(|value| format!("&{name}={}", encoded(value.as_ref().as_bytes()))));
        self
    }

    fn with_all(self, parameters: Vec<(&str, String)>) -> Self {
        parameters.into_iter().fold(self, |pages, (name, value)| pages.with(name, Some(value)))
    }

    /// Fetches the next page, which has at most `max_keys` keys and may be empty. Returns `None` after the last page.
    async fn next(&mut self, max_keys: u64) -> Result<Option<Vec<Row>>, Failure> {
        let Some(cursor) = &self.cursor else { return Ok(None) };
        let limit = max_keys.min(MAX_PAGE_ROWS.into());
        let query = format!("?limit={limit}&cursor={}{}", encoded(cursor.as_bytes()), self.query);
        let remote = self.pacer.remote;
        let answer = self.pacer.send(|| remote.data_at(Method::GET, &query), Effect::Read).await?;
        let page = serde_json::from_slice(&answer.body);
        let Page { keys, cursor } = page.map_err(|_| remote.foreign(answer.status, &answer.headers, Effect::Read))?;
        self.cursor = cursor;
        Ok(Some(keys))
    }

    /// Fetches all rows as one snapshot, with its index. With `after`, first waits for a change after that index.
    async fn snapshot(&self, after: Option<u64>, wait: Duration) -> Result<(Vec<Row>, u64), Failure> {
        let (remote, path) = (self.pacer.remote, format!("/v1/kv?snapshot=true{}", self.query));
        let deadline = Instant::now() + wait;
        let request = || {
            let Some(index) = after else { return remote.data_request(Method::GET, &path) };
            let left = deadline.saturating_duration_since(Instant::now()).max(Duration::from_millis(1));
            remote.long_poll(Method::GET, &path, left).header(IF_NONE_MATCH, format!("\"{index}\""))
        };
        let HttpResponse { status, headers, body } =
            self.pacer.send(request, Effect::Read).await.map_err(|failure| match failure.status {
                Some(StatusCode::NOT_MODIFIED) if after.is_some() => {
                    Failure::new(Exit::ConditionFailed, format!("nothing has changed within {wait:?}"))
                }
                // The keys kept changing, so a retry may succeed.
                _ if failure.exit == Exit::Conflict => Failure { exit: Exit::Unavailable, ..failure },
                _ => failure,
            })?;
        let rows = serde_json::from_slice(&body).ok().map(|page: Page| page.keys);
        rows.zip(response::version(&headers)).ok_or_else(|| remote.foreign(status, &headers, Effect::Read))
    }
}

/// Returns true if any key starts with `prefix`.
pub(crate) async fn has_keys(pacer: &Pacer<'_>, prefix: &[u8]) -> Result<bool, Failure> {
    let prefix = (!prefix.is_empty()).then(|| OsStr::from_bytes(prefix));
    let mut pages = Pages::new(pacer).with("prefix", prefix).with("keys_only", Some("true"));
    while let Some(rows) = pages.next(1).await? {
        if !rows.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Creates a progress bar if the number of keys is known, and a spinner otherwise.
pub(crate) fn progress(action: &'static str, keys: Option<u64>) -> ProgressBar {
    let (bar, template) = match keys {
        Some(keys) => (ProgressBar::new(keys), "{msg} {bar:40} {human_pos} of {human_len} keys, {eta} left"),
        None => (ProgressBar::no_length(), "{msg} {spinner} {human_pos} keys in {elapsed}"),
    };
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar.with_message(action).with_finish(indicatif::ProgressFinish::AndClear)
}

/// Formats bytes on one line, escaping unprintable characters and invalid UTF-8.
pub(crate) fn printable(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' | '\'' => text.push(character),
                other => text.extend(other.escape_debug()),
            }
        }
        text.push_str(&chunk.invalid().escape_ascii().to_string());
    }
    text
}

pub(crate) fn key_count(keys: u64) -> String {
    counted(keys, "key")
}

pub(crate) fn invalid_row(text: String) -> Failure {
    Failure::new(Exit::Error, format!("the server returned an invalid row: {text}"))
}

/// Returns the exit code of a bulk command after one write failed with `exit`. `Unavailable` becomes `Unknown`, because
/// other writes may have been applied.
pub(crate) fn bulk_exit_code(exit: Exit) -> Exit {
    if exit == Exit::Unavailable { Exit::Unknown } else { exit }
}
