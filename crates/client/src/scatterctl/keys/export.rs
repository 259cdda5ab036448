//! export. Each page is of one moment, the whole is not.

use super::bookmark::{Bookmark, beside, failed};
use super::{Pages, Row, counted, printable, progress};
use crate::arguments::Export;
use crate::output::{self, Output};
use crate::remote::Remote;
use crate::{Exit, Failure};
use serde_json::json;
use std::fs::File;
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

pub(crate) async fn export(remote: &Remote, output: &Output, export: Export) -> Result<(), Failure> {
    let mut pages = Pages::new(remote).with("prefix", export.prefix.as_ref()).with_all(export.freshness.query());
    if let Some(file) = export.file.as_deref().filter(|file| *file != Path::new("-")) {
        let work = format!("export {}", printable(export.prefix.unwrap_or_default().as_bytes()));
        let keys = into_file(pages, file, work, export.resume).await?;
        let words = format!("exported {} into {}", counted(keys), file.display());
        return output.done(&json!({ "file": file.to_string_lossy(), "exported": keys }), &words);
    }
    let bar = progress("exporting", None);
    while let Some(rows) = pages.next(u64::MAX).await? {
        if !bar.suspend(|| output.offer(&lines(&rows)))? {
            return Ok(());
        }
        bar.inc(rows.len() as u64);
    }
    bar.finish_and_clear();
    // Import takes a file in that place.
    let mistaken = export.prefix.filter(|_| bar.position() == 0).map(|prefix| printable(prefix.as_bytes()));
    let hint = mistaken.map(|prefix| format!(": none begins with `{prefix}`; a file is named by --file"));
    output::talk(&format!("exported {}{}", counted(bar.position()), hint.unwrap_or_default()));
    Ok(())
}

fn lines(rows: &[Row]) -> Vec<u8> {
    let mut lines = Vec::new();
    for row in rows {
        row.write(&mut lines);
        lines.push(b'\n');
    }
    lines
}

/// Writes `FILE.partial`, which gets its name at the end: an export that is cut off never looks whole. Returns how many keys it has.
async fn into_file(mut pages: Pages<'_>, file: &Path, work: String, resumes: bool) -> Result<u64, Failure> {
    if file.metadata().is_ok_and(|found| !found.is_file()) {
        let text = format!("{} is no plain file; without --file the export goes to standard output", file.display());
        return Err(Failure::new(Exit::Usage, text));
    }
    let (partial, marked) = (beside(file, ".partial"), beside(file, ".partial.resume"));
    let unwritten = failed("write", &partial);
    let fresh = Bookmark { cursor: Some(String::new()), work, ..Bookmark::default() };
    let mut bookmark = if resumes { Bookmark::read(&marked, &fresh.work)? } else { fresh };
    let mut out = File::options().create(!resumes).append(true).open(&partial).map_err(&unwritten)?;
    if out.try_lock().is_err_and(|error| matches!(error, std::fs::TryLockError::WouldBlock)) {
        return Err(Failure::new(Exit::Error, format!("another export writes {}", partial.display())));
    }
    if out.metadata().map_err(&unwritten)?.len() < bookmark.offset {
        let text = format!("cannot resume: {} is shorter than it was; begin anew without --resume", partial.display());
        return Err(Failure::new(Exit::Error, text));
    }
    bookmark.write(&marked).map_err(failed("write", &marked))?;
    out.set_len(bookmark.offset).map_err(&unwritten)?;
    pages.cursor.clone_from(&bookmark.cursor);
    let bar = progress("exporting", None).with_position(bookmark.keys);
    let mut copy = async || {
        while let Some(rows) = pages.next(u64::MAX).await? {
            let lines = lines(&rows);
            out.write_all(&lines).and_then(|()| out.sync_data()).map_err(&unwritten)?;
            bookmark.offset += lines.len() as u64;
            bookmark.keys += rows.len() as u64;
            bookmark.cursor.clone_from(&pages.cursor);
            bookmark.write(&marked).map_err(failed("write", &marked))?;
            bar.set_position(bookmark.keys);
        }
        Ok(())
    };
    copy().await.map_err(|Failure { exit, text }| Failure::new(exit, format!("{text}; --resume goes on")))?;
    std::fs::rename(&partial, file).map_err(failed("write", file))?;
    std::fs::remove_file(&marked).map_err(failed("remove", &marked))?;
    Ok(bookmark.keys)
}
