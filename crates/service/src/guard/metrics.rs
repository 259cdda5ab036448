//! Metrics for TLS, authentication and the audit log.

use super::Guard;
use crate::metrics::{Reading, Sampled};
use scatter_auth::RejectionKind;
use scatter_tls::Port;
use std::time::{SystemTime, UNIX_EPOCH};

impl Guard {
    /// Registers the security metrics.
    pub fn register(&self, registry: &prometheus::Registry) -> prometheus::Result<()> {
        let guard = self.clone();
        Sampled::register(registry, readings(), move || guard.clone())
    }
}

fn readings() -> Vec<Reading<Guard>> {
    let validities = |guard: &Guard| guard.tls().certificates().into_iter().map(|(_, validity)| validity);
    vec![
        Reading::gauge(
            "scatter_unprotected",
            "1 if a port listens on a non-loopback address and does not enforce TLS or authentication.",
            |guard: &Guard| guard.unprotected().is_some().into(),
        ),
        Reading::gauges(
            "scatter_plain_connections",
            "Open inbound connections without TLS, by port.",
            "port",
            |guard: &Guard| {
                let count = |(name, port): (&str, Port)| (name.to_owned(), guard.tls().plain_connections(port) as f64);
                [("peer", Port::Peer), ("http", Port::Http)].map(count).into()
            },
        ),
        Reading::gauge(
            "scatter_certificate_life_left_ratio",
            "Lowest remaining fraction of lifetime among the program's certificates; 1 if it has none.",
            move |guard: &Guard| validities(guard).map(|validity| validity.left(SystemTime::now())).fold(1.0, f64::min),
        ),
        Reading::gauge(
            "scatter_certificate_end_timestamp_seconds",
            "Earliest expiry among the program's certificates, as Unix time; 0 if it has none.",
            move |guard: &Guard| {
                let end = validities(guard).map(|validity| validity.until).min().unwrap_or(UNIX_EPOCH);
                end.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
            },
        ),
        Reading::gauge(
            "scatter_security_files_not_taken",
            "Errors in the latest reload of the certificates, the auth file and JWT issuer keys.",
            |guard: &Guard| guard.reload_errors().len() as f64,
        ),
        Reading::gauge(
            "scatter_auth_file_hash",
            "The first 12 hexadecimal digits of the active auth file's SHA-256, as a number; 0 without a file.",
            |guard: &Guard| {
                guard.auth().file().and_then(|(hash, _)| u64::from_str_radix(&hash[..12], 16).ok()).unwrap_or(0) as f64
            },
        ),
        Reading::gauge(
            "scatter_auth_file_timestamp_seconds",
            "Unix time at which the active auth file was loaded; 0 without a file.",
            |guard: &Guard| guard.auth().file().map_or(0, |(_, since)| since) as f64,
        ),
        Reading::gauge(
            "scatter_auth_tokens_end_timestamp_seconds",
            "Earliest Unix time at which all tokens of some user have expired; 0 without tokens.",
            |guard: &Guard| guard.auth().earliest_token_expiry().unwrap_or(0) as f64,
        ),
        Reading::counters(
            "scatter_auth_refusals_total",
            "Rejected requests and connections, by kind. Includes those that `observe` mode let through.",
            "kind",
            |guard: &Guard| {
                RejectionKind::ALL.map(|kind| (kind.name().to_owned(), guard.auth().rejections(kind) as f64)).into()
            },
        ),
        Reading::counter("scatter_audit_lost_total", "Audit lines that could not be written.", |guard: &Guard| {
            (guard.auth().audit().dropped() + crate::log::dropped_audit_lines()) as f64
        }),
    ]
}
