//! The facts that only one server knows, and that the admin server collects from all of them.

use super::SecurityContext;
use scatter_auth::AuditLosses;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A server's auth file, its counts of HTTP requests and its lost audit records.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerReport {
    /// The server, as messages name it.
    pub server: String,
    /// The server's Unix time, in milliseconds.
    pub at_ms: u64,
    /// The SHA-256 hash of the active auth file, if there is one.
    pub auth_file: Option<String>,
    /// The time since the server loaded that file, in milliseconds.
    pub auth_file_age_ms: u64,
    /// The audit records that the server has lost.
    pub audit: AuditLosses,
    /// The counts since the server started, by team.
    pub teams: BTreeMap<String, TeamCounts>,
    /// The totals of the data API. `None` for the admin server, and for release 0.5.0.
    pub totals: Option<RequestTotals>,
}

/// The requests of the data API since the server started.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestTotals {
    /// The answered requests.
    pub requests: u64,
    /// The requests that got a server error.
    pub errors: u64,
    /// The reads and writes in each of the [buckets](crate::metrics::Durations::buckets) of their latency.
    pub latencies: Vec<u64>,
}

/// The HTTP requests of one team.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TeamCounts {
    /// The requests and transaction steps.
    pub requests: u64,
    /// The refused requests, by reason.
    pub refusals: BTreeMap<String, u64>,
}

impl SecurityContext {
    /// Returns the report of this server under the name `server`.
    #[must_use]
    pub fn report(&self, server: String) -> ServerReport {
        let mut teams = BTreeMap::<String, TeamCounts>::new();
        for (team, requests) in self.auth().requests_by_team().into_iter().filter(|(_, count)| *count > 0) {
            teams.entry(team).or_default().requests = requests;
        }
        for (team, reason, count) in self.auth().refusals_by_team().into_iter().filter(|(.., count)| *count > 0) {
            teams.entry(team).or_default().refusals.insert(reason.to_owned(), count);
        }
        let at_ms = std::time::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64);
        let (auth_file, since) = self.auth().file().unzip();
        let auth_file_age_ms = since.map_or(0, |seconds| at_ms.saturating_sub(seconds.saturating_mul(1000)));
        ServerReport { server, at_ms, auth_file, auth_file_age_ms, audit: self.audit_losses(), teams, totals: None }
    }

    /// Returns the losses of the audit log. Without a file, they include the records that the program's log dropped.
    pub(super) fn audit_losses(&self) -> AuditLosses {
        let mut losses = self.auth().audit().losses();
        let in_log = if self.auth().audit().has_file() { 0 } else { crate::log::dropped_audit_lines() };
        if losses.dropped == 0 && in_log > 0 {
            "the program's log cannot be written fast enough".clone_into(&mut losses.cause);
        }
        losses.dropped += in_log;
        losses
    }
}

impl ServerReport {
    /// Returns the report as one line of JSON. Omits teams until the line has at most `max_bytes`.
    #[must_use]
    pub fn into_line(mut self, max_bytes: usize) -> String {
        loop {
            let line = serde_json::to_string(&self).unwrap_or_default();
            if line.len() <= max_bytes || self.teams.is_empty() {
                return line;
            }
            let kept = self.teams.len() / 2;
            self.teams = self.teams.into_iter().take(kept).collect();
        }
    }
}

/// Returns the name of this host, or an empty text if it has none.
#[must_use]
pub fn host_name() -> String {
    let mut name = [0_u8; 256];
    // SAFETY: the call writes at most the given length, which leaves the last byte zero.
    unsafe { libc::gethostname(name.as_mut_ptr().cast(), name.len() - 1) };
    String::from_utf8_lossy(name.split(|byte| *byte == 0).next().unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_report_loses_teams_but_not_its_auth_file() {
        let teams = (0..100).map(|number| (format!("team\n{number}"), TeamCounts::default())).collect();
        let line = ServerReport { auth_file: Some("hash".into()), teams, ..ServerReport::default() }.into_line(1000);
        let report: ServerReport = serde_json::from_str(&line).unwrap();
        assert!(line.len() <= 1000 && !line.contains('\n') && !report.teams.is_empty(), "{line}");
        assert_eq!(report.auth_file.as_deref(), Some("hash"));
    }
}
