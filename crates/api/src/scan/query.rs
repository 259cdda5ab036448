//! Parses and validates the query string of a scan.

use crate::backend::Consistency;
use crate::request::{self, flag, malformed, parse_limit};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use scatter_protocol::scan::{Scan, ScanError};
use scatter_protocol::txn::Span;
use scatter_service::Problem;
use std::time::Duration;

/// The page size if the query has no `limit`.
pub(super) const DEFAULT_LIMIT: u32 = 1_000;

/// The parameters of a scan request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ScanQuery {
    /// The full scan, ignoring the cursor.
    whole: Scan,
    /// The remainder of the scan, starting at the cursor.
    pub(crate) rest: Scan,
    pub(super) limit: Option<u32>,
    pub(crate) keys_only: bool,
    /// True if a complete JSON lines response must end with `{"end":true}`.
    pub(super) end_marker: bool,
    pub(super) consistency: Consistency,
    /// True if the response has all keys at one moment. `wait` implies this.
    pub(crate) is_snapshot: bool,
    pub(crate) wait: Option<Duration>,
    /// With `delimiter`: the length of the prefix, after which a slash ends a folder.
    pub(super) folder_depth: Option<usize>,
    /// True if each page must have the token for an `unchanged` condition.
    pub(super) wants_seen: bool,
}

impl ScanQuery {
    pub(crate) fn parse(query: Option<&str>) -> Result<Self, Problem> {
        // HTTP libraries encode a space in a query as `+`.
        let query = query.map(|query| query.replace('+', "%20"));
        let names = [
            "prefix",
            "start",
            "end",
            "cursor",
            "limit",
            "keys_only",
            "reverse",
            "end_marker",
            "consistency",
            "max_staleness",
            "snapshot",
            "wait",
            "delimiter",
            "seen",
        ];
        let [prefix, start, end, cursor, texts @ ..] = request::raw_parameters(query.as_deref(), names)?;
        let [prefix, start, end, cursor] = [prefix, start, end, cursor].map(|it| it.filter(|it| !it.is_empty()));
        let [limit, keys_only, reverse, end_marker, consistency, max_staleness, snapshot, wait, delimiter, seen] =
            texts.map(request::text);
        let (reverse, consistency) =
            (flag("reverse", reverse)?, request::parse_consistency(consistency, max_staleness)?);
        let is_snapshot = flag("snapshot", snapshot)? || wait.is_some();
        if is_snapshot && (limit.is_some() || cursor.is_some() || reverse || consistency != Consistency::Linearizable) {
            return Err(malformed(
                "`snapshot` and `wait` take no `limit`, `cursor`, `reverse` or weaker `consistency`",
            ));
        }
        let folder_depth = match delimiter.as_deref() {
            None | Some("") => None,
            Some("/") if is_snapshot || end.is_some() => {
                return Err(malformed("`delimiter` takes no `end`, `snapshot` or `wait`"));
            }
            Some("/") => Some(prefix.as_ref().map_or(0, |prefix| prefix.len())),
            Some(_) => return Err(malformed("the only `delimiter` is a slash")),
        };
        let whole = match start {
            Some(start) if folder_depth.is_some() => {
                Scan::listing_from(prefix.unwrap_or_default(), start).map_err(rejected)?
            }
            start => range_of(prefix, start, end)?,
        };
        let whole = if reverse { whole.reversed() } else { whole };
        let rest = match cursor.map(|cursor| URL_SAFE_NO_PAD.decode(cursor)) {
            None => whole.clone(),
            Some(cursor) => whole.resume(&cursor.unwrap_or_default()).map_err(rejected)?,
        };
        let wants_seen = flag("seen", seen)?;
        if wants_seen && (is_snapshot || folder_depth.is_some() || consistency != Consistency::Linearizable) {
            return Err(malformed("`seen` takes no `delimiter`, `snapshot`, `wait` or weaker `consistency`"));
        }
        if wants_seen && Span::of(&rest).is_none() {
            return Err(malformed(
                "`seen` needs a range in one partition: a `prefix` with a slash, or `start` and `end`",
            ));
        }
        Ok(Self {
            whole,
            rest,
            limit: limit.map(|text| parse_limit(&text)).transpose()?,
            keys_only: flag("keys_only", keys_only)?,
            end_marker: flag("end_marker", end_marker)?,
            consistency,
            is_snapshot,
            wait: request::parse_wait(wait)?,
            folder_depth,
            wants_seen,
        })
    }

    /// Parses the query of a prefix delete.
    pub(super) fn parse_delete(query: Option<&str>) -> Result<Self, Problem> {
        let [prefix, _] = request::raw_parameters(query, ["prefix", "cursor"])?;
        if !prefix.is_some_and(|prefix| prefix.contains(&b'/')) {
            return Err(malformed("a prefix delete needs a `prefix` with a slash, such as prefix=cache/"));
        }
        Self::parse(query)
    }

    /// Returns the cursor that resumes this scan at `rest`.
    pub(super) fn cursor(&self, rest: &Scan) -> String {
        URL_SAFE_NO_PAD.encode(self.whole.cursor(rest))
    }
}

/// Returns the scan of a prefix or of a pair of bounds. An empty bound counts as missing.
pub(crate) fn range_of(prefix: Option<Bytes>, start: Option<Bytes>, end: Option<Bytes>) -> Result<Scan, Problem> {
    let [prefix, start, end] = [prefix, start, end].map(|bound| bound.filter(|bytes| !bytes.is_empty()));
    let scan = match (prefix, start.is_some() || end.is_some()) {
        (Some(_), true) => return Err(malformed("a range takes `prefix`, or `start` and `end`, not both")),
        (None, true) => Scan::between(start.as_deref(), end.as_deref()),
        (prefix, false) => Scan::prefix(prefix.unwrap_or_default()),
    };
    scan.map_err(rejected)
}

fn rejected(error: ScanError) -> Problem {
    malformed(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_common_query_encodings() {
        let read = |query| ScanQuery::parse(Some(query)).expect(query);
        assert_eq!(ScanQuery::parse(None).expect("all keys").rest, Scan::all());
        assert_eq!(read("prefix=&cursor=&start=&end=").rest, Scan::all());
        assert_eq!(Ok(read("prefix=a+b%2F%2B%ff").rest), Scan::prefix(&b"a b/+\xff"[..]));
        let parsed = read("start=a/1&reverse&keys_only=True&limit=10000");
        assert_eq!(Ok(parsed.rest), Scan::between(Some(b"a/1"), None).map(Scan::reversed));
        assert_eq!((parsed.keys_only, parsed.limit, read("keys_only=0").keys_only), (true, Some(10_000), false));
    }

    #[test]
    fn query_errors_state_the_allowed_values() {
        let users = ScanQuery::parse(Some("prefix=users/")).expect("a valid query");
        let cursor = users.cursor(&users.rest);
        assert_eq!(ScanQuery::parse(Some(&format!("prefix=users/&cursor={cursor}"))), Ok(users));
        for (query, part) in [
            ("start=a/1&end=b/1", "equal up to the first slash"),
            ("start=a/2&end=a/1", "`start` must come before `end`"),
            ("prefix=a/&start=a/1", "not both"),
            ("limit=0", "from 1 to 10000"),
            ("limit=10001", "from 1 to 10000"),
            ("limit=-1", "from 1 to 10000"),
            ("reverse=perhaps", "`perhaps` is not true or false"),
            ("consistency=bounded", "needs `max_staleness`"),
            ("after=a", "expected one of: prefix, start, end"),
            ("prefix=%f", "not correctly percent-encoded"),
            ("delimiter=:", "is a slash"),
            ("delimiter=/&end=a/1", "`delimiter` takes no"),
            ("delimiter=/&prefix=b/&start=a/1", "must begin with `prefix`"),
            ("seen", "one partition"),
            ("seen&prefix=a", "one partition"),
            ("seen&prefix=a/&delimiter=/", "`seen` takes no"),
            ("seen&prefix=a/&snapshot", "`seen` takes no"),
            ("seen&prefix=a/&consistency=any", "`seen` takes no"),
            ("delimiter=/&snapshot", "`delimiter` takes no"),
            ("cursor=!", "`cursor` is corrupt"),
            (&format!("prefix=other/&cursor={cursor}"), "belongs to another"),
            (&format!("prefix=users/&reverse&cursor={cursor}"), "belongs to another"),
        ] {
            let problem = ScanQuery::parse(Some(query)).expect_err(query);
            assert!(problem.kind.status() == 400 && problem.detail.contains(part), "{query}: {problem:?}");
        }
    }
}
