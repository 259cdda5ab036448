//! `scatterctl import`: writes one key per line. Puts run concurrently, but puts to the same key keep their order.

use super::checkpoint::{Checkpoint, io_error, with_suffix};
use super::lines::{Lines, Put};
use super::writer::{Write, Writer};
use super::{Pacer, bulk_exit_code, key_count, printable, progress};
use crate::arguments::Import;
use crate::error::{Exit, Failure};
use crate::output::{self, Output};
use crate::remote::Remote;
use indicatif::ProgressBar;
use serde_json::json;
use std::collections::HashSet;
use std::io::IsTerminal as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The maximum number of keys, and the approximate maximum number of bytes, between two checkpoints.
const CHUNK_KEYS: usize = 2_048;
const CHUNK_BYTES: u64 = 32 << 20;
/// The interval between checkpoints within a slow chunk.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn import(remote: &Remote, output: &Output, import: Import) -> Result<(), Failure> {
    let (pacer, allows_incomplete) = (&Pacer::new(remote), import.allow_incomplete);
    let writer = &Writer::new(pacer, import.create);
    let mut importer = Importer { writer, done: Checkpoint::default(), unfinished: 0, checkpoint_path: None };
    match import.file.as_deref().filter(|file| *file != Path::new("-")) {
        Some(path) if path.metadata().map_err(io_error("read", path))?.is_file() => {
            importer.file(path, import.resume, allows_incomplete).await?
        }
        _ if import.resume => return Err(Failure::new(Exit::Usage, "--resume needs a regular file")),
        Some(path) => importer.all(Lines::open(path, allows_incomplete)?, progress("importing", None)).await?,
        None => {
            if std::io::stdin().is_terminal() {
                output::print_stderr("reading JSON lines from the terminal; end with Ctrl-D");
            }
            let lines = Lines::new(Box::new(std::io::stdin().lock()), "standard input".to_owned(), allows_incomplete);
            importer.all(lines, progress("importing", None)).await?;
        }
    }
    let Checkpoint { keys, existing, .. } = importer.done;
    if keys == 0 {
        output::print_stderr("the input is empty: the export had no keys, or was cut off before its first byte");
    }
    let kept = if import.create { format!("; {existing} already existed and were skipped") } else { String::new() };
    let message = format!("imported {}{kept}", key_count(keys - existing));
    output.done(&json!({ "imported": keys - existing, "existing": existing }), &message)
}

struct Importer<'a> {
    writer: &'a Writer<'a>,
    done: Checkpoint,
    /// After a failed write, the number of keys beyond `done` that may have been written.
    unfinished: usize,
    /// The path of the checkpoint, or `None` if the import cannot be resumed.
    checkpoint_path: Option<PathBuf>,
}

impl Importer<'_> {
    /// Validates every line of a file, and then imports the file with checkpoints.
    async fn file(&mut self, path: &Path, resumes: bool, allows_incomplete: bool) -> Result<(), Failure> {
        let (found, checkpoint_path) = (path.metadata().map_err(io_error("read", path))?, with_suffix(path, ".resume"));
        let work = format!("import {} {}.{} {}", found.len(), found.mtime(), found.mtime_nsec(), self.writer.creates);
        self.done = if resumes {
            Checkpoint::read(&checkpoint_path, &work)?
        } else {
            Checkpoint { work, ..Checkpoint::default() }
        };
        let (mut lines, bar) = (Lines::open(path, allows_incomplete)?, progress("checking", None));
        while lines
            .next()
            .map_err(|failure| Failure::new(failure.exit, format!("{}; nothing was written", failure.text)))?
            .is_some()
        {
            bar.inc(1);
        }
        let keys = bar.position();
        drop(bar);
        self.checkpoint_path = Some(checkpoint_path);
        self.save_checkpoint();
        let mut lines = Lines::open(path, allows_incomplete)?;
        while lines.offset < self.done.offset && lines.next()?.is_some() {}
        self.all(lines, progress("importing", Some(keys)).with_position(self.done.keys)).await?;
        self.checkpoint_path.as_deref().map_or(Ok(()), |checkpoint_path| {
            std::fs::remove_file(checkpoint_path).map_err(io_error("remove", checkpoint_path))
        })
    }

    /// Saves the checkpoint. On failure, such as in a read-only directory, the import continues without checkpoints.
    fn save_checkpoint(&mut self) {
        if let Some(checkpoint_path) = &self.checkpoint_path
            && let Err(error) = self.done.write(checkpoint_path)
        {
            output::print_stderr(&format!(
                "cannot write {}: {error}; this import cannot be resumed",
                checkpoint_path.display()
            ));
            self.checkpoint_path = None;
        }
    }

    async fn all(&mut self, lines: Lines, bar: ProgressBar) -> Result<(), Failure> {
        self.in_chunks(lines, &bar).await.map_err(|Failure { exit, text, .. }| {
            let next = if self.checkpoint_path.is_some() { "; continue with --resume and the same file" } else { "" };
            let later = match self.unfinished {
                // The failure's text covers the key that failed.
                0 | 1 => String::new(),
                keys => format!(", and may have written any of the next {keys}"),
            };
            Failure::new(
                bulk_exit_code(exit),
                format!("{text}; processed the first {}{later}{next}", key_count(self.done.keys)),
            )
        })
    }

    async fn in_chunks(&mut self, mut lines: Lines, bar: &ProgressBar) -> Result<(), Failure> {
        let (mut chunk, mut keys) = (Vec::new(), HashSet::new());
        loop {
            let next = lines.next();
            let fits = |put: &Put| {
                chunk.len() < CHUNK_KEYS && put.end - self.done.offset < CHUNK_BYTES && !keys.contains(&put.key)
            };
            if !matches!(&next, Ok(Some(put)) if fits(put)) {
                self.write(std::mem::take(&mut chunk), bar).await?;
                keys.clear();
            }
            let Some(put) = next? else { return Ok(()) };
            keys.insert(put.key.clone());
            chunk.push(put);
        }
    }

    async fn write(&mut self, chunk: Vec<Put>, bar: &ProgressBar) -> Result<(), Failure> {
        let write = |put: &Put| Write { key: put.key.clone(), value: Some(put.value.clone()), ttl_ms: put.ttl_ms };
        let (writer, writes) = (self.writer, chunk.iter().map(write).collect::<Vec<_>>());
        // Writes finish in any order. The checkpoint advances only up to the first unfinished write.
        let (mut existed, mut next, mut saved_at) = (vec![None; chunk.len()], 0, Instant::now());
        let on_done = |index: usize, is_written: bool| {
            existed[index] = Some(!is_written);
            bar.inc(1);
            while let Some(Some(existed)) = existed.get(next) {
                self.done.keys += 1;
                self.done.existing += u64::from(*existed);
                self.done.offset = chunk[next].end;
                next += 1;
            }
            if next == chunk.len() || saved_at.elapsed() >= CHECKPOINT_INTERVAL {
                self.save_checkpoint();
                saved_at = Instant::now();
            }
        };
        writer.write_all(&writes, on_done).await.map_err(|(index, Failure { exit, text, .. })| {
            self.save_checkpoint();
            self.unfinished = chunk.len() - next;
            let Put { line, key, .. } = &chunk[index];
            Failure::new(exit, format!("line {line}, key {}: {text}", printable(key.bytes())))
        })
    }
}
