//! The plans of the `copies` profile.

use super::{MILLISECOND, Plan, Profile};

/// Draws a plan without random faults, in which every host votes and often writes.
pub(super) fn draw(seed: u64) -> Plan {
    let plan = Plan::basic(seed, Profile::Calm);
    let think_time = plan.think_time.min(200 * MILLISECOND);
    Plan { hosts: plan.founders, think_time, policies: None, scenario: None, ..plan }
}
