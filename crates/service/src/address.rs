//! Network addresses of the form `host:port`, for listening and connecting.

use serde::{Deserialize, Deserializer, Serialize};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;
use tokio::time::Instant;

/// A host (name or IP address) and a port, written `host:port` or `[v6]:port`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct Address {
    host: String,
    port: u16,
}

/// The error for a string that is not a valid [`Address`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("`{0}` is not a host and port such as 127.0.0.1:8080, [::1]:8080 or node-1.example:7000")]
pub struct AddressError(String);

/// The maximum length of a DNS name.
const MAX_HOST_BYTES: usize = 253;

/// How long to retry resolving a listen address. A container's DNS name may appear shortly after the container starts.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);

const RESOLVE_RETRY_DELAY: Duration = Duration::from_millis(500);

impl Address {
    /// Returns the host name, or the IP address without brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the port.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// Returns this address with a different port.
    #[must_use]
    pub fn with_port(&self, port: u16) -> Self {
        Self { host: self.host.clone(), port }
    }

    /// Returns true for a wildcard address (`0.0.0.0` or `::`), which can be bound but not advertised.
    #[must_use]
    pub fn is_wildcard(&self) -> bool {
        self.host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
    }

    /// Returns true for a loopback address or `localhost`.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        let address = self.host().parse::<std::net::IpAddr>();
        address.map_or_else(|_| self.host().eq_ignore_ascii_case("localhost"), |ip| ip.to_canonical().is_loopback())
    }

    /// Returns the address at which a local process reaches this listener. A wildcard address becomes loopback.
    #[must_use]
    pub fn for_local_client(&self) -> Self {
        let host = match self.host.parse() {
            Ok(IpAddr::V4(ip)) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.to_string(),
            Ok(IpAddr::V6(ip)) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.to_string(),
            Ok(_) | Err(_) => self.host.clone(),
        };
        Self { host, port: self.port }
    }

    /// Resolves the host to at least one socket address. Failed DNS lookups are retried for 30 s.
    pub async fn resolve(&self) -> std::io::Result<Vec<SocketAddr>> {
        let deadline = Instant::now() + RESOLVE_TIMEOUT;
        let mut has_warned = false;
        loop {
            let error = match self.look_up().await {
                Ok(found) => return Ok(found),
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(error) => error,
            };
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(
                    name = self.host, %error, patience = ?RESOLVE_TIMEOUT,
                    "cannot resolve the host name yet; retrying"
                );
            }
            tokio::time::sleep(RESOLVE_RETRY_DELAY).await;
        }
    }

    async fn look_up(&self) -> std::io::Result<Vec<SocketAddr>> {
        let found: Vec<_> = tokio::net::lookup_host((self.host.as_str(), self.port)).await?.collect();
        if found.is_empty() {
            return Err(std::io::Error::other(format!("{} has no address", self.host)));
        }
        Ok(found)
    }

    /// Deserializes the empty string as `None`. Use with `#[serde(deserialize_with = "Address::optional")]`.
    pub fn optional<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Self>, D::Error> {
        let text = String::deserialize(deserializer)?;
        if text.is_empty() {
            return Ok(None);
        }
        text.parse().map(Some).map_err(serde::de::Error::custom)
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let invalid = || AddressError(text.to_owned());
        let (host, port) = text.rsplit_once(':').ok_or_else(invalid)?;
        let host = match host.strip_prefix('[') {
            Some(rest) => {
                let inner = rest.strip_suffix(']').ok_or_else(invalid)?;
                inner.parse::<Ipv6Addr>().map_err(|_| invalid())?;
                inner
            }
            None if host.contains(':') => return Err(invalid()),
            None => host,
        };
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_' | b':' | b'%');
        if host.is_empty() || host.len() > MAX_HOST_BYTES || !host.bytes().all(is_allowed) {
            return Err(invalid());
        }
        if !port.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(invalid());
        }
        Ok(Self { host: host.to_owned(), port: port.parse().map_err(|_| invalid())? })
    }
}

impl TryFrom<String> for Address {
    type Error = AddressError;

    fn try_from(text: String) -> Result<Self, AddressError> {
        text.parse()
    }
}

impl From<SocketAddr> for Address {
    fn from(socket: SocketAddr) -> Self {
        Self { host: socket.ip().to_string(), port: socket.port() }
    }
}

impl From<Address> for String {
    fn from(address: Address) -> Self {
        address.to_string()
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_round_trips() {
        for text in ["127.0.0.1:8080", "[::1]:7000", "node-1.scatter.svc:1", "localhost:65535", "0.0.0.0:0"] {
            assert_eq!(text.parse::<Address>().expect("an address").to_string(), text);
        }
    }

    #[test]
    fn detects_wildcard_addresses() {
        for (text, expected) in [("0.0.0.0:1", true), ("[::]:1", true), ("127.0.0.1:1", false), ("node-1:1", false)] {
            assert_eq!(text.parse::<Address>().expect("an address").is_wildcard(), expected, "{text}");
        }
    }

    #[test]
    fn wildcard_maps_to_loopback() {
        for (listen, expected) in [
            ("0.0.0.0:1", "127.0.0.1:1"),
            ("[::]:2", "[::1]:2"),
            ("10.0.0.1:3", "10.0.0.1:3"),
            ("node-1:4", "node-1:4"),
        ] {
            assert_eq!(listen.parse::<Address>().expect("an address").for_local_client().to_string(), expected);
        }
    }

    #[test]
    fn rejects_invalid_addresses() {
        for text in ["", ":", "a", "a:", ":1", "a:b", "a:65536", "::1:80", "[::1]", "[x]:1", "a b:1", "a:+1", "a:-1"] {
            let error = text.parse::<Address>().expect_err(text);
            assert!(error.to_string().contains("host and port"), "{error}");
        }
    }
}
