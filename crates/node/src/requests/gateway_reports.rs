//! Keeps the latest report of each gateway in memory, and passes the reports on to the admin server.

use super::{NodeService, malformed};
use crate::driver::events::Waiter;
use scatter_api::ApiMetrics;
use scatter_wire::{MAX_REPORT_BYTES, Refusal, ReplyBody};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A gateway that has not reported for this long has stopped, or reports to another node.
const MAX_AGE: Duration = Duration::from_secs(15);

/// The limits on the reports that a node keeps.
const MAX_GATEWAYS: usize = 256;
const MAX_TOTAL_BYTES: usize = 2 << 20;
const MAX_NAME_BYTES: usize = 1024;

/// The time and the text of the latest report, by the gateway's name.
#[derive(Default)]
pub(super) struct GatewayReports(BTreeMap<String, (Instant, String)>);

impl GatewayReports {
    /// Returns false if there is no room.
    fn insert(&mut self, gateway: String, report: String, now: Instant) -> bool {
        self.0.retain(|name, (at, _)| *name != gateway && now.duration_since(*at) < MAX_AGE);
        let bytes = self.0.values().map(|(_, report)| report.len()).sum::<usize>() + report.len();
        let has_room = self.0.len() < MAX_GATEWAYS && bytes <= MAX_TOTAL_BYTES;
        self.0.extend(has_room.then_some((gateway, (now, report))));
        has_room
    }

    fn lines(&self, now: Instant) -> String {
        let recent = self.0.values().filter(|(at, _)| now.duration_since(*at) < MAX_AGE);
        recent.flat_map(|(_, report)| [report.as_str(), "\n"]).collect()
    }
}

impl NodeService {
    pub(super) fn keep_report(&self, gateway: String, report: String) -> ReplyBody {
        if gateway.len() > MAX_NAME_BYTES || report.len() > MAX_REPORT_BYTES || report.contains('\n') {
            return malformed("the report is too long, or has several lines");
        }
        if self.gateway_reports.lock().insert(gateway, report, Instant::now()) {
            ReplyBody::Administered { json: "{}".to_owned() }
        } else {
            ReplyBody::refused(Refusal::Overloaded)
        }
    }

    /// Answers with the gateways' reports and the node's own, one in each line.
    pub(super) fn list_reports(&self, waiter: Waiter) {
        let service = self.clone();
        tokio::spawn(async move {
            let mut own = service.serving.guard.report(format!("node {}", service.identity.node));
            own.totals = service.serving.counts.api.get().map(ApiMetrics::totals);
            let gateways = service.gateway_reports.lock().lines(Instant::now());
            waiter.answer(ReplyBody::Administered { json: gateways + &own.into_line(MAX_REPORT_BYTES) });
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_replace_each_other_expire_and_are_bounded() {
        let (mut reports, start) = (GatewayReports::default(), Instant::now());
        for number in 0..=MAX_GATEWAYS {
            assert_eq!(reports.insert(number.to_string(), "old".into(), start), number < MAX_GATEWAYS);
        }
        assert!(reports.insert("0".into(), "new".into(), start + MAX_AGE / 2));
        assert_eq!(reports.lines(start + MAX_AGE), "new\n");
        assert!(!reports.insert("large".into(), "x".repeat(MAX_TOTAL_BYTES), start + MAX_AGE));
        assert!(reports.insert("late".into(), "late".into(), start + MAX_AGE));
    }
}
