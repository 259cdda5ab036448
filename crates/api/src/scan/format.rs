//! Content negotiation for scans.

use http::header::{self, HeaderMap};

/// The response format of a scan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Format {
    /// One page as a JSON document.
    Json,
    /// One page as Protocol Buffers.
    Protobuf,
    /// A stream of rows as JSON lines.
    Lines,
}

impl Format {
    pub(crate) const fn media_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Protobuf => "application/x-protobuf",
            Self::Lines => "application/x-ndjson",
        }
    }

    /// Returns the format with the highest `q` value in `Accept`. If JSON and another format have the same `q` value,
    /// the other format wins. Returns JSON if no supported format is listed.
    pub(crate) fn accepted(headers: &HeaderMap) -> Self {
        let values = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
        let named = values.flat_map(|value| value.split(',')).filter_map(|range| {
            let mut parts = range.split(';').map(str::trim);
            let name = parts.next()?;
            let mut formats = [Self::Json, Self::Protobuf, Self::Lines].into_iter();
            let format = formats.find(|format| name.eq_ignore_ascii_case(format.media_type()))?;
            let weight = parts.find_map(|part| part.strip_prefix("q=")?.parse::<f32>().ok()).unwrap_or(1.0);
            (weight > 0.0).then_some(((weight * 1_000.0) as u16, format))
        });
        named.max_by_key(|(weight, format)| (*weight, *format as u8)).map_or(Self::Json, |(_, format)| format)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn picks_highest_quality_and_defaults_to_json() {
        for (accept, format) in [
            ("*/*", Format::Json),
            ("text/plain, application/x-ndjson;q=0.9", Format::Lines),
            ("application/x-ndjson; q=0.0", Format::Json),
            ("Application/X-Protobuf, application/json", Format::Protobuf),
            ("application/json, application/x-protobuf;q=0.5", Format::Json),
            ("application/x-ndjson;q=0.1, application/x-protobuf;q=NaN", Format::Lines),
        ] {
            let headers = HeaderMap::from_iter([(header::ACCEPT, accept.parse().expect("a value"))]);
            assert_eq!(Format::accepted(&headers), format, "{accept}");
        }
    }
}
