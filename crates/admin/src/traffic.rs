//! Turns the request totals in the servers' reports into rates: the last hour for `GET /v1/traffic`, and the latest
//! rates of each team.

use crate::history::now_ms;
use crate::request::parameters;
use crate::response::json_response;
use crate::state::Admin;
use axum::extract::{RawQuery, State};
use axum::response::Response;
use scatter_service::Problem;
use scatter_service::metrics::Durations;
use scatter_service::security::{RequestTotals, ServerReport};
use scatter_status::admin::{Team, Traffic, TrafficSample};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// The time between two samples. A gateway renews its report twice as often.
const INTERVAL: Duration = Duration::from_secs(10);

/// The samples of one hour.
const MAX_SAMPLES: usize = 360;

/// The samples, and the reports from which the latest one was computed.
#[derive(Default)]
pub(crate) struct Rates {
    samples: VecDeque<TrafficSample>,
    earlier: Arc<[ServerReport]>,
    latest: Arc<[ServerReport]>,
}

impl Rates {
    /// Adds a sample, unless no server has reported its totals both this time and the last.
    pub(crate) fn observe(&mut self, reports: Arc<[ServerReport]>, at_ms: u64) {
        self.earlier = std::mem::replace(&mut self.latest, reports);
        let (mut sample, mut latencies) = (None, Vec::<u64>::new());
        for (before, after, seconds) in self.intervals() {
            let Some((before, after)) = before.totals.as_ref().zip(after.totals.as_ref()) else { continue };
            let grown = growth(before, after);
            let sum = sample.get_or_insert(TrafficSample { at_ms, ..TrafficSample::default() });
            sum.requests_per_second += grown.requests as f64 / seconds;
            sum.errors_per_second += grown.errors as f64 / seconds;
            latencies.resize(latencies.len().max(grown.latencies.len()), 0);
            for (sum, count) in latencies.iter_mut().zip(grown.latencies) {
                *sum = sum.saturating_add(count);
            }
        }
        let p99_ms = Durations::quantile(&latencies, 0.99).map(|time| time.as_micros() as f64 / 1000.0);
        self.samples.extend(sample.map(|sample| TrafficSample { p99_ms, ..sample }));
        if self.samples.len() > MAX_SAMPLES {
            self.samples.pop_front();
        }
    }

    /// Sets the rates of `teams`. They stay unknown until a server has reported twice.
    pub(crate) fn add_to(&self, teams: &mut [Team]) {
        let mut teams = BTreeMap::from_iter(teams.iter_mut().map(|team| (team.team.clone(), team)));
        if self.intervals().next().is_some() {
            teams.values_mut().for_each(|team| team.requests_per_second = Some(0.0));
        }
        for (before, after, seconds) in self.intervals() {
            // A count that has fallen belongs to a restarted server.
            let rate = |old: Option<u64>, new: u64| new.checked_sub(old.unwrap_or(0)).unwrap_or(new) as f64 / seconds;
            for (name, counts) in &after.teams {
                let (Some(team), old) = (teams.get_mut(name), before.teams.get(name)) else { continue };
                *team.requests_per_second.get_or_insert(0.0) += rate(old.map(|old| old.requests), counts.requests);
                for (reason, count) in &counts.refusals {
                    let refused = rate(old.and_then(|old| old.refusals.get(reason).copied()), *count);
                    if refused > 0.0 {
                        *team.refusals_per_second.entry(reason.clone()).or_default() += refused;
                    }
                }
            }
        }
    }

    /// Iterates over the last two reports of each server, with the seconds between them on that server's clock.
    fn intervals(&self) -> impl Iterator<Item = (&ServerReport, &ServerReport, f64)> {
        let earlier = BTreeMap::from_iter(self.earlier.iter().map(|report| (&report.server, report)));
        self.latest.iter().filter_map(move |after| {
            let before = *earlier.get(&after.server)?;
            (after.at_ms > before.at_ms).then(|| (before, after, (after.at_ms - before.at_ms) as f64 / 1000.0))
        })
    }
}

/// Returns the requests between two totals. If any count has fallen, the server has restarted and counts from zero.
fn growth(before: &RequestTotals, after: &RequestTotals) -> RequestTotals {
    let difference = || {
        let latencies = after.latencies.iter().zip(&before.latencies).map(|(new, old)| new.checked_sub(*old));
        Some(RequestTotals {
            requests: after.requests.checked_sub(before.requests)?,
            errors: after.errors.checked_sub(before.errors)?,
            latencies: latencies.collect::<Option<_>>()?,
        })
    };
    difference().unwrap_or_else(|| after.clone())
}

/// Takes samples until the task is dropped.
pub(crate) async fn run(admin: Arc<Admin>) {
    loop {
        let reports = admin.all_reports().await;
        admin.rates().observe(reports, now_ms());
        tokio::time::sleep(INTERVAL).await;
    }
}

pub(crate) async fn traffic(State(admin): State<Arc<Admin>>, RawQuery(query): RawQuery) -> Result<Response, Problem> {
    parameters(query.as_deref(), &[])?;
    let oldest_ms = now_ms().saturating_sub(INTERVAL.as_millis() as u64 * MAX_SAMPLES as u64);
    let samples = admin.rates().samples.iter().filter(|sample| sample.at_ms >= oldest_ms).copied().collect();
    Ok(json_response(&Traffic { samples }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_service::security::TeamCounts;

    /// Returns a report in which a tenth of the requests have failed and are in the second bucket, up to 100 µs.
    fn report(server: &str, seconds: u64, requests: u64) -> ServerReport {
        let errors = requests / 10;
        let counts = TeamCounts { requests, refusals: [("rate_limit".to_owned(), errors)].into() };
        ServerReport {
            server: server.to_owned(),
            at_ms: seconds * 1000,
            teams: [("a/".to_owned(), counts)].into(),
            totals: Some(RequestTotals { requests, errors, latencies: vec![requests - errors, errors] }),
            ..ServerReport::default()
        }
    }

    #[test]
    fn rates_add_up_over_servers_and_survive_restarts() {
        let mut rates = Rates::default();
        let mut teams = ["a/", "idle/"].map(|name| Team { team: name.to_owned(), ..Team::default() });
        rates.observe([report("steady", 0, 5000), report("restarted", 100, 9000)].into(), 1);
        rates.add_to(&mut teams);
        assert!(rates.samples.is_empty() && teams[0].requests_per_second.is_none(), "a total is not a rate");

        rates.observe([report("steady", 10, 6000), report("restarted", 105, 100), report("new", 7, 800)].into(), 2);
        let TrafficSample { at_ms, requests_per_second, errors_per_second, p99_ms } = rates.samples[0];
        assert_eq!((at_ms, requests_per_second, errors_per_second), (2, 120.0, 12.0));
        assert!(p99_ms.is_some_and(|ms| (0.094..=0.096).contains(&ms)), "{p99_ms:?}");
        rates.add_to(&mut teams);
        assert_eq!((teams[0].requests_per_second, teams[1].requests_per_second), (Some(120.0), Some(0.0)));
        assert_eq!(teams[0].refusals_per_second, BTreeMap::from([("rate_limit".to_owned(), 12.0)]));
    }

    #[test]
    fn a_release_without_totals_leaves_a_gap_and_the_history_is_bounded() {
        let mut rates = Rates::default();
        for second in 0..2 {
            rates.observe([ServerReport { totals: None, ..report("a", second, 0) }].into(), second);
        }
        assert!(rates.samples.is_empty());
        for second in 2..1000 {
            rates.observe([report("a", second, 0)].into(), second);
        }
        assert_eq!(rates.samples.len(), MAX_SAMPLES);
        assert_eq!(rates.samples.back(), Some(&TrafficSample { at_ms: 999, ..TrafficSample::default() }));
    }
}
