//! Metrics for TLS, authentication and the audit log.

use super::Guard;
use crate::metrics::{Reading, Sampled};
use scatter_auth::RefusalKind;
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
    let lives = |guard: &Guard| guard.tls().certificates().into_iter().map(|(_, life)| life);
    vec![
        Reading::gauge(
            "scatter_unprotected",
            "1 while a port listens beyond this machine without required TLS, or without callers being judged.",
            |guard: &Guard| guard.unprotected().is_some().into(),
        ),
        Reading::gauges(
            "scatter_plain_connections",
            "Open connections without TLS that others have made, by port.",
            "port",
            |guard: &Guard| {
                let count = |(name, port): (&str, Port)| (name.to_owned(), guard.tls().plain_connections(port) as f64);
                [("peer", Port::Peer), ("http", Port::Http)].map(count).into()
            },
        ),
        Reading::gauge(
            "scatter_certificate_life_left_ratio",
            "The share of its life that is left of the program's certificate, of two the less; 1 without any.",
            move |guard: &Guard| lives(guard).map(|life| life.left(SystemTime::now())).fold(1.0, f64::min),
        ),
        Reading::gauge(
            "scatter_certificate_end_timestamp_seconds",
            "The end of the program's certificate, of two the earlier, in seconds since 1970; 0 without any.",
            move |guard: &Guard| {
                let end = lives(guard).map(|life| life.until).min().unwrap_or(UNIX_EPOCH);
                end.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
            },
        ),
        Reading::gauge(
            "scatter_security_files_not_taken",
            "Faults for which certificates, the auth file or an issuer's keys were not taken the last time.",
            |guard: &Guard| guard.not_taken().len() as f64,
        ),
        Reading::gauge(
            "scatter_auth_file_hash",
            "The first 12 hexadecimal digits of the SHA-256 of the auth file in force, as a number; 0 without one.",
            |guard: &Guard| {
                guard.auth().file().and_then(|(hash, _)| u64::from_str_radix(&hash[..12], 16).ok()).unwrap_or(0) as f64
            },
        ),
        Reading::gauge(
            "scatter_auth_file_timestamp_seconds",
            "Since when that file is in force, in seconds since 1970; 0 without one.",
            |guard: &Guard| guard.auth().file().map_or(0, |(_, since)| since) as f64,
        ),
        Reading::gauge(
            "scatter_auth_tokens_end_timestamp_seconds",
            "The first moment at which a caller of the auth file has no good token left, in seconds since 1970; 0 without tokens.",
            |guard: &Guard| guard.auth().tokens_end().unwrap_or(0) as f64,
        ),
        Reading::counters(
            "scatter_auth_refusals_total",
            "Requests and connections that were refused, or with `observe` would be, by kind.",
            "kind",
            |guard: &Guard| {
                RefusalKind::ALL.map(|kind| (kind.name().to_owned(), guard.auth().refusals(kind) as f64)).into()
            },
        ),
        Reading::counter("scatter_audit_lost_total", "Audit lines that could not be written.", |guard: &Guard| {
            (guard.auth().audit().lost() + crate::log::dropped_audit_lines()) as f64
        }),
    ]
}
