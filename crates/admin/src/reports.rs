//! Collects the reports of all servers: the nodes' own, and those that gateways have left with them.

use crate::node_status::POLL_CONCURRENCY;
use crate::state::Admin;
use futures::StreamExt as _;
use scatter_service::security::ServerReport;
use std::cmp::Reverse;
use std::sync::Arc;
use tokio::time::Instant;

/// The reports and the time of their collection.
pub(crate) type Collected = (Instant, Arc<[ServerReport]>);

impl Admin {
    /// Returns one report for each server, sorted by name. Without an auth file, the admin server asks nobody.
    pub(crate) async fn reports(&self) -> Arc<[ServerReport]> {
        if self.guard.auth().file().is_none() {
            return Arc::default();
        }
        self.all_reports().await
    }

    /// Like [`Self::reports`], also without an auth file.
    pub(crate) async fn all_reports(&self) -> Arc<[ServerReport]> {
        let mut last = self.reports.lock().await;
        if let Some((_, reports)) = last.as_ref().filter(|(at, _)| at.elapsed() < self.cache_ttl) {
            return reports.clone();
        }
        let nodes = Vec::from_iter(self.last_view().await.reachable());
        let fetch = |node| async move { self.client.reports(node, self.poll_timeout).await.unwrap_or_default() };
        let replies: Vec<String> = futures::stream::iter(nodes).map(fetch).buffered(POLL_CONCURRENCY).collect().await;
        let mut reports = newest(&replies);
        reports.push(self.guard.report("the admin server".to_owned()));
        last.insert((Instant::now(), reports.into())).1.clone()
    }
}

/// A gateway that has turned to another node has a report at both for a while.
fn newest(replies: &[String]) -> Vec<ServerReport> {
    let lines = replies.iter().flat_map(|reply| reply.lines());
    let mut reports: Vec<ServerReport> = lines.filter_map(|line| serde_json::from_str(line).ok()).collect();
    reports.sort_by_cached_key(|report| (report.server.clone(), Reverse(report.at_ms)));
    reports.dedup_by(|next, kept| next.server == kept.server);
    reports
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_server_counts_once_with_its_newest_report() {
        let replies = ["{\"server\":\"a\",\"at_ms\":1}\ndamaged\n{\"server\":\"b\"}", "{\"server\":\"a\",\"at_ms\":2}"];
        let found = newest(&replies.map(str::to_owned)).into_iter().map(|report| (report.server, report.at_ms));
        assert_eq!(Vec::from_iter(found), [("a".to_owned(), 2), ("b".to_owned(), 0)]);
    }
}
