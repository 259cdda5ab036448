//! The `[trace]` section.

use http::Uri;
use serde::{Deserialize, Serialize};

/// The port of OTLP over HTTP.
const DEFAULT_PORT: u16 = 4318;

/// The standard OTLP path for traces.
const DEFAULT_PATH: &str = "/v1/traces";

/// The `[trace]` section. The sample file documents each key.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs, reason = "the sample file explains each key")]
pub struct TraceSettings {
    #[serde(deserialize_with = "Endpoint::optional", serialize_with = "Endpoint::or_empty")]
    pub otlp: Option<Endpoint>,
    pub sample: SampleRatio,
}

/// The URL of a collector that accepts OTLP over plain HTTP.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endpoint {
    text: String,
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) path: String,
}

impl Endpoint {
    fn parse(text: &str) -> Option<Self> {
        let uri: Uri = text.parse().ok().filter(|uri: &Uri| uri.scheme_str() == Some("http"))?;
        let authority = uri.authority().filter(|authority| !authority.as_str().contains('@'))?;
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        Some(Self {
            text: text.to_owned(),
            host: authority.host().trim_matches(['[', ']']).to_owned(),
            port: if authority.host().len() == authority.as_str().len() {
                DEFAULT_PORT
            } else {
                authority.port_u16()?
            },
            path: if path == "/" { DEFAULT_PATH } else { path }.to_owned(),
        })
    }

    /// Returns the value for the `Host` header.
    pub(super) fn authority(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }

    /// Deserializes an endpoint. The empty string becomes `None`.
    fn optional<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Self>, D::Error> {
        let text = String::deserialize(from)?;
        let shown = if text.contains('@') { "a URL with credentials".to_owned() } else { format!("`{text}`") };
        let invalid =
            || format!("{shown} is not an address such as http://collector:4318; only plain HTTP is supported");
        if text.is_empty() {
            Ok(None)
        } else {
            Self::parse(&text).map(Some).ok_or_else(invalid).map_err(serde::de::Error::custom)
        }
    }

    fn or_empty<S: serde::Serializer>(endpoint: &Option<Self>, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(endpoint.as_ref().map_or("", |endpoint| &endpoint.text))
    }
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

/// The fraction of requests to sample, from 0 to 1.
#[derive(Clone, Copy, PartialEq, Debug, Deserialize, Serialize)]
#[serde(try_from = "f64", into = "f64")]
pub struct SampleRatio(f64);

/// `Eq` holds because the value is never NaN.
impl Eq for SampleRatio {}

impl TryFrom<f64> for SampleRatio {
    type Error = String;

    fn try_from(share: f64) -> Result<Self, String> {
        if (0.0..=1.0).contains(&share) { Ok(Self(share)) } else { Err(format!("{share} is not between 0 and 1")) }
    }
}

impl From<SampleRatio> for f64 {
    fn from(share: SampleRatio) -> Self {
        share.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<TraceSettings, String> {
        toml::from_str(text).map_err(|error| error.to_string())
    }

    #[test]
    fn parses_endpoint_with_default_port_and_path() {
        for (text, host, port, path) in [
            ("http://collector", "collector", 4318, "/v1/traces"),
            ("http://127.0.0.1:4000/", "127.0.0.1", 4000, "/v1/traces"),
            ("http://[::1]:80/otlp?to=a", "::1", 80, "/otlp?to=a"),
        ] {
            let endpoint = Endpoint::parse(text).expect(text);
            assert_eq!((&*endpoint.host, endpoint.port, &*endpoint.path), (host, port, path));
            assert_eq!(endpoint.to_string(), text);
        }
        for text in
            ["collector:4318", "https://collector", "http://", "http://me@collector", "http://a:99999", "grpc://a"]
        {
            let rejected = read(&format!("otlp = \"{text}\"\nsample = 1")).expect_err(text);
            assert!(rejected.contains("only plain HTTP"), "{rejected}");
        }
        assert_eq!(read("otlp = \"\"\nsample = 0.5").map(|settings| settings.otlp), Ok(None));
    }

    #[test]
    fn sample_ratio_must_be_between_0_and_1() {
        for (text, share) in [("0", 0.0), ("0.25", 0.25), ("1", 1.0)] {
            assert_eq!(
                read(&format!("otlp = \"\"\nsample = {text}")).map(|settings| settings.sample.into()),
                Ok(share)
            );
        }
        for text in ["-0.1", "1.1", "nan", "inf"] {
            assert!(read(&format!("otlp = \"\"\nsample = {text}")).is_err(), "{text}");
        }
    }
}
