//! The plans of the `ranges` profile.

use super::{Fault, Plan, Profile, coordination};
use crate::random::Random;

/// The salt of this module's random stream.
const SALT: u64 = 0x4a26_e5ce;

/// Draws a plan of the `coordination` profile, and adapts it for range reads and extended puts.
pub(super) fn draw(seed: u64) -> Plan {
    let mut random = Random::new(seed.rotate_left(32) ^ SALT);
    let mut plan = coordination::draw(seed);
    if !plan.faults.contains(&Fault::Disaster) {
        plan.faults.extend([Fault::WallJump; 4]);
        plan.coordination.iter_mut().for_each(|plan| plan.takes_cuts |= random.permille(200));
    }
    // Slower writers let some snapshots of several groups succeed without a pause.
    plan.txn.think_time *= random.between(1, 3);
    plan
}

impl Plan {
    /// Returns true if the run has range reads and extended puts.
    pub(crate) fn has_ranges(&self) -> bool {
        matches!(self.profile, Profile::Ranges | Profile::Backups) || self.has_spans() && self.coordination.is_some()
    }
}
