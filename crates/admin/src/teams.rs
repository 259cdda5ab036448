//! Usage, quotas, requests and refusals by team: `GET /v1/teams`, `GET /v1/partitions` and the metrics.

use crate::quota_poll::{Meter, Meters};
use crate::request::parameters;
use crate::response::json_response;
use crate::state::Admin;
use axum::extract::{RawQuery, State};
use axum::response::Response;
use prometheus::Registry;
use scatter_service::metrics::{SampledMetric, SamplingCollector};
use scatter_service::security::ServerReport;
use scatter_service::{Kind, Problem};
use scatter_status::admin::{Partition, Partitions, Team, Teams};
use scatter_status::api::Limit;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of prefixes with series of their own. The fullest come first, and the rest share [`OTHERS`].
const MAX_EXPORTED: usize = 1000;
const OTHERS: &str = "(others)";

/// The maximum number of teams in a response.
const MAX_LISTED: usize = 2000;

/// The length of each of the two rankings of partitions, and the time for which a request waits for the nodes' counts.
const RANKED_PARTITIONS: u32 = 10;
const PARTITIONS_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the teams, the fullest and then the busiest first.
fn join(meters: Meters, reports: &[ServerReport]) -> Vec<Team> {
    let team = |(name, meter): (String, Meter)| {
        let used_permille = meter.used_permille();
        let Meter { limit, keys, bytes, measured_ms, error } = meter;
        let limit = Limit { keys: limit.keys, bytes: limit.bytes };
        (name, Team { used_permille, limit, keys, bytes, measured_ms, error, ..Team::default() })
    };
    let mut teams = BTreeMap::from_iter(meters.into_iter().map(team));
    for (name, counts) in reports.iter().flat_map(|report| &report.teams) {
        let sum = teams.entry(name.clone()).or_default();
        sum.requests = sum.requests.saturating_add(counts.requests);
        for (reason, count) in &counts.refusals {
            let refusals = sum.refusals.entry(reason.clone()).or_default();
            *refusals = refusals.saturating_add(*count);
        }
    }
    let named = |(name, team): (String, Team)| Team { team: name, ..team };
    let mut teams = Vec::from_iter(teams.into_iter().map(named));
    teams.sort_by_key(|team| Reverse((team.used_permille, team.requests)));
    teams
}

pub(crate) async fn teams(State(admin): State<Arc<Admin>>, RawQuery(query): RawQuery) -> Result<Response, Problem> {
    parameters(query.as_deref(), &[])?;
    let reports = admin.reports().await;
    let meters = admin.meters().clone();
    let mut teams = join(meters, &reports);
    let omitted = teams.len().saturating_sub(MAX_LISTED);
    teams.truncate(MAX_LISTED);
    admin.rates().add_to(&mut teams);
    Ok(json_response(&Teams { teams, omitted }))
}

pub(crate) async fn partitions(
    State(admin): State<Arc<Admin>>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    parameters(query.as_deref(), &[])?;
    let found = admin.client.largest_partitions(b"", RANKED_PARTITIONS, Some(PARTITIONS_TIMEOUT)).await;
    let rows = found.map_err(|error| Problem::new(Kind::Unavailable, error.to_string()))?.into_iter().map(|it| {
        let name =
            str::from_utf8(&it.partition).map_or_else(|_| it.partition.escape_ascii().to_string(), str::to_owned);
        Partition { partition: name, keys: it.keys, bytes: it.bytes, bytes_per_second: it.bytes_per_second }
    });
    Ok(json_response(&Partitions { partitions: rows.collect() }))
}

/// Returns one series for each of the fullest prefixes that has a value, and one for the sum of the others.
fn series(ranked: &[Team], value: fn(&Team) -> Option<u64>) -> Vec<(String, f64)> {
    let (own, others) = ranked.split_at(ranked.len().min(MAX_EXPORTED));
    let rest = others.iter().filter_map(value).fold(0, u64::saturating_add);
    let own = own.iter().filter_map(|team| Some((team.team.clone(), value(team)? as f64)));
    own.chain([(OTHERS.to_owned(), rest as f64)]).collect()
}

pub(crate) fn register(admin: Arc<Admin>, registry: &Registry) -> prometheus::Result<()> {
    let gauges = |name: &str, help, value: fn(&Team) -> Option<u64>| {
        SampledMetric::gauges(name, help, "team", move |ranked: &Vec<Team>| series(ranked, value))
    };
    let readings = vec![
        gauges("scatter_team_bytes", "Last measured bytes under a prefix that has a quota.", |it| it.bytes),
        gauges("scatter_team_keys", "Last measured keys under a prefix that has a quota.", |it| it.keys),
        gauges("scatter_team_quota_bytes", "The prefix's quota of bytes, if it has one.", |it| it.limit.bytes),
        gauges("scatter_team_quota_keys", "The prefix's quota of keys, if it has one.", |it| it.limit.keys),
    ];
    SamplingCollector::register(registry, readings, move || {
        let meters = admin.meters().clone();
        join(meters, &[])
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_service::security::TeamCounts;
    use serde_json::{Value, json};

    #[test]
    fn the_counts_of_all_servers_add_up() {
        let counts = TeamCounts { requests: 3, refusals: [("rate_limit".to_owned(), 1)].into() };
        let teams = ["a/", "operator"].map(|name| (name.to_owned(), counts.clone())).into();
        let report = ServerReport { teams, ..ServerReport::default() };
        let meters = [("a/".to_owned(), Meter::example(1, 10)), ("b/".to_owned(), Meter::example(9, 10))].into();
        let teams = json!(join(meters, &[report.clone(), report]));
        let column = |name: &str| Value::from_iter(teams.as_array().unwrap().iter().map(|team| team[name].clone()));
        assert_eq!(column("team"), json!(["b/", "a/", "operator"]));
        assert_eq!(column("used_permille"), json!([900, 100, null]));
        assert_eq!(column("requests"), json!([0, 6, 6]));
        assert_eq!(teams[1]["refusals"], json!({ "rate_limit": 2 }));
    }

    #[test]
    fn only_the_fullest_prefixes_have_series_of_their_own() {
        let meter = |bytes: u64| (format!("{bytes}/"), Meter::example(bytes, 1000));
        let ranked = join((1..=MAX_EXPORTED as u64 + 2).map(meter).collect(), &[]);
        let bytes = series(&ranked, |it| it.bytes);
        assert_eq!((bytes.len(), &bytes[0].0[..]), (MAX_EXPORTED + 1, "1002/"));
        assert_eq!(bytes.last(), Some(&(OTHERS.to_owned(), 3.0)));
        assert_eq!(series(&ranked, |it| it.limit.keys), [(OTHERS.to_owned(), 0.0)]);
    }
}
