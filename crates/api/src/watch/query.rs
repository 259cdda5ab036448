//! Parses and validates the parameters of a watch.

use crate::request::{self, flag, malformed, truncate};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::HeaderMap;
use scatter_protocol::ring::{Key, Position};
use scatter_protocol::scan::Scan;
use scatter_protocol::types::ClusterId;
use scatter_protocol::watch::{Cursor, MAX_CURSOR_BYTES, Start, WatchSpec};
use scatter_service::Problem;
use scatter_service::http::events::LAST_EVENT_ID;

/// The parameters of a watch request.
pub(super) struct WatchQuery {
    pub(super) spec: WatchSpec,
    /// True if the range is a `span`, whose event IDs are never abbreviated.
    pub(super) is_span: bool,
    from: Start,
    /// The ID of the last event that the client has received. It takes precedence over `from`.
    id: Option<Bytes>,
}

impl WatchQuery {
    pub(super) fn parse(query: Option<&str>, headers: &HeaderMap) -> Result<Self, Problem> {
        // HTTP libraries encode a space in a query as `+`.
        let query = query.map(|query| query.replace('+', "%20"));
        let names = ["key", "prefix", "start", "end", "segment", "span", "keys_only", "whole", "from", "cursor"];
        let [key, prefix, start, end, segment, span, keys_only, whole, from, cursor] =
            request::raw_parameters(query.as_deref(), names)?;
        let [prefix, start, end, cursor] = [prefix, start, end, cursor].map(|it| it.filter(|it| !it.is_empty()));
        let [segment, span, keys_only, whole, from] = [segment, span, keys_only, whole, from].map(request::text);
        let scan = match (key, prefix, start.is_some() || end.is_some(), segment, &span) {
            (Some(key), None, false, None, None) => Scan::key(&Key::new(key).map_err(invalid)?),
            (None, prefix, false, None, None) => Scan::prefix(prefix.unwrap_or_default()).map_err(invalid)?,
            (None, None, true, None, None) => Scan::between(start.as_deref(), end.as_deref()).map_err(invalid)?,
            (None, None, false, Some(segment), None) => parse_segment(&segment)?,
            (None, None, false, None, Some(span)) => parse_span(span)?,
            _ => {
                return Err(malformed(
                    "a watch takes only one of: `key`, `prefix`, `start` and `end`, `segment`, `span`",
                ));
            }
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
        let spec = WatchSpec::new(scan, flag("keys_only", keys_only)?).map_err(invalid)?;
        Ok(Self { spec: spec.with_whole(flag("whole", whole)?), is_span: span.is_some(), from, id: id.or(cursor) })
    }

    /// Returns the start of the watch. Fails for an event ID that is corrupt, or of another range or cluster.
    pub(super) fn start(self, cluster: ClusterId) -> Result<Start, Problem> {
        let Some(id) = self.id else { return Ok(self.from) };
        let bytes = URL_SAFE_NO_PAD.decode(id).ok().filter(|bytes| self.is_span || bytes.len() <= MAX_CURSOR_BYTES);
        Cursor::decode(&bytes.unwrap_or_default(), cluster, &self.spec).map(Start::After).map_err(invalid)
    }
}

fn parse_segment(text: &str) -> Result<Scan, Problem> {
    let numbers = text.split_once('/').and_then(|(index, count)| index.parse().ok().zip(count.parse().ok()));
    let (index, count) = numbers.ok_or_else(|| {
        malformed(format!("the query parameter `segment` = `{}` is not INDEX/COUNT, such as 0/16", truncate(text)))
    })?;
    Scan::segment(index, count).map_err(invalid)
}

fn parse_span(text: &str) -> Result<Scan, Problem> {
    let bounds = text.split_once('-').and_then(|(from, to)| Position::from_hex(from).zip(Position::from_hex(to)));
    let (from, to) = bounds.ok_or_else(|| {
        malformed(format!("the query parameter `span` = `{}` is not two ring positions, as in 40-8a", truncate(text)))
    })?;
    Ok(Scan::all().clipped((from, Some(to).filter(|to| *to != Position::first()))))
}

fn invalid(error: impl ToString) -> Problem {
    malformed(error.to_string())
}
