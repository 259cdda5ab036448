//! `scatterctl delete --prefix`.

use super::{Pacer, Pages, Row, WRITES_AT_ONCE, counted, damaged, of_many, printable, progress};
use crate::error::{Exit, Failure};
use crate::output::{self, Output, confirm};
use crate::remote::Remote;
use crate::server::Effect;
use futures::{StreamExt as _, TryStreamExt as _};
use reqwest::Method;
use serde_json::json;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

/// Counts the keys with the prefix, asks for confirmation, and then scans again and deletes the keys found.
pub(crate) async fn delete_all(remote: &Remote, output: &Output, prefix: &OsStr, is_sure: bool) -> Result<(), Failure> {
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
    let plan = format!("This would delete {} with the prefix `{shown}`.", counted(keys));
    match (keys, is_sure) {
        (0, _) => {}
        (_, true) => output::talk(&format!("deleting {}", counted(keys))),
        (_, false) => confirm(&plan)?,
    }
    let mut deleted = 0;
    if keys > 0 {
        let ended = delete_listed(pacer, listing(), keys, &mut deleted).await;
        let rest = |text| format!("{text}; {} deleted so far; rerun the command to delete the rest", counted(deleted));
        ended.map_err(|failure| Failure::new(of_many(failure.exit), rest(failure.text)))?;
    }
    output.done(&json!({ "prefix": shown, "deleted": deleted }), &format!("deleted {}", counted(deleted)))
}

async fn delete_listed(pacer: &Pacer<'_>, mut pages: Pages<'_>, keys: u64, deleted: &mut u64) -> Result<(), Failure> {
    let bar = progress("deleting", Some(keys));
    let delete = async |row: Row| {
        let key = row.key().map_err(damaged)?;
        match pacer.send(|| pacer.remote.data_of(Method::DELETE, &key), Effect::Writes).await {
            Ok(_) => Ok(1),
            Err(failure) if failure.exit == Exit::NotFound => Ok(0),
            Err(failure) => Err(failure),
        }
    };
    while let Some(rows) = pages.next(u64::MAX).await? {
        let mut deletes = futures::stream::iter(rows).map(&delete).buffer_unordered(WRITES_AT_ONCE);
        while let Some(gone) = deletes.try_next().await? {
            *deleted += gone;
            bar.inc(1);
        }
    }
    Ok(())
}
