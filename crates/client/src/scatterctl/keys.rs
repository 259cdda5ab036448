//! Commands over many keys, and what they share: pages of a scan, rows, patience with a cluster that changes, progress.

mod bookmark;
mod delete;
mod export;
mod import;
mod scan;

pub(crate) use delete::delete_all;
pub(crate) use export::export;
pub(crate) use import::import;
pub(crate) use scan::scan;

use crate::answer::Answer;
use crate::remote::{Effect, Remote, encoded};
use crate::{Exit, Failure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use indicatif::{ProgressBar, ProgressStyle};
use reqwest::{Method, RequestBuilder};
use scatter_client::MAX_PAGE_ROWS;
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

/// Writes under way at a time.
const WRITES_AT_ONCE: usize = 64;

/// The pauses between the attempts at one request of long work, in milliseconds.
const PAUSES_MS: [u64; 5] = [100, 300, 600, 1_000, 2_000];

/// One key as scans list it and exports write it.
#[derive(Serialize, Deserialize, Default, Debug)]
struct Row {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    version: Option<u64>,
    modified: Option<String>,
    bytes: Option<u64>,
    ttl_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

impl Row {
    fn key(&self) -> Result<Vec<u8>, String> {
        bytes_of("key", &self.key, &self.key_base64)
    }

    fn value(&self) -> Result<Vec<u8>, String> {
        bytes_of("value", &self.value, &self.value_base64)
    }

    /// Appends it as JSON.
    fn write(&self, out: &mut Vec<u8>) {
        // Texts and numbers always go into a vector.
        let _ = serde_json::to_writer(out, self);
    }
}

fn bytes_of(name: &str, text: &Option<String>, base64: &Option<String>) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.clone().into_bytes()),
        (None, Some(base64)) => STANDARD.decode(base64).map_err(|error| format!("`{name}_base64`: {error}")),
        (None, None) => Err(format!("`{name}` or `{name}_base64` is missing")),
        (Some(_), Some(_)) => Err(format!("`{name}` and `{name}_base64` are both there")),
    }
}

#[derive(Deserialize)]
struct Page {
    keys: Vec<Row>,
    cursor: Option<String>,
}

/// The pages of one scan.
struct Pages<'a> {
    remote: &'a Remote,
    query: String,
    /// Where the next page begins, empty for the first; `None` at the end.
    cursor: Option<String>,
}

impl<'a> Pages<'a> {
    fn new(remote: &'a Remote) -> Self {
        Self { remote, query: String::new(), cursor: Some(String::new()) }
    }

    /// With one more parameter, if it has a value.
    fn with(mut self, name: &str, value: Option<impl AsRef<OsStr>>) -> Self {
        self.query.extend(value.map(|value| format!("&{name}={}", encoded(value.as_ref().as_bytes()))));
        self
    }

    fn with_all(self, parameters: Vec<(&str, String)>) -> Self {
        parameters.into_iter().fold(self, |pages, (name, value)| pages.with(name, Some(value)))
    }

    /// The next page, of at most so many keys. It may be empty.
    async fn next(&mut self, most: u64) -> Result<Option<Vec<Row>>, Failure> {
        let Some(cursor) = &self.cursor else { return Ok(None) };
        let limit = most.min(MAX_PAGE_ROWS.into());
        let query = format!("?limit={limit}&cursor={}{}", encoded(cursor.as_bytes()), self.query);
        let request = || self.remote.data_at(Method::GET, &query);
        // Who has reached nobody yet is told at once.
        let answer = match cursor.is_empty() {
            true => self.remote.send(request(), Effect::Reads).await?,
            false => send_patiently(self.remote, request, Effect::Reads).await?,
        };
        let page = serde_json::from_slice(&answer.body);
        let Page { keys, cursor } =
            page.map_err(|_| self.remote.foreign(answer.status, &answer.headers, Effect::Reads))?;
        self.cursor = cursor;
        Ok(Some(keys))
    }
}

/// Sends a request again and again while nobody serves it. Not a write whose outcome is unknown: it might undo what another client wrote since.
async fn send_patiently(
    remote: &Remote,
    request: impl Fn() -> RequestBuilder,
    effect: Effect,
) -> Result<Answer, Failure> {
    let mut pauses = PAUSES_MS.into_iter();
    loop {
        let failure = match remote.send(request(), effect).await {
            Err(failure) if failure.exit == Exit::Unavailable => failure,
            ended => return ended,
        };
        let Some(pause) = pauses.next() else { return Err(failure) };
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }
}

/// Counts keys on a terminal, with a bar if it is known how many there are.
fn progress(doing: &'static str, keys: Option<u64>) -> ProgressBar {
    let (bar, template) = match keys {
        Some(keys) => (ProgressBar::new(keys), "{msg} {bar:40} {human_pos} of {human_len} keys, {eta} left"),
        None => (ProgressBar::no_length(), "{msg} {spinner} {human_pos} keys in {elapsed}"),
    };
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar.with_message(doing).with_finish(indicatif::ProgressFinish::AndClear)
}

/// Bytes for a person, on one line: what a terminal would not show as it is, is escaped.
fn printable(bytes: &[u8]) -> String {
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

fn counted(keys: u64) -> String {
    format!("{keys} key{}", if keys == 1 { "" } else { "s" })
}

fn damaged(text: String) -> Failure {
    Failure::new(Exit::Error, format!("the server lists a key that makes no sense: {text}"))
}

/// The exit code of many writes, of which one ended with `exit`: others may have been applied.
fn of_many(exit: Exit) -> Exit {
    if exit == Exit::Unavailable { Exit::Unknown } else { exit }
}
