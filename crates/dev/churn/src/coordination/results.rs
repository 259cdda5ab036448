//! The counts and violations of the coordination workloads, and their part of the report.

use serde_json::{Value, json};

/// Maximum number of violations that are described, per watcher and for the lock.
const MAX_DETAILS: usize = 5;

#[derive(Clone, Default, Debug)]
pub(super) struct Violations {
    pub count: u64,
    pub details: Vec<String>,
}

impl Violations {
    pub(super) fn add(&mut self, detail: String) {
        self.count += 1;
        self.details.extend((self.details.len() < MAX_DETAILS).then_some(detail));
    }
}

/// The results of one watcher.
#[derive(Clone, Default, Debug)]
pub(super) struct WatchResults {
    pub changes: u64,
    /// Acknowledged puts that were found among the changes.
    pub matched: u64,
    /// Processes that started from a cursor.
    pub resumptions: u64,
    /// Resets other than the one that starts the watch.
    pub resets: u64,
    pub violations: Violations,
}

#[derive(Clone, Default, Debug)]
pub(super) struct LockResults {
    pub holders: u64,
    pub killed: u64,
    /// Holders whose command was ended because they lost the lock.
    pub lost: u64,
    pub violations: Violations,
}

/// The results of both workloads. A disabled workload has none.
#[derive(Clone, Default, Debug)]
pub(crate) struct CoordinationResults {
    pub(super) watches: Option<Vec<WatchResults>>,
    pub(super) locks: Option<LockResults>,
}

impl CoordinationResults {
    /// Returns the reasons why the workloads fail the run.
    pub(crate) fn failures(&self) -> Vec<String> {
        let watches = self.watch_totals().map(|[_, matched, .., violations]| ("watch", matched, violations));
        let locks = self.locks.as_ref().map(|locks| ("lock", locks.holders, locks.violations.count));
        let failure = |(name, checked, violations)| match (checked, violations) {
            (0, 0) => Some(format!("the {name} workload checked nothing, so the run is inconclusive")),
            (_, 0) => None,
            _ => Some(format!("the {name} workload has {violations} violations")),
        };
        watches.into_iter().chain(locks).filter_map(failure).collect()
    }

    /// Returns the descriptions of the first violations.
    pub(crate) fn details(&self) -> impl Iterator<Item = &String> {
        let watches = self.watches.iter().flatten().flat_map(|watch| &watch.violations.details);
        watches.chain(self.locks.iter().flat_map(|locks| &locks.violations.details))
    }

    /// Returns the report's rows, as pairs of label and text.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (&'static str, String)> {
        let watches = self.watch_totals().map(|[changes, matched, resumptions, resets, violations]| {
            let received = format!("{changes} changes, {matched} matched with acknowledged puts");
            ("watches", format!("{received}; {resumptions} resumptions, {resets} resets, {violations} violations"))
        });
        let locks = self.locks.as_ref().map(|LockResults { holders, killed, lost, violations }| {
            let violations = violations.count;
            ("lock holders", format!("{holders} ({killed} killed, {lost} lost the lock), {violations} violations"))
        });
        watches.into_iter().chain(locks)
    }

    pub(crate) fn json(&self) -> Value {
        let watches = self.watch_totals().map(|[changes, matched, resumptions, resets, violations]| {
            json!({
                "changes": changes, "matched": matched, "resumptions": resumptions, "resets": resets,
                "violations": violations,
            })
        });
        let locks = self.locks.as_ref().map(|LockResults { holders, killed, lost, violations }| {
            json!({ "holders": holders, "killed": killed, "lost": lost, "violations": violations.count })
        });
        json!({ "watches": watches, "locks": locks })
    }

    /// Sums each field of [`WatchResults`] over all watchers.
    fn watch_totals(&self) -> Option<[u64; 5]> {
        let fields = |one: &WatchResults| [one.changes, one.matched, one.resumptions, one.resets, one.violations.count];
        self.watches.as_ref().map(|all| std::array::from_fn(|index| all.iter().map(|one| fields(one)[index]).sum()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn violations_and_idle_workloads_fail_the_run() {
        for (checked, count, failures) in [(1, 0, 0), (0, 0, 2), (1, 1, 2)] {
            let violations = Violations { count, details: Vec::new() };
            let watch = WatchResults { matched: checked, violations: violations.clone(), ..WatchResults::default() };
            let locks = Some(LockResults { holders: checked, violations, ..LockResults::default() });
            assert_eq!(CoordinationResults { watches: Some(vec![watch]), locks }.failures().len(), failures);
        }
    }
}
