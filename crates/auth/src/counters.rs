//! Counts requests and refusals by user and by team, for a bounded number of names.
//!
//! A user's team is the first prefix that the user owns, or else the name of the user's `[who]` entry.

use crate::rejection::RejectionKind;
use crate::user::ANYONE;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The maximum number of users, and of teams, with counters of their own. Later ones share those of [`OTHERS`].
pub(crate) const MAX_COUNTED: usize = 256;
const OTHERS: &str = "(others)";

/// The maximum number of labels that one team can create for full prefixes. Its further refusals count for the team.
const MAX_PREFIXES_PER_TEAM: usize = 16;

/// The reason for a write that a storage quota has refused.
const STORAGE_QUOTA: &str = "storage_quota";

/// The reason for a request that a rate or concurrency limit has refused.
const RATE_LIMIT: &str = "rate_limit";

const REASONS: [&str; 3] = [RejectionKind::Forbidden.name(), RATE_LIMIT, STORAGE_QUOTA];

/// The values of at most [`MAX_COUNTED`] names, and that of [`OTHERS`].
struct Labels<T>(BTreeMap<String, T>);

impl<T: Default> Default for Labels<T> {
    fn default() -> Self {
        Self(BTreeMap::from([(OTHERS.to_owned(), T::default())]))
    }
}

impl<T: Default> Labels<T> {
    fn of(&mut self, name: &str) -> &mut T {
        let has_room = self.0.len() <= MAX_COUNTED || self.0.contains_key(name);
        self.0.entry(if has_room { name } else { OTHERS }.to_owned()).or_default()
    }
}

impl Labels<Arc<AtomicU64>> {
    fn read(&self) -> Vec<(String, u64)> {
        self.0.iter().map(|(name, count)| (name.clone(), count.load(Ordering::Relaxed))).collect()
    }
}

/// The request counters of a user and of its team.
pub(crate) struct RequestCounters([Arc<AtomicU64>; 2]);

impl RequestCounters {
    pub(crate) fn add(&self, count: u64) {
        for counter in &self.0 {
            counter.fetch_add(count, Ordering::Relaxed);
        }
    }
}

#[derive(Default)]
pub(crate) struct Counters {
    user_requests: Mutex<Labels<Arc<AtomicU64>>>,
    team_requests: Mutex<Labels<Arc<AtomicU64>>>,
    /// The refusals by team, in the order of [`REASONS`].
    refusals: Mutex<Labels<[u64; REASONS.len()]>>,
    /// The number of labels in `refusals` that each team has created for full prefixes.
    created: Mutex<Labels<usize>>,
}

impl Counters {
    pub(crate) fn requests_of(&self, user: &str, team: &str) -> RequestCounters {
        let user = self.user_requests.lock().of(user).clone();
        RequestCounters([user, self.team_requests.lock().of(team).clone()])
    }

    pub(crate) fn requests_by_user(&self) -> Vec<(String, u64)> {
        self.user_requests.lock().read()
    }

    pub(crate) fn requests_by_team(&self) -> Vec<(String, u64)> {
        self.team_requests.lock().read()
    }

    /// Counts a write of `team` that the quota of `prefix` has refused.
    pub(crate) fn count_storage_refusal(&self, team: &str, prefix: &str) {
        let mut created = self.created.lock();
        let (created, is_known) = (created.of(team), self.refusals.lock().0.contains_key(prefix));
        // With authentication off, all clients are one team.
        let may_create = !is_known && (*created < MAX_PREFIXES_PER_TEAM || team == ANYONE);
        *created += usize::from(may_create);
        self.count_refusal(if is_known || may_create { prefix } else { team }, STORAGE_QUOTA);
    }

    /// Counts a rejection, unless it concerns the credential, which identifies no team.
    pub(crate) fn count_rejection(&self, team: &str, kind: RejectionKind) {
        self.count_refusal(team, if kind == RejectionKind::Quota { RATE_LIMIT } else { kind.name() });
    }

    fn count_refusal(&self, team: &str, reason: &str) {
        let Some(index) = REASONS.iter().position(|known| *known == reason) else { return };
        self.refusals.lock().of(team)[index] += 1;
    }

    pub(crate) fn refusals(&self) -> Vec<(String, &'static str, u64)> {
        let mut rows = Vec::new();
        for (team, counts) in &self.refusals.lock().0 {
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
            counters.requests_of(&team, &team).add(1);
            counters.count_refusal(&team, STORAGE_QUOTA);
        }
        let (requests, refusals) = (counters.requests_by_team(), counters.refusals());
        assert_eq!((requests.len(), refusals.len()), (MAX_COUNTED + 1, (MAX_COUNTED + 1) * REASONS.len()));
        assert_eq!(requests.iter().map(|(_, count)| count).sum::<u64>(), 1000);
        assert_eq!(refusals.iter().map(|(.., count)| count).sum::<u64>(), 1000);
    }
}
