//! Gives the bound keys of an export the state that the end of their session would leave, as backups do.
//!
//! A scan shows a key's session but not its `on_end`, so these keys are read again through the listing of a watch.

use super::{Row, invalid_row};
use crate::backoff::Backoff;
use crate::duration::MAX_TTL_MS;
use crate::error::{Exit, Failure};
use crate::remote::{Remote, WATCH_PATH, encoded};
use crate::watch::{Connection, invalid};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use scatter_protocol::attributes::OnEnd;
use scatter_protocol::chain::is_backed_up;
use scatter_protocol::ring::MAX_KEY_BYTES;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::time::Duration;

const MAX_CONCURRENT_WATCHES: usize = 8;
/// The time limit of one listing, including its retries.
const LISTING_TIMEOUT: Duration = Duration::from_mins(2);

type Rows = BTreeMap<Vec<u8>, Row>;

/// Parses the field `on_end` of a row.
pub(crate) fn parse_on_end(text: &str) -> Result<OnEnd, String> {
    match text.strip_suffix("ms").and_then(|ms| ms.parse().ok()) {
        Some(ttl_ms) => Ok(OnEnd::Expire { ttl_ms }),
        None if text == "keep" => Ok(OnEnd::Keep),
        None if text == "delete" => Ok(OnEnd::Delete),
        None => Err("`on_end` is invalid".to_owned()),
    }
}

/// Returns the rows of a page that outlive their sessions, with the TTLs that they then get.
pub(super) async fn after_sessions(remote: &Remote, page: Vec<Row>) -> Result<Vec<Row>, Failure> {
    let keys = page.iter().filter(|row| row.session.is_some()).map(Row::key).collect::<Result<Vec<_>, _>>();
    let keys = keys.map_err(invalid_row)?;
    let listings = stream::iter(keys.chunk_by(|a, b| share_range(a, b))).map(|keys| list(remote, keys));
    let listings: Vec<_> = listings.buffer_unordered(MAX_CONCURRENT_WATCHES).try_collect().await.map_err(|it| {
        Failure::new(it.exit, format!("cannot read the keys of sessions (see --skip-session-keys): {}", it.text))
    })?;
    let mut current = Rows::from_iter(listings.into_iter().flatten());
    let mut reread = |row: Row| {
        if row.session.is_none() {
            return Ok(Some(row));
        }
        current.remove(&row.key()?).map_or(Ok(None), after_session)
    };
    page.into_iter().filter_map(|row| reread(row).transpose()).collect::<Result<_, _>>().map_err(invalid_row)
}

/// Returns what the end of its session would leave of a row from a watch or a snapshot.
pub(super) fn after_session(row: Row) -> Result<Option<Row>, String> {
    let on_end = row.session.as_ref().map(|_| parse_on_end(row.on_end.as_deref().unwrap_or_default())).transpose()?;
    let ttl_ms = row.ttl_ms.or(on_end.and_then(OnEnd::ttl_ms)).map(|ttl_ms| ttl_ms.min(MAX_TTL_MS));
    Ok(is_backed_up(on_end).then_some(Row { ttl_ms, ..row }))
}

/// Returns true if one watch can cover the keys from `first` up to and including `last`.
fn share_range(first: &[u8], last: &[u8]) -> bool {
    let slash = first.iter().position(|byte| *byte == b'/');
    slash.is_some_and(|at| last.starts_with(&first[..=at])) && last.len() < MAX_KEY_BYTES
}

/// Returns the current rows of those of the sorted `keys` that still exist.
async fn list(remote: &Remote, keys: &[Vec<u8>]) -> Result<Rows, Failure> {
    let range = match keys {
        [first, .., last] => format!("start={}&end={}%00", encoded(first), encoded(last)),
        _ => format!("key={}", encoded(&keys[0])),
    };
    let (path, mut backoff) = (format!("{WATCH_PATH}?from=state&{range}"), Backoff::default());
    let attempts = async {
        loop {
            match list_once(remote, &path, keys).await {
                Err(failure) if failure.is_temporary() => backoff.pause(&failure).await,
                result => return result,
            }
        }
    };
    let expired = |_| Failure::new(Exit::Unavailable, format!("a watch did not catch up within {LISTING_TIMEOUT:?}"));
    tokio::time::timeout(LISTING_TIMEOUT, attempts).await.map_err(expired)?
}

async fn list_once(remote: &Remote, path: &str, keys: &[Vec<u8>]) -> Result<Rows, Failure> {
    #[derive(Deserialize)]
    struct Changes {
        changes: Vec<Row>,
    }
    let (mut connection, mut rows) = (Connection::open(remote, path, None).await?, Rows::new());
    loop {
        let event = connection.next().await?;
        match event.name.as_str() {
            "live" => return Ok(rows),
            "reset" => rows.clear(),
            "changes" => {
                for row in serde_json::from_str::<Changes>(&event.data).map_err(|_| invalid(&event))?.changes {
                    let (key, is_put) =
                        (row.key().map_err(invalid_row)?, row.value.is_some() || row.value_base64.is_some());
                    if is_put && keys.binary_search(&key).is_ok() {
                        rows.insert(key, row);
                    } else {
                        rows.remove(&key);
                    }
                }
            }
            _ => {}
        }
    }
}
