//! `scatterctl export`. It reads a paged snapshot, or else a scan in which only each page is consistent.

mod snapshot;

use super::checkpoint::{Checkpoint, io_error, with_suffix};
use super::export_file::{self, PartialFile};
use super::{Pacer, Pages, Row, bound, framing, invalid_row, key_count, printable, progress};
use crate::arguments::Export;
use crate::error::Failure;
use crate::output::{self, Output};
use crate::remote::Remote;
use indicatif::ProgressBar;
use serde_json::json;
use snapshot::Snapshot;
use std::io::IsTerminal as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

pub(crate) async fn export(remote: &Remote, output: &Output, export: Export) -> Result<(), Failure> {
    let (pacer, freshness) = (Pacer::new(remote), export.freshness.query());
    // A snapshot is always linearizable.
    let reader = if export.no_snapshot || !freshness.is_empty() {
        Reader::Scan(Pages::new(&pacer).with("prefix", export.prefix.as_ref()).with_all(freshness))
    } else {
        Reader::Snapshot(Snapshot::new(&pacer, export.prefix.as_deref().unwrap_or_default().as_bytes()))
    };
    let mut source = Source { reader, skips_session_keys: export.skip_session_keys, skipped: 0 };
    let result = write(&mut source, output, export).await;
    if let Reader::Snapshot(snapshot) = source.reader {
        snapshot.free().await;
    }
    result
}

async fn write(source: &mut Source<'_>, output: &Output, export: Export) -> Result<(), Failure> {
    if let Some(file) = export.file.as_deref().filter(|file| *file != Path::new("-")) {
        let work = format!("export {}", printable(export.prefix.unwrap_or_default().as_bytes()));
        let work = if export.skip_session_keys { format!("{work} --skip-session-keys") } else { work };
        let keys = into_file(source, file, work, export.resume).await?;
        source.report_skipped();
        let message = format!("exported {} into {}", key_count(keys), file.display());
        return output.done(&json!({ "file": file.to_string_lossy(), "exported": keys }), &message);
    }
    let Some(keys) = to_standard_output(source, output).await? else { return Ok(()) };
    source.report_skipped();
    // If the prefix matched no key, suggest `--file`. The user might have meant the argument as a file name, because
    // the positional argument of `import` is a file.
    let mistaken = export.prefix.filter(|_| keys + source.skipped == 0).map(|prefix| printable(prefix.as_bytes()));
    let hint = mistaken.map(|prefix| format!(": no key starts with `{prefix}`; use --file to name an output file"));
    output::print_stderr(&format!("exported {}{}", key_count(keys), hint.unwrap_or_default()));
    Ok(())
}

enum Reader<'a> {
    Snapshot(Snapshot<'a>),
    Scan(Pages<'a>),
}

/// The rows of an export.
struct Source<'a> {
    reader: Reader<'a>,
    skips_session_keys: bool,
    /// The number of bound keys that this run has left out.
    skipped: u64,
}

impl Source<'_> {
    async fn next(&mut self) -> Result<Option<Vec<Row>>, Failure> {
        let page = match &mut self.reader {
            Reader::Snapshot(snapshot) => snapshot.next().await?,
            Reader::Scan(pages) => pages.next(u64::MAX).await?,
        };
        let Some(mut rows) = page else { return Ok(None) };
        let scanned = rows.len();
        rows.retain(|row| !self.skips_session_keys || row.session.is_none());
        let rows = match &self.reader {
            Reader::Snapshot(_) => {
                let rows = rows.into_iter().filter_map(|row| bound::after_session(row).transpose());
                rows.collect::<Result<Vec<_>, _>>().map_err(invalid_row)?
            }
            Reader::Scan(pages) => bound::after_sessions(pages.pacer.remote, rows).await?,
        };
        self.skipped += (scanned - rows.len()) as u64;
        Ok(Some(rows))
    }

    fn report_skipped(&self) {
        let which = if self.skips_session_keys { "with a session" } else { "that the end of a session deletes" };
        if self.skipped > 0 {
            output::print_stderr(&format!("skipped {} {which}", key_count(self.skipped)));
        }
    }
}

/// Writes the export to standard output. Returns the number of keys, or `None` if the reader has closed the pipe.
async fn to_standard_output(source: &mut Source<'_>, output: &Output) -> Result<Option<u64>, Failure> {
    let is_terminal = std::io::stdout().is_terminal();
    // On a terminal, the progress bar would overwrite the unfinished last line of the output.
    let bar = if is_terminal { ProgressBar::hidden() } else { progress("exporting", None) };
    let mark_incomplete = |_: &Failure| match (is_terminal, bar.position()) {
        // The export failed before its first key. Write an unfinished JSON line, because empty output would look like a
        // successful export of zero keys.
        (false, 0) => drop(output.raw(framing::LINE_START)),
        (true, 1..) => drop(output.raw(b"\n")),
        _ => {}
    };
    while let Some(rows) = source.next().await.inspect_err(mark_incomplete)? {
        let (keys, lines) = (rows.len() as u64, framing::encode(rows, bar.position()));
        if !bar.suspend(|| output.write_if_open(&lines))? {
            return Ok(None);
        }
        bar.inc(keys);
    }
    let keys = bar.position();
    drop(bar);
    Ok(output.write_if_open(&framing::ending(keys))?.then_some(keys))
}

/// Writes `FILE.partial`, and renames it to `FILE` at the end. Saves a checkpoint after each page of a scan. Returns
/// the number of keys.
async fn into_file(source: &mut Source<'_>, file: &Path, work: String, resumes: bool) -> Result<u64, Failure> {
    // A failed export has freed its snapshot, and the rest of a new one would belong to another moment.
    let can_resume = matches!(source.reader, Reader::Scan(_));
    if resumes && !can_resume {
        output::print_stderr("starting again with a new snapshot; only an export with --no-snapshot can continue");
    }
    let (resumes, work) = if can_resume { (resumes, work) } else { (false, format!("snapshot {work}")) };
    let target = export_file::resolve(file)?;
    let checkpoint_path = with_suffix(&target, ".partial.resume");
    let fresh = Checkpoint { cursor: Some(String::new()), work, ..Checkpoint::default() };
    let mut checkpoint = if resumes { Checkpoint::read(&checkpoint_path, &fresh.work)? } else { fresh };
    checkpoint.has_marks |= checkpoint.keys == 0;
    let mut out = PartialFile::open(&target, resumes)?;
    checkpoint.write(&checkpoint_path).map_err(io_error("write", &checkpoint_path))?;
    // The partial file's last line is written without its `LINE_END`. For compatibility with earlier releases, the
    // checkpoint's offset includes those missing bytes, so subtract them to get the file length.
    let stdout_error = framing::LINE_END.len() as u64;
    let mut length = checkpoint.offset.saturating_sub(stdout_error);
    out.truncate(length)?;
    if let Reader::Scan(pages) = &mut source.reader {
        pages.cursor.clone_from(&checkpoint.cursor);
    }
    let bar = progress("exporting", None).with_position(checkpoint.keys);
    let mut copy = async || {
        while let Some(rows) = source.next().await? {
            if !rows.is_empty() {
                let (keys, lines) = (rows.len() as u64, framing::encode(rows, checkpoint.keys));
                out.append(&lines)?;
                length += lines.len() as u64;
                checkpoint.offset = length + stdout_error;
                checkpoint.keys += keys;
            }
            if let Reader::Scan(pages) = &source.reader {
                checkpoint.cursor.clone_from(&pages.cursor);
                checkpoint.write(&checkpoint_path).map_err(io_error("write", &checkpoint_path))?;
            }
            bar.set_position(checkpoint.keys);
        }
        out.append(&if checkpoint.has_marks { framing::ending(checkpoint.keys) } else { framing::LINE_END.to_vec() })
    };
    let advice = if can_resume { "; continue with --resume" } else { "" };
    copy().await.map_err(|Failure { exit, text, .. }| Failure::new(exit, format!("{text}{advice}")))?;
    out.publish(&target)?;
    std::fs::remove_file(&checkpoint_path).map_err(io_error("remove", &checkpoint_path))?;
    Ok(checkpoint.keys)
}
