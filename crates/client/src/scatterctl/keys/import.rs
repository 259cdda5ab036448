//! `scatterctl import`: sends one put per line. Puts run concurrently, but puts to the same key keep their order.

use super::bookmark::{Bookmark, beside, failed};
use super::lines::{Lines, Put};
use super::{Pacer, WRITES_AT_ONCE, counted, of_many, printable, progress};
use crate::arguments::Import;
use crate::error::{Exit, Failure};
use crate::output::{self, Output};
use crate::remote::Remote;
use crate::server::Effect;
use futures::StreamExt as _;
use indicatif::ProgressBar;
use reqwest::Method;
use reqwest::header::{CONTENT_TYPE, IF_NONE_MATCH};
use serde_json::json;
use std::collections::HashSet;
use std::io::IsTerminal as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The maximum number of keys, and the approximate maximum number of bytes, between two checkpoints.
const BATCH_KEYS: usize = 2_048;
const BATCH_BYTES: u64 = 32 << 20;
/// The interval between checkpoints within a slow batch.
const MARK_EVERY: Duration = Duration::from_secs(1);

pub(crate) async fn import(remote: &Remote, output: &Output, import: Import) -> Result<(), Failure> {
    let (pacer, allows_incomplete) = (&Pacer::new(remote), import.allow_incomplete);
    let mut importing = Importing { pacer, creates: import.create, done: Bookmark::default(), marked: None };
    match import.file.as_deref().filter(|file| *file != Path::new("-")) {
        Some(path) if path.metadata().map_err(failed("read", path))?.is_file() => {
            importing.file(path, import.resume, allows_incomplete).await?
        }
        _ if import.resume => return Err(Failure::new(Exit::Usage, "--resume needs a regular file")),
        Some(path) => importing.all(Lines::open(path, allows_incomplete)?, progress("importing", None)).await?,
        None => {
            if std::io::stdin().is_terminal() {
                output::talk("reading JSON lines from the terminal; end with Ctrl-D");
            }
            let lines = Lines::new(Box::new(std::io::stdin().lock()), "standard input".to_owned(), allows_incomplete);
            importing.all(lines, progress("importing", None)).await?;
        }
    }
    let Bookmark { keys, existing, .. } = importing.done;
    if keys == 0 {
        output::talk("the input is empty: the export had no keys, or was cut off before its first byte");
    }
    let kept = if import.create { format!("; {existing} already existed and were skipped") } else { String::new() };
    let words = format!("imported {}{kept}", counted(keys - existing));
    output.done(&json!({ "imported": keys - existing, "existing": existing }), &words)
}

struct Importing<'a> {
    pacer: &'a Pacer<'a>,
    creates: bool,
    done: Bookmark,
    /// The path of the checkpoint, or `None` if the import cannot be resumed.
    marked: Option<PathBuf>,
}

impl Importing<'_> {
    /// Validates every line of a file, and then imports the file with checkpoints.
    async fn file(&mut self, path: &Path, resumes: bool, allows_incomplete: bool) -> Result<(), Failure> {
        let (found, marked) = (path.metadata().map_err(failed("read", path))?, beside(path, ".resume"));
        let work = format!("import {} {}.{} {}", found.len(), found.mtime(), found.mtime_nsec(), self.creates);
        self.done = if resumes { Bookmark::read(&marked, &work)? } else { Bookmark { work, ..Bookmark::default() } };
        let (mut lines, bar) = (Lines::open(path, allows_incomplete)?, progress("checking", None));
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
        let mut lines = Lines::open(path, allows_incomplete)?;
        while lines.offset < self.done.offset && lines.next()?.is_some() {}
        self.all(lines, progress("importing", Some(keys)).with_position(self.done.keys)).await?;
        self.marked.as_deref().map_or(Ok(()), |marked| std::fs::remove_file(marked).map_err(failed("remove", marked)))
    }

    /// Saves the checkpoint. On failure, such as in a read-only directory, the import continues without checkpoints.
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
            let next = if self.marked.is_some() { "; continue with --resume and the same file" } else { "" };
            Failure::new(of_many(exit), format!("{text}; processed the first {}{next}", counted(self.done.keys)))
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
        let (pacer, creates) = (self.pacer, self.creates);
        let send = async |(index, put)| (index, Self::put(pacer, put, creates).await);
        let mut puts = futures::stream::iter(batch.iter().enumerate()).map(&send).buffer_unordered(WRITES_AT_ONCE);
        // Writes finish in any order. The checkpoint advances only up to the first unfinished write.
        let (mut existed, mut next, mut marked_at) = (vec![None; batch.len()], 0, Instant::now());
        while let Some((index, result)) = puts.next().await {
            existed[index] = Some(result.inspect_err(|_| self.mark())?);
            bar.inc(1);
            while let Some(Some(existed)) = existed.get(next) {
                self.done.keys += 1;
                self.done.existing += u64::from(*existed);
                self.done.offset = batch[next].end;
                next += 1;
            }
            if next == batch.len() || marked_at.elapsed() >= MARK_EVERY {
                self.mark();
                marked_at = Instant::now();
            }
        }
        Ok(())
    }

    /// Writes one key. Returns true if the key was skipped because it already existed.
    async fn put(pacer: &Pacer<'_>, put: &Put, creates: bool) -> Result<bool, Failure> {
        let request = || {
            let request = pacer.remote.data_of(Method::PUT, put.key.bytes());
            let request = request.query(put.ttl_ms.map(|ttl_ms| ("ttl", format!("{ttl_ms}ms"))).as_slice());
            let request = if creates { request.header(IF_NONE_MATCH, "*") } else { request };
            request.header(CONTENT_TYPE, "application/octet-stream").body(put.value.clone())
        };
        match pacer.send(request, Effect::Writes).await {
            Ok(_) => Ok(false),
            Err(failure) if failure.exit == Exit::ConditionFailed => Ok(true),
            Err(Failure { exit, text }) => {
                Err(Failure::new(exit, format!("line {}, key {}: {text}", put.line, printable(put.key.bytes()))))
            }
        }
    }
}
