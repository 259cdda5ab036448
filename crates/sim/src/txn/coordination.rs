//! The phases and statistics of the `coordination` profile, which adds watches and sessions to the transactions.

use super::TxnEvent;
use super::calls::MAX_LATENESS;
use super::phases::OVERTIME;
use crate::invariants::CheckResult;
use crate::plan::MILLISECOND;
use crate::world::{Event, World};
use std::collections::BTreeMap;
use std::fmt;

/// Statistics that show how much the watch and session clients, or a rollback, have tested.
#[derive(Clone, Default, Debug)]
pub struct CoordinationCounts(pub BTreeMap<&'static str, usize>);

impl CoordinationCounts {
    pub(crate) fn count(&mut self, name: &'static str, number: usize) {
        *self.0.entry(name).or_default() += number;
    }
}

impl std::ops::AddAssign<&Self> for CoordinationCounts {
    fn add_assign(&mut self, other: &Self) {
        other.0.iter().for_each(|(name, number)| self.count(name, *number));
    }
}

impl fmt::Display for CoordinationCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(|(name, number)| format!("{number} {name}")).collect::<Vec<_>>().join(", "))
    }
}

impl World {
    /// Renews the sessions, lets random clients act until shortly after the fault phase, and sets the timer again.
    pub(crate) fn tick_coordination(&mut self) -> CheckResult {
        let Some(plan) = self.plan.coordination else { return Ok(()) };
        let next = self.now + self.txn.random.below(200 * MILLISECOND);
        self.at(next, Event::Txn(TxnEvent::Coordination));
        self.renew_sessions();
        self.disconnect_during_recovery();
        self.tick_ranges()?;
        self.tick_followers()?;
        if self.now >= self.plan.duration + OVERTIME {
            return Ok(());
        }
        self.disturb_sessions(plan);
        self.disturb_watches(plan)
    }

    /// Checks that the sessions and watches of the fault phase come to rest, and that a lock can be handed over.
    pub(crate) fn check_coordination_progress(&mut self) -> CheckResult {
        if self.plan.coordination.is_none() {
            return Ok(());
        }
        self.run_until(self.plan.duration + MAX_LATENESS.max(OVERTIME))?;
        self.finish_sessions()?;
        self.with_session_keys(Self::hand_over_lock)?;
        self.finish_ranges()?;
        self.finish_watches()
    }
}
