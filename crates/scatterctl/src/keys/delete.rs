//! `scatterctl delete --prefix`.

use super::writer::{Existing, Write, Writer};
use super::{Pacer, Pages, Row, bulk_exit_code, invalid_row, key_count, printable, progress};
use crate::error::{Exit, Failure};
use crate::output::{self, Output, confirm};
use crate::remote::Remote;
use scatter_client::Key;
use serde_json::json;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

/// Counts the keys with the prefix, asks for confirmation, and then scans again and deletes the keys found.
pub(crate) async fn delete_all(
    remote: &Remote,
    output: &Output,
    prefix: &OsStr,
    is_confirmed: bool,
) -> Result<(), Failure> {
    if prefix.is_empty() {
        // An empty prefix most likely comes from an unset shell variable.
        return Err(Failure::new(Exit::Usage, "--prefix is empty, which would match every key"));
    }
    let pacer = &Pacer::new(remote);
    let listing = || Pages::new(pacer).with("prefix", Some(prefix)).with("keys_only", Some("true"));
    let (mut pages, bar) = (listing(), progress("counting", None));
    while let Some(rows) = pages.next(u64::MAX).await? {
        bar.inc(rows.len() as u64);
    }
    let (keys, shown) = (bar.position(), printable(prefix.as_bytes()));
    drop(bar);
    let plan = format!("This would delete {} with the prefix `{shown}`.", key_count(keys));
    match (keys, is_confirmed) {
        (0, _) => {}
        (_, true) => output::print_stderr(&format!("deleting {}", key_count(keys))),
        (_, false) => confirm(&plan)?,
    }
    let mut deleted = 0;
    if keys > 0 {
        let writer = Writer::new(pacer, Existing::Replace, &[b"delete the prefix `", prefix.as_bytes(), b"`"].concat());
        let ended = delete_listed(writer, listing(), keys, &mut deleted).await;
        let rest =
            |text| format!("{text}; {} deleted so far; rerun the command to delete the rest", key_count(deleted));
        ended.map_err(|failure| Failure::new(bulk_exit_code(failure.exit), rest(failure.text)))?;
    }
    output.done(&json!({ "prefix": shown, "deleted": deleted }), &format!("deleted {}", key_count(deleted)))
}

async fn delete_listed(writer: Writer<'_>, mut pages: Pages<'_>, keys: u64, deleted: &mut u64) -> Result<(), Failure> {
    let bar = progress("deleting", Some(keys));
    let delete = |row: &Row| Key::new(row.key()?).map(Write::delete).map_err(|error| error.to_string());
    while let Some(rows) = pages.next(u64::MAX).await? {
        let deletes = rows.iter().map(delete).collect::<Result<Vec<_>, String>>().map_err(invalid_row)?;
        let on_done = |_, existed| {
            *deleted += u64::from(existed);
            bar.inc(1);
        };
        writer.write_all(&deletes, on_done).await.map_err(|(_, failure)| failure)?;
    }
    Ok(())
}
