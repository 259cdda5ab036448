//! Metrics for TLS, authentication and the audit log.

use super::SecurityContext;
use crate::metrics::{SampledMetric, SamplingCollector};
use scatter_auth::RejectionKind;
use scatter_tls::Port;
use std::time::{SystemTime, UNIX_EPOCH};

impl SecurityContext {
    /// Registers the security metrics.
    pub fn register(&self, registry: &prometheus::Registry) -> prometheus::Result<()> {
        let guard = self.clone();
        SamplingCollector::register(registry, readings(), move || guard.clone())
    }
}

fn readings() -> Vec<SampledMetric<SecurityContext>> {
    let validities = |guard: &SecurityContext| guard.tls().certificates().into_iter().map(|(_, validity)| validity);
    vec![
        SampledMetric::gauge(
            "scatter_unprotected",
            "1 if a port listens on a non-loopback address and does not enforce TLS or authentication.",
            |guard: &SecurityContext| guard.unprotected().is_some().into(),
        ),
        SampledMetric::gauges(
            "scatter_plain_connections",
            "Open inbound connections without TLS, by port.",
            "port",
            |guard: &SecurityContext| {
                let count = |(name, port): (&str, Port)| (name.to_owned(), guard.tls().plain_connections(port) as f64);
                [("peer", Port::Peer), ("http", Port::Http)].map(count).into()
            },
        ),
        SampledMetric::gauge(
            "scatter_certificate_life_left_ratio",
            "Lowest remaining fraction of lifetime among the program's certificates; 1 if it has none.",
            move |guard: &SecurityContext| {
                validities(guard).map(|validity| validity.left(SystemTime::now())).fold(1.0, f64::min)
            },
        ),
        SampledMetric::gauge(
            "scatter_certificate_end_timestamp_seconds",
            "Earliest expiry among the program's certificates, as Unix time; 0 if it has none.",
            move |guard: &SecurityContext| {
                let end = validities(guard).map(|validity| validity.until).min().unwrap_or(UNIX_EPOCH);
                end.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
            },
        ),
        SampledMetric::gauge(
            "scatter_security_files_not_taken",
            "Errors in the latest reload of the certificates, the auth file and JWT issuer keys.",
            |guard: &SecurityContext| guard.reload_errors().len() as f64,
        ),
        SampledMetric::gauge(
            "scatter_auth_file_hash",
            "The first 12 hexadecimal digits of the active auth file's SHA-256, as a number; 0 without a file.",
            |guard: &SecurityContext| {
                guard.auth().file().and_then(|(hash, _)| u64::from_str_radix(&hash[..12], 16).ok()).unwrap_or(0) as f64
            },
        ),
        SampledMetric::gauge(
            "scatter_auth_file_timestamp_seconds",
            "Unix time at which the active auth file was loaded; 0 without a file.",
            |guard: &SecurityContext| guard.auth().file().map_or(0, |(_, since)| since) as f64,
        ),
        SampledMetric::gauge(
            "scatter_auth_tokens_end_timestamp_seconds",
            "Earliest Unix time at which all tokens of some user have expired; 0 without tokens.",
            |guard: &SecurityContext| guard.auth().earliest_token_expiry().unwrap_or(0) as f64,
        ),
        SampledMetric::counters(
            "scatter_auth_refusals_total",
            "Rejected requests and connections, by kind. Includes those that `observe` mode let through.",
            "kind",
            |guard: &SecurityContext| {
                RejectionKind::ALL.map(|kind| (kind.name().to_owned(), guard.auth().rejections(kind) as f64)).into()
            },
        ),
        SampledMetric::counters(
            "scatter_user_requests_total",
            "HTTP requests and transaction steps by user, while authentication is on. The first 256 users are named.",
            "user",
            |guard: &SecurityContext| {
                guard.auth().requests_by_user().into_iter().map(|(user, count)| (user, count as f64)).collect()
            },
        ),
        SampledMetric::counters(
            "scatter_team_requests_total",
            "Like `scatter_user_requests_total`, by the first prefix that the user owns, or else its `[who]` entry.",
            "team",
            |guard: &SecurityContext| {
                guard.auth().requests_by_team().into_iter().map(|(team, count)| (team, count as f64)).collect()
            },
        ),
        SampledMetric::counter_pairs(
            "scatter_team_refusals_total",
            "Refused HTTP requests, by team and reason. For a storage quota, the team is the full prefix.",
            ["team", "reason"],
            |guard: &SecurityContext| {
                let refusals = guard.auth().refusals_by_team().into_iter();
                refusals.map(|(team, reason, count)| ([team, reason.to_owned()], count as f64)).collect()
            },
        ),
        SampledMetric::counter(
            "scatter_audit_lost_total",
            "Audit lines that could not be written.",
            |guard: &SecurityContext| guard.audit_losses().dropped as f64,
        ),
    ]
}
