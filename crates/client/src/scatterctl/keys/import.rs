//! import: a write for each line, many at a time, those of one key in their order.

use super::bookmark::{Bookmark, beside, failed};
use super::{WRITES_AT_ONCE, bytes_of, counted, of_many, printable, progress, send_patiently};
use crate::arguments::{Import, LONGEST_TTL_MS};
use crate::output::{self, Output};
use crate::remote::{Effect, Remote};
use crate::{Exit, Failure};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use indicatif::ProgressBar;
use reqwest::Method;
use reqwest::header::{CONTENT_TYPE, IF_NONE_MATCH};
use scatter_client::Key;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use std::collections::HashSet;
use std::fs::File;
use std::io::{BufRead, BufReader, IsTerminal as _, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The most bytes of a line: the largest value that any server takes, each of its bytes escaped.
const MOST_LINE_BYTES: u64 = 64 << 20;

/// The most keys, and about the most bytes, between two bookmarks.
const BATCH_KEYS: usize = 2_048;
const BATCH_BYTES: u64 = 32 << 20;

pub(crate) async fn import(remote: &Remote, output: &Output, import: Import) -> Result<(), Failure> {
    let mut importing = Importing { remote, creates: import.create, done: Bookmark::default(), marked: None };
    match import.file.as_deref().filter(|file| *file != Path::new("-")) {
        Some(path) if path.metadata().map_err(failed("read", path))?.is_file() => {
            importing.file(path, import.resume).await?
        }
        _ if import.resume => return Err(Failure::new(Exit::Usage, "--resume needs a plain file")),
        Some(path) => importing.all(Lines::open(path)?, progress("importing", None)).await?,
        None => {
            if std::io::stdin().is_terminal() {
                output::talk("reading JSON lines from the terminal; end with Ctrl-D");
            }
            let lines = Lines::new(Box::new(std::io::stdin().lock()), "standard input".to_owned());
            importing.all(lines, progress("importing", None)).await?;
        }
    }
    let Bookmark { keys, existing, .. } = importing.done;
    let kept = if import.create { format!("; {existing} existed and stay as they were") } else { String::new() };
    let words = format!("imported {}{kept}", counted(keys - existing));
    output.done(&json!({ "imported": keys - existing, "existing": existing }), &words)
}

/// One line as it is written. A misspelt field is refused: it might be the one that makes a key expire.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    ttl_ms: Option<u64>,
    #[serde(default, rename = "version")]
    _version: IgnoredAny,
    #[serde(default, rename = "modified")]
    _modified: IgnoredAny,
    #[serde(default, rename = "bytes")]
    _bytes: IgnoredAny,
}

/// One line, understood.
struct Put {
    line: u64,
    key: Key,
    value: Bytes,
    ttl_ms: Option<u64>,
    /// Where the next line begins.
    end: u64,
}

/// JSON lines, as programs write them and editors save them.
struct Lines {
    input: Box<dyn BufRead>,
    name: String,
    line: u64,
    offset: u64,
}

impl Lines {
    const fn new(input: Box<dyn BufRead>, name: String) -> Self {
        Self { input, name, line: 0, offset: 0 }
    }

    fn open(path: &Path) -> Result<Self, Failure> {
        let file = File::open(path).map_err(failed("read", path))?;
        Ok(Self::new(Box::new(BufReader::with_capacity(1 << 20, file)), path.display().to_string()))
    }

    fn next(&mut self) -> Result<Option<Put>, Failure> {
        loop {
            let mut text = Vec::new();
            let read = (&mut self.input).take(MOST_LINE_BYTES).read_until(b'\n', &mut text);
            let read = read.map_err(failed("read", Path::new(&self.name)))? as u64;
            if read == 0 {
                return Ok(None);
            }
            (self.line, self.offset) = (self.line + 1, self.offset + read);
            let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&text).trim_ascii();
            if !text.is_empty() {
                let put =
                    if read == MOST_LINE_BYTES { Err(format!("it has over {read} bytes")) } else { self.parse(text) };
                return put
                    .map(Some)
                    .map_err(|why| Failure::new(Exit::Error, format!("{}, line {}: {why}", self.name, self.line)));
            }
        }
    }

    fn parse(&self, text: &[u8]) -> Result<Put, String> {
        if matches!(text, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'{', 0, ..] | [0, b'{', ..]) {
            return Err("the file is in UTF-16; save it as UTF-8".to_owned());
        }
        if std::str::from_utf8(text).is_err() {
            return Err("it is not UTF-8; save the file as that, or give other bytes as `value_base64`".to_owned());
        }
        if !(text.starts_with(b"{") && text.contains(&b'}')) {
            return Err(r#"each line is one JSON object, such as {"key":"users/1","value":"Ada"}"#.to_owned());
        }
        let row: Line =
            serde_json::from_slice(text).map_err(|error| error.to_string().replace(" at line 1 ", " at "))?;
        let key = Key::new(bytes_of("key", &row.key, &row.key_base64)?).map_err(|error| error.to_string())?;
        let value = bytes_of("value", &row.value, &row.value_base64)?;
        if row.ttl_ms.is_some_and(|ttl_ms| !(1..=LONGEST_TTL_MS).contains(&ttl_ms)) {
            return Err(format!("`ttl_ms` is null, or from 1 to {LONGEST_TTL_MS}"));
        }
        Ok(Put { line: self.line, key, value: value.into(), ttl_ms: row.ttl_ms, end: self.offset })
    }
}

struct Importing<'a> {
    remote: &'a Remote,
    creates: bool,
    done: Bookmark,
    /// Where the bookmark is kept, if anywhere.
    marked: Option<PathBuf>,
}

impl Importing<'_> {
    /// Checks every line of a file first, and keeps a bookmark beside it.
    async fn file(&mut self, path: &Path, resumes: bool) -> Result<(), Failure> {
        let (found, marked) = (path.metadata().map_err(failed("read", path))?, beside(path, ".resume"));
        let work = format!("import {} {}.{} {}", found.len(), found.mtime(), found.mtime_nsec(), self.creates);
        self.done = if resumes { Bookmark::read(&marked, &work)? } else { Bookmark { work, ..Bookmark::default() } };
        let (mut lines, bar) = (Lines::open(path)?, progress("checking", None));
        while lines
            .next()
            .map_err(|wrong| Failure::new(wrong.exit, format!("{}; nothing was written", wrong.text)))?
            .is_some()
        {
            bar.inc(1);
        }
        let keys = bar.position();
        drop(bar);
        self.marked = Some(marked);
        self.mark();
        let mut lines = Lines::open(path)?;
        while lines.offset < self.done.offset && lines.next()?.is_some() {}
        self.all(lines, progress("importing", Some(keys)).with_position(self.done.keys)).await?;
        self.marked.as_deref().map_or(Ok(()), |marked| std::fs::remove_file(marked).map_err(failed("remove", marked)))
    }

    /// A folder that cannot be written is no reason not to import.
    fn mark(&mut self) {
        if let Some(marked) = &self.marked
            && let Err(error) = self.done.write(marked)
        {
            output::talk(&format!("cannot write {}: {error}; this import cannot be resumed", marked.display()));
            self.marked = None;
        }
    }

    async fn all(&mut self, lines: Lines, bar: ProgressBar) -> Result<(), Failure> {
        self.in_batches(lines, &bar).await.map_err(|Failure { exit, text }| {
            let next = if self.marked.is_some() { "; --resume goes on with the same file" } else { "" };
            Failure::new(of_many(exit), format!("{text}; done with the first {}{next}", counted(self.done.keys)))
        })
    }

    async fn in_batches(&mut self, mut lines: Lines, bar: &ProgressBar) -> Result<(), Failure> {
        let (mut batch, mut keys) = (Vec::new(), HashSet::new());
        loop {
            let next = lines.next();
            let fits = |put: &Put| {
                batch.len() < BATCH_KEYS && put.end - self.done.offset < BATCH_BYTES && !keys.contains(&put.key)
            };
            if !matches!(&next, Ok(Some(put)) if fits(put)) {
                self.write(std::mem::take(&mut batch), bar).await?;
                keys.clear();
            }
            let Some(put) = next? else { return Ok(()) };
            keys.insert(put.key.clone());
            batch.push(put);
        }
    }

    async fn write(&mut self, batch: Vec<Put>, bar: &ProgressBar) -> Result<(), Failure> {
        let Some(end) = batch.last().map(|last| last.end) else { return Ok(()) };
        let puts = futures::stream::iter(&batch).map(|put| self.put(put)).buffer_unordered(WRITES_AT_ONCE);
        let existing =
            puts.inspect_ok(|_| bar.inc(1)).try_fold(0, async |sum, existed| Ok(sum + u64::from(existed))).await?;
        self.done.keys += batch.len() as u64;
        self.done.existing += existing;
        self.done.offset = end;
        self.mark();
        Ok(())
    }

    /// Whether the key was left as it was.
    async fn put(&self, put: &Put) -> Result<bool, Failure> {
        let request = || {
            let request = self.remote.data_of(Method::PUT, put.key.bytes());
            let request = request.query(put.ttl_ms.map(|ttl_ms| ("ttl", format!("{ttl_ms}ms"))).as_slice());
            let request = if self.creates { request.header(IF_NONE_MATCH, "*") } else { request };
            request.header(CONTENT_TYPE, "application/octet-stream").body(put.value.clone())
        };
        match send_patiently(self.remote, request, Effect::Writes).await {
            Ok(_) => Ok(false),
            Err(failure) if failure.exit == Exit::ConditionFailed => Ok(true),
            Err(Failure { exit, text }) => {
                Err(Failure::new(exit, format!("line {}, key {}: {text}", put.line, printable(put.key.bytes()))))
            }
        }
    }
}
