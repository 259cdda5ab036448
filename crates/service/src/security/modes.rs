//! Tells an explicit `"off"` from a security mode that nobody has set.
//!
//! A mode that is not set acts as `"off"`, but only on loopback and on data that was never secured.

use super::SecuritySettings;
use crate::Address;
use scatter_tls::Mode;
use std::fmt;

/// One of the three settings that turn security on or off.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ModeSetting {
    /// `tls.peers`
    PeerTls,
    /// `tls.http`
    HttpTls,
    /// `auth.mode`
    Auth,
}

impl ModeSetting {
    /// All three settings.
    pub const ALL: [Self; 3] = [Self::PeerTls, Self::HttpTls, Self::Auth];

    /// Returns the setting's key.
    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::PeerTls => "tls.peers",
            Self::HttpTls => "tls.http",
            Self::Auth => "auth.mode",
        }
    }

    const fn strictest(self) -> &'static str {
        match self {
            Self::PeerTls | Self::HttpTls => "require",
            Self::Auth => "on",
        }
    }
}

/// The refusal to start with security modes that are not set. It makes the program exit with code 2.
#[derive(Debug, thiserror::Error)]
pub struct UnsetModes {
    refused: String,
    unset: Vec<ModeSetting>,
}

impl fmt::Display for UnsetModes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |show: fn(ModeSetting) -> String, separator: &str| {
            self.unset.iter().copied().map(show).collect::<Vec<_>>().join(separator)
        };
        write!(
            f,
            "refusing to {} without a value for {}. Either turn security on with {} and their files (see \
             docs/how-to/secure.md), or accept unprotected access with {} (in the environment: {})",
            self.refused,
            list(|mode| format!("`{}`", mode.key()), ", "),
            list(|mode| format!("{} = \"{}\"", mode.key(), mode.strictest()), ", "),
            list(|mode| format!("{} = \"off\"", mode.key()), ", "),
            list(|mode| format!("SCATTER_{}=off", mode.key().to_uppercase().replace('.', "__")), " "),
        )
    }
}

impl SecuritySettings<'_> {
    /// Returns the modes that are not off.
    #[must_use]
    pub fn enabled_modes(self) -> Vec<ModeSetting> {
        let is_enabled = |mode: &ModeSetting| match mode {
            ModeSetting::PeerTls => self.tls.peers != Mode::Off,
            ModeSetting::HttpTls => self.tls.http != Mode::Off,
            ModeSetting::Auth => self.auth.mode != scatter_auth::Mode::Off,
        };
        ModeSetting::ALL.into_iter().filter(is_enabled).collect()
    }

    /// Checks that each of `needed` is set, if only to `"off"`. `action` completes the error's "refusing to".
    pub fn require_modes(self, needed: &[ModeSetting], action: String) -> Result<(), UnsetModes> {
        let unset: Vec<_> = needed.iter().copied().filter(|mode| !self.explicit_modes.contains(mode)).collect();
        if unset.is_empty() { Ok(()) } else { Err(UnsetModes { refused: action, unset }) }
    }

    /// Returns an HTTP address and the peer address, in that order, if other hosts can reach them.
    pub(super) fn public_addresses(self) -> [Option<Address>; 2] {
        let is_public = |address: &&Address| !address.is_loopback();
        let http = Some(self.http).filter(is_public).or(self.adapter);
        [http, self.peer].map(|address| address.filter(is_public).cloned())
    }

    /// Checks that each port beyond loopback has the modes that protect it. The peer port needs no `auth.mode`, because
    /// it always authorizes a TLS connection by its certificate.
    pub(super) fn check_public_ports(self) -> Result<(), UnsetModes> {
        let [http, peer] = self.public_addresses();
        let ports = [(peer, &[ModeSetting::PeerTls][..]), (http, &[ModeSetting::HttpTls, ModeSetting::Auth])];
        let (mut addresses, mut needed) = (Vec::new(), Vec::new());
        for (address, modes) in ports {
            if let Some(address) = address.filter(|_| modes.iter().any(|mode| !self.explicit_modes.contains(mode))) {
                addresses.push(address.to_string());
                needed.extend_from_slice(modes);
            }
        }
        self.require_modes(&needed, format!("listen beyond loopback, on {},", addresses.join(" and ")))
    }
}

#[cfg(test)]
mod tests {
    use super::ModeSetting::{Auth, HttpTls, PeerTls};
    use super::*;

    /// Returns the missing modes of a program with these HTTP, Consul and peer hosts.
    fn missing(hosts: [&str; 3], explicit_modes: &[ModeSetting]) -> Vec<ModeSetting> {
        let [http, adapter, peer] = hosts.map(|host| format!("{host}:1").parse::<Address>().expect("an address"));
        let settings = SecuritySettings {
            tls: &scatter_tls::TlsSettings::default(),
            auth: &scatter_auth::AuthSettings::default(),
            explicit_modes,
            cluster: "scatter",
            http: &http,
            adapter: Some(&adapter),
            peer: Some(&peer),
        };
        settings.check_public_ports().err().map(|error| error.unset).unwrap_or_default()
    }

    #[test]
    fn each_public_port_needs_its_own_modes() {
        let local = "127.0.0.1";
        assert_eq!(missing(["localhost", "[::1]", "127.0.0.2"], &[]), []);
        for public in ["0.0.0.0", "[::]", "192.0.2.1", "node-1"] {
            assert_eq!(missing([public; 3], &[]), ModeSetting::ALL);
            assert_eq!(missing([public; 3], &ModeSetting::ALL), []);
            assert_eq!(missing([public; 3], &[HttpTls, Auth]), [PeerTls]);
            assert_eq!(missing([public, local, local], &[Auth]), [HttpTls]);
            assert_eq!(missing([local, public, local], &[HttpTls]), [Auth]);
            assert_eq!(missing([local, local, public], &[PeerTls]), []);
        }
    }
}
