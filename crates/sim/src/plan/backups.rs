//! The plans of the `backups` profile.

use super::{Fault, PLAN_SEEDS, Plan, ranges};
use crate::scenarios::Scenario;

/// Draws a plan of the `ranges` profile. It has no unsafe recovery, because that suspends the oracle.
pub(super) fn draw(seed: u64) -> Plan {
    let plan = ranges::draw(seed);
    if plan.faults.contains(&Fault::Disaster) {
        return draw(seed + PLAN_SEEDS);
    }
    Plan { scenario: Some(Scenario::FollowedChanges), ..plan }
}
