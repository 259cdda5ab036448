//! The plans of the `rollbacks` profile.

use super::Plan;

/// Draws a plan like those of `copies`. Its script takes the place of the phase of random faults.
pub(super) fn draw(seed: u64) -> Plan {
    Plan { duration: 0, ..super::copies::draw(seed) }
}
