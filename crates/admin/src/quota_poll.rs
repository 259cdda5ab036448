//! Measures the prefixes that have a quota, one after another and in the background.

use crate::history::now_ms;
use crate::state::Admin;
use futures::StreamExt as _;
use scatter_auth::{Prefixes, Quota};
use scatter_protocol::usage::MAX_LISTED;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The shortest time between two measurements of one prefix.
const MIN_ROUND: Duration = Duration::from_secs(5);

/// The time between the starts of two measurements. A round over 1,000 prefixes therefore takes 20 s.
const SPACING: Duration = Duration::from_millis(20);

/// The limits on the measurements in progress. They matter only while a group is unavailable or still counting.
const MAX_CONCURRENT: usize = 32;
const TIMEOUT: Duration = Duration::from_secs(2);

/// The time between two searches for the partitions that match a placeholder, and the timeout of one.
const SEARCH_INTERVAL: Duration = Duration::from_secs(60);
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of measured prefixes that have no entry of their own.
const MAX_DISCOVERED: usize = MAX_LISTED as usize;

/// The quota of a prefix, and its last known usage.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub(crate) struct Meter {
    pub(crate) limit: Quota,
    pub(crate) keys: Option<u64>,
    pub(crate) bytes: Option<u64>,
    /// The Unix time of the last successful measurement, in milliseconds.
    measured_ms: Option<u64>,
    /// The reason why the latest measurement failed.
    error: Option<String>,
}

impl Meter {
    /// Returns the use of the tighter limit in thousandths, or `None` if the usage or all limits are unknown.
    pub(crate) fn used_permille(&self) -> Option<u64> {
        let share = |used: Option<u64>, limit: Option<u64>| used?.saturating_mul(1000).checked_div(limit?);
        share(self.keys, self.limit.keys).max(share(self.bytes, self.limit.bytes))
    }

    #[cfg(test)]
    pub(crate) fn example(bytes: u64, limit: u64) -> Self {
        Self { limit: Quota { keys: None, bytes: Some(limit) }, keys: Some(1), bytes: Some(bytes), ..Self::default() }
    }
}

/// The meters by prefix.
pub(crate) type Meters = BTreeMap<String, Meter>;

/// Keeps the admin server's meters current. Without quotas, it sends no request.
pub(crate) async fn run(admin: Arc<Admin>) {
    let mut searched: Option<(Instant, Arc<Prefixes>)> = None;
    loop {
        let (began, prefixes) = (Instant::now(), admin.guard.auth().prefixes());
        let mut found = BTreeSet::new();
        if prefixes.templates().any(|(_, rule)| rule.quota.is_set()) {
            // A team appears in the reports with its first request.
            found.extend(admin.reports().await.iter().flat_map(|report| report.teams.keys().cloned()));
            let is_recent = |(at, of): &(Instant, _)| at.elapsed() < SEARCH_INTERVAL && Arc::ptr_eq(of, &prefixes);
            if !searched.as_ref().is_some_and(is_recent) {
                searched = search(&admin, &prefixes, &mut found).await.then(|| (began, prefixes.clone()));
            }
        }
        let names = select(&mut admin.meters(), &prefixes, found);
        let spaced = futures::stream::iter(names).then(|name| async {
            sleep(SPACING).await;
            name
        });
        spaced.for_each_concurrent(MAX_CONCURRENT, |name| measure(&admin, name)).await;
        sleep_until(began + MIN_ROUND).await;
    }
}

/// Adds the prefixes of the partitions that match a placeholder. Returns false if the search should be repeated.
async fn search(admin: &Admin, prefixes: &Prefixes, found: &mut BTreeSet<String>) -> bool {
    // A placeholder after a slash lies within a partition, and the admin server may not list keys.
    let templates = prefixes.templates().filter(|(it, rule)| rule.quota.is_set() && !it.head().contains('/'));
    for (template, _) in Vec::from_iter(templates) {
        let search = admin.client.largest_partitions(template.head().as_bytes(), MAX_LISTED, Some(SEARCH_TIMEOUT));
        let Ok(partitions) = search.await else { return false };
        found.extend(partitions.iter().filter_map(|it| template.prefix_at(&[&it.partition[..], b"/"].concat())));
    }
    true
}

/// Replaces the meters with those of the exact entries, the known prefixes that have keys, and the prefixes in `found`.
/// Returns their names.
fn select(meters: &mut Meters, prefixes: &Prefixes, found: BTreeSet<String>) -> Vec<String> {
    let (mut before, mut room) = (std::mem::take(meters), MAX_DISCOVERED);
    let known = Vec::from_iter(before.iter().filter(|(_, meter)| meter.keys != Some(0)).map(|(name, _)| name.clone()));
    let exact = prefixes.exact().into_iter().map(|(name, _)| (name.to_owned(), 0));
    for (name, cost) in exact.chain(known.into_iter().chain(found).map(|name| (name, 1))) {
        let Some(rule) = prefixes.rule(&name).filter(|rule| rule.quota.is_set()) else { continue };
        if cost <= room && !meters.contains_key(&name) {
            room -= cost;
            let meter = Meter { limit: rule.quota, ..before.remove(&name).unwrap_or_default() };
            meters.insert(name, meter);
        }
    }
    meters.keys().cloned().collect()
}

async fn measure(admin: &Admin, prefix: String) {
    let result = admin.client.usage_for_quota(prefix.as_bytes(), Some(TIMEOUT)).await;
    let mut meters = admin.meters();
    let Some(meter) = meters.get_mut(&prefix) else { return };
    meter.error = result.as_ref().err().map(ToString::to_string);
    if let Ok(usage) = result {
        (meter.keys, meter.bytes, meter.measured_ms) = (Some(usage.keys), Some(usage.bytes), Some(now_ms()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_auth::Policy;

    #[test]
    fn meters_follow_the_file_and_are_bounded() {
        let file = std::env::temp_dir().join(format!("scatter-admin-quotas-{}", std::process::id()));
        let text = "prefix.'a/'.bytes = 10\nprefix.'audited/'.audit = true\nprefix.'ns-{n}/'.keys = 4";
        std::fs::write(&file, text).unwrap();
        let policy = Policy::read(None, &file).unwrap();
        std::fs::remove_file(file).unwrap();

        let empty = Meter { keys: Some(0), ..Meter::default() };
        let known = [("a/", Meter::example(5, 99)), ("removed/", Meter::example(1, 1)), ("ns-empty/", empty)];
        let mut meters = Meters::from(known.map(|(name, meter)| (name.to_owned(), meter)));
        meters.insert("ns-used/".into(), Meter::example(1, 1));
        let names = select(&mut meters, policy.prefixes(), ["ns-new/".to_owned(), "operator".to_owned()].into());
        assert_eq!(names, ["a/", "ns-new/", "ns-used/"]);
        assert_eq!(Vec::from_iter(meters.values().map(Meter::used_permille)), [Some(500), None, Some(250)]);

        let many = (0..2 * MAX_DISCOVERED).map(|number| format!("ns-{number}/")).collect();
        assert_eq!(select(&mut meters, policy.prefixes(), many).len(), MAX_DISCOVERED + 1);
        assert!(meters.contains_key("ns-used/"), "new prefixes displace no known one");
    }
}
