//! `scatterctl import`: writes one key per entry. Puts run concurrently, but puts to the same key keep their order.

mod documents;
mod formats;
mod gzip;
mod plan;
mod reader;
mod scanner;
mod source;

use super::checkpoint::{Checkpoint, io_error, with_suffix};
use super::lines::Put;
use super::writer::{Existing, Write, Writer};
use super::{Pacer, bulk_exit_code, key_count, printable, progress};
use crate::arguments::{Import, ImportFormat};
use crate::error::{Exit, Failure};
use crate::output::{self, Output};
use crate::remote::Remote;
use indicatif::ProgressBar;
use plan::Plan;
use reader::Reader;
use serde_json::json;
use source::{Source, Stream};
use std::collections::HashSet;
use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The maximum number of keys, and the approximate maximum number of bytes, between two checkpoints.
const CHUNK_KEYS: usize = 2_048;
const CHUNK_BYTES: u64 = 32 << 20;
/// The interval between checkpoints within a slow chunk.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of keys that are named because they have a different value.
const MAX_NAMED_KEYS: u64 = 20;

pub(crate) async fn import(remote: &Remote, output: &Output, import: Import) -> Result<(), Failure> {
    let pacer = &Pacer::new(remote);
    let policy = match (import.overwrite, import.create) {
        (true, _) => Existing::Replace,
        (false, true) => Existing::Skip,
        (false, false) => Existing::Compare,
    };
    let writer = &Writer::new(pacer, policy, b"import");
    let mut importer = Importer { writer, done: Checkpoint::default(), unfinished: 0, checkpoint_path: None };
    let (mut reader, plan) = importer
        .prepare(&import)
        .map_err(|failure| Failure::new(failure.exit, format!("{}; nothing was written", failure.text)))?;
    let total = plan.as_ref().map(|plan| plan.keys);
    let mut plan = plan.unwrap_or_default();
    plan.notes().for_each(|note| output::print_stderr(&note));
    let (keys, existing) = if import.dry_run {
        (plan.keys, 0)
    } else {
        let is_interactive = io::stdin().is_terminal() && io::stderr().is_terminal();
        if is_interactive && plan.leading_slashes.count > 0 && import.strip_prefix.is_none() && !import.resume {
            output::confirm("The keys will keep their leading slash.")?;
        }
        importer.run(&mut reader, total).await?;
        if total.is_none() {
            plan.leased = reader.leased.count;
            reader.leased_note().iter().for_each(|note| output::print_stderr(note));
        }
        (importer.done.keys, importer.done.existing)
    };
    if keys + plan.leased + plan.folders.count == 0 {
        output::print_stderr("the input is empty: the export had no keys, or was cut off before its first byte");
    }
    let count = key_count(keys - existing);
    let message = match (import.dry_run, import.create) {
        (true, true) => format!("would import up to {count}; nothing was written"),
        (true, false) => format!("would import {count}; nothing was written"),
        (false, true) => format!("imported {count}; {existing} already existed and were skipped"),
        (false, false) => format!("imported {count}"),
    };
    let document = json!({
        "imported": keys - existing,
        "existing": existing,
        "skipped_leased": plan.leased,
        // Flags become metadata. The field remains because scripts may read it.
        "dropped_flags": 0,
        "dry_run": import.dry_run,
    });
    output.done(&document, &message)?;
    if existing == 0 || import.create {
        return Ok(());
    }
    let text = format!(
        "kept {} with a different value; pass --overwrite to replace such keys, or --create to accept them",
        key_count(existing)
    );
    Err(Failure::new(Exit::ConditionFailed, text))
}

impl Import {
    /// Returns the path of the input, or `None` for standard input.
    fn path(&self) -> Option<&Path> {
        self.file.as_deref().filter(|file| *file != Path::new("-"))
    }

    fn input_name(&self) -> String {
        self.path().map_or_else(|| "standard input".to_owned(), |path| path.display().to_string())
    }

    fn input_error(&self, why: &str) -> Failure {
        Failure::new(Exit::Error, format!("{}: {why}", self.input_name()))
    }

    fn prefix(&self) -> &[u8] {
        self.strip_prefix.as_deref().unwrap_or_default().as_bytes()
    }

    fn format_of(&self, stream: &Stream) -> ImportFormat {
        self.format.unwrap_or_else(|| formats::detect(&stream.head))
    }

    /// Identifies the file and the options that determine the writes, for the checkpoint.
    fn job(&self, path: &Path, source: &Source) -> io::Result<String> {
        let (found, format) = (path.metadata()?, self.format_of(&source.open()?));
        let job = format!("import {} {}.{} {}", found.len(), found.mtime(), found.mtime_nsec(), self.create);
        // The checkpoints of earlier releases have only the short form.
        if format == ImportFormat::Scatter && self.prefix().is_empty() && self.lease_ttl.is_none() {
            return Ok(job);
        }
        Ok(format!("{job} {format:?} {:?} {}", self.lease_ttl, self.prefix().escape_ascii()))
    }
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
    /// Opens and validates the input, and loads the checkpoint. Plain Scatter lines from a pipe have no plan, because
    /// they are imported as they arrive.
    fn prepare<'a>(&mut self, import: &'a Import) -> Result<(Reader<'a>, Option<Plan>), Failure> {
        let name = PathBuf::from(import.input_name());
        let unreadable = &io_error("read", &name);
        let source = match import.path() {
            Some(path) if path.metadata().map_err(unreadable)?.is_file() => {
                let source = Source::File(File::open(path).map_err(unreadable)?);
                self.done.work = import.job(path, &source).map_err(unreadable)?;
                let checkpoint_path = self.checkpoint_path.insert(with_suffix(path, ".resume"));
                if import.resume {
                    self.done = Checkpoint::read(checkpoint_path, &self.done.work)?;
                }
                source
            }
            _ if import.resume => return Err(Failure::new(Exit::Usage, "--resume needs a regular file")),
            path => {
                if path.is_none() && io::stdin().is_terminal() {
                    output::print_stderr("reading JSON lines from the terminal; end with Ctrl-D");
                }
                let pipe = path.map_or_else(|| Stream::new(io::stdin()), |path| Stream::new(File::open(path)?));
                let pipe = pipe.map_err(unreadable)?;
                let is_plain = !pipe.is_compressed() && import.format_of(&pipe) == ImportFormat::Scatter;
                if is_plain && import.prefix().is_empty() && !import.dry_run {
                    return Ok((Reader::new(pipe, import)?, None));
                }
                // A wrong checksum, a missing page or a collision may show only at the end of the input.
                Source::buffer(pipe.reader).map_err(unreadable)?
            }
        };
        let open = || Reader::new(source.open().map_err(unreadable)?, import);
        let plan = Plan::new(open)?;
        Ok((open()?, Some(plan)))
    }

    /// Writes the keys after the checkpoint.
    async fn run(&mut self, reader: &mut Reader<'_>, total: Option<u64>) -> Result<(), Failure> {
        self.save_checkpoint();
        while reader.offset() < self.done.offset && reader.next()?.is_some() {}
        self.all(reader, progress("importing", total).with_position(self.done.keys)).await?;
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

    async fn all(&mut self, reader: &mut Reader<'_>, bar: ProgressBar) -> Result<(), Failure> {
        self.in_chunks(reader, &bar).await.map_err(|Failure { exit, text, .. }| {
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

    async fn in_chunks(&mut self, reader: &mut Reader<'_>, bar: &ProgressBar) -> Result<(), Failure> {
        let (mut chunk, mut keys) = (Vec::new(), HashSet::new());
        loop {
            let next = reader.next_put();
            let fits = |put: &Put| {
                chunk.len() < CHUNK_KEYS && put.end - self.done.offset < CHUNK_BYTES && !keys.contains(&put.key)
            };
            if !matches!(&next, Ok(Some(put)) if fits(put)) {
                self.write(reader, std::mem::take(&mut chunk), bar).await?;
                keys.clear();
            }
            let Some(put) = next? else { return Ok(()) };
            keys.insert(put.key.clone());
            chunk.push(put);
        }
    }

    async fn write(&mut self, reader: &Reader<'_>, chunk: Vec<Put>, bar: &ProgressBar) -> Result<(), Failure> {
        let write = |put: &Put| Write {
            key: put.key.clone(),
            value: Some(put.value.clone()),
            meta: put.meta.clone(),
            ttl_ms: put.ttl_ms,
        };
        let (writer, writes) = (self.writer, chunk.iter().map(write).collect::<Vec<_>>());
        // Writes finish in any order. The checkpoint advances only up to the first unfinished write.
        let (mut existed, mut next, mut saved_at) = (vec![None; chunk.len()], 0, Instant::now());
        let on_done = |index: usize, is_written: bool| {
            existed[index] = Some(!is_written);
            bar.inc(1);
            while let Some(Some(existed)) = existed.get(next) {
                if *existed && writer.existing == Existing::Compare && self.done.existing < MAX_NAMED_KEYS {
                    bar.suspend(|| output::print_stderr(&format!("differs: {}", printable(chunk[next].key.bytes()))));
                }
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
            Failure::new(exit, format!("{}, key {}: {text}", reader.place(*line), printable(key.bytes())))
        })
    }
}

/// Reads `input` as an import does. Every put must consume input.
#[cfg(feature = "fuzz")]
pub(crate) fn fuzz_import(input: &[u8]) {
    use clap::{Args as _, FromArgMatches as _};
    static OPTIONS: std::sync::LazyLock<Import> = std::sync::LazyLock::new(|| {
        let matches = Import::augment_args(clap::Command::new("import")).get_matches_from(["import", "input"]);
        Import::from_arg_matches(&matches).expect("the arguments are valid")
    });
    let Ok(stream) = Source::Memory(input.to_vec().into()).open() else { return };
    let Ok(mut reader) = Reader::new(stream, &OPTIONS) else { return };
    let mut offset = 0;
    while let Ok(Some(put)) = reader.next_put() {
        assert!(put.end > offset, "a resumed import would repeat or skip this put");
        offset = put.end;
    }
}
