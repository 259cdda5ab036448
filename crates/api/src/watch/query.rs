//! Parses and validates the parameters of a watch.

use crate::request::{self, flag, malformed, truncate};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::HeaderMap;
use scatter_protocol::ring::Key;
use scatter_protocol::scan::Scan;
use scatter_protocol::types::ClusterId;
use scatter_protocol::watch::{Cursor, Start, WatchSpec};
use scatter_service::Problem;
use scatter_service::http::events::LAST_EVENT_ID;

/// The parameters of a watch request.
pub(super) struct WatchQuery {
    pub(super) spec: WatchSpec,
    from: Start,
    /// The ID of the last event that the client has received. It takes precedence over `from`.
    id: Option<Bytes>,
}

impl WatchQuery {
    pub(super) fn parse(query: Option<&str>, headers: &HeaderMap) -> Result<Self, Problem> {
        // HTTP libraries encode a space in a query as `+`.
        let query = query.map(|query| query.replace('+', "%20"));
        let names = ["key", "prefix", "start", "end", "segment", "keys_only", "from", "cursor"];
        let [key, prefix, start, end, segment, keys_only, from, cursor] =
            request::raw_parameters(query.as_deref(), names)?;
        let [prefix, start, end, cursor] = [prefix, start, end, cursor].map(|it| it.filter(|it| !it.is_empty()));
        let [segment, keys_only, from] =
            [segment, keys_only, from].map(|value| value.map(|value| String::from_utf8_lossy(&value).into_owned()));
        let scan = match (key, prefix, start.is_some() || end.is_some(), segment) {
            (Some(key), None, false, None) => Scan::key(&Key::new(key).map_err(invalid)?),
            (None, prefix, false, None) => Scan::prefix(prefix.unwrap_or_default()).map_err(invalid)?,
            (None, None, true, None) => Scan::between(start.as_deref(), end.as_deref()).map_err(invalid)?,
            (None, None, false, Some(segment)) => parse_segment(&segment)?,
            _ => return Err(malformed("a watch takes only one of: `key`, `prefix`, `start` and `end`, `segment`")),
        };
        let from = match from.as_deref() {
            None | Some("now") => Start::Now,
            Some("state") => Start::State,
            Some(other) => {
                let other = truncate(other);
                return Err(malformed(format!("the query parameter `from` = `{other}` is not now or state")));
            }
        };
        let mut ids = headers.get_all(LAST_EVENT_ID).iter();
        let id = ids.next().filter(|id| !id.is_empty()).map(|id| Bytes::copy_from_slice(id.as_bytes()));
        if ids.next().is_some() {
            return Err(malformed("the header `Last-Event-ID` is given twice"));
        }
        Ok(Self {
            spec: WatchSpec::new(scan, flag("keys_only", keys_only)?).map_err(invalid)?,
            from,
            id: id.or(cursor),
        })
    }

    /// Returns the start of the watch. Fails for an event ID that is corrupt, or of another range or cluster.
    pub(super) fn start(self, cluster: ClusterId) -> Result<Start, Problem> {
        let Some(id) = self.id else { return Ok(self.from) };
        let bytes = URL_SAFE_NO_PAD.decode(id).unwrap_or_default();
        Cursor::decode(&bytes, cluster, &self.spec).map(Start::After).map_err(invalid)
    }
}

fn parse_segment(text: &str) -> Result<Scan, Problem> {
    let numbers = text.split_once('/').and_then(|(index, count)| index.parse().ok().zip(count.parse().ok()));
    let (index, count) = numbers.ok_or_else(|| {
        malformed(format!("the query parameter `segment` = `{}` is not INDEX/COUNT, such as 0/16", truncate(text)))
    })?;
    Scan::segment(index, count).map_err(invalid)
}

fn invalid(error: impl ToString) -> Problem {
    malformed(error.to_string())
}
