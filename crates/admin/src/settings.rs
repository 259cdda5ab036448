//! The admin server's settings and flags. `scatter-admin.sample.toml` documents each setting.

use scatter_auth::AuthSettings;
use scatter_client::{ClientConfig, ClusterId};
use scatter_service::http::HttpSettings;
use scatter_service::{
    Address, Flag, InvalidSetting, LogSettings, ModeSetting, Program, SecuritySettings, TraceSettings,
};
use scatter_tls::TlsSettings;
use serde::Deserialize;
use std::time::Duration;

/// Connecting to a node may take half of `admin.survey_ms`, within these limits.
const MIN_CONNECT_MS: u64 = 500;
const MAX_CONNECT_MS: u64 = 3000;

/// The name, version and command-line flags of `scatter-admin`.
pub const PROGRAM: Program = Program {
    name: "scatter-admin",
    about: "Serves Scatter's admin page and admin API",
    version: env!("CARGO_PKG_VERSION"),
    flags: &[
        Flag { name: "listen", key: "http.listen", help: "Host and port for HTTP" },
        Flag { name: "seeds", key: "cluster.seeds", help: "Peer addresses of some nodes, separated by commas" },
        Flag { name: "cluster", key: "cluster.name", help: "Name of the cluster" },
    ],
};

/// All settings of the admin server.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs, reason = "the sample file explains each key")]
pub struct AdminProgramSettings {
    pub http: HttpSettings,
    pub cluster: ClusterSettings,
    pub admin: AdminSettings,
    pub tls: TlsSettings,
    pub auth: AuthSettings,
    pub log: LogSettings,
    pub trace: TraceSettings,
    /// The security modes that are set, if only to `"off"`.
    #[serde(skip)]
    pub explicit_modes: Vec<ModeSetting>,
}

/// The `[cluster]` section.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs, reason = "the sample file explains each key")]
pub struct ClusterSettings {
    pub name: String,
    pub id: String,
    pub seeds: Vec<Address>,
}

/// The `[admin]` section.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs, reason = "the sample file explains each key")]
pub struct AdminSettings {
    pub survey_ms: u64,
    pub keep_ms: u64,
    pub order_ms: u64,
    pub ui_url: String,
}

/// Returns true for the values of `admin.ui_url`. They are web addresses that need no escaping in HTML.
fn is_link(url: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:/[]%?=#".contains(&byte);
    let has_port =
        url.strip_prefix(':').and_then(|rest| rest.split('/').next()).is_some_and(|it| it.parse::<u16>().is_ok());
    let has_start = ["http://", "https://", "/"].iter().any(|start| url.starts_with(start));
    url.bytes().all(is_plain) && (url.is_empty() || has_port || has_start)
}

impl scatter_service::Settings for AdminProgramSettings {
    const SAMPLE: &'static str = include_str!("../scatter-admin.sample.toml");

    fn log(&self) -> &LogSettings {
        &self.log
    }

    fn trace(&self) -> Option<&TraceSettings> {
        Some(&self.trace)
    }

    fn http(&self) -> Option<&HttpSettings> {
        Some(&self.http)
    }

    fn set_explicit_modes(&mut self, modes: Vec<ModeSetting>) {
        self.explicit_modes = modes;
    }

    fn drain(&self) -> Duration {
        self.http.shutdown_timeout()
    }

    fn check(&self) -> Result<(), InvalidSetting> {
        self.http.check()?;
        self.guarded().check()?;
        scatter_service::parse_cluster_id::<ClusterId>(&self.cluster.id)?;
        if self.cluster.seeds.is_empty() {
            let problem = "at least one seed is needed to find the cluster".into();
            return Err(InvalidSetting { key: "cluster.seeds", problem });
        }
        if !is_link(&self.admin.ui_url) {
            let problem = "expected an address such as https://kv.example.com/ui/, /ui/ or :8080/ui/".into();
            return Err(InvalidSetting { key: "admin.ui_url", problem });
        }
        let within = InvalidSetting::check_range;
        within("admin.survey_ms", self.admin.survey_ms, 10..=60_000)?;
        within("admin.keep_ms", self.admin.keep_ms, 0..=60_000)?;
        within("admin.order_ms", self.admin.order_ms, 100..=3_600_000)
    }
}

impl AdminProgramSettings {
    /// Returns the TLS and authentication settings.
    #[must_use]
    pub fn guarded(&self) -> SecuritySettings<'_> {
        SecuritySettings {
            tls: &self.tls,
            auth: &self.auth,
            explicit_modes: &self.explicit_modes,
            cluster: &self.cluster.name,
            http: &self.http.listen,
            adapter: None,
            peer: None,
        }
    }

    /// Returns the configuration of the cluster client.
    #[must_use]
    pub fn client_config(&self) -> ClientConfig {
        ClientConfig {
            cluster_name: self.cluster.name.clone(),
            seeds: self.cluster.seeds.iter().map(ToString::to_string).collect(),
            agent: concat!("scatter-admin/", env!("CARGO_PKG_VERSION")).into(),
            connect_timeout: Duration::from_millis((self.admin.survey_ms / 2).clamp(MIN_CONNECT_MS, MAX_CONNECT_MS)),
            ..ClientConfig::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_service::configuration::{Invocation, check_sample, load};
    use std::ffi::OsString;

    fn load_with(arguments: &[&str]) -> Result<Invocation<AdminProgramSettings>, String> {
        let arguments = std::iter::once("scatter-admin").chain(arguments.iter().copied()).map(OsString::from);
        load(&PROGRAM, arguments, []).map_err(|error| error.to_string())
    }

    #[test]
    fn the_sample_is_complete() {
        check_sample::<AdminProgramSettings>().expect("a good sample");
        let Ok(Invocation::Run(settings)) = load_with(&[]) else { panic!("the defaults do not load") };
        assert_eq!(settings.http.listen.to_string(), "127.0.0.1:8081");
        assert_eq!(settings.client_config().seeds, ["127.0.0.1:7001"]);
    }

    #[test]
    fn bad_settings_name_their_key() {
        for (argument, key) in [
            ("cluster.seeds=", "cluster.seeds"),
            ("cluster.id=c1", "cluster.id"),
            ("admin.survey_ms=9", "admin.survey_ms"),
            ("admin.keep_ms=60001", "admin.keep_ms"),
            ("admin.order_ms=0", "admin.order_ms"),
            ("admin.ui_url=javascript:1", "admin.ui_url"),
            ("admin.ui_url=:port/ui/", "admin.ui_url"),
            ("admin.ui_url=/ui/><b", "admin.ui_url"),
            ("admin.order=0", "admin.order"),
        ] {
            let error = load_with(&["--set", argument]).expect_err(argument);
            assert!(error.contains(key), "{argument}: {error}");
        }
    }
}
