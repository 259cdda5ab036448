//! `scatterctl export`. Each page is consistent, but the export as a whole is not a snapshot.

use super::bookmark::{Bookmark, beside, failed};
use super::export_file::{self, PartialFile};
use super::{Pacer, Pages, counted, framing, printable, progress};
use crate::arguments::Export;
use crate::error::Failure;
use crate::output::{self, Output};
use crate::remote::Remote;
use indicatif::ProgressBar;
use serde_json::json;
use std::io::IsTerminal as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

pub(crate) async fn export(remote: &Remote, output: &Output, export: Export) -> Result<(), Failure> {
    let pacer = Pacer::new(remote);
    let pages = Pages::new(&pacer).with("prefix", export.prefix.as_ref()).with_all(export.freshness.query());
    if let Some(file) = export.file.as_deref().filter(|file| *file != Path::new("-")) {
        let work = format!("export {}", printable(export.prefix.unwrap_or_default().as_bytes()));
        let keys = into_file(pages, file, work, export.resume).await?;
        let words = format!("exported {} into {}", counted(keys), file.display());
        return output.done(&json!({ "file": file.to_string_lossy(), "exported": keys }), &words);
    }
    let Some(keys) = to_standard_output(pages, output).await? else { return Ok(()) };
    // The user may have passed a file name as the prefix, because `import` takes a file in that position.
    let mistaken = export.prefix.filter(|_| keys == 0).map(|prefix| printable(prefix.as_bytes()));
    let hint = mistaken.map(|prefix| format!(": no key starts with `{prefix}`; use --file to name an output file"));
    output::talk(&format!("exported {}{}", counted(keys), hint.unwrap_or_default()));
    Ok(())
}

/// Returns the number of keys, or `None` if the reader has closed the pipe.
async fn to_standard_output(mut pages: Pages<'_>, output: &Output) -> Result<Option<u64>, Failure> {
    let is_terminal = std::io::stdout().is_terminal();
    // On a terminal, the progress bar would overwrite the unfinished last line of the output.
    let bar = if is_terminal { ProgressBar::hidden() } else { progress("exporting", None) };
    let break_off = |_: &Failure| match (is_terminal, bar.position()) {
        // Write invalid JSON, because empty output would look like a complete export of no keys.
        (false, 0) => drop(output.raw(framing::LINE_START)),
        (true, 1..) => drop(output.raw(b"\n")),
        _ => {}
    };
    while let Some(rows) = pages.next(u64::MAX).await.inspect_err(break_off)? {
        let lines = framing::encode(&rows, bar.position());
        if !bar.suspend(|| output.offer(&lines))? {
            return Ok(None);
        }
        bar.inc(rows.len() as u64);
    }
    let keys = bar.position();
    drop(bar);
    Ok(output.offer(&framing::ending(keys))?.then_some(keys))
}

/// Writes `FILE.partial` with a checkpoint after each page, and renames it at the end. Returns the number of keys.
async fn into_file(mut pages: Pages<'_>, file: &Path, work: String, resumes: bool) -> Result<u64, Failure> {
    let target = export_file::resolve(file)?;
    let marked = beside(&target, ".partial.resume");
    let fresh = Bookmark { cursor: Some(String::new()), work, ..Bookmark::default() };
    let mut bookmark = if resumes { Bookmark::read(&marked, &fresh.work)? } else { fresh };
    bookmark.has_marks |= bookmark.keys == 0;
    let mut out = PartialFile::open(&target, resumes)?;
    bookmark.write(&marked).map_err(failed("write", &marked))?;
    // For compatibility with earlier releases, the checkpoint's offset includes the unwritten end of the last line.
    let unwritten = framing::LINE_END.len() as u64;
    let mut length = bookmark.offset.saturating_sub(unwritten);
    out.truncate(length)?;
    pages.cursor.clone_from(&bookmark.cursor);
    let bar = progress("exporting", None).with_position(bookmark.keys);
    let mut copy = async || {
        while let Some(rows) = pages.next(u64::MAX).await? {
            if !rows.is_empty() {
                let lines = framing::encode(&rows, bookmark.keys);
                out.append(&lines)?;
                length += lines.len() as u64;
                bookmark.offset = length + unwritten;
                bookmark.keys += rows.len() as u64;
            }
            bookmark.cursor.clone_from(&pages.cursor);
            bookmark.write(&marked).map_err(failed("write", &marked))?;
            bar.set_position(bookmark.keys);
        }
        out.append(&if bookmark.has_marks { framing::ending(bookmark.keys) } else { framing::LINE_END.to_vec() })
    };
    copy().await.map_err(|Failure { exit, text }| Failure::new(exit, format!("{text}; continue with --resume")))?;
    out.publish(&target)?;
    std::fs::remove_file(&marked).map_err(failed("remove", &marked))?;
    Ok(bookmark.keys)
}
