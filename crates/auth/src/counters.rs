//! Counts requests and refusals by user and by team, for a bounded number of names.
//!
//! A user's team is the first prefix that the user owns, or else the user's name.

use crate::rejection::RejectionKind;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The maximum number of users, and of teams, with counters of their own. Later ones share those of [`OTHERS`].
pub(crate) const MAX_COUNTED: usize = 256;
const OTHERS: &str = "(others)";

/// The reason for a write that a storage quota has refused.
pub(crate) const STORAGE_QUOTA: &str = "storage_quota";

/// The reason for a request that a rate or concurrency limit has refused.
const RATE_LIMIT: &str = "rate_limit";

const REASONS: [&str; 3] = [RejectionKind::Forbidden.name(), RATE_LIMIT, STORAGE_QUOTA];

pub(crate) struct Counters {
    /// The requests by user and team.
    requests: Mutex<BTreeMap<[String; 2], Arc<AtomicU64>>>,
    /// The refusals by team, in the order of [`REASONS`].
    refusals: Mutex<BTreeMap<String, [u64; REASONS.len()]>>,
}

impl Default for Counters {
    fn default() -> Self {
        Self {
            requests: Mutex::new(BTreeMap::from([([OTHERS; 2].map(str::to_owned), Arc::default())])),
            refusals: Mutex::new(BTreeMap::from([(OTHERS.to_owned(), Default::default())])),
        }
    }
}

impl Counters {
    pub(crate) fn requests_of(&self, user: &str, team: &str) -> Arc<AtomicU64> {
        let (mut counters, names) = (self.requests.lock(), [user, team].map(str::to_owned));
        let has_room = counters.len() <= MAX_COUNTED || counters.contains_key(&names);
        counters.entry(if has_room { names } else { [OTHERS; 2].map(str::to_owned) }).or_default().clone()
    }

    pub(crate) fn requests_by_user(&self) -> Vec<(String, u64)> {
        self.requests_by(|[user, _]| user)
    }

    pub(crate) fn requests_by_team(&self) -> Vec<(String, u64)> {
        self.requests_by(|[_, team]| team)
    }

    fn requests_by(&self, label: fn(&[String; 2]) -> &String) -> Vec<(String, u64)> {
        let mut sums = BTreeMap::<String, u64>::new();
        for (names, count) in &*self.requests.lock() {
            *sums.entry(label(names).clone()).or_default() += count.load(Ordering::Relaxed);
        }
        sums.into_iter().collect()
    }

    /// Counts a rejection, unless it concerns the credential, which identifies no team.
    pub(crate) fn count_rejection(&self, team: &str, kind: RejectionKind) {
        self.count_refusal(team, if kind == RejectionKind::Quota { RATE_LIMIT } else { kind.name() });
    }

    pub(crate) fn count_refusal(&self, team: &str, reason: &str) {
        let Some(index) = REASONS.iter().position(|known| *known == reason) else { return };
        let mut counters = self.refusals.lock();
        let has_room = counters.len() <= MAX_COUNTED || counters.contains_key(team);
        counters.entry(if has_room { team } else { OTHERS }.to_owned()).or_default()[index] += 1;
    }

    pub(crate) fn refusals(&self) -> Vec<(String, &'static str, u64)> {
        let mut rows = Vec::new();
        for (team, counts) in &*self.refusals.lock() {
            rows.extend(REASONS.into_iter().zip(counts).map(|(reason, count)| (team.clone(), reason, *count)));
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_teams_share_one_label() {
        let counters = Counters::default();
        for team in (0..1000).map(|number| format!("ns-{number}/")) {
            counters.requests_of(&team, &team).fetch_add(1, Ordering::Relaxed);
            counters.count_refusal(&team, STORAGE_QUOTA);
        }
        let (requests, refusals) = (counters.requests_by_team(), counters.refusals());
        assert_eq!((requests.len(), refusals.len()), (MAX_COUNTED + 1, (MAX_COUNTED + 1) * REASONS.len()));
        assert_eq!(requests.iter().map(|(_, count)| count).sum::<u64>(), 1000);
        assert_eq!(refusals.iter().map(|(.., count)| count).sum::<u64>(), 1000);
    }
}
