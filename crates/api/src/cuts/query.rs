//! Parses and validates the parameters of the requests for cuts, backup and restore.

use crate::backend::{CutPageRequest, CutRequest};
use crate::duration::{self, DurationError};
use crate::request::{flag, malformed, parameters, parse_duration, parse_limit, truncate};
use crate::scan::ScanQuery;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use scatter_auth::Caller;
use scatter_protocol::cut::{
    CutAction, CutCursor, CutId, CutKind, CutScope, MAX_CUT_TTL, MAX_FLOOR, MAX_HOLD, MAX_RANGE_HOLD, MAX_RANGE_TTL,
    RANGE_TTL,
};
use scatter_protocol::scan::MAX_PAGE_ROWS;
use scatter_protocol::types::Version;
use scatter_service::Problem;
use std::time::{Duration, Instant, SystemTime};

const DEFAULT_TTL: Duration = Duration::from_secs(3600);

const DEFAULT_HOLD: Duration = Duration::from_millis(250);

/// How far a version floor may be ahead of this server's clock without `force`: one year.
const MAX_FLOOR_LEAD: Duration = Duration::from_secs(365 * 24 * 3600);

/// Splits a query into the scope of a range cut, if it names a range, and the other parameters.
pub(super) fn split_scope(query: &str, caller: &Caller) -> Result<(Option<CutScope>, String), Problem> {
    let (range, others): (Vec<&str>, Vec<&str>) =
        query.split('&').partition(|pair| matches!(pair.split('=').next(), Some("prefix" | "start" | "end")));
    let range = (!range.is_empty()).then(|| ScanQuery::parse(Some(&range.join("&")))).transpose()?;
    let user = || caller.fingerprint().unwrap_or_default();
    Ok((range.map(|range| CutScope { account: caller.account_id(), user: user(), scan: range.rest }), others.join("&")))
}

pub(super) fn create(scope: Option<CutScope>, query: Option<&str>, deadline: Instant) -> Result<CutRequest, Problem> {
    let [ttl, hold, mark] = parameters(query, ["ttl", "hold", "mark"])?;
    let kind = if flag("mark", mark)? { CutKind::Marked } else { CutKind::Plain };
    if scope.is_some() && kind != CutKind::Plain {
        return Err(malformed("a cut of a range takes no `mark`"));
    }
    let ttl = time_to_live(scope.as_ref(), ttl)?;
    let hold = duration_up_to("hold", hold, if scope.is_some() { MAX_RANGE_HOLD } else { MAX_HOLD })?;
    Ok(CutRequest { scope, kind, hold: hold.unwrap_or(DEFAULT_HOLD), is_default_hold: hold.is_none(), ttl, deadline })
}

pub(super) fn mark(query: Option<&str>, deadline: Instant) -> Result<CutRequest, Problem> {
    let [hold] = parameters(query, ["hold"])?;
    let is_default_hold = hold.is_none();
    let hold = duration_up_to("hold", hold, MAX_HOLD)?.unwrap_or(DEFAULT_HOLD);
    Ok(CutRequest { scope: None, kind: CutKind::MarkOnly, hold, is_default_hold, ttl: DEFAULT_TTL, deadline })
}

pub(super) fn page(
    cut: &str,
    scope: Option<CutScope>,
    query: Option<&str>,
    deadline: Instant,
) -> Result<CutPageRequest, Problem> {
    let (id, [cursor, limit, keys_only]) = (id(cut)?, parameters(query, ["cursor", "limit", "keys_only"])?);
    let token = URL_SAFE_NO_PAD.decode(required("cursor", cursor)?).unwrap_or_default();
    let cursor = CutCursor::from_token(id, &token)
        .ok_or_else(|| malformed("the query parameter `cursor` is corrupt, or does not belong to this cut"))?;
    let limit = limit.map_or(Ok(MAX_PAGE_ROWS), |text| parse_limit(&text))?;
    Ok(CutPageRequest { scope, cursor, limit, keys_only: flag("keys_only", keys_only)?, deadline })
}

pub(super) fn renew(cut: &str, scope: Option<&CutScope>, query: Option<&str>) -> Result<CutAction, Problem> {
    let [ttl] = parameters(query, ["ttl"])?;
    let ttl = time_to_live(scope, ttl)?;
    Ok(CutAction::Renew { id: id(cut)?, ttl_ms: ttl.as_millis() as u32 })
}

fn time_to_live(scope: Option<&CutScope>, value: Option<String>) -> Result<Duration, Problem> {
    let (default, max) = if scope.is_some() { (RANGE_TTL, MAX_RANGE_TTL) } else { (DEFAULT_TTL, MAX_CUT_TTL) };
    Ok(duration_up_to("ttl", value, max)?.unwrap_or(default))
}

pub(super) fn last_backup(query: Option<&str>) -> Result<CutAction, Problem> {
    let [age, keys, bytes] = parameters(query, ["age", "keys", "bytes"])?;
    let age_ms = age_ms(age)?;
    let (keys, bytes) = (number("keys", keys, u64::MAX)?, number("bytes", bytes, u64::MAX)?);
    Ok(CutAction::RecordBackup { age_ms, keys, bytes })
}

pub(super) fn last_restore_point(query: Option<&str>) -> Result<CutAction, Problem> {
    let [age, every] = parameters(query, ["age", "every"])?;
    let every = parse_duration("query parameter", "every", &required("every", every)?)?;
    Ok(CutAction::RecordRestorePoint { age_ms: age_ms(age)?, every_ms: (every.as_millis() as u64).max(1) })
}

fn age_ms(value: Option<String>) -> Result<u64, Problem> {
    let age = required("age", value)?;
    let is_zero = duration::parse(&age) == Err(DurationError::Zero);
    Ok(if is_zero { 0 } else { parse_duration("query parameter", "age", &age)?.as_millis() as u64 })
}

pub(super) fn floor(query: Option<&str>) -> Result<CutAction, Problem> {
    let [above, force] = parameters(query, ["above", "force"])?;
    let above = number("above", above, MAX_FLOOR.0)?;
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    if !flag("force", force)? && Duration::from_micros(above) > now + MAX_FLOOR_LEAD {
        return Err(malformed(format!(
            "the floor {above} is more than a year ahead of this server's clock, which is at version {}; a floor \
             cannot be lowered again, so confirm it with force=true",
            now.as_micros()
        )));
    }
    Ok(CutAction::RaiseFloor { above: Version(above) })
}

pub(super) fn continuity(query: Option<&str>) -> Result<CutAction, Problem> {
    let [since] = parameters(query, ["since"])?;
    Ok(CutAction::CheckContinuity { since: Version(number("since", since, u64::MAX)?) })
}

pub(super) fn id(text: &str) -> Result<CutId, Problem> {
    CutId::parse(text).ok_or_else(|| {
        malformed(format!("`{}` is not the ID of a cut, which has 18 lowercase hexadecimal digits", truncate(text)))
    })
}

/// Encodes a cursor for the query parameter `cursor`.
pub(crate) fn cursor_text(cursor: &CutCursor) -> String {
    URL_SAFE_NO_PAD.encode(cursor.token())
}

fn required(name: &str, value: Option<String>) -> Result<String, Problem> {
    value.ok_or_else(|| malformed(format!("the query parameter `{name}` is required")))
}

fn number(name: &str, value: Option<String>, max: u64) -> Result<u64, Problem> {
    let text = required(name, value)?;
    text.parse().ok().filter(|number| *number <= max).ok_or_else(|| {
        malformed(format!("the query parameter `{name}` = `{}` is not a number from 0 to {max}", truncate(&text)))
    })
}

fn duration_up_to(name: &str, value: Option<String>, max: Duration) -> Result<Option<Duration>, Problem> {
    let duration = value.map(|text| parse_duration("query parameter", name, &text)).transpose()?;
    if duration > Some(max) {
        return Err(malformed(format!("the query parameter `{name}` is over the limit of {}s", max.as_secs())));
    }
    Ok(duration)
}
